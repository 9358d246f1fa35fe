//! Matrix factorization with a sampled-softmax loss, in which a user is represented by the user's history.
//!
//! The model is one table with a unit vector `y_i` for each item. A user's vector is the normalized sum of the history,
//! `x = sum_h y_h / |sum_h y_h|` (see [`user`]). No user vector is trained, stored or folded in, so the first click
//! takes effect immediately. The idea comes from FISM and the asymmetric factor models (Kabbur, Ning, Karypis, KDD
//! 2013; Koren, KDD 2008, section 4.1).
//!
//! # Losses
//!
//! Each history is split at random into `folds` folds. For each fold F, x is computed from the *other* folds, and every
//! target item t in F is contrasted with the step's negatives N:
//!
//! `-ln(e_t / (e_t + sum_{j in N, j not in the history} n_j e_j / (S q_j)))`, where `e_i = exp(x.y_i / temperature)`
//!
//! Here S negatives are drawn from the distribution q, and `n_j` of the draws are item j. The factor `1 / (S q_j)` is
//! the logQ correction (Bengio and Senécal 2008; Yi et al., RecSys 2019, section 3), which the target does not need
//! because it is always present. For any q, the sum over N is thus an unbiased estimate of the sum over all items
//! outside the history. Wu et al., *On the effectiveness of sampled softmax loss for item recommendation* (TOIS 2024),
//! also find unit vectors on both sides best.
//!
//! [`LossKind::Bpr`] (Rendle et al., *BPR: Bayesian personalized ranking from implicit feedback*, UAI 2009) instead
//! contrasts t with each negative separately: `sum_j (m_j / M) ln(1 + e_j / e_t)`, where `m_j = n_j / (S q_j)` and M is
//! their sum. With shared negatives it needs the same three matrix products. It exists for comparison; softmax is the
//! better loss.
//!
//! # How training is distributed
//!
//! Users and items are each divided into 64 virtual workers by ranges of slots. An item's row and optimizer state live
//! on the worker that owns the item. A user's history stays on the user's worker.
//!
//! 1. *Once per job*, owners publish the [`negative_sampling::sampling_mass`] of each virtual worker of items, and user
//!    workers publish their numbers of positives. Every worker can then compute the [`plan::steps_per_epoch`] and how
//!    many negatives each virtual worker of items draws in a step
//!    ([`negative_sampling::VirtualWorkerSampler::sample_counts`]). Only the owner knows which items are drawn
//!    ([`negative_sampling::NegativeSampler::sample`]).
//! 2. *In each epoch*, a virtual worker of users shuffles its users and spreads them evenly over the steps
//!    ([`plan::assign_batches`]). All have the same number of steps, so a small one has small or empty batches.
//! 3. *In each step*, a user worker pulls the rows of its batches' history items, and from every owner the weighted
//!    negatives ([`negatives::SampledNegatives`], shared by all virtual workers). Each virtual worker computes a
//!    [`negatives::GradientPush`], and these are summed along the [`crate::reduction_tree`] as far as the worker has
//!    complete subtrees ([`step::SoftmaxStep::compute_gradients`]). Each owner is then sent the rows of its own items
//!    from these partial sums.
//! 4. An owner waits for the gradients of all 64 virtual workers, [finishes the
//!    sum](negatives::GradientPush::reduce_roots) and [applies it](adagrad::AdagradTable::apply) once.
//!
//! **Results do not depend on the worker assignment.** Within a virtual worker, an item's gradient is summed in batch
//! order. Across virtual workers it is summed along the tree, skipping those that lack the item, so an owner's rows can
//! be selected before or after adding. Random numbers depend only on the seed, purpose, epoch, step and virtual worker
//! ([`random`]), and everything else on the rows at the start of the step. Any worker can therefore repeat a step from
//! a checkpoint and get the same bits.
//!
//! **Network traffic per step.** Each user worker receives the distinct rows of its batches and S negatives, and
//! returns the same rows once for each complete subtree that its virtual workers form in the reduction tree. That is
//! one subtree if it runs all virtual workers, and at most 2 log2(64) for a contiguous range. Larger batches have fewer
//! distinct rows per positive.
pub mod adagrad;
pub mod gradients;
mod loss;
pub mod negative_sampling;
pub mod negatives;
pub mod plan;
pub mod random;
mod rows;
mod sequence_rows;
pub mod step;
pub mod user;

use crate::{
    ModelError, TrainingKernel,
    arithmetic::{ln, power},
    init,
    settings::MAX_DIM,
};
use serde::{Deserialize, Serialize};

/// The number of virtual workers of users, and also of items.
pub const VIRTUAL_WORKERS: u16 = 64;

