//! Tests that a shop can show its lists unedited, despite exchanged sizes, postage and regular customers.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};

/// 2020-01-01. Purchases of that year no longer hide their items.
const START_MS: u64 = 1_577_836_800_000;
const DAY_MS: u64 = 86_400_000;

fn event(customer: u64, item: &str, event_type: &str, day: u64) -> Value {
    let timestamp_ms = START_MS + day * DAY_MS + customer * 60_000;
    json!({ "user_id": format!("u{customer}"), "item_id": item, "type": event_type, "timestamp": timestamp_ms })
}

fn set_in_schema(client: &NodeClient, key: &str, value: Value) {
    let mut schema = must(client.get("/v1/schema"));
    schema[key] = value;
    must(client.put("/v1/schema", &schema));
}

/// Declares products, and stores items whose ids are a product and a size.
fn put_variants(client: &NodeClient, ids: &[&str]) {
    set_in_schema(client, "product_attribute", json!("product"));
    let items: Vec<Value> =
        ids.iter().map(|id| json!({ "item_id": id, "attributes": { "product": id.split('-').next() } })).collect();
    must(client.put("/v1/items", &json!({ "items": items })));
}

#[test]
fn returning_one_size_is_a_like_of_the_product_only_if_another_size_is_kept() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    put_variants(&client, &["shirt-M", "shirt-L", "coat-M", "coat-L", "hat-M"]);
    let mut events = vec![event(0, "hat-M", "purchase", 0)];
    for customer in 0..6 {
        events.push(event(customer, "coat-M", "view", 0));
        events.extend(["shirt-M", "shirt-L", "coat-L"].map(|item| event(customer, item, "purchase", 0)));
        events.extend(["shirt-L", "coat-L"].map(|item| event(customer, item, "return", 5)));
    }
    client.ingest(&events).unwrap();

    eventually("the shirt is the most popular product, and the coat the least", || {
        let ids = item_ids(&client.get("/v1/popular").unwrap().1);
        ids.iter().filter_map(|id| id.split('-').next()).eq(["shirt", "hat", "coat"])
    });
}
