//! Tests adding, removing and recovering replicas, and the checks of their ids.

use std::collections::BTreeSet;

use bytes::Bytes;
use docent_raft::{GroupError, RaftMessageKind};

use crate::cluster::{GROUP, RaftTestCluster, TEST_TIMEOUT, leader, member, options, propose};
use crate::state_machine::recorder;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_promoted_and_the_voter_that_it_replaces_is_removed() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let last = propose(&nodes, "before").await;
    let leader_index = leader(&nodes).await;
    let leader_node = &nodes[leader_index];
    let old = nodes[(leader_index + 1) % 3].id;
    let new = cluster.start(4, recorder()).await;
    leader_node.group.add_learner(member(4), TEST_TIMEOUT).await.unwrap();
    new.wait_applied(last.index).await;
    assert!(leader_node.group.status().members.iter().any(|status| status.member == member(4) && !status.is_voter));
    let voters: BTreeSet<u64> = (1..=4).filter(|id| *id != old).collect();
    leader_node.group.change_voters(voters.clone(), TEST_TIMEOUT).await.unwrap();
    let is_new = |status: &docent_raft::GroupStatus| {
        status.members.iter().all(|member| member.is_voter)
            && status.members.iter().map(|member| member.member.replica).collect::<BTreeSet<_>>() == voters
    };
    let status = leader_node.wait("the new voters to take effect", is_new).await;
    assert!(!status.is_joint);
    new.wait("the new voters to take effect", is_new).await;
    // Repeating the change is harmless.
    leader_node.group.change_voters(voters, TEST_TIMEOUT).await.unwrap();
    leader_node.propose("after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initializing_again_changes_nothing() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    propose(&nodes, "x").await;
    for node in &nodes {
        node.group.initialize((1..=3).map(member).collect()).await.unwrap();
    }
    let lone = cluster.start(9, recorder()).await;
    let error = lone.group.initialize((1..=3).map(member).collect()).await.unwrap_err();
    assert!(matches!(error, GroupError::Membership { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_open_calls_with_the_wrong_replica_id_are_rejected() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(1).await;
    propose(&nodes, "x").await;
    let multi_raft = &nodes[0].multi_raft;
    let result = multi_raft.handle_message(GROUP, 2, RaftMessageKind::Append, Bytes::new()).await;
    assert!(matches!(result, Err(GroupError::WrongReplica { ours: 1, theirs: 2, .. })), "{result:?}");
    let result = multi_raft.handle_message(GROUP + 1, 1, RaftMessageKind::Append, Bytes::new()).await;
    assert!(matches!(result, Err(GroupError::GroupNotFound { .. })), "{result:?}");
    let result = multi_raft.open_group(GROUP, 1, recorder()).await;
    assert!(matches!(result, Err(GroupError::AlreadyOpen { .. })), "{result:?}");

    let state_machine = nodes.remove(0).stop(&cluster.net).await;
    let (multi_raft, journal, supervisor) = cluster.new_multi_raft(1);
    let result = multi_raft.open_group(GROUP, 2, state_machine.clone()).await;
    assert!(matches!(result, Err(GroupError::WrongReplica { ours: 1, theirs: 2, .. })), "{result:?}");
    // The failed attempt left nothing behind, so the correct replica can be opened.
    let group = multi_raft.open_group(GROUP, 1, state_machine).await.unwrap();
    assert_eq!(group.replica_id(), 1);
    multi_raft.shutdown().await;
    assert!(supervisor.shutdown(TEST_TIMEOUT).await);
    journal.close();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_replica_leaves_no_state_for_its_replacement() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "x").await;
    nodes[0].group.snapshot_now().await.unwrap();
    let multi_raft = nodes[0].multi_raft.clone();
    multi_raft.delete_replica(GROUP, 1).await.unwrap();
    assert!(multi_raft.group(GROUP).is_none());
    let group = multi_raft.open_group(GROUP, 2, recorder()).await.unwrap();
    let status = group.status();
    assert_eq!((status.last_index, status.applied_index, status.snapshot_index), (None, None, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_of_a_lost_majority_can_lead_alone_and_add_voters() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    let last = propose(&nodes, "before").await;
    let survivor = nodes.remove(0);
    survivor.wait_applied(last.index).await;
    for lost in nodes {
        lost.stop(&cluster.net).await;
    }
    let end = survivor.group.status().last_index.unwrap();
    let rejected = survivor.multi_raft.force_sole_voter(GROUP, &member(1), end + 1, 0).await.unwrap_err();
    assert!(rejected.to_string().contains("inspect the replicas again"), "{rejected}");
    let index = survivor.multi_raft.force_sole_voter(GROUP, &member(1), end, end + 5).await.unwrap();
    assert_eq!(index, end + 6, "the membership must follow the one that the survivor has missed");
    let state_machine = survivor.stop(&cluster.net).await;
    let alone = cluster.start(1, state_machine).await;
    alone.wait("the only replica to become the leader", |status| status.is_leader() && status.members.len() == 1).await;
    alone.propose("after").await.unwrap();
    assert_eq!(alone.group.status().membership_index, Some(index));
    assert!(alone.state_machine.payloads().iter().any(|payload| payload == "before"));
    let new = cluster.start(4, recorder()).await;
    alone.group.add_learner(member(4), TEST_TIMEOUT).await.unwrap();
    alone.group.change_voters(BTreeSet::from([1, 4]), TEST_TIMEOUT).await.unwrap();
    let both = alone.propose("both").await.unwrap();
    new.wait_applied(both.index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_follower_does_not_wait_for_the_lost_leader() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    let last = propose(&nodes, "before").await;
    let survivor = nodes.remove(nodes.iter().position(|node| !node.group.is_leader()).unwrap());
    survivor.wait_applied(last.index).await;
    for lost in nodes {
        lost.stop(&cluster.net).await;
    }
    let (replica, end) = (survivor.group.replica_id(), survivor.group.status().last_index.unwrap());
    survivor.multi_raft.force_sole_voter(GROUP, &member(replica), end, 0).await.unwrap();
    let reopened = survivor.multi_raft.open_group(GROUP, replica, recorder()).await.unwrap();
    let mut statuses = reopened.watch_status();
    let first = statuses.wait_for(|status| status.term > 0).await.unwrap().clone();
    assert!(first.term > last.term && first.leader.is_none_or(|leader| leader.replica == replica));
}
