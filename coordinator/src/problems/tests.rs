//! Tests of the problem messages that an operator sees.

use super::*;
use crate::metadata::CoordinatorCommand;
use crate::metadata::property_tests::MetadataFixture;
use crate::planner::tests::policy;
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport};
use docent_types::ReplicaId;
use docent_types::schema::{EventType, FeedbackKind, HidePolicy, Schema};

const MS: fn(u64) -> Duration = Duration::from_millis;

struct ProblemsFixture {
    log: MetadataFixture,
    health: LivenessTracker,
}

impl ProblemsFixture {
    /// Three nodes at rest; the first alive replica of each shard leads it, and all have acknowledged 100 entries.
    fn placed() -> ProblemsFixture {
        let mut case = ProblemsFixture { log: MetadataFixture::with_nodes(3), health: LivenessTracker::default() };
        case.log.expect_ok(CoordinatorCommand::RegisterCoordinators(policy().coordinators));
        case.report(0, |_| 100);
        case
    }

    fn report(&mut self, at: u64, has: impl Fn(NodeId) -> u64) {
        let catalog = self.log.state.metadata().clone();
        for node in catalog.nodes.values().filter(|node| node.is_alive) {
            let led = catalog.shards.values().filter_map(|shard| {
                let leader = shard.replicas.iter().find(|replica| catalog.nodes[&replica.node].is_alive)?;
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
            self.health.record_replica_reports(node.id, led.collect());
        }
        self.health.observe_metadata(&catalog, MS(at));
    }

    fn problems(&self, at: u64) -> Vec<(HealthProblemKind, String)> {
        let problems = detect(&policy(), &self.log.state, &self.health, MS(at));
        problems.into_iter().map(|problem| (problem.kind, problem.message)).collect()
    }
}

#[test]
fn a_cluster_at_rest_has_nothing_to_look_after() {
    assert_eq!(ProblemsFixture::placed().problems(60_000), []);
}

#[test]
fn one_death_endangers_the_shards_and_the_next_one_stops_them() {
    let mut case = ProblemsFixture::placed();
    let shards = case.log.state.metadata().shards.len();
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(102), false)]));
    case.report(1_000, |_| 100);
    let troubles = case.problems(1_000);
    let count = |troubles: &[(HealthProblemKind, String)], wanted| {
        troubles.iter().filter(|(trouble, _)| *trouble == wanted).count()
    };
    assert_eq!(
        (count(&troubles, HealthProblemKind::UnderReplicated), count(&troubles, HealthProblemKind::MemberDown)),
        (shards, 1),
        "{troubles:?}"
    );
    assert!(troubles[0].1.contains("after one more death: node 102 is silent"), "{troubles:?}");
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(103), false)]));
    case.report(2_000, |_| 100);
    let troubles = case.problems(2_000);
    assert_eq!(count(&troubles, HealthProblemKind::NoWrites), shards, "{troubles:?}");
}

#[test]
fn a_replica_that_never_catches_up_is_told_and_one_that_lags_for_a_moment_is_not() {
    let mut case = ProblemsFixture::placed();
    let stuck = |node| if node == NodeId(103) { 60 } else { 100 };
    case.report(1_000, stuck);
    assert_eq!(case.problems(1_500), []);
    case.report(9_000, stuck);
    let troubles = case.problems(9_000);
    assert!(
        troubles.iter().any(|(_, why)| why.contains("node 103 has lacked what its leader has for 8 s")),
        "{troubles:?}"
    );
    assert!(troubles.iter().any(|(trouble, _)| *trouble == HealthProblemKind::UnderReplicated), "{troubles:?}");
    case.report(10_000, |_| 100);
    assert_eq!(case.problems(10_000), []);
}

#[test]
fn a_node_with_an_old_copy_of_its_directory_loses_what_it_forgot_and_no_more_than_the_shards_can_spare() {
    let mut case = ProblemsFixture::placed();
    let catalog = case.log.state.metadata().clone();
    let logs = |last: u64| catalog.shards.keys().map(|shard| (*shard, last)).collect::<Vec<_>>();
    let (old, whole) = (NodeId(102), NodeId(103));
    assert_eq!(case.health.detect_stale_replicas(&catalog, old, &logs(100)), (vec![], false), "it was only away");
    let (found, is_open) = case.health.detect_stale_replicas(&catalog, old, &logs(99));
    assert_eq!((found.len(), is_open), (catalog.shards.len(), false));
    let replica: ReplicaId = found[0].1;
    assert!(case.health.is_lost(replica) && found[0].2 == 100);
    assert_eq!(
        case.health.detect_stale_replicas(&catalog, whole, &logs(50)).0,
        [],
        "one of three is left: this one goes on as it is"
    );
    let (found, is_open) = case.health.detect_stale_replicas(&catalog, old, &[]);
    assert_eq!((found.len(), is_open), (catalog.shards.len(), false), "its logs are gone altogether");
}

#[test]
fn a_replica_is_spared_once_its_shard_has_another_leader() {
    let mut case = ProblemsFixture::placed();
    let catalog = case.log.state.metadata().clone();
    // What it led before it ended has no leader yet.
    let led = catalog.shards.values().filter(|shard| shard.replicas[0].node == NodeId(101)).count();
    case.health.record_replica_reports(NodeId(101), vec![]);
    let (found, is_open) = case.health.detect_stale_replicas(&catalog, NodeId(101), &[]);
    assert_eq!((found.len(), is_open), (catalog.shards.len() - led, led > 0));
}

#[test]
fn undeclared_types_are_told_until_somebody_declares_them() {
    let mut case = ProblemsFixture::placed();
    case.health.record_undeclared_types(NodeId(101), vec!["sniff".to_owned(), "view".to_owned()]);
    case.health.record_undeclared_types(NodeId(102), vec!["sniff".to_owned()]);
    let troubles = case.problems(1_000);
    let is_told = |why: &str| why.contains(": \"sniff\"; declare") && why.contains("docent schema apply");
    assert!(matches!(&troubles[..], [(HealthProblemKind::UndeclaredTypes, why)] if is_told(why)), "{troubles:?}");
    let mut schema = Schema::clone(&case.log.state.metadata().schema);
    schema.types.insert("sniff".to_owned(), EventType::new(FeedbackKind::Neutral, HidePolicy::Never));
    case.log.expect_ok(CoordinatorCommand::SetSchema(schema));
    assert_eq!(case.problems(2_000), []);
}

#[test]
fn a_node_at_one_of_its_limits_is_told_with_the_setting_until_it_says_otherwise() {
    let mut case = ProblemsFixture::placed();
    case.health.record_limits_reached(NodeId(102), vec!["gateway.connections_max".to_owned()]);
    let troubles = case.problems(1_000);
    assert!(
        matches!(&troubles[..], [(HealthProblemKind::AtLimit, why)] if why.contains("node 102 has reached gateway.connections_max"))
    );
    case.health.record_limits_reached(NodeId(102), vec![]);
    assert_eq!(case.problems(2_000), []);
}
