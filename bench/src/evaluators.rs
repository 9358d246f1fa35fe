//! Scores the same recommendation files with Docent's evaluator and with an independent reference evaluator,
//! `evaluate.py`, which is stored with the external datasets.

use crate::dataset_dir;
use anyhow::{Context, Result, ensure};
use docent_chaos::item_lists;
use docent_model::metrics::RankingMetrics;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// The tolerance for differences from the reference evaluator: half a unit in the sixth decimal, which is the last that
/// the reference evaluator prints, plus a margin for the order of summation.
const TOLERANCE: f64 = 5.1e-7;

/// Top-k ranking metrics, averaged over the users who have test items. `T` is a user's set of test items.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct EvaluatorMetrics {
    /// The number of users who have test items.
    pub users: u64,
    /// Recall, computed as `hits / |T|`.
    pub(crate) recall: f64,
    /// NDCG with the discount `log2(rank + 1)` and an ideal list of `min(k, |T|)` hits.
    pub(crate) ndcg: f64,
    /// The fraction of users with at least one hit.
    pub(crate) hit_rate: f64,
    /// The reciprocal rank of the first hit.
    pub(crate) mrr: f64,
    /// The sum of the precisions at the ranks of the hits, divided by `min(k, |T|)`.
    pub(crate) map: f64,
}

impl EvaluatorMetrics {
    /// Returns true if both cover the same number of users and all metrics agree to six decimals.
    pub(crate) fn approx_eq(&self, other: &EvaluatorMetrics) -> bool {
        let pairs = [
            (self.recall, other.recall),
            (self.ndcg, other.ndcg),
            (self.hit_rate, other.hit_rate),
            (self.mrr, other.mrr),
            (self.map, other.map),
        ];
        self.users == other.users && pairs.iter().all(|(a, b)| (a - b).abs() <= TOLERANCE)
    }
}

/// Scores the lists with Docent's evaluator (`docent_model::metrics`). Like the reference evaluator, it rejects lists
/// that repeat an item or contain one of the user's training items.
pub(crate) fn evaluate_with_docent(predicted: &Path, train: &Path, test: &Path, k: usize) -> Result<EvaluatorMetrics> {
    let predicted = item_lists::read(predicted)?;
    let train = item_lists::read(train)?;
    let test = item_lists::read(test)?;
    let empty = Vec::new();
    let mut sums = RankingMetrics::default();
    for (user, truth) in &test {
        let list = predicted.get(user).unwrap_or(&empty);
        let seen: BTreeSet<&String> = train.get(user).unwrap_or(&empty).iter().collect();
        let truth: BTreeSet<&String> = truth.iter().collect();
        ensure!(list.iter().collect::<BTreeSet<_>>().len() == list.len(), "user {user} is recommended an item twice");
        let repeated = list.iter().find(|item| seen.contains(item));
        ensure!(repeated.is_none(), "user {user} is recommended the training item {repeated:?}");
        let hits = list.iter().take(k).map(|item| truth.contains(item));
        sums = sums.plus(RankingMetrics::from_hits(hits, truth.len(), k));
    }
    let means = sums.means();
    let RankingMetrics { recall, ndcg, hit_rate, mrr, map, .. } = means;
    Ok(EvaluatorMetrics { users: means.users as u64, recall, ndcg, hit_rate, mrr, map })
}

/// Scores the lists with the reference evaluator. Returns `None` if this machine does not have the script.
pub(crate) fn evaluate_with_reference(
    predicted: &Path,
    train: &Path,
    test: &Path,
    k: usize,
    items: usize,
) -> Result<Option<EvaluatorMetrics>> {
    let Some(script) = dataset_dir::find_path("evaluate.py") else { return Ok(None) };
    let mut command = Command::new("python3");
    command.arg(script).arg("--pred").arg(predicted).arg("--test").arg(test).arg("--train").arg(train);
    let output = command.args(["--k", &k.to_string(), "--items", &items.to_string()]).output().context("python3")?;
    ensure!(output.status.success(), "evaluate.py: {}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let metric =
        |name: &str| report["metrics"][format!("@{k}")][name].as_f64().with_context(|| format!("no {name}: {report}"));
    Ok(Some(EvaluatorMetrics {
        users: report["users_evaluated"].as_u64().context("no users_evaluated")?,
        recall: metric("recall")?,
        ndcg: metric("ndcg")?,
        hit_rate: metric("hr")?,
        mrr: metric("mrr")?,
        map: metric("map")?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_evaluators_agree_and_reject_the_same_lists() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let train = file("train", "a x y\nb x\n");
        let test = file("test", "a p q r\nb q\nc z\n");
        let good = file("good", "a\tp z q\nb\tw q\n");
        let metrics = evaluate_with_docent(&good, &train, &test, 3).unwrap();
        assert_eq!((metrics.users, metrics.recall), (3, (2.0 / 3.0 + 1.0) / 3.0));
        if let Some(reference) = evaluate_with_reference(&good, &train, &test, 3, 9).unwrap() {
            assert!(metrics.approx_eq(&reference), "{metrics:?} {reference:?}");
        }
        for bad in ["a\tp p\n", "a\tx p\n"] {
            let bad = file("bad", bad);
            assert!(evaluate_with_docent(&bad, &train, &test, 3).is_err());
            assert!(
                dataset_dir::find_path("evaluate.py").is_none()
                    || evaluate_with_reference(&bad, &train, &test, 3, 9).is_err()
            );
        }
    }
}
