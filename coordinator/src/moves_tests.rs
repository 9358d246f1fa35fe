//! The life of moves, over a catalog and reports that the test writes.

use super::*;
use crate::catalog::properties::{Log, joining};
use crate::plan::tests::policy;
use crate::plan::{self, Moment};
use docent_proto::internal::coordinator::{Condition, Membership, ReplicaReport};
use docent_types::ShardId;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// As the leader of a group tells it.
fn membership(index: u64, voters: Vec<Replica>) -> Membership {
    let acknowledged = voters.iter().map(|replica| (replica.id, index)).collect();
    Membership { term: 1, index, is_settled: true, voters, acknowledged, committed: index }
}

/// A cluster whose groups are as the test says.
struct Case {
    log: Log,
    health: Health,
    now: u64,
}

impl Case {
    fn placed(nodes: u64) -> Case {
        let mut case = Case { log: Log::placed(nodes), health: Health::default(), now: 0 };
        case.report();
        case.settle();
        case
    }

    fn catalog(&self) -> Catalog {
        Catalog::clone(self.log.state.catalog())
    }

    fn join(&mut self) -> NodeId {
        let nonce = self.catalog().nodes.len() as u64 + 1;
        self.log.must(Command::Join(joining(u128::from(nonce), u128::from(nonce))));
        NodeId(100 + nonce)
    }

    /// Every alive node reports; each group's first alive replica leads it and has exactly the catalog's replicas, after the swap if the
    /// change's newcomer is on an alive node.
    fn report_with(&mut self, swap: bool) {
        let catalog = self.catalog();
        let is_alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|node| node.is_alive);
        let mut reports: std::collections::BTreeMap<NodeId, Vec<ReplicaReport>> = std::collections::BTreeMap::new();
        for shard in catalog.shards.values() {
            let is_swapped = swap && shard.change.is_some_and(|change| is_alive(change.new.node));
            let voters = if is_swapped { shard.target() } else { shard.replicas.clone() };
            let Some(leader) = voters.iter().find(|replica| is_alive(replica.node)) else { continue };
            let index = shard.membership + u64::from(is_swapped);
            let membership = membership(index, voters.clone());
            let condition = Condition::Leads(membership);
            let report = ReplicaReport { shard: shard.id, replica: leader.id, condition };
            reports.entry(leader.node).or_default().push(report);
        }
        for node in catalog.nodes.values().filter(|node| node.is_alive) {
            self.health.hear(node.id, MS(self.now));
            self.health.report(node.id, reports.remove(&node.id).unwrap_or_default());
        }
        self.health.hear(NodeId(2), MS(self.now));
    }

    fn report(&mut self) {
        self.report_with(false);
    }

    fn due(&mut self) -> Vec<Command> {
        self.health.observe(self.log.state.catalog(), MS(self.now));
        plan::next(&policy(), &self.log.state, &self.health, Moment { monotonic: MS(self.now), wall_ms: 0 })
    }

    fn step(&mut self) -> Vec<Command> {
        let due = self.due();
        due.iter().for_each(|command| drop(self.log.must(command.clone())));
        due
    }

    /// Lets everything happen until nothing is due: groups swap, nodes bury. Gives the moves that were begun.
    fn settle(&mut self) -> Vec<Command> {
        let mut begun = Vec::new();
        for _ in 0..500 {
            self.report_with(true);
            let due = self.step();
            begun.extend(due.iter().filter(|command| matches!(command, Command::BeginChange { .. })).cloned());
            let catalog = self.catalog();
            let is_alive = |node: NodeId| catalog.nodes.get(&node).is_some_and(|node| node.is_alive);
            for (id, grave) in catalog.graves.iter().filter(|(_, grave)| is_alive(grave.node)) {
                self.log.must(Command::Bury { node: grave.node, replicas: vec![*id] });
            }
            let is_quiet = catalog.shards.values().all(|shard| shard.change.is_none());
            if due.is_empty() && is_quiet {
                return begun;
            }
        }
        panic!("the moves never end: {:?}", self.due());
    }

    /// Silent for longer than a living node may be.
    fn dies(&mut self, node: NodeId) {
        self.now += 2 * policy().node_timeout.as_millis() as u64;
        self.log.must(Command::SetAlive(vec![(node, false)]));
    }

    fn load(&self, node: NodeId) -> usize {
        holds(&self.catalog(), node).count()
    }

    fn replica_ids(&self) -> Vec<ReplicaId> {
        self.catalog().shards.values().flat_map(|shard| shard.replicas.iter().map(|replica| replica.id)).collect()
    }
}

