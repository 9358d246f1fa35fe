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
        let (_tag_count, tags) = datasets::parse_numbers(line)?;
        let tags: Vec<usize> = tags.into_iter().map(|tag| tag as usize).collect();
        tags.iter().all(|tag| *tag < names.len()).then_some(tags)
    })?;
    let item_attributes = &[("tags", "tags"), ("cold", "flag")];
    let mut metadata = CorpusMetadata { item_attributes, ..CorpusMetadata::default() };
    for (item, item_tags) in (0..).zip(&tags) {
        let mut attributes = json!({ "tags": datasets::join_tags(item_tags.iter().map(|tag| names[*tag].as_str())) });
        if cold.contains(&item) {
            attributes["cold"] = json!("true");
        }
        metadata.items.insert(item, json!({ "attributes": attributes }));
    }
    let experiment =
        QualityExperiment::start(args, (datasets::read_pairs(CITEULIKE, "warm_emb.csv")?, test), &metadata, "", K)?;
    experiment.cluster.put_entities("item", &metadata.items, &cold)?;
    let baseline = experiment.score(&content_knn(&experiment, &tags, names.len(), &cold))?;
    jobs::wait_until_idle(&experiment.cluster.cluster)?;
    let lists =
        recommend_for_users(&experiment.cluster, &experiment.ground_truth, |_| json!({ "n": K, "filter": "cold" }))?;
    ensure!(
        lists.values().flatten().all(|item| cold.contains(item)),
        "an item with training events passed the filter for new items"
    );
    let hybrid = experiment.score(&lists)?;
    report.print_title("1. New items", hybrid.len());
    for (metric, requirement) in
        [(RECALL_20, QualityRequirement::Reach(0.443, 0.470)), (NDCG_20, QualityRequirement::Reach(0.327, 0.345))]
    {
        report.compare(metric, ("hybrid", &hybrid), ("content kNN", &baseline), requirement);
    }
    Ok(())
}

/// Ranks cold items by the sum of their TF-IDF cosines to a user's training items.
fn content_knn(
    experiment: &QualityExperiment<'_>,
    tags: &[Vec<usize>],
    vocabulary: usize,
    cold: &BTreeSet<u32>,
) -> RankingsByUser {
    let mut counts = vec![0.0_f64; vocabulary];
    for tag in tags.iter().flatten() {
        counts[*tag] += 1.0;
    }
    let idf = |tag: &usize| f64::ln(tags.len() as f64 / counts[*tag]);

    let mut unit_vectors: Vec<Vec<(usize, f64)>> = Vec::new();
    for item_tags in tags {
        let norm = item_tags.iter().map(|tag| idf(tag).powi(2)).sum::<f64>().sqrt();
        unit_vectors.push(item_tags.iter().map(|tag| (*tag, idf(tag) / norm)).collect());
    }
    let item_vector = |item: &u32| unit_vectors.get(*item as usize).into_iter().flatten();

    let mut rankings = RankingsByUser::new();
    for user in experiment.ground_truth.keys() {
        let mut profile = vec![0.0_f64; vocabulary];
        for (tag, weight) in experiment.seen.get(user).into_iter().flatten().flat_map(item_vector) {
            profile[*tag] += weight;
        }

        let mut scored: Vec<(f64, u32)> = Vec::new();
        for item in cold {
            let score = item_vector(item).map(|(tag, weight)| profile[*tag] * weight).sum();
            scored.push((score, *item));
        }
        scored.sort_by(|a, b| b.0.total_cmp(&a.0));
        rankings.insert(*user, scored.iter().take(K).map(|(_, item)| *item).collect());
    }
    rankings
}
