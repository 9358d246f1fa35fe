//! Checks a step against the formula in `f64`, and that results do not depend on the worker assignment.
use super::{
    LossKind, SoftmaxHyperparameters, VIRTUAL_WORKERS,
    adagrad::AdagradTable,
    initial_row,
    negative_sampling::{NegativeSampler, VirtualWorkerSampler, sampling_mass},
    negatives::{GradientPush, SampledNegatives},
    plan, popularity_prior,
    random::{RandomPurpose, RandomStream},
    step::{ScratchBuffers, SoftmaxStep, StepKey, UserBatch},
};
use crate::{AdjacencyMatrix, ModelError, TrainingKernel, kernel::stride, reduction_tree};
use proptest::prelude::*;
use std::ops::Range;

/// Returns the initial rows of `items` items.
pub(crate) fn initial_rows(dim: usize, items: usize) -> Vec<f32> {
    let mut rows = vec![0.0; dim * items];
    for (item, row) in rows.chunks_mut(dim).enumerate() {
        initial_row(TrainingKernel::detect(), 5, &item.to_string(), row);
    }
    rows
}

/// Computes the loss of one history directly from the formula, in `f64`. `folds` holds indexes into the history.
fn reference_loss(
    dim: usize,
    table: &[f64],
    history: &[(u32, f32)],
    folds: &[Vec<usize>],
    negatives: &[(u32, f32)],
    (temperature, priors, loss_kind): (f64, &dyn Fn(u32) -> f64, LossKind),
) -> f64 {
    let row = |item: u32| &table[item as usize * dim..][..dim];
    // A sampled item that is in the user's history is not a negative for that user.
    let negatives: Vec<(u32, f64)> = negatives
        .iter()
        .filter(|(item, _)| history.iter().all(|(liked, _)| liked != item))
        .map(|(item, weight)| (*item, f64::from(*weight)))
        .collect();
    let total_negative_weight = negatives.iter().map(|(_, weight)| weight).sum::<f64>().max(f64::MIN_POSITIVE);

    let mut total = 0.0;
    for fold in folds {
        // The user's vector is the normalized, weighted sum of the items outside the fold.
        let mut pooled = vec![0.0; dim];
        for (_, (item, confidence)) in history.iter().enumerate().filter(|(index, _)| !fold.contains(index)) {
            for (sum, value) in pooled.iter_mut().zip(row(*item)) {
                *sum += f64::from(*confidence) * value;
            }
        }
        let norm = pooled.iter().map(|value| value * value).sum::<f64>().sqrt();
        let user: Vec<f64> = pooled.into_iter().map(|value| value / norm).collect();
        let exp_score = |item: u32| {
            let score: f64 = user.iter().zip(row(item)).map(|(left, right)| left * right).sum();
            (score / temperature).exp() * priors(item)
        };

        // The items inside the fold are the targets to predict.
        for index in fold {
            let (target, confidence) = history[*index];
            let target_score = exp_score(target);
            let target_loss = if loss_kind == LossKind::Bpr {
                let pair_losses =
                    negatives.iter().map(|(item, weight)| weight * (1.0 + exp_score(*item) / target_score).ln());
                pair_losses.sum::<f64>() / total_negative_weight
            } else {
                let negative_scores: f64 = negatives.iter().map(|(item, weight)| weight * exp_score(*item)).sum();
                -(target_score / (target_score + negative_scores)).ln()
            };
            total += f64::from(confidence) * target_loss;
        }
    }
    total
}

