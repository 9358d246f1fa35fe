//! Tests adding, draining and replacing nodes under load. No acknowledged write may be lost, no query may fail, and
//! only the minimum number of replicas may move.
//!
//! The other tests of replica moves share this module's helpers for applying load and waiting for a cluster state.

use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 45.0,
    batch_size: 3,
    queries_per_s: 20.0,
    page_size: 10,
    user_count: 400,
    item_count: 400,
};
/// A timeout far longer than a membership change takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn options(coordinator_settings: &str) -> TestClusterOptions {
    TestClusterOptions { coordinator_settings: coordinator_settings.to_owned(), ..TestClusterOptions::default() }
}

/// Returns the cluster status from the first running node that responds.
pub(crate) fn cluster_status(cluster: &TestCluster) -> Value {
    let mut running_nodes =
        cluster.nodes.iter().enumerate().filter(|(_, node)| node.pid().is_some()).map(|(index, _)| index);
    let response = |index| cluster.client(index).get("/v1/cluster").ok().filter(|(status, _)| *status == 200);
    running_nodes.find_map(response).expect("no running node responds").1
}

pub(crate) fn shards(state: &Value) -> impl Iterator<Item = &Value> {
    state["shards"].as_array().unwrap().iter()
}

/// Counts the replicas per node and keyspace.
fn replica_counts(state: &Value) -> BTreeMap<(u64, String), u64> {
    let mut replica_counts = BTreeMap::new();
    for shard in shards(state) {
        let keyspace = shard["id"].as_str().unwrap().split('/').next().unwrap().to_owned();
        for node in shard["nodes"].as_array().unwrap() {
            *replica_counts.entry((node.as_u64().unwrap(), keyspace.clone())).or_default() += 1;
        }
    }
    replica_counts
}

/// Asserts that every node's replica count in each keyspace is within 10 % of the mean.
fn assert_balanced(state: &Value, nodes: std::ops::RangeInclusive<u64>) {
    let replica_counts = replica_counts(state);
    for keyspace in ["users", "items"] {
        let count_on = |node: u64| replica_counts.get(&(node, keyspace.to_owned())).copied().unwrap_or(0);
        let mean = nodes.clone().map(count_on).sum::<u64>() as f64 / nodes.clone().count() as f64;
        for node in nodes.clone() {
            assert!(
                (count_on(node) as f64 - mean).abs() <= mean / 10.0,
                "node {node} has {} replicas of {keyspace}, over 10 % off the mean: {replica_counts:?}",
                count_on(node)
            );
        }
    }
}

pub(crate) fn replica_ids(state: &Value) -> BTreeSet<u64> {
    shards(state).flat_map(|shard| shard["replicas"].as_array().unwrap()).map(|r| r["id"].as_u64().unwrap()).collect()
}

/// Returns the node id of the test cluster's node `index`. Ids are assigned in join order.
pub(crate) fn node_id(cluster: &TestCluster, index: usize) -> u64 {
    let state = cluster_status(cluster);
    let mut nodes = state["nodes"].as_array().unwrap().iter();
    let node = nodes.find(|node| node["query_addr"] == cluster.nodes[index].query_addr.as_str());
    node.unwrap_or_else(|| panic!("node {index} is not in {state:#}"))["id"].as_u64().unwrap()
}

/// Waits until the cluster status satisfies the condition, and returns that status.
pub(crate) fn wait_for(cluster: &TestCluster, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let start = Instant::now();
    loop {
        let state = cluster_status(cluster);
        if condition(&state) {
            return state;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}: {state:#}\n{}", cluster.log_tails(15));
        std::thread::sleep(Duration::from_millis(100)); // between polls of another process
    }
}

pub(crate) fn is_marked_down(state: &Value, node: u64) -> bool {
    state["nodes"].as_array().unwrap().iter().any(|member| member["id"] == node && member["is_alive"] == false)
}

pub(crate) fn has_no_moves(state: &Value) -> bool {
    shards(state).all(|shard| shard["move"].is_null())
}

/// Runs `change` under load through the first `nodes` nodes. Asserts that no query or event fails, and that every
/// acknowledged event is stored.
pub(crate) fn under_load(
    cluster: &mut TestCluster,
    name: &str,
    nodes: usize,
    change: impl FnOnce(&mut TestCluster, &GatewayPool),
) -> TrafficReport {
    let gateways = GatewayPool::new(&cluster.addresses()[..nodes]);
    let traffic = TrafficGenerator::new(name, &gateways, LOAD);
    let report = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| change(cluster, &gateways)));
        traffic.stop();
        let report = running.join().unwrap().unwrap();
        outcome.unwrap();
        report
    });
    let TrafficReport { queries, events, .. } = &report;
    assert!(queries.failures.is_empty() && events.failures.is_empty(), "{report:#?}\n{}", cluster.log_tails(10));
    assert!(
        queries.latencies.len() > 10 && events.latencies.len() > 10,
        "the workload sent too few requests: {report:#?}"
    );
    traffic.acked_events().audit_with_prefix(cluster, name).unwrap();
    report
}

