//! Which items get a row, how an owner's rows begin, and how they are published.

use super::GradientRunSettings;
use crate::part::{PartItem, VectorPart};
use bytes::Bytes;
use docent_model::TrainingKernel;
use docent_model::blend::top_n;
use docent_model::softmax::adagrad::AdagradTable;
use docent_model::softmax::{SoftmaxHyperparameters, append_biases, initial_row, popularity_prior};
use docent_train::TrainError;
use docent_train::shuffle::ItemSide;
use std::ops::Range;

/// The Adagrad accumulator with which a trained row continues, for each positive that it was trained on. Parts do not
/// store the accumulators, and with one of 0 the first step would overwrite the row.
const SQUARED_GRADIENTS_PER_POSITIVE: f32 = 4_000.0;

/// Returns the ascending indexes of the `limit` items with the most positives. Ties go to the lower index, so owners
/// and user workers select the same items.
pub(super) fn most_liked(positives: &[u32], limit: usize) -> Vec<usize> {
    let popularity = (0..).zip(positives.iter().map(|count| *count as f32)).collect();
    let mut indexes: Vec<usize> = top_n(popularity, limit).into_iter().map(|(index, _)| index as usize).collect();
    indexes.sort_unstable();
    indexes
}

/// The items of one virtual worker that are trained and published.
pub(super) struct SelectedRows {
    /// Ascending indexes into the owner's rows.
    pub(super) rows: Vec<usize>,
    /// The number of positives of each of them.
    pub(super) positives: Vec<u32>,
}

impl SelectedRows {
    pub(super) fn new(run: &GradientRunSettings, side: &ItemSide, range: &Range<usize>) -> Self {
        let positives = &side.positive_counts[range.clone()];
        let indexes = most_liked(positives, run.max_items_per_part);
        Self {
            rows: indexes.iter().map(|index| range.start + index).collect(),
            positives: indexes.iter().map(|index| positives[*index]).collect(),
        }
    }

    /// Returns the items of a model part and their vectors, which end in a popularity bias if the run has one. `table`
    /// holds all of the owner's rows.
    pub(super) fn to_part(
        &self,
        run: &GradientRunSettings,
        side: &ItemSide,
        table: &[f32],
    ) -> (Vec<PartItem>, Vec<f32>) {
        let dim = usize::from(run.settings.dim);
        let mut items = Vec::with_capacity(self.rows.len());
        let mut vectors: Vec<f32> = Vec::with_capacity(self.rows.len() * dim);
        for (&row, &positives) in self.rows.iter().zip(&self.positives) {
            let (slot, id) = side.items[row].clone();
            items.push(PartItem { slot, id, positives });
            vectors.extend_from_slice(&table[row * dim..][..dim]);
        }
        if run.popularity_bias > 0.0 {
            let priors = self.positives.iter().map(|count| popularity_prior(run.popularity_bias, *count));
            vectors = append_biases(&run.settings, &vectors, priors);
        }
        (items, vectors)
    }
}

/// Creates an owner's rows. An item continues from its row in `earlier_parts`, and otherwise starts at random.
pub(super) fn initial_rows(
    settings: &SoftmaxHyperparameters,
    kernel: TrainingKernel,
    side: &ItemSide,
    earlier_parts: &[Bytes],
) -> Result<AdagradTable, TrainError> {
    let dim = usize::from(settings.dim);
    let mut rows = vec![0.0_f32; side.items.len() * dim];
    for ((_, id), row) in side.items.iter().zip(rows.chunks_exact_mut(dim)) {
        initial_row(kernel, settings.seed, id, row);
    }
    let mut squared_gradient_sums = vec![0.0; side.items.len()];
    for bytes in earlier_parts {
        let part = VectorPart::decode(bytes)
            .map_err(|error| TrainError::Input(format!("the model to continue from cannot be read: {error}")))?;
        // A published row may end in a popularity bias.
        let width = usize::from(part.dim);
        if width != dim && width != dim + 1 {
            return Err(TrainError::Input(format!("the model to continue from has {width} dimensions, not {dim}")));
        }
        for (item, vector) in part.items.into_iter().zip(part.vectors.chunks_exact(width)) {
            if let Ok(row) = side.items.binary_search(&(item.slot, item.id)) {
                rows[row * dim..][..dim].copy_from_slice(&vector[..dim]);
                squared_gradient_sums[row] = SQUARED_GRADIENTS_PER_POSITIVE * item.positives as f32;
            }
        }
    }
    Ok(AdagradTable::from_parts(dim, rows, squared_gradient_sums)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_liked_items_are_selected_in_their_order() {
        assert_eq!(most_liked(&[1, 5, 2, 9, 2], 3), [1, 2, 3]);
        assert_eq!(most_liked(&[1, 5], usize::MAX), [0, 1]);
    }
}
