//! Checks convergence after the faults end: every shard has all its replicas, and all have caught up. This applies at
//! the end of a run that had time to converge, if the backend reports replica progress.

use super::super::ViolationCollector;
use crate::backend::RunPhase;
use crate::fault::FaultKind;
use crate::history::{History, Observation};
use crate::names::{GroupName, MemberKind, MemberName};
use std::collections::{BTreeMap, BTreeSet};

/// A replica's progress when last observed.
#[derive(Clone, Copy)]
struct ReplicaProgress {
    at_us: u64,
    committed: u64,
    applied: u64,
}

/// The time allowed for a committed entry to reach every replica and for the backend to observe that.
const REPLICATION_GRACE_US: u64 = 500_000;

pub(super) fn check(history: &History, violations: &mut ViolationCollector) {
    let audit = history.phase_start_us(RunPhase::Audit).unwrap_or(u64::MAX);
    // Entries that were committed just before the audit may still be replicating.
    let places = last_progress(history, audit);
    let earlier = last_progress(history, audit.saturating_sub(REPLICATION_GRACE_US));
    let gone = permanently_killed_nodes(history);
    let living = (1..=history.header.nodes).map(MemberName::node).filter(|node| !gone.contains(node)).count();
    let wanted = living.min(history.header.replication as usize);
    for (group, voters) in latest_voters(history) {
        let there: Vec<MemberName> = voters.iter().copied().filter(|voter| !gone.contains(voter)).collect();
        let known: Vec<(MemberName, ReplicaProgress)> =
            there.iter().filter_map(|member| Some((*member, *places.get(&(group, *member))?))).collect();
        // The local backend reports only planned memberships and no replica progress, so there only replicas on
        // permanently killed nodes can be detected as missing.
        if known.is_empty() && gone.is_empty() {
            continue;
        }
        violations.checked_count += 1;
        if group != GroupName::Metadata && there.len() < wanted {
            let what = format!("{group} has {} replicas on nodes that are there, {wanted} are possible", there.len());
            violations.add("replica not made anew", what, Vec::new(), None);
        }
        let committed = |member: &MemberName| earlier.get(&(group, *member)).map(|place| place.committed);
        let end = there.iter().filter_map(committed).max().unwrap_or(0);
        for (member, place) in known {
            if place.applied < end {
                let what = format!("{group} on {member} has applied {} of {end} entries", place.applied);
                violations.add("replica left behind", what, Vec::new(), Some(place.at_us));
            }
        }
    }
}

/// Returns each replica's last observed progress before `end`. The cut-off is needed because the audit's reads go
/// through the log too.
fn last_progress(history: &History, end: u64) -> BTreeMap<(GroupName, MemberName), ReplicaProgress> {
    let mut places: BTreeMap<(GroupName, MemberName), ReplicaProgress> = BTreeMap::new();
    for observation in history.observations.iter().filter(|observation| observation.at_us < end) {
        let Observation::Replica { group, member, committed, applied, .. } = observation.what else {
            continue;
        };
        let place = ReplicaProgress { at_us: observation.at_us, committed, applied };
        let kept = places.entry((group, member)).or_insert(place);
        if kept.at_us <= place.at_us {
            *kept = place;
        }
    }
    places
}

/// Returns the voters of each group's newest membership.
fn latest_voters(history: &History) -> BTreeMap<GroupName, &BTreeSet<MemberName>> {
    let mut newest: BTreeMap<GroupName, ((u64, u64), &BTreeSet<MemberName>)> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Membership { group, index, voters, .. } = &observation.what {
            let order = (*index, observation.at_us);
            let kept = newest.entry(*group).or_insert((order, voters));
            if kept.0 <= order {
                *kept = (order, voters);
            }
        }
    }
    newest.into_iter().map(|(group, (_, voters))| (group, voters)).collect()
}

/// Returns the nodes that were killed permanently.
fn permanently_killed_nodes(history: &History) -> BTreeSet<MemberName> {
    let marks = history.faults.iter().filter(|mark| mark.fault.kind() == FaultKind::KillPermanently);
    let hit = marks.filter_map(|mark| match &mark.applied {
        crate::backend::InjectionResult::Installed { on, .. } => Some(on),
        _ => None,
    });
    hit.flatten().copied().filter(|member| member.role == MemberKind::Node).collect()
}

#[cfg(test)]
mod tests {
    use super::super::super::history_builder::{HistoryBuilder, discard};
    use super::*;

    const GROUP: GroupName = GroupName::Users(0);

    fn replica(node: u32, applied: u64) -> Observation {
        of(node, 9, applied)
    }

    fn of(node: u32, committed: u64, applied: u64) -> Observation {
        let member = MemberName::node(node);
        let last = committed;
        let purged = None;
        let snapshot = None;
        Observation::Replica { group: GROUP, member, replica: 0, term: 1, last, committed, applied, purged, snapshot }
    }

    fn found(tell: impl FnOnce(&mut HistoryBuilder)) -> Vec<String> {
        let mut builder = HistoryBuilder::new();
        let voters = (1..=3).map(MemberName::node).collect();
        let learners = BTreeSet::new();
        builder.observe(1, Observation::Membership { group: GROUP, index: 1, voters, learners, is_joint: false });
        for node in 1..=3 {
            builder.observe(2, replica(node, 3)).observe(3, replica(node, 9));
        }
        tell(&mut builder);
        let mut violations = ViolationCollector::default();
        check(&builder.history, &mut violations);
        assert!(violations.checked_count > 0);
        violations.evidence.into_iter().map(|one| one.kind).collect()
    }

    #[test]
    fn a_shard_whose_replicas_are_level_is_whole() {
        assert!(found(|_| {}).is_empty());
    }

    #[test]
    fn what_was_committed_just_before_the_audit_may_be_on_its_way() {
        let at =
            |at_us| found(|builder| discard(builder.observe(at_us, of(1, 12, 12)).phase(2_000_000, RunPhase::Audit)));
        assert_eq!(at(1_990_000), Vec::<String>::new());
        assert_eq!(at(1_000_000), ["replica left behind", "replica left behind"]);
    }

    #[test]
    fn a_replica_that_lags_or_is_not_made_anew_is_told() {
        assert_eq!(found(|builder| discard(builder.observe(4, replica(2, 7)))), ["replica left behind"]);
        let lost = |builder: &mut HistoryBuilder| {
            builder.history.header.nodes = 4;
            builder.fault(4, "kill-for-good node-3", &[MemberName::node(3)]);
        };
        assert_eq!(found(lost), ["replica not made anew"]);
        assert!(found(|builder| discard(builder.fault(4, "kill-for-good node-3", &[MemberName::node(3)]))).is_empty());
    }
}
