//! Compares the replayed lists, as they would have been served, with those of simple baselines.
//!
//! The baselines rank the same candidates as the model, under the same page rules. That does not handicap them, because
//! the channels propose the most popular items, the best sellers of the week and the user's favourites. Every user counts
//! the same.

use super::training::ndcg_gain;
use crate::ranker::best_sellers::{ByHalfLife, PairedNdcg, compare_with_best_sellers};
use crate::ranker::features::{BuiltInFeature, is_repeat};
use crate::ranker::{
    FittedRanker, ListKind, ModelRanker, ReplayedRequest, ReplayedUser, RequestScorer, SplitBoundaries,
};
use docent_model::blend::search::NdcgGain;
use docent_model::blend::top_n;
use docent_model::metrics::RankingMetrics;
use docent_model::parallel;
use docent_model::ranker::{FeatureVector, NDCG_CUTOFF, RankingExample};
use docent_model::reduction_tree::TreeSum;
use docent_types::quality::imported_ranker::COMPARISON_METRICS;
use docent_types::quality::lists::PERSONAL;
use docent_types::quality::replay::{self, BASELINES, PARTS};
use docent_types::ranker_examples::ExampleSplit;
use std::collections::BTreeMap;

/// If fewer users than this have events after the common cut, the users who were split separately are reported too.
const MIN_USERS_AFTER_CUT: usize = 200;
/// A metric is a floating-point number, which holds integers below this exactly.
const CHECKSUM_MODULUS: u64 = 1 << 48;

/// The score of each of [`BASELINES`].
const BASELINE_SCORES: [fn(&FeatureVector) -> f32; BASELINES.len()] = [popularity, weekly_popularity, favourites];

fn popularity(features: &FeatureVector) -> f32 {
    features[BuiltInFeature::Popularity as usize]
}

fn weekly_popularity(features: &FeatureVector) -> f32 {
    features[BuiltInFeature::PopularityWeek as usize]
}

/// Puts the user's most frequent items first, the more recent of equally frequent ones, and then popular items.
fn favourites(features: &FeatureVector) -> f32 {
    if !is_repeat(features) {
        return popularity(features);
    }
    1_000.0 * features[BuiltInFeature::RepeatCount as usize] - features[BuiltInFeature::RepeatDistance as usize]
}

/// Selects those of a user's requests that are reported.
type RequestSelection<'a> = &'a (dyn Fn(&ReplayedUser) -> Vec<&ReplayedRequest> + Sync);

/// A weighted mean.
#[derive(Clone, Copy, Default)]
struct Mean {
    sum: f64,
    weight: f64,
}

impl Mean {
    fn add(&mut self, value: f64, weight: f32) {
        self.sum += value * f64::from(weight);
        self.weight += f64::from(weight);
    }

    fn value(self) -> Option<f64> {
        (self.weight > 0.0).then(|| self.sum / self.weight)
    }
}

/// The mean NDCG of one user's requests.
#[derive(Default)]
struct UserScores {
    model: Mean,
    baselines: [Mean; BASELINES.len()],
    best_sellers: ByHalfLife<Mean>,
    /// The model on each of [`PARTS`].
    parts: [Mean; PARTS.len()],
    /// The share of the likes that were repeats.
    repeat_share: Mean,
}

/// Returns the NDCG of the list of those candidates for whose index `is_listed` holds.
fn ndcg(example: &RankingExample, scores: &[f32], relevant_count: u32, is_listed: impl Fn(u32) -> bool) -> f64 {
    let listed = (0..).zip(scores.iter().copied()).filter(|(candidate, _)| is_listed(*candidate));
    let hits = top_n(listed.collect(), NDCG_CUTOFF).into_iter().map(|(candidate, _)| example.is_hit(candidate));
    RankingMetrics::from_hits(hits, relevant_count as usize, NDCG_CUTOFF).ndcg
}

impl UserScores {
    fn add(&mut self, request: &ReplayedRequest, ranker: &ModelRanker) {
        let ReplayedRequest { weight, discovery_count, repeat_count, ref example, .. } = *request;
        let candidates = example.candidates.unpack();
        let model_scores =
            RequestScorer::new(ranker, ListKind::Personal, request.query).scores(&candidates, &request.evidence);
        let [visit_starts, within_visits, repeats, discoveries] = &mut self.parts;

        let is_own = |candidate: u32| is_repeat(&candidates[candidate as usize]);
        if repeat_count > 0 {
            repeats.add(ndcg(example, &model_scores, repeat_count, is_own), weight);
        }
        if discovery_count > 0 {
            discoveries.add(ndcg(example, &model_scores, discovery_count, |candidate| !is_own(candidate)), weight);
        }
        self.repeat_share.add(f64::from(repeat_count) / f64::from((repeat_count + discovery_count).max(1)), weight);

        if request.relevant_count() == 0 {
            return;
        }
        let served = request.page_ndcg(&candidates, &model_scores);
        self.model.add(served, weight);
        let part = if request.is_visit_start { visit_starts } else { within_visits };
        part.add(served, weight);
        for (mean, score) in self.baselines.iter_mut().zip(BASELINE_SCORES) {
            let scores: Vec<f32> = candidates.iter().map(score).collect();
            mean.add(request.page_ndcg(&candidates, &scores), weight);
        }
        for (mean, ndcg) in self.best_sellers.iter_mut().zip(request.best_sellers_ndcg.into_iter().flatten()) {
            mean.add(ndcg, weight);
        }
    }

