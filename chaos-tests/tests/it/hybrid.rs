//! Tests the hybrid algorithm on a cluster, with new items, new users, event order and request context.

use crate::guide;
use crate::support::{eventually, first_row_with_reasons, start_cluster};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use docent_chaos::jobs;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn the_recommending_guide_works_as_written() {
    guide::run(
        "docs/recommending.md",
        &[
            ("shop", &[], &["rejected:"]),
            ("train", &["version 1 is live", "the learned ranker is on"], &[]),
            ("item", &["┆ gyokuro", "┆ model"], &[]),
            ("match", &["1 ┆ gyokuro"], &["┆ popular"]),
            ("person", &["1 ┆ coffee-", "┆ model"], &["┆ tea-"]),
            ("onboarding", &["┆ tea-", "┆ coffee-"], &[]),
            ("audience", &["3 ┆ u", "\"user_id\":\"u"], &["warning:", "next_cursor"]),
            ("order", &["1 ┆ tea-8", "1 ┆ tea-21"], &[]),
            ("context", &["1 ┆ cocoa-", "context.mood had no effect"], &["context.weather"]),
            ("place", &["1 ┆ tea-12"], &[]),
            ("features", &["lift.context", "transitions.short_term"], &[]),
            ("windows", &["feature brand_loyalty: new", "version 2 is live"], &[]),
            ("counts", &["window.bestseller", "window.category_today ┆ 0.693"], &[]),
            ("dials", &["3 ┆"], &["warning"]),
        ],
    );
}

/// Items are popular for only a few days, which a declared short window captures. Each user is split separately, so that
/// the replay has no live counts, which would capture it too.
#[test]
fn a_declared_window_feature_improves_the_model_and_matches_the_events() {
    const DAY_MS: i64 = 86_400_000;
    let cluster = start_cluster();
    let client = cluster.client(0);
    // On each day 4 of 240 items are trending, and each trends for four days. Each user visits on six days.
    let mut likes = Vec::new();
    let mut events = Vec::new();
    for user in 0..1_000 {
        for visit in 0..6 {
            let day = seeded_random("day", [user, visit]) % 240;
            let item = (day + seeded_random("item", [user, visit]) % 4) % 240;
            let timestamp = (19_000 + i64::from(day)) * DAY_MS;
            likes.push((user, item, day));
            events.push(json!({
                "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like", "timestamp": timestamp,
            }));
        }
    }
    client.ingest(&events).unwrap();
    let ndcg = |version: u64| {
        cluster.run_cli(&["train", "--wait", "--force", "--dim", "8", "--horizon", "1", "--split", "newest"]).unwrap();
        let models = client.get("/v1/models").unwrap().1["models"].take();
        let model = models.as_array().unwrap().iter().find(|model| model["version"] == version).unwrap();
        model["metrics"]["ndcg@20"].as_f64().unwrap()
    };
    let without = ndcg(1);
    let mut schema = client.get("/v1/schema").unwrap().1;
    schema["features"] = json!({
        "fashion": { "scope": "item", "measure": "count", "days": 2 },
        "today": { "scope": "user", "measure": "count", "days": 1 },
    });
    assert_eq!(client.put("/v1/schema", &schema).unwrap().0, 200);
    let with = ndcg(2);
    assert!(
        with > without + 0.1,
        "the feature should improve the model, but it scores {with} with it and {without} without it"
    );

    let value = |name: &str| {
        let features = client.get("/v1/explain/u0/i239").unwrap().1["features"].take();
        let feature = features.as_array().unwrap().iter().find(|feature| feature["name"] == name).unwrap();
        feature["value"].as_f64().unwrap().exp_m1().round() as usize
    };
    // The last day of the data may be incomplete, so it is not counted.
    let buyers: BTreeSet<u32> =
        likes.iter().filter(|(_, item, day)| *item == 239 && (237..239).contains(day)).map(|like| like.0).collect();
    assert!(buyers.len() > 3);
    assert_eq!([value("window.fashion"), value("window.today")], [buyers.len(), 0]);
    client.ingest(&[json!({ "user_id": "u0", "item_id": "i100", "type": "like" })]).unwrap();
    assert_eq!(value("window.today"), 1);
}

