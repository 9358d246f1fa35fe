//! Requests from members to the coordinator. Any coordinator accepts a request; a follower responds with `NotLeader`
//! and a leader hint.

use docent_types::admission::{CertificateRequest, CertificateStatus, IssuedCertificates, JoinTokenId};
use docent_types::api_key::{ApiKey, ApiKeyId};
use docent_types::arrivals::ConnectorUpdate;
use docent_types::backup::BackupReport;
use docent_types::backup::serving::ServingRecord;
use docent_types::checkout::SaleReport;
use docent_types::codec::{FieldSince34, FieldSince35, FieldSince36};
use docent_types::collection::{CollectionChange, StoredBytes};
use docent_types::comparison::{Comparison, ComparisonProgress};
use docent_types::experiment::ExperimentChange;
use docent_types::health::{HealthProblem, HealthReport};
use docent_types::import::ImportEntry;
use docent_types::metadata::{
    MetadataPosition, ModelActivation, ModelPart, ProgressSample, ReplicaPlacement, TrainingJob,
};
use docent_types::model_import::ModelUploadChange;
use docent_types::placement::{PlacementChange, PlacementPlan};
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::purge::PurgeReport;
use docent_types::rules::{ScenarioChanges, ScenarioEdit};
use docent_types::schedule::TrainingSchedule;
use docent_types::schema::Schema;
use docent_types::split::SplitReport;
use docent_types::study::Study;
use docent_types::text_encoder::TextEncoder;
use docent_types::training::{AlgorithmSettings, TrainSettings};
use docent_types::upgrade::BuildInfo;
use docent_types::{ClusterId, CollectionId, LogPosition, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The field of the error with which a recovery asks a node for [`CoordinatorRequest::OfferMetadata`].
pub const METADATA_WANTED_FIELD: &str = "metadata_wanted";
/// The field of the error with which the coordinators reject a member that they have no record of.
pub const UNKNOWN_MEMBER_FIELD: &str = "member";

/// A request to the coordinator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CoordinatorRequest {
    /// Admits a new node that has the cluster's join token, or readmits a known one.
    Join(JoinRequest),
    /// Issues new certificates to a node. Like `Join`, it needs no valid certificate.
    RenewCertificates(RenewalRequest),
    /// Makes a join token admit no further node.
    RevokeJoinToken(JoinTokenId),
    /// Reports that a node is alive, with the state of its replicas and model versions.
    Heartbeat(Heartbeat),
    /// A status report from a job's driver.
    ReportJob(JobReport),
    /// Queues a training job.
    StartTraining(TrainSettings),
    /// Cancels the job with this id.
    CancelJob(u64),
    /// Makes a staged or retired version live.
    Activate(u64),
    /// Makes the previous version live.
    Rollback,
    /// Changes the placement of replicas.
    ChangePlacement {
        change: PlacementChange,
        /// If true, only returns the moves and splits that the change would cause.
        is_dry_run: bool,
    },
    /// Creates or replaces a training schedule.
    SetSchedule(TrainingSchedule),
    /// Removes the training schedule with this name.
    RemoveSchedule(String),
    /// Unused, because heartbeats have these counts. The variant keeps the positions of the later ones.
    ReportEventCounts {
        node: NodeId,
        /// The number of events in each user shard.
        events: Vec<(ShardId, u64)>,
    },
    /// Creates or replaces a hyperparameter study.
    SetStudy(Study),
    /// Removes a study and cancels its running trial.
    RemoveStudy(String),
    /// Checks whether a node's disk has lost acknowledged log entries. A node sends it at startup, before it opens any
    /// replica.
    CheckReplicaLogs {
        node: NodeId,
        /// The last log index of each shard on the node's disk.
        logs: Vec<(ShardId, u64)>,
    },
    /// Exchanges state between two coordinators. Followers respond to it too.
    Handshake(HandshakeRequest),
    /// Lists problems that need an operator's attention; see `docent_types::health`.
    ListProblems,
    /// Starts a purge. Repeating the request starts another one, which is harmless.
    StartPurge,
    /// Reports on a node's part of a purge.
    ReportPurge {
        node: NodeId,
        report: PurgeReport,
    },
    /// Records the start of a restore, or reports on a backup or on the writing of the erasure list.
    ReportBackups(BackupReport),
    /// Replaces the schema. The given revision must be that of the schema being replaced.
    SetSchema(Schema),
    /// Reads the cluster's time and the schema's revision, which a node confirms before it deletes expired events.
    GetTimeAndSchemaRevision,
    /// Records the start or the outcome of an import.
    RecordImport(ImportEntry),
    ChangeScenarios(ScenarioChanges),
    /// Adds an API key, whose secret stays with the sender.
    CreateApiKey(ApiKey),
    /// Revokes an API key.
    RevokeApiKey(ApiKeyId),
    /// Starts, ends or removes an experiment, or records its results.
    ChangeExperiment(ExperimentChange),
    /// Raises the cluster's format to the newest one among the members, provided that all of them support it.
    FinalizeUpgrade,
    /// Applies one record of a backup's serving state. Repeating it changes nothing.
    RestoreServingRecord(ServingRecord),
    /// Wraps another encoded request, which is refused if the coordinators lack the metadata that its sender has.
    /// Nodes send every request in this way.
    AtPosition {
        position: MetadataPosition,
        request: Vec<u8>,
    },
    /// Gives one chunk of a node's cluster metadata and its nonce to a recovery that has asked for them.
    OfferMetadata {
        nonce: u128,
        metadata: Vec<u8>,
    },
    /// Wraps an encoded request about one collection. Without it, such a request is about the default collection.
    InCollection {
        collection: CollectionId,
        request: Vec<u8>,
    },
    /// Creates or drops a collection, or changes its limits. Repeating it changes nothing.
    ChangeCollections(CollectionChange),
    /// Starts, extends or imports an upload of vectors or of a ranker.
    ChangeModelUploads(ModelUploadChange),
    /// Returns a metadata index that covers every change that has been acknowledged.
    GetMetadataIndex,
    /// Like `ChangeScenarios`, with a check of the revision.
    EditScenarios(ScenarioEdit),
    /// Records the report of a connector, or retires it.
    UpdateConnector(ConnectorUpdate),
    /// Like `Activate`, provided that version `if_live` is live. The sender checks that the cluster has format 36.
    ActivateIfLive {
        version: u64,
        if_live: u64,
    },
    /// Records that checkouts or purchases have arrived. The sender checks that the cluster has format 36.
    ReportSales {
        import: Option<u32>,
        report: SaleReport,
    },
    /// Makes an upload the collection's text encoder, or removes the current one. Since format 36.
    SetTextEncoder(Option<TextEncoder>),
    /// Queues the job of a comparison, with the settings of its first trained candidate. Since format 36.
    StartComparison {
        settings: TrainSettings,
        comparison: Box<Comparison>,
    },
}

