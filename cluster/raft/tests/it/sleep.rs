//! Tests that idle groups sleep, and that elections, freshness and repairs work as if they did not.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use docent_raft::{RaftGroup, RaftMessageKind, RaftOptions};
use tokio::time::Instant;

use crate::cluster::{GROUP, RaftTestCluster, RaftTestNode, TEST_TIMEOUT, leader, member, options, propose};
use crate::state_machine::{RecordingStateMachine, recorder};

/// This many heartbeat intervals outlast the leader's lease and the longest election timeout together.
const LONG_SLEEP_INTERVALS: u64 = 22;

/// Returns options with which no election timeout expires during a test.
fn without_election_timeouts() -> RaftOptions {
    RaftOptions { election_timeout_min_ms: 600_000, election_timeout_max_ms: 700_000, ..options() }
}

fn sleeping_recorder() -> Arc<RecordingStateMachine> {
    let state_machine = recorder();
    state_machine.can_sleep.store(true, Ordering::SeqCst);
    state_machine
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {description}");
        tokio::time::sleep(Duration::from_millis(5)).await; // Between two polls.
    }
}

async fn wait_until_asleep(nodes: &[RaftTestNode]) {
    wait_until("sleep", || nodes.iter().all(|node| node.group.is_asleep())).await;
}

/// Returns the nodes of a sleeping group, with the leader first.
async fn start_asleep(cluster: &RaftTestCluster, count: u64) -> Vec<RaftTestNode> {
    let mut nodes = cluster.start_all(count).await;
    propose(&nodes, "before").await;
    for node in &nodes {
        node.state_machine.can_sleep.store(true, Ordering::SeqCst);
    }
    wait_until_asleep(&nodes).await;
    let leader_index = leader(&nodes).await;
    nodes.swap(0, leader_index);
    nodes
}

/// Waits until a leader with two followers has sent this many more rounds of messages.
async fn wait_rounds(cluster: &RaftTestCluster, leader: &RaftTestNode, kind: RaftMessageKind, rounds: u64) {
    cluster.net.wait_sent(leader.id, kind, cluster.net.count(leader.id, kind) + 2 * rounds).await;
}

async fn sleep_long(cluster: &RaftTestCluster, leader: &RaftTestNode) {
    wait_rounds(cluster, leader, RaftMessageKind::NodeHeartbeat, LONG_SLEEP_INTERVALS).await;
}

fn has_caught_up_since(node: &RaftTestNode, time: Instant) -> bool {
    let elapsed_ms = time.elapsed().as_millis() as u64;
    node.group.staleness_ms().is_some_and(|age_ms| age_ms < elapsed_ms)
}

#[tokio::test]
async fn a_group_stays_awake_unless_its_state_machine_allows_sleep() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_node = &nodes[leader(&nodes).await];
    wait_rounds(&cluster, leader_node, RaftMessageKind::Heartbeat, 8).await;
    assert_eq!(cluster.net.count(leader_node.id, RaftMessageKind::NodeHeartbeat), 0);
}

#[tokio::test]
async fn a_sleeping_group_is_silent_and_fresh_and_serves_without_an_election() {
    let cluster = RaftTestCluster::new(options());
    let nodes = start_asleep(&cluster, 3).await;
    let term = nodes[0].group.status().term;
    wait_rounds(&cluster, &nodes[0], RaftMessageKind::NodeHeartbeat, 1).await;
    let asleep_at = Instant::now();
    let heartbeat_count = cluster.net.count(nodes[0].id, RaftMessageKind::Heartbeat);
    sleep_long(&cluster, &nodes[0]).await;
    assert_eq!(cluster.net.count(nodes[0].id, RaftMessageKind::Heartbeat), heartbeat_count);
    assert!(nodes.iter().all(|node| has_caught_up_since(node, asleep_at)));

    assert!(nodes[0].group.read_barrier(TEST_TIMEOUT).await.unwrap().is_still_leader().await);
    sleep_long(&cluster, &nodes[0]).await;
    assert_eq!(nodes[0].propose("after").await.unwrap().term, term);
    assert!(nodes.iter().all(|node| cluster.net.count(node.id, RaftMessageKind::PreVote) == 0));
}

#[tokio::test]
async fn a_follower_that_is_cut_off_from_the_leader_grows_stale_and_disturbs_nobody() {
    let cluster = RaftTestCluster::new(options());
    let nodes = start_asleep(&cluster, 3).await;
    let term = nodes[0].group.status().term;
    cluster.net.isolate(nodes[2].id, [nodes[0].id]);
    let cut_at = Instant::now();
    wait_rounds(&cluster, &nodes[2], RaftMessageKind::PreVote, 2).await;
    assert!(!has_caught_up_since(&nodes[2], cut_at));

    let missed = nodes[0].propose("missed").await.unwrap();
    assert_eq!(missed.term, term);
    wait_until_asleep(&nodes[..2]).await;
    cluster.net.heal();
    nodes[2].wait_applied(missed.index).await;
    wait_until_asleep(&nodes).await;
}

#[tokio::test]
async fn a_sleeping_follower_that_misses_an_entry_grows_stale_despite_node_heartbeats() {
    let cluster = RaftTestCluster::new(options());
    let nodes = start_asleep(&cluster, 3).await;
    cluster.net.drop_appends_to(nodes[2].id);
    nodes[0].propose("missed").await.unwrap();
    wait_rounds(&cluster, &nodes[0], RaftMessageKind::NodeHeartbeat, 1).await;
    let missed_at = Instant::now();
    wait_rounds(&cluster, &nodes[0], RaftMessageKind::NodeHeartbeat, 3).await;
    wait_until("the other follower to be fresh", || has_caught_up_since(&nodes[1], missed_at)).await;
    assert!(!has_caught_up_since(&nodes[2], missed_at));
}

