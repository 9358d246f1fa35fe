//! Tests the lifecycle of splits in the metadata, their order relative to jobs, and the advice to split.

use super::*;
use crate::metadata::property_tests::MetadataFixture;
use crate::planner::tests::policy;
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport};
use docent_types::training::TrainSettings;
use docent_types::{ErrorKind, NodeId, SLOTS};
use std::time::Duration;

const PARENT: ShardId = ShardId::in_default_collection(Keyspace::Users, 0);
const ALL_USERS: SplitTarget = SplitTarget::Keyspace(Keyspace::Users);

fn with_stable_leaders(metadata: &ClusterMetadata) -> LivenessTracker {
    let report = |shard: &ShardPlacement| {
        let voters = shard.replicas.clone();
        let membership =
            GroupMembership { term: 1, index: 0, is_stable: true, voters, acknowledged: Vec::new(), commit_index: 1 };
        ReplicaReport {
            shard: shard.id,
            replica: shard.replicas[0].id,
            condition: ReplicaCondition::Leader(membership),
        }
    };
    let mut liveness = LivenessTracker::default();
    liveness.record_replica_reports(NodeId(101), metadata.shards().map(report).collect());
    liveness
}

/// Reports shards that still store all that they have accepted.
fn report_sizes(liveness: &mut LivenessTracker, sizes: &[(ShardId, u64)]) {
    liveness.record_split_reports(NodeId(101), Vec::new(), sizes);
    liveness.record_removed_events(sizes.iter().map(|(shard, _)| (*shard, 0)).collect());
}

fn startable(log: &MetadataFixture) -> Vec<CoordinatorCommand> {
    splits_to_start(&policy(), log.collection(), &with_stable_leaders(log.state.metadata()))
}

/// Reports for `parent`, and applies the resulting command.
fn report(log: &mut MetadataFixture, parent: ShardId, report: fn(docent_types::split::SplitId) -> SplitReport) {
    let report = report(log.collection().shard_splits[&parent].id());
    let command = command_for_report(log.state.metadata(), parent, report).unwrap();
    log.expect_ok(command);
    assert!(command_for_report(log.state.metadata(), parent, report).is_none(), "a repeated report should do nothing");
}

#[test]
fn repeated_splits_cover_every_slot_once_and_end_at_the_maximum() {
    let mut log = MetadataFixture::with_nodes(3);
    while log.apply(CoordinatorCommand::QueueSplits(ALL_USERS)).is_ok() {
        assert_eq!(log.apply(CoordinatorCommand::QueueSplits(ALL_USERS)).unwrap_err().kind, ErrorKind::Conflict);
        while let Some(CoordinatorCommand::StartSplit(parent)) = startable(&log).into_iter().next() {
            log.expect_ok(CoordinatorCommand::StartSplit(parent));
            assert!(log.apply(CoordinatorCommand::StartSplit(parent)).is_err(), "children are created only once");
            report(&mut log, parent, SplitReport::Retired);

            let mut ranges: Vec<_> =
                log.collection().shards_in_keyspace(Keyspace::Users).map(|shard| shard.slots).collect();
            ranges.sort();
            assert_eq!(ranges.iter().try_fold(0, |end, range| (range.first == end).then_some(range.end)), Some(SLOTS));
        }
    }
    assert_eq!(log.collection().shards_in_keyspace(Keyspace::Users).count(), 64);
}

#[test]
fn a_cancelled_split_deletes_its_children_unless_the_parent_has_retired_first() {
    for has_retired in [false, true] {
        let mut log = MetadataFixture::with_nodes(3);
        log.expect_ok(CoordinatorCommand::QueueSplits(SplitTarget::Shard(PARENT)));
        log.expect_ok(CoordinatorCommand::StartSplit(PARENT));
        log.expect_ok(CoordinatorCommand::CancelSplit(PARENT));
        report(&mut log, PARENT, if has_retired { SplitReport::Retired } else { SplitReport::Cancelled });

        let metadata = log.state.metadata();
        assert_eq!(metadata.collections.default_collection().shards.contains_key(&PARENT), !has_retired);
        assert_eq!(metadata.pending_deletions.len(), if has_retired { 3 } else { 6 });
        assert!(
            metadata.pending_deletions.values().all(|deletion| !metadata
                .collections
                .default_collection()
                .shards
                .contains_key(&deletion.shard))
        );
    }
}

#[test]
fn a_job_and_a_split_never_run_at_the_same_time() {
    let with_queued_job_and_split = || {
        let mut log = MetadataFixture::with_nodes(3);
        log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 5 });
        log.expect_ok(CoordinatorCommand::QueueSplits(SplitTarget::Shard(PARENT)));
        let job = *log.collection().jobs.keys().next().unwrap();
        (log, CoordinatorCommand::AssignJob { job, epoch: 1, driver: NodeId(101) })
    };
    let (mut log, assign_job) = with_queued_job_and_split();
    log.expect_ok(assign_job);
    assert!(startable(&log).is_empty());
    assert!(log.apply(CoordinatorCommand::StartSplit(PARENT)).is_err());

    let (mut log, assign_job) = with_queued_job_and_split();
    log.expect_ok(CoordinatorCommand::StartSplit(PARENT));
    assert!(log.apply(assign_job).is_err());
}

