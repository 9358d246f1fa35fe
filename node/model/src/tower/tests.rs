//! Checks gradients against finite differences in `f64`, and that results do not depend on the worker assignment.
use super::{
    DenseWeights, Mlp, TowerHyperparameters,
    adam::AdamOptimizer,
    items::{InputGradients, ItemTower, ItemTowerInput},
    mlp, user,
};
use crate::{
    AdjacencyMatrix, ModelError, TrainingKernel, reduction_tree, softmax,
    softmax::{
        VIRTUAL_WORKERS,
        adagrad::AdagradTable,
        gradients::SparseGradients,
        negative_sampling::{VirtualWorkerSampler, sampling_mass},
        negatives::{GradientPush, SampledNegatives},
        plan,
        step::{SoftmaxStep, StepKey},
        tests::{
            ITEMS, batch_users, compute_push, fold_indexes, initial_rows, reference_loss, sample_negatives,
            select_owned_items, test_data, user_batches,
        },
    },
};
use proptest::prelude::*;

/// Returns weights with added noise, so that the towers are not the identity.
fn perturbed_weights(settings: &TowerHyperparameters, features: usize) -> DenseWeights {
    let mut weights = DenseWeights::initial(settings, features).unwrap().to_vec();
    let mut noise = vec![0.0; weights.len()];
    crate::init::fill_initial_row(3, "stirred", 0.2 * (weights.len() as f32).sqrt(), &mut noise);
    weights.iter_mut().zip(noise).for_each(|(weight, noise)| *weight += noise);
    DenseWeights::from_vec(settings, features, &weights).unwrap()
}

/// Gives every fifth item no feature, every third of the others two, and the rest one.
fn bags(items: usize, features: u32) -> AdjacencyMatrix {
    let mut bags = AdjacencyMatrix::new();
    for item in 0..items as u32 {
        let some = [item % features, (item + 1) % features];
        let count = if item.is_multiple_of(5) { 0 } else { 1 + usize::from(item.is_multiple_of(3)) };
        bags.push_row(some[..count].iter().map(|feature| (*feature, 1.0)));
    }
    bags
}

fn direction(mut values: Vec<f64>) -> Vec<f64> {
    let length = values.iter().map(|value| value * value).sum::<f64>().sqrt();
    values.iter_mut().for_each(|value| *value /= length);
    values
}

/// Applies a tower in `f64`. A tower without weights returns its input.
fn forward(dim: usize, weights: &[f64], input: &[f64]) -> Vec<f64> {
    let hidden = weights.len() / (2 * dim + 1);
    if hidden == 0 {
        return input.to_vec();
    }
    let first = &weights[..dim * hidden];
    let second = &weights[(dim + 1) * hidden..];
    let mut output = input.to_vec();
    for unit in 0..hidden {
        let sum: f64 = (0..dim).map(|k| first[k * hidden + unit] * input[k]).sum();
        let value = (sum + weights[dim * hidden + unit]).max(0.0);
        output.iter_mut().zip(&second[unit * dim..]).for_each(|(output, weight)| *output += weight * value);
    }
    direction(output)
}

/// All trainable values in `f64`: the rows, the user tower, the item tower and the features.
#[derive(Clone)]
struct Exact {
    rows: Vec<f64>,
    dense: [Vec<f64>; 3],
}

impl Exact {
    fn new(rows: &[f32], dense: &DenseWeights) -> Self {
        let exact = |values: &[f32]| values.iter().map(|value| f64::from(*value)).collect();
        Self { rows: exact(rows), dense: [exact(&dense.users), exact(&dense.items), exact(&dense.features)] }
    }

