//! Tests elections, leadership transfers and fast failover.

use std::time::Duration;

use docent_raft::{GroupError, GroupStatus, RaftMessageKind, RaftOptions};

use crate::cluster::{RaftTestCluster, TEST_TIMEOUT, leader, options};

/// Returns options whose election timeouts are longer than any test.
fn slow_options() -> RaftOptions {
    RaftOptions { election_timeout_min_ms: 300_000, election_timeout_max_ms: 600_000, ..options() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_follower_that_comes_back_does_not_raise_the_term() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    let term = nodes[leader_index].group.status().term;
    let flapping = &nodes[(leader_index + 1) % 3];
    flapping.wait("a known leader", |status| status.leader.is_some()).await;
    let votes = cluster.net.count(flapping.id, RaftMessageKind::Vote);
    for round in 1..=2 {
        let pre_votes = cluster.net.count(flapping.id, RaftMessageKind::PreVote);
        cluster.net.isolate(flapping.id, 1..=3);
        // Wait until the isolated node has campaigned several times without success.
        cluster.net.wait_sent(flapping.id, RaftMessageKind::PreVote, pre_votes + 4).await;
        cluster.net.heal();
        let committed = nodes[leader_index].propose(format!("round {round}")).await.unwrap();
        flapping.wait_applied(committed.index).await;
    }
    assert_eq!(
        cluster.net.count(flapping.id, RaftMessageKind::Vote),
        votes,
        "no election should start, because no pre-vote was granted"
    );
    for node in &nodes {
        assert_eq!(node.group.status().term, term);
    }
    assert!(nodes[leader_index].group.status().is_leader());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_leader_moves_the_leader_without_waiting_for_an_election_timer() {
    // With these timers, only a transfer that does not wait for leases can make a new leader before the test times out.
    let slow_options = RaftOptions { read_lease_ms: 300_000, ..slow_options() };
    let cluster = RaftTestCluster::new(slow_options);
    let nodes = cluster.start_with_leader(3).await;
    let leader_index = leader(&nodes).await;
    nodes[leader_index].propose("x").await.unwrap();
    for to in (0..3).filter(|to| *to != leader_index).chain([leader_index]) {
        let from = leader(&nodes).await;
        nodes[from].group.transfer_leadership(nodes[to].id, TEST_TIMEOUT).await.unwrap();
        nodes[to].wait("leadership", GroupStatus::is_leader).await;
        nodes[to].propose("y").await.unwrap();
        nodes[from].wait("the leader to step down", |status| !status.is_leader()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_leader_can_transfer_leadership_and_only_to_a_voter() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    let follower = &nodes[(leader_index + 1) % 3];
    follower.wait("a known leader", |status| status.leader.is_some()).await;
    let error = follower.group.transfer_leadership(follower.id, TEST_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, GroupError::NotLeader { hint: Some(_), .. }), "{error}");
    let short = std::time::Duration::from_millis(200);
    let error = nodes[leader_index].group.transfer_leadership(99, short).await.unwrap_err();
    assert!(matches!(error, GroupError::Membership { .. } | GroupError::TimedOut { .. }), "{error}");
    nodes[leader_index].propose("the replica to still be the leader").await.unwrap();
}

/// Regression test. The group had no leader until an election timeout, because the target's log looked up to date.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_goes_on_serving_if_the_target_of_a_transfer_has_just_died() {
    let cluster = RaftTestCluster::new(slow_options());
    let mut nodes = cluster.start_with_leader(3).await;
    let leader_node = nodes.remove(leader(&nodes).await);
    let before = leader_node.propose("before").await.unwrap();
    let target = nodes.remove(0);
    let target_id = target.id;
    leader_node.wait("the target to catch up", |status| status.matched_indexes[&target_id] >= Some(before.index)).await;
    target.stop(&cluster.net).await;

    let error = leader_node.group.transfer_leadership(target_id, Duration::from_millis(500)).await.unwrap_err();
    assert!(matches!(error, GroupError::TimedOut { .. }), "{error}");
    let after = leader_node.propose("after").await.unwrap();
    assert_eq!(after.term, before.term);
    assert!(leader_node.group.read_barrier(TEST_TIMEOUT).await.unwrap().is_still_leader().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_leader_is_gone_another_takes_over_with_every_acknowledged_write() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    for n in 0..30 {
        nodes[leader_index].propose(format!("p{n}")).await.unwrap();
    }
    nodes.remove(leader_index).stop(&cluster.net).await;
    let last = crate::cluster::propose(&nodes, "after").await;
    for node in &nodes {
        node.wait_applied(last.index).await;
        assert_eq!(node.state_machine.payloads().len(), 31);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_followers_hold_no_election_while_the_leaders_lease_may_be_valid() {
    let slow_options = RaftOptions { read_lease_ms: 300_000, ..slow_options() };
    let cluster = RaftTestCluster::new(slow_options);
    let mut nodes = cluster.start_with_leader(3).await;
    let leader_index = leader(&nodes).await;
    let leader_node = nodes.swap_remove(leader_index);
    let last = leader_node.propose("x").await.unwrap();
    for node in &nodes {
        node.wait_applied(last.index).await;
    }
    cluster.net.isolate(leader_node.id, 1..=3);
    let mut returned = Vec::new();
    for node in nodes {
        let id = node.id;
        let state_machine = node.stop(&cluster.net).await;
        returned.push(cluster.start(id, state_machine).await);
    }
    for node in &returned {
        node.group.campaign().await.unwrap();
    }
    // No event signals that an election did not happen, so wait longer than one would take.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(returned.iter().all(|node| node.group.status().term == last.term && !node.group.status().is_leader()));
    cluster.net.heal();
    let last = leader_node.propose("y").await.unwrap();
    // Wait until the target is reachable again, because a transfer that meets a broken connection is not retried.
    returned[0].wait_applied(last.index).await;
    // The ban on voting just after a restart does not apply to a transfer, which the leader itself requests.
    leader_node.group.transfer_leadership(returned[0].id, TEST_TIMEOUT).await.unwrap();
    returned[0].wait("leadership", GroupStatus::is_leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_without_an_election_timeout_after_the_leaders_process_exits() {
    let cluster = RaftTestCluster::new(slow_options());
    let mut nodes = cluster.start_with_leader(3).await;
    let leader_index = leader(&nodes).await;
    nodes[leader_index].propose("before").await.unwrap();
    let old_leader = nodes.remove(leader_index);
    let id = old_leader.id;
    old_leader.stop(&cluster.net).await;
    cluster.net.report_peer_exit(id, 1..=3);
    let last = crate::cluster::propose(&nodes, "after").await;
    for node in &nodes {
        node.wait_applied(last.index).await;
    }
}

/// A follower with a shorter log cannot win, and its campaign must not delay the other follower.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_follower_with_the_longest_log_takes_over() {
    for lagging_index in 0..2 {
        let cluster = RaftTestCluster::new(slow_options());
        let mut nodes = cluster.start_with_leader(3).await;
        let old_leader = nodes.remove(leader(&nodes).await);
        let last = old_leader.propose("on all").await.unwrap();
        nodes[lagging_index].wait_applied(last.index).await;
        cluster.net.drop_appends_to(nodes[lagging_index].id);
        old_leader.propose("on two").await.unwrap();
        let id = old_leader.id;
        old_leader.stop(&cluster.net).await;
        cluster.net.heal();
        cluster.net.report_peer_exit(id, 1..=3);
        assert_eq!(leader(&nodes).await, 1 - lagging_index);
        nodes[1 - lagging_index].propose("after").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_false_exit_report_to_one_follower_does_not_change_the_leader() {
    let cluster = RaftTestCluster::new(slow_options());
    let nodes = cluster.start_with_leader(3).await;
    let leader_index = leader(&nodes).await;
    let last = nodes[leader_index].propose("x").await.unwrap();
    let mistaken = &nodes[(leader_index + 1) % 3];
    mistaken.wait_applied(last.index).await;
    let votes = cluster.net.count(mistaken.id, RaftMessageKind::Vote);
    let pre_votes = cluster.net.count(mistaken.id, RaftMessageKind::PreVote);
    cluster.net.report_peer_exit(nodes[leader_index].id, [mistaken.id]);
    cluster.net.wait_sent(mistaken.id, RaftMessageKind::PreVote, pre_votes + 4).await;
    assert_eq!(nodes[leader_index].propose("y").await.unwrap().term, last.term);
    assert_eq!(
        cluster.net.count(mistaken.id, RaftMessageKind::Vote),
        votes,
        "no election should start, because no pre-vote was granted"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_replaced_after_a_false_exit_report_never_serves_a_stale_read() {
    let cluster = RaftTestCluster::new(RaftOptions { read_lease_ms: 3_000, ..slow_options() });
    let nodes = cluster.start_with_leader(3).await;
    let leader_index = leader(&nodes).await;
    let old = &nodes[leader_index];
    let others = [&nodes[(leader_index + 1) % 3], &nodes[(leader_index + 2) % 3]];
    let last = old.propose("x").await.unwrap();
    for node in others {
        node.wait_applied(last.index).await;
    }
    // The old leader is cut off from the other replicas, but clients can still reach it.
    cluster.net.isolate(old.id, 1..=3);
    cluster.net.report_peer_exit(old.id, others.map(|node| node.id));
    let elected = others.map(|node| Box::pin(node.wait("leadership", GroupStatus::is_leader)));
    let new = others[futures::future::select_all(elected).await.1];
    let short_timeout = Duration::from_millis(100);
    assert!(
        old.group.read_barrier(short_timeout).await.unwrap().is_still_leader().await,
        "the old leader should serve reads until its lease expires"
    );
    let (written, read) = tokio::join!(new.propose("y"), new.group.read_barrier(TEST_TIMEOUT));
    assert!(written.unwrap().term > last.term && read.unwrap().is_still_leader().await);
    assert!(
        old.group.read_barrier(short_timeout).await.is_err(),
        "the old leader must not serve reads after the new leader has acknowledged a write"
    );
}
