//! The counts of an experiment, and what follows from them: comparisons, the verdict, the guardrail and the history.

use super::currencies::ExperimentCurrencies;
use super::outliers::UserTotal;
use super::{CONTROL_ARM, EarlierOutcome, ExperimentMetric, ExperimentState};
use crate::codec::{FieldSince34, FieldSince36};
use crate::statistics::{ArmSize, Interval, MeanComparison, MetricSums, SampleRatioCheck, UserObservation, Verdict};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::AddAssign;

/// The maximum number of points in an experiment's history.
pub const MAX_HISTORY_POINTS: usize = 60;

/// A value for each [`ExperimentMetric`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PerMetric<T> {
    pub clicks: T,
    pub purchases: T,
    pub revenue: T,
    /// It has its default value in results that were recorded without it.
    pub total_revenue: T,
    /// It has its default value in an experiment without a goal.
    pub goal: T,
}

/// Stores a `PerMetric<$value>` as the struct `$layout`. The test of the released layouts identifies a struct by its
/// name alone, so it cannot describe a generic struct that is stored with several types.
macro_rules! stored_as {
    ($layout:ident, $value:ty) => {
        #[derive(Serialize, Deserialize)]
        struct $layout {
            clicks: $value,
            purchases: $value,
            revenue: $value,
            #[serde(default, with = "FieldSince34::<4>")]
            total_revenue: $value,
            #[serde(default, with = "FieldSince36::<5>")]
            goal: $value,
        }

        impl Serialize for PerMetric<$value> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let PerMetric { clicks, purchases, revenue, total_revenue, goal } = *self;
                let stored = $layout { clicks, purchases, revenue, total_revenue, goal };
                stored.serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for PerMetric<$value> {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let $layout { clicks, purchases, revenue, total_revenue, goal } = $layout::deserialize(deserializer)?;
                Ok(PerMetric { clicks, purchases, revenue, total_revenue, goal })
            }
        }
    };
}

stored_as!(StoredArmCounts, MetricSums);
stored_as!(StoredDifferences, DifferenceEstimate);

impl<T> PerMetric<T> {
    /// Computes the value of each metric.
    pub fn from_fn(value: impl Fn(ExperimentMetric) -> T) -> PerMetric<T> {
        PerMetric {
            clicks: value(ExperimentMetric::Clicks),
            purchases: value(ExperimentMetric::Purchases),
            revenue: value(ExperimentMetric::Revenue),
            total_revenue: value(ExperimentMetric::TotalRevenue),
            goal: value(ExperimentMetric::Goal),
        }
    }

    /// Returns the value of one metric.
    pub fn get(&self, metric: ExperimentMetric) -> &T {
        match metric {
            ExperimentMetric::Clicks => &self.clicks,
            ExperimentMetric::Purchases => &self.purchases,
            ExperimentMetric::Revenue => &self.revenue,
            ExperimentMetric::TotalRevenue => &self.total_revenue,
            ExperimentMetric::Goal => &self.goal,
        }
    }

    /// Returns the value of one metric for changing it.
    pub(super) fn get_mut(&mut self, metric: ExperimentMetric) -> &mut T {
        match metric {
            ExperimentMetric::Clicks => &mut self.clicks,
            ExperimentMetric::Purchases => &mut self.purchases,
            ExperimentMetric::Revenue => &mut self.revenue,
            ExperimentMetric::TotalRevenue => &mut self.total_revenue,
            ExperimentMetric::Goal => &mut self.goal,
        }
    }
}

/// The sums over the enrolled users of one arm.
pub type ArmCounts = PerMetric<MetricSums>;

impl ArmCounts {
    /// Returns the number of users.
    pub fn user_count(&self) -> u64 {
        self.clicks.user_count()
    }
}

impl AddAssign for ArmCounts {
    fn add_assign(&mut self, other: ArmCounts) {
        self.clicks += other.clicks;
        self.purchases += other.purchases;
        self.revenue += other.revenue;
        self.total_revenue += other.total_revenue;
        self.goal += other.goal;
    }
}

/// The counts of all arms, over one shard or over the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExperimentCounts {
    /// The counts include every event that was acknowledged before this time, in milliseconds since 1970.
    pub counted_at_ms: i64,
    pub arms: Vec<ArmCounts>,
    /// The number of clicks, purchases and refunds that were left out, because browsers reported them.
    #[serde(with = "FieldSince34::<3>")]
    pub untrusted_event_count: u64,
    /// The largest totals of single users. [`ExperimentCounts::cap_outliers`] removes them, so they are never stored.
    #[serde(with = "FieldSince34::<4>")]
    pub(super) largest_totals: Vec<UserTotal>,
    #[serde(with = "FieldSince36::<5>")]
    pub currencies: ExperimentCurrencies,
}

