//! Tests filters that refer to the viewed item and to the user's history.

use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

fn start_school() -> TestCluster {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 2,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let items = json!([
        { "item_id": "algebra", "attributes": { "price": 10, "course": "algebra" } },
        { "item_id": "calculus", "attributes": { "price": 20, "needs": ["algebra"] } },
        { "item_id": "physics", "attributes": { "price": 30, "needs": ["algebra", "calculus"] } },
        { "item_id": "drawing" },
    ]);
    let client = cluster.client(0);
    must(client.put("/v1/items", &json!({ "items": items })));
    eventually("the items are served", || item_ids(&client.recommend("nobody", 10).unwrap()).len() == 4);
    cluster
}

fn sorted_ids(response: &Value) -> Vec<String> {
    let mut ids = item_ids(response);
    ids.sort();
    ids
}

fn send_event(client: &NodeClient, user: &str, event_type: &str, item: &str) {
    client.ingest(&[json!({ "user_id": user, "type": event_type, "item_id": item })]).unwrap();
}

#[track_caller]
fn assert_warns(response: &Value, warning: &str) {
    assert!(response["warnings"].to_string().contains(warning), "{response}");
}

#[test]
fn one_scenario_lists_what_is_cheaper_than_any_viewed_item() {
    let cluster = start_school();
    let client = cluster.client(0);
    must(client.put("/v1/scenarios/cheaper", &json!({ "filter": "price < item.price", "backfill": true })));
    let cheaper = |item: &str| must(client.get(&format!("/v1/items/{item}/similar?scenario=cheaper")));
    assert_eq!(sorted_ids(&cheaper("physics")), ["algebra", "calculus"]);
    assert_eq!(sorted_ids(&cheaper("calculus")), ["algebra"]);
    assert!(sorted_ids(&cheaper("drawing")).is_empty());
    assert_warns(&cheaper("drawing"), "item.price equals nothing");

    let recommend = |request: Value| client.recommend_with(request).unwrap();
    let basket = recommend(json!({ "item_ids": ["drawing", "calculus"], "scenario": "cheaper" }));
    assert_eq!(sorted_ids(&basket), ["algebra"]);
    assert_warns(&recommend(json!({ "user_id": "ada", "scenario": "cheaper" })), "have a viewed item");

    let guarded = recommend(json!({ "item_ids": ["drawing"], "filter": "not has(item.price) or price < item.price" }));
    assert_eq!(sorted_ids(&guarded), ["algebra", "calculus", "physics"]);
    assert!(!guarded["warnings"].to_string().contains("item.price"), "{guarded}");
}

#[test]
fn a_course_is_offered_once_all_its_prerequisites_are_completed() {
    let cluster = start_school();
    let client = &cluster.client(0);
    let filter = "all(needs) in history('complete')";
    must(client.put("/v1/scenarios/next", &json!({ "filter": filter })));
    let recommend = |request: Value| client.recommend_with(request).unwrap();
    let next = |user: &str| recommend(json!({ "user_id": user, "scenario": "next" }));
    assert_eq!(sorted_ids(&next("ada")), ["algebra", "drawing"]);

    send_event(client, "ada", "complete", "algebra");
    send_event(client, "ada", "view", "calculus");
    assert_eq!(sorted_ids(&next("ada")), ["calculus", "drawing"]);
    assert_eq!(must(client.get("/v1/explain/ada/physics?scenario=next"))["clause"], filter);
    let events = json!([{ "item_id": "calculus", "type": "complete" }]);
    let with_basket = recommend(json!({ "user_id": "ada", "events": events, "scenario": "next" }));
    assert_eq!(sorted_ids(&with_basket), ["drawing", "physics"]);

    // A dislike takes back a like, but not a completion.
    send_event(client, "ada", "complete", "calculus");
    send_event(client, "ada", "dislike", "calculus");
    assert_eq!(sorted_ids(&next("ada")), ["drawing", "physics"]);
    let liked = recommend(json!({ "user_id": "ada", "filter": "id in history", "include_seen": true }));
    assert_eq!(sorted_ids(&liked), ["algebra"]);
    assert_warns(&recommend(json!({ "user_id": "ada", "filter": "id in history('compete')" })), "misspelt");

    must(client.put("/v1/users/ada/consent", &json!({ "collect": true, "recommend": false, "train": true })));
    assert_eq!(sorted_ids(&next("ada")), ["algebra", "drawing"]);
    assert_warns(&next("ada"), "opted out");
}

#[test]
fn another_variant_of_a_prerequisite_counts() {
    let cluster = start_school();
    let client = &cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["product_attribute"] = json!("course");
    must(client.put("/v1/schema", &schema));
    let evening_class = json!({ "item_id": "algebra-evening", "attributes": { "course": "algebra" } });
    must(client.put("/v1/items", &json!({ "items": [evening_class] })));
    send_event(client, "ben", "complete", "algebra-evening");
    eventually("the next course is offered", || {
        let response = client.recommend_with(json!({ "user_id": "ben", "filter": "all(needs) in history" }));
        response.is_ok_and(|response| sorted_ids(&response) == ["calculus", "drawing"])
    });
}
