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

use crate::channels::graph::NeighbourDriver;
use crate::channels::graph::memory::estimate_neighbour_memory;
use crate::channels::graph::worker::{NeighbourWorker, PairCounting};
use crate::part::{self, GlobalPart};
use docent_model::AdjacencyMatrix;
use docent_model::graph::{CooccurrenceCounter, GraphFilterSettings};
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::timeline::UserTimeline;
use docent_train::user_side::UserSide;
use docent_train::worker::TrainingSession;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{AlgorithmSettings, AlgorithmSpec, SettingsTable, integer, number, positive};
use model::TransitionsModel;
use std::sync::{Arc, OnceLock};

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
        /// Number of strongest neighbours kept per item
        neighbours: u32 = integer(1, 10_000), Fixed("200");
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
            activity: "counting item transitions",
            global_part: move |_| TransitionsModel { recency },
        }))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        build_worker(TransitionsOptions::read(&session.request.algorithm)?, true, session)
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let options = TransitionsOptions::read(settings)?;
        // A like pairs its item with those in the window before it and in the window after it.
        Ok(estimate_neighbour_memory(share, options.neighbours, 2.0 * f64::from(options.window)))
    }

    fn needs_event_order(&self) -> bool {
        true
    }
}

fn build_worker(
    options: TransitionsOptions,
    orders_by_id: bool,
    session: Arc<TrainingSession>,
) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
    let TransitionsOptions { source_exponent, target_exponent, neighbours, .. } = options;
    let settings = GraphFilterSettings {
        user_exponent: 0.0,
        source_exponent,
        target_exponent,
        power: 1.0,
        neighbours,
        ..GraphFilterSettings::default()
    };
    settings.validate()?;
    let counting = TransitionCounting { options, orders_by_id, sequences: OnceLock::new() };
    Ok(Arc::new(NeighbourWorker::new(settings, Arc::new(counting), session)))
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
    /// Each user's items, oldest first.
    sequences: OnceLock<Vec<Vec<u32>>>,
}

impl TransitionCounting {
    /// Returns a user's items, oldest first, or nothing if the user's history is ignored.
    fn sequence(&self, side: &UserSide, user: usize) -> Vec<u32> {
        let is_usable = self.orders_by_id || side.timelines.users.get(user).is_some_and(UserTimeline::has_order);
        if is_usable { side.sequence(user) } else { Vec::new() }
    }
}

impl PairCounting for TransitionCounting {
    fn count(
        &self,
        counter: &mut CooccurrenceCounter,
        side: &UserSide,
        user_weights: &[u64],
        source: u32,
    ) -> Vec<(u32, u64)> {
        let sequences =
            self.sequences.get_or_init(|| (0..user_weights.len()).map(|user| self.sequence(side, user)).collect());
        for user in side.by_item.row(source as usize).0 {
            let sequence = &sequences[*user as usize];
            let mut weight = user_weights[*user as usize] as f64;
            let Some(source_index) = sequence.iter().position(|item| *item == source) else { continue };
            for step in 1..=usize::from(self.options.window) {
                // Truncating to integers makes the sums independent of the worker assignment.
                if let Some(later) = sequence.get(source_index + step) {
                    counter.add(*later, weight as u64);
                }
                if let Some(earlier) = source_index.checked_sub(step) {
                    counter.add(sequence[earlier], (weight * self.options.backward) as u64);
                }
                weight *= self.options.decay;
            }
        }
        counter.take()
    }

    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        TransitionsModel { recency: self.options.recency }.build_ranker(by_source)
    }
}