#[test]
fn a_cluster_at_rest_moves_nothing() {
    assert_eq!(Case::placed(3).settle(), []);
}

#[test]
fn a_join_moves_the_fewest_replicas_within_the_budget_and_leaves_no_grave() {
    let mut case = Case::placed(3);
    let before = case.replica_ids();
    let new = case.join();
    case.report();
    let first = case.step();
    assert!(first.len() <= policy().moves_at_once, "{first:?}");
    let begun = first.len() + case.settle().len();
    // Three shards at RF 3 over four nodes: the newcomer gets its share, 9 / 4, and nothing else moves.
    assert_eq!((case.load(new), begun), (2, 2));
    let after = case.replica_ids();
    assert_eq!(
        before.iter().filter(|id| after.contains(id)).count(),
        before.len() - begun,
        "new replicas have new ids"
    );
    assert!(case.catalog().graves.is_empty());
}

#[test]
fn a_drained_node_ends_empty_and_can_be_removed() {
    let mut case = Case::placed(3);
    let leaving = case.join();
    case.settle();
    assert!(case.log.apply(Command::SetNodeState { node: leaving, state: NodeState::Removed }).is_err(), "not empty");
    case.log.must(Command::SetNodeState { node: leaving, state: NodeState::Draining });
    case.settle();
    assert_eq!(case.load(leaving), 0);
    case.log.must(Command::SetNodeState { node: leaving, state: NodeState::Removed });
    case.settle();
    assert!(!case.catalog().nodes.contains_key(&leaving));
    let error = case.log.apply(Command::SetNodeState { node: NodeId(101), state: NodeState::Draining }).unwrap_err();
    assert!(error.message.contains("add a node first"), "{error}");
}

#[test]
fn a_dead_node_is_given_up_after_its_time_and_its_graves_wait_for_it() {
    let mut case = Case::placed(3);
    let spare = case.join();
    case.settle();
    case.dies(NodeId(101));
    let held = case.load(NodeId(101));
    assert!(held > 0);
    assert_eq!(case.settle(), [], "it may come back");
    case.now += policy().repair_after.as_millis() as u64;
    assert_eq!(case.settle().len(), held);
    assert_eq!(case.load(NodeId(101)), 0);
    assert_eq!(case.catalog().graves.len(), held, "it must destroy what it has before anything else");
    case.log.must(Command::SetNodeState { node: NodeId(101), state: NodeState::Removed });
    case.settle();
    assert!(case.catalog().graves.is_empty() && !case.catalog().nodes.contains_key(&NodeId(101)));
    assert!(case.load(spare) > 0);
}

#[test]
fn a_lost_replica_is_made_anew_under_another_id() {
    let mut case = Case::placed(3);
    let shard = case.catalog().shards.values().next().unwrap().clone();
    let lost = shard.replicas[1];
    case.report();
    let report = ReplicaReport { shard: shard.id, replica: lost.id, condition: Condition::Lost("torn".into()) };
    case.health.report(lost.node, vec![report]);
    let due = case.step();
    let [Command::BeginChange { shard: of, old: Some(old), to, cause: Cause::Repair }] = due[..] else {
        panic!("{due:?}")
    };
    assert_eq!((of, old, to), (shard.id, lost.id, lost.node));
    case.settle();
    let now = case.catalog().shards[&shard.id].clone();
    assert!(!now.has(lost.id) && now.replicas.iter().any(|replica| replica.node == lost.node));
}

/// A shard with a move to a new node under way, and that node.
fn moving() -> (Case, ShardId, NodeId) {
    let mut case = Case::placed(3);
    let new = case.join();
    case.report();
    let due = case.step();
    let Command::BeginChange { shard, .. } = due[0] else { panic!("{due:?}") };
    (case, shard, new)
}

#[test]
fn a_newcomer_can_say_that_it_has_the_live_model() {
    let (mut case, shard, new) = moving();
    let version = case.log.train(docent_types::training::TrainSettings::default());
    case.log.must(Command::MarkStaged { node: new, version, shards: vec![shard] });
    assert!(case.catalog().models[&version].staged.contains(&(shard, new)));
}

#[test]
fn a_move_to_a_node_that_dies_is_given_up_and_buried() {
    let (mut case, shard, new) = moving();
    let target = case.catalog().shards[&shard].change.unwrap().new;
    case.dies(new);
    case.report();
    assert!(case.step().contains(&Command::CancelChange(shard)));
    assert_eq!(case.catalog().graves[&target.id].node, new);
    assert_eq!(case.catalog().shards[&shard].change, None, "a dead node says nothing of it");
    case.log.must(Command::Bury { node: new, replicas: vec![target.id] });
    assert!(!case.catalog().graves.contains_key(&target.id));
}

