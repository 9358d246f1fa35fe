//! A sequence model that predicts a user's next item: one block of gated linear recurrence, trained with the loss, the
//! item table and the parameter server of [`crate::softmax`].
//!
//! With `x_t` the unit row of the item of event t, the [`SequenceEncoder`] computes, element by element:
//!
//! | | |
//! |---|---|
//! | forget, input and skip gates | `(f, i, s) = sigmoid(W x_t + b)` |
//! | state | `h_t = f h_(t-1) + i x_t` |
//! | pooled vector | `v = normalize(h_t + s x_t)` |
//! | user vector | `u_t = normalize(v + W2 relu(W1 v + b1) + b2)` |
//!
//! The gates do not read the state, which makes the recurrence linear: the gates of all events are one matrix product,
//! and an event updates the state in constant time. This is the recurrence of De et al. (*Griffin*, 2024) with
//! independent gates. Yue et al. (*Linear recurrent units for sequential recommendation*, WSDM 2024) found such models
//! as accurate as self-attention.
//!
//! Histories are cut into [`windows`]. At every position of a window, `u_t` is contrasted with the step's negatives to
//! predict the next item. Items of the window itself are not used as negatives. During training, dropout is applied to
//! `x_t`.
//!
//! The driver keeps the dense weights with their optimizer state ([`adam`]) and sends them to the user workers before
//! each step. Their gradients are summed in `f32` within a virtual worker and in `f64` along the reduction tree, so
//! results do not depend on the worker assignment.
pub mod adam;
mod encoder;
mod feed_forward;
mod linear;
pub mod smoothing;

pub use encoder::{EncodedSequence, SequenceEncoder};
pub(crate) use encoder::{EncoderInput, EncoderPass};

use crate::{ModelError, softmax::SoftmaxHyperparameters};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The hyperparameters of a sequence model.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SequenceHyperparameters {
    /// The settings of the loss and the item rows. `dim` must be a multiple of 16 up to 128, and `folds` is not used.
    pub base: SoftmaxHyperparameters,
    /// The number of hidden units of the feed-forward layer, a multiple of 16 from 16 to 256.
    pub hidden: u16,
    /// The number of most recent events from which a user's vector is computed, from 1 to 500.
    pub length: u16,
    /// The fraction of the inputs that training sets to zero, in [0, 0.9].
    pub dropout: f32,
    /// Adam's initial learning rate, in (0, 1]. It decays linearly to 0 over the run.
    pub dense_learning_rate: f32,
}

impl SequenceHyperparameters {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidSetting`] for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ModelError> {
        self.base.validate()?;
        let Self { base, hidden, length, dropout, dense_learning_rate } = *self;
        let checks = [
            ("dim", base.dim <= 128 && base.dim.is_multiple_of(16), "a multiple of 16, 16 to 128"),
            ("hidden", (16..=256).contains(&hidden) && hidden.is_multiple_of(16), "a multiple of 16, 16 to 256"),
            ("sequence_length", (1..=500).contains(&length), "1 to 500"),
            ("dropout", (0.0..=0.9).contains(&dropout), "0 to 0.9"),
            ("dense_learning_rate", dense_learning_rate > 0.0 && dense_learning_rate <= 1.0, "above 0, at most 1"),
        ];
        match checks.into_iter().find(|(_, is_valid, _)| !is_valid) {
            Some((name, _, reason)) => Err(ModelError::InvalidSetting { name, reason }),
            None => Ok(()),
        }
    }

    /// Returns Adam's decayed learning rate at a step. Epochs and steps count from 0.
    #[must_use]
    pub fn dense_learning_rate_at_step(&self, steps_per_epoch: u32, epoch: u32, step: u32) -> f32 {
        let decay = self.base.learning_rate_at_step(steps_per_epoch, epoch, step) / self.base.learning_rate;
        self.dense_learning_rate * decay
    }
}

/// Cuts a history of `event_count` events into training windows of at most `length` inputs and one more target, newest
/// first. Neighbouring windows share one event, so every event but the first is a target exactly once.
pub fn windows(event_count: usize, length: u16) -> impl Iterator<Item = Range<usize>> {
    let length = usize::from(length.max(1));
    (1..event_count).rev().step_by(length).map(move |last| last.saturating_sub(length)..last + 1)
}

#[cfg(test)]
mod tests;
