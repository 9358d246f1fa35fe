//! Linear weights that shift with the length of the history, fitted by Newton's method.

use super::{FEATURE_COUNT, FeatureVector, QueryFeatures, RankingExample};
use crate::arithmetic::{add_scaled, dot};
use serde::{Deserialize, Serialize};

/// The number of weight vectors in a [`LinearRanker`].
const TERM_COUNT: usize = 2;
const PARAMETER_COUNT: usize = TERM_COUNT * FEATURE_COUNT;
/// The penalty of a standard normal prior, which keeps weights finite and yields to a few examples.
pub const WEAK_RIDGE_PENALTY: f64 = 1.0;
/// A penalty that no data outweighs.
const FIXED_WEIGHT_PENALTY: f64 = 1e9;
/// The maximum number of Newton steps. The loss is convex, and about eight are usually enough.
const MAX_NEWTON_ROUNDS: usize = 24;
/// Fitting stops with a step that lowers the total loss by less than this many nats.
pub const MIN_LOSS_IMPROVEMENT: f64 = 0.5;
/// The number of draws from which the covariance of an example's features is estimated, if it has more candidates. The
/// gradient is exact, so this affects the way to the minimum and not the minimum.
const COVARIANCE_DRAWS: usize = 32;

/// A linear model in which a feature has the weight `base + early / sqrt(1 + history_len)`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinearRanker {
    /// The weights for an infinitely long history.
    #[serde(with = "super::feature_array")]
    pub base: FeatureVector,
    /// The additional weights for an empty history, which fade as the history grows.
    #[serde(with = "super::feature_array")]
    pub early: FeatureVector,
}

impl Default for LinearRanker {
    fn default() -> LinearRanker {
        LinearRanker { base: [0.0; FEATURE_COUNT], early: [0.0; FEATURE_COUNT] }
    }
}

/// Returns the factors of the two weight vectors.
fn term_factors(query: QueryFeatures) -> [f32; TERM_COUNT] {
    [1.0, 1.0 / (1.0 + query.history_len as f32).sqrt()]
}

/// What is believed about the weights before any example is seen.
#[derive(Clone, Copy, Debug)]
pub struct WeightPrior<'a> {
    /// The center of the ridge penalty. A feature that never varies keeps these weights.
    pub weights: LinearRanker,
    /// The strength of that penalty, above 0.
    pub ridge_penalty: f64,
    /// The indexes of the features that keep their weights whatever the examples say.
    pub fixed: &'a [usize],
}

impl LinearRanker {
    /// Returns the feature weights for a query.
    pub fn weights_for(&self, query: QueryFeatures) -> FeatureVector {
        let [_, early] = term_factors(query);
        std::array::from_fn(|feature| self.base[feature] + early * self.early[feature])
    }

    /// Returns the weights that minimize the loss of the examples, with a weak penalty on their distance from the
    /// current ones.
    #[must_use]
    pub fn fit(&self, examples: &[&RankingExample]) -> LinearRanker {
        self.fit_with_prior(&WeightPrior { weights: *self, ridge_penalty: WEAK_RIDGE_PENALTY, fixed: &[] }, examples)
    }

    /// Returns the weights that minimize the loss of the examples under a prior. The search begins at the current
    /// weights, and takes fewer steps if they are near the result.
    #[must_use]
    pub fn fit_with_prior(&self, prior: &WeightPrior<'_>, examples: &[&RankingExample]) -> LinearRanker {
        let initial = QuadraticApproximation::new(self, prior, examples);
        let mut best = *self;
        let mut best_loss = initial.loss;
        let mut step = initial.newton_step();
        for _ in 0..MAX_NEWTON_ROUNDS {
            let mut candidate = best;
            for (weight, change) in candidate.parameters_mut().zip(step.changes) {
                *weight -= change as f32;
            }
            if step.expected_improvement < MIN_LOSS_IMPROVEMENT {
                return candidate;
            }

            let approximation = QuadraticApproximation::new(&candidate, prior, examples);
            let improvement = best_loss - approximation.loss;
            if improvement >= MIN_LOSS_IMPROVEMENT {
                best = candidate;
                best_loss = approximation.loss;
                step = approximation.newton_step();
            } else if improvement >= 0.0 {
                return candidate;
            } else {
                // The step overshot, so backtrack.
                step.changes = step.changes.map(|change| change / 3.0);
            }
        }
        best
    }

    pub(super) fn parameters(&self) -> impl Iterator<Item = &f32> {
        self.base.iter().chain(&self.early)
    }

    fn parameters_mut(&mut self) -> impl Iterator<Item = &mut f32> {
        self.base.iter_mut().chain(&mut self.early)
    }
}

