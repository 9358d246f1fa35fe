//! Problems that need an operator's attention. The coordinators' leader detects them and `docent status` shows them.

use crate::DAY_MS;
use crate::admission::describe_duration;
use crate::codec::{FieldSince34, FieldSince36};
use crate::collection::CollectionId;
use crate::id::NodeId;
use crate::shard::ShardId;
use crate::split::SplitProgress;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The field of the error that refuses a shard's recovery until the coordinators have marked its lost nodes as down.
pub const UNCONFIRMED_LOSS_FIELD: &str = "unconfirmed_loss";

/// How long before its expiry a key or a certificate for clients is a problem.
pub const EXPIRY_NOTICE_MS: i64 = 14 * DAY_MS;

/// How prominently a problem is shown. An alert has its own severity, because it fires only once a problem has lasted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemSeverity {
    Error,
    Warning,
    Info,
}

/// Declares the kinds of problem, with all that the status, the API and the console say about each.
macro_rules! problem_kinds {
    ($(
        $(#[$doc:meta])*
        $kind:ident {
            name: $name:literal, severity: $severity:ident, alert: $alert:literal,
            title: $title:literal,
            fix: $fix:literal,
        }
    )+) => {
        /// Kinds of problem, which sort with the most severe first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum HealthProblemKind {
            $($(#[$doc])* $kind,)+
        }

        impl HealthProblemKind {
            /// Returns every kind.
            pub fn all() -> impl Iterator<Item = HealthProblemKind> {
                [$(HealthProblemKind::$kind,)+].into_iter()
            }

            /// Returns the name used on the wire.
            pub fn name(self) -> &'static str {
                match self {
                    $(HealthProblemKind::$kind => $name,)+
                }
            }

            /// Returns how prominently the problem is shown.
            pub fn severity(self) -> ProblemSeverity {
                match self {
                    $(HealthProblemKind::$kind => ProblemSeverity::$severity,)+
                }
            }

            /// Returns the name of the alert rule, which is also the heading of the runbook.
            pub fn alert(self) -> &'static str {
                match self {
                    $(HealthProblemKind::$kind => $alert,)+
                }
            }

            /// Returns a heading for all problems of this kind.
            pub fn title(self) -> &'static str {
                match self {
                    $(HealthProblemKind::$kind => $title,)+
                }
            }

            /// Returns what an operator should do about a problem of this kind. Commands are in backticks.
            pub fn fix(self) -> &'static str {
                match self {
                    $(HealthProblemKind::$kind => $fix,)+
                }
            }
        }
    };
}

