//! Tests requests whose cost could be out of proportion to their size, and filters over values of the wrong type.

use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

/// The number of large items. Together they exceed the size that a single write may change.
const LARGE_ITEMS: usize = 80;

#[test]
fn costly_requests_are_served_within_bounds_and_wrong_types_are_reported() {
    let node_settings = format!("gateway.memory_bytes_max = {}\nmemory_budget_bytes = {}", 32 << 20, 1_000_000_000);
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        node_settings,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);

    a_comparison_with_values_of_another_type_warns(&client);
    what_large_shops_bring_is_accepted(&client);
    put_large_items(&client);
    a_batch_does_not_wait_for_its_own_memory(&client);
    a_patch_of_many_large_items_is_applied_in_order(&client);
    each_part_of_the_memory_budget_reports_its_limit_and_usage(&client);
}

#[test]
fn items_that_together_exceed_a_message_between_nodes_are_imported_and_read() {
    const ITEM_COUNT: usize = 1_000;
    // One of the nodes has all items, and the other none.
    let options = TestClusterOptions {
        nodes: 2,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["item_attributes"] = json!({ "embedding": "vector 3072" });
    must(client.put("/v1/schema", &schema));

    let vector = vec!["-0.012345678"; 3_072].join(",");
    let mut catalog = String::from("item_id,title,embedding\n");
    let mut orders = String::from("order_id,user_id,item_id,quantity,timestamp\n");
    for at in 0..ITEM_COUNT {
        catalog += &format!("i{at},Item {at},\"{vector}\"\n");
        orders += &format!("o{at},u{at},i{at},1,2025-03-01T10:00:00Z\n");
    }
    assert!(catalog.len() > docent_types::limits::MAX_MESSAGE_BYTES);
    for (name, text) in [("items.csv", catalog), ("orders.csv", orders)] {
        let file = cluster.dir().join(name);
        std::fs::write(&file, text).unwrap();
        cluster.run_cli(&["import", file.to_str().unwrap()]).unwrap();
    }

    let query = json!({ "user_id": "new", "n": ITEM_COUNT, "deadline_ms": 20_000 });
    for client in [client, cluster.client(1)] {
        let list = || client.post("/v1/recommend", &query).unwrap().1;
        eventually("all items are listed", || {
            list()["items"].as_array().is_some_and(|items| items.len() == ITEM_COUNT)
        });
        for item in list()["items"].as_array().unwrap() {
            assert_eq!(item["item"]["attributes"]["embedding"].as_array().map(Vec::len), Some(3_072));
        }
    }
    cluster.run_cli(&["recommend", "new", "-n", "1000", "--timeout", "30"]).unwrap();
}

fn each_part_of_the_memory_budget_reports_its_limit_and_usage(client: &NodeClient) {
    let limits = client.memory_parts("docent_memory_limit_bytes").unwrap();
    assert_eq!([limits["requests"], limits["log"]].map(|bytes| bytes as u64), [32 << 20, 10_000_000]);
    assert!(limits.values().sum::<f64>() < 500_000_000.0, "{limits:?}");
    let used = client.memory_parts("docent_memory_used_bytes").unwrap();
    assert!(limits.keys().all(|part| used.contains_key(part)), "{used:?}");
    assert!(used["log"] > 0.0 && used["log"] <= limits["log"], "{used:?}");
}

fn a_comparison_with_values_of_another_type_warns(client: &NodeClient) {
    let cheap = || client.post("/v1/recommend", &json!({ "user_id": "u", "filter": "price < 20" }));
    must(client.put("/v1/items/spork", &json!({ "attributes": { "price": "2.50 EUR" } })));
    eventually("popularity is counted", || cheap().unwrap().0 == 200);
    let warnings = must(cheap())["warnings"].to_string();
    assert!(warnings.contains("price is compared with a number"), "{warnings}");

    must(client.put("/v1/items/spork", &json!({ "attributes": { "price": 2.5 } })));
    let response = must(cheap());
    assert_eq!(item_ids(&response), ["spork"]);
    assert!(!response["warnings"].to_string().contains("is compared with"), "{response}");
}

fn what_large_shops_bring_is_accepted(client: &NodeClient) {
    let mut schema = must(client.get("/v1/schema"));
    schema["item_attributes"] = json!({ "fits": "tags", "embedding": "vector 3072" });
    must(client.put("/v1/schema", &schema));
    let vehicles: Vec<String> = (0..2_000).map(|at| format!("Make Model {at} 2.0 TDI")).collect();
    let mut attributes = json!({ "fits": vehicles, "embedding": vec![-0.012_345_678_901_234_5; 3_072] });
    for at in 0..500 {
        attributes[format!("column{at}")] = json!("x");
    }
    must(client.put("/v1/items/part", &json!({ "description": "word ".repeat(20_000), "attributes": attributes })));
    must(client.patch("/v1/items/part", &json!({ "attributes": { "price": 9 } })));
    let event = json!({ "event_id": "e".repeat(200), "user_id": "mechanic", "item_id": "part" });
    assert_eq!(must(client.post("/v1/events", &json!({ "events": [event] })))["results"][0]["outcome"], "accepted");

    let ids: Vec<String> = (0..1_000).map(|at| format!("'gid://shopify/ProductVariant/4000000000{at:04}'")).collect();
    let filter = format!("id in [{}, 'part'] and fits == 'Make Model 1999 2.0 TDI'", ids.join(", "));
    assert_eq!(item_ids(&must(client.post("/v1/recommend", &json!({ "user_id": "u", "filter": filter })))), ["part"]);
    must(client.delete("/v1/items/part"));
}

fn put_large_items(client: &NodeClient) {
    let text = "x".repeat(2_000);
    let attributes: serde_json::Map<String, Value> = (0..60).map(|at| (format!("a{at}"), json!(text))).collect();
    for first in (0..LARGE_ITEMS).step_by(20) {
        let item = |at: usize| json!({ "item_id": format!("i{at}"), "attributes": attributes });
        let items: Vec<Value> = (first..first + 20).map(item).collect();
        must(client.put("/v1/items", &json!({ "items": items })));
    }
}

/// Each query reads a pool of 50 items, 6 MB, and returns one of them.
fn a_batch_does_not_wait_for_its_own_memory(client: &NodeClient) {
    let caps = json!([{ "by": "a0", "max": 1 }]);
    let query = json!({ "user_id": "u", "n": 1, "diversity": 0.5, "caps": caps, "deadline_ms": 20_000 });
    let response = must(client.post("/v1/recommend:batch", &json!({ "queries": vec![query; 6] })));
    for result in response["results"].as_array().unwrap() {
        assert_eq!(result["error"], Value::Null);
    }
}

fn a_patch_of_many_large_items_is_applied_in_order(client: &NodeClient) {
    let change = |at: usize| json!({ "item_id": format!("i{}", at % LARGE_ITEMS), "title": at.to_string() });
    let mut changes: Vec<Value> = (0..LARGE_ITEMS + 2).map(change).collect();
    changes.push(json!({ "item_id": "unknown" }));
    let response = must(client.patch("/v1/items", &json!({ "items": changes })));
    assert_eq!(response["missing"], json!(["unknown"]));
    for at in [2, LARGE_ITEMS - 1, LARGE_ITEMS + 1] {
        let item = must(client.get(&format!("/v1/items/i{}", at % LARGE_ITEMS)));
        assert_eq!(item["title"], at.to_string());
    }
}