#[test]
fn a_swap_that_overtook_the_cancelling_counts() {
    let (mut case, shard, _) = moving();
    let before = case.catalog().shards[&shard].clone();
    case.log.must(Command::CancelChange(shard));
    let replicas = before.target();
    case.log.must(Command::ObserveMembership { shard, index: 9, replicas: replicas.clone() });
    let catalog = case.catalog();
    let after = &catalog.shards[&shard];
    assert_eq!((after.change, after.membership), (None, 9));
    let old = before.change.unwrap().old.unwrap();
    assert_eq!(
        catalog.graves.keys().copied().collect::<Vec<_>>(),
        [old],
        "the newcomer left its grave, the old one has it"
    );
    case.log.must(Command::ObserveMembership { shard, index: 8, replicas: before.replicas });
    assert_eq!(case.catalog(), catalog, "an old report says nothing");
}

#[test]
fn what_two_operators_ask_at_once_is_refused_to_the_second() {
    let (mut case, shard, _) = moving();
    let known = case.catalog().shards[&shard].clone();
    let again = Command::BeginChange {
        shard,
        old: known.replicas.last().map(|r| r.id),
        to: NodeId(104),
        cause: Cause::Command,
    };
    let error = case.log.apply(again).unwrap_err();
    assert!(error.message.contains("on its way"), "{error}");
    case.settle();
    let error = case.log.apply(Command::CancelChange(shard)).unwrap_err();
    assert!(error.message.contains("nothing to cancel"), "{error}");
}

#[test]
fn the_last_replica_and_a_majority_cannot_be_removed() {
    let mut case = Case::placed(2);
    case.log.must(Command::SetAlive(vec![(NodeId(101), false)]));
    let error = case.log.apply(Command::SetNodeState { node: NodeId(101), state: NodeState::Removed }).unwrap_err();
    assert!(error.message.contains("no majority"), "{error}");
    assert!(case.log.apply(Command::SetNodeState { node: NodeId(102), state: NodeState::Draining }).is_err());
    assert!(case.log.apply(Command::SetNodeState { node: NodeId(150), state: NodeState::Draining }).is_err());
}

/// Two moves to a node that is dead by now.
fn two_moves_to_a_dead_node() -> (Case, NodeId) {
    let mut case = Case::placed(3);
    let new = case.join();
    case.report();
    assert_eq!(case.step().len(), policy().moves_at_once);
    case.dies(new);
    case.report();
    case.step();
    (case, new)
}

#[test]
fn a_node_that_dies_while_two_replicas_are_on_their_way_to_it_holds_up_no_repair() {
    let (mut case, new) = two_moves_to_a_dead_node();
    let spare = case.join();
    assert_eq!(case.settle(), [], "it may come back");
    case.now += policy().repair_after.as_millis() as u64;
    case.settle();
    assert!(case.load(spare) > 0, "the next node gets its share");
    case.log.must(Command::SetNodeState { node: NodeId(101), state: NodeState::Draining });
    case.settle();
    assert_eq!(case.load(NodeId(101)), 0, "a drain ends");
    case.log.must(Command::SetNodeState { node: new, state: NodeState::Removed });
    case.settle();
    assert!(!case.catalog().nodes.contains_key(&new), "a dead node that holds nothing can be removed");
}

#[test]
fn a_move_that_an_operator_cancels_ends_even_where_its_target_is_dead() {
    let (mut case, shard, new) = moving();
    case.log.must(Command::SetAlive(vec![(new, false)]));
    case.log.must(Command::CancelChange(shard));
    assert_eq!(case.catalog().shards[&shard].change, None);
    assert!(case.catalog().graves.values().any(|grave| grave.node == new && grave.may_vote), "it may come back");
}

#[test]
fn a_drain_does_not_wait_for_a_dead_node_that_may_come_back() {
    let mut case = Case::placed(3);
    let (leaving, empty) = (case.join(), case.join());
    case.settle();
    case.log.must(Command::SetNodeState { node: empty, state: NodeState::Draining });
    case.settle();
    case.log.must(Command::SetNodeState { node: empty, state: NodeState::Active });
    case.dies(empty);
    case.log.must(Command::SetNodeState { node: leaving, state: NodeState::Draining });
    case.settle();
    assert_eq!((case.load(leaving), case.load(empty)), (0, 0));
}

