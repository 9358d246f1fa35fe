//! A backend's observations of its cluster, other than the responses to clients.

use super::{IdentityOperation, RecordedUserSnapshot};
use crate::names::{GroupName, MemberName};
use crate::target::ClusterRoles;
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

named! {
    /// The severity of a log line.
    "level" LogLevel {
        Info = "info",
        /// A problem occurred and was handled.
        Warn = "warn",
        /// An operator must act.
        Error = "error",
        /// A thread panicked.
        Panic = "panic",
    }
}

named! {
    /// A kind of occurrence that a scenario can require, so that a run cannot pass vacuously.
    /// [`crate::check::coverage`] counts those that follow from the history; the backend reports the others with
    /// [`Observation::Counter`].
    "observation counter" ObservationKind {
        /// Elections after each group's first, counted from [`Observation::Leader`].
        Elections = "elections",
        /// Log truncations on followers.
        Truncations = "truncations",
        /// Raft snapshots that were installed.
        SnapshotInstalls = "snapshot-installs",
        /// Changes of a group's membership, counted from [`Observation::Membership`].
        MembershipChanges = "membership-changes",
        /// Writes proposed to a leader that had lost its majority.
        MinorityLeaderWrites = "minority-leader-writes",
        /// Unsynced writes that were lost.
        LostUnsyncedWrites = "lost-unsynced-writes",
        /// Torn records that were truncated.
        TornWrites = "torn-writes",
        /// Messages that the network lost.
        MessagesLost = "messages-lost",
        /// Messages that were delivered twice.
        MessagesDuplicated = "messages-duplicated",
        /// Messages that were delivered out of order.
        MessagesReordered = "messages-reordered",
        /// Messages that were queued on a saturated link.
        MessagesQueued = "messages-queued",
        /// Restarts of members.
        Restarts = "restarts",
        /// Syncs that failed.
        SyncErrors = "sync-errors",
        /// Replica moves, counted from [`Observation::Move`].
        Moves = "moves",
        /// Shard splits that completed, counted from [`Observation::Shards`].
        Splits = "splits",
        /// Passes over a shard that folded events into blocks.
        Folds = "folds",
        /// Those of them that converted the events of the previous format.
        Migrations = "migrations",
        /// Training jobs that succeeded.
        Trainings = "trainings",
        /// Attempts of training jobs after the first.
        TrainingRetries = "training-retries",
        /// Groups that were quarantined because of corrupt records, and recreated.
        Quarantines = "quarantines",
        /// Injected faults of any kind.
        Faults = "faults",
        /// Events that were acknowledged.
        EventsAcked = "events-acked",
        /// Resent events that were recognized as duplicates.
        Duplicates = "duplicates",
        /// Calls whose outcome is not known.
        UnknownOutcomes = "unknown-outcomes",
        /// Calls that were rejected.
        Rejections = "rejections",
        /// Queries that succeeded.
        Queries = "queries",
        /// Responses that were based on the user's own vector or purchases.
        PersonalizedResponses = "personalized-responses",
        /// Lists of items to buy again that were not empty.
        BuyAgainResponses = "buy-again-responses",
        /// Lists of items bought together that were not empty.
        BoughtTogetherResponses = "bought-together-responses",
        /// Lists with reserved positions that had a reserved item.
        ReserveResponses = "reserve-responses",
        /// Lists with a boost formula that had an item.
        FormulaResponses = "formula-responses",
        /// Personalized search hits that had an item.
        SearchResponses = "search-responses",
        /// Lists that had an item on trial.
        TrialResponses = "trial-responses",
        /// Rows of pages that were not empty.
        Rows = "rows",
        /// Responses that reported a degradation.
        DegradedResponses = "degraded-responses",
        /// Opt-outs that were acknowledged.
        OptOuts = "opt-outs",
        /// Writes of block lists that were acknowledged.
        Blocks = "blocks",
        /// Take-downs that were acknowledged.
        TakeDowns = "take-downs",
        /// Erasures that were acknowledged.
        Erasures = "erasures",
        /// Events that were deleted.
        DeletedEvents = "deleted-events",
        /// Changes of the schema that were acknowledged.
        SchemaChanges = "schema-changes",
        /// Events of erased users that were resent and rejected.
        LateEvents = "late-events",
        /// Deletions of items that were acknowledged.
        Deletions = "deleted-items",
        /// Activations and rollbacks that were acknowledged.
        Activations = "activations",
        /// Distinct model versions that served responses.
        Versions = "versions",
        /// Events that were acknowledged after all faults were healed.
        FreshWrites = "fresh-writes",
        /// Replicas whose state was compared.
        Digests = "digests",
        /// Responses that were compared with a brute-force result.
        OracleResponses = "oracle-responses",
        /// Merges that were acknowledged.
        Merges = "merges",
        /// Merges that were rejected because they conflict with another.
        RejectedMerges = "rejected-merges",
        /// Merges whose outcome the client did not learn.
        InterruptedMerges = "interrupted-merges",
        /// Recommendations that were read back from the store.
        StoredRecommendations = "stored-recommendations",
        /// Backups and exports that succeeded while clients were writing.
        SnapshotsUnderLoad = "snapshots-under-load",
        /// Keys that were revoked, scenarios that were deleted and collections that were dropped.
        MetadataRemovals = "metadata-removals",
        /// Imports that got a number.
        Imports = "imports",
        /// Shards that were recovered from one survivor.
        ShardRecoveries = "shard-recoveries",
        /// Replicas that were asleep when their member was killed, paused or cut off.
        SleepingReplicasHit = "sleeping-replicas-hit",
    }
}

