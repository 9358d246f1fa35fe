//! Linear weights that shift with the length of the history, fitted by Newton's method.

use super::{FEATURE_COUNT, FeatureVector, RankingExample};
use crate::arithmetic::dot;
use serde::{Deserialize, Serialize};

const PARAMETER_COUNT: usize = 2 * FEATURE_COUNT;
/// The pull towards the first weights; they stay where examples say nothing.
const RIDGE_PENALTY: f64 = 1.0;
/// Evaluations of the loss. It is convex, and about eight are needed.
const MAX_NEWTON_ROUNDS: usize = 24;
/// A step that gains fewer nats than this, over all examples, is the last.
const MIN_LOSS_IMPROVEMENT: f64 = 0.5;

/// A feature weighs `base + early / sqrt(1 + history)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinearRanker {
    pub base: FeatureVector,
    pub early: FeatureVector,
}

fn short_history_factor(history: u32) -> f32 {
    1.0 / (1.0 + history as f32).sqrt()
}

impl LinearRanker {
    /// The weights for a history of this length.
    pub fn weights_for_history(&self, history: u32) -> FeatureVector {
        std::array::from_fn(|at| self.base[at] + short_history_factor(history) * self.early[at])
    }

    /// The weights that minimise the loss of the examples, starting from these and shrunk towards them.
    #[must_use]
    pub fn fit(&self, examples: &[&RankingExample]) -> LinearRanker {
        let here = QuadraticApproximation::new(self, self, examples);
        let (mut best, mut loss, mut step) = (*self, here.loss, here.newton_step());
        for _ in 0..MAX_NEWTON_ROUNDS {
            let mut next = best;
            next.base.iter_mut().chain(&mut next.early).zip(step).for_each(|(weight, step)| *weight -= step as f32);
            let there = QuadraticApproximation::new(&next, self, examples);
            match loss - there.loss {
                MIN_LOSS_IMPROVEMENT.. => (best, loss, step) = (next, there.loss, there.newton_step()),
                0.0.. => return next,
                _ => step = step.map(|step| step / 3.0),
            }
        }
        best
    }

    fn parameters(&self) -> impl Iterator<Item = f64> {
        self.base.into_iter().chain(self.early).map(f64::from)
    }
}

/// The loss near some weights.
struct QuadraticApproximation {
    loss: f64,
    gradient: [f64; PARAMETER_COUNT],
    hessian: [[f64; PARAMETER_COUNT]; PARAMETER_COUNT],
}

impl QuadraticApproximation {
    fn new(weights: &LinearRanker, first: &LinearRanker, examples: &[&RankingExample]) -> QuadraticApproximation {
        let mut sum = QuadraticApproximation {
            loss: 0.0,
            gradient: [0.0; PARAMETER_COUNT],
            hessian: [[0.0; PARAMETER_COUNT]; PARAMETER_COUNT],
        };
        for (at, distance) in weights.parameters().zip(first.parameters()).map(|(now, then)| now - then).enumerate() {
            sum.loss += RIDGE_PENALTY * distance * distance / 2.0;
            (sum.gradient[at], sum.hessian[at][at]) = (RIDGE_PENALTY * distance, RIDGE_PENALTY);
        }
        examples
            .iter()
            .filter(|example| !example.hits.is_empty())
            .for_each(|example| sum.add(&weights.weights_for_history(example.history_len), example));
        sum
    }

    /// The Hessian of a list is the covariance of its features under the softmax.
    fn add(&mut self, weights: &FeatureVector, example: &RankingExample) {
        let scores: Vec<f32> = example.candidates.iter().map(|features| dot(weights, features)).collect();
        let (loss, derivatives) = example.loss(&scores);
        let (mut gradient, mut sums, mut products) =
            ([0.0; FEATURE_COUNT], [0.0; FEATURE_COUNT], [[0.0; FEATURE_COUNT]; FEATURE_COUNT]);
        for (features, (slope, mass)) in example.candidates.iter().zip(derivatives) {
            let features = features.map(f64::from);
            for (at, value) in features.into_iter().enumerate().filter(|(_, value)| *value != 0.0) {
                gradient[at] += slope * value;
                sums[at] += mass * value;
                products[at].iter_mut().zip(&features).for_each(|(sum, other)| *sum += mass * value * other);
            }
        }
        let (factors, weight) = ([1.0, f64::from(short_history_factor(example.history_len))], example.weight());
        self.loss += loss;
        for (i, row) in self.hessian.iter_mut().enumerate() {
            self.gradient[i] += factors[i / FEATURE_COUNT] * gradient[i % FEATURE_COUNT];
            for (j, cell) in row.iter_mut().enumerate() {
                let covariance = products[i % FEATURE_COUNT][j % FEATURE_COUNT]
                    - sums[i % FEATURE_COUNT] * sums[j % FEATURE_COUNT] / weight;
                *cell += factors[i / FEATURE_COUNT] * factors[j / FEATURE_COUNT] * covariance;
            }
        }
    }

    /// Newton's step, by Gauss-Jordan elimination; a positive definite matrix needs no pivoting.
    fn newton_step(mut self) -> [f64; PARAMETER_COUNT] {
        for pivot in 0..PARAMETER_COUNT {
            let (row, right) = (self.hessian[pivot], self.gradient[pivot]);
            for other in (0..PARAMETER_COUNT).filter(|other| *other != pivot) {
                let factor = self.hessian[other][pivot] / row[pivot];
                self.hessian[other].iter_mut().zip(row).for_each(|(cell, value)| *cell -= factor * value);
                self.gradient[other] -= factor * right;
            }
        }
        std::array::from_fn(|at| self.gradient[at] / self.hessian[at][at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_the_debiased_log_odds_at_each_length_and_idle_features_keep_theirs() {
        let example = |history, is_marked: bool| {
            let marked = std::array::from_fn(|at| f32::from(at == 0));
            // Marked items are looked at half as often.
            let hit = if is_marked { (1, 2.0) } else { (0, 1.0) };
            RankingExample {
                history_len: history,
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