#[test]
fn shards_without_a_leader_and_endless_moves_hold_up_no_others() {
    let mut case = Case::placed(3);
    let new = case.join();
    case.report();
    let begun = case.step().len();
    assert_eq!(begun, policy().moves_at_once);
    case.report();
    assert_eq!(case.step(), [], "the budget is used");
    // Nothing more was heard of the groups that move.
    let moving: Vec<ShardId> =
        case.catalog().shards.values().filter(|shard| shard.change.is_some()).map(|shard| shard.id).collect();
    let lost = case.catalog().shards[&moving[0]].replicas[2];
    let quiet = |case: &Case, health: &Health| {
        let is_used = |shard: &&Shard| is_under_way(&policy(), shard, health, MS(case.now));
        case.catalog().shards.values().filter(is_used).count()
    };
    assert_eq!(quiet(&case, &case.health), 2);
    assert_eq!(quiet(&case, &Health::default()), 0, "nobody leads them");
    case.now += policy().repair_after.as_millis() as u64;
    assert_eq!(quiet(&case, &case.health), 0, "they take too long");
    assert!(case.catalog().shards[&moving[0]].has(lost.id) && case.load(new) > 0);
}

#[test]
fn a_newcomer_that_was_let_in_although_its_move_was_given_up_replaces_the_next_one() {
    let (mut case, shard, new) = moving();
    let first = case.catalog().shards[&shard].clone();
    let late = first.target();
    case.dies(new);
    case.report();
    case.step();
    let spare = case.join();
    let old = first.change.unwrap().old;
    case.log.must(Command::BeginChange { shard, old, to: spare, cause: Cause::Command });
    let second = case.catalog().shards[&shard].change.unwrap().new;
    // The leader had not heard that the first was given up.
    case.log.must(Command::ObserveMembership { shard, index: 9, replicas: late.clone() });
    let catalog = case.catalog();
    assert_eq!(catalog.shards[&shard].replicas.len(), late.len());
    assert!(catalog.shards[&shard].change.is_some_and(|change| change.is_cancelled), "one too many");
    assert!(catalog.graves[&second.id].may_vote && !catalog.graves.contains_key(&first.change.unwrap().new.id));
}

/// A cluster event that affects replica moves.
#[derive(Clone, Copy, Debug)]
enum Happening {
    Dies(usize),
    Returns(usize),
    Joins,
    Asked(usize, u8),
    Cancelled(usize),
    /// A leader goes on with the last move that it heard of, whatever became of it.
    Late(usize),
    Passes,
}

fn happenings() -> impl proptest::strategy::Strategy<Value = Happening> {
    use proptest::prelude::*;
    let any = 0usize..8;
    prop_oneof![
        2 => any.clone().prop_map(Happening::Dies),
        2 => any.clone().prop_map(Happening::Returns),
        1 => Just(Happening::Joins),
        2 => (any.clone(), 0u8..3).prop_map(|(node, what)| Happening::Asked(node, what)),
        1 => any.clone().prop_map(Happening::Cancelled),
        1 => any.prop_map(Happening::Late),
        6 => Just(Happening::Passes),
    ]
}

/// Groups that live beside the catalog.
struct World {
    case: Case,
    groups: std::collections::BTreeMap<ShardId, (u64, Vec<Replica>)>,
    heard: std::collections::BTreeMap<ShardId, Vec<Replica>>,
    dead: BTreeSet<NodeId>,
}

impl World {
    fn new(replication: u8, nodes: u64) -> World {
        let log = Log::placed_with(replication, nodes);
        let case = Case { log, health: Health::default(), now: 0 };
        let groups = case.catalog().shards.values().map(|shard| (shard.id, (0, shard.replicas.clone()))).collect();
        World { case, groups, heard: Default::default(), dead: BTreeSet::new() }
    }

