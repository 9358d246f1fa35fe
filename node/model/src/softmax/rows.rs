//! The training rows of a *run*, which is a group of consecutive virtual workers that are processed together. A row is
//! a user's vector with one fold of the history left out, and the items of that fold are its targets.
use super::{
    gradients::GradientAccumulator,
    normalize,
    random::{RandomPurpose, RandomStream},
    sequence_rows::EncodedWindows,
    step::{SoftmaxStep, StepKey, UserBatch},
};
use crate::kernel::ROW_ALIGNMENT;
use std::ops::Range;

/// The training rows of a run (a group of virtual workers that are processed together), ordered by virtual worker.
#[derive(Default)]
pub(super) struct TrainingRows {
    /// The rows' unit vectors as `[n][stride]`. Zero rows pad the run, and also each virtual worker if there is a
    /// sequence encoder.
    pub(super) user_vectors: Vec<f32>,
    /// For each row that is a sum of history items, the reciprocal of its norm before normalization.
    inverse_norms: Vec<f32>,
    /// The targets of all rows, concatenated.
    pub(super) targets: Vec<TargetItem>,
    /// For each row, the end of its range in `targets`.
    target_ends: Vec<usize>,
    /// For each row, its user's index in `users`, or `None` for padding.
    row_users: Vec<Option<usize>>,
    pub(super) users: Vec<BatchUser>,
    pub(super) leaves: Vec<VirtualWorkerRows>,
}

/// A history item that a row should predict.
pub(super) struct TargetItem {
    pub(super) item: u32,
    pub(super) weight: f32,
    /// The rate at which the loss falls as this item's score rises. It is set when the loss is computed.
    pub(super) slope: f32,
}

/// A user in the step's mini-batch.
pub(super) struct BatchUser {
    rows: Range<usize>,
    pub(super) leaf: usize,
    /// The indexes of the negatives that are in the user's history and must be ignored.
    pub(super) masked_negatives: Vec<usize>,
}

/// The rows, users and loss of one virtual worker, which is a leaf of the reduction tree.
#[derive(Default)]
pub(super) struct VirtualWorkerRows {
    pub(super) rows: Range<usize>,
    users: Range<usize>,
    pub(super) loss: [f64; 2],
    /// Set only for a sequence model.
    pub(super) windows: Option<EncodedWindows>,
}

impl TrainingRows {
    /// Returns the number of rows, including padding.
    pub(super) fn len(&self) -> usize {
        self.row_users.len()
    }

    /// Returns a row's index into `users`, or `None` for padding, and its range in `targets`.
    pub(super) fn user_and_targets(&self, row: usize) -> (Option<usize>, Range<usize>) {
        let start = if row == 0 { 0 } else { self.target_ends[row - 1] };
        (self.row_users[row], start..self.target_ends[row])
    }

    fn targets(&self, row: usize) -> &[TargetItem] {
        &self.targets[self.user_and_targets(row).1]
    }

    /// Appends a row of the user that will be pushed next. The caller appends the row's vector.
    pub(super) fn push_row(&mut self, targets: impl IntoIterator<Item = TargetItem>) {
        self.row_users.push(Some(self.users.len()));
        self.targets.extend(targets);
        self.target_ends.push(self.targets.len());
    }

    /// Appends the user of the rows from `first_row` on, in the virtual worker that will be pushed next.
    pub(super) fn push_user(&mut self, first_row: usize, masked_negatives: Vec<usize>) {
        self.users.push(BatchUser { rows: first_row..self.len(), leaf: self.leaves.len(), masked_negatives });
    }

    /// Appends zero rows until the number of rows is a multiple of [`ROW_ALIGNMENT`].
    pub(super) fn pad(&mut self, stride: usize) {
        while !self.len().is_multiple_of(ROW_ALIGNMENT) {
            self.row_users.push(None);
            self.target_ends.push(self.targets.len());
        }
        self.user_vectors.resize(self.len() * stride, 0.0);
    }
}

