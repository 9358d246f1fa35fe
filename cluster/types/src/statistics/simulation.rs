//! Tests the error rates of the statistics on simulated experiments that someone looks at every day.
//!
//! Users differ widely in activity, enter the experiment on their first visit, and keep adding to their totals.

use super::{ArmSize, MeanComparison, MetricSums, SampleRatioCheck, UserObservation, Verdict};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::f64::consts::TAU;

const DAY_COUNT: usize = 28;

/// The traffic of a simulated experiment.
#[derive(Clone, Copy, Debug)]
struct Traffic {
    /// The number of users who may visit. The least active ones never do.
    population: usize,
    /// The probability that a user is assigned to the treatment arm.
    treatment_share: f64,
    /// The probability that a visit in the control arm adds to the metric.
    conversion_rate: f64,
    /// The standard deviation of the logarithm of what such a visit adds. With 0, the metric is a count.
    value_spread: f64,
    /// The treatment's relative effect on the conversion rate.
    lift: f64,
    /// The days before the experiment whose total is each user's covariate.
    history_days: f64,
}

const CLICKS: Traffic = Traffic {
    population: 1_000,
    treatment_share: 0.5,
    conversion_rate: 0.3,
    value_spread: 0.0,
    lift: 0.0,
    history_days: 0.0,
};
const REVENUE: Traffic = Traffic { conversion_rate: 0.01, value_spread: 1.5, ..CLICKS };

/// The numbers of experiments in which something happened on at least one day, and the widths on the last day.
#[derive(Debug, Default)]
struct SimulationResults {
    higher_count: usize,
    lower_count: usize,
    /// The experiments in which the fixed-horizon interval excluded 0.
    fixed_winner_count: usize,
    mismatch_count: usize,
    /// The largest ratio of the sequential interval's width to the fixed one's.
    max_width_ratio: f64,
}

impl SimulationResults {
    fn winner_count(&self) -> usize {
        self.higher_count + self.lower_count
    }
}

struct RandomSource(Xoshiro256PlusPlus);

impl RandomSource {
    /// Returns a number above 0 and up to 1.
    fn uniform(&mut self) -> f64 {
        ((self.0.next_u64() >> 11) + 1) as f64 / (1_u64 << 53) as f64
    }

    /// Returns a log-normal number with the median 1, by the Box-Muller transform.
    fn log_normal(&mut self, spread: f64) -> f64 {
        let normal = (-2.0 * self.uniform().ln()).sqrt() * (TAU * self.uniform()).cos();
        (spread * normal).exp()
    }

    /// Returns the time until the next event of a Poisson process.
    fn waiting_time(&mut self, rate: f64) -> f64 {
        -self.uniform().ln() / rate
    }
}

/// The sums of both arms at the end of one day.
#[derive(Clone, Copy, Default)]
struct DailySums {
    control: MetricSums,
    treatment: MetricSums,
}

fn simulate_history(traffic: Traffic, visits_per_day: f64, random: &mut RandomSource) -> f64 {
    let mut total = 0.0;
    let mut time = 0.0;
    while time < traffic.history_days {
        time += random.waiting_time(visits_per_day * traffic.conversion_rate);
        if time < traffic.history_days {
            total += random.log_normal(traffic.value_spread);
        }
    }
    total
}

fn simulate_experiment(traffic: Traffic, random: &mut RandomSource) -> [DailySums; DAY_COUNT] {
    let mut days = [DailySums::default(); DAY_COUNT];
    for _ in 0..traffic.population {
        // The median user visits once a week, and the most active 1 % make a fifth of all visits.
        let visits_per_day = random.log_normal(1.5) / 7.0;
        let is_treated = random.uniform() <= traffic.treatment_share;
        let conversion_rate = traffic.conversion_rate * if is_treated { 1.0 + traffic.lift } else { 1.0 };
        let conversions_per_day = visits_per_day * conversion_rate;

        let first_visit_time = random.waiting_time(visits_per_day);
        let mut conversion_time = first_visit_time;
        if random.uniform() > conversion_rate {
            conversion_time += random.waiting_time(conversions_per_day);
        }
        let mut user = UserObservation { value: 0.0, covariate: simulate_history(traffic, visits_per_day, random) };
        let mut contribution = MetricSums::for_observation(user);
        for (day, sums) in days.iter_mut().enumerate().skip(first_visit_time as usize) {
            while conversion_time < (day + 1) as f64 {
                user.value += random.log_normal(traffic.value_spread);
                contribution = MetricSums::for_observation(user);
                conversion_time += random.waiting_time(conversions_per_day);
            }
            let arm = if is_treated { &mut sums.treatment } else { &mut sums.control };
            *arm += contribution;
        }
    }
    days
}

