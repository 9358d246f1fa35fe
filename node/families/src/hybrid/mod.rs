//! Candidates from co-occurrence, order, factors, content, place and priors, under one learned ranker (decision 0047).
//!
//! Training has no features of its own. It loads the measured version into the index that serving uses, and replays
//! what was held out through it.
//!
//! | module | holds |
//! |---|---|
//! | `describe` | an item's metadata as terms |
//! | `version` | the global part, and the version as every node has it |
//! | `query` | a history and a context as a query |
//! | `catalogue`, `index` | a shard's items: candidates and their features |
//! | `features` | the list of features, and scores from them |
//! | `windows` | the features that the schema declares |
//! | `replay`, `learn`, `boost` | examples, the choice of a ranker, its trees |
//! | `position` | the bias of positions in a list |
//! | `drive`, `host` | the job |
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
use crate::vectors::VectorAlgorithm;
use crate::{blend::BlendAlgorithm, graph::GraphAlgorithm, ials::IalsAlgorithm, transitions};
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
        /// Number of a user's next likes that the ranker aims at; 1 for the very next item
        horizon: u16 = integer(1, 1_000), Fixed("20");
        /// Trees of the ranker, kept only if they beat its linear weights
        trees: u16 = integer(0, 500), Fixed("40");
        /// Days of the windows in which items' trends are counted
        trend_days: u16 = integer(1, 366), Fixed("28");
        /// Position bias: a like of the item at position p (from 1) teaches the ranker p to this power times as much, at most 10
        position_bias: f64 = number(0.0, position_bias::MAX_BIAS), Fixed("0.5");
        /// Estimate the position bias instead, if 100 or more stored answers with a click can be used
        estimate_position_bias: bool = flag(), Fixed("true");
        /// Learn from the hour and weekday (UTC) of events; lists then change with the time of the request
        time_context: bool = flag(), Fixed("false");
        /// Hold out up to 256 users entirely, to learn what suits new users; always false without refit
        cold_start_holdout: bool = flag(), Fixed("true");
    }
}

/// Runs that make a version: graph, transitions, iALS.
const MODEL_COUNT: u8 = 3;

/// The family, and the default.
pub struct HybridAlgorithm;

/// The family that leads a run. Transitions are counted in the graph filter's rounds.
fn algorithm_for_run(open: &OpenSessionRequest) -> &'static dyn TrainableAlgorithm {
    if open.key.run % MODEL_COUNT < 2 { &GraphAlgorithm } else { &IalsAlgorithm }
}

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

    fn can_be_default_for(&self, given: &RawSettings) -> bool {
        BlendAlgorithm.can_be_default_for(given) && !given.0.contains_key("blend_with")
    }

    /// With ids alone its further channels are idle, and the blend is cheaper (decision 0050).
    fn id_only_replacement(&self) -> Option<&'static str> {
        Some(BlendAlgorithm.name())
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        if settings.holdout == 0.0 {
            let why = "holdout must be above 0: a hybrid learns its ranker on what is held out";
            return Err(docent_types::Error::invalid("holdout", why));
        }
        if !settings.refit {
            // The measured model is published, and must not lack anybody.
            settings.algorithm.values.insert("cold_start_holdout".to_owned(), SettingValue::Flag(false));
        }
        GraphAlgorithm.complete(settings)?;
        IalsAlgorithm.complete(settings)
    }
}

#[async_trait]
impl TrainableAlgorithm for HybridAlgorithm {
    fn driver_trainer(&self, open: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        algorithm_for_run(open).driver_trainer(open)
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let model = match session.request.key.run % MODEL_COUNT {
            1 => transitions::hybrid_channel_worker(session.clone())?,
            _ => algorithm_for_run(&session.request).worker_trainer(session.clone())?,
        };
        Ok(Arc::new(worker::HybridWorker::new(model, session)?))
    }

    fn load_ranker(
        &self,
        stored: StoredModelParts,
        measure: &EvaluationInput,
    ) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
        let version = HybridParameters::new(HybridGlobal::decode(&stored.global)?)?;
        let parts: Vec<HybridPart> =
            stored.parts.into_iter().map(|bytes| HybridPart::decode(&bytes)).collect::<Result<_, _>>()?;
        let (keys, positives) = PartItem::unzip(parts.iter().flat_map(|part| &part.rows.items));
        let rankers = [0, 1].map(|_| version.scoring.ranker.clone());
        let index = Arc::new(HybridIndex::from_training_snapshot(version, parts)?);
        Ok((measure.with_items(&keys, positives), Arc::new(replay::HybridRanker { index, rankers })))
    }

    fn checkpointed_sides(&self, open: &OpenSessionRequest) -> &'static [MatrixSide] {
        algorithm_for_run(open).checkpointed_sides(open)
    }

    fn needs_event_order(&self) -> bool {
        true
    }

    fn holds_out_cold_start_users(&self, open: &OpenSessionRequest) -> bool {
        HybridOptions::read(&open.algorithm).is_ok_and(|own| own.cold_start_holdout)
    }

    fn model_count(&self) -> u8 {
        MODEL_COUNT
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
