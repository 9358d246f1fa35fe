//! Chooses among fixed weights, learned weights, and learned weights with trees. Each half of the users is judged by what
//! the other half taught.

use super::boost::boost;
use super::features::{FIXED, Scoring, rivals};
use super::replay::{CHANNELS, Replayed};
use super::{Own, position};
use docent_model::blend::search::Gain;
use docent_model::parallel;
use docent_model::ranker::{Example, Ranker};
use docent_model::tree::Sum;
use docent_train::Error;
use docent_train::message::Message;
use docent_types::quality::{ALONE, LOGGED, RANKER};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

/// Fewer users prove nothing, whatever their standard error says.
const USERS_MIN: usize = 30;

/// The outcome of learning.
#[derive(Serialize, Deserialize)]
pub(super) struct Learned {
    pub(super) scoring: Scoring,
    /// For measuring each half of the users: the same kind of ranker, learned on the other half.
    pub(super) crosswise: [Ranker; 2],
    pub(super) figures: BTreeMap<String, f64>,
}

impl Message for Learned {
    const KIND: &'static str = "hybrid ranker";
}

pub(super) fn learn(mut users: Vec<Replayed>, own: &Own, threads: usize, stop: &AtomicBool) -> Result<Learned, Error> {
    let answers = users.iter().map(|user| user.logged.len()).sum::<usize>() as f64;
    let bias = if own.estimate_bias { position::estimate(&users, own.position_bias) } else { own.position_bias };
    users.iter_mut().for_each(|user| position::correct(user, bias));
    let mut learned = choose(&users, own.trees, threads, stop)?;
    learned.figures.extend(LOGGED.map(str::to_owned).into_iter().zip([answers, bias]));
    Ok(learned)
}

/// Stored answers teach, but do not judge: they hold only what an earlier version liked best.
fn choose(teaching: &[Replayed], trees: u16, threads: usize, stop: &AtomicBool) -> Result<Learned, Error> {
    let users: &Vec<&Replayed> = &teaching.iter().filter(|user| !user.is_logged_only).collect();
    let without = |half: Option<u8>| -> Vec<&Example> {
        teaching.iter().filter(|user| Some(user.half) != half).flat_map(Replayed::all_examples).collect()
    };
    let fit = |examples: &[&Example], trees| boost(FIXED.fit(examples), examples, trees, stop);
    let halves = parallel::map(threads, vec![0, 1], |half| fit(&without(Some(half)), trees));
    let boosted: Vec<Ranker> = halves.into_iter().collect::<Result<_, _>>()?;
    let (boosted, linear) = ([0, 1].map(|half| boosted[half].clone()), [0, 1].map(|half| boosted[half].linear.into()));
    let of_trees = gain(users, &boosted, &linear);
    let (learned, trees) = if of_trees.mean() > of_trees.error() { (boosted, trees) } else { (linear, 0) };
    let (fixed, replayed) = (best_fixed(users), Vec::from_iter(users.iter().flat_map(|user| &user.examples)));
    let ahead = gain(users, &learned, &fixed);
    let is_on = users.len() >= USERS_MIN && ahead.is_proven();
    let (ranker, crosswise) = if is_on { (fit(&without(None), trees)?, learned) } else { (fixed[0].clone(), fixed) };
    let told = [f64::from(is_on), ranker.trees.len() as f64, ahead.mean(), ahead.error()];
    let figures = RANKER.map(str::to_owned).into_iter().zip(told).chain(alone(users)).collect();
    Ok(Learned { scoring: Scoring::new(ranker, &replayed), crosswise, figures })
}

/// The best of the rankers that need no learning, once for each half of the users.
fn best_fixed(users: &[&Replayed]) -> [Ranker; 2] {
    let both = |linear| [linear; 2].map(Ranker::from);
    let gains =
        rivals().filter(|_| users.len() >= USERS_MIN).map(|rival| (gain(users, &both(rival), &both(FIXED)).sum, rival));
    both(gains.max_by(|a, b| a.0.total_cmp(&b.0)).map_or(FIXED, |(_, rival)| rival))
}

/// The difference in NDCG by user, since one user's moments are not independent.
fn gain(users: &[&Replayed], ours: &[Ranker; 2], theirs: &[Ranker; 2]) -> Gain {
    let mut gain = Gain::default();
    for Replayed { half, examples, moments, .. } in users {
        let ndcg = |rankers: &[Ranker; 2]| -> f64 {
            let ranker = &rankers[usize::from(half % 2)];
            examples.iter().map(|one| one.mean_weight() * one.ndcg(&ranker.scores(one.history, &one.candidates))).sum()
        };
        let sum = (ndcg(ours) - ndcg(theirs)) / f64::from(*moments).max(1.0);
        gain.add(Gain { users: 1.0, sum, squares: sum * sum });
    }
    gain
}

/// The figures of the channels that found anything.
fn alone(users: &[&Replayed]) -> impl Iterator<Item = (String, f64)> + use<> {
    let measured: Vec<_> = users.iter().filter_map(|user| user.alone).collect();
    let mean = move |at: usize| measured.iter().map(|alone| alone[at]).sum::<f64>() / measured.len().max(1) as f64;
    let figures = CHANNELS.iter().enumerate().map(move |(at, (name, _))| (format!("{name}{ALONE}"), mean(at)));
    figures.filter(|(_, mean)| *mean > 0.0)
}
