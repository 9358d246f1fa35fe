//! Tests problems that users of other recommenders reported publicly. Each is reproduced with a small invented dataset.
//! Each comment cites a report and describes the problem or use case. Problems with imports, concurrent updates,
//! feedback and popularity are covered by the test modules for those topics.

use crate::support::start_cluster;
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};

fn event(user: &str, kind: &str, item: &str) -> Value {
    json!({ "event_id": format!("{user} {kind} {item}"), "user_id": user, "item_id": item, "type": kind })
}

fn send_events(client: &NodeClient, events: &[(&str, &str, &str)]) {
    let events: Vec<Value> = events.iter().map(|(user, kind, item)| event(user, kind, item)).collect();
    assert!(client.ingest(&events).unwrap().iter().all(|outcome| outcome == "accepted"));
}

fn recommendations(client: &NodeClient, user: &str) -> Vec<String> {
    item_ids(&client.recommend(user, 50).unwrap())
}

fn has(recommendations: &[String], item: &str) -> bool {
    recommendations.iter().any(|found| found == item)
}

#[test]
fn dislikes_and_neutral_events_do_not_count_as_likes() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    // github.com/davidcelis/recommendable/issues/91: items that a similar user dislikes are recommended as if that user
    // liked them.
    send_events(
        &client,
        &[("n1", "like", "rust"), ("n1", "like", "raft"), ("n1", "like", "sql"), ("n1", "dislike", "cobol")],
    );
    send_events(
        &client,
        &[("n2", "like", "rust"), ("n2", "like", "raft"), ("n3", "like", "rust"), ("n3", "like", "sql")],
    );
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "4", "--holdout", "0", "--wait"]).unwrap();
    let recommended = recommendations(&client, "n2");
    let rank = |item: &str| recommended.iter().position(|found| found == item);
    assert!(rank("sql").is_some() && rank("cobol").is_none_or(|cobol| Some(cobol) > rank("sql")), "{recommended:?}");
    // github.com/davidcelis/recommendable/issues/73: a user's disliked items are recommended because others like them.
    send_events(&client, &[("n2", "dislike", "sql")]);
    assert!(!has(&recommendations(&client, "n2"), "sql"));
    // github.com/giuseppe99barchetta/SuggestArr/pull/488: "seen it" is neither a like nor a dislike, but must hide the
    // item.
    let schema = client.get("/v1/schema").unwrap().1;
    let mut types = schema["types"].clone();
    types["seen_it"] = json!({ "meaning": "neutral", "hides": "always" });
    assert_eq!(client.put("/v1/schema", &json!({ "types": types })).unwrap().0, 200);
    let popularity = |item: &str| {
        let response = client.get("/v1/popular?n=50").unwrap().1;
        response["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|found| found["id"] == item)
            .map(|found| found["score"].clone())
    };
    let before = popularity("raft");
    send_events(&client, &[("n3", "seen_it", "raft")]);
    assert!(!has(&recommendations(&client, "n3"), "raft"));
    assert_eq!(popularity("raft"), before);
}

#[test]
fn feedback_can_be_deleted_or_corrected_and_follows_a_merge() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    send_events(&client, &[("o1", "like", "tea"), ("o2", "like", "tea"), ("o1", "like", "cake")]);
    // github.com/gorse-io/gorse/issues/1345: read marks that were set to page through a list are removed after half an
    // hour.
    send_events(&client, &[("pager", "purchase", "tea")]);
    assert!(!has(&recommendations(&client, "pager"), "tea"));
    assert_eq!(client.delete("/v1/users/pager/events/pager%20purchase%20tea").unwrap().0, 200);
    assert!(has(&recommendations(&client, "pager"), "tea"));
    // github.com/mangaki/mangaki/issues/59: a guest signs in to an account that has rated the same items differently.
    let rated = |user: &str, value: f64, day: u64| json!({ "user_id": user, "item_id": "opera", "type": "rating", "value": value, "timestamp": 1_767_225_600_000 + day * 86_400_000 });
    client.ingest(&[rated("account", 5.0, 1), rated("guest", 1.0, 9), rated("o1", 5.0, 1)]).unwrap();
    assert_eq!(client.post("/v1/users/account/merge", &json!({ "from": "guest" })).unwrap().0, 200);
    let events = client.get("/v1/users/account/events").unwrap().1;
    assert_eq!(events["events"].as_array().unwrap().len(), 2, "{events}");
    // github.com/mangaki/mangaki/issues/59 again: a rating is corrected, and keeps its timestamp.
    for (value, outcome) in [(1.0, "accepted"), (5.0, "accepted"), (5.0, "duplicate")] {
        let mut event = rated("fixer", value, 1);
        event["event_id"] = json!("opera");
        let (_, response) = client.post("/v1/events", &json!({ "events": [event], "replace": true })).unwrap();
        assert_eq!(response["results"][0]["outcome"], outcome, "{response}");
    }
    send_events(&client, &[("o2", "like", "opera"), ("o3", "like", "ballet"), ("o3", "like", "opera")]);
    cluster.run_cli(&["train", "--algorithm", "graph", "--holdout", "0", "--wait"]).unwrap();
    let response = client.recommend_with(json!({ "user_id": "account", "n": 9, "explain": true })).unwrap();
    assert!(
        !response["items"].to_string().contains("\"item_id\":\"opera\""),
        "the item should be hidden, because its latest rating is a dislike: {response}"
    );
    let response = client.recommend_with(json!({ "user_id": "fixer", "n": 9, "explain": true })).unwrap();
    assert!(
        response["items"].to_string().contains("\"item_id\":\"opera\""),
        "the item should be shown, because its rating was corrected to 5: {response}"
    );
    // github.com/umami-software/umami/issues/3820: a visitor with several devices becomes one person.
    send_events(&client, &[("phone", "like", "rug"), ("laptop", "like", "lamp")]);
    for device in ["phone", "laptop"] {
        assert_eq!(client.post("/v1/users/emma/merge", &json!({ "from": device })).unwrap().0, 200);
    }
    assert_eq!(client.get("/v1/users/emma").unwrap().1["merged"], json!(["laptop", "phone"]));
}

