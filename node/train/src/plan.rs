//! A job's plan, progress and result.
use crate::{
    TrainError, VIRTUAL_WORKERS,
    activity_cutoff::ActivityCutoff,
    message::{MatrixSide, SessionKey},
};
use bytes::Bytes;
use docent_model::evaluation::EvaluationReport;
use docent_types::job_choices::{JobChoices, RatingChoice};
use docent_types::model_import::ModelImport;
use docent_types::training::AlgorithmSettings;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// In a job with one model, the run that trains on the holdout split.
pub const EVALUATION_RUN: u8 = 0;
/// In a job with one model, the run that trains on all data.
pub const FINAL_RUN: u8 = 1;

/// Maps each virtual worker to the node that runs it. A node is assigned only users of which it has a replica, but any
/// items. The assignment never affects the trained model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerAssignment {
    /// Node id of each of the 64 user virtual workers.
    pub users: Vec<u64>,
    /// Node id of each of the 64 item virtual workers.
    pub items: Vec<u64>,
}

impl WorkerAssignment {
    /// Assigns all virtual workers to one node.
    #[must_use]
    pub fn single_node(node: u64) -> Self {
        Self { users: vec![node; usize::from(VIRTUAL_WORKERS)], items: vec![node; usize::from(VIRTUAL_WORKERS)] }
    }

    /// Returns the sorted ids of all nodes in the assignment.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        self.users.iter().chain(&self.items).copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the node of a virtual worker, or `None` if the virtual worker is out of range.
    pub(crate) fn node_for(&self, side: MatrixSide, virtual_worker: u16) -> Option<u64> {
        let table = match side {
            MatrixSide::Users => &self.users,
            MatrixSide::Items => &self.items,
        };
        table.get(usize::from(virtual_worker)).copied()
    }

    /// Assigns a virtual worker to a node.
    pub(crate) fn assign(&mut self, side: MatrixSide, virtual_worker: u16, node: u64) {
        let table = match side {
            MatrixSide::Users => &mut self.users,
            MatrixSide::Items => &mut self.items,
        };
        table[usize::from(virtual_worker)] = node;
    }

    /// Returns the virtual workers of one side that are assigned to `node`, in ascending order.
    pub(crate) fn virtual_workers(&self, side: MatrixSide, node: u64) -> Vec<u16> {
        match side {
            MatrixSide::Users => Self::virtual_workers_on(&self.users, node),
            MatrixSide::Items => Self::virtual_workers_on(&self.items, node),
        }
    }

    /// Returns the sorted ids of the user workers.
    #[must_use]
    pub fn user_nodes(&self) -> Vec<u64> {
        self.users.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the sorted ids of the item owners.
    #[must_use]
    pub fn item_nodes(&self) -> Vec<u64> {
        self.items.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the worker that fits the ranker, if the algorithm has one. It need not own any items.
    #[must_use]
    pub fn ranker_worker(&self) -> u64 {
        self.users[0]
    }

    /// Returns the virtual workers that `table` assigns to `node`, in ascending order.
    pub fn virtual_workers_on(table: &[u64], node: u64) -> Vec<u16> {
        (0u16..)
            .zip(table)
            .filter(|(_, assigned_node)| **assigned_node == node)
            .map(|(virtual_worker, _)| virtual_worker)
            .collect()
    }

    pub(crate) fn validate(&self) -> Result<(), TrainError> {
        if self.users.len() == usize::from(VIRTUAL_WORKERS) && self.items.len() == usize::from(VIRTUAL_WORKERS) {
            Ok(())
        } else {
            Err(TrainError::Invalid(format!(
                "the worker assignment must cover {VIRTUAL_WORKERS} user and {VIRTUAL_WORKERS} item virtual workers"
            )))
        }
    }
}

/// Selects the positives that are held out for evaluation. Unless the split is by time, a user with one positive keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldoutStrategy {
    /// Holds out the newest fraction, between 0 and 1, of each user's positives, rounded to the nearest integer. Ties
    /// in time are broken by a hash of user and item.
    Newest(f32),
    /// Holds out a fraction, between 0 and 1, of each user's positives, chosen by a hash of user and item.
    Random(f32),
    /// Holds out each user's newest positive (leave-last-out).
    LastOne,
    /// Holds out, for a small sample of users, the positives that arrived after the training snapshot of
    /// [`JobPlan::parent`]. This makes the job *incremental*: its only runs continue from the parent, and the evaluated
    /// model is published.
    SinceParent,
    /// Holds out about this fraction of all events, from one time on; see [`crate::time_split`]. Data without usable
    /// times is split like [`Self::Newest`].
    Time(f32),
}

/// Settings for evaluating a model before it is published.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EvaluationSettings {
    pub hold_out: HoldoutStrategy,
    /// The values of k for the top-k metrics: 1 to 16 values, each from 1 to 1000.
    pub cutoffs: Vec<u16>,
    /// The approximate maximum number of users to evaluate, sampled by hash evenly over virtual workers. 0 means all.
    pub users_max: u32,
    /// Whether to retrain on all data after the evaluation. If false, the evaluated model is published.
    pub retrain: bool,
}

