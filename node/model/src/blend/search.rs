//! Finds the weights of a blend on held-out data: a pattern search that asks for proof.
//!
//! The first channel counts 1 for everybody, as only ratios matter; the others begin with given weights: 0 for a model that has to earn its place.
//! In each round every free number is tried a step up and a step down ([`BlendWeightSearch::proposals`]). The users' hosts tell by how much each proposal's NDCG
//! is ahead of the present weights' ([`NdcgGain`], paired by user); the one with the largest mean gain is taken if that is more than
//! [`SIGNIFICANCE_STANDARD_ERRORS`] standard errors above 0, and otherwise the step is halved, from 1/2 to 1/16 (Hooke and Jeeves, *Direct search*, JACM 1961, without
//! its pattern moves). The same gains give the same weights.
//!
//! Some thirty proposals are tried, and one in forty passes by luck. So weights are never judged on the users that chose them: each [`half_of`] the
//! users is ranked with the weights that the other half found, and a blend that is not ahead of its first model in this way is none.
use super::{Blend, ChannelWeights, MAX_WEIGHT, log_history_ratio, top_n};
use crate::{ModelError, check_shape, metrics::RankingMetrics, reduction_tree::TreeSum};

/// Standard errors that a gain must have.
pub const SIGNIFICANCE_STANDARD_ERRORS: f64 = 2.0;
/// The first step, and the last one.
const STEP_SIZE_RANGE: [f32; 2] = [0.5, 1.0 / 16.0];

/// Assigns a user to half 0 or 1 by lot.
#[must_use]
pub fn cross_fit_fold(lot: u64) -> u8 {
    u8::from(lot & 1 == 1)
}

/// One user's candidates beside what was held out.
#[derive(Debug, Clone)]
pub struct BlendExample {
    log_history_ratio: f64,
    /// Nats of each candidate by channel: `[candidates][channels]`.
    nats: Vec<f32>,
    hits: Vec<bool>,
    relevant_count: usize,
}

impl BlendExample {
    /// A user with so many entries of history and held-out items (of which the candidates may lack some). `scores`: those of each candidate by
    /// the channels, `[candidates][channels]`; `hits`: whether each candidate was held out. Of equal scores the earlier candidate is ranked first.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] when scores and hits do not fit.
    pub fn new(
        blend: &Blend,
        entries: usize,
        scores: &[f32],
        hits: Vec<bool>,
        truths: usize,
    ) -> Result<Self, ModelError> {
        let channels = blend.channels.len();
        check_shape("scores of candidates", hits.len() * channels, scores.len())?;
        let nats = scores.iter().zip(blend.channels.iter().cycle());
        let nats = nats.map(|(score, channel)| channel.to_nats(*score, entries) as f32).collect();
        Ok(Self { log_history_ratio: log_history_ratio(entries), nats, hits, relevant_count: truths })
    }

    /// The user's NDCG@k by these weights, one a channel.
    #[must_use]
    pub fn ndcg(&self, weights: &[ChannelWeights], k: usize) -> f64 {
        let of_user: Vec<f32> =
            weights.iter().map(|weights| weights.for_history(self.log_history_ratio) as f32).collect();
        let score = |nats: &[f32]| nats.iter().zip(&of_user).map(|(nats, weight)| nats * weight).sum::<f32>();
        let scores = self.nats.chunks_exact(weights.len().max(1)).map(score);
        let ranked = top_n((0u32..).zip(scores).collect(), k);
        RankingMetrics::from_hits(ranked.iter().map(|(at, _)| self.hits[*at as usize]), self.relevant_count, k).ndcg
    }

    /// By how much each of `proposals` is ahead of `present`.
    #[must_use]
    pub fn gains(&self, present: &[ChannelWeights], proposals: &[Vec<ChannelWeights>], k: usize) -> Vec<NdcgGain> {
        if self.relevant_count == 0 {
            return vec![NdcgGain::default(); proposals.len()];
        }
        let now = self.ndcg(present, k);
        let gain = |proposal: &Vec<ChannelWeights>| {
            let gain = self.ndcg(proposal, k) - now;
            NdcgGain { user_count: 1.0, sum: gain, sum_of_squares: gain * gain }
        };
        proposals.iter().map(gain).collect()
    }
}

