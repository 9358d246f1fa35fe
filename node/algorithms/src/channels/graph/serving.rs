//! Serves the graph filter. The query is the user's history, and an item's score is the sum of the weights of the edges
//! from the history's items to it.

use crate::part;
use docent_feedback::Interaction;
use docent_index::{NeighbourEdge, NeighbourIndex, NeighbourScores, ScoredItem, SourceItems};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, RetrievalRequest, Retriever, RowsByItem, ScoreScale, ServingModel,
    ShardItems, UserFeedback, excluded_item_ids, index_build_error, to_index_exclusions, unsupported_payload_error,
};
use docent_serving::slot_set::SlotSet;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::item::Item;
use docent_types::{ItemId, Result, Slot};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::marker::PhantomData;

/// A version of the graph filter. It has no global parameters, because all weights are in the item parts.
#[derive(Debug)]
pub(crate) struct GraphModel;

/// A user's history as item fingerprints.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GraphQuery {
    liked: Fingerprints,
    disliked: Fingerprints,
}

impl GraphQuery {
    /// Builds the query for a user. Returns `None` if the user has no likes.
    pub(crate) fn from_feedback(feedback: &UserFeedback) -> Option<GraphQuery> {
        if feedback.liked.is_empty() {
            return None;
        }
        Some(GraphQuery {
            liked: Fingerprints::new(item_fingerprints(&feedback.liked)),
            disliked: Fingerprints::new(item_fingerprints(&feedback.disliked)),
        })
    }

    /// Returns the history in the form that a [`NeighbourIndex`] scores.
    pub(crate) fn sources(&self) -> SourceItems<'_> {
        SourceItems { liked: self.liked.as_slice(), disliked: self.disliked.as_slice() }
    }
}

/// A query that a [`NeighbourIndex`] can score.
pub(crate) trait NeighbourQuery: Debug + Default + Send + Sync + Serialize + DeserializeOwned {
    /// Returns the query of a user whose history is this one item.
    fn for_single_item(item_fingerprint: u64) -> Self;

    /// Scores all items of an index.
    fn score_items<'a>(&self, index: &'a NeighbourIndex) -> NeighbourScores<'a>;
}

impl NeighbourQuery for GraphQuery {
    fn for_single_item(item_fingerprint: u64) -> GraphQuery {
        GraphQuery { liked: Fingerprints::new(vec![item_fingerprint]), disliked: Fingerprints::default() }
    }

    fn score_items<'a>(&self, index: &'a NeighbourIndex) -> NeighbourScores<'a> {
        index.score_history(self.sources())
    }
}

/// The neighbour index of one shard, searched with queries of type `Q`.
#[derive(Debug)]
pub(crate) struct NeighbourRetriever<Q> {
    pub(crate) index: NeighbourIndex,
    query_type: PhantomData<Q>,
}

fn item_fingerprints(interactions: &[Interaction]) -> Vec<u64> {
    interactions.iter().map(|interaction| fingerprint(interaction.item_id.as_str())).collect()
}

/// Returns the payload request for the edge weights from the user's liked items, which explain a score.
pub(crate) fn weights_payload(feedback: &UserFeedback) -> ItemPayloadKind {
    ItemPayloadKind::Weights(item_fingerprints(&feedback.liked))
}

/// Returns the contributions of the liked items to each candidate, given the response to [`weights_payload`].
pub(crate) fn graph_contributions(
    feedback: &UserFeedback,
    candidates: &[ItemId],
    weights: &RowsByItem,
) -> Vec<Contributions> {
    candidates
        .iter()
        .map(|candidate| {
            let liked_ids = feedback.liked.iter().map(|interaction| interaction.item_id.clone());
            liked_ids.zip(weights.get(candidate).into_iter().flatten().copied()).collect()
        })
        .collect()
}

impl ServingModel for GraphModel {
    fn default_score(&self) -> Option<f32> {
        Some(0.0)
    }

