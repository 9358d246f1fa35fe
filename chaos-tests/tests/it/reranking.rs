//! Tests re-ranking options, onboarding and request profiles on a cluster. The items have no categories, so only their
//! model vectors distinguish them. The test of the guide covers the fallback to categories.

use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The number of users in each of four taste groups. Each group has 20 items, of which a user likes 12.
const USERS: [usize; 4] = [100, 80, 60, 40];

fn taste(id: &str) -> usize {
    id[1..].parse::<usize>().unwrap() / 20
}

fn tastes(response: &Value) -> BTreeSet<usize> {
    item_ids(response).iter().map(|id| taste(id)).collect()
}

/// Requests recommendations for a user of the last taste group, five by default. That group is the least popular, so
/// serendipity can lead away from it only by using the user's history.
fn recommend(client: &NodeClient, mut request: Value) -> Value {
    request["user_id"] = json!("u3-0");
    request.as_object_mut().unwrap().entry("n").or_insert(json!(5));
    client.recommend_with(request).unwrap()
}

fn load_data(client: &NodeClient) {
    let item = |at: usize| json!({ "item_id": format!("i{at}"), "attributes": { "taste": at / 20 } });
    must(client.put("/v1/items", &json!({ "items": (0..80).map(item).collect::<Vec<_>>() })));
    let mut events = Vec::new();
    for (taste, user_count) in USERS.into_iter().enumerate() {
        for user in 0..user_count {
            let stride = [1, 3, 7, 9][user % 4];
            for number in 0..12 {
                let item = 20 * taste + (user + number * stride) % 20;
                events.push(
                    json!({ "user_id": format!("u{taste}-{user}"), "item_id": format!("i{item}"), "type": "like" }),
                );
            }
        }
    }
    client.ingest(&events).unwrap();
    eventually("the popularity counts are complete", || {
        let (_, popular) = client.get("/v1/popular?n=80&window=7d").unwrap();
        let user_counts = popular["items"].as_array().into_iter().flatten().filter_map(|item| item["score"].as_f64());
        user_counts.sum::<f64>() >= (12 * USERS.iter().sum::<usize>()) as f64
    });
}

#[test]
fn reranking_and_onboarding_use_the_model_vectors_and_obey_business_rules() {
    let cluster = start_cluster();
    let client = &cluster.client(0);
    load_data(client);
    let without_model = recommend(client, json!({ "diversity": 1 }));
    assert!(without_model["warnings"].to_string().contains("neither model vectors nor categories"), "{without_model}");
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "4", "--split", "random", "--force", "--wait"]).unwrap();
    eventually("the model is live", || recommend(client, json!({}))["items"][0]["source"] == "model");
    check_reranking_options(client);
    check_business_rules(client);
    check_onboarding(client);
    let model: Value = serde_json::from_str(&cluster.run_cli(&["--output", "json", "evaluate", "1"]).unwrap()).unwrap();
    for name in ["intra_list_distance", "unexpectedness"] {
        // Only eight unseen items match a user's own taste, so a longer list contains more items of other tastes.
        let [short, long] = [10, 20].map(|k| model["metrics"][format!("{name}@{k}")].as_f64().unwrap());
        assert!(0.0 < short && short < long && long < 1.0, "{name}: {short}, {long}");
    }
}

fn check_reranking_options(client: &NodeClient) {
    let plain = recommend(client, json!({}));
    assert_eq!(tastes(&plain), [3].into(), "{plain}");
    assert!(plain["profile"].is_null() && plain["items"][0]["probability"].is_null(), "{plain}");
    must(client.put("/v1/scenarios/wide", &json!({ "diversity": 1 })));
    assert_eq!(recommend(client, json!({ "scenario": "wide", "diversity": 0 }))["items"], plain["items"]);
    let wide = recommend(client, json!({ "scenario": "wide", "profile": true }));
    assert!(tastes(&wide).len() >= 3 && wide["items"][0] == plain["items"][0], "{wide}");
    let stages: Vec<&Value> = wide["profile"].as_array().unwrap().iter().map(|time| &time["stage"]).collect();
    assert_eq!(stages, ["admission", "history", "retrieval", "vectors", "rerank", "metadata"]);
    let reason = must(client.get(&format!("/v1/explain/u3-0/{}?n=5&diversity=1", item_ids(&wide)[1])));
    assert!(reason["rank"] == 2 && reason["message"].to_string().contains("diversity"), "{reason}");

    let surprising = recommend(client, json!({ "serendipity": 1 }));
    assert_ne!(tastes(&surprising), [3].into(), "{surprising}");

    let draw = |_| {
        let drawn = recommend(client, json!({ "exploration": 0.5 }));
        let first = item_ids(&drawn).remove(0);
        let expected = if first == item_ids(&plain)[0] { 0.51 } else { 0.01 };
        assert!((drawn["items"][0]["probability"].as_f64().unwrap() - expected).abs() < 1e-6, "{drawn}");
        first
    };
    assert!((0..80).map(draw).collect::<BTreeSet<_>>().len() > 5);
}

