//! One training step on a user worker: the losses and gradients of its virtual workers' batches.
//!
//! Virtual workers are processed in *runs*: groups of neighbours that form a subtree of the reduction tree. All rows of
//! a run are contrasted with the negatives by three matrix products, which give the scores, the users' gradients and
//! the negatives' gradients. The third product also sums the run's leaves while they are in registers and the L1 cache,
//! because the gradients of all negatives are too large to write out for each virtual worker. The remaining work, on
//! targets and histories, is sparse.
//!
//! An *exp-score* is an item's unnormalized probability for a row: its weight times the exponential of its score.
use super::{
    LossKind, SoftmaxHyperparameters, VIRTUAL_WORKERS,
    gradients::{GradientAccumulator, SparseGradients, reduce_along_tree},
    negatives::{GradientPush, SampledNegatives},
    rows::TrainingRows,
};
use crate::kernel::{COLUMN_ALIGNMENT, ExpScoresTask, LeafRows, MAX_LEAVES, ROW_ALIGNMENT, horizontal_sum, stride};
use crate::reduction_tree::{self, ReductionNode};
use crate::{AdjacencyMatrix, ModelError, TrainingKernel, check_shape, parallel, sequence::SequenceEncoder};
use parking_lot::Mutex;
use std::{borrow::Cow, ops::Range};

/// The maximum number of exp-scores (unnormalized probabilities) that are in memory for one run, which take 16 MiB. A
/// virtual worker that has more forms a run of its own and is processed in blocks of rows.
const MAX_SCORES_PER_RUN: usize = 1 << 22;

/// The number of exp-scores computed at a time (256 KiB), so that they are still in the L2 cache when they are
/// summed.
const SCORES_PER_PANEL: usize = 1 << 16;

/// Identifies one step of one virtual worker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StepKey {
    pub(crate) epoch: u32,
    pub(crate) step: u32,
    pub(crate) virtual_worker: u16,
}

/// The users that one virtual worker trains on in a step.
#[derive(Debug, Clone, Copy)]
pub struct UserBatch<'a> {
    /// The virtual worker's number, below 64.
    pub virtual_worker: u16,
    /// Each user's history. Its columns are row indexes into the step's item table, and its values are confidences. For
    /// a sequence model, a row is a window of events, oldest first.
    pub histories: &'a AdjacencyMatrix,
    /// The batch's users, as row indexes into `histories`.
    pub users: &'a [u32],
}

/// The inputs of a step.
#[derive(Debug)]
pub struct SoftmaxStep<'a> {
    pub(super) settings: &'a SoftmaxHyperparameters,
    pub(super) kernel: TrainingKernel,
    table: &'a [f32],
    pub(super) negatives: &'a SampledNegatives,
    /// The negatives' sampling weights, multiplied by their priors if there are any.
    pub(super) weights: Cow<'a, [f32]>,
    /// The popularity prior of each row of the table.
    pub(super) priors: Option<&'a [f32]>,
    pub(super) loss: LossKind,
    pub(super) encoder: Option<&'a SequenceEncoder>,
    pub(super) stride: usize,
    buffers: Option<&'a ScratchBuffers>,
}

/// The gradients of history items, for each virtual worker.
type TargetGradients = Vec<(u16, SparseGradients)>;

/// The gradients of the negatives and of the user vectors in one run. Both are empty if the run has no rows.
#[derive(Default)]
struct ContrastGradients {
    /// The gradient of each negative, `[negatives][stride]`.
    negatives: Vec<f32>,
    /// The gradient of each row's user vector, `[n][stride]`.
    users: Vec<f32>,
}

/// Buffers that are reused across runs and steps. They are megabytes large, and allocating them again would cause page
/// faults in every step.
#[derive(Debug, Default)]
pub struct ScratchBuffers {
    exp_scores: BufferPool,
    gradients: BufferPool,
}

#[derive(Debug, Default)]
struct BufferPool(Mutex<Vec<Vec<f32>>>);

/// Sums the gradients of runs along the reduction tree as the threads finish them. The number of gradient buffers in
/// memory is then limited by the tree's depth and the number of threads.
struct SubtreeReducer<'a> {
    /// The partial sums that are waiting for their sibling in the reduction tree.
    pending: Mutex<Vec<ReductionNode<GradientPush>>>,
    buffers: &'a ScratchBuffers,
}

