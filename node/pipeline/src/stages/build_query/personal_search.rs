//! Ranks a search engine's hits by both the engine's scores and the user's taste.
//! See `docs/design/serving.md#personal-search`.
//!
//! The combined scores become the query's only channel, so boosts, pins, caps and cursors work as in any other list.

use super::{CandidateChannel, PreparedQuery};
use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::exclusions::ExcludedItems;
use crate::report::QueryReport;
use crate::stages::retrieve::{ScanRequest, formula_search, run_scan};
use docent_proto::internal::shard::RetrievalSource;
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_types::ItemId;
use docent_types::query::{ItemSource, RecommendedItem, ScoredItem};
use std::collections::{BTreeMap, BTreeSet};

/// Chosen on the validation period of `bench/personal_search.py`.
const DEFAULT_PERSONALIZATION: f64 = 0.3;
/// The log odds of a score that is one mean deviation above the median.
const LOG_ODDS_PER_DEVIATION: f64 = 0.25;
/// An outlier counts as at most this many mean deviations, which keeps all sums finite.
const MAX_DEVIATIONS: f64 = 1e6;
/// The least distance in log odds between neighbours. Shards would order equal scores by id, and not as the engine did.
const MIN_GAP: f64 = 1e-6;
/// The largest distance in log odds between neighbours, so that an outlier does not use up the range of an `f32`.
const MAX_GAP: f64 = 14.0;
/// Odds up to this logarithm leave room for boosts in an `f32`.
const MAX_LOG_ODDS: f64 = 70.0;
/// Fewer different scores than this may be in ascending order by chance.
const MIN_ASCENDING_SCORES: usize = 5;

/// A search engine's hits, and what Docent alone thinks of them.
#[derive(Clone)]
pub(crate) struct PersonalSearch {
    /// The distinct hits, best first by the engine's score.
    hits: Vec<SearchHit>,
    personalization: f64,
    /// The model or the popularity by which Docent ranks the hits.
    pub(super) taste_channel: Option<CandidateChannel>,
    /// The ranks of the hits that `taste_channel` has scored.
    taste_ranks: BTreeMap<ItemId, f64>,
}

#[derive(Clone)]
struct SearchHit {
    item_id: ItemId,
    /// The engine's score as log odds. It depends on all hits that were sent, and not on the rules that remove some.
    relevance: f64,
}

/// Replaces the channels of `query` with the combined ranking of the request's candidates, which have these `scores`.
pub(super) async fn apply(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &mut PreparedQuery,
    scores: &[f64],
    report: &mut QueryReport,
) {
    let options = &context.rules.options;
    if options.trials.is_some_and(|share| share > 0.0) {
        report.warn("trials has no effect with candidate_scores");
    }
    if scores.is_sorted() && scores.chunk_by(|a, b| a == b).count() >= MIN_ASCENDING_SCORES {
        report.warn("candidate_scores are in ascending order; if lower scores are better, negate them");
    }
    let candidates = context.request.candidates.as_deref().unwrap_or_default();
    let personalization = options.personalization.unwrap_or(DEFAULT_PERSONALIZATION);
    let mut search = PersonalSearch::new(candidates, scores, personalization);
    if query.user.are_blocks_known() && !candidates.is_empty() {
        search.choose_variants(context, query, report).await;
        search.rank_by_taste(context, query, report).await;
        report.record_stage_time(context, "retrieval");
    }

    query.channels = vec![CandidateChannel::new(RetrievalSource::Scored(search.combined_odds()), ItemSource::Search)];
    query.click_search = None;
    query.personal_search = Some(Box::new(search));
    // A user who searches for an item must find it, even if they have ignored it in other lists.
    if let Some(user) = &mut query.user.resolved {
        user.fatigued_items.clear();
    }
}

impl PersonalSearch {
    /// Orders the hits. Equal scores keep the order of the request, and a repeated id keeps its highest score.
    fn new(item_ids: &[ItemId], scores: &[f64], personalization: f64) -> PersonalSearch {
        // The addition turns -0 into 0, which `total_cmp` would tell apart.
        let mut scored: Vec<(ItemId, f64)> =
            item_ids.iter().cloned().zip(scores.iter().map(|score| score + 0.0)).collect();
        scored.sort_by(|a, b| b.1.total_cmp(&a.1));
        let mut distinct_ids = BTreeSet::new();
        scored.retain(|(item_id, _)| distinct_ids.insert(item_id.clone()));

        let (item_ids, scores): (Vec<ItemId>, Vec<f64>) = scored.into_iter().unzip();
        let pairs = item_ids.into_iter().zip(engine_log_odds(&scores));
        let hits = pairs.map(|(item_id, relevance)| SearchHit { item_id, relevance }).collect();
        PersonalSearch { hits, personalization, taste_channel: None, taste_ranks: BTreeMap::new() }
    }

