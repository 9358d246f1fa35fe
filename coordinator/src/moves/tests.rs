//! Tests of replica moves, driven by simulated reports from the shards' leaders.

use super::*;
use crate::metadata::property_tests::{MetadataFixture, join_command};
use crate::planner::tests::policy;
use crate::planner::{self, PlanTime};
use crate::serving_groups::IDLE_TIMEOUT;
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport, ServingReport};
use docent_types::{CollectionId, Keyspace, ShardId};

const MS: fn(u64) -> Duration = Duration::from_millis;

/// Builds a stable membership as a shard's leader would report it.
fn membership(index: u64, voters: Vec<ReplicaPlacement>) -> GroupMembership {
    let acknowledged = voters.iter().map(|replica| (replica.id, index)).collect();
    GroupMembership { term: 1, index, is_stable: true, voters, acknowledged, commit_index: index }
}

/// A cluster whose shard reports are controlled by the test.
struct MovesFixture {
    log: MetadataFixture,
    liveness: LivenessTracker,
    now: u64,
}

impl MovesFixture {
    fn placed(nodes: u64) -> MovesFixture {
        let mut fixture =
            MovesFixture { log: MetadataFixture::with_nodes(nodes), liveness: LivenessTracker::default(), now: 0 };
        fixture.report();
        fixture.run_until_stable();
        fixture
    }

    fn metadata(&self) -> ClusterMetadata {
        ClusterMetadata::clone(self.log.state.metadata())
    }

    fn join(&mut self) -> NodeId {
        let nonce = self.metadata().nodes.len() as u64 + 1;
        self.log.expect_ok(CoordinatorCommand::Join(join_command(u128::from(nonce), u128::from(nonce))));
        NodeId(100 + nonce)
    }

    /// Sends a report from every alive node, with each shard led by its first alive replica. If `swap` is set, moves to
    /// alive nodes are reported as complete.
    fn report_with(&mut self, swap: bool) {
        let metadata = self.metadata();
        let mut reports: std::collections::BTreeMap<NodeId, Vec<ReplicaReport>> = std::collections::BTreeMap::new();
        for shard in metadata.shards() {
            let is_swapped = swap && shard.active_move.is_some_and(|change| metadata.is_node_alive(change.new.node));
            let voters = if is_swapped { shard.target_replicas() } else { shard.replicas.clone() };
            let Some(leader) = voters.iter().find(|replica| metadata.is_node_alive(replica.node)) else { continue };
            let index = shard.membership_index + u64::from(is_swapped);
            let membership = membership(index, voters.clone());
            let condition = ReplicaCondition::Leader(membership);
            let report = ReplicaReport { shard: shard.id, replica: leader.id, condition };
            reports.entry(leader.node).or_default().push(report);
        }
        for node in metadata.nodes.values().filter(|node| node.is_alive) {
            self.liveness.record_heartbeat(node.id, MS(self.now));
            self.liveness.record_replica_reports(node.id, reports.remove(&node.id).unwrap_or_default());
        }
        self.liveness.record_heartbeat(NodeId(2), MS(self.now));
    }

    fn report(&mut self) {
        self.report_with(false);
    }

    fn due(&mut self) -> Vec<CoordinatorCommand> {
        self.liveness.observe_metadata(self.log.state.metadata(), MS(self.now));
        planner::next_commands(
            &policy(),
            &self.log.state,
            &self.liveness,
            PlanTime { monotonic: MS(self.now), wall_ms: 0 },
        )
    }

    fn step(&mut self) -> Vec<CoordinatorCommand> {
        let due = self.due();
        for command in &due {
            self.log.expect_ok(command.clone());
        }
        due
    }

    /// Completes moves and deletions until nothing is due. Returns the moves that were started.
    fn run_until_stable(&mut self) -> Vec<CoordinatorCommand> {
        let mut begun = Vec::new();
        for _ in 0..500 {
            self.report_with(true);
            let due = self.step();
            begun.extend(due.iter().filter(|command| matches!(command, CoordinatorCommand::BeginMove { .. })).cloned());
            let metadata = self.metadata();
            for (id, deletion) in
                metadata.pending_deletions.iter().filter(|(_, deletion)| metadata.is_node_alive(deletion.node))
            {
                self.log.expect_ok(CoordinatorCommand::ReplicasDeleted { node: deletion.node, replicas: vec![*id] });
            }
            let is_quiet = metadata.shards().all(|shard| shard.active_move.is_none());
            if due.is_empty() && is_quiet {
                return begun;
            }
        }
        panic!("the moves did not finish: {:?}", self.due());
    }

