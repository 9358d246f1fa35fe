//! The life of moves, over a catalog and reports that the test writes.

use super::*;
use crate::metadata::property_tests::{MetadataFixture, join_command};
use crate::planner::tests::policy;
use crate::planner::{self, PlanTime};
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport};
use docent_types::ShardId;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// As the leader of a group tells it.
fn membership(index: u64, voters: Vec<ReplicaPlacement>) -> GroupMembership {
    let acknowledged = voters.iter().map(|replica| (replica.id, index)).collect();
    GroupMembership { term: 1, index, is_stable: true, voters, acknowledged, commit_index: index }
}

/// A cluster whose groups are as the test says.
struct MovesFixture {
    log: MetadataFixture,
    health: LivenessTracker,
    now: u64,
}

impl MovesFixture {
    fn placed(nodes: u64) -> MovesFixture {
        let mut case =
            MovesFixture { log: MetadataFixture::with_nodes(nodes), health: LivenessTracker::default(), now: 0 };
        case.report();
        case.run_until_stable();
        case
    }

    fn catalog(&self) -> ClusterMetadata {
        ClusterMetadata::clone(self.log.state.metadata())
    }

    fn join(&mut self) -> NodeId {
        let nonce = self.catalog().nodes.len() as u64 + 1;
        self.log.expect_ok(CoordinatorCommand::Join(join_command(u128::from(nonce), u128::from(nonce))));
        NodeId(100 + nonce)
    }

    /// Every alive node reports; each group's first alive replica leads it and has exactly the catalog's replicas, after the swap if the
    /// change's newcomer is on an alive node.
    fn report_with(&mut self, swap: bool) {
        let catalog = self.catalog();
        let is_alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|node| node.is_alive);
        let mut reports: std::collections::BTreeMap<NodeId, Vec<ReplicaReport>> = std::collections::BTreeMap::new();
        for shard in catalog.shards.values() {
            let is_swapped = swap && shard.active_move.is_some_and(|change| is_alive(change.new.node));
            let voters = if is_swapped { shard.target_replicas() } else { shard.replicas.clone() };
            let Some(leader) = voters.iter().find(|replica| is_alive(replica.node)) else { continue };
            let index = shard.membership_index + u64::from(is_swapped);
            let membership = membership(index, voters.clone());
            let condition = ReplicaCondition::Leader(membership);
            let report = ReplicaReport { shard: shard.id, replica: leader.id, condition };
            reports.entry(leader.node).or_default().push(report);
        }
        for node in catalog.nodes.values().filter(|node| node.is_alive) {
            self.health.record_heartbeat(node.id, MS(self.now));
            self.health.record_replica_reports(node.id, reports.remove(&node.id).unwrap_or_default());
        }
        self.health.record_heartbeat(NodeId(2), MS(self.now));
    }

    fn report(&mut self) {
        self.report_with(false);
    }

    fn due(&mut self) -> Vec<CoordinatorCommand> {
        self.health.observe_metadata(self.log.state.metadata(), MS(self.now));
        planner::next_commands(
            &policy(),
            &self.log.state,
            &self.health,
            PlanTime { monotonic: MS(self.now), wall_ms: 0 },
        )
    }

    fn step(&mut self) -> Vec<CoordinatorCommand> {
        let due = self.due();
        due.iter().for_each(|command| drop(self.log.expect_ok(command.clone())));
        due
    }

    /// Lets everything happen until nothing is due: groups swap, nodes bury. Gives the moves that were begun.
    fn run_until_stable(&mut self) -> Vec<CoordinatorCommand> {
        let mut begun = Vec::new();
        for _ in 0..500 {
            self.report_with(true);
            let due = self.step();
            begun.extend(due.iter().filter(|command| matches!(command, CoordinatorCommand::BeginMove { .. })).cloned());
            let catalog = self.catalog();
            let is_alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|node| node.is_alive);
            for (id, grave) in catalog.pending_deletions.iter().filter(|(_, grave)| is_alive(grave.node)) {
                self.log.expect_ok(CoordinatorCommand::ReplicasDeleted { node: grave.node, replicas: vec![*id] });
            }
            let is_quiet = catalog.shards.values().all(|shard| shard.active_move.is_none());
            if due.is_empty() && is_quiet {
                return begun;
            }
        }
        panic!("the moves never end: {:?}", self.due());
    }

    /// Silent for longer than a living node may be.
    fn kill_node(&mut self, node: NodeId) {
        self.now += 2 * policy().node_timeout.as_millis() as u64;
        self.log.expect_ok(CoordinatorCommand::SetAlive(vec![(node, false)]));
    }

    fn load(&self, node: NodeId) -> usize {
        shards_on_node(&self.catalog(), node).count()
    }

    fn replica_ids(&self) -> Vec<ReplicaId> {
        self.catalog().shards.values().flat_map(|shard| shard.replicas.iter().map(|replica| replica.id)).collect()
    }
}

