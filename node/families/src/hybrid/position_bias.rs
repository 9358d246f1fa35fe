//! Position bias: people look at position p (from 1) with a chance proportional to `p^-bias`.
//!
//! Stored answers tell the bias: it is the weight of `-ln p` in a linear ranker that predicts their clicks, beside all
//! other features. A like then counts `p^bias` times, for those that nobody scrolled to (Joachims, Swaminathan and
//! Schnabel, *Unbiased learning-to-rank with biased feedback*, 2017).

use super::features::{FIXED, Feature};
use super::replay::ReplayedUser;
use docent_model::arithmetic::{ln, power};
use docent_model::ranker::RankingExample;
use serde::{Deserialize, Serialize};

/// With so many answers of ten items the standard error is about 0.12.
const MIN_LOGGED_EXAMPLES: usize = 100;
/// The range of the setting.
pub(super) const MAX_BIAS: f64 = 2.0;
/// Bounds the variance that a like from far down a list adds.
const MAX_WEIGHT: f64 = 10.0;
/// The column that holds `-ln p` for the estimate. Its own value is the same throughout a list, and so has no effect.
const POSITION_COLUMN: usize = Feature::History as usize;

/// A stored answer with a click. Its candidates are the items that were shown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedExample {
    pub example: RankingExample,
    /// The position of each candidate, from 1.
    pub positions: Vec<u32>,
}

/// The bias that explains the clicks of the stored answers best; the assumed one if they are too few.
pub(super) fn estimate(users: &[ReplayedUser], assumed: f64) -> f64 {
    let with_position = |LoggedExample { example, positions }: &LoggedExample| {
        let mut example = example.clone();
        for (features, position) in example.candidates.iter_mut().zip(positions) {
            features[POSITION_COLUMN] = -ln(f64::from(*position).max(1.0)) as f32;
        }
        example.hits.iter_mut().for_each(|(_, weight)| *weight = 1.0);
        example
    };
    let examples: Vec<RankingExample> = users.iter().flat_map(|user| &user.logged).map(with_position).collect();
    if examples.len() < MIN_LOGGED_EXAMPLES {
        return assumed;
    }
    let mut first = FIXED;
    first.base[POSITION_COLUMN] = assumed as f32;
    let fitted = first.fit(&examples.iter().collect::<Vec<_>>());
    let sum: f64 = examples
        .iter()
        .map(|example| f64::from(fitted.weights_for_history(example.history_len)[POSITION_COLUMN]))
        .sum();
    (sum / examples.len() as f64).clamp(0.0, MAX_BIAS)
}

/// Turns the position of each of a user's hits into its weight.
pub(super) fn correct(user: &mut ReplayedUser, bias: f64) {
    let examples = user.examples.iter_mut().chain(user.logged.iter_mut().map(|logged| &mut logged.example));
    for (_, position) in examples.flat_map(|example| &mut example.hits) {
        *position = power(f64::from(*position).max(1.0), bias).min(MAX_WEIGHT) as f32;
    }
}

#[cfg(test)]
mod tests {
    use super::super::features::feature_vector;
    use super::*;

    /// Items with content are liked half as often as the others, but are mostly shown first. `p^-1` of the users look.
    fn answers(count: usize) -> Vec<ReplayedUser> {
        let answer = |has_content: [bool; 4], clicked: usize| {
            let candidates = has_content.map(|has| feature_vector([(Feature::Content, f32::from(has))])).into();
            let example = RankingExample {
                history_len: 9,
                candidates,
                hits: vec![(clicked as u32, clicked as f32 + 1.0)],
                relevant_count: 1,
            };
            ReplayedUser {
                logged: vec![LoggedExample { example, positions: vec![1, 2, 3, 4] }],
                ..ReplayedUser::default()
            }
        };
        let (usual, explored) = ([true, true, false, false], [false, true, false, true]);
        let clicks = |list: [bool; 4]| {
            (0..4).flat_map(move |at| std::iter::repeat_n(answer(list, at), if list[at] { 12 } else { 24 } / (at + 1)))
        };
        [usual, usual, usual, explored].into_iter().flat_map(clicks).cycle().take(count).collect()
    }

    #[test]
    fn the_bias_is_told_from_the_items_own_appeal_and_its_correction_uncovers_that() {
        let mut users = answers(3_000);
        let weight_of_content = |users: &[ReplayedUser], bias: f64| {
            let mut users = users.to_vec();
            users.iter_mut().for_each(|user| correct(user, bias));
            FIXED.fit(&users.iter().flat_map(ReplayedUser::all_examples).collect::<Vec<_>>()).weights_for_history(9)
                [Feature::Content as usize]
        };
        let bias = estimate(&users, 0.5);
        assert!((bias - 1.0).abs() < 0.05, "{bias}");
        assert!((weight_of_content(&users, bias) + 2f32.ln()).abs() < 0.05);
        assert!(weight_of_content(&users, 0.0) > -0.3, "uncorrected, the position passes for appeal");
        users.truncate(MIN_LOGGED_EXAMPLES - 1);
        assert_eq!(estimate(&users, 0.5), 0.5);
    }
}
