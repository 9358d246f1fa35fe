//! Tracks the gateways that clients use and the periods in which each was faulty. A query that fails in such a period
//! does not count against a live node.

use crate::client::NodeClient;
use crate::gateway_pool::{GatewayHandle, GatewayPool};
use docent_checker::history::{CallOutcome, ClientOperation};
use docent_checker::{ClusterRoles, Fault, FaultKind, FaultLayer, InjectionResult, MemberKind, MemberName};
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
    /// The time at which the gateway was healthy again, or `None` if it is not yet.
    until_us: Option<u64>,
    /// Whether the fault has been undone. The gateway's health is then polled until it recovers.
    is_undone: bool,
}

impl FaultWindow {
    /// Returns true if the fault has been undone but the gateway has not yet been seen to be ready.
    fn awaits_recovery(&self) -> bool {
        self.until_us.is_none() && self.is_undone
    }

    /// Returns true if the window overlaps the time between a call and its return.
    fn overlaps(&self, called_us: u64, returned_us: u64) -> bool {
        self.from_us <= returned_us && self.until_us.is_none_or(|until_us| called_us <= until_us)
    }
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
        GatewayTracker {
            gateways: GatewayPool::with_timeout(&addrs, CLIENT_TIMEOUT),
            members: RwLock::new(gateways.to_vec()),
            fault_windows: RwLock::default(),
            unlisted: RwLock::default(),
            lost: RwLock::default(),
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
        let alive = self.gateways.alive();
        alive.into_iter().filter_map(|gateway| Some((members.get(gateway.index)?.0, gateway))).collect()
    }