impl Default for EvaluationSettings {
    fn default() -> Self {
        Self { hold_out: HoldoutStrategy::Newest(0.1), cutoffs: vec![10, 20], users_max: 0, retrain: true }
    }
}

/// The settings of a training job. Together with the input, they determine the model.
#[derive(Debug, Clone, PartialEq)]
pub struct JobSettings {
    pub algorithm: AlgorithmSettings,
    pub item_selection: ItemSelection,
    /// The maximum number of positives per user, at least 1. Longer histories are truncated to their newest items.
    pub history_max: u32,
    /// Seeds the model and the holdout split.
    pub seed: u64,
    /// `None` skips the evaluation and trains on all data directly.
    pub evaluation: Option<EvaluationSettings>,
}

impl JobSettings {
    /// Returns true if the job updates its parent in one pass; see [`HoldoutStrategy::SinceParent`].
    #[must_use]
    pub fn is_incremental(&self) -> bool {
        self.evaluation.as_ref().is_some_and(|evaluation| evaluation.hold_out == HoldoutStrategy::SinceParent)
    }

    /// Checks that the evaluation settings are in range.
    ///
    /// # Errors
    /// [`TrainError::Invalid`] naming the setting.
    pub fn validate(&self) -> Result<(), TrainError> {
        let Some(evaluation) = &self.evaluation else { return Ok(()) };
        if let HoldoutStrategy::Newest(fraction) | HoldoutStrategy::Random(fraction) | HoldoutStrategy::Time(fraction) =
            evaluation.hold_out
            && !(fraction > 0.0 && fraction < 1.0)
        {
            return Err(TrainError::Invalid("the holdout share must be between 0 and 1".into()));
        }
        let cutoffs = &evaluation.cutoffs;
        if cutoffs.is_empty() || cutoffs.len() > 16 || cutoffs.iter().any(|k| !(1..=1000).contains(k)) {
            return Err(TrainError::Invalid("an evaluation needs 1 to 16 cutoffs, each from 1 to 1000".into()));
        }
        Ok(())
    }
}

/// Criteria for including items in a model. Excluded items are treated as if nobody liked them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemSelection {
    /// The number of positives that an item needs. 1 includes all items.
    pub min_positives: u32,
    /// The maximum number of items, chosen by popularity. Items that tie with the first excluded item are excluded too.
    pub items_max: Option<u64>,
}

impl Default for ItemSelection {
    fn default() -> Self {
        Self { min_positives: 1, items_max: None }
    }
}

/// Locates a part of an earlier version, or a chunk of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRef {
    /// The BLAKE3 hash of the part's bytes.
    pub blake3: [u8; 32],
    pub bytes: u64,
    /// The nodes that stored the part when it was published.
    pub holders: Vec<u64>,
}

/// What a job takes from models that were trained elsewhere. Its version must carry all of it, for later jobs to copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedInputs {
    pub vectors: Option<ImportedInput>,
    pub ranker: Option<ImportedInput>,
}

/// A set of item vectors or a ranker, and the files that hold it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedInput {
    pub import: ModelImport,
    pub files: ImportedFiles,
}

/// The files from which a job reads an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportedFiles {
    /// The chunks of an upload, in order.
    Upload(Vec<PartRef>),
    /// A version that carries the import, with one part for each item virtual worker.
    Version { algorithm: String, parts: Vec<PartRef>, global: PartRef },
}

