//! The default algorithm: multi-channel retrieval followed by a learned ranker (decision 0047).
//!
//! Candidates come from co-occurrence (the graph filter), transitions, iALS, content similarity, geographic proximity,
//! and popularity by context. A linear ranker, with boosted trees if they help, orders them.
//!
//! Training has no feature code of its own, which rules out training-serving skew. It loads the version that was
//! trained on the holdout split into the serving index, and replays the held-out likes through that index to produce
//! the ranker's examples.
//!
//! | module | contents |
//! |---|---|
//! | `model` | the global part and the serving model |
//! | `query` | the query, built from a user's history and the request's context |
//! | `index`, `content_index` | candidate retrieval and feature computation on one shard |
//! | `features` | the built-in features and the scoring of feature vectors |
//! | `window_features` | the time-window features that the schema declares |
//! | `term_extraction` | the conversion of item metadata into terms |
//! | `replay` | the generation of the ranker's training examples |
//! | `ranker_training`, `boosted_trees` | fitting and selecting the ranker |
//! | `position_bias` | estimating and correcting position bias |
//! | `driver`, `worker` | the distributed training job |
mod boosted_trees;
mod content_index;
mod driver;
mod features;
mod index;
mod model;
mod position_bias;
mod query;
mod ranker_training;
mod replay;
mod term_extraction;
mod window_features;
mod worker;

pub use position_bias::LoggedExample;
pub use replay::ReplayedUser;
pub use worker::{HybridBlob, HybridRequest};

use crate::part::{GlobalPart, HybridPart, PartItem};
use crate::channels::vectors::VectorAlgorithm;
use crate::blend::BlendAlgorithm;
use crate::channels::{graph::GraphAlgorithm, ials::IalsAlgorithm, transitions};
use async_trait::async_trait;
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::driver::JobContext;
use docent_train::message::{MatrixSide, OpenSessionRequest};
use docent_train::worker::{EvaluationInput, StoredModelParts, TrainingSession};
use docent_train::{JobResult, TrainError};
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{
    AlgorithmSettings, AlgorithmSpec, RawSettings, SettingValue, SettingsTable, TrainSettings, flag, integer, number,
};
use index::HybridIndex;
use model::{HybridGlobal, HybridModel, HybridParameters};
use std::sync::Arc;

docent_types::settings! {
    /// The settings of graph and iALS apply too.
    struct HybridOptions {
        /// Number of a user's next likes that the ranker learns to predict; 1 for next-item prediction
        horizon: u16 = integer(1, 1_000), Fixed("20");
        /// Number of boosted trees in the ranker; they are used only if they beat its linear weights
        trees: u16 = integer(0, 500), Fixed("40");
        /// Length in days of the windows in which item trends are counted
        trend_days: u16 = integer(1, 366), Fixed("28");
        /// Position bias: a like at list position p (from 1) is weighted by p to this power, at most by 10
        position_bias: f64 = number(0.0, position_bias::MAX_BIAS), Fixed("0.5");
        /// Estimate the position bias instead, if at least 100 stored recommendations with a click are usable
        estimate_position_bias: bool = flag(), Fixed("true");
        /// Learn from the hour and weekday (UTC) of events; lists then change with the time of the request
        time_context: bool = flag(), Fixed("false");
        /// Hold out up to 256 users entirely, to learn what suits new users; always false without refit
        cold_start_holdout: bool = flag(), Fixed("true");
    }
}

/// The channels whose models are trained. A job has an evaluation run for each, in this order, and then a final run for
/// each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TrainedChannel {
    Graph,
    Transitions,
    Ials,
}

impl TrainedChannel {
    const ALL: [Self; 3] = [Self::Graph, Self::Transitions, Self::Ials];

    /// Returns the channel that a run trains.
    fn for_run(run: u8) -> Self {
        Self::ALL[usize::from(run) % Self::ALL.len()]
    }

    /// Returns the run that trains this channel on the holdout split.
    fn evaluation_run(self) -> u8 {
        self as u8
    }

    /// Returns the run that trains this channel on all data.
    fn final_run(self) -> u8 {
        Self::ALL.len() as u8 + self as u8
    }