// Append new kinds. A test fails until each has its alert rule, its runbook and its row in the reference.
problem_kinds! {
    /// A shard cannot accept writes.
    NoWrites {
        name: "no_writes", severity: Error, alert: "DocentNoWrites",
        title: "Some writes are failing",
        fix: "Restart the nodes that are down. If their data is lost for good, run `docent recover` for a plan.",
    }
    /// The responding node cannot reach a leader of the coordinators, which detects most other problems.
    CoordinatorsUnreachable {
        name: "coordinators_unreachable", severity: Error, alert: "DocentCoordinatorsUnreachable",
        title: "The coordinators have no leader",
        fix: "Restart a majority of the coordinators, or repair the network. Queries and events work meanwhile. If \
              their data is lost for good, run `docent recover` for a plan.",
    }
    /// A shard or the coordinator group would lose quorum if one more member failed, or a shard has fewer replicas than
    /// were configured.
    UnderReplicated {
        name: "under_replicated", severity: Warning, alert: "DocentUnderReplicated",
        title: "One more failure would stop writes",
        fix: "Restart the members that are down, or add a node so that the replicas can be rebuilt.",
    }
    /// A replica is behind its leader.
    ReplicaLagging {
        name: "replica_lagging", severity: Warning, alert: "DocentReplicaLagging",
        title: "A replica is behind",
        fix: "If it does not catch up, check that node's disk, network and log.",
    }
    /// A member has stopped sending heartbeats.
    MemberDown {
        name: "member_down", severity: Error, alert: "DocentMemberDown",
        title: "A node or coordinator is down",
        fix: "Restart the member. If it is a node that will not return, run `docent nodes remove ID`.",
    }
    /// A member has failed to renew its certificate for a long time.
    CertificateOverdue {
        name: "certificate_overdue", severity: Warning, alert: "DocentCertificateOverdue",
        title: "A certificate has not been renewed",
        fix: "Make sure that the node can reach the coordinators, and read its log.",
    }
    /// A rotation of the cluster secret has begun and is waiting for some members.
    SecretRotation {
        name: "secret_rotation", severity: Info, alert: "DocentSecretRotationUnfinished",
        title: "The rotation of the cluster secret is not finished",
        fix: "Restart the listed coordinators with the new secret file, and start or remove the listed nodes.",
    }
    /// A replica move is taking unusually long.
    SlowMove {
        name: "slow_move", severity: Warning, alert: "DocentMoveSlow",
        title: "A replica move is slow",
        fix: "Check the target node's disk and network, or cancel the move with `docent shards cancel SHARD`.",
    }
    /// A split cannot continue, because one of its new shards has no quorum.
    SplitStalled {
        name: "split_stalled", severity: Warning, alert: "DocentSplitStalled",
        title: "A shard split is stalled",
        fix: "Restart the nodes that are down, or cancel the split with `docent shards cancel SHARD`.",
    }
    /// A node's purge keeps failing or is overdue.
    PurgeStalled {
        name: "purge_stalled", severity: Warning, alert: "DocentPurgeStalled",
        title: "Erased data is not being purged",
        fix: "Start the node or free its disk space. The purge then continues by itself.",
    }
    /// The erasure list of the latest purge could not be written to the backup location.
    ErasureListOutdated {
        name: "erasure_list_outdated", severity: Warning, alert: "DocentErasureListOutdated",
        title: "The backups' erasure list is out of date",
        fix: "Make `backup_dir` writable on a node. The nodes keep trying.",
    }
    /// The latest scheduled backup has failed.
    BackupFailed {
        name: "backup_failed", severity: Warning, alert: "DocentBackupFailed",
        title: "The last scheduled backup failed",
        fix: "Check that `backup_dir` is writable and has space, and read that node's log. The nodes keep trying.",
    }
    /// No backup has succeeded for two intervals of the schedule.
    BackupOverdue {
        name: "backup_overdue", severity: Warning, alert: "DocentBackupOverdue",
        title: "A backup is overdue",
        fix: "Make sure that a node that is up has a writable `backup_dir`, or run `docent backup create DIR`.",
    }
    /// A node cannot serve the live model version.
    ModelLoadFailed {
        name: "model_load_failed", severity: Error, alert: "DocentModelLoadFailed",
        title: "A node cannot serve the live model",
        fix: "Check that node's memory, disk and log, or return to the previous version with `docent models rollback`.",
    }
    /// A model version that was meant to go live is held back.
    HeldBack {
        name: "held_back", severity: Info, alert: "DocentModelHeldBack",
        title: "A new model was held back",
        fix: "Train again, or make the version live anyway with `docent models activate VERSION --force`.",
    }
    /// A node rejects clients or writes because it has reached one of its limits.
    AtLimit {
        name: "at_limit", severity: Warning, alert: "DocentAtLimit",
        title: "A node has reached a limit",
        fix: "Raise the setting that is named, free disk space, or add nodes.",
    }
    /// Events are arriving whose type the schema does not declare.
    UndeclaredTypes {
        name: "undeclared_types", severity: Warning, alert: "DocentUndeclaredEventTypes",
        title: "Some events have an unknown type",
        fix: "Declare the event types in the schema, with `docent schema apply FILE`.",
    }
    /// A shard has grown so large that it should be split.
    SplitAdvised {
        name: "split_advised", severity: Info, alert: "DocentSplitAdvised",
        title: "A shard should be split",
        fix: "Split the shard with `docent shards split SHARD`.",
    }
    /// Some members support a newer format than the cluster writes.
    UpgradeNotFinalized {
        name: "upgrade_not_finalized", severity: Info, alert: "DocentUpgradeNotFinalized",
        title: "An upgrade is not finalized",
        fix: "Upgrade all members and run `docent upgrade finalize`, or return them to the previous version.",
    }
    /// The coordinators respond, but lack the nodes' metadata: they are empty, an old copy, or another cluster's.
    CoordinatorsForeign {
        name: "coordinators_foreign", severity: Error, alert: "DocentCoordinatorsForeign",
        title: "The coordinators lack this cluster's metadata",
        fix: "Start the coordinators with their own data directories and secret, or run `docent recover` for a plan.",
    }
    /// A cluster that is in use has no item that it may recommend.
    EmptyCatalog {
        name: "empty_catalog", severity: Error, alert: "DocentCatalogEmpty",
        title: "There is no item to recommend",
        fix: "Import the items, or undo the import that removed them with `docent imports undo NUMBER`.",
    }
    /// One item has come to be first in most lists. The responding node detects this and the next.
    FirstPlaceTaken {
        name: "first_place_taken", severity: Warning, alert: "DocentFirstPlaceTaken",
        title: "One item is first in most lists",
        fix: "Unless the item is pinned or is today's news, look for a boost that favours it, or take it down.",
    }
    /// Lists reach the goal less often than under the version before.
    GoalDeclined {
        name: "goal_declined", severity: Warning, alert: "DocentGoalDeclined",
        title: "Lists reach the goal less often",
        fix: "Check that the goal's events still arrive. If they do, run `docent models rollback`.",
    }
    /// The restore of a collection is running, was interrupted or has failed.
    RestoreUnfinished {
        name: "restore_unfinished", severity: Warning, alert: "DocentRestoreUnfinished",
        title: "A restore has not finished",
        fix: "Unless the restore is still running, repeat its `docent backup restore`, or drop the collection.",
    }
    /// At its recent rate, a node's disk will be full within two months.
    DiskFullSoon {
        name: "disk_full_soon", severity: Warning, alert: "DocentDiskFullSoon",
        title: "A disk will soon be full",
        fix: "Enlarge the volume, add nodes, or set `automatic_expiry` or `keep_days` in the schema.",
    }
    /// The live model is not being replaced, although there are events that it has not read.
    ModelOutdated {
        name: "model_outdated", severity: Warning, alert: "DocentModelOutdated",
        title: "The model is out of date",
        fix: "Remove the cause that is named, and run `docent train --wait`.",
    }
    /// A member's wall clock differs from the others'.
    ClockSkew {
        name: "clock_skew", severity: Warning, alert: "DocentClockSkew",
        title: "A clock is wrong",
        fix: "Correct the time of that machine, and keep it synchronized with NTP.",
    }
    /// A collection that used to receive events has had none for unusually long.
    EventsStopped {
        name: "events_stopped", severity: Warning, alert: "DocentEventsStopped",
        title: "Events have stopped arriving",
        fix: "Check the sender and its key. If the pause is intended, run `docent connect retire events`.",
    }
    /// A connector fails or no longer reports, or an import that ran regularly is overdue.
    ConnectorFailing {
        name: "connector_failing", severity: Warning, alert: "DocentConnectorFailing",
        title: "A connector fails or has stopped",
        fix: "Read its log and start it again. If it is no longer needed, run `docent connect retire NAME`.",
    }
    /// An API key that is in use is about to expire, or has just expired.
    KeyExpiring {
        name: "key_expiring", severity: Warning, alert: "DocentKeyExpiring",
        title: "A key that is in use is expiring",
        fix: "Give its clients a new key from `docent keys create`, and then run `docent keys revoke ID`.",
    }
    /// The operator's certificate for a node's query port is about to expire, or has expired.
    CertificateExpiring {
        name: "certificate_expiring", severity: Warning, alert: "DocentCertificateExpiring",
        title: "A certificate for clients is expiring",
        fix: "Renew the certificate and overwrite its files. The node reloads them.",
    }
    /// A node keeps failing to delete expired data, or to confirm that a shard's replicas agree.
    MaintenanceFailing {
        name: "maintenance_failing", severity: Warning, alert: "DocentMaintenanceFailing",
        title: "Regular maintenance keeps failing",
        fix: "Start the members that are down, and check their clocks and disks. The node keeps trying.",
    }
    /// A node cannot load a text encoder, or its files are damaged.
    EncoderFailing {
        name: "encoder_failing", severity: Warning, alert: "DocentEncoderFailing",
        title: "A text encoder does not work",
        fix: "Remove the cause that is named. `docent encoder set` with the same model replaces damaged files.",
    }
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
            HealthProblemKind::ClockSkew => HealthProblemKind::MemberDown,
            HealthProblemKind::KeyExpiring | HealthProblemKind::CertificateExpiring => {
                HealthProblemKind::CertificateOverdue
            }
            HealthProblemKind::MaintenanceFailing => HealthProblemKind::PurgeStalled,
            HealthProblemKind::ModelOutdated
            | HealthProblemKind::EncoderFailing
            | HealthProblemKind::EventsStopped
            | HealthProblemKind::ConnectorFailing => HealthProblemKind::ModelLoadFailed,
            kind => kind,
        };
        (follows as u8, self as u8)
    }
}

