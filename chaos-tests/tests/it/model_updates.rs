//! Tests that a cluster trains without a command as its coordinator's clock moves on.

use crate::support::{eventually, must};
use docent_chaos::test_cluster::TestClusterOptions;
use docent_chaos::test_cluster::backend::LocalBackend;
use docent_checker::{FaultBackend, FaultKind, InjectionResult};
use serde_json::{Value, json};
use std::time::Duration;

#[test]
fn a_collection_trains_its_first_model_without_a_command() {
    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    let mut backend = LocalBackend::start(&options).unwrap();
    if let Err(reason) = backend.check_support(FaultKind::ClockJump) {
        println!("SKIPPED: {reason}");
        return;
    }
    let client = backend.cluster().client(0);
    let events: Vec<Value> = (0..300)
        .map(|index| json!({ "user_id": format!("u{}", index / 5), "item_id": format!("i{}", index % 20), "type": "like" }))
        .collect();
    client.ingest(&events).unwrap();
    assert_eq!(must(client.get("/v1/cluster"))["model_updates"], "daily");

    // The coordinator may learn of the events only after a jump, and then waits for another day.
    for _ in 0..20 {
        let jump = backend.inject(&"clock-jump coordinator-1 +86400000ms".parse().unwrap(), 7);
        assert!(matches!(jump, InjectionResult::Injected { .. }), "{jump}");
        std::thread::sleep(Duration::from_secs(1));
        if must(client.get("/v1/jobs"))["jobs"][0].is_object() {
            break;
        }
    }
    eventually("the first job has succeeded", || must(client.get("/v1/jobs"))["jobs"][0]["state"] == "succeeded");
}
