//! Helpers that the tests of several topics share.

use docent_chaos::client::HttpResponse;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Starts a cluster of three nodes and a single coordinator, which suffices unless coordinators fail.
pub(crate) fn start_cluster() -> TestCluster {
    TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap()
}

/// Starts a cluster of one node and one coordinator.
pub(crate) fn start_single_node() -> TestCluster {
    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    TestCluster::start(&options).unwrap()
}

/// Asserts that a request got status 200, and returns the body of the response.
#[track_caller]
pub(crate) fn must(response: anyhow::Result<HttpResponse>) -> Value {
    let (status, body) = response.unwrap();
    assert_eq!(status, 200, "{body}");
    body
}

/// Polls `condition` until it is true, and panics after a minute. `what` describes the awaited state.
#[track_caller]
pub(crate) fn eventually(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20)); // between polls of other processes
    }
}

/// Returns the first row that names an item of the history. One that popularity alone would list names none.
#[track_caller]
pub(crate) fn first_row_with_reasons(response: &Value) -> &Value {
    let row = response["items"].as_array().unwrap().iter().find(|row| row["reasons"][0].is_object());
    row.unwrap_or_else(|| panic!("no row has a reason: {response}"))
}
