//! The difference between the means of two arms, with its intervals.

use super::covariate_adjustment::{AdjustedGroup, CovariateAdjustment};
use super::{MetricSums, confidence_sequence};
use distrs::StudentsT;
use serde::{Deserialize, Serialize};

/// The probability that an interval misses the true value.
const ALPHA: f64 = 0.05;
/// An arm with fewer users says too little about its variance for a sequential interval.
pub const MIN_USERS_PER_ARM: u64 = 10;
/// Two arms count as balanced while the larger has at most this many times the users of the smaller.
const MAX_BALANCED_SIZE_RATIO: f64 = 1.4;
/// The standard normal quantile of 0.8, the probability with which a planned experiment finds its effect.
const POWER_QUANTILE: f64 = 0.8416;
/// The size at which a plan takes the critical value, which hardly depends on it.
const TYPICAL_USER_COUNT: f64 = 10_000.0;

/// A confidence interval. Both ends are finite.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    pub low: f64,
    pub high: f64,
}

impl Interval {
    fn around(center: f64, half_width: f64) -> Interval {
        Interval { low: center - half_width, high: center + half_width }
    }

    /// Returns true if the value lies in the interval or on one of its ends.
    pub fn contains(&self, value: f64) -> bool {
        (self.low..=self.high).contains(&value)
    }

    /// Returns the distance between the ends.
    pub fn width(&self) -> f64 {
        self.high - self.low
    }
}

/// What the data show about the treatment's mean, compared with the control's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Higher,
    Lower,
    Undecided,
}

/// The comparison of one metric between a treatment arm and the control arm. All figures are adjusted for the users'
/// covariates, if they have any.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct MeanComparison {
    /// The treatment's mean per user minus the control's.
    pub difference: f64,
    /// A 95 % confidence sequence for the difference: the level holds for all looks and all treatment arms together. It
    /// is `None` while an arm has fewer than [`MIN_USERS_PER_ARM`] users, or all users have the same value.
    pub sequential_interval: Option<Interval>,
    /// Welch's 95 % interval for the difference, which holds only for one look at a time that was chosen in advance,
    /// and for one treatment arm. It is `None` while an arm has fewer than two users, or neither arm's values vary.
    pub fixed_interval: Option<Interval>,
    /// The difference as a share of the control's mean, so that 0.5 means +50 %. It is `None` unless that mean is
    /// positive.
    pub relative_lift: Option<f64>,
    /// A confidence sequence for the relative lift, which contains 0 exactly when the sequential interval does. It is
    /// `None` until the control's mean is clearly above 0, because no lift can be ruled out before that.
    pub relative_lift_interval: Option<Interval>,
}

impl MeanComparison {
    /// Compares two arms. `comparison_count` is the number of treatment arms in the experiment, among which the error
    /// probability of the sequential intervals is divided (Bonferroni's correction).
    pub fn new(control: &MetricSums, treatment: &MetricSums, comparison_count: usize) -> MeanComparison {
        let smaller_count = control.user_count().min(treatment.user_count());
        let mut all_users = *control;
        all_users += *treatment;
        let adjustment = CovariateAdjustment::fit(&all_users);
        let control = adjustment.apply(control);
        let treatment = adjustment.apply(treatment);
        let all_users = adjustment.apply(&all_users);

        let difference = treatment.mean - control.mean;
        let mut comparison = MeanComparison {
            difference,
            sequential_interval: None,
            fixed_interval: None,
            relative_lift: (control.mean > 0.0).then(|| difference / control.mean),
            relative_lift_interval: None,
        };
        if smaller_count < 2 {
            return comparison;
        }

        let welch = MeanVariances::welch(control, treatment);
        if welch.of_difference() > 0.0 {
            let critical_value = StudentsT::ppf(1.0 - ALPHA / 2.0, welch.degrees_of_freedom);
            let half_width = critical_value * welch.of_difference().sqrt();
            comparison.fixed_interval = Some(Interval::around(difference, half_width));
        }

        let variances = MeanVariances::robust(control, treatment, all_users);
        let alpha = ALPHA / comparison_count.max(1) as f64;
        if smaller_count >= MIN_USERS_PER_ARM
            && variances.of_difference() > 0.0
            && let Some(critical_value) =
                confidence_sequence::critical_value(all_users.user_count, variances.degrees_of_freedom, alpha)
        {
            let half_width = critical_value * variances.of_difference().sqrt();
            comparison.sequential_interval = Some(Interval::around(difference, half_width));
            comparison.relative_lift_interval =
                lift_interval(control.mean, treatment.mean, variances, adjustment.shared_variance, critical_value);
        }
        comparison
    }

    /// Returns the side of 0 on which the sequential interval lies.
    pub fn verdict(&self) -> Verdict {
        match self.sequential_interval {
            Some(interval) if interval.low > 0.0 => Verdict::Higher,
            Some(interval) if interval.high < 0.0 => Verdict::Lower,
            _ => Verdict::Undecided,
        }
    }
}

