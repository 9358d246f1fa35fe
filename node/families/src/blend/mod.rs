//! The graph filter, a model with vectors and popularity in one ranking, by weights that are learned on what is held out (decision 0020).
mod driver;
mod ranker;
mod serving;
mod worker;

pub use worker::BlendRequest;

use crate::graph::{self, GraphAlgorithm, GraphGlobal, ranker::NeighbourRanker};
use crate::part::{self, GlobalPart};
use crate::vectors::{VectorAlgorithm, VectorParameters, ranker::VectorRanker};
use crate::{gradient::GradientAlgorithm, ials::IalsAlgorithm};
use async_trait::async_trait;
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::driver::JobContext;
use docent_train::message::{MatrixSide, OpenSessionRequest};
use docent_train::worker::{EvaluationInput, StoredModelParts, TrainingSession};
use docent_train::{JobResult, TrainError};
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{AlgorithmSettings, AlgorithmSpec, RawSettings, SettingsTable, TrainSettings, choice};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

docent_types::settings! {
    /// iALS adds three quarters of what sampled softmax adds, for a twelfth of the training.
    struct BlendOptions {
        /// Family that is blended with graph; the settings of both apply
        blend_with: String = choice(&["ials", "softmax", "tower"]), Fixed("ials");
    }
}

const PARTNERS: [&dyn VectorAlgorithm; 3] = [&IalsAlgorithm, &GradientAlgorithm::Softmax, &GradientAlgorithm::Tower];
/// Channels: the graph filter, the other model, popularity.
const CHANNELS: usize = 3;
/// Of each model so many of a user's best are candidates, if no more are asked for.
const CANDIDATES_PER_MODEL: usize = 100;

/// The family: better than either of its models on all of six data sets (decision 0039).
pub struct BlendAlgorithm;

fn partner(algorithm: &AlgorithmSettings) -> docent_types::Result<&'static dyn VectorAlgorithm> {
    let name = BlendOptions::read(algorithm)?.blend_with;
    let unknown =
        || docent_types::Error::invalid("blend_with", format!("a graph filter cannot be blended with {name:?}"));
    PARTNERS.into_iter().find(|partner| partner.name() == name).ok_or_else(unknown)
}

/// The family that a run trains: they take turns, the graph filter first.
fn algorithm_for_run(open: &OpenSessionRequest) -> Result<&'static dyn TrainableAlgorithm, TrainError> {
    Ok(if open.key.run.is_multiple_of(2) { &GraphAlgorithm } else { partner(&open.algorithm)? })
}

impl AlgorithmSpec for BlendAlgorithm {
    fn name(&self) -> &'static str {
        "blend"
    }

    fn description(&self) -> &'static str {
        "graph, another family and popularity in one ranking"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[BlendOptions::TABLE]
    }

    fn inherited_tables(&self, own: &AlgorithmSettings) -> docent_types::Result<Vec<SettingsTable>> {
        Ok([GraphAlgorithm.tables(), partner(own)?.blended_tables()].concat())
    }

    /// A blend needs something held out, and has nothing to go on from.
    fn can_be_default_for(&self, given: &RawSettings) -> bool {
        !given.is_zero("holdout") && !given.0.keys().any(|key| key.starts_with("warm_") && !given.is_zero(key))
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        if settings.holdout == 0.0 {
            let why = "holdout must be above 0: a blend learns its weights on what is held out";
            return Err(docent_types::Error::invalid("holdout", why));
        }
        let partner = partner(&settings.algorithm)?;
        settings.algorithm.title = format!("blend of {} and {}", GraphAlgorithm.name(), partner.name());
        GraphAlgorithm.complete(settings)?;
        partner.complete(settings)
    }
}

#[async_trait]
impl TrainableAlgorithm for BlendAlgorithm {
    fn driver_trainer(&self, open: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        algorithm_for_run(open)?.driver_trainer(open)
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(Arc::new(worker::BlendWorker::new(
            algorithm_for_run(&session.request)?.worker_trainer(session.clone())?,
            session,
        )?))
    }

    fn load_ranker(
        &self,
        stored: StoredModelParts,
        measure: &EvaluationInput,
    ) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
        let global = BlendGlobal::decode(&stored.global)?;
        let parts = stored
            .parts
            .into_iter()
            .map(|bytes| part::BlendPart::decode(&bytes).map(|part| (part.neighbours, part.rows)));
        let (neighbours, rows) = parts.collect::<Result<_, _>>()?;
        let (measure, by_source) = graph::ranker::neighbours_from_parts(neighbours, measure);
        let rows = VectorRanker::from_parts(&global.vectors()?.encoder, rows, &measure)?;
        let models: ranker::ChannelRankers = [Arc::new(NeighbourRanker(by_source)), Arc::new(rows)];
        Ok((
            measure,
            Arc::new(ranker::BlendRanker {
                blends: [global.blend.clone(), global.blend],
                models,
                candidate_cache: None,
            }),
        ))
    }

    fn checkpointed_sides(&self, open: &OpenSessionRequest) -> &'static [MatrixSide] {
        algorithm_for_run(open).map_or(&[], |family| family.checkpointed_sides(open))
    }

    fn model_count(&self) -> u8 {
        2
    }

    async fn run_job(&self, job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
        driver::run_blend_job(job).await
    }
}

impl ServableAlgorithm for BlendAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        let global = BlendGlobal::decode(global)?;
        Ok(Box::new(serving::BlendModel { partner: Arc::new(global.vectors()?), blend: Arc::new(global.blend) }))
    }
}

/// A blend's constants, and the global parts of its models.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BlendGlobal {
    /// Scales, units and weights of the channels.
    pub blend: docent_model::blend::Blend,
    pub graph: Vec<u8>,
    pub partner: Vec<u8>,
}

impl BlendGlobal {
    fn vectors(&self) -> Result<VectorParameters, part::PartFormatError> {
        let code = part::algorithm_code(&self.partner)?;
        let partner = PARTNERS.into_iter().find(|partner| partner.code() == code);
        partner
            .ok_or(part::PartFormatError::Corrupt("a blend with a model that has no vectors"))?
            .load_parameters(&self.partner)
    }
}

impl GlobalPart for BlendGlobal {
    const CODE: u8 = 5;

    fn validate(&self) -> Result<(), part::PartFormatError> {
        self.blend.validate()?;
        if self.blend.channels.len() != CHANNELS {
            return Err(part::PartFormatError::Corrupt("a blend of another number of channels"));
        }
        GraphGlobal::decode(&self.graph)?;
        self.vectors().map(drop)
    }
}