    fn read_members(&self) -> parking_lot::RwLockReadGuard<'_, Vec<(MemberName, String)>> {
        self.members.read()
    }

    /// Registers nodes that have joined or changed their address. Clients use them only after they report that they are
    /// ready.
    pub fn refresh(&self, current_gateways: &[(MemberName, String)], now_us: u64) {
        let mut fault_windows = self.fault_windows.write();
        let mut members = self.members.write();
        for (member, addr) in current_gateways {
            let index = match members.iter().position(|(name, _)| name == member) {
                Some(index) if members[index].1 == *addr => continue,
                Some(index) => {
                    members[index].1.clone_from(addr);
                    index
                }
                None => {
                    members.push((*member, addr.clone()));
                    self.gateways.add(addr);
                    members.len() - 1
                }
            };
            self.gateways.mark_down(index);
            let member_windows = fault_windows.entry(*member).or_default();
            match member_windows.last_mut().filter(|last| last.until_us.is_none()) {
                Some(open_window) => open_window.is_undone = true,
                None => member_windows.push(FaultWindow { from_us: now_us, until_us: None, is_undone: true }),
            }
        }
    }

    /// Applies the cluster's node list. An unlisted node is neither used nor waited for until it is listed again.
    pub fn retain_listed(&self, listed: &BTreeSet<String>, now_us: u64) {
        let mut fault_windows = self.fault_windows.write();
        let mut unlisted = self.unlisted.write();
        let has_departed = |(member, addr): &(MemberName, String)| !listed.contains(addr) || self.is_lost(*member);
        let departed: BTreeSet<MemberName> =
            self.all().into_iter().filter(has_departed).map(|(member, _)| member).collect();
        for member in departed.difference(&unlisted) {
            self.mark_down(*member);
            let member_windows = fault_windows.entry(*member).or_default();
            if member_windows.last().is_none_or(|last| last.until_us.is_some()) {
                member_windows.push(FaultWindow { from_us: now_us, until_us: None, is_undone: true });
            }
        }
        *unlisted = departed;
    }

    fn is_lost(&self, member: MemberName) -> bool {
        self.lost.read().contains(&member)
    }

    /// Returns true if the node at this address was killed permanently.
    pub fn is_lost_at(&self, addr: &str) -> bool {
        self.all().into_iter().any(|(member, member_addr)| member_addr == addr && self.is_lost(member))
    }

    /// Runs `inject`, which injects faults, and opens a fault window for each affected gateway.
    ///
    /// The lock on the windows is held meanwhile, so that a call that fails during the injection is attributed only
    /// after the affected members are known.
    pub fn track_injection<T>(
        &self,
        at_us: u64,
        roles: &ClusterRoles,
        inject: impl FnOnce() -> (T, Vec<(Fault, InjectionResult)>),
    ) -> T {
        let mut fault_windows = self.fault_windows.write();
        let (output, faults) = inject();
        for (fault, result) in &faults {
            let affected = match result {
                InjectionResult::Injected { members, .. } => members.clone(),
                InjectionResult::Indeterminate { .. } => {
                    fault.target().map(|target| target.resolve(roles, 0)).unwrap_or_default()
                }
                InjectionResult::Skipped { .. } => continue,
            };
            self.record_fault(&mut fault_windows, fault, &affected, roles, at_us);
        }
        output
    }

    fn record_fault(
        &self,
        fault_windows: &mut BTreeMap<MemberName, Vec<FaultWindow>>,
        fault: &Fault,
        affected: &BTreeSet<MemberName>,
        roles: &ClusterRoles,
        at_us: u64,
    ) {
        if fault.kind().takes_down() {
            for member in
                smaller_side(fault, affected, roles).into_iter().filter(|member| member.role == MemberKind::Node)
            {
                let member_windows = fault_windows.entry(member).or_default();
                if member_windows.last().is_none_or(|last| last.until_us.is_some()) {
                    member_windows.push(FaultWindow { from_us: at_us, until_us: None, is_undone: false });
                }
                if ends_process(fault.kind()) {
                    self.mark_down(member);
                }
            }
        }
        if fault.kind() == FaultKind::KillPermanently {
            self.lost.write().extend(affected);
        }
        if can_undo_fault(fault.kind()) {
            for (member, member_windows) in fault_windows.iter_mut() {
                if affected.contains(member)
                    && let Some(window) = member_windows.last_mut()
                {
                    window.is_undone = true;
                }
            }
        }
    }

    /// Stops routing requests to a member until it is ready again.
    fn mark_down(&self, member: MemberName) {
        if let Some(index) = self.member_index(member) {
            self.gateways.mark_down(index);
        }
    }

    /// Returns a member's index in the gateway pool.
    fn member_index(&self, member: MemberName) -> Option<usize> {
        self.read_members().iter().position(|(name, _)| *name == member)
    }

    /// Polls the readiness of a gateway whose fault has been undone. If it is ready, its fault window is closed and
    /// clients use it again.
    pub fn check_recovery(&self, member: MemberName, addr: &str, now_us: impl Fn() -> u64) {
        let is_recovering = {
            let fault_windows = self.fault_windows.read();
            let unlisted = self.unlisted.read();
            let last_window = fault_windows.get(&member).and_then(|windows| windows.last());
            !unlisted.contains(&member) && last_window.is_some_and(FaultWindow::awaits_recovery)
        };
        if !is_recovering || !NodeClient::with_timeout(addr, HEALTH_CHECK_TIMEOUT).is_ready() {
            return;
        }

        // Check the window again, because the lock was released during the health check.
        let mut fault_windows = self.fault_windows.write();
        let last_window = fault_windows.get_mut(&member).and_then(|windows| windows.last_mut());
        if let Some(window) = last_window
            && window.awaits_recovery()
        {
            window.until_us = Some(now_us());
            if let Some(index) = self.member_index(member)
                && self.gateways.alive().iter().all(|gateway| gateway.index != index)
            {
                self.gateways.mark_up(index, addr);
            }
        }
    }

    /// Returns true if no node that still belongs to the cluster has an open fault window.
    pub fn are_all_healthy(&self) -> bool {
        let fault_windows = self.fault_windows.read();
        let unlisted = self.unlisted.read();
        let listed_members = fault_windows.iter().filter(|(member, _)| !unlisted.contains(member));
        listed_members.flat_map(|(_, windows)| windows).all(|window| window.until_us.is_some())
    }

    /// Records in a failed operation whether it overlapped a fault window of its gateway.
    pub fn attribute_failure(&self, operation: &mut ClientOperation) {
        let called_us = operation.called_us;
        let returned_us = operation.returned_us.unwrap_or(u64::MAX);
        let (CallOutcome::Rejected(error) | CallOutcome::Unknown(error)) = &mut operation.outcome else {
            return;
        };
        let fault_windows = self.fault_windows.read();
        let windows = fault_windows.get(&operation.gateway).map(Vec::as_slice).unwrap_or_default();
        error.is_gateway_down = windows.iter().any(|window| window.overlaps(called_us, returned_us));
    }
}

