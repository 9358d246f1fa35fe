//! Position bias. Users are assumed to examine position p, counted from 1, with a probability proportional to
//! `p^-bias`.
//!
//! The exponent is estimated from shown lists. It is the weight of `-ln p` in a linear ranker that predicts
//! their clicks from that term and all other features. Each like is then weighted by its inverse propensity `p^bias`
//! (Joachims, Swaminathan and Schnabel, *Unbiased learning-to-rank with biased feedback*, 2017).

use crate::ranker::features::{BuiltInFeature, default_weights};
use crate::ranker::{LoggedExample, ReplayedUser};
use docent_model::arithmetic::{ln, power};
use docent_model::ranker::{MIN_FIT_EXAMPLES, RankingExample};
use docent_types::click_model::MAX_POSITION_BIAS;

/// Clips the inverse propensity, to bound the variance that a like from far down a list adds.
const MAX_WEIGHT: f64 = 10.0;
/// The feature that is overwritten with `-ln p` for the estimate. Its real value is constant within a list, so it has
/// no effect on the ranking.
const POSITION_COLUMN: usize = BuiltInFeature::HistoryLength as usize;

impl LoggedExample {
    /// Returns the example with the position as a feature.
    fn with_position_feature(&self) -> RankingExample {
        let mut candidates = self.example.candidates.unpack();
        for (features, position) in candidates.iter_mut().zip(&self.positions) {
            features[POSITION_COLUMN] = -ln(f64::from(*position).max(1.0)) as f32;
        }
        RankingExample { candidates: candidates.into_iter().collect(), ..self.example.clone() }
    }
}

/// Returns the bias that best explains the clicks on shown lists, or `assumed` if there are too few.
pub(super) fn estimate(users: &[ReplayedUser], assumed: f64) -> f64 {
    let examples: Vec<RankingExample> =
        users.iter().flat_map(|user| &user.logged).map(LoggedExample::with_position_feature).collect();
    if examples.len() < MIN_FIT_EXAMPLES {
        return assumed;
    }
    let mut initial = default_weights();
    initial.base[POSITION_COLUMN] = assumed as f32;
    let fitted = initial.fit(&examples.iter().collect::<Vec<_>>());
    let sum: f64 = examples.iter().map(|example| f64::from(fitted.weights_for(example.query)[POSITION_COLUMN])).sum();
    (sum / examples.len() as f64).clamp(0.0, MAX_POSITION_BIAS)
}

/// Sets the inverse propensity weight of each of a user's hits from its position.
pub(super) fn correct(user: &mut ReplayedUser, bias: f64) {
    for hit in user.examples.iter_mut().chain(&mut user.dated).flat_map(|example| &mut example.hits) {
        hit.inverse_propensity = inverse_propensity(hit.position, bias);
    }
    for LoggedExample { example, positions } in &mut user.logged {
        // The average click of a list gets a weight of 1. Larger weights would pass for more evidence against the prior.
        let propensities = positions.iter().map(|position| 1.0 / inverse_propensity(*position, bias));
        let mean_propensity = propensities.sum::<f32>() / positions.len() as f32;
        for hit in &mut example.hits {
            hit.inverse_propensity = mean_propensity * inverse_propensity(hit.position, bias);
        }
    }
}

fn inverse_propensity(position: u32, bias: f64) -> f32 {
    power(f64::from(position).max(1.0), bias).min(MAX_WEIGHT) as f32
}

#[cfg(test)]
mod tests {
    use super::super::scorer::feature_vector;
    use super::*;
    use docent_model::ranker::{Hit, QueryFeatures};

    const QUERY: QueryFeatures = QueryFeatures { history_len: 9, is_visit_start: false };

    /// Simulates clicks with a bias of 1. Items with content are liked half as often as the others, but are usually
    /// shown first.
    fn simulated_users(count: usize) -> Vec<ReplayedUser> {
        let user_with_click = |has_content: [bool; 4], clicked: usize| {
            let candidates = has_content
                .map(|has| feature_vector([(BuiltInFeature::Content, f32::from(has))]))
                .into_iter()
                .collect();
            let example = RankingExample {
                query: QUERY,
                candidates,
                hits: vec![Hit { position: clicked as u32 + 1, ..Hit::new(clicked as u32) }],
                ..RankingExample::default()
            };
            ReplayedUser {
                logged: vec![LoggedExample { example, positions: vec![1, 2, 3, 4] }],
                ..ReplayedUser::default()
            }
        };
        let usual = [true, true, false, false];
        let explored = [false, true, false, true];
        let clicks = |list: [bool; 4]| {
            (0..4).flat_map(move |index| {
                std::iter::repeat_n(user_with_click(list, index), if list[index] { 12 } else { 24 } / (index + 1))
            })
        };
        [usual, usual, usual, explored].into_iter().flat_map(clicks).cycle().take(count).collect()
    }

    #[test]
    fn the_bias_is_separated_from_item_appeal_and_correcting_it_recovers_the_appeal() {
        let mut users = simulated_users(3_000);
        let weight_of_content = |users: &[ReplayedUser], bias: f64| {
            let mut users = users.to_vec();
            users.iter_mut().for_each(|user| correct(user, bias));
            default_weights()
                .fit(&users.iter().flat_map(ReplayedUser::all_examples).collect::<Vec<_>>())
                .weights_for(QUERY)[BuiltInFeature::Content as usize]
        };
        let bias = estimate(&users, 0.5);
        assert!((bias - 1.0).abs() < 0.05, "{bias}");
        assert!((weight_of_content(&users, bias) + 2f32.ln()).abs() < 0.05);
        assert!(
            weight_of_content(&users, 0.0) > -0.3,
            "without the correction, position bias is mistaken for relevance"
        );
        users.truncate(MIN_FIT_EXAMPLES - 1);
        assert_eq!(estimate(&users, 0.5), 0.5);
    }
}
