//! Tracks the gateways that clients use and the periods in which each was faulty. A query that fails in such a period
//! does not count against a live node.

use crate::client::NodeClient;
use crate::gateway_pool::{GatewayHandle, GatewayPool};
use docent_trial::history::{CallOutcome, ClientOperation};
use docent_trial::{ClusterRoles, Fault, FaultKind, FaultLayer, InjectionResult, MemberKind, MemberName};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time-out for a gateway's health check.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The clients' request timeout. It exceeds the 10 s deadline of a write, yet is short enough for a phase to wait for
/// it.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(12);

/// A period in which a gateway was affected by a fault, so that calls through it are expected to fail.
#[derive(Clone, Copy, Debug)]
struct FaultWindow {
    from_us: u64,
    /// The time the gateway was healthy again.
    until_us: Option<u64>,
    /// The fault has been undone, so the gateway's health is being polled.
    is_undone: bool,
}

/// Tracks which nodes clients may use, and when each was affected by a fault.
#[derive(Debug)]
pub struct GatewayTracker {
    gateways: GatewayPool,
    /// The name and query address of each node, in the same order as `gateways`.
    members: RwLock<Vec<(MemberName, String)>>,
    fault_windows: RwLock<BTreeMap<MemberName, Vec<FaultWindow>>>,
    /// Nodes that have left the cluster. The run does not wait for them to recover.
    unlisted: RwLock<BTreeSet<MemberName>>,
    /// Nodes that were killed permanently, although the cluster may still list them.
    lost: RwLock<BTreeSet<MemberName>>,
}

impl GatewayTracker {
    /// Creates a tracker in which all the given nodes are healthy.
    pub fn new(gateways: &[(MemberName, String)]) -> GatewayTracker {
        let addrs: Vec<String> = gateways.iter().map(|(_, addr)| addr.clone()).collect();
        let gateways_now = GatewayPool::with_timeout(&addrs, CLIENT_TIMEOUT);
        let (troubles, gone, lost) = Default::default();
        GatewayTracker {
            gateways: gateways_now,
            members: RwLock::new(gateways.to_vec()),
            fault_windows: troubles,
            unlisted: gone,
            lost,
        }
    }

    /// Returns the usable gateway that `number` selects round-robin.
    ///
    /// # Errors
    /// Fails if no gateway is usable.
    pub fn pick(&self, number: usize) -> anyhow::Result<(MemberName, Arc<GatewayHandle>)> {
        let gateway = self.gateways.pick(number)?;
        let member = self.read_members().get(gateway.index).map(|(member, _)| *member);
        Ok((member.unwrap_or_else(|| MemberName::node(0)), gateway))
    }

    /// Returns every known node with its address, including those that are currently unusable.
    pub fn all(&self) -> Vec<(MemberName, String)> {
        self.read_members().clone()
    }

    /// Returns the gateways that clients may currently use.
    pub fn usable(&self) -> Vec<(MemberName, Arc<GatewayHandle>)> {
        let members = self.read_members();
        let named = |gateway: Arc<GatewayHandle>| Some((members.get(gateway.index)?.0, gateway));
        self.gateways.alive().into_iter().filter_map(named).collect()
    }

