//! One training step of a host's virtual workers: losses and gradients of batches of users.
//!
//! Virtual workers are computed in *runs* of neighbours that form a subtree. All rows of a run are told from the negatives by three matrix products
//! (scores, gradients of users, gradients of negatives); the third adds up the leaves of the run while their sums are in registers and the first-level
//! cache, as a gradient of all negatives is too large to be written and read for each virtual worker. What is left, targets and histories, is sparse.
use super::{
    LossKind, SoftmaxHyperparameters, VIRTUAL_WORKERS,
    gradients::{GradientAccumulator, SparseGradients, reduce_along_tree},
    negatives::{GradientPush, SampledNegatives},
    rows::{TrainingRows, VirtualWorkerRows},
};
use crate::kernel::{COLUMN_ALIGNMENT, ExpScoresTask, MAX_LEAVES, ROW_ALIGNMENT, horizontal_sum, stride};
use crate::{AdjacencyMatrix, ModelError, TrainingKernel, check_shape, parallel, reduction_tree, tower::Mlp};
use std::{
    borrow::Cow,
    ops::Range,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Shares of a run, at most: 16 MiB. A virtual worker with more is a run by itself, in blocks of rows.
const MAX_SCORES_PER_RUN: usize = 1 << 22;

/// Shares that are computed at a time: 256 KiB, still in the second-level cache when they are added up.
const SCORES_PER_PANEL: usize = 1 << 16;

/// Identifies one step of one virtual worker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StepKey {
    pub(crate) epoch: u32,
    pub(crate) step: u32,
    pub(crate) virtual_worker: u16,
}

/// A virtual worker's part of a step.
#[derive(Debug, Clone, Copy)]
pub struct UserBatch<'a> {
    /// Must be below 64.
    pub virtual_worker: u16,
    /// By user: items, as rows of the step's table, with confidences.
    pub histories: &'a AdjacencyMatrix,
    /// The users of the step, as rows of the histories.
    pub users: &'a [u32],
}

/// The inputs of a step.
#[derive(Debug)]
pub struct SoftmaxStep<'a> {
    pub(super) settings: &'a SoftmaxHyperparameters,
    pub(super) kernel: TrainingKernel,
    table: &'a [f32],
    pub(super) negatives: &'a SampledNegatives,
    /// Of the negatives, and what a target counts, by row of the table; 1 where there is none.
    pub(super) weights: Cow<'a, [f32]>,
    pub(super) priors: Option<&'a [f32]>,
    pub(super) loss: LossKind,
    pub(super) tower: Option<&'a Mlp>,
    pub(super) stride: usize,
    buffers: Option<&'a ScratchBuffers>,
}

/// Gradients of targets by virtual worker.
type TargetGradients = Vec<(u16, SparseGradients)>;

/// Memory that one run leaves for the next, and a step for the one after it: megabytes that the system would else clear page by page.
#[derive(Debug, Default)]
pub struct ScratchBuffers {
    exp_scores: BufferPool,
    gradients: BufferPool,
}

#[derive(Debug, Default)]
struct BufferPool(Mutex<Vec<Vec<f32>>>);

/// Sums the pushes of runs as they arrive. This bounds the gradient buffers for negatives by the tree's depth and the
/// thread count.
struct SubtreeReducer<'a> {
    /// Roots whose siblings are still to come.
    pending: Mutex<Vec<reduction_tree::ReductionNode<GradientPush>>>,
    buffers: &'a ScratchBuffers,
}

/// Memory of a thread, used again and again.
struct ThreadScratch<'a> {
    sums: GradientAccumulator,
    exp_scores: Vec<f32>,
    buffers: &'a ScratchBuffers,
}

impl BufferPool {
    fn take(&self) -> Vec<f32> {
        self.lock().pop().unwrap_or_default()
    }

    fn put_back(&self, memory: Vec<f32>) {
        self.lock().push(memory);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Vec<f32>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ThreadScratch<'_> {
    fn drop(&mut self) {
        self.buffers.exp_scores.put_back(std::mem::take(&mut self.exp_scores));
    }
}

impl SubtreeReducer<'_> {
    /// Adds a node to its sibling, if that is there, and the sum to its own: what [`tree::fold`] gives, whoever comes first.
    fn push(&self, node: reduction_tree::ReductionNode<GradientPush>) {
        let mut next = Some(node);
        while let Some(node) = next {
            next = self.pair_with_sibling(node).map(|(mut left, right)| {
                self.buffers.gradients.put_back(left.value.merge(right.value));
                reduction_tree::ReductionNode { level: left.level + 1, index: left.index / 2, value: left.value }
            });
        }
    }