#[test]
fn the_advice_names_one_large_shard_or_the_whole_keyspace() {
    let log = MetadataFixture::with_nodes(3);
    let advice = |sizes: &[(ShardId, u64)]| {
        let mut liveness = LivenessTracker::default();
        report_sizes(&mut liveness, sizes);
        split_advice(&policy(), log.collection(), &liveness, Keyspace::Users).map(|problem| problem.message)
    };
    assert_eq!(advice(&[(PARENT, 1_000)]), None);
    assert!(advice(&[(PARENT, 1_001)]).unwrap().contains("`docent shards split users/0`"));
    let all: Vec<_> = log.collection().shards_in_keyspace(Keyspace::Users).map(|shard| (shard.id, 2_000)).collect();
    assert!(advice(&all).unwrap().contains("`docent shards split users`"));
}

#[test]
fn user_shards_split_by_themselves_when_they_are_large_or_too_few_for_the_nodes() {
    let automatic = PlannerPolicy { split_advice_events: 1_000_000, ..policy() };
    let manual = PlannerPolicy { auto_balance: false, ..automatic.clone() };
    for (node_count, events, is_due) in [(3, 900_000, false), (3, 1_100_000, true), (6, 500, false), (6, 50_000, true)]
    {
        let mut log = MetadataFixture::with_nodes(node_count);
        let sizes: Vec<_> = log.collection().shards.keys().map(|shard| (*shard, events)).collect();
        let mut liveness = LivenessTracker::default();
        report_sizes(&mut liveness, &sizes);
        assert_eq!(automatic_split(&manual, log.state.metadata(), log.collection(), &liveness), None);

        let command = automatic_split(&automatic, log.state.metadata(), log.collection(), &liveness);
        assert_eq!(command.is_some(), is_due, "{node_count} nodes, {events} events");
        if let Some(command) = command {
            log.expect_ok(command);
            assert_eq!(automatic_split(&automatic, log.state.metadata(), log.collection(), &liveness), None);
        }
    }
}

#[test]
fn few_user_shards_split_early_under_load_and_otherwise_only_for_training() {
    let policy = PlannerPolicy { split_advice_events: 20_000_000, ..policy() };
    let log = MetadataFixture::with_nodes(3);
    for (events, hours, is_due) in
        [(500_000, 1, false), (2_000_000, 1, true), (2_000_000, 20, false), (6_000_000, 20, true)]
    {
        let mut liveness = LivenessTracker::default();
        for hour in 0..=hours {
            let sizes: Vec<_> = log.collection().shards.keys().map(|shard| (*shard, events * hour / hours)).collect();
            report_sizes(&mut liveness, &sizes);
            liveness.observe_metadata(log.state.metadata(), Duration::from_secs(3_600 * hour));
        }
        let command = automatic_split(&policy, log.state.metadata(), log.collection(), &liveness);
        assert_eq!(command.is_some(), is_due, "{events} events in {hours} hours");
    }
}

#[test]
fn an_import_is_no_load_but_the_same_events_in_a_batch_each_minute_are() {
    let policy = PlannerPolicy { split_advice_events: 20_000_000, ..policy() };
    let log = MetadataFixture::with_nodes(3);
    for (events_per_minute, is_due) in [(4_000_000, false), (800_000, false), (100_000, true)] {
        let mut liveness = LivenessTracker::default();
        let mut was_due = false;
        for second in 0..3_600 {
            let events = (second / 60 * events_per_minute).min(4_000_000);
            let sizes: Vec<_> = log.collection().shards.keys().map(|shard| (*shard, events)).collect();
            report_sizes(&mut liveness, &sizes);
            liveness.observe_metadata(log.state.metadata(), Duration::from_secs(second));
            was_due |= automatic_split(&policy, log.state.metadata(), log.collection(), &liveness).is_some();
        }
        assert_eq!(was_due, is_due, "{events_per_minute} events a minute");
    }
}

#[test]
fn events_that_are_no_longer_stored_cause_neither_a_split_nor_advice() {
    let log = MetadataFixture::with_nodes(3);
    let for_each_shard = |count: u64| Vec::from_iter(log.collection().shards.keys().map(|shard| (*shard, count)));
    for (removed_count, is_due) in [(None, false), (Some(4_500), false), (Some(3_500), true)] {
        let mut liveness = LivenessTracker::default();
        liveness.record_split_reports(NodeId(101), Vec::new(), &for_each_shard(5_000));
        liveness.record_removed_events(removed_count.map(for_each_shard).unwrap_or_default());
        let command = automatic_split(&policy(), log.state.metadata(), log.collection(), &liveness);
        let advice = split_advice(&policy(), log.collection(), &liveness, Keyspace::Users);
        assert_eq!([command.is_some(), advice.is_some()], [is_due; 2], "{removed_count:?}");
    }
}
