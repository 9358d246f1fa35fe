//! Operator actions, run with the `docent` CLI against the live nodes.

use super::{LocalBackend, ResolvedTargets, format_members};
use crate::client::NodeClient;
use crate::test_cluster::docent_binary;
use anyhow::{Context, Result, bail, ensure};
use docent_trial::history::Observation;
use docent_trial::{ClusterRoles, Fault, FaultTarget, GroupName, InjectionResult, MemberKind, MemberName};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// The timeout of one CLI call, in seconds.
const CLI_TIMEOUT_S: &str = "10";
/// How long to wait for the coordinators to mark a killed node as down: their `node_timeout_ms` plus a margin.
const FAILURE_DETECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for a new node to become ready. The wait is short because active faults may prevent it from
/// joining.
const JOIN_TIMEOUT: Duration = Duration::from_secs(6);

/// Trains a small model for enough epochs that a later fault can interrupt the job.
const TRAIN_ARGS: [&str; 7] = ["train", "--algorithm", "ials", "--dim", "32", "--epochs", "120"];

impl LocalBackend {
    pub(super) fn apply_operator(
        &mut self,
        fault: &Fault,
        roles: &ClusterRoles,
        hit: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        match fault {
            Fault::Join { zone } => {
                let (name, is_ready) = self.join(zone.as_deref())?;
                let told = if is_ready { "joined" } else { "starts, to join" };
                Ok(InjectionResult::injected(format!("{name} {told}"), [name]))
            }
            Fault::Drain(on) => self.apply_node_command("drain", whom!(hit(on))),
            Fault::Resume(on) => self.apply_node_command("resume", whom!(hit(on))),
            Fault::Remove(on) => self.remove(whom!(hit(on))),
            Fault::Replace(on) => self.replace(whom!(hit(on))),
            Fault::LosePermanently(on) => self.lose_permanently(whom!(hit(on))),
            Fault::MoveShard { shard, from, to } => self.move_shard(*shard, roles, &whom!(hit(from)), &whom!(hit(to))),
            Fault::Train => self.apply_cli_command(&TRAIN_ARGS, BTreeSet::new()),
            Fault::RollBack => self.apply_cli_command(&["models", "rollback"], BTreeSet::new()),
            Fault::Activate { version } => self.activate(*version),
            Fault::RestartWith { on, version } => self.restart_with(whom!(hit(on)), version),
            other => bail!("{other} is nothing that an operator does"),
        }
    }

