//! Tests the `transitions` algorithm on a cluster: recommendations follow the order in which users interacted with
//! items.

use crate::support::start_cluster;
use docent_chaos::client::item_ids;
use serde_json::{Value, json};

/// Returns a user's likes, one minute apart. They are listed newest first, to check that timestamps determine their
/// order and not the order of arrival.
fn likes_in_order(user: &str, items: &[&str]) -> Vec<Value> {
    let mut events = Vec::new();
    for (step, item) in items.iter().enumerate().rev() {
        let timestamp = 1_700_000_000_000 + 60_000 * step;
        events.push(
            json!({ "event_id": item, "user_id": user, "item_id": item, "type": "like", "timestamp": timestamp }),
        );
    }
    events
}

#[test]
fn the_next_item_follows_the_newest_one_by_the_documented_weights() {
    let cluster = start_cluster();
    let series = [["tent", "mat", "stove", "pot"], ["rod", "line", "hook", "net"]];
    let events: Vec<Value> = (0..8).flat_map(|user| likes_in_order(&format!("u{user}"), &series[user % 2])).collect();
    cluster.client(0).ingest(&events).unwrap();
    let flags = "--algorithm transitions --window 2 --decay 0.5 --recency 0.25 --source-exponent 1 --target-exponent 0";
    cluster.run_cli(&format!("train --wait --holdout 0 {flags}").split(' ').collect::<Vec<_>>()).unwrap();

    cluster
        .client(1)
        .ingest(&[likes_in_order("ada", &["tent", "rod"]), likes_in_order("ben", &["rod", "tent"])].concat())
        .unwrap();
    for (user, expected) in [("ada", ["line", "hook", "mat", "stove"]), ("ben", ["mat", "stove", "line", "hook"])] {
        let (_, response) =
            cluster.client(2).get(&format!("/v1/users/{user}/recommendations?n=5&explain=true")).unwrap();
        assert_eq!(item_ids(&response)[..4], expected, "{response}");
        for (item, score) in response["items"].as_array().unwrap().iter().zip([1.0, 0.5, 0.25, 0.125]) {
            assert_eq!([&item["score"], &item["reasons"][0]["contribution"]], [&json!(score); 2], "{response}");
        }
        assert_eq!(
            response["items"][4]["source"], "popular",
            "an item three steps away is outside the window, so it should be backfill: {response}"
        );
    }
    cluster.client(0).ingest(&likes_in_order("ada", &["tent", "rod", "stove"])).unwrap();
    assert_eq!(
        item_ids(&cluster.client(1).recommend("ada", 1).unwrap()),
        ["pot"],
        "a click should affect the next recommendation immediately"
    );
    assert_eq!(item_ids(&cluster.client(1).get("/v1/items/rod/similar").unwrap().1), ["line", "hook"]);
}
