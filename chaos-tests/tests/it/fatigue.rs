//! Tests on a cluster which lists and events make an item fatigued.

use crate::experiments::poll_until;
use crate::support::{must, start_single_node};
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};

const DAY_MS: i64 = 86_400_000;

/// Replaces the settings of the recommendation store, and waits until the node uses them.
pub(crate) fn configure_store(client: &NodeClient, settings: Value) {
    let mut schema = must(client.get("/v1/schema"));
    schema["recommendations"] = settings;
    must(client.put("/v1/schema", &schema));
    let revision = must(client.get("/v1/schema"))["revision"].take();
    assert_ne!(revision, schema["revision"], "the node should use a schema once it has acknowledged it");
}

/// Sends six likes for each of 30 users, on 40 items.
pub(crate) fn send_likes(client: &NodeClient) {
    let mut events = Vec::new();
    for user in 0..30 {
        for number in 0..6 {
            let item = (user + number * number) % 40;
            events.push(json!({ "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like" }));
        }
    }
    client.ingest(&events).unwrap();
}

/// Requests a list, waits until it is stored, and returns it with its stored form.
pub(crate) fn recommend_and_store(client: &NodeClient, request: Value) -> (Value, Value) {
    let path = format!("/v1/users/{}/recommendations/history?n=100", request["user_id"].as_str().unwrap());
    let response = client.recommend_with(request).unwrap();
    let find_stored = || {
        let history = must(client.get(&path));
        let lists = history["recommendations"].as_array().unwrap();
        lists.iter().find(|list| list["recommendation_id"] == response["recommendation_id"]).cloned()
    };
    let stored = poll_until(find_stored, Option::is_some).unwrap();
    (response, stored)
}

/// Returns the items of a list, once it can count towards fatigue.
fn list(client: &NodeClient, request: Value) -> Vec<String> {
    item_ids(&recommend_and_store(client, request).0)
}

/// Returns a user's best items without showing them.
fn peek(client: &NodeClient, user: &str, count: usize) -> Vec<String> {
    list(client, json!({ "user_id": user, "n": count, "shown": false }))
}

fn is_fatigued(client: &NodeClient, user: &str, item: &str) -> bool {
    must(client.get(&format!("/v1/explain/{user}/{item}")))["verdict"] == "fatigued"
}

fn send_impressions(client: &NodeClient, count: usize, mut event: Value) {
    event["type"] = json!("impression");
    let events: Vec<Value> = (0..count)
        .map(|number| {
            let mut numbered = event.clone();
            numbered["event_id"] = json!(format!("{}-{number}", event["item_id"].as_str().unwrap()));
            numbered
        })
        .collect();
    assert_eq!(client.ingest(&events).unwrap(), vec!["accepted"; count]);
}

fn check_that_150_page_views_get_the_same_list(client: &NodeClient, user: &str) {
    let first = list(client, json!({ "user_id": user }));
    for _ in 0..148 {
        assert_eq!(item_ids(&client.recommend(user, 10).unwrap()), first);
    }
    assert_eq!(list(client, json!({ "user_id": user })), first);
    assert_eq!(peek(client, user, 10), first);
}

fn check_that_impression_events_count(client: &NodeClient) {
    let (response, stored) = recommend_and_store(client, json!({ "user_id": "u2", "n": 3 }));
    let best = item_ids(&response);
    let three_weeks_ago_ms = stored["timestamp_ms"].as_i64().unwrap() - 21 * DAY_MS;
    send_impressions(client, 12, json!({ "user_id": "u2", "item_id": best[0] }));
    send_impressions(client, 12, json!({ "user_id": "u2", "item_id": best[1], "session_id": "one visit" }));
    send_impressions(client, 12, json!({ "user_id": "u2", "item_id": best[2], "timestamp": three_weeks_ago_ms }));
    assert!(is_fatigued(client, "u2", &best[0]));
    assert_eq!(peek(client, "u2", 2), best[1..]);

    client.ingest(&[json!({ "user_id": "u2", "item_id": best[0], "type": "click" })]).unwrap();
    assert!(!is_fatigued(client, "u2", &best[0]));
}

fn check_that_only_shown_lists_count(client: &NodeClient) {
    let best = peek(client, "u3", 4);
    assert_eq!(list(client, json!({ "user_id": "u3", "candidates": best[..3] })), best[..3]);
    assert_eq!(list(client, json!({ "user_id": "u3", "n": 2 })), best[..2]);
    assert_eq!(peek(client, "u3", 2), best[2..]);
    assert!(is_fatigued(client, "u3", &best[0]));
    let ranked = list(client, json!({ "user_id": "u3", "candidates": best }));
    assert_eq!(ranked, [&best[2..], &best[..2]].concat(), "fatigued items should come last, and not be removed");

    // Once the client reports what the user saw, the lists that it requested no longer count.
    send_impressions(client, 1, json!({ "user_id": "u3", "item_id": best[1] }));
    assert_eq!(peek(client, "u3", 2), [best[0].clone(), best[2].clone()]);
}

#[test]
fn fatigue_is_off_by_default_and_counts_the_visits_in_which_an_item_was_shown() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    send_likes(&client);
    cluster.run_cli(&["train", "--wait", "--algorithm", "ials", "--dim", "8", "--holdout", "0"]).unwrap();

    configure_store(&client, json!({ "keep_days": 30 }));
    check_that_150_page_views_get_the_same_list(&client, "u0");
    let best = peek(&client, "u0", 1);
    send_impressions(&client, 101, json!({ "user_id": "u0", "item_id": best[0] }));
    assert_eq!(peek(&client, "u0", 1), best);

    configure_store(&client, json!({ "keep_days": 30, "fatigue": 10 }));
    check_that_150_page_views_get_the_same_list(&client, "u1");
    check_that_impression_events_count(&client);

    configure_store(&client, json!({ "keep_days": 30, "fatigue": 1 }));
    check_that_only_shown_lists_count(&client);
}
