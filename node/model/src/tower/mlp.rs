//! One hidden layer with a residual connection, `y = normalize(v + W2 relu(W1 v + b))`, and its gradients, computed for
//! many rows at a time.
//!
//! The layers use the matrix kernels of sampled softmax. Weight matrices have one row per *input*, so each output is
//! summed over the inputs in order. With `p = v + W2 h`, `h = relu(W1 v + b)` and G the gradient with respect to y, the
//! gradients are `dp = (G - (G.y) y) / |p|`, `dW2 = h dp`, `dz = (W2 dp) where h > 0`, `dW1 = v dz`, `db = dz` and
//! `dv = dp + W1 dz`.
use crate::{
    ModelError, TrainingKernel, check_shape, init,
    kernel::{LeafRows, ROW_ALIGNMENT, stride, to_blocked_layout},
    softmax::normalize,
};

/// The tower's weights, laid out for the kernels.
#[derive(Debug, Clone, PartialEq)]
pub struct Mlp {
    dim: usize,
    hidden: usize,
    stride: usize,
    /// W1 as `[stride][hidden]`. The transposed copy is `[hidden][stride]`.
    first_layer: Vec<f32>,
    first_layer_transposed: Vec<f32>,
    bias: Vec<f32>,
    /// W2 as `[hidden][stride]`. The transposed copy is `[stride][hidden]`.
    second_layer: Vec<f32>,
    second_layer_transposed: Vec<f32>,
}

/// A forward pass: the outputs, and the activations needed for backpropagation.
#[derive(Debug, Clone, Default)]
pub(crate) struct ForwardPass {
    /// The inputs, as `[n][stride]`.
    pub(crate) inputs: Vec<f32>,
    /// The hidden activations after the ReLU, as `[n][hidden]`.
    hidden: Vec<f32>,
    /// The outputs, which are unit vectors, as `[n][stride]`.
    pub(crate) outputs: Vec<f32>,
    /// The reciprocals of the outputs' norms before normalization.
    inverse_norms: Vec<f32>,
}

/// Returns the number of weights in a tower with `dim` inputs and `hidden` hidden units.
pub(super) const fn weight_count(dim: usize, hidden: usize) -> usize {
    hidden * (2 * dim + 1)
}

/// Returns a tower's initial weights. The first layer is random with standard deviation `sqrt(2 / dim)` (He et al.,
/// ICCV 2015). All other weights are zero, so the tower starts as the identity.
pub(super) fn initial_weights(dim: usize, hidden: usize, seed: u64, name: &str) -> Vec<f32> {
    let mut weights = vec![0.0; weight_count(dim, hidden)];
    let deviation = (2.0 * hidden as f32).sqrt();
    init::fill_initial_row(seed, name, deviation, &mut weights[..dim * hidden]);
    weights
}

impl Mlp {
    /// Builds a tower from its concatenated weights: the first layer (`[dim][hidden]`), its bias (`[hidden]`) and the
    /// second layer (`[hidden][dim]`).
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if `hidden` is not a multiple of 16 or the number of weights is wrong.
    pub fn new(dim: usize, hidden: usize, weights: &[f32]) -> Result<Self, ModelError> {
        check_shape("hidden layer, which must be a multiple of 16", hidden.next_multiple_of(16), hidden)?;
        check_shape("tower's weights", weight_count(dim, hidden), weights.len())?;
        let stride = stride(dim);
        let (first, rest) = weights.split_at(dim * hidden);
        let (bias, second) = rest.split_at(hidden);
        let mut mlp = Self {
            dim,
            hidden,
            stride,
            first_layer: vec![0.0; stride * hidden],
            first_layer_transposed: vec![0.0; stride * hidden],
            bias: bias.to_vec(),
            second_layer: vec![0.0; stride * hidden],
            second_layer_transposed: vec![0.0; stride * hidden],
        };
        for unit in 0..hidden {
            for k in 0..dim {
                mlp.first_layer[k * hidden + unit] = first[k * hidden + unit];
                mlp.first_layer_transposed[unit * stride + k] = first[k * hidden + unit];
                mlp.second_layer[unit * stride + k] = second[unit * dim + k];
                mlp.second_layer_transposed[k * hidden + unit] = second[unit * dim + k];
            }
        }
        Ok(mlp)
    }

    /// Returns the dimension of the inputs and outputs.
    #[must_use]
    pub fn dim(&self) -> usize {
        self.dim
    }

    /// Returns the number of weights.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "it counts weights, of which a tower has some")]
    pub fn len(&self) -> usize {
        weight_count(self.dim, self.hidden)
    }

    /// Runs the forward pass on zero-padded `[n][stride]` inputs, where n is a multiple of [`ROW_ALIGNMENT`]. Rows do
    /// not affect each other.
    pub(crate) fn forward(&self, kernel: TrainingKernel, inputs: Vec<f32>) -> ForwardPass {
        let n = inputs.len() / self.stride;
        let mut hidden = vec![0.0; n * self.hidden];
        kernel.multiply_add(self.hidden, &to_blocked_layout(self.stride, &inputs), &self.first_layer, &mut hidden);
        for row in hidden.chunks_exact_mut(self.hidden) {
            for (value, bias) in row.iter_mut().zip(&self.bias) {
                let sum = *value + bias;
                // `f32::max` is avoided, because it may return either +0 or -0, and results must be identical bit for
                // bit.
                *value = if sum > 0.0 { sum } else { 0.0 };
            }
        }
        let mut outputs = vec![0.0; inputs.len()];
        kernel.multiply_add(self.stride, &to_blocked_layout(self.hidden, &hidden), &self.second_layer, &mut outputs);
        outputs.iter_mut().zip(&inputs).for_each(|(output, input)| *output += input);
        let inverses = outputs.chunks_exact_mut(self.stride).map(|row| normalize(kernel, &mut row[..self.dim]));
        ForwardPass { inverse_norms: inverses.collect(), inputs, hidden, outputs }
    }

