//! The gated linear recurrence that turns a sequence of item rows into a user's vector, and its gradients. The
//! [module documentation](super) has the formulas.
use super::{
    SequenceHyperparameters,
    feed_forward::{FeedForward, FeedForwardActivations},
    linear::LinearLayer,
};
use crate::{
    ModelError, TrainingKernel, arithmetic::add_scaled, check_shape, kernel::ROW_ALIGNMENT,
    softmax::random::RandomStream,
};

/// The number of gates of each dimension. A row of gates holds all forget gates, then the input and the skip gates.
const GATE_COUNT: usize = 3;

/// The dense weights of a sequence model, laid out for the kernels.
#[derive(Debug, Clone, PartialEq)]
pub struct SequenceEncoder {
    dim: usize,
    dropout: f32,
    gates: LinearLayer,
    feed_forward: FeedForward,
}

/// The events of one or more consecutive sequences.
#[derive(Debug, Default)]
pub(crate) struct EncoderInput {
    /// The row of each event's item.
    rows: Vec<f32>,
    /// Whether each event starts a sequence.
    is_first: Vec<bool>,
}

/// The user vector after each event, with the activations that backpropagation needs.
#[derive(Debug)]
pub(crate) struct EncoderPass {
    /// The input after dropout and padding.
    input: EncoderInput,
    /// The factor by which dropout multiplied each input value.
    dropout_factors: Vec<f32>,
    gates: Vec<f32>,
    states: Vec<f32>,
    feed_forward: FeedForwardActivations,
}

/// One user's encoded history, from which scores can be explained.
#[derive(Debug)]
pub struct EncodedSequence<'a> {
    encoder: &'a SequenceEncoder,
    kernel: TrainingKernel,
    input: EncoderInput,
    gates: Vec<f32>,
    /// The pass over the last event, which is its first row.
    feed_forward: FeedForwardActivations,
    event_count: usize,
}

impl EncoderInput {
    /// Appends a sequence, given as the row of each event's item.
    pub(crate) fn push_sequence<'r>(&mut self, rows: impl Iterator<Item = &'r [f32]>) {
        for (position, row) in rows.enumerate() {
            self.rows.extend_from_slice(row);
            self.is_first.push(position == 0);
        }
    }

    /// Appends sequences of one zero row until the kernels accept the number of rows.
    fn pad(&mut self, dim: usize) {
        self.is_first.resize(self.is_first.len().next_multiple_of(ROW_ALIGNMENT), true);
        self.rows.resize(self.is_first.len() * dim, 0.0);
    }
}

impl EncoderPass {
    /// Returns the user vector after each event, padded to a multiple of [`ROW_ALIGNMENT`] rows.
    pub(crate) fn outputs(&self) -> &[f32] {
        self.feed_forward.outputs()
    }
}

/// A sigmoid from 0 to 1 that needs only a square root, whose rounding is the same on every machine.
fn sigmoid(x: f32) -> f32 {
    0.5 + 0.5 * x / (1.0 + x * x).sqrt()
}

/// Returns the derivative of [`sigmoid`] at the argument for which it has this value.
fn sigmoid_slope(value: f32) -> f32 {
    let product = value * (1.0 - value);
    4.0 * product * product.abs().sqrt()
}

/// Splits a row of gates into the forget, input and skip gates.
fn split_gates(gates: &[f32], dim: usize) -> [&[f32]; GATE_COUNT] {
    [&gates[..dim], &gates[dim..][..dim], &gates[2 * dim..][..dim]]
}

/// Adds the element-wise product of `left` and `right` to `sums`.
fn add_products(sums: &mut [f32], left: &[f32], right: &[f32]) {
    for ((sum, left), right) in sums.iter_mut().zip(left).zip(right) {
        *sum += left * right;
    }
}

/// Multiplies `values` by `factors`, element by element.
fn multiply(values: &mut [f32], factors: &[f32]) {
    for (value, factor) in values.iter_mut().zip(factors) {
        *value *= factor;
    }
}

impl SequenceEncoder {
    /// Returns the weights with which training starts. The gates ignore their input, and the forget gates range from
    /// 0.5 to 0.97, so that the dimensions of the state begin with different time scales.
    #[must_use]
    pub fn initial_weights(settings: &SequenceHyperparameters) -> Vec<f32> {
        let dim = usize::from(settings.base.dim);
        let gate_width = GATE_COUNT * dim;
        let mut weights = vec![0.0; LinearLayer::weight_count(dim, gate_width)];
        for (index, forget_bias) in weights[dim * gate_width..][..dim].iter_mut().enumerate() {
            *forget_bias = 3.0 * index as f32 / dim as f32;
        }
        weights.extend(FeedForward::initial_weights(dim, settings.hidden.into(), settings.base.seed));
        weights
    }

