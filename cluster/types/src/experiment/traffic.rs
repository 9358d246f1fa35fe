//! What an experiment would have counted in a collection's recent traffic, and how long one will need.

use super::results::{ArmCounts, ExperimentCounts};
use super::{ExperimentDefinition, ExperimentMetric};
use crate::statistics::{MetricSums, required_effective_users};
use crate::{DAY_MS, SLOTS};
use serde::{Deserialize, Serialize};

/// The period that a sample covers. It has whole weeks, because weekdays differ.
pub const SAMPLED_DAYS: i64 = 28;
/// Fewer effective users say too little about the spread of a metric for an estimate.
const MIN_EFFECTIVE_USERS: f64 = 10.0;

/// The recent totals of the users of some slots. Slots are hashes, so their users are a random sample.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrafficSample {
    /// The number of slots that were read, out of [`SLOTS`].
    pub slot_count: u32,
    /// What an experiment counts by default. All users are in one arm.
    pub backend: ExperimentCounts,
    /// What an experiment counts if it also trusts the events that browsers send.
    pub with_browsers: ExperimentCounts,
    /// The time of the first event that names a list, even before the period. It is `i64::MAX` without one.
    pub first_click_ms: i64,
    /// Likewise for the first purchase with a price.
    pub first_revenue_ms: i64,
    /// The time of the first event of the goal, if there is one.
    #[serde(with = "crate::codec::FieldSince36::<6>")]
    pub first_goal_ms: Option<i64>,
}

/// A deciding metric, and whose events count for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricChoice {
    pub metric: ExperimentMetric,
    pub trust_browsers: bool,
}

impl TrafficSample {
    /// Creates an empty sample whose period ends at `now_ms`.
    pub fn new(now_ms: i64) -> TrafficSample {
        let counts = ExperimentCounts::new(now_ms, vec![ArmCounts::default()]);
        TrafficSample {
            slot_count: 0,
            backend: counts.clone(),
            with_browsers: counts,
            first_click_ms: i64::MAX,
            first_revenue_ms: i64::MAX,
            first_goal_ms: None,
        }
    }

    /// Sums the samples of all shards, and caps outliers as an experiment does.
    pub fn from_shards(shards: Vec<TrafficSample>) -> TrafficSample {
        let mut total = TrafficSample::new(i64::MAX);
        for shard in shards {
            total.slot_count += shard.slot_count;
            total.backend.add_shard(shard.backend);
            total.with_browsers.add_shard(shard.with_browsers);
            total.first_click_ms = total.first_click_ms.min(shard.first_click_ms);
            total.first_revenue_ms = total.first_revenue_ms.min(shard.first_revenue_ms);
            total.first_goal_ms = total.first_goal_ms.into_iter().chain(shard.first_goal_ms).min();
        }
        total.backend.cap_outliers();
        total.with_browsers.cap_outliers();
        total
    }

    /// Returns the start of the period, in milliseconds since 1970.
    pub fn start_ms(&self) -> i64 {
        self.backend.counted_at_ms - SAMPLED_DAYS * DAY_MS
    }

    /// Returns true if an experiment with this choice would have counted anything.
    pub fn has_events(&self, choice: MetricChoice) -> bool {
        self.sums(choice).total() > 0.0
    }

    /// Returns the first of `metrics` that has events. Browsers are trusted only if the backend reports none of them.
    /// Without recent events, older orders suggest total revenue.
    pub fn suggest(&self, metrics: &[ExperimentMetric]) -> Option<MetricChoice> {
        for trust_browsers in [false, true] {
            for &metric in metrics {
                let choice = MetricChoice { metric, trust_browsers };
                if self.has_events(choice) {
                    return Some(choice);
                }
            }
        }
        let has_old_revenue = self.first_revenue_ms < self.start_ms();
        has_old_revenue.then_some(MetricChoice { metric: ExperimentMetric::TotalRevenue, trust_browsers: false })
    }

    /// Returns the days that an experiment on all users needs to show a relative `lift`, or `None` if too few of them
    /// have events.
    pub fn required_days(&self, definition: &ExperimentDefinition, lift: f64) -> Option<u32> {
        let metric = definition.metric;
        let sums = self.sums(MetricChoice { metric, trust_browsers: definition.attribution.trust_browsers });
        let first_ms = match metric {
            ExperimentMetric::TotalRevenue => self.first_revenue_ms,
            ExperimentMetric::Goal => self.first_goal_ms?,
            ExperimentMetric::Clicks | ExperimentMetric::Purchases | ExperimentMetric::Revenue => self.first_click_ms,
        };
        // A few hours do not show a day's traffic, so they count as a whole day.
        let observed_ms = self.backend.counted_at_ms.saturating_sub(first_ms).clamp(DAY_MS, SAMPLED_DAYS * DAY_MS);
        // All slots together collect the sample's events in a fraction of its time.
        extrapolate_days(definition, sums, observed_ms * i64::from(self.slot_count) / i64::from(SLOTS), lift)
    }

