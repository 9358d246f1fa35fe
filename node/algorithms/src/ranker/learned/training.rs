//! Fits the ranker, and chooses among fixed weights, fitted weights, and fitted weights with boosted trees.
//!
//! The choice is made by two-fold cross-validation: each half of the users is scored by a ranker that was fitted on the
//! other half.

use super::boosted_trees::fit_boosted_trees;
use super::calibration::calibrate_terms;
use super::freshness_training::fit_freshness;
use super::imported::use_imported_trees;
use super::scorer::{LearnedScorer, baseline_rankers};
use super::{LearnedRankerOptions, position_bias, report, sequence_selection};
use crate::ranker::features::{BuiltInFeature, default_weights, is_repeat};
use crate::ranker::rating_weight::{RatingPrior, fit_rating_weight};
use crate::ranker::travel_range::fit_travel_range;
use crate::ranker::{FittedRanker, ModelRanker, ReplayedUser};
use docent_model::blend::search::NdcgGain;
use docent_model::parallel;
use docent_model::ranker::{FeatureVector, LinearRanker, MIN_FIT_EXAMPLES, RankingExample, VisitRankers, WeightPrior};
use docent_model::reduction_tree::TreeSum;
use docent_model::tree_ensemble::TreeEnsemble;
use docent_scoring::TermParameters;
use docent_train::TrainError;
use docent_types::job_choices::TreeSelection;
use docent_types::quality::{LOGGED_EXAMPLE_METRICS, MIN_COMPARED_USERS, RANKER_METRICS, STANDALONE_SUFFIX, sequence};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

/// With fewer users than this, no gain counts as significant, whatever its standard error.
pub(crate) const MIN_REPLAYED_USERS: usize = MIN_COMPARED_USERS as usize;
/// The pull towards the default weights. It matters only with a few hundred examples, where 16 did better than 1 on a
/// validation split of ml-latest-small.
const RIDGE_PENALTY: f64 = 12.0;
/// Without smoothing, data in which nobody strays from their taste gives other items such low odds that no boost can
/// bring them into a list.
const LABEL_SMOOTHING: f32 = 0.14;
/// The share of the default weights in a ranker that learns mostly from shown lists. Such lists hold only what some
/// ranking preferred, so a feature can be useless within them and still be what sets them apart from the catalog.
const DEFAULT_WEIGHTS_SHARE: f32 = 0.3;

/// The channels whose standalone NDCG is reported, each with the feature that it ranks by.
const STANDALONE_CHANNELS: [(&str, BuiltInFeature); 6] = [
    ("graph", BuiltInFeature::Graph),
    ("ials", BuiltInFeature::EmbeddingDot),
    ("transitions", BuiltInFeature::TransitionsShortTerm),
    ("content", BuiltInFeature::Content),
    ("sequence", BuiltInFeature::SequenceNew),
    ("imported", BuiltInFeature::ImportedScore),
];

/// What an earlier job's cross-validation has decided, in favour of a fitted ranker.
#[derive(Clone, Copy)]
pub(crate) struct ReusedRankerChoices {
    pub(crate) trees: TreeSelection,
    pub(crate) keeps_sequence_model: bool,
}