#[test]
fn a_cluster_at_rest_moves_nothing() {
    assert_eq!(MovesFixture::placed(3).run_until_stable(), []);
}

#[test]
fn a_join_moves_the_fewest_replicas_within_the_budget_and_leaves_no_grave() {
    let mut case = MovesFixture::placed(3);
    let before = case.replica_ids();
    let new = case.join();
    case.report();
    let first = case.step();
    assert!(first.len() <= policy().moves_in_flight_max, "{first:?}");
    let begun = first.len() + case.run_until_stable().len();
    // Three shards at RF 3 over four nodes: the newcomer gets its share, 9 / 4, and nothing else moves.
    assert_eq!((case.load(new), begun), (2, 2));
    let after = case.replica_ids();
    assert_eq!(
        before.iter().filter(|id| after.contains(id)).count(),
        before.len() - begun,
        "new replicas have new ids"
    );
    assert!(case.catalog().pending_deletions.is_empty());
}

#[test]
fn a_drained_node_ends_empty_and_can_be_removed() {
    let mut case = MovesFixture::placed(3);
    let leaving = case.join();
    case.run_until_stable();
    assert!(
        case.log.apply(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Removed }).is_err(),
        "not empty"
    );
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Draining });
    case.run_until_stable();
    assert_eq!(case.load(leaving), 0);
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Removed });
    case.run_until_stable();
    assert!(!case.catalog().nodes.contains_key(&leaving));
    let error =
        case.log.apply(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Draining }).unwrap_err();
    assert!(error.message.contains("add a node first"), "{error}");
}

#[test]
fn a_dead_node_is_given_up_after_its_time_and_its_graves_wait_for_it() {
    let mut case = MovesFixture::placed(3);
    let spare = case.join();
    case.run_until_stable();
    case.kill_node(NodeId(101));
    let held = case.load(NodeId(101));
    assert!(held > 0);
    assert_eq!(case.run_until_stable(), [], "it may come back");
    case.now += policy().repair_after.as_millis() as u64;
    assert_eq!(case.run_until_stable().len(), held);
    assert_eq!(case.load(NodeId(101)), 0);
    assert_eq!(case.catalog().pending_deletions.len(), held, "it must destroy what it has before anything else");
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Removed });
    case.run_until_stable();
    assert!(case.catalog().pending_deletions.is_empty() && !case.catalog().nodes.contains_key(&NodeId(101)));
    assert!(case.load(spare) > 0);
}

#[test]
fn a_lost_replica_is_made_anew_under_another_id() {
    let mut case = MovesFixture::placed(3);
    let shard = case.catalog().shards.values().next().unwrap().clone();
    let lost = shard.replicas[1];
    case.report();
    let report = ReplicaReport { shard: shard.id, replica: lost.id, condition: ReplicaCondition::Lost("torn".into()) };
    case.health.record_replica_reports(lost.node, vec![report]);
    let due = case.step();
    let [CoordinatorCommand::BeginMove { shard: of, old: Some(old), to, cause: MoveCause::Repair }] = due[..] else {
        panic!("{due:?}")
    };
    assert_eq!((of, old, to), (shard.id, lost.id, lost.node));
    case.run_until_stable();
    let now = case.catalog().shards[&shard.id].clone();
    assert!(!now.has_replica(lost.id) && now.replicas.iter().any(|replica| replica.node == lost.node));
}