    /// Runs the backward pass for the rows of `pass` from `first_row` on.
    ///
    /// `gradients` is `[n][stride]`, with n a multiple of [`ROW_ALIGNMENT`]. It holds the gradients of the outputs and
    /// is overwritten with those of the inputs. The gradients of the weights are added to `sums`.
    pub(crate) fn backward(
        &self,
        kernel: TrainingKernel,
        pass: &ForwardPass,
        first_row: usize,
        gradients: &mut [f32],
        sums: &mut [f64],
    ) {
        let dim = self.dim;
        let hidden = self.hidden;
        let stride = self.stride;
        let n = gradients.len() / stride;
        let activations = &pass.hidden[first_row * hidden..][..n * hidden];
        let inputs = &pass.inputs[first_row * stride..][..n * stride];
        let rows = gradients.chunks_exact_mut(stride).zip(pass.outputs[first_row * stride..].chunks_exact(stride));
        for ((gradient, output), inverse_norm) in rows.zip(&pass.inverse_norms[first_row..]) {
            backprop_normalization(kernel, &mut gradient[..dim], &output[..dim], *inverse_norm);
        }
        let mut second_layer_gradient = vec![0.0; hidden * stride];
        kernel.multiply_transposed(
            stride,
            &to_blocked_layout(hidden, activations),
            gradients,
            LeafRows::new(&[n]),
            &mut second_layer_gradient,
        );
        let mut hidden_gradients = vec![0.0; activations.len()];
        kernel.multiply_add(
            hidden,
            &to_blocked_layout(stride, gradients),
            &self.second_layer_transposed,
            &mut hidden_gradients,
        );
        hidden_gradients
            .iter_mut()
            .zip(activations)
            .filter(|(_, value)| **value <= 0.0)
            .for_each(|(hidden_gradients, _)| *hidden_gradients = 0.0);
        let mut first_layer_gradient = vec![0.0; stride * hidden];
        kernel.multiply_transposed(
            hidden,
            &to_blocked_layout(stride, inputs),
            &hidden_gradients,
            LeafRows::new(&[n]),
            &mut first_layer_gradient,
        );
        let mut bias = vec![0.0; hidden];
        hidden_gradients.chunks_exact(hidden).for_each(|row| kernel.add_scaled(&mut bias, 1.0, row));
        let mut input_gradients = vec![0.0; gradients.len()];
        kernel.multiply_add(
            stride,
            &to_blocked_layout(hidden, &hidden_gradients),
            &self.first_layer_transposed,
            &mut input_gradients,
        );
        gradients.iter_mut().zip(&input_gradients).for_each(|(gradient, input_gradients)| *gradient += input_gradients);
        let second_layer_gradient = second_layer_gradient.chunks_exact(stride).flat_map(|row| &row[..dim]);
        let weight_gradients = first_layer_gradient[..dim * hidden].iter().chain(&bias).chain(second_layer_gradient);
        sums.iter_mut().zip(weight_gradients).for_each(|(sum, value)| *sum += f64::from(*value));
    }

    /// Applies the tower to consecutive rows of `dim` values.
    #[must_use]
    pub fn apply(&self, kernel: TrainingKernel, rows: &[f32]) -> Vec<f32> {
        unpad_rows(self.dim, rows.len() / self.dim, &self.forward(kernel, pad_rows(self.dim, rows)).outputs)
    }

    /// Linearizes the tower around `input`, which is exact while the same hidden units stay active.
    ///
    /// With p the output before normalization, returns `1 / |p|` and the vector z for which `z.input` is the input's
    /// contribution to `p.item`. The remainder of `p.item` comes from the bias.
    pub(crate) fn linearize(&self, kernel: TrainingKernel, input: &[f32], item: &[f32]) -> (Vec<f32>, f32) {
        let pass = self.forward(kernel, pad_rows(self.dim, input));
        let mut direction = item.to_vec();
        for (unit, _) in pass.hidden[..self.hidden].iter().enumerate().filter(|(_, value)| **value > 0.0) {
            let start = unit * self.stride;
            let slope = kernel.dot(&self.second_layer[start..start + self.dim], item);
            kernel.add_scaled(&mut direction, slope, &self.first_layer_transposed[start..start + self.dim]);
        }
        (direction, pass.inverse_norms[0])
    }
}

/// Backpropagates `gradient` through a normalization that multiplied by `inverse_norm` to produce `output`.
pub(super) fn backprop_normalization(kernel: TrainingKernel, gradient: &mut [f32], output: &[f32], inverse_norm: f32) {
    let radial = kernel.dot(gradient, output);
    gradient.iter_mut().zip(output).for_each(|(g, y)| *g = (*g - radial * y) * inverse_norm);
}

/// Pads rows of `dim` values to the kernels' layout: `[n][stride]`, with n a multiple of [`ROW_ALIGNMENT`].
pub(super) fn pad_rows(dim: usize, rows: &[f32]) -> Vec<f32> {
    let stride = stride(dim);
    let mut out = vec![0.0; (rows.len() / dim).next_multiple_of(ROW_ALIGNMENT) * stride];
    out.chunks_exact_mut(stride).zip(rows.chunks_exact(dim)).for_each(|(to, row)| to[..dim].copy_from_slice(row));
    out
}

/// Reverses [`pad_rows`] for the first `n` rows.
pub(super) fn unpad_rows(dim: usize, n: usize, rows: &[f32]) -> Vec<f32> {
    rows.chunks_exact(stride(dim)).take(n).flat_map(|row| &row[..dim]).copied().collect()
}
