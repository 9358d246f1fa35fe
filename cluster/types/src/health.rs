//! Problems that need an operator's attention. The coordinators' leader detects them and `docent status` shows them.

use crate::codec::FieldSince34;
use crate::collection::CollectionId;
use crate::id::NodeId;
use crate::shard::ShardId;
use crate::split::SplitProgress;
use serde::de::value::{Error as DecodeError, U32Deserializer};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The field of the error that refuses a shard's recovery until the coordinators have marked its lost nodes as down.
pub const UNCONFIRMED_LOSS_FIELD: &str = "unconfirmed_loss";

/// Kinds of problem, which sort with the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthProblemKind {
    /// A shard cannot accept writes.
    NoWrites,
    /// The responding node cannot reach a leader of the coordinators, which detects most other problems.
    CoordinatorsUnreachable,
    /// A shard or the coordinator group would lose quorum if one more member failed, or a shard has fewer replicas than
    /// were configured.
    UnderReplicated,
    /// A replica is behind its leader.
    ReplicaLagging,
    /// A member has stopped sending heartbeats.
    MemberDown,
    /// A member has failed to renew its certificate for a long time.
    CertificateOverdue,
    /// A rotation of the cluster secret has begun and is waiting for some members.
    SecretRotation,
    /// A replica move is taking unusually long.
    SlowMove,
    /// A split cannot continue, because one of its new shards has no quorum.
    SplitStalled,
    /// A node's purge keeps failing or is overdue.
    PurgeStalled,
    /// The erasure list of the latest purge could not be written to the backup location.
    ErasureListOutdated,
    /// The latest scheduled backup has failed.
    BackupFailed,
    /// No backup has succeeded for two intervals of the schedule.
    BackupOverdue,
    /// A node cannot serve the live model version.
    ModelLoadFailed,
    /// A model version that was meant to go live is held back.
    HeldBack,
    /// A node rejects clients or writes because it has reached one of its limits.
    AtLimit,
    /// Events are arriving whose type the schema does not declare.
    UndeclaredTypes,
    /// A shard has grown so large that it should be split.
    SplitAdvised,
    /// Some members support a newer format than the cluster writes.
    UpgradeNotFinalized,
    /// The coordinators respond, but lack the nodes' metadata: they are empty, an old copy, or another cluster's.
    CoordinatorsForeign,
    /// A cluster that is in use has no item that it may recommend.
    EmptyCatalog,
    /// One item has come to be first in most lists. The responding node detects this and the next.
    FirstPlaceTaken,
    /// Lists reach the goal less often than under the version before.
    GoalDeclined,
    /// The restore of a collection is running, was interrupted or has failed.
    RestoreUnfinished,
    /// At its recent rate, a node's disk will be full within two months.
    DiskFullSoon,
}

impl Ord for HealthProblemKind {
    fn cmp(&self, other: &Self) -> Ordering {
        self.severity_rank().cmp(&other.severity_rank())
    }
}

impl PartialOrd for HealthProblemKind {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl HealthProblemKind {
    /// The positions in the enum are part of the wire format, so an appended kind names the one that it follows.
    fn severity_rank(self) -> (u8, u8) {
        let follows = match self {
            HealthProblemKind::CoordinatorsForeign
            | HealthProblemKind::EmptyCatalog
            | HealthProblemKind::RestoreUnfinished => HealthProblemKind::CoordinatorsUnreachable,
            HealthProblemKind::DiskFullSoon => HealthProblemKind::AtLimit,
            kind => kind,
        };
        (follows as u8, self as u8)
    }

    /// Returns every kind. They are decoded from their positions in the enum, so that no list can miss a new one.
    pub fn all() -> impl Iterator<Item = HealthProblemKind> {
        (0..).map_while(|position| HealthProblemKind::deserialize(U32Deserializer::<DecodeError>::new(position)).ok())
    }

    /// Returns the name used on the wire.
    pub fn name(self) -> &'static str {
        match self {
            HealthProblemKind::NoWrites => "no_writes",
            HealthProblemKind::CoordinatorsUnreachable => "coordinators_unreachable",
            HealthProblemKind::UnderReplicated => "under_replicated",
            HealthProblemKind::ReplicaLagging => "replica_lagging",
            HealthProblemKind::MemberDown => "member_down",
            HealthProblemKind::CertificateOverdue => "certificate_overdue",
            HealthProblemKind::SecretRotation => "secret_rotation",
            HealthProblemKind::SlowMove => "slow_move",
            HealthProblemKind::SplitStalled => "split_stalled",
            HealthProblemKind::PurgeStalled => "purge_stalled",
            HealthProblemKind::ErasureListOutdated => "erasure_list_outdated",
            HealthProblemKind::BackupFailed => "backup_failed",
            HealthProblemKind::BackupOverdue => "backup_overdue",
            HealthProblemKind::ModelLoadFailed => "model_load_failed",
            HealthProblemKind::HeldBack => "held_back",
            HealthProblemKind::AtLimit => "at_limit",
            HealthProblemKind::UndeclaredTypes => "undeclared_types",
            HealthProblemKind::SplitAdvised => "split_advised",
            HealthProblemKind::UpgradeNotFinalized => "upgrade_not_finalized",
            HealthProblemKind::CoordinatorsForeign => "coordinators_foreign",
            HealthProblemKind::EmptyCatalog => "empty_catalog",
            HealthProblemKind::FirstPlaceTaken => "first_place_taken",
            HealthProblemKind::GoalDeclined => "goal_declined",
            HealthProblemKind::RestoreUnfinished => "restore_unfinished",
            HealthProblemKind::DiskFullSoon => "disk_full_soon",
        }
    }

