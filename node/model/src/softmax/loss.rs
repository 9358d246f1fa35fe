//! The losses: what a row's shares of the negatives become.
use super::{
    LossKind,
    rows::{TargetItem, TrainingRows},
    step::SoftmaxStep,
};
use crate::arithmetic::ln;
use std::ops::Range;

/// One row of so many of a leaf has its loss by BPR told: a logarithm for each negative would cost more than all else.
const BPR_LOSS_SAMPLE_INTERVAL: usize = 64;

/// A row that is judged, and where what comes of it goes.
struct RowLossContext<'a> {
    x: &'a [f32],
    /// Get their slopes.
    targets: &'a mut [TargetItem],
    /// Gradient of the row by its targets.
    target_gradient: &'a mut [f32],
    loss: &'a mut [f64; 2],
}

impl SoftmaxStep<'_> {
    /// Judges a block of rows (`x`: all rows, as they are told from the negatives) by their shares and the sums of those. Gives for each row by
    /// what its shares have to be multiplied to be the loss's derivatives by the scores of negatives; targets get their slopes, the rows their
    /// gradients by them (`toward`, those of the block), the leaves their losses.
    pub(super) fn compute_loss(
        &self,
        rows: &mut TrainingRows,
        (block, x): (Range<usize>, &[f32]),
        (sums, shares): (&[f32], &mut [f32]),
        toward: &mut [f32],
    ) -> Vec<f32> {
        let (dim, n) = (usize::from(self.settings.dim), block.len());
        let mut factors = vec![0.0; n];
        for (at, (row, toward)) in block.zip(toward.chunks_exact_mut(self.stride)).enumerate() {
            let (Some(user), targets) = rows.user_and_targets(row) else { continue };
            let TrainingRows { users, targets: all, leaves, .. } = &mut *rows;
            let leaf = &mut leaves[users[user].leaf];
            let is_told = (row - leaf.rows.start).is_multiple_of(BPR_LOSS_SAMPLE_INTERVAL);
            let judged = RowLossContext {
                x: &x[row * self.stride..][..dim],
                targets: &mut all[targets],
                target_gradient: &mut toward[..dim],
                loss: &mut leaf.loss,
            };
            factors[at] = match self.loss {
                LossKind::Softmax => self.softmax_loss(judged, sums[at]),
                LossKind::Bpr => {
                    let lines = shares.as_chunks_mut::<16>().0.iter_mut().skip(at).step_by(n);
                    self.bpr_loss(judged, &users[user].masked_negatives, is_told, lines.collect());
                    1.0
                }
            };
        }
        factors
    }

    /// `others`: the sum of the shares.
    fn softmax_loss(
        &self,
        RowLossContext { x, targets, target_gradient: toward, loss }: RowLossContext<'_>,
        others: f32,
    ) -> f32 {
        let scale = 1.0 / self.settings.temperature;
        let mut factor = 0.0;
        for TargetItem { item, weight, slope } in targets {
            let (y, weight) = (self.row(*item), *weight);
            let own = self.unnormalized_probability(*item, x, y);
            let whole = own + others;
            loss[0] += f64::from(weight) * ln(f64::from(whole) / f64::from(own));
            loss[1] += f64::from(weight);
            factor += weight * scale / whole;
            *slope = weight * scale * others / whole;
            self.kernel.add_scaled(toward, -*slope, y);
        }
        factor
    }

    /// `lines`: the row's shares, which become the derivatives; `is_told`: whether its loss is told (by softmax every row's is).
    fn bpr_loss(
        &self,
        RowLossContext { x, targets, target_gradient: toward, loss }: RowLossContext<'_>,
        masked: &[usize],
        is_told: bool,
        lines: Vec<&mut [f32; 16]>,
    ) {
        let scale = 1.0 / self.settings.temperature;
        // Without the items' odds, which are in the shares.
        let mut masses = self.negatives.weights.clone();
        masked.iter().for_each(|column| masses[*column] = 0.0);
        let shares: Vec<f32> = lines.iter().flat_map(|line| **line).collect();
        // Of a user with every negative there is nothing to be told from: zeros, divided by anything.
        let all = Some(self.kernel.sum(&masses)).filter(|all| *all > 0.0).unwrap_or(1.0);
        let (mut slopes, mut each) = (vec![0.0; shares.len()], vec![0.0; shares.len()]);
        for TargetItem { item, weight, slope } in targets {
            let (y, weight) = (self.row(*item), *weight);
            let own = self.unnormalized_probability(*item, x, y);
            let factor = weight * scale / all;
            for ((each, share), mass) in each.iter_mut().zip(&shares).zip(&masses) {
                // m e / (e + own), as the share is m e; what is masked or padding has neither.
                *each = factor * mass * share / (share + mass * own).max(f32::MIN_POSITIVE);
            }
            slopes.iter_mut().zip(&each).for_each(|(slope, each)| *slope += each);
            *slope = self.kernel.sum(&each);
            self.kernel.add_scaled(toward, -*slope, y);
            if is_told {
                let told = shares.iter().zip(&masses).filter(|(_, mass)| **mass > 0.0).map(|(share, mass)| {
                    f64::from(*mass) * ln(1.0 + f64::from(*share) / (f64::from(*mass) * f64::from(own)))
                });
                loss[0] += f64::from(weight) * told.sum::<f64>() / f64::from(all);
                loss[1] += f64::from(weight);
            }
        }
        for (line, slopes) in lines.into_iter().zip(slopes.as_chunks().0) {
            *line = *slopes;
        }
    }

    /// An item's unnormalised probability for a row: its odds times the exponential of its score.
    fn unnormalized_probability(&self, item: u32, x: &[f32], y: &[f32]) -> f32 {
        let scale = self.scale();
        self.priors.map_or(1.0, |odds| odds[item as usize]) * self.kernel.exp2(scale * self.kernel.dot(x, y) - scale)
    }
}