/// The buffers of one thread, which it reuses for all its runs.
struct ThreadScratch<'a> {
    sums: GradientAccumulator,
    exp_scores: Vec<f32>,
    buffers: &'a ScratchBuffers,
}

impl BufferPool {
    fn take(&self) -> Vec<f32> {
        self.0.lock().pop().unwrap_or_default()
    }

    fn put_back(&self, buffer: Vec<f32>) {
        self.0.lock().push(buffer);
    }
}

impl Drop for ThreadScratch<'_> {
    fn drop(&mut self) {
        self.buffers.exp_scores.put_back(std::mem::take(&mut self.exp_scores));
    }
}

impl SubtreeReducer<'_> {
    /// Adds a node to its sibling, if that has arrived, and continues up the tree. The result equals that of
    /// [`reduction_tree::merge_siblings`] for any order of arrival.
    fn push(&self, mut node: ReductionNode<GradientPush>) {
        loop {
            let mut pending = self.pending.lock();
            let sibling_index =
                pending.iter().position(|other| other.level == node.level && other.index == node.index ^ 1);
            let Some(sibling_index) = sibling_index else {
                pending.push(node);
                return;
            };
            let sibling = pending.swap_remove(sibling_index);
            // Merging is expensive, so other threads must not wait for it.
            drop(pending);

            let (mut left, right) = if sibling.index < node.index { (sibling, node) } else { (node, sibling) };
            let spare_buffer = left.value.merge(right.value);
            self.buffers.gradients.put_back(spare_buffer);
            node = ReductionNode { level: left.level + 1, index: left.index / 2, value: left.value };
        }
    }

    /// Returns the partial sums that could not be combined further, sorted by their first virtual worker.
    fn into_nodes(self) -> Vec<ReductionNode<GradientPush>> {
        reduction_tree::merge_siblings(self.pending.into_inner())
    }
}

impl<'a> SoftmaxStep<'a> {
    /// Prepares a step over `table`, which holds `dim` values for each item.
    ///
    /// # Errors
    /// Fails if a setting is out of range, or if the table or the negatives have another dimension.
    pub fn new(
        settings: &'a SoftmaxHyperparameters,
        kernel: TrainingKernel,
        table: &'a [f32],
        negatives: &'a SampledNegatives,
    ) -> Result<Self, ModelError> {
        settings.validate()?;
        let dim = usize::from(settings.dim);
        check_shape("item rows", table.len() / dim * dim, table.len())?;
        check_shape("rows of negatives", dim, negatives.dim)?;
        Ok(Self {
            settings,
            kernel,
            table,
            negatives,
            weights: Cow::Borrowed(&negatives.weights[..]),
            priors: None,
            loss: LossKind::Softmax,
            encoder: None,
            stride: stride(dim),
            buffers: None,
        })
    }

    /// Multiplies each item's unnormalized probability, both as a negative and as a target, by its
    /// [`super::popularity_prior`]. `priors` has one value for each row of the table.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the number of priors is wrong, and [`ModelError::InvalidValue`] if one
    /// is not positive and finite.
    pub fn with_priors(self, priors: &'a [f32]) -> Result<Self, ModelError> {
        check_shape("item priors", self.item_count(), priors.len())?;
        if !priors.iter().all(|prior| prior.is_finite() && *prior > 0.0) {
            return Err(ModelError::InvalidValue { reason: "an item's prior is not finite and above 0" });
        }
        let mut weights = self.negatives.weights.clone();
        for (weight, item) in weights.iter_mut().zip(&self.negatives.items) {
            *weight *= priors[*item as usize];
        }
        Ok(Self { weights: weights.into(), priors: Some(priors), ..self })
    }

    /// Sets the loss to minimize. The default is softmax.
    #[must_use]
    pub fn with_loss(self, loss: LossKind) -> Self {
        Self { loss, ..self }
    }

    /// Trains a sequence model: `encoder` predicts each event of a history from the events before it.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the encoder has another dimension.
    pub fn with_encoder(self, encoder: &'a SequenceEncoder) -> Result<Self, ModelError> {
        check_shape("sequence encoder's input", usize::from(self.settings.dim), encoder.dim())?;
        Ok(Self { encoder: Some(encoder), ..self })
    }

