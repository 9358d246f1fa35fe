//! A two-tower model: sampled softmax ([`crate::softmax`]) with hidden layers between the item table and the scores.
//!
//! - *Item tower.* Item i has a unit row `e_i` and a set F of features (categories), each with a row f. Then `u =
//!   normalize(e_i + mean_F f)` and `y_i = normalize(u + W2 relu(W1 u + b))`.
//! - *User tower.* With `s = normalize(sum_h c_h y_h)` over the history, `x = normalize(s + V2 relu(V1 s + a))`. Users
//!   have no rows: serving computes x from the exported item vectors and the tower's weights.
//!
//! Two towers with shared negatives and the logQ correction follow Yi et al. (RecSys 2019), and the residual connection
//! follows He et al. (CVPR 2016).
//!
//! The second layers and the features' rows start at zero, so before the first step `y_i = e_i` and `x = s`. Without
//! hidden units and features, the model is exactly sampled softmax.
//!
//! The loss and the steps are those of [`crate::softmax`], and distributed training differs in four ways:
//!
//! 1. The driver keeps the [`DenseWeights`] with their optimizer state ([`adam`]) and sends them to all workers before
//!    each step.
//! 2. An owner serves the item tower's outputs in place of the rows ([`items::ItemTower::outputs`]), so the messages
//!    between workers keep their shape.
//! 3. A user worker also sends the gradient of the user tower's weights
//!    ([`crate::softmax::negatives::GradientPush::dense`]).
//! 4. An owner backpropagates the summed gradients through the item tower ([`items::ItemTower::gradients`]), one
//!    virtual worker of items at a time, and applies them to its rows. The gradients of the item side's dense weights
//!    are summed over a second reduction tree, whose leaves are the virtual workers of items.
//!
//! Results do not depend on the worker assignment, for the same reasons as in [`crate::softmax`]. Dense gradients are
//! summed in `f32` within a virtual worker and in `f64` over the trees.
pub mod adam;
pub mod items;
pub mod mlp;
pub mod user;

pub use mlp::Mlp;

use crate::{ModelError, check_shape, softmax};
use serde::{Deserialize, Serialize};

/// At most this many features, the most frequent ones, get a row. The limit exists because the dense weights are sent
/// to every worker before every step.
pub const MAX_FEATURES: usize = 1024;
/// The limit on dimensions times hidden units, which allows half a megabyte of weights per tower.
const MAX_LAYER_WEIGHTS: u32 = 65_536;

/// The hyperparameters of a two-tower model.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TowerHyperparameters {
    /// Settings shared with sampled softmax.
    pub base: softmax::SoftmaxHyperparameters,
    /// The number of hidden units of the user tower, a multiple of 16 up to 512. With 0, the tower has no layers.
    pub user_hidden: u16,
    /// The number of hidden units of the item tower, with the same range.
    pub item_hidden: u16,
    /// Adam's initial learning rate, in (0, 1]. It decays linearly to 0 over the job.
    pub dense_learning_rate: f32,
}

impl Default for TowerHyperparameters {
    /// Returns values that were tuned on holdouts of training data (decision 0019).
    fn default() -> Self {
        Self {
            base: softmax::SoftmaxHyperparameters::default(),
            user_hidden: 16,
            item_hidden: 64,
            dense_learning_rate: 2e-5,
        }
    }
}

