//! Tests of bootstrap, joins and the detection of stale data directories.

use super::*;
use docent_raft::{RaftMemberStatus, RaftRole};
use docent_rpc::ProcessIdentity;
use docent_runtime::BackgroundRuntime;
use docent_runtime::net::TcpNetwork;
use std::sync::Arc;

fn coordinator_peers(me: u64) -> CoordinatorPeers {
    let members = (1..=3).map(|id| (NodeId(id), format!("c{id}:1"))).collect();
    CoordinatorPeers {
        local_id: NodeId(me),
        members,
        client: GrpcPeerClient::new(
            Arc::new(ProcessIdentity::new(Arc::new(docent_runtime::SystemClock::default()))),
            Arc::new(TcpNetwork),
            BackgroundRuntime::default(),
        ),
    }
}

fn reply(replica: u64, has_log: bool) -> Option<HandshakeResponse> {
    Some(HandshakeResponse { replica, has_log, peer_record: None })
}

/// Returns the status of a leader, replica 101 of coordinator 1, whose voters are 101, 202 and 303. The `learners`
/// belong to coordinator 3.
fn leader_status(learners: &[u64]) -> GroupStatus {
    let member = |replica: u64, is_voter| RaftMemberStatus {
        member: RaftMember { replica, node: replica % 100, addr: String::new() },
        is_voter,
    };
    let members = [101, 202, 303].map(|replica| member(replica, true)).into_iter();
    GroupStatus {
        replica: 101,
        role: RaftRole::Leader,
        last_index: Some(500),
        commit_index: Some(500),
        durable_index: Some(500),
        membership_index: Some(10),
        members: members.chain(learners.iter().map(|&replica| member(replica, false))).collect(),
        matched_indexes: [(202, Some(500)), (303, Some(400))].into(),
        voters: [101, 202, 303].into(),
        ..GroupStatus::default()
    }
}

#[test]
fn only_the_first_coordinator_bootstraps_and_only_if_none_has_a_log() {
    let empty = GroupStatus { replica: 101, ..GroupStatus::default() };
    let bootstrap_members = |me: u64, status: &GroupStatus, others: [Option<HandshakeResponse>; 2]| {
        let nodes = (1..=3).filter(|id| *id != me).map(NodeId);
        coordinator_peers(me).bootstrap_members(status, &nodes.zip(others).collect::<Vec<_>>())
    };
    let replicas = bootstrap_members(1, &empty, [reply(202, false), reply(303, false)]).unwrap();
    assert_eq!(
        replicas.iter().map(|member| (member.node, member.replica)).collect::<Vec<_>>(),
        [(1, 101), (2, 202), (3, 303)]
    );
    assert_eq!(
        bootstrap_members(1, &empty, [reply(202, false), None]),
        None,
        "no cluster should be bootstrapped while an unreachable coordinator may have metadata"
    );
    assert_eq!(bootstrap_members(1, &empty, [reply(202, false), reply(303, true)]), None);
    assert_eq!(
        bootstrap_members(2, &empty, [reply(101, false), reply(303, false)]),
        None,
        "only coordinator 1 may bootstrap"
    );
    assert_eq!(bootstrap_members(1, &leader_status(&[]), [reply(202, false), reply(303, false)]), None);
}

#[test]
fn a_new_replica_catches_up_before_it_replaces_its_predecessor_as_voter() {
    assert_eq!(next_join_step(&leader_status(&[]), 3, 403), JoinStep::AddLearner);
    let mut status = leader_status(&[403]);
    assert_eq!(
        next_join_step(&status, 3, 403),
        JoinStep::Wait,
        "the join should wait until the new replica has caught up"
    );
    status.matched_indexes.insert(403, Some(480));
    assert_eq!(next_join_step(&status, 3, 403), JoinStep::ChangeVoters([101, 202, 403].into()));
    assert_eq!(
        next_join_step(&status, 3, 503),
        JoinStep::RemoveLearner(403),
        "the learner of an earlier empty directory should be removed"
    );
    assert_eq!(next_join_step(&status, 2, 202), JoinStep::Wait);
    assert_eq!(next_join_step(&GroupStatus { role: RaftRole::Follower, ..status }, 3, 403), JoinStep::Wait);
}

#[test]
fn stale_and_replaced_coordinators_are_distinguished_from_one_that_was_down() {
    let status = leader_status(&[]);
    let reason_for_staleness = |replica, last| staleness_reason(peer_record(&status, replica).unwrap(), last);
    assert_eq!(reason_for_staleness(303, 400), None, "a coordinator that only missed recent entries is not stale");
    assert!(reason_for_staleness(303, 399).unwrap().contains("old copy"));
    assert!(reason_for_staleness(203, 900).unwrap().contains("replaced"));
    assert_eq!(peer_record(&GroupStatus { role: RaftRole::Follower, ..leader_status(&[]) }, 303), None);
}

#[test]
fn a_replica_id_encodes_its_coordinator_and_fits_32_bits() {
    assert_eq!(new_replica_id(3, [0; 4]), 103);
    assert!(new_replica_id(99, [0xff; 4]) < 1 << 32 && new_replica_id(99, [0xff; 4]) % 100 == 99);
}