    /// Returns the item tower's output for every item.
    fn table(&self, dim: usize, bags: &AdjacencyMatrix) -> Vec<f64> {
        let output = |(item, row): (usize, &[f64])| {
            let mut input = row.to_vec();
            let features = bags.row(item).0;
            for feature in features {
                let row = &self.dense[2][*feature as usize * dim..][..dim];
                input.iter_mut().zip(row).for_each(|(to, value)| *to += value / features.len() as f64);
            }
            // Perturbed rows are not unit vectors, and the tower normalizes only rows that have features.
            forward(dim, &self.dense[1], &if features.is_empty() { input } else { direction(input) })
        };
        self.rows.chunks(dim).enumerate().flat_map(output).collect()
    }
}

/// Checks that 99 % of the gradients match their finite differences. The others may differ because the difference
/// crosses the kink of a ReLU.
fn agree(pairs: &[(f64, f64)]) -> Result<(), TestCaseError> {
    let largest = pairs.iter().fold(1.0f64, |most, (value, _)| most.max(value.abs()));
    let off: Vec<_> = pairs.iter().filter(|(value, exact)| (value - exact).abs() > 2e-3 * largest).collect();
    prop_assert!(off.len() * 100 <= pairs.len(), "{} of {}: {:?}", off.len(), pairs.len(), off.first());
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn gradients_match_finite_differences_of_the_loss(
        dim in 2u16..24,
        folds in 2u16..4,
        towers in 0u8..4,
        history in prop::collection::btree_map(0u32..30, 0.5f32..2.0, 2..7),
        negatives in prop::collection::btree_map(0u32..30, 0.1f32..4.0, 1..15),
    ) {
        let base = softmax::SoftmaxHyperparameters {
            dim,
            folds,
            temperature: 0.3,
            ..softmax::SoftmaxHyperparameters::default()
        };
        let hidden = |bit: u8| if towers & bit == 0 { 0 } else { 16 };
        let settings = TowerHyperparameters {
            base,
            user_hidden: hidden(1),
            item_hidden: hidden(2),
            ..TowerHyperparameters::default()
        };
        let (d, kernel, bags) = (usize::from(dim), TrainingKernel::detect(), bags(30, 4));
        let (rows, dense) = (initial_rows(d, 30), perturbed_weights(&settings, 4));
        let (users, items) = (dense.user_tower(&settings).unwrap(), dense.item_tower(&settings).unwrap());
        let of = ItemTowerInput { rows: &rows, feature_bags: &bags };
        let table = items.outputs(kernel, 2, of, &(0..30).collect::<Vec<_>>()).unwrap();

        let (history, drawn): (Vec<_>, Vec<_>) = (history.into_iter().collect(), negatives.into_iter().collect());
        let mut histories = AdjacencyMatrix::new();
        histories.push_row(history.clone());
        let negatives = SampledNegatives::new(d, &drawn, &table).unwrap();
        let step = SoftmaxStep::new(&base, kernel, &table, &negatives).unwrap().with_tower(users.as_ref()).unwrap();
        let key = StepKey { epoch: 3, step: 4, virtual_worker: 5 };
        let push = compute_push(&step, key, &histories, &[0]);
        let parts = fold_indexes(&base, key, history.len());
        let at = |exact: &Exact| {
            let user = |x: Vec<f64>| forward(d, &exact.dense[0], &x);
            reference_loss(
                &user,
                d,
                &exact.table(d, &bags),
                &history,
                &parts,
                &drawn,
                (0.3, &|_| 1.0, softmax::LossKind::Softmax),
            )
        };
        let exact = Exact::new(&rows, &dense);
        prop_assert!(
            (push.loss[0] - at(&exact)).abs() < 1e-4 * at(&exact).abs().max(1.0),
            "{} {}",
            push.loss[0],
            at(&exact)
        );

        let difference = |of: &dyn Fn(&mut Exact) -> &mut f64| {
            let moved = |by: f64| {
                let mut moved = exact.clone();
                *of(&mut moved) += by;
                at(&moved)
            };
            (moved(1e-6) - moved(-1e-6)) / 2e-6
        };
        let of_users = push.dense.clone();
        let InputGradients { rows: of_rows, dense: of_items } =
            items.gradients(kernel, of, &negatives.gradients(push).unwrap()).unwrap();
        let pairs: Vec<_> =
            of_users.iter().enumerate().map(|(k, value)| (*value, difference(&|e| &mut e.dense[0][k]))).collect();
        agree(&pairs)?;
        let (of_mlp, of_features) = of_items.split_at(dense.items.len());
        for (which, values) in [(1, of_mlp), (2, of_features)] {
            let pairs: Vec<_> =
                values.iter().enumerate().map(|(k, value)| (*value, difference(&|e| &mut e.dense[which][k]))).collect();
            agree(&pairs)?;
        }
        let of_row = |(item, row): (&u32, &[f32])| -> Vec<_> {
            let first = *item as usize * d;
            row.iter()
                .enumerate()
                .map(|(k, value)| (f64::from(*value), difference(&|e| &mut e.rows[first + k])))
                .collect()
        };
        let pairs: Vec<_> = of_rows.items().iter().zip(of_rows.rows().chunks(d)).flat_map(of_row).collect();
        agree(&pairs)?;
    }
}