    /// Advances past the node timeout and marks the node as down.
    fn kill_node(&mut self, node: NodeId) {
        self.now += 2 * policy().node_timeout.as_millis() as u64;
        self.log.expect_ok(CoordinatorCommand::SetAlive(vec![(node, false)]));
    }

    /// Reports items in every item shard, memory on every node and queries for `queried`, and follows the plan.
    fn serve(&mut self, catalog_bytes_max: u64, queried: &[CollectionId]) {
        let metadata = self.metadata();
        let sizes: Vec<_> = metadata.shards().map(|shard| (shard.id, 100)).collect();
        let report = ServingReport { catalog_bytes_max, queried_collections: queried.to_vec() };
        for node in metadata.nodes.keys() {
            self.liveness.record_split_reports(*node, Vec::new(), &sizes);
            self.liveness.record_serving_report(*node, &report, MS(self.now));
        }
        self.run_until_stable();
    }

    fn item_shard(&self) -> ShardPlacement {
        self.log.collection().shards_in_keyspace(Keyspace::Items).next().unwrap().clone()
    }

    fn load(&self, node: NodeId) -> usize {
        shards_on_node(&self.metadata(), node).count()
    }

    fn replica_ids(&self) -> Vec<ReplicaId> {
        self.metadata().shards().flat_map(|shard| shard.replicas.iter().map(|replica| replica.id)).collect()
    }
}

#[test]
fn a_stable_cluster_moves_nothing() {
    assert_eq!(MovesFixture::placed(3).run_until_stable(), []);
}

#[test]
fn a_join_moves_the_fewest_replicas_within_the_limit_and_leaves_no_pending_deletion() {
    let mut fixture = MovesFixture::placed(3);
    let before = fixture.replica_ids();
    let new = fixture.join();
    fixture.report();
    let first = fixture.step();
    assert!(first.len() <= policy().moves_in_flight_max, "{first:?}");
    let begun = first.len() + fixture.run_until_stable().len();
    // Three shards with three replicas each are spread over four nodes. The new node gets its share of 9 / 4 replicas,
    // and nothing else moves.
    assert_eq!((fixture.load(new), begun), (2, 2));
    let after = fixture.replica_ids();
    assert_eq!(
        before.iter().filter(|id| after.contains(id)).count(),
        before.len() - begun,
        "new replicas should get new ids"
    );
    assert!(fixture.metadata().pending_deletions.is_empty());
}

#[test]
fn a_drained_node_ends_empty_and_can_be_removed() {
    let mut fixture = MovesFixture::placed(3);
    let leaving = fixture.join();
    fixture.run_until_stable();
    assert!(
        fixture.log.apply(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Removed }).is_err(),
        "a node that still has replicas cannot be removed"
    );
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Draining });
    fixture.run_until_stable();
    assert_eq!(fixture.load(leaving), 0);
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Removed });
    fixture.run_until_stable();
    assert!(!fixture.metadata().nodes.contains_key(&leaving));
    let error = fixture
        .log
        .apply(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Draining })
        .unwrap_err();
    assert!(error.message.contains("add a node first"), "{error}");
}

#[test]
fn a_dead_node_is_repaired_after_the_delay_and_its_deletions_stay_pending() {
    let mut fixture = MovesFixture::placed(3);
    let spare = fixture.join();
    fixture.run_until_stable();
    fixture.kill_node(NodeId(101));
    let held = fixture.load(NodeId(101));
    assert!(held > 0);
    assert_eq!(fixture.run_until_stable(), [], "no replica should move while the node is down but may still return");
    fixture.now += policy().repair_after.as_millis() as u64;
    assert_eq!(fixture.run_until_stable().len(), held);
    assert_eq!(fixture.load(NodeId(101)), 0);
    assert_eq!(fixture.metadata().pending_deletions.len(), held, "a returning node must first delete its old replicas");
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Removed });
    fixture.run_until_stable();
    assert!(fixture.metadata().pending_deletions.is_empty() && !fixture.metadata().nodes.contains_key(&NodeId(101)));
    assert!(fixture.load(spare) > 0);
}

