//! Fits the weights of a blend on held-out data, by a pattern search that accepts only significant gains.
//!
//! The first channel's weight stays 1, because only ratios matter. The others start from given weights, usually 0. Each
//! round tries every free parameter one step up and one step down ([`BlendWeightSearch::proposals`]), and the workers
//! report each proposal's gain in NDCG, paired by user ([`NdcgGain`]). Of the proposals whose gain exceeds
//! [`SIGNIFICANCE_STANDARD_ERRORS`] standard errors, the best is accepted. If there is none, the step is halved, from
//! 1/2 down to 1/16 (Hooke and Jeeves, *Direct search*, JACM 1961, without the pattern moves). The search is
//! deterministic.
//!
//! About thirty proposals are tried, and one in forty passes by chance, so weights must not be evaluated on the users
//! that chose them. Each half of the users ([`cross_fit_fold`]) is ranked with the weights fitted on the other half,
//! and a blend is used only if it beats its first channel in this comparison.
use super::{Blend, ChannelWeights, MAX_WEIGHT, log_history_ratio, top_n};
use crate::{ModelError, check_shape, metrics::RankingMetrics, reduction_tree::TreeSum};

/// A gain is significant if its mean exceeds this many standard errors.
pub const SIGNIFICANCE_STANDARD_ERRORS: f64 = 2.0;
/// The step size of the first round.
const INITIAL_STEP_SIZE: f32 = 0.5;
/// The search ends when the step size falls below this value.
const MIN_STEP_SIZE: f32 = 1.0 / 16.0;

/// Assigns a user to fold 0 or 1 by the user's hash.
#[must_use]
pub fn cross_fit_fold(user_hash: u64) -> u8 {
    u8::from(user_hash & 1 == 1)
}

/// One user's candidates, labelled with whether each was held out.
#[derive(Debug, Clone)]
pub struct BlendExample {
    log_history_ratio: f64,
    /// The candidates' scores in nats, laid out as `[candidates][channels]`.
    nats: Vec<f32>,
    hits: Vec<bool>,
    relevant_count: usize,
}

impl BlendExample {
    /// Creates an example from the channels' `scores`, laid out as `[candidates][channels]`.
    ///
    /// `hits` says for each candidate whether it was held out. `relevant_count` counts all of the user's held-out
    /// items, including those that are not candidates. Among equal scores, the earlier candidate ranks first.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] unless there is one score for each candidate and channel.
    pub fn new(
        blend: &Blend,
        history_len: usize,
        scores: &[f32],
        hits: Vec<bool>,
        relevant_count: usize,
    ) -> Result<Self, ModelError> {
        let channels = blend.channels.len();
        check_shape("candidate scores", hits.len() * channels, scores.len())?;
        let nats = scores.iter().zip(blend.channels.iter().cycle());
        let nats = nats.map(|(score, channel)| channel.to_nats(*score, history_len) as f32).collect();
        Ok(Self { log_history_ratio: log_history_ratio(history_len), nats, hits, relevant_count })
    }

    /// Returns the user's NDCG@k with these weights, one for each channel.
    #[must_use]
    pub fn ndcg(&self, weights: &[ChannelWeights], k: usize) -> f64 {
        let user_weights: Vec<f32> =
            weights.iter().map(|weights| weights.for_history(self.log_history_ratio) as f32).collect();
        let score = |nats: &[f32]| nats.iter().zip(&user_weights).map(|(nats, weight)| nats * weight).sum::<f32>();
        let scores = self.nats.chunks_exact(weights.len().max(1)).map(score);
        let ranked = top_n((0u32..).zip(scores).collect(), k);
        RankingMetrics::from_hits(
            ranked.iter().map(|(candidate, _)| self.hits[*candidate as usize]),
            self.relevant_count,
            k,
        )
        .ndcg
    }

    /// Returns this user's gain in NDCG@k for each of `proposals`, compared with the `current` weights.
    #[must_use]
    pub fn gains(&self, current: &[ChannelWeights], proposals: &[Vec<ChannelWeights>], k: usize) -> Vec<NdcgGain> {
        if self.relevant_count == 0 {
            return vec![NdcgGain::default(); proposals.len()];
        }
        let current_ndcg = self.ndcg(current, k);
        let gains = proposals.iter().map(|proposal| self.ndcg(proposal, k) - current_ndcg);
        gains.map(|gain| NdcgGain { user_count: 1.0, sum: gain, sum_of_squares: gain * gain }).collect()
    }
}

/// The differences in NDCG between a proposal and the current weights, summed over users by the
/// [`crate::reduction_tree`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct NdcgGain {
    /// The number of users with held-out items.
    pub user_count: f64,
    /// The sum of the users' differences.
    pub sum: f64,
    /// The sum of the squared differences.
    pub sum_of_squares: f64,
}

impl NdcgGain {
    /// Returns the mean difference per user.
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.sum / self.user_count.max(1.0)
    }

    /// Returns the standard error of the mean.
    #[must_use]
    pub fn standard_error(&self) -> f64 {
        let users = self.user_count.max(1.0);
        ((self.sum_of_squares / users - self.mean() * self.mean()).max(0.0) / users).sqrt()
    }

    /// Returns true if the mean is more than [`SIGNIFICANCE_STANDARD_ERRORS`] standard errors above 0.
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
        for (left, right) in self.iter_mut().zip(right) {
            left.add(right);
        }
    }
}