    /// Builds an encoder from weights in the layout of [`Self::initial_weights`].
    ///
    /// # Errors
    /// Fails if a setting is out of range, the number of weights is wrong, or a weight is not finite.
    pub fn new(settings: &SequenceHyperparameters, weights: &[f32]) -> Result<Self, ModelError> {
        settings.validate()?;
        let dim = usize::from(settings.base.dim);
        let hidden = usize::from(settings.hidden);
        let gate_width = GATE_COUNT * dim;
        let gate_weight_count = LinearLayer::weight_count(dim, gate_width);
        let weight_count = gate_weight_count + FeedForward::weight_count(dim, hidden);
        check_shape("dense weights", weight_count, weights.len())?;
        if weights.iter().any(|weight| !weight.is_finite()) {
            return Err(ModelError::InvalidValue { reason: "a dense weight is not finite" });
        }
        let (gates, feed_forward) = weights.split_at(gate_weight_count);
        Ok(Self {
            dim,
            dropout: settings.dropout,
            gates: LinearLayer::new(dim, gate_width, gates),
            feed_forward: FeedForward::new(dim, hidden, feed_forward),
        })
    }

    /// Returns the length of an item row and of a user vector.
    #[must_use]
    pub fn dim(&self) -> usize {
        self.dim
    }

    /// Encodes a history, given as the row of each event's item, oldest first.
    ///
    /// # Errors
    /// Fails if the history is empty, or a row does not have [`Self::dim`] finite values.
    pub fn encode(&self, kernel: TrainingKernel, events: &[&[f32]]) -> Result<EncodedSequence<'_>, ModelError> {
        let mut input = EncoderInput::default();
        for row in events {
            check_shape("item row", self.dim, row.len())?;
        }
        input.push_sequence(events.iter().copied());
        if events.is_empty() || input.rows.iter().any(|value| !value.is_finite()) {
            return Err(ModelError::InvalidValue { reason: "a sequence is empty or has a row that is not finite" });
        }
        input.pad(self.dim);
        let gates = self.compute_gates(kernel, &input);
        let pooled = self.pool(&input, &gates, &self.compute_states(&input, &gates));
        let mut last = pooled[(events.len() - 1) * self.dim..][..self.dim].to_vec();
        last.resize(ROW_ALIGNMENT * self.dim, 0.0);
        let feed_forward = self.feed_forward.forward(kernel, last);
        Ok(EncodedSequence { encoder: self, kernel, input, gates, feed_forward, event_count: events.len() })
    }

    /// Runs the forward pass of training, with dropout.
    pub(crate) fn forward(
        &self,
        kernel: TrainingKernel,
        mut input: EncoderInput,
        rng: &mut RandomStream,
    ) -> EncoderPass {
        input.pad(self.dim);
        let dropout_factors = self.sample_dropout(input.rows.len(), rng);
        multiply(&mut input.rows, &dropout_factors);
        let gates = self.compute_gates(kernel, &input);
        let states = self.compute_states(&input, &gates);
        let feed_forward = self.feed_forward.forward(kernel, self.pool(&input, &gates, &states));
        EncoderPass { input, dropout_factors, gates, states, feed_forward }
    }

    /// Returns a factor for each of `count` values: 0 for a dropped one, and otherwise the factor that keeps the mean.
    fn sample_dropout(&self, count: usize, rng: &mut RandomStream) -> Vec<f32> {
        let threshold = (self.dropout * 256.0) as u8;
        let kept_factor = 256.0 / (256.0 - f32::from(threshold));
        rng.bytes(count).into_iter().map(|byte| if byte < threshold { 0.0 } else { kept_factor }).collect()
    }

    fn compute_gates(&self, kernel: TrainingKernel, input: &EncoderInput) -> Vec<f32> {
        let mut gates = self.gates.forward(kernel, &input.rows);
        gates.iter_mut().for_each(|gate| *gate = sigmoid(*gate));
        gates
    }

    /// Runs the recurrence, and returns the state after each event.
    fn compute_states(&self, input: &EncoderInput, gates: &[f32]) -> Vec<f32> {
        let dim = self.dim;
        let mut states = Vec::with_capacity(input.rows.len());
        let mut state = vec![0.0; dim];
        for (event, gates) in gates.chunks_exact(GATE_COUNT * dim).enumerate() {
            let [forget_gates, input_gates, _] = split_gates(gates, dim);
            if input.is_first[event] {
                state.fill(0.0);
            } else {
                multiply(&mut state, forget_gates);
            }
            add_products(&mut state, input_gates, &input.rows[event * dim..][..dim]);
            states.extend_from_slice(&state);
        }
        states
    }

    /// Returns each event's state plus its gated input.
    fn pool(&self, input: &EncoderInput, gates: &[f32], states: &[f32]) -> Vec<f32> {
        let dim = self.dim;
        let mut pooled = states.to_vec();
        let events = input.rows.chunks_exact(dim).zip(gates.chunks_exact(GATE_COUNT * dim));
        for (pooled, (row, gates)) in pooled.chunks_exact_mut(dim).zip(events) {
            let [_, _, skip_gates] = split_gates(gates, dim);
            add_products(pooled, skip_gates, row);
        }
        pooled
    }

    /// Replaces the `gradients` of a pass's outputs with those of its item rows. Returns the gradient of the dense
    /// weights, in the layout of [`Self::initial_weights`].
    pub(crate) fn backward(&self, kernel: TrainingKernel, pass: &EncoderPass, gradients: &mut [f32]) -> Vec<f64> {
        let [first_gradient, second_gradient] = self.feed_forward.backward(kernel, &pass.feed_forward, gradients);
        let gate_gradients = self.backpropagate_through_time(pass, gradients);
        self.gates.backpropagate(kernel, &gate_gradients, gradients);
        multiply(gradients, &pass.dropout_factors);

        let gate_gradient = self.gates.weight_gradient(kernel, &pass.input.rows, &gate_gradients);
        let layers = [&gate_gradient, &first_gradient, &second_gradient];
        let mut gradient = Vec::with_capacity(layers.iter().map(|layer| layer.len()).sum());
        for layer in layers {
            gradient.extend(layer.iter().map(|value| f64::from(*value)));
        }
        gradient
    }

    /// Replaces the `gradients` of the pooled vectors with those of the inputs for constant gates. Returns the
    /// gradients of the gates before the sigmoid.
    fn backpropagate_through_time(&self, pass: &EncoderPass, gradients: &mut [f32]) -> Vec<f32> {
        let dim = self.dim;
        let mut gate_gradients = vec![0.0; pass.gates.len()];
        let mut state_gradient = vec![0.0; dim];
        for (event, gradient) in gradients.chunks_exact_mut(dim).enumerate().rev() {
            let row = &pass.input.rows[event * dim..][..dim];
            let [forget_gates, input_gates, skip_gates] = split_gates(&pass.gates[event * GATE_COUNT * dim..], dim);
            let (forget_gradient, rest) = gate_gradients[event * GATE_COUNT * dim..].split_at_mut(dim);
            let (input_gradient, skip_gradient) = rest.split_at_mut(dim);

            add_scaled(&mut state_gradient, 1.0, gradient);
            add_products(skip_gradient, gradient, row);
            add_products(input_gradient, &state_gradient, row);
            multiply(gradient, skip_gates);
            add_products(gradient, &state_gradient, input_gates);
            if pass.input.is_first[event] {
                state_gradient.fill(0.0);
            } else {
                add_products(forget_gradient, &state_gradient, &pass.states[(event - 1) * dim..]);
                multiply(&mut state_gradient, forget_gates);
            }
        }
        for (gradient, gate) in gate_gradients.iter_mut().zip(&pass.gates) {
            *gradient *= sigmoid_slope(*gate);
        }
        gate_gradients
    }
}

