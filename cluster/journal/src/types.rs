//! The values that callers pass to the journal and read from it.

use bytes::Bytes;

/// Identifies a Raft group on this node. Docent never reuses an id, although the journal allows it after a removal.
pub type GroupId = u64;

/// An entry in a group's Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalEntry {
    /// The entry's index in its group's log. It must be less than `u64::MAX`.
    pub index: u64,
    /// The term of the leader that created the entry.
    pub term: u64,
    /// Opaque data of at most 16 MiB.
    pub payload: Bytes,
}

/// The point through which a group's log was purged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgePoint {
    /// The highest purged index.
    pub index: u64,
    /// Opaque data supplied by the caller. Raft stores the encoded id of the last purged entry.
    pub marker: Bytes,
}

/// The state of a group's log, including writes that are not yet durable. Right after [`crate::Journal::open`], all of it is
/// durable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupLogState {
    /// The latest vote.
    pub vote: Option<Bytes>,
    /// The latest committed log id.
    pub committed: Option<Bytes>,
    /// The latest purge point.
    pub purged: Option<PurgePoint>,
    /// The index and term of the last entry, or `None` if the log has no entries, for example because all were purged.
    pub last_entry: Option<(u64, u64)>,
    /// The index of the first entry that has not been purged.
    pub first_index: Option<u64>,
    /// The reason that the group is unusable: synced records are corrupt or missing. Only [`crate::Journal::remove_group`]
    /// still works.
    pub quarantine_reason: Option<String>,
}