    /// Reuses `buffers` instead of allocating new ones for this step.
    #[must_use]
    pub fn with_buffers(self, buffers: &'a ScratchBuffers) -> Self {
        Self { buffers: Some(buffers), ..self }
    }

    /// Computes the losses and gradients of the batches, which must be sorted by virtual worker. Epochs and steps count
    /// from 0.
    ///
    /// Returns one sum for each complete subtree that these virtual workers form in the reduction tree, sorted by their
    /// first virtual worker.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidValue`] if the virtual workers are not strictly ascending and below 64, or if a
    /// history item is not in the table.
    pub fn compute_gradients(
        &self,
        threads: usize,
        (epoch, step): (u32, u32),
        batches: &[UserBatch<'_>],
    ) -> Result<Vec<ReductionNode<GradientPush>>, ModelError> {
        let are_in_range = batches.iter().all(|batch| batch.virtual_worker < VIRTUAL_WORKERS);
        if !are_in_range || batches.windows(2).any(|pair| pair[0].virtual_worker >= pair[1].virtual_worker) {
            return Err(ModelError::InvalidValue {
                reason: "the batches' virtual workers are unsorted or out of range",
            });
        }
        let is_item = |column: u32| (column as usize) < self.item_count();
        if !batches.iter().filter_map(|batch| batch.histories.max_column()).all(is_item) {
            return Err(ModelError::InvalidValue { reason: "a history contains an item that has no row" });
        }

        let dim = usize::from(self.settings.dim);
        let runs = self.split_into_runs(threads, batches);
        let fresh_buffers = ScratchBuffers::default();
        let buffers = self.buffers.unwrap_or(&fresh_buffers);
        let reducer = SubtreeReducer { pending: Mutex::default(), buffers };
        let mut targets_by_run: Vec<TargetGradients> = runs.iter().map(|_| TargetGradients::new()).collect();
        parallel::for_each(
            threads,
            targets_by_run.iter_mut().zip(runs).collect(),
            || ThreadScratch {
                sums: GradientAccumulator::new(dim, self.item_count()),
                exp_scores: buffers.exp_scores.take(),
                buffers,
            },
            |scratch, (run_targets, run): (&mut TargetGradients, Range<usize>)| {
                let (nodes, targets) = self.compute_run(scratch, epoch, step, &batches[run]);
                *run_targets = targets;
                for node in nodes {
                    reducer.push(node);
                }
            },
        );

        // For each subtree, sum the history items' gradients of all its virtual workers in one pass.
        let mut roots = reducer.into_nodes();
        let targets: TargetGradients = targets_by_run.into_iter().flatten().collect();
        for root in &mut roots {
            let first_leaf = root.index << root.level;
            let end_leaf = (root.index + 1) << root.level;
            let start = targets.partition_point(|(virtual_worker, _)| *virtual_worker < first_leaf);
            let end = targets.partition_point(|(virtual_worker, _)| *virtual_worker < end_leaf);
            root.value.targets = reduce_along_tree(threads, dim, &targets[start..end]);
        }
        Ok(roots)
    }

    /// Returns the number of floating-point operations in the three matrix products of [`Self::compute_gradients`]. The
    /// sparse work is not counted.
    #[must_use]
    pub fn flop_count(&self, batches: &[UserBatch<'_>]) -> f64 {
        let rows: usize = batches.iter().map(|batch| self.row_count(batch)).sum();
        6.0 * rows as f64 * f64::from(self.settings.dim) * self.negatives.len() as f64
    }

    /// Returns the factor that turns a score into a base-2 exponent. Scores of unit vectors are at most 1, so the same
    /// value is subtracted from exponents to prevent overflow.
    pub(super) fn scale(&self) -> f32 {
        std::f32::consts::LOG2_E / self.settings.temperature
    }

    fn item_count(&self) -> usize {
        self.table.len() / usize::from(self.settings.dim)
    }

    pub(super) fn row(&self, item: u32) -> &[f32] {
        let dim = usize::from(self.settings.dim);
        &self.table[item as usize * dim..][..dim]
    }

    /// Splits the batches into groups that are processed together (runs), at least two for each thread if possible. A
    /// run is either a complete subtree of the reduction tree whose scores fit in memory, or a single virtual worker.
    fn split_into_runs(&self, threads: usize, batches: &[UserBatch<'_>]) -> Vec<Range<usize>> {
        let max_run_len = (batches.len() / (2 * threads.max(1))).clamp(1, MAX_LEAVES);
        // With a sequence encoder, the rows of every virtual worker are padded.
        let row_counts: Vec<usize> =
            batches.iter().map(|batch| self.row_count(batch).next_multiple_of(ROW_ALIGNMENT)).collect();

        let mut runs = Vec::new();
        let mut start = 0;
        while start < batches.len() {
            let mut run_len = 1 << max_run_len.min(batches.len() - start).ilog2();
            while run_len > 1 {
                let score_count = row_counts[start..start + run_len].iter().sum::<usize>() * self.weights.len();
                if is_complete_subtree(&batches[start..start + run_len]) && score_count <= MAX_SCORES_PER_RUN {
                    break;
                }
                run_len /= 2;
            }
            runs.push(start..start + run_len);
            start += run_len;
        }
        runs
    }

    /// Computes the summed gradients and loss of one run, as the node of the reduction tree that covers the run's
    /// virtual workers. The gradients of history items are returned separately.
    fn compute_run(
        &self,
        scratch: &mut ThreadScratch<'_>,
        epoch: u32,
        step: u32,
        batches: &[UserBatch<'_>],
    ) -> (Vec<ReductionNode<GradientPush>>, TargetGradients) {
        let mut rows = self.gather_rows(epoch, step, batches);
        let user_vectors = &std::mem::take(&mut rows.user_vectors);
        let ContrastGradients { negatives: negative_gradients, users: mut user_gradients } =
            self.contrast_with_negatives(&mut rows, user_vectors, scratch);

        let mut targets = Vec::with_capacity(batches.len());
        let mut leaves = Vec::with_capacity(batches.len());
        for (batch, leaf) in batches.iter().zip(&rows.leaves) {
            let mut push = GradientPush::default();
            if !leaf.rows.is_empty() {
                push.loss = leaf.loss;
                self.scatter_targets(&rows, leaf, user_vectors, &mut scratch.sums);
                if let Some((encoder, windows)) = self.encoder.zip(leaf.windows.as_ref()) {
                    push.dense = self.scatter_windows(encoder, windows, leaf, &mut user_gradients, &mut scratch.sums);
                } else {
                    self.scatter_histories(&rows, leaf, user_vectors, &user_gradients, &mut scratch.sums);
                }
                targets.push((batch.virtual_worker, scratch.sums.take_unsorted()));
            }
            leaves.push(ReductionNode { level: 0, index: batch.virtual_worker, value: push });
        }

        let mut nodes = reduction_tree::merge_siblings(leaves);
        if let Some(root) = nodes.first_mut() {
            root.value.negatives = negative_gradients;
        }
        (nodes, targets)
    }

    /// Scores a run's `user_vectors` against the negatives, computes the loss, and returns the gradients of the
    /// negatives and of the user vectors.
    fn contrast_with_negatives(
        &self,
        rows: &mut TrainingRows,
        user_vectors: &[f32],
        scratch: &mut ThreadScratch<'_>,
    ) -> ContrastGradients {
        let stride = self.stride;
        let row_count = rows.len();
        let width = self.weights.len();
        if row_count == 0 {
            return ContrastGradients::default();
        }
        // Only a run of one virtual worker can exceed the limit, and is then split into blocks of rows.
        let is_single_block = rows.leaves.len() > 1 || row_count * width <= MAX_SCORES_PER_RUN;
        let rows_per_block = if is_single_block {
            row_count
        } else {
            (MAX_SCORES_PER_RUN / width).max(ROW_ALIGNMENT) / ROW_ALIGNMENT * ROW_ALIGNMENT
        };

        let exp_scores = &mut scratch.exp_scores;
        exp_scores.resize(exp_scores.len().max(rows_per_block * width), 0.0);
        // The buffer need not be cleared, because the first block overwrites it.
        let mut negative_gradients = scratch.buffers.gradients.take();
        negative_gradients.resize(width * stride, 0.0);
        let mut user_gradients = vec![0.0; row_count * stride];
        let mut target_gradients = vec![0.0; row_count * stride];
        let leaf_ends: Vec<usize> = rows.leaves.iter().map(|leaf| leaf.rows.end).collect();

        for first_row in (0..row_count).step_by(rows_per_block) {
            let block = first_row..row_count.min(first_row + rows_per_block);
            let values = block.start * stride..block.end * stride;
            let block_vectors = &user_vectors[values.clone()];
            let exp_scores = &mut exp_scores[..block.len() * width];
            let sums = self.exp_scores(rows, &block, block_vectors, exp_scores);
            let block_target_gradients = &mut target_gradients[values.clone()];
            let factors =
                self.compute_loss(rows, block.clone(), user_vectors, &sums, exp_scores, block_target_gradients);

            let block_gradients = &mut user_gradients[values];
            self.kernel.multiply_add(stride, exp_scores, &self.negatives.rows, block_gradients);
            // Scaling a row's vector and gradient by its factor is much cheaper than scaling all its exp-scores.
            let mut scaled_vectors = block_vectors.to_vec();
            let block_rows = scaled_vectors.chunks_exact_mut(stride).zip(block_gradients.chunks_exact_mut(stride));
            for ((vector, gradient), factor) in block_rows.zip(&factors) {
                vector.iter_mut().chain(gradient).for_each(|value| *value *= factor);
            }

            let ends = if is_single_block { &leaf_ends[..] } else { &[block.len()] };
            let leaves = LeafRows { ends, should_accumulate: first_row > 0 };
            self.kernel.multiply_transposed(stride, exp_scores, &scaled_vectors, leaves, &mut negative_gradients);
        }

        for (gradient, target_gradient) in user_gradients.iter_mut().zip(&target_gradients) {
            *gradient += target_gradient;
        }
        negative_gradients.truncate(self.negatives.items.len() * stride);
        ContrastGradients { negatives: negative_gradients, users: user_gradients }
    }

    /// Writes the unnormalized probability (exp-score) of every negative for each of a block of rows to `out`, and
    /// returns each row's sum. A negative that is in the row's history gets 0.
    fn exp_scores(
        &self,
        rows: &TrainingRows,
        block: &Range<usize>,
        block_vectors: &[f32],
        out: &mut [f32],
    ) -> Vec<f32> {
        let row_count = block.len();
        let stride = self.stride;

        // Find the offsets of the masked negatives in `out`, whose layout is `[block of negatives][row][16]`.
        let mut masked_offsets = Vec::new();
        for (index, row) in block.clone().enumerate() {
            if let (Some(user), _) = rows.user_and_targets(row) {
                let columns = &rows.users[user].masked_negatives;
                masked_offsets
                    .extend(columns.iter().map(|column| (column / 16 * row_count + index) * 16 + column % 16));
            }
        }
        masked_offsets.sort_unstable();

        let scale = self.scale();
        let interleaved = self.kernel.interleave_rows(stride, block_vectors);
        let panel_width = (SCORES_PER_PANEL / row_count / COLUMN_ALIGNMENT).max(1) * COLUMN_ALIGNMENT;
        let panels = self.negatives.blocks.chunks(panel_width * stride).zip(self.weights.chunks(panel_width));
        let mut lane_sums = vec![0.0; row_count * 16];
        let mut panel_start = 0;
        let mut remaining_masked = &masked_offsets[..];
        for (panel, (blocks, weights)) in out.chunks_mut(panel_width * row_count).zip(panels) {
            let task = ExpScoresTask { stride, rows: &interleaved, blocks, weights, scale, shift: scale };
            self.kernel.exp_scores(&task, panel);

            let panel_end = panel_start + panel.len();
            let masked_count = remaining_masked.partition_point(|offset| *offset < panel_end);
            for offset in &remaining_masked[..masked_count] {
                panel[offset - panel_start] = 0.0;
            }
            remaining_masked = &remaining_masked[masked_count..];

            self.kernel.sum_exp_scores(panel, &mut lane_sums);
            panel_start = panel_end;
        }
        lane_sums.as_chunks().0.iter().map(|lanes| horizontal_sum(*lanes)).collect()
    }
}

/// Returns true if the batches' virtual workers are exactly the leaves of one subtree. The batches must be sorted, and
/// their number must be a power of two.
fn is_complete_subtree(batches: &[UserBatch<'_>]) -> bool {
    let (Some(first), Some(last)) = (batches.first(), batches.last()) else { return false };
    let first_leaf = usize::from(first.virtual_worker);
    first_leaf.is_multiple_of(batches.len()) && usize::from(last.virtual_worker) == first_leaf + batches.len() - 1
}