    fn paired_with_best_sellers(&self) -> Option<PairedNdcg> {
        let mut paired = PairedNdcg { served: self.model.value()?, best_sellers: Default::default() };
        for (ndcg, mean) in paired.best_sellers.iter_mut().zip(self.best_sellers) {
            *ndcg = mean.value()?;
        }
        Some(paired)
    }
}

/// Returns the mean over the users who have a value.
fn mean_over_users(users: &[UserScores], select: impl Fn(&UserScores) -> Mean) -> Option<f64> {
    let mut mean = Mean::default();
    for value in users.iter().filter_map(|user| select(user).value()) {
        mean.add(value, 1.0);
    }
    mean.value()
}

/// Returns the metrics of [`docent_types::quality::replay`], or none if no request could be scored. Each user is scored
/// by the ranker for their half.
pub(super) fn replay_metrics(users: &[ReplayedUser], fitted: &FittedRanker, threads: usize) -> BTreeMap<String, f64> {
    let (reported, has_common_cut) = reported_users(users);
    let scores = cross_fitted_scores(reported, &|user| user.requests.iter().collect(), &fitted.cross_fitted, threads);
    let mut metrics = summarize(&scores, has_common_cut);

    let requests = users.iter().flat_map(|user| &user.requests).filter(|request| !request.example.hits.is_empty());
    let checksums = parallel::map(threads, requests.collect(), |request| list_checksum(request, &fitted.ranker));
    if !checksums.is_empty() {
        let sum = checksums.iter().copied().fold(0, u64::wrapping_add);
        metrics.insert("replay.checksum".to_owned(), (sum % CHECKSUM_MODULUS) as f64);
        metrics.insert("replay.checksum_lists".to_owned(), checksums.len() as f64);
    }
    metrics
}

/// Sums the fingerprints of a list's items, each times its position. It shows whether a cluster serves the same list.
fn list_checksum(request: &ReplayedRequest, ranker: &ModelRanker) -> u64 {
    let features = request.example.candidates.unpack();
    let scores = RequestScorer::new(ranker, ListKind::Personal, request.query).scores(&features, &request.evidence);
    let mut checksum: u64 = 0;
    for (position, candidate) in (1..).zip(request.page(&features, &scores)) {
        checksum = checksum.wrapping_add(request.fingerprints[candidate as usize].wrapping_mul(position));
    }
    checksum
}

/// Returns the [`replay_metrics`] of imported trees, and their comparison with the `built_in` ranker of each half. They
/// cover only the test split of the exported examples, because the trees may have been trained on the rest.
pub(super) fn imported_metrics(
    users: &[ReplayedUser],
    imported: &[ModelRanker; 2],
    built_in: &[ModelRanker; 2],
    threads: usize,
) -> BTreeMap<String, f64> {
    let boundaries = SplitBoundaries::choose(users);
    let (mut reported, has_common_cut) = reported_users(users);
    // Data without times has no requests, so the rankers are compared on the sampled points of the test users.
    let has_requests = !reported.is_empty();
    if !has_requests {
        reported = users.iter().collect();
    }
    let test_split: RequestSelection<'_> = &|user| {
        let requests = if has_requests { &user.requests } else { &user.samples };
        requests.iter().filter(|request| boundaries.split(request.split_key) == ExampleSplit::Test).collect()
    };
    let built_in = cross_fitted_scores(reported.clone(), test_split, built_in, threads);
    let imported = cross_fitted_scores(reported, test_split, imported, threads);
    let mut metrics = if has_requests { summarize(&imported, has_common_cut) } else { BTreeMap::new() };
    let [imported_ndcg, built_in_ndcg] =
        [imported, built_in].map(|users| Vec::from_iter(users.iter().filter_map(|user| user.model.value())));
    metrics.extend(comparison_metrics(&imported_ndcg, &built_in_ndcg));
    metrics
}

/// Returns the [`COMPARISON_METRICS`] for each user's NDCG under both rankers, or none without users.
fn comparison_metrics(imported: &[f64], built_in: &[f64]) -> BTreeMap<String, f64> {
    if built_in.is_empty() {
        return BTreeMap::new();
    }
    let gain = ndcg_gain(imported, built_in);
    let values = [built_in.iter().sum::<f64>() / gain.user_count, gain.mean(), gain.standard_error()];
    COMPARISON_METRICS.map(str::to_owned).into_iter().zip(values).collect()
}

