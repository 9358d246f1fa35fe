//! The negatives of a step, and what is pushed: gradients of them and of the items in histories.
use super::{
    VIRTUAL_WORKERS,
    gradients::{SparseGradients, reduce_along_tree},
};
use crate::{
    ModelError, check_shape,
    kernel::stride,
    reduction_tree::{self, ReductionNode, TreeSum},
};

/// The negatives of a step, the same for all virtual workers.
#[derive(Debug)]
pub struct SampledNegatives {
    pub(super) dim: usize,
    /// In ascending order.
    pub(super) items: Vec<u32>,
    /// `[width][stride]`, and in blocks of 16, `[block][stride][16]`; padding is zero.
    pub(super) rows: Vec<f32>,
    pub(super) blocks: Vec<f32>,
    pub(super) weights: Vec<f32>,
}

impl SampledNegatives {
    /// `drawn`: items (rows of `table`, each `dim` values), ascending, with the weights that [`super::sample::NegativeSampler::draw`] gave them.
    ///
    /// # Errors
    /// [`ModelError::InvalidValue`] for items that do not ascend or are not in the table, and weights that are not above 0.
    pub fn new(dim: usize, drawn: &[(u32, f32)], table: &[f32]) -> Result<Self, ModelError> {
        let is_item = |item: u32| (item as usize) < table.len() / dim.max(1);
        if drawn.windows(2).any(|pair| pair[0].0 >= pair[1].0) || !drawn.iter().all(|(item, _)| is_item(*item)) {
            return Err(ModelError::InvalidValue { subject: "negatives" });
        }
        if !drawn.iter().all(|(_, weight)| weight.is_finite() && *weight > 0.0) {
            return Err(ModelError::InvalidValue { subject: "weights of negatives" });
        }
        let (stride, width) = (stride(dim), drawn.len().next_multiple_of(16));
        let mut rows = Vec::with_capacity(width * stride);
        for (item, _) in drawn {
            rows.extend_from_slice(&table[*item as usize * dim..][..dim]);
            rows.resize(rows.len().next_multiple_of(stride), 0.0);
        }
        rows.resize(width * stride, 0.0);
        let mut blocks = Vec::with_capacity(rows.len());
        for block in rows.chunks_exact(16 * stride) {
            (0..stride).for_each(|k| blocks.extend(std::array::from_fn::<f32, 16, _>(|at| block[at * stride + k])));
        }
        let mut weights: Vec<f32> = drawn.iter().map(|(_, weight)| *weight).collect();
        weights.resize(width, 0.0);
        Ok(Self { dim, items: drawn.iter().map(|(item, _)| *item).collect(), rows, blocks, weights })
    }

    /// Number of negatives.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "a step has some")]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// The items, ascending.
    #[must_use]
    pub fn items(&self) -> &[u32] {
        &self.items
    }

    /// Converts the summed push of all virtual workers into item gradients.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] for a push of other negatives.
    pub fn gradients(&self, sum: GradientPush) -> Result<SparseGradients, ModelError> {
        sum.into_gradients(self.dim, &self.items)
    }
}

/// The gradients and loss of a virtual worker, or of a subtree of them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GradientPush {
    /// Of the items in the batch's histories.
    pub targets: SparseGradients,
    /// Of the negatives, in their order, each `dim` values padded with zeros to a multiple of 16; empty where there was no user.
    pub negatives: Vec<f32>,
    /// Sum of the losses of targets, and of their weights: of all, by BPR of those in one row of 64.
    pub loss: [f64; 2],
    /// Of the users' tower, if there is one (`crate::tower`); empty where there was no user.
    pub dense: Vec<f64>,
}

impl GradientPush {
    /// Whether it is one of so many negatives, with rows of `dim` values: it has a row for each of them, or none.
    #[must_use]
    pub fn has_shape(&self, dim: usize, negatives: usize) -> bool {
        self.negatives.is_empty() || self.negatives.len() == negatives * stride(dim)
    }

    /// Sums the hosts' subtree roots into the push of all virtual workers. Gradients have `dim` values.
    ///
    /// # Errors
    /// [`ModelError::Tree`] when `roots` do not cover every virtual worker exactly once.
    pub fn reduce_roots(dim: usize, mut roots: Vec<ReductionNode<GradientPush>>) -> Result<GradientPush, ModelError> {
        let taken = roots.iter_mut().map(|root| (root.level, root.index, std::mem::take(&mut root.value.targets)));
        let targets: Vec<_> = taken.collect();
        // Only roots that fit together have a first leaf each.
        let sum = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, roots)?;
        let targets: Vec<(u16, SparseGradients)> =
            targets.into_iter().map(|(level, index, targets)| (index << level, targets)).collect();
        Ok(GradientPush { targets: reduce_along_tree(1, dim, &targets), ..sum })
    }

    /// `self = self + right`; gives the memory of whichever gradients of negatives are needed no more.
    pub(super) fn merge(&mut self, mut right: Self) -> Vec<f32> {
        self.targets.add(right.targets);
        if self.negatives.is_empty() {
            std::mem::swap(&mut self.negatives, &mut right.negatives);
        } else {
            self.negatives.iter_mut().zip(&right.negatives).for_each(|(left, right)| *left += right);
        }
        self.loss = [self.loss[0] + right.loss[0], self.loss[1] + right.loss[1]];
        self.dense.add(right.dense);
        right.negatives
    }

    /// Converts the summed push of all virtual workers into item gradients. `negatives` must be ascending.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] for a push of other negatives.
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
