//! A blend on a host: the model of each run is trained by its own family, and leaves its ranking or its parts on a shelf.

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

/// A phase of the blend itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum BlendRequest {
    /// Keeps what ranks by this run's model, for the blend that it is part of. Answer: `Exchanged`.
    CacheRanker {
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Scores what the models of a blend find for users with something held out. Answer: `Summed` with the sums of the graph filter's
    /// best scores (`docent_model::blend::TopScoreStats`).
    ScoreCandidates {
        /// Items of each virtual worker.
        items: Vec<u32>,
        /// As in `Evaluate`.
        users_max: u32,
    },
    /// By how much proposed weights are ahead of a blend's. Answer: `Summed` with users, sum and squares of each proposal.
    EvaluateProposals {
        /// The blend as it is.
        blend: Blend,
        /// One weight a channel.
        proposals: Vec<Vec<ChannelWeights>>,
        /// The users who are asked ([`docent_model::blend::search::half_of`]); none: all.
        half: Option<u8>,
    },
    /// Makes the host rank by these blends, one for each half of the users. Answer: `Done`.
    SetBlends { blends: [Blend; 2] },
    /// As `Publish`, but keeps the parts for the blend that they are part of. Answer: `Published`.
    CacheParts,
    /// Writes this owner's parts of a blend. Answer: `Published`.
    PublishParts,
}

impl AlgorithmMessage for BlendRequest {
    const KIND: &'static str = "blend phase";
}

/// As [`PublishedPart`] has them.
type PartSlots = Option<(u16, u16)>;

/// The leavings of an attempt's runs.
#[derive(Default)]
struct BlendJobState {
    /// Keyed by run number.
    rankers: Mutex<BTreeMap<u8, Arc<dyn EvaluationRanker>>>,
    /// By slots: the graph filter's, then the other model's.
    parts: Mutex<BTreeMap<PartSlots, [Option<Vec<u8>>; 2]>>,
}

/// Puts the parts of a run on the shelf.
struct BlendJobStatePartSink(Arc<BlendJobState>, u8);

impl PartSink for BlendJobStatePartSink {
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError> {
        let BlendJobStatePartSink(shelf, run) = self;
        parts.for_each(|(part, bytes)| {
            shelf.parts.lock().entry(part.slots).or_default()[usize::from(run % 2)] = Some(bytes)
        });
        Ok(())
    }
}

impl BlendJobState {
    fn models(&self) -> Result<ChannelRankers, TrainError> {
        let models: Vec<_> = self.rankers.lock().values().cloned().collect();
        models.try_into().map_err(|_| TrainError::out_of_order("to blend", "both models are ranked first"))
    }

    /// Takes the parts of both models for a virtual worker, and makes one of them.
    fn compose(&self, vworker: u16) -> Result<Vec<u8>, TrainError> {
        let Some([Some(neighbours), Some(rows)]) = self.parts.lock().remove(&Some(PartWriter::slots(vworker))) else {
            return Err(TrainError::out_of_order("to compose", "both models are shelved first"));
        };
        let (neighbours, rows) = (part::NeighbourPart::decode(&neighbours)?, part::VectorPart::decode(&rows)?);
        part::BlendPart { neighbours, rows }.encode().map_err(part::PartFormatError::into_diverged)
    }
}

/// A host's side of a run.
pub(super) struct BlendWorker {
    session: Arc<TrainingSession>,
    model: Arc<dyn WorkerTrainer>,
    job_state: Arc<BlendJobState>,
    /// The candidates that weights are found on.
    candidate_cache: Mutex<Option<Arc<CandidateCache>>>,
    cross_fitted_blends: Mutex<Option<[Blend; 2]>>,
}

impl BlendWorker {
    pub(super) fn new(model: Arc<dyn WorkerTrainer>, session: Arc<TrainingSession>) -> Result<Self, TrainError> {
        let shelf: Arc<BlendJobState> = session.shared_job_state()?;
        if session.request.hold_out.is_none() {
            // Measuring is over, and a ranking is as large as its model.
            shelf.rankers.lock().clear();
        }
        Ok(Self {
            session,
            model,
            job_state: shelf,
            candidate_cache: Mutex::default(),
            cross_fitted_blends: Mutex::default(),
        })
    }

    async fn run_blend_phase(&self, request: BlendRequest) -> Result<TrainResponse, TrainError> {
        let (session, shelf, run) = (&self.session, self.job_state.clone(), self.session.request.key.run);
        match request {
            BlendRequest::CacheRanker { items } => {
                let ranking = self.model.build_ranker(&ItemNumbering::new(&items)?).await?;
                shelf.rankers.lock().insert(run, ranking);
                Ok(session.exchanged_response())
            }
            BlendRequest::ScoreCandidates { items, users_max } => {
                let (measure, models) =
                    (session.prepare_evaluation(&ItemNumbering::new(&items)?, users_max).await?, shelf.models()?);
                let (chosen, sums) = session.compute(move || CandidateCache::new(&models, &measure)).await??;
                *self.candidate_cache.lock() = Some(Arc::new(chosen));
                Ok(session.summed_response(sums))
            }
            BlendRequest::EvaluateProposals { blend, proposals, half } => {
                let (chosen, threads) = (self.candidate_cache.lock().clone(), session.threads());
                let chosen = chosen.ok_or_else(|| TrainError::out_of_order("to weigh", "candidates come first"))?;
                Ok(session
                    .summed_response(session.compute(move || chosen.gains(&blend, &proposals, half, threads)).await??))
            }
            BlendRequest::SetBlends { blends } => {
                blends.iter().try_for_each(Blend::validate)?;
                *self.cross_fitted_blends.lock() = Some(blends);
                Ok(TrainResponse::Done)
            }
            BlendRequest::CacheParts => {
                let mut writer = session.part_writer()?;
                writer.sink = Arc::new(BlendJobStatePartSink(shelf, run));
                session.publish(writer).await
            }
            BlendRequest::PublishParts => {
                let writer = session.part_writer()?;
                let stored = session
                    .compute(move || writer.write_parts(|vworker, _| Ok((shelf.compose(vworker)?, ()))))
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

    fn checkpoint(&self, side: MatrixSide, vworker: u16, step: u32) -> Result<Bytes, TrainError> {
        self.model.checkpoint(side, vworker, step)
    }

    fn final_step(&self, vworker: u16) -> Option<u32> {
        self.model.final_step(vworker)
    }

    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        order: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        self.model.restore(step, users, items, order).await
    }

    async fn build_ranker(&self, _: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let blends = self
            .cross_fitted_blends
            .lock()
            .clone()
            .ok_or_else(|| TrainError::out_of_order("to rank", "weights come first"))?;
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