impl TowerHyperparameters {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidSetting`] for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ModelError> {
        self.base.validate()?;
        for (name, hidden) in [("user_hidden", self.user_hidden), ("item_hidden", self.item_hidden)] {
            if hidden > 512 || hidden % 16 != 0 {
                return Err(ModelError::InvalidSetting { name, reason: "a multiple of 16, 0 to 512" });
            }
            if u32::from(hidden) * u32::from(self.base.dim) > MAX_LAYER_WEIGHTS {
                return Err(ModelError::InvalidSetting { name, reason: "at most 65,536 divided by dim" });
            }
        }
        if !(self.dense_learning_rate > 0.0 && self.dense_learning_rate <= 1.0) {
            return Err(ModelError::InvalidSetting { name: "dense_learning_rate", reason: "above 0, at most 1" });
        }
        Ok(())
    }

    /// Returns Adam's decayed learning rate at a step. Epochs and steps count from 0.
    #[must_use]
    pub fn dense_learning_rate(&self, steps_per_epoch: u32, epoch: u32, step: u32) -> f32 {
        self.dense_learning_rate * self.base.learning_rate_at_step(steps_per_epoch, epoch, step)
            / self.base.learning_rate
    }

    fn hidden_sizes(&self) -> [usize; 2] {
        [usize::from(self.user_hidden), usize::from(self.item_hidden)]
    }
}

/// The weights that every worker has a copy of: the user tower's layers, the item tower's layers, and the feature
/// embeddings.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DenseWeights {
    /// The user tower's weights, in the layout of [`Mlp::new`]. It is empty without hidden units.
    pub users: Vec<f32>,
    /// The item tower's weights, in the same layout.
    pub items: Vec<f32>,
    /// A row of `dim` values for each feature.
    pub features: Vec<f32>,
}

impl DenseWeights {
    /// Returns the initial weights for this number of features. They depend only on the settings and their seed.
    ///
    /// # Errors
    /// Fails if a setting is out of range or there are more than [`MAX_FEATURES`] features.
    pub fn initial(settings: &TowerHyperparameters, features: usize) -> Result<Self, ModelError> {
        settings.validate()?;
        if features > MAX_FEATURES {
            return Err(ModelError::InvalidValue { reason: "the item tower has too many features" });
        }
        let dim = usize::from(settings.base.dim);
        let [users, items] = settings.hidden_sizes();
        Ok(Self {
            users: mlp::initial_weights(dim, users, settings.base.seed, "user tower"),
            items: mlp::initial_weights(dim, items, settings.base.seed, "item tower"),
            features: vec![0.0; features * dim],
        })
    }

    /// Reverses [`Self::to_vec`] for a model with this number of features.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the number of weights is wrong, and [`ModelError::InvalidValue`] if one
    /// is not finite.
    pub fn from_vec(settings: &TowerHyperparameters, features: usize, weights: &[f32]) -> Result<Self, ModelError> {
        let dim = usize::from(settings.base.dim);
        let [users, items] = settings.hidden_sizes();
        let [users, items] = [users, items].map(|hidden| mlp::weight_count(dim, hidden));
        let expected_len =
            features.checked_mul(dim).and_then(|feature_values| feature_values.checked_add(users + items));
        check_shape("dense weights", expected_len.unwrap_or(usize::MAX), weights.len())?;
        if weights.iter().any(|weight| !weight.is_finite()) {
            return Err(ModelError::InvalidValue { reason: "a dense weight is not finite" });
        }
        let (users, rest) = weights.split_at(users);
        let (items, features) = rest.split_at(items);
        Ok(Self { users: users.to_vec(), items: items.to_vec(), features: features.to_vec() })
    }

    /// Concatenates all weights.
    #[must_use]
    pub fn to_vec(&self) -> Vec<f32> {
        [&self.users[..], &self.items, &self.features].concat()
    }

    /// Builds the user tower, or returns `None` if it has no hidden units.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the weights do not match the settings.
    pub fn user_tower(&self, settings: &TowerHyperparameters) -> Result<Option<Mlp>, ModelError> {
        build_mlp(settings, settings.user_hidden, &self.users)
    }

    /// Builds the item tower.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the weights do not match the settings.
    pub fn item_tower(&self, settings: &TowerHyperparameters) -> Result<items::ItemTower, ModelError> {
        let mlp = build_mlp(settings, settings.item_hidden, &self.items)?;
        items::ItemTower::new(usize::from(settings.base.dim), mlp, self.features.clone())
    }
}

fn build_mlp(settings: &TowerHyperparameters, hidden: u16, weights: &[f32]) -> Result<Option<Mlp>, ModelError> {
    let mlp = Mlp::new(usize::from(settings.base.dim), usize::from(hidden), weights)?;
    Ok((hidden > 0).then_some(mlp))
}

#[cfg(test)]
mod tests;