impl ExperimentCounts {
    /// Creates counts that have only the sums of the arms.
    pub fn new(counted_at_ms: i64, arms: Vec<ArmCounts>) -> ExperimentCounts {
        let currencies = ExperimentCurrencies::default();
        ExperimentCounts { counted_at_ms, arms, untrusted_event_count: 0, largest_totals: Vec::new(), currencies }
    }

    /// Returns true if `stored` is so far ahead of these counts that a wrong clock must have dated it. If these are
    /// from before the experiment's start, their own date is the wrong one.
    pub fn corrects_date_of(&self, stored: &ExperimentCounts, started_ms: i64) -> bool {
        let lead_ms = stored.counted_at_ms.saturating_sub(self.counted_at_ms);
        self.counted_at_ms >= started_ms && lead_ms > crate::limits::MAX_FUTURE_MS
    }

    /// Adds a user to the arm with this index, which must exist.
    pub fn add_user(&mut self, arm: usize, totals: PerMetric<f64>, earlier_outcome: EarlierOutcome) {
        for metric in ExperimentMetric::ALL {
            let value = *totals.get(metric);
            let covariate = earlier_outcome.covariate(metric);
            *self.arms[arm].get_mut(metric) += MetricSums::for_observation(UserObservation { value, covariate });
            self.keep_if_among_largest(UserTotal { metric, arm, value, covariate });
        }
    }

    /// Adds the counts of another shard. The sum is as old as its oldest part.
    pub fn add_shard(&mut self, shard: ExperimentCounts) {
        self.counted_at_ms = self.counted_at_ms.min(shard.counted_at_ms);
        for (total, part) in self.arms.iter_mut().zip(shard.arms) {
            *total += part;
        }
        self.untrusted_event_count += shard.untrusted_event_count;
        for total in shard.largest_totals {
            self.keep_if_among_largest(total);
        }
        self.currencies.add_shard(shard.currencies);
        self.drop_incomparable_revenue();
    }

    /// Removes the sums of the goal, which an experiment without one neither sends nor stores.
    pub fn drop_goal(&mut self) {
        for arm in &mut self.arms {
            arm.goal = MetricSums::default();
        }
    }

    /// Removes the sums of revenue if they add up currencies, so that no verdict, guardrail or plan rests on them.
    pub fn drop_incomparable_revenue(&mut self) {
        if self.currencies.is_comparable() {
            return;
        }
        for arm in &mut self.arms {
            arm.revenue = arm.revenue.without_values();
            arm.total_revenue = arm.total_revenue.without_values();
        }
        self.largest_totals.retain(|total| !total.metric.is_revenue());
    }
}

/// The differences from the control at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryPoint {
    pub counted_at_ms: i64,
    /// The number of users in all arms.
    pub user_count: u64,
    /// One entry for each arm after the control.
    pub arms: Vec<PerMetric<DifferenceEstimate>>,
}

/// A difference per user, with the interval that is valid at every look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DifferenceEstimate {
    pub difference: f64,
    pub interval: Option<Interval>,
}

/// Adds a point to a history. If that is full, removes the point that leaves the smallest gap, so that the points stay
/// spread over the whole experiment.
pub fn push_history_point(history: &mut Vec<HistoryPoint>, point: HistoryPoint) {
    history.push(point);
    if history.len() > MAX_HISTORY_POINTS {
        let gap_without = |index: &usize| history[index + 1].counted_at_ms - history[index - 1].counted_at_ms;
        if let Some(index) = (1..history.len() - 1).min_by_key(gap_without) {
            history.remove(index);
        }
    }
}

/// What can be said about an experiment on its deciding metric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExperimentVerdict {
    Undecided,
    /// The arms at these indexes beat the control. The one with the largest difference is first.
    Improved(Vec<usize>),
    /// Every other arm is worse than the control, or was stopped.
    ControlWins,
    /// The arms do not have their planned shares of the users, so no comparison can be trusted.
    SampleRatioMismatch,
}

/// The figures of one arm.
#[derive(Clone, Debug, PartialEq)]
pub struct ArmResult {
    pub counts: ArmCounts,
    /// `None` for the control.
    pub comparisons: Option<PerMetric<MeanComparison>>,
}