/// A shard with a move to a new node under way, and that node.
fn moving() -> (MovesFixture, ShardId, NodeId) {
    let mut case = MovesFixture::placed(3);
    let new = case.join();
    case.report();
    let due = case.step();
    let CoordinatorCommand::BeginMove { shard, .. } = due[0] else { panic!("{due:?}") };
    (case, shard, new)
}

#[test]
fn a_newcomer_can_say_that_it_has_the_live_model() {
    let (mut case, shard, new) = moving();
    let version = case.log.train(docent_types::training::TrainSettings::default());
    case.log.expect_ok(CoordinatorCommand::MarkStaged { node: new, version, shards: vec![shard] });
    assert!(case.catalog().models[&version].staged.contains(&(shard, new)));
}

#[test]
fn a_move_to_a_node_that_dies_is_given_up_and_buried() {
    let (mut case, shard, new) = moving();
    let target = case.catalog().shards[&shard].active_move.unwrap().new;
    case.kill_node(new);
    case.report();
    assert!(case.step().contains(&CoordinatorCommand::CancelMove(shard)));
    assert_eq!(case.catalog().pending_deletions[&target.id].node, new);
    assert_eq!(case.catalog().shards[&shard].active_move, None, "a dead node says nothing of it");
    case.log.expect_ok(CoordinatorCommand::ReplicasDeleted { node: new, replicas: vec![target.id] });
    assert!(!case.catalog().pending_deletions.contains_key(&target.id));
}

#[test]
fn a_swap_that_overtook_the_cancelling_counts() {
    let (mut case, shard, _) = moving();
    let before = case.catalog().shards[&shard].clone();
    case.log.expect_ok(CoordinatorCommand::CancelMove(shard));
    let replicas = before.target_replicas();
    case.log.expect_ok(CoordinatorCommand::ObserveMembership { shard, index: 9, replicas: replicas.clone() });
    let catalog = case.catalog();
    let after = &catalog.shards[&shard];
    assert_eq!((after.active_move, after.membership_index), (None, 9));
    let old = before.active_move.unwrap().old.unwrap();
    assert_eq!(
        catalog.pending_deletions.keys().copied().collect::<Vec<_>>(),
        [old],
        "the newcomer left its grave, the old one has it"
    );
    case.log.expect_ok(CoordinatorCommand::ObserveMembership { shard, index: 8, replicas: before.replicas });
    assert_eq!(case.catalog(), catalog, "an old report says nothing");
}

#[test]
fn what_two_operators_ask_at_once_is_refused_to_the_second() {
    let (mut case, shard, _) = moving();
    let known = case.catalog().shards[&shard].clone();
    let again = CoordinatorCommand::BeginMove {
        shard,
        old: known.replicas.last().map(|r| r.id),
        to: NodeId(104),
        cause: MoveCause::Command,
    };
    let error = case.log.apply(again).unwrap_err();
    assert!(error.message.contains("on its way"), "{error}");
    case.run_until_stable();
    let error = case.log.apply(CoordinatorCommand::CancelMove(shard)).unwrap_err();
    assert!(error.message.contains("nothing to cancel"), "{error}");
}

#[test]
fn the_last_replica_and_a_majority_cannot_be_removed() {
    let mut case = MovesFixture::placed(2);
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(101), false)]));
    let error =
        case.log.apply(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Removed }).unwrap_err();
    assert!(error.message.contains("no majority"), "{error}");
    assert!(
        case.log.apply(CoordinatorCommand::SetNodeState { node: NodeId(102), state: NodeState::Draining }).is_err()
    );
    assert!(
        case.log.apply(CoordinatorCommand::SetNodeState { node: NodeId(150), state: NodeState::Draining }).is_err()
    );
}

/// Two moves to a node that is dead by now.
fn two_moves_to_a_dead_node() -> (MovesFixture, NodeId) {
    let mut case = MovesFixture::placed(3);
    let new = case.join();
    case.report();
    assert_eq!(case.step().len(), policy().moves_in_flight_max);
    case.kill_node(new);
    case.report();
    case.step();
    (case, new)
}