impl CoordinatorRequest {
    /// Makes the request act in `collection`. One about the whole cluster or the default collection stays as it is.
    pub fn in_collection(self, collection: CollectionId) -> CoordinatorRequest {
        if collection.is_default() || self.is_about_cluster() {
            return self;
        }
        CoordinatorRequest::InCollection { collection, request: self.encode().to_vec() }
    }

    /// Reverses [`Self::in_collection`]. It fails only if the wrapped request cannot be decoded.
    pub fn into_collection_and_request(self) -> docent_types::Result<(CollectionId, CoordinatorRequest)> {
        match self {
            CoordinatorRequest::InCollection { collection, request } => Ok((collection, Self::decode(&request)?)),
            request => Ok((CollectionId::DEFAULT, request)),
        }
    }

    /// Returns true if the request means the same in every collection.
    pub fn is_about_cluster(&self) -> bool {
        match self {
            Self::ChangePlacement { change, .. } => {
                matches!(change, PlacementChange::Drain(_) | PlacementChange::Resume(_) | PlacementChange::Remove(_))
            }
            Self::ReportBackups(report) => !matches!(report, BackupReport::Restoring { .. }),
            Self::Join(_)
            | Self::RenewCertificates(_)
            | Self::RevokeJoinToken(_)
            | Self::Heartbeat(_)
            | Self::ReportEventCounts { .. }
            | Self::CheckReplicaLogs { .. }
            | Self::Handshake(_)
            | Self::ListProblems
            | Self::StartPurge
            | Self::ReportPurge { .. }
            | Self::FinalizeUpgrade
            | Self::AtPosition { .. }
            | Self::OfferMetadata { .. }
            | Self::ChangeCollections(_) => true,
            // A request that is wrapped again is refused, so it cannot escape from the collection of its sender.
            _ => false,
        }
    }
}

/// See [`CoordinatorRequest::Join`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// A join token. It is empty if the node has joined before.
    pub token: String,
    /// A random number that a node draws once and stores, so that a join repeated after a lost response gets the same
    /// id. It is a secret, because it authenticates the node whenever it asks for certificates.
    pub nonce: u128,
    /// The node's previous identity, read from its data directory.
    pub previous: Option<(ClusterId, NodeId)>,
    /// The node's setting `name`. A new node replaces the member that has the same. While that would be unsafe, the
    /// request fails with `Conflict` and the field `name`, and should be repeated.
    pub name: Option<String>,
    /// The address at which other members reach the node.
    pub internal_addr: String,
    /// The address at which clients reach the node.
    pub query_addr: String,
    /// The node's failure zone.
    pub zone: String,
    /// Names the node's data key, which must be that of the other nodes.
    pub data_key_fingerprint: DataKeyFingerprint,
    pub certificate_request: CertificateRequest,
}

