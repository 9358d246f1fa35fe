//! Decayed transitions between items: what people took next, where nearer steps count more.
//!
//! A user who took item j `s` steps after item i adds `decay^(s - 1)` to the pair, for `s` up to `window`. Sums are damped by both items' positives, and
//! the strongest are kept as a graph filter's are. A user's score of j is the sum of the weights that the newest items have for it, each step back counting
//! `recency` times as much. These are the sequential rules of Ludewig and Jannach (*Evaluation of session-based recommendation algorithms*, 2018), with
//! geometric decay and more than the last item.
//!
//! An item stands in a history once, at its newest positive event; equal times go by id.
mod model;

use crate::graph::worker::{NeighbourWorker, PairCounting};
use crate::graph::{NeighbourDriver, ranker};
use crate::part::{self, GlobalPart};
use docent_model::AdjacencyMatrix;
use docent_model::graph::{CooccurrenceCounter, GraphFilterSettings};
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::message::OpenSessionRequest;
use docent_train::timeline::UserTimeline;
use docent_train::user_side::UserSide;
use docent_train::worker::{EvaluationInput, StoredModelParts, TrainingSession};
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{AlgorithmRegistry, AlgorithmSpec, RawSettings, SettingsTable, integer, number, positive};
use model::TransitionsModel;
use std::sync::{Arc, OnceLock};

docent_types::settings! {
    /// Defaults were chosen on the last training item of each user of amazon-grocery and ml-latest-small.
    struct TransitionsOptions {
        /// Steps after an item that count as following it
        window: u16 = integer(1, 100), Fixed("10");
        /// Weight of each further step after an item, relative to the one before
        decay: f64 = positive(1.0), Fixed("0.8");
        /// Weight of a step back, relative to a step forward: users often choose items in either order
        backward: f64 = number(0.0, 1.0), Fixed("0.5");
        /// Weight of each older item of a history, relative to the next newer one; the newest 20 count
        recency: f32 = positive(1.0), Fixed("0.6");
        /// Exponent of the positives of an item in the history
        source_exponent: f32 = number(0.0, 2.0), Fixed("0.6");
        /// Exponent of the positives of a recommended item
        target_exponent: f32 = number(0.0, 2.0), Fixed("0");
        /// Strongest neighbours kept per item
        neighbours: u32 = integer(1, 10_000), Fixed("200");
    }
}

pub struct TransitionsAlgorithm;

impl AlgorithmSpec for TransitionsAlgorithm {
    fn name(&self) -> &'static str {
        "transitions"
    }

    fn description(&self) -> &'static str {
        "what users chose next"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[TransitionsOptions::TABLE]
    }
}

impl TrainableAlgorithm for TransitionsAlgorithm {
    fn driver_trainer(&self, open: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        let recency = TransitionsOptions::read(&open.algorithm)?.recency;
        Ok(Box::new(NeighbourDriver(move |_| TransitionsModel { recency })))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        build_worker(TransitionsOptions::read(&session.request.algorithm)?, true, session)
    }

    fn load_ranker(
        &self,
        stored: StoredModelParts,
        measure: &EvaluationInput,
    ) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
        let (measure, by_source) = ranker::load_published(stored.parts, measure)?;
        Ok((measure, TransitionsModel::decode(&stored.global)?.build_ranker(by_source)))
    }

    fn needs_event_order(&self) -> bool {
        true
    }
}

/// The run of a hybrid. It has the default settings, and takes no order from a history without times.
pub(crate) fn hybrid_channel_worker(session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
    let defaults = AlgorithmRegistry::from_iter([&TransitionsAlgorithm as &dyn AlgorithmSpec])
        .parse_settings(RawSettings::default())?;
    build_worker(TransitionsOptions::read(&defaults.algorithm)?, false, session)
}

fn build_worker(
    own: TransitionsOptions,
    orders_by_id: bool,
    session: Arc<TrainingSession>,
) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
    let TransitionsOptions { source_exponent, target_exponent, neighbours, .. } = own;
    let settings = GraphFilterSettings {
        user_exponent: 0.0,
        source_exponent,
        target_exponent,
        power: 1.0,
        neighbours,
        ..GraphFilterSettings::default()
    };
    settings.validate()?;
    Ok(Arc::new(NeighbourWorker::new(
        settings,
        Arc::new(TransitionCounting { options: own, orders_by_id, sequences: OnceLock::new() }),
        session,
    )))
}

impl ServableAlgorithm for TransitionsAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(Box::new(TransitionsModel::decode(global)?))
    }
}

impl GlobalPart for TransitionsModel {
    const CODE: u8 = 6;

    fn validate(&self) -> Result<(), part::PartFormatError> {
        let is_within = self.recency > 0.0 && self.recency <= 1.0;
        is_within.then_some(()).ok_or(part::PartFormatError::Corrupt("recency is out of range"))
    }
}

/// Pairs items that follow one another.
struct TransitionCounting {
    options: TransitionsOptions,
    /// Whether a history in which all times are equal counts.
    orders_by_id: bool,
    /// Each user's items, oldest first.
    sequences: OnceLock<Vec<Vec<u32>>>,
}

impl PairCounting for TransitionCounting {
    fn count(&self, counter: &mut CooccurrenceCounter, side: &UserSide, units: &[u64], source: u32) -> Vec<(u32, u64)> {
        let counts = |user| self.orders_by_id || side.timelines.users.get(user).is_some_and(UserTimeline::has_order);
        let sequence = |user| if counts(user) { side.sequence(user) } else { Vec::new() };
        let sequences = self.sequences.get_or_init(|| (0..units.len()).map(sequence).collect());
        for user in side.by_item.row(source as usize).0 {
            let (sequence, mut share) = (&sequences[*user as usize], units[*user as usize] as f64);
            let Some(at) = sequence.iter().position(|item| *item == source) else { continue };
            for step in 1..=usize::from(self.options.window) {
                // Whole units add up to the same on any hosts.
                if let Some(later) = sequence.get(at + step) {
                    counter.add(*later, share as u64);
                }
                if let Some(earlier) = at.checked_sub(step) {
                    counter.add(sequence[earlier], (share * self.options.backward) as u64);
                }
                share *= self.options.decay;
            }
        }
        counter.take()
    }

    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        TransitionsModel { recency: self.options.recency }.build_ranker(by_source)
    }
}
