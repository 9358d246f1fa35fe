//! `docent-bench quality --dislikes`: measures how dislikes change a model's recommendations.
//!
//! Ratings of four stars or more are likes, and ratings of two or fewer are dislikes. Each user's oldest 80 % of
//! ratings are imported, and the later likes are the test set. The same model version is evaluated twice, under a
//! schema without dislikes and under one with them.

use crate::dataset_dir;
use anyhow::{Context, Result};
use docent_chaos::client::NodeClient;
use docent_chaos::item_lists::{self, ItemLists};
use docent_chaos::test_cluster::host_tools::path_str;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// The top-k cut-off.
const K: usize = 10;
/// The length of the exported lists, before any rated items are filtered out.
const DEPTH: usize = 1_000;
/// The fraction of each user's ratings that is used for training.
const TRAIN_FRACTION: f64 = 0.8;
/// The number of bootstrap resamples of the users for the confidence intervals.
const RESAMPLES: usize = 1_000;
const SCALE: (f64, f64) = (0.5, 5.0);
const LIKES_FROM: f64 = 4.0;
const DISLIKES_BELOW: f64 = 2.5;

/// A set of item ids for each user id.
type NamedItemSets = BTreeMap<String, BTreeSet<String>>;

#[derive(Default)]
struct RatingsSplit {
    events: String,
    rated: NamedItemSets,
    liked: NamedItemSets,
    disliked: NamedItemSets,
    test_likes: NamedItemSets,
}

/// Measures the effect of dislikes for every algorithm that recommends from the user's history.
pub(crate) fn measure() -> Result<()> {
    let ratings = read_ratings()?;
    let cluster = TestCluster::start(&TestClusterOptions::default())?;
    let client = cluster.client(0);
    let file = cluster.dir().join("ratings.csv");
    std::fs::write(&file, &ratings.events)?;
    put_rating_schema(&client, DISLIKES_BELOW)?;
    cluster.run_cli(&["import", "csv", path_str(&file)?, "--type", "rating"])?;
    println!(
        "ml-latest-small: NDCG@{K} of later likes, {} users, and how many of the top {K} resemble a disliked item",
        ratings.test_likes.len()
    );
    println!(
        "  {:<9} {:>7} {:>8}   {:<28} {:>8} {:>8}",
        "algorithm", "without", "with", "difference (95 %)", "without", "with"
    );
    for algorithm in ["ials", "graph", "blend"] {
        cluster.run_cli(&["train", "--algorithm", algorithm, "--wait", "--force"])?;
        let near = items_near_dislikes(&client, &ratings)?;
        let without = export_lists(&cluster, &ratings, algorithm, SCALE.0)?;
        let with = export_lists(&cluster, &ratings, algorithm, DISLIKES_BELOW)?;

        let ndcg_without = ndcg(&without, &ratings.test_likes);
        let ndcg_with = ndcg(&with, &ratings.test_likes);
        let differences: Vec<f64> = ndcg_with.iter().zip(&ndcg_without).map(|(with, without)| with - without).collect();
        let (low, high) = bootstrap_interval(&differences);
        let difference = format!("{:+.4} ({low:+.4} to {high:+.4})", mean(&differences));
        println!(
            "  {algorithm:<8} {:>8.4} {:>8.4}   {difference:<28} {:>8.3} {:>8.3}",
            mean(&ndcg_without),
            mean(&ndcg_with),
            mean_near_dislikes(&without, &near),
            mean_near_dislikes(&with, &near)
        );
    }
    Ok(())
}

