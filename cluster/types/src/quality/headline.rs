//! The one figure by which a model is presented, and whether it beats its baseline. The command line, the console and
//! the clients all show what is decided here.

use super::baselines::{BaselineComparison, BaselineScore};
use super::exposure::{ExposureBaseline, ExposureComparison};
use super::{BASELINE_METRICS, HOLDOUT_START_METRIC, MIN_COMPARED_USERS, SIGNIFICANCE_STANDARD_ERRORS, lists, replay};
use crate::model_import::SEEN_HOLDOUT_METRIC;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A model's NDCG@20 beside that of a baseline, measured on the same users.
#[derive(Clone, Debug, PartialEq)]
pub struct QualityHeadline {
    pub value: f64,
    pub baseline: BaselineScore,
    pub users: u64,
    /// Half the width of the 95 % interval of the gain, or `None` if there are too few users for one.
    pub margin: Option<f64>,
    /// Whether the values come from replayed requests, rather than from a ranking of the items that are new to a user.
    pub is_replayed: bool,
    /// The reasons why the gain may be smaller in production.
    pub warnings: Vec<String>,
}

/// How a model compares with its baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BaselineVerdict {
    Better,
    Worse,
    /// The interval of the gain includes zero, or there is no interval.
    Undecided,
}

impl QualityHeadline {
    /// Reads the headline from a version's metrics, or returns `None` if its job measured no baseline.
    pub fn from_metrics(metrics: &BTreeMap<String, f64>, is_incremental: bool) -> Option<QualityHeadline> {
        let headline = QualityHeadline::for_activation(metrics, is_incremental)?;
        match lists::PERSONAL.read(metrics) {
            Some(recent) if recent.baseline.value > headline.baseline.value => {
                Some(QualityHeadline { warnings: headline.warnings, ..recent })
            }
            _ => Some(headline),
        }
    }

    /// Reads the comparison that can hold a version back. It leaves out recent best sellers, which are tuned on the
    /// holdout and would not be served in the version's place.
    pub(super) fn for_activation(metrics: &BTreeMap<String, f64>, is_incremental: bool) -> Option<QualityHeadline> {
        let BaselineComparison { value, users, baselines } = BaselineComparison::from_metrics(metrics)?;
        let users = users?;
        let is_replayed = metrics.contains_key(replay::NDCG);
        let baseline_metric = if is_replayed { replay::best_baseline(metrics)? } else { BASELINE_METRICS[1] };
        let baseline = baselines.into_iter().find(|baseline| baseline.metric == baseline_metric)?;
        let standard_error = metrics.get(if is_replayed { replay::STANDARD_ERROR } else { BASELINE_METRICS[2] })?;
        let margin = margin(users, *standard_error);

        let mut warnings = Vec::new();
        if metrics.contains_key(SEEN_HOLDOUT_METRIC) {
            warnings.push(seen_holdout_warning(metrics));
        }
        // An incremental version is measured on the likes since its parent, which is a split at one time too.
        let is_split_by_time = is_incremental || metrics.contains_key(HOLDOUT_START_METRIC);
        if !is_split_by_time || metrics.get(replay::HAS_COMMON_CUT) == Some(&0.0) {
            warnings.push("users were split separately and not at one point in time, which flatters a model".into());
        }
        warnings.extend(ExposureComparison::from_metrics(metrics, ExposureBaseline::Popularity).describe_shares());
        warnings.extend(super::imported_ranker::empty_features_warning(metrics));
        Some(QualityHeadline { value, baseline, users, margin, is_replayed, warnings })
    }

    /// Returns the model's value minus the baseline's.
    pub fn gain(&self) -> f64 {
        self.value - self.baseline.value
    }

    pub fn verdict(&self) -> BaselineVerdict {
        match self.margin {
            Some(margin) if self.value - margin > self.baseline.value => BaselineVerdict::Better,
            Some(margin) if self.value + margin < self.baseline.value => BaselineVerdict::Worse,
            _ => BaselineVerdict::Undecided,
        }
    }