    /// Returns the algorithm that drives this channel's runs. Transitions use the graph filter's counting rounds.
    fn driving_algorithm(self) -> &'static dyn TrainableAlgorithm {
        match self {
            Self::Graph | Self::Transitions => &GraphAlgorithm,
            Self::Ials => &IalsAlgorithm,
        }
    }
}

/// The hybrid algorithm.
pub struct HybridAlgorithm;

impl AlgorithmSpec for HybridAlgorithm {
    fn name(&self) -> &'static str {
        "hybrid"
    }

    fn description(&self) -> &'static str {
        "graph, transitions, ials, content and context under a learned ranker"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[HybridOptions::TABLE]
    }

    fn inherited_tables(&self, _: &AlgorithmSettings) -> docent_types::Result<Vec<SettingsTable>> {
        Ok([GraphAlgorithm.tables(), IalsAlgorithm.blended_tables()].concat())
    }

    fn can_be_default_for(&self, explicit: &RawSettings) -> bool {
        BlendAlgorithm.can_be_default_for(explicit) && !explicit.0.contains_key("blend_with")
    }

    /// On ID-only data the additional channels contribute nothing, and the blend is cheaper (decision 0050).
    fn id_only_replacement(&self) -> Option<&'static str> {
        Some(BlendAlgorithm.name())
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        if settings.holdout == 0.0 {
            let message = "holdout must be above 0, because a hybrid trains its ranker on held-out data";
            return Err(docent_types::Error::invalid("holdout", message));
        }
        if !settings.refit {
            // Without a refit the evaluated model is published, so it must be trained on every user.
            settings.algorithm.values.insert("cold_start_holdout".to_owned(), SettingValue::Flag(false));
        }
        GraphAlgorithm.complete(settings)?;
        IalsAlgorithm.complete(settings)
    }
}

#[async_trait]
impl TrainableAlgorithm for HybridAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        TrainedChannel::for_run(request.key.run).driving_algorithm().driver_trainer(request)
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let model = match TrainedChannel::for_run(session.request.key.run) {
            TrainedChannel::Graph => GraphAlgorithm.worker_trainer(session.clone())?,
            TrainedChannel::Transitions => transitions::hybrid_channel_worker(session.clone())?,
            TrainedChannel::Ials => IalsAlgorithm.worker_trainer(session.clone())?,
        };
        Ok(Arc::new(worker::HybridWorker::new(model, session)?))
    }

    fn load_ranker(
        &self,
        stored: StoredModelParts,
        evaluation: &EvaluationInput,
    ) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
        let version = HybridParameters::new(HybridGlobal::decode(&stored.global)?)?;
        let parts: Vec<HybridPart> =
            stored.parts.into_iter().map(|bytes| HybridPart::decode(&bytes)).collect::<Result<_, _>>()?;
        let (keys, positives) = PartItem::unzip(parts.iter().flat_map(|part| &part.rows.items));
        let rankers = [0, 1].map(|_| version.scoring.ranker.clone());
        let index = Arc::new(HybridIndex::from_training_snapshot(version, parts)?);
        Ok((evaluation.with_items(&keys, positives), Arc::new(replay::HybridRanker { index, rankers })))
    }

    fn checkpointed_sides(&self, request: &OpenSessionRequest) -> &'static [MatrixSide] {
        TrainedChannel::for_run(request.key.run).driving_algorithm().checkpointed_sides(request)
    }

    fn needs_event_order(&self) -> bool {
        true
    }

    fn holds_out_cold_start_users(&self, request: &OpenSessionRequest) -> bool {
        HybridOptions::read(&request.algorithm).is_ok_and(|options| options.cold_start_holdout)
    }

    fn model_count(&self) -> u8 {
        TrainedChannel::ALL.len() as u8
    }

    async fn run_job(&self, job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
        driver::run_hybrid_job(job).await
    }
}

impl ServableAlgorithm for HybridAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(Box::new(HybridModel(HybridParameters::new(HybridGlobal::decode(global)?)?)))
    }
}
