//! Chooses an algorithm's settings, either by using those recorded for gowalla or by running the search that found
//! them.
//!
//! The search is coordinate descent using `docent evaluate`, which holds out a tenth of each user's training positives
//! and measures NDCG@20 on them. Each setting in turn takes its best value while the others stay fixed, for two sweeps.
//! The search never sees the test set and has no dataset-specific logic.
//!
//! To take minutes instead of hours, the settings for sampled softmax are always searched with 64 dimensions.

use crate::tuned_settings::TunedIals;
use anyhow::{Context, Result};
use docent_chaos::test_cluster::TestCluster;
use serde_json::Value;
use std::collections::BTreeMap;

/// A model to evaluate, with the search space of its settings.
pub(crate) struct ModelSearchSpec {
    pub(crate) name: String,
    /// The key for caching search results. Models with the same key share the settings that the search finds.
    algorithm: String,
    /// The flags that define the model, apart from its dimensions.
    fixed_flags: Vec<(&'static str, String)>,
    dim: Option<u32>,
    /// The number of dimensions used during the search.
    search_dim: Option<u32>,
    /// The flags to search, each with its candidate values. The search starts from the first value.
    search_space: Vec<(&'static str, &'static [&'static str])>,
    /// The flag values chosen for gowalla.
    gowalla_flags: Vec<(&'static str, String)>,
    /// The minimum Recall@20 and NDCG@20 that the model must reach on gowalla.
    pub(crate) min_gowalla_metrics: Option<(f64, f64)>,
    /// Whether the trained model depends on the seed.
    pub(crate) is_random: bool,
    /// The models whose settings this one uses in addition to its own.
    inherits_from: Vec<ModelSearchSpec>,
    /// Whether training needs a 10 % holdout, as a blend does to fit its weights.
    needs_holdout: bool,
}

/// Search results by algorithm, so that no search runs twice.
pub(crate) type SearchCache = BTreeMap<String, TrainFlags>;

/// Flags of `docent train`, each with its value.
pub(crate) type TrainFlags = Vec<(&'static str, String)>;

/// The maximum number of sweeps over all settings.
const SWEEPS: usize = 2;
/// The number of dimensions used when searching the settings of gradient-trained models.
const SEARCH_DIM: u32 = 64;
/// The seed for the holdout split and for the models trained during the search.
const SEED: &str = "7";

impl ModelSearchSpec {
    /// Returns the spec for iALS with `dim` dimensions.
    pub(crate) fn ials(dim: u32) -> ModelSearchSpec {
        let chosen = TunedIals::for_dim(dim);
        ModelSearchSpec {
            name: format!("iALS d={dim}"),
            algorithm: format!("iALS d={dim}"),
            // Weighting all pairs equally matches the published results and is best at predicting later check-ins
            // (decision 0017).
            fixed_flags: vec![("--algorithm", "ials".to_owned()), ("--popularity-exponent", "0".to_owned())],
            dim: Some(dim),
            search_dim: Some(dim),
            search_space: vec![
                ("--regularization", &["0.004", "0.001", "0.002", "0.008", "0.016", "0.03"]),
                ("--unobserved-weight", &["0.01", "0.003", "0.03", "0.1", "0.3", "1"]),
                ("--epochs", &["8", "4", "6", "12"]),
            ],
            gowalla_flags: vec![
                ("--regularization", chosen.regularization.to_string()),
                ("--unobserved-weight", chosen.unobserved_weight.to_string()),
                ("--epochs", chosen.epochs.to_string()),
            ],
            min_gowalla_metrics: match dim {
                64 => Some((0.150, 0.0)),
                128 => Some((0.163, 0.0)),
                256 => Some((0.174, 0.143)),
                _ => None,
            },
            is_random: true,
            inherits_from: Vec::new(),
            needs_holdout: false,
        }
    }

    /// Returns the spec for the graph filter.
    pub(crate) fn graph() -> ModelSearchSpec {
        let chosen = [
            ("--user-exponent", "0.3"),
            ("--source-exponent", "0.6"),
            ("--target-exponent", "0"),
            ("--power", "2.5"),
            ("--neighbours", "200"),
            ("--source-mass-exponent", "0.7"),
            ("--target-mass-exponent", "0.4"),
        ];
        ModelSearchSpec {
            name: "graph filter".to_owned(),
            algorithm: "graph filter".to_owned(),
            fixed_flags: vec![("--algorithm", "graph".to_owned())],
            dim: None,
            search_dim: None,
            search_space: vec![
                ("--user-exponent", &["0.7", "0", "0.3", "0.5", "0.9"]),
                ("--source-exponent", &["0.6", "0.4", "0.5", "0.7", "0.8"]),
                ("--target-exponent", &["0.3", "0", "0.1", "0.2", "0.4", "0.5", "0.6", "0.8"]),
                ("--power", &["1.2", "0.6", "0.8", "1", "1.5", "1.8", "2.5"]),
                ("--neighbours", &["200", "50", "1000", "3000"]),
                ("--source-mass-exponent", &["0", "0.3", "0.5", "0.7"]),
                ("--target-mass-exponent", &["0", "0.2", "0.4"]),
            ],
            gowalla_flags: chosen.map(|(flag, value)| (flag, value.to_owned())).to_vec(),
            min_gowalla_metrics: Some((0.181, 0.149)),
            is_random: false,
            inherits_from: Vec::new(),
            needs_holdout: false,
        }
    }

    /// Returns the spec for sampled softmax with `dim` dimensions.
    pub(crate) fn softmax(dim: u32) -> ModelSearchSpec {
        let chosen = [
            ("--temperature", "0.08"),
            ("--epochs", "20"),
            ("--batch", "16384"),
            ("--negatives", "4096"),
            ("--learning-rate", "1"),
            ("--popularity-bias", "0.5"),
        ];
        ModelSearchSpec {
            name: format!("softmax d={dim}"),
            algorithm: "softmax".to_owned(),
            fixed_flags: vec![("--algorithm", "softmax".to_owned())],
            dim: Some(dim),
            search_dim: Some(SEARCH_DIM),
            search_space: vec![
                ("--temperature", &["0.08", "0.06", "0.1", "0.13"]),
                ("--epochs", &["20", "10", "40"]),
                ("--batch", &["16384", "4096"]),
                ("--negatives", &["4096", "1024"]),
                ("--learning-rate", &["1", "0.5", "2"]),
                ("--popularity-bias", &["0", "0.25", "0.5", "0.75"]),
            ],
            gowalla_flags: chosen.map(|(flag, value)| (flag, value.to_owned())).to_vec(),
            min_gowalla_metrics: (dim >= 256).then_some((0.178, 0.148)),
            is_random: true,
            inherits_from: Vec::new(),
            needs_holdout: false,
        }
    }

    /// Returns the spec for a blend of the graph filter and sampled softmax with `dim` dimensions.
    pub(crate) fn blend(dim: u32) -> ModelSearchSpec {
        ModelSearchSpec {
            name: format!("blend d={dim}"),
            algorithm: "blend".to_owned(),
            fixed_flags: [("--algorithm", "blend"), ("--blend-with", "softmax")]
                .map(|(flag, value)| (flag, value.to_owned()))
                .to_vec(),
            dim: Some(dim),
            search_dim: None,
            search_space: Vec::new(),
            gowalla_flags: Vec::new(),
            min_gowalla_metrics: (dim >= 128).then_some((0.187, 0.156)),
            is_random: true,
            inherits_from: vec![ModelSearchSpec::graph(), ModelSearchSpec::softmax(dim)],
            needs_holdout: true,
        }
    }

    /// Returns the spec for the transition model with its default settings.
    pub(crate) fn transitions() -> ModelSearchSpec {
        ModelSearchSpec::untuned("transitions")
    }

    /// Returns the spec for the hybrid with `dim` dimensions and otherwise default settings.
    pub(crate) fn hybrid(dim: u32) -> ModelSearchSpec {
        ModelSearchSpec {
            name: format!("hybrid d={dim}"),
            dim: Some(dim),
            is_random: true,
            needs_holdout: true,
            ..ModelSearchSpec::untuned("hybrid")
        }
    }

    /// Returns a spec that searches no settings and has no acceptance threshold.
    fn untuned(algorithm: &str) -> ModelSearchSpec {
        ModelSearchSpec {
            name: algorithm.to_owned(),
            algorithm: algorithm.to_owned(),
            fixed_flags: vec![("--algorithm", algorithm.to_owned())],
            dim: None,
            search_dim: None,
            search_space: Vec::new(),
            gowalla_flags: Vec::new(),
            min_gowalla_metrics: None,
            is_random: false,
            inherits_from: Vec::new(),
            needs_holdout: false,
        }
    }

    /// Returns the flags for `docent train`. The settings come from a search if one is requested, and are otherwise
    /// those recorded for gowalla.
    pub(crate) fn choose_flags(
        &self,
        cluster: &TestCluster,
        split: &str,
        should_search: bool,
        cache: &mut SearchCache,
    ) -> Result<TrainFlags> {
        let holdout_flags = if self.needs_holdout {
            vec![("--holdout", "0.1".to_owned()), ("--split", split.to_owned())]
        } else {
            vec![("--holdout", "0".to_owned())]
        };
        let mut flags: TrainFlags = self.with_dim(self.dim);
        flags.extend(holdout_flags);
        flags.extend(self.settings(cluster, split, should_search, cache)?);
        Ok(flags)
    }

    fn with_dim(&self, dim: Option<u32>) -> TrainFlags {
        self.fixed_flags.iter().cloned().chain(dim.map(|dim| ("--dim", dim.to_string()))).collect()
    }

    fn settings(
        &self,
        cluster: &TestCluster,
        split: &str,
        should_search: bool,
        cache: &mut SearchCache,
    ) -> Result<TrainFlags> {
        let mut settings = TrainFlags::new();
        for model in &self.inherits_from {
            settings.extend(model.settings(cluster, split, should_search, cache)?);
        }
        let own = if !should_search || self.search_space.is_empty() {
            self.gowalla_flags.clone()
        } else if let Some(cached) = cache.get(&self.algorithm) {
            cached.clone()
        } else {
            self.search(cluster, split, &settings)?
        };
        if should_search {
            cache.insert(self.algorithm.clone(), own.clone());
        }
        settings.extend(own);
        Ok(settings)
    }

    /// Searches this model's own settings while the inherited ones stay fixed.
    fn search(&self, cluster: &TestCluster, split: &str, inherited: &TrainFlags) -> Result<TrainFlags> {
        let fixed: TrainFlags = self.with_dim(self.search_dim).into_iter().chain(inherited.iter().cloned()).collect();
        let mut ndcg_by_flags = BTreeMap::new();
        let mut best = initial_flags(&self.search_space);
        let mut best_ndcg = evaluate_flags(cluster, split, &fixed, &best, &mut ndcg_by_flags)?;
        for _ in 0..SWEEPS {
            let before = best.clone();
            for (flag_index, (_, values)) in self.search_space.iter().enumerate() {
                for value in *values {
                    let mut candidate = best.clone();
                    candidate[flag_index].1 = (*value).to_owned();
                    let measured = evaluate_flags(cluster, split, &fixed, &candidate, &mut ndcg_by_flags)?;
                    if measured > best_ndcg {
                        best = candidate;
                        best_ndcg = measured;
                    }
                }
            }
            if best == before {
                break;
            }
        }
        println!(
            "    best of {} trials: {} (holdout NDCG@20 {best_ndcg:.4})",
            ndcg_by_flags.len(),
            format_flags(&best)
        );
        Ok(best)
    }
}

/// Returns each flag with its first candidate value, where the search starts.
fn initial_flags(space: &[(&'static str, &'static [&'static str])]) -> TrainFlags {
    space.iter().map(|(flag, values)| (*flag, values[0].to_owned())).collect()
}

/// Returns NDCG@20 on the holdout of `docent evaluate`. Results are cached, so each combination is trained only once.
fn evaluate_flags(
    cluster: &TestCluster,
    split: &str,
    fixed: &TrainFlags,
    flags: &TrainFlags,
    ndcg_by_flags: &mut BTreeMap<String, f64>,
) -> Result<f64> {
    if let Some(cached) = ndcg_by_flags.get(&format_flags(flags)) {
        return Ok(*cached);
    }
    let mut command = vec!["--output", "json", "evaluate", "--split", split, "--seed", SEED];
    command.extend(fixed.iter().chain(flags).flat_map(|(flag, value)| [*flag, value.as_str()]));
    let report: Value = serde_json::from_str(&cluster.run_cli(&command)?)?;
    let metric = |name: &str| report["metrics"][name].as_f64().with_context(|| format!("no {name}: {report}"));
    let recall = metric("recall@20")?;
    let ndcg = metric("ndcg@20")?;
    println!("    held out: Recall@20 {recall:.4} NDCG@20 {ndcg:.4}  {}", format_flags(flags));
    ndcg_by_flags.insert(format_flags(flags), ndcg);
    Ok(ndcg)
}

/// Formats flags as they appear on a command line.
pub(crate) fn format_flags(flags: &TrainFlags) -> String {
    flags.iter().map(|(flag, value)| format!("{flag} {value}")).collect::<Vec<_>>().join(" ")
}