    fn sums(&self, choice: MetricChoice) -> MetricSums {
        let counts = if choice.trust_browsers { &self.with_browsers } else { &self.backend };
        counts.sum_of_arms(choice.metric)
    }
}

impl ExperimentCounts {
    /// Returns the days from `started_ms` that a running experiment needs to show a relative `lift`, judging by its own
    /// users. It is `None` on the first day, and while too few of them have events.
    pub fn required_days(&self, definition: &ExperimentDefinition, started_ms: i64, lift: f64) -> Option<u32> {
        let observed_ms = self.counted_at_ms.saturating_sub(started_ms);
        if observed_ms < DAY_MS {
            return None;
        }
        extrapolate_days(definition, self.sum_of_arms(definition.metric), observed_ms, lift)
    }

    fn sum_of_arms(&self, metric: ExperimentMetric) -> MetricSums {
        self.arms.iter().map(|arm| *arm.get(metric)).sum()
    }
}

/// Returns the days until a lift shows, if every `observed_ms` bring further users like those of `sums`.
fn extrapolate_days(definition: &ExperimentDefinition, sums: MetricSums, observed_ms: i64, lift: f64) -> Option<u32> {
    let observed_users = sums.effective_user_count();
    if observed_users < MIN_EFFECTIVE_USERS {
        return None;
    }
    let weights: Vec<f64> = definition.arms.iter().map(|arm| f64::from(arm.weight)).collect();
    let period_count = required_effective_users(&weights, lift)? * sums.unexplained_share() / observed_users;
    Some((period_count * observed_ms as f64 / DAY_MS as f64).ceil() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::EarlierOutcome;
    use crate::experiment::ExperimentMetric::{Clicks, TotalRevenue};
    use crate::experiment::results::PerMetric;
    use crate::experiment::tests::definition;

    const CLICK: PerMetric<f64> =
        PerMetric { clicks: 1.0, purchases: 0.0, revenue: 0.0, total_revenue: 0.0, goal: 0.0 };

    #[test]
    fn browsers_are_suggested_only_if_the_backend_reports_nothing() {
        let metrics = [TotalRevenue, Clicks];
        let mut sample = TrafficSample::new(0);
        assert_eq!(sample.suggest(&metrics), None);
        sample.with_browsers.add_user(0, PerMetric { total_revenue: 9.0, ..CLICK }, Default::default());
        assert_eq!(sample.suggest(&metrics), Some(MetricChoice { metric: TotalRevenue, trust_browsers: true }));
        sample.backend.add_user(0, CLICK, Default::default());
        assert_eq!(sample.suggest(&metrics), Some(MetricChoice { metric: Clicks, trust_browsers: false }));
    }

    #[test]
    fn the_duration_follows_the_rate_of_the_whole_collection() {
        let definition = definition(&[1, 1]);
        let mut sample =
            TrafficSample { slot_count: u32::from(SLOTS), first_click_ms: 0, ..TrafficSample::new(10 * DAY_MS) };
        assert_eq!(sample.required_days(&definition, 0.1), None);
        for _ in 0..1_000 {
            sample.backend.add_user(0, CLICK, Default::default());
        }
        // About 7,500 users must click, and 100 do so each day.
        let days = sample.required_days(&definition, 0.1).unwrap();
        assert!((70..=80).contains(&days), "{days}");
        assert_eq!(sample.backend.required_days(&definition, 0, 0.1), Some(days));
        sample.slot_count /= 4;
        assert_eq!(sample.required_days(&definition, 0.1), Some(days.div_ceil(4)));
    }

    #[test]
    fn predictable_users_shorten_the_duration() {
        let days = |earlier_click_count: u32| {
            let mut counts = ExperimentCounts::new(10 * DAY_MS, vec![ArmCounts::default()]);
            for user in 0..1_000 {
                let click_count = earlier_click_count * (user % 2);
                counts.add_user(0, CLICK, EarlierOutcome { click_count, ..EarlierOutcome::default() });
            }
            counts.required_days(&definition(&[1, 1]), 0, 0.1).unwrap()
        };
        assert_eq!(days(3), days(0).div_ceil(2));
    }
}
