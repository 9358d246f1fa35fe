//! Tests the anonymity threshold: what fewer than k users did stays out of popular items, similar items and reasons.

use crate::support::start_cluster;
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Returns the likes of `user_count` users, each of whom likes all of `items`.
fn likes(group: &str, user_count: usize, items: &[&str]) -> Vec<Value> {
    let mut events = Vec::new();
    for user in 0..user_count {
        for item in items {
            events.push(json!({ "user_id": format!("{group}-{user}"), "item_id": item, "type": "like" }));
        }
    }
    events
}

fn sorted_items(client: &NodeClient, path: &str) -> Vec<String> {
    let mut ids = item_ids(&client.get(path).unwrap().1);
    ids.sort();
    ids
}

fn wait_for_items(client: &NodeClient, path: &str, expected: &[&str]) {
    let start = Instant::now();
    while sorted_items(client, path) != expected {
        assert!(start.elapsed() < Duration::from_secs(60), "{path}: {:?}", sorted_items(client, path));
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the items that are recommended with a reason to somebody who likes only the tent, sorted.
fn items_with_reasons(client: &NodeClient) -> Vec<String> {
    let (_, response) = client.get("/v1/users/newcomer-0/recommendations?n=10&explain=true").unwrap();
    let mut ids = Vec::new();
    for item in response["items"].as_array().unwrap() {
        if item["reasons"].as_array().is_some_and(|reasons| !reasons.is_empty()) {
            ids.push(item["id"].as_str().unwrap().to_owned());
        }
    }
    ids.sort();
    ids
}

#[test]
fn what_fewer_users_than_the_threshold_did_is_not_shown_to_others() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    // The stove is popular, but only two users connect it with the tent. Only those two like the medicine.
    let groups = [
        likes("camper", 3, &["tent", "mat"]),
        likes("cook", 5, &["stove", "pot"]),
        likes("patient", 2, &["tent", "stove", "medicine"]),
        likes("newcomer", 1, &["tent"]),
    ];
    client.ingest(&groups.concat()).unwrap();
    let train = ["train", "--algorithm", "hybrid", "--dim", "4", "--wait"];
    cluster.run_cli(&train).unwrap();
    wait_for_items(&client, "/v1/popular?window=1d", &["mat", "medicine", "pot", "stove", "tent"]);
    assert!(sorted_items(&client, "/v1/items/tent/similar").contains(&"medicine".to_owned()));
    assert!(items_with_reasons(&client).contains(&"medicine".to_owned()));

    let (_, mut schema) = client.get("/v1/schema").unwrap();
    schema["anonymity_threshold"] = json!(3);
    assert_eq!(client.put("/v1/schema", &schema).unwrap().0, 200);
    for path in ["/v1/popular", "/v1/popular?window=1d", "/v1/trending"] {
        wait_for_items(&client, path, &["mat", "pot", "stove", "tent"]);
    }

    // The live version cannot tell its rare pairs from its frequent ones, so it shows none.
    let (_, response) = client.get("/v1/items/tent/similar").unwrap();
    assert!(item_ids(&response).is_empty(), "{response}");
    assert!(response["warnings"].to_string().contains("train again"), "{response}");
    assert!(items_with_reasons(&client).is_empty());

    cluster.run_cli(&train).unwrap();
    wait_for_items(&client, "/v1/items/tent/similar", &["mat"]);
    assert!(sorted_items(&client, "/v1/items/medicine/similar").is_empty());
    assert_eq!(items_with_reasons(&client), ["mat"]);
}