#[test]
fn a_removal_warns_until_a_node_can_take_the_replicas() {
    let mut fixture = MovesFixture::placed(3);
    let dead = NodeId(103);
    fixture.kill_node(dead);
    assert!(no_spare_node_warning(&fixture.metadata(), dead).unwrap().contains("add a node first"));
    fixture.join();
    assert_eq!(no_spare_node_warning(&fixture.metadata(), dead), None);
}

#[test]
fn a_move_warns_if_balancing_will_follow_it() {
    let mut fixture = MovesFixture::placed(4);
    let warning = |fixture: &MovesFixture, auto_balance: bool| {
        let policy = PlannerPolicy { auto_balance, ..policy() };
        rebalancing_warning(&policy, &fixture.metadata(), &fixture.liveness, MS(fixture.now))
    };
    assert_eq!(warning(&fixture, true), None);

    // Four nodes share nine replicas, so a node with two cannot give one away.
    let metadata = fixture.metadata();
    let from = *metadata.nodes.keys().find(|node| fixture.load(**node) == 2).unwrap();
    let shard = shards_on_node(&metadata, from).next().unwrap();
    let old = shard.replicas.iter().find(|replica| replica.node == from).map(|replica| replica.id);
    let to = *metadata.nodes.keys().find(|node| shard.replicas.iter().all(|replica| replica.node != **node)).unwrap();
    fixture.log.expect_ok(CoordinatorCommand::BeginMove { shard: shard.id, old, to, cause: MoveCause::Command });
    assert!(warning(&fixture, true).unwrap().contains("auto_balance"));
    assert_eq!(warning(&fixture, false), None);
}

#[test]
fn a_lost_replica_is_rebuilt_under_a_new_id() {
    let mut fixture = MovesFixture::placed(3);
    let shard = fixture.metadata().shards().next().unwrap().clone();
    let lost = shard.replicas[1];
    fixture.report();
    let report = ReplicaReport { shard: shard.id, replica: lost.id, condition: ReplicaCondition::Lost("torn".into()) };
    fixture.liveness.record_replica_reports(lost.node, vec![report]);
    let due = fixture.step();
    let [CoordinatorCommand::BeginMove { shard: of, old: Some(old), to, cause: MoveCause::Repair }] = due[..] else {
        panic!("{due:?}")
    };
    assert_eq!((of, old, to), (shard.id, lost.id, lost.node));
    fixture.run_until_stable();
    let now = fixture.metadata().collections.default_collection().shards[&shard.id].clone();
    assert!(!now.has_replica(lost.id) && now.replicas.iter().any(|replica| replica.node == lost.node));
}

/// Returns a cluster in which a replica is moving to a new node, with that shard and node.
fn moving() -> (MovesFixture, ShardId, NodeId) {
    let mut fixture = MovesFixture::placed(3);
    let new = fixture.join();
    fixture.report();
    let due = fixture.step();
    let CoordinatorCommand::BeginMove { shard, .. } = due[0] else { panic!("{due:?}") };
    (fixture, shard, new)
}

#[test]
fn the_target_of_a_move_can_stage_a_version() {
    let (mut fixture, shard, new) = moving();
    let version = fixture.log.train(docent_types::training::TrainSettings::default());
    fixture.log.expect_ok(CoordinatorCommand::MarkStaged { node: new, version, shards: vec![shard] });
    assert!(fixture.metadata().collections.default_collection().models[&version].staged.contains(&(shard, new)));
}

#[test]
fn a_move_to_a_node_that_dies_is_cancelled_and_its_replica_deleted() {
    let (mut fixture, shard, new) = moving();
    let target = fixture.metadata().collections.default_collection().shards[&shard].active_move.unwrap().new;
    fixture.kill_node(new);
    fixture.report();
    assert!(fixture.step().contains(&CoordinatorCommand::CancelMove(shard)));
    assert_eq!(fixture.metadata().pending_deletions[&target.id].node, new);
    assert_eq!(
        fixture.metadata().collections.default_collection().shards[&shard].active_move,
        None,
        "the move to a dead node should be cancelled without its confirmation"
    );
    fixture.log.expect_ok(CoordinatorCommand::ReplicasDeleted { node: new, replicas: vec![target.id] });
    assert!(!fixture.metadata().pending_deletions.contains_key(&target.id));
}