/// Returns the [`MetricSums::effective_user_count`] of all arms together at which the smallest treatment arm shows a
/// relative `lift` in four experiments of five. `weights` are positive and begin with the control's. Returns `None`
/// without a treatment arm.
///
/// The mean square stands in for the variance. It is an upper bound, which is close where most users buy nothing, and
/// which holds however many visitors have left no event.
pub fn required_effective_users(weights: &[f64], lift: f64) -> Option<f64> {
    let (control, treatments) = weights.split_first()?;
    let smallest = treatments.iter().copied().reduce(f64::min)?;
    let total: f64 = weights.iter().sum();
    let alpha = ALPHA / treatments.len() as f64;
    let critical_value = confidence_sequence::critical_value(TYPICAL_USER_COUNT, TYPICAL_USER_COUNT, alpha)?;
    Some((total / control + total / smallest) * ((critical_value + POWER_QUANTILE) / lift).powi(2))
}

/// The estimated variances of the means of two arms, each of which has at least two users.
#[derive(Clone, Copy, Debug)]
struct MeanVariances {
    control: f64,
    treatment: f64,
    degrees_of_freedom: f64,
}

impl MeanVariances {
    /// Estimates each arm's variance from its own users, with the Welch-Satterthwaite degrees of freedom. Those are NaN
    /// if neither arm's values vary.
    fn welch(control: AdjustedGroup, treatment: AdjustedGroup) -> MeanVariances {
        let control_count = control.user_count;
        let treatment_count = treatment.user_count;
        let control = control.variance / control_count;
        let treatment = treatment.variance / treatment_count;
        let uncertainty = control.powi(2) / (control_count - 1.0) + treatment.powi(2) / (treatment_count - 1.0);
        MeanVariances { control, treatment, degrees_of_freedom: (control + treatment).powi(2) / uncertainty }
    }

    /// Estimates one variance from the users of both arms together, as a permutation test does.
    fn pooled(control: AdjustedGroup, treatment: AdjustedGroup, all_users: AdjustedGroup) -> MeanVariances {
        MeanVariances {
            control: all_users.variance / control.user_count,
            treatment: all_users.variance / treatment.user_count,
            degrees_of_freedom: all_users.user_count - 1.0,
        }
    }

    /// Returns Welch's estimate, or the pooled one where Welch's may be too small.
    ///
    /// A small arm often has none of the few users who buy or who are very active. Its mean and its variance are then
    /// both too low, and Welch's test would call it the loser. Between balanced arms these errors cancel.
    fn robust(control: AdjustedGroup, treatment: AdjustedGroup, all_users: AdjustedGroup) -> MeanVariances {
        let welch = MeanVariances::welch(control, treatment);
        let pooled = MeanVariances::pooled(control, treatment, all_users);
        let size_ratio = control.user_count / treatment.user_count;
        let is_balanced = size_ratio.max(size_ratio.recip()) <= MAX_BALANCED_SIZE_RATIO;
        let is_welch_too_small = !is_balanced && welch.of_difference() < pooled.of_difference();
        if is_welch_too_small || welch.of_difference() == 0.0 { pooled } else { welch }
    }

    fn of_difference(&self) -> f64 {
        self.control + self.treatment
    }
}

