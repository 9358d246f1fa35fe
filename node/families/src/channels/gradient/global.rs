//! The global parts of sampled softmax and of two towers.

use crate::channels::vectors::means::MeanVectors;
use crate::part::{GlobalPart, PartFormatError};
use docent_model::{softmax, tower};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The global part of a sampled softmax model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SoftmaxGlobal {
    /// The hyperparameters of the run, including the seed.
    pub settings: softmax::SoftmaxHyperparameters,
    /// The version of the floating-point kernels that trained the model (`docent_model::kernel::NUMERICS_VERSION`).
    pub numerics: String,
    /// The number of users that were trained on.
    pub users: u64,
    /// The number of items in the model.
    pub items: u64,
    /// Number of positive user-item pairs.
    pub positives: u64,
    /// The mean loss per positive in the last epoch.
    pub loss: f64,
    pub means: MeanVectors,
}

impl GlobalPart for SoftmaxGlobal {
    const CODE: u8 = 3;

    fn validate(&self) -> Result<(), PartFormatError> {
        self.settings.validate()?;
        self.means.check(width(self.settings.dim, &self.means.all))
    }
}

/// The global part of a two-tower model. A user's vector is the user tower applied to the history's item vectors.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TowerGlobal {
    /// The hyperparameters of the run, including the seed.
    pub settings: tower::TowerHyperparameters,
    /// The version of the floating-point kernels that trained the model (`docent_model::kernel::NUMERICS_VERSION`).
    pub numerics: String,
    /// The number of users that were trained on.
    pub users: u64,
    /// The number of items in the model.
    pub items: u64,
    /// Number of positive user-item pairs.
    pub positives: u64,
    /// The mean loss per positive in the last epoch.
    pub loss: f64,
    pub means: MeanVectors,
    /// The sorted names of the item features that have an embedding.
    pub features: Vec<Arc<str>>,
    /// The dense weights, in the layout of `docent_model::tower::DenseWeights::to_vec`.
    pub dense: Vec<f32>,
}

impl TowerGlobal {
    /// Decodes the dense weights.
    ///
    /// # Errors
    /// [`PartFormatError::Corrupt`] if their number does not match the settings, or one is not finite.
    pub fn dense(&self) -> Result<tower::DenseWeights, PartFormatError> {
        tower::DenseWeights::from_vec(&self.settings, self.features.len(), &self.dense)
            .map_err(|_| PartFormatError::Corrupt("its dense weights do not match its settings"))
    }
}

impl GlobalPart for TowerGlobal {
    const CODE: u8 = 4;

    fn validate(&self) -> Result<(), PartFormatError> {
        self.settings.validate()?;
        self.means.check(width(self.settings.base.dim, &self.means.all))?;
        if self.features.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(PartFormatError::Corrupt("its features are not sorted"));
        }
        self.dense().map(|_| ())
    }
}

/// Returns the length of a published row: `dim`, plus one if `mean` shows that rows end in a popularity bias.
fn width(dim: u16, mean: &[f32]) -> usize {
    usize::from(dim) + usize::from(mean.len() == usize::from(dim) + 1)
}