/// Returns the users whose requests are reported, and true if all of them were split at the common time.
fn reported_users(users: &[ReplayedUser]) -> (Vec<&ReplayedUser>, bool) {
    let mut users: Vec<&ReplayedUser> = users.iter().filter(|user| !user.requests.is_empty()).collect();
    let has_common_cut = users.iter().filter(|user| user.is_split_at_common_time).count() >= MIN_USERS_AFTER_CUT;
    if has_common_cut {
        users.retain(|user| user.is_split_at_common_time);
    }
    (users, has_common_cut)
}

fn cross_fitted_scores(
    users: Vec<&ReplayedUser>,
    select: RequestSelection<'_>,
    rankers: &[ModelRanker; 2],
    threads: usize,
) -> Vec<UserScores> {
    parallel::map(threads, users, |user| {
        let mut scores = UserScores::default();
        for request in select(user) {
            scores.add(request, &rankers[usize::from(user.half % 2)]);
        }
        scores
    })
}

fn summarize(users: &[UserScores], has_common_cut: bool) -> BTreeMap<String, f64> {
    let Some(model) = mean_over_users(users, |user| user.model) else { return BTreeMap::new() };

    let mut metrics = BTreeMap::new();
    let paired = Vec::from_iter(users.iter().filter_map(UserScores::paired_with_best_sellers));
    if !paired.is_empty() {
        metrics.extend(compare_with_best_sellers(PERSONAL, &paired));
    }
    let mut best_index = 0;
    let mut best_ndcg = f64::NEG_INFINITY;
    for (index, baseline) in BASELINES.iter().enumerate() {
        let ndcg = mean_over_users(users, |user| user.baselines[index]).unwrap_or_default();
        metrics.insert(baseline.metric.to_owned(), ndcg);
        if ndcg > best_ndcg {
            best_index = index;
            best_ndcg = ndcg;
        }
    }
    for (index, part) in PARTS.iter().enumerate() {
        metrics.extend(mean_over_users(users, |user| user.parts[index]).map(|ndcg| (part.metric.to_owned(), ndcg)));
    }

    let mut gain = NdcgGain::default();
    for (model, baseline) in users.iter().filter_map(|user| user.model.value().zip(user.baselines[best_index].value()))
    {
        let difference = model - baseline;
        gain.add(NdcgGain { user_count: 1.0, sum: difference, sum_of_squares: difference * difference });
    }
    let summary = [
        (replay::USERS, gain.user_count),
        (replay::NDCG, model),
        (replay::BASELINE_NDCG, best_ndcg),
        (replay::STANDARD_ERROR, gain.standard_error()),
        (replay::REPEAT_SHARE, mean_over_users(users, |user| user.repeat_share).unwrap_or_default()),
        (replay::HAS_COMMON_CUT, f64::from(has_common_cut)),
    ];
    metrics.extend(summary.map(|(name, value)| (name.to_owned(), value)));
    metrics
}

#[cfg(test)]
mod tests {
    use super::super::scorer::feature_vector;
    use super::*;
    use crate::ranker::LearnedScorer;
    use docent_model::ranker::{Hit, LinearRanker};
    use docent_scoring::{ItemEvidence, QueryEvidence};

    /// The user likes the last candidate. The others are their earlier purchases, which the model prefers.
    fn metrics(purchase_count: usize, hidden: Vec<u32>) -> BTreeMap<String, f64> {
        let own = feature_vector([(BuiltInFeature::Repeat, 1.0), (BuiltInFeature::RepeatPurchased, 1.0)]);
        let popular = feature_vector([(BuiltInFeature::Popularity, 3.0)]);
        let example = RankingExample {
            candidates: std::iter::repeat_n(own, purchase_count).chain([popular]).collect(),
            hits: vec![Hit::new(purchase_count as u32)],
            ..RankingExample::default()
        };
        let request = ReplayedRequest {
            example,
            query: QueryEvidence { history_len: 9, has_trained_item: true, ..QueryEvidence::default() },
            evidence: vec![ItemEvidence::default(); purchase_count + 1],
            is_visit_start: true,
            weight: 1.0,
            hidden,
            discovery_count: 1,
            ..ReplayedRequest::default()
        };
        let scorer = LearnedScorer::without_cold_start(LinearRanker { base: own, ..LinearRanker::default() }.into());
        let mut scores = UserScores::default();
        scores.add(&request, &ModelRanker::Learned(Box::new(scorer)));
        summarize(&[scores], true)
    }

    #[test]
    fn an_own_item_costs_the_model_a_place_unless_serving_would_hide_it() {
        let shown = metrics(1, Vec::new());
        assert!((shown[replay::NDCG] - 0.631).abs() < 1e-3, "{shown:?}");
        assert_eq!((shown[replay::BASELINE_NDCG], shown["replay.discoveries.ndcg@20"]), (1.0, 1.0));
        assert!(!shown.contains_key("replay.repeats.ndcg@20") && !shown.contains_key("replay.within_visits.ndcg@20"));
        assert_eq!(metrics(1, vec![0])[replay::NDCG], 1.0);
    }

    #[test]
    fn earlier_purchases_take_at_most_a_quarter_of_the_page() {
        assert_eq!(metrics(30, Vec::new())[replay::NDCG], metrics(5, Vec::new())[replay::NDCG]);
    }
}
