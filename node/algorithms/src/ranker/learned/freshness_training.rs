//! Fits the [`FreshnessWeights`] to what the selected ranker leaves unexplained, on examples that also have the items
//! that appeared after the cut. It minimizes the ranker's own loss by Newton's method, with bounds on the weights.

use super::scorer::{LearnedScorer, feature_vector};
use super::training::{has_mostly_shown_lists, ndcg_gain};
use crate::ranker::ReplayedUser;
use crate::ranker::features::BuiltInFeature;
use docent_model::arithmetic::dot;
use docent_model::ranker::{MIN_LOSS_IMPROVEMENT, QueryFeatures, RankingExample, WEAK_RIDGE_PENALTY};
use docent_scoring::terms::cold_start::{self, is_untrained};
use docent_scoring::terms::freshness::{
    AGE_FEATURE_COUNT, AgeVector, FreshnessWeights, UNTRAINED_MONTH_FEATURE, age_days, age_features,
};
use docent_scoring::{ItemEvidence, ModelScorer, QueryEvidence, TermParameters};
use std::collections::BTreeMap;

const MAX_NEWTON_ROUNDS: usize = 16;
/// The passes of coordinate descent that solve one Newton step within the bounds.
const COORDINATE_PASSES: usize = 500;
/// The weights must gain one nat each (Akaike's criterion), and their gain must be significant across users.
const MIN_TOTAL_GAIN: f64 = AGE_FEATURE_COUNT as f64;
/// The lower bound of the one weight that can say that new items do worse than their content suggests. All others are
/// at least 0.
const MIN_UNTRAINED_WEIGHT: f64 = -2.0;

/// An example with what stays the same during the fit.
struct ScoredExample<'a> {
    /// The index of its user.
    user: usize,
    example: &'a RankingExample,
    /// The candidates' scores if all weights are 0.
    offsets: Vec<f32>,
    terms: Vec<AgeVector>,
}

