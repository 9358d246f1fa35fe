//! Scores items from a user's most recent likes, both in serving and in the offline evaluation.

use crate::channels::graph::serving::{NeighbourQuery, build_retriever};
use crate::part::{self, NeighbourPart};
use docent_index::{NeighbourIndex, NeighbourScores, SearchHit, TopK};
use docent_model::{AdjacencyMatrix, parallel};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem, ServingModel, ShardItems, UserFeedback,
};
use docent_train::algorithm::{EvaluationRanker, LocalRanker};
use docent_train::worker::EvaluationInput;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of recent items that are used. At a recency of 0.8, the next one would have about 1 % of the weight of
/// the newest.
const MAX_RECENT_ITEMS: usize = 20;

/// A trained transitions model as serving uses it. The same struct is serialized as the model's global part.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct TransitionsModel {
    pub(super) recency: f32,
}

/// The fingerprints of the most recent items with their weights, newest first.
#[derive(Debug, Default, Serialize, Deserialize)]
struct TransitionsQuery(Vec<(u64, f32)>);

impl TransitionsModel {
    /// Takes a sequence that starts with the oldest item, and returns its most recent items with their weights, newest
    /// first.
    fn weight_by_recency<T>(self, sequence: Vec<T>) -> impl Iterator<Item = (T, f32)> {
        let weights = std::iter::successors(Some(1.0), move |weight| Some(weight * self.recency));
        sequence.into_iter().rev().take(MAX_RECENT_ITEMS).zip(weights)
    }

    fn recent_likes(self, feedback: &UserFeedback) -> impl Iterator<Item = (&ItemId, f32)> {
        let mut sequence: Vec<_> = feedback.liked.iter().map(|like| (like.last_ms, Reverse(&like.item_id))).collect();
        sequence.sort_unstable();
        self.weight_by_recency(sequence).map(|((_, Reverse(id)), weight)| (id, weight))
    }

    /// Returns a ranker for the weight matrix, which has one row per source.
    pub(super) fn build_ranker(self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        Arc::new(TransitionsRanker { model: self, by_source })
    }
}

impl NeighbourQuery for TransitionsQuery {
    fn for_single_item(item_fingerprint: u64) -> Self {
        TransitionsQuery(vec![(item_fingerprint, 1.0)])
    }

    fn score_items<'a>(&self, index: &'a NeighbourIndex) -> NeighbourScores<'a> {
        index.score_weighted_sources(&self.0)
    }
}

impl ServingModel for TransitionsModel {
    fn default_score(&self) -> Option<f32> {
        Some(0.0)
    }

    fn required_rows(&self, _: &UserFeedback) -> Vec<ItemId> {
        Vec::new()
    }

    fn build_query(&self, feedback: &UserFeedback, _: &RowsByItem) -> Result<Option<EncodedQuery>> {
        if feedback.liked.is_empty() {
            return Ok(None);
        }
        let sources = self.recent_likes(feedback).map(|(id, weight)| (fingerprint(id.as_str()), weight));
        Ok(Some(EncodedQuery::new(&TransitionsQuery(sources.collect()))))
    }

    fn required_payloads(&self, feedback: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![ItemPayloadKind::Weights(self.recent_likes(feedback).map(|(id, _)| fingerprint(id.as_str())).collect())]
    }

    fn contributions(
        &self,
        feedback: &UserFeedback,
        _: &RowsByItem,
        candidates: &[ItemId],
        payloads: &[RowsByItem],
        evidence: SimilarityEvidence,
    ) -> Result<Vec<Contributions>> {
        if !evidence.includes_pairs() {
            return Ok(vec![Contributions::new(); candidates.len()]);
        }
        let sources: Vec<_> = self.recent_likes(feedback).collect();
        Ok(candidates
            .iter()
            .map(|candidate| {
                let weights = sources.iter().zip(payloads[0].get(candidate).into_iter().flatten());
                weights.map(|((id, factor), weight)| ((*id).clone(), factor * weight)).collect()
            })
            .collect())
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let parts = part::decode_all(parts, NeighbourPart::decode)?;
        Ok(Box::new(build_retriever::<TransitionsQuery>(&parts, items.slots)?))
    }
}

struct TransitionsRanker {
    model: TransitionsModel,
    by_source: AdjacencyMatrix,
}

impl TransitionsRanker {
    fn top_items_for_user(&self, evaluation: &EvaluationInput, user: usize, seen: &[u32], limit: usize) -> Vec<u32> {
        let mut scores = BTreeMap::<u32, f32>::new();
        for (item, factor) in self.model.weight_by_recency(evaluation.users.side.sequence(user)) {
            if let Some(source) = evaluation.item_number(item)
                && (source as usize) < self.by_source.row_count()
            {
                let (targets, weights) = self.by_source.row(source as usize);
                for (target, weight) in targets.iter().zip(weights) {
                    *scores.entry(*target).or_default() += factor * weight;
                }
            }
        }

        let mut top = TopK::new(limit);
        for (item, score) in scores {
            if seen.binary_search(&item).is_err() {
                top.offer(SearchHit { row_index: item, score });
            }
        }
        top.into_hits().into_iter().map(|hit| hit.row_index).collect()
    }
}

impl LocalRanker for TransitionsRanker {
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, docent_train::TrainError> {
        Ok(parallel::map(evaluation.threads, users.iter().zip(seen).collect(), |(user, seen): (&usize, &&[u32])| {
            self.top_items_for_user(evaluation, *user, seen, limit)
        }))
    }
}
