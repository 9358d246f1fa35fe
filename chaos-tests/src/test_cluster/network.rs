//! A private network for a test cluster: one namespace per member, joined by a bridge, with faults described by
//! [`NetworkRules`].
//!
//! Every namespace and link is named with the network's tag, which consists of `dl`, the test's process id and a
//! letter. They are removed on drop or, if the run was killed, by the next run's [`clean_up_leftovers`].

use crate::test_cluster::delay_proxy::DelayProxy;
use crate::test_cluster::host_tools::{self, is_process_alive, run, run_with_input};
use crate::test_cluster::namespace::NetworkNamespace;
use crate::test_cluster::network_rules::{LinkDirection, NetworkRules};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

/// The start of every namespace and link name. The test's process id follows it.
const PREFIX: &str = "dl";
/// The last octet of the first member's address. The bridge, from which clients connect, uses 1.
const FIRST_HOST_OCTET: u8 = 11;

/// A bridge and the namespaces on it.
#[derive(Debug)]
pub struct BridgeNetwork {
    tag: String,
    subnet: u8,
    namespaces: Vec<NetworkNamespace>,
    rules: NetworkRules,
    /// The number of packets dropped by rules that have since been replaced.
    dropped_packets: u64,
    delay_proxy: Option<DelayProxy>,
    /// The directory in which the delay proxy is compiled.
    work_dir: PathBuf,
}

/// Returns the reason why network namespaces cannot be used on this machine, if any.
pub fn unavailable_reason() -> Option<String> {
    if !host_tools::is_root() {
        return Some("network namespaces need root".to_owned());
    }
    let probe_result = tempfile::tempdir().map_err(anyhow::Error::from).and_then(|dir| {
        let mut network = BridgeNetwork::build(dir.path())?;
        let namespace = network.add_namespace()?;
        network.set_rules(NetworkRules {
            partitioned: [(Ipv4Addr::LOCALHOST, namespace.address)].into(),
            ..NetworkRules::default()
        })
    });
    probe_result.err().map(|error| format!("{error:#}"))
}

impl BridgeNetwork {
    /// Creates a bridge without members on the first free `10.77.x.0/24` subnet. Helpers are compiled in the given
    /// directory.
    pub fn build(work_dir: &Path) -> Result<BridgeNetwork> {
        clean_up_leftovers()?;
        let letter = char::from(b'a' + (host_tools::next_serial() % 26) as u8);
        let tag = format!("{PREFIX}{}{letter}", std::process::id());
        run("ip", &["link", "add", &tag, "type", "bridge"])?;
        let mut network = BridgeNetwork {
            tag,
            subnet: 0,
            namespaces: Vec::new(),
            rules: NetworkRules::default(),
            dropped_packets: 0,
            delay_proxy: None,
            work_dir: work_dir.to_owned(),
        };
        network.claim_subnet()?;
        run("ip", &["link", "set", &network.tag, "up"])?;
        Ok(network)
    }

    /// Claims a subnet by assigning its first address to the bridge. If another test cluster has claimed the same
    /// subnet concurrently, the address appears twice, and this one tries the next subnet.
    fn claim_subnet(&mut self) -> Result<()> {
        for subnet in 0..=255 {
            let address = format!("10.77.{subnet}.1/24");
            let count_claims = || Ok::<_, anyhow::Error>(run("ip", &["-4", "-o", "addr"])?.matches(&address).count());
            if count_claims()? == 0 {
                run("ip", &["addr", "add", &address, "dev", &self.tag])?;
                if count_claims()? == 1 {
                    self.subnet = subnet;
                    return Ok(());
                }
                run("ip", &["addr", "del", &address, "dev", &self.tag])?;
            }
        }
        anyhow::bail!("no 10.77.x.0/24 subnet is free: check `ip addr` for bridges that other test clusters left")
    }