#[test]
fn taken_down_expired_deleted_and_read_items_are_not_recommended() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    send_events(
        &client,
        &[("o1", "like", "flat"), ("o2", "like", "flat"), ("o1", "like", "house"), ("o1", "like", "photo")],
    );
    // github.com/gorse-io/gorse/issues/764: hidden and expired items are still recommended.
    assert_eq!(client.post("/v1/items/house:take-down", &json!({})).unwrap().0, 200);
    assert_eq!(client.patch("/v1/items/flat", &json!({ "expires_at": "2020-01-01T00:00:00Z" })).unwrap().0, 200);
    // github.com/gorse-io/gorse/issues/65: an item rejected by moderation must stay deleted when late events arrive for
    // it.
    assert_eq!(client.delete("/v1/items/photo").unwrap().0, 200);
    send_events(&client, &[("o3", "like", "photo")]);
    for node in 0..3 {
        let recommended = recommendations(&cluster.client(node), "somebody");
        assert!(!["flat", "house", "photo"].iter().any(|item| has(&recommended, item)), "{recommended:?}");
    }
    // github.com/gorse-io/gorse/issues/592: items that a user has read still appear among their popular
    // recommendations.
    send_events(&client, &[("o4", "like", "news"), ("o5", "like", "news"), ("reader", "read", "news")]);
    assert!(!has(&recommendations(&client, "reader"), "news") && has(&recommendations(&client, "somebody"), "news"));
}

#[test]
fn the_default_model_gives_personalized_recommendations() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    // github.com/tensorflow/recommenders/issues/322: with 76 interests and five per user, all users get the same list.
    let mut events = Vec::new();
    for person in 0..240 {
        let group = person % 4;
        events.extend(
            (0..5).map(|n| event(&format!("p{person}"), "like", &format!("c{group}-{}", (person / 4 + n * 3) % 19))),
        );
    }
    // github.com/benfred/implicit/issues/134: a user who has given only low ratings gets an empty list.
    events.push(json!({ "user_id": "critic", "item_id": "c0-1", "type": "rating", "value": 1.0 }));
    client.ingest(&events).unwrap();
    cluster.run_cli(&["train", "--wait"]).unwrap();
    for person in 0..8 {
        let own = format!("c{}-", person % 4);
        let recommended = item_ids(&client.recommend(&format!("p{person}"), 5).unwrap());
        assert!(recommended.iter().all(|item| item.starts_with(&own)), "p{person}: {recommended:?}");
    }
    let recommended = item_ids(&client.recommend("critic", 5).unwrap());
    assert!(recommended.len() == 5 && !has(&recommended, "c0-1"), "{recommended:?}");
    // github.com/gorse-io/gorse/issues/1223: the newest items are recommended regardless of what the user likes.
    for number in 0..5 {
        assert_eq!(client.put(&format!("/v1/items/new{number}"), &json!({ "title": "New" })).unwrap().0, 200);
    }
    send_events(&client, &[("late", "like", "c2-1"), ("late", "like", "c2-4"), ("late", "like", "c2-7")]);
    let recommended = item_ids(&client.recommend("late", 5).unwrap());
    assert!(recommended.iter().all(|item| item.starts_with("c2-")), "{recommended:?}");
}
