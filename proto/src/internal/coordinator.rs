//! Requests from members to the coordinator. Any coordinator accepts a request; a follower answers `NotLeader` with a
//! hint.

use docent_types::health::HealthProblem;
use docent_types::import::ImportEntry;
use docent_types::metadata::{ModelActivation, ModelPart, ProgressSample, ReplicaPlacement, TrafficSplit, TrainingJob};
use docent_types::placement::{PlacementChange, PlannedMove};
use docent_types::rules::ScenarioChanges;
use docent_types::schedule::TrainingSchedule;
use docent_types::schema::Schema;
use docent_types::study::Study;
use docent_types::training::{AlgorithmSettings, TrainSettings};
use docent_types::{ClusterId, LogPosition, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A request to the coordinator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CoordinatorRequest {
    /// A new node asks in with the cluster's token, or a known one returns.
    Join(JoinRequest),
    /// A node is alive, and what it has staged.
    Heartbeat(Heartbeat),
    /// A status report from a job's driver.
    ReportJob(JobReport),
    /// Queue a training job.
    StartTraining(TrainSettings),
    /// End a job.
    CancelJob(u64),
    /// Make a staged or retired version live.
    Activate(u64),
    /// Make the previous version live.
    Rollback,
    /// Change where replicas live.
    ChangePlacement {
        change: PlacementChange,
        /// Only tell what it would lead to.
        is_dry_run: bool,
    },
    /// Training that begins by itself from now on.
    SetSchedule(TrainingSchedule),
    /// It no longer does.
    RemoveSchedule(String),
    /// The events ever accepted by the user shards that a node leads, told while a schedule waits for events.
    ReportEventCounts {
        node: NodeId,
        /// By user shard.
        events: Vec<(ShardId, u64)>,
    },
    /// Search for settings.
    SetStudy(Study),
    /// Forget a search and end its trial.
    RemoveStudy(String),
    /// A node whose process has just started asks, before it opens a replica, whether its disk has what it had.
    CheckReplicaLogs {
        node: NodeId,
        /// The last log index of each shard on the node's disk.
        logs: Vec<(ShardId, u64)>,
    },
    /// A coordinator asks another one how it stands. Every coordinator answers.
    Handshake(HandshakeRequest),
    /// Lists problems that need an operator's attention; see `docent_types::health`.
    ListProblems,
    /// Replaces the schema. The given revision must be that of the schema being replaced.
    SetSchema(Schema),
    /// An import begins, or what became of it.
    RecordImport(ImportEntry),
    ChangeScenarios(ScenarioChanges),
    /// Starts, changes or ends the split.
    SetSplit(Option<TrafficSplit>),
}

/// See [`CoordinatorRequest::Join`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The cluster's join token.
    pub token: String,
    /// A random number that a node draws once and keeps: a repeated join (its first answer was lost) gets the same id.
    pub nonce: u128,
    /// The node's previous identity, read from its data directory.
    pub previous: Option<(ClusterId, NodeId)>,
    /// Its internal address.
    pub internal_addr: String,
    /// Its query address.
    pub query_addr: String,
    /// Its failure zone.
    pub zone: String,
}

/// See [`CoordinatorRequest::Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub node: NodeId,
    /// Versions that this node's replicas hold, verified and probed.
    pub staged_versions: Vec<(u64, Vec<ShardId>)>,
    /// Versions that it cannot stage, and why.
    pub failed_versions: Vec<(u64, String)>,
    /// The replicas that it has, each as it is.
    pub replicas: Vec<ReplicaReport>,
    /// Replicas of the catalog's graves that are gone from its disk.
    pub deleted_replicas: Vec<ReplicaId>,
    /// The settings whose limits this node has reached within the last minute.
    pub reached_limits: Vec<String>,
    /// Types of events that came to this node within the last day although the schema does not declare them.
    pub undeclared_types: Vec<String>,
}

/// A replica as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub shard: ShardId,
    pub replica: ReplicaId,
    pub condition: ReplicaCondition,
}

/// A replica's role or failure, as reported by its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaCondition {
    /// Running, but not the leader.
    Follower,
    /// Leads its group.
    Leader(GroupMembership),
    /// Can never take part again, and why: its log or its state is damaged or gone.
    Lost(String),
}

