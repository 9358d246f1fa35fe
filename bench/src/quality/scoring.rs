//! Per-user scores, their means with 95 % intervals, and verdicts.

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
pub(crate) const RECALL_10: NamedMetric = ("Recall@10", |metrics| metrics.recall);
pub(crate) const NDCG_10: NamedMetric = ("NDCG@10", |metrics| metrics.ndcg);
pub(crate) const HR_20: NamedMetric = ("HR@20", |metrics| metrics.hit_rate);
pub(crate) const MRR_20: NamedMetric = ("MRR@20", |metrics| metrics.mrr);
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
        MeanEstimate::from_standard_error(mean, (variance / count).sqrt())
    }

    pub(crate) fn from_standard_error(mean: f64, standard_error: f64) -> MeanEstimate {
        MeanEstimate { mean, margin: 1.96 * standard_error }
    }

    /// Returns true if the two intervals have a value in common.
    pub(crate) fn overlaps(self, other: MeanEstimate) -> bool {
        (self.mean - other.mean).abs() <= self.margin + other.margin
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
    /// The metric's interval must reach a value that an earlier release had on the test set.
    Keep {
        recorded: f64,
        target: Option<f64>,
    },
    NotClearlyLose,
    NotLose,
    Win,
    ClearlyWin,
    /// Like `ClearlyWin`. The target value of the metric is printed but not required.
    ClearlyWinWithTarget(f64),
}

impl QualityRequirement {
    /// Returns the requirement without the values that hold only for a test set.
    fn for_validation(self) -> QualityRequirement {
        match self {
            QualityRequirement::Reach(..) | QualityRequirement::Keep { .. } => QualityRequirement::Unconstrained,
            QualityRequirement::ClearlyWinWithTarget(_) => QualityRequirement::ClearlyWin,
            other => other,
        }
    }

    /// Returns a description of the requirement and whether it is met, or `None` if there is no requirement.
    fn check(self, level: MeanEstimate, difference: MeanEstimate) -> Option<(String, bool)> {
        let MeanEstimate { mean, margin } = difference;
        Some(match self {
            QualityRequirement::Unconstrained => return None,
            QualityRequirement::Reach(required, target) => {
                (format!("required {required:.3}, target {target:.3}"), level.mean >= required)
            }
            QualityRequirement::Keep { recorded, target } => {
                let target = target.map(|target| format!(", target {target:.3}")).unwrap_or_default();
                (format!("own interval must reach {recorded}{target}"), level.mean + level.margin >= recorded)
            }
            QualityRequirement::ClearlyWinWithTarget(target) => {
                (format!("interval must be above 0, target {target:.3}"), mean > margin)
            }
            QualityRequirement::NotClearlyLose => ("interval must reach 0".to_owned(), mean + margin >= 0.0),
            QualityRequirement::NotLose => ("must not be below".to_owned(), mean >= 0.0),
            QualityRequirement::Win => ("must be above".to_owned(), mean > 0.0),
            QualityRequirement::ClearlyWin => ("interval must be above 0".to_owned(), mean > margin),
        })
    }
}

/// What follows from a missed requirement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Enforcement {
    /// The run fails.
    #[default]
    Required,
    /// The miss is only printed.
    Optional,
    /// No verdict is printed.
    Ignored,
}

/// Prints the results of one step and collects the requirements that it missed.
#[derive(Debug, Default)]
pub(crate) struct QualityReport {
    is_validation: bool,
    enforcement: Enforcement,
    pub(crate) dataset: &'static str,
    title: String,
    /// The output so far, if it is held back until the step ends because other steps run at the same time.
    buffer: Option<String>,
    misses: Vec<String>,
}

impl QualityReport {
    /// Starts the report of a step on one dataset. If `is_buffered`, nothing is printed before
    /// [`QualityReport::finish`].
    pub(crate) fn new(dataset: &'static str, is_validation: bool, is_buffered: bool) -> QualityReport {
        let buffer = is_buffered.then(String::new);
        let mut report = QualityReport { is_validation, dataset, buffer, ..QualityReport::default() };
        report.print_line(&format!("\n== {dataset}{}", if is_validation { " (validation)" } else { "" }));
        report
    }

    /// From now on a miss is printed but does not fail the run.
    pub(crate) fn make_requirements_optional(&mut self) {
        self.enforcement = Enforcement::Optional;
    }

    pub(crate) fn has_optional_requirements(&self) -> bool {
        self.enforcement == Enforcement::Optional
    }

    /// From now on results are printed without a verdict.
    pub(crate) fn ignore_requirements(&mut self) {
        self.enforcement = Enforcement::Ignored;
    }

