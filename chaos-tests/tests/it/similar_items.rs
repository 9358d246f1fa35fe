//! Tests that similar items are alternatives, and not best sellers, complements or old items that nobody wanted.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;
const KINDS_AND_ACCESSORIES: [(&str, &str); 3] = [("camera", "card"), ("printer", "ink"), ("tent", "pegs")];

fn event(user: i64, item: &str, event_type: &str, timestamp_ms: i64) -> Value {
    json!({ "user_id": format!("u{user}"), "item_id": item, "type": event_type, "timestamp": timestamp_ms })
}

/// Each visitor looks at the voucher, compares five of eight models, and buys one with its accessory.
fn visits(now_ms: i64) -> Vec<Value> {
    let mut events = Vec::new();
    for user in 0..240 {
        let (kind, accessory) = KINDS_AND_ACCESSORIES[user as usize % 3];
        let start_ms = now_ms - (1 + user % 19) * DAY_MS;
        events.push(event(user, "voucher", "view", start_ms - MINUTE_MS));
        for view in 0..5 {
            events.push(event(user, &format!("{kind}-{}", (user / 3 + view) % 8), "view", start_ms + view * MINUTE_MS));
        }
        for item in [format!("{kind}-{}", user / 3 % 8).as_str(), accessory] {
            events.push(event(user, item, "purchase", start_ms + 10 * MINUTE_MS));
        }
    }
    events
}

fn similar_to_a_camera(client: &NodeClient) -> Vec<String> {
    item_ids(&must(client.get("/v1/items/camera-1/similar?n=4")))
}

#[test]
fn similar_items_are_alternatives_and_include_new_ones() {
    let cluster = start_single_node();
    let client = &cluster.client(0);
    let mut items = vec![json!({ "item_id": "unwanted", "title": "camera" })];
    for (kind, _) in KINDS_AND_ACCESSORIES {
        items.extend((0..8).map(|model| json!({ "item_id": format!("{kind}-{model}"), "title": kind })));
    }
    must(client.put("/v1/items", &json!({ "items": items })));
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    client.ingest(&visits(now_ms)).unwrap();
    cluster.run_cli(&["train", "--wait", "--force"]).unwrap();

    eventually("the four most similar items are cameras that people like", || {
        similar_to_a_camera(client).iter().filter(|id| id.starts_with("camera-")).count() == 4
    });
    must(client.put("/v1/items", &json!({ "items": [{ "item_id": "new", "title": "camera" }] })));
    eventually("the new camera is among them", || similar_to_a_camera(client).iter().any(|id| id == "new"));

    let models = must(client.get("/v1/models"));
    let metrics = &models["models"][0]["metrics"];
    for name in ["similar.agreement", "similar.item_knn_agreement"] {
        assert!(metrics[name].as_f64().is_some_and(|value| value > 0.1 && value <= 1.0), "{name}: {metrics}");
    }
}
