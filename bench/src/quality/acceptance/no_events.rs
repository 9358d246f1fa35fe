//! Section `no-events`: evaluates the similar items of a model that was trained on a catalog alone. An article counts as
//! a hit if it shares a reader with the one that was asked about.

use crate::quality::QualityArgs;
use crate::quality::acceptance::new_items::{ContentKnn, TaggedArticles};
use crate::quality::acceptance::protocol::{EvaluationProtocol, ProtocolCluster, TestCase};
use crate::quality::datasets::{self, CITEULIKE, items_by_user};
use crate::quality::scoring::{NDCG_10, QualityReport, QualityRequirement};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;

const K: usize = 10;
const SAMPLED_ARTICLES: usize = 1_000;

pub(crate) fn citeulike(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let TaggedArticles { tags, tag_count, metadata } = TaggedArticles::read(&BTreeSet::new())?;
    let articles: BTreeSet<u32> = metadata.items.keys().copied().collect();
    let mut cases = Vec::new();
    for article in articles.iter().filter(|article| !tags[**article as usize].is_empty()) {
        cases.push(TestCase { request: Value::Null, known_items: vec![*article], relevant_items: BTreeSet::new() });
    }
    let mut protocol = EvaluationProtocol { events: Vec::new(), metadata, listed_items: articles, cases, k: K };
    protocol.sample(args, SAMPLED_ARTICLES);
    add_articles_with_shared_readers(&mut protocol.cases, args.validation)?;

    let mut run = ProtocolCluster::start(args, &protocol)?;
    run.train(report, &args.train_args)?;
    let client = run.cluster.cluster.client(0);
    let mut lists = Vec::new();
    for case in &protocol.cases {
        let (status, response) =
            client.get(&format!("/v1/items/{}/similar?n={K}&deadline_ms=10000", case.known_items[0]))?;
        ensure!(status == 200, "status {status}: {response}");
        lists.push(run.cluster.validated_items(&response)?);
    }
    let scores = protocol.score(&lists);

    let content_knn = ContentKnn::new(&tags, tag_count);
    let baseline = protocol.score_baseline(|viewed| {
        let mut neighbours = content_knn.recommend(viewed, &protocol.listed_items);
        neighbours.retain(|article| !viewed.contains(article));
        neighbours
    });
    report.print_title("Similar items without events", scores.len());
    report.compare(NDCG_10, ("default", &scores), ("TF-IDF", &baseline), QualityRequirement::NotLose);
    Ok(())
}

/// Fills in the relevant items of each case, and drops the cases that have none.
fn add_articles_with_shared_readers(cases: &mut Vec<TestCase>, is_validation: bool) -> Result<()> {
    let mut files = vec!["warm_emb.csv", "warm_val.csv", "cold_item_val.csv"];
    if !is_validation {
        files.extend(["warm_test.csv", "cold_item_test.csv"]);
    }
    let mut reads = Vec::new();
    for file in files {
        reads.extend(datasets::read_pairs(CITEULIKE, file)?);
    }
    let libraries = items_by_user(&reads);
    for case in cases.iter_mut() {
        let article = case.known_items[0];
        case.relevant_items =
            libraries.values().filter(|library| library.contains(&article)).flatten().copied().collect();
        case.relevant_items.remove(&article);
    }
    cases.retain(|case| !case.relevant_items.is_empty());
    Ok(())
}
