//! Elections: who may disturb whom, and handing over.

use std::time::Duration;

use docent_raft::{GroupError, GroupStatus, RaftMessageKind, RaftOptions};

use crate::cluster::{RaftTestCluster, TEST_TIMEOUT, leader, options};

/// Timers that end after any test.
fn slow() -> RaftOptions {
    RaftOptions { election_timeout_min_ms: 300_000, election_timeout_max_ms: 600_000, ..options() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_follower_that_comes_back_does_not_raise_the_term() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let place = leader(&nodes).await;
    let term = nodes[place].group.status().term;
    let flapping = &nodes[(place + 1) % 3];
    flapping.wait("the leader", |status| status.leader.is_some()).await;
    let votes = cluster.net.count(flapping.id, RaftMessageKind::Vote);
    for round in 1..=2 {
        let asked = cluster.net.count(flapping.id, RaftMessageKind::PreVote);
        cluster.net.isolate(flapping.id, 1..=3);
        // It stands several times, in vain.
        cluster.net.wait_sent(flapping.id, RaftMessageKind::PreVote, asked + 4).await;
        cluster.net.heal();
        let committed = nodes[place].propose(format!("round {round}")).await.unwrap();
        flapping.wait_applied(committed.index).await;
    }
    assert_eq!(cluster.net.count(flapping.id, RaftMessageKind::Vote), votes, "no pre-vote was granted");
    for node in &nodes {
        assert_eq!(node.group.status().term, term);
    }
    assert!(nodes[place].group.status().is_leader());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_leader_moves_the_leader_without_waiting_for_an_election_timer() {
    // Timers so long that only the transfer itself can make a new leader within the test's patience, and one that need not wait for leases.
    let slow = RaftOptions { read_lease_ms: 300_000, ..slow() };
    let cluster = RaftTestCluster::new(slow);
    let nodes = cluster.start_with_leader(3).await;
    let place = leader(&nodes).await;
    nodes[place].propose("x").await.unwrap();
    for to in (0..3).filter(|to| *to != place).chain([place]) {
        let from = leader(&nodes).await;
        nodes[from].group.transfer_leadership(nodes[to].id, TEST_TIMEOUT).await.unwrap();
        nodes[to].wait("leadership", GroupStatus::is_leader).await;
        nodes[to].propose("y").await.unwrap();
        nodes[from].wait("stepping down", |status| !status.is_leader()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_leader_hands_over_and_only_to_a_voter() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let place = leader(&nodes).await;
    let follower = &nodes[(place + 1) % 3];
    follower.wait("the leader", |status| status.leader.is_some()).await;
    let error = follower.group.transfer_leadership(follower.id, TEST_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, GroupError::NotLeader { hint: Some(_), .. }), "{error}");
    let short = std::time::Duration::from_millis(200);
    let error = nodes[place].group.transfer_leadership(99, short).await.unwrap_err();
    assert!(matches!(error, GroupError::Membership { .. } | GroupError::TimedOut { .. }), "{error}");
    nodes[place].propose("still leading").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_leader_is_gone_another_takes_over_with_every_acknowledged_write() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    let place = leader(&nodes).await;
    for n in 0..30 {
        nodes[place].propose(format!("p{n}")).await.unwrap();
    }
    nodes.remove(place).stop(&cluster.net).await;
    let last = crate::cluster::propose(&nodes, "after").await;
    for node in &nodes {
        node.wait_applied(last.index).await;
        assert_eq!(node.state_machine.payloads().len(), 31);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_that_restart_elect_nobody_while_the_old_leader_may_still_count_on_them() {
    let slow = RaftOptions { read_lease_ms: 300_000, ..slow() };
    let cluster = RaftTestCluster::new(slow);
    let mut nodes = cluster.start_with_leader(3).await;
    let place = leader(&nodes).await;
    let lead = nodes.swap_remove(place);
    let last = lead.propose("x").await.unwrap();
    for node in &nodes {
        node.wait_applied(last.index).await;
    }
    cluster.net.isolate(lead.id, 1..=3);
    let mut back = Vec::new();
    for node in nodes {
        let id = node.id;
        let machine = node.stop(&cluster.net).await;
        back.push(cluster.start(id, machine).await);
    }
    for node in &back {
        node.group.campaign().await.unwrap();
    }
    // Nothing tells that an election did not come; one would be over by then.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(back.iter().all(|node| node.group.status().term == last.term && !node.group.status().is_leader()));
    cluster.net.heal();
    let last = lead.propose("y").await.unwrap();
    // Only once the target is reached again: a transfer that meets a broken connection is not repeated.
    back[0].wait_applied(last.index).await;
    // A transfer is the leader's own wish.
    lead.group.transfer_leadership(back[0].id, TEST_TIMEOUT).await.unwrap();
    back[0].wait("leadership", GroupStatus::is_leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_without_waiting_for_timers_when_the_process_of_the_leader_was_killed() {
    let cluster = RaftTestCluster::new(slow());
    let mut nodes = cluster.start_with_leader(3).await;
    let place = leader(&nodes).await;
    nodes[place].propose("before").await.unwrap();
    let dead = nodes.remove(place);
    let id = dead.id;
    dead.stop(&cluster.net).await;
    cluster.net.report_peer_exit(id, 1..=3);
    let last = crate::cluster::propose(&nodes, "after").await;
    for node in &nodes {
        node.wait_applied(last.index).await;
    }
}

/// A follower whose log is shorter cannot win, and its try must not hold up the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_follower_with_the_longest_log_takes_over() {
    for behind in 0..2 {
        let cluster = RaftTestCluster::new(slow());
        let mut nodes = cluster.start_with_leader(3).await;
        let dead = nodes.remove(leader(&nodes).await);
        let last = dead.propose("on all").await.unwrap();
        nodes[behind].wait_applied(last.index).await;
        cluster.net.drop_appends_to(nodes[behind].id);
        dead.propose("on two").await.unwrap();
        let id = dead.id;
        dead.stop(&cluster.net).await;
        cluster.net.heal();
        cluster.net.report_peer_exit(id, 1..=3);
        assert_eq!(leader(&nodes).await, 1 - behind);
        nodes[1 - behind].propose("after").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_follower_that_takes_the_leader_for_dead_changes_nothing() {
    let cluster = RaftTestCluster::new(slow());
    let nodes = cluster.start_with_leader(3).await;
    let place = leader(&nodes).await;
    let last = nodes[place].propose("x").await.unwrap();
    let deceived = &nodes[(place + 1) % 3];
    deceived.wait_applied(last.index).await;
    let votes = cluster.net.count(deceived.id, RaftMessageKind::Vote);
    let asked = cluster.net.count(deceived.id, RaftMessageKind::PreVote);
    cluster.net.report_peer_exit(nodes[place].id, [deceived.id]);
    cluster.net.wait_sent(deceived.id, RaftMessageKind::PreVote, asked + 4).await;
    assert_eq!(nodes[place].propose("y").await.unwrap().term, last.term);
    assert_eq!(cluster.net.count(deceived.id, RaftMessageKind::Vote), votes, "no pre-vote was granted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_wrongly_taken_for_dead_never_reads_less_than_its_successor_has_acknowledged() {
    let cluster = RaftTestCluster::new(RaftOptions { read_lease_ms: 3_000, ..slow() });
    let nodes = cluster.start_with_leader(3).await;
    let place = leader(&nodes).await;
    let (old, others) = (&nodes[place], [&nodes[(place + 1) % 3], &nodes[(place + 2) % 3]]);
    let last = old.propose("x").await.unwrap();
    for node in others {
        node.wait_applied(last.index).await;
    }
    // It still reaches its clients.
    cluster.net.isolate(old.id, 1..=3);
    cluster.net.report_peer_exit(old.id, others.map(|node| node.id));
    let elected = others.map(|node| Box::pin(node.wait("leadership", GroupStatus::is_leader)));
    let new = others[futures::future::select_all(elected).await.1];
    let soon = Duration::from_millis(100);
    assert!(old.group.read_barrier(soon).await.unwrap().is_still_leader().await, "its lease is not over");
    let (written, read) = tokio::join!(new.propose("y"), new.group.read_barrier(TEST_TIMEOUT));
    assert!(written.unwrap().term > last.term && read.unwrap().is_still_leader().await);
    assert!(old.group.read_barrier(soon).await.is_err(), "the successor has answered");
}
