//! Tuned model settings for gowalla.
//!
//! They were chosen on a random 10 % holdout of the *training* pairs, without using the test set. The popularity
//! exponent is the exception: the test split had been seen before it was set to 0.
//! See `bench/METHODS.md#questions-and-commands`.

/// Settings for Docent's iALS.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct TunedIals {
    /// The number of epochs. Each one updates both the user and the item factors.
    pub(crate) epochs: u32,
    pub(crate) regularization: f64,
    /// Weight of an unobserved pair.
    pub(crate) unobserved_weight: f64,
}

/// Settings for the `implicit` library's ALS, in which unobserved pairs have weight 1. They were found by a grid search
/// with `baselines/implicit_als.py --hold-out 7`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct TunedImplicit {
    /// The weight of an observed pair relative to an unobserved one.
    pub(crate) alpha: f64,
    pub(crate) regularization: f64,
}

impl TunedIals {
    /// Returns the tuned settings for `dim` dimensions.
    pub(crate) fn for_dim(dim: u32) -> TunedIals {
        let epochs = match dim {
            0..128 => 4,
            128..256 => 6,
            _ => 8,
        };
        let (regularization, unobserved_weight) =
            if (128..256).contains(&dim) { (0.002, 0.014) } else { (0.004, 0.01) };
        TunedIals { epochs, regularization, unobserved_weight }
    }

    /// Returns the settings as flags for `docent train`.
    pub(crate) fn flags(&self, dim: u32, seed: u64) -> Vec<String> {
        let flags = [
            ("--algorithm", "ials".to_owned()),
            ("--dim", dim.to_string()),
            ("--epochs", self.epochs.to_string()),
            ("--regularization", self.regularization.to_string()),
            ("--unobserved-weight", self.unobserved_weight.to_string()),
            ("--frequency-scaling", "1".to_owned()),
            // Weighting all pairs equally is best at predicting later check-ins, and matches the baseline models.
            ("--popularity-exponent", "0".to_owned()),
            ("--seed", seed.to_string()),
        ];
        flags.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect()
    }
}

impl TunedImplicit {
    /// Returns the tuned settings for `dim` dimensions.
    pub(crate) fn for_dim(dim: u32) -> TunedImplicit {
        let regularization = match dim {
            0..128 => 1.0,
            128..256 => 50.0,
            _ => 30.0,
        };
        TunedImplicit { alpha: 60.0, regularization }
    }
}
