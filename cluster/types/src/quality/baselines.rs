//! Picks a model's main quality figure from its metrics, with the baselines that were measured on the same users.

use super::{BASELINE_METRICS, COMPARISON_METRIC, STANDALONE_SUFFIX, lists, replay};
use std::collections::BTreeMap;

/// A model's [`COMPARISON_METRIC`] beside that of simpler rankings.
#[derive(Clone, Debug, PartialEq)]
pub struct BaselineComparison {
    pub value: f64,
    /// The number of users on whom all values were measured, if the job recorded it.
    pub users: Option<u64>,
    pub baselines: Vec<BaselineScore>,
}

/// The [`COMPARISON_METRIC`] of one baseline.
#[derive(Clone, Debug, PartialEq)]
pub struct BaselineScore {
    /// The name of the value among the model's metrics.
    pub metric: String,
    /// The baseline in words, such as "the most popular items".
    pub description: String,
    pub value: f64,
}

impl BaselineComparison {
    /// Reads the comparison from a model's metrics, or returns `None` if nothing was held out.
    ///
    /// A job that replays requests has two sets of figures, which cannot be compared with each other. Only those of the
    /// replay are used then, as they are when the version is considered for activation.
    pub fn from_metrics(metrics: &BTreeMap<String, f64>) -> Option<BaselineComparison> {
        let is_replayed = metrics.contains_key(replay::NDCG);
        let mut baselines = Vec::new();
        for (name, value) in metrics {
            let description = if is_replayed { describe_replay_baseline(name) } else { describe_baseline(name) };
            if let Some(description) = description {
                baselines.push(BaselineScore { metric: name.clone(), description, value: *value });
            }
        }

        let value_metric = if is_replayed { replay::NDCG } else { COMPARISON_METRIC };
        let users_metric = if is_replayed { replay::USERS } else { BASELINE_METRICS[0] };
        Some(BaselineComparison {
            value: *metrics.get(value_metric)?,
            users: metrics.get(users_metric).map(|users| *users as u64),
            baselines,
        })
    }
}

fn describe_replay_baseline(metric: &str) -> Option<String> {
    if metric == lists::PERSONAL.best_sellers {
        return Some(lists::BEST_SELLERS.to_owned());
    }
    let baseline = replay::BASELINES.iter().find(|baseline| baseline.metric == metric)?;
    Some(baseline.description.to_owned())
}

fn describe_baseline(metric: &str) -> Option<String> {
    if metric == BASELINE_METRICS[1] {
        return Some("the most popular items".to_owned());
    }
    metric.strip_suffix(STANDALONE_SUFFIX).map(|algorithm| format!("{algorithm} alone"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replayed_figures_are_never_compared_with_other_ones() {
        let mut metrics = BTreeMap::new();
        assert_eq!(BaselineComparison::from_metrics(&metrics), None);

        metrics.extend([("ndcg@20".to_owned(), 0.4), ("popularity.ndcg@20".to_owned(), 0.3)]);
        let plain = BaselineComparison::from_metrics(&metrics).unwrap();
        assert_eq!((plain.value, plain.baselines.len(), plain.baselines[0].value), (0.4, 1, 0.3));

        metrics.extend([(replay::NDCG.to_owned(), 0.2), (replay::BASELINES[0].metric.to_owned(), 0.1)]);
        let replayed = BaselineComparison::from_metrics(&metrics).unwrap();
        assert_eq!((replayed.value, replayed.baselines.len(), replayed.baselines[0].value), (0.2, 1, 0.1));
    }
}
