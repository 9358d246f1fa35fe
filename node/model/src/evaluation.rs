//! Offline evaluation: mean metrics with confidence intervals, breakdowns by popularity, and catalog coverage.
//!
//! [`MetricSums`] are added field by field over the [reduction tree](crate::reduction_tree), so the result does not
//! depend on which worker evaluated which users. Exposure counts per item are integers and can be added in any order.
//! An [`EvaluationReport`] is computed from both.
//!
//! Confidence intervals are percentiles of a Poisson bootstrap over users (Chamandy, Muralidharan, Najmi, Naidu 2012,
//! *Estimating uncertainty for massive data streams*). In each of the [`BOOTSTRAP_RESAMPLES`] resamples, a user is
//! counted a Poisson(1) number of times. That number depends only on the user's hash and the resample's index, so no
//! worker needs to know the total number of users.
use crate::metrics::{METRIC_FIELD_COUNT, RankingMetrics};
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng, SeedableRng},
};
use serde::{Deserialize, Serialize};

/// The number of bootstrap resamples.
pub const BOOTSTRAP_RESAMPLES: usize = 200;
/// The strata into which users and items are grouped by their number of training positives: the lower bound and the
/// label of each.
pub const STRATA: [(u32, &str); 4] = [(1, "1-4"), (5, "5-19"), (20, "20-99"), (100, "100+")];

/// The fraction of resamples outside each end of a 95 % confidence interval.
const TAIL_PROBABILITY: f64 = 0.025;
/// The number of sums per item stratum: the users with a held-out item in it, and their recalls.
const ITEM_STRATUM_FIELDS: usize = 2;

/// Returns the index of the stratum in [`STRATA`] for a user or item with this many positives.
#[must_use]
pub fn stratum_index(positives: u32) -> usize {
    STRATA.iter().rposition(|(lower_bound, _)| *lower_bound <= positives).unwrap_or(0)
}

/// One user's recommendations together with the user's held-out items.
#[derive(Clone, Copy, Debug)]
pub struct EvaluatedList<'a> {
    /// The recommended items, best first.
    pub list: &'a [u32],
    /// The held-out items that the model knows, sorted.
    pub relevant_items: &'a [u32],
    /// The number of all held-out items, including those that the model does not know.
    pub relevant_count: usize,
    /// The number of the user's positives in the training data.
    pub positives: u32,
    /// How often the user counts in each resample; see [`bootstrap_weights`].
    pub bootstrap_weights: &'a [u8; BOOTSTRAP_RESAMPLES],
}

/// The popularity of the ranked items in the training data.
#[derive(Clone, Copy, Debug)]
pub struct ItemCounts<'a> {
    /// The number of positives of each item, indexed by item number.
    pub positives: &'a [u32],
    /// The number of users in the training data.
    pub users: u64,
}

/// Returns how often a user counts in each resample: Poisson(1) numbers that depend only on `user_hash`.
#[must_use]
pub fn bootstrap_weights(user_hash: u64) -> [u8; BOOTSTRAP_RESAMPLES] {
    let mut rng = SplitMix64::seed_from_u64(user_hash);
    std::array::from_fn(|_| poisson(rng.next_u64()))
}

/// Turns 64 random bits into a Poisson(1) number by inverting the distribution function.
fn poisson(bits: u64) -> u8 {
    /// The distribution function `e^-1 (1/0! + ... + 1/k!)` for k = 0 to 9. The remaining probability is about 10^-7.
    const CDF: [f64; 10] = [
        0.367_879_441_171_442_33,
        0.735_758_882_342_884_7,
        0.919_698_602_928_605_8,
        0.981_011_843_123_846_2,
        0.996_340_153_172_656_3,
        0.999_405_815_182_418_3,
        0.999_916_758_850_711_9,
        0.999_989_750_803_325_3,
        0.999_998_874_797_402,
        0.999_999_888_574_521_6,
    ];
    let uniform = (bits >> 11) as f64 / (1u64 << 53) as f64;
    CDF.iter().filter(|probability| uniform >= **probability).count() as u8
}

/// Metrics summed over users, at one cutoff.
#[derive(Clone, Debug, PartialEq)]
pub struct MetricSums {
    overall: RankingMetrics,
    by_user: [RankingMetrics; STRATA.len()],
    by_item: [[f64; ITEM_STRATUM_FIELDS]; STRATA.len()],
    surprisal: f64,
    resampled: Vec<RankingMetrics>,
}

