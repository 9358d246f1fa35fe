//! Combines the scores of several models, called channels, into one ranking.
//!
//! Channels score in different units: a cosine, a sum of edge weights, an estimated preference, a number of positives.
//! A blend converts each score to a log-probability in nats and takes a weighted sum:
//!
//! `score(u, j) = sum_m (w_m + v_m L_u) f_m(s_m(u, j))`, where `L_u = ln(h_u / 20)` and `h_u` is the history's length
//!
//! - `f(s) = s / unit` for a score that is already a logarithm, such as softmax's `cosine / temperature`
//!   ([`ScoreTransform::Linear`]).
//! - `f(s) = ln(1 + s / unit)` for a score that is proportional to a probability ([`ScoreTransform::Logarithm`]).
//!   Negative scores count as 0. A sum over the history is first divided by the history's length
//!   ([`BlendChannel::is_sum`]), so that one unit suits all users.
//!
//! This is a logarithmic opinion pool (Genest and Zidek, *Combining probability distributions*, Statistical Science
//! 1986). A user-specific factor on a channel's scores only adds a constant to all items, so no calibration per user is
//! needed. An item's score depends on no other item, and therefore **any split of the items over shards gives the same
//! ranking**: each shard returns its best items, and the gateway merges them by score.
//!
//! The slopes v let users with long histories rely on other channels, and less on popularity, than users with short
//! ones. [`search`] fits the weights on held-out data.
pub mod search;

use crate::{
    ModelError,
    arithmetic::{ln, logarithms, power},
    check_shape,
};
use serde::{Deserialize, Serialize};

/// The maximum number of channels in a blend.
pub const MAX_CHANNELS: usize = 16;
/// The largest absolute value of a weight or a slope.
pub const MAX_WEIGHT: f32 = 4.0;
/// The history length at which a channel's weight equals its base weight, whatever its slope.
const REFERENCE_HISTORY_LEN: f64 = 20.0;

/// The conversion of a channel's score to a log-probability in nats (natural-logarithm units).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScoreTransform {
    /// Converts the score `s` to `s / unit`.
    Linear,
    /// Converts the score `s` to `ln(1 + max(s, 0) / unit)`.
    Logarithm,
}

/// How one model's scores enter a blend.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlendChannel {
    pub scale: ScoreTransform,
    /// The unit of the score, positive and finite. For softmax it is the temperature; for a sum of edge weights see
    /// [`TopScoreStats`].
    pub unit: f32,
    /// Whether its score is a sum over the entries of the history.
    pub is_sum: bool,
    /// The weight w and the slope v, each from -4 to 4.
    pub weights: ChannelWeights,
}

/// A channel's weight for a user: `base + slope ln(h / 20)`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChannelWeights {
    /// The weight for a history of 20 entries.
    pub base: f32,
    /// The increase of the weight when the history grows by a factor of e.
    pub slope: f32,
}

/// The channels of a model version, with the weights that combine their scores.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Blend {
    /// From 1 to 16 channels. Scores are passed in the same order.
    pub channels: Vec<BlendChannel>,
}

