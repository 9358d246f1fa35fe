//! A job's plan, progress and outcome.
use crate::{TrainError, VIRTUAL_WORKERS, message::MatrixSide};
use bytes::Bytes;
use docent_model::evaluation::EvaluationReport;
use docent_types::training::AlgorithmSettings;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The run that is measured, and the one that is published, of a job with one model.
pub(crate) const EVALUATION_RUN: u8 = 0;
pub(crate) const FINAL_RUN: u8 = 1;

/// The node that hosts each virtual worker: it computes for that worker's users and owns its item rows. To minimise
/// traffic, a node hosts the data that its replicas hold. Placement never changes a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerAssignment {
    /// Node id of each of the 64 user virtual workers.
    pub users: Vec<u64>,
    /// Node id of each of the 64 item virtual workers.
    pub items: Vec<u64>,
}

impl WorkerAssignment {
    /// All on one node.
    #[must_use]
    pub fn single_node(node: u64) -> Self {
        Self { users: vec![node; usize::from(VIRTUAL_WORKERS)], items: vec![node; usize::from(VIRTUAL_WORKERS)] }
    }

    /// Every host, sorted.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        self.users.iter().chain(&self.items).copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The node of a virtual worker of a side; none for one that there is not.
    pub(crate) fn node_for(&self, side: MatrixSide, vworker: u16) -> Option<u64> {
        let table = match side {
            MatrixSide::Users => &self.users,
            MatrixSide::Items => &self.items,
        };
        table.get(usize::from(vworker)).copied()
    }

    /// Gives a virtual worker of a side to a node.
    pub(crate) fn assign(&mut self, side: MatrixSide, vworker: u16, node: u64) {
        let table = match side {
            MatrixSide::Users => &mut self.users,
            MatrixSide::Items => &mut self.items,
        };
        table[usize::from(vworker)] = node;
    }

    /// Virtual workers of a side that `node` has, sorted.
    pub(crate) fn virtual_workers(&self, side: MatrixSide, node: u64) -> Vec<u16> {
        match side {
            MatrixSide::Users => Self::virtual_workers_on(&self.users, node),
            MatrixSide::Items => Self::virtual_workers_on(&self.items, node),
        }
    }

    /// Hosts of users, sorted.
    #[must_use]
    pub fn user_nodes(&self) -> Vec<u64> {
        self.users.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Owners of items, sorted.
    #[must_use]
    pub fn item_nodes(&self) -> Vec<u64> {
        self.items.iter().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Positions of `node` in `table`: its virtual workers, sorted.
    pub fn virtual_workers_on(table: &[u64], node: u64) -> Vec<u16> {
        (0u16..).zip(table).filter(|(_, host)| **host == node).map(|(vworker, _)| vworker).collect()
    }

    pub(crate) fn validate(&self) -> Result<(), TrainError> {
        if self.users.len() == usize::from(VIRTUAL_WORKERS) && self.items.len() == usize::from(VIRTUAL_WORKERS) {
            Ok(())
        } else {
            Err(TrainError::Invalid(format!(
                "hosts must name {VIRTUAL_WORKERS} user and {VIRTUAL_WORKERS} item virtual workers"
            )))
        }
    }
}

/// Selects the positives of a user that are held out for evaluation. A user with one positive keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldoutStrategy {
    /// The newest fraction (0, 1) of each user's positives, rounded to the nearest number; equal times by a hash of the pair.
    Newest(f32),
    /// A fraction (0, 1) drawn by a hash of user and item, rounded to the nearest number for each user.
    Random(f32),
    /// The newest one.
    LastOne,
}

/// Settings for evaluating a model before it is published.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EvaluationSettings {
    pub hold_out: HoldoutStrategy,
    /// Cut-offs of the metrics, each 1..=1000, at most 16 of them.
    pub cutoffs: Vec<u16>,
    /// Measure about this many users at most (chosen by a hash, evenly over virtual workers); 0: all.
    pub users_max: u32,
    /// Train again on everything after measuring; else the measured model is the one published.
    pub retrain: bool,
}

impl Default for EvaluationSettings {
    fn default() -> Self {
        Self { hold_out: HoldoutStrategy::Newest(0.1), cutoffs: vec![10, 20], users_max: 0, retrain: true }
    }
}

/// Settings of a training job; part of its identity.
#[derive(Debug, Clone, PartialEq)]
pub struct JobSettings {
    pub algorithm: AlgorithmSettings,
    pub item_selection: ItemSelection,
    /// Most items of a user that count, from 1 on: the newest ones.
    pub history_max: u32,
    /// Seed of the model, of what is held out, and of who is measured.
    pub seed: u64,
    /// Measure first; none trains on everything at once.
    pub evaluation: Option<EvaluationSettings>,
}