/// An experiment's figures for one set of counts.
#[derive(Clone, Debug, PartialEq)]
pub struct ExperimentResults {
    pub arms: Vec<ArmResult>,
    pub sample_ratio: SampleRatioCheck,
    pub verdict: ExperimentVerdict,
    /// The arms that the guardrail should stop now.
    pub harmful_arms: Vec<usize>,
}

impl ExperimentResults {
    /// Evaluates `counts`. Without any, every arm is empty.
    pub fn new(experiment: &ExperimentState, counts: Option<&ExperimentCounts>) -> ExperimentResults {
        let current = |index: usize| counts.and_then(|counts| counts.arms.get(index)).copied().unwrap_or_default();
        let comparison_count = experiment.arms.len() - 1;

        let mut arms = Vec::with_capacity(experiment.arms.len());
        let mut sizes = Vec::with_capacity(experiment.arms.len());
        for (index, (state, definition)) in experiment.arms.iter().zip(&experiment.definition.arms).enumerate() {
            let (control, arm) = match &state.stop {
                Some(stop) => (stop.control, stop.arm),
                None => (current(CONTROL_ARM), current(index)),
            };
            let compare = |metric| MeanComparison::new(control.get(metric), arm.get(metric), comparison_count);
            let comparisons = (index != CONTROL_ARM).then(|| PerMetric::from_fn(compare));
            arms.push(ArmResult { counts: arm, comparisons });
            // An arm that was stopped earlier has missed the users who came since.
            if control == current(CONTROL_ARM) {
                sizes.push(ArmSize { user_count: arm.user_count(), weight: f64::from(definition.weight) });
            }
        }

        let sample_ratio = SampleRatioCheck::new(&sizes);
        let verdict =
            if sample_ratio.is_mismatch() { ExperimentVerdict::SampleRatioMismatch } else { decide(experiment, &arms) };
        let mut harmful_arms = Vec::new();
        if let Some(guardrail) = experiment.definition.guardrail {
            let comparisons = active_comparisons(experiment, &arms, guardrail);
            let harmful = comparisons.into_iter().filter(|(_, comparison)| comparison.verdict() == Verdict::Lower);
            harmful_arms.extend(harmful.map(|(index, _)| index));
        }
        ExperimentResults { arms, sample_ratio, verdict, harmful_arms }
    }

    /// Returns the point of the history for these results.
    pub fn history_point(&self, counted_at_ms: i64) -> HistoryPoint {
        let has_goal = self.arms.iter().any(|arm| arm.counts.goal.user_count() > 0);
        let arms = self.arms.iter().filter_map(|arm| arm.comparisons).map(|comparisons| {
            PerMetric::from_fn(|metric| {
                if metric == ExperimentMetric::Goal && !has_goal {
                    return DifferenceEstimate::default();
                }
                let comparison = comparisons.get(metric);
                DifferenceEstimate { difference: comparison.difference, interval: comparison.sequential_interval }
            })
        });
        let user_count = self.arms.iter().map(|arm| arm.counts.user_count()).sum();
        HistoryPoint { counted_at_ms, user_count, arms: arms.collect() }
    }
}

/// Returns the comparison on `metric` of each arm that is neither the control nor stopped, with the arm's index.
fn active_comparisons(
    experiment: &ExperimentState,
    arms: &[ArmResult],
    metric: ExperimentMetric,
) -> Vec<(usize, MeanComparison)> {
    let active = arms.iter().enumerate().filter(|(index, _)| experiment.arms[*index].stop.is_none());
    active.filter_map(|(index, arm)| Some((index, *arm.comparisons?.get(metric)))).collect()
}