/// Corrects the examples for position bias, then fits and selects the ranker. `imported` trees then take its place.
pub(crate) fn fit_ranker(
    mut users: Vec<ReplayedUser>,
    options: &LearnedRankerOptions,
    reused: Option<ReusedRankerChoices>,
    imported: Option<TreeEnsemble>,
    ratings: Option<RatingPrior>,
    threads: usize,
    stop: &AtomicBool,
) -> Result<FittedRanker, TrainError> {
    let logged_count = users.iter().map(|user| user.logged.len()).sum::<usize>() as f64;
    let bias = if options.estimate_position_bias {
        position_bias::estimate(&users, options.position_bias)
    } else {
        options.position_bias
    };
    for user in &mut users {
        position_bias::correct(user, bias);
        for example in user.examples.iter_mut().chain(&mut user.dated) {
            example.smooth_labels(LABEL_SMOOTHING);
        }
    }
    let keeps_sequence_model = reused.is_some_and(|reused| reused.keeps_sequence_model);
    let (linear_halves, sequence_gain) = sequence_selection::select_features(&mut users, keeps_sequence_model);
    let reused_trees = reused.map(|reused| reused.trees);
    let mut fitted = select_ranker(&users, linear_halves, options.trees, reused_trees, threads, stop)?;
    let mut terms = TermParameters::default();
    if let ModelRanker::Learned(scorer) = &fitted.ranker {
        terms.freshness = Some(fit_freshness(scorer, &users, &mut fitted.metrics));
        terms.travel_range = fit_travel_range(&Vec::from_iter(users.iter().filter_map(|user| user.travel.as_ref())));
        if let Some(range) = terms.travel_range {
            fitted.metrics.insert("nearby.radius_km".to_owned(), range.radius_km.into());
            fitted.metrics.insert("nearby.log_odds".to_owned(), range.log_odds.into());
        }
    }
    fitted.set_terms(&terms);
    calibrate_terms(&mut fitted, &users, threads);
    if let Some(gain) = sequence_gain {
        let names = sequence::GAIN_METRICS.map(str::to_owned);
        fitted.metrics.extend(names.into_iter().zip([gain.mean(), gain.standard_error()]));
    }
    fitted.metrics.extend(LOGGED_EXAMPLE_METRICS.map(str::to_owned).into_iter().zip([logged_count, bias]));
    let Some(trees) = imported else {
        if let Some(ratings) = ratings {
            fit_rating_weight(&mut fitted, &users, ratings, threads);
        }
        let metrics = report::replay_metrics(&users, &fitted, threads);
        fitted.metrics.extend(metrics);
        return Ok(fitted);
    };
    sequence_selection::restore_features(&mut users);
    use_imported_trees(fitted, trees, &users, threads)
}

/// Selects the ranker. `linear_halves` are the results of [`fit_linear_halves`]. With `reused_trees`, an earlier job has
/// shown where trees help and that fitting does, so the fitted ranker only must not be behind the fixed weights.
fn select_ranker(
    all_users: &[ReplayedUser],
    linear_halves: [VisitRankers; 2],
    trees: u16,
    reused_trees: Option<TreeSelection>,
    threads: usize,
    stop: &AtomicBool,
) -> Result<FittedRanker, TrainError> {
    let users: Vec<&ReplayedUser> = all_users.iter().collect();
    let defaults = VisitRankers::from(default_weights());
    let fit_half = |half: u8| {
        let tree_count = (trees + u16::from(half)) / 2;
        let kinds = reused_trees.unwrap_or(TreeSelection { within_visit: true, visit_start: true });
        add_trees(all_users, half, &linear_halves[usize::from(half)], tree_count, kinds, stop)
    };
    let [first, second] = &parallel::map(threads, vec![0, 1], fit_half)[..] else {
        return Err(TrainError::Internal("the ranker was not fitted on two halves".into()));
    };
    let mut fitted = [first.clone()?, second.clone()?];
    if reused_trees.is_none() {
        let mut losses = loss_by_user(&users, &fitted);
        let kinds: &[&[bool]] =
            if has_examples_of_both_kinds(all_users) { &[&[false], &[true]] } else { &[&[false, true]] };
        for kinds in kinds {
            keep_trees_if_useful(&users, &mut fitted, &mut losses, kinds);
        }
    }
    let fitted_ndcg = ndcg_by_user(&users, &fitted);

    // The fitted ranker must be significantly better than the best fixed one. Within shown lists NDCG is too noisy for
    // that: versions would alternate between fitted and fixed weights, whose scores have different scales.
    let is_selected_by_loss = has_mostly_shown_lists(all_users);
    let baseline =
        if is_selected_by_loss { [defaults.clone(), defaults.clone()] } else { best_baseline(&users, threads) };
    let gain = ndcg_gain(&fitted_ndcg, &ndcg_by_user(&users, &baseline));
    let is_better = if is_selected_by_loss {
        ndcg_gain(&loss_by_user(&users, &baseline), &loss_by_user(&users, &fitted)).mean() > 0.0
    } else if reused_trees.is_some() {
        gain.mean() > 0.0
    } else {
        gain.is_significant()
    };
    let use_fitted = users.len() >= MIN_REPLAYED_USERS && is_better;
    let (ranker, cross_fitted) = if use_fitted {
        (combine_halves(all_users, &linear_halves, &fitted), fitted)
    } else {
        (baseline[0].clone(), baseline)
    };

    let tree_count = ranker.within_visit.trees.len().max(ranker.visit_start.trees.len());
    let values = [f64::from(use_fitted), tree_count as f64, gain.mean(), gain.standard_error()];
    let mut metrics: BTreeMap<String, f64> = RANKER_METRICS.map(str::to_owned).into_iter().zip(values).collect();
    metrics.extend(standalone_metrics(&users));
    let replayed_examples: Vec<&RankingExample> = users.iter().flat_map(|user| user.retrieved_examples()).collect();
    let selected_trees = use_fitted.then_some(TreeSelection {
        within_visit: !ranker.within_visit.trees.is_empty(),
        visit_start: !ranker.visit_start.trees.is_empty(),
    });
    let learned = |ranker| ModelRanker::Learned(Box::new(LearnedScorer::new(ranker, &replayed_examples)));
    Ok(FittedRanker { selected_trees, ..FittedRanker::new(learned(ranker), cross_fitted.map(learned), metrics) })
}