    /// Creates a namespace with its own address and connects it to the bridge.
    pub fn add_namespace(&mut self) -> Result<NetworkNamespace> {
        let number = u8::try_from(self.namespaces.len())?;
        let last_octet = FIRST_HOST_OCTET.checked_add(number).context("a network holds at most 244 members")?;
        let namespace = NetworkNamespace {
            name: format!("{}n{number}", self.tag),
            address: Ipv4Addr::new(10, 77, self.subnet, last_octet),
        };
        let namespace_name = namespace.name.as_str();
        let host_link = namespace.name.as_str();
        run("ip", &["netns", "add", namespace_name])?;
        self.namespaces.push(namespace.clone());
        run("ip", &["link", "add", host_link, "type", "veth", "peer", "name", "eth0", "netns", namespace_name])?;
        run("ip", &["link", "set", host_link, "master", &self.tag, "up"])?;
        let address = format!("{}/24", namespace.address);
        // Reverse-path filtering is turned off below, because delayed packets arrive on a different device than their
        // replies leave by.
        let batch = format!("link set lo up\naddr add {address} dev eth0\nlink set eth0 up\n");
        run_with_input("ip", &["-n", namespace_name, "-batch", "-"], &batch)?;
        namespace.run(&["sh", "-c", "echo 0 > /proc/sys/net/ipv4/conf/all/rp_filter"], "")?;
        if self.delay_proxy.is_some() {
            // The delay proxy learns its namespaces at startup, so it must be restarted.
            self.delay_proxy = None;
            let rules = self.rules.clone();
            self.apply_delays(&rules)?;
        }
        Ok(namespace)
    }

    /// Returns the namespaces in the order in which they were added.
    pub fn namespaces(&self) -> &[NetworkNamespace] {
        &self.namespaces
    }

    /// Returns the active network faults.
    pub fn rules(&self) -> &NetworkRules {
        &self.rules
    }

    /// Replaces all active network faults with `rules`.
    pub fn set_rules(&mut self, rules: NetworkRules) -> Result<()> {
        for namespace in &self.namespaces {
            let table = rules.nftables_script(namespace.address);
            if table != self.rules.nftables_script(namespace.address) {
                self.dropped_packets += dropped_packets_at(namespace)?;
                namespace.run(&["nft", "-f", "-"], &table).with_context(|| format!("nftables rejected {table}"))?;
            }
        }
        if rules.delays != self.rules.delays {
            self.apply_delays(&rules)?;
        }
        self.rules = rules;
        Ok(())
    }

    /// Returns the total number of packets that fault rules have dropped.
    pub fn dropped_packets(&self) -> Result<u64> {
        // Reading the counters starts a process for each member, and a run asks several times per second.
        let no_rules = NetworkRules::default();
        let mut with_rules = self.namespaces.iter().filter(|namespace| {
            self.rules.nftables_script(namespace.address) != no_rules.nftables_script(namespace.address)
        });
        with_rules.try_fold(self.dropped_packets, |sum, namespace| Ok(sum + dropped_packets_at(namespace)?))
    }

    /// Returns the numbers of duplicated and of reordered packets since the delay proxy was last started.
    pub fn duplicated_and_reordered(&self) -> (u64, u64) {
        self.delay_proxy.as_ref().map_or((0, 0), |proxy| proxy.counts)
    }

    /// Resets every open connection of a member, once.
    pub fn reset_connections(&self, namespace: &NetworkNamespace) -> Result<()> {
        let net = format!("10.77.{}.0/24", self.subnet);
        namespace.run(&["ss", "-K", "dst", &net], "").map(drop)
    }

    fn apply_delays(&mut self, rules: &NetworkRules) -> Result<()> {
        let proxy = match &mut self.delay_proxy {
            Some(running) => running,
            none => none.insert(DelayProxy::start(&self.namespaces, &self.work_dir)?),
        };
        proxy.set_rules(&rules.delay_proxy_config())?;
        let routed: BTreeSet<LinkDirection> = proxy.routed.clone();
        let wanted: BTreeSet<LinkDirection> = rules.delays.keys().copied().collect();
        for namespace in &self.namespaces {
            let is_outgoing = |link: &&LinkDirection| link.0 == namespace.address;
            let add = wanted.difference(&routed).filter(is_outgoing);
            let add = add.map(|(from, to)| format!("route replace {to}/32 dev lag src {from}\n"));
            let del =
                routed.difference(&wanted).filter(is_outgoing).map(|(_, to)| format!("route del {to}/32 dev lag\n"));
            let batch: String = add.chain(del).collect();
            if !batch.is_empty() {
                run_with_input("ip", &["-n", &namespace.name, "-batch", "-"], &batch)?;
            }
        }
        proxy.routed = wanted;
        Ok(())
    }
}