/// See [`CoordinatorRequest::RenewCertificates`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RenewalRequest {
    pub node: NodeId,
    /// The nonce with which the node joined.
    pub nonce: u128,
    pub certificate_request: CertificateRequest,
}

/// See [`CoordinatorRequest::Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub node: NodeId,
    /// The binary that the member runs.
    pub build: Option<BuildInfo>,
    /// The state of the member's newest certificate.
    pub certificate: Option<CertificateStatus>,
    /// The model versions that this node's replicas have loaded, verified and tested. Each version counts in the
    /// collection of its shards, so a number may appear more than once.
    pub staged_versions: Vec<(u64, Vec<ShardId>)>,
    /// The condition of each replica that the node hosts.
    pub replicas: Vec<ReplicaReport>,
    /// The replicas pending deletion that the node has removed from its disk.
    pub deleted_replicas: Vec<ReplicaId>,
    /// The settings whose limits this node has reached within the last minute.
    pub reached_limits: Vec<String>,
    /// The last uses of API keys on this node that the cluster metadata lacks, in milliseconds since 1970.
    pub key_uses: Vec<(ApiKeyId, i64)>,
    /// The state of the splits in which this node's replicas are the parent.
    pub splits: Vec<(ShardId, SplitReport)>,
    /// The approximate number of events or items in each shard that this node leads.
    pub shard_sizes: Vec<(ShardId, u64)>,
    /// The reports that are not empty.
    #[serde(with = "FieldSince34::<13>")]
    pub collection_reports: BTreeMap<CollectionId, CollectionReport>,
    /// The size of each shard that this node leads, if its collection has a limit on stored bytes.
    #[serde(with = "FieldSince34::<14>")]
    pub stored_bytes: Vec<(ShardId, StoredBytes)>,
    /// It is `None` from a coordinator.
    #[serde(with = "FieldSince34::<15>")]
    pub serving: Option<ServingReport>,
    /// It is `None` unless the node's disk is filling up steadily.
    #[serde(with = "FieldSince35::<16>")]
    pub days_until_disk_full: Option<u64>,
    /// The problems that only the node can detect. The leader adds the node's id.
    #[serde(with = "FieldSince35::<17>")]
    pub problems: Vec<HealthProblem>,
    /// The member's wall clock, in milliseconds since 1970.
    #[serde(with = "FieldSince35::<18>")]
    pub now_ms: Option<i64>,
    /// About how many of the events in `shard_sizes` are no longer stored. A new leader leaves its shard out at first.
    #[serde(with = "FieldSince35::<19>")]
    pub removed_events: Vec<(ShardId, u64)>,
    /// The machine on which the member runs, if it knows that.
    #[serde(with = "FieldSince36::<20>")]
    pub machine: Option<String>,
    /// The shards in `shard_sizes` whose events are being migrated to blocks, each with the percentage that is done.
    #[serde(with = "FieldSince36::<21>")]
    pub migration_progress: Vec<(ShardId, u8)>,
}

/// What the coordinators need from a node to plan the serving groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServingReport {
    /// The memory for the item replicas of all collections.
    pub catalog_bytes_max: u64,
    /// The collections for which clients have asked this node for lists within the last minute.
    pub queried_collections: Vec<CollectionId>,
}

/// What has gone wrong in one collection on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionReport {
    /// The versions that the node cannot stage, each with the reason.
    pub failed_versions: Vec<(u64, String)>,
    /// The event types that the node received within the last day although the schema does not declare them.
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
    /// The replica is intact and is not the leader.
    Follower,
    /// The replica is the leader of its Raft group, which has this membership.
    Leader(GroupMembership),
    /// The replica can never rejoin its group, because its log or state is corrupt or missing. Holds the reason.
    Lost(String),
}

/// A Raft group's membership as seen by its leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMembership {
    /// The leader's term.
    pub term: u64,
    /// The log index of the membership.
    pub index: u64,
    /// True if that entry is committed and no change of voters is in progress. Only then can `voters` be relied on.
    pub is_stable: bool,
    pub voters: Vec<ReplicaPlacement>,
    /// The committed log index that each replica has acknowledged.
    pub acknowledged: Vec<(ReplicaId, u64)>,
    /// The commit index.
    pub commit_index: u64,
}