/// A group's membership as its leader has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMembership {
    /// The leader's term.
    pub term: u64,
    /// The log index of the membership.
    pub index: u64,
    /// Whether that entry is committed, and no change of voters is half done: only then the rest is a fact.
    pub is_stable: bool,
    pub voters: Vec<ReplicaPlacement>,
    /// The log index up to which each replica is known to have what is committed.
    pub acknowledged: Vec<(ReplicaId, u64)>,
    /// The commit index.
    pub commit_index: u64,
}

/// See [`CoordinatorRequest::ReportJob`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobReport {
    pub job: u64,
    /// The attempt; a report of an older one is dropped.
    pub epoch: u64,
    pub driver: NodeId,
    pub update: JobUpdate,
}

/// A job's progress or outcome, as reported by its driver.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobUpdate {
    /// It goes on.
    Progress(ProgressSample),
    /// Fixes the data-dependent settings for this attempt and all later ones.
    SettingsResolved(AlgorithmSettings),
    /// This attempt failed.
    Failed {
        error: String,
        /// Whether another attempt may succeed.
        is_retryable: bool,
    },
    /// It made a model.
    Finished(TrainedModel),
    /// A node gets only `percent` of the processor time that the job wants there, or enough again (`None`). Any node may
    /// report this for the current attempt.
    LowCpuShare { node: NodeId, percent: Option<u8> },
}

/// The output of a successful training job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainedModel {
    /// The log positions at which the training data was cut.
    pub snapshot_positions: Vec<LogPosition>,
    /// The model's rows, partitioned by slot range.
    pub parts: Vec<ModelPart>,
    /// Gramian and the rest.
    pub global: ModelPart,
    /// Held-out metrics and counts.
    pub metrics: BTreeMap<String, f64>,
}

/// See [`CoordinatorRequest::Handshake`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeRequest {
    /// The sender of the greeting.
    pub coordinator: NodeId,
    /// The replica of the catalog that lies in its directory.
    pub replica: u64,
    /// Whether that replica wants to be taken into the group, in place of the one that this coordinator had before.
    pub is_new: bool,
}

/// A coordinator's state, sent in reply to a [`HandshakeRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeResponse {
    /// The replica in its directory.
    pub replica: u64,
    /// Whether that has a log. A cluster is born where none has.
    pub has_log: bool,
    /// The leader's record of the sender; only a leader sets it.
    pub peer_record: Option<PeerRecord>,
}

/// A coordinator's replica as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    /// Whether it belongs to the group.
    pub is_member: bool,
    /// The log index up to which it once had what is committed.
    pub acknowledged: Option<u64>,
}

/// The answer to a [`CoordinatorRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CoordinatorResponse {
    /// Reply to `Join`.
    Joined {
        cluster: ClusterId,
        /// The node's id.
        node: NodeId,
    },
    /// To `Heartbeat`, `ReportJob`, `ReportEventCounts` and changes of schedules and studies: the catalog's index, so that a watcher knows when it lags.
    MetadataIndex(u64),
    /// To `StartTraining` and `CancelJob`.
    Job(Box<TrainingJob>),
    /// To `Activate` and `Rollback`.
    Activated(ModelActivation),
    /// To `ChangePlacement`: the moves that it leads to.
    Moves(Vec<PlannedMove>),
    /// Reply to `CheckReplicaLogs`.
    StaleReplicas {
        /// Replicas whose logs were longer once, and how long. They must not take part again.
        replicas: Vec<(ShardId, ReplicaId, u64)>,
        /// Whether there may be more in a moment: a shard has to have another leader before one of its replicas can be spared.
        may_have_more: bool,
    },
    /// Reply to `Handshake`.
    Handshake(HandshakeResponse),
    /// To `Problems`, the worst first.
    Problems(Vec<HealthProblem>),
    /// To `SetSchema`: the revision that has these types.
    SchemaRevision(u64),
    /// To `RecordImport`: its number.
    ImportNumber(u32),
}

/// A catalog watch: the stream opens with the catalog as it is and goes on with each newer one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatchRequest {
    /// The index that the watcher has.
    pub after_index: u64,
}
