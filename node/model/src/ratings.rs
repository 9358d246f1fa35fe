//! Predicts whether a user will like an item once they have tried it, by biased matrix factorization.
//!
//! Only rated pairs enter the loss, so being shown often gains an item nothing. The fit is variational Bayes with a
//! factorized posterior (Ilin and Raiko, *Practical approaches to principal component analysis in the presence of
//! missing values*, 2010). It estimates its own regularization, and factors that the data does not support vanish.

use crate::arithmetic::{dot, ln};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The two biases, and the factors.
const DIM: usize = 8;
/// The component that holds an item's bias. It is 1 for every user.
const ITEM_BIAS: usize = 0;
/// The component that holds a user's bias. It is 1 for every item.
const USER_BIAS: usize = 1;
/// The number of most rated items that a model keeps. Every node holds all of them.
const MAX_ITEMS: usize = 65_536;
/// The passes that ignore uncertainty. Without them, useful factors would vanish while they are still random.
const WARM_UP_PASSES: usize = 10;
const PASSES: usize = 30;
const FOLD_IN_PASSES: usize = 4;
/// The standard deviation from which the biases and the items' factors start.
const INITIAL_DEVIATION: f32 = 0.125;
/// Keeps divisions finite where ratings are perfectly predictable.
const MIN_VARIANCE: f32 = 1e-6;

/// The biases and factors of a user or an item.
pub type RatingVector = [f32; DIM];

/// What a user thought of the item with a fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemRating {
    pub fingerprint: u64,
    pub is_like: bool,
}

/// The items' vectors, and what is needed to compute a user's. Models store this layout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RatingModel {
    /// Ascending.
    fingerprints: Vec<u64>,
    items: Vec<RatingVector>,
    like_rate: f32,
    noise_variance: f32,
    user_prior_variances: RatingVector,
    /// The correlation between the items' biases and the logarithm of their numbers of ratings, in standard errors.
    pub popularity_z_score: f32,
}

/// The estimated vector of one user or item.
#[derive(Clone, Copy, Default)]
struct VectorPosterior {
    means: RatingVector,
    variances: RatingVector,
}

impl VectorPosterior {
    fn for_user() -> VectorPosterior {
        let mut posterior = VectorPosterior::default();
        posterior.means[ITEM_BIAS] = 1.0;
        posterior
    }

    /// The bits of the fingerprint serve as random signs.
    fn for_item(fingerprint: u64) -> VectorPosterior {
        let mut means: RatingVector =
            std::array::from_fn(
                |bit| if (fingerprint >> bit) & 1 == 0 { INITIAL_DEVIATION } else { -INITIAL_DEVIATION },
            );
        means[ITEM_BIAS] = 0.0;
        means[USER_BIAS] = 1.0;
        VectorPosterior { means, variances: [0.0; DIM] }
    }
}

/// A rating as its user or its item sees it.
#[derive(Clone, Copy)]
struct RatingEntry {
    /// The row on the other side.
    other: usize,
    /// 1 for a like and otherwise 0, less the overall like rate.
    target: f32,
}

/// The users or the items.
struct FactorSide {
    rows: Vec<VectorPosterior>,
    /// The ratings of each row.
    entries: Vec<Vec<RatingEntry>>,
    prior_variances: RatingVector,
    /// The component that stays 1.
    constant: usize,
}

impl FactorSide {
    fn for_users(entries: Vec<Vec<RatingEntry>>, prior_variances: RatingVector) -> FactorSide {
        let rows = vec![VectorPosterior::for_user(); entries.len()];
        FactorSide { rows, entries, prior_variances, constant: ITEM_BIAS }
    }

    /// Makes one pass of coordinate descent over every row.
    fn update_rows(&mut self, others: &[VectorPosterior], noise_variance: f32, tracks_uncertainty: bool) {
        let mut errors: Vec<f32> = Vec::new();
        for (row, entries) in self.rows.iter_mut().zip(&self.entries) {
            errors.clear();
            errors.extend(entries.iter().map(|entry| entry.target - dot(&row.means, &others[entry.other].means)));
            for component in (0..DIM).filter(|component| *component != self.constant) {
                let old_mean = row.means[component];
                let mut precision = noise_variance / self.prior_variances[component];
                let mut sum = 0.0_f32;
                for (entry, error) in entries.iter().zip(&errors) {
                    let factor = others[entry.other].means[component];
                    precision += factor * factor + others[entry.other].variances[component];
                    sum += (error + old_mean * factor) * factor;
                }
                let mean = sum / precision;
                for (entry, error) in entries.iter().zip(&mut errors) {
                    *error -= (mean - old_mean) * others[entry.other].means[component];
                }
                row.means[component] = mean;
                if tracks_uncertainty {
                    row.variances[component] = noise_variance / precision;
                }
            }
        }
    }