/// Removes the trees of the rankers for some `kinds` of requests, unless they lower the loss by more than one standard
/// error. NDCG is too noisy to show their small gain. `losses` holds the [`loss_by_user`] of the rankers, before
/// and afterwards.
fn keep_trees_if_useful(users: &[&ReplayedUser], rankers: &mut [VisitRankers; 2], losses: &mut [f64], kinds: &[bool]) {
    if rankers.iter().all(|half| kinds.iter().all(|is_visit_start| half.get(*is_visit_start).trees.is_empty())) {
        return;
    }
    let mut without_trees = rankers.clone();
    for half in &mut without_trees {
        for is_visit_start in kinds {
            half.get_mut(*is_visit_start).trees.clear();
        }
    }
    let losses_without_trees = loss_by_user(users, &without_trees);
    let gain = ndcg_gain(&losses_without_trees, losses);
    let is_useful = gain.mean() > gain.standard_error();
    if !is_useful {
        *rankers = without_trees;
        losses.copy_from_slice(&losses_without_trees);
    }
}

/// Returns true if most examples are shown lists, and too few others tell how to rank the whole catalog.
pub(super) fn has_mostly_shown_lists<'a>(users: impl IntoIterator<Item = &'a ReplayedUser>) -> bool {
    let mut list_count = 0;
    let mut other_count = 0;
    for user in users {
        list_count += user.logged.len();
        other_count += user.examples.len();
    }
    list_count > other_count
}

/// Gives the default weights a share of [`DEFAULT_WEIGHTS_SHARE`].
fn mix_with_default_weights(linear: &mut LinearRanker) {
    let defaults = default_weights();
    let weights = linear.base.iter_mut().chain(&mut linear.early);
    for (weight, default) in weights.zip(defaults.base.into_iter().chain(defaults.early)) {
        *weight += DEFAULT_WEIGHTS_SHARE * (default - *weight);
    }
}

/// Returns true if there are enough examples within visits and at their starts to fit a ranker for each.
fn has_examples_of_both_kinds(users: &[ReplayedUser]) -> bool {
    [false, true].into_iter().all(|is_visit_start| {
        users
            .iter()
            .flat_map(ReplayedUser::all_examples)
            .filter(|example| example.query.is_visit_start == is_visit_start)
            .count()
            >= MIN_FIT_EXAMPLES
    })
}

/// Returns the examples of all users except those in `excluded_half`, within visits and at their starts. The second is
/// `None` if one ranker serves both.
fn examples_by_kind(
    users: &[ReplayedUser],
    excluded_half: Option<u8>,
) -> (Vec<&RankingExample>, Option<Vec<&RankingExample>>) {
    let examples = users.iter().filter(|user| Some(user.half) != excluded_half).flat_map(ReplayedUser::all_examples);
    if !has_examples_of_both_kinds(users) {
        return (examples.collect(), None);
    }
    let (at_start, within_visit) = examples.partition(|example| example.query.is_visit_start);
    (within_visit, Some(at_start))
}

