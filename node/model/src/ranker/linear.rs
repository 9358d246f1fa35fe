//! Linear weights that shift with the length of the history, fitted by Newton's method.

use super::{FEATURE_COUNT, FeatureVector, RankingExample};
use crate::arithmetic::dot;
use serde::{Deserialize, Serialize};

const PARAMETER_COUNT: usize = 2 * FEATURE_COUNT;
/// The strength of the ridge penalty towards the initial weights. A feature that never varies keeps its initial weight.
const RIDGE_PENALTY: f64 = 1.0;
/// The maximum number of Newton steps. The loss is convex, and about eight are usually enough.
const MAX_NEWTON_ROUNDS: usize = 24;
/// Fitting stops after a step that lowers the total loss by less than this many nats.
const MIN_LOSS_IMPROVEMENT: f64 = 0.5;

/// A linear model in which a feature has the weight `base + early / sqrt(1 + history_len)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinearRanker {
    /// The weights for an infinitely long history.
    pub base: FeatureVector,
    /// The additional weights for an empty history, which fade as the history grows.
    pub early: FeatureVector,
}

fn short_history_factor(history_len: u32) -> f32 {
    1.0 / (1.0 + history_len as f32).sqrt()
}

impl LinearRanker {
    /// Returns the feature weights for a user with `history_len` liked items.
    pub fn weights_for_history(&self, history_len: u32) -> FeatureVector {
        std::array::from_fn(|feature| self.base[feature] + short_history_factor(history_len) * self.early[feature])
    }

    /// Returns the weights that minimize the loss of the examples. The current weights are both the starting point and
    /// the center of the ridge penalty.
    #[must_use]
    pub fn fit(&self, examples: &[&RankingExample]) -> LinearRanker {
        let initial = QuadraticApproximation::new(self, self, examples);
        let mut best = *self;
        let mut best_loss = initial.loss;
        let mut step = initial.newton_step();
        for _ in 0..MAX_NEWTON_ROUNDS {
            let mut candidate = best;
            for (weight, change) in candidate.base.iter_mut().chain(&mut candidate.early).zip(step) {
                *weight -= change as f32;
            }

            let approximation = QuadraticApproximation::new(&candidate, self, examples);
            let improvement = best_loss - approximation.loss;
            if improvement >= MIN_LOSS_IMPROVEMENT {
                best = candidate;
                best_loss = approximation.loss;
                step = approximation.newton_step();
            } else if improvement >= 0.0 {
                return candidate;
            } else {
                // The step overshot, so backtrack.
                step = step.map(|change| change / 3.0);
            }
        }
        best
    }

    fn parameters(&self) -> impl Iterator<Item = f64> {
        self.base.into_iter().chain(self.early).map(f64::from)
    }
}

/// The loss, gradient and Hessian at one set of weights.
struct QuadraticApproximation {
    loss: f64,
    gradient: [f64; PARAMETER_COUNT],
    hessian: [[f64; PARAMETER_COUNT]; PARAMETER_COUNT],
}

impl QuadraticApproximation {
    fn new(weights: &LinearRanker, initial: &LinearRanker, examples: &[&RankingExample]) -> QuadraticApproximation {
        let mut sum = QuadraticApproximation {
            loss: 0.0,
            gradient: [0.0; PARAMETER_COUNT],
            hessian: [[0.0; PARAMETER_COUNT]; PARAMETER_COUNT],
        };
        for (index, (weight, initial_weight)) in weights.parameters().zip(initial.parameters()).enumerate() {
            let distance = weight - initial_weight;
            sum.loss += RIDGE_PENALTY * distance * distance / 2.0;
            sum.gradient[index] = RIDGE_PENALTY * distance;
            sum.hessian[index][index] = RIDGE_PENALTY;
        }
        for example in examples.iter().filter(|example| !example.hits.is_empty()) {
            sum.add(&weights.weights_for_history(example.history_len), example);
        }
        sum
    }