    fn update_prior(&mut self) {
        for (component, variance) in self.prior_variances.iter_mut().enumerate() {
            let moments = self.rows.iter().map(|row| square(row.means[component]) + row.variances[component]);
            *variance = mean(moments).max(MIN_VARIANCE);
        }
    }

    /// Returns the expected squared error of a rating.
    fn noise_variance(&self, others: &[VectorPosterior]) -> f32 {
        let squared_errors = self.rows.iter().zip(&self.entries).flat_map(move |(row, entries)| {
            entries.iter().map(move |entry| expected_squared_error(entry.target, row, &others[entry.other]))
        });
        mean(squared_errors).max(MIN_VARIANCE)
    }
}

fn expected_squared_error(target: f32, user: &VectorPosterior, item: &VectorPosterior) -> f32 {
    square(target - dot(&user.means, &item.means))
        + dot(&user.means.map(square), &item.variances)
        + dot(&user.variances, &item.means.map(square))
        + dot(&user.variances, &item.variances)
}

fn square(value: f32) -> f32 {
    value * value
}

/// Returns 0 if there are no values.
fn mean(values: impl Iterator<Item = f32>) -> f32 {
    let (sum, count) = values.fold((0.0_f64, 0.0_f64), |(sum, count), value| (sum + f64::from(value), count + 1.0));
    (sum / count.max(1.0)) as f32
}

fn covariance(a: &[f32], b: &[f32]) -> f32 {
    let a_mean = mean(a.iter().copied());
    let b_mean = mean(b.iter().copied());
    mean(a.iter().zip(b).map(|(a, b)| (a - a_mean) * (b - b_mean)))
}

fn popularity_z_score(items: &FactorSide) -> f32 {
    let biases = Vec::from_iter(items.rows.iter().map(|row| row.means[ITEM_BIAS]));
    let log_counts = Vec::from_iter(items.entries.iter().map(|entries| ln(entries.len() as f64) as f32));
    let deviations = (covariance(&biases, &biases) * covariance(&log_counts, &log_counts)).sqrt();
    covariance(&biases, &log_counts) / deviations.max(MIN_VARIANCE) * (biases.len() as f32).sqrt()
}

