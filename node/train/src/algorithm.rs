//! The seam between the trainer and a family of models.
//!
//! The trainer reads, splits and links the input, keeps checkpoints, measures and stores parts. A family leads its own steps on the driver ([`DriverTrainer`]) and
//! carries them out on every host ([`WorkerTrainer`]); the two speak [`Message`](crate::message::Message)s that the trainer passes on unread.
use crate::{
    JobResult, TrainError, TrainResponse,
    blob::BlobContent,
    driver::{JobContext, ResumePoint, ShuffledInput},
    message::{EncodedMessage, MatrixSide, OpenSessionRequest, PartialSums},
    shuffle::ItemSide,
    worker::{
        EvaluationInput, ItemNumbering, PartWriter, PublishedOutput, StoredModelParts, TrainingSession,
        VirtualWorkerStates,
    },
};
use async_trait::async_trait;
use bytes::Bytes;
use docent_types::training::AlgorithmSpec;
use std::sync::Arc;

/// A family as the trainer knows it.
#[async_trait]
pub trait TrainableAlgorithm: AlgorithmSpec {
    /// The driver's side of a run.
    fn driver_trainer(&self, open: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError>;

    /// A host's side of a run.
    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError>;

    /// Ranks by a published version, for the users of `measure`. The returned measure numbers items as that version does.
    fn load_ranker(
        &self,
        stored: StoredModelParts,
        measure: &EvaluationInput,
    ) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError>;

    /// The sides whose state a checkpoint of this run has.
    fn checkpointed_sides(&self, _open: &OpenSessionRequest) -> &'static [MatrixSide] {
        &[MatrixSide::Items]
    }

    /// Whether it reads histories in the order of time ([`UserSide::sequence`](crate::load::UserSide::sequence)).
    fn needs_event_order(&self) -> bool {
        false
    }

    /// Whether measured runs leave out a few users entirely, so that an ordered family can learn how newcomers behave.
    fn holds_out_cold_start_users(&self, _open: &OpenSessionRequest) -> bool {
        false
    }

    /// Models in a version. Each has a run to be measured, and after all of those a run on everything.
    fn model_count(&self) -> u8 {
        1
    }

    /// Leads the whole job; a family of several models does that itself.
    async fn run_job(&self, job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
        job.run_single_model().await
    }
}

/// The training of one model, on the driver.
#[async_trait]
pub trait DriverTrainer: Send + Sync {
    /// Passes or rounds, for progress.
    fn epochs(&self) -> u16;

    /// Takes all steps from `start` on; returns the objective after each pass, if there is one.
    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        linked: &ShuffledInput,
        start: ResumePoint,
    ) -> Result<Vec<f64>, TrainError>;

    /// Prepares hosts for [`WorkerTrainer::ranking`].
    async fn prepare_ranking(&self, _job: &mut JobContext<'_>, _linked: &ShuffledInput) -> Result<(), TrainError> {
        Ok(())
    }

    /// The bytes of the global part, once owners have published theirs; `loss` is the last pass's.
    async fn build_global_part(
        &self,
        job: &JobContext<'_>,
        linked: &ShuffledInput,
        loss: f64,
    ) -> Result<Vec<u8>, TrainError>;
}

/// The training of one model, on a host. Anything asked too early fails with [`TrainError::OutOfOrder`].
#[async_trait]
pub trait WorkerTrainer: Send + Sync {
    /// Makes the first state of this owner's items; the sums go to [`ResumePoint::sums`].
    async fn initialize_items(&self, _items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        Ok(PartialSums::new())
    }

    /// Carries out a request of its [`DriverTrainer`], once however often it is sent.
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError>;

    /// A blob that another host reads.
    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError>;

    /// The state of a virtual worker after `step`, for a checkpoint.
    fn checkpoint(&self, side: MatrixSide, vworker: u16, step: u32) -> Result<Bytes, TrainError>;

    /// The step from which the state of a virtual worker no longer changes; none if every step changes it.
    fn final_step(&self, _vworker: u16) -> Option<u32> {
        None
    }

    /// Takes up the states after `step`; the sums go to [`ResumePoint::sums`].
    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        order: ItemNumbering,
    ) -> Result<PartialSums, TrainError>;

    /// Ranks by the trained model.
    async fn build_ranker(&self, order: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError>;

    /// Writes this owner's parts.
    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError>;
}

/// Ranks all items for a host's users.
pub trait EvaluationRanker: Send + Sync {
    /// The `n` best items of each of `users`, best first, without those that each has `seen` (ascending).
    fn top_items(
        &self,
        measure: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError>;

    /// A scorer for one thread, for versions that combine this model with others.
    fn scorer<'a>(&'a self, _measure: &'a EvaluationInput) -> CandidateScorer<'a> {
        Box::new(|_, _, _| Err(TrainError::Invalid("this model cannot be combined with others".into())))
    }
}

/// Given a user, the items that the user has seen, and candidates: the score of each candidate.
pub type CandidateScorer<'a> = Box<dyn FnMut(usize, &[u32], &[u32]) -> Result<Vec<f32>, TrainError> + 'a>;

/// The families that a program trains.
pub type TrainableAlgorithms = Arc<[&'static dyn TrainableAlgorithm]>;

pub(crate) fn find_algorithm(
    families: &TrainableAlgorithms,
    name: &str,
) -> Result<&'static dyn TrainableAlgorithm, TrainError> {
    let found = families.iter().copied().find(|family| family.name() == name);
    found.ok_or_else(|| TrainError::Invalid(format!("this node does not know the family {name:?}; upgrade it")))
}