#[test]
fn a_membership_change_that_raced_a_cancellation_is_adopted() {
    let (mut fixture, shard, _) = moving();
    let before = fixture.metadata().collections.default_collection().shards[&shard].clone();
    fixture.log.expect_ok(CoordinatorCommand::CancelMove(shard));
    let replicas = before.target_replicas();
    fixture.log.expect_ok(CoordinatorCommand::ObserveMembership { shard, index: 9, replicas: replicas.clone() });
    let metadata = fixture.metadata();
    let after = &metadata.collections.default_collection().shards[&shard];
    assert_eq!((after.active_move, after.membership_index), (None, 9));
    let old = before.active_move.unwrap().old.unwrap();
    assert_eq!(
        metadata.pending_deletions.keys().copied().collect::<Vec<_>>(),
        [old],
        "the old replica, and not the new one, should be pending deletion"
    );
    fixture.log.expect_ok(CoordinatorCommand::ObserveMembership { shard, index: 8, replicas: before.replicas });
    assert_eq!(fixture.metadata(), metadata, "an outdated report should change nothing");
}

#[test]
fn a_second_move_of_the_same_shard_is_rejected() {
    let (mut fixture, shard, _) = moving();
    let known = fixture.metadata().collections.default_collection().shards[&shard].clone();
    let again = CoordinatorCommand::BeginMove {
        shard,
        old: known.replicas.last().map(|r| r.id),
        to: NodeId(104),
        cause: MoveCause::Command,
    };
    let error = fixture.log.apply(again).unwrap_err();
    assert!(error.message.contains("already being moved"), "{error}");
    fixture.run_until_stable();
    let error = fixture.log.apply(CoordinatorCommand::CancelMove(shard)).unwrap_err();
    assert!(error.message.contains("nothing to cancel"), "{error}");
}

#[test]
fn the_last_replica_and_a_majority_cannot_be_removed() {
    let mut fixture = MovesFixture::placed(2);
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(101), false)]));
    let error = fixture
        .log
        .apply(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Removed })
        .unwrap_err();
    assert!(error.message.contains("no majority"), "{error}");
    assert!(
        fixture.log.apply(CoordinatorCommand::SetNodeState { node: NodeId(102), state: NodeState::Draining }).is_err()
    );
    assert!(
        fixture.log.apply(CoordinatorCommand::SetNodeState { node: NodeId(150), state: NodeState::Draining }).is_err()
    );
}

/// Returns a cluster with two replica moves whose target node has since died.
fn two_moves_to_a_dead_node() -> (MovesFixture, NodeId) {
    let mut fixture = MovesFixture::placed(3);
    let new = fixture.join();
    fixture.report();
    assert_eq!(fixture.step().len(), policy().moves_in_flight_max);
    fixture.kill_node(new);
    fixture.report();
    fixture.step();
    (fixture, new)
}

#[test]
fn a_dead_target_of_two_moves_does_not_block_repairs() {
    let (mut fixture, new) = two_moves_to_a_dead_node();
    let spare = fixture.join();
    assert_eq!(fixture.run_until_stable(), [], "no replica should move while the node is down but may still return");
    fixture.now += policy().repair_after.as_millis() as u64;
    fixture.run_until_stable();
    assert!(fixture.load(spare) > 0, "the spare node should receive replicas");
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Draining });
    fixture.run_until_stable();
    assert_eq!(fixture.load(NodeId(101)), 0, "the drained node should have no replicas");
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: new, state: NodeState::Removed });
    fixture.run_until_stable();
    assert!(!fixture.metadata().nodes.contains_key(&new), "a dead node without replicas should be removable");
}

#[test]
fn a_move_that_an_operator_cancels_ends_even_where_its_target_is_dead() {
    let (mut fixture, shard, new) = moving();
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(new, false)]));
    fixture.log.expect_ok(CoordinatorCommand::CancelMove(shard));
    assert_eq!(fixture.metadata().collections.default_collection().shards[&shard].active_move, None);
    assert!(
        fixture.metadata().pending_deletions.values().any(|deletion| deletion.node == new && deletion.may_vote),
        "the cancelled replica should stay pending deletion while its node may still return"
    );
}