/// The earlier version from which a job continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentVersion {
    /// One part per item virtual worker.
    pub parts: Vec<PartRef>,
    pub global: PartRef,
    /// The log index of its training snapshot for each user virtual worker. Neither it nor any of its ancestors has seen
    /// a later event.
    pub snapshot_positions: Vec<u64>,
}

impl ParentVersion {
    pub(crate) fn validate(&self) -> Result<(), TrainError> {
        let expected = usize::from(VIRTUAL_WORKERS);
        if self.parts.len() == expected && self.snapshot_positions.len() == expected {
            return Ok(());
        }
        Err(TrainError::Invalid(format!(
            "the version to continue from must have {expected} parts and snapshot positions, not {} and {}",
            self.parts.len(),
            self.snapshot_positions.len()
        )))
    }
}

/// The live version, with which the new model is compared.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LiveBaseline {
    pub version: u64,
    /// The name of the version's algorithm.
    pub algorithm: String,
    /// The log index of its training snapshot for each user virtual worker. It has not seen any later event.
    pub snapshot_positions: Vec<u64>,
    /// If it has imports, their trainers may also have seen any event before this time, in Unix milliseconds.
    pub trained_until_ms: Option<i64>,
    /// How it weighs ratings, if its job has fitted that.
    pub ratings: Option<RatingChoice>,
}

/// A paired comparison of the new model with the live version.
///
/// Both rank for the same users from the same histories. They are scored on the held-out positives that arrived after
/// the live version's training snapshot, so neither was trained on them.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LiveComparison {
    /// The live version.
    pub version: u64,
    /// The number of users that were compared.
    pub users: f64,
    /// Mean NDCG@20 of the job's model.
    pub candidate_ndcg: f64,
    /// Mean NDCG@20 of the live version.
    pub baseline_ndcg: f64,
    /// Standard error of the difference, paired by user.
    pub standard_error: f64,
}

impl LiveComparison {
    /// The number of sums in a comparison: users, candidate NDCG, baseline NDCG and squared NDCG difference.
    pub(crate) const SUM_COUNT: usize = 4;

    /// Adds one user's pair of NDCG values to the sums of a comparison.
    pub(crate) fn add_user(sums: &mut [f64; Self::SUM_COUNT], candidate_ndcg: f64, baseline_ndcg: f64) {
        let difference = candidate_ndcg - baseline_ndcg;
        for (sum, term) in sums.iter_mut().zip([1.0, candidate_ndcg, baseline_ndcg, difference * difference]) {
            *sum += term;
        }
    }

    pub(crate) fn new(version: u64, sums: [f64; Self::SUM_COUNT]) -> Self {
        let [users, candidate_sum, baseline_sum, squared_difference_sum] = sums;
        let sample_size = users.max(1.0);
        let candidate_ndcg = candidate_sum / sample_size;
        let baseline_ndcg = baseline_sum / sample_size;
        let mean_difference = candidate_ndcg - baseline_ndcg;
        let variance = (squared_difference_sum / sample_size - mean_difference * mean_difference).max(0.0);
        Self { version, users, candidate_ndcg, baseline_ndcg, standard_error: (variance / sample_size).sqrt() }
    }
}

/// The quality of recommending the most popular items, on the same users that the model was evaluated on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct PopularityBaseline {
    /// The number of users that were evaluated.
    pub users: f64,
    /// Mean NDCG@20 of the most popular items that the user has not seen.
    pub ndcg: f64,
    /// Standard error of the difference between the model and this baseline, paired by user.
    pub standard_error: f64,
}

impl PopularityBaseline {
    /// Computes the baseline from the sums of a paired comparison. Returns `None` if no user was evaluated.
    pub(crate) fn new(sums: [f64; LiveComparison::SUM_COUNT]) -> Option<Self> {
        let LiveComparison { users, baseline_ndcg: ndcg, standard_error, .. } = LiveComparison::new(0, sums);
        (users > 0.0).then_some(Self { users, ndcg, standard_error })
    }
}

/// Checkpoint settings, which let another attempt on the same input resume the job.
#[derive(Debug, Clone, PartialEq)]
pub struct CheckpointPlan {
    /// Identifies the input. Attempts with the same hash read exactly the same users and items.
    pub input_hash: [u8; 32],
    /// The node that stores the second copy of each virtual worker's state. It is the worker's own node if no other is
    /// eligible.
    pub checkpoint_replicas: WorkerAssignment,
    /// The nodes that may store a checkpoint from an earlier attempt.
    pub nodes: Vec<u64>,
    /// The minimum time between two checkpoints.
    pub interval: Duration,
}

