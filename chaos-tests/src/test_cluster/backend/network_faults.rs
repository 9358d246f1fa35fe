//! Injects network faults between members: partitions, packet loss, delay, duplication, rate limits and connection
//! resets.

use super::{LocalBackend, ResolvedTargets, format_members};
use crate::test_cluster::network_rules::{LinkDirection, NetworkRules, PacketDelay};
use anyhow::{Context, Result, bail};
use docent_checker::{Fault, FaultTarget, InjectionResult, MemberName};
use std::collections::BTreeSet;

impl LocalBackend {
    pub(super) fn apply_network(
        &mut self,
        fault: &Fault,
        resolve: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let targets = members_or_skip!(resolve(fault.target().context("the fault has no target")?));
        match fault {
            Fault::Partition { from, .. } => self.partition(fault, targets, from, resolve, true),
            Fault::OneWay { to, .. } => self.partition(fault, targets, to, resolve, false),
            Fault::Bridge { from, through, .. } => {
                // The members in `through` can reach both sides of the partition, so they belong to neither.
                let through = members_or_skip!(resolve(through));
                let from = members_or_skip!(resolve(from));
                let other = &(&from - &targets) - &through;
                self.partition_between(fault, &(&targets - &through), &other, true)
            }
            Fault::Reset(_) => self.reset_connections(targets),
            Fault::Refuse(_) => {
                let links = self.adjacent_links(&targets)?;
                self.update_network_rules(fault, targets, |rules| rules.refused.extend(links))
            }
            Fault::Bandwidth { kbit, .. } => {
                let kbytes = (kbit / 8).max(1);
                let senders =
                    targets.iter().map(|name| Ok((self.address(*name)?, kbytes))).collect::<Result<Vec<_>>>()?;
                self.update_network_rules(fault, targets, |rules| rules.rate_limits.extend(senders))
            }
            Fault::Loss { percent, .. } => {
                let links = self.adjacent_links(&targets)?;
                self.update_network_rules(fault, targets, |rules| {
                    rules.loss_percent.extend(links.into_iter().map(|link| (link, *percent)))
                })
            }
            Fault::Delay { ms, .. } => self.update_delays(fault, targets, |delay| delay.delay_ms = *ms),
            Fault::Jitter { ms, .. } => self.update_delays(fault, targets, |delay| delay.jitter_ms = *ms),
            Fault::Reorder { percent, .. } => {
                self.update_delays(fault, targets, |delay| delay.reorder_percent = *percent)
            }
            Fault::Duplicate { percent, .. } => {
                self.update_delays(fault, targets, |delay| delay.duplicate_percent = *percent)
            }
            other => bail!("{other} is not a network fault"),
        }
    }

    fn partition(
        &mut self,
        fault: &Fault,
        side: BTreeSet<MemberName>,
        from: &FaultTarget,
        resolve: impl Fn(&FaultTarget) -> ResolvedTargets,
        is_symmetric: bool,
    ) -> Result<InjectionResult> {
        let other = members_or_skip!(resolve(from));
        // The target `rest` means every member that is not on the other side.
        let (side, other) = match fault.target() {
            Some(FaultTarget::Rest) => (&side - &other, other),
            _ => (side.clone(), &other - &side),
        };
        self.partition_between(fault, &side, &other, is_symmetric)
    }

    fn partition_between(
        &mut self,
        fault: &Fault,
        side: &BTreeSet<MemberName>,
        other: &BTreeSet<MemberName>,
        is_symmetric: bool,
    ) -> Result<InjectionResult> {
        if side.is_empty() || other.is_empty() {
            return Ok(InjectionResult::skipped(format!("{fault}: one side has no members")));
        }
        let mut links = BTreeSet::new();
        for sender in side {
            for receiver in other {
                let sender_address = self.address(*sender)?;
                let receiver_address = self.address(*receiver)?;
                links.insert((sender_address, receiver_address));
                if is_symmetric {
                    links.insert((receiver_address, sender_address));
                }
            }
        }
        self.update_network_rules(fault, side | other, |rules| rules.partitioned.extend(links))
    }

    /// Returns both directions of every link that touches one of the given members.
    fn adjacent_links(&self, members: &BTreeSet<MemberName>) -> Result<BTreeSet<LinkDirection>> {
        let mut links = BTreeSet::new();
        for member in members {
            for peer in self.members().into_iter().filter(|peer| peer != member) {
                let link = (self.address(*member)?, self.address(peer)?);
                links.extend([link, (link.1, link.0)]);
            }
        }
        Ok(links)
    }

    fn update_delays(
        &mut self,
        fault: &Fault,
        members: BTreeSet<MemberName>,
        change: impl Fn(&mut PacketDelay),
    ) -> Result<InjectionResult> {
        let links = self.adjacent_links(&members)?;
        self.update_network_rules(fault, members, |rules| {
            for link in links {
                change(rules.delays.entry(link).or_default());
            }
        })
    }

    /// Applies `change` to the active network rules and installs the result.
    fn update_network_rules(
        &mut self,
        fault: &Fault,
        members: BTreeSet<MemberName>,
        change: impl FnOnce(&mut NetworkRules),
    ) -> Result<InjectionResult> {
        let network = self.cluster.network().context("the test cluster has no bridge network")?;
        let mut rules = network.rules().clone();
        change(&mut rules);
        network.set_rules(rules)?;
        Ok(InjectionResult::injected(fault.to_string(), members))
    }

    fn reset_connections(&mut self, members: BTreeSet<MemberName>) -> Result<InjectionResult> {
        for name in &members {
            let namespace =
                self.member(*name)?.sandbox.namespace.clone().context("the member has no network namespace")?;
            self.cluster.network().context("the test cluster has no bridge network")?.reset_connections(&namespace)?;
        }
        Ok(InjectionResult::injected(format!("reset the connections of {}", format_members(&members)), members))
    }

    pub(super) fn heal_network(&mut self, members: &BTreeSet<MemberName>) -> Result<()> {
        let addresses = members.iter().filter_map(|name| self.address(*name).ok()).collect();
        let Some(network) = self.cluster.network() else { return Ok(()) };
        let mut rules = network.rules().clone();
        rules.heal(&addresses);
        network.set_rules(rules)
    }
}
