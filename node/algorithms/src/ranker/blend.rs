//! The blend: a weighted sum of the graph filter, a vector model and popularity. In a small catalog it may add EASE.
//!
//! `docent_model::blend` has the formula and the search for its weights.

use super::features::FeatureInput;
use super::rating_weight::{RatingPrior, fit_rating_weight};
use super::{FittedRanker, ModelRanker, NEGLIGIBLE_NDCG_SHARE, ReplayedUser};
use crate::channels::vectors::VectorChannel;
use docent_model::blend::search::{BlendExample, BlendWeightSearch, NdcgGain, SIGNIFICANCE_STANDARD_ERRORS};
use docent_model::blend::{Blend, BlendChannel, ChannelWeights, ScoreTransform, TopScoreStats};
use docent_model::parallel;
use docent_model::ranker::{FEATURE_COUNT, FeatureVector, MIN_FIT_EXAMPLES, NDCG_CUTOFF, RankingExample};
use docent_model::reduction_tree::TreeSum;
use docent_serving::algorithm::Contributions;
use docent_train::TrainError;
use docent_types::training::AlgorithmSettings;
use std::collections::BTreeMap;

/// The names of the blended scores, in the order in which they start a feature vector.
pub(super) const SCORE_NAMES: [&str; 4] = ["graph", "embeddings", "popularity", "ease"];
/// The number of scores that every blend has, and whose weights are searched.
const SCORE_COUNT: usize = 3;
/// The index of the score of EASE, which a blend may lack.
const EASE_INDEX: usize = SCORE_COUNT;
/// The share of the weight that EASE has in a blend that uses it. It is not fitted, because users with few likes are
/// not held out, and a share that suits the others can be too low for them.
const EASE_SHARE: f32 = 0.875;
/// The number of scores that come from a model. Popularity follows them.
const MODEL_COUNT: usize = 2;
/// The smallest unit of a blend's scores, so that boosts also work where popularity has nearly all the weight.
const MIN_SCORE_UNIT: f32 = 0.5;
const FULL_WEIGHT: ChannelWeights = ChannelWeights { base: 1.0, slope: 0.0 };
const NO_WEIGHT: ChannelWeights = ChannelWeights { base: 0.0, slope: 0.0 };
pub(super) const UNUSED_CHANNEL: BlendChannel =
    BlendChannel { scale: ScoreTransform::Linear, unit: 1.0, is_sum: false, weights: NO_WEIGHT };

/// Weights with which the two models only order the items that are equally popular.
const MOSTLY_POPULARITY: [ChannelWeights; SCORE_COUNT] =
    [ChannelWeights { base: 1e-3, slope: 0.0 }, ChannelWeights { base: 1e-3, slope: 0.0 }, FULL_WEIGHT];

/// Returns a candidate's raw scores. The blend itself converts them to a common scale.
pub(super) fn features(input: &FeatureInput<'_>) -> FeatureVector {
    let mut features = [0.0; FEATURE_COUNT];
    // Both models reproduce the history that they are given, which says nothing about wanting an item again.
    if input.query.own_fingerprints().binary_search(&input.item.fingerprint).is_ok() {
        return features;
    }
    features[..SCORE_COUNT].copy_from_slice(&[
        input.scores.graph,
        input.scores.inner_product,
        input.item.positives as f32,
    ]);
    features[EASE_INDEX] = input.scores.ease;
    features
}

/// Scores the candidates of a user with `history_len` likes. `blend` must be [valid](is_valid).
pub(super) fn scores(blend: &Blend, history_len: u32, candidates: &[FeatureVector]) -> Vec<f32> {
    blend.for_user(history_len as usize).scores(candidates.as_flattened(), FEATURE_COUNT)
}