impl JobSettings {
    /// Checks every range.
    ///
    /// # Errors
    /// [`TrainError::Invalid`] naming the setting.
    pub fn validate(&self) -> Result<(), TrainError> {
        let Some(evaluate) = &self.evaluation else { return Ok(()) };
        if let HoldoutStrategy::Newest(fraction) | HoldoutStrategy::Random(fraction) = evaluate.hold_out
            && !(fraction > 0.0 && fraction < 1.0)
        {
            return Err(TrainError::Invalid("evaluate.hold_out must lie between 0 and 1".into()));
        }
        let cutoffs = &evaluate.cutoffs;
        if cutoffs.is_empty() || cutoffs.len() > 16 || cutoffs.iter().any(|k| !(1..=1000).contains(k)) {
            return Err(TrainError::Invalid("evaluate.cutoffs takes 1 to 16 numbers from 1 to 1000".into()));
        }
        Ok(())
    }
}

/// Criteria for including items in a model. Excluded items are treated as if nobody liked them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemSelection {
    /// Least positives of an item, from 1 (all) on.
    pub min_positives: u32,
    /// Most items, the most liked ones; those with equally many positives as the first that is left out are left out, too.
    pub items_max: Option<u64>,
}

impl Default for ItemSelection {
    fn default() -> Self {
        Self { min_positives: 1, items_max: None }
    }
}

/// A part of an earlier version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRef {
    /// Hash of its bytes.
    pub blake3: [u8; 32],
    pub bytes: u64,
    /// Nodes that had it when it was made.
    pub holders: Vec<u64>,
}

/// The live version, which the job's model is measured beside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveBaseline {
    pub version: u64,
    /// The name of its family.
    pub algorithm: String,
    /// Its global part.
    pub global: PartRef,
    /// Its parts, by virtual worker of items.
    pub parts: Vec<PartRef>,
    /// By virtual worker of users, the log index of its own cut: it was not trained on what came later.
    pub snapshot_positions: Vec<u64>,
}

/// The job's model beside the live version: both ranked for the same users, from the same histories, and judged by what was held out and came after the
/// live version's cut. Neither was trained on that.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LiveComparison {
    /// The live version.
    pub version: u64,
    /// Users with something newer held out, of those that were asked.
    pub users: f64,
    /// Mean NDCG@20 of the job's model.
    pub candidate_ndcg: f64,
    /// Mean NDCG@20 of the live version.
    pub baseline_ndcg: f64,
    /// Standard error of the difference, paired by user.
    pub standard_error: f64,
}

impl LiveComparison {
    /// Numbers in a sum over users: users, NDCG of both, squares of the differences.
    pub(crate) const SUM_COUNT: usize = 4;

    pub(crate) fn new(version: u64, [users, ours, theirs, squares]: [f64; Self::SUM_COUNT]) -> Self {
        let of = users.max(1.0);
        let (ours, theirs) = (ours / of, theirs / of);
        let variance = (squares / of - (ours - theirs) * (ours - theirs)).max(0.0);
        Self { version, users, candidate_ndcg: ours, baseline_ndcg: theirs, standard_error: (variance / of).sqrt() }
    }
}

/// Baselines on the same users that the model was evaluated on, as mean NDCG@20.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct PopularityBaseline {
    /// Users that were measured.
    pub users: f64,
    /// The most liked items, less what the user has.
    pub ndcg: f64,
    /// Standard error of what the model is ahead of that, paired by user.
    pub standard_error: f64,
}

impl PopularityBaseline {
    /// By the sums of a comparison with popularity; none where nobody was measured.
    pub(crate) fn new(sums: [f64; LiveComparison::SUM_COUNT]) -> Option<Self> {
        let LiveComparison { users, baseline_ndcg: theirs, standard_error: error, .. } = LiveComparison::new(0, sums);
        (users > 0.0).then_some(Self { users, ndcg: theirs, standard_error: error })
    }
}

/// Checkpoint settings, which let another attempt on the same input resume the job.
#[derive(Debug, Clone, PartialEq)]
pub struct CheckpointPlan {
    /// Names the input: attempts of equal names read the same users and items, bit for bit.
    pub input_hash: [u8; 32],
    /// The node that keeps a second copy of each virtual worker's checkpoint; the host itself if no other node may hold
    /// it.
    pub checkpoint_replicas: WorkerAssignment,
    /// Nodes that may have kept something for an earlier attempt.
    pub nodes: Vec<u64>,
    /// Least time between two.
    pub interval: Duration,
}

/// Everything that a driver needs to run a job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobPlan {
    /// The job's id in the catalog.
    pub job: u64,
    /// Raised whenever the job is started again; older ones are refused everywhere.
    pub job_epoch: u64,
    pub settings: JobSettings,
    /// Parts of the version that the published model goes on from, by virtual worker of items. A measured model trains from nothing all the same, because
    /// that version has seen what is held out.
    pub warm_start_parts: Option<Vec<PartRef>>,
    /// The live version to compare the model with, if any.
    pub live_baseline: Option<LiveBaseline>,
    pub assignment: WorkerAssignment,
    /// If `None`, a failed attempt must restart from the beginning.
    pub checkpoints: Option<CheckpointPlan>,
    /// Longest that one phase may take on a host (load, link, half a pass, evaluation).
    pub phase_timeout: Duration,
    /// Longest that one page between hosts may take.
    pub page_timeout: Duration,
}