    pub(crate) fn print_line(&mut self, line: &str) {
        match &mut self.buffer {
            Some(buffer) => buffer.extend([line, "\n"]),
            None => println!("{line}"),
        }
    }

    pub(crate) fn print_title(&mut self, title: &str, cases: usize) {
        self.title = format!("{title}; {}", self.dataset);
        self.print_line(&format!("{}, {cases} users or requests", self.title));
    }

    /// Like [`QualityReport::print_title`], for a step that names its data itself.
    pub(crate) fn print_heading(&mut self, title: &str) {
        self.title = title.to_owned();
        self.print_line(title);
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

        let requirement = if self.is_validation { requirement.for_validation() } else { requirement };
        match requirement.check(level, difference) {
            Some((description, is_met)) if self.enforcement != Enforcement::Ignored => {
                self.record_verdict(&format!("{line}   {description}"), is_met);
            }
            _ => self.print_line(&format!("  {line}")),
        }
    }

    pub(crate) fn record_verdict(&mut self, line: &str, is_met: bool) {
        let verdict = match self.enforcement {
            Enforcement::Ignored => "not judged",
            _ if is_met => "ok",
            Enforcement::Optional => "missed, but not required",
            Enforcement::Required => "MISSED",
        };
        self.print_line(&format!("  {line}: {verdict}"));
        if !is_met && self.enforcement == Enforcement::Required {
            self.misses.push(format!("{}: {line}", self.title));
        }
    }

    /// Records an error that ended the step. It fails the run even where no result is required.
    pub(crate) fn record_failure(&mut self, error: &anyhow::Error) {
        self.print_line(&format!("  FAILED: {error:#}"));
        self.misses.push(format!("{}: {error:#}", self.dataset));
    }

    /// Prints the output that was held back, and returns a line for each miss or failure.
    pub(crate) fn finish(self) -> Vec<String> {
        print!("{}", self.buffer.unwrap_or_default());
        self.misses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the scores of four users, of whom `users` have a hit.
    fn hits(users: u32) -> ScoresByUser {
        let truth: ItemsByUser = (0..4).map(|user| (user, BTreeSet::from([7]))).collect();
        score(&(0..users).map(|user| (user, vec![1, 7])).collect(), &truth, 10)
    }

    /// Returns true if a hit rate of 0.75 ±0.49 against one of 0.5 passes.
    fn passes(mut report: QualityReport, requirement: QualityRequirement) -> bool {
        report.compare(HR_10, ("ours", &hits(3)), ("theirs", &hits(2)), requirement);
        report.finish().is_empty()
    }

    #[test]
    fn a_gain_within_its_interval_is_not_a_clear_win() {
        let gain = MeanEstimate::paired_difference(HR_10, &hits(3), &hits(2));
        assert_eq!(format!("{gain:+}"), "+0.2500 ±0.4900");
        for (requirement, is_met) in [
            (QualityRequirement::Win, true),
            (QualityRequirement::ClearlyWin, false),
            (QualityRequirement::ClearlyWinWithTarget(0.1), false),
            (QualityRequirement::Reach(0.8, 0.9), false),
            (QualityRequirement::Keep { recorded: 1.2, target: Some(2.0) }, true),
            (QualityRequirement::Keep { recorded: 1.3, target: None }, false),
        ] {
            assert_eq!(passes(QualityReport::new("data", false, true), requirement), is_met, "{requirement:?}");
        }
    }

    #[test]
    fn validation_drops_only_the_values_of_the_test_set() {
        assert!(passes(QualityReport::new("data", true, true), QualityRequirement::Reach(0.8, 0.9)));
        assert!(!passes(QualityReport::new("data", true, true), QualityRequirement::ClearlyWinWithTarget(0.1)));
    }

    #[test]
    fn an_error_fails_a_step_whose_requirements_are_optional() {
        let mut report = QualityReport::new("data", false, true);
        report.make_requirements_optional();
        report.record_verdict("a target", false);
        report.record_failure(&anyhow::anyhow!("no cluster"));
        assert_eq!(report.finish(), ["data: no cluster"]);
    }

    #[test]
    fn estimates_agree_if_their_intervals_overlap() {
        let reported = MeanEstimate { mean: 0.05, margin: 0.01 };
        assert!(reported.overlaps(MeanEstimate { mean: 0.025, margin: 0.02 }));
        assert!(!reported.overlaps(MeanEstimate { mean: 0.015, margin: 0.02 }));
        assert!(!reported.overlaps(MeanEstimate { mean: 0.085, margin: 0.02 }));
    }
}