#[test]
fn a_node_that_dies_while_two_replicas_are_on_their_way_to_it_holds_up_no_repair() {
    let (mut case, new) = two_moves_to_a_dead_node();
    let spare = case.join();
    assert_eq!(case.run_until_stable(), [], "it may come back");
    case.now += policy().repair_after.as_millis() as u64;
    case.run_until_stable();
    assert!(case.load(spare) > 0, "the next node gets its share");
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: NodeId(101), state: NodeState::Draining });
    case.run_until_stable();
    assert_eq!(case.load(NodeId(101)), 0, "a drain ends");
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: new, state: NodeState::Removed });
    case.run_until_stable();
    assert!(!case.catalog().nodes.contains_key(&new), "a dead node that holds nothing can be removed");
}

#[test]
fn a_move_that_an_operator_cancels_ends_even_where_its_target_is_dead() {
    let (mut case, shard, new) = moving();
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(new, false)]));
    case.log.expect_ok(CoordinatorCommand::CancelMove(shard));
    assert_eq!(case.catalog().shards[&shard].active_move, None);
    assert!(
        case.catalog().pending_deletions.values().any(|grave| grave.node == new && grave.may_vote),
        "it may come back"
    );
}

#[test]
fn a_drain_does_not_wait_for_a_dead_node_that_may_come_back() {
    let mut case = MovesFixture::placed(3);
    let (leaving, empty) = (case.join(), case.join());
    case.run_until_stable();
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: empty, state: NodeState::Draining });
    case.run_until_stable();
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: empty, state: NodeState::Active });
    case.kill_node(empty);
    case.log.expect_ok(CoordinatorCommand::SetNodeState { node: leaving, state: NodeState::Draining });
    case.run_until_stable();
    assert_eq!((case.load(leaving), case.load(empty)), (0, 0));
}

#[test]
fn shards_without_a_leader_and_endless_moves_hold_up_no_others() {
    let mut case = MovesFixture::placed(3);
    let new = case.join();
    case.report();
    let begun = case.step().len();
    assert_eq!(begun, policy().moves_in_flight_max);
    case.report();
    assert_eq!(case.step(), [], "the budget is used");
    // Nothing more was heard of the groups that move.
    let moving: Vec<ShardId> =
        case.catalog().shards.values().filter(|shard| shard.active_move.is_some()).map(|shard| shard.id).collect();
    let lost = case.catalog().shards[&moving[0]].replicas[2];
    let quiet = |case: &MovesFixture, health: &LivenessTracker| {
        let is_used = |shard: &&ShardPlacement| counts_toward_move_limit(&policy(), shard, health, MS(case.now));
        case.catalog().shards.values().filter(is_used).count()
    };
    assert_eq!(quiet(&case, &case.health), 2);
    assert_eq!(quiet(&case, &LivenessTracker::default()), 0, "nobody leads them");
    case.now += policy().repair_after.as_millis() as u64;
    assert_eq!(quiet(&case, &case.health), 0, "they take too long");
    assert!(case.catalog().shards[&moving[0]].has_replica(lost.id) && case.load(new) > 0);
}

#[test]
fn a_newcomer_that_was_let_in_although_its_move_was_given_up_replaces_the_next_one() {
    let (mut case, shard, new) = moving();
    let first = case.catalog().shards[&shard].clone();
    let late = first.target_replicas();
    case.kill_node(new);
    case.report();
    case.step();
    let spare = case.join();
    let old = first.active_move.unwrap().old;
    case.log.expect_ok(CoordinatorCommand::BeginMove { shard, old, to: spare, cause: MoveCause::Command });
    let second = case.catalog().shards[&shard].active_move.unwrap().new;
    // The leader had not heard that the first was given up.
    case.log.expect_ok(CoordinatorCommand::ObserveMembership { shard, index: 9, replicas: late.clone() });
    let catalog = case.catalog();
    assert_eq!(catalog.shards[&shard].replicas.len(), late.len());
    assert!(catalog.shards[&shard].active_move.is_some_and(|change| change.is_cancelled), "one too many");
    assert!(
        catalog.pending_deletions[&second.id].may_vote
            && !catalog.pending_deletions.contains_key(&first.active_move.unwrap().new.id)
    );
}

