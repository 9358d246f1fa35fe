//! Tests of the problem messages that an operator sees.

use super::*;
use crate::metadata::CoordinatorCommand;
use crate::metadata::property_tests::MetadataFixture;
use crate::planner::tests::policy;
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport};
use docent_types::CollectionId;
use docent_types::ReplicaId;
use docent_types::schema::{EventType, FeedbackKind, HidePolicy, Schema};

const MS: fn(u64) -> Duration = Duration::from_millis;

struct ProblemsFixture {
    log: MetadataFixture,
    liveness: LivenessTracker,
}

impl ProblemsFixture {
    /// Creates a stable cluster of three nodes. The first alive replica of each shard leads it, and all have
    /// acknowledged 100 entries.
    fn placed() -> ProblemsFixture {
        let mut fixture = ProblemsFixture { log: MetadataFixture::with_nodes(3), liveness: LivenessTracker::default() };
        fixture.log.expect_ok(CoordinatorCommand::RegisterCoordinators(policy().coordinators));
        fixture.report(0, |_| 100);
        fixture
    }

    fn report(&mut self, at: u64, has: impl Fn(NodeId) -> u64) {
        let metadata = self.log.state.metadata().clone();
        for node in metadata.nodes.values().filter(|node| node.is_alive) {
            let led = metadata.shards().filter_map(|shard| {
                let leader = shard.replicas.iter().find(|replica| metadata.nodes[&replica.node].is_alive)?;
                let acknowledged = shard.replicas.iter().map(|replica| (replica.id, has(replica.node))).collect();
                let membership = GroupMembership {
                    term: 1,
                    index: 0,
                    is_stable: true,
                    voters: shard.replicas.clone(),
                    acknowledged,
                    commit_index: 100,
                };
                let report = ReplicaReport {
                    shard: shard.id,
                    replica: leader.id,
                    condition: ReplicaCondition::Leader(membership),
                };
                (leader.node == node.id).then_some(report)
            });
            self.liveness.record_replica_reports(node.id, led.collect());
        }
        self.liveness.observe_metadata(&metadata, MS(at));
    }

    fn problems(&self, at: u64) -> Vec<(HealthProblemKind, String)> {
        let problems = detect(&policy(), &self.log.state, &self.liveness, MS(at));
        problems.into_iter().map(|problem| (problem.kind, problem.message)).collect()
    }
}

#[test]
fn an_expiring_key_is_a_problem_only_while_it_is_in_use() {
    let used_on = |day: i64| ApiKey {
        expires_ms: Some(90 * DAY_MS),
        last_used_ms: Some(day * DAY_MS),
        ..ApiKey::bootstrap([0; 32], 0)
    };
    let is_problem = |key: ApiKey, day: i64| expiring_key_problem(&key, day * DAY_MS).is_some();
    assert!(is_problem(used_on(73), 80));
    assert!(is_problem(used_on(89), 91), "the expiry itself must not end the problem");
    assert!(!is_problem(used_on(70), 70));
    assert!(!is_problem(used_on(60), 80));
    assert!(!is_problem(ApiKey { last_used_ms: None, ..used_on(80) }, 80));
    assert!(!is_problem(ApiKey { revoked_ms: Some(1), ..used_on(80) }, 80));
    assert!(!is_problem(ApiKey { created_ms: 89 * DAY_MS, ..used_on(89) }, 89));
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    assert_eq!(ProblemsFixture::placed().problems(60_000), []);
}

#[test]
fn one_failure_under_replicates_the_shards_and_a_second_stops_writes() {
    let mut fixture = ProblemsFixture::placed();
    let shards = fixture.log.collection().shards.len();
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(102), false)]));
    fixture.report(1_000, |_| 100);
    let problems = fixture.problems(1_000);
    let count =
        |problems: &[(HealthProblemKind, String)], wanted| problems.iter().filter(|(kind, _)| *kind == wanted).count();
    assert_eq!(
        (count(&problems, HealthProblemKind::UnderReplicated), count(&problems, HealthProblemKind::MemberDown)),
        (shards, 1),
        "{problems:?}"
    );
    assert!(problems[0].1.contains("under-replicated: 2 of 3 replicas are healthy (node 102 is down)"), "{problems:?}");
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(103), false)]));
    fixture.report(2_000, |_| 100);
    let problems = fixture.problems(2_000);
    assert_eq!(count(&problems, HealthProblemKind::NoWrites), shards, "{problems:?}");
}

