//! `docent-bench quality --dislikes`: measures how dislikes change a model's recommendations.
//!
//! Ratings of four stars or more are likes, and ratings of two or fewer are dislikes. Each user's oldest 80 % of
//! ratings are imported, and the later likes are the test set. The same model version is evaluated twice, under a
//! schema without dislikes and under one with them.

use crate::dataset_dir;
use crate::quality::path_str;
use anyhow::{Context, Result};
use docent_chaos::client::NodeClient;
use docent_chaos::item_lists::{self, ItemLists};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// The top-k cut-off.
const K: usize = 10;
/// The length of the exported lists. It far exceeds `K` because items with neutral ratings can be recommended again.
/// They are never in the test set and are filtered out.
const DEPTH: usize = 1_000;
/// The fraction of each user's ratings that is used for training.
const TRAIN_FRACTION: f64 = 0.8;
/// The number of bootstrap resamples of the users for the confidence intervals.
const RESAMPLES: usize = 1_000;
const SCALE: (f64, f64) = (0.5, 5.0);
const LIKES_FROM: f64 = 4.0;
const DISLIKES_BELOW: f64 = 2.5;

/// Item sets by user.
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
        "ml-latest-small: NDCG@{K} of later likes, {} users, and how many of {K} are like something disliked",
        ratings.test_likes.len()
    );
    println!(
        "  {:<8} {:>8} {:>8}   {:<28} {:>8} {:>8}",
        "family", "without", "with", "difference (95 %)", "without", "with"
    );
    for algorithm in ["ials", "graph", "blend"] {
        cluster.run_cli(&["train", "--algorithm", algorithm, "--wait", "--force"])?;
        let near = items_near_dislikes(&client, &ratings)?;
        let answers = |below: f64| -> Result<(Vec<f64>, f64)> {
            put_rating_schema(&client, below)?;
            let out = cluster.dir().join(format!("{algorithm}-{below}"));
            cluster.run_cli(&["export", "recommendations", "-n", &DEPTH.to_string(), "--out", path_str(&out)?])?;
            let mut lists = item_lists::read(&out)?;
            for (user, list) in &mut lists {
                list.retain(|item| !ratings.rated.get(user).is_some_and(|rated| rated.contains(item)));
            }
            Ok((ndcg(&lists, &ratings.test_likes), mean_near_dislikes(&lists, &near)))
        };
        let (without, near_without) = answers(SCALE.0)?;
        let (with, near_with) = answers(DISLIKES_BELOW)?;
        let mean = |all: &[f64]| all.iter().sum::<f64>() / all.len() as f64;
        let differences: Vec<f64> = with.iter().zip(&without).map(|(with, without)| with - without).collect();
        let (low, high) = bootstrap_interval(&differences);
        let difference = format!("{:+.4} ({low:+.4} to {high:+.4})", mean(&differences));
        println!(
            "  {algorithm:<8} {:>8.4} {:>8.4}   {difference:<28} {near_without:>8.3} {near_with:>8.3}",
            mean(&without),
            mean(&with)
        );
    }
    Ok(())
}

fn read_ratings() -> Result<RatingsSplit> {
    let at = dataset_dir::require_path("ml-latest-small")?;
    let mut users: BTreeMap<String, Vec<(i64, String, f64)>> = BTreeMap::new();
    for line in std::fs::read_to_string(at.join("ratings.csv"))?.lines().skip(1) {
        let [user, item, value, time]: [&str; 4] =
            line.trim().split(',').collect::<Vec<_>>().try_into().ok().with_context(|| line.to_owned())?;
        users.entry(user.to_owned()).or_default().push((time.parse()?, item.to_owned(), value.parse()?));
    }
    let mut ratings =
        RatingsSplit { events: "user_id,item_id,timestamp,value\n".to_owned(), ..RatingsSplit::default() };
    for (user, mut rated) in users {
        rated.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
        let known = (rated.len() as f64 * TRAIN_FRACTION) as usize;
        for (place, (time, item, value)) in rated.into_iter().enumerate() {
            let is_like = value >= LIKES_FROM;
            let into = match (place < known, is_like) {
                (true, true) => &mut ratings.liked,
                (true, false) if value < DISLIKES_BELOW => &mut ratings.disliked,
                (false, true) => &mut ratings.test_likes,
                _ => &mut NamedItemSets::new(),
            };
            into.entry(user.clone()).or_default().insert(item.clone());
            if place < known {
                ratings.rated.entry(user.clone()).or_default().insert(item.clone());
                writeln!(ratings.events, "{user},{item},{time},{value}")?;
            }
        }
    }
    Ok(ratings)
}

