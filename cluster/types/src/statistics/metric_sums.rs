//! The sums from which the mean and the variance of a per-user metric follow.

use crate::codec::{FieldSince34, FieldSince35};
use serde::{Deserialize, Serialize};
use std::iter::Sum;
use std::ops::{AddAssign, SubAssign};

/// Values are stored as multiples of 1/10,000, the smallest minor unit of any currency in ISO 4217.
const UNITS_PER_ONE: f64 = 1e4;
/// The largest magnitude of one user's value. The squares of 100 million such values still fit into the sums.
const MAX_VALUE: f64 = 1e11;

/// What is known of one user on one metric.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct UserObservation {
    /// The user's total during the experiment.
    pub value: f64,
    /// A predictor of `value` that the user's arm cannot have affected, or 0 if there is none.
    pub covariate: f64,
}

/// The number of users, and the sums of their values and of the squares of their values.
///
/// The sums are integers, so shards can be added in any order with the same result, and a user who was added can be
/// subtracted without a trace. They saturate instead of overflowing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricSums {
    user_count: u64,
    sum: i128,
    sum_of_squares: i128,
    /// What [`MetricSums::cap_user`] has taken out of `sum`.
    #[serde(with = "FieldSince34::<4>")]
    excess: u64,
    #[serde(with = "FieldSince35::<5>")]
    covariate: CovariateSums,
}

/// The sums over the users' covariates. All are 0 if no user has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct CovariateSums {
    sum: i128,
    sum_of_squares: i128,
    /// The sum of the products of each user's covariate and value.
    sum_of_products: i128,
}

fn to_units(value: f64) -> i128 {
    i128::from((value.clamp(-MAX_VALUE, MAX_VALUE) * UNITS_PER_ONE).round() as i64)
}

impl MetricSums {
    /// Returns the contribution of one user whose total is `value`. A user who did nothing must be added with 0.
    ///
    /// The value is rounded to four decimals and limited to ±10¹¹. NaN counts as 0.
    pub fn for_user(value: f64) -> MetricSums {
        MetricSums::for_observation(UserObservation { value, covariate: 0.0 })
    }

    /// Like [`MetricSums::for_user`], for a user with a covariate, which is rounded and limited in the same way.
    pub fn for_observation(observation: UserObservation) -> MetricSums {
        let value = to_units(observation.value);
        let covariate = to_units(observation.covariate);
        MetricSums {
            user_count: 1,
            sum: value,
            sum_of_squares: value * value,
            excess: 0,
            covariate: CovariateSums {
                sum: covariate,
                sum_of_squares: covariate * covariate,
                sum_of_products: covariate * value,
            },
        }
    }

    /// Makes a user who was added as `original` count as the lower `capped` in the means and the variances.
    pub fn cap_user(&mut self, original: UserObservation, capped: UserObservation) {
        let original = MetricSums::for_observation(original);
        let capped = MetricSums::for_observation(capped);
        *self -= original;
        *self += MetricSums { excess: u64::try_from(original.sum - capped.sum).unwrap_or_default(), ..capped };
    }

    /// Returns the sums of as many users who did nothing.
    #[must_use]
    pub fn without_values(self) -> MetricSums {
        MetricSums { user_count: self.user_count, ..MetricSums::default() }
    }

    /// Returns the part of the total that lies above the caps of its users.
    pub fn excess(&self) -> f64 {
        self.excess as f64 / UNITS_PER_ONE
    }

    /// Returns the number of users who were added.
    pub fn user_count(&self) -> u64 {
        self.user_count
    }

    /// Returns the sum of all users' values, without any cap.
    pub fn total(&self) -> f64 {
        self.sum.saturating_add(i128::from(self.excess)) as f64 / UNITS_PER_ONE
    }

    /// Returns the mean of the capped values, or 0 if there are no users.
    pub fn mean(&self) -> f64 {
        self.sum as f64 / UNITS_PER_ONE / self.user_count.max(1) as f64
    }

    /// Returns the number of users with equal values whose sum would be as precise as this one (Kish, "Survey
    /// Sampling", 1965). Users who did nothing do not change it.
    pub fn effective_user_count(&self) -> f64 {
        (self.sum as f64).powi(2) / self.sum_of_squares.max(1) as f64
    }

    /// Returns the share of the values' sum of squares, from 0 to 1, that the best multiple of the covariates leaves
    /// unexplained. Users who did nothing, before or during the experiment, do not change it.
    pub fn unexplained_share(&self) -> f64 {
        let scale = self.sum_of_squares.max(1) as f64 * self.covariate.sum_of_squares.max(1) as f64;
        (1.0 - (self.covariate.sum_of_products as f64).powi(2) / scale).max(0.0)
    }

    /// Returns the unbiased sample variance of the users' values, or 0 if there are fewer than two users.
    pub(super) fn variance(&self) -> f64 {
        self.covariance_of(self.sum, self.sum, self.sum_of_squares).max(0.0)
    }

    /// Like [`MetricSums::mean`], for the covariates.
    pub(super) fn covariate_mean(&self) -> f64 {
        self.covariate.sum as f64 / UNITS_PER_ONE / self.user_count.max(1) as f64
    }