/// Like [`under_load`], for changes without crashes: every write must also succeed on its first attempt.
pub(crate) fn under_load_without_failures(
    cluster: &mut TestCluster,
    name: &str,
    change: impl FnOnce(&mut TestCluster),
) {
    let report = under_load(cluster, name, 3, |cluster, _| change(cluster));
    assert!(report.failed_attempts.is_empty(), "{report:#?}\n{}", cluster.log_tails(10));
}

pub(crate) fn seed_and_train(cluster: &TestCluster) {
    let gateways = GatewayPool::new(&[]);
    TrafficGenerator::new("seed", &gateways, LOAD).seed_histories(&cluster.client(0), 8).unwrap();
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
}

#[test]
fn a_fourth_node_joins_takes_its_share_and_is_drained_again_under_load() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed_and_train(&cluster);
    let before = cluster_status(&cluster);
    under_load_without_failures(&mut cluster, "grow", |cluster| {
        cluster.add_node().unwrap();
        wait_for(cluster, "an even load", |state| {
            has_no_moves(state)
                && replica_counts(state).get(&(104, "users".into())) == Some(&6)
                && replica_counts(state).get(&(104, "items".into())) == Some(&3)
        });
    });
    let grown = cluster_status(&cluster);
    assert_balanced(&grown, 101..=104);
    // The new node needs nine replicas, and no others may have moved.
    assert_eq!(replica_ids(&before).intersection(&replica_ids(&grown)).count(), 36 - 9);
    assert_eq!(cluster.client(3).recommend("u5", 10).unwrap()["items"].as_array().unwrap().len(), 10);

    let plan = cluster.run_cli(&["nodes", "drain", "104", "--dry-run", "--output", "json"]).unwrap();
    let plan: Value = serde_json::from_str(&plan).unwrap();
    assert_eq!(plan["moves"].as_array().unwrap().len(), 9, "{plan}");
    assert!(has_no_moves(&cluster_status(&cluster)), "a dry run should start no moves");
    under_load_without_failures(&mut cluster, "shrink", |cluster| {
        cluster.run_cli(&["nodes", "drain", "104", "--wait", "--wait-timeout", "60"]).unwrap();
    });
    let shrunk = cluster_status(&cluster);
    assert_balanced(&shrunk, 101..=103);
    assert_eq!(
        replica_ids(&grown).intersection(&replica_ids(&shrunk)).count(),
        36 - 9,
        "only the nine planned replicas may move"
    );
    let refused = cluster.run_cli_unchecked(&["nodes", "drain", "103"]).unwrap();
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && text.contains("add a node first"), "{text}");

    cluster.nodes[3].terminate().unwrap();
    cluster.run_cli(&["nodes", "remove", "104", "--wait", "--wait-timeout", "60"]).unwrap();
    assert_eq!(cluster_status(&cluster)["nodes"].as_array().unwrap().len(), 3);
    cluster.nodes[3].start().unwrap();
    let start = Instant::now();
    while !cluster.nodes[3].log_tail(5).contains("was removed")
        && !cluster.nodes[3].log_tail(5).contains("not a member")
    {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{}", cluster.nodes[3].log_tail(20));
        std::thread::sleep(Duration::from_millis(50)); // between looks at its log
    }
    cluster.nodes[3].kill().unwrap();
}

#[test]
fn a_wiped_node_is_replaced_by_a_new_one_and_caught_up() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed_and_train(&cluster);
    let lost = node_id(&cluster, 2);
    replace_third_node_under_load(&mut cluster, lost);
    let state = wait_for(&cluster, "the replacement", |state| {
        has_no_moves(state) && shards(state).all(|shard| !shard["nodes"].as_array().unwrap().contains(&json!(lost)))
    });
    assert!(shards(&state).all(|shard| shard["nodes"].as_array().unwrap().contains(&json!(104))), "{state:#}");
    cluster.run_cli(&["status", "--wait"]).unwrap();
    let response = cluster.client(3).recommend("u5", 10).unwrap();
    assert_eq!(response["coverage"]["asked"], response["coverage"]["answered"], "{response}");
}

/// Wipes and removes the third node and adds a new one, while clients keep using the other two.
fn replace_third_node_under_load(cluster: &mut TestCluster, lost: u64) {
    under_load(cluster, "replace", 2, |cluster, _| {
        cluster.nodes[2].kill().unwrap();
        std::fs::remove_dir_all(cluster.dir().join("node-3")).unwrap();
        wait_for(cluster, "the node's death", |state| is_marked_down(state, lost));
        cluster.run_cli(&["nodes", "remove", &lost.to_string()]).unwrap();
        cluster.add_node().unwrap();
        wait_for(cluster, "the removal of the node", |state| state["nodes"].as_array().unwrap().len() == 3);
    });
}
