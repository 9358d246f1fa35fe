//! Section `new-items`: evaluates cold-start items, which are articles added after training that have tags but no
//! events.

use crate::quality::QualityArgs;
use crate::quality::datasets::{self, CITEULIKE};
use crate::quality::experiment::{QualityExperiment, recommend_for_users};
use crate::quality::scoring::{NDCG_20, QualityReport, QualityRequirement, RECALL_20, RankingsByUser};
use anyhow::{Result, ensure};
use docent_chaos::corpus::CorpusMetadata;
use docent_chaos::jobs;
use serde_json::json;
use std::collections::BTreeSet;

const K: usize = 20;

pub(crate) fn citeulike(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let test =
        datasets::read_pairs(CITEULIKE, if args.validation { "cold_item_val.csv" } else { "cold_item_test.csv" })?;
    let cold: BTreeSet<u32> = test.iter().map(|event| event.item).collect();
    // Use the tags' names, because numeric tags would be mistaken for ids of related items.
    let names = datasets::parse_lines(CITEULIKE, "tags.dat", |line| Some(line.replace('|', "_")))?;
    let tags: Vec<Vec<usize>> = datasets::parse_lines(CITEULIKE, "item-tag.dat", |line| {
        datasets::parse_numbers(line)?
            .1
            .into_iter()
            .map(|tag| Some(tag as usize).filter(|tag| *tag < names.len()))
            .collect()
    })?;
    let describe = |(item, tags): (u32, &Vec<usize>)| {
        let mut attributes = json!({ "tags": datasets::join_tags(tags.iter().map(|tag| names[*tag].as_str())) });
        if cold.contains(&item) {
            attributes["cold"] = json!("true");
        }
        (item, json!({ "attributes": attributes }))
    };
    let items = (0..).zip(&tags).map(describe).collect();
    let metadata =
        CorpusMetadata { items, item_attributes: &[("tags", "tags"), ("cold", "flag")], ..CorpusMetadata::default() };
    let trial =
        QualityExperiment::start(args, (datasets::read_pairs(CITEULIKE, "warm_emb.csv")?, test), &metadata, "", K)?;
    trial.cluster.put_entities("item", &metadata.items, &cold)?;
    let baseline = trial.score(&content_knn(&trial, &tags, names.len(), &cold))?;
    jobs::wait_until_idle(&trial.cluster.cluster)?;
    let lists = recommend_for_users(&trial.cluster, &trial.ground_truth, |_| json!({ "n": K, "filter": "cold" }))?;
    ensure!(lists.values().flatten().all(|item| cold.contains(item)), "a warm item passed the filter");
    let ours = trial.score(&lists)?;
    report.print_title("1. New items", ours.len());
    for (metric, must) in
        [(RECALL_20, QualityRequirement::Reach(0.443, 0.470)), (NDCG_20, QualityRequirement::Reach(0.327, 0.345))]
    {
        report.compare(metric, ("hybrid", &ours), ("content kNN", &baseline), must);
    }
    Ok(())
}

/// Ranks cold items by the sum of their TF-IDF cosines to a user's training items.
fn content_knn(
    trial: &QualityExperiment<'_>,
    tags: &[Vec<usize>],
    vocabulary: usize,
    cold: &BTreeSet<u32>,
) -> RankingsByUser {
    let mut counts = vec![0.0_f64; vocabulary];
    tags.iter().flatten().for_each(|tag| counts[*tag] += 1.0);
    let idf = |tag: &usize| f64::ln(tags.len() as f64 / counts[*tag]);
    let unit = |tags: &Vec<usize>| {
        let norm = tags.iter().map(|tag| idf(tag).powi(2)).sum::<f64>().sqrt();
        tags.iter().map(|tag| (*tag, idf(tag) / norm)).collect()
    };
    let vectors: Vec<Vec<(usize, f64)>> = tags.iter().map(unit).collect();
    let vector = |item: &u32| vectors.get(*item as usize).into_iter().flatten();
    let list = |user: &u32| {
        let mut profile = vec![0.0_f64; vocabulary];
        trial.seen.get(user).into_iter().flatten().flat_map(vector).for_each(|(tag, weight)| profile[*tag] += weight);
        let scored = cold.iter().map(|item| (vector(item).map(|(tag, weight)| profile[*tag] * weight).sum(), *item));
        let mut scored: Vec<(f64, u32)> = scored.collect();
        scored.sort_by(|a, b| b.0.total_cmp(&a.0));
        (*user, scored.iter().take(K).map(|(_, item)| *item).collect())
    };
    trial.ground_truth.keys().map(list).collect()
}
