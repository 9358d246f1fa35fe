//! The global parts of sampled softmax and of the sequence model.

use crate::channels::vectors::means::MeanVectors;
use crate::part::{GlobalPart, PartFormatError};
use docent_model::sequence::{SequenceEncoder, SequenceHyperparameters};
use docent_model::softmax;
use serde::{Deserialize, Serialize};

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

/// The global part of a sequence model. A user's vector is its encoder applied to the rows of the newest events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SequenceGlobal {
    /// The hyperparameters of the run, including the seed.
    pub settings: SequenceHyperparameters,
    /// The version of the floating-point kernels that trained the model (`docent_model::kernel::NUMERICS_VERSION`).
    pub numerics: String,
    /// The mean loss per event in the last epoch.
    pub loss: f64,
    pub means: MeanVectors,
    /// The dense weights, in the layout of [`SequenceEncoder::initial_weights`].
    pub dense: Vec<f32>,
}

impl SequenceGlobal {
    /// Builds the encoder from the dense weights.
    ///
    /// # Errors
    /// [`PartFormatError::Corrupt`] if their number does not match the settings, or one is not finite.
    pub fn encoder(&self) -> Result<SequenceEncoder, PartFormatError> {
        SequenceEncoder::new(&self.settings, &self.dense)
            .map_err(|_| PartFormatError::Corrupt("its dense weights do not match its settings"))
    }
}

impl GlobalPart for SequenceGlobal {
    const CODE: u8 = 9;

    fn validate(&self) -> Result<(), PartFormatError> {
        self.settings.validate()?;
        self.means.check(width(self.settings.base.dim, &self.means.all))?;
        self.encoder().map(drop)
    }
}

/// Returns the length of a published row: `dim`, plus one if `mean` shows that rows end in a popularity bias.
fn width(dim: u16, mean: &[f32]) -> usize {
    usize::from(dim) + usize::from(mean.len() == usize::from(dim) + 1)
}
