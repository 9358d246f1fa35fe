//! The worker's side of a blend. Each run's model is trained by its own algorithm, and its ranker or parts are retained
//! in the job state for later runs.

use super::BlendModelKind;
use super::ranker::{BlendRanker, CandidateCache, ChannelRankers};
use crate::part;
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::blend::{Blend, ChannelWeights};
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::shuffle::ItemSide;
use docent_train::worker::{ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates};
use docent_train::{PartSink, PublishedPart, TrainError, TrainResponse};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A request from the blend's driver.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum BlendRequest {
    /// Builds the ranker of this run's model and retains it. The response is `Exchanged`.
    CacheRanker {
        /// The number of items in each virtual worker.
        items: Vec<u32>,
    },
    /// Retrieves and scores both models' candidates for the evaluated users. The response is `Summed`, with the graph
    /// filter's `docent_model::blend::TopScoreStats`.
    ScoreCandidates {
        /// The number of items in each virtual worker.
        items: Vec<u32>,
        /// The approximate maximum number of users across all workers.
        users_max: u32,
    },
    /// Computes the NDCG gain of proposed weights over a blend. The response is `Summed`, with the user count, sum and
    /// sum of squares for each proposal.
    EvaluateProposals {
        /// The current blend.
        blend: Blend,
        /// Each proposal has one entry per channel.
        proposals: Vec<Vec<ChannelWeights>>,
        /// The half of the users to use ([`docent_model::blend::search::cross_fit_fold`]), or `None` for all.
        half: Option<u8>,
    },
    /// Sets the blends for the evaluation, one for each half of the users. The response is `Done`.
    SetBlends { blends: [Blend; 2] },
    /// Encodes the parts of this run's model and retains them instead of storing them. The response is `Published`.
    CacheParts,
    /// Combines the retained parts of both models and stores the result. The response is `Published`.
    PublishParts,
}

impl AlgorithmMessage for BlendRequest {
    const KIND: &'static str = "blend phase";
}

/// See [`PublishedPart::slots`].
type PartSlots = Option<(u16, u16)>;

/// What earlier runs of an attempt retain for later ones.
#[derive(Default)]
struct BlendJobState {
    /// The evaluation ranker of each trained model, keyed by the number of the run that trained it.
    rankers: Mutex<BTreeMap<u8, Arc<dyn EvaluationRanker>>>,
    /// The encoded parts of each slot range, indexed by [`BlendModelKind`].
    parts: Mutex<BTreeMap<PartSlots, [Option<Vec<u8>>; 2]>>,
}

/// Retains one model's parts in the job state.
struct BlendJobStatePartSink {
    job_state: Arc<BlendJobState>,
    model: BlendModelKind,
}

impl PartSink for BlendJobStatePartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        for (part, bytes) in parts {
            self.job_state.parts.lock().entry(part.slots).or_default()[self.model as usize] = Some(bytes);
        }
        Ok(())
    }
}

impl BlendJobState {
    fn models(&self) -> Result<ChannelRankers, TrainError> {
        let models: Vec<_> = self.rankers.lock().values().cloned().collect();
        models
            .try_into()
            .map_err(|_| TrainError::out_of_order("blend scores", "the rankers of both models are not cached yet"))
    }

    /// Removes both models' parts for a virtual worker and combines them into one blend part.
    fn compose(&self, virtual_worker: u16) -> Result<Vec<u8>, TrainError> {
        let Some([Some(neighbours), Some(rows)]) = self.parts.lock().remove(&Some(PartWriter::slots(virtual_worker)))
        else {
            return Err(TrainError::out_of_order("publish a blend", "the parts of both models are not cached yet"));
        };
        let neighbours = part::NeighbourPart::decode(&neighbours)?;
        let rows = part::VectorPart::decode(&rows)?;
        part::BlendPart { neighbours, rows }.encode().map_err(part::PartFormatError::into_diverged)
    }
}

/// One worker's state during one run of a blend.
pub(super) struct BlendWorker {
    session: Arc<TrainingSession>,
    model: Arc<dyn WorkerTrainer>,
    job_state: Arc<BlendJobState>,
    /// The candidates on which the weights are fitted.
    candidate_cache: Mutex<Option<Arc<CandidateCache>>>,
    cross_fitted_blends: Mutex<Option<[Blend; 2]>>,
}

