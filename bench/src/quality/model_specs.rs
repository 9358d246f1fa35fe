//! The models of the section `ids`. Their settings were chosen on a tenth of gowalla's training pairs, without its test
//! set. Other datasets get the defaults.

use crate::datasets::DatasetSplit;
use crate::tuned_settings::TunedIals;

const GOWALLA_GRAPH_FLAGS: &str = "--user-exponent 0.3 --source-exponent 0.6 --target-exponent 0 --power 2.5 \
    --neighbours 200 --source-mass-exponent 0.7 --target-mass-exponent 0.4";
const GOWALLA_SOFTMAX_FLAGS: &str =
    "--temperature 0.08 --epochs 20 --batch 16384 --negatives 4096 --learning-rate 1 --popularity-bias 0.5";

/// A model to evaluate.
#[derive(Default)]
pub(crate) struct ModelSpec {
    pub(crate) name: String,
    /// The flags of `docent train` that define the model.
    flags: String,
    /// The further flags that were chosen for gowalla.
    gowalla_flags: String,
    /// The minimum Recall@20 and NDCG@20 that the model must reach on gowalla.
    pub(crate) min_gowalla_metrics: Option<(f64, f64)>,
    /// Whether the trained model depends on the seed.
    pub(crate) is_random: bool,
    /// Whether training needs a 10 % holdout, as a blend does to fit its weights.
    needs_holdout: bool,
}

impl ModelSpec {
    pub(crate) fn ials(dim: u32) -> ModelSpec {
        let TunedIals { epochs, regularization, unobserved_weight } = TunedIals::for_dim(dim);
        ModelSpec {
            name: format!("iALS d={dim}"),
            // Weighting all pairs equally matches the published results and is best at predicting later check-ins.
            flags: format!("--algorithm ials --popularity-exponent 0 --dim {dim}"),
            gowalla_flags: format!(
                "--regularization {regularization} --unobserved-weight {unobserved_weight} --epochs {epochs}"
            ),
            min_gowalla_metrics: match dim {
                64 => Some((0.150, 0.0)),
                128 => Some((0.163, 0.0)),
                256 => Some((0.174, 0.143)),
                _ => None,
            },
            is_random: true,
            needs_holdout: false,
        }
    }

    pub(crate) fn graph() -> ModelSpec {
        ModelSpec {
            name: "graph filter".to_owned(),
            flags: "--algorithm graph".to_owned(),
            gowalla_flags: GOWALLA_GRAPH_FLAGS.to_owned(),
            min_gowalla_metrics: Some((0.181, 0.149)),
            ..ModelSpec::default()
        }
    }

    pub(crate) fn softmax(dim: u32) -> ModelSpec {
        ModelSpec {
            name: format!("softmax d={dim}"),
            flags: format!("--algorithm softmax --dim {dim}"),
            gowalla_flags: GOWALLA_SOFTMAX_FLAGS.to_owned(),
            min_gowalla_metrics: (dim >= 256).then_some((0.178, 0.148)),
            is_random: true,
            needs_holdout: false,
        }
    }

    pub(crate) fn blend(dim: u32) -> ModelSpec {
        ModelSpec {
            name: format!("blend d={dim}"),
            flags: format!("--algorithm blend --blend-with softmax --dim {dim}"),
            gowalla_flags: format!("{GOWALLA_GRAPH_FLAGS} {GOWALLA_SOFTMAX_FLAGS}"),
            min_gowalla_metrics: (dim >= 128).then_some((0.187, 0.156)),
            is_random: true,
            needs_holdout: true,
        }
    }

    pub(crate) fn transitions() -> ModelSpec {
        ModelSpec {
            name: "transitions".to_owned(),
            flags: "--algorithm transitions".to_owned(),
            ..ModelSpec::default()
        }
    }

    pub(crate) fn hybrid(dim: u32) -> ModelSpec {
        ModelSpec {
            name: format!("hybrid d={dim}"),
            flags: format!("--algorithm hybrid --dim {dim}"),
            is_random: true,
            needs_holdout: true,
            ..ModelSpec::default()
        }
    }

    /// Returns the flags of `docent train` for a dataset.
    pub(crate) fn train_flags(&self, split: &DatasetSplit) -> Vec<&str> {
        let mut flags: Vec<&str> = self.flags.split_whitespace().collect();
        if self.needs_holdout {
            flags.extend(["--holdout", "0.1", "--split", split.holdout_split]);
        } else {
            flags.extend(["--holdout", "0"]);
        }
        if split.is_gowalla {
            flags.extend(self.gowalla_flags.split_whitespace());
        }
        flags
    }
}