/// Returns the folds into which a step splits the history of a batch's only user.
fn fold_indexes(settings: &SoftmaxHyperparameters, key: StepKey, length: usize) -> Vec<Vec<usize>> {
    let mut order: Vec<usize> = (0..length).collect();
    RandomStream::new(settings.seed, RandomPurpose::Folds, key.epoch, key.step, key.virtual_worker).shuffle(&mut order);
    let folds = usize::from(settings.folds).min(length);
    (0..folds).map(|fold| order.iter().skip(fold).step_by(folds).copied().collect()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn gradients_match_finite_differences_of_the_loss(
        dim in 2u16..40,
        folds in 2u16..6,
        history in prop::collection::btree_map(0u32..30, 0.5f32..2.0, 2..9),
        negatives in prop::collection::btree_map(0u32..30, 0.1f32..4.0, 1..25),
        exponent in prop::sample::select(vec![0.0f32, 0.5]),
        loss_kind in prop::sample::select(vec![LossKind::Softmax, LossKind::Bpr]),
    ) {
        let settings = SoftmaxHyperparameters { dim, folds, temperature: 0.3, ..SoftmaxHyperparameters::default() };
        let dim = usize::from(dim);
        let table = initial_rows(dim, 30);
        let history: Vec<_> = history.into_iter().collect();
        let drawn: Vec<_> = negatives.into_iter().collect();
        let mut histories = AdjacencyMatrix::new();
        histories.push_row(history.clone());
        let negatives = SampledNegatives::new(dim, &drawn, &table).unwrap();
        let priors: Vec<f32> = (0..30).map(|item| popularity_prior(exponent, item * item)).collect();
        let step = SoftmaxStep::new(&settings, TrainingKernel::detect(), &table, &negatives).unwrap();
        let step = step.with_priors(&priors).unwrap();
        let step = step.with_loss(loss_kind);
        let key = StepKey { epoch: 3, step: 4, virtual_worker: 5 };
        let push = compute_push(&step, key, &histories, &[0]);

        let folds = fold_indexes(&settings, key, history.len());
        let exact: Vec<f64> = table.iter().map(|value| f64::from(*value)).collect();
        let prior = |item: u32| f64::from(item * item + 1).powf(f64::from(exponent));
        let loss_of_folds = |table: &[f64], folds: &[Vec<usize>]| {
            reference_loss(dim, table, &history, folds, &drawn, (0.3, &prior, loss_kind))
        };
        let total_loss = |table: &[f64]| loss_of_folds(table, &folds);
        // BPR reports the loss of the first row only.
        let reported_folds = if loss_kind == LossKind::Bpr { &folds[..1] } else { &folds[..] };
        let expected = loss_of_folds(&exact, reported_folds);
        prop_assert!((push.loss[0] - expected).abs() < 1e-4 * expected.abs().max(1.0), "{} {expected}", push.loss[0]);
        let weights: f64 = reported_folds.iter().flatten().map(|index| f64::from(history[*index].1)).sum();
        prop_assert!((push.loss[1] - weights).abs() < 1e-5);

        let gradients = negatives.gradients(push).unwrap();
        let largest = gradients.rows().iter().fold(0.0f32, |largest, value| largest.max(value.abs()));
        for (item, row) in gradients.items().iter().zip(gradients.rows().chunks(dim)) {
            for (component, value) in row.iter().enumerate() {
                let loss_after_shift = |shift: f64| {
                    let mut table = exact.clone();
                    table[*item as usize * dim + component] += shift;
                    total_loss(&table)
                };
                let difference = (loss_after_shift(1e-5) - loss_after_shift(-1e-5)) / 2e-5;
                prop_assert!(
                    (f64::from(*value) - difference).abs() < 1e-3 * f64::from(largest).max(1.0),
                    "{} {}",
                    value,
                    difference
                );
            }
        }
    }
}

const ITEMS: usize = 200;

/// Returns the histories of 64 virtual workers, some of them empty, and the items' positives by virtual worker.
fn test_data() -> (Vec<AdjacencyMatrix>, Vec<Vec<u32>>) {
    let worker = |virtual_worker: u32| {
        let mut histories = AdjacencyMatrix::new();
        for user in 0..virtual_worker % 5 {
            let items =
                (0..ITEMS as u32).filter(|item| (item * 7 + user * 13 + virtual_worker * 5).is_multiple_of(17 + user));
            histories.push_row(items.map(|item| (item, 1.0)));
        }
        histories
    };
    let workers: Vec<AdjacencyMatrix> = (0..u32::from(VIRTUAL_WORKERS)).map(worker).collect();
    let mut positives = vec![0u32; ITEMS];
    for histories in &workers {
        for user in 0..histories.row_count() {
            for item in histories.row(user).0 {
                positives[*item as usize] += 1;
            }
        }
    }
    (workers, positives.chunks(ITEMS.div_ceil(usize::from(VIRTUAL_WORKERS))).map(<[u32]>::to_vec).collect())
}

/// Trains for two epochs, with virtual worker w of users on worker `assignment[w]` and the items on `owners` workers.
fn train(
    kernel: TrainingKernel,
    threads: usize,
    assignment: &[usize],
    owners: usize,
    loss: LossKind,
) -> Result<AdagradTable, ModelError> {
    let settings = SoftmaxHyperparameters {
        dim: 20,
        epochs: 2,
        batch: 300,
        negatives: 70,
        temperature: 0.1,
        folds: 3,
        learning_rate: 1.0,
        popularity_exponent: 0.7,
        uniform_share: 0.5,
        seed: 6,
    };
    let dim = usize::from(settings.dim);
    let (workers, positives) = test_data();
    let masses: Vec<_> = positives.iter().map(|counts| sampling_mass(&settings, counts)).collect();
    let masses = VirtualWorkerSampler::new(&settings, &masses)?;
    let items_per_owner = ITEMS.div_ceil(owners);
    let tables = initial_rows(dim, ITEMS);
    let mut tables: Vec<AdagradTable> = tables
        .chunks(items_per_owner * dim)
        .map(|rows| AdagradTable::new(dim, rows.to_vec()))
        .collect::<Result<_, _>>()?;
    let steps = plan::steps_per_epoch(&settings, workers.iter().map(|histories| histories.entry_count() as u64).sum());
    assert!(steps > 3);
    let buffers = ScratchBuffers::default();
    for (epoch, step_index) in (0..2).flat_map(|epoch| (0..steps).map(move |step| (epoch, step))) {
        let all_rows: Vec<f32> = tables.iter().flat_map(|table| table.rows()).copied().collect();
        let drawn = sample_negatives(&masses, &positives, epoch, step_index)?;
        let negatives = SampledNegatives::new(dim, &drawn, &all_rows)?;

        // Each worker computes the gradients of its virtual workers.
        let mut roots = Vec::new();
        for worker in 0..4 {
            let local: Vec<u16> = (0..VIRTUAL_WORKERS)
                .filter(|virtual_worker| assignment[usize::from(*virtual_worker)] == worker)
                .collect();
            let users = batch_users(&settings, &workers, &local, (epoch, step_index, steps));
            let step =
                SoftmaxStep::new(&settings, kernel, &all_rows, &negatives)?.with_loss(loss).with_buffers(&buffers);
            roots.extend(step.compute_gradients(
                threads,
                (epoch, step_index),
                &user_batches(&workers, &local, &users),
            )?);
        }

        // Each owner sums the gradients of its items and applies them.
        for (table, first) in tables.iter_mut().zip((0..).step_by(items_per_owner)) {
            let items = first..first + items_per_owner as u32;
            let owner_portion = |root: &reduction_tree::ReductionNode<GradientPush>| reduction_tree::ReductionNode {
                value: select_owned_items(&negatives, &root.value, |item| items.contains(&item).then(|| item - first)),
                ..*root
            };
            let local = drawn.iter().map(|(item, _)| *item).filter(|item| items.contains(item));
            let local: Vec<u32> = local.map(|item| item - first).collect();
            let sum = GradientPush::reduce_roots(dim, roots.iter().map(owner_portion).collect())?;
            let gradients = sum.into_gradients(dim, &local)?;
            table.apply(kernel, settings.learning_rate_at_step(steps, epoch, step_index), &gradients)?;
        }
    }
    let concat = |field: fn(&AdagradTable) -> &[f32]| tables.iter().flat_map(field).copied().collect();
    AdagradTable::from_parts(dim, concat(AdagradTable::rows), concat(AdagradTable::squared_gradient_sums))
}

/// Returns the users that each of these virtual workers trains on in a step.
fn batch_users(
    settings: &SoftmaxHyperparameters,
    workers: &[AdjacencyMatrix],
    virtual_workers: &[u16],
    (epoch, step, steps): (u32, u32, u32),
) -> Vec<Vec<u32>> {
    let batch = |virtual_worker: &u16| {
        let histories = &workers[usize::from(*virtual_worker)];
        let sizes: Vec<u32> = (0..histories.row_count()).map(|user| histories.row(user).0.len() as u32).collect();
        plan::assign_batches(settings, epoch, *virtual_worker, &sizes, steps).swap_remove(step as usize)
    };
    virtual_workers.iter().map(batch).collect()
}

fn user_batches<'a>(
    workers: &'a [AdjacencyMatrix],
    virtual_workers: &[u16],
    users: &'a [Vec<u32>],
) -> Vec<UserBatch<'a>> {
    let batch = |(virtual_worker, users): (&u16, &'a Vec<u32>)| UserBatch {
        virtual_worker: *virtual_worker,
        histories: &workers[usize::from(*virtual_worker)],
        users,
    };
    virtual_workers.iter().zip(users).map(batch).collect()
}

