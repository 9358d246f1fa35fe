//! Tests that a handwritten LightGBM file becomes the ranker of a version, and that later jobs keep it.

use crate::experiments::poll_until;
use crate::support::{must, start_cluster};
use base64::prelude::{BASE64_STANDARD, Engine};
use docent_chaos::client::NodeClient;
use docent_chaos::corpus::seeded_random;
use serde_json::{Value, json};

/// Gives 30 to an item with a `popularity` above 3, and 10 to any other. The second split needs locations.
const MODEL: &str = "tree
feature_names=position proximity.request popularity

Tree=0
split_feature=2 1
threshold=3 1
decision_type=2 2
left_child=-1 -2
right_child=1 -3
leaf_value=10 30 50

end of trees
";

/// Uploads a model with one sample row, and returns the status and the body of the response to its import.
fn import(client: &NodeClient, model: &str, sample_score: f64) -> (u16, Value) {
    let upload = must(client.post("/v1/model-uploads", &json!({ "kind": "ranker" })));
    let path = format!("/v1/model-uploads/{}", upload["id"]);
    must(client.post(&format!("{path}/chunks"), &json!({ "index": 0, "data": BASE64_STANDARD.encode(model) })));
    let samples =
        json!({ "features": ["popularity", "proximity.request"], "rows": [[4, null]], "scores": [sample_score] });
    let request = json!({ "chunks": 1, "samples": samples, "settings": { "activate": false } });
    client.post(&format!("{path}:import"), &request).unwrap()
}

/// Waits for a version, makes it live whatever its quality, and returns its record.
fn activate(client: &NodeClient, version: u64) -> Value {
    let path = format!("/v1/models/{version}:activate?force=true");
    poll_until(|| client.post(&path, &json!({})).unwrap(), |(status, _)| *status == 200);
    poll_until(
        || client.recommend("u0", 1).unwrap(),
        |list| list["model"]["version"] == version && list["items"][0]["source"] == "model",
    );
    let models = must(client.get("/v1/models"));
    models["models"].as_array().unwrap().iter().find(|model| model["version"] == version).unwrap().clone()
}

fn assert_trees_score_the_list(client: &NodeClient) {
    let list = client.recommend_with(json!({ "user_id": "u0", "n": 25, "features": true })).unwrap();
    let items = list["items"].as_array().unwrap();
    assert_ne!(items[0]["score"], items[24]["score"], "{list}");
    for item in items {
        let features = item["features"].as_array().unwrap();
        let popularity = features.iter().find(|feature| feature["name"] == "popularity").unwrap();
        let expected = if popularity["value"].as_f64().unwrap() > 3.0 { 30.0 } else { 10.0 };
        assert_eq!(item["score"], expected, "{item}");
        let sum: f64 = features.iter().map(|feature| feature["contribution"].as_f64().unwrap()).sum();
        assert!((sum - expected).abs() < 1e-4, "{item}");
    }
}

#[test]
fn imported_trees_are_checked_evaluated_served_and_kept() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    // The data has only ids, for which the default algorithm has no learned ranker.
    let mut events = Vec::new();
    for user in 0..80_u32 {
        for like in 0..10_u32 {
            let item = seeded_random("item", (user, like)) % if like < 5 { 12 } else { 40 };
            events.push(json!({ "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "click" }));
        }
    }
    client.ingest(&events).unwrap();

    for (model, sample_score, reason) in [
        (MODEL.to_owned(), 30.001, "row 0 gets 30, not 30.001"),
        (MODEL.replace("feature=2 1", "feature=2 0"), 30.0, "reads `position`"),
        (MODEL.replace("type=2 2", "type=2 1"), 30.0, "categorical"),
    ] {
        let (status, error) = import(&client, &model, sample_score);
        assert!(status == 400 && error.to_string().contains(reason), "{error}");
    }

    must(Ok(import(&client, MODEL, 30.0)));
    let model = activate(&client, 1);
    let metric = |name: &str| model["metrics"][name].as_f64().unwrap_or_else(|| panic!("{name} is missing: {model}"));
    assert!(metric("ranker.built_in.ndcg@20") > 0.0 && metric("ranker.imported.gain") != 0.0, "{model}");
    assert!(model["quality"]["headline"]["warnings"].to_string().contains(": proximity.request"), "{model}");
    assert_trees_score_the_list(&client);
    assert_eq!(client.recommend("stranger", 5).unwrap()["items"].as_array().unwrap().len(), 5);

    let best = client.recommend("u0", 1).unwrap()["items"][0]["id"].take();
    let boosts = json!([{ "filter": format!("id == {best}"), "factor": std::f64::consts::E }]);
    let boosted = client.recommend_with(json!({ "user_id": "u0", "n": 1, "boost": boosts })).unwrap();
    let rise = boosted["items"][0]["score"].as_f64().unwrap() - 30.0;
    assert!((rise / metric("ranker.imported.score_unit") - 1.0).abs() < 1e-3, "{boosted}");

    for (version, is_incremental) in [(2, true), (3, false)] {
        must(client.post("/v1/jobs", &json!({ "ranker_from": 1, "incremental": is_incremental, "activate": false })));
        let model = activate(&client, version);
        assert_eq!(model["settings"]["warm_from"] == 1, is_incremental, "{model}");
        assert_trees_score_the_list(&client);
    }
}