fn settings() -> TowerHyperparameters {
    let base = softmax::SoftmaxHyperparameters {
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
    TowerHyperparameters { base, user_hidden: 32, item_hidden: 16, dense_learning_rate: 0.01 }
}

/// The trainable state of a job.
struct Job {
    tables: Vec<AdagradTable>,
    users: AdamOptimizer,
    items: AdamOptimizer,
}

impl Job {
    /// Returns the outputs of all items, in the order of their owners.
    fn outputs(
        &self,
        kernel: TrainingKernel,
        threads: usize,
        tower: &ItemTower,
        bags: &[AdjacencyMatrix],
    ) -> Result<Vec<f32>, ModelError> {
        let mut all = Vec::new();
        for (table, bags) in self.tables.iter().zip(bags) {
            let places: Vec<u32> = (0..bags.row_count() as u32).collect();
            all.extend(tower.outputs(
                kernel,
                threads,
                ItemTowerInput { rows: table.rows(), feature_bags: bags },
                &places,
            )?);
        }
        Ok(all)
    }

    fn hash(&self) -> String {
        let tables = self
            .tables
            .iter()
            .flat_map(AdagradTable::rows)
            .chain(self.tables.iter().flat_map(AdagradTable::squared_gradient_sums));
        let dense = self.users.weights().iter().chain(self.items.weights());
        let bytes: Vec<u8> = tables.chain(dense).flat_map(|value| value.to_le_bytes()).collect();
        blake3::hash(&bytes).to_hex()[..16].to_owned()
    }
}

const FEATURES: usize = 7;

/// Trains for two epochs, with virtual worker w of users on worker `assignment[w]` and the items on `owners` workers.
fn train(kernel: TrainingKernel, threads: usize, assignment: &[usize], owners: usize) -> Result<Job, ModelError> {
    let settings = settings();
    let dim = usize::from(settings.base.dim);
    let (workers, positives) = test_data();
    let masses: Vec<_> = positives.iter().map(|counts| sampling_mass(&settings.base, counts)).collect();
    let masses = VirtualWorkerSampler::new(&settings.base, &masses)?;
    // Each owner gets whole virtual workers of items.
    let items_per_virtual_worker = positives[0].len();
    let of_owner = positives.len().div_ceil(owners);
    let length = of_owner * items_per_virtual_worker;
    let first = initial_rows(dim, ITEMS);
    let tables = first.chunks(length * dim).map(|rows| AdagradTable::new(dim, rows.to_vec()));
    let bags: Vec<AdjacencyMatrix> = bags_of(length);
    let DenseWeights { users, items, features } = DenseWeights::initial(&settings, FEATURES)?;
    let mut job = Job {
        tables: tables.collect::<Result<_, _>>()?,
        users: AdamOptimizer::new(users),
        items: AdamOptimizer::new([items, features].concat()),
    };
    let steps =
        plan::steps_per_epoch(&settings.base, workers.iter().map(|histories| histories.entry_count() as u64).sum());
    for (epoch, step) in (0..2).flat_map(|epoch| (0..steps).map(move |step| (epoch, step))) {
        let dense = [job.users.weights(), job.items.weights()].concat();
        let dense = DenseWeights::from_vec(&settings, FEATURES, &dense)?;
        let user_tower = dense.user_tower(&settings)?;
        let item_tower = dense.item_tower(&settings)?;
        let all = job.outputs(kernel, threads, &item_tower, &bags)?;
        let drawn = sample_negatives(&masses, &positives, epoch, step)?;
        let negatives = SampledNegatives::new(dim, &drawn, &all)?;
        let mut roots = Vec::new();
        for worker in 0..4 {
            let own: Vec<u16> = (0..VIRTUAL_WORKERS)
                .filter(|virtual_worker| assignment[usize::from(*virtual_worker)] == worker)
                .collect();
            let users = batch_users(&settings.base, &workers, &own, (epoch, step, steps));
            let of = SoftmaxStep::new(&settings.base, kernel, &all, &negatives)?.with_tower(user_tower.as_ref())?;
            roots.extend(of.compute_gradients(threads, (epoch, step), &user_batches(&workers, &own, &users))?);
        }
        let dense_of = |root: &reduction_tree::ReductionNode<GradientPush>| reduction_tree::ReductionNode {
            level: root.level,
            index: root.index,
            value: root.value.dense.clone(),
        };
        let of_users = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, roots.iter().map(dense_of).collect())?;
        let mut leaves = Vec::new();
        for (owner, (table, bags)) in job.tables.iter_mut().zip(&bags).enumerate() {
            let first = (owner * length) as u32;
            let items = first..first + length as u32;
            let number = |item: u32| items.contains(&item).then(|| item - first);
            let part_of = |root: &reduction_tree::ReductionNode<GradientPush>| reduction_tree::ReductionNode {
                value: select_owned_items(&negatives, &root.value, number),
                ..*root
            };
            let own: Vec<u32> = drawn.iter().filter_map(|(item, _)| number(*item)).collect();
            let sum = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, roots.iter().map(part_of).collect())?;
            let gradients = sum.into_gradients(dim, &own)?;
            let rate = settings.base.learning_rate_at_step(steps, epoch, step);
            let backs = back(kernel, &item_tower, (table, bags), &gradients, (items_per_virtual_worker, rate))?;
            let backs = backs.into_iter().chain(std::iter::repeat(Vec::new()));
            let own = (0..of_owner).zip(backs).map(|(at, value)| ((owner * of_owner + at) as u16, value));
            let own = own.map(|(index, value)| reduction_tree::ReductionNode { level: 0, index, value });
            leaves.extend(reduction_tree::merge_siblings(own.collect()));
        }
        let rest = (owners * of_owner) as u16..VIRTUAL_WORKERS;
        leaves.extend(rest.map(|index| reduction_tree::ReductionNode { level: 0, index, value: Vec::new() }));
        let rate = settings.dense_learning_rate(steps, epoch, step);
        job.users.apply(rate, &of_users)?;
        job.items.apply(rate, &reduction_tree::reduce_to_root(VIRTUAL_WORKERS, leaves)?)?;
    }
    Ok(job)
}

