//! Linear weights that shift with the length of the history, fitted by Newton's method.

use super::{Example, Features, WIDTH};
use crate::arithmetic::dot;
use serde::{Deserialize, Serialize};

const PARAMETERS: usize = 2 * WIDTH;
/// The pull towards the first weights; they stay where examples say nothing.
const RIDGE: f64 = 1.0;
/// Evaluations of the loss. It is convex, and about eight are needed.
const ROUNDS_MAX: usize = 24;
/// A step that gains fewer nats than this, over all examples, is the last.
const GAIN_MIN: f64 = 0.5;

/// A feature weighs `base + early / sqrt(1 + history)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Linear {
    pub base: Features,
    pub early: Features,
}

fn earliness(history: u32) -> f32 {
    1.0 / (1.0 + history as f32).sqrt()
}

impl Linear {
    /// The weights for a history of this length.
    pub fn at(&self, history: u32) -> Features {
        std::array::from_fn(|at| self.base[at] + earliness(history) * self.early[at])
    }

    /// The weights that minimise the loss of the examples, starting from these and shrunk towards them.
    #[must_use]
    pub fn fit(&self, examples: &[&Example]) -> Linear {
        let here = Quadratic::new(self, self, examples);
        let (mut best, mut loss, mut step) = (*self, here.loss, here.step());
        for _ in 0..ROUNDS_MAX {
            let mut next = best;
            next.base.iter_mut().chain(&mut next.early).zip(step).for_each(|(weight, step)| *weight -= step as f32);
            let there = Quadratic::new(&next, self, examples);
            match loss - there.loss {
                GAIN_MIN.. => (best, loss, step) = (next, there.loss, there.step()),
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
struct Quadratic {
    loss: f64,
    gradient: [f64; PARAMETERS],
    hessian: [[f64; PARAMETERS]; PARAMETERS],
}

impl Quadratic {
    fn new(weights: &Linear, first: &Linear, examples: &[&Example]) -> Quadratic {
        let mut sum = Quadratic { loss: 0.0, gradient: [0.0; PARAMETERS], hessian: [[0.0; PARAMETERS]; PARAMETERS] };
        for (at, distance) in weights.parameters().zip(first.parameters()).map(|(now, then)| now - then).enumerate() {
            sum.loss += RIDGE * distance * distance / 2.0;
            (sum.gradient[at], sum.hessian[at][at]) = (RIDGE * distance, RIDGE);
        }
        examples
            .iter()
            .filter(|example| !example.hits.is_empty())
            .for_each(|example| sum.add(&weights.at(example.history), example));
        sum
    }

    /// The Hessian of a list is the covariance of its features under the softmax.
    fn add(&mut self, weights: &Features, example: &Example) {
        let scores: Vec<f32> = example.candidates.iter().map(|features| dot(weights, features)).collect();
        let (loss, derivatives) = example.loss(&scores);
        let (mut gradient, mut sums, mut products) = ([0.0; WIDTH], [0.0; WIDTH], [[0.0; WIDTH]; WIDTH]);
        for (features, (slope, mass)) in example.candidates.iter().zip(derivatives) {
            let features = features.map(f64::from);
            for (at, value) in features.into_iter().enumerate().filter(|(_, value)| *value != 0.0) {
                gradient[at] += slope * value;
                sums[at] += mass * value;
                products[at].iter_mut().zip(&features).for_each(|(sum, other)| *sum += mass * value * other);
            }
        }
        let (factors, weight) = ([1.0, f64::from(earliness(example.history))], example.weight());
        self.loss += loss;
        for (i, row) in self.hessian.iter_mut().enumerate() {
            self.gradient[i] += factors[i / WIDTH] * gradient[i % WIDTH];
            for (j, cell) in row.iter_mut().enumerate() {
                let covariance = products[i % WIDTH][j % WIDTH] - sums[i % WIDTH] * sums[j % WIDTH] / weight;
                *cell += factors[i / WIDTH] * factors[j / WIDTH] * covariance;
            }
        }
    }

    /// Newton's step, by Gauss-Jordan elimination; a positive definite matrix needs no pivoting.
    fn step(mut self) -> [f64; PARAMETERS] {
        for pivot in 0..PARAMETERS {
            let (row, right) = (self.hessian[pivot], self.gradient[pivot]);
            for other in (0..PARAMETERS).filter(|other| *other != pivot) {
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
            Example { history, candidates: vec![[0.0; WIDTH], marked], hits: vec![hit], truths: 1 }
        };
        let examples: Vec<_> = (0..4_000).flat_map(|n| [example(0, n % 4 > 0), example(99, n % 5 == 0)]).collect();
        let fitted = Linear { base: [4.0; WIDTH], ..Linear::default() }.fit(&examples.iter().collect::<Vec<_>>());
        assert!(
            (fitted.at(0)[0] - 6f32.ln()).abs() < 0.03 && (fitted.at(99)[0] + 2f32.ln()).abs() < 0.03,
            "{fitted:?}"
        );
        assert_eq!(fitted.at(5)[1], 4.0);
    }
}
