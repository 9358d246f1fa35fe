//! Section `new-items`: evaluates cold-start items, which are articles added after training that have tags but no
//! events.

use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::top_scored;
use crate::quality::acceptance::protocol::{EvaluationProtocol, ProtocolCluster, TestCase};
use crate::quality::datasets::{self, CITEULIKE, items_by_user};
use crate::quality::scoring::{NDCG_20, QualityReport, QualityRequirement, RECALL_20};
use anyhow::{Result, ensure};
use docent_chaos::corpus::CorpusMetadata;
use docent_chaos::jobs;
use serde_json::json;
use std::collections::BTreeSet;

const K: usize = 20;

/// The articles of citeulike.
pub(super) struct TaggedArticles {
    /// The numbers of each article's tags.
    pub(super) tags: Vec<Vec<usize>>,
    pub(super) tag_count: usize,
    pub(super) metadata: CorpusMetadata,
}

impl TaggedArticles {
    /// Reads the articles. Those in `cold` get the flag `cold`.
    pub(super) fn read(cold: &BTreeSet<u32>) -> Result<TaggedArticles> {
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
            let mut attributes =
                json!({ "tags": datasets::join_tags(item_tags.iter().map(|tag| names[*tag].as_str())) });
            if cold.contains(&item) {
                attributes["cold"] = json!("true");
            }
            metadata.items.insert(item, json!({ "attributes": attributes }));
        }
        Ok(TaggedArticles { tags, tag_count: names.len(), metadata })
    }
}

pub(crate) fn citeulike(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let test =
        datasets::read_pairs(CITEULIKE, if args.validation { "cold_item_val.csv" } else { "cold_item_test.csv" })?;
    let cold: BTreeSet<u32> = test.iter().map(|event| event.item).collect();
    let TaggedArticles { tags, tag_count, metadata } = TaggedArticles::read(&cold)?;
    let train = datasets::read_pairs(CITEULIKE, "warm_emb.csv")?;
    let cases = TestCase::for_known_users(&items_by_user(&train), &items_by_user(&test));
    let mut protocol = EvaluationProtocol { metadata, ..EvaluationProtocol::ending_with_last_event(train, cases, K) };
    protocol.sample(args, usize::MAX);

    let mut run = ProtocolCluster::start(args, &protocol)?;
    run.train(report, &args.train_args)?;
    run.cluster.put_entities("item", &protocol.metadata.items, &cold)?;
    jobs::wait_until_idle(&run.cluster.cluster)?;
    let only_new = [("filter", json!("cold"))];
    let lists = run.recommend(&only_new)?;
    ensure!(
        lists.iter().flatten().all(|item| cold.contains(item)),
        "an item with training events passed the filter for new items"
    );
    let scores = protocol.score(&lists);
    let content_knn = ContentKnn::new(&tags, tag_count);
    let baseline = protocol.score_baseline(|history| content_knn.recommend(history, &cold));
    report.print_title("New items", scores.len());
    for (metric, recorded) in [(RECALL_20, 0.487), (NDCG_20, 0.366)] {
        let requirement = QualityRequirement::Keep { recorded, target: None };
        report.compare(metric, ("default", &scores), ("content kNN", &baseline), requirement);
    }
    run.ablate("new-items", &only_new)
}

/// The baseline: ranks items by the sum of their TF-IDF cosines with a user's items.
pub(super) struct ContentKnn {
    /// Each item's tags with their weights, indexed by item.
    unit_vectors: Vec<Vec<(usize, f64)>>,
    vocabulary_size: usize,
}

impl ContentKnn {
    pub(super) fn new(tags_by_item: &[Vec<usize>], vocabulary_size: usize) -> ContentKnn {
        let mut counts = vec![0.0_f64; vocabulary_size];
        for tag in tags_by_item.iter().flatten() {
            counts[*tag] += 1.0;
        }
        let idf: Vec<f64> = counts.iter().map(|count| f64::ln(tags_by_item.len() as f64 / count)).collect();

        let mut unit_vectors = Vec::new();
        for tags in tags_by_item {
            let norm = tags.iter().map(|tag| idf[*tag].powi(2)).sum::<f64>().sqrt();
            unit_vectors.push(tags.iter().map(|tag| (*tag, idf[*tag] / norm)).collect());
        }
        ContentKnn { unit_vectors, vocabulary_size }
    }

    fn unit_vector(&self, item: u32) -> &[(usize, f64)] {
        self.unit_vectors.get(item as usize).map_or(&[], Vec::as_slice)
    }

    pub(super) fn recommend(&self, history: &[u32], candidates: &BTreeSet<u32>) -> Vec<u32> {
        let mut profile = vec![0.0_f64; self.vocabulary_size];
        for (tag, weight) in history.iter().flat_map(|item| self.unit_vector(*item)) {
            profile[*tag] += weight;
        }
        let mut scores = Vec::new();
        for item in candidates {
            let score: f64 = self.unit_vector(*item).iter().map(|(tag, weight)| profile[*tag] * weight).sum();
            scores.push((*item, score));
        }
        top_scored(scores, K).into_iter().map(|(item, _)| item).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_rare_tag_counts_for_more_than_a_shared_common_one() {
        let content_knn = ContentKnn::new(&[vec![0, 1], vec![2], vec![0], vec![1], vec![0]], 3);
        assert_eq!(content_knn.recommend(&[0], &[1, 2, 3].into()), [3, 2, 1]);
    }
}