/// Returns the weighted sum of the [columns](super::PackedFeatures::columns) for each candidate.
pub(super) fn sum_columns(weights: &FeatureVector, columns: &[(usize, Vec<f32>)], candidate_count: usize) -> Vec<f32> {
    let mut scores = vec![0.0; candidate_count];
    for (feature, column) in columns {
        add_scaled(&mut scores, weights[*feature], column);
    }
    scores
}

/// Returns the indexes of the candidates from which a covariance is computed, each with the square root of the mass that
/// it stands for. `masses` sum to `total`. Systematic sampling needs no random numbers.
fn draw_candidates(masses: &[f32], total: f32) -> Vec<(usize, f32)> {
    if masses.len() <= COVARIANCE_DRAWS {
        return masses.iter().map(|mass| mass.sqrt()).enumerate().collect();
    }
    let interval = total / COVARIANCE_DRAWS as f32;
    let mut drawn = Vec::with_capacity(COVARIANCE_DRAWS + 1);
    let mut accumulated = interval / 2.0;
    for (index, &mass) in masses.iter().enumerate() {
        if mass >= interval {
            drawn.push((index, mass.sqrt()));
            continue;
        }
        accumulated += mass;
        if accumulated >= interval {
            accumulated -= interval;
            drawn.push((index, interval.sqrt()));
        }
    }
    drawn
}

/// The way to the minimum of a [`QuadraticApproximation`].
struct NewtonStep {
    /// What is to be subtracted from each parameter.
    changes: [f64; PARAMETER_COUNT],
    /// By how much the approximation falls.
    expected_improvement: f64,
}

/// The loss, gradient and Hessian at one set of weights.
struct QuadraticApproximation {
    loss: f64,
    gradient: [f64; PARAMETER_COUNT],
    /// One row for each parameter.
    hessian: Vec<[f64; PARAMETER_COUNT]>,
}

impl QuadraticApproximation {
    fn new(weights: &LinearRanker, prior: &WeightPrior<'_>, examples: &[&RankingExample]) -> QuadraticApproximation {
        let mut sum = QuadraticApproximation {
            loss: 0.0,
            gradient: [0.0; PARAMETER_COUNT],
            hessian: vec![[0.0; PARAMETER_COUNT]; PARAMETER_COUNT],
        };
        for (index, (weight, initial_weight)) in weights.parameters().zip(prior.weights.parameters()).enumerate() {
            let distance = f64::from(weight - initial_weight);
            let is_fixed = prior.fixed.contains(&(index % FEATURE_COUNT));
            let penalty = if is_fixed { FIXED_WEIGHT_PENALTY } else { prior.ridge_penalty };
            sum.loss += penalty * distance * distance / 2.0;
            sum.gradient[index] = penalty * distance;
            sum.hessian[index][index] = penalty;
        }
        for example in examples.iter().filter(|example| !example.hits.is_empty()) {
            sum.add(&weights.weights_for(example.query), example);
        }
        sum.mirror_hessian();
        sum
    }

    /// Fills the cells of the Hessian that [`Self::add`] leaves out. Each of its blocks is symmetric, and so is the
    /// arrangement of the blocks.
    fn mirror_hessian(&mut self) {
        for row in 0..PARAMETER_COUNT {
            for column in 0..PARAMETER_COUNT {
                let terms = [row / FEATURE_COUNT, column / FEATURE_COUNT];
                let features = [row % FEATURE_COUNT, column % FEATURE_COUNT];
                let source_row = terms[0].max(terms[1]) * FEATURE_COUNT + features[0].max(features[1]);
                let source_column = terms[0].min(terms[1]) * FEATURE_COUNT + features[0].min(features[1]);
                self.hessian[row][column] = self.hessian[source_row][source_column];
            }
        }
    }

    /// Adds one example. Its Hessian is the covariance of the candidates' features under the softmax distribution.
    fn add(&mut self, weights: &FeatureVector, example: &RankingExample) {
        // A feature that is the same for all candidates affects no probability, and about half of them are.
        let mut columns = example.candidates.columns();
        let (loss, derivatives) = example.loss(&sum_columns(weights, &columns, example.candidates.len()));
        self.loss += loss;
        let (slopes, masses): (Vec<f32>, Vec<f32>) =
            derivatives.into_iter().map(|(slope, mass)| (slope as f32, mass as f32)).unzip();
        let total_mass = example.weight() as f32;
        let drawn = draw_candidates(&masses, total_mass);
        // By the chain rule, the derivatives of each weight vector get that vector's factor.
        let factors = term_factors(example.query).map(f64::from);

        // The slopes sum to 0, so subtracting a feature's mean leaves its gradient the same, with less rounding.
        for (feature, column) in &mut columns {
            let mean = dot(&masses, column) / total_mass;
            column.iter_mut().for_each(|value| *value -= mean);
            let gradient = f64::from(dot(&slopes, column));
            for (term, factor) in factors.iter().enumerate() {
                self.gradient[term * FEATURE_COUNT + *feature] += factor * gradient;
            }
            // The dot product of two such columns is a covariance.
            *column = drawn.iter().map(|(index, scale)| column[*index] * scale).collect();
        }

        for (index, (feature, column)) in columns.iter().enumerate() {
            for (other, other_column) in &columns[..=index] {
                self.add_covariance(*feature, *other, f64::from(dot(column, other_column)), &factors);
            }
        }
    }

