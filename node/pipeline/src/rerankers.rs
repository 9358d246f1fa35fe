//! Re-ranking: fills a page one position at a time from a pool of the best candidates.
//! See `docs/design/serving.md#re-ranking`.
//!
//! For each position, every eligible candidate starts with its relevance. The enabled [`Reranker`]s adjust these scores
//! in the order of the list below, the highest score wins, and each re-ranker may then replace the winner. Pins and
//! caps decide beforehand which candidates are eligible, so no re-ranker can break them.
//!
//! To add a re-ranker, write one file in `rerankers/` and add one line to the list.

use crate::similarity::ItemSimilarity;
use docent_rules::page::{Choice, FillProgress, PageBuilder};
use docent_types::ItemId;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::RecommendedItem;
use docent_types::rules::BusinessRules;

/// Declares the module of each re-ranker and registers its type in `RERANKERS`, under the module's name.
macro_rules! rerankers {
    ($($module:ident::$reranker:ident,)*) => {
        $(mod $module;)*

        const RERANKERS: &[Registration] = &[$(Registration {
            name: stringify!($module),
            is_enabled: $module::$reranker::is_enabled,
            requirements: $module::$reranker::requirements,
            create: |pool| Box::new($module::$reranker::new(pool)),
        }),*];
    };
}

rerankers! {
    serendipity::Serendipity,
    diversity::Diversity,
    onboarding::Onboarding,
    exploration::Exploration,
}

/// A re-ranker, which orders a page by a criterion other than the model's score.
///
/// An instance lives for one fetch round of one request. It must not block, and must take any randomness from
/// [`RerankPool::seed`]. Candidates are identified by their index in [`RerankPool::candidates`], and usually have no
/// metadata yet.
///
/// # Example
/// This re-ranker demotes popular items whenever a request asks for serendipity.
///
/// ```
/// use docent_pipeline::rerankers::{OpenPosition, RerankOptions, RerankPool, RerankRequirements, Reranker};
///
/// struct LongTail {
///     log_popularity: Vec<f32>,
/// }
///
/// impl Reranker for LongTail {
///     fn is_enabled(options: RerankOptions<'_>) -> bool {
///         options.strength(|rules| rules.serendipity) > 0.0
///     }
///
///     fn requirements(_options: RerankOptions<'_>) -> RerankRequirements {
///         RerankRequirements { needs_similarity: true, ..RerankRequirements::default() }
///     }
///
///     fn new(pool: &RerankPool<'_>) -> LongTail {
///         let item_ids = pool.candidates.iter().map(|candidate| &candidate.item_id);
///         LongTail { log_popularity: pool.similarity.log_popularity(item_ids) }
///     }
///
///     fn rescore(&mut self, _pool: &RerankPool<'_>, position: OpenPosition<'_>, scores: &mut [f32]) {
///         for (score, candidate) in scores.iter_mut().zip(position.eligible) {
///             *score -= 0.01 * self.log_popularity[*candidate];
///         }
///     }
/// }
/// ```
pub trait Reranker {
    /// Returns true if the re-ranker applies to a request. If none does, the request skips re-ranking and its cost.
    fn is_enabled(options: RerankOptions<'_>) -> bool
    where
        Self: Sized;

    /// Returns what the pipeline must provide for the re-ranker. Called only if it is enabled.
    fn requirements(options: RerankOptions<'_>) -> RerankRequirements
    where
        Self: Sized;

    /// Precomputes whatever does not depend on the items chosen for the page.
    fn new(pool: &RerankPool<'_>) -> Self
    where
        Self: Sized;

    /// Adjusts the scores for one position. `scores[i]` belongs to the candidate `position.eligible[i]`, and starts as
    /// its relevance, which falls from 1 for the best candidate of the pool towards 0 for the worst.
    fn rescore(&mut self, _pool: &RerankPool<'_>, _position: OpenPosition<'_>, _scores: &mut [f32]) {}

    /// Confirms or replaces the choice for one position. The result must be one of `position.explorable` or
    /// `position.sampled`.
    fn choose(&mut self, _pool: &RerankPool<'_>, _position: OpenPosition<'_>, choice: Choice) -> Choice {
        choice
    }
}

/// The options of a request that enable and tune re-rankers.
#[derive(Clone, Copy, Debug)]
pub struct RerankOptions<'a> {
    /// The request's options, with those of its scenario as defaults.
    pub rules: &'a BusinessRules,
    /// True if the page holds questions for a new user and not recommendations.
    pub is_onboarding: bool,
}

impl RerankOptions<'_> {
    /// Returns the value of an option from 0 (off) to 1. An option that is not set is off.
    pub fn strength(self, option: fn(&BusinessRules) -> Option<f64>) -> f32 {
        option(self.rules).unwrap_or(0.0) as f32
    }
}

/// What a re-ranker needs from the pipeline. The default asks for nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct RerankRequirements {
    /// True if the pipeline must fill [`RerankPool::similarity`] and [`RerankPool::vectors`], which costs one more
    /// round trip to the shards.
    pub needs_similarity: bool,
    /// True if the pipeline must fill [`RerankPool::history`] for this re-ranker.
    pub needs_history: bool,
    /// True if the re-ranker chooses at random, so that every item of the page must report its probability.
    pub is_randomized: bool,
    /// The minimum number of candidates to retrieve, at most 200. Every pool has at least 50.
    pub min_pool_size: usize,
    /// A warning about the request's options, for the response.
    pub warning: Option<&'static str>,
}