/// Computes the gradients and the loss of one virtual worker.
fn compute_push(step: &SoftmaxStep<'_>, key: StepKey, histories: &AdjacencyMatrix, users: &[u32]) -> GradientPush {
    let batch = UserBatch { virtual_worker: key.virtual_worker, histories, users };
    step.compute_gradients(1, (key.epoch, key.step), &[batch]).unwrap().pop().unwrap().value
}

/// Returns the gradients of one owner's items, which are those to which `number` gives a local number.
fn select_owned_items(
    negatives: &SampledNegatives,
    push: &GradientPush,
    number: impl Fn(u32) -> Option<u32>,
) -> GradientPush {
    let rows = push.negatives.chunks_exact(stride(negatives.dim));
    let own = negatives.items().iter().zip(rows).filter(|(item, _)| number(**item).is_some());
    let rows: Vec<&[f32]> = own.map(|(_, row)| row).collect();
    GradientPush {
        targets: push.targets.select_items(number),
        negatives: rows.concat(),
        loss: push.loss,
        ..GradientPush::default()
    }
}

/// Samples a step's negatives from all virtual workers of items.
fn sample_negatives(
    masses: &VirtualWorkerSampler,
    positives: &[Vec<u32>],
    epoch: u32,
    step: u32,
) -> Result<Vec<(u32, f32)>, ModelError> {
    let mut drawn = Vec::new();
    let mut first = 0;
    for ((virtual_worker, positives), count) in (0u16..).zip(positives).zip(masses.sample_counts(epoch, step)) {
        let own = NegativeSampler::new(masses, virtual_worker, positives)?.sample(epoch, step, count);
        drawn.extend(own.into_iter().map(|(item, weight)| (first + item, weight)));
        first += positives.len() as u32;
    }
    Ok(drawn)
}

