//! Tests blends on a cluster: their scores match the documented formula, and they react to new events and take-downs.

use crate::graph::{self, GraphFormula, GraphNormalization, source};
use crate::sharding::{dot, part_hashes, scored_items};
use crate::support::{first_row_with_reasons, start_cluster};
use anyhow::{Context, Result, ensure};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The export of the vector model trained alone. A blend with the same settings has the same vectors.
pub(crate) struct VectorModelExport {
    pub(crate) users: BTreeMap<String, Vec<f32>>,
    pub(crate) items: BTreeMap<String, Vec<f32>>,
}

/// A graph filter that penalizes popular items so strongly that the other channels get non-zero weights.
const FORMULA: GraphFormula =
    GraphFormula { exponents: [0.5, 0.75, 1.0, 1.25, 0.0, 0.0], idf_power: 0.0, norm: GraphNormalization::Positives };

/// Returns the unit, weight and slope of a blend's channel, from the model's metrics.
fn channel_parameters(model: &Value, name: &str) -> Result<[f64; 3]> {
    let metric = |suffix: &str| {
        let key = format!("blend.{name}.{suffix}");
        model["metrics"][&key].as_f64().with_context(|| format!("the metric {key} is missing: {model}"))
    };
    Ok([metric("unit")?, metric("weight")?, metric("slope")?])
}

fn live_model(cluster: &TestCluster) -> Result<Value> {
    let (_, body) = cluster.client(0).get("/v1/models")?;
    let models = body["models"].as_array().context("no models")?;
    models.iter().find(|model| model["state"] == "live").cloned().context("no live model")
}

/// Trains a blend of the graph filter and sampled softmax and compares what it recommends, through every node, with
/// `ln(1 + g / (h unit)) + w cosine / unit + w' ln(1 + positives)` over all items, each weight
/// `base + slope ln(h / 20)`.
pub(crate) fn compare_with_formula(
    cluster: &TestCluster,
    softmax_export: &VectorModelExport,
    softmax_flags: &[&str],
) -> Result<Vec<(u64, String)>> {
    let graph_flags = graph::flags(FORMULA);
    let mut command = vec!["train", "--force", "--wait", "--algorithm", "blend", "--blend-with", "softmax"];
    command.extend(graph_flags.iter().map(String::as_str).chain(softmax_flags.iter().copied()));
    cluster.run_cli(&command)?;
    let model = live_model(cluster)?;
    let [unit, ..] = channel_parameters(&model, "graph")?;
    let [temperature, embedding_weight, embedding_slope] = channel_parameters(&model, "embeddings")?;
    let [_, popular, popular_slope] = channel_parameters(&model, "popularity")?;
    ensure!(
        [embedding_weight, embedding_slope, popular, popular_slope] != [0.0; 4],
        "all blend weights are zero: {model}"
    );
    let histories = graph::histories(cluster)?;
    let weights = graph::weights(&histories, FORMULA);
    let mut positives: BTreeMap<&str, f64> = BTreeMap::new();
    for item in histories.values().flat_map(|user| &user.positives) {
        *positives.entry(item).or_default() += 1.0;
    }
    let clients: Vec<NodeClient> = (0..cluster.nodes.len()).map(|i| cluster.client(i)).collect();
    let mut compared = 0;
    let users = histories.iter().filter(|(user, _)| softmax_export.users.contains_key(*user)).take(60);
    for (i, (user, history)) in users.enumerate() {
        let history_length = history.positives.len() as f64;
        let log_length = (history_length / 20.0).ln();
        let graph_scores = history.scores(&weights);
        let score = |(item, row): (&String, &Vec<f32>)| -> f64 {
            if !history.has_repeats && history.positives.contains(item) {
                return 0.0;
            }
            let neighbours = graph_scores.get(item.as_str()).unwrap_or(&0.0);
            let cosine = f64::from(dot(&softmax_export.users[user], row));
            (1.0 + neighbours / (history_length * unit)).ln()
                + (embedding_weight + embedding_slope * log_length) * cosine / temperature
                + (popular + popular_slope * log_length) * (1.0 + positives.get(item.as_str()).unwrap_or(&0.0)).ln()
        };
        let unseen = softmax_export.items.iter().filter(|(item, _)| !history.seen.contains(*item));
        let scores: BTreeMap<&str, f64> = unseen.map(|item| (item.0.as_str(), score(item))).collect();
        let mut expected: Vec<f64> = scores.values().copied().collect();
        expected.sort_by(|a, b| b.total_cmp(a));
        let response = clients[i % clients.len()].recommend(user, 20)?;
        ensure!((0..20).all(|at| source(&response, at) == "model"), "user {user}: {response}");
        for ((item, score), at_this_rank) in scored_items(&response).iter().zip(&expected) {
            let formula_score =
                scores.get(item.as_str()).with_context(|| format!("user {user}: {item} has no score"))?;
            // Items with nearly equal scores may swap positions.
            for expected in [formula_score, at_this_rank] {
                let differs = (f64::from(*score) - expected).abs() > 1e-4 * (1.0 + expected.abs());
                ensure!(!differs, "user {user}, item {item}: {score}, the formula says {expected}");
            }
            compared += 1;
        }
    }
    ensure!(compared >= 600, "only {compared} items were compared");
    part_hashes(cluster)
}