fn check_business_rules(client: &NodeClient) {
    must(client.put("/v1/users/u3-0/blocks", &json!({ "item_ids": ["i25"] })));
    let mut allowed = item_ids(&recommend(client, json!({ "filter": "taste != 0", "n": 100 })));
    allowed.sort();
    assert_eq!(allowed.len(), 60 - 12 - 1);
    for caps in [json!([]), json!([{ "by": "taste", "max": 3, "within": 9 }])] {
        let mut request = json!({
            "diversity": 0.5, "exploration": 0.5, "serendipity": 0.5,
            "filter": "taste != 0", "caps": caps, "pins": [{ "item_id": "i30", "position": 2 }],
        });
        let mut list = Vec::new();
        for _ in 0..10 {
            let page = recommend(client, request.clone());
            let is_complete = |item: &Value| item["item"].is_object() && item["probability"].is_number();
            assert!(page["items"].as_array().unwrap().iter().all(is_complete), "{page}");
            list.extend(item_ids(&page));
            request["cursor"] = page["cursor"].clone();
        }
        assert_eq!((list[1].as_str(), &request["cursor"]), ("i30", &Value::Null));
        let is_even = (1..4).all(|expected| list[..9].iter().filter(|id| taste(id) == expected).count() == 3);
        assert!(is_even || caps == json!([]), "{list:?}");
        list.sort();
        assert_eq!(list, allowed);
    }
}

fn check_onboarding(client: &NodeClient) {
    let get = |path: &str| must(client.get(path));
    assert_eq!(tastes(&get("/v1/popular?n=3")), [0].into());
    let questions = get("/v1/onboarding?n=4");
    assert_eq!(tastes(&questions).len(), 4, "{questions}");
    assert_eq!(tastes(&get("/v1/onboarding?n=4&filter=taste%3E1")), [2, 3].into());
    // A click counts as a response to an onboarding item, although it does not hide the item elsewhere.
    let offered = item_ids(&questions);
    let response = |(at, kind): (usize, &str)| json!({ "user_id": "new", "item_id": offered[at], "type": kind });
    client.ingest(&[(0, "click"), (1, "dislike")].map(response)).unwrap();
    let rest = item_ids(&get("/v1/onboarding?n=80&user_id=new"));
    assert!(rest.len() == 78 && !rest.contains(&offered[0]) && !rest.contains(&offered[1]), "{rest:?}");
    assert_eq!(taste(&rest[0]), taste(&offered[2]));
    must(client.put("/v1/users/new/consent", &json!({ "collect": true, "recommend": false, "train": true })));
    assert_eq!(item_ids(&get("/v1/onboarding?n=80&user_id=new")).len(), 80, "the history must not be used");
}

#[test]
fn the_guide_to_variety_works_as_written() {
    let steps: &[(&str, &[&str], &[&str])] = &[
        ("shop", &["version 1 is live"], &[]),
        ("plain", &["┆ tea"], &["┆ gear", "┆ coffee"]),
        ("diversity", &["┆ tea", "┆ gear", "┆ coffee"], &["warning"]),
        ("serendipity", &["2 ┆"], &["┆ tea", "warning"]),
        ("exploration", &["┆ probability", r#""probability":0."#], &[]),
        ("scenario", &["scenario discover at revision 1", "chosen for diversity and exploration"], &[]),
        ("onboarding", &["┆ tea", "┆ gear", "┆ coffee"], &[]),
        ("answer", &["accepted", r#""id":"kettle""#], &[r#""id":"sencha""#]),
        ("profile", &["retrieval", "rerank"], &[]),
        ("evaluate", &["ndcg", "intra_list_distance ┆ 0.", "unexpectedness ┆ 0."], &[]),
    ];
    crate::guide::run("docs/reranking.md", steps);
}