/// Returns the lifts that the test does not reject (Fieller, "Some problems in interval estimation", 1954).
/// A ratio `r` is rejected if `treatment_mean - r * control_mean` is more than `critical_value` standard errors from 0.
/// `shared_variance` is the covariance of the two means, which also adds to the variance of each.
fn lift_interval(
    control_mean: f64,
    treatment_mean: f64,
    variances: MeanVariances,
    shared_variance: f64,
    critical_value: f64,
) -> Option<Interval> {
    let critical_square = critical_value.powi(2);
    let control_margin = control_mean.powi(2) - critical_square * (variances.control + shared_variance);
    if control_mean <= 0.0 || control_margin <= 0.0 {
        return None;
    }
    let own_spread = treatment_mean.powi(2) * variances.control + control_margin * variances.treatment;
    let shared_spread =
        shared_variance * ((treatment_mean - control_mean).powi(2) - critical_square * variances.control);
    let spread = (own_spread + shared_spread).max(0.0);
    let center_ratio = (control_mean * treatment_mean - critical_square * shared_variance) / control_margin;
    Some(Interval::around(center_ratio - 1.0, critical_value * spread.sqrt() / control_margin))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statistics::UserObservation;

    /// Returns the sums of an arm in which `buyer_count` of `user_count` users bought once.
    fn buyers(buyer_count: u32, user_count: u32) -> MetricSums {
        (0..user_count).map(|user| f64::from(user < buyer_count)).collect()
    }

    #[test]
    fn the_fixed_interval_is_that_of_welchs_test() {
        // Student's sleep data, for which R's `t.test(extra ~ group, sleep)` prints -3.3654832 and 0.2054832.
        let first = MetricSums::from_iter([0.7, -1.6, -0.2, -1.2, -0.1, 3.4, 3.7, 0.8, 0.0, 2.0]);
        let second = MetricSums::from_iter([1.9, 0.8, 1.1, 0.1, -0.1, 4.4, 5.5, 1.6, 4.6, 3.4]);
        let interval = MeanComparison::new(&second, &first, 1).fixed_interval.unwrap();
        assert!(
            (interval.low + 3.365_483_2).abs() < 1e-6 && (interval.high - 0.205_483_2).abs() < 1e-6,
            "{interval:?}"
        );
    }

    #[test]
    fn too_few_users_or_equal_values_give_no_verdict() {
        let arms = [(0, 0, 0, 0), (0, 1, 1, 1), (0, 9, 900, 900), (0, 500, 0, 500), (500, 500, 500, 500)];
        for (control_buyers, control_users, treatment_buyers, treatment_users) in arms {
            let control = buyers(control_buyers, control_users);
            let comparison = MeanComparison::new(&control, &buyers(treatment_buyers, treatment_users), 1);
            assert_eq!((comparison.sequential_interval, comparison.verdict()), (None, Verdict::Undecided));
            assert!(comparison.difference.is_finite());
        }
    }

    #[test]
    fn arms_that_differ_without_any_variance_get_a_verdict() {
        assert_eq!(MeanComparison::new(&buyers(50, 50), &buyers(0, 50), 1).verdict(), Verdict::Lower);
    }

    #[test]
    fn a_small_arm_without_a_rare_purchase_is_not_called_the_loser() {
        // One purchase is expected among the treatment's users, so that none is no surprise.
        let comparison = MeanComparison::new(&buyers(50, 5_000), &buyers(0, 100), 1);
        assert!(!comparison.fixed_interval.unwrap().contains(0.0));
        assert_eq!(comparison.verdict(), Verdict::Undecided);
    }

    #[test]
    fn the_lift_interval_agrees_with_the_verdict() {
        for treatment_buyers in 0..300 {
            let comparison = MeanComparison::new(&buyers(100, 1_000), &buyers(treatment_buyers, 1_000), 1);
            let interval = comparison.relative_lift_interval.unwrap();
            assert!(interval.contains(comparison.relative_lift.unwrap()));
            assert_eq!(interval.contains(0.0), comparison.verdict() == Verdict::Undecided, "{treatment_buyers}");
        }
        assert_eq!(MeanComparison::new(&buyers(3, 1_000), &buyers(90, 1_000), 1).relative_lift_interval, None);
    }

    /// Returns an arm whose users spent 0 to 99 before, and now spend `factor` times that plus 0 to 6.
    fn regulars(factor: f64, first_user: u32) -> MetricSums {
        let observe = |user: u32| {
            let covariate = f64::from(user % 100);
            MetricSums::for_observation(UserObservation { value: factor * covariate + f64::from(user % 7), covariate })
        };
        (first_user..first_user + 250).map(observe).sum()
    }

    #[test]
    fn a_covariate_removes_an_imbalance_and_reveals_a_small_lift() {
        // The treatment has more of the users who always spend much.
        let control = regulars(1.0, 0);
        let unchanged = regulars(1.0, 50);
        assert!(unchanged.mean() > 1.2 * control.mean());
        assert_eq!(MeanComparison::new(&control, &unchanged, 1).verdict(), Verdict::Undecided);

        for percent in 90..110 {
            let comparison = MeanComparison::new(&control, &regulars(f64::from(percent) / 100.0, 0), 1);
            let interval = comparison.relative_lift_interval.unwrap();
            assert!(interval.contains(comparison.relative_lift.unwrap()) && interval.width() < 0.05, "{interval:?}");
            assert_eq!(interval.contains(0.0), comparison.verdict() == Verdict::Undecided, "{percent}");
        }
    }

    #[test]
    fn a_lift_shows_with_the_planned_number_of_users_but_not_with_half_of_them() {
        let planned_buyers = required_effective_users(&[1.0, 1.0], 0.1).unwrap() as u32 / 2;
        let verdict = |count: u32| {
            MeanComparison::new(&buyers(count, 20 * count), &buyers(count * 11 / 10, 20 * count), 1).verdict()
        };
        assert_eq!(verdict(planned_buyers), Verdict::Higher);
        assert_eq!(verdict(planned_buyers / 2), Verdict::Undecided);
        assert!(required_effective_users(&[9.0, 1.0], 0.1) > required_effective_users(&[1.0, 1.0], 0.1));
    }

    #[test]
    fn more_arms_widen_the_sequential_interval() {
        let width = |comparison_count| {
            let comparison = MeanComparison::new(&buyers(100, 1_000), &buyers(120, 1_000), comparison_count);
            comparison.sequential_interval.unwrap().width()
        };
        assert!(width(4) > 1.1 * width(1));
    }

    #[test]
    fn looking_at_any_time_costs_less_than_80_percent_of_width_from_200_to_a_million_users() {
        for users_per_arm in [100, 500, 5_000, 50_000, 500_000] {
            // Only one arm varies, which gives the fewest degrees of freedom and so the widest interval.
            let comparison = MeanComparison::new(&buyers(0, users_per_arm), &buyers(50, users_per_arm), 1);
            let ratio = comparison.sequential_interval.unwrap().width() / comparison.fixed_interval.unwrap().width();
            assert!((1.7..1.8).contains(&ratio), "{users_per_arm} users per arm: {ratio}");
        }
    }
}
