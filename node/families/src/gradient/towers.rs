//! Two towers on a host, beside what they share with sampled softmax (`host.rs`): as a worker it has the user tower of the step, as an owner it
//! makes its rows into the vectors that others read, and takes their gradients back. `docent_model::tower` has the contract.
//!
//! Dense weights come from the driver before each step and name it; rows and weights of different steps never meet. An owner makes the vectors of all of
//! its items then, so that reading them costs what reading rows does.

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

/// Features of an item that count, at most.
const MAX_FEATURES_PER_ITEM: usize = 32;

/// Tower state carried between phases.
#[derive(Default)]
pub(super) struct TowerState {
    /// On an owner: the features of each of its items by name, and once they are chosen by number.
    feature_names: Option<Arc<Vec<Vec<Arc<str>>>>>,
    bags: Option<Arc<AdjacencyMatrix>>,
    /// Of the step that comes.
    current: Option<Arc<StepTowers>>,
}

/// The towers of a step.
pub(super) struct StepTowers {
    version: u32,
    pub(super) users: Option<Mlp>,
    /// On an owner.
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
        self.run.towers.as_ref().ok_or_else(|| TrainError::Invalid("only two towers have dense weights".into()))
    }

    /// The placeholder for outputs before the first dense weights, if the model has towers.
    pub(super) fn no_outputs(&self) -> Option<TowerOutputs> {
        self.tower_settings().is_ok().then_some(NO_OUTPUTS)
    }

    /// Counts this owner's items by feature.
    pub(super) async fn count_features(&self) -> Result<TrainResponse, TrainError> {
        self.tower_settings()?;
        let (items, input) = (self.session.items()?, self.session.item_input()?);
        let work = move || -> Result<_, TrainError> {
            let (mut named, mut sums) = (Vec::with_capacity(items.items.len()), BTreeMap::<Arc<str>, u64>::new());
            for (vworker, range) in &items.virtual_workers {
                let own = item_features(input.items(*vworker)?, &items.items[range.clone()]);
                for (name, count) in most_frequent_features(&own) {
                    *sums.entry(name).or_default() += count;
                }
                named.extend(own);
            }
            Ok((named, sums))
        };
        let (named, sums) = self.session.compute(work).await??;
        self.state.lock().tower.feature_names = Some(Arc::new(named));
        Ok(TrainResponse::Algorithm(FeatureCountsResponse(sums.into_iter().collect()).to_encoded()))
    }

    /// Takes the features that have a row.
    pub(super) fn set_features(&self, names: &[Arc<str>]) -> Result<TrainResponse, TrainError> {
        self.tower_settings()?;
        if names.len() > MAX_FEATURES || names.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(TrainError::Invalid("features must be sorted, and not too many".into()));
        }
        let mut state = self.state.lock();
        let named = state
            .tower
            .feature_names
            .clone()
            .ok_or_else(|| TrainError::out_of_order("to choose", "a survey comes first"))?;
        let mut bags = AdjacencyMatrix::new();
        for own in named.iter() {
            // Both are sorted, and so are the numbers.
            let numbers = own.iter().filter_map(|name| names.binary_search(name).ok());
            bags.push_row(numbers.map(|number| (number as u32, 1.0)));
        }
        state.tower.bags = Some(Arc::new(bags));
        Ok(TrainResponse::Done)
    }

    /// Takes the dense weights of a step; an owner makes its rows into the vectors that others read.
    pub(super) async fn set_dense_weights(
        &self,
        at: StepPosition,
        weights: Bytes,
    ) -> Result<TrainResponse, TrainError> {
        let settings = *self.tower_settings()?;
        // A host that owns nothing was not told which features there are, and needs none of their rows.
        let bags = self.state.lock().tower.bags.clone();
        let table = self.table();
        let (kernel, threads) = (self.session.kernel(), self.session.threads());
        let work = move || -> Result<StepTowers, TrainError> {
            let weights: Vec<f32> = wire::unpack_floats(&weights);
            let fixed = DenseWeights::initial(&settings, 0)?.to_vec().len();
            let features = weights.len().saturating_sub(fixed) / usize::from(settings.base.dim);
            let dense = DenseWeights::from_vec(&settings, features, &weights)?;
            let mut current = StepTowers { version: at.version(), users: dense.user_tower(&settings)?, items: None };
            if let (Some(bags), Ok(table)) = (bags, table) {
                let tower = dense.item_tower(&settings)?;
                let mut versioned = table.write();
                versioned.check_version(at.version())?;
                let items: Vec<u32> = (0..bags.row_count() as u32).collect();
                let rows = ItemTowerInput { rows: versioned.table.rows(), feature_bags: &bags };
                versioned.outputs = Some((at.version(), tower.outputs(kernel, threads, rows, &items)?));
                current.items = Some(tower);
            }
            Ok(current)
        };
        let current = self.session.compute(work).await??;
        self.state.lock().tower.current = Some(Arc::new(current));
        Ok(TrainResponse::Done)
    }

    /// The towers of a step, if the model has any.
    pub(super) fn towers(&self, at: StepPosition) -> Result<Option<Arc<StepTowers>>, TrainError> {
        if self.tower_settings().is_err() {
            return Ok(None);
        }
        let current = self.state.lock().tower.current.clone().filter(|current| current.version == at.version());
        current.ok_or_else(|| TrainError::out_of_order("for a step", "its dense weights come first")).map(Some)
    }

    /// Prepares backpropagation for a step, if the model has towers.
    pub(super) fn backward_pass(&self, at: StepPosition) -> Result<Option<BackwardPass>, TrainError> {
        let Some(current) = self.towers(at)? else { return Ok(None) };
        let bags = self.state.lock().tower.bags.clone();
        let bags = bags.ok_or_else(|| TrainError::out_of_order("for a step", "features are chosen first"))?;
        let (kernel, threads) = (self.session.kernel(), self.session.threads());
        Ok(Some(BackwardPass { current, bags, items: self.session.items()?, kernel, threads }))
    }

    /// The user tower of the trained model, if it has one.
    pub(super) fn last_user_tower(&self) -> Option<Mlp> {
        self.state.lock().tower.current.as_ref().and_then(|current| current.users.clone())
    }
}

