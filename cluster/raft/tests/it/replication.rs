//! Tests proposals, replication to followers, and linearizable reads.

use std::time::Duration;

use bytes::Bytes;
use docent_raft::{GroupStatus, ProposeError, ReadError};

use crate::cluster::{RaftTestCluster, TEST_TIMEOUT, leader, options, propose};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_applies_the_same_proposals_in_the_same_order() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    let proposals = (0..200).map(|n| nodes[leader_index].propose(format!("p{n}")));
    let committed = futures::future::try_join_all(proposals).await.unwrap();
    let last = committed.iter().map(|committed| committed.index).max().unwrap();
    for node in &nodes {
        node.wait_applied(last).await;
        assert_eq!(node.state_machine.payloads(), nodes[0].state_machine.payloads());
        assert_eq!(node.state_machine.payloads().len(), 200);
    }
    let payloads = nodes[leader_index].state_machine.payloads();
    for committed in committed {
        let response = String::from_utf8(committed.response.to_vec()).unwrap();
        let (position, payload) = response.split_once(':').unwrap();
        assert_eq!(payloads[position.parse::<usize>().unwrap()], Bytes::from(payload.to_owned()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_rejects_proposals_and_reads_with_a_leader_hint() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    let expected = Some(crate::cluster::member(nodes[leader_index].id));
    for (other, node) in nodes.iter().enumerate().filter(|(other, _)| *other != leader_index) {
        node.wait("a leader", |status| status.leader.is_some()).await;
        let hint = match node.propose("x").await.unwrap_err() {
            ProposeError::NotLeader { hint, .. } => hint,
            error => panic!("{other}: {error}"),
        };
        assert_eq!(hint, expected);
        let error = node.group.read_barrier(TEST_TIMEOUT).await.unwrap_err();
        assert!(matches!(error, ReadError::NotLeader { hint, .. } if hint == expected));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_at_the_first_moment_of_leadership_is_accepted_without_a_retry_by_the_caller() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    // The new leader may have no lease yet. openraft then rejects the proposal, and `propose` retries it internally.
    nodes[leader_index].propose("first").await.unwrap();
    for (to, node) in nodes.iter().enumerate().filter(|(to, _)| *to != leader_index) {
        let from = leader(&nodes).await;
        nodes[from].group.transfer_leadership(node.id, TEST_TIMEOUT).await.unwrap();
        node.wait("leadership", GroupStatus::is_leader).await;
        nodes[to].propose("again").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_follower_catches_up_from_the_log() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    propose(&nodes, "before").await;
    let leader_index = leader(&nodes).await;
    let follower = nodes.remove((leader_index + 1) % 3);
    let id = follower.id;
    let state_machine = follower.stop(&cluster.net).await;
    let mut last = 0;
    for n in 0..50 {
        last = propose(&nodes, &format!("p{n}")).await.index;
    }
    let returned = cluster.start(id, state_machine).await;
    returned.wait_applied(last).await;
    assert_eq!(returned.state_machine.payloads(), nodes[0].state_machine.payloads());
    assert_eq!(
        returned.state_machine.installs.load(std::sync::atomic::Ordering::SeqCst),
        0,
        "the follower should catch up without a snapshot"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_after_the_barrier_sees_every_acknowledged_write() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    for n in 0..20 {
        let committed = propose(&nodes, &format!("p{n}")).await;
        let leader_index = leader(&nodes).await;
        let guard = nodes[leader_index].group.read_barrier(TEST_TIMEOUT).await.unwrap();
        assert!(guard.read_index() >= committed.index);
        assert!(nodes[leader_index].state_machine.payloads().len() > n);
        assert!(guard.is_still_leader().await);
    }
}

#[tokio::test]
async fn reads_share_a_barrier_until_the_log_grows() {
    use futures::FutureExt;

    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    let group = &nodes[0].group;
    for payload in ["first", "second"] {
        let committed = propose(&nodes, payload).await;
        nodes[0].wait_applied(committed.index).await;
        assert_eq!(group.read_barrier(TEST_TIMEOUT).await.unwrap().read_index(), committed.index);

        // The runtime has one thread, so openraft's task cannot run between these polls.
        let mut barrier = Box::pin(group.read_barrier(TEST_TIMEOUT));
        assert!(barrier.as_mut().now_or_never().is_none(), "a read should yield to other tasks");
        let shared = barrier.now_or_never().expect("the read should not wait for openraft");
        assert_eq!(shared.unwrap().read_index(), committed.index);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_rejects_new_reads_and_invalidates_running_ones() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    nodes[leader_index].propose("x").await.unwrap();
    // The last call of `is_still_leader` below waits for a quorum until this deadline.
    let guard = nodes[leader_index].group.read_barrier(Duration::from_secs(5)).await.unwrap();
    assert!(guard.is_still_leader().await);
    cluster.net.isolate(nodes[leader_index].id, 1..=3);
    // The old leader's lease may allow a few more reads before it expires.
    loop {
        match nodes[leader_index].group.read_barrier(Duration::from_millis(300)).await {
            Ok(_) => tokio::task::yield_now().await,
            Err(ReadError::TimedOut { .. } | ReadError::NotLeader { .. }) => break,
            Err(error) => panic!("{error}"),
        }
    }
    let others: Vec<_> = (0..3).filter(|other| *other != leader_index).map(|other| &nodes[other]).collect();
    let elected = others.iter().map(|node| Box::pin(node.wait("leadership", GroupStatus::is_leader)));
    futures::future::select_all(elected).await;
    assert!(
        !guard.is_still_leader().await,
        "the guard should be invalid, because another leader may have written since"
    );
    // The timeout must exceed the time for which `propose` retries with an expired lease. A shorter one could pass
    // during an attempt, and the outcome would then be unknown.
    let error = nodes[leader_index].group.propose(Bytes::from_static(b"lost"), TEST_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, ProposeError::NotLeader { .. }), "{error}");
}

/// Regression test. Messages of 2 MiB timed out after 1.5 s and were resent forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_on_a_slow_link_catches_up() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    let follower = nodes.remove((leader_index + 1) % 3);
    let id = follower.id;
    let state_machine = follower.stop(&cluster.net).await;
    let mut last = 0;
    for n in 0..24 {
        let leader_index = leader(&nodes).await;
        last = nodes[leader_index].propose(vec![n; 256 << 10]).await.unwrap().index;
    }
    cluster.net.slow_down(id, 2 << 20);
    let returned = cluster.start(id, state_machine).await;
    returned.wait_applied(last).await;
    assert_eq!(returned.state_machine.payloads(), nodes[0].state_machine.payloads());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_is_a_role_change_and_an_ordinary_entry_is_not() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    let node = &nodes[0];
    let mut role_changes = node.group.watch_role_changes();
    // The notification of the election follows its status, so it is certain to be over only after the second entry.
    for _ in 0..3 {
        role_changes.mark_unchanged();
        node.wait_applied(propose(&nodes, "event").await.index).await;
    }
    assert!(!role_changes.has_changed().unwrap());

    node.group.add_learner(crate::cluster::member(2), TEST_TIMEOUT).await.unwrap();
    tokio::time::timeout(TEST_TIMEOUT, role_changes.changed()).await.unwrap().unwrap();
}
