//! Chooses among fixed weights, learned weights, and learned weights with trees. Each half of the users is judged by what
//! the other half taught.

use super::boosted_trees::fit_boosted_trees;
use super::features::{FIXED, HybridScorer, baseline_rankers};
use super::replay::{CHANNELS, ReplayedUser};
use super::{HybridOptions, position_bias};
use docent_model::blend::search::NdcgGain;
use docent_model::parallel;
use docent_model::ranker::{Ranker, RankingExample};
use docent_model::reduction_tree::TreeSum;
use docent_train::TrainError;
use docent_train::message::AlgorithmMessage;
use docent_types::quality::{LOGGED_EXAMPLE_METRICS, RANKER_METRICS, STANDALONE_SUFFIX};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

/// Fewer users prove nothing, whatever their standard error says.
const MIN_REPLAYED_USERS: usize = 30;

/// The outcome of learning.
#[derive(Serialize, Deserialize)]
pub(super) struct FittedRanker {
    pub(super) scoring: HybridScorer,
    /// For measuring each half of the users: the same kind of ranker, learned on the other half.
    pub(super) cross_fitted: [Ranker; 2],
    pub(super) metrics: BTreeMap<String, f64>,
}

impl AlgorithmMessage for FittedRanker {
    const KIND: &'static str = "hybrid ranker";
}

pub(super) fn fit_ranker(
    mut users: Vec<ReplayedUser>,
    own: &HybridOptions,
    threads: usize,
    stop: &AtomicBool,
) -> Result<FittedRanker, TrainError> {
    let answers = users.iter().map(|user| user.logged.len()).sum::<usize>() as f64;
    let bias =
        if own.estimate_position_bias { position_bias::estimate(&users, own.position_bias) } else { own.position_bias };
    users.iter_mut().for_each(|user| position_bias::correct(user, bias));
    let mut learned = select_ranker(&users, own.trees, threads, stop)?;
    learned.metrics.extend(LOGGED_EXAMPLE_METRICS.map(str::to_owned).into_iter().zip([answers, bias]));
    Ok(learned)
}

/// Stored answers teach, but do not judge: they hold only what an earlier version liked best.
fn select_ranker(
    teaching: &[ReplayedUser],
    trees: u16,
    threads: usize,
    stop: &AtomicBool,
) -> Result<FittedRanker, TrainError> {
    let users: &Vec<&ReplayedUser> = &teaching.iter().filter(|user| !user.is_logged_only).collect();
    let without = |half: Option<u8>| -> Vec<&RankingExample> {
        teaching.iter().filter(|user| Some(user.half) != half).flat_map(ReplayedUser::all_examples).collect()
    };
    let fit = |examples: &[&RankingExample], trees| fit_boosted_trees(FIXED.fit(examples), examples, trees, stop);
    let halves = parallel::map(threads, vec![0, 1], |half| fit(&without(Some(half)), trees));
    let boosted: Vec<Ranker> = halves.into_iter().collect::<Result<_, _>>()?;
    let (boosted, linear) = ([0, 1].map(|half| boosted[half].clone()), [0, 1].map(|half| boosted[half].linear.into()));
    let of_trees = ndcg_gain(users, &boosted, &linear);
    let (learned, trees) = if of_trees.mean() > of_trees.standard_error() { (boosted, trees) } else { (linear, 0) };
    let (fixed, replayed) = (best_baseline(users), Vec::from_iter(users.iter().flat_map(|user| &user.examples)));
    let ahead = ndcg_gain(users, &learned, &fixed);
    let is_on = users.len() >= MIN_REPLAYED_USERS && ahead.is_significant();
    let (ranker, crosswise) = if is_on { (fit(&without(None), trees)?, learned) } else { (fixed[0].clone(), fixed) };
    let told = [f64::from(is_on), ranker.trees.len() as f64, ahead.mean(), ahead.standard_error()];
    let figures = RANKER_METRICS.map(str::to_owned).into_iter().zip(told).chain(standalone_metrics(users)).collect();
    Ok(FittedRanker { scoring: HybridScorer::new(ranker, &replayed), cross_fitted: crosswise, metrics: figures })
}

/// The best of the rankers that need no learning, once for each half of the users.
fn best_baseline(users: &[&ReplayedUser]) -> [Ranker; 2] {
    let both = |linear| [linear; 2].map(Ranker::from);
    let gains = baseline_rankers()
        .filter(|_| users.len() >= MIN_REPLAYED_USERS)
        .map(|rival| (ndcg_gain(users, &both(rival), &both(FIXED)).sum, rival));
    both(gains.max_by(|a, b| a.0.total_cmp(&b.0)).map_or(FIXED, |(_, rival)| rival))
}

/// The difference in NDCG by user, since one user's moments are not independent.
fn ndcg_gain(users: &[&ReplayedUser], ours: &[Ranker; 2], theirs: &[Ranker; 2]) -> NdcgGain {
    let mut gain = NdcgGain::default();
    for ReplayedUser { half, examples, replay_point_count: moments, .. } in users {
        let ndcg = |rankers: &[Ranker; 2]| -> f64 {
            let ranker = &rankers[usize::from(half % 2)];
            examples
                .iter()
                .map(|one| one.mean_weight() * one.ndcg(&ranker.scores(one.history_len, &one.candidates)))
                .sum()
        };
        let sum = (ndcg(ours) - ndcg(theirs)) / f64::from(*moments).max(1.0);
        gain.add(NdcgGain { user_count: 1.0, sum, sum_of_squares: sum * sum });
    }
    gain
}

/// The figures of the channels that found anything.
fn standalone_metrics(users: &[&ReplayedUser]) -> impl Iterator<Item = (String, f64)> + use<> {
    let measured: Vec<_> = users.iter().filter_map(|user| user.standalone_ndcg).collect();
    let mean = move |at: usize| measured.iter().map(|alone| alone[at]).sum::<f64>() / measured.len().max(1) as f64;
    let figures =
        CHANNELS.iter().enumerate().map(move |(at, (name, _))| (format!("{name}{STANDALONE_SUFFIX}"), mean(at)));
    figures.filter(|(_, mean)| *mean > 0.0)
}
