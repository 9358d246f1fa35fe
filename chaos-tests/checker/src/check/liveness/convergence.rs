//! Checks convergence after the faults end: every shard has all its replicas, and all have caught up. This applies at
//! the end of a run that had time to converge, if the backend reports replica progress.

use super::super::ViolationCollector;
use super::super::shard_sets::ObservedShardMaps;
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
    let audit_us = history.phase_start_us(RunPhase::Audit).unwrap_or(u64::MAX);
    // Entries that were committed just before the audit may still be replicating.
    let progress_by_replica = last_progress(history, audit_us);
    let earlier = last_progress(history, audit_us.saturating_sub(REPLICATION_GRACE_US));
    let killed_nodes = permanently_killed_nodes(history);
    let live_node_count =
        (1..=history.header.nodes).map(MemberName::node).filter(|node| !killed_nodes.contains(node)).count();
    let required = live_node_count.min(history.header.replication as usize);
    let shard_sets = ObservedShardMaps::new(history);
    for (group, voters) in latest_voters(history).into_iter().filter(|(group, _)| shard_sets.exists_at_end(*group)) {
        let live_voters: Vec<MemberName> =
            voters.iter().copied().filter(|voter| !killed_nodes.contains(voter)).collect();
        let voter_progress: Vec<(MemberName, ReplicaProgress)> = live_voters
            .iter()
            .filter_map(|member| Some((*member, *progress_by_replica.get(&(group, *member))?)))
            .collect();
        // The local backend reports only planned memberships and no replica progress, so with it a replica can be
        // detected as missing only if its node was permanently killed.
        if voter_progress.is_empty() && killed_nodes.is_empty() {
            continue;
        }
        violations.checked_count += 1;
        if group != GroupName::Metadata && live_voters.len() < required {
            let message =
                format!("{group} is under-replicated: {} of {required} replicas are on live nodes", live_voters.len());
            violations.add("under-replicated", message, Vec::new(), None);
        }
        let committed = |member: &MemberName| earlier.get(&(group, *member)).map(|progress| progress.committed);
        let commit_index = live_voters.iter().filter_map(committed).max().unwrap_or(0);
        for (member, progress) in voter_progress {
            if progress.applied < commit_index {
                let message = format!("{group} on {member} has applied {} of {commit_index} entries", progress.applied);
                violations.add("lagging replica", message, Vec::new(), Some(progress.at_us));
            }
        }
    }
}

/// Returns each replica's last observed progress before `end`. The cut-off is needed because the audit's reads go
/// through the log too.
fn last_progress(history: &History, end_us: u64) -> BTreeMap<(GroupName, MemberName), ReplicaProgress> {
    let mut progress_by_replica: BTreeMap<(GroupName, MemberName), ReplicaProgress> = BTreeMap::new();
    for observation in history.observations.iter().filter(|observation| observation.at_us < end_us) {
        let Observation::Replica { group, member, committed, applied, .. } = observation.fact else {
            continue;
        };
        let progress = ReplicaProgress { at_us: observation.at_us, committed, applied };
        let latest = progress_by_replica.entry((group, member)).or_insert(progress);
        if latest.at_us <= progress.at_us {
            *latest = progress;
        }
    }
    progress_by_replica
}

/// Returns the voters of each group's newest membership.
fn latest_voters(history: &History) -> BTreeMap<GroupName, &BTreeSet<MemberName>> {
    let mut newest: BTreeMap<GroupName, ((u64, u64), &BTreeSet<MemberName>)> = BTreeMap::new();
    for observation in &history.observations {
        if let Observation::Membership { group, index, voters, .. } = &observation.fact {
            let order = (*index, observation.at_us);
            let latest = newest.entry(*group).or_insert((order, voters));
            if latest.0 <= order {
                *latest = (order, voters);
            }
        }
    }
    newest.into_iter().map(|(group, (_, voters))| (group, voters)).collect()
}

/// Returns the nodes that were killed permanently.
fn permanently_killed_nodes(history: &History) -> BTreeSet<MemberName> {
    let records = history.faults.iter().filter(|record| record.fault.kind() == FaultKind::KillPermanently);
    let affected = records.filter_map(|record| match &record.result {
        crate::backend::InjectionResult::Injected { members, .. } => Some(members),
        _ => None,
    });
    affected.flatten().copied().filter(|member| member.role == MemberKind::Node).collect()
}

#[cfg(test)]
mod tests {
    use super::super::super::history_builder::{HistoryBuilder, discard};
    use super::*;

    const GROUP: GroupName = GroupName::Users(0);

    fn replica(node: u32, applied: u64) -> Observation {
        replica_report(node, 9, applied)
    }

    fn replica_report(node: u32, committed: u64, applied: u64) -> Observation {
        let member = MemberName::node(node);
        let last = committed;
        let purged = None;
        let snapshot = None;
        Observation::Replica { group: GROUP, member, replica: 0, term: 1, last, committed, applied, purged, snapshot }
    }

    fn violation_kinds_of(build: impl FnOnce(&mut HistoryBuilder)) -> Vec<String> {
        let mut builder = HistoryBuilder::new();
        let voters = (1..=3).map(MemberName::node).collect();
        let learners = BTreeSet::new();
        builder.observe(1, Observation::Membership { group: GROUP, index: 1, voters, learners, is_joint: false });
        for node in 1..=3 {
            builder.observe(2, replica(node, 3)).observe(3, replica(node, 9));
        }
        build(&mut builder);
        let mut violations = ViolationCollector::default();
        check(&builder.history, &mut violations);
        assert!(violations.checked_count > 0);
        violations.evidence.into_iter().map(|violation| violation.kind).collect()
    }

    #[test]
    fn a_shard_whose_replicas_have_caught_up_passes() {
        assert!(violation_kinds_of(|_| {}).is_empty());
    }

    #[test]
    fn entries_committed_just_before_the_audit_may_still_be_replicating() {
        let with_commit_at = |at_us| {
            violation_kinds_of(|builder| {
                builder.observe(at_us, replica_report(1, 12, 12)).phase(2_000_000, RunPhase::Audit);
            })
        };
        assert_eq!(with_commit_at(1_990_000), Vec::<String>::new());
        assert_eq!(with_commit_at(1_000_000), ["lagging replica", "lagging replica"]);
    }

    #[test]
    fn a_lagging_or_unreplaced_replica_is_reported() {
        assert_eq!(violation_kinds_of(|builder| discard(builder.observe(4, replica(2, 7)))), ["lagging replica"]);
        let lose_node = |builder: &mut HistoryBuilder| {
            builder.history.header.nodes = 4;
            builder.fault(4, "kill-permanently node-3", &[MemberName::node(3)]);
        };
        assert_eq!(violation_kinds_of(lose_node), ["under-replicated"]);
        assert!(
            violation_kinds_of(|builder| discard(builder.fault(4, "kill-permanently node-3", &[MemberName::node(3)])))
                .is_empty()
        );
    }
}