    /// Moves a replica of `shard` from a member of `from` to a member of `to`.
    ///
    /// The source is the candidate with the newest replica, so repeating the same step moves the replica there and
    /// back. The destination is the first running candidate without a replica of the shard.
    fn move_shard(
        &mut self,
        shard: GroupName,
        roles: &ClusterRoles,
        from: &BTreeSet<MemberName>,
        to: &BTreeSet<MemberName>,
    ) -> Result<InjectionResult> {
        let state = self.cluster_status().context("no node tells the state of the cluster")?;
        let ids = self.node_ids(&state);
        let shards = state["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
        let replicas =
            shards.iter().find(|one| one["id"] == shard.to_string().as_str()).map(|one| one["replicas"].clone());
        let replicas = replicas.as_ref().and_then(|all| all.as_array()).map(Vec::as_slice).unwrap_or_default();
        let replica = |name: &MemberName| {
            let own = replicas.iter().find(|replica| ids.get(name).is_some_and(|id| replica["node"] == *id));
            own.and_then(|own| own["id"].as_u64())
        };
        let is_up = |name: &&MemberName| roles.actors.iter().any(|actor| actor.member == **name && actor.is_up);
        let source = from.iter().filter(|name| replica(name).is_some()).max_by_key(|name| replica(name));
        let target = to.iter().filter(is_up).find(|name| replica(name).is_none());
        let (Some(source), Some(target)) = (source, target) else {
            return Ok(InjectionResult::skipped(format!(
                "nobody of {} has {shard}, or everybody of {} does",
                format_members(from),
                format_members(to)
            )));
        };
        let [old, new] = [source, target].map(|name| ids.get(name).map(u64::to_string).unwrap_or_default());
        let called = ["shards", "move", &shard.to_string(), "--from", &old, "--to", &new];
        self.apply_cli_command(&called, [*source, *target].into())
    }

    /// Returns the node id that the cluster assigned to a member.
    fn node_id(&self, name: MemberName) -> Result<u64> {
        let state = self.cluster_status().context("no node tells the state of the cluster")?;
        self.node_ids(&state).get(&name).copied().with_context(|| format!("{name} is no member of the cluster"))
    }

    fn run_cli(&self, arguments: &[&str]) -> Result<Output> {
        let up = self.members().into_iter().filter(|name| name.role == MemberKind::Node && self.is_up(*name));
        let nodes: Vec<&str> = up.filter_map(|name| Some(self.member(name).ok()?.query_addr.as_str())).collect();
        let mut command = Command::new(docent_binary()?);
        Ok(command.args(["--timeout", CLI_TIMEOUT_S]).args(arguments).env("DOCENT_NODES", nodes.join(",")).output()?)
    }

    /// Runs a CLI command and classifies it as applied, rejected or indeterminate.
    fn apply_cli_command(&self, arguments: &[&str], on: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let output = self.run_cli(arguments)?;
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        let told = format!("docent {}", arguments.join(" "));
        let is_unknown =
            ["unknown", "deadline", "timed out", "time-out", "reset", "closed"].iter().any(|word| said.contains(word));
        Ok(match output.status.success() {
            true => InjectionResult::injected(told, on),
            false if is_unknown => InjectionResult::indeterminate(format!("{told}: {said}")),
            false => InjectionResult::skipped(format!("{told} was refused: {said}")),
        })
    }

    fn apply_node_command(&mut self, verb: &str, on: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let mut applied = InjectionResult::skipped("nobody was named");
        for name in &on {
            let id = self.node_id(*name)?.to_string();
            applied = self.apply_cli_command(&["nodes", verb, &id], on.clone())?;
            if !applied.is_injected() {
                return Ok(applied);
            }
        }
        Ok(applied)
    }

    fn remove(&mut self, on: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let applied = self.apply_node_command("remove", on.clone())?;
        if applied.is_injected() {
            for name in on {
                self.observer.mark_removed(name);
                self.member_mut(name)?.kill()?;
            }
        }
        Ok(applied)
    }

    /// Kills each node, waits until it is marked as down, removes it, and starts a new node in the same zone.
    fn replace(&mut self, on: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let mut came = BTreeSet::new();
        for name in on {
            let id = self.node_id(name)?;
            self.member_mut(name)?.kill()?;
            self.paused.remove(&name);
            self.wait_until_marked_down(id)?;
            let applied = self.remove([name].into())?;
            if !applied.is_injected() {
                return Ok(applied);
            }
            let zone = self
                .members_without_roles()
                .actors
                .iter()
                .find(|actor| actor.member == name)
                .map(|actor| actor.zone.clone());
            came.extend([name, self.join(zone.as_deref().filter(|zone| !zone.is_empty()))?.0]);
        }
        Ok(InjectionResult::injected(format!("replaced: {}", format_members(&came)), came))
    }

    /// Kills the nodes and wipes their data, recovers the shards that lost their quorum from the survivors, and removes
    /// the nodes.
    fn lose_permanently(&mut self, on: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let ids = on.iter().map(|name| self.node_id(*name)).collect::<Result<Vec<_>>>()?;
        self.kill_members(&on, false)?;
        for name in &on {
            self.observer.mark_removed(*name);
            self.cluster.wipe_node(name.number as usize - 1)?;
        }
        ids.into_iter().try_for_each(|id| self.wait_until_marked_down(id))?;
        let recovered = self.recover_all()?;
        let applied = self.remove(on.clone())?;
        if applied.is_injected() {
            Ok(InjectionResult::injected(format!("lost for good: {}; went on: {recovered}", format_members(&on)), on))
        } else {
            Ok(applied)
        }
    }

    /// Recovers every shard that has lost its quorum from the surviving replica with the longest log.
    fn recover_all(&mut self) -> Result<String> {
        let looked = self.run_cli(&["recover", "--output", "json"])?;
        let looked: Value = serde_json::from_slice(&looked.stdout).context("docent recover")?;
        let mut survivors: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for replica in looked["lost"].as_array().map(Vec::as_slice).unwrap_or_default() {
            let (Some(shard), Some(node), Some(last)) =
                (replica["shard"].as_str(), replica["node"].as_u64(), replica["last_index"].as_u64())
            else {
                bail!("docent recover says {replica}");
            };
            if replica["error"] == "" {
                let best = survivors.entry(shard).or_insert((last, node));
                *best = (*best).max((last, node));
            }
        }
        let mut told = Vec::new();
        for (shard, (last, node)) in survivors {
            let [node, end] = [node, last].map(|number| number.to_string());
            let order = ["recover", "--shard", shard, "--from", &node, "--last-index", &end, "--accept-loss"];
            let applied = self.apply_cli_command(&order, BTreeSet::new())?;
            ensure!(applied.is_injected(), "{applied}");
            self.observer.record(Observation::Recovered { shard: shard.parse()?, last });
            told.push(format!("{shard}@{last}"));
        }
        ensure!(!told.is_empty(), "no shard lost its majority");
        Ok(told.join(", "))
    }

    /// Starts a new node and waits up to `JOIN_TIMEOUT` for it. Returns its name and whether it is ready.
    fn join(&mut self, zone: Option<&str>) -> Result<(MemberName, bool)> {
        self.cluster.launch_node(zone)?;
        let name = MemberName::node(self.cluster.nodes.len() as u32);
        let client = NodeClient::with_timeout(&self.member(name)?.query_addr, Duration::from_secs(1));
        let start = Instant::now();
        while !client.is_ready() && start.elapsed() < JOIN_TIMEOUT {
            std::thread::sleep(Duration::from_millis(50)); // between polls of another process
        }
        Ok((name, client.is_ready()))
    }

    fn wait_until_marked_down(&self, id: u64) -> Result<()> {
        let start = Instant::now();
        let is_dead = || {
            let state = self.cluster_status()?;
            Some(state["nodes"].as_array()?.iter().any(|node| node["id"] == id && node["is_alive"] == false))
        };
        while is_dead() != Some(true) {
            ensure!(
                start.elapsed() < FAILURE_DETECTION_TIMEOUT,
                "the coordinators do not count node {id} as dead after {FAILURE_DETECTION_TIMEOUT:?}"
            );
            std::thread::sleep(Duration::from_millis(100)); // between polls of another process
        }
        Ok(())
    }

    fn activate(&self, version: Option<u64>) -> Result<InjectionResult> {
        let listed = self.run_cli(&["models", "list", "--output", "json"])?;
        let listed: Value = serde_json::from_slice(&listed.stdout).context("docent models list")?;
        let models = listed["models"].as_array().map(Vec::as_slice).unwrap_or_default();
        let can_go_live = |model: &&Value| model["state"] == "staged" || model["state"] == "retired";
        let newest = models.iter().filter(can_go_live).filter_map(|model| model["version"].as_u64()).max();
        match version.or(newest) {
            Some(version) => self.apply_cli_command(&["models", "activate", &version.to_string()], BTreeSet::new()),
            None => Ok(InjectionResult::skipped("no version waits to go live")),
        }
    }

    fn restart_with(&mut self, on: BTreeSet<MemberName>, version: &str) -> Result<InjectionResult> {
        let binary = match version {
            "current" => self.cluster.binary.clone(),
            "previous" => match std::env::var_os("DOCENT_PREVIOUS") {
                Some(path) => PathBuf::from(path),
                None => return Ok(InjectionResult::skipped("DOCENT_PREVIOUS names no docent of another version")),
            },
            path => PathBuf::from(path),
        };
        if !binary.is_file() {
            return Ok(InjectionResult::skipped(format!("there is no {}", binary.display())));
        }
        for name in &on {
            self.member_mut(*name)?.binary = binary.clone();
            self.restart(*name)?;
        }
        Ok(InjectionResult::injected(format!("restarted {} with {}", format_members(&on), binary.display()), on))
    }

    /// Cancels the drain of those given nodes that are draining.
    pub(super) fn resume_draining_nodes(&mut self, on: &BTreeSet<MemberName>) -> Result<()> {
        let Some(state) = self.cluster_status() else { return Ok(()) };
        let ids = self.node_ids(&state);
        for node in state["nodes"].as_array().map(Vec::as_slice).unwrap_or_default() {
            let is_meant = ids.iter().any(|(name, id)| on.contains(name) && node["id"] == *id);
            if is_meant && node["state"] == "draining" {
                self.apply_cli_command(&["nodes", "resume", &node["id"].to_string()], BTreeSet::new())?;
            }
        }
        Ok(())
    }
}