/// Fits linear weights on all users except those in `excluded_half`. The search begins at those of `start`.
fn fit_linear(users: &[ReplayedUser], excluded_half: Option<u8>, start: &VisitRankers) -> VisitRankers {
    let fixed = [BuiltInFeature::TrendSurge as usize];
    let prior = WeightPrior { weights: default_weights(), ridge_penalty: RIDGE_PENALTY, fixed: &fixed };
    let (within_visit, at_start) = examples_by_kind(users, excluded_half);
    let within_visit = start.within_visit.linear.fit_with_prior(&prior, &within_visit);
    let visit_start =
        at_start.map_or(within_visit, |examples| start.visit_start.linear.fit_with_prior(&prior, &examples));
    VisitRankers { within_visit: within_visit.into(), visit_start: visit_start.into() }
}

/// Returns linear weights for each half of the users, fitted on the other half. The first search begins at `start`,
/// and the second at the result of the first, which is far nearer. The result is the same within the precision of a
/// fit, so the second half learns nothing from itself.
pub(super) fn fit_linear_halves(users: &[ReplayedUser], start: &VisitRankers) -> [VisitRankers; 2] {
    let first = fit_linear(users, Some(0), start);
    let second = fit_linear(users, Some(1), &first);
    [first, second]
}

/// Returns the rankers as they are served without trees.
pub(super) fn as_served(users: &[ReplayedUser], mut rankers: VisitRankers) -> VisitRankers {
    if has_mostly_shown_lists(users) {
        mix_with_default_weights(&mut rankers.within_visit.linear);
        mix_with_default_weights(&mut rankers.visit_start.linear);
    }
    rankers
}

/// Returns the ranker to publish: linear weights that are fitted on all users, and the mean of the trees of both
/// `halves` (Breiman, *Bagging predictors*, 1996). Growing trees on all users would cost as much again.
fn combine_halves(
    users: &[ReplayedUser],
    linear_halves: &[VisitRankers; 2],
    halves: &[VisitRankers; 2],
) -> VisitRankers {
    let mut combined = as_served(users, fit_linear(users, None, &linear_halves[0]));
    for is_visit_start in [false, true] {
        let trees = halves.iter().flat_map(|half| &half.get(is_visit_start).trees);
        combined.get_mut(is_visit_start).trees = trees.map(|tree| tree.scaled(0.5)).collect();
    }
    combined
}

/// Adds `trees` trees to the `linear` rankers for some `kinds` of requests, which were fitted without `excluded_half`.
fn add_trees(
    users: &[ReplayedUser],
    excluded_half: u8,
    linear: &VisitRankers,
    trees: u16,
    kinds: TreeSelection,
    stop: &AtomicBool,
) -> Result<VisitRankers, TrainError> {
    let (within_visit, at_start) = examples_by_kind(users, Some(excluded_half));
    let count_if = |is_selected: bool| if is_selected { trees } else { 0 };
    let within_visit =
        fit_boosted_trees(linear.within_visit.linear, &within_visit, count_if(kinds.within_visit), stop)?;
    let visit_start = match at_start {
        Some(examples) => fit_boosted_trees(linear.visit_start.linear, &examples, count_if(kinds.visit_start), stop)?,
        None => within_visit.clone(),
    };
    Ok(as_served(users, VisitRankers { within_visit, visit_start }))
}

/// Returns the best ranker with fixed weights, once for each half of the users.
fn best_baseline(users: &[&ReplayedUser], threads: usize) -> [VisitRankers; 2] {
    let for_both_halves = |linear| [linear; 2].map(VisitRankers::from);
    if users.len() < MIN_REPLAYED_USERS {
        return for_both_halves(default_weights());
    }
    let counts_lists = has_mostly_shown_lists(users.iter().copied());
    let baselines: Vec<VisitRankers> = baseline_rankers().map(VisitRankers::from).collect();
    let by_user = parallel::map(threads, users.to_vec(), |user| ndcg_by_ranker(user, &baselines, counts_lists));
    let mut totals = Vec::new();
    for (index, baseline) in baseline_rankers().enumerate() {
        totals.push((by_user.iter().map(|ndcg| ndcg[index]).sum::<f64>(), baseline));
    }
    for_both_halves(
        totals.into_iter().max_by(|a, b| a.0.total_cmp(&b.0)).map_or(default_weights(), |(_, baseline)| baseline),
    )
}