/// Returns the difference in score that stands for a factor of e in the odds, for a user with `history_len` likes.
///
/// All models estimate the same log-probability, and the search for their weights fixes only the ratio between them.
/// A score is therefore that log-probability times the sum of their weights.
pub(super) fn score_unit(blend: &Blend, history_len: u32) -> f32 {
    let user = blend.for_user(history_len as usize);
    let model_weights = user.weights().iter().take(MODEL_COUNT).chain(user.weights().get(EASE_INDEX));
    let weight_sum: f64 = model_weights.map(|weight| weight.max(0.0)).sum();
    (weight_sum as f32).max(MIN_SCORE_UNIT)
}

/// Returns a blend in which no score has any effect.
pub(super) fn without_weights() -> Blend {
    Blend { channels: vec![UNUSED_CHANNEL; SCORE_NAMES.len()] }
}

pub(super) fn is_valid(blend: &Blend) -> bool {
    (SCORE_COUNT..=SCORE_NAMES.len()).contains(&blend.channels.len()) && blend.validate().is_ok()
}

pub(crate) fn has_ease(blend: &Blend) -> bool {
    blend.channels.get(EASE_INDEX).is_some_and(|channel| channel.weights != NO_WEIGHT)
}

/// Returns the contributions of history items to a candidate's blended score, given their contributions to each of
/// the [`SCORE_NAMES`].
///
/// Each term of the blend is split in proportion to the contributions to that channel's own score. The
/// popularity term is not attributed to any item.
pub(crate) fn history_contributions(blend: &Blend, history_len: usize, channels: [Contributions; 4]) -> Contributions {
    let scores = channels.each_ref().map(|channel| channel.values().sum::<f32>());
    let terms = blend.for_user(history_len).contributions(&scores[..blend.channels.len()]).unwrap_or_default();
    let mut contributions = Contributions::new();
    for ((channel, score), term) in channels.into_iter().zip(scores).zip(terms) {
        if score == 0.0 {
            continue;
        }
        for (id, contribution) in channel {
            *contributions.entry(id).or_default() += (term * f64::from(contribution / score)) as f32;
        }
    }
    contributions
}

/// Returns the unit of the score with this index, which must be a sum over the history.
fn unit_of_sum(users: &[ReplayedUser], index: usize) -> f32 {
    let mut top_scores = TopScoreStats::default();
    for example in users.iter().flat_map(|user| &user.examples) {
        let scores = example.candidates.unpack().into_iter().map(|features| features[index]);
        top_scores.add(scores.fold(0.0, f32::max), example.query.history_len as usize);
    }
    top_scores.unit()
}

/// Returns the blend from which the search starts: the graph filter with weight 1, the vector model with the weight
/// that its algorithm suggests, and popularity with weight 0. The graph filter's unit is derived from the examples.
pub(crate) fn initial_blend(users: &[ReplayedUser], settings: &AlgorithmSettings) -> Result<Blend, TrainError> {
    let scale = ScoreTransform::Logarithm;
    let graph = BlendChannel { scale, unit: unit_of_sum(users, 0), is_sum: true, weights: FULL_WEIGHT };
    let vectors = VectorChannel::vector_algorithm(settings)?.blend_channel(settings)?;
    let popularity = BlendChannel { scale, unit: 1.0, is_sum: false, weights: NO_WEIGHT };
    Ok(Blend { channels: vec![graph, vectors, popularity] })
}

