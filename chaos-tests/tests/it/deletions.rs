//! Checks that deleted items and erased users do not reappear through old events, the live model or a restart.

use crate::support::start_single_node;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const USERS: u64 = 60;
/// The items that the test deletes. Every user has events for both, and for some of 30 other items.
const DELETED_ITEMS: [&str; 2] = ["kettle", "lamp"];
const ERASED_USER: &str = "u1";

/// Returns JSON lines of events without ids or timestamps, as users often import them.
fn events_file() -> String {
    let mut text = String::new();
    for user in 0..USERS {
        let mut items = BTreeSet::from(DELETED_ITEMS.map(str::to_owned));
        items.extend((0..6).map(|number| format!("i{}", (user * 7 + number * number) % 30)));
        for item in items {
            text += &json!({ "user_id": format!("u{user}"), "item_id": item }).to_string();
            text.push('\n');
        }
    }
    text
}

fn import(cluster: &TestCluster, path: &str) -> Value {
    let printed = cluster.run_cli(&["import", "jsonl", path, "--output", "json"]).unwrap();
    serde_json::from_str::<Value>(&printed).unwrap()["sources"][0].clone()
}

fn event_count(client: &NodeClient, item: &str) -> u64 {
    client.get(&format!("/v1/items/{item}")).unwrap().1["events"].as_u64().unwrap_or_default()
}

/// Asserts that no node returns a deleted item, either as a result or as a reason, and that none knows the erased user.
fn assert_still_deleted(cluster: &TestCluster) {
    for client in (0..3).map(|node| cluster.client(node)) {
        let mut responses = vec![client.get("/v1/popular?n=1000").unwrap().1];
        responses.extend((0..8).map(|item| client.get(&format!("/v1/items/i{item}/similar?n=50")).unwrap().1));
        for user in (0..10).map(|user| format!("u{user}")) {
            responses.push(client.recommend_with(json!({ "user_id": user, "n": 50, "explain": true })).unwrap());
        }
        for item in DELETED_ITEMS {
            assert_eq!(
                client.get(&format!("/v1/items/{item}")).unwrap().0,
                404,
                "the deleted item {item} has reappeared"
            );
            for response in &responses {
                let reasons = response["items"].as_array().unwrap().iter().flat_map(|item| item["reasons"].as_array());
                let mut reason_ids = reasons.flatten().map(|reason| reason["item_id"].as_str().unwrap());
                assert!(
                    !item_ids(response).iter().any(|id| id == item),
                    "the deleted item {item} is recommended: {response}"
                );
                assert!(
                    reason_ids.all(|id| id != item),
                    "the deleted item {item} appears in an explanation: {response}"
                );
            }
        }
        assert_eq!(client.get(&format!("/v1/users/{ERASED_USER}")).unwrap().0, 404, "the erased user has reappeared");
    }
}

#[test]
fn importing_the_same_file_again_restores_no_deleted_item_or_user() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("events.jsonl");
    std::fs::write(&path, events_file()).unwrap();
    let path = path.to_str().unwrap();
    let first = import(&cluster, path);
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--epochs", "3", "--force", "--wait"]).unwrap();
    let client = cluster.client(0);
    let start = Instant::now();
    while DELETED_ITEMS.iter().any(|item| event_count(&client, item) < USERS) {
        assert!(
            start.elapsed() < Duration::from_secs(60),
            "timed out waiting for the items' event counts to be published"
        );
        std::thread::sleep(Duration::from_millis(50)); // between polls of another process
    }
    let erased_event_count = client.get(&format!("/v1/users/{ERASED_USER}")).unwrap().1["events"].as_u64().unwrap();
    cluster.run_cli(&["items", "take-down", DELETED_ITEMS[1]]).unwrap();
    DELETED_ITEMS.iter().for_each(|item| drop(cluster.run_cli(&["items", "delete", item]).unwrap()));
    cluster.run_cli(&["users", "erase", ERASED_USER]).unwrap();
    assert_still_deleted(&cluster);

    let second = import(&cluster, path);
    assert_eq!((&second["accepted"], &second["deleted"]), (&json!(0), &json!(erased_event_count)), "{second}");
    assert_eq!(second["duplicate"].as_u64().unwrap() + erased_event_count, first["accepted"].as_u64().unwrap());
    for node in 0..3 {
        let late = json!({ "user_id": "late", "item_id": DELETED_ITEMS[node % 2] });
        assert_eq!(cluster.client(node).ingest(&[late]).unwrap(), ["accepted"]);
    }
    assert_still_deleted(&cluster);
    cluster.kill_all_and_restart().unwrap();
    assert_still_deleted(&cluster);

    // Only an explicit PUT recreates an item. It immediately has its events again, and stays taken down if it was.
    let client = cluster.client(1);
    for item in DELETED_ITEMS {
        assert_eq!(client.put(&format!("/v1/items/{item}"), &json!({ "title": item })).unwrap().0, 200);
        assert!(
            event_count(&client, item) >= USERS - 1,
            "{item} was put again, but its earlier events are not counted"
        );
    }
    let popular = item_ids(&client.get("/v1/popular?n=1000").unwrap().1);
    assert!(popular[0] == DELETED_ITEMS[0] && !popular.contains(&DELETED_ITEMS[1].to_owned()), "{popular:?}");
}

/// Regression test: a client that resent its queued events undid the erasure.
#[test]
fn an_erased_user_stays_erased_when_old_events_are_sent_again() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let old = [json!({ "event_id": "e", "user_id": "ann", "item_id": "lamp", "timestamp": 1_600_000_000_000u64 })];
    assert_eq!(client.ingest(&old).unwrap(), ["accepted"]);
    cluster.run_cli(&["users", "erase", "ann"]).unwrap();
    assert_eq!(client.get("/v1/users/ann").unwrap().0, 404);
    client.ingest(&old).unwrap();
    let (status, user) = client.get("/v1/users/ann").unwrap();
    assert_eq!(status, 404, "the erased user has reappeared: {user}");
}

/// Regression test: a late event must not recreate the deleted item that it refers to.
#[test]
fn a_deleted_item_stays_deleted_when_a_late_event_names_it() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    assert_eq!(client.put("/v1/items/lamp", &json!({ "title": "Lamp" })).unwrap().0, 200);
    cluster.run_cli(&["items", "delete", "lamp"]).unwrap();
    assert_eq!(client.get("/v1/items/lamp").unwrap().0, 404);
    assert_eq!(client.ingest(&[json!({ "user_id": "ann", "item_id": "lamp" })]).unwrap(), ["accepted"]);
    let (status, item) = client.get("/v1/items/lamp").unwrap();
    assert_eq!(status, 404, "the deleted item has reappeared: {item}");
}
