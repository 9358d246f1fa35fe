//! The graph filter: a query is a history, and an item scores the sum of the weights that the history's items have for it.

use crate::part;
use docent_index::{NeighbourEdge, NeighbourIndex, NeighbourScores, ScoredItem, SourceItems};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, RetrievalRequest, Retriever, RowsByItem, ServingModel, ShardItems,
    UserFeedback, excluded_item_ids, index_build_error, to_index_exclusions, unsupported_payload_error,
};
use docent_shard::Interaction;
use docent_types::item::Item;
use docent_types::{ItemId, Result, SlotRange};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::marker::PhantomData;

/// A version of this family: a history and the items' own parts are all that it needs.
#[derive(Debug)]
pub(crate) struct GraphModel;

/// Fingerprints of a history's items.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GraphQuery {
    liked: Fingerprints,
    disliked: Fingerprints,
}

impl GraphQuery {
    /// Of what a user said; `None` where there is no like.
    pub(crate) fn from_feedback(said: &UserFeedback) -> Option<GraphQuery> {
        let of = |said: &[Interaction]| Fingerprints::new(item_fingerprints(said));
        (!said.liked.is_empty()).then(|| GraphQuery { liked: of(&said.liked), disliked: of(&said.disliked) })
    }

    /// As an index takes it.
    pub(crate) fn sources(&self) -> SourceItems<'_> {
        SourceItems { liked: self.liked.as_slice(), disliked: self.disliked.as_slice() }
    }
}

/// A query that lists of neighbours answer.
pub(crate) trait NeighbourQuery: Debug + Default + Send + Sync + Serialize + DeserializeOwned {
    /// The query of somebody who has the item of this fingerprint alone.
    fn for_single_item(print: u64) -> Self;

    /// Scores all items of an index.
    fn score_items<'a>(&self, index: &'a NeighbourIndex) -> NeighbourScores<'a>;
}

impl NeighbourQuery for GraphQuery {
    fn for_single_item(print: u64) -> GraphQuery {
        GraphQuery { liked: Fingerprints::new(vec![print]), disliked: Fingerprints::default() }
    }

    fn score_items<'a>(&self, index: &'a NeighbourIndex) -> NeighbourScores<'a> {
        index.score_history(self.sources())
    }
}

/// A shard's items, searched by queries of the type `Q`.
#[derive(Debug)]
pub(crate) struct NeighbourRetriever<Q> {
    pub(crate) index: NeighbourIndex,
    query_type: PhantomData<Q>,
}

fn item_fingerprints(said: &[Interaction]) -> Vec<u64> {
    said.iter().map(|opinion| fingerprint(opinion.item_id.as_str())).collect()
}

/// The request for the weights that attribute a score to the history's items.
pub(crate) fn weights_payload(said: &UserFeedback) -> ItemPayloadKind {
    ItemPayloadKind::Weights(item_fingerprints(&said.liked))
}

/// The contributions of liked items to each candidate, from the answers to [`weights_of`].
pub(crate) fn graph_contributions(
    said: &UserFeedback,
    candidates: &[ItemId],
    weights: &RowsByItem,
) -> Vec<Contributions> {
    let ids = || said.liked.iter().map(|opinion| opinion.item_id.clone());
    let of =
        |id: &ItemId| weights.get(id).map_or_else(Contributions::new, |of| ids().zip(of.iter().copied()).collect());
    candidates.iter().map(of).collect()
}

impl ServingModel for GraphModel {
    fn required_rows(&self, _: &UserFeedback) -> Vec<ItemId> {
        Vec::new()
    }

    fn build_query(&self, said: &UserFeedback, _: &RowsByItem) -> Result<Option<EncodedQuery>> {
        Ok(GraphQuery::from_feedback(said).map(|history| EncodedQuery::new(&history)))
    }

    fn required_payloads(&self, said: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![weights_payload(said)]
    }

    fn contributions(
        &self,
        said: &UserFeedback,
        _: &RowsByItem,
        candidates: &[ItemId],
        kept: &[RowsByItem],
    ) -> Result<Vec<Contributions>> {
        Ok(graph_contributions(said, candidates, &kept[0]))
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        Ok(Box::new(build_retriever::<GraphQuery>(
            &part::decode_all(parts, part::NeighbourPart::decode)?,
            items.slots,
        )?))
    }
}

/// One index of several parts' items.
pub(crate) fn build_retriever<Q>(parts: &[part::NeighbourPart], slots: SlotRange) -> Result<NeighbourRetriever<Q>> {
    let mut ids = Vec::new();
    let mut neighbours = Vec::with_capacity(parts.iter().map(|part| part.neighbours.len()).sum());
    for part in parts {
        // Places of the part's items among those of the shard.
        let mut places = vec![None; part.items.len()];
        for (row, place) in part.items.iter().zip(&mut places) {
            if (slots.first..slots.end).contains(&row.slot) {
                *place = u32::try_from(ids.len()).ok();
                ids.push(&*row.id);
            }
        }
        let kept = part.neighbours.iter().filter_map(|neighbour| {
            let at = places[neighbour.target_index as usize]?;
            Some(NeighbourEdge { source: neighbour.source, target: at, weight: neighbour.weight })
        });
        neighbours.extend(kept);
    }
    let index = NeighbourIndex::build(&ids, neighbours).map_err(index_build_error)?.with_fingerprints(fingerprint);
    Ok(NeighbourRetriever { index, query_type: PhantomData })
}

impl<Q: NeighbourQuery> Retriever for NeighbourRetriever<Q> {
    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        let found = searches.iter().zip(to_index_exclusions(searches, &ids)).map(|(search, exclude)| {
            let asked: Q = search.query.decode()?;
            Ok(asked.score_items(&self.index).top_items(n, exclude))
        });
        found.collect()
    }

    fn similar_items_query(&self, id: &str) -> Option<EncodedQuery> {
        Some(EncodedQuery::new(&Q::for_single_item(fingerprint(id))))
    }

    fn item_payloads(&self, ids: &[&str], kept: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kept {
            ItemPayloadKind::Weights(sources) => Ok(self.index.weights(ids, sources)),
            ItemPayloadKind::Row | ItemPayloadKind::Content => Err(unsupported_payload_error()),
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

    /// Items that came after the training have no place here; popularity finds them.
    fn upsert_item(&self, _: &Item) {}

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
