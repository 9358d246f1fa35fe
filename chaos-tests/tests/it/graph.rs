//! Tests the graph filter on a cluster: its scores match the documented formula, and it reacts to new events and
//! take-downs.

use crate::sharding::{part_hashes, scored_items};
use crate::support::{first_row_with_reasons, start_cluster};
use anyhow::{Context, Result, ensure};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// One user's seen, liked and disliked items.
#[derive(Default)]
pub(crate) struct ReferenceHistories {
    pub(crate) seen: BTreeSet<String>,
    pub(crate) positives: BTreeSet<String>,
    pub(crate) dislikes: BTreeSet<String>,
    /// True if the user has liked an item twice since last disliking it.
    pub(crate) has_repeats: bool,
}

impl ReferenceHistories {
    /// Computes the documented score of each neighbour of a liked item: the sum of its weights from liked items, minus
    /// a quarter of its weights from disliked items. Only positive scores are returned.
    pub(crate) fn scores<'a>(&self, weights: &BTreeMap<&'a str, BTreeMap<&'a str, f64>>) -> BTreeMap<&'a str, f64> {
        let neighbour_sums = |items: &BTreeSet<String>| {
            let mut sums: BTreeMap<&str, f64> = BTreeMap::new();
            let reached = items.iter().filter_map(|item| weights.get(item.as_str())).flatten();
            for (item, weight) in reached {
                *sums.entry(item).or_default() += weight;
            }
            sums
        };
        let mut liked = neighbour_sums(&self.positives);
        let disliked = neighbour_sums(&self.dislikes);
        liked.iter_mut().for_each(|(item, score)| *score -= disliked.get(item).unwrap_or(&0.0) / 4.0);
        liked.retain(|_, score| *score > 0.0);
        liked
    }
}

pub(crate) fn histories(cluster: &TestCluster) -> Result<BTreeMap<String, ReferenceHistories>> {
    let mut histories: BTreeMap<String, ReferenceHistories> = BTreeMap::new();
    // The timestamps of the likes and of the dislikes for each user and item.
    let mut times: BTreeMap<(String, String), [Vec<i64>; 2]> = BTreeMap::new();
    for line in cluster.run_cli(&["export", "events"])?.lines() {
        let event: Value = serde_json::from_str(line)?;
        let text = |key: &str| event[key].as_str().unwrap_or_default().to_owned();
        let history = histories.entry(text("user_id")).or_default();
        // The generator's purchases are too old to hide anything.
        if event["type"] == "rating" {
            history.seen.insert(text("item_id"));
        }
        // In the default schema a rating below 3.5 is a dislike, and every other generated event is a like.
        let is_dislike = event["type"] == "rating" && event["value"].as_f64().is_some_and(|value| value < 3.5);
        let pair_times = times.entry((text("user_id"), text("item_id"))).or_default();
        pair_times[usize::from(is_dislike)].push(event["timestamp"].as_i64().unwrap_or_default());
    }
    for ((user, item), [liked_at, disliked_at]) in times {
        let history = histories.entry(user).or_default();
        let like_count = liked_at.iter().filter(|time| Some(*time) > disliked_at.iter().max()).count();
        history.has_repeats |= like_count > 1;
        if like_count > 0 {
            history.positives.insert(item);
        } else {
            history.dislikes.insert(item);
        }
    }
    Ok(histories)
}

