//! Per-user scores, their means with 95 % intervals, and verdicts.

use anyhow::{Result, ensure};
use docent_model::metrics::RankingMetrics;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A ranked list of items for each user.
pub(crate) type RankingsByUser = BTreeMap<u32, Vec<u32>>;
/// A set of items for each user.
pub(crate) type ItemsByUser = BTreeMap<u32, BTreeSet<u32>>;
/// The ranking metrics of each user.
pub(crate) type ScoresByUser = BTreeMap<u32, RankingMetrics>;

/// A metric's display name and the function that reads its value.
pub(crate) type NamedMetric = (&'static str, fn(&RankingMetrics) -> f64);
pub(crate) const HR_10: NamedMetric = ("HR@10", |metrics| metrics.hit_rate);
pub(crate) const NDCG_10: NamedMetric = ("NDCG@10", |metrics| metrics.ndcg);
pub(crate) const RECALL_20: NamedMetric = ("Recall@20", |metrics| metrics.recall);
pub(crate) const NDCG_20: NamedMetric = ("NDCG@20", |metrics| metrics.ndcg);

/// Scores every user of `truth`; a missing list has no hits.
pub(crate) fn score(lists: &RankingsByUser, truth: &ItemsByUser, k: usize) -> ScoresByUser {
    let mut scores = ScoresByUser::new();
    for (user, test_items) in truth {
        let hits = lists.get(user).into_iter().flatten().map(|item| test_items.contains(item));
        scores.insert(*user, RankingMetrics::from_hits(hits, test_items.len(), k));
    }
    scores
}

/// A mean and the half-width of its 95 % confidence interval, using the normal approximation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeanEstimate {
    pub(crate) mean: f64,
    pub(crate) margin: f64,
}

impl MeanEstimate {
    pub(crate) fn from_values(values: impl Iterator<Item = f64>) -> MeanEstimate {
        let values: Vec<f64> = values.collect();
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
        MeanEstimate { mean, margin: 1.96 * (variance / count).sqrt() }
    }

    pub(crate) fn for_metric((_, value): NamedMetric, scores: &ScoresByUser) -> MeanEstimate {
        MeanEstimate::from_values(scores.values().map(value))
    }

    /// Estimates the difference from the baseline, paired by user. If the baseline lacks a user, the result is NaN,
    /// which meets no requirement.
    pub(crate) fn paired_difference(
        (_, value): NamedMetric,
        ours: &ScoresByUser,
        baseline: &ScoresByUser,
    ) -> MeanEstimate {
        MeanEstimate::from_values(
            ours.iter().map(|(user, ours)| value(ours) - baseline.get(user).map_or(f64::NAN, value)),
        )
    }
}

impl fmt::Display for MeanEstimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if f.sign_plus() && self.mean.is_sign_positive() { "+" } else { "" };
        write!(f, "{sign}{:.4} ±{:.4}", self.mean, self.margin)
    }
}

/// The condition that a model's metric must meet for the benchmark to pass.
#[derive(Clone, Copy, Debug)]
pub(crate) enum QualityRequirement {
    Unconstrained,
    /// The required value and the target value of the metric itself. They apply only to test sets, not to validation.
    Reach(f64, f64),
    NotClearlyLose,
    NotLose,
    Win,
    ClearlyWin,
}

impl QualityRequirement {
    /// Returns a description of the requirement and whether it is met, or `None` if there is no requirement.
    fn check(self, level: MeanEstimate, difference: MeanEstimate) -> Option<(String, bool)> {
        let MeanEstimate { mean, margin } = difference;
        Some(match self {
            QualityRequirement::Unconstrained => return None,
            QualityRequirement::Reach(required, target) => {
                (format!("required {required:.3}, target {target:.3}"), level.mean >= required)
            }
            QualityRequirement::NotClearlyLose => ("interval must reach 0".to_owned(), mean + margin >= 0.0),
            QualityRequirement::NotLose => ("must not be below".to_owned(), mean >= 0.0),
            QualityRequirement::Win => ("must be above".to_owned(), mean > 0.0),
            QualityRequirement::ClearlyWin => ("interval must be above 0".to_owned(), mean > margin),
        })
    }
}

/// Prints results and collects the requirements that were missed.
#[derive(Debug, Default)]
pub(crate) struct QualityReport {
    is_validation: bool,
    dataset: &'static str,
    title: String,
    misses: Vec<String>,
}

impl QualityReport {
    pub(crate) fn new(is_validation: bool) -> QualityReport {
        QualityReport { is_validation, ..QualityReport::default() }
    }

    /// Runs a measurement on one dataset. An error counts as a missed requirement.
    pub(crate) fn run_step(&mut self, dataset: &'static str, measure: impl FnOnce(&mut QualityReport) -> Result<()>) {
        self.dataset = dataset;
        println!("\n== {dataset}{}", if self.is_validation { " (validation)" } else { "" });
        if let Err(error) = measure(self) {
            println!("  FAILED: {error:#}");
            self.misses.push(format!("{dataset}: {error:#}"));
        }
    }

    pub(crate) fn print_title(&mut self, title: &str, users: usize) {
        self.title = format!("{title}; {}", self.dataset);
        println!("{}, {users} users", self.title);
    }

    /// Prints a metric for the model and for the baseline, their paired difference, and the verdict.
    pub(crate) fn compare(
        &mut self,
        metric: NamedMetric,
        ours: (&str, &ScoresByUser),
        baseline: (&str, &ScoresByUser),
        requirement: QualityRequirement,
    ) {
        let (name, scores) = ours;
        let (baseline_name, baseline_scores) = baseline;
        let level = MeanEstimate::for_metric(metric, scores);
        let baseline_level = MeanEstimate::for_metric(metric, baseline_scores);
        let difference = MeanEstimate::paired_difference(metric, scores, baseline_scores);
        let line =
            format!("{:<9} {name:<16} {level}   {baseline_name:<12} {baseline_level}   {difference:+}", metric.0);

        let applies = !(self.is_validation && matches!(requirement, QualityRequirement::Reach(..)));
        match requirement.check(level, difference).filter(|_| applies) {
            Some((description, is_met)) => self.record_verdict(&format!("{line}   {description}"), is_met),
            None => println!("  {line}"),
        }
    }

    pub(crate) fn record_verdict(&mut self, line: &str, is_met: bool) {
        println!("  {line}: {}", if is_met { "ok" } else { "MISSED" });
        if !is_met {
            self.misses.push(format!("{}: {line}", self.title));
        }
    }

    pub(crate) fn finish(self) -> Result<()> {
        ensure!(self.misses.is_empty(), "{} missed or failed:\n{}", self.misses.len(), self.misses.join("\n"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gain_within_its_interval_is_not_a_clear_win() {
        let truth: ItemsByUser = (0..4).map(|user| (user, BTreeSet::from([7]))).collect();
        let hits = |users: u32| score(&(0..users).map(|user| (user, vec![1, 7])).collect(), &truth, 10);
        let gain = MeanEstimate::paired_difference(HR_10, &hits(3), &hits(2));
        assert_eq!(format!("{gain:+}"), "+0.2500 ±0.4900");
        for (requirement, is_met) in [
            (QualityRequirement::Win, true),
            (QualityRequirement::ClearlyWin, false),
            (QualityRequirement::Reach(0.8, 0.9), false),
        ] {
            let mut report = QualityReport::new(false);
            report.compare(HR_10, ("ours", &hits(3)), ("theirs", &hits(2)), requirement);
            assert_eq!(report.finish().is_ok(), is_met, "{requirement:?}");
        }
    }
}