    fn required_rows(&self, _: &UserFeedback) -> Vec<ItemId> {
        Vec::new()
    }

    fn build_query(&self, feedback: &UserFeedback, _: &RowsByItem) -> Result<Option<EncodedQuery>> {
        Ok(GraphQuery::from_feedback(feedback).map(|history| EncodedQuery::new(&history)))
    }

    fn required_payloads(&self, feedback: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![weights_payload(feedback)]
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
        Ok(graph_contributions(feedback, candidates, &payloads[0]))
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let parts = part::decode_all(parts, part::NeighbourPart::decode)?;
        Ok(Box::new(build_retriever::<GraphQuery>(&parts, items.slots)?))
    }
}

/// Builds one index of the parts' items that lie in `slots`.
pub(crate) fn build_retriever<Q>(parts: &[part::NeighbourPart], slots: SlotSet) -> Result<NeighbourRetriever<Q>> {
    let mut ids = Vec::new();
    let mut neighbours = Vec::with_capacity(parts.iter().map(|part| part.neighbours.len()).sum());
    for part in parts {
        // The row in the index of each of the part's items, or `None` if the item belongs to another shard.
        let mut row_indexes = vec![None; part.items.len()];
        for (item, row_index) in part.items.iter().zip(&mut row_indexes) {
            if slots.contains(Slot(item.slot)) {
                *row_index = u32::try_from(ids.len()).ok();
                ids.push(&*item.id);
            }
        }
        for edge in &part.neighbours {
            if let Some(target) = row_indexes[edge.target_index as usize] {
                neighbours.push(NeighbourEdge { source: edge.source, target, weight: edge.weight });
            }
        }
    }
    let index = NeighbourIndex::build(&ids, neighbours).map_err(index_build_error)?.with_fingerprints(fingerprint);
    Ok(NeighbourRetriever { index, query_type: PhantomData })
}

impl<Q: NeighbourQuery> Retriever for NeighbourRetriever<Q> {
    fn search(&self, searches: &[RetrievalRequest<'_>], limit: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        let results = searches.iter().zip(to_index_exclusions(searches, &ids)).map(|(search, exclude)| {
            let query: Q = search.query.decode()?;
            Ok(query.score_items(&self.index).top_items(limit, exclude))
        });
        results.collect()
    }

    /// A sum of edge weights is proportional to the probability that a walk from the history reaches the item.
    fn score_scale(&self, _: &EncodedQuery) -> Result<ScoreScale> {
        // Only items with edges have a score, so the smoothing is negligible.
        Ok(ScoreScale::Odds { smoothing: 1e-9 })
    }

    fn similar_items_query(&self, id: &str, evidence: SimilarityEvidence) -> Option<EncodedQuery> {
        evidence.includes_pairs().then(|| EncodedQuery::new(&Q::for_single_item(fingerprint(id))))
    }

    fn item_payloads(&self, ids: &[&str], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kind {
            ItemPayloadKind::Weights(sources) => Ok(self.index.weights(ids, sources)),
            _ => Err(unsupported_payload_error()),
        }
    }

    fn len(&self) -> usize {
        self.index.len()
    }

    /// Never needs a rebuild: a hidden item costs only one bit.
    fn needs_rebuild(&self) -> bool {
        false
    }

    fn probe_query(&self) -> EncodedQuery {
        EncodedQuery::new(&self.index.any_source().map(Q::for_single_item).unwrap_or_default())
    }

    fn item_ids(&self) -> Vec<String> {
        self.index.ids().map(str::to_owned).collect()
    }

    /// Does nothing, because an item added after training has no edges. It can still be retrieved by popularity.
    fn upsert_item(&self, _: &Item) -> bool {
        false
    }

    fn unhide_item(&self, id: &str) {
        self.index.unhide(id);
    }

    fn hide_item(&self, id: &str) {
        self.index.hide(id);
    }

    fn delete_item(&self, id: &str) {
        self.index.hide(id);
    }
}
