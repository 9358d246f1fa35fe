//! What a two-tower model adds to the sampled softmax worker. `docent_model::tower` defines the mathematics.
//!
//! A user worker applies the user tower. An owner applies the item tower to its rows, serves the outputs instead of the
//! rows, and backpropagates their gradients.
//!
//! The driver sends the dense weights before each step, tagged with that step, so rows and weights of different steps
//! are never combined. An owner then computes the outputs of all its items, so that serving them is as cheap as serving
//! rows.

use super::{FeatureCountsResponse, StepPosition, versioned_rows::TowerOutputs, worker::GradientWorker};
use bytes::Bytes;
use docent_model::{
    AdjacencyMatrix, TrainingKernel, parallel,
    reduction_tree::{self, ReductionNode},
    softmax::{adagrad::AdagradTable, gradients::SparseGradients},
    tower::{
        DenseWeights, MAX_FEATURES, Mlp, TowerHyperparameters,
        items::{InputGradients, ItemTower, ItemTowerInput},
    },
};
use docent_train::message::AlgorithmMessage;
use docent_train::shuffle::ItemSide;
use docent_train::user_side::ItemKey;
use docent_train::{ItemInfo, TrainError, TrainResponse, wire};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of features per item.
const MAX_FEATURES_PER_ITEM: usize = 32;

/// Tower state carried between phases.
#[derive(Default)]
pub(super) struct TowerState {
    /// On an owner: the feature names of each of its items.
    feature_names: Option<Arc<Vec<Vec<Arc<str>>>>>,
    /// On an owner: the numbers of each item's selected features.
    bags: Option<Arc<AdjacencyMatrix>>,
    /// The towers for the next step.
    current: Option<Arc<StepTowers>>,
}

/// The towers of a step.
pub(super) struct StepTowers {
    version: u32,
    pub(super) users: Option<Mlp>,
    /// The item tower. It is set only on a worker that owns items.
    items: Option<ItemTower>,
}

/// Backpropagates gradients through the item tower.
pub(super) struct BackwardPass {
    current: Arc<StepTowers>,
    bags: Arc<AdjacencyMatrix>,
    items: Arc<ItemSide>,
    kernel: TrainingKernel,
    threads: usize,
}

/// An owner's empty outputs before it receives dense weights.
const NO_OUTPUTS: TowerOutputs = (u32::MAX, Vec::new());

impl GradientWorker {
    fn tower_settings(&self) -> Result<&TowerHyperparameters, TrainError> {
        self.run.towers.as_ref().ok_or_else(|| {
            TrainError::Invalid("dense weights were requested, but the model is not a two-tower model".into())
        })
    }

    /// Returns the placeholder for outputs before the first dense weights, if the model has towers.
    pub(super) fn no_outputs(&self) -> Option<TowerOutputs> {
        self.tower_settings().is_ok().then_some(NO_OUTPUTS)
    }

    /// Counts this owner's items by feature.
    pub(super) async fn count_features(&self) -> Result<TrainResponse, TrainError> {
        self.tower_settings()?;
        let items = self.session.items()?;
        let input = self.session.item_input()?;
        let work = move || -> Result<_, TrainError> {
            let mut features_by_item = Vec::with_capacity(items.items.len());
            let mut counts = BTreeMap::<Arc<str>, u64>::new();
            for (virtual_worker, range) in &items.virtual_workers {
                let features = item_features(input.items(*virtual_worker)?, &items.items[range.clone()]);
                for (name, count) in most_frequent_features(&features) {
                    *counts.entry(name).or_default() += count;
                }
                features_by_item.extend(features);
            }
            Ok((features_by_item, counts))
        };
        let (features_by_item, counts) = self.session.compute(work).await??;
        self.state.lock().tower.feature_names = Some(Arc::new(features_by_item));
        Ok(TrainResponse::Algorithm(FeatureCountsResponse(counts.into_iter().collect()).to_encoded()))
    }

