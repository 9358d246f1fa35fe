//! Injects network faults between members: partitions, packet loss, delay, duplication, rate limits and connection
//! resets.

use super::{LocalBackend, ResolvedTargets, format_members};
use crate::test_cluster::network_rules::{LinkDirection, NetworkRules, PacketDelay};
use anyhow::{Context, Result, bail};
use docent_trial::{Fault, FaultTarget, InjectionResult, MemberName};
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_network(
        &mut self,
        fault: &Fault,
        hit: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let first = whom!(hit(fault.target().context("nobody is named")?));
        match fault {
            Fault::Partition { from, .. } => self.partition(fault, first, from, hit, true),
            Fault::OneWay { to, .. } => self.partition(fault, first, to, hit, false),
            Fault::Bridge { from, through, .. } => {
                // The bridging members can reach both sides, so they belong to neither.
                let through = whom!(hit(through));
                let other: BTreeSet<MemberName> = &(&whom!(hit(from)) - &first) - &through;
                self.partition_between(fault, &(&first - &through), &other, true)
            }
            Fault::Reset(_) => self.reset_connections(first),
            Fault::Refuse(_) => {
                let ways = self.adjacent_links(&first)?;
                self.update_network_rules(fault, first, |rules| rules.refused.extend(ways))
            }
            Fault::Bandwidth { kbit, .. } => {
                let kbytes = (kbit / 8).max(1);
                let senders =
                    first.iter().map(|name| Ok((self.address(*name)?, kbytes))).collect::<Result<Vec<_>>>()?;
                self.update_network_rules(fault, first, |rules| rules.rate_limits.extend(senders))
            }
            Fault::Loss { percent, .. } => {
                let ways = self.adjacent_links(&first)?;
                self.update_network_rules(fault, first, |rules| {
                    rules.loss_percent.extend(ways.into_iter().map(|way| (way, *percent)))
                })
            }
            Fault::Delay { ms, .. } => self.update_delays(fault, first, |lag| lag.delay_ms = *ms),
            Fault::Jitter { ms, .. } => self.update_delays(fault, first, |lag| lag.jitter_ms = *ms),
            Fault::Reorder { percent, .. } => self.update_delays(fault, first, |lag| lag.reorder_percent = *percent),
            Fault::Duplicate { percent, .. } => {
                self.update_delays(fault, first, |lag| lag.duplicate_percent = *percent)
            }
            other => bail!("{other} is no fault of the network"),
        }
    }

    fn partition(
        &mut self,
        fault: &Fault,
        side: BTreeSet<MemberName>,
        from: &FaultTarget,
        hit: impl Fn(&FaultTarget) -> ResolvedTargets,
        both: bool,
    ) -> Result<InjectionResult> {
        let other = whom!(hit(from));
        // The target `rest` means every member that is not on the other side.
        let (side, other) = match fault.target() {
            Some(FaultTarget::Rest) => (&side - &other, other),
            _ => (side.clone(), &other - &side),
        };
        self.partition_between(fault, &side, &other, both)
    }

    fn partition_between(
        &mut self,
        fault: &Fault,
        side: &BTreeSet<MemberName>,
        other: &BTreeSet<MemberName>,
        both: bool,
    ) -> Result<InjectionResult> {
        if side.is_empty() || other.is_empty() {
            return Ok(InjectionResult::skipped(format!("{fault}: a side has nobody")));
        }
        let mut ways = BTreeSet::new();
        for a in side {
            for b in other {
                let way = (self.address(*a)?, self.address(*b)?);
                ways.insert(way);
                if both {
                    ways.insert((way.1, way.0));
                }
            }
        }
        self.update_network_rules(fault, side | other, |rules| rules.partitioned.extend(ways))
    }

    /// Returns both directions of every link that touches one of the given members.
    fn adjacent_links(&self, on: &BTreeSet<MemberName>) -> Result<BTreeSet<LinkDirection>> {
        let mut ways = BTreeSet::new();
        for a in on {
            for b in self.members().into_iter().filter(|b| b != a) {
                let way = (self.address(*a)?, self.address(b)?);
                ways.extend([way, (way.1, way.0)]);
            }
        }
        Ok(ways)
    }

    fn update_delays(
        &mut self,
        fault: &Fault,
        on: BTreeSet<MemberName>,
        change: impl Fn(&mut PacketDelay),
    ) -> Result<InjectionResult> {
        let ways = self.adjacent_links(&on)?;
        self.update_network_rules(fault, on, |rules| {
            ways.into_iter().for_each(|way| change(rules.delays.entry(way).or_default()))
        })
    }

    /// Applies `change` to the active network rules and installs the result.
    fn update_network_rules(
        &mut self,
        fault: &Fault,
        on: BTreeSet<MemberName>,
        change: impl FnOnce(&mut NetworkRules),
    ) -> Result<InjectionResult> {
        let network = self.cluster.network().context("the lab has no network of its own")?;
        let mut rules = network.rules().clone();
        change(&mut rules);
        network.set_rules(rules)?;
        Ok(InjectionResult::injected(fault.to_string(), on))
    }

    fn reset_connections(&mut self, on: BTreeSet<MemberName>) -> Result<InjectionResult> {
        for name in &on {
            let home = self.member(*name)?.sandbox.namespace.clone().context("it has no network of its own")?;
            self.cluster.network().context("the lab has no network of its own")?.reset_connections(&home)?;
        }
        Ok(InjectionResult::injected(format!("reset the connections of {}", format_members(&on)), on))
    }

    pub(super) fn heal_network(&mut self, on: &BTreeSet<MemberName>) -> Result<()> {
        let whom = on.iter().filter_map(|name| self.address(*name).ok()).collect();
        let Some(network) = self.cluster.network() else { return Ok(()) };
        let mut rules = network.rules().clone();
        rules.heal(&whom);
        network.set_rules(rules)
    }
}
