//! A sequential model that counts which items users choose next, with a decay over distance.
//!
//! A user who chose item j `s` steps after item i adds `decay^(s - 1)` to the pair (i, j), for `s` up to `window`. The
//! sums are normalized by the popularity of both items, and the strongest neighbours are kept, as in the graph filter.
//! A user's score for j is the sum of the weights from the most recent items to j, discounted by `recency` for each
//! step back. These are the sequential rules of Ludewig and Jannach (*Evaluation of session-based recommendation
//! algorithms*, 2018), extended by geometric decay and by using more than the last item.
//!
//! An item appears in a history once, at the time of its newest positive event. Ties in time are broken by item id.
mod channel;
mod model;

pub use channel::TransitionsChannel;

use crate::channels::EarlierParts;
use crate::channels::graph::memory::estimate_neighbour_memory;
use crate::channels::graph::worker::{NeighbourWorker, PairCounting};
use crate::channels::graph::{NeighbourDriver, neighbour_count};
use crate::part::{self, GlobalPart};
use docent_model::AdjacencyMatrix;
use docent_model::graph::{FIXED_POINT_ONE, GraphFilterSettings, HistoryIndex, PairWeights};
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::user_side::UserSide;
use docent_train::worker::TrainingSession;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{AlgorithmSettings, AlgorithmSpec, SettingsTable, integer, number, positive};
use model::TransitionsModel;
use std::sync::Arc;

docent_types::settings! {
    /// Defaults were chosen on the last training item of each user of amazon-grocery and ml-latest-small.
    struct TransitionsOptions {
        /// Maximum distance, in likes, at which one item counts as following another
        window: u16 = integer(1, 100), Fixed("10");
        /// Weight of each further step after an item, relative to the one before
        decay: f64 = positive(1.0), Fixed("0.8");
        /// Weight of a step back, relative to a step forward: users often choose items in either order
        backward: f64 = number(0.0, 1.0), Fixed("0.5");
        /// Weight of each older item of a history, relative to the next newer one; the newest 20 count
        recency: f32 = positive(1.0), Fixed("0.6");
        /// Down-weights popular items in the history: weights are divided by their likes to this power
        source_exponent: f32 = number(0.0, 2.0), Fixed("0.6");
        /// Down-weights popular recommended items: weights are divided by their likes to this power
        target_exponent: f32 = number(0.0, 2.0), Fixed("0");
        /// Number of strongest neighbours kept per item; 0 keeps 5 million / items, but from 50 to 200
        neighbours: u32 = integer(0, 10_000), Fixed("0");
    }
}

/// The default number of neighbours in a large catalog. It halves the edges, and lowered NDCG@20 by at most 0.4 % on
/// datasets with short histories, and by up to 2.5 % on small ones with long histories.
const MIN_DEFAULT_NEIGHBOURS: u32 = 50;

impl TransitionsOptions {
    /// Returns the number of neighbours per item in a model of `item_count` items.
    fn neighbours_for(&self, item_count: usize) -> u32 {
        neighbour_count(self.neighbours, MIN_DEFAULT_NEIGHBOURS, item_count)
    }
}

/// The transitions algorithm.
pub struct TransitionsAlgorithm;

impl AlgorithmSpec for TransitionsAlgorithm {
    fn name(&self) -> &'static str {
        "transitions"
    }

    fn description(&self) -> &'static str {
        "counts of item transitions, for next-item prediction"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[TransitionsOptions::TABLE]
    }
}

impl TrainableAlgorithm for TransitionsAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        let recency = TransitionsOptions::read(&request.algorithm)?.recency;
        Ok(Box::new(NeighbourDriver {
            name: self.name(),
            activity: "counting item transitions",
            can_update: true,
            global_part: move |_| TransitionsModel { recency },
        }))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        build_worker(TransitionsOptions::read(&session.request.algorithm)?, true, session, None)
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let options = TransitionsOptions::read(settings)?;
        let neighbours = options.neighbours_for(share.total_items as usize);
        // A like pairs its item with those in the window before it and in the window after it.
        Ok(estimate_neighbour_memory(share, neighbours, 2.0 * f64::from(options.window)))
    }

    fn needs_event_order(&self) -> bool {
        true
    }
}

fn build_worker(
    options: TransitionsOptions,
    orders_by_id: bool,
    session: Arc<TrainingSession>,
    parent: Option<Arc<dyn EarlierParts>>,
) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
    let counting = TransitionCounting { options, orders_by_id };
    // The number of items affects only the default number of neighbours, which is always valid.
    counting.settings(0).validate()?;
    Ok(Arc::new(NeighbourWorker::new(Arc::new(counting), session, parent)))
}

impl ServableAlgorithm for TransitionsAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(Box::new(TransitionsModel::decode(global)?))
    }
}

impl GlobalPart for TransitionsModel {
    const CODE: u8 = 6;

    fn validate(&self) -> Result<(), part::PartFormatError> {
        if self.recency > 0.0 && self.recency <= 1.0 {
            Ok(())
        } else {
            Err(part::PartFormatError::Corrupt("recency is out of range"))
        }
    }
}

/// Counts the pairs of items that are close together in a user's sequence.
struct TransitionCounting {
    options: TransitionsOptions,
    /// If true, a history whose timestamps are all equal is ordered by item id. If false, it is ignored.
    orders_by_id: bool,
}

impl TransitionCounting {
    /// Returns a user's items, oldest first, or nothing if the user's history is ignored.
    fn sequence(&self, side: &UserSide, user: usize) -> Vec<u32> {
        let is_usable = self.orders_by_id || side.timelines.users.has_order(user);
        if is_usable { side.sequence(user) } else { Vec::new() }
    }
}

impl PairCounting for TransitionCounting {
    fn settings(&self, item_count: usize) -> GraphFilterSettings {
        GraphFilterSettings {
            source_exponent: self.options.source_exponent,
            target_exponent: self.options.target_exponent,
            power: 1.0,
            neighbours: self.options.neighbours_for(item_count),
            ..GraphFilterSettings::default()
        }
    }

    fn index_histories(&self, side: &UserSide, item_numbers: &[u32], item_count: usize) -> HistoryIndex {
        let mut later = Vec::new();
        let mut earlier = Vec::new();
        let mut weight = FIXED_POINT_ONE;
        for _ in 0..self.options.window {
            // Truncating to integers makes the sums independent of the worker assignment.
            later.push(weight as u64);
            earlier.push((weight * self.options.backward) as u64);
            weight *= self.options.decay;
        }
        let mut histories = (0..side.adjacency.row_count())
            .map(|user| self.sequence(side, user).into_iter().map(|item| item_numbers[item as usize]).collect());
        HistoryIndex::new(&mut histories, item_count, PairWeights::ByDistance { later, earlier })
    }

    fn pair_counts(&self, side: &UserSide) -> Vec<u64> {
        let window = usize::from(self.options.window);
        let mut counts = vec![0; side.referenced_items.len()];
        for user in 0..side.adjacency.row_count() {
            let sequence = self.sequence(side, user);
            for (position, item) in sequence.iter().enumerate() {
                let later_items = sequence.len() - position - 1;
                counts[*item as usize] += (position.min(window) + later_items.min(window)) as u64;
            }
        }
        counts
    }

    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        TransitionsModel { recency: self.options.recency }.build_ranker(by_source)
    }
}