    /// Maps each item's features to their numbers among the selected `names`.
    pub(super) fn set_features(&self, names: &[Arc<str>]) -> Result<TrainResponse, TrainError> {
        self.tower_settings()?;
        if names.len() > MAX_FEATURES || names.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(TrainError::Invalid(format!("there must be at most {MAX_FEATURES} features, in sorted order")));
        }
        let mut state = self.state.lock();
        let features_by_item = state
            .tower
            .feature_names
            .clone()
            .ok_or_else(|| TrainError::out_of_order("set the item features", "the features are not counted yet"))?;
        let mut bags = AdjacencyMatrix::new();
        for features in features_by_item.iter() {
            // Both lists are sorted, so the numbers ascend.
            let numbers = features.iter().filter_map(|name| names.binary_search(name).ok());
            bags.push_row(numbers.map(|number| (number as u32, 1.0)));
        }
        state.tower.bags = Some(Arc::new(bags));
        Ok(TrainResponse::Done)
    }

    /// Stores the dense weights for a step. An owner also computes the item tower's outputs for all of its items.
    pub(super) async fn set_dense_weights(
        &self,
        position: StepPosition,
        weights: Bytes,
    ) -> Result<TrainResponse, TrainError> {
        let settings = *self.tower_settings()?;
        // A worker that owns no items has not received the features and does not need them.
        let bags = self.state.lock().tower.bags.clone();
        let table = self.table();
        let kernel = self.session.kernel();
        let threads = self.session.threads();
        let work = move || -> Result<StepTowers, TrainError> {
            let weights: Vec<f32> = wire::unpack_floats(&weights);
            let tower_weight_count = DenseWeights::initial(&settings, 0)?.to_vec().len();
            let features = weights.len().saturating_sub(tower_weight_count) / usize::from(settings.base.dim);
            let dense = DenseWeights::from_vec(&settings, features, &weights)?;
            let mut current =
                StepTowers { version: position.version(), users: dense.user_tower(&settings)?, items: None };
            if let (Some(bags), Ok(table)) = (bags, table) {
                let tower = dense.item_tower(&settings)?;
                let mut versioned = table.write();
                versioned.check_version(position.version())?;
                let items: Vec<u32> = (0..bags.row_count() as u32).collect();
                let rows = ItemTowerInput { rows: versioned.table.rows(), feature_bags: &bags };
                versioned.outputs = Some((position.version(), tower.outputs(kernel, threads, rows, &items)?));
                current.items = Some(tower);
            }
            Ok(current)
        };
        let current = self.session.compute(work).await??;
        self.state.lock().tower.current = Some(Arc::new(current));
        Ok(TrainResponse::Done)
    }

    /// Returns the towers for a step, or `None` if the model has none.
    pub(super) fn towers(&self, position: StepPosition) -> Result<Option<Arc<StepTowers>>, TrainError> {
        if self.tower_settings().is_err() {
            return Ok(None);
        }
        let current = self.state.lock().tower.current.clone().filter(|current| current.version == position.version());
        current
            .ok_or_else(|| TrainError::out_of_order("run a step", "the step's dense weights are not set yet"))
            .map(Some)
    }

    /// Prepares backpropagation for a step, if the model has towers.
    pub(super) fn backward_pass(&self, position: StepPosition) -> Result<Option<BackwardPass>, TrainError> {
        let Some(current) = self.towers(position)? else { return Ok(None) };
        let bags = self.state.lock().tower.bags.clone();
        let bags = bags.ok_or_else(|| TrainError::out_of_order("run a step", "the item features are not set yet"))?;
        Ok(Some(BackwardPass {
            current,
            bags,
            items: self.session.items()?,
            kernel: self.session.kernel(),
            threads: self.session.threads(),
        }))
    }

    /// Returns the user tower of the trained model, if it has one.
    pub(super) fn last_user_tower(&self) -> Option<Mlp> {
        self.state.lock().tower.current.as_ref().and_then(|current| current.users.clone())
    }
}

impl BackwardPass {
    /// Backpropagates the gradients of the tower's outputs and updates the rows. Returns the partial sums of the dense
    /// gradients.
    pub(super) fn apply(
        &self,
        table: &mut AdagradTable,
        rate: f32,
        gradients: &SparseGradients,
    ) -> Result<Vec<ReductionNode<Vec<f64>>>, TrainError> {
        let tower = self.current.items.as_ref();
        let tower =
            tower.ok_or_else(|| TrainError::out_of_order("run a step", "the step's dense weights are not set yet"))?;
        let input = ItemTowerInput { rows: table.rows(), feature_bags: &self.bags };
        let mut results: Vec<Result<InputGradients, docent_model::ModelError>> =
            self.items.virtual_workers.iter().map(|_| Ok(InputGradients::default())).collect();
        parallel::for_each(
            self.threads,
            results.iter_mut().zip(&self.items.virtual_workers).collect(),
            || (),
            |(), (result, (_, rows)): (&mut Result<InputGradients, docent_model::ModelError>, &(u16, Range<usize>))| {
                let part = gradients.select_items(|item| rows.contains(&(item as usize)).then_some(item));
                *result = tower.gradients(self.kernel, input, &part);
            },
        );
        let mut leaves = Vec::with_capacity(results.len());
        for ((virtual_worker, _), result) in self.items.virtual_workers.iter().zip(results) {
            let InputGradients { rows, dense } = result?;
            table.apply(self.kernel, rate, &rows)?;
            leaves.push(ReductionNode { level: 0, index: *virtual_worker, value: dense });
        }
        Ok(reduction_tree::merge_siblings(leaves))
    }
}

/// Returns the features of each of `items`, which are its distinct categories in sorted order.
fn item_features(infos: Vec<ItemInfo>, items: &[ItemKey]) -> Vec<Vec<Arc<str>>> {
    let features_for = |info: Option<ItemInfo>| {
        let names: BTreeSet<Arc<str>> = info.map(|info| info.categories).unwrap_or_default().into_iter().collect();
        names.into_iter().filter(|name| !name.is_empty()).take(MAX_FEATURES_PER_ITEM).collect()
    };
    ItemInfo::align_with_items(infos, items).map(features_for).collect()
}

/// Returns the most frequent features of one virtual worker's items. The limit applies per virtual worker, so that the
/// final selection does not depend on the worker assignment.
fn most_frequent_features(features_by_item: &[Vec<Arc<str>>]) -> Vec<(Arc<str>, u64)> {
    let mut counts = BTreeMap::<&Arc<str>, u64>::new();
    features_by_item.iter().flatten().for_each(|name| *counts.entry(name).or_default() += 1);
    let mut counts: Vec<(Arc<str>, u64)> = counts.into_iter().map(|(name, count)| (name.clone(), count)).collect();
    counts.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    counts.truncate(MAX_FEATURES);
    counts
}