/// Returns the members that a fault cuts off from the cluster. For a partition, these are the nodes on the smaller
/// side.
fn smaller_side(fault: &Fault, affected: &BTreeSet<MemberName>, roles: &ClusterRoles) -> BTreeSet<MemberName> {
    let (side, other) = match fault {
        Fault::Partition { side, from } | Fault::Bridge { side, from, .. } => (side, from),
        Fault::OneWay { from, to } => (from, to),
        _ => return affected.clone(),
    };
    let nodes = |members: BTreeSet<MemberName>| members.into_iter().filter(|member| member.role == MemberKind::Node);
    let side: BTreeSet<MemberName> = nodes(side.resolve(roles, 0)).collect();
    let other: BTreeSet<MemberName> = nodes(other.resolve(roles, 0)).filter(|member| !side.contains(member)).collect();
    // If the target no longer resolves because roles have changed, derive the side from the affected members.
    if side.is_empty() {
        return nodes(affected.clone()).filter(|member| !other.contains(member)).collect();
    }
    if side.len() <= other.len() { side } else { other }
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
    use docent_checker::history::{CallError, ClientCall};
    use docent_checker::target::MemberRole;

    fn three_idle_nodes() -> ClusterRoles {
        let role = |number| MemberRole::idle(MemberName::node(number), true);
        ClusterRoles { members: (1..=3).map(role).collect(), ..ClusterRoles::default() }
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

    fn is_blamed(tracker: &GatewayTracker, gateway: u32, called_us: u64) -> bool {
        let mut operation = failed(gateway, called_us);
        tracker.attribute_failure(&mut operation);
        matches!(operation.outcome, CallOutcome::Unknown(error) if error.is_gateway_down)
    }

    fn three_node_tracker() -> GatewayTracker {
        let addr = |number: u32| (MemberName::node(number), format!("127.0.0.1:{number}"));
        GatewayTracker::new(&[addr(1), addr(2), addr(3)])
    }

    fn apply(tracker: &GatewayTracker, at_us: u64, fault: &str, affected: u32) {
        let fault: Fault = fault.parse().unwrap();
        tracker.track_injection(at_us, &three_idle_nodes(), || {
            ((), vec![(fault, InjectionResult::injected("", [MemberName::node(affected)]))])
        });
    }

    #[test]
    fn failures_through_a_dead_node_are_attributed_to_it_and_clients_avoid_it() {
        let tracker = three_node_tracker();
        apply(&tracker, 100, "kill node-2", 2);
        assert!(is_blamed(&tracker, 2, 95) && is_blamed(&tracker, 2, 5_000) && !is_blamed(&tracker, 2, 50));
        assert!(!is_blamed(&tracker, 1, 200) && !tracker.are_all_healthy());
        assert!((0..9).all(|number| tracker.pick(number).unwrap().0 != MemberName::node(2)));
    }

    #[test]
    fn a_node_that_joins_is_used_once_it_is_ready_and_one_that_left_is_not_waited_for() {
        let tracker = three_node_tracker();
        let mut now = tracker.all();
        now.push((MemberName::node(4), "127.0.0.1:4".to_owned()));
        tracker.refresh(&now, 100);
        assert!(
            (0..9).all(|number| tracker.pick(number).unwrap().0 != MemberName::node(4)) && !tracker.are_all_healthy()
        );
        tracker.retain_listed(&now.iter().take(3).map(|(_, addr)| addr.clone()).collect(), 200);
        assert!(tracker.are_all_healthy());
    }

    #[test]
    fn the_smaller_side_of_a_partition_counts_as_faulty_but_stays_in_use() {
        let tracker = three_node_tracker();
        apply(&tracker, 100, "partition node-1+node-2 from rest", 1);
        assert!(is_blamed(&tracker, 3, 200) && !is_blamed(&tracker, 1, 200) && !is_blamed(&tracker, 2, 200));
        assert_eq!(tracker.usable().len(), 3);
    }
}
