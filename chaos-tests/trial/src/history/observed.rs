//! A world's observations of its cluster, beyond the responses to clients.

use super::{IdentityOperation, UserSnapshot};
use crate::name::{Group, Member};
use crate::target::Scene;
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

named! {
    /// The severity of a log line.
    "level" Level {
        Info = "info",
        /// Something is wrong and was dealt with.
        Warn = "warn",
        /// A person must act.
        Error = "error",
        /// A thread panicked.
        Panic = "panic",
    }
}

named! {
    /// An event that a run may be required to observe in order to prove anything. [`crate::check::coverage`] counts
    /// those derivable from the history; the world reports the others with [`Observed::Seen`].
    "sight" Sight {
        /// Leaders that were elected after the first of each group; from [`Observed::Leader`].
        Elections = "elections",
        /// Followers that removed entries of their log.
        Truncations = "truncations",
        /// Snapshots that were installed.
        SnapshotInstalls = "snapshot-installs",
        /// Memberships that a group took; from [`Observed::Membership`].
        MembershipChanges = "membership-changes",
        /// Writes proposed to a leader that had lost its majority.
        MinorityLeaderWrites = "minority-leader-writes",
        /// Writes that were not synced and are gone.
        LostUnsyncedWrites = "lost-unsynced-writes",
        /// Records that were cut because they were torn.
        TornWrites = "torn-writes",
        /// Messages that the network lost.
        MessagesLost = "messages-lost",
        /// Messages that came twice.
        MessagesDuplicated = "messages-duplicated",
        /// Messages that came out of order.
        MessagesReordered = "messages-reordered",
        /// Messages that waited for a line that carries no more.
        MessagesQueued = "messages-queued",
        /// Starts of members that had been there before.
        Restarts = "restarts",
        /// Syncs that failed.
        SyncErrors = "sync-errors",
        /// Replicas that moved; from [`Observed::Move`].
        Moves = "moves",
        /// Training jobs that ended well.
        Trainings = "trainings",
        /// Attempts of training jobs after the first.
        TrainingRetries = "training-retries",
        /// Groups that refused damaged records and were made anew.
        Quarantines = "quarantines",
        /// Faults that were installed, of any kind.
        Faults = "faults",
        /// Events that were acked.
        EventsAcked = "events-acked",
        /// Events that were sent again and recognised.
        Duplicates = "duplicates",
        /// Calls whose outcome is not known.
        Unknowns = "unknowns",
        /// Calls that were refused.
        Refusals = "refusals",
        /// Queries that were answered.
        Queries = "queries",
        /// Answers from a user's own vector.
        PersonalAnswers = "personal-answers",
        /// Answers that missed something and said so.
        DegradedAnswers = "degraded-answers",
        /// Opt-outs that were acked.
        OptOuts = "opt-outs",
        /// Block lists that were acked.
        Blocks = "blocks",
        /// Take-downs that were acked.
        TakeDowns = "take-downs",
        /// Erasures that were acked.
        Erasures = "erasures",
        /// Events that were taken back.
        TakenBack = "taken-back",
        /// Changes of the schema that were acked.
        SchemaChanges = "schema-changes",
        /// Events of erased users that were sent again and refused.
        LateEvents = "late-events",
        /// Deletions of items that were acked.
        Deletions = "deletions",
        /// Activations and rollbacks that were acked.
        Activations = "activations",
        /// Model versions of which answers were.
        Versions = "versions",
        /// Events acked after everything was healed.
        FreshWrites = "fresh-writes",
        /// Replicas whose state was compared.
        Digests = "digests",
        /// Answers that were held against the true one.
        OracleAnswers = "oracle-answers",
        /// Merges that were acked.
        Merges = "merges",
        /// Merges that were refused because they conflict with another.
        RefusedMerges = "refused-merges",
        /// Merges whose outcome the client did not learn.
        InterruptedMerges = "interrupted-merges",
        /// Recommendations that were read back from the store.
        StoredAnswers = "stored-answers",
        /// Backups and exports that succeeded while clients were writing.
        SnapshotsUnderLoad = "snapshots-under-load",
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "seen", rename_all = "snake_case")]
pub enum Observed {
    /// A replica says that it leads.
    Leader { group: Group, term: u64, member: Member },
    /// A replica says where it is.
    Replica {
        group: Group,
        member: Member,
        /// Its id; never reused. 0 where it is not known.
        #[serde(default)]
        replica: u64,
        term: u64,
        /// The last entry of its log.
        last: u64,
        /// The last entry that it knows to be committed.
        committed: u64,
        /// The last entry that it applied.
        applied: u64,
        /// The last entry that is purged from its log, and the last in its snapshot; none where there is none, or where it is not known.
        #[serde(default)]
        purged: Option<u64>,
        /// See `purged`.
        #[serde(default)]
        snapshot: Option<u64>,
    },
    /// A replica applied an entry.
    Applied {
        group: Group,
        member: Member,
        /// Its id; 0 where it is not known.
        #[serde(default)]
        replica: u64,
        index: u64,
        term: u64,
        /// Of its content.
        hash: String,
    },
    /// A replica's state as of an entry.
    Digest {
        group: Group,
        member: Member,
        /// Its id; 0 where it is not known.
        #[serde(default)]
        replica: u64,
        /// As of which entry.
        index: u64,
        /// Of every stored byte.
        digest: String,
    },
    /// The committed membership of a group.
    Membership {
        group: Group,
        /// The entry that made it.
        index: u64,
        voters: BTreeSet<Member>,
        #[serde(default)]
        learners: BTreeSet<Member>,
        /// Two sets of voters have to agree.
        is_joint: bool,
    },
    /// A replica is on its way, or arrived, or was given up.
    Move {
        shard: Group,
        /// From whom; `None` where the shard only grows.
        #[serde(default)]
        from: Option<Member>,
        to: Member,
        /// Whether it is over.
        is_over: bool,
    },
    /// A shard went on from one survivor of those that were lost for good: what had been acked beyond the end of its log is gone.
    Recovered {
        shard: Group,
        /// The last index in the survivor's log.
        last: u64,
    },
    /// Whether any replica of a group can serve, by what the world knows of its processes: false only where all of them are dead, paused or
    /// cut off from every gateway for certain.
    Served {
        group: Group,
        /// From now on.
        is_served: bool,
    },
    /// The range of a version's scores, if the world scaled its vectors so that mixed versions are detectable.
    ScoreRange { version: u64, min: f32, max: f32 },
    /// A line of a member's log.
    Log {
        member: Member,
        level: Level,
        /// The whole line.
        line: String,
    },
    /// A member's log was read to its end: what it says was told line by line, at least from [`Level::Warn`] on.
    LogEnd {
        member: Member,
        /// Total number of lines in the log.
        lines: u64,
    },
    /// An event that the cluster has at the audit.
    Exported { event_id: String, user: String, item: String },
    /// The export was complete.
    ExportEnd {
        /// Of how many events.
        events: u64,
    },
    /// A call of the identity workload has returned.
    IdentityOperation { operation: IdentityOperation },
    /// A backup or an export has succeeded.
    UserSnapshot { snapshot: UserSnapshot },
    /// A backup reported success and cannot be restored.
    UnreadableBackup { why: String },
    /// A thing that happened so many more times.
    Seen { what: Sight, count: u64 },
    /// The cluster's roles, when they changed.
    Scene {
        /// As they are.
        scene: Scene,
    },
    /// A remark for the reader of the report.
    Note { text: String },
}
