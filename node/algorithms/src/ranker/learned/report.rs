//! Compares the replayed lists, as they would have been served, with those of three simple baselines.
//!
//! The baselines rank the same candidates as the model. That does not handicap them, because the channels propose the
//! most popular items, the best sellers of the week and the user's favourites. Every user counts the same.

use crate::ranker::features::{BuiltInFeature, is_repeat};
use crate::ranker::{ReplayedRequest, ReplayedUser};
use docent_model::blend::search::NdcgGain;
use docent_model::blend::top_n;
use docent_model::metrics::RankingMetrics;
use docent_model::parallel;
use docent_model::ranker::{FeatureVector, NDCG_CUTOFF, RankingExample, VisitRankers};
use docent_model::reduction_tree::TreeSum;
use docent_types::quality::replay::{self, BASELINES, PARTS};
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
    fn new(user: &ReplayedUser, ranker: &VisitRankers) -> UserScores {
        let without_hits = RankingExample::default();
        let mut scores = UserScores::default();
        for request in &user.requests {
            let examples = if request.is_report_only { &user.report_only } else { &user.examples };
            let example = request.example.and_then(|index| examples.get(index as usize));
            scores.add(request, example.unwrap_or(&without_hits), ranker);
        }
        scores
    }

    fn add(&mut self, request: &ReplayedRequest, example: &RankingExample, ranker: &VisitRankers) {
        let ReplayedRequest { weight, discovery_count, repeat_count, .. } = *request;
        let candidates = example.candidates.unpack();
        let model_scores = ranker.scores(example.query, &candidates);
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
    let mut users: Vec<&ReplayedUser> = users.iter().copied().filter(|user| !user.requests.is_empty()).collect();
    let has_common_cut = users.iter().filter(|user| user.is_split_at_common_time).count() >= MIN_USERS_AFTER_CUT;
    if has_common_cut {
        users.retain(|user| user.is_split_at_common_time);
    }
    let users = parallel::map(threads, users, |user| UserScores::new(user, &rankers[usize::from(user.half % 2)]));
    let Some(model) = mean_over_users(&users, |user| user.model) else { return BTreeMap::new() };

    let mut metrics = BTreeMap::new();
    let mut best_index = 0;
    let mut best_ndcg = f64::NEG_INFINITY;
    for (index, baseline) in BASELINES.iter().enumerate() {
        let ndcg = mean_over_users(&users, |user| user.baselines[index]).unwrap_or_default();
        metrics.insert(baseline.metric.to_owned(), ndcg);
        if ndcg > best_ndcg {
            best_index = index;
            best_ndcg = ndcg;
        }
    }
    for (index, part) in PARTS.iter().enumerate() {
        metrics.extend(mean_over_users(&users, |user| user.parts[index]).map(|ndcg| (part.metric.to_owned(), ndcg)));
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
        (replay::REPEAT_SHARE, mean_over_users(&users, |user| user.repeat_share).unwrap_or_default()),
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