fn hash(table: &AdagradTable) -> String {
    let bytes: Vec<u8> =
        table.rows().iter().chain(table.squared_gradient_sums()).flat_map(|value| value.to_le_bytes()).collect();
    blake3::hash(&bytes).to_hex()[..16].to_owned()
}

#[test]
fn the_bytes_are_the_same_for_any_workers_threads_and_instruction_sets() {
    for (loss, frozen) in FROZEN {
        assert_identical_everywhere(loss, frozen);
    }
}

fn assert_identical_everywhere(loss: LossKind, frozen: &str) {
    let one_worker = train(TrainingKernel::detect(), 1, &[0; 64], 1, loss).unwrap();
    assert!(one_worker.rows().iter().all(|value| value.is_finite()));
    assert_eq!(hash(&one_worker), frozen);
    let halves: Vec<usize> = (0..64).map(|virtual_worker| virtual_worker / 32).collect();
    let thirds: Vec<usize> = (0..64).map(|virtual_worker| virtual_worker / 22).collect();
    let scattered: Vec<usize> = (0..64).map(|virtual_worker| virtual_worker * 7 % 4).collect();
    for (threads, assignment) in [(3, [0; 64].to_vec()), (1, halves), (2, thirds), (2, scattered)] {
        assert_eq!(
            hash(&train(TrainingKernel::detect(), threads, &assignment, threads + 1, loss).unwrap()),
            frozen,
            "{assignment:?}"
        );
    }
    for kernel in TrainingKernel::available() {
        assert_eq!(hash(&train(kernel, 2, &[0; 64], 1, loss).unwrap()), frozen, "{}", kernel.name());
    }
}

