//! The EASE channel, which scores the candidates of the other channels in a small catalog.
//! See `node/algorithms/README.md#why-the-channels-work-this-way`.
//!
//! `docent_model::ease` has the formula. The whole model is the channel's section of the global part.

use super::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, CompositeQuery,
};
use crate::items::IndexedItems;
use crate::part::{PartFormatError, decode_exact};
use docent_model::ease::EaseModel;
use docent_types::Result;

/// Scores items by a regression on the items of the history.
pub struct EaseChannel;

impl Channel for EaseChannel {
    fn name(&self) -> &'static str {
        "ease"
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        let model: EaseModel = decode_exact(input.global_section)?;
        if !model.is_valid() {
            return Err(PartFormatError::Corrupt("its EASE weights do not match their items").into());
        }
        let mut weights: Vec<Vec<f32>> = vec![Vec::new(); input.items.len()];
        for (target, row) in model.items.iter().zip(model.weights) {
            if let Some(number) = input.items.number_by_fingerprint(*target) {
                weights[number as usize] = row;
            }
        }
        Ok(Box::new(EaseIndex { sources: model.items, weights }))
    }
}

#[derive(Debug)]
struct EaseIndex {
    /// The ascending fingerprints of the model's items in all shards.
    sources: Vec<u64>,
    /// For each of this shard's trained items, the weight of each source.
    weights: Vec<Vec<f32>>,
}

impl EaseIndex {
    /// Returns the weight of the source with this index for an item, or 0 if the model lacks the item.
    fn weight(&self, number: u32, source: usize) -> f32 {
        self.weights.get(number as usize).and_then(|row| row.get(source)).copied().unwrap_or(0.0)
    }
}

impl ChannelIndex for EaseIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, _: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        let factors = query.history_weights.iter().copied().chain(std::iter::repeat(1.0));
        let mut history = Vec::new();
        for (fingerprint, factor) in query.history.sources().liked.iter().zip(factors) {
            if let Ok(source) = self.sources.binary_search(fingerprint) {
                history.push((source, factor));
            }
        }
        Box::new(EaseSearch { index: self, history })
    }

    fn edge_weights(&self, number: u32, sources: &[u64]) -> Option<Vec<f32>> {
        let found = sources.iter().map(|fingerprint| self.sources.binary_search(fingerprint));
        Some(found.map(|source| source.map_or(0.0, |source| self.weight(number, source))).collect())
    }
}

struct EaseSearch<'a> {
    index: &'a EaseIndex,
    /// The index of each liked item among the sources, with its weight in the history.
    history: Vec<(usize, f32)>,
}

impl ChannelSearch for EaseSearch<'_> {
    fn propose(&self, _: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        Ok(Vec::new())
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        scores.ease = self.history.iter().map(|&(source, factor)| factor * self.index.weight(number, source)).sum();
    }
}
