//! The popular channel, which proposes the most liked items overall and among similar users or in a similar context.

use super::{
    Candidate, CandidateList, CandidateRequest, CatalogStatistics, Channel, ChannelIndex, ChannelInput, ChannelScores,
    ChannelSearch, CompositeQuery,
};
use crate::items::{IndexedItems, ItemEntry};
use docent_model::arithmetic::ln;
use docent_model::priors::ContextPrior;
use docent_types::Result;
use docent_types::context::ContextFeature;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of popular items that are tested against a filter. If it rejects them all, other channels and backfill
/// take over.
const MAX_FILTERED_ITEMS: usize = 4_096;

/// Proposes popular items, and measures their lift for the user's attributes and the request's context.
pub struct PopularChannel;

impl Channel for PopularChannel {
    fn name(&self) -> &'static str {
        "popular"
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        let items = input.items;
        let mut overall = Vec::with_capacity(items.len());
        for (number, entry) in items.iter() {
            overall.push(Candidate::new(items, number, entry.positives as f32));
        }

        let mut by_context = BTreeMap::new();
        for (feature, prior) in &input.statistics.priors {
            let mut candidates = Vec::new();
            for (fingerprint, _) in &prior.likes {
                if let Some(number) = items.number_by_fingerprint(*fingerprint) {
                    let positives = items.entry(number).positives;
                    candidates.push(Candidate::new(
                        items,
                        number,
                        positives as f32 * prior.lift(*fingerprint, positives),
                    ));
                }
            }
            by_context.insert(*feature, best_first(candidates));
        }
        Ok(Box::new(PopularIndex { statistics: input.statistics.clone(), overall: best_first(overall), by_context }))
    }
}

/// Item numbers with their scores, best first.
type RankedItems = Vec<(u32, f32)>;

fn best_first(mut candidates: Vec<Candidate>) -> RankedItems {
    candidates.sort_unstable_by(Candidate::best_first);
    candidates.iter().map(|candidate| (candidate.number, candidate.score)).collect()
}

#[derive(Debug)]
struct PopularIndex {
    statistics: Arc<CatalogStatistics>,
    /// All trained items, scored by their positives.
    overall: RankedItems,
    /// The items that each context feature's prior lists, scored by their positives times their lift.
    by_context: BTreeMap<ContextFeature, RankedItems>,
}

impl ChannelIndex for PopularIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        let statistics = &self.statistics;
        Box::new(PopularSearch {
            index: self,
            query,
            items,
            attribute_priors: statistics.priors_for(&query.attributes),
            context_priors: statistics.priors_for(&query.context),
        })
    }
}

struct PopularSearch<'a> {
    index: &'a PopularIndex,
    query: &'a CompositeQuery,
    items: &'a IndexedItems,
    attribute_priors: Vec<&'a ContextPrior>,
    context_priors: Vec<&'a ContextPrior>,
}

impl PopularSearch<'_> {
    /// Returns the first `count` allowed items of `ranked`.
    fn first_allowed(&self, request: &CandidateRequest<'_>, ranked: &[(u32, f32)], count: usize) -> CandidateList {
        let max_tested = if request.exclusions.allowed_items.is_some() { MAX_FILTERED_ITEMS } else { usize::MAX };
        for (number, _) in ranked.iter().take(count) {
            self.items.prefetch(*number);
        }
        let allowed = ranked.iter().take(max_tested).filter(|(number, _)| request.is_allowed(*number));
        let mut list = CandidateList::new(count);
        for (number, score) in allowed.take(count) {
            list.offer(Candidate::new(self.items, *number, *score));
        }
        list
    }
}

/// Returns the sum of an item's log lifts under `priors`.
fn log_lift(priors: &[&ContextPrior], entry: &ItemEntry) -> f32 {
    priors.iter().fold(0.0, |sum, prior| sum + ln(prior.lift(entry.fingerprint, entry.positives).into()) as f32)
}

impl ChannelSearch for PopularSearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let query = self.query;
        let features: Vec<&ContextFeature> = query.attributes.iter().chain(&query.context).collect();
        let depth_per_feature = request.depth.div_ceil(features.len().isqrt().max(1));
        let mut lists = Vec::new();
        for feature in features {
            let ranked = self.index.by_context.get(feature).map_or(&[][..], Vec::as_slice);
            lists.push(self.first_allowed(request, ranked, depth_per_feature));
        }
        // Overall popularity says nothing about similarity.
        if query.similarity_evidence.is_none() {
            // Without a history, these are the only candidates that can fill the response.
            let count = if query.history_len == 0 { request.limit.max(request.depth) } else { request.depth };
            lists.push(self.first_allowed(request, &self.index.overall, count));
        }
        Ok(lists)
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let entry = self.items.entry(number);
        scores.attribute_log_lift = log_lift(&self.attribute_priors, entry);
        scores.context_log_lift = log_lift(&self.context_priors, entry);
    }
}
