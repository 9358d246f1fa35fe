//! Tracks the gateways that clients use and the periods in which each was faulty. A query that fails in such a period
//! does not count against a live node.

use crate::client::Client;
use crate::gateways::{Gateway, Gateways};
use docent_trial::history::{Operation, Outcome};
use docent_trial::{Applied, Fault, Kind, Layer, Member, Role, Scene};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

/// Time-out for a gateway's health check.
const PATIENCE: Duration = Duration::from_secs(1);
/// The clients' request timeout. It exceeds the 10 s deadline of a write, yet is short enough for a phase to wait for
/// it.
const TIMEOUT: Duration = Duration::from_secs(12);

/// A period in which a gateway was affected by a fault, so that calls through it are expected to fail.
#[derive(Clone, Copy, Debug)]
struct Trouble {
    from_us: u64,
    /// The time the gateway was healthy again.
    until_us: Option<u64>,
    /// The fault has been undone, so the gateway's health is being polled.
    is_undone: bool,
}

/// Tracks which nodes clients may use, and when each was affected by a fault.
#[derive(Debug)]
pub struct Gates {
    gateways: Gateways,
    /// The name and query address of each node, in the same order as `gateways`.
    members: RwLock<Vec<(Member, String)>>,
    troubles: RwLock<BTreeMap<Member, Vec<Trouble>>>,
    /// Nodes that have left the cluster. The run does not wait for them to recover.
    gone: RwLock<BTreeSet<Member>>,
    /// Nodes that were killed permanently, although the cluster may still list them.
    lost: RwLock<BTreeSet<Member>>,
}

impl Gates {
    /// Creates a tracker in which all the given nodes are healthy.
    pub fn new(gateways: &[(Member, String)]) -> Gates {
        let addrs: Vec<String> = gateways.iter().map(|(_, addr)| addr.clone()).collect();
        let gateways_now = Gateways::with_timeout(&addrs, TIMEOUT);
        let (troubles, gone, lost) = Default::default();
        Gates { gateways: gateways_now, members: RwLock::new(gateways.to_vec()), troubles, gone, lost }
    }

    /// Returns the usable gateway that `number` selects round-robin.
    ///
    /// # Errors
    /// Fails if no gateway is usable.
    pub fn pick(&self, number: usize) -> anyhow::Result<(Member, Arc<Gateway>)> {
        let gateway = self.gateways.pick(number)?;
        let member = self.read_members().get(gateway.index).map(|(member, _)| *member);
        Ok((member.unwrap_or_else(|| Member::node(0)), gateway))
    }

    /// Returns every known node with its address, including those that are currently unusable.
    pub fn all(&self) -> Vec<(Member, String)> {
        self.read_members().clone()
    }

    /// Returns the gateways that clients may currently use.
    pub fn usable(&self) -> Vec<(Member, Arc<Gateway>)> {
        let members = self.read_members();
        let named = |gateway: Arc<Gateway>| Some((members.get(gateway.index)?.0, gateway));
        self.gateways.living().into_iter().filter_map(named).collect()
    }