fn has_mismatch(traffic: Traffic, sums: &DailySums) -> bool {
    let control = ArmSize { user_count: sums.control.user_count(), weight: 1.0 - traffic.treatment_share };
    let treatment = ArmSize { user_count: sums.treatment.user_count(), weight: traffic.treatment_share };
    SampleRatioCheck::new(&[control, treatment]).is_mismatch()
}

fn simulate(experiment_count: usize, traffic: Traffic) -> SimulationResults {
    let mut random = RandomSource(Xoshiro256PlusPlus::seed_from_u64(1));
    let mut results = SimulationResults::default();
    for _ in 0..experiment_count {
        let days = simulate_experiment(traffic, &mut random);
        let looks = days.map(|sums| MeanComparison::new(&sums.control, &sums.treatment, 1));
        let mut fixed_intervals = looks.iter().filter_map(|look| look.fixed_interval);
        results.higher_count += usize::from(looks.iter().any(|look| look.verdict() == Verdict::Higher));
        results.lower_count += usize::from(looks.iter().any(|look| look.verdict() == Verdict::Lower));
        results.fixed_winner_count += usize::from(fixed_intervals.any(|interval| !interval.contains(0.0)));
        results.mismatch_count += usize::from(days.iter().any(|sums| has_mismatch(traffic, sums)));

        let last_look = looks[DAY_COUNT - 1];
        if let (Some(sequential), Some(fixed)) = (last_look.sequential_interval, last_look.fixed_interval) {
            results.max_width_ratio = results.max_width_ratio.max(sequential.width() / fixed.width());
        }
    }
    println!("{experiment_count} experiments with {traffic:?}: {results:?}");
    results
}

/// Checks experiments with two equal arms and no effect, of which at most 6 % may name a winner.
fn check_aa_tests(experiment_count: usize, traffic: Traffic) {
    let max_winner_count = experiment_count * 6 / 100;
    let results = simulate(experiment_count, traffic);
    assert!(results.winner_count() <= max_winner_count, "{results:?}");
    assert!((1.0..=1.8).contains(&results.max_width_ratio), "{results:?}");
    assert!(results.mismatch_count <= 1, "{results:?}");
    assert!(results.fixed_winner_count > max_winner_count, "the fixed interval should fail: {results:?}");
}

#[test]
fn daily_looks_at_aa_tests_rarely_name_a_winner() {
    check_aa_tests(1_000, Traffic { population: 600, ..CLICKS });
    check_aa_tests(1_000, Traffic { population: 3_000, ..REVENUE });
}

#[test]
fn daily_looks_at_adjusted_aa_tests_rarely_name_a_winner() {
    check_aa_tests(1_000, Traffic { population: 600, history_days: 90.0, ..CLICKS });
    check_aa_tests(1_000, Traffic { population: 1_000, history_days: 90.0, ..REVENUE });
}

#[test]
#[ignore = "simulates 200 million users, which takes minutes"]
fn daily_looks_at_large_aa_tests_rarely_name_a_winner() {
    check_aa_tests(1_000, Traffic { population: 50_000, ..CLICKS });
    check_aa_tests(100, Traffic { population: 1_250_000, ..CLICKS });
}

#[test]
fn a_small_arm_rarely_loses_an_aa_test_on_a_skewed_metric() {
    let results = simulate(500, Traffic { population: 2_000, treatment_share: 0.05, ..REVENUE });
    assert!(results.winner_count() <= 30, "{results:?}");
}

#[test]
fn a_real_effect_is_found_in_its_direction() {
    let better = simulate(50, Traffic { population: 10_000, lift: 0.5, ..CLICKS });
    assert!(better.higher_count >= 45 && better.lower_count == 0, "{better:?}");
    let worse = simulate(50, Traffic { population: 10_000, treatment_share: 0.2, lift: -0.5, ..CLICKS });
    assert!(worse.lower_count >= 45 && worse.higher_count == 0, "{worse:?}");
}
