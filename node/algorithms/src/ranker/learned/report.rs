//! Compares the replayed lists, as they would have been served, with those of three simple baselines.
//!
//! The baselines rank the same candidates as the model. That does not handicap them, because the channels propose the
//! most popular items, the best sellers of the week and the user's favourites. Every user counts the same.

use super::scorer::ScoreCandidates;
use super::training::ndcg_gain;
use crate::ranker::features::{BuiltInFeature, is_repeat};
use crate::ranker::{ReplayedRequest, ReplayedUser, SplitBoundaries};
use docent_model::blend::search::NdcgGain;
use docent_model::blend::top_n;
use docent_model::metrics::RankingMetrics;
use docent_model::parallel;
use docent_model::ranker::{FeatureVector, NDCG_CUTOFF, RankingExample, VisitRankers};
use docent_model::reduction_tree::TreeSum;
use docent_model::tree_ensemble::TreeEnsemble;
use docent_types::quality::imported_ranker::COMPARISON_METRICS;
use docent_types::quality::replay::{self, BASELINES, PARTS};
use docent_types::ranker_examples::ExampleSplit;
use std::collections::BTreeMap;

/// If fewer users than this have events after the common cut, the users who were split separately are reported too.
const MIN_USERS_AFTER_CUT: usize = 200;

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

/// Selects the requests that are reported.
type RequestFilter<'a> = &'a (dyn Fn(&ReplayedRequest) -> bool + Sync);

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
    fn new(user: &ReplayedUser, is_reported: RequestFilter<'_>, score_candidates: ScoreCandidates<'_>) -> UserScores {
        let without_hits = RankingExample::default();
        let mut scores = UserScores::default();
        for request in user.requests.iter().filter(|request| is_reported(request)) {
            let examples = if request.is_report_only { &user.report_only } else { &user.examples };
            let example = request.example.and_then(|index| examples.get(index as usize));
            scores.add(request, example.unwrap_or(&without_hits), score_candidates);
        }
        scores
    }

    fn add(&mut self, request: &ReplayedRequest, example: &RankingExample, score_candidates: ScoreCandidates<'_>) {
        let ReplayedRequest { weight, discovery_count, repeat_count, .. } = *request;
        let candidates = example.candidates.unpack();
        let model_scores = score_candidates(example.query, &candidates);
        let [visit_starts, within_visits, repeats, discoveries] = &mut self.parts;

        let is_own = |candidate: u32| is_repeat(&candidates[candidate as usize]);
        if repeat_count > 0 {
            repeats.add(ndcg(example, &model_scores, repeat_count, is_own), weight);
        }
        if discovery_count > 0 {
            discoveries.add(ndcg(example, &model_scores, discovery_count, |candidate| !is_own(candidate)), weight);
        }
        self.repeat_share.add(f64::from(repeat_count) / f64::from((repeat_count + discovery_count).max(1)), weight);

        let relevant_count = (discovery_count + repeat_count).saturating_sub(request.hidden_repeat_count);
        if relevant_count == 0 {
            return;
        }
        let is_served = |candidate: u32| request.hidden.binary_search(&candidate).is_err();
        let served = ndcg(example, &model_scores, relevant_count, is_served);
        self.model.add(served, weight);
        let part = if request.is_visit_start { visit_starts } else { within_visits };
        part.add(served, weight);
        for (mean, score) in self.baselines.iter_mut().zip(BASELINE_SCORES) {
            let scores: Vec<f32> = candidates.iter().map(score).collect();
            mean.add(ndcg(example, &scores, relevant_count, is_served), weight);
        }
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
pub(super) fn replay_metrics(
    users: &[&ReplayedUser],
    rankers: &[VisitRankers; 2],
    threads: usize,
) -> BTreeMap<String, f64> {
    let (users, has_common_cut) = reported_users(users);
    summarize(&cross_fitted_scores(users, &|_| true, rankers.each_ref(), threads), has_common_cut)
}

/// Returns the [`replay_metrics`] of imported trees, and their comparison with the `built_in` ranker of each half. They
/// cover only the test split of the exported examples, because the trees may have been trained on the rest.
pub(super) fn imported_metrics(
    users: &[ReplayedUser],
    trees: &TreeEnsemble,
    built_in: [&VisitRankers; 2],
    threads: usize,
) -> BTreeMap<String, f64> {
    let boundaries = SplitBoundaries::choose(users);
    let predict: ScoreCandidates<'_> = &|_, candidates| trees.predict(candidates.as_flattened());
    let (reported, has_common_cut) = reported_users(&Vec::from_iter(users));
    if reported.is_empty() {
        // Data without times has no requests, so the rankers are compared on the examples of the test users.
        let mut imported_ndcg = Vec::new();
        let mut built_in_ndcg = Vec::new();
        for user in users.iter().filter(|user| boundaries.split(user.split_key) == ExampleSplit::Test) {
            let ranker = built_in[usize::from(user.half % 2)];
            imported_ndcg.extend(mean_example_ndcg(user, predict));
            built_in_ndcg.extend(mean_example_ndcg(user, &|query, candidates| ranker.scores(query, candidates)));
        }
        return comparison_metrics(&imported_ndcg, &built_in_ndcg);
    }

    let is_test = |request: &ReplayedRequest| boundaries.split(request.split_key) == ExampleSplit::Test;
    let built_in = cross_fitted_scores(reported.clone(), &is_test, built_in, threads);
    let imported = parallel::map(threads, reported, |user| UserScores::new(user, &is_test, predict));
    let mut metrics = summarize(&imported, has_common_cut);
    let [imported_ndcg, built_in_ndcg] =
        [imported, built_in].map(|users| Vec::from_iter(users.iter().filter_map(|user| user.model.value())));
    metrics.extend(comparison_metrics(&imported_ndcg, &built_in_ndcg));
    metrics
}

/// Returns the mean NDCG of a user's replay points, or `None` if there are none.
fn mean_example_ndcg(user: &ReplayedUser, score_candidates: ScoreCandidates<'_>) -> Option<f64> {
    let mut sum = 0.0;
    for example in &user.examples {
        sum += example.ndcg(&score_candidates(example.query, &example.candidates.unpack()));
    }
    Mean { sum, weight: f64::from(user.replay_point_count) }.value()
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
fn reported_users<'a>(users: &[&'a ReplayedUser]) -> (Vec<&'a ReplayedUser>, bool) {
    let mut users: Vec<&ReplayedUser> = users.iter().copied().filter(|user| !user.requests.is_empty()).collect();
    let has_common_cut = users.iter().filter(|user| user.is_split_at_common_time).count() >= MIN_USERS_AFTER_CUT;
    if has_common_cut {
        users.retain(|user| user.is_split_at_common_time);
    }
    (users, has_common_cut)
}