/// Returns the number of packets that the current rules in one namespace have dropped.
fn dropped_packets_at(namespace: &NetworkNamespace) -> Result<u64> {
    let ruleset = namespace.run(&["nft", "list", "ruleset"], "")?;
    let counts = ruleset.split("counter packets ").skip(1);
    Ok(counts.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum())
}

impl Drop for BridgeNetwork {
    fn drop(&mut self) {
        self.delay_proxy = None;
        tear_down(&self.tag);
    }
}

/// Removes the namespaces and links with the given tag. Errors are ignored, because they may already be gone.
fn tear_down(tag: &str) {
    let member_prefix = format!("{tag}n");
    for name in namespaces().unwrap_or_default().iter().filter(|name| name.starts_with(&member_prefix)) {
        // A member that was paused when its run was killed cannot exit by itself, so kill whatever is still inside.
        let remaining_pids = run("ip", &["netns", "pids", name]).unwrap_or_default();
        for pid in remaining_pids.lines().filter_map(|pid| pid.trim().parse().ok()) {
            let _ignored = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        let _ignored = run("ip", &["netns", "del", name]);
    }
    for name in links().unwrap_or_default().iter().filter(|name| *name == tag || name.starts_with(&member_prefix)) {
        // Deleting a namespace also deletes its veth pair, but asynchronously, so the link may or may not still exist.
        let _ignored = run("ip", &["link", "del", name]);
    }
}

fn namespaces() -> Result<Vec<String>> {
    let listed = run("ip", &["netns", "list"])?;
    Ok(listed.lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect())
}

fn links() -> Result<Vec<String>> {
    let listed = run("ip", &["-o", "link"])?;
    let name = |line: &str| Some(line.split(": ").nth(1)?.split('@').next()?.to_owned());
    Ok(listed.lines().filter_map(name).collect())
}

/// Returns the existing namespaces and links that process `pid` created.
pub fn leftovers_for_pid(pid: u32) -> Result<Vec<String>> {
    let mut all = namespaces()?;
    all.extend(links()?);
    all.retain(|name| owner_pid(name) == Some(pid));
    Ok(all)
}

/// Extracts the process id from a namespace or link name. Returns `None` if no test cluster created the name.
fn owner_pid(name: &str) -> Option<u32> {
    let rest = name.strip_prefix(PREFIX)?;
    let (pid, letter) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
    let mut letter = letter.chars();
    let is_tag = letter.next().is_some_and(|c| c.is_ascii_lowercase());
    let number = letter.as_str();
    let is_ours = is_tag && (number.is_empty() || number.strip_prefix('n').is_some_and(|n| n.parse::<u8>().is_ok()));
    pid.parse().ok().filter(|_| is_ours)
}

/// Strips the member suffix from a name, which leaves the network's tag.
fn tag_from_name(name: &str) -> String {
    name.split_once('n').map_or(name, |(tag, _)| tag).to_owned()
}

/// Removes the namespaces and links whose creating process has exited.
pub fn clean_up_leftovers() -> Result<()> {
    let mut names = namespaces()?;
    names.extend(links()?);
    let dead_pids: BTreeSet<u32> =
        names.iter().filter_map(|name| owner_pid(name)).filter(|pid| !is_process_alive(*pid)).collect();
    for pid in dead_pids {
        let tags: BTreeSet<String> =
            names.iter().filter(|name| owner_pid(name) == Some(pid)).map(|name| tag_from_name(name)).collect();
        for tag in &tags {
            tear_down(tag);
        }
        let leftovers = leftovers_for_pid(pid)?;
        ensure!(leftovers.is_empty(), "cannot remove {leftovers:?}, which a killed test run left behind");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_test_clusters_have_an_owner_pid() {
        assert_eq!((owner_pid("dl4711b"), owner_pid("dl4711bn12")), (Some(4711), Some(4711)));
        assert_eq!(tag_from_name("dl4711bn12"), "dl4711b");
        let foreign_names = ["dlna", "eth0", "dl12x3", "dl", "dl1", "dl1an999", "docker0"];
        assert!(foreign_names.iter().all(|name| owner_pid(name).is_none()));
    }
}