/// Everything that a driver needs to run a job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobPlan {
    /// The job's id in the cluster metadata.
    pub job: u64,
    /// The attempt number. It increases whenever the job restarts, and workers reject requests from older attempts.
    pub job_epoch: u64,
    pub settings: JobSettings,
    /// Set by [`crate::driver::MemoryBoundedJob`] once the job has not fitted with all of its users.
    pub activity_cutoff: Option<ActivityCutoff>,
    /// The cluster's format when the attempt started. Every binary that supports it must be able to read the model.
    pub cluster_format: u8,
    /// The version from which the final run continues, or every run of an incremental job. Any other evaluation run
    /// starts from scratch, because the earlier version was trained on its holdout.
    pub parent: Option<ParentVersion>,
    pub imports: ImportedInputs,
    /// The live version to compare the model with, if any.
    pub live_baseline: Option<LiveBaseline>,
    /// The choices of the live version, if it has the same settings and schema. The algorithm may reuse some.
    pub live_choices: Option<JobChoices>,
    pub assignment: WorkerAssignment,
    /// If `None`, a failed attempt must restart from the beginning.
    pub checkpoints: Option<CheckpointPlan>,
    /// The timeout for one phase on one worker, such as loading, the shuffle, a half pass or the evaluation.
    pub phase_timeout: Duration,
    /// The timeout for transferring one page between workers.
    pub page_timeout: Duration,
}

impl JobPlan {
    /// See [`SessionKey::restart`].
    pub(crate) fn restart_count(&self) -> u8 {
        self.activity_cutoff.map_or(0, |cutoff| cutoff.restart)
    }

    pub(crate) fn session_key(&self, run: u8) -> SessionKey {
        SessionKey { job: self.job, job_epoch: self.job_epoch, restart: self.restart_count(), run }
    }

    /// Checks the settings, the worker assignment, the live version and the warm start.
    pub(crate) fn validate(&self) -> Result<(), TrainError> {
        self.settings.validate()?;
        self.assignment.validate()?;
        if self.settings.history_max == 0 {
            return Err(TrainError::Invalid("history_max must be at least 1".into()));
        }
        let expected = usize::from(VIRTUAL_WORKERS);
        if let Some(live) = &self.live_baseline
            && live.snapshot_positions.len() != expected
        {
            return Err(TrainError::Invalid(format!("the live version must have {expected} snapshot positions")));
        }

        let skips_final_run = self.settings.evaluation.as_ref().is_some_and(|evaluation| !evaluation.retrain);
        let algorithm = &self.settings.algorithm;
        if self.settings.is_incremental() {
            if !(algorithm.is_incremental() && skips_final_run && self.parent.is_some()) {
                return Err(TrainError::Invalid(
                    "an incremental job requires incremental, a parent and no refit".into(),
                ));
            }
        } else if self.parent.is_some() && (algorithm.is_incremental() || !algorithm.is_warm_start() || skips_final_run)
        {
            return Err(TrainError::Invalid("a warm start requires warm_epochs and a final run on all data".into()));
        }
        self.parent.as_ref().map_or(Ok(()), ParentVersion::validate)
    }

    /// Returns the sorted ids of all nodes that take part, including those that only store checkpoints.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        let mut nodes = self.assignment.nodes();
        nodes.extend(self.checkpoints.iter().flat_map(|checkpoints| checkpoints.checkpoint_replicas.nodes()));
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }
}