fn decide(experiment: &ExperimentState, arms: &[ArmResult]) -> ExperimentVerdict {
    let mut comparisons = active_comparisons(experiment, arms, experiment.definition.metric);
    if comparisons.iter().all(|(_, comparison)| comparison.verdict() == Verdict::Lower) {
        return ExperimentVerdict::ControlWins;
    }
    comparisons.retain(|(_, comparison)| comparison.verdict() == Verdict::Higher);
    if comparisons.is_empty() {
        return ExperimentVerdict::Undecided;
    }
    comparisons.sort_by(|(_, a), (_, b)| b.difference.total_cmp(&a.difference));
    ExperimentVerdict::Improved(comparisons.into_iter().map(|(index, _)| index).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::experiment::tests::definition;
    use crate::experiment::{ArmState, ArmStop, ExperimentId};

    fn experiment(arm_count: usize) -> ExperimentState {
        ExperimentState {
            id: ExperimentId(1),
            definition: definition(&vec![1; arm_count]),
            started_ms: 0,
            end: None,
            arms: vec![ArmState::default(); arm_count],
            changed_scenarios: Default::default(),
            counts: None,
            is_final: false,
            history: Vec::new(),
        }
    }

    /// Returns the counts of an arm in which `click_count` of the users have clicked once.
    fn arm(user_count: u32, click_count: u32) -> ArmCounts {
        let mut counts = ArmCounts::default();
        for user in 0..user_count {
            let totals = PerMetric { clicks: f64::from(user < click_count), ..Default::default() };
            counts += PerMetric::from_fn(|metric| MetricSums::for_user(*totals.get(metric)));
        }
        counts
    }

    fn evaluate(experiment: &ExperimentState, arms: &[ArmCounts]) -> ExperimentResults {
        ExperimentResults::new(experiment, Some(&ExperimentCounts::new(0, arms.to_vec())))
    }

    #[test]
    fn the_verdict_names_a_winner_only_if_it_is_clear_and_the_shares_are_right() {
        let verdict = |arms: &[ArmCounts]| evaluate(&experiment(arms.len()), arms).verdict;
        assert_eq!(ExperimentResults::new(&experiment(2), None).verdict, ExperimentVerdict::Undecided);
        assert_eq!(verdict(&[arm(1000, 300), arm(1000, 310)]), ExperimentVerdict::Undecided);
        assert_eq!(verdict(&[arm(1000, 300), arm(1000, 100)]), ExperimentVerdict::ControlWins);
        assert_eq!(verdict(&[arm(1000, 300), arm(1000, 100), arm(1000, 300)]), ExperimentVerdict::Undecided);
        assert_eq!(verdict(&[arm(1000, 300), arm(1000, 500), arm(1000, 600)]), ExperimentVerdict::Improved(vec![2, 1]));
        assert_eq!(verdict(&[arm(1000, 300), arm(600, 500)]), ExperimentVerdict::SampleRatioMismatch);
    }

    #[test]
    fn a_stopped_arm_keeps_its_result_and_is_no_mismatch() {
        let mut experiment = experiment(3);
        experiment.definition.guardrail = Some(ExperimentMetric::Clicks);
        let at_stop = evaluate(&experiment, &[arm(500, 200), arm(500, 20), arm(500, 200)]);
        assert_eq!(at_stop.harmful_arms, [1]);

        experiment.arms[1].stop = Some(ArmStop { counted_at_ms: 0, arm: arm(500, 20), control: arm(500, 200) });
        let later = evaluate(&experiment, &[arm(2000, 800), arm(500, 400), arm(2000, 800)]);
        assert_eq!(later.arms[1], at_stop.arms[1]);
        assert_eq!((later.verdict, later.harmful_arms), (ExperimentVerdict::Undecided, Vec::new()));
    }

    #[test]
    fn the_counts_of_the_first_release_keep_their_bytes() {
        let counts = arm(10, 3);
        let released = codec::encode(&(counts.clicks, counts.purchases, counts.revenue));
        let decoded: ArmCounts = codec::decode("counts", &released).unwrap();
        let absent = MetricSums::default();
        assert_eq!(decoded, ArmCounts { total_revenue: absent, goal: absent, ..counts });
        assert_eq!(codec::encode(&decoded), released);
    }

    #[test]
    fn counts_from_the_future_are_corrected_but_not_by_a_delay_or_a_slow_clock() {
        let on_day = |day: i64| ExperimentCounts::new(day * crate::DAY_MS, Vec::new());
        assert!(on_day(5).corrects_date_of(&on_day(370), 0));
        assert!(!on_day(5).corrects_date_of(&on_day(6), 0));
        assert!(!on_day(-360).corrects_date_of(&on_day(5), 0));
    }

    #[test]
    fn a_full_history_stays_spread_over_the_experiment() {
        let mut history = Vec::new();
        for counted_at_ms in 0..=6_000 {
            push_history_point(&mut history, HistoryPoint { counted_at_ms, user_count: 0, arms: Vec::new() });
        }
        let times: Vec<i64> = history.iter().map(|point| point.counted_at_ms).collect();
        assert_eq!((times.len(), times[0], times[MAX_HISTORY_POINTS - 1]), (MAX_HISTORY_POINTS, 0, 6_000));
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= 250), "{times:?}");
    }
}