/// A cluster event that affects replica moves.
#[derive(Clone, Copy, Debug)]
enum ClusterEvent {
    NodeDies(usize),
    NodeReturns(usize),
    NodeJoins,
    NodeStateRequested(usize, u8),
    MoveCancelled(usize),
    /// A leader goes on with the last move that it heard of, whatever became of it.
    LateMembershipChange(usize),
    TimePasses,
}

fn happenings() -> impl proptest::strategy::Strategy<Value = ClusterEvent> {
    use proptest::prelude::*;
    let any = 0usize..8;
    prop_oneof![
        2 => any.clone().prop_map(ClusterEvent::NodeDies),
        2 => any.clone().prop_map(ClusterEvent::NodeReturns),
        1 => Just(ClusterEvent::NodeJoins),
        2 => (any.clone(), 0u8..3).prop_map(|(node, what)| ClusterEvent::NodeStateRequested(node, what)),
        1 => any.clone().prop_map(ClusterEvent::MoveCancelled),
        1 => any.prop_map(ClusterEvent::LateMembershipChange),
        6 => Just(ClusterEvent::TimePasses),
    ]
}

/// Groups that live beside the catalog.
struct FakeShardGroups {
    case: MovesFixture,
    groups: std::collections::BTreeMap<ShardId, (u64, Vec<ReplicaPlacement>)>,
    last_seen_targets: std::collections::BTreeMap<ShardId, Vec<ReplicaPlacement>>,
    dead: BTreeSet<NodeId>,
}

impl FakeShardGroups {
    fn new(replication: u8, nodes: u64) -> FakeShardGroups {
        let log = MetadataFixture::with_replication(replication, nodes);
        let case = MovesFixture { log, health: LivenessTracker::default(), now: 0 };
        let groups = case.catalog().shards.values().map(|shard| (shard.id, (0, shard.replicas.clone()))).collect();
        FakeShardGroups { case, groups, last_seen_targets: Default::default(), dead: BTreeSet::new() }
    }