#[test]
fn a_drain_does_not_wait_for_a_dead_node_that_may_come_back() {
    let mut fixture = MovesFixture::placed(3);
    let leaving = fixture.join();
    let empty = fixture.join();
    fixture.run_until_stable();
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: empty, state: NodeState::Draining });
    fixture.run_until_stable();
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: empty, state: NodeState::Active });
    fixture.kill_node(empty);
    fixture.log.expect_ok(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Draining });
    fixture.run_until_stable();
    assert_eq!((fixture.load(leaving), fixture.load(empty)), (0, 0));
}

#[test]
fn leaderless_shards_and_overdue_moves_do_not_block_other_moves() {
    let mut fixture = MovesFixture::placed(3);
    let new = fixture.join();
    fixture.report();
    let begun = fixture.step().len();
    assert_eq!(begun, policy().moves_in_flight_max);
    fixture.report();
    assert_eq!(fixture.step(), [], "no move should start once the limit on concurrent moves is reached");
    // The leaders of the moving shards have not reported since.
    let moving: Vec<ShardId> =
        fixture.metadata().shards().filter(|shard| shard.active_move.is_some()).map(|shard| shard.id).collect();
    let lost = fixture.metadata().collections.default_collection().shards[&moving[0]].replicas[2];
    let count_moves_toward_limit = |fixture: &MovesFixture, liveness: &LivenessTracker| {
        let is_used = |shard: &&ShardPlacement| counts_toward_move_limit(&policy(), shard, liveness, MS(fixture.now));
        fixture.metadata().shards().filter(is_used).count()
    };
    assert_eq!(count_moves_toward_limit(&fixture, &fixture.liveness), 2);
    assert_eq!(
        count_moves_toward_limit(&fixture, &LivenessTracker::default()),
        0,
        "moves of leaderless shards should not count towards the limit"
    );
    fixture.now += policy().repair_after.as_millis() as u64;
    assert_eq!(
        count_moves_toward_limit(&fixture, &fixture.liveness),
        0,
        "overdue moves should not count towards the limit"
    );
    assert!(
        fixture.metadata().collections.default_collection().shards[&moving[0]].has_replica(lost.id)
            && fixture.load(new) > 0
    );
}

#[test]
fn a_cancelled_move_ends_if_its_replica_became_a_voter_beside_the_old_one() {
    let (mut fixture, shard, _) = moving();
    let before = fixture.metadata().collections.default_collection().shards[&shard].clone();
    fixture.log.expect_ok(CoordinatorCommand::CancelMove(shard));
    // The move of a sole voter passes through this membership.
    let mut replicas = before.replicas;
    replicas.push(before.active_move.unwrap().new);
    fixture.log.expect_ok(CoordinatorCommand::ObserveMembership { shard, index: 9, replicas: replicas.clone() });
    let metadata = fixture.metadata();
    assert_eq!(metadata.collections.default_collection().shards[&shard].active_move, None);
    assert_eq!(metadata.collections.default_collection().shards[&shard].replicas, replicas);
    assert!(metadata.pending_deletions.is_empty(), "no voter may be deleted");
}

#[test]
fn a_replica_promoted_despite_cancellation_supersedes_the_next_move() {
    let (mut fixture, shard, new) = moving();
    let first = fixture.metadata().collections.default_collection().shards[&shard].clone();
    let late = first.target_replicas();
    fixture.kill_node(new);
    fixture.report();
    fixture.step();
    let spare = fixture.join();
    let old = first.active_move.unwrap().old;
    fixture.log.expect_ok(CoordinatorCommand::BeginMove { shard, old, to: spare, cause: MoveCause::Command });
    let second = fixture.metadata().collections.default_collection().shards[&shard].active_move.unwrap().new;
    // The shard's leader had not learned that the first move was cancelled.
    fixture.log.expect_ok(CoordinatorCommand::ObserveMembership { shard, index: 9, replicas: late.clone() });
    let metadata = fixture.metadata();
    assert_eq!(metadata.collections.default_collection().shards[&shard].replicas.len(), late.len());
    assert!(
        metadata.collections.default_collection().shards[&shard].active_move.is_some_and(|change| change.is_cancelled),
        "the superseded move should be cancelled"
    );
    assert!(
        metadata.pending_deletions[&second.id].may_vote
            && !metadata.pending_deletions.contains_key(&first.active_move.unwrap().new.id)
    );
}

