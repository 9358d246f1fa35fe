//! Tests clusters with several collections. This file holds the helpers that the topics share.

mod backups;
mod commands;
mod copies;
mod isolation;
mod lifecycle;
mod limits;
mod lineage;
mod placement;
mod privacy;
mod wrong_clocks;

use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use serde_json::json;

/// Returns the options of a cluster with one coordinator, whose default collection has as few shards as a new one.
fn small_cluster_options(nodes: usize) -> TestClusterOptions {
    TestClusterOptions {
        nodes,
        coordinators: 1,
        replication: nodes.min(3),
        user_shards: 1,
        item_shards: 1,
        ..TestClusterOptions::default()
    }
}

/// Creates a collection, waits until every running node serves it, and returns a client of the first node in it.
pub(crate) fn create_collection(cluster: &TestCluster, name: &str) -> NodeClient {
    let running_nodes = cluster.nodes.iter().filter(|node| node.pid().is_some());
    let addrs: Vec<String> = running_nodes.map(|node| node.query_addr.clone()).collect();
    test_cluster::create_collection(&addrs, name, 1, 1).unwrap();
    cluster.client(0).with_collection(name)
}

/// Runs the CLI in a collection, asserts that it succeeds, and returns its standard output.
#[track_caller]
fn run_cli_in(cluster: &TestCluster, collection: &str, arguments: &[&str]) -> String {
    cluster.run_cli(&[arguments, &["--collection", collection]].concat()).unwrap()
}

/// Creates a key that belongs to a collection, and returns its secret.
fn create_key_in(cluster: &TestCluster, collection: &str, roles: &[&str]) -> String {
    let client = cluster.client(0).with_collection(collection);
    let created = must(client.post("/v1/keys", &json!({ "roles": roles })));
    created["secret"].as_str().unwrap().to_owned()
}

/// Drops a collection without keeping it, and waits until it is gone.
fn delete_collection(cluster: &TestCluster, name: &str) {
    let path = format!("/v1/collections/{name}");
    must(cluster.client(0).delete(&format!("{path}?confirm={name}&keep=0s")));
    eventually("the collection is deleted", || cluster.client(0).get(&path).unwrap().0 == 404);
}