impl Blend {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidSetting`] for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ModelError> {
        if !(1..=MAX_CHANNELS).contains(&self.channels.len()) {
            return Err(ModelError::InvalidSetting { name: "channels", reason: "1 to 16" });
        }
        for channel in &self.channels {
            if !(channel.unit.is_normal() && channel.unit > 0.0) {
                return Err(ModelError::InvalidSetting { name: "unit", reason: "finite and above 0" });
            }
            let is_weight = |value: f32| (-MAX_WEIGHT..=MAX_WEIGHT).contains(&value);
            if !is_weight(channel.weights.base) || !is_weight(channel.weights.slope) {
                return Err(ModelError::InvalidSetting { name: "weights", reason: "-4 to 4" });
            }
        }
        Ok(())
    }

    /// Returns the scorer for a user. `history_len` counts the positives given to the models, not events.
    #[must_use]
    pub fn for_user(&self, history_len: usize) -> UserBlend<'_> {
        let log_ratio = log_history_ratio(history_len);
        let weight = |channel: &BlendChannel| channel.weights.for_history(log_ratio);
        UserBlend { blend: self, history_len, weights: self.channels.iter().map(weight).collect() }
    }
}

impl ChannelWeights {
    /// Returns the weight for a user with this [`log_history_ratio`].
    fn for_history(self, log_ratio: f64) -> f64 {
        f64::from(self.base) + f64::from(self.slope) * log_ratio
    }
}

impl BlendChannel {
    /// Converts a score to nats. A score that is not finite gives 0.
    #[must_use]
    pub fn to_nats(&self, score: f32, history_len: usize) -> f64 {
        let [nats] = self.all_to_nats([score], history_len);
        nats
    }

    /// Returns [`Self::to_nats`] of each score. Per score, it is several times faster.
    fn all_to_nats<const N: usize>(&self, scores: [f32; N], history_len: usize) -> [f64; N] {
        let divisor = if self.is_sum { history_len.max(1) as f64 } else { 1.0 };
        let unit = divisor * f64::from(self.unit);
        let units = scores.map(|score| if score.is_finite() { f64::from(score) / unit } else { 0.0 });
        match self.scale {
            ScoreTransform::Linear => units,
            ScoreTransform::Logarithm => logarithms(units.map(|units| 1.0 + units.max(0.0))),
        }
    }
}

/// Returns `ln(history_len / 20)`. An empty history counts as one entry.
fn log_history_ratio(history_len: usize) -> f64 {
    ln(history_len.max(1) as f64 / REFERENCE_HISTORY_LEN)
}

/// A blend with one user's weights.
#[derive(Debug, Clone)]
pub struct UserBlend<'a> {
    blend: &'a Blend,
    history_len: usize,
    weights: Vec<f64>,
}

impl UserBlend<'_> {
    /// Returns the user's weight of each channel.
    #[must_use]
    pub fn weights(&self) -> &[f64] {
        &self.weights
    }

    /// Blends one item's scores, which are given in the order of the channels.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] unless there is one score for each channel.
    pub fn score(&self, scores: &[f32]) -> Result<f32, ModelError> {
        Ok(self.contributions(scores)?.iter().sum::<f64>() as f32)
    }

    /// Returns the [`Self::score`] of each item. Each has `values_per_item` consecutive `values`, which begin with
    /// the scores of the channels.
    ///
    /// # Panics
    /// If an item has fewer values than there are channels.
    #[must_use]
    pub fn scores(&self, values: &[f32], values_per_item: usize) -> Vec<f32> {
        const LANES: usize = 8;
        assert!(values_per_item >= self.weights.len());
        let mut blended = Vec::with_capacity(values.len() / values_per_item);
        for group in values.chunks(LANES * values_per_item) {
            // A sum of floats starts from negative zero.
            let mut sums = [-0.0; LANES];
            for (index, (channel, weight)) in self.blend.channels.iter().zip(&self.weights).enumerate() {
                let scores: [f32; LANES] =
                    std::array::from_fn(|lane| group.get(lane * values_per_item + index).copied().unwrap_or(0.0));
                for (sum, nats) in sums.iter_mut().zip(channel.all_to_nats(scores, self.history_len)) {
                    *sum += weight * nats;
                }
            }
            blended.extend(sums[..group.len() / values_per_item].iter().map(|sum| *sum as f32));
        }
        blended
    }

    /// Returns each channel's contribution to the score in nats, for explanations.
    ///
    /// # Errors
    /// Fails in the same case as [`Self::score`].
    pub fn contributions(&self, scores: &[f32]) -> Result<Vec<f64>, ModelError> {
        check_shape("channel scores", self.weights.len(), scores.len())?;
        let weighted_channels = self.blend.channels.iter().zip(&self.weights);
        let contributions = weighted_channels
            .zip(scores)
            .map(|((channel, weight), score)| weight * channel.to_nats(*score, self.history_len));
        Ok(contributions.collect())
    }

    /// Blends each item's channel scores and returns the `n` best items, as [`top_n`] does.
    ///
    /// # Errors
    /// Fails in the same case as [`Self::score`].
    pub fn top<'a>(
        &self,
        items: impl IntoIterator<Item = (u32, &'a [f32])>,
        n: usize,
    ) -> Result<Vec<(u32, f32)>, ModelError> {
        let scored = items.into_iter().map(|(item, scores)| Ok((item, self.score(scores)?)));
        Ok(top_n(scored.collect::<Result<_, ModelError>>()?, n))
    }
}

/// Returns the `n` highest-scoring (item, score) pairs, best first, with ties broken by the lower item number.
#[must_use]
pub fn top_n(mut scored: Vec<(u32, f32)>, n: usize) -> Vec<(u32, f32)> {
    let best_first = |a: &(u32, f32), b: &(u32, f32)| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0));
    if scored.len() > n {
        scored.select_nth_unstable_by(n, best_first);
        scored.truncate(n);
    }
    scored.sort_unstable_by(best_first);
    scored
}

/// Statistics of the users' top scores in one channel, from which [`BlendChannel::unit`], the divisor that normalizes
/// the channel's scores, is derived.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TopScoreStats {
    user_count: f64,
    log_sum: f64,
}

impl TopScoreStats {
    /// Adds a user's top score. Scores that are not positive and finite are ignored.
    pub fn add(&mut self, top_score: f32, history_len: usize) {
        if top_score.is_normal() && top_score > 0.0 {
            self.user_count += 1.0;
            self.log_sum += ln(f64::from(top_score) / history_len.max(1) as f64);
        }
    }

    /// Returns the unit for a channel that [is a sum](BlendChannel::is_sum): the power of two nearest to a thousandth
    /// of the geometric mean of the top scores per history entry.
    ///
    /// The unit only has to be far below the scores of recommended items. Any factor between a hundredth and a
    /// millionth works equally well.
    #[must_use]
    pub fn unit(&self) -> f32 {
        let log_unit = self.log_sum / self.user_count.max(1.0) - ln(1000.0);
        // The clamp keeps the unit a normal f32 for any scores.
        let exponent = (log_unit / std::f64::consts::LN_2).round().clamp(-120.0, 120.0);
        let magnitude = power(2.0, exponent.abs());
        (if exponent < 0.0 { 1.0 / magnitude } else { magnitude }) as f32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn blend() -> Blend {
        let channel = |scale, unit, is_sum, base, slope| BlendChannel {
            scale,
            unit,
            is_sum,
            weights: ChannelWeights { base, slope },
        };
        Blend {
            channels: vec![
                channel(ScoreTransform::Logarithm, 1e-5, true, 1.0, 0.0),
                channel(ScoreTransform::Linear, 0.07, false, 0.5, 0.125),
                channel(ScoreTransform::Logarithm, 1.0, false, 0.0, -0.125),
            ],
        }
    }

    fn items() -> impl Strategy<Value = Vec<[f32; 3]>> {
        let score = (0u8..4, -3i8..4, 0u16..300);
        prop::collection::vec(
            score.prop_map(|(a, b, c)| [f32::from(a) / 50.0, f32::from(b) / 7.0, f32::from(c)]),
            1..60,
        )
    }

    proptest! {
        #[test]
        fn any_split_over_shards_gives_the_same_ranking(
            items in items(),
            shards in prop::collection::vec(0usize..4, 60),
            history_len in 0usize..300,
            n in 1usize..25,
        ) {
            let blend = blend();
            let user = blend.for_user(history_len);
            let all = || (0u32..).zip(items.iter().map(|scores| &scores[..]));
            let unsharded = user.top(all(), n).unwrap();
            let mut shard_results = Vec::new();
            for shard in [2, 0, 3, 1] {
                shard_results.extend(user.top(all().filter(|(item, _)| shards[*item as usize] == shard), n).unwrap());
            }
            prop_assert_eq!(top_n(shard_results, n), unsharded);
        }

        #[test]
        fn items_that_are_scored_together_get_the_bits_of_their_own_scores(items in items(), history_len in 0usize..300) {
            let blend = blend();
            let user = blend.for_user(history_len);
            let alone = items.iter().map(|scores| user.score(scores).unwrap().to_bits());
            prop_assert_eq!(Vec::from_iter(user.scores(items.as_flattened(), 3).into_iter().map(f32::to_bits)), Vec::from_iter(alone));
        }

        #[test]
        fn a_score_is_that_of_the_formula(items in items(), history_len in 1usize..300) {
            let blend = blend();
            let log_ratio = (history_len as f64 / 20.0).ln();
            for [a, b, c] in items {
                let expected = (1.0 + f64::from(a) / (history_len as f64 * 1e-5)).ln()
                    + (0.5 + 0.125 * log_ratio) * f64::from(b) / 0.07
                    - 0.125 * log_ratio * (1.0 + f64::from(c)).ln();
                let score = blend.for_user(history_len).score(&[a, b, c]).unwrap();
                prop_assert!(
                    (f64::from(score) - expected).abs() < 1e-5 * (1.0 + expected.abs()),
                    "{} {}",
                    score,
                    expected
                );
            }
        }

        #[test]
        fn a_users_own_factor_changes_no_order(items in items(), factor in 1u8..100) {
            // Scores are then far above the unit, where ln(1 + s / unit) equals ln(s / unit).
            let mut blend = blend();
            blend.channels[0].unit = 1e-30;
            let user = blend.for_user(20);
            let scores = |factor: f32| -> Vec<f32> {
                items.iter().map(|[a, b, c]| user.score(&[factor * (a + 0.5), *b, *c]).unwrap()).collect()
            };
            let (unscaled, scaled) = (scores(1.0), scores(f32::from(factor)));
            for (left, right) in (0..items.len()).flat_map(|left| (0..items.len()).map(move |right| (left, right))) {
                // Ignore differences that may be rounding.
                if unscaled[left] > unscaled[right] + 1e-4 {
                    prop_assert!(scaled[left] > scaled[right]);
                }
            }
        }
    }

    #[test]
    fn scores_that_are_not_finite_contribute_nothing() {
        let blend = blend();
        let user = blend.for_user(0);
        let neutral = user.score(&[0.0, 0.0, 0.0]).unwrap();
        assert_eq!(user.score(&[f32::NAN, f32::INFINITY, -1.0]).unwrap(), neutral);
        assert_eq!(neutral, 0.0);
        assert!(matches!(user.score(&[1.0]), Err(ModelError::ShapeMismatch { .. })));
        assert_eq!(user.contributions(&[0.0, 0.14, 0.0]).unwrap().len(), 3);
    }

    #[test]
    fn settings_out_of_range_are_named() {
        assert_eq!(blend().validate(), Ok(()));
        assert!(matches!(
            Blend { channels: vec![] }.validate(),
            Err(ModelError::InvalidSetting { name: "channels", .. })
        ));
        let mut bad = blend();
        bad.channels[1].unit = 0.0;
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "unit", .. })));
        let mut bad = blend();
        bad.channels[2].weights.slope = f32::NAN;
        assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "weights", .. })));
    }

    #[test]
    fn the_unit_is_a_thousandth_of_the_top_score_per_history_entry() {
        let mut stats = TopScoreStats::default();
        stats.add(8.0, 2);
        stats.add(0.0, 7);
        stats.add(9.0, 1);
        assert_eq!(stats.unit(), 1.0 / 128.0, "the power of two nearest to 0.006");
        assert!(TopScoreStats::default().unit().is_normal());
    }
}
