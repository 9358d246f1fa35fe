//! The softmax and BPR losses, and their derivatives with respect to the scores.
use super::{
    LossKind,
    rows::{TargetItem, TrainingRows},
    step::SoftmaxStep,
};
use crate::arithmetic::ln;
use std::ops::Range;

/// BPR's loss is reported for only one in this many rows of a virtual worker, because a logarithm for each negative
/// would dominate the cost of a step. Gradients always use all rows.
const BPR_LOSS_SAMPLE_INTERVAL: usize = 64;

/// One user vector with the items that it should predict, and the buffers that receive its loss and gradients.
struct RowLossContext<'a> {
    user_vector: &'a [f32],
    /// The items to predict. Computing the loss fills in their derivatives (`slope`).
    targets: &'a mut [TargetItem],
    /// Receives the targets' part of the gradient with respect to `user_vector`.
    target_gradient: &'a mut [f32],
    /// The virtual worker's sum of losses and sum of target weights.
    loss: &'a mut [f64; 2],
}

impl SoftmaxStep<'_> {
    /// Computes the loss of a block of rows. Returns, for each row, the factor that turns its exp-scores (the
    /// negatives' unnormalized probabilities) into the derivatives of the loss with respect to the negatives' scores.
    ///
    /// `user_vectors` covers all rows of the run, while the other slices cover only the block. The targets' slopes and
    /// the virtual workers' losses in `rows` are updated, and the targets' part of each row's gradient is added to
    /// `target_gradients`. For BPR, `exp_scores` is overwritten with the derivatives and all factors are 1.
    pub(super) fn compute_loss(
        &self,
        rows: &mut TrainingRows,
        block: Range<usize>,
        user_vectors: &[f32],
        exp_score_sums: &[f32],
        exp_scores: &mut [f32],
        target_gradients: &mut [f32],
    ) -> Vec<f32> {
        let dim = usize::from(self.settings.dim);
        let block_len = block.len();
        let mut factors = vec![0.0; block_len];
        for (index, (row, target_gradient)) in block.zip(target_gradients.chunks_exact_mut(self.stride)).enumerate() {
            let (Some(user_index), target_range) = rows.user_and_targets(row) else { continue };
            let user = &rows.users[user_index];
            let leaf = &mut rows.leaves[user.leaf];
            let should_report_loss = (row - leaf.rows.start).is_multiple_of(BPR_LOSS_SAMPLE_INTERVAL);
            let context = RowLossContext {
                user_vector: &user_vectors[row * self.stride..][..dim],
                targets: &mut rows.targets[target_range],
                target_gradient: &mut target_gradient[..dim],
                loss: &mut leaf.loss,
            };
            factors[index] = match self.loss {
                LossKind::Softmax => self.softmax_loss(context, exp_score_sums[index]),
                LossKind::Bpr => {
                    let row_chunks = exp_scores.as_chunks_mut::<16>().0.iter_mut().skip(index).step_by(block_len);
                    self.bpr_loss(context, &user.masked_negatives, should_report_loss, row_chunks.collect());
                    1.0
                }
            };
        }
        factors
    }

    /// Computes the softmax loss of one user vector from the sum of its negatives' unnormalized probabilities. Returns
    /// the factor that turns these into derivatives of the loss.
    fn softmax_loss(&self, context: RowLossContext<'_>, negative_sum: f32) -> f32 {
        let RowLossContext { user_vector, targets, target_gradient, loss: [loss_sum, weight_sum] } = context;
        let scale = 1.0 / self.settings.temperature;
        let mut factor = 0.0;
        for target in targets {
            let item_row = self.row(target.item);
            let target_exp_score = self.unnormalized_probability(target.item, user_vector, item_row);
            let denominator = target_exp_score + negative_sum;
            *loss_sum += f64::from(target.weight) * ln(f64::from(denominator) / f64::from(target_exp_score));
            *weight_sum += f64::from(target.weight);
            factor += target.weight * scale / denominator;
            target.slope = target.weight * scale * negative_sum / denominator;
            self.kernel.add_scaled(target_gradient, -target.slope, item_row);
        }
        factor
    }

    /// Computes the BPR loss of one user vector, and replaces the negatives' unnormalized probabilities in `row_chunks`
    /// with the derivatives of the loss.
    fn bpr_loss(
        &self,
        context: RowLossContext<'_>,
        masked_negatives: &[usize],
        should_report_loss: bool,
        row_chunks: Vec<&mut [f32; 16]>,
    ) {
        let RowLossContext { user_vector, targets, target_gradient, loss: [loss_sum, weight_sum] } = context;
        let scale = 1.0 / self.settings.temperature;
        let exp_scores: Vec<f32> = row_chunks.iter().flat_map(|chunk| **chunk).collect();

        // The masses are the sampling weights alone. The items' priors are already part of the exp-scores.
        let mut masses = self.negatives.weights.clone();
        for column in masked_negatives {
            masses[*column] = 0.0;
        }
        // If every negative is in the user's history, all terms are 0 and any divisor will do.
        let mass_sum = self.kernel.sum(&masses);
        let total_mass = if mass_sum > 0.0 { mass_sum } else { 1.0 };

        let mut derivatives = vec![0.0; exp_scores.len()];
        let mut pair_slopes = vec![0.0; exp_scores.len()];
        for target in targets {
            let item_row = self.row(target.item);
            let target_exp_score = self.unnormalized_probability(target.item, user_vector, item_row);
            let factor = target.weight * scale / total_mass;
            for ((pair_slope, exp_score), mass) in pair_slopes.iter_mut().zip(&exp_scores).zip(&masses) {
                // An exp-score is `m e`, so this is `m e / (e + e_target)`. It is 0 for masked negatives and padding.
                *pair_slope = factor * mass * exp_score / (exp_score + mass * target_exp_score).max(f32::MIN_POSITIVE);
            }
            for (derivative, pair_slope) in derivatives.iter_mut().zip(&pair_slopes) {
                *derivative += pair_slope;
            }
            target.slope = self.kernel.sum(&pair_slopes);
            self.kernel.add_scaled(target_gradient, -target.slope, item_row);

            if should_report_loss {
                let unmasked = exp_scores.iter().zip(&masses).filter(|(_, mass)| **mass > 0.0);
                let pair_losses = unmasked.map(|(exp_score, mass)| {
                    let mass = f64::from(*mass);
                    mass * ln(1.0 + f64::from(*exp_score) / (mass * f64::from(target_exp_score)))
                });
                *loss_sum += f64::from(target.weight) * pair_losses.sum::<f64>() / f64::from(total_mass);
                *weight_sum += f64::from(target.weight);
            }
        }

        for (chunk, chunk_derivatives) in row_chunks.into_iter().zip(derivatives.as_chunks().0) {
            *chunk = *chunk_derivatives;
        }
    }

    /// Returns an item's unnormalized probability for a user: its popularity prior times the exponential of its score.
    fn unnormalized_probability(&self, item: u32, user_vector: &[f32], item_row: &[f32]) -> f32 {
        let scale = self.scale();
        let prior = self.priors.map_or(1.0, |priors| priors[item as usize]);
        prior * self.kernel.exp2(scale * self.kernel.dot(user_vector, item_row) - scale)
    }
}