    /// Like [`MetricSums::variance`], for the covariates.
    pub(super) fn covariate_variance(&self) -> f64 {
        self.covariance_of(self.covariate.sum, self.covariate.sum, self.covariate.sum_of_squares).max(0.0)
    }

    /// Returns the unbiased sample covariance of the values and the covariates.
    pub(super) fn covariance(&self) -> f64 {
        self.covariance_of(self.sum, self.covariate.sum, self.covariate.sum_of_products)
    }

    fn covariance_of(&self, first_sum: i128, second_sum: i128, sum_of_products: i128) -> f64 {
        if self.user_count < 2 {
            return 0.0;
        }
        // The deviations' products add up to `sum_of_products - first_sum * second_sum / count`. In floating point this
        // would cancel for large and similar values, so all but the remainders' product is computed with integers.
        let count = i128::from(self.user_count);
        let first_remainder = first_sum % count;
        let second_remainder = second_sum % count;
        let whole_part = sum_of_products
            .saturating_sub((first_sum / count).saturating_mul(second_sum))
            .saturating_sub((second_sum / count).saturating_mul(first_remainder));
        let fraction = first_remainder as f64 * second_remainder as f64 / count as f64;
        (whole_part as f64 - fraction) / (count - 1) as f64 / UNITS_PER_ONE.powi(2)
    }
}

impl AddAssign for MetricSums {
    fn add_assign(&mut self, other: MetricSums) {
        self.user_count = self.user_count.saturating_add(other.user_count);
        self.sum = self.sum.saturating_add(other.sum);
        self.sum_of_squares = self.sum_of_squares.saturating_add(other.sum_of_squares);
        self.excess = self.excess.saturating_add(other.excess);
        let covariate = &mut self.covariate;
        covariate.sum = covariate.sum.saturating_add(other.covariate.sum);
        covariate.sum_of_squares = covariate.sum_of_squares.saturating_add(other.covariate.sum_of_squares);
        covariate.sum_of_products = covariate.sum_of_products.saturating_add(other.covariate.sum_of_products);
    }
}

impl SubAssign for MetricSums {
    fn sub_assign(&mut self, other: MetricSums) {
        self.user_count = self.user_count.saturating_sub(other.user_count);
        self.sum = self.sum.saturating_sub(other.sum);
        self.sum_of_squares = self.sum_of_squares.saturating_sub(other.sum_of_squares);
        self.excess = self.excess.saturating_sub(other.excess);
        let covariate = &mut self.covariate;
        covariate.sum = covariate.sum.saturating_sub(other.covariate.sum);
        covariate.sum_of_squares = covariate.sum_of_squares.saturating_sub(other.covariate.sum_of_squares);
        covariate.sum_of_products = covariate.sum_of_products.saturating_sub(other.covariate.sum_of_products);
    }
}

impl Sum for MetricSums {
    fn sum<I: Iterator<Item = MetricSums>>(parts: I) -> MetricSums {
        let mut sums = MetricSums::default();
        for part in parts {
            sums += part;
        }
        sums
    }
}

impl FromIterator<f64> for MetricSums {
    /// Adds one user for each value.
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> MetricSums {
        values.into_iter().map(MetricSums::for_user).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_add_up_exactly_and_a_user_can_be_subtracted() {
        let mut sums = MetricSums::from_iter([0.1, 1e9]);
        sums += MetricSums::from_iter([-19.99, 0.0]);
        sums -= MetricSums::for_user(1e9);
        assert_eq!(sums, MetricSums::from_iter([0.0, -19.99, 0.1]));
        assert_eq!((sums.user_count(), sums.total()), (3, -19.89));
    }

    #[test]
    fn the_variance_of_large_and_similar_values_is_exact() {
        for offset in [0.0, 1e10, -1e10] {
            let sums = MetricSums::from_iter([1.0, 2.0, 4.0].map(|value| offset + value));
            assert!((sums.variance() - 7.0 / 3.0).abs() < 1e-12, "{offset}: {}", sums.variance());
        }
    }

    #[test]
    fn the_covariance_of_large_and_similar_values_is_exact() {
        let observe = |(value, covariate): (f64, f64)| {
            MetricSums::for_observation(UserObservation { value: 1e10 + value, covariate: covariate - 1e10 })
        };
        let sums: MetricSums = [(1.0, 3.0), (2.0, 1.0), (4.0, 6.0)].into_iter().map(observe).sum();
        assert!((sums.covariance() - 17.0 / 6.0).abs() < 1e-12, "{}", sums.covariance());
        assert!((sums.covariate_variance() - 19.0 / 3.0).abs() < 1e-12, "{}", sums.covariate_variance());
    }

    #[test]
    fn values_that_are_not_finite_leave_the_sums_finite() {
        let sums = MetricSums::from_iter([f64::NAN, f64::INFINITY, f64::MIN]);
        assert_eq!(sums, MetricSums::from_iter([0.0, MAX_VALUE, -MAX_VALUE]));
        assert_eq!(MetricSums::default().mean(), 0.0);
    }
}