impl JobPlan {
    /// Checks its settings and hosts, and that it can go on from its base.
    pub(crate) fn validate(&self) -> Result<(), TrainError> {
        self.settings.validate()?;
        self.assignment.validate()?;
        if self.settings.history_max == 0 {
            return Err(TrainError::Invalid("history_max is at least 1".into()));
        }
        let is_whole = |live: &LiveBaseline| {
            [live.parts.len(), live.snapshot_positions.len()] == [usize::from(VIRTUAL_WORKERS); 2]
        };
        if !self.live_baseline.as_ref().is_none_or(is_whole) {
            return Err(TrainError::Invalid(format!("the live version has {VIRTUAL_WORKERS} parts, and as many cuts")));
        }
        let Some(base) = &self.warm_start_parts else { return Ok(()) };
        if !self.settings.algorithm.is_warm_start()
            || self.settings.evaluation.as_ref().is_some_and(|evaluate| !evaluate.retrain)
        {
            return Err(TrainError::Invalid(
                "only a job with warm_epochs that trains on everything goes on from an earlier version".into(),
            ));
        }
        if base.len() != usize::from(VIRTUAL_WORKERS) {
            return Err(TrainError::Invalid(format!("a version has {VIRTUAL_WORKERS} parts, not {}", base.len())));
        }
        Ok(())
    }

    /// Every node that takes part, sorted.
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
    /// The phase just completed.
    pub phase: TrainingPhase,
    /// Passes (or rounds) done, of `epochs`; counts from the start again when a measured job trains on everything.
    pub epoch: u16,
    /// Passes (or rounds) to do.
    pub epochs: u16,
    /// True while the model that is only measured is trained.
    pub is_evaluation_run: bool,
    /// The objective after this pass (`docent_model::Settings`).
    pub loss: Option<f64>,
    /// Since the job started.
    pub seconds: f64,
    /// Bytes that hosts have pulled from one another so far.
    pub bytes_pulled: u64,
    /// Time spent so far waiting for the slowest host, summed over hosts.
    pub waited_seconds: f64,
    /// Number of hosts.
    pub worker_count: u32,
}

/// Steps of a job, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrainingPhase {
    /// Hosts have read and sorted their input.
    Load,
    /// Item tables and adjacency are exchanged, first rows made.
    Link,
    /// A pass over users and items is done.
    Epoch,
    /// The neighbours of a share of the items are counted.
    Count,
    /// The weights of a version's models are found.
    Weigh,
    /// Held-out positives are measured.
    Evaluate,
    /// Parts are stored.
    Publish,
}

/// An immutable file of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPart {
    /// Its item slots, `[first, end)`; none for the global part.
    pub slots: Option<(u16, u16)>,
    /// Hash of its bytes; does not depend on hosts, job or version number.
    pub blake3: [u8; 32],
    pub bytes: u64,
    /// Rows in it (for the global part: rows of the model).
    pub rows: u64,
    /// The node that stored it; 0 for the global part, which the driver hands over in [`JobResult::global`].
    pub node: u64,
}

impl PublishedPart {
    /// Describes a part by its bytes.
    pub(crate) fn from_bytes(bytes: &[u8], slots: Option<(u16, u16)>, rows: u64, node: u64) -> Self {
        Self { slots, blake3: *blake3::hash(bytes).as_bytes(), bytes: bytes.len() as u64, rows, node }
    }
}

/// Sizes of what was trained on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetCounts {
    /// Users with at least one positive.
    pub users: u64,
    /// Items with at least one positive.
    pub items: u64,
    /// Pairs trained on.
    pub positives: u64,
    /// Pairs held out.
    pub held_out: u64,
    /// Users with more items than count ([`JobSettings::history_max`]).
    pub truncated_users: u64,
    /// Their pairs that do not count.
    pub truncated_positives: u64,
    /// Whether a user has times, contexts or attributes, or an item has content. Only known where the family is
    /// provisional and the input is counted.
    pub has_side_information: bool,
}

impl DatasetCounts {
    /// Adds what another host has; items are their owners' to count.
    pub(crate) fn add(&mut self, host: DatasetCounts) {
        self.users += host.users;
        self.positives += host.positives;
        self.held_out += host.held_out;
        self.truncated_users += host.truncated_users;
        self.truncated_positives += host.truncated_positives;
        self.has_side_information |= host.has_side_information;
    }
}

/// A finished job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobResult {
    /// The 64 item parts by slot, then the global one.
    pub parts: Vec<PublishedPart>,
    /// Bytes of the global part, for the caller to store.
    pub global: Bytes,
    /// One a cut-off when the job measured; none where nobody had enough positives to hold any out.
    pub reports: Vec<EvaluationReport>,
    /// With the live version, where something newer than that was held out.
    pub comparison: Option<LiveComparison>,
    /// Baseline results; `None` if no user was evaluated.
    pub baseline: Option<PopularityBaseline>,
    /// Figures that only its family has, by name.
    pub metrics: BTreeMap<String, f64>,
    /// The size of the published model's training data.
    pub counts: DatasetCounts,
    /// The objective after each pass of the published model.
    pub losses: Vec<f64>,
    /// Bytes pulled between hosts over the whole job.
    pub bytes_pulled: u64,
}