    /// Keeps the variant of each product that matches best. The model would choose the best-selling one, even if the
    /// user has searched for another colour.
    async fn choose_variants(
        &mut self,
        context: &QueryContext<'_, impl PipelineBackend>,
        query: &PreparedQuery,
        report: &mut QueryReport,
    ) {
        if context.backend.collection().served_product_attribute(None).is_none() {
            return;
        }
        let scan = ScanRequest {
            retrieval_source: &RetrievalSource::Scored(self.combined_odds()),
            limit: self.hits.len() as u32,
            excluded: &ExcludedItems::default(),
            scan_filter: &query.scan_filter(context, ItemFilter::default()),
            variant_context: None,
        };
        let formula = formula_search(context, query, scan.retrieval_source, scan.limit);
        let chosen = run_scan(context.backend, scan, formula, &mut report.coverage, context.partial_deadline(30)).await;
        let chosen_ids: BTreeSet<ItemId> = chosen.hits.into_iter().map(|variant| variant.item_id).collect();
        self.hits.retain(|hit| chosen_ids.contains(&hit.item_id));
    }

    /// Ranks the hits as the query's first channel does. Nothing is excluded, so that every page gets the same ranks.
    async fn rank_by_taste(
        &mut self,
        context: &QueryContext<'_, impl PipelineBackend>,
        query: &PreparedQuery,
        report: &mut QueryReport,
    ) {
        let Some(channel) = query.channels.first() else { return };
        if self.personalization == 0.0 || self.hits.is_empty() {
            return;
        }
        let click_source = query.click_search.clone().map(RetrievalSource::Clicks);
        let only_hits = ItemFilter::from_item_ids(self.hits.iter().map(|hit| &hit.item_id));
        let scan = ScanRequest {
            retrieval_source: click_source.as_ref().unwrap_or(&channel.retrieval_source),
            limit: self.hits.len() as u32,
            excluded: &ExcludedItems::default(),
            // Boosts apply once, when the combined ranking is scanned.
            scan_filter: &ScanFilter { boosts: Vec::new(), ..query.scan_filter(context, only_hits) },
            variant_context: None,
        };
        let results = run_scan(context.backend, scan, None, &mut report.coverage, context.partial_deadline(50)).await;
        report.exposure.record(results.clicks);
        let scores: Vec<f64> = results.hits.iter().map(|hit| f64::from(hit.score)).collect();
        self.taste_ranks = results.hits.into_iter().map(|hit| hit.item_id).zip(mean_ranks(&scores)).collect();
        self.taste_channel = Some(channel.clone());
    }

    /// Returns the hits, best first, with their odds relative to the last one. The odds are a weighted geometric mean
    /// of the engine's odds and the reciprocal rank by taste, in which the unscored hits share the last place.
    fn combined_odds(&self) -> Vec<ScoredItem> {
        let last_rank = (self.taste_ranks.len() + 1) as f64;
        let mut ranking = Vec::with_capacity(self.hits.len());
        for hit in &self.hits {
            let taste_rank = self.taste_ranks.get(&hit.item_id).unwrap_or(&last_rank);
            let taste = (last_rank / taste_rank).ln();
            ranking.push((&hit.item_id, (1.0 - self.personalization) * hit.relevance + self.personalization * taste));
        }
        ranking.sort_by(|a, b| b.1.total_cmp(&a.1));

        let mut combined = Vec::with_capacity(ranking.len());
        let mut log_odds: f64 = 0.0;
        for (index, (item_id, mean)) in ranking.iter().enumerate().rev() {
            if let Some((_, mean_below)) = ranking.get(index + 1) {
                let gap = (mean - mean_below).min(MAX_GAP).min(MAX_LOG_ODDS - log_odds);
                log_odds += gap.max(MIN_GAP);
            }
            combined.push(ScoredItem { item_id: (*item_id).clone(), score: log_odds.exp() as f32 });
        }
        combined.reverse();
        combined
    }

    /// Gives the candidates that Docent has ranked the source of that ranking, so that they get its reasons.
    pub(crate) fn set_sources(&self, candidates: &mut [RecommendedItem]) {
        let Some(channel) = &self.taste_channel else { return };
        for candidate in candidates.iter_mut().filter(|candidate| self.taste_ranks.contains_key(&candidate.item_id)) {
            candidate.source = channel.item_source;
        }
    }

    /// Returns a note about the two ranks of a hit, for its explanation.
    pub(crate) fn note(&self, item_id: &ItemId) -> Option<String> {
        let index = self.hits.iter().position(|hit| hit.item_id == *item_id)?;
        let taste = match self.taste_ranks.get(item_id) {
            Some(rank) => format!("Docent alone ranks it {}", rank.floor()),
            None => "Docent has not scored it".to_owned(),
        };
        Some(format!(
            "; the search engine ranks it {} of {}, {taste}, and personalization is {}",
            index + 1,
            self.hits.len(),
            self.personalization
        ))
    }
}

