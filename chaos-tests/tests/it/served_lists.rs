//! Tests which lists a cluster stores without a `[recommendations]` section, and how it dates them.

use crate::fatigue::{configure_store, recommend_and_store, send_likes};
use crate::support::{eventually, must, start_cluster, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

const DAY_MS: i64 = 86_400_000;

fn with_shop_data(cluster: TestCluster) -> TestCluster {
    let client = cluster.client(0);
    send_likes(&client);
    eventually("the items are served", || item_ids(&client.recommend("u0", 20).unwrap()).len() == 20);
    cluster
}

fn history(client: &NodeClient, user: &str) -> Vec<Value> {
    must(client.get(&format!("/v1/users/{user}/recommendations/history")))["recommendations"]
        .as_array()
        .unwrap()
        .clone()
}

fn click(client: &NodeClient, user: &str, list: &Value) {
    let item = &list["items"][0]["id"];
    let id = &list["recommendation_id"];
    let event = json!({ "user_id": user, "item_id": item, "type": "click", "recommendation_id": id });
    assert_eq!(client.ingest(&[event]).unwrap(), ["accepted"]);
}

#[test]
fn lists_are_stored_from_the_first_click_through_any_node_and_obey_consent_erasure_and_merges() {
    let cluster = with_shop_data(start_cluster());
    let client = cluster.client(0);
    let other_node = cluster.client(1);
    let lists =
        ["u1", "u2"].map(|user| client.recommend_with(json!({ "user_id": user, "deadline_ms": 10_000 })).unwrap());
    let first_visit =
        json!({ "user_id": "visitor", "deadline_ms": 10_000, "context": { "place": "52.516275,13.377704" } });
    let visitor_list = client.recommend_with(first_visit).unwrap();
    must(client.patch("/v1/users/u1", &json!({ "consent": { "train": false } })));
    must(client.delete("/v1/users/u2"));

    click(&other_node, "u3", &visitor_list);
    click(&other_node, "visitor", &visitor_list);
    eventually("the visitor's list is stored", || history(&client, "visitor").len() == 1);
    click(&other_node, "u1", &lists[0]);
    click(&other_node, "u2", &lists[1]);
    eventually("the shards got all three lists", || {
        client.metric("docent_recommendations_written_total").unwrap() >= 3.0
    });
    for user in ["u0", "u1", "u2", "u3"] {
        assert!(history(&client, user).is_empty(), "{user}");
    }

    must(client.post("/v1/users/u4/merge", &json!({ "from": "visitor" })));
    let export: Value = serde_json::from_str(&cluster.run_cli(&["users", "export", "u4"]).unwrap()).unwrap();
    assert_eq!(export["recommendations"][0]["context"], json!({ "place": "52.52,13.38" }));

    eventually("lists without a click are stored too", || {
        client.recommend("u5", 3).unwrap();
        !history(&client, "u5").is_empty()
    });
}

#[test]
fn a_past_time_dates_all_pages_of_a_list_and_a_future_one_dates_nothing() {
    let cluster = with_shop_data(start_single_node());
    let client = cluster.client(0);
    configure_store(&client, json!({ "keep_days": 7 }));
    let stored_ms = |request: Value| recommend_and_store(&client, request).1["timestamp_ms"].as_i64().unwrap();
    let now_ms = stored_ms(json!({ "user_id": "u0" }));

    let (first_page, stored) = recommend_and_store(&client, json!({ "user_id": "u0", "n": 3, "at": now_ms - DAY_MS }));
    assert_eq!(stored["timestamp_ms"], now_ms - DAY_MS);
    assert_eq!(stored_ms(json!({ "user_id": "u0", "n": 3, "cursor": first_page["cursor"] })), now_ms - DAY_MS);
    assert!(stored_ms(json!({ "user_id": "u0", "at": now_ms + DAY_MS })) < now_ms + DAY_MS);
    let expired = client.recommend_with(json!({ "user_id": "u0", "at": now_ms - 8 * DAY_MS })).unwrap();
    assert!(expired["warnings"].to_string().contains("was not stored"), "{expired}");
}

#[test]
fn lists_that_are_stored_by_default_do_not_outlive_events() {
    let cluster = with_shop_data(start_single_node());
    let client = cluster.client(0);
    click(&client, "u0", &client.recommend("u0", 3).unwrap());
    eventually("the list is stored", || history(&client, "u0").len() == 1);
    let now_ms = history(&client, "u0")[0]["timestamp_ms"].as_i64().unwrap();
    click(&client, "u0", &client.recommend_with(json!({ "user_id": "u0", "at": now_ms - 20 * DAY_MS })).unwrap());
    eventually("the old list is stored", || history(&client, "u0").len() == 2);

    let mut schema = must(client.get("/v1/schema"));
    schema["default_keep_days"] = json!(10);
    must(client.put("/v1/schema", &schema));
    eventually("the old list is deleted", || client.metric("docent_recommendations_expired_total").unwrap() >= 1.0);
    assert_eq!(history(&client, "u0").len(), 1);
}
