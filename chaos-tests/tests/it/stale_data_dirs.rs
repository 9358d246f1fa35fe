//! Tests members that restart with an empty or stale data directory, and moves whose target fails or whose shard has
//! only one replica.

use crate::membership::{
    cluster_status, has_no_moves, is_marked_down, node_id, options, replica_ids, shards, wait_for,
};
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 100.0,
    batch_size: 3,
    queries_per_s: 10.0,
    page_size: 10,
    user_count: 400,
    item_count: 200,
};

fn seed(cluster: &TestCluster, name: &str) {
    let gateways = GatewayPool::new(&[]);
    TrafficGenerator::new(name, &gateways, LOAD).seed_histories(&cluster.client(0), 8).unwrap();
}

/// Copies a directory with its attributes, as `rsync -a` or a machine snapshot would.
fn copy_dir(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(status.success(), "cannot copy {}", from.display());
}

fn has_no_problems(state: &Value) -> bool {
    has_no_moves(state) && state["is_ready"] == true && state["problems"].as_array().unwrap().is_empty()
}

/// Asserts that every user shard accepts writes, by sending events for enough users to cover all shards.
fn assert_writes(cluster: &TestCluster, name: &str) {
    seed(cluster, name);
    let (status, text) = cluster.client(0).get("/readyz").unwrap();
    assert_eq!(status, 200, "{text}");
}

#[test]
fn a_node_with_a_stale_data_directory_reports_it_is_repaired_and_counts_for_the_quorum() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed(&cluster, "first");
    let stale_node = node_id(&cluster, 2);
    let saved = cluster.dir().join("saved");
    cluster.nodes[2].kill().unwrap();
    copy_dir(&cluster.nodes[2].data_dir, &saved);
    cluster.nodes[2].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    seed(&cluster, "second");
    // Wait until every replica has the new writes, which makes the saved copy stale.
    cluster.run_cli(&["verify"]).unwrap();
    let before = replica_ids(&wait_for(&cluster, "a healthy cluster", has_no_problems));
    cluster.nodes[2].kill().unwrap();
    std::fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    copy_dir(&saved, &cluster.nodes[2].data_dir);
    cluster.nodes[2].start().unwrap();
    let healed = wait_for(&cluster, "new replicas on that node", |state| {
        let has_new_replica = |shard: &Value| {
            let mut replicas = shard["replicas"].as_array().unwrap().iter();
            replicas.any(|replica| replica["node"] == stale_node && !before.contains(&replica["id"].as_u64().unwrap()))
        };
        has_no_problems(state) && shards(state).any(has_new_replica)
    });
    assert!(shards(&healed).all(|shard| shard["nodes"].as_array().unwrap().len() == 3), "{healed:#}");
    assert!(cluster.nodes[2].log_tail(10_000).contains("is an old copy"), "{}", cluster.nodes[2].log_tail(30));
    cluster.run_cli(&["verify"]).unwrap();
    let next = node_id(&cluster, 1);
    cluster.nodes[1].kill().unwrap();
    let state = wait_for(&cluster, "the next death", |state| is_marked_down(state, next));
    let problems = state["problems"].as_array().unwrap();
    assert!(problems.iter().any(|problem| problem["kind"] == "under_replicated"), "{problems:#?}");
    assert_writes(&cluster, "third");
}

#[test]
fn a_coordinator_with_an_empty_data_directory_rejoins_and_votes_again() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    cluster.coordinators[2].kill().unwrap();
    std::fs::remove_dir_all(&cluster.coordinators[2].data_dir).unwrap();
    cluster.coordinators[2].start().unwrap();
    // The line is logged once at bootstrap, and once after this restart.
    let has_vote =
        |_: &Value| cluster.coordinators[2].log_tail(10_000).matches("this coordinator became a voter").count() == 2;
    wait_for(&cluster, "the coordinator's vote", has_vote);
    cluster.coordinators[0].kill().unwrap();
    wait_for(&cluster, "a coordinator's death", |state| {
        state["coordinators"].as_array().unwrap().iter().any(|coordinator| coordinator["is_alive"] == false)
    });
    cluster.run_cli(&["nodes", "resume", "101"]).unwrap();
}

#[test]
fn rebalancing_continues_after_the_target_of_moves_is_killed() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    cluster.launch_node(None).unwrap();
    let moves_to = |state: &Value, node: u64| shards(state).filter(|shard| shard["move"]["to"] == node).count();
    wait_for(&cluster, "a move", |state| moves_to(state, 104) > 0);
    cluster.nodes[3].signal(Signal::SIGSTOP).unwrap();
    // A nearly complete move may finish without the paused node.
    wait_for(&cluster, "two moves that wait for it", |state| moves_to(state, 104) == 2);
    cluster.nodes[3].kill().unwrap();
    wait_for(&cluster, "its death", |state| is_marked_down(state, 104));
    cluster.launch_node(None).unwrap();
    cluster.run_cli(&["nodes", "remove", "104"]).unwrap();
    let state = wait_for(&cluster, "the next node's share", |state| {
        has_no_moves(state)
            && state["nodes"].as_array().unwrap().len() == 4
            && shards(state).filter(|shard| shard["nodes"].as_array().unwrap().contains(&105.into())).count() == 9
    });
    assert!(shards(&state).all(|shard| !shard["nodes"].as_array().unwrap().contains(&104.into())), "{state:#}");
}

#[test]
fn a_node_with_unreplicated_shards_can_be_drained() {
    let cluster = TestCluster::start(&TestClusterOptions { nodes: 2, replication: 1, ..options("") }).unwrap();
    seed(&cluster, "first");
    let replica_count = |state: &Value, node: u64| shards(state).filter(|shard| shard["nodes"][0] == node).count();
    let before = cluster_status(&cluster);
    assert!(replica_count(&before, 102) > 0, "{before:#}");
    cluster.run_cli(&["nodes", "drain", "102", "--wait", "--wait-timeout", "60"]).unwrap();
    let state = wait_for(&cluster, "an empty node", has_no_moves);
    assert_eq!((replica_count(&state, 101), replica_count(&state, 102)), (shards(&state).count(), 0));
    assert_writes(&cluster, "second");
    let kept: BTreeSet<u64> = replica_ids(&before).intersection(&replica_ids(&state)).copied().collect();
    assert_eq!(kept.len(), replica_count(&before, 101), "the other node's replicas must not move");
}