    fn read_members(&self) -> std::sync::RwLockReadGuard<'_, Vec<(Member, String)>> {
        self.members.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers nodes that have joined or changed their address. Clients use them only after they report that they are
    /// ready.
    pub fn refresh(&self, now: &[(Member, String)], now_us: u64) {
        let mut troubles = self.troubles.write().unwrap_or_else(PoisonError::into_inner);
        let mut members = self.members.write().unwrap_or_else(PoisonError::into_inner);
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
            self.gateways.condemn(place);
            let of_member = troubles.entry(*member).or_default();
            match of_member.last_mut().filter(|last| last.until_us.is_none()) {
                Some(open) => open.is_undone = true,
                None => of_member.push(Trouble { from_us: now_us, until_us: None, is_undone: true }),
            }
        }
    }

    /// Applies the cluster's node list. An unlisted node is neither used nor waited for until it is listed again.
    pub fn keep_only(&self, listed: &BTreeSet<String>, now_us: u64) {
        let mut troubles = self.troubles.write().unwrap_or_else(PoisonError::into_inner);
        let mut gone = self.gone.write().unwrap_or_else(PoisonError::into_inner);
        let is_left = |(member, addr): &(Member, String)| !listed.contains(addr) || self.is_lost(*member);
        let left: BTreeSet<Member> = self.all().into_iter().filter(is_left).map(|(member, _)| member).collect();
        for member in left.difference(&gone) {
            self.condemn(*member);
            let of_member = troubles.entry(*member).or_default();
            if of_member.last().is_none_or(|last| last.until_us.is_some()) {
                of_member.push(Trouble { from_us: now_us, until_us: None, is_undone: true });
            }
        }
        *gone = left;
    }

    fn is_lost(&self, member: Member) -> bool {
        self.lost.read().unwrap_or_else(PoisonError::into_inner).contains(&member)
    }

    /// Returns true if the node at this address was killed permanently.
    pub fn is_lost_at(&self, addr: &str) -> bool {
        self.all().into_iter().any(|(member, known)| known == addr && self.is_lost(member))
    }

    /// Runs `work`, which injects faults, and opens a fault window for each affected gateway.
    ///
    /// The lock on the windows is held meanwhile, so that a call that fails during the injection is attributed only
    /// after the affected members are known.
    pub fn disturb<T>(&self, at_us: u64, scene: &Scene, work: impl FnOnce() -> (T, Vec<(Fault, Applied)>)) -> T {
        let mut troubles = self.troubles.write().unwrap_or_else(PoisonError::into_inner);
        let (done, faults) = work();
        for (fault, applied) in &faults {
            let hit = match applied {
                Applied::Installed { on, .. } => on.clone(),
                Applied::Indeterminate { .. } => {
                    fault.target().map(|target| target.resolve(scene, 0)).unwrap_or_default()
                }
                Applied::Skipped { .. } => continue,
            };
            self.take_note(&mut troubles, fault, &hit, scene, at_us);
        }
        done
    }

    fn take_note(
        &self,
        troubles: &mut BTreeMap<Member, Vec<Trouble>>,
        fault: &Fault,
        hit: &BTreeSet<Member>,
        scene: &Scene,
        at_us: u64,
    ) {
        if fault.kind().takes_down() {
            for member in smaller_side(fault, hit, scene).into_iter().filter(|member| member.role == Role::Node) {
                let of_member = troubles.entry(member).or_default();
                if of_member.last().is_none_or(|last| last.until_us.is_some()) {
                    of_member.push(Trouble { from_us: at_us, until_us: None, is_undone: false });
                }
                if ends_process(fault.kind()) {
                    self.condemn(member);
                }
            }
        }
        if fault.kind() == Kind::KillForGood {
            self.lost.write().unwrap_or_else(PoisonError::into_inner).extend(hit);
        }
        if undoes(fault.kind()) {
            let open =
                troubles.iter_mut().filter(|(member, _)| hit.contains(member)).filter_map(|(_, all)| all.last_mut());
            open.for_each(|trouble| trouble.is_undone = true);
        }
    }

    /// Stops routing requests to a member until it is ready again.
    fn condemn(&self, member: Member) {
        let place = self.read_members().iter().position(|(one, _)| *one == member);
        place.into_iter().for_each(|place| self.gateways.condemn(place));
    }

    /// Polls the readiness of a gateway whose fault has been undone. If it is ready, its fault window is closed and
    /// clients use it again.
    pub fn ask(&self, member: Member, addr: &str, now_us: impl Fn() -> u64) {
        let is_open = |trouble: &Trouble| trouble.until_us.is_none() && trouble.is_undone;
        let is_asked = {
            let troubles = self.troubles.read().unwrap_or_else(PoisonError::into_inner);
            let gone = self.gone.read().unwrap_or_else(PoisonError::into_inner);
            !gone.contains(&member) && troubles.get(&member).and_then(|all| all.last()).is_some_and(is_open)
        };
        if !is_asked || !Client::with_timeout(addr, PATIENCE).is_ready() {
            return;
        }
        let mut troubles = self.troubles.write().unwrap_or_else(PoisonError::into_inner);
        let last = troubles.get_mut(&member).and_then(|all| all.last_mut()).filter(|trouble| is_open(trouble));
        if let Some(trouble) = last {
            trouble.until_us = Some(now_us());
            let place = self.read_members().iter().position(|(one, _)| *one == member);
            if let Some(place) = place.filter(|place| self.gateways.living().iter().all(|one| one.index != *place)) {
                self.gateways.revive(place, addr);
            }
        }
    }

    /// Returns true if no node that still belongs to the cluster has an open fault window.
    pub fn are_all_well(&self) -> bool {
        let troubles = self.troubles.read().unwrap_or_else(PoisonError::into_inner);
        let gone = self.gone.read().unwrap_or_else(PoisonError::into_inner);
        let of_those_there = troubles.iter().filter(|(member, _)| !gone.contains(member));
        of_those_there.flat_map(|(_, all)| all).all(|trouble| trouble.until_us.is_some())
    }

    /// Records in a failed operation whether it overlapped a fault window of its gateway.
    pub fn blame(&self, operation: &mut Operation) {
        let (called, returned) = (operation.called_us, operation.returned_us.unwrap_or(u64::MAX));
        let (Outcome::Rejected(refusal) | Outcome::Unknown(refusal)) = &mut operation.outcome else { return };
        let troubles = self.troubles.read().unwrap_or_else(PoisonError::into_inner);
        let meets =
            |trouble: &Trouble| trouble.from_us <= returned && trouble.until_us.is_none_or(|until| called <= until);
        refusal.is_of_gateway = troubles.get(&operation.gateway).is_some_and(|all| all.iter().any(meets));
    }
}

