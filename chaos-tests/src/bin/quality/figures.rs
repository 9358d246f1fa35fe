//! Per-user scores, their means with 95 % intervals, and verdicts.

use anyhow::{Result, ensure};
use docent_model::metrics::Metrics;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Ranked items by user.
pub(crate) type Lists = BTreeMap<u32, Vec<u32>>;
/// Item sets by user.
pub(crate) type Sets = BTreeMap<u32, BTreeSet<u32>>;
/// Metrics by user.
pub(crate) type Scores = BTreeMap<u32, Metrics>;

/// A metric's display name and the function that reads its value.
pub(crate) type Metric = (&'static str, fn(&Metrics) -> f64);
pub(crate) const HR_10: Metric = ("HR@10", |metrics| metrics.hit_rate);
pub(crate) const NDCG_10: Metric = ("NDCG@10", |metrics| metrics.ndcg);
pub(crate) const RECALL_20: Metric = ("Recall@20", |metrics| metrics.recall);
pub(crate) const NDCG_20: Metric = ("NDCG@20", |metrics| metrics.ndcg);

/// Scores every user of `truth`; a missing list has no hits.
pub(crate) fn score(lists: &Lists, truth: &Sets, k: usize) -> Scores {
    let of = |(user, truth): (&u32, &BTreeSet<u32>)| {
        let hits = lists.get(user).into_iter().flatten().map(|item| truth.contains(item));
        (*user, Metrics::of_hits(hits, truth.len(), k))
    };
    truth.iter().map(of).collect()
}

/// A mean and the half-width of its 95 % confidence interval, using the normal approximation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Estimate {
    pub(crate) mean: f64,
    pub(crate) margin: f64,
}

impl Estimate {
    pub(crate) fn of(values: impl Iterator<Item = f64>) -> Estimate {
        let values: Vec<f64> = values.collect();
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
        Estimate { mean, margin: 1.96 * (variance / count).sqrt() }
    }

    pub(crate) fn level((_, value): Metric, scores: &Scores) -> Estimate {
        Estimate::of(scores.values().map(value))
    }

    /// Estimates the difference from the baseline, paired by user. If the baseline lacks a user, the result is NaN,
    /// which meets no requirement.
    pub(crate) fn difference((_, value): Metric, ours: &Scores, baseline: &Scores) -> Estimate {
        Estimate::of(ours.iter().map(|(user, ours)| value(ours) - baseline.get(user).map_or(f64::NAN, value)))
    }
}

impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if f.sign_plus() && self.mean.is_sign_positive() { "+" } else { "" };
        write!(f, "{sign}{:.4} ±{:.4}", self.mean, self.margin)
    }
}

/// The requirement on a comparison.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Must {
    Nothing,
    /// The required value and the target value of the metric itself. They apply only to test sets, not to validation.
    Reach(f64, f64),
    NotClearlyLose,
    NotLose,
    Win,
    ClearlyWin,
}

impl Must {
    /// Returns a description of the requirement and whether it is met, or `None` if there is no requirement.
    fn judge(self, level: Estimate, Estimate { mean, margin }: Estimate) -> Option<(String, bool)> {
        Some(match self {
            Must::Nothing => return None,
            Must::Reach(must, aim) => (format!("must {must:.3}, aim {aim:.3}"), level.mean >= must),
            Must::NotClearlyLose => ("interval must reach 0".to_owned(), mean + margin >= 0.0),
            Must::NotLose => ("must not be below".to_owned(), mean >= 0.0),
            Must::Win => ("must be above".to_owned(), mean > 0.0),
            Must::ClearlyWin => ("interval must be above 0".to_owned(), mean > margin),
        })
    }
}

/// Prints results and collects the requirements that were missed.
#[derive(Debug, Default)]
pub(crate) struct Report {
    is_validation: bool,
    data: &'static str,
    title: String,
    misses: Vec<String>,
}

impl Report {
    pub(crate) fn new(is_validation: bool) -> Report {
        Report { is_validation, ..Report::default() }
    }

    /// Runs a measurement on one dataset. An error counts as a missed requirement.
    pub(crate) fn step(&mut self, data: &'static str, measure: impl FnOnce(&mut Report) -> Result<()>) {
        self.data = data;
        println!("\n== {data}{}", if self.is_validation { " (validation)" } else { "" });
        if let Err(error) = measure(self) {
            println!("  FAILED: {error:#}");
            self.misses.push(format!("{data}: {error:#}"));
        }
    }

    pub(crate) fn title(&mut self, title: &str, users: usize) {
        self.title = format!("{title}; {}", self.data);
        println!("{}, {users} users", self.title);
    }

    /// Prints a metric for the model and for the baseline, their paired difference, and the verdict.
    pub(crate) fn compare(&mut self, metric: Metric, ours: (&str, &Scores), baseline: (&str, &Scores), must: Must) {
        let [level, base] = [ours.1, baseline.1].map(|scores| Estimate::level(metric, scores));
        let difference = Estimate::difference(metric, ours.1, baseline.1);
        let line = format!("{:<9} {:<16} {level}   {:<12} {base}   {difference:+}", metric.0, ours.0, baseline.0);
        let applies = !(self.is_validation && matches!(must, Must::Reach(..)));
        match must.judge(level, difference).filter(|_| applies) {
            Some((requirement, is_met)) => self.verdict(&format!("{line}   {requirement}"), is_met),
            None => println!("  {line}"),
        }
    }

    pub(crate) fn verdict(&mut self, line: &str, is_met: bool) {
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
        let truth: Sets = (0..4).map(|user| (user, BTreeSet::from([7]))).collect();
        let hits = |users: u32| score(&(0..users).map(|user| (user, vec![1, 7])).collect(), &truth, 10);
        let gain = Estimate::difference(HR_10, &hits(3), &hits(2));
        assert_eq!(format!("{gain:+}"), "+0.2500 ±0.4900");
        for (must, is_met) in [(Must::Win, true), (Must::ClearlyWin, false), (Must::Reach(0.8, 0.9), false)] {
            let mut report = Report::new(false);
            report.compare(HR_10, ("ours", &hits(3)), ("theirs", &hits(2)), must);
            assert_eq!(report.finish().is_ok(), is_met, "{must:?}");
        }
    }
}
