//! The sums from which the mean and the variance of a per-user metric follow.

use crate::codec::FieldSince34;
use serde::{Deserialize, Serialize};
use std::iter::Sum;
use std::ops::{AddAssign, SubAssign};

/// Values are stored as multiples of 1/10,000, the smallest minor unit of any currency in ISO 4217.
const UNITS_PER_ONE: f64 = 1e4;
/// The largest magnitude of one user's value. The squares of 100 million such values still fit into the sums.
const MAX_VALUE: f64 = 1e11;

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
}

impl MetricSums {
    /// Returns the contribution of one user whose total is `value`. A user who did nothing must be added with 0.
    ///
    /// The value is rounded to four decimals and limited to ±10¹¹. NaN counts as 0.
    pub fn for_user(value: f64) -> MetricSums {
        let units = i128::from((value.clamp(-MAX_VALUE, MAX_VALUE) * UNITS_PER_ONE).round() as i64);
        MetricSums { user_count: 1, sum: units, sum_of_squares: units * units, excess: 0 }
    }

    /// Makes a user who was added with `value` count with the lower `cap` in the mean and the variance.
    pub fn cap_user(&mut self, value: f64, cap: f64) {
        let original = MetricSums::for_user(value);
        let capped = MetricSums::for_user(cap);
        *self -= original;
        *self += MetricSums { excess: u64::try_from(original.sum - capped.sum).unwrap_or_default(), ..capped };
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

    /// Returns the unbiased sample variance of the users' values, or 0 if there are fewer than two users.
    pub(super) fn variance(&self) -> f64 {
        if self.user_count < 2 {
            return 0.0;
        }
        // The sum of the squared deviations is `sum_of_squares - sum² / count`. In floating point this would
        // cancel for large and similar values, so all of it but `remainder² / count` is computed with integers.
        let count = i128::from(self.user_count);
        let whole_mean = self.sum / count;
        let remainder = self.sum % count;
        let whole_correction = whole_mean.saturating_mul(self.sum.saturating_add(remainder));
        let around_whole_mean = self.sum_of_squares.saturating_sub(whole_correction);
        let squared_deviations = around_whole_mean as f64 - (remainder as f64).powi(2) / count as f64;
        squared_deviations.max(0.0) / (count - 1) as f64 / UNITS_PER_ONE.powi(2)
    }
}

impl AddAssign for MetricSums {
    fn add_assign(&mut self, other: MetricSums) {
        self.user_count = self.user_count.saturating_add(other.user_count);
        self.sum = self.sum.saturating_add(other.sum);
        self.sum_of_squares = self.sum_of_squares.saturating_add(other.sum_of_squares);
        self.excess = self.excess.saturating_add(other.excess);
    }
}

impl SubAssign for MetricSums {
    fn sub_assign(&mut self, other: MetricSums) {
        self.user_count = self.user_count.saturating_sub(other.user_count);
        self.sum = self.sum.saturating_sub(other.sum);
        self.sum_of_squares = self.sum_of_squares.saturating_sub(other.sum_of_squares);
        self.excess = self.excess.saturating_sub(other.excess);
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
    fn values_that_are_not_finite_leave_the_sums_finite() {
        let sums = MetricSums::from_iter([f64::NAN, f64::INFINITY, f64::MIN]);
        assert_eq!(sums, MetricSums::from_iter([0.0, MAX_VALUE, -MAX_VALUE]));
        assert_eq!(MetricSums::default().mean(), 0.0);
    }
}