/// Describes an expiry as "expires in 9 days" or "expired 3 hours ago".
pub fn describe_expiry(expires_ms: i64, now_ms: i64) -> String {
    if expires_ms > now_ms {
        format!("expires in {}", describe_duration(expires_ms.saturating_sub(now_ms)))
    } else {
        format!("expired {} ago", describe_duration(now_ms.saturating_sub(expires_ms)))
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
    /// The shards whose events are being migrated to blocks, each with the percentage that is done.
    #[serde(with = "FieldSince36::<4>")]
    pub migration_progress: BTreeMap<ShardId, u8>,
}

/// The heading of a problem, and what an operator should do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProblemAdvice {
    pub title: &'static str,
    pub fix: &'static str,
}

impl HealthProblemKind {
    /// Returns the advice for one problem of this kind, which may name a shard. An under-replicated group that is no
    /// shard is that of the coordinators, which writes do not need and which another node would not help.
    pub fn advice(self, names_shard: bool) -> ProblemAdvice {
        if self == HealthProblemKind::UnderReplicated && !names_shard {
            return ProblemAdvice {
                title: "The coordinators cannot lose another member",
                fix: "Restart the coordinators that are down. Queries and events do not need them.",
            };
        }
        ProblemAdvice { title: self.title(), fix: self.fix() }
    }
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

impl HealthProblem {
    /// Creates a problem that names no shard, member or collection.
    pub fn new(kind: HealthProblemKind, message: String) -> HealthProblem {
        HealthProblem { kind, shard: None, member: None, message, collection: None }
    }
}