    fn read_members(&self) -> parking_lot::RwLockReadGuard<'_, Vec<(MemberName, String)>> {
        self.members.read()
    }

    /// Registers nodes that have joined or changed their address. Clients use them only after they report that they are
    /// ready.
    pub fn refresh(&self, now: &[(MemberName, String)], now_us: u64) {
        let mut troubles = self.fault_windows.write();
        let mut members = self.members.write();
        for (member, addr) in now {
            let place = match members.iter().position(|(one, _)| one == member) {
                Some(place) if members[place].1 == *addr => continue,
                Some(place) => {
                    members[place].1.clone_from(addr);
                    place
                }
                None => {
                    members.push((*member, addr.clone()));
                    self.gateways.add(addr);
                    members.len() - 1
                }
            };
            self.gateways.mark_down(place);
            let of_member = troubles.entry(*member).or_default();
            match of_member.last_mut().filter(|last| last.until_us.is_none()) {
                Some(open) => open.is_undone = true,
                None => of_member.push(FaultWindow { from_us: now_us, until_us: None, is_undone: true }),
            }
        }
    }

    /// Applies the cluster's node list. An unlisted node is neither used nor waited for until it is listed again.
    pub fn retain_listed(&self, listed: &BTreeSet<String>, now_us: u64) {
        let mut troubles = self.fault_windows.write();
        let mut gone = self.unlisted.write();
        let is_left = |(member, addr): &(MemberName, String)| !listed.contains(addr) || self.is_lost(*member);
        let left: BTreeSet<MemberName> = self.all().into_iter().filter(is_left).map(|(member, _)| member).collect();
        for member in left.difference(&gone) {
            self.mark_down(*member);
            let of_member = troubles.entry(*member).or_default();
            if of_member.last().is_none_or(|last| last.until_us.is_some()) {
                of_member.push(FaultWindow { from_us: now_us, until_us: None, is_undone: true });
            }
        }
        *gone = left;
    }

    fn is_lost(&self, member: MemberName) -> bool {
        self.lost.read().contains(&member)
    }

    /// Returns true if the node at this address was killed permanently.
    pub fn is_lost_at(&self, addr: &str) -> bool {
        self.all().into_iter().any(|(member, known)| known == addr && self.is_lost(member))
    }

    /// Runs `work`, which injects faults, and opens a fault window for each affected gateway.
    ///
    /// The lock on the windows is held meanwhile, so that a call that fails during the injection is attributed only
    /// after the affected members are known.
    pub fn track_injection<T>(
        &self,
        at_us: u64,
        roles: &ClusterRoles,
        work: impl FnOnce() -> (T, Vec<(Fault, InjectionResult)>),
    ) -> T {
        let mut troubles = self.fault_windows.write();
        let (done, faults) = work();
        for (fault, applied) in &faults {
            let hit = match applied {
                InjectionResult::Installed { on, .. } => on.clone(),
                InjectionResult::Indeterminate { .. } => {
                    fault.target().map(|target| target.resolve(roles, 0)).unwrap_or_default()
                }
                InjectionResult::Skipped { .. } => continue,
            };
            self.record_fault(&mut troubles, fault, &hit, roles, at_us);
        }
        done
    }

    fn record_fault(
        &self,
        troubles: &mut BTreeMap<MemberName, Vec<FaultWindow>>,
        fault: &Fault,
        hit: &BTreeSet<MemberName>,
        roles: &ClusterRoles,
        at_us: u64,
    ) {
        if fault.kind().takes_down() {
            for member in smaller_side(fault, hit, roles).into_iter().filter(|member| member.role == MemberKind::Node) {
                let of_member = troubles.entry(member).or_default();
                if of_member.last().is_none_or(|last| last.until_us.is_some()) {
                    of_member.push(FaultWindow { from_us: at_us, until_us: None, is_undone: false });
                }
                if ends_process(fault.kind()) {
                    self.mark_down(member);
                }
            }
        }
        if fault.kind() == FaultKind::KillPermanently {
            self.lost.write().extend(hit);
        }
        if can_undo_fault(fault.kind()) {
            let open =
                troubles.iter_mut().filter(|(member, _)| hit.contains(member)).filter_map(|(_, all)| all.last_mut());
            open.for_each(|trouble| trouble.is_undone = true);
        }
    }

    /// Stops routing requests to a member until it is ready again.
    fn mark_down(&self, member: MemberName) {
        let place = self.read_members().iter().position(|(one, _)| *one == member);
        place.into_iter().for_each(|place| self.gateways.mark_down(place));
    }

    /// Polls the readiness of a gateway whose fault has been undone. If it is ready, its fault window is closed and
    /// clients use it again.
    pub fn check_recovery(&self, member: MemberName, addr: &str, now_us: impl Fn() -> u64) {
        let is_open = |trouble: &FaultWindow| trouble.until_us.is_none() && trouble.is_undone;
        let is_asked = {
            let troubles = self.fault_windows.read();
            let gone = self.unlisted.read();
            !gone.contains(&member) && troubles.get(&member).and_then(|all| all.last()).is_some_and(is_open)
        };
        if !is_asked || !NodeClient::with_timeout(addr, HEALTH_CHECK_TIMEOUT).is_ready() {
            return;
        }
        let mut troubles = self.fault_windows.write();
        let last = troubles.get_mut(&member).and_then(|all| all.last_mut()).filter(|trouble| is_open(trouble));
        if let Some(trouble) = last {
            trouble.until_us = Some(now_us());
            let place = self.read_members().iter().position(|(one, _)| *one == member);
            if let Some(place) = place.filter(|place| self.gateways.alive().iter().all(|one| one.index != *place)) {
                self.gateways.mark_up(place, addr);
            }
        }
    }

    /// Returns true if no node that still belongs to the cluster has an open fault window.
    pub fn are_all_healthy(&self) -> bool {
        let troubles = self.fault_windows.read();
        let gone = self.unlisted.read();
        let of_those_there = troubles.iter().filter(|(member, _)| !gone.contains(member));
        of_those_there.flat_map(|(_, all)| all).all(|trouble| trouble.until_us.is_some())
    }

    /// Records in a failed operation whether it overlapped a fault window of its gateway.
    pub fn attribute_failure(&self, operation: &mut ClientOperation) {
        let called = operation.called_us;
        let returned = operation.returned_us.unwrap_or(u64::MAX);
        let (CallOutcome::Rejected(error_response) | CallOutcome::Unknown(error_response)) = &mut operation.outcome
        else {
            return;
        };
        let troubles = self.fault_windows.read();
        let meets =
            |trouble: &FaultWindow| trouble.from_us <= returned && trouble.until_us.is_none_or(|until| called <= until);
        error_response.is_of_gateway = troubles.get(&operation.gateway).is_some_and(|all| all.iter().any(meets));
    }
}