    /// The node and its sibling, in their order; none where the node has to wait for it.
    fn pair_with_sibling(
        &self,
        node: reduction_tree::ReductionNode<GradientPush>,
    ) -> Option<(reduction_tree::ReductionNode<GradientPush>, reduction_tree::ReductionNode<GradientPush>)> {
        let mut waiting = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        let place = waiting.iter().position(|other| other.level == node.level && other.index == node.index ^ 1);
        let Some(place) = place else {
            waiting.push(node);
            return None;
        };
        let sibling = waiting.swap_remove(place);
        Some(if sibling.index < node.index { (sibling, node) } else { (node, sibling) })
    }

    /// The roots, by their first leaf.
    fn into_nodes(self) -> Vec<reduction_tree::ReductionNode<GradientPush>> {
        reduction_tree::merge_siblings(self.pending.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<'a> SoftmaxStep<'a> {
    /// `table`: rows of items, `dim` values each.
    ///
    /// # Errors
    /// [`ModelError::InvalidSetting`], [`ModelError::ShapeMismatch`].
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
        let weights = Cow::Borrowed(&negatives.weights[..]);
        let (loss, stride) = (LossKind::Softmax, stride(dim));
        Ok(Self { settings, kernel, table, negatives, weights, priors: None, loss, tower: None, stride, buffers: None })
    }

    /// Every item counts so many times more than by its row ([`super::odds`]), by row of the table: as a negative and as a target.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] for another number of rows, [`ModelError::InvalidValue`] for odds that are not finite and above 0.
    pub fn with_priors(self, odds: &'a [f32]) -> Result<Self, ModelError> {
        check_shape("odds of items", self.item_count(), odds.len())?;
        if !odds.iter().all(|odds| odds.is_finite() && *odds > 0.0) {
            return Err(ModelError::InvalidValue { subject: "odds of items" });
        }
        let mut weights = self.negatives.weights.clone();
        weights.iter_mut().zip(&self.negatives.items).for_each(|(weight, item)| *weight *= odds[*item as usize]);
        Ok(Self { weights: weights.into(), priors: Some(odds), ..self })
    }

    /// Sets the loss to minimise; the default is softmax.
    #[must_use]
    pub fn with_loss(self, loss: LossKind) -> Self {
        Self { loss, ..self }
    }

    /// Users are what `tower` makes of the direction of their histories.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] for a tower of another dimension.
    pub fn with_tower(self, tower: Option<&'a Mlp>) -> Result<Self, ModelError> {
        let dim = usize::from(self.settings.dim);
        check_shape("inputs of the users' tower", dim, tower.map_or(dim, Mlp::dim))?;
        Ok(Self { tower, ..self })
    }

    /// Takes its memory from `room`, and leaves it there.
    #[must_use]
    pub fn with_buffers(self, room: &'a ScratchBuffers) -> Self {
        Self { buffers: Some(room), ..self }
    }

    /// Losses and gradients of the batches of step `step` of epoch `epoch`, both from 0: the roots of what the virtual workers, ascending, are of the
    /// tree.
    ///
    /// # Errors
    /// [`ModelError::InvalidValue`] for virtual workers that do not ascend or are not below 64, and for items that are not in the table.
    pub fn compute_gradients(
        &self,
        threads: usize,
        (epoch, step): (u32, u32),
        batches: &[UserBatch<'_>],
    ) -> Result<Vec<reduction_tree::ReductionNode<GradientPush>>, ModelError> {
        let is_one = batches.iter().all(|batch| batch.virtual_worker < VIRTUAL_WORKERS);
        if !is_one || batches.windows(2).any(|pair| pair[0].virtual_worker >= pair[1].virtual_worker) {
            return Err(ModelError::InvalidValue { subject: "virtual workers" });
        }
        let is_item = |column: u32| (column as usize) < self.item_count();
        if !batches.iter().filter_map(|batch| batch.histories.max_column()).all(is_item) {
            return Err(ModelError::InvalidValue { subject: "columns" });
        }
        let (runs, dim) = (self.split_into_runs(threads, batches), usize::from(self.settings.dim));
        let own = ScratchBuffers::default();
        let room = self.buffers.unwrap_or(&own);
        let roots = SubtreeReducer { pending: Mutex::default(), buffers: room };
        let mut targets: Vec<TargetGradients> = runs.iter().map(|_| TargetGradients::new()).collect();
        parallel::for_each(
            threads,
            targets.iter_mut().zip(runs).collect(),
            || ThreadScratch {
                sums: GradientAccumulator::new(dim, self.item_count()),
                exp_scores: room.exp_scores.take(),
                buffers: room,
            },
            |scratch, (targets, run): (&mut TargetGradients, Range<usize>)| {
                let nodes;
                (nodes, *targets) = self.compute_run(scratch, (epoch, step), &batches[run]);
                nodes.into_iter().for_each(|node| roots.push(node));
            },
        );
        let (mut roots, targets) = (roots.into_nodes(), targets.into_iter().flatten().collect::<TargetGradients>());
        for root in &mut roots {
            let is_before = |end: u16| targets.partition_point(|(vworker, _)| *vworker < end);
            let (first, last) = (root.index << root.level, (root.index + 1) << root.level);
            root.value.targets = reduce_along_tree(threads, dim, &targets[is_before(first)..is_before(last)]);
        }
        Ok(roots)
    }

    /// Floating point operations of the three matrix products of [`Self::pushes`]: what is left of a step is sparse.
    #[must_use]
    pub fn flop_count(&self, batches: &[UserBatch<'_>]) -> f64 {
        let rows: usize = batches.iter().map(|batch| self.row_count(batch)).sum();
        6.0 * rows as f64 * f64::from(self.settings.dim) * self.negatives.len() as f64
    }

    /// By what a score is multiplied to be the exponent of two. No score of unit vectors is above 1, so exponentials are taken relative to that.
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

    /// Cuts the batches into runs, two or more for each thread: subtrees whose shares fit, or single virtual workers.
    fn split_into_runs(&self, threads: usize, batches: &[UserBatch<'_>]) -> Vec<Range<usize>> {
        let longest = (batches.len() / (2 * threads.max(1))).clamp(1, MAX_LEAVES);
        let rows: Vec<usize> = batches.iter().map(|batch| self.row_count(batch)).collect();
        let width = self.weights.len();
        let fits = |run: &Range<usize>| {
            let first = usize::from(batches[run.start].virtual_worker);
            // Towers pad every leaf.
            let rows = rows[run.clone()].iter().map(|rows| rows.next_multiple_of(ROW_ALIGNMENT)).sum::<usize>();
            let last = batches.get(run.end - 1).map(|last| usize::from(last.virtual_worker));
            first.is_multiple_of(run.len()) && last == Some(first + run.len() - 1) && rows * width <= MAX_SCORES_PER_RUN
        };
        let (mut runs, mut first) = (Vec::new(), 0);
        while first < batches.len() {
            let mut length = 1 << longest.min(batches.len() - first).ilog2();
            while length > 1 && !fits(&(first..first + length)) {
                length /= 2;
            }
            runs.push(first..first + length);
            first += length;
        }
        runs
    }

    /// Computes a run's push: a single tree node, since a run is a subtree, with the targets returned separately.
    fn compute_run(
        &self,
        scratch: &mut ThreadScratch<'_>,
        (epoch, step): (u32, u32),
        batches: &[UserBatch<'_>],
    ) -> (Vec<reduction_tree::ReductionNode<GradientPush>>, TargetGradients) {
        let mut rows = self.gather_rows(epoch, step, batches);
        let inputs = std::mem::take(&mut rows.x);
        let climbed = self.tower.map(|tower| (tower, tower.forward(self.kernel, inputs.clone())));
        let told = climbed.as_ref().map_or(&inputs, |(_, pass)| &pass.outputs);
        let (negatives, mut pulls) = self.contrast_with_negatives(&mut rows, told, scratch);
        let mut targets = Vec::with_capacity(batches.len());
        let leaf = |(batch, leaf): (&UserBatch<'_>, &VirtualWorkerRows)| {
            let node = |value| reduction_tree::ReductionNode { level: 0, index: batch.virtual_worker, value };
            if leaf.rows.is_empty() {
                return node(GradientPush::default());
            }
            self.scatter_targets(&rows, leaf, told, &mut scratch.sums);
            let mut dense = Vec::new();
            if let Some((tower, pass)) = &climbed {
                dense = vec![0.0; tower.len()];
                let pulls = &mut pulls[leaf.rows.start * self.stride..leaf.rows.end * self.stride];
                tower.backward(self.kernel, pass, leaf.rows.start, pulls, &mut dense);
            }
            self.scatter_histories(&rows, leaf, (&inputs, &pulls), &mut scratch.sums);
            targets.push((batch.virtual_worker, scratch.sums.take_unsorted()));
            node(GradientPush { loss: leaf.loss, dense, ..GradientPush::default() })
        };
        let mut nodes = reduction_tree::merge_siblings(batches.iter().zip(&rows.leaves).map(leaf).collect());
        if let Some(root) = nodes.first_mut() {
            root.value.negatives = negatives;
        }
        (nodes, targets)
    }

    /// Tells the rows of a run (`told`) from the negatives: the run's gradients of negatives, none where there is no row, and those of the rows.
    fn contrast_with_negatives(
        &self,
        rows: &mut TrainingRows,
        told: &[f32],
        scratch: &mut ThreadScratch<'_>,
    ) -> (Vec<f32>, Vec<f32>) {
        let (stride, n, width) = (self.stride, rows.len(), self.weights.len());
        if n == 0 {
            return (Vec::new(), Vec::new());
        }
        let is_whole = rows.leaves.len() > 1 || n * width <= MAX_SCORES_PER_RUN;
        let of_block =
            if is_whole { n } else { (MAX_SCORES_PER_RUN / width).max(ROW_ALIGNMENT) / ROW_ALIGNMENT * ROW_ALIGNMENT };
        let shares = &mut scratch.exp_scores;
        shares.resize(shares.len().max(of_block * width), 0.0);
        let (mut negatives, mut pulls) = (scratch.buffers.gradients.take(), vec![0.0; n * stride]);
        // Whatever an earlier run left there is overwritten.
        negatives.resize(width * stride, 0.0);
        let mut toward = vec![0.0; n * stride];
        let of_leaves: Vec<usize> = rows.leaves.iter().map(|leaf| leaf.rows.end).collect();
        for first in (0..n).step_by(of_block) {
            let block = first..n.min(first + of_block);
            let place = block.start * stride..block.end * stride;
            let (x, shares) = (&told[place.clone()], &mut shares[..block.len() * width]);
            let sums = self.exp_scores(rows, &block, x, shares);
            let factors = self.compute_loss(rows, (block.clone(), told), (&sums, shares), &mut toward[place.clone()]);
            let pulls = &mut pulls[place];
            self.kernel.pull(stride, shares, &self.negatives.rows, pulls);
            // A factor goes to what its row pulls and to what it pushes, as its shares are many.
            let mut x = x.to_vec();
            for ((x, pull), factor) in x.chunks_exact_mut(stride).zip(pulls.chunks_exact_mut(stride)).zip(&factors) {
                x.iter_mut().chain(pull).for_each(|value| *value *= factor);
            }
            let ends = if is_whole { &of_leaves[..] } else { &[block.len()] };
            self.kernel.push(stride, shares, &x, (ends, first > 0), &mut negatives);
        }
        pulls.iter_mut().zip(&toward).for_each(|(pull, toward)| *pull += toward);
        negatives.truncate(self.negatives.items.len() * stride);
        (negatives, pulls)
    }

    /// Shares of a block of rows (`x`) with the negatives, 0 for those that are in the row's history; gives each row's sum.
    fn exp_scores(&self, rows: &TrainingRows, block: &Range<usize>, x: &[f32], shares: &mut [f32]) -> Vec<f32> {
        let (n, stride) = (block.len(), self.stride);
        let mut masked = Vec::new();
        for (at, row) in block.clone().enumerate() {
            let columns = rows.user_and_targets(row).0.map_or(&[][..], |user| &rows.users[user].masked_negatives);
            masked.extend(columns.iter().map(|column| (column / 16 * n + at) * 16 + column % 16));
        }
        masked.sort_unstable();
        let (scale, x) = (self.scale(), self.kernel.side_by_side(stride, x));
        let panel = (SCORES_PER_PANEL / n / COLUMN_ALIGNMENT).max(1) * COLUMN_ALIGNMENT;
        let panels = self.negatives.blocks.chunks(panel * stride).zip(self.weights.chunks(panel));
        let (mut sums, mut first, mut masked) = (vec![0.0; n * 16], 0, &masked[..]);
        for (shares, (blocks, weights)) in shares.chunks_mut(panel * n).zip(panels) {
            self.kernel.shares(&ExpScoresTask { stride, rows: &x, blocks, weights, scale, shift: scale }, shares);
            let here;
            (here, masked) = masked.split_at(masked.partition_point(|place| *place < first + shares.len()));
            here.iter().for_each(|place| shares[place - first] = 0.0);
            self.kernel.add_shares(shares, &mut sums);
            first += shares.len();
        }
        sums.as_chunks().0.iter().map(|lanes| horizontal_sum(*lanes)).collect()
    }
}