impl<'a> ScoredExample<'a> {
    fn new(scorer: &LearnedScorer, user: usize, example: &'a RankingExample) -> ScoredExample<'a> {
        let candidates = example.candidates.unpack();
        let mut offsets = scorer.rankers.scores(example.query, &candidates);
        let QueryFeatures { history_len, is_visit_start } = example.query;
        let query = QueryEvidence { history_len, is_visit_start, has_trained_item: true, ..QueryEvidence::default() };
        let parameters = TermParameters { freshness: Some(FreshnessWeights::default()), ..TermParameters::default() };
        // The floor for items with few likes is left out, because it is not linear in the weights.
        let evidence = vec![ItemEvidence { positives: u32::MAX, ..ItemEvidence::default() }; candidates.len()];
        let cold_start = ModelScorer::new(&[cold_start::TERM], scorer.term_context(query, &parameters), 1.0);
        cold_start.add_terms(&mut offsets, &candidates, &evidence);
        let terms = candidates.iter().map(|features| age_features(features, is_untrained(features))).collect();
        ScoredExample { user, example, offsets, terms }
    }
}

/// The loss and its derivatives at one set of weights.
struct LossAtWeights {
    weights: AgeVector,
    /// Includes the ridge penalty.
    total: f64,
    by_user: Vec<f64>,
    gradient: [f64; AGE_FEATURE_COUNT],
    hessian: [[f64; AGE_FEATURE_COUNT]; AGE_FEATURE_COUNT],
}

fn add_scaled(sum: &mut [f64; AGE_FEATURE_COUNT], factor: f64, values: [f64; AGE_FEATURE_COUNT]) {
    for (sum, value) in sum.iter_mut().zip(values) {
        *sum += factor * value;
    }
}

impl LossAtWeights {
    fn new(weights: AgeVector, examples: &[ScoredExample<'_>], user_count: usize) -> LossAtWeights {
        let mut sum = LossAtWeights {
            weights,
            total: WEAK_RIDGE_PENALTY * f64::from(dot(&weights, &weights)) / 2.0,
            by_user: vec![0.0; user_count],
            gradient: weights.map(|weight| WEAK_RIDGE_PENALTY * f64::from(weight)),
            hessian: [[0.0; AGE_FEATURE_COUNT]; AGE_FEATURE_COUNT],
        };
        for (index, row) in sum.hessian.iter_mut().enumerate() {
            row[index] = WEAK_RIDGE_PENALTY;
        }
        for example in examples {
            sum.add(example);
        }
        sum
    }

    /// Adds one example. Its Hessian is the covariance of the terms under the softmax distribution.
    fn add(&mut self, scored: &ScoredExample<'_>) {
        let candidates = scored.offsets.iter().zip(&scored.terms);
        let scores: Vec<f32> = candidates.map(|(offset, terms)| offset + dot(&self.weights, terms)).collect();
        let (loss, derivatives) = scored.example.loss(&scores);
        self.total += loss;
        self.by_user[scored.user] += loss;

        let mut weighted_sum = [0.0; AGE_FEATURE_COUNT];
        let mut total_mass = 0.0;
        for (terms, (slope, mass)) in scored.terms.iter().zip(derivatives) {
            let terms = terms.map(f64::from);
            add_scaled(&mut self.gradient, slope, terms);
            add_scaled(&mut weighted_sum, mass, terms);
            self.add_outer_product(mass, terms);
            total_mass += mass;
        }
        if total_mass > 0.0 {
            self.add_outer_product(-1.0 / total_mass, weighted_sum);
        }
    }

    fn add_outer_product(&mut self, factor: f64, values: [f64; AGE_FEATURE_COUNT]) {
        for (row, value) in self.hessian.iter_mut().zip(values) {
            add_scaled(row, factor * value, values);
        }
    }

    /// Returns the change of the weights that minimizes the quadratic approximation within the bounds.
    fn newton_step(&self, lower_bounds: &[f64; AGE_FEATURE_COUNT]) -> [f64; AGE_FEATURE_COUNT] {
        let mut step = [0.0; AGE_FEATURE_COUNT];
        let mut gradient = self.gradient;
        for _ in 0..COORDINATE_PASSES {
            for (index, row) in self.hessian.iter().enumerate() {
                let min_change = lower_bounds[index] - f64::from(self.weights[index]) - step[index];
                let change = (-gradient[index] / row[index]).max(min_change);
                step[index] += change;
                add_scaled(&mut gradient, change, *row);
            }
        }
        step
    }
}

/// Fits the weights, which are 0 unless age clearly matters, and adds what was learned to `metrics`.
pub(super) fn fit_freshness(
    scorer: &LearnedScorer,
    users: &[ReplayedUser],
    metrics: &mut BTreeMap<String, f64>,
) -> FreshnessWeights {
    let mut examples = Vec::new();
    for (index, user) in users.iter().enumerate() {
        examples.extend(user.dated.iter().map(|example| ScoredExample::new(scorer, index, example)));
    }
    if examples.is_empty() {
        return FreshnessWeights::default();
    }
    let mut lower_bounds = [0.0; AGE_FEATURE_COUNT];
    // In shown lists, new items on trial meet the proven ones. That must not cost the next new items their trial.
    if !has_mostly_shown_lists(users) {
        lower_bounds[UNTRAINED_MONTH_FEATURE] = MIN_UNTRAINED_WEIGHT;
    }

    let mut best = LossAtWeights::new([0.0; AGE_FEATURE_COUNT], &examples, users.len());
    let initial_losses = best.by_user.clone();
    let mut step = best.newton_step(&lower_bounds);
    for _ in 0..MAX_NEWTON_ROUNDS {
        let weights = std::array::from_fn(|index| best.weights[index] + step[index] as f32);
        let candidate = LossAtWeights::new(weights, &examples, users.len());
        let improvement = best.total - candidate.total;
        if improvement > 0.0 {
            best = candidate;
            step = best.newton_step(&lower_bounds);
        } else {
            step = step.map(|change| change / 3.0);
        }
        if improvement.abs() < MIN_LOSS_IMPROVEMENT {
            break;
        }
    }

    let gain = ndcg_gain(&initial_losses, &best.by_user);
    let mut fitted = FreshnessWeights::default();
    if gain.sum > MIN_TOTAL_GAIN && gain.is_significant() {
        fitted.weights = best.weights;
        fitted.typical_bonus = typical_bonus(&fitted, &examples);
    }
    metrics.insert("freshness.examples".to_owned(), examples.len() as f64);
    for (name, age_days) in [("hour", 1.0 / 24.0), ("day", 1.0), ("week", 7.0)] {
        let bonus = fitted.bonus_by_age_alone(&feature_vector([(BuiltInFeature::Age, age_days)]));
        metrics.insert(format!("freshness.{name}"), f64::from(bonus));
    }
    fitted
}

/// Returns the mean bonus of the trained candidates that have a date.
fn typical_bonus(weights: &FreshnessWeights, examples: &[ScoredExample<'_>]) -> f32 {
    let candidates = examples.iter().flat_map(|scored| scored.example.candidates.unpack());
    let dated = candidates.filter(|features| !is_untrained(features) && age_days(features) > 0.0);
    let sum: f64 = dated.clone().map(|features| f64::from(weights.bonus(&features, false))).sum();
    (sum / dated.count().max(1) as f64) as f32
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_model::ranker::Hit;

    /// Returns the learned advantage of a young item over an old one, if so many users in ten choose it.
    fn learned_log_odds(young_in_ten: usize) -> f32 {
        let candidates =
            [0.1, 60.0].map(|age| feature_vector([(BuiltInFeature::Age, age), (BuiltInFeature::Popularity, 3.0)]));
        let mut users = Vec::new();
        for user in 0..500_usize {
            let hits = vec![Hit::new(u32::from(user % 10 >= young_in_ten))];
            let example =
                RankingExample { candidates: candidates.into_iter().collect(), hits, ..RankingExample::default() };
            users.push(ReplayedUser { dated: vec![example], ..ReplayedUser::default() });
        }
        let weights = fit_freshness(&LearnedScorer::default(), &users, &mut BTreeMap::new());
        weights.bonus(&candidates[0], false) - weights.bonus(&candidates[1], false)
    }

    #[test]
    fn freshness_counts_as_much_as_users_prefer_young_items() {
        assert!((learned_log_odds(9) - 2.2).abs() < 0.1, "odds of 9 to 1 are a logit of 2.2");
        assert_eq!([learned_log_odds(5), learned_log_odds(2)], [0.0; 2]);
    }
}