/// The minimum number of candidates of any pool.
const MIN_POOL_SIZE: usize = 50;
/// The number of candidates in a pool for each open position. The pool's size also has a minimum and a maximum.
const POOL_CANDIDATES_PER_POSITION: usize = 5;
/// The maximum number of candidates that a pool has beyond the open positions.
const MAX_SPARE_CANDIDATES: usize = 200;

impl RerankRequirements {
    /// Returns the number of candidates to retrieve for `open_positions`.
    pub(crate) fn pool_size(self, open_positions: usize) -> u32 {
        let size = (POOL_CANDIDATES_PER_POSITION * open_positions)
            .max(MIN_POOL_SIZE.max(self.min_pool_size))
            .min(open_positions + MAX_SPARE_CANDIDATES);
        (size as u32).min(MAX_RESPONSE_ITEMS)
    }

    fn union(self, other: RerankRequirements) -> RerankRequirements {
        RerankRequirements {
            needs_similarity: self.needs_similarity || other.needs_similarity,
            needs_history: self.needs_history || other.needs_history,
            is_randomized: self.is_randomized || other.is_randomized,
            min_pool_size: self.min_pool_size.max(other.min_pool_size),
            warning: self.warning.or(other.warning),
        }
    }
}

/// The candidates of one fetch round, and what is known about them.
#[derive(Debug)]
pub struct RerankPool<'a> {
    pub options: RerankOptions<'a>,
    /// The candidates in the order of retrieval, best first, followed by any sample for exploration.
    pub candidates: &'a [RecommendedItem],
    /// The vector of each candidate. The dot product of two vectors is their cosine similarity.
    pub vectors: Vec<&'a [f32]>,
    /// The vectors and event counts of the candidates, the history and the items on the page.
    pub similarity: &'a ItemSimilarity,
    /// A sample of the items that the user liked. For onboarding it also has those that the user disliked.
    pub history: &'a [ItemId],
    /// A random number that differs from request to request.
    pub seed: u64,
}

impl<'a> RerankPool<'a> {
    pub(crate) fn new(
        options: RerankOptions<'a>,
        candidates: &'a [RecommendedItem],
        similarity: &'a ItemSimilarity,
        history: &'a [ItemId],
        seed: u64,
    ) -> RerankPool<'a> {
        let vectors = candidates.iter().map(|candidate| similarity.vector(&candidate.item_id)).collect();
        RerankPool { options, candidates, vectors, similarity, history, seed }
    }
}

/// The position that is being filled.
#[derive(Clone, Copy, Debug)]
pub struct OpenPosition<'a> {
    /// The items above it on this page, including pinned ones.
    pub items_above: &'a [RecommendedItem],
    /// The pool indices of the candidates that may take the position, in ascending order. Never empty.
    pub eligible: &'a [usize],
    /// The candidates in `eligible`, and the backfill that no cap excludes.
    pub explorable: &'a [usize],
    /// A uniform sample of the items without likes that are not among the ranked candidates and may take the position.
    pub sampled: &'a [usize],
    /// The number of items that `sampled` stands for. It is an estimate if a cap excludes a part of the sample.
    pub sampled_population: f32,
}

/// The consecutive parts of a pool: the preferred candidates, backfill, fatigued items, and the sample of items without
/// likes. Each count includes the parts before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PoolLayout {
    pub(crate) preferred_count: usize,
    pub(crate) unfatigued_count: usize,
    pub(crate) ranked_count: usize,
    /// The number of items that the sample was drawn from.
    pub(crate) unliked_item_count: u64,
}