#[test]
fn a_quorum_that_is_lost_to_full_disks_names_them_as_the_cause() {
    let mut fixture = ProblemsFixture::placed();
    let applied_index_with_103_behind = |node| if node == NodeId(103) { 60 } else { 100 };
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(102), false)]));
    fixture.report(1_000, applied_index_with_103_behind);
    fixture.report(9_000, applied_index_with_103_behind);
    fixture.liveness.record_limits_reached(NodeId(103), vec!["disk_reserve_bytes".to_owned()]);
    let problems = fixture.problems(9_000);
    let names_the_disk = |why: &str| why.contains("node 103 has a full disk") && why.contains("free disk space");
    assert!(problems.iter().any(|(_, why)| names_the_disk(why)), "{problems:?}");
}

#[test]
fn lasting_lag_is_reported_and_brief_lag_is_not() {
    let mut fixture = ProblemsFixture::placed();
    let applied_index_with_103_behind = |node| if node == NodeId(103) { 60 } else { 100 };
    fixture.report(1_000, applied_index_with_103_behind);
    assert_eq!(fixture.problems(1_500), []);
    fixture.report(9_000, applied_index_with_103_behind);
    let problems = fixture.problems(9_000);
    assert!(
        problems.iter().any(|(_, why)| why.contains("node 103 has been lagging behind its leader for 8 s")),
        "{problems:?}"
    );
    assert!(problems.iter().any(|(kind, _)| *kind == HealthProblemKind::UnderReplicated), "{problems:?}");
    fixture.report(10_000, |_| 100);
    assert_eq!(fixture.problems(10_000), []);
}

#[test]
fn stale_replicas_count_as_lost_unless_their_shard_needs_them_for_a_majority() {
    let mut fixture = ProblemsFixture::placed();
    let metadata = fixture.log.state.metadata().clone();
    let logs_ending_at = |last: u64| {
        metadata.collections.default_collection().shards.keys().map(|shard| (*shard, last)).collect::<Vec<_>>()
    };
    let old = NodeId(102);
    let whole = NodeId(103);
    assert_eq!(
        fixture.liveness.detect_stale_replicas(&metadata, old, &logs_ending_at(100)),
        (vec![], false),
        "a node that was only offline should have no stale replicas"
    );
    let (found, is_open) = fixture.liveness.detect_stale_replicas(&metadata, old, &logs_ending_at(99));
    assert_eq!((found.len(), is_open), (metadata.collections.default_collection().shards.len(), false));
    let replica: ReplicaId = found[0].1;
    assert!(fixture.liveness.is_lost(replica) && found[0].2 == 100);
    assert_eq!(
        fixture.liveness.detect_stale_replicas(&metadata, whole, &logs_ending_at(50)).0,
        [],
        "a stale replica should be kept when its shard needs it for a majority"
    );
    let (found, is_open) = fixture.liveness.detect_stale_replicas(&metadata, old, &[]);
    assert_eq!(
        (found.len(), is_open),
        (metadata.collections.default_collection().shards.len(), false),
        "all replicas of a node without logs should be stale"
    );
}

#[test]
fn a_stale_replica_is_reported_only_once_its_shard_has_a_leader() {
    let mut fixture = ProblemsFixture::placed();
    let metadata = fixture.log.state.metadata().clone();
    // The shards that the node led before it stopped have no leader yet.
    let led = metadata.shards().filter(|shard| shard.replicas[0].node == NodeId(101)).count();
    fixture.liveness.record_replica_reports(NodeId(101), vec![]);
    let (found, is_open) = fixture.liveness.detect_stale_replicas(&metadata, NodeId(101), &[]);
    assert_eq!((found.len(), is_open), (metadata.collections.default_collection().shards.len() - led, led > 0));
}

