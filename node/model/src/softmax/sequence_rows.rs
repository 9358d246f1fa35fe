//! The training rows of a [sequence model](crate::sequence). A row is the user's vector after one event of a window,
//! and the item of the next event is its target.
use super::{
    gradients::GradientAccumulator,
    random::{RandomPurpose, RandomStream},
    rows::{TargetItem, TrainingRows, VirtualWorkerRows},
    step::{SoftmaxStep, StepKey, UserBatch},
};
use crate::sequence::{EncoderInput, EncoderPass, SequenceEncoder};

/// The forward pass over one virtual worker's windows.
pub(super) struct EncodedWindows {
    pass: EncoderPass,
    /// The item of the event that each row ends with.
    input_items: Vec<u32>,
}

impl SoftmaxStep<'_> {
    /// Encodes the windows of one virtual worker, and appends a row for each event that has a successor.
    pub(super) fn gather_windows(
        &self,
        encoder: &SequenceEncoder,
        key: StepKey,
        batch: &UserBatch<'_>,
        rows: &mut TrainingRows,
    ) -> EncodedWindows {
        let mut input = EncoderInput::default();
        let mut input_items = Vec::new();
        for &window in batch.users {
            let (items, weights) = batch.histories.row(window as usize);
            let Some((_, inputs)) = items.split_last() else { continue };
            input.push_sequence(inputs.iter().map(|item| self.row(*item)));
            input_items.extend_from_slice(inputs);
            let first_row = rows.len();
            for (&item, &weight) in items.iter().zip(weights).skip(1) {
                rows.push_row([TargetItem { item, weight, slope: 0.0 }]);
            }
            rows.push_user(first_row, self.masked_negatives(items));
        }
        let mut rng =
            RandomStream::new(self.settings.seed, RandomPurpose::Dropout, key.epoch, key.step, key.virtual_worker);
        let pass = encoder.forward(self.kernel, input, &mut rng);
        rows.user_vectors.extend_from_slice(pass.outputs());
        // The encoder pads its rows, so the next virtual worker's rows must start after that padding.
        rows.pad(self.stride);
        EncodedWindows { pass, input_items }
    }

    /// Backpropagates one virtual worker's share of `user_gradients` through the encoder, and adds the gradients of the
    /// input items to `sums`. Returns the gradient of the encoder's weights.
    pub(super) fn scatter_windows(
        &self,
        encoder: &SequenceEncoder,
        windows: &EncodedWindows,
        leaf: &VirtualWorkerRows,
        user_gradients: &mut [f32],
        sums: &mut GradientAccumulator,
    ) -> Vec<f64> {
        let gradients = &mut user_gradients[leaf.rows.start * self.stride..leaf.rows.end * self.stride];
        let dense_gradient = encoder.backward(self.kernel, &windows.pass, gradients);
        for (item, gradient) in windows.input_items.iter().zip(gradients.chunks_exact(self.stride)) {
            self.kernel.add_scaled(sums.row(*item), 1.0, gradient);
        }
        dense_gradient
    }
}