    fn has_majority(&self, voters: &[ReplicaPlacement], dead: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|replica| !dead.contains(&replica.node)).count() * 2 > voters.len()
    }

    /// A group takes a new set of voters, if the old and the new one can agree.
    fn swap(&mut self, shard: ShardId, voters: Vec<ReplicaPlacement>) {
        let group = self.groups[&shard].clone();
        if voters != group.1 && self.has_majority(&group.1, &self.dead) && self.has_majority(&voters, &self.dead) {
            self.groups.insert(shard, (group.0 + 2, voters));
        }
    }

    fn apply_event(&mut self, happening: ClusterEvent) {
        let catalog = self.case.catalog();
        let node = |at: usize| catalog.nodes.keys().copied().nth(at % catalog.nodes.len());
        let shard = |at: usize| catalog.shards.keys().copied().nth(at % catalog.shards.len());
        match happening {
            ClusterEvent::NodeDies(at) => {
                let dead: BTreeSet<NodeId> = self.dead.iter().copied().chain(node(at)).collect();
                if self.groups.values().all(|(_, voters)| self.has_majority(voters, &dead)) {
                    self.dead = dead;
                    self.case.now += 2 * policy().node_timeout.as_millis() as u64;
                }
            }
            ClusterEvent::NodeReturns(at) => self.dead.retain(|dead| Some(*dead) != node(at)),
            ClusterEvent::NodeJoins if catalog.nodes.len() < 7 => {
                let nonce = u128::from(self.case.log.index) + 100;
                self.case.log.expect_ok(CoordinatorCommand::Join(join_command(nonce, nonce)));
            }
            ClusterEvent::NodeJoins => {}
            ClusterEvent::NodeStateRequested(at, what) => {
                let state = [NodeState::Draining, NodeState::Active, NodeState::Removed][usize::from(what)];
                // Much of it is refused.
                let _refused =
                    node(at).map(|node| self.case.log.apply(CoordinatorCommand::SetNodeState { node, state }));
            }
            ClusterEvent::MoveCancelled(at) => {
                let _refused = shard(at).map(|shard| self.case.log.apply(CoordinatorCommand::CancelMove(shard)));
            }
            ClusterEvent::LateMembershipChange(at) => {
                if let Some((shard, late)) =
                    shard(at).and_then(|shard| Some((shard, self.last_seen_targets.get(&shard)?.clone())))
                    && self.groups[&shard].1 == catalog.shards[&shard].replicas
                {
                    self.swap(shard, late);
                }
            }
            ClusterEvent::TimePasses => drop(self.round()),
        }
    }

    /// Leaders do what the catalog says, nodes bury, everybody reports, the coordinator plans. Gives what was due.
    fn round(&mut self) -> Vec<CoordinatorCommand> {
        let catalog = self.case.catalog();
        for shard in catalog.shards.values() {
            let Some(change) = shard.active_move.filter(|change| !change.is_cancelled) else { continue };
            if self.groups[&shard.id].1 == shard.replicas && !self.dead.contains(&change.new.node) {
                self.last_seen_targets.insert(shard.id, shard.target_replicas());
                self.swap(shard.id, shard.target_replicas());
            }
        }
        for (id, grave) in catalog.pending_deletions.iter().filter(|(_, grave)| !self.dead.contains(&grave.node)) {
            let is_voter = self.groups[&grave.shard].1.iter().any(|replica| replica.id == *id);
            if !(grave.may_vote && is_voter) {
                self.last_seen_targets.remove(&grave.shard);
                self.case.log.expect_ok(CoordinatorCommand::ReplicasDeleted { node: grave.node, replicas: vec![*id] });
            }
        }
        for node in catalog.nodes.keys().filter(|node| !self.dead.contains(node)) {
            let led = self.groups.iter().filter_map(|(shard, (index, voters))| {
                let leader = voters.iter().find(|replica| !self.dead.contains(&replica.node))?;
                let has_quorum = leader.node == *node && self.has_majority(voters, &self.dead);
                let membership = membership(*index, voters.clone());
                let condition = ReplicaCondition::Leader(membership);
                has_quorum.then_some(ReplicaReport { shard: *shard, replica: leader.id, condition })
            });
            let led = led.collect();
            self.case.health.record_heartbeat(*node, MS(self.case.now));
            self.case.health.record_replica_reports(*node, led);
        }
        self.case.health.record_heartbeat(NodeId(2), MS(self.case.now));
        self.case.now += 10;
        let due = self.case.due();
        for command in &due {
            // A plan's commands stand on each other: what no longer fits is planned again.
            let _refused = self.case.log.apply(command.clone());
        }
        due
    }
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(300))]

    #[test]
    fn from_any_state_with_living_majorities_every_move_ends(
        replication in 1u8..4,
        nodes in 1u64..5,
        happenings in proptest::collection::vec(happenings(), 0..60),
    ) {
        let mut world = FakeShardGroups::new(replication, nodes);
        happenings.into_iter().for_each(|happening| world.apply_event(happening));
        // Who is dead stays dead, and is given up once that is known and the time is over.
        (0..3).for_each(|_| drop(world.round()));
        world.case.now += 2 * policy().repair_after.as_millis() as u64;
        let mut quiet = 0;
        for _ in 0..400 {
            quiet = if world.round().is_empty() { quiet + 1 } else { 0 };
        }
        let catalog = world.case.catalog();
        let moving: Vec<_> = catalog.shards.values().filter(|shard| shard.active_move.is_some()).collect();
        proptest::prop_assert!(moving.is_empty(), "moves that never end: {:?}", moving);
        proptest::prop_assert!(quiet > 10, "there is always something to do: {:?}", world.case.due());
        let wanted = desired_moves(&policy(), &catalog, &world.case.health, MS(world.case.now));
        proptest::prop_assert!(wanted.is_empty(), "never begun: {:?} in {:?}", wanted, catalog.shards);
        let buried = catalog.pending_deletions.values().all(|grave| world.dead.contains(&grave.node));
        proptest::prop_assert!(buried, "never buried: {:?}", catalog.pending_deletions);
    }
}