/// Backpropagates and applies an owner's gradients, one virtual worker of `length` items at a time. Returns each
/// virtual worker's gradients of the dense weights.
fn back(
    kernel: TrainingKernel,
    tower: &ItemTower,
    (table, bags): (&mut AdagradTable, &AdjacencyMatrix),
    gradients: &SparseGradients,
    (length, rate): (usize, f32),
) -> Result<Vec<Vec<f64>>, ModelError> {
    let virtual_worker_count = bags.row_count().div_ceil(length) as u32;
    let mut dense = Vec::new();
    for own in (0..virtual_worker_count)
        .map(|virtual_worker| virtual_worker * length as u32..(virtual_worker + 1) * length as u32)
    {
        let part = gradients.select_items(|item| own.contains(&item).then_some(item));
        let back = tower.gradients(kernel, ItemTowerInput { rows: table.rows(), feature_bags: bags }, &part)?;
        table.apply(kernel, rate, &back.rows)?;
        dense.push(back.dense);
    }
    Ok(dense)
}

/// Returns the features of all items, split among owners of `length` items each.
fn bags_of(length: usize) -> Vec<AdjacencyMatrix> {
    let all = bags(ITEMS, FEATURES as u32);
    let of_owner = |first: usize| {
        let mut own = AdjacencyMatrix::new();
        (first..ITEMS.min(first + length)).for_each(|item| own.push_row(all.row(item).0.iter().map(|f| (*f, 1.0))));
        own
    };
    (0..ITEMS).step_by(length).map(of_owner).collect()
}