    /// Adds the covariance of two features to the blocks on and below the diagonal. `column` must not exceed `row`.
    fn add_covariance(&mut self, row: usize, column: usize, covariance: f64, factors: &[f64; TERM_COUNT]) {
        for (row_term, row_factor) in factors.iter().enumerate() {
            let cells = &mut self.hessian[row_term * FEATURE_COUNT + row];
            for (column_term, column_factor) in factors.iter().enumerate().take(row_term + 1) {
                cells[column_term * FEATURE_COUNT + column] += row_factor * column_factor * covariance;
            }
        }
    }

    /// Solves `hessian * step = gradient` by Gauss-Jordan elimination. The Hessian is positive definite, so no pivoting
    /// is needed.
    fn newton_step(mut self) -> NewtonStep {
        let gradient = self.gradient;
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
        let changes = std::array::from_fn(|index| self.gradient[index] / self.hessian[index][index]);
        let expected_improvement =
            gradient.iter().zip(&changes).map(|(slope, change)| slope * change).sum::<f64>() / 2.0;
        NewtonStep { changes, expected_improvement }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ranker::Hit;

    #[test]
    fn fitted_weights_are_the_debiased_log_odds_and_unused_features_keep_their_weights() {
        let example = |query, is_marked: bool| {
            let marked = std::array::from_fn(|feature| f32::from(feature == 0));
            // Marked items are looked at half as often.
            let hit = if is_marked { Hit { inverse_propensity: 2.0, ..Hit::new(1) } } else { Hit::new(0) };
            RankingExample {
                query,
                candidates: [[0.0; FEATURE_COUNT], marked].into_iter().collect(),
                hits: vec![hit],
                ..Default::default()
            }
        };
        let new = QueryFeatures::default();
        let regular = QueryFeatures { history_len: 99, is_visit_start: false };
        let examples: Vec<_> =
            (0..4_000).flat_map(|n| [example(new, n % 4 > 0), example(regular, n % 5 == 0)]).collect();
        let examples: Vec<_> = examples.iter().collect();
        let weights = LinearRanker { base: [4.0; FEATURE_COUNT], ..LinearRanker::default() };
        let fitted = weights.fit(&examples);
        for (query, odds) in [(new, 6f32), (regular, 0.5)] {
            assert!((fitted.weights_for(query)[0] - odds.ln()).abs() < 0.03, "{query:?}: {fitted:?}");
        }
        assert_eq!(fitted.weights_for(regular)[1], 4.0);

        let mut never_marked = example(new, false);
        never_marked.smooth_labels(0.2);
        let smoothed = LinearRanker::default().fit(&[&never_marked; 4_000]);
        assert!((smoothed.weights_for(new)[0] + 11f32.ln()).abs() < 0.03, "{smoothed:?}");

        let unmoved = weights.fit_with_prior(&WeightPrior { weights, ridge_penalty: 1.0, fixed: &[0] }, &examples);
        assert!((unmoved.weights_for(new)[0] - 4.0).abs() < 1e-3, "{unmoved:?}");
    }

    #[test]
    fn a_rare_feature_of_long_lists_gets_its_log_odds() {
        let example = |number: u32| {
            let marked = number % 401;
            let features = |candidate| std::array::from_fn(|feature| f32::from(feature == 0 && candidate == marked));
            let hit = if number.is_multiple_of(5) { marked } else { (marked + 1) % 401 };
            RankingExample {
                candidates: (0..401).map(features).collect(),
                hits: vec![Hit::new(hit)],
                ..Default::default()
            }
        };
        let examples = Vec::from_iter((0..2_000).map(example));
        let fitted = LinearRanker::default().fit(&Vec::from_iter(&examples));
        assert!((fitted.weights_for(QueryFeatures::default())[0] - 100f32.ln()).abs() < 0.03, "{fitted:?}");
    }
}