/// A job's progress report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrainingProgress {
    /// The phase that has just started, advanced or completed.
    pub phase: TrainingPhase,
    /// The step of the job that the phase belongs to, counted from 1. It decreases only if the job restarts.
    pub step: u32,
    /// The number of steps in the job, or 0 while its algorithm has not been chosen.
    pub steps: u32,
    /// Describes the step to a user, such as "counting item pairs".
    pub activity: String,
    /// The estimated share of the job's work that is done, from 0 to 1. It decreases only if the job restarts.
    pub share: f64,
    /// The estimated time until the job has finished, or `None` while `share` is 0.
    pub remaining_seconds: Option<f64>,
    /// The number of completed epochs (or rounds) in this run. It restarts at 0 with each run.
    pub epoch: u16,
    /// The total number of epochs (or rounds) in this run.
    pub epochs: u16,
    /// True during a run that trains on the holdout split.
    pub is_evaluation_run: bool,
    /// The training loss after this epoch, if the algorithm has one.
    pub loss: Option<f64>,
    /// The time since the attempt started.
    pub seconds: f64,
    /// The number of bytes that workers have fetched from one another so far.
    pub bytes_pulled: u64,
    /// Time spent so far waiting for the slowest worker, summed over workers.
    pub waited_seconds: f64,
    pub worker_count: u32,
}

/// The phases of a job, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrainingPhase {
    /// The workers have loaded their users.
    Load,
    /// The shuffle is complete and the item rows are initialized.
    Shuffle,
    /// One epoch is complete.
    Epoch,
    /// One round of counting item co-occurrences is complete.
    CountPairs,
    /// The ranker, or the weights of an ensemble, are being fitted.
    FitRanker,
    /// The model has been evaluated on the holdout.
    Evaluate,
    /// The model parts are stored.
    Publish,
}

/// An immutable file of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPart {
    /// The part's item slots as `[first, end)`, or `None` for the global part.
    pub slots: Option<(u16, u16)>,
    /// The BLAKE3 hash of the part's bytes. It does not depend on the workers, the job id or the version number.
    pub blake3: [u8; 32],
    pub bytes: u64,
    /// The number of items in the part or, for the global part, in the whole model.
    pub rows: u64,
    /// The node that stored it; 0 for the global part, which the driver hands over in [`JobResult::global`].
    pub node: u64,
}

impl PublishedPart {
    /// Hashes `bytes` and describes them as a part.
    pub(crate) fn from_bytes(bytes: &[u8], slots: Option<(u16, u16)>, rows: u64, node: u64) -> Self {
        Self { slots, blake3: *blake3::hash(bytes).as_bytes(), bytes: bytes.len() as u64, rows, node }
    }
}

/// The size of a run's training data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetCounts {
    /// Users with at least one positive.
    pub users: u64,
    /// Items with at least one positive.
    pub items: u64,
    /// User-item pairs that are trained on.
    pub positives: u64,
    /// User-item pairs that are held out.
    pub held_out: u64,
    /// Users whose history is longer than [`JobSettings::history_max`].
    pub truncated_users: u64,
    /// Positives that were dropped from those histories.
    pub truncated_positives: u64,
    /// True if any user has timestamps, contexts or attributes, or any item has content. It is reliable only when the
    /// dataset is counted in order to choose the default algorithm.
    pub has_side_information: bool,
    /// The events of any kind that the user shards have ever accepted. No model depends on it.
    pub accepted_events: u64,
}

impl DatasetCounts {
    /// Adds the counts of another user worker. `items` is left alone, because the owners count items.
    pub(crate) fn add(&mut self, other: DatasetCounts) {
        self.users += other.users;
        self.positives += other.positives;
        self.held_out += other.held_out;
        self.truncated_users += other.truncated_users;
        self.truncated_positives += other.truncated_positives;
        self.accepted_events += other.accepted_events;
        self.has_side_information |= other.has_side_information;
    }
}

/// The result of a finished job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobResult {
    /// The 64 item parts in slot order, followed by the global part.
    pub parts: Vec<PublishedPart>,
    /// Bytes of the global part, for the caller to store.
    pub global: Bytes,
    /// One report per cutoff. Empty if the job did not evaluate, or no user had enough positives to hold one out.
    pub reports: Vec<EvaluationReport>,
    /// The comparison with the live version, if any held-out positive is newer than that version.
    pub comparison: Option<LiveComparison>,
    /// The quality of recommending the most popular items, or `None` if no user was evaluated.
    pub baseline: Option<PopularityBaseline>,
    /// Algorithm-specific metrics by name.
    pub metrics: BTreeMap<String, f64>,
    pub choices: JobChoices,
    /// The size of the published model's training data.
    pub counts: DatasetCounts,
    /// The loss after each epoch of the published model.
    pub losses: Vec<f64>,
    /// The number of bytes that workers fetched from one another during the whole job.
    pub bytes_pulled: u64,
}