#[test]
fn the_bytes_are_the_same_for_any_workers_threads_and_instruction_sets() {
    let one_worker = train(TrainingKernel::detect(), 1, &[0; 64], 1).unwrap();
    assert!(one_worker.tables[0].rows().iter().chain(one_worker.items.weights()).all(|value| value.is_finite()));
    let first = DenseWeights::initial(&settings(), FEATURES).unwrap();
    assert_ne!(one_worker.users.weights(), first.users, "training should change the user tower's weights");
    assert_ne!(
        one_worker.items.weights()[..first.items.len()],
        first.items,
        "training should change the item tower's weights"
    );
    assert!(
        one_worker.items.weights()[first.items.len()..].iter().any(|value| *value != 0.0),
        "training should change the feature weights"
    );
    assert_eq!(one_worker.hash(), FROZEN);
    let halves: Vec<usize> = (0..64).map(|virtual_worker| virtual_worker / 32).collect();
    let thirds: Vec<usize> = (0..64).map(|virtual_worker| virtual_worker / 22).collect();
    let scattered: Vec<usize> = (0..64).map(|virtual_worker| virtual_worker * 7 % 4).collect();
    for (threads, assignment) in [(3, [0; 64].to_vec()), (1, halves), (2, thirds), (2, scattered)] {
        assert_eq!(
            train(TrainingKernel::detect(), threads, &assignment, threads + 1).unwrap().hash(),
            FROZEN,
            "{assignment:?}"
        );
    }
    for kernel in TrainingKernel::available() {
        assert_eq!(train(kernel, 2, &[0; 64], 1).unwrap().hash(), FROZEN, "{}", kernel.name());
    }
}

const FROZEN: &str = "ed716e07e0ed9e4a";

#[test]
fn towers_begin_as_the_identity() {
    let settings = settings();
    let kernel = TrainingKernel::detect();
    let dim = 20;
    let dense = DenseWeights::initial(&settings, 4).unwrap();
    let rows = initial_rows(dim, 30);
    let bags = bags(30, 4);
    let of = ItemTowerInput { rows: &rows, feature_bags: &bags };
    let outputs = dense.item_tower(&settings).unwrap().outputs(kernel, 1, of, &[7, 3]).unwrap();
    let expected = [&rows[7 * dim..8 * dim], &rows[3 * dim..4 * dim]].concat();
    assert!(outputs.iter().zip(&expected).all(|(actual, row)| (actual - row).abs() < 1e-6));
    let none = TowerHyperparameters { item_hidden: 0, user_hidden: 0, ..settings };
    let dense = DenseWeights::initial(&none, 0).unwrap();
    let featureless = bags_without(30);
    let of = ItemTowerInput { rows: &rows, feature_bags: &featureless };
    let outputs = dense.item_tower(&none).unwrap().outputs(kernel, 1, of, &[7, 3]).unwrap();
    assert_eq!(outputs, expected, "without layers and features, the outputs should equal the rows exactly");
    assert_eq!(dense.user_tower(&none).unwrap(), None);
}