/// Returns the members that a fault cuts off from the cluster. For a partition, these are the nodes on the smaller
/// side.
fn smaller_side(fault: &Fault, hit: &BTreeSet<Member>, scene: &Scene) -> BTreeSet<Member> {
    let (side, other) = match fault {
        Fault::Partition { side, from } | Fault::Bridge { side, from, .. } => (side, from),
        Fault::OneWay { from, to } => (from, to),
        _ => return hit.clone(),
    };
    let nodes = |members: BTreeSet<Member>| members.into_iter().filter(|member| member.role == Role::Node);
    let side: BTreeSet<Member> = nodes(side.resolve(scene, 0)).collect();
    let other: BTreeSet<Member> = nodes(other.resolve(scene, 0)).filter(|member| !side.contains(member)).collect();
    // If the target no longer resolves because roles have changed, derive the side from the affected members.
    match side.is_empty() {
        true => nodes(hit.clone()).filter(|member| !other.contains(member)).collect(),
        false if side.len() <= other.len() => side,
        false => other,
    }
}

/// Returns true if the fault stops or pauses the process, so that clients cannot reach it at all.
fn ends_process(kind: Kind) -> bool {
    kind.layer() == Layer::Process
        || matches!(kind, Kind::RestartWith | Kind::Replace | Kind::LoseForGood | Kind::SyncError | Kind::RestoreDisk)
}

/// Returns true if a fault of this kind can end an earlier fault.
fn undoes(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Restart
            | Kind::Continue
            | Kind::Heal
            | Kind::Wipe
            | Kind::Replace
            | Kind::RestartWith
            | Kind::Resume
            | Kind::CopyDisk
            | Kind::RestoreDisk
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_trial::history::{Call, Refusal};
    use docent_trial::target::Actor;

    fn scene() -> Scene {
        let actor = |number| Actor::idle(Member::node(number), true);
        Scene { actors: (1..=3).map(actor).collect(), ..Scene::default() }
    }

    fn failed(gateway: u32, called_us: u64) -> Operation {
        Operation {
            id: 1,
            client: 1,
            gateway: Member::node(gateway),
            call: Call::Popular { n: 1 },
            called_us,
            returned_us: Some(called_us + 10),
            outcome: Outcome::Unknown(Refusal::new("reset", "")),
        }
    }

    fn is_blamed(gates: &Gates, gateway: u32, called_us: u64) -> bool {
        let mut operation = failed(gateway, called_us);
        gates.blame(&mut operation);
        matches!(operation.outcome, Outcome::Unknown(refusal) if refusal.is_of_gateway)
    }

    fn gates() -> Gates {
        let addr = |number: u32| (Member::node(number), format!("127.0.0.1:{number}"));
        Gates::new(&[addr(1), addr(2), addr(3)])
    }

    fn apply(gates: &Gates, at_us: u64, fault: &str, hit: u32) {
        let fault: Fault = fault.parse().unwrap();
        gates.disturb(at_us, &scene(), || ((), vec![(fault, Applied::installed("", [Member::node(hit)]))]));
    }

    #[test]
    fn what_fails_through_a_dead_node_is_its_death_and_clients_turn_away() {
        let gates = gates();
        apply(&gates, 100, "kill node-2", 2);
        assert!(is_blamed(&gates, 2, 95) && is_blamed(&gates, 2, 5_000) && !is_blamed(&gates, 2, 50));
        assert!(!is_blamed(&gates, 1, 200) && !gates.are_all_well());
        assert!((0..9).all(|number| gates.pick(number).unwrap().0 != Member::node(2)));
    }

    #[test]
    fn a_node_that_joins_is_used_once_it_is_ready_and_one_that_left_is_not_waited_for() {
        let gates = gates();
        let mut now = gates.all();
        now.push((Member::node(4), "127.0.0.1:4".to_owned()));
        gates.refresh(&now, 100);
        assert!((0..9).all(|number| gates.pick(number).unwrap().0 != Member::node(4)) && !gates.are_all_well());
        gates.keep_only(&now.iter().take(3).map(|(_, addr)| addr.clone()).collect(), 200);
        assert!(gates.are_all_well());
    }

    #[test]
    fn the_smaller_side_of_a_partition_is_in_trouble_and_is_used_all_the_same() {
        let gates = gates();
        apply(&gates, 100, "partition node-1+node-2 from rest", 1);
        assert!(is_blamed(&gates, 3, 200) && !is_blamed(&gates, 1, 200) && !is_blamed(&gates, 2, 200));
        assert_eq!(gates.usable().len(), 3);
    }
}
