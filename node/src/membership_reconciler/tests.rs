//! One case a rule of [`super::next`].

use super::*;
use docent_raft::{RaftMemberStatus, RaftRole};
use docent_types::placement::{MoveCause, ReplicaMove};
use docent_types::{Keyspace, ReplicaId, SlotRange};

const SHARD: ShardId = ShardId { keyspace: Keyspace::Users, index: 0 };

/// Replica `r` lives on node `r + 100`.
fn replica(id: u64) -> ReplicaPlacement {
    ReplicaPlacement { id: ReplicaId(id), node: NodeId(id + 100) }
}

fn shard(replicas: &[u64], change: Option<(u64, Option<u64>)>) -> ShardPlacement {
    ShardPlacement {
        id: SHARD,
        slots: SlotRange { first: 0, end: 4_096 },
        replicas: replicas.iter().map(|&id| replica(id)).collect(),
        membership_index: 0,
        active_move: change.map(|(new, old)| ReplicaMove {
            new: replica(new),
            old: old.map(ReplicaId),
            cause: MoveCause::Command,
            is_cancelled: false,
        }),
    }
}

/// Replica 1 leads `voters`; `learners` have no vote; everybody has the whole log.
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
fn a_move_is_a_learner_then_one_swap() {
    let moving = shard(&[1, 2, 3], Some((4, Some(3))));
    assert_eq!(step(&leader_status(&[1, 2, 3], &[]), &moving), ReconcileStep::AddLearner(replica(4)));
    let mut status = leader_status(&[1, 2, 3], &[4]);
    assert_eq!(step(&status, &moving), ReconcileStep::ChangeVoters([1, 2, 4].into()));
    assert_eq!(
        next_step(&status, &moving, false, None, false, |_| true),
        ReconcileStep::Wait,
        "it cannot answer with the live model yet"
    );
    status.matched_indexes.insert(4, Some(10));
    assert_eq!(step(&status, &moving), ReconcileStep::Wait, "it has not caught up");
    status.matched_indexes.insert(4, None);
    assert_eq!(step(&status, &moving), ReconcileStep::Wait);
    assert_eq!(
        step(&leader_status(&[1, 2, 4], &[]), &moving),
        ReconcileStep::Wait,
        "done; the coordinator will hear of it"
    );
}

#[test]
fn a_leader_that_goes_hands_over_first() {
    let moving = shard(&[1, 2, 3], Some((4, Some(1))));
    assert!(matches!(step(&leader_status(&[1, 2, 3], &[4]), &moving), ReconcileStep::TransferLeadership(2 | 3)));
    let alive = |alive: u64| {
        next_step(&leader_status(&[1, 2, 3], &[4]), &moving, true, None, false, move |node| node.0 == alive)
    };
    assert_eq!(alive(103), ReconcileStep::TransferLeadership(3));
    assert_eq!(alive(104), ReconcileStep::Wait, "to none that hangs");
}

#[test]
fn the_only_replica_of_a_shard_can_move() {
    let moving = shard(&[1], Some((2, Some(1))));
    assert_eq!(step(&leader_status(&[1], &[]), &moving), ReconcileStep::AddLearner(replica(2)));
    assert_eq!(step(&leader_status(&[1], &[2]), &moving), ReconcileStep::ChangeVoters([1, 2].into()), "it votes first");
    assert_eq!(step(&leader_status(&[1, 2], &[]), &moving), ReconcileStep::Wait, "until the catalog has heard of it");
    let half = shard(&[1, 2], Some((2, Some(1))));
    assert_eq!(step(&leader_status(&[1, 2], &[]), &half), ReconcileStep::TransferLeadership(2));
    let taken_over =
        GroupStatus { replica: 2, matched_indexes: [(1, Some(100))].into(), ..leader_status(&[1, 2], &[]) };
    assert_eq!(step(&taken_over, &half), ReconcileStep::ChangeVoters([2].into()));
}

#[test]
fn a_shard_grows_by_a_change_that_replaces_none() {
    assert_eq!(
        step(&leader_status(&[1], &[2]), &shard(&[1], Some((2, None)))),
        ReconcileStep::ChangeVoters([1, 2].into())
    );
}

#[test]
fn what_is_half_done_is_finished_whatever_the_catalog_says() {
    let half = GroupStatus { is_joint: true, voters: [1, 2, 4].into(), ..leader_status(&[1, 2, 3, 4], &[]) };
    assert_eq!(step(&half, &shard(&[1, 2, 3], None)), ReconcileStep::FinishJointConsensus([1, 2, 4].into()));
    let unsettled = GroupStatus { membership_index: Some(101), ..half };
    assert_eq!(step(&unsettled, &shard(&[1, 2, 3], None)), ReconcileStep::Wait, "openraft is still at it");
}

#[test]
fn an_old_catalog_swaps_nothing_back() {
    // This leader still sees the move of 3 to 4; meanwhile 2 has moved to 5.
    let old = shard(&[1, 2, 3], Some((4, Some(3))));
    assert_eq!(step(&leader_status(&[1, 4, 5], &[]), &old), ReconcileStep::Wait);
}

#[test]
fn a_cancelled_newcomer_is_forgotten() {
    let mut given_up = shard(&[1, 2, 3], Some((4, Some(3))));
    given_up.active_move = given_up.active_move.map(|change| ReplicaMove { is_cancelled: true, ..change });
    assert_eq!(step(&leader_status(&[1, 2, 3], &[4]), &given_up), ReconcileStep::RemoveLearner(4));
    assert_eq!(step(&leader_status(&[1, 2, 3], &[4]), &shard(&[1, 2, 3], None)), ReconcileStep::RemoveLearner(4));
}

#[test]
fn leadership_goes_where_it_is_wished_if_that_replica_is_up_to_date() {
    let rest = shard(&[1, 2, 3], None);
    let mut status = leader_status(&[1, 2, 3], &[]);
    assert_eq!(
        next_step(&status, &rest, true, Some(NodeId(102)), false, |_| true),
        ReconcileStep::BalanceLeadership(2)
    );
    assert_eq!(
        next_step(&status, &rest, true, Some(NodeId(102)), true, |_| true),
        ReconcileStep::TransferLeadership(2),
        "a draining node does not wait"
    );
    assert_eq!(next_step(&status, &rest, true, Some(NodeId(101)), false, |_| true), ReconcileStep::Wait);
    status.matched_indexes.insert(2, Some(1));
    assert_eq!(next_step(&status, &rest, true, Some(NodeId(102)), false, |_| true), ReconcileStep::Wait);
    let follower = GroupStatus { role: RaftRole::Follower, ..status };
    assert_eq!(next_step(&follower, &rest, true, Some(NodeId(102)), false, |_| true), ReconcileStep::Wait);
}
