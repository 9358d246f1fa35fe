//! Checks that deleted items and erased users do not reappear through old events, the live model or a restart.

use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const USERS: u64 = 60;
/// The items that the test deletes. Every user has events for both, and for some of 30 other items.
const GONE: [&str; 2] = ["kettle", "lamp"];
const ERASED: &str = "u1";

/// Returns JSON lines of events without ids or timestamps, as users often import them.
fn file() -> String {
    let of = |user: u64| {
        let others = (0..6).map(move |n| format!("i{}", (user * 7 + n * n) % 30));
        let items: BTreeSet<String> = GONE.map(str::to_owned).into_iter().chain(others).collect();
        items.into_iter().map(move |item| json!({ "user_id": format!("u{user}"), "item_id": item }).to_string() + "\n")
    };
    (0..USERS).flat_map(of).collect()
}

fn import(cluster: &TestCluster, path: &str) -> Value {
    let told = cluster.run_cli(&["import", "jsonl", path, "--output", "json"]).unwrap();
    serde_json::from_str::<Value>(&told).unwrap()["sources"][0].clone()
}

fn events_of(client: &NodeClient, item: &str) -> u64 {
    client.get(&format!("/v1/items/{item}")).unwrap().1["events"].as_u64().unwrap_or_default()
}

/// Asserts that no node returns a deleted item, either as a result or as a reason, and that none knows the erased user.
fn nothing_is_back(cluster: &TestCluster) {
    for client in (0..3).map(|node| cluster.client(node)) {
        let mut responses = vec![client.get("/v1/popular?n=1000").unwrap().1];
        responses.extend((0..8).map(|item| client.get(&format!("/v1/items/i{item}/similar?n=50")).unwrap().1));
        for user in (0..10).map(|user| format!("u{user}")) {
            responses.push(client.recommend_with(json!({ "user_id": user, "n": 50, "explain": true })).unwrap());
        }
        for item in GONE {
            assert_eq!(client.get(&format!("/v1/items/{item}")).unwrap().0, 404, "{item} is back");
            for response in &responses {
                let reasons = response["items"].as_array().unwrap().iter().flat_map(|item| item["reasons"].as_array());
                let mut named = reasons.flatten().map(|reason| reason["item_id"].as_str().unwrap());
                assert!(!item_ids(response).iter().any(|id| id == item), "{item} is shown: {response}");
                assert!(named.all(|id| id != item), "{item} is a reason: {response}");
            }
        }
        assert_eq!(client.get(&format!("/v1/users/{ERASED}")).unwrap().0, 404, "the erased user is back");
    }
}

#[test]
fn what_was_deleted_stays_so_when_the_same_file_is_imported_again() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("events.jsonl");
    std::fs::write(&path, file()).unwrap();
    let path = path.to_str().unwrap();
    let first = import(&cluster, path);
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--epochs", "3", "--force", "--wait"]).unwrap();
    let client = cluster.client(0);
    let start = Instant::now();
    while GONE.iter().any(|item| events_of(&client, item) < USERS) {
        assert!(start.elapsed() < Duration::from_secs(60), "the counts of items were not published");
        std::thread::sleep(Duration::from_millis(50)); // between polls of another process
    }
    let of_erased = client.get(&format!("/v1/users/{ERASED}")).unwrap().1["events"].as_u64().unwrap();
    cluster.run_cli(&["items", "take-down", GONE[1]]).unwrap();
    GONE.iter().for_each(|item| drop(cluster.run_cli(&["items", "delete", item]).unwrap()));
    cluster.run_cli(&["users", "delete", ERASED]).unwrap();
    nothing_is_back(&cluster);

    let again = import(&cluster, path);
    assert_eq!((&again["accepted"], &again["deleted"]), (&json!(0), &json!(of_erased)), "{again}");
    assert_eq!(again["duplicate"].as_u64().unwrap() + of_erased, first["accepted"].as_u64().unwrap());
    for node in 0..3 {
        let late = json!({ "user_id": "late", "item_id": GONE[node % 2] });
        assert_eq!(cluster.client(node).ingest(&[late]).unwrap(), ["accepted"]);
    }
    nothing_is_back(&cluster);
    cluster.kill_all_and_restart().unwrap();
    nothing_is_back(&cluster);

    // Only an explicit PUT recreates an item. It immediately has its events again, and stays taken down if it was.
    let client = cluster.client(1);
    for item in GONE {
        assert_eq!(client.put(&format!("/v1/items/{item}"), &json!({ "title": item })).unwrap().0, 200);
        assert!(events_of(&client, item) >= USERS - 1, "{item} is back without its events");
    }
    let popular = item_ids(&client.get("/v1/popular?n=1000").unwrap().1);
    assert!(popular[0] == GONE[0] && !popular.contains(&GONE[1].to_owned()), "{popular:?}");
}

/// Regression test: a client that resent its queued events undid the erasure.
#[test]
fn an_erased_user_stays_erased_when_old_events_are_sent_again() {
    let cluster = TestCluster::start(&TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        ..TestClusterOptions::default()
    })
    .unwrap();
    let client = cluster.client(0);
    let old = [json!({ "event_id": "e", "user_id": "ann", "item_id": "lamp", "timestamp": 1_600_000_000_000u64 })];
    assert_eq!(client.ingest(&old).unwrap(), ["accepted"]);
    cluster.run_cli(&["users", "delete", "ann"]).unwrap();
    assert_eq!(client.get("/v1/users/ann").unwrap().0, 404);
    client.ingest(&old).unwrap();
    let (status, user) = client.get("/v1/users/ann").unwrap();
    assert_eq!(status, 404, "the erased user is back: {user}");
}

/// Regression test: a late event must not recreate the deleted item that it refers to.
#[test]
fn a_deleted_item_stays_deleted_when_a_late_event_names_it() {
    let cluster = TestCluster::start(&TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        ..TestClusterOptions::default()
    })
    .unwrap();
    let client = cluster.client(0);
    assert_eq!(client.put("/v1/items/lamp", &json!({ "title": "Lamp" })).unwrap().0, 200);
    cluster.run_cli(&["items", "delete", "lamp"]).unwrap();
    assert_eq!(client.get("/v1/items/lamp").unwrap().0, 404);
    assert_eq!(client.ingest(&[json!({ "user_id": "ann", "item_id": "lamp" })]).unwrap(), ["accepted"]);
    let (status, item) = client.get("/v1/items/lamp").unwrap();
    assert_eq!(status, 404, "the deleted item is back: {item}");
}