impl Default for MetricSums {
    fn default() -> Self {
        Self {
            overall: RankingMetrics::default(),
            by_user: Default::default(),
            by_item: Default::default(),
            surprisal: 0.0,
            resampled: vec![RankingMetrics::default(); BOOTSTRAP_RESAMPLES],
        }
    }
}

impl MetricSums {
    /// The length of the result of [`Self::to_vec`].
    pub const LEN: usize =
        METRIC_FIELD_COUNT * (1 + STRATA.len() + BOOTSTRAP_RESAMPLES) + ITEM_STRATUM_FIELDS * STRATA.len() + 1;

    /// Evaluates the first `k` items of a user's list and adds the metrics. A user without held-out items is skipped.
    pub fn add(&mut self, user: &EvaluatedList<'_>, item_counts: &ItemCounts<'_>, k: usize) {
        if user.relevant_count == 0 || k == 0 {
            return;
        }
        let list = &user.list[..k.min(user.list.len())];
        let is_hit = |item: &u32| user.relevant_items.binary_search(item).is_ok();
        let positives = |item: u32| item_counts.positives.get(item as usize).copied().unwrap_or(0);

        let metrics = RankingMetrics::from_hits(list.iter().map(is_hit), user.relevant_count, k);
        self.overall = self.overall.plus(metrics);
        let user_stratum = &mut self.by_user[stratum_index(user.positives)];
        *user_stratum = user_stratum.plus(metrics);

        let mut relevant_by_stratum = [0u32; STRATA.len()];
        // An item without positives belongs to no stratum.
        for item in user.relevant_items.iter().filter(|item| positives(**item) > 0) {
            relevant_by_stratum[stratum_index(positives(*item))] += 1;
        }
        let mut hits_by_stratum = [0u32; STRATA.len()];
        for item in list.iter().filter(|item| is_hit(item) && positives(**item) > 0) {
            hits_by_stratum[stratum_index(positives(*item))] += 1;
        }
        for (stratum, [user_count, recall_sum]) in self.by_item.iter_mut().enumerate() {
            if relevant_by_stratum[stratum] > 0 {
                *user_count += 1.0;
                *recall_sum += f64::from(hits_by_stratum[stratum]) / f64::from(relevant_by_stratum[stratum]);
            }
        }

        let surprisal = |item: &u32| (item_counts.users.max(1) as f64 / f64::from(positives(*item).max(1))).log2();
        self.surprisal += list.iter().map(surprisal).sum::<f64>() / list.len().max(1) as f64;

        for (resample, &weight) in self.resampled.iter_mut().zip(user.bootstrap_weights) {
            if weight > 0 {
                *resample = resample.plus_scaled(f64::from(weight), metrics);
            }
        }
    }

    /// Returns true if no user had held-out items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.overall.users == 0.0
    }

    /// Flattens the sums into [`Self::LEN`] numbers, which can be added element by element to those of other workers.
    #[must_use]
    pub fn to_vec(&self) -> Vec<f64> {
        let metrics = std::iter::once(&self.overall).chain(&self.by_user).chain(&self.resampled);
        let mut numbers: Vec<f64> = metrics.flat_map(|metrics| metrics.to_array()).collect();
        numbers.extend(self.by_item.as_flattened());
        numbers.push(self.surprisal);
        numbers
    }

    /// Reverses [`Self::to_vec`]. Returns `None` unless there are exactly [`Self::LEN`] numbers.
    #[must_use]
    pub fn from_slice(numbers: &[f64]) -> Option<Self> {
        if numbers.len() != Self::LEN {
            return None;
        }
        let (metrics, rest) = numbers.split_at(METRIC_FIELD_COUNT * (1 + STRATA.len() + BOOTSTRAP_RESAMPLES));
        let mut metrics = metrics.as_chunks().0.iter().map(|fields| RankingMetrics::from_array(*fields));
        let mut sums = Self { overall: metrics.next()?, ..Self::default() };
        for (sum, metrics) in sums.by_user.iter_mut().chain(&mut sums.resampled).zip(metrics) {
            *sum = metrics;
        }
        let (by_item, surprisal) = rest.split_at(ITEM_STRATUM_FIELDS * STRATA.len());
        sums.by_item.as_flattened_mut().copy_from_slice(by_item);
        sums.surprisal = *surprisal.first()?;
        Some(sums)
    }

    /// Returns the lower and upper bounds of the 95 % confidence interval of every mean. Their `users` fields are the
    /// same percentiles of the resamples' sizes.
    fn confidence_interval(&self) -> (RankingMetrics, RankingMetrics) {
        let resampled: Vec<[f64; METRIC_FIELD_COUNT]> =
            self.resampled.iter().map(|sums| sums.means().to_array()).filter(|means| means[0] > 0.0).collect();
        let mut low = [0.0; METRIC_FIELD_COUNT];
        let mut high = [0.0; METRIC_FIELD_COUNT];
        for field in 0..METRIC_FIELD_COUNT {
            let mut values: Vec<f64> = resampled.iter().map(|means| means[field]).collect();
            values.sort_unstable_by(f64::total_cmp);
            let tail = (values.len() as f64 * TAIL_PROBABILITY) as usize;
            low[field] = values.get(tail).copied().unwrap_or(0.0);
            high[field] = values.iter().rev().nth(tail).copied().unwrap_or(0.0);
        }
        (RankingMetrics::from_array(low), RankingMetrics::from_array(high))
    }
}

