//! A user's side: the newest items of a history with their weights, for serving and for measuring alike.

use crate::graph::serving::{NeighbourQuery, build_retriever};
use crate::part::{self, NeighbourPart};
use docent_index::{NeighbourIndex, NeighbourScores, SearchHit, TopK};
use docent_model::{AdjacencyMatrix, parallel};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem, ServingModel, ShardItems, UserFeedback,
};
use docent_train::algorithm::EvaluationRanker;
use docent_train::worker::EvaluationInput;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Items of a history that count. With a recency of .8 an older one would have a hundredth of the newest one's weight.
const MAX_RECENT_ITEMS: usize = 20;

/// A version of this family, and its global part.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct TransitionsModel {
    pub(super) recency: f32,
}

/// Fingerprints with their weights, newest first.
#[derive(Debug, Default, Serialize, Deserialize)]
struct TransitionsQuery(Vec<(u64, f32)>);

impl TransitionsModel {
    /// The items that count of a sequence that begins with the oldest; newest first.
    fn weight_by_recency<T>(self, sequence: Vec<T>) -> impl Iterator<Item = (T, f32)> {
        let weights = std::iter::successors(Some(1.0), move |weight| Some(weight * self.recency));
        sequence.into_iter().rev().take(MAX_RECENT_ITEMS).zip(weights)
    }

    fn recent_likes(self, said: &UserFeedback) -> impl Iterator<Item = (&ItemId, f32)> {
        let mut sequence: Vec<_> =
            said.liked.iter().map(|opinion| (opinion.last_ms, Reverse(&opinion.item_id))).collect();
        sequence.sort_unstable();
        self.weight_by_recency(sequence).map(|((_, Reverse(id)), weight)| (id, weight))
    }

    /// Ranks by the neighbours of all items.
    pub(super) fn build_ranker(self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        Arc::new(TransitionsRanker { model: self, by_source })
    }
}

impl NeighbourQuery for TransitionsQuery {
    fn for_single_item(print: u64) -> Self {
        TransitionsQuery(vec![(print, 1.0)])
    }

    fn score_items<'a>(&self, index: &'a NeighbourIndex) -> NeighbourScores<'a> {
        index.score_weighted_sources(&self.0)
    }
}

impl ServingModel for TransitionsModel {
    fn required_rows(&self, _: &UserFeedback) -> Vec<ItemId> {
        Vec::new()
    }

    fn build_query(&self, said: &UserFeedback, _: &RowsByItem) -> Result<Option<EncodedQuery>> {
        let sources = self.recent_likes(said).map(|(id, weight)| (fingerprint(id.as_str()), weight));
        Ok((!said.liked.is_empty()).then(|| EncodedQuery::new(&TransitionsQuery(sources.collect()))))
    }

    fn required_payloads(&self, said: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![ItemPayloadKind::Weights(self.recent_likes(said).map(|(id, _)| fingerprint(id.as_str())).collect())]
    }

    fn contributions(
        &self,
        said: &UserFeedback,
        _: &RowsByItem,
        candidates: &[ItemId],
        kept: &[RowsByItem],
    ) -> Result<Vec<Contributions>> {
        let sources: Vec<_> = self.recent_likes(said).collect();
        let of = |candidate| {
            let weights = sources.iter().zip(kept[0].get(candidate).into_iter().flatten());
            weights.map(|((id, factor), weight)| ((*id).clone(), factor * weight)).collect()
        };
        Ok(candidates.iter().map(of).collect())
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        Ok(Box::new(build_retriever::<TransitionsQuery>(
            &part::decode_all(parts, NeighbourPart::decode)?,
            items.slots,
        )?))
    }
}

struct TransitionsRanker {
    model: TransitionsModel,
    by_source: AdjacencyMatrix,
}

impl EvaluationRanker for TransitionsRanker {
    fn top_items(
        &self,
        measure: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, docent_train::TrainError> {
        let list = |(user, seen): (&usize, &&[u32])| {
            let mut scores = BTreeMap::<u32, f32>::new();
            for (item, factor) in self.model.weight_by_recency(measure.users.side.sequence(*user)) {
                let Some(source) = measure.item_number(item).filter(|at| (*at as usize) < self.by_source.row_count())
                else {
                    continue;
                };
                let (targets, weights) = self.by_source.row(source as usize);
                targets
                    .iter()
                    .zip(weights)
                    .for_each(|(target, weight)| *scores.entry(*target).or_default() += factor * weight);
            }
            let mut top = TopK::new(n);
            let unseen = scores.into_iter().filter(|(item, _)| seen.binary_search(item).is_err());
            unseen.for_each(|(position, score)| top.offer(SearchHit { row_index: position, score }));
            top.into_hits().into_iter().map(|hit| hit.row_index).collect()
        };
        Ok(parallel::map(measure.threads, users.iter().zip(seen).collect(), list))
    }
}
