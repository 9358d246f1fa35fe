//! The entries of the coordinators' Raft log, and their results.
//!
//! The proposer puts everything that depends on a clock, a random number or a setting into the command, so applying it
//! is deterministic.

use docent_proto::internal::coordinator::TrainedModel;
use docent_types::admission::{CaFingerprint, JoinTokenClaims, JoinTokenId};
use docent_types::api_key::{ApiKey, ApiKeyId};
use docent_types::arrivals::ConnectorUpdate;
use docent_types::backup::BackupReport;
use docent_types::backup::serving::ServingRecord;
use docent_types::checkout::SaleReport;
use docent_types::codec::FieldSince35;
use docent_types::collection::{CollectionChange, ReachedStorageLimit};
use docent_types::comparison::{Comparison, ComparisonProgress};
use docent_types::experiment::ExperimentChange;
use docent_types::import::ImportEntry;
use docent_types::metadata::{ClusterConfig, ModelActivation, ProgressSample, ReplicaPlacement, TrainingJob};
use docent_types::model_import::ModelUploadChange;
use docent_types::placement::{MoveCause, NodeState, ServingPlan};
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::purge::PurgeReport;
use docent_types::rules::{ScenarioChanges, ScenarioEdit};
use docent_types::schedule::TrainingSchedule;
use docent_types::schema::Schema;
use docent_types::split::{SplitId, SplitStatus, SplitTarget};
use docent_types::study::Study;
use docent_types::text_encoder::TextEncoder;
use docent_types::training::{AlgorithmSettings, TrainSettings};
use docent_types::upgrade::BuildInfo;
use docent_types::{ClusterId, CollectionId, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

/// One entry of the coordinator's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CoordinatorCommand {
    /// Gives the cluster its identity. Only the first one takes effect; later ones return the existing identity.
    Bootstrap(ClusterConfig),
    /// Replaces the list of coordinators and their internal addresses.
    RegisterCoordinators(Vec<(NodeId, String)>),
    /// Admits a new node, or records that a known one has restarted.
    Join(JoinCommand),
    /// Records the binary that a member runs.
    RecordBuild { member: NodeId, build: BuildInfo },
    /// Sets the format of a new cluster. Has no effect on any other.
    InitializeFormat(u8),
    /// Raises the cluster's format to the newest one among the members, provided that all of them support it.
    FinalizeUpgrade,
    /// Makes a join token admit no further node.
    RevokeJoinToken(JoinTokenId),
    /// Has the nodes get certificates from the authority of a new secret, which all coordinators hold.
    IntroduceAuthority(CaFingerprint),
    /// Ends a rotation: the certificates and join tokens of this authority's secret are refused from now on.
    RetireAuthority(CaFingerprint),
    /// Marks members as alive or down.
    SetAlive(Vec<(NodeId, bool)>),
    /// Places the shards on the nodes that are alive. Has no effect once shards exist.
    PlaceShards,
    /// Queues a training job.
    QueueJob {
        settings: TrainSettings,
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Queues a job that trains from scratch, because the live version continues a chain that has become too old.
    QueueFullRun {
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Starts the next attempt of a job on a driver.
    AssignJob {
        job: u64,
        /// The number of the new attempt, which is one more than that of the last.
        epoch: u64,
        driver: NodeId,
    },
    /// Records the progress of the current attempt.
    RecordJobStep { attempt: JobAttempt, step: ProgressSample },
    /// Records that a running job is short of processor time on a node, or no longer is.
    SetLowCpuShare { attempt: JobAttempt, node: NodeId, percent: Option<u8> },
    /// Fixes the settings that depend on the data, after the current attempt has counted its input.
    ResolveJobSettings {
        attempt: JobAttempt,
        /// The algorithm with all of its settings resolved.
        algorithm: AlgorithmSettings,
    },
    /// Records that the current attempt failed, and either requeues or fails the job.
    FailJobAttempt {
        attempt: JobAttempt,
        error: String,
        /// Whether another attempt may succeed.
        is_retryable: bool,
    },
    /// Ends a queued or running job.
    CancelJob(u64),
    /// Completes a job and registers its model as a new version.
    RegisterModel {
        attempt: JobAttempt,
        trained: TrainedModel,
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Records that a node has loaded and verified a version for some of its shards.
    MarkStaged { node: NodeId, version: u64, shards: Vec<ShardId> },
    /// Records that a node cannot stage a version.
    RejectVersion { node: NodeId, version: u64, error: String },
    /// Marks a validated version as staged, because enough replicas have loaded it.
    Stage(u64),
    /// Marks a version that is not live as unusable.
    FailModel { version: u64, error: String },
    /// Makes a staged version live because its job asked for that.
    AutoActivate(u64),
    /// Makes a version live at an operator's request. No existing version is activated automatically afterwards.
    ActivateManually(u64),
    /// Makes the version before the live one live again.
    Rollback,
    /// Retires surplus staged versions and removes surplus records, oldest first. The live version and its rollback
    /// target are always retained.
    RetireOldVersions {
        /// The number of staged versions to retain.
        staged_max: u32,
        /// The number of retired and failed records to retain.
        records_max: u32,
    },
    /// Records that a node no longer has a version loaded for some of its shards.
    Unstage { node: NodeId, version: u64, shards: Vec<ShardId> },
    /// Sets a node's state, which determines whether it may hold replicas.
    SetNodeState { node: NodeId, state: NodeState },
    /// Starts moving or adding a voter. A serving replica on the target node becomes that voter. Otherwise its id is
    /// derived from this entry's log index.
    BeginMove {
        shard: ShardId,
        /// The replica to replace, or `None` to add one.
        old: Option<ReplicaId>,
        /// The node that receives the new replica.
        to: NodeId,
        cause: MoveCause,
    },
    /// Cancels a shard's replica move.
    CancelMove(ShardId),
    /// A group's committed membership, as its leader reported it.
    ObserveMembership {
        shard: ShardId,
        /// The log index of the membership.
        index: u64,
        /// The group's voters.
        replicas: Vec<ReplicaPlacement>,
    },
    /// Confirms that a node has deleted replicas that were pending deletion.
    ReplicasDeleted { node: NodeId, replicas: Vec<ReplicaId> },
    /// Drops a removed node from the membership once it hosts no replicas.
    RemoveNode(NodeId),
    /// Creates a training schedule, or replaces the one with the same name.
    SetSchedule {
        schedule: TrainingSchedule,
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Deletes a training schedule.
    RemoveSchedule(String),
    /// Queues the next job of a schedule that is due.
    QueueScheduledJob {
        name: String,
        /// The number of this run, one more than the last.
        run: u64,
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
        /// The collection's total event count, if the proposer knows it.
        events: Option<u64>,
    },
    /// Creates a hyperparameter study.
    SetStudy {
        study: Study,
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Deletes a study and cancels its running trial.
    RemoveStudy(String),
    /// Queues a study's next trial or, after the last one, the job with the best settings.
    StartTrial {
        name: String,
        /// The number of the trial, from 0.
        trial: u32,
        /// The value of each searched setting. It is empty for a trial with the study's base settings.
        values: Vec<f64>,
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Records the score of a trial whose job has finished.
    FinishTrial { name: String, trial: u32 },
    /// Replaces the schema. The given revision must be that of the schema being replaced.
    SetSchema(Schema),
    /// Adds an import to the registry, or updates its entry.
    RecordImport(ImportEntry),
    /// Creates, replaces or deletes scenarios atomically.
    ChangeScenarios(ScenarioChanges),
    /// Adds an API key.
    CreateApiKey(ApiKey),
    /// Revokes an API key.
    RevokeApiKey {
        id: ApiKeyId,
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Records when API keys were last used, in milliseconds since 1970.
    RecordApiKeyUses(Vec<(ApiKeyId, i64)>),
    /// Publishes the hash of the admin key that is derived from the cluster secret.
    SetBootstrapKey {
        hash: [u8; 32],
        /// The proposer's wall-clock time, so that all replicas apply the same time.
        now_ms: i64,
    },
    /// Starts, ends or removes an experiment, or records its results.
    ChangeExperiment(ExperimentChange),
    /// Records the time from which the first scheduled purge is counted, by the proposer's clock.
    StartPurgeSchedule { now_ms: i64 },
    /// Starts the next purge at this time, by the proposer's clock.
    StartPurge {
        now_ms: i64,
        /// Whether nodes may leave data in their files that has merely expired.
        #[serde(with = "FieldSince35::<2>")]
        is_partial: bool,
    },
    /// Records a node's progress in a purge, or that it has finished one.
    RecordPurgeReport { node: NodeId, report: PurgeReport },
    /// Records the start of a restore, or a report on a backup or on the writing of the erasure list.
    RecordBackupReport(BackupReport),
    /// Queues the split of one shard, or of all shards of a keyspace.
    QueueSplits(SplitTarget),
    /// Starts a shard's queued split. The ids of the children's replicas are derived from this entry's log index.
    StartSplit(ShardId),
    /// Cancels a shard's split.
    CancelSplit(ShardId),
    /// Replaces a split shard with its two new shards in the shard map, after one of its replicas has reported that the
    /// split is committed.
    FinishSplit { parent: ShardId, split: SplitId },
    /// Records that a parent has given up a cancelled split, as one of its replicas reported it.
    AbandonSplit { parent: ShardId, split: SplitId },
    /// Applies one record of a backup's serving state.
    RestoreServingRecord(ServingRecord),
    /// Begins a timeline with a random id. It is each leader's first command.
    BeginTimeline { id: u64, now_ms: i64 },
    /// Applies a command within one collection. A command that is not wrapped acts in the collection of the shard or
    /// key that it names, and otherwise in the default one.
    InCollection { collection: CollectionId, command: Box<CoordinatorCommand> },
    /// Applies an operator's change at this time, by the proposer's clock.
    ChangeCollections { change: CollectionChange, now_ms: i64 },
    /// Deletes a dropped collection, if that is due at this time, by the proposer's clock.
    DeleteCollection { id: CollectionId, now_ms: i64 },
    /// Records the limit on stored bytes that a collection has reached, or that it is below its limit.
    SetReachedStoredBytes { id: CollectionId, reached: Option<ReachedStorageLimit> },
    /// Changes the uploads of vectors and rankers at this time, by the proposer's clock.
    ChangeModelUploads { change: ModelUploadChange, now_ms: i64 },
    /// Applies a command about one collection, unless it makes that collection's metadata grow beyond `max_bytes`.
    WithSizeLimit { max_bytes: u64, command: Box<CoordinatorCommand> },
    /// Trains with the live version's settings, if that is due at this time, by the proposer's clock.
    QueueDailyJob { now_ms: i64 },
    /// Replaces a collection's serving groups. The ids of new replicas are derived from this entry's log index.
    SetServingPlan { collection: CollectionId, plan: ServingPlan },
    /// Like `ChangeScenarios`, and keeps what it replaces. That command keeps nothing, because its entries must
    /// have the same effect on a replica that replays them as on one that has applied them.
    EditScenarios { edit: ScenarioEdit, now_ms: i64 },
    /// Retires the held-back versions that are older than the live one.
    RetireSupersededVersions,
    /// Records that a collection accepted events on `day`, counted from 1970, and how many it has ever accepted.
    RecordEventArrival { day: i64, event_count: u64 },
    /// Records a connector's report at this time, by the proposer's clock, or retires the connector.
    UpdateConnector { update: ConnectorUpdate, now_ms: i64 },
    /// Records when the proposer first saw events in a collection without a live version.
    RecordFirstEvents { now_ms: i64 },
    /// Queues the daily job, unless the live version or the newest job is no longer the one that the proposer saw. It
    /// replaces `QueueDailyJob` from format 35 on.
    QueueModelUpdate { settings: TrainSettings, live_version: Option<u64>, last_job: Option<u64>, now_ms: i64 },
    /// Like `ActivateManually`, provided that version `if_live` is live, where 0 stands for none.
    ActivateIfLive { version: u64, if_live: u64 },
    /// Records the machine on which a member runs.
    RecordMachine { member: NodeId, machine: String },
    /// Raises the format of a cluster that is too old for its nodes to serve. Has no effect on a newer one.
    RaiseFormat(u8),
    /// Records that checkouts or purchases have arrived, which may decide that a checkout is no sale.
    ReportSales { import: Option<u32>, report: SaleReport },
    /// Makes an upload the collection's text encoder, or removes the current one. Since format 36.
    SetTextEncoder(Option<TextEncoder>),
    /// Like `QueueJob`, for the job of a comparison. Since format 36.
    QueueComparison { settings: TrainSettings, comparison: Box<Comparison>, now_ms: i64 },
    /// Ends an attempt of a comparison, and either queues the job again or completes it. Since format 36.
    AdvanceComparison { attempt: JobAttempt, progress: ComparisonProgress },
}

impl CoordinatorCommand {
    /// Makes a command about one collection act in `collection`. The default one needs no wrapper.
    pub fn in_collection(self, collection: CollectionId) -> CoordinatorCommand {
        if collection.is_default() {
            return self;
        }
        CoordinatorCommand::InCollection { collection, command: Box::new(self) }
    }
}

/// See [`CoordinatorCommand::Join`]. The proposer has verified the token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCommand {
    /// What the join token permits, or `None` if a returning node has sent none.
    pub token: Option<JoinTokenClaims>,
    /// The proposer's wall-clock time, against which the token's expiry is checked.
    pub now_ms: i64,
    /// The hash of a random number that the node generated once and stores in its data directory. It identifies the
    /// node if it retries the join, restarts or renews its certificates.
    pub nonce: u128,
    /// The node's previous identity, read from its data directory.
    pub previous_identity: Option<(ClusterId, NodeId)>,
    /// The node's name, if it has one. A new node replaces the member that has the same.
    pub name: Option<String>,
    /// The address at which other members reach the node.
    pub internal_addr: String,
    /// The address at which clients reach the node.
    pub query_addr: String,
    /// The node's failure zone.
    pub zone: String,
    /// Names the node's data key.
    pub data_key_fingerprint: DataKeyFingerprint,
}

/// Identifies one attempt of a job. It is the fencing token that rejects reports from drivers of older attempts.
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
    /// The command has no output.
    Done,
    /// Reply to `Bootstrap`: the cluster's actual identity.
    Bootstrapped(ClusterConfig),
    /// Reply to `Join`.
    Joined {
        cluster: ClusterId,
        /// The node's id.
        node: NodeId,
    },
    /// Reply to commands that queue, assign, fail or cancel a job.
    Job(Box<TrainingJob>),
    /// Reply to `RegisterModel`.
    Version(u64),
    /// Reply to activations and rollbacks.
    Activated(ModelActivation),
    /// Reply to `SetSchema`: the schema's resulting revision.
    Revision(u64),
    /// Reply to `RecordImport`: the import's number.
    Import(u32),
    /// Reply to `QueueSplits`.
    Splits(Vec<SplitStatus>),
}

/// The output of a command, or the reason why it was rejected. It is the same on every coordinator.
pub type CoordinatorOutcome = Result<CommandOutput, docent_types::Error>;