#[test]
fn a_blend_reacts_to_likes_and_take_downs_and_reports_its_reasons_and_channel_weights() {
    let cluster = start_cluster();
    cluster
        .run_cli(&["import", "generated", "--users", "600", "--items", "300", "--events", "12000", "--seed", "5"])
        .unwrap();
    cluster
        .run_cli(&[
            "train",
            "--algorithm",
            "blend",
            "--dim",
            "8",
            "--epochs",
            "3",
            "--split",
            "random",
            "--force",
            "--wait",
        ])
        .unwrap();
    let model: Value = serde_json::from_str(&cluster.run_cli(&["--output", "json", "evaluate", "1"]).unwrap()).unwrap();
    assert!(model["metrics"]["ndcg@20"].as_f64().unwrap() > 0.05, "{model}");
    assert_eq!(channel_parameters(&model, "graph").unwrap()[1..], [1.0, 0.0]);
    assert!(cluster.run_cli(&["evaluate", "1"]).unwrap().contains("channel of the blend"));
    let settings = &model["settings"];
    assert_eq!((&settings["blend_with"], &settings["dim"]), (&json!("ials"), &json!(8)), "{model}");

    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    assert_eq!(source(&clients[0].recommend("newcomer", 5).unwrap(), 0), "popular");
    let clicked = item_ids(&clients[0].get("/v1/popular?n=1").unwrap().1).remove(0);
    let event = json!({ "event_id": "e", "user_id": "newcomer", "item_id": clicked, "type": "like" });
    clients[0].ingest(&[event]).unwrap();
    let response = clients[1].recommend_with(json!({ "user_id": "newcomer", "n": 30, "explain": true })).unwrap();
    assert_eq!(source(&response, 0), "model", "{response}");
    let reasons = first_row_with_reasons(&response)["reasons"].as_array().unwrap();
    assert_eq!((reasons.len(), &reasons[0]["item_id"]), (1, &json!(clicked)), "{response}");
    let similar = clients[2].get(&format!("/v1/items/{clicked}/similar?n=5")).unwrap().1;
    assert_eq!((source(&similar, 0), item_ids(&similar).len()), ("similar", 5), "{similar}");

    // Once a take-down is acknowledged, no node may return the item from any channel until it is restored.
    let best = item_ids(&response).remove(0);
    let (status, body) = clients[2].post(&format!("/v1/items/{best}:take-down"), &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    for client in &clients {
        assert!(!item_ids(&client.recommend("newcomer", 50).unwrap()).contains(&best));
        assert!(!item_ids(&client.get(&format!("/v1/items/{clicked}/similar?n=50")).unwrap().1).contains(&best));
    }
    let (status, body) = clients[0].post(&format!("/v1/items/{best}:restore"), &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    assert!(item_ids(&clients[1].recommend("newcomer", 50).unwrap()).contains(&best));

    for (settings, field) in [
        (json!({ "algorithm": "blend", "holdout": 0.0 }), "holdout"),
        (json!({ "algorithm": "blend", "blend_with": "graph" }), "blend_with"),
        (json!({ "algorithm": "blend", "batch": 4096 }), "batch"),
        (json!({ "algorithm": "graph", "blend_with": "ials" }), "blend_with"),
    ] {
        let (status, body) = clients[0].post("/v1/jobs", &settings).unwrap();
        assert_eq!((status, &body["error"]["field"]), (400, &json!(field)), "{body}");
    }
    let error = cluster.run_cli(&["export", "vectors", "--keyspace", "users"]).unwrap_err().to_string();
    assert!(error.contains("ranks by more than vectors"), "{error}");
}
