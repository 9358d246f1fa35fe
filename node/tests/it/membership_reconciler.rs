//! Has one test for each rule of [`next_step`].

use docent_node::replicas::membership_reconciler::{ReconcileStep, next_step};
use docent_raft::{GroupStatus, RaftMember, RaftMemberStatus, RaftRole};
use docent_types::metadata::{ReplicaPlacement, ShardPlacement};
use docent_types::placement::{MoveCause, ReplicaMove};
use docent_types::{Keyspace, NodeId, ReplicaId, ShardId, SlotRange};

const SHARD: ShardId = ShardId::in_default_collection(Keyspace::Users, 0);

/// Replica `r` lives on node `r + 100`.
fn replica(id: u64) -> ReplicaPlacement {
    ReplicaPlacement { id: ReplicaId(id), node: NodeId(id + 100) }
}

/// `active_move` is the id of the new replica and the id of the one that it replaces, if any.
fn shard(replicas: &[u64], active_move: Option<(u64, Option<u64>)>) -> ShardPlacement {
    ShardPlacement {
        id: SHARD,
        slots: SlotRange { first: 0, end: 4_096 },
        replicas: replicas.iter().map(|&id| replica(id)).collect(),
        membership_index: 0,
        serving_replicas: Vec::new(),
        active_move: active_move.map(|(new, old)| ReplicaMove {
            new: replica(new),
            old: old.map(ReplicaId),
            cause: MoveCause::Command,
            is_cancelled: false,
        }),
    }
}

/// Returns the status of replica 1 as the leader of a group in which every member has the whole log.
fn leader_status(voters: &[u64], learners: &[u64]) -> GroupStatus {
    let member = |&id: &u64| RaftMember { replica: id, node: id + 100, addr: String::new() };
    let members = voters.iter().chain(learners);
    GroupStatus {
        replica: 1,
        role: RaftRole::Leader,
        leader: Some(member(&1)),
        last_index: Some(100),
        commit_index: Some(100),
        membership_index: Some(10),
        matched_indexes: members.clone().filter(|id| **id != 1).map(|&id| (id, Some(100))).collect(),
        members: members.map(|id| RaftMemberStatus { member: member(id), is_voter: voters.contains(id) }).collect(),
        voters: voters.into(),
        ..GroupStatus::default()
    }
}

fn step(status: &GroupStatus, shard: &ShardPlacement) -> ReconcileStep {
    next_step(status, shard, true, None, false, |_| true)
}

#[test]
fn a_move_adds_a_learner_and_then_swaps_voters() {
    let moving = shard(&[1, 2, 3], Some((4, Some(3))));
    assert_eq!(step(&leader_status(&[1, 2, 3], &[]), &moving), ReconcileStep::AddLearner(replica(4)));
    let mut status = leader_status(&[1, 2, 3], &[4]);
    assert_eq!(step(&status, &moving), ReconcileStep::ChangeVoters([1, 2, 4].into()));
    assert_eq!(
        next_step(&status, &moving, false, None, false, |_| true),
        ReconcileStep::Wait,
        "the leader should wait until the new replica has staged the live model"
    );
    status.matched_indexes.insert(4, Some(10));
    assert_eq!(
        step(&status, &moving),
        ReconcileStep::Wait,
        "the leader should wait until the new replica has caught up"
    );
    status.matched_indexes.insert(4, None);
    assert_eq!(step(&status, &moving), ReconcileStep::Wait);
    assert_eq!(
        step(&leader_status(&[1, 2, 4], &[]), &moving),
        ReconcileStep::Wait,
        "a finished move should need no step, even if the metadata still lists it"
    );
}

#[test]
fn a_learner_is_promoted_only_when_it_has_the_entry_that_added_it() {
    let moving = shard(&[1, 2], Some((4, Some(2))));
    let mut status = GroupStatus { membership_index: Some(100), ..leader_status(&[1, 2], &[4]) };
    assert_eq!(step(&status, &moving), ReconcileStep::ChangeVoters([1, 4].into()));
    status.matched_indexes.insert(4, Some(99));
    assert_eq!(step(&status, &moving), ReconcileStep::Wait);
}

#[test]
fn a_leader_that_is_being_removed_transfers_leadership_first() {
    let moving = shard(&[1, 2, 3], Some((4, Some(1))));
    assert!(matches!(step(&leader_status(&[1, 2, 3], &[4]), &moving), ReconcileStep::TransferLeadership(2 | 3)));
    let step_with_alive_node = |node_id: u64| {
        next_step(&leader_status(&[1, 2, 3], &[4]), &moving, true, None, false, move |node| node.0 == node_id)
    };
    assert_eq!(step_with_alive_node(103), ReconcileStep::TransferLeadership(3));
    assert_eq!(step_with_alive_node(104), ReconcileStep::Wait, "the leader should wait when no other voter is alive");
}

