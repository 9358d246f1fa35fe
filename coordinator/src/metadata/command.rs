//! The entries of the coordinator's log and what they answer.
//!
//! Whatever a clock, a random number or a setting decides is in the command: the proposer put it there.

use docent_proto::internal::coordinator::TrainedModel;
use docent_types::import::ImportEntry;
use docent_types::metadata::{
    ClusterConfig, ModelActivation, ProgressSample, ReplicaPlacement, TrafficSplit, TrainingJob,
};
use docent_types::placement::{MoveCause, NodeState};
use docent_types::rules::ScenarioChanges;
use docent_types::schedule::TrainingSchedule;
use docent_types::schema::Schema;
use docent_types::study::Study;
use docent_types::training::{AlgorithmSettings, TrainSettings};
use docent_types::{ClusterId, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

/// One entry of the coordinator's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CoordinatorCommand {
    /// The cluster is born with this identity; the first one counts, every later one answers the first.
    Bootstrap(ClusterConfig),
    /// Every coordinator and its internal address.
    RegisterCoordinators(Vec<(NodeId, String)>),
    /// A node comes in or comes back.
    Join(JoinCommand),
    /// Members whose liveness changed.
    SetAlive(Vec<(NodeId, bool)>),
    /// The initial placement over the nodes that are alive in the catalog; once.
    PlaceShards,
    /// A training job.
    QueueJob {
        settings: TrainSettings,
        /// The proposer's clock.
        now_ms: i64,
    },
    /// The next attempt of a job.
    AssignJob {
        job: u64,
        /// The new attempt, one more than the last.
        epoch: u64,
        driver: NodeId,
    },
    /// The current attempt goes on.
    RecordJobStep {
        attempt: JobAttempt,
        step: ProgressSample,
    },
    /// Records that a running job is short of processor time on a node, or no longer is.
    SetLowCpuShare {
        attempt: JobAttempt,
        node: NodeId,
        percent: Option<u8>,
    },
    /// The current attempt has counted its input, and what the job's settings left to the data is decided.
    ResolveJobSettings {
        attempt: JobAttempt,
        /// The family with all of its settings.
        algorithm: AlgorithmSettings,
    },
    /// The current attempt failed.
    FailJobAttempt {
        attempt: JobAttempt,
        error: String,
        /// Whether another attempt may succeed.
        is_retryable: bool,
    },
    /// Ends a queued or running job.
    CancelJob(u64),
    /// The current attempt made a model.
    RegisterModel {
        attempt: JobAttempt,
        trained: TrainedModel,
        /// The proposer's clock.
        now_ms: i64,
    },
    /// A node's replicas of these shards hold, verified and probed a version.
    MarkStaged {
        node: NodeId,
        version: u64,
        /// Its replicas of which shards.
        shards: Vec<ShardId>,
    },
    /// A node cannot stage a version.
    RejectVersion {
        node: NodeId,
        version: u64,
        error: String,
    },
    /// Enough replicas staged a validated version.
    Stage(u64),
    /// A version that is not live cannot be used.
    FailModel {
        version: u64,
        error: String,
    },
    /// Makes a version live everywhere, as it was to be once it is staged.
    AutoActivate(u64),
    /// The same because somebody says so: no version that is there by now goes live by itself after that.
    ActivateManually(u64),
    /// Makes the version before the live one live again.
    Rollback,
    /// Retires staged versions beyond a number and forgets records beyond another, oldest first; never the live version
    /// nor its rollback target.
    RetireOldVersions {
        /// Staged versions that stay.
        staged_max: u32,
        /// Retired and failed records that stay.
        records_max: u32,
    },
    /// A node's replicas of these shards no longer hold a version: it restarted, or gave the version up.
    Unstage {
        node: NodeId,
        version: u64,
        /// Its replicas of which shards.
        shards: Vec<ShardId>,
    },
    /// Sets a node's state, which determines whether it may hold replicas.
    SetNodeState {
        node: NodeId,
        state: NodeState,
    },
    /// A replica of a shard moves, or one is added. The new replica's id is made of this entry's index.
    BeginMove {
        shard: ShardId,
        /// The replica that goes.
        old: Option<ReplicaId>,
        /// The node that receives the new replica.
        to: NodeId,
        cause: MoveCause,
    },
    /// A shard's change is given up.
    CancelMove(ShardId),
    /// A group's committed membership, as its leader reported it.
    ObserveMembership {
        shard: ShardId,
        /// The log index of the membership.
        index: u64,
        /// The group's voters.
        replicas: Vec<ReplicaPlacement>,
    },
    /// Replicas that a node has destroyed.
    ReplicasDeleted {
        node: NodeId,
        replicas: Vec<ReplicaId>,
    },
    /// A removed node has nothing any more and is no member from now on.
    RemoveNode(NodeId),
    /// Training that begins by itself from now on; one of the same name does this instead.
    SetSchedule {
        schedule: TrainingSchedule,
        /// The proposer's clock.
        now_ms: i64,
    },
    /// It no longer begins by itself.
    RemoveSchedule(String),
    /// The next job of a schedule that is due.
    QueueScheduledJob {
        name: String,
        /// The number of this run, one more than the last.
        run: u64,
        /// The proposer's clock.
        now_ms: i64,
        /// The items' events, where the proposer knows them.
        events: Option<u64>,
    },
    /// A search for settings.
    SetStudy {
        study: Study,
        /// The proposer's clock.
        now_ms: i64,
    },
    /// Forgets a search and ends its trial.
    RemoveStudy(String),
    /// The next trial of a study, or when all are over the job with the best settings.
    StartTrial {
        name: String,
        /// The number of the trial, from 0.
        trial: u32,
        /// The values of the space's dimensions; empty for the settings as they were given.
        values: Vec<f64>,
        /// The proposer's clock.
        now_ms: i64,
    },
    /// The job of a trial is over.
    FinishTrial {
        name: String,
        trial: u32,
    },
    /// Replaces the schema. The given revision must be that of the schema being replaced.
    SetSchema(Schema),
    /// An import begins, or what became of it.
    RecordImport(ImportEntry),
    ChangeScenarios(ScenarioChanges),
    /// Starts, changes or ends the split.
    SetTrafficSplit(Option<TrafficSplit>),
}

