//! Imported vectors as an optional channel of a composite model.
//!
//! Its item sections are copies of the imported version's parts, so they also list items without likes. Scores are
//! standardized for each user, because the ranker is fitted on vectors from histories and also serves imported ones,
//! which may have any length.

use super::load_parameters;
use crate::channels::vectors::VectorParameters;
use crate::channels::vectors::retriever::{ColdStartVectors, VectorRetriever};
use crate::channels::{
    AbsentChannel, CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch,
    CompositeQuery,
};
use crate::items::IndexedItems;
use crate::part::{CompositePart, PartFormatError, VectorPart};
use docent_index::SearchEngineKind;
use docent_model::arithmetic::{dot, inverse_norm, with_norm};
use docent_serving::algorithm::{RowsByItem, ShardItems, UserFeedback};
use docent_types::Result;
use docent_types::item::Item;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Keeps a score finite when those of the catalog hardly differ.
const MAX_Z_SCORE: f32 = 1_000.0;
/// Bounds the search for items with equal scores.
const MAX_TIED_ITEMS: usize = 4_096;

/// Proposes the items whose imported vectors have the largest dot product with the user's.
pub struct ImportedChannel;

/// The channel's decoded section of the global part, which is a copy of the imported version's.
#[derive(Debug)]
pub(crate) struct ImportedParameters {
    vectors: Arc<VectorParameters>,
}

/// A user's unit vector, with the distribution of its dot products with the catalog.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ImportedChannelQuery {
    direction: Vec<f32>,
    mean_score: f32,
    standard_deviation: f32,
}

impl ImportedParameters {
    pub(crate) fn decode(section: &[u8]) -> Result<ImportedParameters, PartFormatError> {
        Ok(ImportedParameters { vectors: Arc::new(load_parameters(section)?) })
    }

    pub(crate) fn dim(&self) -> usize {
        self.vectors.encoder.dim()
    }

    /// Returns `None` if the user has no vector and likes no item that has one, or if the vector is zero.
    pub(crate) fn build_query(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
    ) -> Result<Option<ImportedChannelQuery>> {
        let vector = match &feedback.user_vector {
            Some(vector) => Some(vector.to_vec()),
            None => self.vectors.user_vector(feedback, rows)?,
        };
        let Some(vector) = vector.filter(|vector| inverse_norm(vector) > 0.0) else { return Ok(None) };
        let direction = with_norm(vector, 1.0);
        let mean_score = dot(&direction, &self.vectors.means.all);
        let standard_deviation = self.vectors.encoder.score_deviation(&direction);
        Ok(Some(ImportedChannelQuery { direction, mean_score, standard_deviation }))
    }

    /// Indexes a shard's vectors. Training searches exactly, so that its examples do not depend on the number of nodes.
    pub(crate) fn build_retriever(
        &self,
        parts: &[CompositePart],
        shard: &ShardItems<'_>,
        is_in_training: bool,
    ) -> Result<Arc<VectorRetriever>> {
        let mut decoded = Vec::with_capacity(parts.len());
        for part in parts {
            decoded.push(VectorPart::decode(part.channels.require(ImportedChannel.name())?)?);
        }
        let engine = if is_in_training { SearchEngineKind::Exact } else { shard.engine };
        let shard = ShardItems { engine, ..*shard };
        VectorRetriever::with_cold_start(&self.vectors, Arc::new(NoColdStart), &decoded, &shard).map(Arc::new)
    }
}

/// Leaves the items without an imported vector to the other channels.
#[derive(Debug)]
struct NoColdStart;

impl ColdStartVectors for NoColdStart {
    fn cold_start_vector(&self, _: &Item) -> Option<Vec<f32>> {
        None
    }
}

impl Channel for ImportedChannel {
    fn name(&self) -> &'static str {
        "imported"
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        let Some(retriever) = input.imported else { return Ok(Box::new(AbsentChannel)) };
        Ok(Box::new(ImportedIndex(retriever.clone())))
    }
}

#[derive(Debug)]
struct ImportedIndex(Arc<VectorRetriever>);

impl ChannelIndex for ImportedIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        let Some(query) = &query.imported else { return Box::new(AbsentChannel) };
        Box::new(ImportedSearch { retriever: &self.0, items, query })
    }
}

struct ImportedSearch<'a> {
    retriever: &'a VectorRetriever,
    items: &'a IndexedItems,
    query: &'a ImportedChannelQuery,
}

impl ChannelSearch for ImportedSearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let capacity = 2 * request.depth;
        let mut count = capacity + 1;
        loop {
            let hits = self.retriever.nearest(&[&self.query.direction], &[request.exclusions], count).swap_remove(0)?;
            let mut list = CandidateList::new(capacity);
            for hit in &hits {
                if let Some(number) = self.items.number(&hit.id) {
                    request.offer(&mut list, number, hit.score);
                }
            }
            // The index breaks ties by id, and lists by popularity. That matters only where lists are merged.
            let may_lack_ties = hits.get(count - 1).is_some_and(|last| last.score >= list.min_score());
            if !self.items.is_in_training || !may_lack_ties || count >= MAX_TIED_ITEMS {
                return Ok(vec![list]);
            }
            count *= 4;
        }
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let Some(row) = self.retriever.row(&self.items.entry(number).id) else { return };
        let score = dot(&self.query.direction, &row);
        let z_score = (score - self.query.mean_score) / self.query.standard_deviation;
        scores.imported_z_score = z_score.clamp(-MAX_Z_SCORE, MAX_Z_SCORE);
        scores.imported_cosine = score * inverse_norm(&row);
    }
}