/// See [`CoordinatorRequest::ReportJob`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobReport {
    pub job: u64,
    /// The job's attempt number. Reports from older attempts are ignored.
    pub epoch: u64,
    pub driver: NodeId,
    pub update: JobUpdate,
}

/// A job's progress or outcome, as reported by its driver.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobUpdate {
    /// The job is still running.
    Progress(ProgressSample),
    /// Fixes the data-dependent settings for this attempt and all later ones.
    SettingsResolved(AlgorithmSettings),
    /// This attempt failed.
    Failed {
        error: String,
        /// Whether another attempt may succeed.
        is_retryable: bool,
    },
    /// The job has produced a model.
    Finished(TrainedModel),
    /// Reports that a node gets only `percent` of the CPU time that the job needs there, or with `None` that it gets
    /// enough again. Any node may report this for the current attempt.
    LowCpuShare { node: NodeId, percent: Option<u8> },
    /// This attempt of a comparison has ended. Since format 36.
    Compared(ComparisonProgress),
}

/// The output of a successful training job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainedModel {
    /// The log positions of the training snapshot.
    pub snapshot_positions: Vec<LogPosition>,
    /// The model's rows, partitioned by slot range.
    pub parts: Vec<ModelPart>,
    /// The part that every node loads, such as the Gramian.
    pub global: ModelPart,
    /// Held-out metrics and counts.
    pub metrics: BTreeMap<String, f64>,
}

/// See [`CoordinatorRequest::Handshake`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeRequest {
    /// The sender.
    pub coordinator: NodeId,
    /// The id of the cluster metadata replica in the sender's data directory.
    pub replica: u64,
    /// True if that replica asks to join the group in place of the sender's previous one.
    pub is_new: bool,
}

/// A coordinator's state, sent in reply to a [`HandshakeRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeResponse {
    /// The id of the replica in the responder's data directory.
    pub replica: u64,
    /// True if that replica has a log. A cluster is bootstrapped only if no coordinator has one.
    pub has_log: bool,
    /// The leader's record of the sender; only a leader sets it.
    pub peer_record: Option<PeerRecord>,
}

/// A coordinator's replica as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    /// Whether it belongs to the group.
    pub is_member: bool,
    /// The highest committed log index that the replica has ever acknowledged.
    pub acknowledged: Option<u64>,
}

/// The response to a [`CoordinatorRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CoordinatorResponse {
    /// Reply to `Join`.
    Joined {
        cluster: ClusterId,
        /// The node's id.
        node: NodeId,
        /// The node's certificates from each authority that it must trust, newest first.
        certificates: Vec<IssuedCertificates>,
    },
    /// Reply to `RenewCertificates`, with the certificates as in `Joined`.
    Certificates(Vec<IssuedCertificates>),
    /// Reply to `Heartbeat`, `ReportJob` and changes of schedules and studies. Holds the log index
    /// of the cluster metadata, so that a watcher can tell when it lags.
    MetadataIndex(u64),
    /// Reply to `StartTraining` and `CancelJob`.
    Job(Box<TrainingJob>),
    /// Reply to `Activate` and `Rollback`.
    Activated(ModelActivation),
    /// Reply to `ChangePlacement`.
    Placement(PlacementPlan),
    /// Reply to `CheckReplicaLogs`.
    StaleReplicas {
        /// The replicas whose logs have lost entries, each with the index that it once had. They must not rejoin their
        /// groups.
        replicas: Vec<(ShardId, ReplicaId, u64)>,
        /// True if more may follow shortly, because a shard needs a new leader before one of its replicas can be
        /// removed.
        may_have_more: bool,
    },
    /// Reply to `Handshake`.
    Handshake(HandshakeResponse),
    /// Reply to `ListProblems`.
    Problems(HealthReport),
    /// Reply to `GetTimeAndSchemaRevision`. The times are those of a `ClusterTime`.
    TimeAndSchemaRevision {
        /// The confirmed time.
        now_ms: i64,
        schema_revision: u64,
        #[serde(with = "FieldSince35::<3>")]
        latest_ms: Option<i64>,
    },
    /// Reply to `SetSchema`, with the resulting revision.
    SchemaRevision(u64),
    /// Reply to `RecordImport`, with the import's number.
    ImportNumber(u32),
    /// Reply to `FinalizeUpgrade`, with the resulting format.
    ClusterFormat(u8),
}

/// Opens a stream that sends the current cluster metadata and then each newer state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatchRequest {
    /// The log index of the metadata that the watcher already has.
    pub after_index: u64,
}
