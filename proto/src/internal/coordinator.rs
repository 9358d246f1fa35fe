//! Requests from members to the coordinator. Any coordinator accepts a request; a follower answers `NotLeader` with a
//! hint.

use docent_types::catalog::{Activation, Job, ModelPart, Replica, Step, TrafficSplit};
use docent_types::health::Problem;
use docent_types::import::Import;
use docent_types::placement::{PlacementChange, PlannedMove};
use docent_types::schedule::Schedule;
use docent_types::schema::Schema;
use docent_types::steering::ScenarioChanges;
use docent_types::study::Study;
use docent_types::training::{Algorithm, TrainSettings};
use docent_types::{ClusterId, NodeId, Position, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A request to the coordinator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// A new node asks in with the cluster's token, or a known one returns.
    Join(Join),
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
    Place {
        change: PlacementChange,
        /// Only tell what it would lead to.
        is_dry_run: bool,
    },
    /// Training that begins by itself from now on.
    SetSchedule(Schedule),
    /// It no longer does.
    RemoveSchedule(String),
    /// The events ever accepted by the user shards that a node leads, told while a schedule waits for events.
    TellEvents {
        node: NodeId,
        /// By user shard.
        events: Vec<(ShardId, u64)>,
    },
    /// Search for settings.
    SetStudy(Study),
    /// Forget a search and end its trial.
    RemoveStudy(String),
    /// A node whose process has just started asks, before it opens a replica, whether its disk has what it had.
    Return {
        node: NodeId,
        /// The last log index of each shard on the node's disk.
        logs: Vec<(ShardId, u64)>,
    },
    /// A coordinator asks another one how it stands. Every coordinator answers.
    Greet(Greeting),
    /// Lists problems that need an operator's attention; see `docent_types::health`.
    Problems,
    /// Replaces the schema. The given revision must be that of the schema being replaced.
    SetSchema(Schema),
    /// An import begins, or what became of it.
    RecordImport(Import),
    ChangeScenarios(ScenarioChanges),
    /// Starts, changes or ends the split.
    SetSplit(Option<TrafficSplit>),
}

/// See [`Request::Join`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Join {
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

/// See [`Request::Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub node: NodeId,
    /// Versions that this node's replicas hold, verified and probed.
    pub staged: Vec<(u64, Vec<ShardId>)>,
    /// Versions that it cannot stage, and why.
    pub refused: Vec<(u64, String)>,
    /// The replicas that it has, each as it is.
    pub replicas: Vec<ReplicaReport>,
    /// Replicas of the catalog's graves that are gone from its disk.
    pub buried: Vec<ReplicaId>,
    /// The settings whose limits this node has reached within the last minute.
    pub limits: Vec<String>,
    /// Types of events that came to this node within the last day although the schema does not declare them.
    pub undeclared: Vec<String>,
}

/// A replica as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub shard: ShardId,
    pub replica: ReplicaId,
    pub condition: Condition,
}

/// A replica's role or failure, as reported by its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Running, but not the leader.
    Follows,
    /// Leads its group.
    Leads(Membership),
    /// Can never take part again, and why: its log or its state is damaged or gone.
    Lost(String),
}

/// A group's membership as its leader has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The leader's term.
    pub term: u64,
    /// The log index of the membership.
    pub index: u64,
    /// Whether that entry is committed, and no change of voters is half done: only then the rest is a fact.
    pub is_settled: bool,
    pub voters: Vec<Replica>,
    /// The log index up to which each replica is known to have what is committed.
    pub acknowledged: Vec<(ReplicaId, u64)>,
    /// The commit index.
    pub committed: u64,
}

/// See [`Request::ReportJob`].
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
    Step(Step),
    /// Fixes the data-dependent settings for this attempt and all later ones.
    Decided(Algorithm),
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
    pub cut: Vec<Position>,
    /// The model's rows, partitioned by slot range.
    pub parts: Vec<ModelPart>,
    /// Gramian and the rest.
    pub global: ModelPart,
    /// Held-out metrics and counts.
    pub metrics: BTreeMap<String, f64>,
}

/// See [`Request::Greet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The sender of the greeting.
    pub coordinator: NodeId,
    /// The replica of the catalog that lies in its directory.
    pub replica: u64,
    /// Whether that replica wants to be taken into the group, in place of the one that this coordinator had before.
    pub is_new: bool,
}

/// A coordinator's state, sent in reply to a [`Greeting`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GreetReply {
    /// The replica in its directory.
    pub replica: u64,
    /// Whether that has a log. A cluster is born where none has.
    pub has_log: bool,
    /// The leader's record of the sender; only a leader sets it.
    pub of_you: Option<Known>,
}

/// A coordinator's replica as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    /// Whether it belongs to the group.
    pub is_member: bool,
    /// The log index up to which it once had what is committed.
    pub acknowledged: Option<u64>,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// Reply to `Join`.
    Joined {
        cluster: ClusterId,
        /// The node's id.
        node: NodeId,
    },
    /// To `Heartbeat`, `ReportJob`, `TellEvents` and changes of schedules and studies: the catalog's index, so that a watcher knows when it lags.
    Index(u64),
    /// To `StartTraining` and `CancelJob`.
    Job(Box<Job>),
    /// To `Activate` and `Rollback`.
    Activated(Activation),
    /// To `Place`: the moves that it leads to.
    Moves(Vec<PlannedMove>),
    /// Reply to `Return`.
    Outdated {
        /// Replicas whose logs were longer once, and how long. They must not take part again.
        replicas: Vec<(ShardId, ReplicaId, u64)>,
        /// Whether there may be more in a moment: a shard has to have another leader before one of its replicas can be spared.
        is_open: bool,
    },
    /// Reply to `Greet`.
    Greeted(GreetReply),
    /// To `Problems`, the worst first.
    Problems(Vec<Problem>),
    /// To `SetSchema`: the revision that has these types.
    Revision(u64),
    /// To `RecordImport`: its number.
    Import(u32),
}

/// A catalog watch: the stream opens with the catalog as it is and goes on with each newer one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Watch {
    /// The index that the watcher has.
    pub after: u64,
}