/// A random event that affects replica moves. Each `usize` selects a node or a shard, modulo their number.
#[derive(Clone, Copy, Debug)]
enum ClusterEvent {
    NodeDies(usize),
    NodeReturns(usize),
    NodeJoins,
    NodeStateRequested(usize, u8),
    MoveCancelled(usize),
    /// A leader continues the last move that it learned of, even if that move has since been cancelled.
    LateMembershipChange(usize),
    TimePasses,
}

fn events() -> impl proptest::strategy::Strategy<Value = ClusterEvent> {
    use proptest::prelude::*;
    let any = 0usize..8;
    prop_oneof![
        2 => any.clone().prop_map(ClusterEvent::NodeDies),
        2 => any.clone().prop_map(ClusterEvent::NodeReturns),
        1 => Just(ClusterEvent::NodeJoins),
        2 => (any.clone(), 0u8..3).prop_map(|(node, state_index)| ClusterEvent::NodeStateRequested(node, state_index)),
        1 => any.clone().prop_map(ClusterEvent::MoveCancelled),
        1 => any.prop_map(ClusterEvent::LateMembershipChange),
        6 => Just(ClusterEvent::TimePasses),
    ]
}

/// Simulated Raft groups, whose memberships can differ from the metadata.
struct FakeShardGroups {
    fixture: MovesFixture,
    /// For each shard, the log index of its latest membership and the voters of that membership.
    groups: std::collections::BTreeMap<ShardId, (u64, Vec<ReplicaPlacement>)>,
    last_seen_targets: std::collections::BTreeMap<ShardId, Vec<ReplicaPlacement>>,
    dead: BTreeSet<NodeId>,
}

impl FakeShardGroups {
    fn new(replication: u8, nodes: u64) -> FakeShardGroups {
        let log = MetadataFixture::with_replication(replication, nodes);
        let fixture = MovesFixture { log, liveness: LivenessTracker::default(), now: 0 };
        let groups = fixture.metadata().shards().map(|shard| (shard.id, (0, shard.replicas.clone()))).collect();
        FakeShardGroups { fixture, groups, last_seen_targets: Default::default(), dead: BTreeSet::new() }
    }