#[test]
fn the_only_replica_of_a_shard_can_move() {
    let moving = shard(&[1], Some((2, Some(1))));
    assert_eq!(step(&leader_status(&[1], &[]), &moving), ReconcileStep::AddLearner(replica(2)));
    assert_eq!(
        step(&leader_status(&[1], &[2]), &moving),
        ReconcileStep::ChangeVoters([1, 2].into()),
        "the new replica should become a voter first"
    );
    assert_eq!(
        step(&leader_status(&[1, 2], &[]), &moving),
        ReconcileStep::Wait,
        "the leader should wait until the metadata records the new voter"
    );
    let half = shard(&[1, 2], Some((2, Some(1))));
    assert_eq!(step(&leader_status(&[1, 2], &[]), &half), ReconcileStep::TransferLeadership(2));
    let taken_over =
        GroupStatus { replica: 2, matched_indexes: [(1, Some(100))].into(), ..leader_status(&[1, 2], &[]) };
    assert_eq!(step(&taken_over, &half), ReconcileStep::ChangeVoters([2].into()));
}

#[test]
fn a_move_without_an_old_replica_adds_a_voter() {
    assert_eq!(
        step(&leader_status(&[1], &[2]), &shard(&[1], Some((2, None)))),
        ReconcileStep::ChangeVoters([1, 2].into())
    );
}

#[test]
fn joint_consensus_is_finished_regardless_of_the_metadata() {
    let joint = GroupStatus { is_joint: true, voters: [1, 2, 4].into(), ..leader_status(&[1, 2, 3, 4], &[]) };
    assert_eq!(step(&joint, &shard(&[1, 2, 3], None)), ReconcileStep::FinishJointConsensus([1, 2, 4].into()));
    let uncommitted = GroupStatus { membership_index: Some(101), ..joint };
    assert_eq!(
        step(&uncommitted, &shard(&[1, 2, 3], None)),
        ReconcileStep::Wait,
        "the leader should wait until the membership change is committed"
    );
}

#[test]
fn stale_metadata_does_not_undo_a_later_move() {
    // This leader's metadata still shows the move from replica 3 to replica 4, but replica 2 has since been replaced by
    // replica 5.
    let old = shard(&[1, 2, 3], Some((4, Some(3))));
    assert_eq!(step(&leader_status(&[1, 4, 5], &[]), &old), ReconcileStep::Wait);
}

#[test]
fn the_learner_of_a_cancelled_move_is_removed() {
    let mut cancelled = shard(&[1, 2, 3], Some((4, Some(3))));
    cancelled.active_move =
        cancelled.active_move.map(|replica_move| ReplicaMove { is_cancelled: true, ..replica_move });
    assert_eq!(step(&leader_status(&[1, 2, 3], &[4]), &cancelled), ReconcileStep::RemoveLearner(4));
    assert_eq!(step(&leader_status(&[1, 2, 3], &[4]), &shard(&[1, 2, 3], None)), ReconcileStep::RemoveLearner(4));
}

#[test]
fn leadership_goes_to_the_preferred_node_once_it_has_caught_up() {
    let stable = shard(&[1, 2, 3], None);
    let mut status = leader_status(&[1, 2, 3], &[]);
    assert_eq!(
        next_step(&status, &stable, true, Some(NodeId(102)), false, |_| true),
        ReconcileStep::BalanceLeadership(2)
    );
    assert_eq!(
        next_step(&status, &stable, true, Some(NodeId(102)), true, |_| true),
        ReconcileStep::TransferLeadership(2),
        "a draining node should transfer its leadership immediately"
    );
    assert_eq!(next_step(&status, &stable, true, Some(NodeId(101)), false, |_| true), ReconcileStep::Wait);
    status.matched_indexes.insert(2, Some(1));
    assert_eq!(next_step(&status, &stable, true, Some(NodeId(102)), false, |_| true), ReconcileStep::Wait);
    let follower = GroupStatus { role: RaftRole::Follower, ..status };
    assert_eq!(next_step(&follower, &stable, true, Some(NodeId(102)), false, |_| true), ReconcileStep::Wait);
}

#[test]
fn a_serving_replica_stays_a_learner_and_does_not_join_a_recovered_group() {
    let placement = ShardPlacement { serving_replicas: vec![replica(4)], ..shard(&[1, 2, 3], None) };
    assert_eq!(step(&leader_status(&[1, 2, 3], &[]), &placement), ReconcileStep::AddLearner(replica(4)));
    assert_eq!(step(&leader_status(&[1, 2, 3], &[4]), &placement), ReconcileStep::Wait);
    assert_eq!(step(&leader_status(&[1, 2, 3], &[4, 5]), &placement), ReconcileStep::RemoveLearner(5));
    assert_eq!(step(&leader_status(&[1], &[]), &placement), ReconcileStep::Wait);
}
