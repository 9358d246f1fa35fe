//! Tests that a replica counts as up to date only if it has applied what its leader had committed. Heartbeats alone are
//! not enough.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use docent_raft::RaftMessageKind;
use tokio::time::Instant;

use crate::cluster::{GROUP, RaftTestCluster, RaftTestNode, leader, options, propose};

/// Waits until a leader with two followers has sent this many more rounds of heartbeats.
async fn heartbeats(cluster: &RaftTestCluster, leader: &RaftTestNode, rounds: u64) {
    let sent = cluster.net.count(leader.id, RaftMessageKind::Heartbeat);
    cluster.net.wait_sent(leader.id, RaftMessageKind::Heartbeat, sent + 2 * rounds).await;
}

async fn wait_until_fresh(cluster: &RaftTestCluster, leader: &RaftTestNode, node: &RaftTestNode) {
    while staleness(node).is_none() {
        heartbeats(cluster, leader, 1).await;
    }
}

fn staleness(node: &RaftTestNode) -> Option<Duration> {
    node.group.staleness_ms().map(Duration::from_millis)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_gets_heartbeats_but_no_entries_grows_stale() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let last = propose(&nodes, "before").await;
    let leader_index = leader(&nodes).await;
    let leader_node = &nodes[leader_index];
    let starved = &nodes[(leader_index + 1) % 3];
    starved.wait_applied(last.index).await;
    wait_until_fresh(&cluster, leader_node, starved).await;
    cluster.net.drop_appends_to(starved.id);
    let missed = leader_node.propose("missed").await.unwrap();
    // Let the heartbeats from before the commit arrive.
    heartbeats(&cluster, leader_node, 2).await;
    let since = Instant::now();
    heartbeats(&cluster, leader_node, 5).await;
    let min_staleness = since.elapsed() - Duration::from_millis(1);
    assert!(
        staleness(starved).unwrap() >= min_staleness,
        "the staleness should be at least {min_staleness:?}, but the replica caught up {:?} ago",
        staleness(starved)
    );
    // A learner that lags in this way must not be taken for one that its leader has forgotten.
    while starved.group.millis_since_leader_contact().map(Duration::from_millis).unwrap() >= since.elapsed() {
        heartbeats(&cluster, leader_node, 1).await;
    }
    cluster.net.heal();
    starved.wait_applied(missed.index).await;
    let healed = Instant::now();
    while staleness(starved).unwrap() > healed.elapsed() {
        heartbeats(&cluster, leader_node, 1).await;
    }
}

/// Regression test for the scenario `leader-loss`, seed 1. Just after an election, the new leader had no
/// acknowledgement yet and the old one had never been a follower. Both refused to serve items, although neither was
/// lagging.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_keep_their_freshness_across_a_leader_change() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    for round in 0..6 {
        let last = propose(&nodes, &format!("round {round}")).await;
        for node in &nodes {
            node.wait_applied(last.index).await;
        }
        let from = leader(&nodes).await;
        for node in &nodes {
            wait_until_fresh(&cluster, &nodes[from], node).await;
        }
        let to = (from + 1) % 3;
        let is_finished = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let watchers = [&nodes[from], &nodes[to]].map(|node| {
                let is_finished = &is_finished;
                scope.spawn(move || {
                    while !is_finished.load(Ordering::Relaxed) {
                        assert!(
                            staleness(node).is_some(),
                            "replica {} no longer counts as caught up in round {round}",
                            node.id
                        );
                    }
                })
            });
            let transfer_result = tokio::task::block_in_place(|| {
                tokio::runtime::Handle::current().block_on(async {
                    let result = nodes[from].group.transfer_leadership(nodes[to].id, Duration::from_secs(20)).await;
                    propose(&nodes, "after").await;
                    result
                })
            });
            is_finished.store(true, Ordering::Relaxed);
            for watcher in watchers {
                watcher.join().unwrap();
            }
            transfer_result.unwrap();
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_comes_back_far_behind_is_not_fresh_before_it_has_caught_up() {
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
    cluster.net.drop_appends_to(id);
    let returned = cluster.start(id, state_machine).await;
    let leader_index = leader(&nodes).await;
    heartbeats(&cluster, &nodes[leader_index], 5).await;
    assert_eq!(
        staleness(&returned),
        None,
        "the replica should not count as caught up before it has the leader's committed entries"
    );
    cluster.net.heal();
    while staleness(&returned).is_none() {
        heartbeats(&cluster, &nodes[leader_index], 1).await;
    }
    assert!(returned.group.status().applied_index >= Some(last) || returned.state_machine.payloads().len() == 51);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heartbeat_that_was_delayed_across_a_write_does_not_make_a_follower_fresh() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    propose(&nodes, "before").await;
    let leader_index = leader(&nodes).await;
    let follower = &nodes[(leader_index + 1) % 3];
    wait_until_fresh(&cluster, &nodes[leader_index], follower).await;
    heartbeats(&cluster, &nodes[leader_index], 3).await;
    let delayed = cluster.net.last_heartbeats.lock()[&follower.id].clone();

    cluster.net.isolate(follower.id, 1..=3);
    propose(&nodes, "missed").await;
    let acknowledged_at = Instant::now();
    heartbeats(&cluster, &nodes[leader_index], 3).await;
    follower.multi_raft.handle_message(GROUP, follower.id, RaftMessageKind::Heartbeat, delayed).await.unwrap();
    let min_staleness = acknowledged_at.elapsed() - Duration::from_millis(1);
    assert!(staleness(follower).unwrap() >= min_staleness);
}