/// Returns each user's mean NDCG. Rankers are compared by user, because one user's replay points are not independent.
///
/// Shown lists count only if they are most of the examples. Their NDCG is many times that in the whole catalog, and the
/// noise of a few hundred would hide a fitted ranker's gain.
pub(super) fn ndcg_by_user(users: &[&ReplayedUser], rankers: &[VisitRankers; 2]) -> Vec<f64> {
    let counts_lists = has_mostly_shown_lists(users.iter().copied());
    let mut means = Vec::with_capacity(users.len());
    for user in users {
        let ranker = &rankers[usize::from(user.half % 2)];
        means.extend(ndcg_by_ranker(user, std::slice::from_ref(ranker), counts_lists));
    }
    means
}

/// Returns a user's mean NDCG under each ranker. Reading an example costs more than scoring it, so it is read once.
fn ndcg_by_ranker(user: &ReplayedUser, rankers: &[VisitRankers], counts_lists: bool) -> Vec<f64> {
    let lists = if counts_lists { user.logged.as_slice() } else { &[] };
    let mut sums = vec![0.0_f64; rankers.len()];
    for example in user.examples.iter().chain(lists.iter().map(|list| &list.example)) {
        let rankers = rankers.iter().map(|ranker| ranker.get(example.query.is_visit_start));
        for (sum, scores) in sums.iter_mut().zip(example.relative_scores(rankers)) {
            *sum += example.mean_weight() * example.ndcg(&scores);
        }
    }
    let example_count = f64::from(user.replay_point_count) + lists.len() as f64;
    sums.into_iter().map(|sum| sum / example_count.max(1.0)).collect()
}

/// Returns the summed loss of each user's examples under the ranker for the user's half.
pub(super) fn loss_by_user(users: &[&ReplayedUser], rankers: &[VisitRankers; 2]) -> Vec<f64> {
    let mut losses = Vec::with_capacity(users.len());
    for user in users {
        let ranker = &rankers[usize::from(user.half % 2)];
        let loss = |example: &RankingExample| {
            example.loss(&example.relative_scores([ranker.get(example.query.is_visit_start)])[0]).0
        };
        losses.push(user.all_examples().map(loss).sum());
    }
    losses
}

/// Returns the paired difference between two lists with a value for each user.
pub(crate) fn ndcg_gain(candidate: &[f64], baseline: &[f64]) -> NdcgGain {
    let mut gain = NdcgGain::default();
    for (candidate, baseline) in candidate.iter().zip(baseline) {
        let difference = candidate - baseline;
        gain.add(NdcgGain { user_count: 1.0, sum: difference, sum_of_squares: difference * difference });
    }
    gain
}

/// Returns the NDCG of an example under each of the [`STANDALONE_CHANNELS`] alone. A channel retrieves only the items
/// that it scores above 0 and that are new to the user.
pub(crate) fn standalone_ndcg(example: &RankingExample) -> Vec<f64> {
    let candidates = example.candidates.unpack();
    let mut ndcg = Vec::new();
    for (_, feature) in STANDALONE_CHANNELS {
        let score = |features: &FeatureVector| if is_repeat(features) { 0.0 } else { features[feature as usize] };
        let scores: Vec<f32> = candidates.iter().map(score).collect();
        let hits = example.hits.iter().copied().filter(|hit| scores[hit.candidate as usize] > 0.0).collect();
        let retrieved = RankingExample { hits, relevant_count: example.relevant_count, ..RankingExample::default() };
        ndcg.push(retrieved.ndcg(&scores));
    }
    ndcg
}

/// Returns the mean standalone NDCG of each channel that had any hit.
fn standalone_metrics(users: &[&ReplayedUser]) -> Vec<(String, f64)> {
    let per_user: Vec<_> = users.iter().filter_map(|user| user.standalone_ndcg.as_ref()).collect();
    let mut metrics = Vec::new();
    for (channel, (name, _)) in STANDALONE_CHANNELS.iter().enumerate() {
        let mean = per_user.iter().filter_map(|ndcg| ndcg.get(channel)).sum::<f64>() / per_user.len().max(1) as f64;
        if mean > 0.0 {
            metrics.push((format!("{name}{STANDALONE_SUFFIX}"), mean));
        }
    }
    metrics
}