/// The expected hash of the trained table for each loss.
const FROZEN: [(LossKind, &str); 2] = [(LossKind::Softmax, "837b23fa80156d0e"), (LossKind::Bpr, "df2889e0c3e97206")];

#[test]
fn training_lowers_the_loss_and_brings_items_that_are_liked_together_closer() {
    // There are two groups of items, and every user likes items of only one.
    let settings = SoftmaxHyperparameters {
        dim: 16,
        epochs: 8,
        negatives: 32,
        learning_rate: 0.5,
        ..SoftmaxHyperparameters::default()
    };
    let mut histories = AdjacencyMatrix::new();
    for user in 0..60u32 {
        histories.push_row((0..20).filter(|item| (item * 3 + user) % 4 != 0).map(|item| (item + user % 2 * 20, 1.0)));
    }
    let mut table = AdagradTable::new(16, initial_rows(16, 40)).unwrap();
    let masses = VirtualWorkerSampler::new(&settings, &[sampling_mass(&settings, &[22; 40])]).unwrap();
    let sampler = NegativeSampler::new(&masses, 0, &[22; 40]).unwrap();
    let users: Vec<u32> = (0..60).collect();
    let mut losses = Vec::new();
    for epoch in 0..8 {
        let negatives = SampledNegatives::new(16, &sampler.sample(epoch, 0, 32), table.rows()).unwrap();
        let step = SoftmaxStep::new(&settings, TrainingKernel::detect(), table.rows(), &negatives).unwrap();
        let push = compute_push(&step, StepKey { epoch, step: 0, virtual_worker: 0 }, &histories, &users);
        losses.push(push.loss[0] / push.loss[1]);
        let gradients = negatives.gradients(push).unwrap();
        table.apply(TrainingKernel::detect(), settings.learning_rate_at_step(1, epoch, 0), &gradients).unwrap();
    }
    assert!(losses[7] < losses[0] - 1.0, "{losses:?}");
    let row = |item: usize| &table.rows()[item * 16..][..16];
    let mean_cosine = |from: Range<usize>, to: Range<usize>| {
        let cosines = from.clone().flat_map(|left| to.clone().map(move |right| (left, right)));
        cosines.map(|(left, right)| TrainingKernel::detect().dot(row(left), row(right))).sum::<f32>() / 400.0
    };
    let within_group = mean_cosine(0..20, 0..20);
    let across_groups = mean_cosine(0..20, 20..40);
    assert!(within_group > across_groups + 0.3, "{within_group} {across_groups}");
}