impl EncodedSequence<'_> {
    /// Returns the user's unit vector.
    #[must_use]
    pub fn vector(&self) -> &[f32] {
        &self.feed_forward.outputs()[..self.encoder.dim]
    }

    /// Returns the contribution of each event to the inner product of the user's vector and `item`. For the gates and
    /// active hidden units of this history the encoder is linear, so they sum to that product minus the biases' part.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if `item` does not have [`SequenceEncoder::dim`] values.
    pub fn contributions(&self, item: &[f32]) -> Result<Vec<f32>, ModelError> {
        let dim = self.encoder.dim;
        check_shape("item row", dim, item.len())?;
        let mut direction = item.to_vec();
        direction.resize(ROW_ALIGNMENT * dim, 0.0);
        self.encoder.feed_forward.linearize(self.kernel, &self.feed_forward, &mut direction);
        direction.truncate(dim);

        let mut contributions = vec![0.0; self.event_count];
        for (event, contribution) in contributions.iter_mut().enumerate().rev() {
            let [forget_gates, input_gates, skip_gates] = split_gates(&self.gates[event * GATE_COUNT * dim..], dim);
            let mut terms = direction.clone();
            multiply(&mut terms, &self.input.rows[event * dim..]);
            *contribution = self.kernel.dot(&terms, input_gates);
            if event + 1 == self.event_count {
                *contribution += self.kernel.dot(&terms, skip_gates);
            }
            multiply(&mut direction, forget_gates);
        }
        Ok(contributions)
    }
}