/// Only its vector identifies a new item's kind, and all vectors point in nearly the same direction, as an encoder's
/// embeddings do.
#[test]
fn a_new_item_is_recommended_to_the_right_users_by_its_embedding_alone() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut schema = client.get("/v1/schema").unwrap().1;
    schema["item_attributes"] = json!({ "image": "vector 768" });
    assert_eq!(client.put("/v1/schema", &schema).unwrap().0, 200);
    let random = |purpose, key: [u32; 2]| f64::from(seeded_random(purpose, key)) / f64::from(u32::MAX);
    let image = |item: u32| -> Vec<f64> {
        (0..768).map(|at| 5.0 + random("kind", [item % 6, at]) + 0.5 * random("item", [item, at])).collect()
    };
    let line = |item| format!("{}\n", json!({ "item_id": format!("i{item}"), "image": image(item) }));
    let file = cluster.dir().join("items.jsonl");
    std::fs::write(&file, (0..120).map(line).collect::<String>()).unwrap();
    assert!(!cluster.run_cli(&["import", "items", file.to_str().unwrap()]).unwrap().contains("rejected:"));
    let mut likes = Vec::new();
    for user in 0..300 {
        for number in 0..8 {
            let item = seeded_random("like", [user, number]) % 20 * 6 + user % 6;
            likes.push(json!({ "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like" }));
        }
    }
    client.ingest(&likes).unwrap();
    cluster.run_cli(&["train", "--wait", "--force", "--dim", "8"]).unwrap();
    let new: Vec<String> = (120..126).map(|item| format!("i{item}")).collect();
    for (item, id) in (120..).zip(&new) {
        let (status, body) =
            client.put(&format!("/v1/items/{id}"), &json!({ "attributes": { "image": image(item) } })).unwrap();
        assert_eq!(status, 200, "{body}");
    }
    eventually("the model knows the new items", || {
        let response = client.recommend_with(json!({ "user_id": "u0", "candidates": new })).unwrap();
        let items = response["items"].as_array().unwrap();
        items.iter().filter(|item| item["source"] == "model").count() == new.len()
    });
    for user in 0..12 {
        let response = client.recommend_with(json!({ "user_id": format!("u{user}"), "candidates": new })).unwrap();
        assert_eq!(
            (&item_ids(&response)[0], &response["items"][0]["source"]),
            (&new[user % 6], &json!("model")),
            "{response}"
        );
    }
    check_search_is_reused(&client, json!({ "user_id": "u20" }));
    check_search_is_reused(&client, json!({ "user_id": "u21", "filter": "id starts_with 'i1'" }));
}

/// Repeats a request until it hits the search cache. That may take a few tries, because new counts discard results.
fn check_search_is_reused(client: &NodeClient, request: Value) {
    let hit_count = || client.metric(r#"docent_search_cache_lookups_total{outcome="hit"}"#).unwrap();
    let hits_before = hit_count();
    eventually("a repeated request reuses its search", || {
        client.recommend_with(request.clone()).unwrap();
        hit_count() > hits_before
    });
}

#[test]
fn a_hybrid_has_the_same_bytes_after_a_kill_and_obeys_consent_and_take_downs() {
    let mut cluster = start_cluster();
    cluster
        .run_cli(&["import", "generated", "--users", "600", "--items", "300", "--events", "15000", "--seed", "5"])
        .unwrap();
    cluster.run_cli(&["train", "--wait", "--force", "--dim", "16", "--time-context", "true"]).unwrap();
    let client = cluster.client(0);
    let timeout = Duration::from_secs(300);
    let job = jobs::start(&client, &json!({ "dim": 16, "time_context": true, "activate": false })).unwrap();
    jobs::wait_until(&client, job, "the job to be under way", timeout, |job| {
        job["progress"]["epochs"].as_u64() > Some(0)
    })
    .unwrap();
    cluster.nodes[2].kill().unwrap();
    let job = jobs::wait_for_success(&client, job, timeout).unwrap();
    assert_eq!(jobs::part_hashes(&client, 1).unwrap(), jobs::part_hashes(&client, 2).unwrap(), "{job}");

    let liked = item_ids(&client.get("/v1/popular?n=1").unwrap().1).remove(0);
    client.ingest(&[json!({ "user_id": "zoe", "item_id": liked, "type": "like" })]).unwrap();
    let request = json!({ "user_id": "zoe", "n": 30, "explain": true, "context": { "hour": 9, "weekday": "" } });
    let recommend = || client.recommend_with(request.clone()).unwrap();
    let response = recommend();
    assert_eq!(first_row_with_reasons(&response)["reasons"][0]["item_id"], json!(liked), "{response}");
    let first = &response["items"][0];
    let id = first["id"].as_str().unwrap();
    let explain = || client.get(&format!("/v1/explain/zoe/{id}?context.hour=9&context.weekday=")).unwrap().1;
    // The new like may reach the live counts between the two requests, which changes the score.
    eventually("the contributions sum to the score", || {
        let list = recommend();
        let item = list["items"].as_array().unwrap().iter().find(|item| item["id"] == id).unwrap();
        let explanation = explain();
        let features = explanation["features"].as_array().unwrap();
        let sum: f64 = features.iter().map(|feature| feature["contribution"].as_f64().unwrap()).sum();
        (sum - item["score"].as_f64().unwrap()).abs() < 1e-3
    });

    assert_eq!(client.post(&format!("/v1/items/{id}:take-down"), &json!({})).unwrap().0, 200);
    let exported = cluster.run_cli(&["export", "recommendations", "-n", "50"]).unwrap();
    assert!(
        exported.lines().count() > 400
            && !exported.lines().any(|line| line.split_whitespace().skip(1).any(|item| item == id))
    );

    assert_eq!(
        client.put("/v1/users/zoe/consent", &json!({ "collect": true, "recommend": false, "train": true })).unwrap().0,
        200
    );
    assert_eq!((&recommend()["items"][0]["source"], &explain()["features"]), (&json!("popular"), &Value::Null));
    let (status, body) = client.get("/v1/users/zoe/recommendations?context.place=home").unwrap();
    assert_eq!((status, &body["error"]["field"]), (400, &json!("context.place")));
}