/// Sets the dislike threshold and exports every user's recommendations, leaving out the items that the user has
/// rated.
fn export_lists(
    cluster: &TestCluster,
    ratings: &RatingsSplit,
    algorithm: &str,
    dislikes_below: f64,
) -> Result<ItemLists> {
    put_rating_schema(&cluster.client(0), dislikes_below)?;
    let out = cluster.dir().join(format!("{algorithm}-{dislikes_below}"));
    cluster.run_cli(&["export", "recommendations", "-n", &DEPTH.to_string(), "--out", path_str(&out)?])?;

    let mut lists = item_lists::read(&out)?;
    for (user, list) in &mut lists {
        list.retain(|item| !ratings.rated.get(user).is_some_and(|rated| rated.contains(item)));
    }
    Ok(lists)
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn read_ratings() -> Result<RatingsSplit> {
    let source_dir = dataset_dir::require_path("ml-latest-small")?;
    let mut users: BTreeMap<String, Vec<(i64, String, f64)>> = BTreeMap::new();
    for line in std::fs::read_to_string(source_dir.join("ratings.csv"))?.lines().skip(1) {
        let [user, item, value, time]: [&str; 4] =
            line.trim().split(',').collect::<Vec<_>>().try_into().ok().with_context(|| line.to_owned())?;
        users.entry(user.to_owned()).or_default().push((time.parse()?, item.to_owned(), value.parse()?));
    }
    let mut ratings =
        RatingsSplit { events: "user_id,item_id,timestamp,value\n".to_owned(), ..RatingsSplit::default() };
    for (user, mut rated) in users {
        rated.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
        let train_count = (rated.len() as f64 * TRAIN_FRACTION) as usize;
        for (index, (time, item, value)) in rated.into_iter().enumerate() {
            let is_like = value >= LIKES_FROM;
            if index >= train_count {
                if is_like {
                    ratings.test_likes.entry(user.clone()).or_default().insert(item);
                }
                continue;
            }

            writeln!(ratings.events, "{user},{item},{time},{value}")?;
            if is_like {
                ratings.liked.entry(user.clone()).or_default().insert(item.clone());
            } else if value < DISLIKES_BELOW {
                ratings.disliked.entry(user.clone()).or_default().insert(item.clone());
            }
            ratings.rated.entry(user.clone()).or_default().insert(item);
        }
    }
    Ok(ratings)
}

fn put_rating_schema(client: &NodeClient, dislikes_below: f64) -> Result<()> {
    let rating = json!({
        "meaning": "positive",
        "scale": [SCALE.0, SCALE.1],
        "likes_from": LIKES_FROM,
        "dislikes_below": dislikes_below,
        "hides": "always",
    });
    let (status, body) = client.put("/v1/schema", &json!({ "types": { "rating": rating } }))?;
    anyhow::ensure!(status == 200, "{body}");
    Ok(())
}

/// Returns, for each user, the items that are similar to a disliked item and not similar to any liked item.
fn items_near_dislikes(client: &NodeClient, ratings: &RatingsSplit) -> Result<NamedItemSets> {
    let mut neighbours: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for item in ratings.liked.values().chain(ratings.disliked.values()).flatten() {
        if !neighbours.contains_key(item.as_str()) {
            let (_, response) = client.get(&format!("/v1/items/{item}/similar?n={K}"))?;
            let items = response["items"].as_array().into_iter().flatten();
            let similar = items.filter(|item| item["source"] == "similar").filter_map(|item| item["id"].as_str());
            neighbours.insert(item, similar.map(str::to_owned).collect());
        }
    }

    let mut near = NamedItemSets::new();
    for (user, disliked) in &ratings.disliked {
        let mut items: BTreeSet<String> =
            disliked.iter().flat_map(|item| &neighbours[item.as_str()]).cloned().collect();
        for liked_item in ratings.liked.get(user).into_iter().flatten() {
            items.retain(|item| !neighbours[liked_item.as_str()].contains(item));
        }
        near.insert(user.clone(), items);
    }
    Ok(near)
}

/// Returns the NDCG@`K` of each user who has test likes.
fn ndcg(lists: &ItemLists, test_likes: &NamedItemSets) -> Vec<f64> {
    let gain = |rank: usize| 1.0 / (rank as f64 + 2.0).log2();
    let mut scores = Vec::new();
    for (user, liked) in test_likes {
        let top_items = lists.get(user).into_iter().flatten().take(K).enumerate();
        let dcg: f64 = top_items.filter(|(_, item)| liked.contains(*item)).map(|(rank, _)| gain(rank)).sum();
        let ideal_dcg: f64 = (0..K.min(liked.len())).map(gain).sum();
        scores.push(dcg / ideal_dcg);
    }
    scores
}

/// Returns the mean number of a user's top `K` items that are in `near`.
fn mean_near_dislikes(lists: &ItemLists, near: &NamedItemSets) -> f64 {
    let mut total = 0;
    for (user, near_items) in near {
        let top_items = lists.get(user).into_iter().flatten().take(K);
        total += top_items.filter(|item| near_items.contains(*item)).count();
    }
    total as f64 / near.len() as f64
}

/// Returns a 95 % bootstrap confidence interval for the mean, using a fixed seed.
fn bootstrap_interval(values: &[f64]) -> (f64, f64) {
    let mut state = 7u64;
    let mut means = Vec::new();
    for _ in 0..RESAMPLES {
        let mut sum = 0.0;
        for _ in values {
            // A linear congruential generator draws one value with replacement.
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            sum += values[(state >> 33) as usize % values.len()];
        }
        means.push(sum / values.len() as f64);
    }
    means.sort_by(f64::total_cmp);
    (means[RESAMPLES / 40], means[RESAMPLES - 1 - RESAMPLES / 40])
}