    fn has_majority(&self, voters: &[ReplicaPlacement], dead: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|replica| !dead.contains(&replica.node)).count() * 2 > voters.len()
    }

    /// Changes a group's voters, if both the old and the new set have a quorum.
    fn swap(&mut self, shard: ShardId, voters: Vec<ReplicaPlacement>) {
        let (index, old_voters) = self.groups[&shard].clone();
        let has_quorums = self.has_majority(&old_voters, &self.dead) && self.has_majority(&voters, &self.dead);
        if voters != old_voters && has_quorums {
            // A membership change takes two log entries: the joint membership and the final one.
            self.groups.insert(shard, (index + 2, voters));
        }
    }

    fn apply_event(&mut self, event: ClusterEvent) {
        let metadata = self.fixture.metadata();
        let node = |position: usize| metadata.nodes.keys().copied().nth(position % metadata.nodes.len());
        let shard = |position: usize| metadata.shards().map(|shard| shard.id).nth(position % metadata.shards().count());
        match event {
            ClusterEvent::NodeDies(position) => {
                let dead: BTreeSet<NodeId> = self.dead.iter().copied().chain(node(position)).collect();
                if self.groups.values().all(|(_, voters)| self.has_majority(voters, &dead)) {
                    self.dead = dead;
                    self.fixture.now += 2 * policy().node_timeout.as_millis() as u64;
                }
            }
            ClusterEvent::NodeReturns(position) => self.dead.retain(|dead| Some(*dead) != node(position)),
            ClusterEvent::NodeJoins if metadata.nodes.len() < 7 => {
                let nonce = u128::from(self.fixture.log.index) + 100;
                self.fixture.log.expect_ok(CoordinatorCommand::Join(join_command(nonce, nonce)));
            }
            ClusterEvent::NodeJoins => {}
            ClusterEvent::NodeStateRequested(position, state_index) => {
                let state = [NodeState::Draining, NodeState::Active, NodeState::Removed][usize::from(state_index)];
                // Many of these random commands are rejected, which is expected.
                let _outcome =
                    node(position).map(|node| self.fixture.log.apply(CoordinatorCommand::SetNodeState { node, state }));
            }
            ClusterEvent::MoveCancelled(position) => {
                let _outcome =
                    shard(position).map(|shard| self.fixture.log.apply(CoordinatorCommand::CancelMove(shard)));
            }
            ClusterEvent::LateMembershipChange(position) => {
                if let Some((shard, late)) =
                    shard(position).and_then(|shard| Some((shard, self.last_seen_targets.get(&shard)?.clone())))
                    && self.groups[&shard].1 == metadata.collections.default_collection().shards[&shard].replicas
                {
                    self.swap(shard, late);
                }
            }
            ClusterEvent::TimePasses => drop(self.round()),
        }
    }

    /// Runs one round of membership changes, deletions, reports and planning. Returns the commands that were due.
    fn round(&mut self) -> Vec<CoordinatorCommand> {
        let metadata = self.fixture.metadata();
        for shard in metadata.shards() {
            let Some(change) = shard.active_move.filter(|change| !change.is_cancelled) else { continue };
            if self.groups[&shard.id].1 == shard.replicas && !self.dead.contains(&change.new.node) {
                self.last_seen_targets.insert(shard.id, shard.target_replicas());
                self.swap(shard.id, shard.target_replicas());
            }
        }
        for (id, deletion) in
            metadata.pending_deletions.iter().filter(|(_, deletion)| !self.dead.contains(&deletion.node))
        {
            let is_voter = self.groups[&deletion.shard].1.iter().any(|replica| replica.id == *id);
            if !(deletion.may_vote && is_voter) {
                self.last_seen_targets.remove(&deletion.shard);
                self.fixture
                    .log
                    .expect_ok(CoordinatorCommand::ReplicasDeleted { node: deletion.node, replicas: vec![*id] });
            }
        }
        for node in metadata.nodes.keys().filter(|node| !self.dead.contains(node)) {
            let led = self.groups.iter().filter_map(|(shard, (index, voters))| {
                let leader = voters.iter().find(|replica| !self.dead.contains(&replica.node))?;
                let has_quorum = leader.node == *node && self.has_majority(voters, &self.dead);
                let membership = membership(*index, voters.clone());
                let condition = ReplicaCondition::Leader(membership);
                has_quorum.then_some(ReplicaReport { shard: *shard, replica: leader.id, condition })
            });
            let led = led.collect();
            self.fixture.liveness.record_heartbeat(*node, MS(self.fixture.now));
            self.fixture.liveness.record_replica_reports(*node, led);
        }
        self.fixture.liveness.record_heartbeat(NodeId(2), MS(self.fixture.now));
        self.fixture.now += 10;
        let due = self.fixture.due();
        for command in &due {
            // A command may depend on an earlier one that failed. It is then planned again.
            let _outcome = self.fixture.log.apply(command.clone());
        }
        due
    }
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(300))]

    #[test]
    fn every_move_ends_if_each_shard_has_a_live_majority(
        replication in 1u8..4,
        nodes in 1u64..5,
        events in proptest::collection::vec(events(), 0..60),
    ) {
        let mut cluster = FakeShardGroups::new(replication, nodes);
        for event in events {
            cluster.apply_event(event);
        }
        // Dead nodes stay dead, and their replicas are rebuilt after the repair delay.
        for _ in 0..3 {
            cluster.round();
        }
        cluster.fixture.now += 2 * policy().repair_after.as_millis() as u64;
        let mut idle_rounds = 0;
        for _ in 0..400 {
            idle_rounds = if cluster.round().is_empty() { idle_rounds + 1 } else { 0 };
        }
        let metadata = cluster.fixture.metadata();
        let moving: Vec<_> = metadata.shards().filter(|shard| shard.active_move.is_some()).collect();
        proptest::prop_assert!(moving.is_empty(), "these moves did not finish: {:?}", moving);
        proptest::prop_assert!(idle_rounds > 10, "the placement never became stable: {:?}", cluster.fixture.due());
        let wanted = desired_moves(&policy(), &metadata, &cluster.fixture.liveness, MS(cluster.fixture.now));
        proptest::prop_assert!(wanted.is_empty(), "planned moves were never started: {:?} in {:?}", wanted, metadata.collections);
        let only_dead_nodes_remain = metadata.pending_deletions.values().all(|deletion| cluster.dead.contains(&deletion.node));
        proptest::prop_assert!(only_dead_nodes_remain, "replicas are still pending deletion: {:?}", metadata.pending_deletions);
    }
}