fn put_rating_schema(client: &NodeClient, below: f64) -> Result<()> {
    let rating = json!({ "meaning": "positive", "scale": [SCALE.0, SCALE.1], "likes_from": LIKES_FROM, "dislikes_below": below, "hides": "always" });
    let (status, said) = client.put("/v1/schema", &json!({ "types": { "rating": rating } }))?;
    anyhow::ensure!(status == 200, "{said}");
    Ok(())
}

/// Returns, for each user, the items that are similar to a disliked item and not similar to any liked item.
fn items_near_dislikes(client: &NodeClient, ratings: &RatingsSplit) -> Result<NamedItemSets> {
    let mut like: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for item in ratings.liked.values().chain(ratings.disliked.values()).flatten() {
        if !like.contains_key(item.as_str()) {
            let (_, response) = client.get(&format!("/v1/items/{item}/similar?n={K}"))?;
            let items = response["items"].as_array().into_iter().flatten();
            let similar = items.filter(|item| item["source"] == "similar").filter_map(|item| item["id"].as_str());
            like.insert(item, similar.map(str::to_owned).collect());
        }
    }
    let of = |sets: &NamedItemSets, user: &str| -> BTreeSet<String> {
        sets.get(user).into_iter().flatten().filter_map(|item| like.get(item.as_str())).flatten().cloned().collect()
    };
    let near =
        ratings.disliked.keys().map(|user| (user.clone(), &of(&ratings.disliked, user) - &of(&ratings.liked, user)));
    Ok(near.collect())
}

fn ndcg(lists: &ItemLists, later: &NamedItemSets) -> Vec<f64> {
    let gain = |rank: usize| 1.0 / (rank as f64 + 2.0).log2();
    let of = |(user, liked): (&String, &BTreeSet<String>)| {
        let list = lists.get(user).into_iter().flatten().take(K).enumerate();
        let found: f64 = list.filter(|(_, item)| liked.contains(*item)).map(|(rank, _)| gain(rank)).sum();
        found / (0..K.min(liked.len())).map(gain).sum::<f64>()
    };
    later.iter().map(of).collect()
}

/// Returns the mean number of a user's top `K` items that are in `near`.
fn mean_near_dislikes(lists: &ItemLists, near: &NamedItemSets) -> f64 {
    let of = |(user, near): (&String, &BTreeSet<String>)| {
        lists.get(user).into_iter().flatten().take(K).filter(|item| near.contains(*item)).count()
    };
    near.iter().map(of).sum::<usize>() as f64 / near.len() as f64
}

/// Returns a 95 % bootstrap confidence interval for the mean, using a fixed seed.
fn bootstrap_interval(values: &[f64]) -> (f64, f64) {
    let mut state = 7u64;
    let mut draw = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        values[(state >> 33) as usize % values.len()]
    };
    let mut means: Vec<f64> =
        (0..RESAMPLES).map(|_| values.iter().map(|_| draw()).sum::<f64>() / values.len() as f64).collect();
    means.sort_by(f64::total_cmp);
    (means[RESAMPLES / 40], means[RESAMPLES - 1 - RESAMPLES / 40])
}
