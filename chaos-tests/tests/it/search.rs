//! Tests personal search: candidates with a search engine's scores.

use crate::support::{eventually, must, start_cluster};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

/// The order for a user who likes tea. The best and the worst match stay in place, whatever the user likes.
const PERSONAL_ORDER: [&str; 4] = ["new-pot", "tea-pot", "coffee-pot", "cosy"];
const ENGINE_ORDER: [&str; 4] = ["new-pot", "coffee-pot", "tea-pot", "cosy"];

/// Starts a shop in which Ada likes tea, and most others like coffee. The tea pot has a red variant.
fn start_shop() -> TestCluster {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["product_attribute"] = json!("product");
    must(client.put("/v1/schema", &schema));
    for id in ["tea-pot", "red-tea-pot"] {
        must(client.put(&format!("/v1/items/{id}"), &json!({ "attributes": { "product": "pot" } })));
    }
    must(client.put("/v1/items/new-pot", &json!({})));

    let mut events = vec![json!({ "user_id": "ada", "item_id": "tea", "type": "like" })];
    for user in 0..9 {
        let items = if user < 3 { ["tea", "tea-pot", "cosy"] } else { ["coffee", "coffee-pot", "grinder"] };
        events.extend(items.map(|item| json!({ "user_id": format!("u{user}"), "item_id": item, "type": "like" })));
    }
    client.ingest(&events).unwrap();
    cluster.run_cli(&["train", "--wait", "--algorithm", "graph", "--holdout", "0"]).unwrap();
    eventually("the model serves", || client.recommend("ada", 1).unwrap()["items"][0]["source"] == "model");
    cluster
}

/// Returns Ada's search for a pot, with some fields replaced.
fn request(changes: Value) -> Value {
    let mut request = json!({ "user_id": "ada", "candidates": ENGINE_ORDER, "candidate_scores": [9, 5.05, 5, 1] });
    request.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    request
}

fn search(client: &NodeClient, changes: Value) -> Vec<String> {
    item_ids(&client.recommend_with(request(changes)).unwrap())
}

#[test]
fn hits_follow_the_engine_and_the_user_under_all_rules() {
    let cluster = start_shop();
    let client = &cluster.client(0);
    assert_eq!(search(client, json!({})), PERSONAL_ORDER);
    assert_eq!(search(client, json!({ "user_id": null, "item_ids": ["tea"] })), PERSONAL_ORDER);
    must(client.put("/v1/scenarios/plain", &json!({ "personalization": 0 })));
    assert_eq!(search(client, json!({ "scenario": "plain" })), ENGINE_ORDER);

    check_rules_and_pages(client);
    check_unusual_hits(client);
    check_explanations(&cluster);

    must(client.put("/v1/users/ada/consent", &json!({ "collect": true, "recommend": false, "train": true })));
    assert_eq!(search(client, json!({ "backfill": false, "personalization": 1 })), ENGINE_ORDER);
    eventually("popularity replaces taste", || search(client, json!({ "personalization": 1 }))[0] == "coffee-pot");
    must(client.put("/v1/users/ada/blocks", &json!({ "item_ids": ["new-pot", "red-tea-pot"] })));
    assert_eq!(search(client, json!({})), ["coffee-pot", "cosy"]);
}

fn check_rules_and_pages(client: &NodeClient) {
    let boost = json!([{ "filter": "id == 'coffee-pot'", "factor": 1.5 }]);
    assert_eq!(search(client, json!({ "boost": boost })), ENGINE_ORDER);
    assert_eq!(search(client, json!({ "boost_formula": "if(id == 'coffee-pot', 1.5, 1)" })), ENGINE_ORDER);
    let pins = json!([{ "item_id": "cosy", "position": 1 }]);
    assert_eq!(search(client, json!({ "pins": pins, "filter": "id != 'new-pot'" })), ["cosy", "tea-pot", "coffee-pot"]);

    let whole_list = client.recommend_with(request(json!({}))).unwrap();
    let mut cursor = Value::Null;
    for expected in whole_list["items"].as_array().unwrap() {
        let page = client.recommend_with(request(json!({ "n": 1, "cursor": cursor }))).unwrap();
        assert_eq!(&page["items"][0], expected);
        cursor = page["cursor"].clone();
    }
    assert_eq!(cursor, Value::Null);
}

fn check_unusual_hits(client: &NodeClient) {
    let with_variants = json!({
        "candidates": ["unknown", "coffee-pot", "red-tea-pot", "tea-pot", "new-pot"],
        "candidate_scores": [1e300, -4.9, -4.95, -5, -9],
        "n": 2,
    });
    assert_eq!(search(client, with_variants), ["red-tea-pot", "coffee-pot"]);
    assert!(search(client, json!({ "candidates": [], "candidate_scores": [] })).is_empty());

    for mistake in [json!({ "candidates": null }), json!({ "candidates": ["cosy"] }), json!({ "list": "popular" })] {
        let (status, body) = client.post("/v1/recommend", &request(mistake)).unwrap();
        assert_eq!((status, body["error"]["field"].as_str()), (400, Some("candidate_scores")), "{body}");
    }
    for (changes, warning) in [
        (json!({ "candidates": ["a", "b", "c", "d", "e"], "candidate_scores": [1, 2, 3, 4, 5] }), "negate them"),
        (json!({ "candidate_scores": null, "personalization": 1 }), "personalization has no effect"),
        (json!({ "trials": 0.5 }), "trials has no effect"),
    ] {
        let response = client.recommend_with(request(changes)).unwrap();
        assert!(response["warnings"].to_string().contains(warning), "{response}");
    }
}

fn check_explanations(cluster: &TestCluster) {
    let response = cluster.client(0).recommend_with(request(json!({ "explain": true }))).unwrap();
    assert_eq!(response["items"][1]["reasons"][0]["item_id"], "tea", "{response}");

    let explain = |scores: &str| {
        let command = format!("explain ada tea-pot --candidates coffee-pot tea-pot --candidate-scores {scores}");
        cluster.run_cli(&Vec::from_iter(command.split(' ')))
    };
    let output = explain("-1 -2.5 --personalization 0.9").unwrap();
    assert!(output.contains("position 1") && output.contains("ranks it 2 of 2, Docent alone ranks it 1"), "{output}");
    assert!(explain("1 NaN").unwrap_err().to_string().contains("must be a finite number"));
}

#[test]
#[ignore = "needs Xapian; run `make test-search`"]
fn the_guide_works_with_xapian() {
    let lists = ["ada, pot: tea-pot coffee-pot", "eve, pot: coffee-pot tea-pot", "ada, coffee pot: coffee-pot tea-pot"];
    crate::guide::run(
        "docs/search.md",
        &[("shop", &[], &[]), ("search", &lists, &[]), ("explain", &["position 1", "ranks it 2 of 2"], &[])],
    );
}
