//! One hidden layer with a residual connection between two normalizations, and its gradients:
//! `u = normalize(v + W2 relu(W1 v + b1) + b2)`, where `v` is the normalized input.
use super::linear::LinearLayer;
use crate::{TrainingKernel, init, softmax::normalize};

/// The weights of the feed-forward layer.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct FeedForward {
    dim: usize,
    first: LinearLayer,
    second: LinearLayer,
}

/// The outputs of a forward pass, with the activations that backpropagation needs.
#[derive(Debug)]
pub(super) struct FeedForwardActivations {
    inputs: UnitRows,
    /// The hidden activations after the ReLU.
    hidden: Vec<f32>,
    outputs: UnitRows,
}

/// Normalized rows, with the reciprocals of their former norms.
#[derive(Debug)]
struct UnitRows {
    values: Vec<f32>,
    inverse_norms: Vec<f32>,
}

impl UnitRows {
    fn new(kernel: TrainingKernel, dim: usize, mut values: Vec<f32>) -> Self {
        let inverse_norms = values.chunks_exact_mut(dim).map(|row| normalize(kernel, row)).collect();
        Self { values, inverse_norms }
    }

    /// Turns the gradients of the normalized rows into those of the rows before normalization.
    fn backpropagate(&self, kernel: TrainingKernel, dim: usize, gradients: &mut [f32]) {
        let rows = self.values.chunks_exact(dim).zip(&self.inverse_norms);
        for (gradient, (row, inverse_norm)) in gradients.chunks_exact_mut(dim).zip(rows) {
            let radial = kernel.dot(gradient, row);
            for (gradient, value) in gradient.iter_mut().zip(row) {
                *gradient = (*gradient - radial * value) * inverse_norm;
            }
        }
    }
}

impl FeedForwardActivations {
    pub(super) fn outputs(&self) -> &[f32] {
        &self.outputs.values
    }
}

impl FeedForward {
    pub(super) const fn weight_count(dim: usize, hidden: usize) -> usize {
        LinearLayer::weight_count(dim, hidden) + LinearLayer::weight_count(hidden, dim)
    }

    /// Returns the initial weights. W1 is random with standard deviation `sqrt(2 / dim)` (He et al., ICCV 2015). All
    /// other weights are zero, so the layer starts as the identity.
    pub(super) fn initial_weights(dim: usize, hidden: usize, seed: u64) -> Vec<f32> {
        let mut weights = vec![0.0; Self::weight_count(dim, hidden)];
        init::fill_initial_row(seed, "feed-forward layer", (2.0 * hidden as f32).sqrt(), &mut weights[..dim * hidden]);
        weights
    }

    /// Builds the layer from [`Self::weight_count`] weights.
    pub(super) fn new(dim: usize, hidden: usize, weights: &[f32]) -> Self {
        let (first, second) = weights.split_at(LinearLayer::weight_count(dim, hidden));
        Self { dim, first: LinearLayer::new(dim, hidden, first), second: LinearLayer::new(hidden, dim, second) }
    }

    /// Runs the forward pass on rows of `dim` values, which do not affect each other.
    pub(super) fn forward(&self, kernel: TrainingKernel, inputs: Vec<f32>) -> FeedForwardActivations {
        let inputs = UnitRows::new(kernel, self.dim, inputs);
        let mut hidden = self.first.forward(kernel, &inputs.values);
        for value in &mut hidden {
            // `f32::max` may return either +0 or -0, and results must be identical bit for bit.
            *value = if *value > 0.0 { *value } else { 0.0 };
        }
        let mut outputs = self.second.forward(kernel, &hidden);
        kernel.add_scaled(&mut outputs, 1.0, &inputs.values);
        FeedForwardActivations { inputs, hidden, outputs: UnitRows::new(kernel, self.dim, outputs) }
    }

    /// Replaces the `gradients` of the outputs with those of the inputs. Returns the gradients of the two layers.
    pub(super) fn backward(
        &self,
        kernel: TrainingKernel,
        pass: &FeedForwardActivations,
        gradients: &mut [f32],
    ) -> [Vec<f32>; 2] {
        pass.outputs.backpropagate(kernel, self.dim, gradients);
        let second_gradient = self.second.weight_gradient(kernel, &pass.hidden, gradients);
        let hidden_gradients = self.backpropagate_layers(kernel, pass, gradients);
        let first_gradient = self.first.weight_gradient(kernel, &pass.inputs.values, &hidden_gradients);
        pass.inputs.backpropagate(kernel, self.dim, gradients);
        [first_gradient, second_gradient]
    }

    /// Linearizes the layer, which is exact while the same hidden units stay active. Replaces each row of `items` with
    /// the vector z for which `z.input` is the input's contribution to `output.item`. The rest comes from the biases.
    pub(super) fn linearize(&self, kernel: TrainingKernel, pass: &FeedForwardActivations, items: &mut [f32]) {
        self.backpropagate_layers(kernel, pass, items);
        let inverse_norms = pass.inputs.inverse_norms.iter().zip(&pass.outputs.inverse_norms);
        for (item, (input_factor, output_factor)) in items.chunks_exact_mut(self.dim).zip(inverse_norms) {
            item.iter_mut().for_each(|value| *value *= input_factor * output_factor);
        }
    }

    /// Backpropagates `gradients` from before the last normalization to after the first. Returns the gradients of the
    /// hidden units before the ReLU.
    fn backpropagate_layers(
        &self,
        kernel: TrainingKernel,
        pass: &FeedForwardActivations,
        gradients: &mut [f32],
    ) -> Vec<f32> {
        let mut hidden_gradients = vec![0.0; pass.hidden.len()];
        self.second.backpropagate(kernel, gradients, &mut hidden_gradients);
        for (gradient, activation) in hidden_gradients.iter_mut().zip(&pass.hidden) {
            *gradient = if *activation > 0.0 { *gradient } else { 0.0 };
        }
        self.first.backpropagate(kernel, &hidden_gradients, gradients);
        hidden_gradients
    }
}
