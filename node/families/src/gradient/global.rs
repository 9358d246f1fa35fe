//! The global parts of sampled softmax and of two towers.

use crate::part::{GlobalPart, PartFormatError};
use crate::vectors::means::MeanVectors;
use docent_model::{softmax, tower};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Settings, sizes and means.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SoftmaxGlobal {
    /// As trained, seed included.
    pub settings: softmax::SoftmaxHyperparameters,
    /// Name of the arithmetic that gave the bytes (`docent_model::kernel::NUMERICS_VERSION`).
    pub numerics: String,
    /// Users, items and positives trained on.
    pub users: u64,
    /// Items with a row.
    pub items: u64,
    /// Number of positive user-item pairs.
    pub positives: u64,
    /// The mean loss of a positive in the last epoch.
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

/// Settings, sizes, means and dense weights. A user's vector is what the user tower makes of the history's item vectors.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TowerGlobal {
    /// As trained, seed included.
    pub settings: tower::TowerHyperparameters,
    /// Name of the arithmetic that gave the bytes (`docent_model::kernel::NUMERICS_VERSION`).
    pub numerics: String,
    /// Users, items and positives trained on.
    pub users: u64,
    /// Items with a vector.
    pub items: u64,
    /// Number of positive user-item pairs.
    pub positives: u64,
    /// The mean loss of a positive in the last epoch.
    pub loss: f64,
    pub means: MeanVectors,
    /// Features with a row, sorted.
    pub features: Vec<Arc<str>>,
    /// `docent_model::tower::DenseWeights::to_vec` for so many features.
    pub dense: Vec<f32>,
}

impl TowerGlobal {
    /// The dense weights.
    ///
    /// # Errors
    /// [`PartFormatError::Corrupt`] for another number of weights, or some that are not finite.
    pub fn dense(&self) -> Result<tower::DenseWeights, PartFormatError> {
        tower::DenseWeights::from_vec(&self.settings, self.features.len(), &self.dense)
            .map_err(|_| PartFormatError::Corrupt("its weights are not those of its settings"))
    }
}

impl GlobalPart for TowerGlobal {
    const CODE: u8 = 4;

    fn validate(&self) -> Result<(), PartFormatError> {
        self.settings.validate()?;
        self.means.check(width(self.settings.base.dim, &self.means.all))?;
        if self.features.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(PartFormatError::Corrupt("features are not in order"));
        }
        self.dense().map(|_| ())
    }
}

/// Values of a row of sampled softmax: with a bias by popularity one more than the model's dimension.
fn width(dim: u16, mean: &[f32]) -> usize {
    usize::from(dim) + usize::from(mean.len() == usize::from(dim) + 1)
}