/// Fits the weights by two-fold cross-validation. The initial weights are kept unless the fitted ones are significantly
/// better by a [margin](required_gain).
pub(crate) fn fit_blend(
    users: &[ReplayedUser],
    settings: &AlgorithmSettings,
    ratings: Option<RatingPrior>,
    threads: usize,
) -> Result<FittedRanker, TrainError> {
    let initial = initial_blend(users, settings)?;
    let mut halves = [Vec::new(), Vec::new()];
    for user in users {
        for example in &user.examples {
            halves[usize::from(user.half % 2)].push(to_blend_example(&initial, example)?);
        }
    }

    let mut cross_fitted =
        [search_weights(&initial, &halves[1], threads)?, search_weights(&initial, &halves[0], threads)?];
    let mut gain = NdcgGain::default();
    for (examples, fitted) in halves.iter().zip(&cross_fitted) {
        gain.add(ndcg_gains(&initial, &[weights(fitted)], examples, threads)[0]);
    }
    let required_gain = required_gain(&initial, &halves);
    let mut blend = if exceeds_significantly(&gain, required_gain) {
        search_weights(&initial, &halves.concat(), threads)?
    } else {
        cross_fitted = [initial.clone(), initial.clone()];
        initial
    };

    if is_popularity_better(&halves, &cross_fitted, threads) {
        for (channel, weights) in blend.channels.iter_mut().zip(MOSTLY_POPULARITY) {
            channel.weights = weights;
        }
        cross_fitted = [blend.clone(), blend.clone()];
    }

    // Each half of the users is compared with its own blend.
    let single_channels = [vec![FULL_WEIGHT, NO_WEIGHT, NO_WEIGHT], vec![NO_WEIGHT, FULL_WEIGHT, NO_WEIGHT]];
    let mut gains = vec![NdcgGain::default(); single_channels.len()];
    for (examples, fitted) in halves.iter().zip(&cross_fitted) {
        gains.add(ndcg_gains(fitted, &single_channels, examples, threads));
    }
    let algorithm_names = ["graph", VectorChannel::vector_algorithm(settings)?.name()].map(str::to_owned);

    let mut metrics = BTreeMap::new();
    if is_ease_tried(users) {
        let ease_gain = add_ease_if_better(&mut blend, &mut cross_fitted, users);
        metrics.insert("ease.gain".to_owned(), ease_gain.mean());
        metrics.insert("ease.standard_error".to_owned(), ease_gain.standard_error());
        if has_ease(&blend) {
            for standalone_gain in &mut gains {
                standalone_gain.sum -= ease_gain.sum;
            }
        }
    }
    metrics.extend(weight_metrics(&blend));
    metrics.insert("blend.fit.gain".to_owned(), gain.mean());
    metrics.insert("blend.fit.standard_error".to_owned(), gain.standard_error());
    metrics.insert("blend.fit.required_gain".to_owned(), required_gain);
    let mut fitted = FittedRanker {
        standalone_gains: algorithm_names.into_iter().zip(gains.iter().map(NdcgGain::mean)).collect(),
        ..FittedRanker::new(ModelRanker::from_blend(blend), cross_fitted.map(ModelRanker::from_blend), metrics)
    };
    if let Some(ratings) = ratings {
        fit_rating_weight(&mut fitted, users, ratings, threads);
    }
    Ok(fitted)
}

/// Returns true if EASE has scored any candidate.
fn is_ease_tried(users: &[ReplayedUser]) -> bool {
    let mut examples = users.iter().flat_map(|user| &user.examples);
    examples.any(|example| example.candidates.unpack().iter().any(|features| features[EASE_INDEX] != 0.0))
}

/// Adds EASE to the fitted blends if that raises the cross-validated NDCG by more than one standard error. Returns
/// that gain in either case.
fn add_ease_if_better(blend: &mut Blend, cross_fitted: &mut [Blend; 2], users: &[ReplayedUser]) -> NdcgGain {
    let unit = unit_of_sum(users, EASE_INDEX);
    let extended = cross_fitted.each_ref().map(|fitted| with_ease(fitted, unit));
    let mut gain = NdcgGain::default();
    for user in users {
        let half = usize::from(user.half % 2);
        for example in user.examples.iter().filter(|example| example.relevant_count > 0) {
            let candidates = example.candidates.unpack();
            let before = example.ndcg(&scores(&cross_fitted[half], example.query.history_len, &candidates));
            let after = example.ndcg(&scores(&extended[half], example.query.history_len, &candidates));
            let difference = after - before;
            gain.add(NdcgGain { user_count: 1.0, sum: difference, sum_of_squares: difference * difference });
        }
    }
    if gain.mean() > gain.standard_error() {
        *blend = with_ease(blend, unit);
        *cross_fitted = extended;
    }
    gain
}