    /// Describes the comparison without naming the metric.
    pub(super) fn describe_values(&self) -> String {
        let QualityHeadline { value, baseline, users, .. } = self;
        let relation = match self.verdict() {
            BaselineVerdict::Better => "better than",
            BaselineVerdict::Worse => "worse than",
            BaselineVerdict::Undecided => "not clearly different from",
        };
        let gain = match self.margin {
            Some(margin) => format!("{:+.4} ±{margin:.4} on {users} users", self.gain()),
            None => format!("too few users to tell ({users})"),
        };
        format!("{value:.4}, {relation} {} ({:.4}): {gain}", baseline.description, baseline.value)
    }
}

/// Returns [`QualityHeadline::margin`].
pub(super) fn margin(users: u64, standard_error: f64) -> Option<f64> {
    (users as f64 >= MIN_COMPARED_USERS).then_some(SIGNIFICANCE_STANDARD_ERRORS * standard_error)
}

fn seen_holdout_warning(metrics: &BTreeMap<String, f64>) -> String {
    let start = metrics.get(HOLDOUT_START_METRIC).and_then(|ms| jiff::Timestamp::from_millisecond(*ms as i64).ok());
    // A ranker is trained on exported examples, which are from the holdout itself.
    let remedy = match start.filter(|_| !metrics.contains_key(super::imported_ranker::TREES)) {
        Some(start) => format!("train it on the events before {start} and pass that time as trained_until"),
        None => "compare it in an experiment".to_owned(),
    };
    format!("the imported model may have seen the held-out events, so this figure may be far too high: {remedy}")
}

impl fmt::Display for QualityHeadline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NDCG@20 is {}", self.describe_values())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replayed_metrics(value: f64, users: f64) -> BTreeMap<String, f64> {
        let metrics = [
            ("ndcg@20", 0.9),
            (replay::NDCG, value),
            (replay::USERS, users),
            (replay::BASELINES[0].metric, 0.1),
            (replay::BASELINES[2].metric, 0.3),
            (replay::BASELINE_NDCG, 0.3),
            (replay::STANDARD_ERROR, 0.0155),
        ];
        metrics.map(|(name, value)| (name.to_owned(), value)).into()
    }

    #[test]
    fn only_a_gain_beyond_the_noise_over_the_best_baseline_is_called_better() {
        for (value, users, expected) in [
            (0.34, 500.0, "0.3400, better than the user's own favourites (0.3000): +0.0400 ±0.0310 on 500 users"),
            (0.3309, 500.0, "not clearly different from"),
            (0.26, 500.0, "worse than"),
            (0.9, 5.0, "not clearly different from the user's own favourites (0.3000): too few users"),
        ] {
            let text = QualityHeadline::from_metrics(&replayed_metrics(value, users), false).unwrap().to_string();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn stronger_best_sellers_decide_the_headline_but_not_the_activation() {
        let mut metrics = replayed_metrics(0.4, 500.0);
        metrics.insert(lists::PERSONAL.best_sellers.to_owned(), 0.5);
        metrics.insert(lists::PERSONAL.standard_error.to_owned(), 0.01);
        let text = QualityHeadline::from_metrics(&metrics, false).unwrap().to_string();
        assert!(text.contains("worse than recent best sellers (0.5000): -0.1000 ±0.0200"), "{text}");
        assert_eq!(QualityHeadline::for_activation(&metrics, false).unwrap().verdict(), BaselineVerdict::Better);
    }

    #[test]
    fn a_split_that_is_not_at_one_time_has_a_warning() {
        let mut metrics = replayed_metrics(0.4, 500.0);
        assert_eq!(QualityHeadline::from_metrics(&metrics, false).unwrap().warnings.len(), 1);
        assert!(QualityHeadline::from_metrics(&metrics, true).unwrap().warnings.is_empty());
        metrics.insert(HOLDOUT_START_METRIC.to_owned(), 1.0);
        assert!(QualityHeadline::from_metrics(&metrics, false).unwrap().warnings.is_empty());
        metrics.insert(replay::HAS_COMMON_CUT.to_owned(), 0.0);
        assert_eq!(QualityHeadline::from_metrics(&metrics, false).unwrap().warnings.len(), 1);
    }
}