impl BlendWorker {
    pub(super) fn new(model: Arc<dyn WorkerTrainer>, session: Arc<TrainingSession>) -> Result<Self, TrainError> {
        let job_state: Arc<BlendJobState> = session.shared_job_state()?;
        if session.request.hold_out.is_none() {
            // The evaluation is over, so free the rankers, which are as large as their models.
            job_state.rankers.lock().clear();
        }
        Ok(Self { session, model, job_state, candidate_cache: Mutex::default(), cross_fitted_blends: Mutex::default() })
    }

    async fn run_blend_phase(&self, request: BlendRequest) -> Result<TrainResponse, TrainError> {
        let session = &self.session;
        let job_state = self.job_state.clone();
        let run = session.request.key.run;
        match request {
            BlendRequest::CacheRanker { items } => {
                let ranker = self.model.build_ranker(&ItemNumbering::new(&items)?).await?;
                job_state.rankers.lock().insert(run, ranker);
                Ok(session.exchanged_response())
            }
            BlendRequest::ScoreCandidates { items, users_max } => {
                let evaluation = session.prepare_evaluation(&ItemNumbering::new(&items)?, users_max).await?;
                let models = job_state.models()?;
                let (cache, sums) = session.compute(move || CandidateCache::new(&models, &evaluation)).await??;
                *self.candidate_cache.lock() = Some(Arc::new(cache));
                Ok(session.summed_response(sums))
            }
            BlendRequest::EvaluateProposals { blend, proposals, half } => {
                let cache = self.candidate_cache.lock().clone();
                let cache = cache.ok_or_else(|| {
                    TrainError::out_of_order("fit the blend's weights", "the candidates are not scored yet")
                })?;
                let threads = session.threads();
                let sums = session.compute(move || cache.gains(&blend, &proposals, half, threads)).await??;
                Ok(session.summed_response(sums))
            }
            BlendRequest::SetBlends { blends } => {
                blends.iter().try_for_each(Blend::validate)?;
                *self.cross_fitted_blends.lock() = Some(blends);
                Ok(TrainResponse::Done)
            }
            BlendRequest::CacheParts => {
                let mut writer = session.part_writer()?;
                writer.sink = Arc::new(BlendJobStatePartSink { job_state, model: BlendModelKind::for_run(run) });
                session.publish(writer).await
            }
            BlendRequest::PublishParts => {
                let writer = session.part_writer()?;
                let stored = session
                    .compute(move || {
                        writer.write_parts(|virtual_worker, _| Ok((job_state.compose(virtual_worker)?, ())))
                    })
                    .await??;
                Ok(TrainResponse::Published { parts: stored.into_iter().map(|(part, ())| part).collect() })
            }
        }
    }
}

#[async_trait]
impl WorkerTrainer for BlendWorker {
    async fn initialize_items(&self, items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        self.model.initialize_items(items).await
    }

    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        if phase.is::<BlendRequest>() {
            self.run_blend_phase(phase.decode()?).await
        } else {
            self.model.run_phase(phase).await
        }
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        self.model.serve_blob(blob).await
    }

    fn checkpoint(&self, side: MatrixSide, virtual_worker: u16, step: u32) -> Result<Bytes, TrainError> {
        self.model.checkpoint(side, virtual_worker, step)
    }

    fn final_step(&self, virtual_worker: u16) -> Option<u32> {
        self.model.final_step(virtual_worker)
    }

    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        numbering: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        self.model.restore(step, users, items, numbering).await
    }

    async fn build_ranker(&self, _: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let blends = self
            .cross_fitted_blends
            .lock()
            .clone()
            .ok_or_else(|| TrainError::out_of_order("rank with the blend", "the weights are not set yet"))?;
        Ok(Arc::new(BlendRanker {
            blends,
            models: self.job_state.models()?,
            candidate_cache: self.candidate_cache.lock().take(),
        }))
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        self.model.publish(writer).await
    }
}