    fn has_majority(&self, voters: &[Replica], dead: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|replica| !dead.contains(&replica.node)).count() * 2 > voters.len()
    }

    /// A group takes a new set of voters, if the old and the new one can agree.
    fn swap(&mut self, shard: ShardId, voters: Vec<Replica>) {
        let group = self.groups[&shard].clone();
        if voters != group.1 && self.has_majority(&group.1, &self.dead) && self.has_majority(&voters, &self.dead) {
            self.groups.insert(shard, (group.0 + 2, voters));
        }
    }

    fn happens(&mut self, happening: Happening) {
        let catalog = self.case.catalog();
        let node = |at: usize| catalog.nodes.keys().copied().nth(at % catalog.nodes.len());
        let shard = |at: usize| catalog.shards.keys().copied().nth(at % catalog.shards.len());
        match happening {
            Happening::Dies(at) => {
                let dead: BTreeSet<NodeId> = self.dead.iter().copied().chain(node(at)).collect();
                if self.groups.values().all(|(_, voters)| self.has_majority(voters, &dead)) {
                    self.dead = dead;
                    self.case.now += 2 * policy().node_timeout.as_millis() as u64;
                }
            }
            Happening::Returns(at) => self.dead.retain(|dead| Some(*dead) != node(at)),
            Happening::Joins if catalog.nodes.len() < 7 => {
                let nonce = u128::from(self.case.log.index) + 100;
                self.case.log.must(Command::Join(joining(nonce, nonce)));
            }
            Happening::Joins => {}
            Happening::Asked(at, what) => {
                let state = [NodeState::Draining, NodeState::Active, NodeState::Removed][usize::from(what)];
                // Much of it is refused.
                let _refused = node(at).map(|node| self.case.log.apply(Command::SetNodeState { node, state }));
            }
            Happening::Cancelled(at) => {
                let _refused = shard(at).map(|shard| self.case.log.apply(Command::CancelChange(shard)));
            }
            Happening::Late(at) => {
                if let Some((shard, late)) = shard(at).and_then(|shard| Some((shard, self.heard.get(&shard)?.clone())))
                    && self.groups[&shard].1 == catalog.shards[&shard].replicas
                {
                    self.swap(shard, late);
                }
            }
            Happening::Passes => drop(self.round()),
        }
    }

    /// Leaders do what the catalog says, nodes bury, everybody reports, the coordinator plans. Gives what was due.
    fn round(&mut self) -> Vec<Command> {
        let catalog = self.case.catalog();
        for shard in catalog.shards.values() {
            let Some(change) = shard.change.filter(|change| !change.is_cancelled) else { continue };
            if self.groups[&shard.id].1 == shard.replicas && !self.dead.contains(&change.new.node) {
                self.heard.insert(shard.id, shard.target());
                self.swap(shard.id, shard.target());
            }
        }
        for (id, grave) in catalog.graves.iter().filter(|(_, grave)| !self.dead.contains(&grave.node)) {
            let is_voter = self.groups[&grave.shard].1.iter().any(|replica| replica.id == *id);
            if !(grave.may_vote && is_voter) {
                self.heard.remove(&grave.shard);
                self.case.log.must(Command::Bury { node: grave.node, replicas: vec![*id] });
            }
        }
        for node in catalog.nodes.keys().filter(|node| !self.dead.contains(node)) {
            let led = self.groups.iter().filter_map(|(shard, (index, voters))| {
                let leader = voters.iter().find(|replica| !self.dead.contains(&replica.node))?;
                let has_quorum = leader.node == *node && self.has_majority(voters, &self.dead);
                let membership = membership(*index, voters.clone());
                let condition = Condition::Leads(membership);
                has_quorum.then_some(ReplicaReport { shard: *shard, replica: leader.id, condition })
            });
            let led = led.collect();
            self.case.health.hear(*node, MS(self.case.now));
            self.case.health.report(*node, led);
        }
        self.case.health.hear(NodeId(2), MS(self.case.now));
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
        let mut world = World::new(replication, nodes);
        happenings.into_iter().for_each(|happening| world.happens(happening));
        // Who is dead stays dead, and is given up once that is known and the time is over.
        (0..3).for_each(|_| drop(world.round()));
        world.case.now += 2 * policy().repair_after.as_millis() as u64;
        let mut quiet = 0;
        for _ in 0..400 {
            quiet = if world.round().is_empty() { quiet + 1 } else { 0 };
        }
        let catalog = world.case.catalog();
        let moving: Vec<_> = catalog.shards.values().filter(|shard| shard.change.is_some()).collect();
        proptest::prop_assert!(moving.is_empty(), "moves that never end: {:?}", moving);
        proptest::prop_assert!(quiet > 10, "there is always something to do: {:?}", world.case.due());
        let wanted = wanted(&policy(), &catalog, &world.case.health, MS(world.case.now));
        proptest::prop_assert!(wanted.is_empty(), "never begun: {:?} in {:?}", wanted, catalog.shards);
        let buried = catalog.graves.values().all(|grave| world.dead.contains(&grave.node));
        proptest::prop_assert!(buried, "never buried: {:?}", catalog.graves);
    }
}