#[test]
fn undeclared_types_are_reported_until_they_are_declared() {
    let mut fixture = ProblemsFixture::placed();
    fixture.liveness.record_undeclared_types(
        NodeId(101),
        [(CollectionId::DEFAULT, vec!["sniff".to_owned(), "view".to_owned()])].into(),
    );
    fixture.liveness.record_undeclared_types(NodeId(102), [(CollectionId::DEFAULT, vec!["sniff".to_owned()])].into());
    let problems = fixture.problems(1_000);
    let names_type_and_remedy = |why: &str| why.contains(": \"sniff\"; declare") && why.contains("docent schema apply");
    assert!(
        matches!(&problems[..], [(HealthProblemKind::UndeclaredTypes, why)] if names_type_and_remedy(why)),
        "{problems:?}"
    );
    let mut schema = Schema::clone(&fixture.log.collection().schema);
    schema.types.insert("sniff".to_owned(), EventType::new(FeedbackKind::Neutral, HidePolicy::Never));
    fixture.log.expect_ok(CoordinatorCommand::SetSchema(schema));
    assert_eq!(fixture.problems(2_000), []);
}

#[test]
fn a_disk_that_will_soon_be_full_is_reported_with_its_days() {
    let mut fixture = ProblemsFixture::placed();
    fixture.liveness.record_disk_forecast(NodeId(101), Some(400));
    fixture.liveness.record_disk_forecast(NodeId(102), Some(24));
    let problems = fixture.problems(1_000);
    assert!(matches!(&problems[..], [(HealthProblemKind::DiskFullSoon, why)] if why.contains("about 24 days")));
    fixture.liveness.record_disk_forecast(NodeId(102), None);
    assert_eq!(fixture.problems(2_000), []);
}

#[test]
fn a_reached_limit_is_reported_by_setting_until_the_node_clears_it() {
    let mut fixture = ProblemsFixture::placed();
    fixture.liveness.record_limits_reached(NodeId(102), vec!["gateway.connections_max".to_owned()]);
    let problems = fixture.problems(1_000);
    assert!(
        matches!(&problems[..], [(HealthProblemKind::AtLimit, why)] if why.contains("node 102 has reached gateway.connections_max"))
    );
    fixture.liveness.record_limits_reached(NodeId(102), vec![]);
    assert_eq!(fixture.problems(2_000), []);
}

#[test]
fn fewer_replicas_than_configured_are_reported_although_no_node_could_hold_more() {
    let mut fixture = ProblemsFixture { log: MetadataFixture::with_nodes(1), liveness: LivenessTracker::default() };
    fixture.report(0, |_| 100);
    let problems = fixture.problems(1_000);
    assert!(problems.iter().any(|(_, why)| why.contains("1 of 3 replicas; add a node")), "{problems:?}");
}

#[test]
fn a_catalog_counts_as_empty_only_in_a_cluster_that_is_in_use() {
    let mut fixture = ProblemsFixture::placed();
    let metadata = fixture.log.state.metadata().clone();
    for (events, items, expected_ms) in [(0, 0, 0), (5, 0, 9_000), (5, 1, 0)] {
        let shards = metadata.collections.default_collection().shards.keys();
        let sizes: Vec<_> =
            shards.map(|id| (*id, if id.keyspace == Keyspace::Users { events } else { items })).collect();
        fixture.liveness.record_split_reports(NodeId(101), Vec::new(), &sizes);
        fixture.report(0, |_| 100);
        assert_eq!(fixture.liveness.time_with_empty_catalog(CollectionId::DEFAULT, MS(9_000)), MS(expected_ms));
    }
}

#[test]
fn a_replica_that_the_metadata_does_not_know_is_reported() {
    let mut fixture = ProblemsFixture::placed();
    let shard = docent_types::ShardId::in_default_collection(Keyspace::Users, 999);
    let report = ReplicaReport { shard, replica: ReplicaId(1 << 40), condition: ReplicaCondition::Follower };
    fixture.liveness.record_replica_reports(NodeId(101), vec![report]);
    let problems = fixture.problems(0);
    assert!(problems.iter().any(|(_, why)| why.contains("cannot purge a replica of shard users/999")), "{problems:?}");
}
