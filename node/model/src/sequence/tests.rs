//! Checks the gradients against finite differences, and that serving computes what training does.
use super::{EncoderInput, SequenceEncoder, SequenceHyperparameters, windows};
use crate::softmax::{
    SoftmaxHyperparameters,
    negatives::{GradientPush, SampledNegatives},
    random::{RandomPurpose, RandomStream},
    step::{SoftmaxStep, UserBatch},
    tests::initial_rows,
};
use crate::{AdjacencyMatrix, TrainingKernel, init};

const DIM: usize = 16;
const ITEMS: usize = 12;
/// Windows of several lengths, with a repeated item. They have an odd number of inputs, so the rows are padded.
const WINDOWS: [&[u32]; 3] = [&[3, 1, 4, 1, 5], &[9, 2], &[6, 5, 3]];
const NEGATIVES: [(u32, f32); 5] = [(0, 1.5), (2, 0.5), (4, 2.0), (7, 1.0), (11, 3.0)];

fn settings(dropout: f32) -> SequenceHyperparameters {
    let base = SoftmaxHyperparameters { dim: DIM as u16, temperature: 0.5, ..SoftmaxHyperparameters::default() };
    SequenceHyperparameters { base, hidden: 32, length: 8, dropout, dense_learning_rate: 0.01 }
}

/// Returns random weights, none of which is zero. `hidden_bias` turns the hidden units on and off alternately.
fn random_weights(hidden_bias: f32) -> Vec<f32> {
    let mut weights = SequenceEncoder::initial_weights(&settings(0.0));
    let deviation = 0.25 * (weights.len() as f32).sqrt();
    init::fill_initial_row(1, "weights", deviation, &mut weights);
    let first_hidden_bias = (DIM + 1) * 3 * DIM + DIM * 32;
    for (unit, bias) in weights[first_hidden_bias..][..32].iter_mut().enumerate() {
        *bias = if unit % 2 == 0 { hidden_bias } else { -hidden_bias };
    }
    weights
}

/// Runs a step in which each of four virtual workers has all windows.
fn run_step(kernel: TrainingKernel, threads: usize, weights: &[f32], table: &[f32]) -> GradientPush {
    let settings = settings(0.25);
    let encoder = SequenceEncoder::new(&settings, weights).unwrap();
    let negatives = SampledNegatives::new(DIM, &NEGATIVES, table).unwrap();
    let mut histories = AdjacencyMatrix::new();
    for window in WINDOWS {
        histories.push_row(window.iter().map(|item| (*item, 0.25)));
    }
    let batches =
        [0, 1, 2, 3].map(|virtual_worker| UserBatch { virtual_worker, histories: &histories, users: &[0, 1, 2] });
    let step = SoftmaxStep::new(&settings.base, kernel, table, &negatives).unwrap().with_encoder(&encoder).unwrap();
    step.compute_gradients(threads, (0, 0), &batches).unwrap().pop().unwrap().value
}

/// Checks each value of `gradient` against the central difference of `loss` at `values`.
fn assert_matches_differences(gradient: &[f64], values: &[f32], loss: impl Fn(&[f32]) -> f64) {
    const SHIFT: f32 = 4e-3;
    assert_eq!(gradient.len(), values.len());
    for (index, derivative) in gradient.iter().enumerate() {
        let [below, above] = [-SHIFT, SHIFT].map(|shift| {
            let mut shifted = values.to_vec();
            shifted[index] += shift;
            loss(&shifted)
        });
        let difference = (above - below) / f64::from(2.0 * SHIFT);
        let tolerance = 3e-4 + 0.01 * difference.abs();
        assert!((derivative - difference).abs() < tolerance, "value {index}: {derivative} differs from {difference}");
    }
}