/// The results of an evaluation at one cutoff.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EvaluationReport {
    /// Number of top items evaluated in each list.
    pub cutoff: u16,
    /// The means over all users who have held-out items.
    pub means: RankingMetrics,
    /// The lower bounds of the means' 95 % confidence intervals.
    pub low: RankingMetrics,
    /// The upper bounds of the means' 95 % confidence intervals.
    pub high: RankingMetrics,
    /// The means over the users in each of the [`STRATA`].
    pub by_user: [RankingMetrics; STRATA.len()],
    /// For the items in each of the [`STRATA`]: the number of users with such a held-out item, and their mean recall of
    /// these items.
    pub by_item: [(f64, f64); STRATA.len()],
    /// The fraction of items that appear in at least one list.
    pub coverage: f64,
    /// The Gini coefficient of the items' exposure: 0 if all items appear equally often, near 1 if only one appears.
    pub gini: f64,
    /// The self-information `log2(users / positives of the item)` in bits (Zhou et al. 2010), averaged over each list
    /// and then over users.
    pub novelty: f64,
}

impl EvaluationReport {
    /// Builds the report from the sums over all users. `exposure_counts` holds, for each item, the number of lists that
    /// contain it.
    #[must_use]
    pub fn new(cutoff: u16, sums: &MetricSums, exposure_counts: &[u32]) -> Self {
        let (low, high) = sums.confidence_interval();
        Self {
            cutoff,
            means: sums.overall.means(),
            low,
            high,
            by_user: sums.by_user.map(RankingMetrics::means),
            by_item: sums.by_item.map(|[users, recall]| (users, recall / users.max(1.0))),
            coverage: exposure_counts.iter().filter(|count| **count > 0).count() as f64
                / exposure_counts.len().max(1) as f64,
            gini: gini(exposure_counts),
            novelty: sums.surprisal / sums.overall.users.max(1.0),
        }
    }

    /// Returns every metric with its name, such as `recall@20`, `recall@20.low`, `recall@20.users.5-19`,
    /// `recall@20.items.100+` or `gini@20`. Empty strata are omitted.
    pub fn named_metrics(&self) -> impl Iterator<Item = (String, f64)> + '_ {
        let k = self.cutoff;
        let mut named = Vec::new();
        for (metrics, suffix) in [(self.means, ""), (self.low, ".low"), (self.high, ".high")] {
            for (name, value) in metrics.named_values() {
                named.push((format!("{name}@{k}{suffix}"), value));
            }
        }
        for (name, value) in [("coverage", self.coverage), ("gini", self.gini), ("novelty", self.novelty)] {
            named.push((format!("{name}@{k}"), value));
        }
        for (metrics, (_, stratum)) in self.by_user.iter().zip(STRATA) {
            if metrics.users > 0.0 {
                named.push((format!("users@{k}.users.{stratum}"), metrics.users));
                named.push((format!("recall@{k}.users.{stratum}"), metrics.recall));
                named.push((format!("ndcg@{k}.users.{stratum}"), metrics.ndcg));
            }
        }
        for (&(users, recall), (_, stratum)) in self.by_item.iter().zip(STRATA) {
            if users > 0.0 {
                named.push((format!("users@{k}.items.{stratum}"), users));
                named.push((format!("recall@{k}.items.{stratum}"), recall));
            }
        }
        named.into_iter()
    }
}

