//! Tests members that restart with an empty or stale data directory, and moves whose target fails or whose shard has
//! only one replica.

use crate::membership::{cluster, id_of, is_at_rest, is_dead, options, replica_ids, shards, wait_for};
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
fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(status.success(), "cannot copy {}", from.display());
}

fn has_no_problems(state: &Value) -> bool {
    is_at_rest(state) && state["is_ready"] == true && state["problems"].as_array().unwrap().is_empty()
}

/// Asserts that every user shard accepts writes, by sending events for enough users to cover all shards.
fn assert_writes(cluster: &TestCluster, name: &str) {
    seed(cluster, name);
    let (status, text) = cluster.client(0).get("/readyz").unwrap();
    assert_eq!(status, 200, "{text}");
}

#[test]
fn a_node_on_an_old_copy_of_its_directory_says_so_catches_up_and_carries_writes_after_the_next_death() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed(&cluster, "first");
    let old = id_of(&cluster, 2);
    let saved = cluster.dir().join("saved");
    cluster.nodes[2].kill().unwrap();
    copy(&cluster.nodes[2].data_dir, &saved);
    cluster.nodes[2].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    seed(&cluster, "second");
    // Wait until every replica has the new writes, which makes the saved copy stale.
    cluster.run_cli(&["verify"]).unwrap();
    let before = replica_ids(&wait_for(&cluster, "rest", has_no_problems));
    cluster.nodes[2].kill().unwrap();
    std::fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    copy(&saved, &cluster.nodes[2].data_dir);
    cluster.nodes[2].start().unwrap();
    let healed = wait_for(&cluster, "new replicas on that node", |state| {
        let anew = |shard: &Value| {
            let mut replicas = shard["replicas"].as_array().unwrap().iter();
            replicas.any(|replica| replica["node"] == old && !before.contains(&replica["id"].as_u64().unwrap()))
        };
        has_no_problems(state) && shards(state).any(anew)
    });
    assert!(shards(&healed).all(|shard| shard["nodes"].as_array().unwrap().len() == 3), "{healed:#}");
    assert!(cluster.nodes[2].log_tail(10_000).contains("is an old copy"), "{}", cluster.nodes[2].log_tail(30));
    cluster.run_cli(&["verify"]).unwrap();
    let next = id_of(&cluster, 1);
    cluster.nodes[1].kill().unwrap();
    let state = wait_for(&cluster, "the next death", |state| is_dead(state, next));
    let told = state["problems"].as_array().unwrap();
    assert!(told.iter().any(|problem| problem["kind"] == "under_replicated"), "{told:#?}");
    assert_writes(&cluster, "third");
}

#[test]
fn a_coordinator_whose_disk_is_gone_comes_back_on_an_empty_one_and_counts_again() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    cluster.coordinators[2].kill().unwrap();
    std::fs::remove_dir_all(&cluster.coordinators[2].data_dir).unwrap();
    cluster.coordinators[2].start().unwrap();
    // The line is logged once at bootstrap, and once after this restart.
    let votes =
        |_: &Value| cluster.coordinators[2].log_tail(10_000).matches("this coordinator has a vote").count() == 2;
    wait_for(&cluster, "the coordinator's vote", votes);
    cluster.coordinators[0].kill().unwrap();
    wait_for(&cluster, "a coordinator's death", |state| {
        state["coordinators"].as_array().unwrap().iter().any(|coordinator| coordinator["is_alive"] == false)
    });
    cluster.run_cli(&["nodes", "resume", "101"]).unwrap();
}

#[test]
fn a_node_that_dies_with_replicas_on_their_way_to_it_ends_no_repair() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    cluster.launch_node(None).unwrap();
    let to = |state: &Value, node: u64| shards(state).filter(|shard| shard["move"]["to"] == node).count();
    wait_for(&cluster, "a move", |state| to(state, 104) > 0);
    cluster.nodes[3].signal(Signal::SIGSTOP).unwrap();
    // A nearly complete move may finish without the paused node.
    wait_for(&cluster, "two moves that wait for it", |state| to(state, 104) == 2);
    cluster.nodes[3].kill().unwrap();
    wait_for(&cluster, "its death", |state| is_dead(state, 104));
    cluster.launch_node(None).unwrap();
    cluster.run_cli(&["nodes", "remove", "104"]).unwrap();
    let state = wait_for(&cluster, "the next node's share", |state| {
        is_at_rest(state)
            && state["nodes"].as_array().unwrap().len() == 4
            && shards(state).filter(|shard| shard["nodes"].as_array().unwrap().contains(&105.into())).count() == 9
    });
    assert!(shards(&state).all(|shard| !shard["nodes"].as_array().unwrap().contains(&104.into())), "{state:#}");
}

#[test]
fn the_only_replica_of_a_shard_moves_and_a_node_with_such_can_be_drained() {
    let test_cluster = TestCluster::start(&TestClusterOptions { nodes: 2, replication: 1, ..options("") }).unwrap();
    seed(&test_cluster, "first");
    let held = |state: &Value, node: u64| shards(state).filter(|shard| shard["nodes"][0] == node).count();
    let before = cluster(&test_cluster);
    assert!(held(&before, 102) > 0, "{before:#}");
    test_cluster.run_cli(&["nodes", "drain", "102", "--wait", "--wait-timeout", "60"]).unwrap();
    let state = wait_for(&test_cluster, "an empty node", is_at_rest);
    assert_eq!((held(&state, 101), held(&state, 102)), (shards(&state).count(), 0));
    assert_writes(&test_cluster, "second");
    let kept: BTreeSet<u64> = replica_ids(&before).intersection(&replica_ids(&state)).copied().collect();
    assert_eq!(kept.len(), held(&before, 101), "what was on the other node stays");
}