#[test]
fn serving_replicas_follow_memory_joins_and_losses() {
    let mut fixture = MovesFixture::placed(5);
    fixture.serve(1_000, &[]);
    assert_eq!(fixture.item_shard().serving_replicas, []);
    fixture.join();
    fixture.serve(1 << 30, &[]);
    let shard = fixture.item_shard();
    assert_eq!((shard.replicas.len(), shard.serving_replicas.len()), (3, 3));

    fixture.kill_node(shard.serving_replicas[0].node);
    fixture.kill_node(shard.replicas[0].node);
    fixture.run_until_stable();
    assert_eq!(fixture.item_shard(), shard, "a node that may return keeps its replica");
    fixture.now += policy().repair_after.as_millis() as u64;
    fixture.run_until_stable();
    let repaired = fixture.item_shard();
    assert_eq!((repaired.replicas.len(), repaired.serving_replicas.len()), (3, 1));
    assert!(shard.serving_replicas.iter().any(|replica| repaired.has_replica(replica.id)), "a repair needs no copy");
}

#[test]
fn among_several_collections_only_those_with_queries_have_serving_replicas() {
    let log = MetadataFixture::with_collections(5, 2);
    let mut fixture = MovesFixture { log, liveness: LivenessTracker::default(), now: 0 };
    let copied = |fixture: &MovesFixture| -> BTreeSet<CollectionId> {
        let metadata = fixture.metadata();
        metadata.shards().filter(|shard| !shard.serving_replicas.is_empty()).map(|shard| shard.id.collection).collect()
    };
    fixture.serve(1 << 30, &[CollectionId(1)]);
    assert_eq!(copied(&fixture), BTreeSet::from([CollectionId(1)]));

    fixture.liveness = LivenessTracker::default();
    fixture.run_until_stable();
    assert_eq!(copied(&fixture), BTreeSet::from([CollectionId(1)]), "a new leader keeps them");

    fixture.now += IDLE_TIMEOUT.as_millis() as u64;
    fixture.serve(1 << 30, &[CollectionId(2)]);
    assert_eq!(copied(&fixture), BTreeSet::from([CollectionId(2)]));
}

#[test]
fn a_recovery_from_a_serving_replica_deletes_all_others() {
    let mut fixture = MovesFixture::placed(5);
    fixture.serve(1 << 30, &[]);
    let shard = fixture.item_shard();
    let replicas = vec![shard.serving_replicas[0]];
    fixture.log.expect_ok(CoordinatorCommand::ObserveMembership {
        shard: shard.id,
        index: 99,
        replicas: replicas.clone(),
    });
    assert_eq!(fixture.item_shard().all_replicas().collect::<Vec<_>>(), replicas);
    assert_eq!(fixture.metadata().pending_deletions.len(), 4);
}

#[test]
fn a_stuck_serving_replica_is_reported_and_a_new_one_gets_time_for_its_copy() {
    let mut fixture = MovesFixture::placed(6);
    fixture.serve(1 << 30, &[]);
    let shard = fixture.item_shard();
    let [current, stuck, new] = shard.serving_replicas[..] else { panic!("{shard:?}") };
    let mut reported = membership(shard.membership_index + 2, shard.replicas.clone());
    reported.acknowledged.push((current.id, reported.commit_index));
    reported.acknowledged.push((stuck.id, reported.commit_index - 1));
    let leader = shard.replicas[0];
    let report = ReplicaReport { shard: shard.id, replica: leader.id, condition: ReplicaCondition::Leader(reported) };
    fixture.liveness.record_replica_reports(leader.node, vec![report]);
    fixture.liveness.observe_metadata(fixture.log.state.metadata(), MS(fixture.now));

    let nodes_reported_after = |time: Duration| -> BTreeSet<NodeId> {
        let now = MS(fixture.now) + time;
        let mut problems = crate::problems::detect(&policy(), &fixture.log.state, &fixture.liveness, now);
        problems.retain(|problem| problem.shard == Some(shard.id) && problem.message.contains("serving replica"));
        problems.iter().filter_map(|problem| problem.member).collect()
    };
    assert_eq!(nodes_reported_after(2 * policy().node_timeout), BTreeSet::from([stuck.node]));
    assert_eq!(nodes_reported_after(2 * policy().repair_after), BTreeSet::from([stuck.node, new.node]));
}
