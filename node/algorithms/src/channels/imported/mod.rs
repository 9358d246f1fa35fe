//! Item vectors that were trained elsewhere. See `node/algorithms/README.md#why-imports-are-jobs`.
//!
//! The job has one run. Each owner reads the whole upload, and keeps the rows of its own items in scratch files. It then
//! loads one virtual worker's rows at a time: to sum their moments, for the evaluation, and to publish them. Nothing is
//! learned from events, so the evaluated model is the published one. It is served like any [vector
//! model](super::vectors), with the fold-in of [`docent_model::discriminant`].

pub mod channel;
mod evaluation;
mod owned_rows;
mod worker;

use crate::channels::vectors::{VectorParameters, VectorSearch, fold_in::UserEncoder, means::MeanVectors};
use crate::part::{GlobalPart, PartFormatError};
use async_trait::async_trait;
use docent_model::TrainingKernel;
use docent_model::discriminant::{LinearDiscriminant, RowMoments};
use docent_serving::algorithm::{ScoreScale, ServableAlgorithm, ServingModel};
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::driver::{JobContext, PhaseProgressRange, ResumePoint, ShuffledInput};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::{AlgorithmMessage, OpenSessionRequest};
use docent_train::plan::{EVALUATION_RUN, FINAL_RUN, TrainingPhase};
use docent_train::worker::TrainingSession;
use docent_train::{JobResult, TrainError, TrainRequest};
use docent_types::model_import::{MAX_IMPORTED_DIM, ModelImportKind};
use docent_types::quality::imported_vectors::{
    APPROXIMATE_SEARCH_METRIC, ITEMS_WITHOUT_VECTOR_METRIC, VECTORS_WITHOUT_ITEM_METRIC,
};
use docent_types::training::{AlgorithmSettings, AlgorithmSpec, SettingDefault::Fixed, SettingsTable, choice};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use worker::{ImportBlob, ImportPhase, ImportWorker, VectorImportSums};

/// The number of values from which `auto` is approximate. An exact search reads up to one byte for each.
const MIN_APPROXIMATE_VALUES: u64 = 1 << 24;

docent_types::settings! {
    struct VectorSearchOptions {
        /// Search of imported vectors: exact, or approximate with faiss. auto is exact up to 16 million numbers
        search: String = choice(&["auto", "exact", "approximate"]), Fixed("auto");
    }
}

/// The algorithm that turns an upload of item vectors into a model.
pub struct ImportedAlgorithm;

impl AlgorithmSpec for ImportedAlgorithm {
    fn name(&self) -> &'static str {
        "imported"
    }

    fn description(&self) -> &'static str {
        "uploaded item vectors"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[VectorSearchOptions::TABLE]
    }

    fn import_kind(&self) -> Option<ModelImportKind> {
        Some(ModelImportKind::Vectors)
    }
}

#[async_trait]
impl TrainableAlgorithm for ImportedAlgorithm {
    fn driver_trainer(&self, _: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        Ok(Box::<ImportDriver>::default())
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        Ok(Arc::new(ImportWorker::new(session)?))
    }

    /// The memory follows the upload instead of the events, so the worker checks it.
    fn estimate_memory(&self, _: &AlgorithmSettings, _: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        Ok(MemoryEstimate::default())
    }

    fn can_train_without_likes(&self) -> bool {
        true
    }

    async fn run_job(&self, job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
        let run = if job.plan.settings.evaluation.is_some() { EVALUATION_RUN } else { FINAL_RUN };
        let imported = job.train(run, None).await?;
        if imported.input.counts.items > 0 {
            job.evaluate(&imported).await?;
        }
        job.report_progress(TrainingPhase::Publish, 0, None);
        let parts = job.publish(TrainRequest::Publish(imported.input.key)).await?;
        let global = job.build_global_part(&imported).await?;
        Ok(job.finish(parts, global, imported))
    }
}

impl ServableAlgorithm for ImportedAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        Ok(load_parameters(global)?.into_model())
    }
}

/// Decodes the global part of imported vectors.
pub(crate) fn load_parameters(global: &[u8]) -> Result<VectorParameters, PartFormatError> {
    let ImportedGlobal { moments, means, is_approximate } = ImportedGlobal::decode(global)?;
    let encoder = UserEncoder::discriminant(LinearDiscriminant::new(TrainingKernel::detect(), &moments)?);
    let search = if is_approximate { VectorSearch::InvertedLists } else { VectorSearch::Exact };
    Ok(VectorParameters { means, encoder, score_scale: ScoreScale::LOGITS, search })
}

/// The global part of imported vectors.
#[derive(Serialize, Deserialize)]
pub(crate) struct ImportedGlobal {
    moments: RowMoments,
    means: MeanVectors,
    is_approximate: bool,
}

impl GlobalPart for ImportedGlobal {
    const CODE: u8 = 12;

    fn validate(&self) -> Result<(), PartFormatError> {
        let dim = self.moments.sum.len();
        if !(1..=usize::from(MAX_IMPORTED_DIM)).contains(&dim) {
            return Err(PartFormatError::Corrupt("its dimension is out of range"));
        }
        self.means.check(dim)
    }
}

#[derive(Default)]
struct ImportDriver {
    moments: RowMoments,
    is_approximate: bool,
}

#[async_trait]
impl DriverTrainer for ImportDriver {
    fn epochs(&self) -> u16 {
        0
    }

    fn activity(&self) -> &'static str {
        "reading the uploaded vectors"
    }

    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        _: ResumePoint,
    ) -> Result<Vec<f64>, TrainError> {
        let owners = job.plan.assignment.item_nodes();
        let span = PhaseProgressRange { phase: TrainingPhase::Epoch, shares: 0.1..1.0 };
        job.exchange_with_progress(&owners, &ImportPhase::ReadUpload.to_request(input.key), span).await?;
        let mut blobs = Vec::new();
        for node in owners {
            blobs.push((node, job.fetch_blob(node, input.key, ImportBlob::Summary.into()).await?));
        }
        let VectorImportSums { moments, catalog_items, matched_items } = VectorImportSums::combine(blobs)?;
        if matched_items == 0 {
            return Err(TrainError::Diverged(format!(
                "none of the uploaded ids is among the {catalog_items} items of the catalog; import the items first, \
                 and send their ids instead of row numbers"
            )));
        }

        self.is_approximate = match VectorSearchOptions::read(&job.plan.settings.algorithm)?.search.as_str() {
            "auto" => moments.count * moments.sum.len() as u64 >= MIN_APPROXIMATE_VALUES,
            search => search == "approximate",
        };
        let metrics = [
            ("items", moments.count),
            // Other versions count all data in their refit, and are compared only with versions of a similar count.
            ("positives", input.counts.positives + input.counts.held_out),
            (VECTORS_WITHOUT_ITEM_METRIC, moments.count - matched_items),
            (ITEMS_WITHOUT_VECTOR_METRIC, catalog_items - matched_items),
            (APPROXIMATE_SEARCH_METRIC, self.is_approximate.into()),
        ];
        job.evaluation_results.metrics.extend(metrics.map(|(name, value)| (name.to_owned(), value as f64)));
        self.moments = moments;
        Ok(Vec::new())
    }

    async fn build_global_part(
        &self,
        job: &JobContext<'_>,
        input: &ShuffledInput,
        _: f64,
    ) -> Result<Vec<u8>, TrainError> {
        let means = MeanVectors::gather(job, input, self.moments.sum.len() as u16).await?;
        let global = ImportedGlobal { moments: self.moments.clone(), means, is_approximate: self.is_approximate };
        global.encode().map_err(PartFormatError::into_diverged)
    }
}