/// Returns the members that a fault cuts off from the cluster. For a partition, these are the nodes on the smaller
/// side.
fn smaller_side(fault: &Fault, hit: &BTreeSet<MemberName>, roles: &ClusterRoles) -> BTreeSet<MemberName> {
    let (side, other) = match fault {
        Fault::Partition { side, from } | Fault::Bridge { side, from, .. } => (side, from),
        Fault::OneWay { from, to } => (from, to),
        _ => return hit.clone(),
    };
    let nodes = |members: BTreeSet<MemberName>| members.into_iter().filter(|member| member.role == MemberKind::Node);
    let side: BTreeSet<MemberName> = nodes(side.resolve(roles, 0)).collect();
    let other: BTreeSet<MemberName> = nodes(other.resolve(roles, 0)).filter(|member| !side.contains(member)).collect();
    // If the target no longer resolves because roles have changed, derive the side from the affected members.
    match side.is_empty() {
        true => nodes(hit.clone()).filter(|member| !other.contains(member)).collect(),
        false if side.len() <= other.len() => side,
        false => other,
    }
}

/// Returns true if the fault stops or pauses the process, so that clients cannot reach it at all.
fn ends_process(kind: FaultKind) -> bool {
    kind.layer() == FaultLayer::Process
        || matches!(
            kind,
            FaultKind::RestartWith
                | FaultKind::Replace
                | FaultKind::LosePermanently
                | FaultKind::SyncError
                | FaultKind::RestoreDisk
        )
}

/// Returns true if a fault of this kind can end an earlier fault.
fn can_undo_fault(kind: FaultKind) -> bool {
    matches!(
        kind,
        FaultKind::Restart
            | FaultKind::Continue
            | FaultKind::Heal
            | FaultKind::Wipe
            | FaultKind::Replace
            | FaultKind::RestartWith
            | FaultKind::Resume
            | FaultKind::CopyDisk
            | FaultKind::RestoreDisk
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_trial::history::{CallError, ClientCall};
    use docent_trial::target::MemberRole;

    fn scene() -> ClusterRoles {
        let actor = |number| MemberRole::idle(MemberName::node(number), true);
        ClusterRoles { actors: (1..=3).map(actor).collect(), ..ClusterRoles::default() }
    }

    fn failed(gateway: u32, called_us: u64) -> ClientOperation {
        ClientOperation {
            id: 1,
            client: 1,
            gateway: MemberName::node(gateway),
            call: ClientCall::Popular { n: 1 },
            called_us,
            returned_us: Some(called_us + 10),
            outcome: CallOutcome::Unknown(CallError::new("reset", "")),
        }
    }

    fn is_blamed(gates: &GatewayTracker, gateway: u32, called_us: u64) -> bool {
        let mut operation = failed(gateway, called_us);
        gates.attribute_failure(&mut operation);
        matches!(operation.outcome, CallOutcome::Unknown(refusal) if refusal.is_of_gateway)
    }

    fn gates() -> GatewayTracker {
        let addr = |number: u32| (MemberName::node(number), format!("127.0.0.1:{number}"));
        GatewayTracker::new(&[addr(1), addr(2), addr(3)])
    }

    fn apply(gates: &GatewayTracker, at_us: u64, fault: &str, hit: u32) {
        let fault: Fault = fault.parse().unwrap();
        gates.track_injection(at_us, &scene(), || {
            ((), vec![(fault, InjectionResult::injected("", [MemberName::node(hit)]))])
        });
    }

    #[test]
    fn what_fails_through_a_dead_node_is_its_death_and_clients_turn_away() {
        let gates = gates();
        apply(&gates, 100, "kill node-2", 2);
        assert!(is_blamed(&gates, 2, 95) && is_blamed(&gates, 2, 5_000) && !is_blamed(&gates, 2, 50));
        assert!(!is_blamed(&gates, 1, 200) && !gates.are_all_healthy());
        assert!((0..9).all(|number| gates.pick(number).unwrap().0 != MemberName::node(2)));
    }

    #[test]
    fn a_node_that_joins_is_used_once_it_is_ready_and_one_that_left_is_not_waited_for() {
        let gates = gates();
        let mut now = gates.all();
        now.push((MemberName::node(4), "127.0.0.1:4".to_owned()));
        gates.refresh(&now, 100);
        assert!((0..9).all(|number| gates.pick(number).unwrap().0 != MemberName::node(4)) && !gates.are_all_healthy());
        gates.retain_listed(&now.iter().take(3).map(|(_, addr)| addr.clone()).collect(), 200);
        assert!(gates.are_all_healthy());
    }

    #[test]
    fn the_smaller_side_of_a_partition_is_in_trouble_and_is_used_all_the_same() {
        let gates = gates();
        apply(&gates, 100, "partition node-1+node-2 from rest", 1);
        assert!(is_blamed(&gates, 3, 200) && !is_blamed(&gates, 1, 200) && !is_blamed(&gates, 2, 200));
        assert_eq!(gates.usable().len(), 3);
    }
}