    /// Adds one example. Its Hessian is the covariance of the candidates' features under the softmax distribution.
    fn add(&mut self, weights: &FeatureVector, example: &RankingExample) {
        let scores: Vec<f32> = example.candidates.iter().map(|features| dot(weights, features)).collect();
        let (loss, derivatives) = example.loss(&scores);
        let weight = example.weight();
        self.loss += loss;

        // A feature that is the same for all candidates affects no probability, and about half of them are.
        let Some(first) = example.candidates.first() else { return };
        let varying = (0..FEATURE_COUNT)
            .filter(|feature| example.candidates.iter().any(|other| other[*feature] != first[*feature]));
        let varying: Vec<usize> = varying.collect();
        // By the chain rule, the `base` parameters get the factor 1 and the `early` ones the short-history factor.
        let early_factor = f64::from(short_history_factor(example.history_len));

        // Each column holds a feature's deviations from its mean, scaled so that a dot product gives a covariance.
        let scales: Vec<f32> = derivatives.iter().map(|(_, mass)| (*mass as f32).sqrt()).collect();
        let mut columns: Vec<Vec<f32>> = Vec::with_capacity(varying.len());
        for &feature in &varying {
            let mut gradient = 0.0;
            let mut weighted_sum = 0.0;
            for (features, (slope, mass)) in example.candidates.iter().zip(&derivatives) {
                gradient += slope * f64::from(features[feature]);
                weighted_sum += mass * f64::from(features[feature]);
            }
            self.gradient[feature] += gradient;
            self.gradient[FEATURE_COUNT + feature] += early_factor * gradient;
            let mean = (weighted_sum / weight) as f32;
            let deviations = example.candidates.iter().map(|features| features[feature] - mean);
            columns.push(deviations.zip(&scales).map(|(deviation, scale)| deviation * scale).collect());
        }

        for (index, (&feature, column)) in varying.iter().zip(&columns).enumerate() {
            for (&other, other_column) in varying.iter().zip(&columns).take(index + 1) {
                let covariance = f64::from(dot(column, other_column));
                self.add_covariance(feature, other, covariance, early_factor);
                if other != feature {
                    self.add_covariance(other, feature, covariance, early_factor);
                }
            }
        }
    }

    /// Adds the covariance of two features to the four cells of their `base` and `early` parameters.
    fn add_covariance(&mut self, row: usize, column: usize, covariance: f64, early_factor: f64) {
        self.hessian[row][column] += covariance;
        self.hessian[row][FEATURE_COUNT + column] += early_factor * covariance;
        self.hessian[FEATURE_COUNT + row][column] += early_factor * covariance;
        self.hessian[FEATURE_COUNT + row][FEATURE_COUNT + column] += early_factor * early_factor * covariance;
    }

    /// Solves `hessian * step = gradient` by Gauss-Jordan elimination. The Hessian is positive definite, so no pivoting
    /// is needed.
    fn newton_step(mut self) -> [f64; PARAMETER_COUNT] {
        for pivot in 0..PARAMETER_COUNT {
            let pivot_row = self.hessian[pivot];
            let pivot_gradient = self.gradient[pivot];
            for row in (0..PARAMETER_COUNT).filter(|row| *row != pivot) {
                let factor = self.hessian[row][pivot] / pivot_row[pivot];
                for (cell, value) in self.hessian[row].iter_mut().zip(pivot_row) {
                    *cell -= factor * value;
                }
                self.gradient[row] -= factor * pivot_gradient;
            }
        }
        std::array::from_fn(|index| self.gradient[index] / self.hessian[index][index])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fitted_weights_are_the_debiased_log_odds_and_unused_features_keep_their_weights() {
        let example = |history_len, is_marked: bool| {
            let marked = std::array::from_fn(|feature| f32::from(feature == 0));
            // Marked items are looked at half as often.
            let hit = if is_marked { (1, 2.0) } else { (0, 1.0) };
            RankingExample {
                history_len,
                candidates: vec![[0.0; FEATURE_COUNT], marked],
                hits: vec![hit],
                relevant_count: 1,
            }
        };
        let examples: Vec<_> = (0..4_000).flat_map(|n| [example(0, n % 4 > 0), example(99, n % 5 == 0)]).collect();
        let fitted = LinearRanker { base: [4.0; FEATURE_COUNT], ..LinearRanker::default() }
            .fit(&examples.iter().collect::<Vec<_>>());
        assert!(
            (fitted.weights_for_history(0)[0] - 6f32.ln()).abs() < 0.03
                && (fitted.weights_for_history(99)[0] + 2f32.ln()).abs() < 0.03,
            "{fitted:?}"
        );
        assert_eq!(fitted.weights_for_history(5)[1], 4.0);
    }
}