#[test]
fn users_with_one_item_or_none_push_nothing() {
    let mut histories = AdjacencyMatrix::new();
    histories.push_row([(1, 1.0)]);
    histories.push_row([]);
    let settings = SoftmaxHyperparameters { dim: 3, ..SoftmaxHyperparameters::default() };
    let table = initial_rows(3, 4);
    let negatives = SampledNegatives::new(3, &[(0, 1.0)], &table).unwrap();
    let step = SoftmaxStep::new(&settings, TrainingKernel::detect(), &table, &negatives).unwrap();
    let push = compute_push(&step, StepKey { epoch: 0, step: 0, virtual_worker: 0 }, &histories, &[0, 1]);
    assert_eq!(push, GradientPush::default());
    assert_eq!(negatives.gradients(push).unwrap().items(), [0u32; 0]);
}

#[test]
fn a_user_whose_history_holds_every_negative_pushes_finite_gradients() {
    let mut histories = AdjacencyMatrix::new();
    histories.push_row([(0, 2.0), (2, 2.0), (3, 2.0)]);
    let settings = SoftmaxHyperparameters { dim: 3, ..SoftmaxHyperparameters::default() };
    let table = initial_rows(3, 4);
    let negatives = SampledNegatives::new(3, &[(0, 0.1), (3, 0.1)], &table).unwrap();
    for loss in [LossKind::Softmax, LossKind::Bpr] {
        let step = SoftmaxStep::new(&settings, TrainingKernel::detect(), &table, &negatives).unwrap().with_loss(loss);
        let push = compute_push(&step, StepKey { epoch: 0, step: 0, virtual_worker: 0 }, &histories, &[0]);
        assert!(push.loss[0].is_finite(), "{loss:?}");
        let gradients = negatives.gradients(push).unwrap();
        assert!(gradients.rows().iter().all(|value| *value == 0.0), "{loss:?}: {gradients:?}");
    }
}

#[test]
fn invalid_input_is_rejected() {
    let settings = SoftmaxHyperparameters { dim: 3, ..SoftmaxHyperparameters::default() };
    let table = initial_rows(3, 4);
    for drawn in [[(1, 1.0), (1, 1.0)], [(2, 1.0), (1, 1.0)], [(1, 1.0), (4, 1.0)], [(1, 1.0), (2, f32::NAN)]] {
        assert!(SampledNegatives::new(3, &drawn, &table).is_err(), "{drawn:?}");
    }
    let mut histories = AdjacencyMatrix::new();
    histories.push_row([(1, 1.0), (4, 1.0)]);
    let negatives = SampledNegatives::new(3, &[(0, 1.0)], &table).unwrap();
    let step = SoftmaxStep::new(&settings, TrainingKernel::detect(), &table, &negatives).unwrap();
    let batch = |virtual_worker| UserBatch { virtual_worker, histories: &histories, users: &[] };
    assert!(matches!(
        step.compute_gradients(1, (0, 0), &[batch(0)]),
        Err(ModelError::InvalidValue { reason: "a history contains an item that has no row" })
    ));
    for wrong in [&[batch(1), batch(1)][..], &[batch(64)]] {
        assert!(matches!(
            step.compute_gradients(1, (0, 0), wrong),
            Err(ModelError::InvalidValue { reason: "the batches' virtual workers are unsorted or out of range" })
        ));
    }
    for priors in [&[1.0; 3][..], &[1.0, 1.0, 0.0, 1.0], &[1.0, f32::NAN, 1.0, 1.0]] {
        let step = SoftmaxStep::new(&settings, TrainingKernel::detect(), &table, &negatives).unwrap();
        assert!(step.with_priors(priors).is_err(), "{priors:?}");
    }
    let bad = SoftmaxHyperparameters { temperature: f32::NAN, ..settings };
    assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "temperature", .. })));
    let bad = SoftmaxHyperparameters { folds: 1, ..settings };
    assert!(matches!(bad.validate(), Err(ModelError::InvalidSetting { name: "folds", .. })));
    assert_eq!(SoftmaxHyperparameters::default().validate(), Ok(()));
}
