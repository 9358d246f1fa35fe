//! Describes network faults between pairs of members and translates them to nftables rules. This module does no I/O.
//!
//! Faults apply to one direction of a link and are enforced by the receiver, so a two-way partition needs both
//! directions. Only rate limits are enforced by the sender.

use super::INTERNAL_PORT;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::Ipv4Addr;

/// One direction of a link, as (sender, receiver).
pub type LinkDirection = (Ipv4Addr, Ipv4Addr);

/// The name of the nftables table in each member's namespace.
const TABLE: &str = "inet docent_testcluster";

/// Delay, reordering and duplication of packets in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PacketDelay {
    /// The delay added to every packet.
    pub delay_ms: u32,
    /// The maximum deviation from the delay, drawn uniformly in both directions. Jitter does not reorder packets.
    pub jitter_ms: u32,
    /// The percentage of packets that overtake all queued packets.
    pub reorder_percent: u8,
    /// The percentage of packets that are delivered twice.
    pub duplicate_percent: u8,
}

/// A complete set of network faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkRules {
    /// Directions in which all packets are dropped.
    pub partitioned: BTreeSet<LinkDirection>,
    /// Directions in which connections to the internal port are refused and existing ones are reset.
    pub refused: BTreeSet<LinkDirection>,
    /// The percentage of packets dropped in each direction.
    pub loss_percent: BTreeMap<LinkDirection, u8>,
    /// Each sender's rate limit in kilobytes per second. Packets above the limit are dropped.
    pub rate_limits: BTreeMap<Ipv4Addr, u32>,
    /// The delay, reordering and duplication in each direction.
    pub delays: BTreeMap<LinkDirection, PacketDelay>,
}

impl NetworkRules {
    /// Returns the script for `nft -f -` that replaces one member's table.
    pub fn nftables_script(&self, member: Ipv4Addr) -> String {
        let mut text = format!("table {TABLE}\ndelete table {TABLE}\n");
        let arrivals = self.input_rules(member);
        let departures = self.output_rules(member);
        if arrivals.is_empty() && departures.is_empty() {
            return text;
        }
        let chain = |name: &str, hook: &str, lines: Vec<String>| {
            let rules: String = lines.iter().map(|line| format!("    {line}\n")).collect();
            format!("  chain {name} {{\n    type filter hook {hook} priority 0; policy accept;\n{rules}  }}\n")
        };
        let chains = chain("arrivals", "input", arrivals) + &chain("departures", "output", departures);
        // Writing to a string cannot fail.
        let _written = write!(text, "table {TABLE} {{\n{chains}}}\n");
        text
    }

    fn input_rules(&self, member: Ipv4Addr) -> Vec<String> {
        let partitioned = self.partitioned.iter().filter(|(_, receiver)| *receiver == member);
        let partitioned = partitioned.map(|(from, _)| format!("ip saddr {from} counter drop"));
        let loss = self.loss_percent.iter().filter(|((_, receiver), _)| *receiver == member);
        let loss =
            loss.map(|((from, _), percent)| format!("ip saddr {from} numgen random mod 100 < {percent} counter drop"));
        let refused = self.refused.iter().filter(|(_, receiver)| *receiver == member);
        let refused =
            refused.map(|(from, _)| format!("ip saddr {from} tcp dport {INTERNAL_PORT} counter reject with tcp reset"));
        partitioned.chain(refused).chain(loss).collect()
    }

    fn output_rules(&self, member: Ipv4Addr) -> Vec<String> {
        let Some(kbytes) = self.rate_limits.get(&member) else { return Vec::new() };
        let burst = (kbytes / 10).max(4);
        vec![format!("oifname != \"lo\" limit rate over {kbytes} kbytes/second burst {burst} kbytes counter drop")]
    }

    /// Returns the delay proxy's configuration, one line per direction: `FROM TO delay_us jitter_us reorder%
    /// duplicate%`.
    pub fn delay_proxy_config(&self) -> String {
        let line = |((from, to), delay): (&LinkDirection, &PacketDelay)| {
            let PacketDelay { delay_ms, jitter_ms, reorder_percent, duplicate_percent } = delay;
            format!("{from} {to} {} {} {reorder_percent} {duplicate_percent}\n", delay_ms * 1_000, jitter_ms * 1_000)
        };
        self.delays.iter().map(line).collect()
    }

    /// Removes every fault that involves one of the given addresses.
    pub fn heal(&mut self, addresses: &BTreeSet<Ipv4Addr>) {
        let is_unaffected = |link: &LinkDirection| !addresses.contains(&link.0) && !addresses.contains(&link.1);
        self.partitioned.retain(|link| is_unaffected(link));
        self.refused.retain(|link| is_unaffected(link));
        self.loss_percent.retain(|link, _| is_unaffected(link));
        self.rate_limits.retain(|member, _| !addresses.contains(member));
        self.delays.retain(|link, _| is_unaffected(link));
    }

    /// Returns true if there are no faults.
    pub fn is_empty(&self) -> bool {
        *self == NetworkRules::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 3, last)
    }

    #[test]
    fn faults_of_a_direction_are_enforced_only_by_its_receiver() {
        let mut rules = NetworkRules::default();
        rules.partitioned.insert((address(11), address(12)));
        rules.loss_percent.insert((address(13), address(12)), 25);
        rules.refused.insert((address(11), address(12)));
        let script = rules.nftables_script(address(12));
        assert!(
            script.contains("ip saddr 10.77.3.11 counter drop")
                && script.contains("counter reject with tcp reset")
                && script.contains("numgen random mod 100 < 25 counter drop")
        );
        assert_eq!(
            rules.nftables_script(address(11)),
            "table inet docent_testcluster\ndelete table inet docent_testcluster\n"
        );
    }

    #[test]
    fn healing_a_member_keeps_the_faults_between_other_members() {
        let mut rules = NetworkRules {
            partitioned: [(address(11), address(12)), (address(12), address(13))].into(),
            ..NetworkRules::default()
        };
        rules.rate_limits.insert(address(11), 100);
        rules.heal(&[address(11)].into());
        assert_eq!(rules, NetworkRules { partitioned: [(address(12), address(13))].into(), ..NetworkRules::default() });
    }

    #[test]
    fn the_delay_proxy_is_configured_in_microseconds() {
        let mut rules = NetworkRules::default();
        let delay = PacketDelay { delay_ms: 20, jitter_ms: 5, reorder_percent: 1, duplicate_percent: 2 };
        rules.delays.insert((address(11), address(12)), delay);
        assert_eq!(rules.delay_proxy_config(), "10.77.3.11 10.77.3.12 20000 5000 1 2\n");
        assert!(!rules.is_empty());
    }
}
