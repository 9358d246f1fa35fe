//! Caps the totals of single users, so that one wholesale order or one crawler cannot blur a verdict.
//!
//! This is winsorization (Kohavi, Deng, Longbotham and Xu, "Seven rules of thumb for web site experimenters", 2014).
//! The cap follows from the users of all arms together, so it needs no unit and favours no arm. It depends only on the
//! largest totals, so shards count in one pass, and the result is the same however the users are sharded. Covariates
//! are capped in the same way, or a single user would decide the slope of the adjustment.

use super::ExperimentMetric;
use super::results::ExperimentCounts;
use crate::codec::FieldSince35;
use crate::statistics::UserObservation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The number of positive totals that are kept for each metric. Ten outliers do not move their median.
const MAX_LARGEST_TOTALS: usize = 21;
/// The cap as a multiple of that median. Data without outliers stays below it.
const CAP_FACTOR: f64 = 2.0;
/// The list of the largest totals is pruned at this length, which is twice what its values and covariates can need.
const MAX_UNPRUNED_TOTALS: usize = 4 * MAX_LARGEST_TOTALS * ExperimentMetric::ALL.len();

/// One user's total on one metric.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct UserTotal {
    pub(super) metric: ExperimentMetric,
    pub(super) arm: usize,
    pub(super) value: f64,
    #[serde(with = "FieldSince35::<4>")]
    pub(super) covariate: f64,
}

/// Selects the value or the covariate of a total.
type TotalField = fn(&UserTotal) -> f64;
const VALUE: TotalField = |total| total.value;
const COVARIATE: TotalField = |total| total.covariate;

/// Returns the indexes of a metric's [`MAX_LARGEST_TOTALS`] totals with the largest positive `field`, largest first.
fn largest_indexes(totals: &[UserTotal], metric: ExperimentMetric, field: TotalField) -> Vec<usize> {
    let mut indexes = Vec::from_iter(0..totals.len());
    indexes.retain(|&index| totals[index].metric == metric && field(&totals[index]) > 0.0);
    indexes.sort_by(|&first, &second| field(&totals[second]).total_cmp(&field(&totals[first])));
    indexes.truncate(MAX_LARGEST_TOTALS);
    indexes
}

/// Returns the cap of a metric's `field`, which is infinite if no user's is positive.
fn cap_of(totals: &[UserTotal], metric: ExperimentMetric, field: TotalField) -> f64 {
    let indexes = largest_indexes(totals, metric, field);
    indexes.get(indexes.len() / 2).map_or(f64::INFINITY, |&median| CAP_FACTOR * field(&totals[median]))
}

impl ExperimentCounts {
    /// Maintains a list that includes the totals with the largest values and the largest covariates of each metric.
    pub(super) fn keep_if_among_largest(&mut self, total: UserTotal) {
        if total.value > 0.0 || total.covariate > 0.0 {
            self.largest_totals.push(total);
        }
        if self.largest_totals.len() < MAX_UNPRUNED_TOTALS {
            return;
        }
        let mut kept_indexes = BTreeSet::new();
        for metric in ExperimentMetric::ALL {
            kept_indexes.extend(largest_indexes(&self.largest_totals, metric, VALUE));
            kept_indexes.extend(largest_indexes(&self.largest_totals, metric, COVARIATE));
        }
        self.largest_totals = kept_indexes.into_iter().map(|index| self.largest_totals[index]).collect();
    }

    /// Applies the caps of each metric. Call it once all shards have been added.
    pub fn cap_outliers(&mut self) {
        let totals = std::mem::take(&mut self.largest_totals);
        for metric in ExperimentMetric::ALL {
            let value_cap = cap_of(&totals, metric, VALUE);
            let covariate_cap = cap_of(&totals, metric, COVARIATE);
            for &UserTotal { arm, value, covariate, .. } in totals.iter().filter(|total| total.metric == metric) {
                let capped = UserObservation { value: value.min(value_cap), covariate: covariate.min(covariate_cap) };
                if let Some(arm) = self.arms.get_mut(arm) {
                    arm.get_mut(metric).cap_user(UserObservation { value, covariate }, capped);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::experiment::EarlierOutcome;
    use crate::experiment::results::{ArmCounts, PerMetric};
    use crate::results::REVENUE_SCALE;
    use crate::statistics::{MeanComparison, Verdict};

    /// Counts users, each an arm and a revenue, who are spread over `shard_count` shards.
    fn count(users: &[(usize, f64)], shard_count: usize) -> ExperimentCounts {
        count_with_history(users, &vec![0.0; users.len()], shard_count)
    }

    fn count_with_history(users: &[(usize, f64)], earlier_revenues: &[f64], shard_count: usize) -> ExperimentCounts {
        let mut total = ExperimentCounts::new(0, vec![ArmCounts::default(); 2]);
        let mut shards = vec![total.clone(); shard_count];
        for (index, &(arm, revenue)) in users.iter().enumerate() {
            let totals = PerMetric { clicks: 1.0, revenue, ..PerMetric::default() };
            let scaled_revenue = (earlier_revenues[index] * REVENUE_SCALE) as u64;
            shards[index % shard_count].add_user(arm, totals, EarlierOutcome { scaled_revenue, ..Default::default() });
        }
        for shard in shards {
            total.add_shard(codec::decode("counts", &codec::encode(&shard)).unwrap());
        }
        total.cap_outliers();
        total
    }

    #[test]
    fn a_few_huge_totals_change_the_sum_but_not_the_verdict_on_any_number_of_shards() {
        let mut users = [vec![(0, 40.0); 30], vec![(0, 0.0); 270], vec![(1, 40.0); 120], vec![(1, 0.0); 180]].concat();
        assert!(count(&users, 1).arms.iter().all(|arm| arm.revenue.excess() == 0.0));

        users.extend([(0, 1e6); 10]);
        let counts = count(&users, 1);
        let control = counts.arms[0].revenue;
        assert_eq!((control.total(), control.mean()), (10_001_200.0, 2_000.0 / 310.0));
        assert_eq!(MeanComparison::new(&control, &counts.arms[1].revenue, 1).verdict(), Verdict::Higher);
        assert_eq!(count(&users, 7), counts);
        assert_eq!(codec::decode::<ExperimentCounts>("counts", &codec::encode(&counts)).unwrap(), counts);
    }

    #[test]
    fn a_huge_earlier_order_does_not_spoil_the_adjustment_on_any_number_of_shards() {
        let mut users = Vec::from_iter((0..2_000).map(|user| (user % 2, (user % 101 + user % 7) as f64)));
        let mut earlier_revenues = Vec::from_iter((0..2_000).map(|user| f64::from(user % 101)));
        // One user was an outlier only before, one only now, and one at both times.
        users.extend([(0, 0.0), (1, 1e6), (0, 1e6)]);
        earlier_revenues.extend([1e7, 0.0, 1e7]);
        let width = |counts: &ExperimentCounts| {
            let comparison = MeanComparison::new(&counts.arms[0].revenue, &counts.arms[1].revenue, 1);
            comparison.sequential_interval.unwrap().width()
        };
        let adjusted = count_with_history(&users, &earlier_revenues, 1);
        assert!(width(&adjusted) < 0.3 * width(&count(&users, 1)));
        assert_eq!(count_with_history(&users, &earlier_revenues, 7), adjusted);
    }
}