fn cross_fitted_scores(
    users: Vec<&ReplayedUser>,
    is_reported: RequestFilter<'_>,
    rankers: [&VisitRankers; 2],
    threads: usize,
) -> Vec<UserScores> {
    parallel::map(threads, users, |user| {
        let ranker = rankers[usize::from(user.half % 2)];
        UserScores::new(user, is_reported, &|query, candidates| ranker.scores(query, candidates))
    })
}

fn summarize(users: &[UserScores], has_common_cut: bool) -> BTreeMap<String, f64> {
    let Some(model) = mean_over_users(users, |user| user.model) else { return BTreeMap::new() };

    let mut metrics = BTreeMap::new();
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
    use docent_model::ranker::{Hit, LinearRanker};

    /// The user likes the second of two candidates. The first is their own item, which the model prefers.
    fn user(hidden: Vec<u32>) -> ReplayedUser {
        let own = feature_vector([(BuiltInFeature::Repeat, 1.0), (BuiltInFeature::RepeatCount, 0.7)]);
        let popular = feature_vector([(BuiltInFeature::Popularity, 3.0)]);
        let example = RankingExample {
            candidates: [own, popular].into_iter().collect(),
            hits: vec![Hit::new(1)],
            ..RankingExample::default()
        };
        let request = ReplayedRequest {
            example: Some(0),
            is_report_only: false,
            is_visit_start: true,
            split_key: Default::default(),
            weight: 1.0,
            hidden,
            discovery_count: 1,
            repeat_count: 0,
            hidden_repeat_count: 0,
        };
        ReplayedUser { examples: vec![example], requests: vec![request], ..ReplayedUser::default() }
    }

    #[test]
    fn an_own_item_costs_the_model_a_place_unless_serving_would_hide_it() {
        let base = feature_vector([(BuiltInFeature::Repeat, 1.0)]);
        let rankers = [0, 1].map(|_| VisitRankers::from(LinearRanker { base, ..LinearRanker::default() }));
        let shown = replay_metrics(&[&user(Vec::new())], &rankers, 1);
        assert!((shown[replay::NDCG] - 0.631).abs() < 1e-3, "{shown:?}");
        assert_eq!((shown[replay::BASELINE_NDCG], shown["replay.discoveries.ndcg@20"]), (1.0, 1.0));
        assert!(!shown.contains_key("replay.repeats.ndcg@20") && !shown.contains_key("replay.within_visits.ndcg@20"));
        assert_eq!(replay_metrics(&[&user(vec![0])], &rankers, 1)[replay::NDCG], 1.0);
    }
}