/// Returns a blend in which EASE takes [`EASE_SHARE`] of the full weight of both other models.
fn with_ease(blend: &Blend, unit: f32) -> Blend {
    let mut channels = blend.channels.clone();
    for channel in &mut channels {
        channel.weights.base *= 1.0 - EASE_SHARE;
        channel.weights.slope *= 1.0 - EASE_SHARE;
    }
    let weights = ChannelWeights { base: EASE_SHARE * MODEL_COUNT as f32, slope: 0.0 };
    channels.push(BlendChannel { scale: ScoreTransform::Logarithm, unit, is_sum: true, weights });
    Blend { channels }
}

/// Returns the gain in NDCG that fitted weights need. It is 0 if the initial blend leaves a model unused, because such
/// weights are only a start for the search.
fn required_gain(initial: &Blend, halves: &[Vec<BlendExample>; 2]) -> f64 {
    let initial_weights = weights(initial);
    if initial_weights[..MODEL_COUNT].contains(&NO_WEIGHT) {
        return 0.0;
    }
    let examples = halves.iter().flatten();
    let example_count = examples.clone().count().max(1);
    let ndcg_sum: f64 = examples.map(|example| example.ndcg(&initial_weights, NDCG_CUTOFF)).sum();
    NEGLIGIBLE_NDCG_SHARE * ndcg_sum / example_count as f64
}

/// Returns true if the lower confidence bound of `gain` lies above `margin`.
fn exceeds_significantly(gain: &NdcgGain, margin: f64) -> bool {
    gain.mean() - SIGNIFICANCE_STANDARD_ERRORS * gain.standard_error() > margin
}

/// Returns true if popularity alone beats the fitted blends. The search cannot get there, because it keeps the weight
/// of the graph filter.
fn is_popularity_better(halves: &[Vec<BlendExample>; 2], cross_fitted: &[Blend; 2], threads: usize) -> bool {
    let mut gain = NdcgGain::default();
    for (examples, fitted) in halves.iter().zip(cross_fitted) {
        gain.add(ndcg_gains(fitted, &[MOSTLY_POPULARITY.to_vec()], examples, threads)[0]);
    }
    gain.user_count >= MIN_FIT_EXAMPLES as f64 && gain.mean() > 0.0
}

fn to_blend_example(blend: &Blend, example: &RankingExample) -> Result<BlendExample, TrainError> {
    let scores: Vec<f32> =
        example.candidates.unpack().iter().flat_map(|features| &features[..SCORE_COUNT]).copied().collect();
    let mut is_hit = vec![false; example.candidates.len()];
    for hit in &example.hits {
        if let Some(is_hit) = is_hit.get_mut(hit.candidate as usize) {
            *is_hit = true;
        }
    }
    Ok(BlendExample::new(blend, example.query.history_len as usize, &scores, is_hit, example.relevant_count as usize)?)
}

fn weights(blend: &Blend) -> Vec<ChannelWeights> {
    blend.channels.iter().map(|channel| channel.weights).collect()
}

/// Searches for the weights that maximize the NDCG of `examples`.
fn search_weights(initial: &Blend, examples: &[BlendExample], threads: usize) -> Result<Blend, TrainError> {
    let mut blend = initial.clone();
    let mut search = BlendWeightSearch::from_weights(weights(initial));
    loop {
        let proposals = search.proposals();
        if proposals.is_empty() {
            return Ok(blend);
        }
        search.advance(&ndcg_gains(&blend, &proposals, examples, threads))?;
        for (channel, weights) in blend.channels.iter_mut().zip(search.weights()) {
            channel.weights = *weights;
        }
    }
}