/// Returns the Gini coefficient of the counts, or 0 if all of them are 0.
fn gini(exposure_counts: &[u32]) -> f64 {
    let mut counts = exposure_counts.to_vec();
    counts.sort_unstable();
    let item_count = counts.len() as f64;
    let total: f64 = counts.iter().map(|count| f64::from(*count)).sum();
    if total == 0.0 {
        return 0.0;
    }
    let rank_weighted_total: f64 =
        counts.iter().zip(1u32..).map(|(count, rank)| f64::from(*count) * f64::from(rank)).sum();
    2.0 * rank_weighted_total / (item_count * total) - (item_count + 1.0) / item_count
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Scrambles a user's number, as a stand-in for the hash of the user's id.
    fn user_hash(user: u64) -> u64 {
        // SplitMix64 adds this increment to its state before it scrambles it.
        const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;
        SplitMix64::seed_from_u64(user.wrapping_sub(INCREMENT)).next_u64()
    }

    fn evaluate(users: &[(Vec<u32>, Vec<u32>)], positives: &[u32], k: usize) -> MetricSums {
        let mut sums = MetricSums::default();
        for (user, (list, relevant)) in users.iter().enumerate() {
            let weights = bootstrap_weights(user_hash(user as u64));
            let evaluated = EvaluatedList {
                list,
                relevant_items: relevant,
                relevant_count: relevant.len(),
                positives: 1 + user as u32 % 30,
                bootstrap_weights: &weights,
            };
            sums.add(&evaluated, &ItemCounts { positives, users: 1_000 }, k);
        }
        sums
    }

    #[test]
    fn bootstrap_weights_follow_a_poisson_distribution_with_mean_one() {
        let drawn: Vec<u8> = (0..500u64).flat_map(|user| bootstrap_weights(user_hash(user))).collect();
        let frequency = |wanted: u8| drawn.iter().filter(|drawn| **drawn == wanted).count() as f64 / drawn.len() as f64;
        for (value, expected) in [(0, 0.3679), (1, 0.3679), (2, 0.1839), (3, 0.0613)] {
            assert!((frequency(value) - expected).abs() < 0.01, "{value}: {}", frequency(value));
        }
        let mean = drawn.iter().map(|drawn| f64::from(*drawn)).sum::<f64>() / drawn.len() as f64;
        assert!((mean - 1.0).abs() < 0.01, "{mean}");
    }

    #[test]
    fn the_interval_is_as_wide_as_theory_says() {
        // Half of 2,000 users have a hit. The standard error is sqrt(0.25 / 2000) = 0.0112, and the interval is 3.92
        // standard errors wide.
        let users: Vec<_> = (0..2_000).map(|user| (vec![1], vec![1 + user % 2])).collect();
        let report = EvaluationReport::new(1, &evaluate(&users, &[9; 3], 1), &[0, 2_000, 0]);
        assert_eq!(report.means.recall, 0.5);
        let width = report.high.recall - report.low.recall;
        assert!((0.030..0.060).contains(&width), "{width}");
        assert!((report.low.recall..report.high.recall).contains(&0.5));
    }

    #[test]
    fn the_report_breaks_recall_down_by_stratum_and_measures_coverage() {
        let positives = [1, 10, 50, 500];
        // The first user has one positive, and the list contains one of two held-out items. The second user has two
        // positives and no hit.
        let users = [(vec![3, 2], vec![0, 3]), (vec![3, 2], vec![1])];
        let report = EvaluationReport::new(2, &evaluate(&users, &positives, 2), &[0, 0, 2, 2]);
        assert_eq!((report.by_user[0].users, report.by_user[0].recall), (2.0, 0.25));
        assert_eq!(report.by_item, [(1.0, 0.0), (1.0, 0.0), (0.0, 0.0), (1.0, 1.0)]);
        assert_eq!((report.coverage, report.gini), (0.5, 0.5));
        assert!((report.novelty - (1f64 + (20f64).log2()) / 2.0).abs() < 1e-12);
        let names: Vec<String> = report.named_metrics().map(|(name, _)| name).collect();
        for name in ["recall@2", "map@2.high", "users@2.users.1-4", "recall@2.items.100+", "novelty@2"] {
            assert!(names.iter().any(|reported| reported == name), "{name} is not in {names:?}");
        }
        assert!(!names.iter().any(|name| name.contains("items.20-99")), "an empty stratum should not be reported");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn sums_survive_flattening(lists in prop::collection::vec(prop::collection::btree_set(0u32..50, 1..9), 0..20)) {
            let users: Vec<_> = lists.iter().map(|list| (vec![3, 9, 1], list.iter().copied().collect())).collect();
            let sums = evaluate(&users, &[7; 50], 2);
            let numbers = sums.to_vec();
            prop_assert_eq!(numbers.len(), MetricSums::LEN);
            prop_assert_eq!(MetricSums::from_slice(&numbers), Some(sums));
            prop_assert_eq!(MetricSums::from_slice(&numbers[1..]), None);
        }
    }
}
