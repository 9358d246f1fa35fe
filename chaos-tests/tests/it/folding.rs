//! Tests that folding live events into blocks changes nothing that a client sees.

use crate::backup::digests;
use crate::support::{eventually, must};
use docent_chaos::client::item_ids;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

/// Returns the number of events that the nodes have folded since they were started.
pub(crate) fn folded_count(cluster: &TestCluster) -> f64 {
    (0..cluster.nodes.len()).map(|index| cluster.client(index).metric("docent_events_folded_total").unwrap()).sum()
}

pub(crate) fn wait_until_migrated(cluster: &TestCluster) {
    eventually("the status shows no migration", || {
        let status = must(cluster.client(0).get("/v1/cluster"));
        // Only the coordinators know the progress.
        !status.to_string().contains("coordinators_unreachable") && status["event_migration_percent"].is_null()
    });
}

/// Returns the lines of an export of all events.
pub(crate) fn export_events(cluster: &TestCluster) -> Vec<String> {
    cluster.run_cli(&["export", "events"]).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn folded_events_give_the_same_exports_lists_and_digests_and_keep_their_ids() {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: 2,
        coordinators: 1,
        replication: 2,
        user_shards: 1,
        item_shards: 1,
        node_settings: "fold_interval_s = 1000000".to_owned(),
        ..TestClusterOptions::default()
    })
    .unwrap();
    let event = |number: i64| {
        let user_id = format!("u{}", number % 3);
        let item_id = format!("i{}", number % 7);
        let timestamp = 1_700_000_000_000 + number;
        json!({ "event_id": format!("e{number}"), "user_id": user_id, "item_id": item_id, "type": "purchase",
            "timestamp": timestamp })
    };
    // The shard's first pass is due at once, and must not fold the events below.
    cluster.client(0).ingest(&[event(100)]).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(1)); // A heartbeat reports a shard that awaits that pass.
    wait_until_migrated(&cluster);
    let events: Vec<Value> = (0..30).map(event).collect();
    for event in &events {
        assert_eq!(cluster.client(0).ingest(std::slice::from_ref(event)).unwrap(), ["accepted"]);
    }
    let observe = |cluster: &TestCluster| {
        let client = cluster.client(0);
        let list = item_ids(&must(client.get("/v1/users/u1/buy-again")));
        (export_events(cluster), must(client.get("/v1/users/u1/events")), list, digests(cluster).unwrap())
    };
    let before = observe(&cluster);

    for node in &mut cluster.nodes {
        node.environment.push(("DOCENT_NODE__FOLD_INTERVAL_S".to_owned(), "1".to_owned()));
    }
    cluster.kill_all_and_restart().unwrap();
    eventually("the events are folded", || folded_count(&cluster) > 0.0);
    assert_eq!(observe(&cluster), before);

    let client = cluster.client(0);
    assert_eq!(client.ingest(&events).unwrap(), ["duplicate"; 30]);
    must(client.delete("/v1/users/u1/events/e4"));
    assert_eq!(export_events(&cluster).len(), before.0.len() - 1);
}