/// Returns the NDCG gain of each of `proposals` over `blend`.
fn ndcg_gains(
    blend: &Blend,
    proposals: &[Vec<ChannelWeights>],
    examples: &[BlendExample],
    threads: usize,
) -> Vec<NdcgGain> {
    let current = weights(blend);
    let per_example =
        parallel::map(threads, examples.iter().collect(), |example| example.gains(&current, proposals, NDCG_CUTOFF));
    let mut sums = vec![NdcgGain::default(); proposals.len()];
    for gains in per_example {
        sums.add(gains);
    }
    sums
}

fn weight_metrics(blend: &Blend) -> BTreeMap<String, f64> {
    let mut metrics = BTreeMap::new();
    for (name, BlendChannel { unit, weights, .. }) in SCORE_NAMES.into_iter().zip(&blend.channels) {
        for (metric, value) in [("unit", *unit), ("weight", weights.base), ("slope", weights.slope)] {
            metrics.insert(format!("blend.{name}.{metric}"), f64::from(value));
        }
    }
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_model::ranker::{Hit, PackedFeatures};

    fn blend_with_vector_weights(vector_weights: ChannelWeights) -> Blend {
        let channel = |weights| BlendChannel { scale: ScoreTransform::Linear, unit: 1.0, is_sum: false, weights };
        Blend { channels: vec![channel(FULL_WEIGHT), channel(vector_weights), channel(NO_WEIGHT)] }
    }

    /// Returns one user in each half whose only candidate is a hit, so that every blend has an NDCG of 1.
    fn perfectly_ranked_halves(blend: &Blend) -> [Vec<BlendExample>; 2] {
        let example = BlendExample::new(blend, 5, &[1.0; SCORE_COUNT], vec![true], 1).unwrap();
        [vec![example.clone()], vec![example]]
    }

    /// Returns a gain with this mean and a standard error of 0.001.
    fn measured_gain(mean: f64) -> NdcgGain {
        let user_count = 10_000.0;
        NdcgGain { user_count, sum: user_count * mean, sum_of_squares: user_count * (0.01 + mean * mean) }
    }

    #[test]
    fn a_gain_that_is_significant_but_small_does_not_replace_the_initial_weights() {
        let initial = blend_with_vector_weights(FULL_WEIGHT);
        let margin = required_gain(&initial, &perfectly_ranked_halves(&initial));
        assert!(measured_gain(0.01).is_significant());
        assert!(!exceeds_significantly(&measured_gain(0.01), margin));
        assert!(exceeds_significantly(&measured_gain(0.03), margin));
        assert!(!exceeds_significantly(&NdcgGain::default(), margin));
    }

    #[test]
    fn ease_is_added_only_if_it_ranks_the_held_out_likes_higher() {
        // The graph filter prefers the first candidate, and EASE the second.
        let mut candidates = [[0.0_f32; FEATURE_COUNT]; 2];
        candidates[0][0] = 1.0;
        candidates[1][EASE_INDEX] = 1.0;
        for liked in [0, 1] {
            let example = RankingExample {
                candidates: PackedFeatures::new(&candidates),
                hits: vec![Hit::new(liked)],
                relevant_count: 1,
                ..RankingExample::default()
            };
            let users = [ReplayedUser { examples: vec![example], ..ReplayedUser::default() }];
            let mut blend = blend_with_vector_weights(FULL_WEIGHT);
            let mut cross_fitted = [blend.clone(), blend.clone()];
            add_ease_if_better(&mut blend, &mut cross_fitted, &users);
            assert_eq!(has_ease(&blend), liked == 1);
            assert_eq!(cross_fitted, [blend.clone(), blend]);
        }
    }

    #[test]
    fn any_significant_gain_brings_in_a_model_that_starts_without_weight() {
        let initial = blend_with_vector_weights(NO_WEIGHT);
        let margin = required_gain(&initial, &perfectly_ranked_halves(&initial));
        assert!(exceeds_significantly(&measured_gain(0.003), margin));
        assert!(!exceeds_significantly(&measured_gain(0.001), margin));
    }
}
