//! Tests the JSON form of positions, ids and attributes.

use crate::fake_cluster::*;
use crate::http::send;
use docent_types::EventId;
use serde_json::json;
use std::sync::Arc;

#[tokio::test]
async fn the_position_of_an_event_counts_from_one() {
    let gateway = FakeCluster::new().gateway();
    let body = json!({"events": [
        {"user_id": "ann", "item_id": "i1", "position": 1},
        {"user_id": "ann", "item_id": "i1", "position": 0},
    ]});
    let (_, response) = send(&gateway, "POST", "/v1/events", body.to_string()).await;
    assert_eq!(response["results"][0]["outcome"], "accepted");
    let error = &response["results"][1]["error"];
    assert_eq!(error["field"], "events[1].position");
    assert!(error["message"].as_str().unwrap().contains("count from 1"), "{error}");
}

#[tokio::test]
async fn an_integer_id_is_stored_as_its_exact_digits() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let above_f64 = (1_u64 << 53) + 1;
    let body = json!({"events": [{"event_id": above_f64, "user_id": u64::MAX, "item_id": i64::MIN}]});
    let (_, response) = send(&gateway, "POST", "/v1/events", body.to_string()).await;
    assert_eq!(response["results"][0]["outcome"], "accepted", "{response}");
    let event_key = (user_id("18446744073709551615"), EventId::new("9007199254740993").unwrap());
    assert!(fake.state().stored_events.contains(&event_key));

    let body = json!({"items": [{"item_id": above_f64}]});
    assert_eq!(send(&gateway, "PUT", "/v1/items", body.to_string()).await.0, 200);
    assert_eq!(send(&gateway, "GET", "/v1/items/9007199254740993", "").await.1["item_id"], "9007199254740993");
}

/// The method, the path, a body with the placeholder `ID`, and the field that holds it.
const ID_FIELDS: &[(&str, &str, &str, &str)] = &[
    ("POST", "/v1/events", r#"{"events":[{"user_id":"u","item_id":ID}]}"#, "events[0].item_id"),
    ("POST", "/v1/events", r#"{"events":[{"user_id":"u","item_id":"i","session_id":ID}]}"#, "events[0].session_id"),
    ("PUT", "/v1/items/7", r#"{"item_id":ID}"#, "item_id"),
    ("PATCH", "/v1/items", r#"{"items":[{"item_id":ID}]}"#, "items[0].item_id"),
    ("PUT", "/v1/users", r#"{"users":[{"user_id":ID}]}"#, "users[0].user_id"),
    ("PUT", "/v1/users/7", r#"{"user_id":ID}"#, "user_id"),
    ("PUT", "/v1/users/ann", r#"{"blocks":[ID]}"#, "blocks[0]"),
    ("PUT", "/v1/users/ann/blocks", r#"{"item_ids":["i1",ID]}"#, "item_ids[1]"),
    ("PATCH", "/v1/users/ann", r#"{"block":[ID]}"#, "block[0]"),
    ("PATCH", "/v1/users/ann", r#"{"unblock":[ID]}"#, "unblock[0]"),
    ("POST", "/v1/users/ann/merge", r#"{"from":ID}"#, "from"),
    ("POST", "/v1/recommend", r#"{"user_id":ID}"#, "user_id"),
    ("POST", "/v1/recommend", r#"{"item_ids":[ID]}"#, "item_ids[0]"),
    ("POST", "/v1/recommend", r#"{"events":[{"item_id":ID}]}"#, "events[0].item_id"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","exclude_ids":[ID]}"#, "exclude_ids[0]"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","candidates":[ID]}"#, "candidates[0]"),
    ("POST", "/v1/recommend", r#"{"user_id":"ann","pins":[{"item_id":ID,"position":1}]}"#, "pins[0].item_id"),
    ("PUT", "/v1/scenarios/home", r#"{"pins":[{"item_id":ID,"position":1}]}"#, "pins[0].item_id"),
];

#[tokio::test]
async fn every_id_field_takes_integers_and_rejects_other_numbers() {
    let gateway = FakeCluster::new().gateway();
    for (method, path, body, field) in ID_FIELDS {
        // The fake cluster cannot carry out all of these requests, but only the gateway rejects one as invalid.
        let (status, response) = send(&gateway, method, path, body.replace("ID", "7")).await;
        assert_ne!(status, 400, "{method} {path} {body}: {response}");

        for number in ["7.5", "9007199254740993.0", "7e20", "18446744073709551616"] {
            let (status, response) = send(&gateway, method, path, body.replace("ID", number)).await;
            assert_eq!(status, 400, "{method} {path} {body} with {number}");
            assert_eq!(response["error"]["field"], *field, "{response}");
            assert!(response["error"]["message"].as_str().unwrap().contains("64-bit integer"), "{response}");
        }
    }
}

/// Returns a cluster whose items all have the same attributes. `weight` does not match its type, and `sku` has none.
fn cluster_with_declared_attributes() -> FakeCluster {
    let fake = FakeCluster::new();
    let declared = [("in_stock", "flag"), ("price", "number"), ("colours", "tags"), ("weight", "number")];
    let types = declared.map(|(name, type_name)| (name.to_owned(), type_name.parse().unwrap()));
    Arc::make_mut(&mut fake.state().metadata.collections.default_collection_mut().schema).attributes.items =
        types.into();

    let stored = [("in_stock", "false"), ("price", "9.5"), ("colours", "red|blue"), ("weight", "N/A"), ("sku", "12")];
    for item in fake.state().items.values_mut() {
        item.state.item.attributes = stored.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    }
    fake
}

#[tokio::test]
async fn attributes_are_returned_in_their_declared_types() {
    let gateway = cluster_with_declared_attributes().gateway();
    let expected = json!({"in_stock": false, "price": 9.5, "colours": ["red", "blue"], "weight": "N/A", "sku": "12"});
    for (method, path, body, pointer) in [
        ("GET", "/v1/items/i1", "", "/attributes"),
        ("GET", "/v1/popular", "", "/items/0/item/attributes"),
        ("POST", "/v1/recommend", r#"{"user_id":"ann"}"#, "/items/0/item/attributes"),
        (
            "POST",
            "/v1/recommend:batch",
            r#"{"queries":[{"user_id":"ann"}]}"#,
            "/results/0/answer/items/0/item/attributes",
        ),
    ] {
        let (_, response) = send(&gateway, method, path, body).await;
        assert_eq!(response.pointer(pointer), Some(&expected), "{path}: {response}");
    }
}

#[tokio::test]
async fn an_item_can_be_written_back_but_a_new_value_must_match_its_type() {
    let fake = cluster_with_declared_attributes();
    let gateway = fake.gateway();
    let before = fake.state().items[&item_id("i1")].state.item.clone();
    let (_, mut item) = send(&gateway, "GET", "/v1/items/i1", "").await;
    assert_eq!(send(&gateway, "PUT", "/v1/items/i1", item.to_string()).await.0, 200);
    assert_eq!(fake.state().items[&item_id("i1")].state.item, before);

    item["attributes"]["weight"] = json!("heavy");
    let (_, response) = send(&gateway, "PUT", "/v1/items/i1", item.to_string()).await;
    assert_eq!(response["error"]["field"], "attributes.weight", "{response}");
    let (_, response) = send(&gateway, "PUT", "/v1/items/new", r#"{"attributes":{"weight":"N/A"}}"#).await;
    assert_eq!(response["error"]["field"], "attributes.weight", "{response}");
}
