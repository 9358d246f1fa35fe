//! Caps the totals of single users, so that one wholesale order or one crawler cannot blur a verdict (decision 0112).
//!
//! This is winsorization (Kohavi, Deng, Longbotham and Xu, "Seven rules of thumb for web site experimenters", 2014).
//! The cap follows from the users of all arms together, so it needs no unit and favours no arm. It depends only on the
//! largest totals, so shards count in one pass, and the result is the same however the users are sharded.

use super::ExperimentMetric;
use super::results::ExperimentCounts;
use serde::{Deserialize, Serialize};

/// The number of positive totals that are kept for each metric. Ten outliers do not move their median.
const MAX_LARGEST_TOTALS: usize = 21;
/// The cap as a multiple of that median. Data without outliers stays below it.
const CAP_FACTOR: f64 = 2.0;

/// One user's total on one metric.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct UserTotal {
    pub(super) metric: ExperimentMetric,
    pub(super) arm: usize,
    pub(super) value: f64,
}

impl ExperimentCounts {
    /// Maintains the largest positive totals of each metric, in one list that is sorted by descending value.
    pub(super) fn keep_if_among_largest(&mut self, total: UserTotal) {
        if total.value <= 0.0 {
            return;
        }
        let position = self.largest_totals.partition_point(|other| other.value >= total.value);
        self.largest_totals.insert(position, total);
        let mut of_metric = self.largest_totals.iter().enumerate().filter(|(_, other)| other.metric == total.metric);
        if let Some((index, _)) = of_metric.nth(MAX_LARGEST_TOTALS) {
            self.largest_totals.remove(index);
        }
    }

    /// Applies the cap of each metric. Call it once all shards have been added.
    pub fn cap_outliers(&mut self) {
        let largest_totals = std::mem::take(&mut self.largest_totals);
        for metric in ExperimentMetric::ALL {
            let totals: Vec<&UserTotal> = largest_totals.iter().filter(|total| total.metric == metric).collect();
            let Some(median) = totals.get(totals.len() / 2) else { continue };
            let cap = CAP_FACTOR * median.value;
            for outlier in totals.iter().filter(|total| total.value > cap) {
                if let Some(arm) = self.arms.get_mut(outlier.arm) {
                    arm.get_mut(metric).cap_user(outlier.value, cap);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::experiment::results::{ArmCounts, PerMetric};
    use crate::statistics::{MeanComparison, Verdict};

    /// Counts users, each an arm and a revenue, who are spread over `shard_count` shards.
    fn count(users: &[(usize, f64)], shard_count: usize) -> ExperimentCounts {
        let mut total = ExperimentCounts::new(0, vec![ArmCounts::default(); 2]);
        let mut shards = vec![total.clone(); shard_count];
        for (index, &(arm, revenue)) in users.iter().enumerate() {
            shards[index % shard_count].add_user(arm, PerMetric { clicks: 1.0, revenue, ..PerMetric::default() });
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
}