/// See [`CoordinatorCommand::Join`]. The proposer has verified the token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCommand {
    /// The token's id.
    pub token_id: u128,
    /// Drawn once by the node and kept in its data directory.
    pub nonce: u128,
    /// The node's previous identity, read from its data directory.
    pub previous_identity: Option<(ClusterId, NodeId)>,
    /// Its internal address.
    pub internal_addr: String,
    /// Its query address.
    pub query_addr: String,
    /// Its failure zone.
    pub zone: String,
}

/// An attempt of a job: the fence against drivers of older ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAttempt {
    pub job: u64,
    /// Distinguishes attempts of the same job.
    pub epoch: u64,
    pub driver: NodeId,
}

/// The result of an accepted command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CommandOutput {
    /// Nothing to say.
    Done,
    /// To `Bootstrap`: the identity that counts.
    Bootstrapped(ClusterConfig),
    /// Reply to `Join`.
    Joined {
        cluster: ClusterId,
        /// The node's id.
        node: NodeId,
    },
    /// To commands about jobs.
    Job(Box<TrainingJob>),
    /// Reply to `RegisterModel`.
    Version(u64),
    /// To `AutoActivate` and `Rollback`.
    Activated(ModelActivation),
    /// To `SetSchema`: the revision that has these types.
    Revision(u64),
    /// To `RecordImport`: its number.
    Import(u32),
}

/// Accepted, or refused with a reason for a person; the same on every coordinator.
pub type CoordinatorOutcome = Result<CommandOutput, docent_types::Error>;