fn bags_without(items: usize) -> AdjacencyMatrix {
    let mut bags = AdjacencyMatrix::new();
    (0..items).for_each(|_| bags.push_row([]));
    bags
}

#[test]
fn contributions_sum_to_the_score_when_the_biases_are_zero() {
    let settings = settings();
    let kernel = TrainingKernel::detect();
    let dim = 20;
    let rows = initial_rows(20, 6);
    let mut dense = perturbed_weights(&settings, 0);
    let first = dim * 32;
    let hidden = 32;
    dense.users[first..first + hidden].fill(0.0);
    let tower = dense.user_tower(&settings).unwrap();
    let history: Vec<(&[f32], f32)> = rows.chunks(dim).take(4).zip([1.0, 0.5, 2.0, 1.0]).collect();
    let user = user::vector(kernel, tower.as_ref(), dim, &history).unwrap();
    let item = &rows[5 * dim..];
    let score = kernel.dot(&user, item);
    let contributions = user::contributions(kernel, tower.as_ref(), item, &history).unwrap();
    assert!((contributions.iter().sum::<f32>() - score).abs() < 1e-5, "{contributions:?} {score}");
    let plain = softmax::user::contributions(kernel, item, &history).unwrap();
    assert!(
        contributions.iter().zip(&plain).any(|(actual, plain)| (actual - plain).abs() > 1e-3),
        "the tower should change the contributions"
    );
    assert_eq!(user::vector(kernel, tower.as_ref(), dim, &[]).unwrap(), vec![0.0; dim]);
}

#[test]
fn invalid_input_is_rejected() {
    let settings = settings();
    let dense = perturbed_weights(&settings, 3);
    assert!(DenseWeights::from_vec(&settings, 2, &dense.to_vec()).is_err());
    assert!(DenseWeights::from_vec(&settings, usize::MAX, &dense.to_vec()).is_err());
    assert!(
        DenseWeights::from_vec(&settings, 0, &vec![f32::NAN; mlp::weight_count(20, 32) + mlp::weight_count(20, 16)])
            .is_err()
    );
    assert!(DenseWeights::initial(&settings, super::MAX_FEATURES + 1).is_err());
    assert!(Mlp::new(20, 5, &vec![0.0; mlp::weight_count(20, 5)]).is_err());
    let tower = dense.item_tower(&settings).unwrap();
    let rows = initial_rows(20, 4);
    let kernel = TrainingKernel::detect();
    let outputs = |bags: &AdjacencyMatrix, item| {
        tower.outputs(kernel, 1, ItemTowerInput { rows: &rows, feature_bags: bags }, &[item])
    };
    assert!(outputs(&bags(4, 3), 1).is_ok());
    assert!(outputs(&bags_without(4), 4).is_err());
    assert!(outputs(&bags_without(3), 1).is_err());
    let mut unknown = bags_without(3);
    unknown.push_row([(3, 1.0)]);
    assert!(outputs(&unknown, 1).is_err());
    let gradients = SparseGradients::from_parts(20, vec![4], vec![0.0; 20]).unwrap();
    assert!(
        tower.gradients(kernel, ItemTowerInput { rows: &rows, feature_bags: &bags_without(4) }, &gradients).is_err()
    );
    for (name, bad) in [
        ("user_hidden", TowerHyperparameters { user_hidden: 8, ..settings }),
        ("item_hidden", TowerHyperparameters { item_hidden: 528, ..settings }),
        ("dense_learning_rate", TowerHyperparameters { dense_learning_rate: f32::NAN, ..settings }),
    ] {
        assert!(
            matches!(bad.validate(), Err(ModelError::InvalidSetting { name: found, .. }) if found == name),
            "{name}"
        );
    }
    assert_eq!(TowerHyperparameters::default().validate(), Ok(()));
}
