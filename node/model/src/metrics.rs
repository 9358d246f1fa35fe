//! Ranking metrics, following the evaluation protocol of LightGCN.
//!
//! T is the set of a user's test items. The ranked list excludes the user's training items, and ranks count from 1.
//! Means are taken over users with a non-empty T. If a list is shorter than the cutoff k, the missing ranks are misses.
use serde::{Deserialize, Serialize};

/// The number of fields of [`RankingMetrics`].
pub const METRIC_FIELD_COUNT: usize = 6;

/// Ranking metrics summed over users. [`RankingMetrics::means`] turns the sums into means.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct RankingMetrics {
    /// The number of users with test items.
    pub users: f64,
    /// `hits(k) / |T|`.
    pub recall: f64,
    /// `DCG / IDCG`: `1 / log2(rank + 1)` per hit, the ideal over `min(k, |T|)` ranks.
    pub ndcg: f64,
    /// 1 if the first k items contain a hit, and otherwise 0.
    pub hit_rate: f64,
    /// `1 / rank` of the first hit among the first k, else 0.
    pub mrr: f64,
    /// The sum of the precisions at the ranks of the hits, divided by `min(k, |T|)`.
    pub map: f64,
}

impl RankingMetrics {
    /// Computes one user's metrics at cutoff `k`. `list` is ordered best first and `relevant_items` is sorted. A user
    /// without relevant items is not counted.
    #[must_use]
    pub fn from_list(list: &[u32], relevant_items: &[u32], k: usize) -> Self {
        let is_hit = |item: &u32| relevant_items.binary_search(item).is_ok();
        Self::from_hits(list.iter().take(k).map(is_hit), relevant_items.len(), k)
    }

    /// Computes one user's metrics from whether each rank is a hit. `relevant_count` may include items that the model
    /// cannot recommend.
    #[must_use]
    pub fn from_hits(hits: impl IntoIterator<Item = bool>, relevant_count: usize, k: usize) -> Self {
        if relevant_count == 0 || k == 0 {
            return Self::default();
        }
        let discount = |rank: usize| 1.0 / (rank as f64 + 1.0).log2();
        let mut sums = Self { users: 1.0, ..Self::default() };
        let mut dcg = 0.0;
        for (rank, is_hit) in (1..=k).zip(hits) {
            if is_hit {
                sums.recall += 1.0;
                sums.map += sums.recall / rank as f64;
                dcg += discount(rank);
                if sums.hit_rate == 0.0 {
                    sums.hit_rate = 1.0;
                    sums.mrr = 1.0 / rank as f64;
                }
            }
        }
        let max_hits = k.min(relevant_count);
        sums.recall /= relevant_count as f64;
        sums.map /= max_hits as f64;
        sums.ndcg = dcg / (1..=max_hits).map(discount).sum::<f64>();
        sums
    }

    /// Returns the fields in the order of their declaration.
    #[must_use]
    pub fn to_array(self) -> [f64; METRIC_FIELD_COUNT] {
        [self.users, self.recall, self.ndcg, self.hit_rate, self.mrr, self.map]
    }

    /// Reverses [`Self::to_array`].
    #[must_use]
    pub fn from_array([users, recall, ndcg, hit_rate, mrr, map]: [f64; METRIC_FIELD_COUNT]) -> Self {
        Self { users, recall, ndcg, hit_rate, mrr, map }
    }

    /// Returns each metric with the name under which it is reported. The number of users is omitted.
    #[must_use]
    pub fn named_values(self) -> [(&'static str, f64); METRIC_FIELD_COUNT - 1] {
        [("recall", self.recall), ("ndcg", self.ndcg), ("hr", self.hit_rate), ("mrr", self.mrr), ("map", self.map)]
    }

    /// Adds another user's or worker's sums.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.plus_scaled(1.0, other)
    }

    /// Adds another user's or worker's sums, multiplied by `weight`.
    #[must_use]
    pub fn plus_scaled(self, weight: f64, other: Self) -> Self {
        let mut sums = self.to_array();
        for (sum, value) in sums.iter_mut().zip(other.to_array()) {
            *sum += weight * value;
        }
        Self::from_array(sums)
    }