/// Converts the engine's descending scores to log odds, up to a constant.
///
/// A score counts by its distance from the median, in units of the mean of those distances, so neither the unit nor the
/// origin of the scale matters. The mean leaves out the largest distance, or one outlier would flatten all other scores.
fn engine_log_odds(scores: &[f64]) -> Vec<f64> {
    let Some(median) = scores.get(scores.len() / 2) else { return Vec::new() };
    // A difference of halves cannot overflow.
    let deviations: Vec<f64> = scores.iter().map(|score| score / 2.0 - median / 2.0).collect();
    let mut distances: Vec<f64> = deviations.iter().map(|deviation| deviation.abs()).collect();
    distances.sort_by(f64::total_cmp);
    if matches!(distances[..], [.., second_largest, _] if second_largest > 0.0) {
        distances.pop();
    }
    let mean: f64 = distances.iter().map(|distance| distance / distances.len() as f64).sum();
    let standardized = deviations.iter().map(|deviation| deviation / mean.max(f64::MIN_POSITIVE));
    standardized.map(|score| LOG_ODDS_PER_DEVIATION * score.clamp(-MAX_DEVIATIONS, MAX_DEVIATIONS)).collect()
}

/// Returns the rank of each of the descending scores, counted from 1. Equal scores share the mean of their ranks.
fn mean_ranks(scores: &[f64]) -> Vec<f64> {
    let mut ranks = Vec::with_capacity(scores.len());
    for tied in scores.chunk_by(|a, b| a == b) {
        let rank = ranks.len() as f64 + (tied.len() + 1) as f64 / 2.0;
        ranks.extend(std::iter::repeat_n(rank, tied.len()));
    }
    ranks
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::query::compare_by_rank;
    use proptest::num::f64::{NEGATIVE, NORMAL, POSITIVE, SUBNORMAL, ZERO};
    use proptest::prelude::*;

    /// Returns the order in which shards would return the hits. Each letter is an item.
    fn order(hits: &str, scores: &[f64], by_taste: &str, personalization: f64) -> String {
        let ids = |letters: &str| Vec::from_iter(letters.chars().map(|id| ItemId::new(id.to_string()).unwrap()));
        let mut search = PersonalSearch::new(&ids(hits), scores, personalization);
        search.taste_ranks = ids(by_taste).into_iter().zip((1..).map(f64::from)).collect();
        let mut combined = search.combined_odds();
        combined.sort_by(compare_by_rank);
        combined.iter().map(|item| item.item_id.as_str()).collect()
    }

    #[test]
    fn taste_decides_between_close_matches_whatever_the_scale_and_despite_an_outlier() {
        for (unit, origin) in [(1.0, 0.0), (1e-30, 0.0), (0.001, 0.81), (1e4, 5.787e17), (1.0, -10.0), (3.0, -500.0)] {
            for (best, worst) in [(20.0, -5.0), (1e200, -5.0), (20.0, -1e200)] {
                let scores = [best, 10.0, 9.9, 3.0, worst].map(|score| score * unit + origin);
                assert_eq!(order("abcde", &scores, "edcba", DEFAULT_PERSONALIZATION), "acbde");
                assert_eq!(order("abcde", &scores, "edcba", 0.0), "abcde");
                assert_eq!(order("abcde", &scores, "edcba", 1.0), "edcba");
            }
        }
    }

    #[test]
    fn ties_follow_taste_and_then_the_request() {
        for score in [-3.0, 0.0, 7.0] {
            assert_eq!(order("dcab", &[score; 4], "b", 0.0), "dcab");
            assert_eq!(order("dcab", &[score; 4], "b", 0.01), "bdca");
        }
    }

    #[test]
    fn the_best_match_stays_first_if_it_is_repeated_or_unknown_to_the_model() {
        assert_eq!(order("abca", &[1.0, 5.0, 5.0, 9.0], "cb", DEFAULT_PERSONALIZATION), "acb");
    }

    proptest! {
        #[test]
        fn any_finite_scores_give_finite_descending_odds(
            scores in prop::collection::vec(POSITIVE | NEGATIVE | NORMAL | SUBNORMAL | ZERO, 0..40),
            personalization in 0.0..=1.0,
        ) {
            let ids: Vec<ItemId> = (0..scores.len()).map(|id| ItemId::new(id.to_string()).unwrap()).collect();
            let combined = PersonalSearch::new(&ids, &scores, personalization).combined_odds();
            prop_assert!(combined.iter().all(|item| (1.0..1e31).contains(&item.score)));
            prop_assert!(combined.is_sorted_by(|a, b| a.score > b.score));
        }
    }
}