/// One entry of the list of re-rankers.
struct Registration {
    name: &'static str,
    is_enabled: fn(RerankOptions<'_>) -> bool,
    requirements: fn(RerankOptions<'_>) -> RerankRequirements,
    create: fn(&RerankPool<'_>) -> Box<dyn Reranker>,
}

fn enabled_rerankers(options: RerankOptions<'_>) -> impl Iterator<Item = &'static Registration> {
    RERANKERS.iter().filter(move |reranker| (reranker.is_enabled)(options))
}

/// Returns the union of the enabled re-rankers' requirements, or `None` if no re-ranker is enabled.
pub(crate) fn combined_requirements(options: RerankOptions<'_>) -> Option<RerankRequirements> {
    enabled_rerankers(options).map(|reranker| (reranker.requirements)(options)).reduce(RerankRequirements::union)
}

/// Returns the names of the enabled re-rankers in alphabetical order.
pub(crate) fn enabled_names(options: RerankOptions<'_>) -> Vec<&'static str> {
    let mut names: Vec<_> = enabled_rerankers(options).map(|reranker| reranker.name).collect();
    names.sort_unstable();
    names
}

/// Fills the open positions of `page` from `pool`.
///
/// Backfill and fatigued items are eligible for a position only if none of the preferred candidates is.
pub(crate) fn fill_page(page: &mut PageBuilder, pool: &RerankPool<'_>, layout: PoolLayout) -> FillProgress {
    let mut rerankers: Vec<_> = enabled_rerankers(pool.options).map(|reranker| (reranker.create)(pool)).collect();
    let relevance = relevance_by_rank(layout.ranked_count);
    let mut scores = Vec::with_capacity(layout.ranked_count);
    let mut unused_sample_size = pool.candidates.len() - layout.ranked_count;
    let mut unused_population = layout.unliked_item_count;

    page.fill_by_choice(pool.candidates, |items_above, uncapped| {
        let (ranked, sampled) =
            uncapped.split_at(uncapped.partition_point(|candidate| *candidate < layout.ranked_count));
        if ranked.is_empty() {
            return None;
        }
        let explorable = first_part_or_all(ranked, layout.unfatigued_count);
        let position = OpenPosition {
            items_above,
            eligible: first_part_or_all(explorable, layout.preferred_count),
            explorable,
            sampled,
            sampled_population: unused_population as f32 * sampled.len() as f32 / unused_sample_size.max(1) as f32,
        };
        let eligible = position.eligible;

        scores.clear();
        scores.extend(eligible.iter().map(|candidate| relevance[*candidate]));
        for reranker in &mut rerankers {
            reranker.rescore(pool, position, &mut scores);
        }

        let mut choice = Choice { candidate: eligible[index_of_first_max(&scores)], probability: None };
        for reranker in &mut rerankers {
            choice = reranker.choose(pool, position, choice);
        }
        if choice.candidate >= layout.ranked_count {
            unused_sample_size -= 1;
            unused_population = unused_population.saturating_sub(1);
        }
        Some(choice)
    })
}

/// Narrows `candidates`, which are ascending indexes into the pool, to those among its first `end` entries. If none of
/// them is, they are all returned, so that there is always one to choose.
fn first_part_or_all(candidates: &[usize], end: usize) -> &[usize] {
    let first_part = &candidates[..candidates.partition_point(|candidate| *candidate < end)];
    if first_part.is_empty() { candidates } else { first_part }
}

/// Returns the relevance of each candidate of a pool, which falls logarithmically from 1 towards 0.
///
/// Relevance is based on the rank because scores differ in scale and shape between algorithms, and may be negative.
fn relevance_by_rank(pool_size: usize) -> Vec<f32> {
    (0..pool_size).map(|rank| 1.0 - (rank as f32).ln_1p() / (pool_size as f32).ln_1p()).collect()
}

/// Returns the index of the highest score. A tie goes to the first, which is the candidate with the better rank.
fn index_of_first_max(scores: &[f32]) -> usize {
    let mut best = 0;
    for (index, score) in scores.iter().enumerate() {
        if *score > scores[best] {
            best = index;
        }
    }
    best
}

/// A penalty's fraction of the total weight at strength 1. Beyond this fraction, lists hardly change any more.
const MAX_PENALTY_FRACTION: f32 = 0.7;

/// Converts an option's strength (0 to 1) to the weight of a penalty, relative to a weight of 1 for relevance.
pub fn penalty_weight(strength: f32) -> f32 {
    let fraction = MAX_PENALTY_FRACTION * strength;
    fraction / (1.0 - fraction)
}

/// Scales values linearly so that the lowest is 0 and the highest is 1. A range narrower than 0.01 is stretched less,
/// so that rounding errors are not magnified.
pub fn min_max_normalize(values: Vec<f32>) -> Vec<f32> {
    let min = values.iter().copied().fold(f32::MAX, f32::min);
    let max = values.iter().copied().fold(f32::MIN, f32::max);
    let range = (max - min).max(0.01);
    values.into_iter().map(|value| (value - min) / range).collect()
}

#[cfg(test)]
mod tests;