    /// Divides every metric by the number of users. The `users` field itself is unchanged.
    #[must_use]
    pub fn means(self) -> Self {
        let users = self.users.max(1.0);
        let means = Self::from_array(self.to_array().map(|sum| sum / users));
        Self { users: self.users, ..means }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_users_metrics_match_a_calculation_by_hand() {
        let metrics = RankingMetrics::from_list(&[9, 3, 7], &[3, 5, 7], 3);
        let dcg = 1.0 / 3f64.log2() + 1.0 / 4f64.log2();
        let ideal = 1.0 + 1.0 / 3f64.log2() + 1.0 / 4f64.log2();
        assert_eq!(metrics.recall, 2.0 / 3.0);
        assert!((metrics.ndcg - dcg / ideal).abs() < 1e-15);
        assert_eq!((metrics.hit_rate, metrics.mrr, metrics.users), (1.0, 0.5, 1.0));
        assert_eq!(metrics.map, (1.0 / 2.0 + 2.0 / 3.0) / 3.0);
        assert_eq!(RankingMetrics::from_list(&[1], &[], 3), RankingMetrics::default());
    }

    /// Compares with the independent `evaluate.py`. The test is skipped unless `DOCENT_DATASETS` holds that script.
    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test runs an external reference evaluator")]
    fn metrics_equal_those_of_the_reference_evaluator_to_six_digits() {
        let Ok(datasets) = std::env::var("DOCENT_DATASETS") else {
            eprintln!("skipped: DOCENT_DATASETS is not set");
            return;
        };
        let evaluator = format!("{datasets}/evaluate.py");
        let evaluator = evaluator.as_str();
        let folder = tempfile::tempdir().unwrap();
        let mut predicted = String::new();
        let mut test = String::new();
        let mut sums = [RankingMetrics::default(); 2];
        for user in 0u32..60 {
            let list: Vec<u32> = (0..20 - user % 3).map(|rank| (rank * 37 + user * 11) % 400).collect();
            let mut truth: Vec<u32> =
                (0..user % 9).map(|index| (index * 37 * (1 + user % 2) + user * 11 + index % 2) % 400).collect();
            truth.sort_unstable();
            truth.dedup();
            let join = |items: &[u32]| items.iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
            predicted += &format!("{user}\t{}\n", join(&list));
            test += &format!("{user} {}\n", join(&truth));
            for (sums, k) in sums.iter_mut().zip([5, 20]) {
                *sums = sums.plus(RankingMetrics::from_list(&list, &truth, k));
            }
        }
        let path = |name: &str| folder.path().join(name);
        std::fs::write(path("p"), predicted).unwrap();
        std::fs::write(path("t"), test).unwrap();
        let run = std::process::Command::new("python3")
            .args([
                evaluator,
                "--k",
                "5,20",
                "--pred",
                path("p").to_str().unwrap(),
                "--test",
                path("t").to_str().unwrap(),
            ])
            .output();
        let Ok(output) = run.ok().filter(|output| output.status.success()).ok_or(()) else {
            assert!(!std::path::Path::new(evaluator).exists(), "evaluate.py exists but could not be run");
            eprintln!("skipped: no evaluate.py or python3 here");
            return;
        };
        let text = String::from_utf8(output.stdout).unwrap();
        for (sums, k) in sums.iter().zip(["\"@5\"", "\"@20\""]) {
            let section = &text[text.find(k).unwrap()..];
            let reference = |name: &str| {
                let rest = &section[section.find(&format!("\"{name}\": ")).unwrap() + name.len() + 4..];
                rest[..rest.find([',', '\n']).unwrap()].parse::<f64>().unwrap()
            };
            for (name, actual) in sums.means().named_values() {
                assert!((reference(name) - actual).abs() <= 5.1e-7, "{k} {name}: {} {actual}", reference(name));
            }
        }
    }
}