impl SoftmaxStep<'_> {
    /// Returns the number of rows that a batch produces, without padding.
    pub(super) fn row_count(&self, batch: &UserBatch<'_>) -> usize {
        let history_lens = batch.users.iter().map(|user| batch.histories.row(*user as usize).0.len());
        if self.encoder.is_some() {
            return history_lens.map(|len| len.saturating_sub(1)).sum();
        }
        // A history of one item yields no rows, because no other item remains from which to predict it.
        history_lens.filter(|len| *len >= 2).map(|len| len.min(self.settings.folds.into())).sum()
    }

    /// Builds the training rows for the batches of a run, which is a group of virtual workers that are processed
    /// together.
    pub(super) fn gather_rows(&self, epoch: u32, step: u32, batches: &[UserBatch<'_>]) -> TrainingRows {
        let mut rows = TrainingRows::default();
        for batch in batches {
            let first_row = rows.len();
            let first_user = rows.users.len();
            let key = StepKey { epoch, step, virtual_worker: batch.virtual_worker };
            let mut windows = None;
            match self.encoder {
                Some(encoder) => windows = Some(self.gather_windows(encoder, key, batch, &mut rows)),
                None => self.gather_leaf(key, batch, &mut rows),
            }
            rows.leaves.push(VirtualWorkerRows {
                rows: first_row..rows.len(),
                users: first_user..rows.users.len(),
                loss: [0.0; 2],
                windows,
            });
        }
        rows.pad(self.stride);
        rows
    }

    /// Splits each history of one virtual worker into folds and appends a row for each fold.
    fn gather_leaf(&self, key: StepKey, batch: &UserBatch<'_>, rows: &mut TrainingRows) {
        let dim = usize::from(self.settings.dim);
        let mut rng =
            RandomStream::new(self.settings.seed, RandomPurpose::Folds, key.epoch, key.step, key.virtual_worker);
        let mut history_sum = vec![0.0; dim];
        let mut order = Vec::new();
        for &user in batch.users {
            let (items, confidences) = batch.histories.row(user as usize);
            if items.len() < 2 {
                continue;
            }
            let folds = usize::from(self.settings.folds).min(items.len());
            order.clear();
            order.extend(0..items.len());
            rng.shuffle(&mut order);
            history_sum.fill(0.0);
            for (item, confidence) in items.iter().zip(confidences) {
                self.kernel.add_scaled(&mut history_sum, *confidence, self.row(*item));
            }

            // Each row starts as the sum of the entire history, from which its fold is subtracted.
            let first_row = rows.len();
            for fold in 0..folds {
                rows.row_users.push(Some(rows.users.len()));
                rows.user_vectors.extend_from_slice(&history_sum);
                rows.user_vectors.resize(rows.len() * self.stride, 0.0);
                let user_vector = &mut rows.user_vectors[(first_row + fold) * self.stride..][..dim];
                for index in order.iter().skip(fold).step_by(folds) {
                    let item = items[*index];
                    let weight = confidences[*index];
                    self.kernel.add_scaled(user_vector, -weight, self.row(item));
                    rows.targets.push(TargetItem { item, weight, slope: 0.0 });
                }
                rows.target_ends.push(rows.targets.len());
                rows.inverse_norms.push(normalize(self.kernel, user_vector));
            }

            rows.push_user(first_row, self.masked_negatives(items));
        }
    }

    /// Returns the indexes of the negatives that are among a history's `items`.
    pub(super) fn masked_negatives(&self, items: &[u32]) -> Vec<usize> {
        items.iter().filter_map(|item| self.negatives.items.binary_search(item).ok()).collect()
    }

    /// Adds to `sums` the gradients of the items that one virtual worker's rows should predict.
    pub(super) fn scatter_targets(
        &self,
        rows: &TrainingRows,
        leaf: &VirtualWorkerRows,
        user_vectors: &[f32],
        sums: &mut GradientAccumulator,
    ) {
        for row in leaf.rows.clone() {
            let user_vector = &user_vectors[row * self.stride..][..self.settings.dim.into()];
            for target in rows.targets(row) {
                self.kernel.add_scaled(sums.row(target.item), -target.slope, user_vector);
            }
        }
    }

    /// Adds to `sums` the gradients that flow back through one virtual worker's user vectors to the history items that
    /// they are sums of.
    ///
    /// `user_gradients` are the gradients with respect to `user_vectors`, the normalized history sums.
    pub(super) fn scatter_histories(
        &self,
        rows: &TrainingRows,
        leaf: &VirtualWorkerRows,
        user_vectors: &[f32],
        user_gradients: &[f32],
        sums: &mut GradientAccumulator,
    ) {
        let dim = usize::from(self.settings.dim);
        let mut fold_gradients = Vec::new();
        let mut all_folds = vec![0.0; dim];
        let mut other_folds = vec![0.0; dim];
        for user in &rows.users[leaf.users.clone()] {
            // Backpropagate each row's gradient through the normalization.
            fold_gradients.clear();
            all_folds.fill(0.0);
            for row in user.rows.clone() {
                let gradient = &user_gradients[row * self.stride..][..dim];
                let vector = &user_vectors[row * self.stride..][..dim];
                let radial = self.kernel.dot(gradient, vector);
                let tangent = gradient.iter().zip(vector).map(|(g, x)| (g - radial * x) * rows.inverse_norms[row]);
                fold_gradients.extend(tangent);
                self.kernel.add_scaled(&mut all_folds, 1.0, &fold_gradients[fold_gradients.len() - dim..]);
            }

            // A history item contributes to all of its user's rows, except the row that should predict it.
            for (row, fold_gradient) in user.rows.clone().zip(fold_gradients.chunks_exact(dim)) {
                other_folds.copy_from_slice(&all_folds);
                self.kernel.add_scaled(&mut other_folds, -1.0, fold_gradient);
                for target in rows.targets(row) {
                    self.kernel.add_scaled(sums.row(target.item), target.weight, &other_folds);
                }
            }
        }
    }
}