/// The hyperparameters of sampled softmax.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SoftmaxHyperparameters {
    /// The dimension of the vectors, from 1 to 512.
    pub dim: u16,
    /// The number of passes over all positives, from 1 to 1000.
    pub epochs: u16,
    /// The approximate number of positives per step, over all virtual workers, from 64 to 16,777,216. Batches are
    /// smaller if an epoch would otherwise have fewer than 12 steps.
    pub batch: u32,
    /// The number of negatives drawn per step, with replacement, from 16 to 65,536.
    pub negatives: u32,
    /// The temperature by which scores are divided, in [0.02, 1].
    pub temperature: f32,
    /// The number of folds into which a history is split, from 2 to 64. Each fold is predicted from the others.
    pub folds: u16,
    /// The length of a row's first update, in (0, 10]. It decays linearly to 0 over the job.
    pub learning_rate: f32,
    /// The exponent of an item's positives in the distribution of negatives, in [0, 2].
    pub popularity_exponent: f32,
    /// The fraction of negatives drawn uniformly from all items, in [0.01, 1]. It keeps every logQ correction finite.
    pub uniform_share: f32,
    /// The seed for initial rows, shuffling, folds and negatives.
    pub seed: u64,
}

/// The loss that separates a user's items from negatives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossKind {
    /// Contrasts an item with all negatives together.
    #[default]
    Softmax,
    /// Contrasts an item with each negative separately.
    Bpr,
}

impl Default for SoftmaxHyperparameters {
    /// Returns values that were tuned on holdouts of training data. The best temperature is 0.07 on
    /// Gowalla and 0.1 on citeulike and MovieLens. The number of negatives is a quarter of the batch.
    fn default() -> Self {
        Self {
            dim: 64,
            epochs: 10,
            batch: 65_536,
            negatives: 16_384,
            temperature: 0.08,
            folds: 2,
            learning_rate: 2.0,
            popularity_exponent: 1.0,
            uniform_share: 0.5,
            seed: 1,
        }
    }
}

impl SoftmaxHyperparameters {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidSetting`] for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ModelError> {
        let checks = [
            ("dim", (1..=MAX_DIM).contains(&self.dim), "1 to 512"),
            ("epochs", (1..=1000).contains(&self.epochs), "1 to 1000"),
            ("batch", (64..=1 << 24).contains(&self.batch), "64 to 16,777,216"),
            ("negatives", (16..=65_536).contains(&self.negatives), "16 to 65,536"),
            // Below 0.02, the exponentials of low scores underflow in f32.
            ("temperature", (0.02..=1.0).contains(&self.temperature), "0.02 to 1"),
            ("folds", (2..=64).contains(&self.folds), "2 to 64"),
            ("learning_rate", self.learning_rate > 0.0 && self.learning_rate <= 10.0, "above 0, at most 10"),
            ("popularity_exponent", (0.0..=2.0).contains(&self.popularity_exponent), "0 to 2"),
            ("uniform_share", (0.01..=1.0).contains(&self.uniform_share), "0.01 to 1"),
        ];
        match checks.into_iter().find(|(_, is_valid, _)| !is_valid) {
            Some((name, _, reason)) => Err(ModelError::InvalidSetting { name, reason }),
            None => Ok(()),
        }
    }

    /// Returns the linearly decayed learning rate at a step. Epochs and steps count from 0.
    #[must_use]
    pub fn learning_rate_at_step(&self, steps_per_epoch: u32, epoch: u32, step: u32) -> f32 {
        let completed_steps = f64::from(epoch) * f64::from(steps_per_epoch) + f64::from(step);
        let total_steps = f64::from(self.epochs) * f64::from(steps_per_epoch);
        (f64::from(self.learning_rate) * (1.0 - completed_steps / total_steps.max(1.0)).max(0.0)) as f32
    }
}

/// Returns an item's popularity prior, `(positives + 1)^exponent`.
///
/// The prior adds the bias `temperature * ln(prior)` to the item's score, because unit vectors alone capture too little
/// of overall popularity.
#[must_use]
pub fn popularity_prior(exponent: f32, positives: u32) -> f32 {
    power(f64::from(positives) + 1.0, f64::from(exponent)) as f32
}

/// Appends to each row the bias of the item's [`popularity_prior`]. User vectors get a 1 in that component, so a score
/// is still a dot product.
#[must_use]
pub fn append_biases(
    settings: &SoftmaxHyperparameters,
    rows: &[f32],
    priors: impl IntoIterator<Item = f32>,
) -> Vec<f32> {
    let bias = |prior: f32| (f64::from(settings.temperature) * ln(f64::from(prior))) as f32;
    let rows_with_priors = rows.chunks_exact(usize::from(settings.dim)).zip(priors);
    rows_with_priors.flat_map(|(row, prior)| row.iter().copied().chain([bias(prior)])).collect()
}

/// Fills an item's initial row with a random unit vector that depends only on the seed and the id.
pub fn initial_row(kernel: TrainingKernel, seed: u64, id: &str, row: &mut [f32]) {
    init::fill_initial_row(seed, id, 1.0, row);
    normalize(kernel, row);
}

/// Normalizes `row` in place and returns the reciprocal of its former norm. A row that is nearly zero becomes zero.
pub(crate) fn normalize(kernel: TrainingKernel, row: &mut [f32]) -> f32 {
    let norm = kernel.dot(row, row).sqrt();
    // A smaller norm is the rounding error of rows that cancel out, and its direction is meaningless.
    let inverse_norm = if norm > 1e-6 { 1.0 / norm } else { 0.0 };
    for value in row {
        *value *= inverse_norm;
    }
    inverse_norm
}

#[cfg(test)]
pub(crate) mod tests;
