//! A weighted combination of three channels: the graph filter, a vector model (the *partner*) and popularity. The
//! weights are fitted on the holdout (decision 0020).
mod driver;
mod ranker;
mod serving;
mod worker;

pub use worker::BlendRequest;

use crate::channels::graph::{self, GraphAlgorithm, GraphGlobal, ranker::NeighbourRanker};
use crate::part::{self, GlobalPart};
use crate::channels::vectors::{VectorAlgorithm, VectorParameters, ranker::VectorRanker};
use crate::channels::{gradient::GradientAlgorithm, ials::IalsAlgorithm};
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
    /// iALS is the default because it gives three quarters of the gain of sampled softmax in a twelfth of the training
    /// time.
    struct BlendOptions {
        /// Algorithm that is blended with graph; the settings of both apply
        blend_with: String = choice(&["ials", "softmax", "tower"]), Fixed("ials");
    }
}

const PARTNERS: [&dyn VectorAlgorithm; 3] = [&IalsAlgorithm, &GradientAlgorithm::Softmax, &GradientAlgorithm::Tower];
/// The number of channels: the graph filter, the vector model and popularity.
const CHANNELS: usize = 3;
/// The minimum number of candidates that are retrieved from each model.
const CANDIDATES_PER_MODEL: usize = 100;

/// The blend algorithm. It beat both of its models on all six datasets of decision 0039.
pub struct BlendAlgorithm;

fn partner(algorithm: &AlgorithmSettings) -> docent_types::Result<&'static dyn VectorAlgorithm> {
    let name = BlendOptions::read(algorithm)?.blend_with;
    PARTNERS.into_iter().find(|partner| partner.name() == name).ok_or_else(|| {
        docent_types::Error::invalid("blend_with", format!("a graph filter cannot be blended with {name:?}"))
    })
}

/// The models of a blend. A job has an evaluation run for each, in this order, and then a final run for each.
#[derive(Clone, Copy)]
enum BlendModelKind {
    Graph,
    Partner,
}

impl BlendModelKind {
    const ALL: [Self; 2] = [Self::Graph, Self::Partner];

    /// Returns the model that a run trains.
    fn for_run(run: u8) -> Self {
        Self::ALL[usize::from(run) % Self::ALL.len()]
    }

    /// Returns the run that trains this model on the holdout split.
    fn evaluation_run(self) -> u8 {
        self as u8
    }

    /// Returns the run that trains this model on all data.
    fn final_run(self) -> u8 {
        Self::ALL.len() as u8 + self as u8
    }
}

/// Returns the algorithm that trains the model of a run.
fn algorithm_for_run(request: &OpenSessionRequest) -> Result<&'static dyn TrainableAlgorithm, TrainError> {
    Ok(match BlendModelKind::for_run(request.key.run) {
        BlendModelKind::Graph => &GraphAlgorithm,
        BlendModelKind::Partner => partner(&request.algorithm)?,
    })
}

impl AlgorithmSpec for BlendAlgorithm {
    fn name(&self) -> &'static str {
        "blend"
    }

    fn description(&self) -> &'static str {
        "graph, another algorithm and popularity in one ranking"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[BlendOptions::TABLE]
    }

    fn inherited_tables(&self, settings: &AlgorithmSettings) -> docent_types::Result<Vec<SettingsTable>> {
        Ok([GraphAlgorithm.tables(), partner(settings)?.blended_tables()].concat())
    }

    /// A blend needs a holdout, and does not support warm starts.
    fn can_be_default_for(&self, explicit: &RawSettings) -> bool {
        !explicit.is_zero("holdout") && !explicit.0.keys().any(|key| key.starts_with("warm_") && !explicit.is_zero(key))
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        if settings.holdout == 0.0 {
            let message = "holdout must be above 0, because a blend fits its weights on held-out data";
            return Err(docent_types::Error::invalid("holdout", message));
        }
        let partner = partner(&settings.algorithm)?;
        settings.algorithm.title = format!("blend of {} and {}", GraphAlgorithm.name(), partner.name());
        GraphAlgorithm.complete(settings)?;
        partner.complete(settings)
    }
}

#[async_trait]
impl TrainableAlgorithm for BlendAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        algorithm_for_run(request)?.driver_trainer(request)
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let model = algorithm_for_run(&session.request)?.worker_trainer(session.clone())?;
        Ok(Arc::new(worker::BlendWorker::new(model, session)?))
    }

    fn load_ranker(
        &self,
        stored: StoredModelParts,
        evaluation: &EvaluationInput,
    ) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
        let global = BlendGlobal::decode(&stored.global)?;
        let parts = stored
            .parts
            .into_iter()
            .map(|bytes| part::BlendPart::decode(&bytes).map(|part| (part.neighbours, part.rows)));
        let (neighbours, rows) = parts.collect::<Result<_, _>>()?;
        let (evaluation, by_source) = graph::ranker::neighbours_from_parts(neighbours, evaluation);
        let rows = VectorRanker::from_parts(&global.vectors()?.encoder, rows, &evaluation)?;
        let models: ranker::ChannelRankers = [Arc::new(NeighbourRanker(by_source)), Arc::new(rows)];
        let blends = [global.blend.clone(), global.blend];
        Ok((evaluation, Arc::new(ranker::BlendRanker { blends, models, candidate_cache: None })))
    }

    fn checkpointed_sides(&self, request: &OpenSessionRequest) -> &'static [MatrixSide] {
        algorithm_for_run(request).map_or(&[], |algorithm| algorithm.checkpointed_sides(request))
    }

    fn model_count(&self) -> u8 {
        BlendModelKind::ALL.len() as u8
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

/// The global part of a blend: its weights and the encoded global parts of its two models.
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
            .ok_or(part::PartFormatError::Corrupt("the blend's second model has no vectors"))?
            .load_parameters(&self.partner)
    }
}

impl GlobalPart for BlendGlobal {
    const CODE: u8 = 5;

    fn validate(&self) -> Result<(), part::PartFormatError> {
        self.blend.validate()?;
        if self.blend.channels.len() != CHANNELS {
            return Err(part::PartFormatError::Corrupt("the blend has the wrong number of channels"));
        }
        GraphGlobal::decode(&self.graph)?;
        self.vectors().map(drop)
    }
}
