//! Section `new-items`: evaluates cold-start items, which are articles added after training that have tags but no
//! events.

use crate::Args;
use crate::figures::{Lists, Must, NDCG_20, RECALL_20, Report};
use crate::sets::{self, CITEULIKE};
use crate::trial::{Trial, ask};
use anyhow::{Result, ensure};
use docent_chaos::corpus::Metadata;
use docent_chaos::jobs;
use serde_json::json;
use std::collections::BTreeSet;

const K: usize = 20;

pub(crate) fn citeulike(args: &Args, report: &mut Report) -> Result<()> {
    let test = sets::pairs(CITEULIKE, if args.validation { "cold_item_val.csv" } else { "cold_item_test.csv" })?;
    let cold: BTreeSet<u32> = test.iter().map(|event| event.item).collect();
    // Use the tags' names, because numeric tags would be mistaken for ids of related items.
    let names = sets::rows(CITEULIKE, "tags.dat", |line| Some(line.replace('|', "_")))?;
    let tags: Vec<Vec<usize>> = sets::rows(CITEULIKE, "item-tag.dat", |line| {
        sets::numbers(line)?.1.into_iter().map(|tag| Some(tag as usize).filter(|tag| *tag < names.len())).collect()
    })?;
    let describe = |(item, tags): (u32, &Vec<usize>)| {
        let mut attributes = json!({ "tags": sets::tags(tags.iter().map(|tag| names[*tag].as_str())) });
        if cold.contains(&item) {
            attributes["cold"] = json!("true");
        }
        (item, json!({ "attributes": attributes }))
    };
    let items = (0..).zip(&tags).map(describe).collect();
    let metadata = Metadata { items, item_attributes: &[("tags", "tags"), ("cold", "flag")], ..Metadata::default() };
    let trial = Trial::start(args, (sets::pairs(CITEULIKE, "warm_emb.csv")?, test), &metadata, "", K)?;
    trial.cluster.put("item", &metadata.items, &cold)?;
    let baseline = trial.score(&content_knn(&trial, &tags, names.len(), &cold))?;
    jobs::settle(&trial.cluster.lab)?;
    let lists = ask(&trial.cluster, &trial.truth, |_| json!({ "n": K, "filter": "cold" }))?;
    ensure!(lists.values().flatten().all(|item| cold.contains(item)), "a warm item passed the filter");
    let ours = trial.score(&lists)?;
    report.title("1. New items", ours.len());
    for (metric, must) in [(RECALL_20, Must::Reach(0.443, 0.470)), (NDCG_20, Must::Reach(0.327, 0.345))] {
        report.compare(metric, ("hybrid", &ours), ("content kNN", &baseline), must);
    }
    Ok(())
}

/// Ranks cold items by the sum of their TF-IDF cosines to a user's training items.
fn content_knn(trial: &Trial<'_>, tags: &[Vec<usize>], vocabulary: usize, cold: &BTreeSet<u32>) -> Lists {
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
    trial.truth.keys().map(list).collect()
}
