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

#[test]
fn similar_items_learn_which_attribute_must_agree() {
    let cluster = start_single_node();
    let client = &cluster.client(0);
    // The other attributes are rarer than the seller, so content alone prefers them.
    let item = |id: &str, number: i64| {
        let attributes = json!({
            "seller": format!("s{}", number / 20),
            "batch": format!("b{}", number % 241),
            "shelf": format!("s{}", number % 251),
            "crate": format!("c{}", number % 257),
        });
        json!({ "item_id": id, "attributes": attributes })
    };
    let mut items: Vec<Value> = (0..3_000).map(|number: i64| item(&number.to_string(), number)).collect();
    items.push(item("unseen", 0));
    for batch in items.chunks(500) {
        must(client.put("/v1/items", &json!({ "items": batch })));
    }
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let mut events = Vec::new();
    for user in 0..900 {
        for view in 0..3 {
            let number: i64 = user % 150 * 20 + user / 150 * 3 + view;
            events.push(event(user, &number.to_string(), "view", now_ms - DAY_MS + (view - 40 * user) * MINUTE_MS));
        }
    }
    for batch in events.chunks(900) {
        client.ingest(batch).unwrap();
    }
    cluster.run_cli(&["train", "--algorithm", "hybrid", "--wait", "--force"]).unwrap();

    let metrics = &must(client.get("/v1/models"))["models"][0]["metrics"];
    assert!(metrics["similar.weight.same.seller"].as_f64().is_some_and(|weight| weight > 1.0), "{metrics}");
    eventually("an item without views gets the items of its seller", || {
        let similar = item_ids(&must(client.get("/v1/items/unseen/similar?n=5")));
        similar.iter().filter(|id| id.parse::<u32>().is_ok_and(|number| number < 20)).count() == 5
    });
}

#[test]
fn similar_items_compare_an_undeclared_price_as_a_number() {
    let cluster = start_single_node();
    let client = &cluster.client(0);
    let mut items = Vec::new();
    for (class, price) in [("cheap", 2_100_u32), ("dear", 40_000)] {
        for number in 0..6 {
            let attributes = json!({ "price": (price + 10 * number).to_string() });
            items.push(json!({ "item_id": format!("{number}-{class}"), "title": "car", "attributes": attributes }));
        }
    }
    must(client.put("/v1/items", &json!({ "items": items })));
    cluster.run_cli(&["train", "--wait", "--force"]).unwrap();
    eventually("a dear car gets the other dear ones", || {
        let similar = item_ids(&must(client.get("/v1/items/0-dear/similar?n=5")));
        similar.iter().filter(|id| id.ends_with("dear")).count() == 5
    });
}