/// The state of a search: the best weights so far and the current step size.
#[derive(Debug, Clone, PartialEq)]
pub struct BlendWeightSearch {
    weights: Vec<ChannelWeights>,
    step: f32,
}

impl BlendWeightSearch {
    /// Starts a search in which the first of `channel_count` channels has weight 1 and all others 0.
    #[cfg(test)]
    fn new(channel_count: usize) -> Self {
        let mut weights = vec![ChannelWeights::default(); channel_count.max(1)];
        weights[0].base = 1.0;
        Self::from_weights(weights)
    }

    /// Starts a search from these weights, one for each channel.
    #[must_use]
    pub fn from_weights(weights: Vec<ChannelWeights>) -> Self {
        Self { weights, step: INITIAL_STEP_SIZE }
    }

    /// Returns the best weights so far, one for each channel.
    #[must_use]
    pub fn weights(&self) -> &[ChannelWeights] {
        &self.weights
    }

    /// Returns the weights to compare with the current ones in this round. The result is empty when the search has
    /// finished.
    #[must_use]
    pub fn proposals(&self) -> Vec<Vec<ChannelWeights>> {
        if self.step < MIN_STEP_SIZE {
            return Vec::new();
        }
        let changes = [
            ChannelWeights { base: self.step, slope: 0.0 },
            ChannelWeights { base: -self.step, slope: 0.0 },
            ChannelWeights { base: 0.0, slope: self.step },
            ChannelWeights { base: 0.0, slope: -self.step },
        ];

        let mut proposals = Vec::new();
        for channel in 1..self.weights.len() {
            for change in changes {
                let mut proposal = self.weights.clone();
                proposal[channel].base += change.base;
                proposal[channel].slope += change.slope;
                if proposal.iter().all(|weights| weights.base.abs() <= MAX_WEIGHT && weights.slope.abs() <= MAX_WEIGHT)
                {
                    proposals.push(proposal);
                }
            }
        }
        proposals
    }

    /// Finishes a round: accepts the best significant proposal, or halves the step if there is none. `gains` must be in
    /// the order of [`Self::proposals`].
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] unless there is one gain for each proposal.
    pub fn advance(&mut self, gains: &[NdcgGain]) -> Result<(), ModelError> {
        let proposals = self.proposals();
        check_shape("proposal gains", proposals.len(), gains.len())?;
        let significant = proposals.into_iter().zip(gains).filter(|(_, gain)| gain.is_significant());
        // Among equal gains `max_by` picks the last, which keeps the search deterministic.
        match significant.max_by(|a, b| a.1.mean().total_cmp(&b.1.mean())) {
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

    /// Returns users with 30 candidates, 3 of them held out. The second channel predicts these better than the first,
    /// and the third is noise.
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
            let hits: Vec<bool> = (0..30u32).map(|candidate| candidate % 10 == user % 10).collect();
            for (scores, is_hit) in noise.chunks_mut(3).zip(&hits) {
                let hit = f32::from(u8::from(*is_hit));
                scores[0] += hit;
                scores[1] += 2.0 * hit;
            }
            BlendExample::new(&blend, user as usize % 70, &noise, hits, 3).unwrap()
        };
        (0..users).map(example).collect()
    }

    fn run_search(examples: &[BlendExample]) -> BlendWeightSearch {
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
        panic!("the search did not finish");
    }

    #[test]
    fn the_better_model_earns_the_larger_weight_and_noise_earns_none() {
        let examples = examples(2_000);
        let search = run_search(&examples);
        let [first, second, third] = search.weights() else { panic!("expected three channels") };
        assert_eq!(*first, ChannelWeights { base: 1.0, slope: 0.0 });
        // Both channels have equal noise and the second has twice the signal, so its best weight is 2.
        assert!((1.0..=3.5).contains(&second.base) && second.slope.abs() <= 0.25, "{second:?}");
        assert!(third.base.abs() <= 0.25 && third.slope.abs() <= 0.25, "{third:?}");
        let mean = |weights: &[ChannelWeights]| examples.iter().map(|e| e.ndcg(weights, K)).sum::<f64>() / 2_000.0;
        assert!(mean(search.weights()) > mean(BlendWeightSearch::new(3).weights()) + 0.05);
    }

    #[test]
    fn a_few_users_are_too_few_to_give_noise_a_weight() {
        let search = run_search(&examples(4));
        assert!(search.weights()[2] == ChannelWeights::default(), "{:?}", search.weights());
    }

    #[test]
    fn only_a_significant_gain_is_accepted() {
        let gain = |sum: f64, squares: f64| NdcgGain { user_count: 100.0, sum, sum_of_squares: squares };
        let mut search = BlendWeightSearch::new(2);
        let insignificant = [gain(1.0, 100.0), NdcgGain::default(), NdcgGain::default(), NdcgGain::default()];
        search.advance(&insignificant).unwrap();
        assert_eq!(
            (search.step, search.weights()[1]),
            (0.25, ChannelWeights::default()),
            "a gain that is not significant should be ignored"
        );
        let significant = [gain(1.0, 0.1), gain(2.0, 0.1), NdcgGain::default(), NdcgGain::default()];
        search.advance(&significant).unwrap();
        assert_eq!(search.weights()[1], ChannelWeights { base: -0.25, slope: 0.0 });
        assert!(matches!(search.advance(&[]), Err(ModelError::ShapeMismatch { .. })));
        assert!(BlendWeightSearch::new(1).proposals().is_empty(), "a single channel should need no search");
    }

    #[test]
    fn the_ndcg_of_an_example_equals_that_of_its_ranked_list() {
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