impl BackwardPass {
    /// Applies the gradients of all vectors, virtual worker by virtual worker, and gives the sums of the dense ones.
    pub(super) fn apply(
        &self,
        table: &mut AdagradTable,
        rate: f32,
        gradients: &SparseGradients,
    ) -> Result<Vec<ReductionNode<Vec<f64>>>, TrainError> {
        let tower = self.current.items.as_ref();
        let tower = tower.ok_or_else(|| TrainError::out_of_order("for a step", "its dense weights come first"))?;
        let of = ItemTowerInput { rows: table.rows(), feature_bags: &self.bags };
        let mut backs: Vec<Result<InputGradients, docent_model::ModelError>> =
            self.items.virtual_workers.iter().map(|_| Ok(InputGradients::default())).collect();
        parallel::for_each(
            self.threads,
            backs.iter_mut().zip(&self.items.virtual_workers).collect(),
            || (),
            |(), (back, (_, own)): (&mut Result<InputGradients, docent_model::ModelError>, &(u16, Range<usize>))| {
                let part = gradients.select_items(|item| own.contains(&(item as usize)).then_some(item));
                *back = tower.gradients(self.kernel, of, &part);
            },
        );
        let mut leaves = Vec::with_capacity(backs.len());
        for ((vworker, _), back) in self.items.virtual_workers.iter().zip(backs) {
            let InputGradients { rows, dense } = back?;
            table.apply(self.kernel, rate, &rows)?;
            leaves.push(ReductionNode { level: 0, index: *vworker, value: dense });
        }
        Ok(reduction_tree::merge_siblings(leaves))
    }
}

/// The features of a virtual worker's `items`, in their order: categories, each once, sorted.
fn item_features(infos: Vec<ItemInfo>, items: &[ItemKey]) -> Vec<Vec<Arc<str>>> {
    let of_item = |info: Option<ItemInfo>| {
        let names: BTreeSet<Arc<str>> = info.map(|info| info.categories).unwrap_or_default().into_iter().collect();
        names.into_iter().filter(|name| !name.is_empty()).take(MAX_FEATURES_PER_ITEM).collect()
    };
    ItemInfo::align_with_items(infos, items).map(of_item).collect()
}

/// The features that most of a virtual worker's items have. As many of each worker, so that what is chosen of all does not depend on who owns which.
fn most_frequent_features(named: &[Vec<Arc<str>>]) -> Vec<(Arc<str>, u64)> {
    let mut counts = BTreeMap::<&Arc<str>, u64>::new();
    named.iter().flatten().for_each(|name| *counts.entry(name).or_default() += 1);
    let mut counts: Vec<(Arc<str>, u64)> = counts.into_iter().map(|(name, count)| (name.clone(), count)).collect();
    counts.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    counts.truncate(MAX_FEATURES);
    counts
}