#[test]
fn gradients_match_finite_differences_of_the_loss() {
    let kernel = TrainingKernel::detect();
    // The bias keeps every hidden unit far from the kink of the ReLU, where the loss has no derivative.
    let weights = random_weights(1.2);
    let table = initial_rows(DIM, ITEMS);
    let push = run_step(kernel, 1, &weights, &table);
    assert_eq!(push.loss[1], 7.0, "every event but the first of a window is a target");
    assert_matches_differences(&push.dense, &weights, |weights| run_step(kernel, 1, weights, &table).loss[0]);

    let gradients = SampledNegatives::new(DIM, &NEGATIVES, &table).unwrap().gradients(push).unwrap();
    let mut table_gradient = vec![0.0; table.len()];
    for (item, row) in gradients.items().iter().zip(gradients.rows().chunks(DIM)) {
        for (sum, value) in table_gradient[*item as usize * DIM..].iter_mut().zip(row) {
            *sum = f64::from(*value);
        }
    }
    assert_matches_differences(&table_gradient, &table, |table| run_step(kernel, 1, &weights, table).loss[0]);
}

#[test]
fn a_step_has_the_same_bytes_on_every_instruction_set_and_number_of_threads() {
    let weights = random_weights(0.1);
    let table = initial_rows(DIM, ITEMS);
    let expected = run_step(TrainingKernel::detect(), 1, &weights, &table);
    for kernel in TrainingKernel::available() {
        assert_eq!(run_step(kernel, 3, &weights, &table), expected, "{}", kernel.name());
    }
}

#[test]
fn serving_computes_the_vector_of_training_from_the_earlier_events_of_the_same_window_only() {
    let kernel = TrainingKernel::detect();
    let encoder = SequenceEncoder::new(&settings(0.0), &random_weights(0.1)).unwrap();
    let table = initial_rows(DIM, ITEMS);
    let rows: Vec<&[f32]> = table.chunks(DIM).collect();
    let mut input = EncoderInput::default();
    input.push_sequence(rows[5..8].iter().copied());
    input.push_sequence(rows[..4].iter().copied());
    let pass = encoder.forward(kernel, input, &mut RandomStream::new(1, RandomPurpose::Dropout, 0, 0, 0));
    for (last, trained) in pass.outputs().chunks(DIM).skip(3).take(4).enumerate() {
        assert_eq!(encoder.encode(kernel, &rows[..=last]).unwrap().vector(), trained);
    }
    assert!(encoder.encode(kernel, &[]).is_err());
    assert!(encoder.encode(kernel, &[&table[..3]]).is_err());
    assert!(encoder.encode(kernel, &[&[f32::NAN; DIM]]).is_err());
}

#[test]
fn without_biases_in_the_feed_forward_layer_contributions_sum_to_the_score() {
    let kernel = TrainingKernel::detect();
    let mut weights = random_weights(0.0);
    weights.iter_mut().rev().take(DIM).for_each(|output_bias| *output_bias = 0.0);
    let encoder = SequenceEncoder::new(&settings(0.0), &weights).unwrap();
    let table = initial_rows(DIM, ITEMS);
    let rows: Vec<&[f32]> = table.chunks(DIM).collect();
    let sequence = encoder.encode(kernel, &rows[..5]).unwrap();
    for item in rows {
        let sum: f32 = sequence.contributions(item).unwrap().iter().sum();
        assert!((sum - kernel.dot(sequence.vector(), item)).abs() < 1e-5);
    }
}

#[test]
fn windows_make_every_event_but_the_first_a_target_once() {
    assert_eq!(windows(8, 3).collect::<Vec<_>>(), [4..8, 1..5, 0..2]);
    assert_eq!(windows(7, 3).collect::<Vec<_>>(), [3..7, 0..4]);
    assert_eq!(windows(1, 3).count() + windows(0, 3).count(), 0);
}

#[test]
fn weights_that_do_not_fit_the_settings_are_rejected() {
    let weights = random_weights(0.0);
    assert!(SequenceEncoder::new(&settings(0.0), &weights[1..]).is_err());
    assert!(SequenceEncoder::new(&settings(0.0), &vec![f32::NAN; weights.len()]).is_err());
    assert!(SequenceEncoder::new(&settings(1.0), &weights).is_err());
}
