//! Tests the item replicas that do not vote: a node searches its own copy of the catalog, with the voters' results.

use crate::membership::{node_id, seed_and_train, shards, wait_for};
use crate::sharding::scored_items;
use docent_chaos::client::item_ids;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const NODE_COUNT: usize = 5;

fn list(cluster: &TestCluster, node: usize) -> Value {
    cluster.client(node).recommend_with(json!({ "user_id": "u5", "n": 20, "deadline_ms": 10_000 })).unwrap()
}

fn search_counts(cluster: &TestCluster) -> Vec<f64> {
    (0..NODE_COUNT)
        .map(|node| cluster.client(node).metric("docent_index_search_seconds_count").unwrap_or(0.0))
        .collect()
}

/// Waits until each node gives the first one's personal list without a search on any other.
fn wait_for_local_lists(cluster: &TestCluster) {
    let start = Instant::now();
    for node in 0..NODE_COUNT {
        loop {
            let before = search_counts(cluster);
            let response = list(cluster, node);
            let after = search_counts(cluster);
            let searching: Vec<usize> = (0..NODE_COUNT).filter(|&other| after[other] > before[other]).collect();
            if searching == [node]
                && traffic::is_personalized(&response)
                && scored_items(&response) == scored_items(&list(cluster, 0))
            {
                break;
            }
            assert!(start.elapsed() < Duration::from_secs(90), "{searching:?} searched for node {node}: {response}");
            std::thread::sleep(Duration::from_millis(200)); // between polls of other processes
        }
    }
}

#[test]
fn every_node_searches_its_own_catalog_after_joins_and_splits_and_obeys_take_downs() {
    let options = TestClusterOptions { coordinators: 1, user_shards: 1, item_shards: 1, ..Default::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    seed_and_train(&cluster);
    while cluster.nodes.len() < NODE_COUNT {
        cluster.add_node().unwrap();
    }
    wait_for_local_lists(&cluster);

    let serving_node = |state: &Value| shards(state).find_map(|shard| shard["serving_nodes"][0].as_u64());
    let state = wait_for(&cluster, "a serving replica", |state| serving_node(state).is_some());
    let paused = (0..NODE_COUNT).find(|&node| Some(node_id(&cluster, node)) == serving_node(&state)).unwrap();
    let item = item_ids(&list(&cluster, paused)).swap_remove(0);
    cluster.nodes[paused].signal(Signal::SIGSTOP).unwrap();
    let client = cluster.client((paused + 1) % NODE_COUNT);
    let (status, body) = client.post(&format!("/v1/items/{item}:take-down"), &json!({})).unwrap();
    cluster.nodes[paused].signal(Signal::SIGCONT).unwrap();
    assert_eq!(status, 200, "{body}");
    assert!(!item_ids(&list(&cluster, paused)).contains(&item));

    cluster.run_cli(&["shards", "split", "items", "--wait"]).unwrap();
    wait_for_local_lists(&cluster);
    let verdicts = cluster.run_cli(&["verify"]).unwrap();
    assert!(verdicts.contains("5 of 5"), "{verdicts}");
}
