//! Clicks and purchases per shown item, with 95 % intervals.
//!
//! One user's impressions are not independent, so the variance is taken over users by the delta method (Deng, Knoblich
//! and Lu, "Applying the delta method in metric analytics", KDD 2018). It gives the effective sample size of a Wilson
//! interval, which stays within 0 to 1 for rare events.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::AddAssign;

/// The 97.5th percentile of the standard normal distribution.
const Z: f64 = 1.959_964;

/// The model version and the scenario by which outcomes are grouped.
pub type OutcomeGroupKey = (u64, Option<String>);
/// Sums for each group that has impressions.
pub type OutcomesByGroup = BTreeMap<OutcomeGroupKey, OutcomeSums>;

/// Counts of impressions, clicks and purchases, summed over users. They are integers, so the sums of shards can be
/// added in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutcomeSums {
    pub users: u64,
    pub impressions: u64,
    impressions_squared: u64,
    clicks: CountMoments,
    purchases: CountMoments,
}

/// Sums over users of a count, of its square, and of its product with the user's impressions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct CountMoments {
    count: u64,
    squared: u64,
    times_impressions: u64,
}

/// A share of the shown items, with its 95 % interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateEstimate {
    pub count: u64,
    pub rate: f64,
    pub low: f64,
    pub high: f64,
}

impl OutcomeSums {
    /// Returns the contribution of one user. Neither count may exceed `impressions`.
    pub fn for_user(impressions: u64, clicks: u64, purchases: u64) -> OutcomeSums {
        let moments = |count| CountMoments { count, squared: count * count, times_impressions: count * impressions };
        OutcomeSums {
            users: 1,
            impressions,
            impressions_squared: impressions * impressions,
            clicks: moments(clicks),
            purchases: moments(purchases),
        }
    }

    /// Returns the share of impressions that were followed by a positive event.
    pub fn clicks(&self) -> RateEstimate {
        self.rate(self.clicks)
    }

    /// Returns the share of impressions that were followed by a purchase.
    pub fn purchases(&self) -> RateEstimate {
        self.rate(self.purchases)
    }

    fn rate(&self, CountMoments { count, squared, times_impressions }: CountMoments) -> RateEstimate {
        if self.impressions == 0 {
            return RateEstimate { count, rate: 0.0, low: 0.0, high: 1.0 };
        }
        let users = self.users as f64;
        let impressions = self.impressions as f64;
        let rate = count as f64 / impressions;
        let bernoulli_variance = rate * (1.0 - rate);
        let effective_size = if self.users == 1 || bernoulli_variance == 0.0 {
            // The variance cannot be estimated, so each user counts as one observation.
            users
        } else {
            let residuals =
                squared as f64 - 2.0 * rate * times_impressions as f64 + rate * rate * self.impressions_squared as f64;
            let variance = residuals / (impressions * impressions) * users / (users - 1.0);
            bernoulli_variance / variance.max(bernoulli_variance / impressions)
        };

        // The Wilson score interval.
        let center = rate * effective_size + Z * Z / 2.0;
        let half_width = Z * (bernoulli_variance * effective_size + Z * Z / 4.0).sqrt();
        let denominator = effective_size + Z * Z;
        let low = (center - half_width) / denominator;
        let high = (center + half_width) / denominator;
        RateEstimate { count, rate, low: low.clamp(0.0, rate), high: high.clamp(rate, 1.0) }
    }
}

impl AddAssign for OutcomeSums {
    fn add_assign(&mut self, other: OutcomeSums) {
        self.users += other.users;
        self.impressions += other.impressions;
        self.impressions_squared += other.impressions_squared;
        for (sum, more) in [(&mut self.clicks, other.clicks), (&mut self.purchases, other.purchases)] {
            sum.count += more.count;
            sum.squared += more.squared;
            sum.times_impressions += more.times_impressions;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The interval in thousandths, for 100 users who saw 10 items each.
    fn interval(clicks: impl Fn(u64) -> u64) -> [f64; 2] {
        let mut sums = OutcomeSums::default();
        for user in 0..100 {
            sums += OutcomeSums::for_user(10, clicks(user), 0);
        }
        [sums.clicks().low, sums.clicks().high].map(|end| (end * 1_000.0).round())
    }

    #[test]
    fn clicks_from_few_users_give_a_wider_interval() {
        assert_eq!(interval(|_| 1), [83.0, 120.0], "expected the Wilson interval for 100 clicks in 1,000 impressions");
        assert_eq!(
            interval(|user| if user < 10 { 10 } else { 0 }),
            [55.0, 175.0],
            "expected the Wilson interval for a rate of 10 % in 99 impressions"
        );
        assert_eq!(interval(|_| 0), [0.0, 37.0], "expected the Wilson interval for 0 clicks in 100 impressions");
    }
}
