//! An affine layer `y = x W + b` and its gradients, computed for many rows at a time with the kernels of sampled
//! softmax.
use crate::{
    TrainingKernel,
    kernel::{LeafRows, to_blocked_layout},
};

/// An affine layer. Both of its widths are multiples of 16, and the number of rows that it processes must be a multiple
/// of [`crate::kernel::ROW_ALIGNMENT`].
#[derive(Debug, Clone, PartialEq)]
pub(super) struct LinearLayer {
    input_width: usize,
    output_width: usize,
    /// W as `[input][output]`.
    matrix: Vec<f32>,
    /// W as `[output][input]`.
    transposed: Vec<f32>,
    bias: Vec<f32>,
}

impl LinearLayer {
    pub(super) const fn weight_count(input_width: usize, output_width: usize) -> usize {
        (input_width + 1) * output_width
    }

    /// Builds a layer from [`Self::weight_count`] weights: W as `[input][output]`, followed by b.
    pub(super) fn new(input_width: usize, output_width: usize, weights: &[f32]) -> Self {
        let (matrix, bias) = weights.split_at(input_width * output_width);
        let mut transposed = Vec::with_capacity(matrix.len());
        for output in 0..output_width {
            transposed.extend(matrix[output..].iter().step_by(output_width));
        }
        Self { input_width, output_width, matrix: matrix.to_vec(), transposed, bias: bias.to_vec() }
    }

    pub(super) fn forward(&self, kernel: TrainingKernel, inputs: &[f32]) -> Vec<f32> {
        let mut outputs = self.bias.repeat(inputs.len() / self.input_width);
        let inputs = to_blocked_layout(self.input_width, inputs);
        kernel.multiply_add(self.output_width, &inputs, &self.matrix, &mut outputs);
        outputs
    }

    /// Adds the gradients of the inputs to `input_gradients`, given those of the outputs.
    pub(super) fn backpropagate(&self, kernel: TrainingKernel, output_gradients: &[f32], input_gradients: &mut [f32]) {
        let output_gradients = to_blocked_layout(self.output_width, output_gradients);
        kernel.multiply_add(self.input_width, &output_gradients, &self.transposed, input_gradients);
    }

    /// Returns the gradient of the weights, summed over the rows, in the layout of [`Self::new`].
    pub(super) fn weight_gradient(&self, kernel: TrainingKernel, inputs: &[f32], output_gradients: &[f32]) -> Vec<f32> {
        let mut gradient = vec![0.0; Self::weight_count(self.input_width, self.output_width)];
        let (matrix, bias) = gradient.split_at_mut(self.matrix.len());
        let row_count = inputs.len() / self.input_width;
        let inputs = to_blocked_layout(self.input_width, inputs);
        kernel.multiply_transposed(self.output_width, &inputs, output_gradients, LeafRows::new(&[row_count]), matrix);
        for row in output_gradients.chunks_exact(self.output_width) {
            kernel.add_scaled(bias, 1.0, row);
        }
        gradient
    }
}