/// The parameters of a weight formula.
#[derive(Clone, Copy)]
pub(crate) struct GraphFormula {
    /// The exponents `a`, `b`, `c`, `s`, `e` and `f` of the weight formula; see `weights`.
    pub(crate) exponents: [f64; 6],
    pub(crate) idf_power: f64,
    pub(crate) norm: GraphNormalization,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum GraphNormalization {
    Positives,
    Weights,
    Length(f64),
}

/// A formula with non-default exponents.
const PLAIN: GraphFormula =
    GraphFormula { exponents: [0.5, 0.75, 0.25, 1.25, 0.5, 0.25], idf_power: 0.0, norm: GraphNormalization::Positives };
const TF_IDF: GraphFormula =
    GraphFormula { exponents: [0.0, 0.5, 0.5, 1.0, 0.0, 0.0], idf_power: 2.0, norm: GraphNormalization::Weights };
const BM25: GraphFormula =
    GraphFormula { exponents: [0.0, 1.0, 1.0, 1.0, 0.0, 0.0], idf_power: 2.0, norm: GraphNormalization::Length(0.6) };

/// Returns the CLI flags for a formula. They avoid truncating neighbour lists, because the test cannot predict how ties
/// at the cutoff are broken.
pub(crate) fn flags(formula: GraphFormula) -> Vec<String> {
    let names = [
        "user-exponent",
        "source-exponent",
        "target-exponent",
        "power",
        "source-mass-exponent",
        "target-mass-exponent",
    ];
    let named = names.into_iter().zip(formula.exponents).map(|(name, value)| (name, value.to_string()));
    let norm = match formula.norm {
        GraphNormalization::Positives => vec![("item-norm", "positives".to_owned())],
        GraphNormalization::Weights => vec![("item-norm", "weights".to_owned())],
        GraphNormalization::Length(share) => {
            vec![("item-norm", "length".to_owned()), ("length-share", share.to_string())]
        }
    };
    let more = [("idf-power", formula.idf_power.to_string()), ("neighbours", "10000".to_owned())];
    named.chain(norm).chain(more).flat_map(|(name, value)| [format!("--{name}"), value]).collect()
}

/// Computes the item-to-item weights in f64: `w = (n_i^-b n_j^-c sum_{u has both} d_u^-a idf_u^g)^s` for each i and j,
/// then `w' = w (sum_k w_ik)^-e`, and finally `w' (sum_k w'_kj)^-f`.
pub(crate) fn weights(
    histories: &BTreeMap<String, ReferenceHistories>,
    formula: GraphFormula,
) -> BTreeMap<&str, BTreeMap<&str, f64>> {
    let GraphFormula { exponents: [a, b, c, power, e, f], idf_power, norm } = formula;
    let mut degrees: BTreeMap<&str, f64> = BTreeMap::new();
    let positives = || histories.values().map(|user| &user.positives);
    for item in positives().flatten() {
        *degrees.entry(item).or_default() += 1.0;
    }
    let catalog = degrees.len() as f64;
    let mut sums: BTreeMap<&str, BTreeMap<&str, f64>> = BTreeMap::new();
    let mut units: BTreeMap<&str, f64> = BTreeMap::new();
    for items in positives() {
        let count = items.len() as f64;
        let idf = 1.0 - (1.0 + count).ln() / catalog.ln();
        let unit = count.powf(-a) * idf.powf(idf_power);
        for i in items {
            *units.entry(i).or_default() += unit;
            let row = sums.entry(i).or_default();
            for j in items.iter().filter(|j| *j != i) {
                *row.entry(j).or_default() += unit;
            }
        }
    }
    let mean = degrees.values().sum::<f64>() / catalog;
    let norm_of = |item: &str| match norm {
        GraphNormalization::Positives => degrees[item],
        GraphNormalization::Weights => units[item],
        GraphNormalization::Length(share) => 1.0 - share + share * degrees[item] / mean,
    };
    for (i, row) in &mut sums {
        for (j, sum) in row.iter_mut() {
            *sum = (*sum * norm_of(i).powf(-b) * norm_of(j).powf(-c)).powf(power);
        }
        let source_mass: f64 = row.values().sum();
        for weight in row.values_mut() {
            *weight *= source_mass.powf(-e);
        }
    }
    let mut target_masses: BTreeMap<&str, f64> = BTreeMap::new();
    for (j, weight) in sums.values().flatten() {
        *target_masses.entry(j).or_default() += weight;
    }
    for (j, weight) in sums.values_mut().flatten() {
        *weight *= target_masses[j].powf(-f);
    }
    sums
}

/// Trains graph filters, and compares their recommendations through every node with the formula applied to the exported
/// events. Returns the hashes of the model parts.
pub(crate) fn compare_with_formula(cluster: &TestCluster) -> Result<Vec<(u64, String)>> {
    let mut hashes = Vec::new();
    for formula in [PLAIN, TF_IDF, BM25] {
        compare(cluster, formula)?;
        hashes.extend(part_hashes(cluster)?);
    }
    Ok(hashes)
}

fn compare(cluster: &TestCluster, formula: GraphFormula) -> Result<()> {
    let flags = flags(formula);
    let mut command = vec!["train", "--algorithm", "graph", "--force", "--wait"];
    command.extend(flags.iter().map(String::as_str));
    cluster.run_cli(&command)?;
    let histories = histories(cluster)?;
    let weights = weights(&histories, formula);
    let clients: Vec<NodeClient> = (0..cluster.nodes.len()).map(|i| cluster.client(i)).collect();
    let mut compared = 0;
    for (i, (user, history)) in
        histories.iter().filter(|(_, history)| !history.positives.is_empty()).take(60).enumerate()
    {
        let scores = history.scores(&weights);
        let mut expected: Vec<f64> =
            scores.iter().filter(|(item, _)| !history.seen.contains(**item)).map(|(_, score)| *score).collect();
        expected.sort_by(|a, b| b.total_cmp(a));
        let response = clients[i % clients.len()].recommend(user, 20)?;
        let found: Vec<(String, f32)> = scored_items(&response)
            .into_iter()
            .zip(response["items"].as_array().into_iter().flatten())
            .filter(|(_, item)| item["source"] == "model")
            .map(|(pair, _)| pair)
            .collect();
        ensure!(found.len() == expected.len().min(20), "user {user}: {} items, {} scores", found.len(), expected.len());
        for ((item, score), at_this_rank) in found.iter().zip(&expected) {
            let formula_score =
                scores.get(item.as_str()).with_context(|| format!("user {user}: {item} has no score"))?;
            ensure!(!history.seen.contains(item), "user {user} has seen {item}");
            // Items with nearly equal scores may swap positions.
            for expected in [formula_score, at_this_rank] {
                let differs = (f64::from(*score) - expected).abs() > 1e-5 * expected;
                ensure!(!differs, "user {user}, item {item}: {score}, the formula says {expected}");
            }
        }
        compared += found.len();
    }
    ensure!(compared > 600, "only {compared} items were compared");
    Ok(())
}

pub(crate) fn source(response: &Value, at: usize) -> &str {
    response["items"][at]["source"].as_str().unwrap_or_default()
}

#[test]
fn a_graph_filter_reacts_to_likes_and_take_downs_gives_reasons_and_can_be_replaced() {
    let cluster = start_cluster();
    cluster
        .run_cli(&["import", "generated", "--users", "600", "--items", "300", "--events", "12000", "--seed", "5"])
        .unwrap();
    cluster.run_cli(&["train", "--algorithm", "graph", "--split", "random", "--force", "--wait"]).unwrap();
    let model: Value = serde_json::from_str(&cluster.run_cli(&["--output", "json", "evaluate", "1"]).unwrap()).unwrap();
    let recall = model["metrics"]["recall@20"].as_f64().unwrap();
    assert!(recall > 0.1, "the recall is too close to that of a random list, which is 0.07: {model}");
    assert_eq!((&model["settings"]["split"], &model["settings"]["dim"]), (&json!("random"), &Value::Null));

    // A new user gets popular items until their first like, which takes effect immediately, also on another node.
    let clients: Vec<NodeClient> = (0..3).map(|i| cluster.client(i)).collect();
    assert_eq!(source(&clients[0].recommend("newcomer", 5).unwrap(), 0), "popular");
    let clicked = item_ids(&clients[0].get("/v1/popular?n=1").unwrap().1).remove(0);
    let event = json!({ "event_id": "e", "user_id": "newcomer", "item_id": clicked, "type": "like" });
    clients[0].ingest(&[event]).unwrap();
    let request = json!({ "user_id": "newcomer", "n": 30, "explain": true });
    let response = clients[1].recommend_with(request).unwrap();
    assert_eq!(source(&response, 0), "model", "{response}");
    let row = first_row_with_reasons(&response);
    let reasons = row["reasons"].as_array().unwrap();
    assert_eq!((reasons.len(), &reasons[0]["item_id"]), (1, &json!(clicked)), "{response}");
    let score = row["score"].as_f64();
    let share = reasons[0]["contribution"].as_f64();
    assert_eq!(score, share, "the only item in the history must contribute the whole score");
    let similar = clients[2].get(&format!("/v1/items/{clicked}/similar?n=30")).unwrap().1;
    assert_eq!(
        scored_items(&similar),
        scored_items(&response),
        "a history of one item must give that item's similar items"
    );

    // Once a take-down is acknowledged, no node may return the item.
    let best = item_ids(&response).remove(0);
    let (status, body) = clients[2].post(&format!("/v1/items/{best}:take-down"), &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");
    for client in &clients {
        assert!(!item_ids(&client.recommend("newcomer", 50).unwrap()).contains(&best));
        assert!(!item_ids(&client.get(&format!("/v1/items/{clicked}/similar?n=50")).unwrap().1).contains(&best));
    }
    let (status, body) = clients[0].post(&format!("/v1/items/{best}:restore"), &json!({})).unwrap();
    assert_eq!(status, 200, "{body}");

    let (status, body) = clients[0].post("/v1/jobs", &json!({ "algorithm": "graph", "dim": 8 })).unwrap();
    assert_eq!((status, &body["error"]["field"]), (400, &json!("dim")), "{body}");
    let refused = cluster.run_cli(&["export", "vectors", "--keyspace", "users"]).unwrap_err().to_string();
    assert!(refused.contains("ranks by more than vectors"), "{refused}");

    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--epochs", "2", "--wait", "--force"]).unwrap();
    let response = clients[1].recommend("newcomer", 5).unwrap();
    assert_eq!((&response["model"]["version"], source(&response, 0)), (&json!(2), "model"));
    cluster.run_cli(&["models", "rollback"]).unwrap();
    let response = clients[0].recommend("newcomer", 5).unwrap();
    assert_eq!((&response["model"]["version"], source(&response, 0)), (&json!(1), "model"));
}