/// Returns the ascending fingerprints of the [`MAX_ITEMS`] most rated items.
fn most_rated_items(users: &[Vec<ItemRating>]) -> Vec<u64> {
    let mut counts: BTreeMap<u64, u32> = BTreeMap::new();
    for rating in users.iter().flatten() {
        *counts.entry(rating.fingerprint).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let mut fingerprints = Vec::from_iter(counts.iter().take(MAX_ITEMS).map(|(fingerprint, _)| *fingerprint));
    fingerprints.sort_unstable();
    fingerprints
}

impl RatingModel {
    /// Fits the model to the ratings of each user. The same input in the same order gives the same bytes.
    pub fn fit(ratings_by_user: &[Vec<ItemRating>]) -> RatingModel {
        let fingerprints = most_rated_items(ratings_by_user);
        let like_rate = mean(ratings_by_user.iter().flatten().map(|rating| f32::from(rating.is_like)));
        let mut users = FactorSide::for_users(vec![Vec::new(); ratings_by_user.len()], [1.0; DIM]);
        users.prior_variances[USER_BIAS] = square(INITIAL_DEVIATION);
        let mut items = FactorSide {
            rows: fingerprints.iter().copied().map(VectorPosterior::for_item).collect(),
            entries: vec![Vec::new(); fingerprints.len()],
            prior_variances: [square(INITIAL_DEVIATION); DIM],
            constant: USER_BIAS,
        };
        for (user, ratings) in ratings_by_user.iter().enumerate() {
            for rating in ratings {
                let Ok(item) = fingerprints.binary_search(&rating.fingerprint) else { continue };
                let target = f32::from(rating.is_like) - like_rate;
                users.entries[user].push(RatingEntry { other: item, target });
                items.entries[item].push(RatingEntry { other: user, target });
            }
        }

        let mut noise_variance = (like_rate * (1.0 - like_rate)).max(MIN_VARIANCE);
        for pass in 0..PASSES {
            let is_warm = pass >= WARM_UP_PASSES;
            users.update_rows(&items.rows, noise_variance, is_warm);
            items.update_rows(&users.rows, noise_variance, is_warm);
            if is_warm {
                noise_variance = users.noise_variance(&items.rows);
                users.update_prior();
                items.update_prior();
            }
        }
        RatingModel {
            fingerprints,
            items: items.rows.iter().map(|row| row.means).collect(),
            like_rate,
            noise_variance,
            user_prior_variances: users.prior_variances,
            popularity_z_score: popularity_z_score(&items),
        }
    }

    /// Computes a user's vector from the fingerprints of their items. It lacks the user's bias, which orders nothing.
    pub fn fold_in(&self, liked: &[u64], disliked: &[u64]) -> RatingVector {
        let mut items = Vec::new();
        let mut entries = Vec::new();
        for (fingerprints, target) in [(liked, 1.0 - self.like_rate), (disliked, -self.like_rate)] {
            for means in fingerprints.iter().filter_map(|fingerprint| self.item(*fingerprint)) {
                entries.push(RatingEntry { other: items.len(), target });
                items.push(VectorPosterior { means: *means, variances: [0.0; DIM] });
            }
        }
        let mut user = FactorSide::for_users(vec![entries], self.user_prior_variances);
        for _ in 0..FOLD_IN_PASSES {
            user.update_rows(&items, self.noise_variance, false);
        }
        let mut vector = user.rows[0].means;
        vector[USER_BIAS] = 0.0;
        vector
    }

    /// Returns the probability that the user likes the item, less that for an average item. It is from -1 to 1, and 0
    /// for an unknown item.
    pub fn predict(&self, user: &RatingVector, fingerprint: u64) -> f32 {
        self.item(fingerprint).map_or(0.0, |item| dot(user, item).clamp(-1.0, 1.0))
    }

    fn item(&self, fingerprint: u64) -> Option<&RatingVector> {
        self.items.get(self.fingerprints.binary_search(&fingerprint).ok()?)
    }

    /// Returns true if every value is within its range.
    pub fn is_valid(&self) -> bool {
        let mut variances = self.user_prior_variances.iter().chain([&self.noise_variance]);
        variances.all(|variance| (MIN_VARIANCE..f32::INFINITY).contains(variance))
            && (0.0..=1.0).contains(&self.like_rate)
            && self.items.as_flattened().iter().all(|value| value.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two camps disagree about the items below 20. Everybody rates item 20 and a fifth like it, whereas item 21 is
    /// rarely rated and always liked.
    fn two_camps() -> RatingModel {
        let mut users = Vec::new();
        for user in 0..200_u64 {
            let items = (0..20_u64).filter(|item| !(user + item).is_multiple_of(3));
            let mut ratings = Vec::from_iter(
                items.map(|item| ItemRating { fingerprint: item, is_like: (item < 10) == (user < 100) }),
            );
            ratings.push(ItemRating { fingerprint: 20, is_like: user.is_multiple_of(5) });
            if user.is_multiple_of(11) {
                ratings.push(ItemRating { fingerprint: 21, is_like: true });
            }
            users.push(ratings);
        }
        RatingModel::fit(&users)
    }

    #[test]
    fn an_item_that_pleases_beats_one_with_more_likes() {
        let model = two_camps();
        let stranger = model.fold_in(&[], &[]);
        assert!(model.predict(&stranger, 21) > model.predict(&stranger, 20) + 0.4);
        assert_eq!(model.predict(&stranger, 99), 0.0);
    }

    #[test]
    fn predictions_follow_the_users_who_agree() {
        let model = two_camps();
        let user = model.fold_in(&[0, 1, 2], &[10, 11, 12]);
        assert!(model.predict(&user, 5) > model.predict(&user, 15) + 0.5);
        assert!(model.is_valid() && RatingModel::fit(&[]).is_valid());
    }
}