/// Differences of NDCG between a proposal and the present weights, added up over users, along [`crate::tree`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct NdcgGain {
    /// Users with something held out.
    pub user_count: f64,
    /// Sum of their differences.
    pub sum: f64,
    /// Sum of their squares.
    pub sum_of_squares: f64,
}

impl NdcgGain {
    /// The mean difference.
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.sum / self.user_count.max(1.0)
    }

    /// Its standard error.
    #[must_use]
    pub fn standard_error(&self) -> f64 {
        let users = self.user_count.max(1.0);
        ((self.sum_of_squares / users - self.mean() * self.mean()).max(0.0) / users).sqrt()
    }

    /// Whether the mean lies more than [`SIGNIFICANCE_STANDARD_ERRORS`] standard errors above 0.
    #[must_use]
    pub fn is_significant(&self) -> bool {
        self.sum > 0.0 && self.mean() > SIGNIFICANCE_STANDARD_ERRORS * self.standard_error()
    }
}

impl TreeSum for NdcgGain {
    fn add(&mut self, right: Self) {
        self.user_count += right.user_count;
        self.sum += right.sum;
        self.sum_of_squares += right.sum_of_squares;
    }
}

impl TreeSum for Vec<NdcgGain> {
    fn add(&mut self, right: Self) {
        self.iter_mut().zip(right).for_each(|(left, right)| left.add(right));
    }
}

/// A search under way.
#[derive(Debug, Clone, PartialEq)]
pub struct BlendWeightSearch {
    weights: Vec<ChannelWeights>,
    step: f32,
}

impl BlendWeightSearch {
    /// For a blend of so many channels, at least one, from the first one alone.
    #[must_use]
    pub fn new(channels: usize) -> Self {
        let mut weights = vec![ChannelWeights::default(); channels.max(1)];
        weights[0].base = 1.0;
        Self::from_weights(weights)
    }

    /// From these weights, one a channel.
    #[must_use]
    pub fn from_weights(weights: Vec<ChannelWeights>) -> Self {
        Self { weights, step: STEP_SIZE_RANGE[0] }
    }

    /// The present weights, one a channel.
    #[must_use]
    pub fn weights(&self) -> &[ChannelWeights] {
        &self.weights
    }

    /// Candidate weights to try against the current ones; empty when the search is over.
    #[must_use]
    pub fn proposals(&self) -> Vec<Vec<ChannelWeights>> {
        if self.step < STEP_SIZE_RANGE[1] {
            return Vec::new();
        }
        let moved = |channel: usize, by: ChannelWeights| {
            let mut weights = self.weights.clone();
            weights[channel].base += by.base;
            weights[channel].slope += by.slope;
            weights
        };
        let steps = [self.step, -self.step];
        let moves = steps.map(|base| ChannelWeights { base, slope: 0.0 }).into_iter();
        let moves: Vec<ChannelWeights> = moves.chain(steps.map(|slope| ChannelWeights { base: 0.0, slope })).collect();
        let all = (1..self.weights.len()).flat_map(|channel| moves.iter().map(move |by| (channel, *by)));
        let is_inside =
            |weights: &ChannelWeights| weights.base.abs() <= MAX_WEIGHT && weights.slope.abs() <= MAX_WEIGHT;
        all.map(|(channel, by)| moved(channel, by)).filter(|weights| weights.iter().all(is_inside)).collect()
    }