    /// Returns what an operator should do about a problem of this kind. Commands are in backticks.
    pub fn fix(self) -> &'static str {
        match self {
            HealthProblemKind::NoWrites => {
                "Restart the nodes that are down. If their data is lost for good, run `docent recover` for a plan."
            }
            HealthProblemKind::CoordinatorsUnreachable => {
                "Restart a majority of the coordinators, or repair the network. Queries and events work meanwhile. \
                 If their data is lost for good, run `docent recover` for a plan."
            }
            HealthProblemKind::UnderReplicated => {
                "Restart the members that are down, or add a node so that the replicas can be rebuilt."
            }
            HealthProblemKind::ReplicaLagging => "If it does not catch up, check that node's disk, network and log.",
            HealthProblemKind::MemberDown => {
                "Restart the member. If it is a node that will not return, run `docent nodes remove ID`."
            }
            HealthProblemKind::CertificateOverdue => {
                "Make sure that the node can reach the coordinators, and read its log."
            }
            HealthProblemKind::SecretRotation => {
                "Restart the listed coordinators with the new secret file, and start or remove the listed nodes."
            }
            HealthProblemKind::SlowMove => {
                "Check the target node's disk and network, or cancel the move with `docent shards cancel SHARD`."
            }
            HealthProblemKind::SplitStalled => {
                "Restart the nodes that are down, or cancel the split with `docent shards cancel SHARD`."
            }
            HealthProblemKind::PurgeStalled => {
                "Start the node or free its disk space. The purge then continues by itself."
            }
            HealthProblemKind::ErasureListOutdated => "Make `backup_dir` writable on a node. The nodes keep trying.",
            HealthProblemKind::BackupFailed => {
                "Check that `backup_dir` is writable and has space, and read that node's log. The nodes keep trying."
            }
            HealthProblemKind::BackupOverdue => {
                "Make sure that a node that is up has a writable `backup_dir`, or run `docent backup create DIR`."
            }
            HealthProblemKind::ModelLoadFailed => {
                "Check that node's memory, disk and log, or return to the previous version with `docent models rollback`."
            }
            HealthProblemKind::HeldBack => {
                "Train again, or make the version live anyway with `docent models activate VERSION --force`."
            }
            HealthProblemKind::AtLimit => "Raise the setting that is named, free disk space, or add nodes.",
            HealthProblemKind::UndeclaredTypes => {
                "Declare the event types in the schema, with `docent schema apply FILE`."
            }
            HealthProblemKind::SplitAdvised => "Split the shard with `docent shards split SHARD`.",
            HealthProblemKind::UpgradeNotFinalized => {
                "Upgrade all members and run `docent upgrade finalize`, or return them to the previous version."
            }
            HealthProblemKind::CoordinatorsForeign => {
                "Start the coordinators with their own data directories and secret, or run `docent recover` for a plan."
            }
            HealthProblemKind::FirstPlaceTaken => {
                "Unless the item is pinned or is today's news, look for a boost that favours it, or take it down."
            }
            HealthProblemKind::RestoreUnfinished => {
                "Unless the restore is still running, repeat its `docent backup restore`, or drop the collection."
            }
            HealthProblemKind::DiskFullSoon => {
                "Enlarge the volume, add nodes, or set `automatic_expiry` or `keep_days` in the schema."
            }
            HealthProblemKind::GoalDeclined => {
                "Check that the goal's events still arrive. If they do, run `docent models rollback`."
            }
            HealthProblemKind::EmptyCatalog => {
                "Import the items, or undo the import that removed them with `docent imports undo NUMBER`."
            }
        }
    }
}

/// The health of the cluster, as the coordinators' leader observes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The current problems, most severe first.
    pub problems: Vec<HealthProblem>,
    /// The age of the last heartbeat of each member that is down, unless this leader has never had one from it.
    pub seconds_since_last_seen: BTreeMap<NodeId, u64>,
    /// The progress of the running splits, by parent.
    pub split_progress: BTreeMap<ShardId, SplitProgress>,
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HealthProblem {
    pub kind: HealthProblemKind,
    /// The affected shard, if the problem concerns one.
    pub shard: Option<ShardId>,
    /// The affected member, if the problem concerns one.
    pub member: Option<NodeId>,
    /// A description of the problem and its consequences, for the operator.
    pub message: String,
    /// The affected collection, or `None` for a problem of the whole cluster.
    #[serde(with = "FieldSince34::<5>")]
    pub collection: Option<CollectionId>,
}
