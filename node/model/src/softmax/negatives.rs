//! The negative samples of a step, and the gradients that workers send (push) to the owners of the items.
use super::{
    VIRTUAL_WORKERS,
    gradients::{SparseGradients, reduce_along_tree},
};
use crate::{
    ModelError, check_shape,
    kernel::stride,
    reduction_tree::{self, ReductionNode, TreeSum},
};

/// The negative samples of one step, which all virtual workers share.
#[derive(Debug)]
pub struct SampledNegatives {
    pub(super) dim: usize,
    /// The sampled items, in ascending order.
    pub(super) items: Vec<u32>,
    /// The items' rows as `[width][stride]`, where the width is their number padded to a multiple of 16. Padding is
    /// zero.
    pub(super) rows: Vec<f32>,
    /// The same rows in blocks of 16, as `[block][stride][16]`.
    pub(super) blocks: Vec<f32>,
    /// The items' sampling weights, padded with zeros to the width.
    pub(super) weights: Vec<f32>,
}

impl SampledNegatives {
    /// Gathers the negatives' rows from `table`, which has `dim` values per item. `drawn` holds the items in ascending
    /// order, with the weights from [`super::negative_sampling::NegativeSampler::sample`].
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidValue`] if the items are not strictly ascending or not in the table, or if a weight
    /// is not positive and finite.
    pub fn new(dim: usize, drawn: &[(u32, f32)], table: &[f32]) -> Result<Self, ModelError> {
        let is_item = |item: u32| (item as usize) < table.len() / dim.max(1);
        if drawn.windows(2).any(|pair| pair[0].0 >= pair[1].0) || !drawn.iter().all(|(item, _)| is_item(*item)) {
            return Err(ModelError::InvalidValue { reason: "the negatives are not sorted, or one of them has no row" });
        }
        if !drawn.iter().all(|(_, weight)| weight.is_finite() && *weight > 0.0) {
            return Err(ModelError::InvalidValue { reason: "the weight of a negative is not finite and above 0" });
        }

        let stride = stride(dim);
        let width = drawn.len().next_multiple_of(16);
        let mut rows = Vec::with_capacity(width * stride);
        for (item, _) in drawn {
            rows.extend_from_slice(&table[*item as usize * dim..][..dim]);
            rows.resize(rows.len().next_multiple_of(stride), 0.0);
        }
        rows.resize(width * stride, 0.0);

        let mut blocks = Vec::with_capacity(rows.len());
        for block in rows.chunks_exact(16 * stride) {
            for k in 0..stride {
                blocks.extend(std::array::from_fn::<f32, 16, _>(|lane| block[lane * stride + k]));
            }
        }

        let mut weights: Vec<f32> = drawn.iter().map(|(_, weight)| *weight).collect();
        weights.resize(width, 0.0);
        Ok(Self { dim, items: drawn.iter().map(|(item, _)| *item).collect(), rows, blocks, weights })
    }

    /// Returns the number of distinct negatives.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "a step always has negatives")]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns the sampled items, in ascending order.
    #[must_use]
    pub fn items(&self) -> &[u32] {
        &self.items
    }

    /// Converts the gradients and loss, summed over all virtual workers, into one gradient row for each item.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if `sum` was computed for a different number of negatives.
    pub fn gradients(&self, sum: GradientPush) -> Result<SparseGradients, ModelError> {
        sum.into_gradients(self.dim, &self.items)
    }
}

/// The gradients and the loss that one virtual worker computed in a step, or their sum over several virtual workers. A
/// worker sends (pushes) them to the owners of the items.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GradientPush {
    /// The gradients of the items in the batches' histories.
    pub targets: SparseGradients,
    /// The gradients of the negatives, in their order. Each has `dim` values, padded with zeros to a multiple of 16.
    /// The vector is empty if the batches had no users.
    pub negatives: Vec<f32>,
    /// The sum of the targets' losses and the sum of their weights. For BPR, only one row in 64 is counted.
    pub loss: [f64; 2],
    /// The gradient of the weights of a [sequence encoder](crate::sequence). It is empty without one or without users.
    pub dense: Vec<f64>,
}

impl GradientPush {
    /// Returns true if the gradients of the negatives are either absent, or consist of one row of `dim` values for each
    /// of `negative_count` negatives.
    #[must_use]
    pub fn has_shape(&self, dim: usize, negative_count: usize) -> bool {
        self.negatives.is_empty() || self.negatives.len() == negative_count * stride(dim)
    }

    /// Adds the workers' partial sums along the reduction tree, which gives the total over all virtual workers.
    /// Gradient rows have `dim` values.
    ///
    /// # Errors
    /// Returns [`ModelError::IncompleteReduction`] unless `roots` cover every virtual worker exactly once.
    pub fn reduce_roots(dim: usize, mut roots: Vec<ReductionNode<GradientPush>>) -> Result<GradientPush, ModelError> {
        // The sparse gradients are summed separately, because `reduce_along_tree` copies each row only once.
        let targets: Vec<_> =
            roots.iter_mut().map(|root| (root.level, root.index, std::mem::take(&mut root.value.targets))).collect();
        // This validates the levels, so it must precede the shift below, which could otherwise overflow.
        let sum = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, roots)?;
        let targets: Vec<(u16, SparseGradients)> =
            targets.into_iter().map(|(level, index, targets)| (index << level, targets)).collect();
        Ok(GradientPush { targets: reduce_along_tree(1, dim, &targets), ..sum })
    }

    /// Adds the gradients and the loss of `right` to this value. Returns the buffer of negatives' gradients that is no
    /// longer needed, for reuse.
    pub(super) fn merge(&mut self, mut right: Self) -> Vec<f32> {
        self.targets.add(right.targets);
        if self.negatives.is_empty() {
            std::mem::swap(&mut self.negatives, &mut right.negatives);
        } else {
            for (sum, value) in self.negatives.iter_mut().zip(&right.negatives) {
                *sum += value;
            }
        }
        self.loss = [self.loss[0] + right.loss[0], self.loss[1] + right.loss[1]];
        self.dense.add(right.dense);
        right.negatives
    }

    /// Converts the total over all virtual workers into one gradient row for each item. `negatives` must be in
    /// ascending order.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the gradients were computed for a different number of negatives.
    pub fn into_gradients(self, dim: usize, negatives: &[u32]) -> Result<SparseGradients, ModelError> {
        let mut gradients = self.targets;
        if self.negatives.is_empty() {
            return Ok(gradients);
        }
        check_shape("gradients of negatives", negatives.len() * stride(dim), self.negatives.len())?;
        let rows = if dim == stride(dim) {
            self.negatives
        } else {
            let rows: Vec<&[f32]> = self.negatives.chunks_exact(stride(dim)).map(|row| &row[..dim]).collect();
            rows.concat()
        };
        gradients.add(SparseGradients::from_parts(dim, negatives.to_vec(), rows)?);
        Ok(gradients)
    }
}

impl TreeSum for GradientPush {
    fn add(&mut self, right: Self) {
        self.merge(right);
    }
}