    /// Takes the gains of [`Self::proposals`], in their order.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] for another number of gains.
    pub fn advance(&mut self, gains: &[NdcgGain]) -> Result<(), ModelError> {
        let proposals = self.proposals();
        check_shape("gains of proposals", proposals.len(), gains.len())?;
        let proven = proposals.into_iter().zip(gains).filter(|(_, gain)| gain.is_significant());
        // Of equal gains the last: any rule, but one.
        match proven.max_by(|a, b| a.1.mean().total_cmp(&b.1.mean())) {
            Some((proposal, _)) => self.weights = proposal,
            None => self.step /= 2.0,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blend::{BlendChannel, ScoreTransform};

    const K: usize = 5;

    /// Users of 30 candidates, 3 of them held out; the second channel knows them better than the first, the third is noise.
    fn examples(users: u32) -> Vec<BlendExample> {
        let channel = BlendChannel {
            scale: ScoreTransform::Linear,
            unit: 1.0,
            is_sum: false,
            weights: ChannelWeights { base: 1.0, slope: 0.0 },
        };
        let blend = Blend { channels: vec![channel; 3] };
        let example = |user: u32| {
            let mut noise = vec![0.0; 30 * 3];
            crate::init::fill_initial_row(5, &user.to_string(), (90f32).sqrt(), &mut noise);
            let hits: Vec<bool> = (0..30u32).map(|at| at % 10 == user % 10).collect();
            for (scores, is_hit) in noise.chunks_mut(3).zip(&hits) {
                let hit = f32::from(u8::from(*is_hit));
                scores[0] += hit;
                scores[1] += 2.0 * hit;
            }
            BlendExample::new(&blend, user as usize % 70, &noise, hits, 3).unwrap()
        };
        (0..users).map(example).collect()
    }

    fn found(examples: &[BlendExample]) -> BlendWeightSearch {
        let mut search = BlendWeightSearch::new(3);
        for _ in 0..200 {
            let proposals = search.proposals();
            if proposals.is_empty() {
                return search;
            }
            let mut gains = vec![NdcgGain::default(); proposals.len()];
            for example in examples {
                gains.add(example.gains(search.weights(), &proposals, K));
            }
            search.advance(&gains).unwrap();
        }
        panic!("the search does not end");
    }

    #[test]
    fn the_better_model_earns_the_larger_weight_and_noise_earns_none() {
        let examples = examples(2_000);
        let search = found(&examples);
        let [first, second, third] = search.weights() else { panic!("three channels") };
        assert_eq!(*first, ChannelWeights { base: 1.0, slope: 0.0 });
        // Equal noise on both and twice the signal: the best weight is 2.
        assert!((1.0..=3.5).contains(&second.base) && second.slope.abs() <= 0.25, "{second:?}");
        assert!(third.base.abs() <= 0.25 && third.slope.abs() <= 0.25, "{third:?}");
        let mean = |weights: &[ChannelWeights]| examples.iter().map(|e| e.ndcg(weights, K)).sum::<f64>() / 2_000.0;
        assert!(mean(search.weights()) > mean(BlendWeightSearch::new(3).weights()) + 0.05);
    }

    #[test]
    fn a_few_users_prove_little() {
        let search = found(&examples(4));
        assert!(search.weights()[2] == ChannelWeights::default(), "{:?}", search.weights());
    }

    #[test]
    fn a_gain_needs_proof() {
        let gain = |sum: f64, squares: f64| NdcgGain { user_count: 100.0, sum, sum_of_squares: squares };
        let mut search = BlendWeightSearch::new(2);
        let none = [gain(1.0, 100.0), NdcgGain::default(), NdcgGain::default(), NdcgGain::default()];
        search.advance(&none).unwrap();
        assert_eq!((search.step, search.weights()[1]), (0.25, ChannelWeights::default()), "one error is no proof");
        let some = [gain(1.0, 0.1), gain(2.0, 0.1), NdcgGain::default(), NdcgGain::default()];
        search.advance(&some).unwrap();
        assert_eq!(search.weights()[1], ChannelWeights { base: -0.25, slope: 0.0 });
        assert!(matches!(search.advance(&[]), Err(ModelError::ShapeMismatch { .. })));
        assert!(BlendWeightSearch::new(1).proposals().is_empty(), "one channel has nothing to find");
    }

    #[test]
    fn an_example_is_judged_as_a_list_is() {
        let channel = BlendChannel {
            scale: ScoreTransform::Linear,
            unit: 1.0,
            is_sum: false,
            weights: ChannelWeights { base: 1.0, slope: 0.0 },
        };
        let blend = Blend { channels: vec![channel] };
        let example = BlendExample::new(&blend, 3, &[0.5, 3.0, 1.0, 1.0], vec![true, false, true, false], 3).unwrap();
        let expected = RankingMetrics::from_list(&[1, 2, 3], &[0, 2, 9], 3).ndcg;
        assert_eq!(example.ndcg(&[ChannelWeights { base: 1.0, slope: 0.0 }], 3), expected);
        assert!(BlendExample::new(&blend, 3, &[0.5], vec![], 3).is_err());
    }
}