#[tokio::test]
async fn a_sleeping_leader_with_one_follower_of_four_grows_stale_and_lets_it_vote() {
    let cluster = RaftTestCluster::new(options());
    let nodes = start_asleep(&cluster, 5).await;
    // The next leader needs the vote of `nodes[1]`, which still hears from the old one.
    cluster.net.isolate(nodes[4].id, 1..=5);
    cluster.net.isolate(nodes[0].id, [nodes[2].id, nodes[3].id]);
    let lease_end = Instant::now() + Duration::from_millis(options().read_lease_ms);
    propose(&nodes[1..4], "after").await;
    // The old leader can be reached by only one of the possible successors.
    assert!(nodes[1].group.status().is_leader() || !has_caught_up_since(&nodes[0], lease_end));
    assert!(nodes[0].group.read_barrier(Duration::from_millis(100)).await.is_err());
}

#[tokio::test]
async fn a_sleeping_leader_does_not_yield_to_a_dead_replica() {
    let cluster = RaftTestCluster::new(without_election_timeouts());
    let mut nodes = start_asleep(&cluster, 3).await;
    let dead_id = nodes[2].id;
    nodes.remove(2).stop(&cluster.net).await;

    nodes[0].group.transfer_leadership(dead_id, Duration::from_millis(500)).await.unwrap_err();
    nodes[0].propose("after").await.unwrap();
    nodes[0].group.transfer_leadership(nodes[1].id, TEST_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn a_sleeping_leader_is_replaced_without_a_timeout_after_a_transfer_or_an_exit() {
    let cluster = RaftTestCluster::new(without_election_timeouts());
    let mut nodes = start_asleep(&cluster, 3).await;
    nodes[0].group.transfer_leadership(nodes[1].id, TEST_TIMEOUT).await.unwrap();
    wait_until_asleep(&nodes).await;

    let exited_id = nodes[1].id;
    nodes.remove(1).stop(&cluster.net).await;
    cluster.net.report_peer_exit(exited_id, 1..=3);
    propose(&nodes, "after").await;
    wait_until_asleep(&nodes).await;
}

#[tokio::test]
async fn a_sleeping_group_repairs_a_replica_that_lost_its_log_and_takes_a_new_one() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = start_asleep(&cluster, 3).await;
    nodes[0].group.truncate_applied_log().await.unwrap();
    let wiped_id = nodes[2].id;
    nodes.remove(2).stop(&cluster.net).await;
    std::fs::remove_dir_all(cluster.dir(wiped_id)).unwrap();
    nodes.push(cluster.start(wiped_id, sleeping_recorder()).await);
    wait_until_asleep(&nodes).await;

    sleep_long(&cluster, &nodes[0]).await;
    nodes.push(cluster.start(4, sleeping_recorder()).await);
    nodes[0].group.add_learner(member(4), TEST_TIMEOUT).await.unwrap();
    wait_until_asleep(&nodes).await;
    assert!(nodes.iter().all(|node| node.state_machine.payloads() == ["before"]));
}

#[tokio::test]
async fn compaction_resumes_after_sleep() {
    let cluster = RaftTestCluster::new(RaftOptions { compaction_interval_ms: 20, snapshot_entries: 10, ..options() });
    let nodes = start_asleep(&cluster, 3).await;
    sleep_long(&cluster, &nodes[0]).await;
    for _ in 0..10 {
        propose(&nodes, "after").await;
    }
    for node in &nodes {
        node.wait("a purge", |status| status.purged_index.is_some()).await;
    }
}

#[tokio::test]
async fn groups_that_share_node_heartbeats_fail_over_alone_or_together() {
    let cluster = RaftTestCluster::new(options());
    let nodes = start_asleep(&cluster, 3).await;
    let group_ids: Vec<u64> = (1..=10).map(|collection| collection << 32 | GROUP).collect();
    for &group_id in &group_ids {
        for node in &nodes {
            let group = node.multi_raft.open_group(group_id, node.id, sleeping_recorder()).await.unwrap();
            group.initialize((1..=3).map(member).collect()).await.unwrap();
        }
    }
    for node in &nodes {
        wait_until("sleep", || node.multi_raft.open_groups().iter().all(RaftGroup::is_asleep)).await;
    }

    nodes[0].multi_raft.close_group(GROUP).await;
    propose(&nodes[1..], "after").await;

    cluster.net.isolate(nodes[0].id, 1..=3);
    for group_id in group_ids {
        let survivors: Vec<RaftGroup> = nodes[1..].iter().filter_map(|node| node.multi_raft.group(group_id)).collect();
        wait_until("a new leader", || survivors.iter().any(|group| group.status().is_leader())).await;
    }
}

#[tokio::test]
async fn a_new_group_needs_no_election_timeout_if_its_first_candidate_opens_early() {
    let cluster = RaftTestCluster::new(without_election_timeouts());
    let mut nodes = Vec::new();
    for id in [3, 2, 1] {
        let node = cluster.start(id, recorder()).await;
        node.group.initialize((1..=3).map(member).collect()).await.unwrap();
        cluster.net.wait_sent(3, RaftMessageKind::Vote, 2).await;
        nodes.push(node);
    }
    assert_eq!(propose(&nodes, "first").await.term, 1);
}