/// A fact about the cluster that the backend records for the checkers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Observation {
    /// A replica reports that it is the leader.
    Leader { group: GroupName, term: u64, member: MemberName },
    /// A replica reports its term and log indexes.
    Replica {
        group: GroupName,
        member: MemberName,
        /// The replica id, which is never reused; 0 if unknown.
        #[serde(default)]
        replica: u64,
        term: u64,
        /// The index of its last log entry.
        last: u64,
        /// Its commit index.
        committed: u64,
        /// The index of the last entry that it applied.
        applied: u64,
        /// The index of the last entry purged from its log; `None` if there is none or it is unknown.
        #[serde(default)]
        purged: Option<u64>,
        /// The index of the last entry in its Raft snapshot; `None` if there is none or it is unknown.
        #[serde(default)]
        snapshot: Option<u64>,
    },
    /// A replica applied an entry.
    Applied {
        group: GroupName,
        member: MemberName,
        /// The replica id; 0 if unknown.
        #[serde(default)]
        replica: u64,
        index: u64,
        term: u64,
        /// A hash of the entry's content.
        hash: String,
    },
    /// A digest of a replica's state at a log index.
    Digest {
        group: GroupName,
        member: MemberName,
        /// The replica id; 0 if unknown.
        #[serde(default)]
        replica: u64,
        /// The log index at which the digest was computed.
        index: u64,
        /// A digest of all stored bytes.
        digest: String,
    },
    /// The committed membership of a group.
    Membership {
        group: GroupName,
        /// The log index of the membership entry.
        index: u64,
        voters: BTreeSet<MemberName>,
        #[serde(default)]
        learners: BTreeSet<MemberName>,
        /// True during joint consensus, when two sets of voters must agree.
        is_joint: bool,
    },
    /// A replica move is in progress, has completed or was cancelled.
    Move {
        shard: GroupName,
        /// The source node; `None` if the move only adds a replica.
        #[serde(default)]
        from: Option<MemberName>,
        to: MemberName,
        /// True if the move has completed or was cancelled.
        is_finished: bool,
    },
    /// The shards that own the slots, recorded at the start and whenever a split begins or ends.
    Shards {
        shards: BTreeSet<GroupName>,
        /// The shards whose split is queued or in progress.
        splitting: BTreeSet<GroupName>,
    },
    /// A shard that permanently lost its majority was recovered from one surviving replica. Writes that were
    /// acknowledged beyond the end of the survivor's log are lost.
    Recovered {
        shard: GroupName,
        /// The last index in the survivor's log.
        last: u64,
    },
    /// Reports whether any replica of a group can serve requests.
    Served {
        group: GroupName,
        /// False only if the backend is certain that every replica is down, paused or partitioned from all gateways.
        /// The value holds until the next such observation.
        is_served: bool,
    },
    /// The range of a version's scores, if the backend scaled its vectors so that mixed versions are detectable.
    ScoreRange { version: u64, min: f32, max: f32 },
    /// A line of a member's log.
    Log {
        member: MemberName,
        level: LogLevel,
        /// The whole line.
        line: String,
    },
    /// A member's log was read to its end, and at least every line of [`LogLevel::Warn`] or above was recorded.
    LogEnd {
        member: MemberName,
        /// Total number of lines in the log.
        lines: u64,
    },
    /// An event in the export that is taken during the audit.
    Exported { event_id: String, user: String, item: String },
    /// The export was complete.
    ExportEnd {
        /// The number of exported events.
        events: u64,
    },
    /// A call of the identity workload has returned.
    IdentityOperation { operation: IdentityOperation },
    /// A backup or an export has succeeded.
    UserSnapshot { snapshot: RecordedUserSnapshot },
    /// A backup reported success and cannot be restored.
    UnreadableBackup { reason: String },
    /// The creation of a key, a scenario, an import or a collection was acknowledged, or a collection was taken back.
    /// `object` is its name, which is never reused.
    MetadataCreated { object: String, import_number: Option<u32> },
    /// A client has tried to revoke a key, to delete a scenario or to drop a collection.
    MetadataRemoved { object: String, is_acked: bool },
    /// The active keys, the scenarios, the imports and the temporary collections that a node has during the audit.
    MetadataListed { member: MemberName, objects: BTreeSet<String> },
    /// Adds `count` occurrences of a kind that cannot be derived from the other records.
    Counter { counter: ObservationKind, count: u64 },
    /// The members' roles, recorded whenever they change.
    Roles { roles: ClusterRoles },
    /// A remark for the reader of the report.
    Note { text: String },
}
