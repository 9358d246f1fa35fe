//! The errors of this crate: one enum for managing groups, one for proposals and one for reads.

use crate::{RaftMember, StateMachineError};

/// A failure of any operation other than a proposal or a read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The settings are out of range or contradict each other.
    #[error("raft settings are invalid: {message}")]
    InvalidOptions {
        /// Names the invalid settings and their constraints.
        message: String,
    },
    /// This process does not host the group.
    #[error("no raft group {group} on this node")]
    GroupNotFound { group: u64 },
    /// The group is already open.
    #[error("raft group {group} is already open")]
    AlreadyOpen { group: u64 },
    /// A message or an open call named a replica other than the one on this node, typically one that has been replaced.
    #[error("this node hosts replica {ours} of raft group {group}, not replica {theirs}")]
    WrongReplica {
        group: u64,
        /// The id of the local replica.
        ours: u64,
        /// The id that the caller named.
        theirs: u64,
    },
    /// The replica's log is corrupt or incomplete. The replica must be recreated under a new id.
    #[error("raft group {group} is quarantined: {reason}; create a new replica of it under a new id")]
    Quarantined { group: u64, reason: String },
    /// A message or stored record is corrupt, or has a newer format version.
    #[error("cannot decode {description}: {message}")]
    Malformed {
        /// The kind of message or record.
        description: &'static str,
        message: String,
    },
    /// This node's disk is too full to accept entries or snapshots. Retry later.
    #[error("raft group {group} rejected new data: this node's disk is full")]
    DiskFull { group: u64 },
    /// A file or the journal failed.
    #[error("storage of raft group {group} failed: {message}")]
    Storage { group: u64, message: String },
    /// The state machine failed.
    #[error("state machine of raft group {group} failed")]
    StateMachine {
        group: u64,
        /// The state machine's error.
        #[source]
        source: StateMachineError,
    },
    /// The group has stopped permanently, and the process must exit.
    #[error("raft group {group} has stopped: {message}")]
    Fatal { group: u64, message: String },
    /// The operation needs the leader, and this replica is not the leader.
    #[error("this replica is not the leader of raft group {group}")]
    NotLeader {
        group: u64,
        /// The current leader, if known.
        hint: Option<RaftMember>,
    },
    /// The current membership forbids the operation, for example because the replica is unknown or another change is in
    /// progress.
    #[error("membership of raft group {group} does not allow this: {message}")]
    Membership { group: u64, message: String },
    /// The operation did not finish before its deadline, but may still take effect.
    #[error("raft group {group} did not {operation} in time; it may still happen")]
    TimedOut {
        group: u64,
        /// The operation, as a verb phrase such as "add a learner".
        operation: &'static str,
    },
}

/// The reason that a proposal is not known to be committed. It may have taken effect only if
/// [`ProposeError::is_outcome_unknown`] returns true.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The proposal was rejected because this replica is not the leader, or has not yet confirmed its leadership. Retry
    /// at the hinted leader.
    #[error("this replica is not the leader of raft group {group}")]
    NotLeader {
        group: u64,
        /// The current leader, if known.
        hint: Option<RaftMember>,
    },
    /// The proposal was rejected because too many are in flight, or because this replica or a majority has a full disk.
    #[error("raft group {group} is overloaded: too many proposals are in flight, or a disk is full")]
    Overloaded { group: u64, retry_after_ms: u64 },
    /// The proposal was rejected because it is larger than `payload_bytes_max`.
    #[error("a proposal of {bytes} bytes to raft group {group} exceeds the limit of {bytes_max}")]
    TooLarge { group: u64, bytes: usize, bytes_max: usize },
    /// The proposal was submitted, but it timed out or the leadership was lost. It may or may not be committed.
    #[error("outcome of a proposal to raft group {group} is unknown: {reason}")]
    Unknown { group: u64, reason: &'static str },
    /// The group has stopped permanently, and the process must exit. The outcome is unknown.
    #[error("raft group {group} has stopped: {message}")]
    Fatal { group: u64, message: String },
}

impl ProposeError {
    /// Returns true if the proposal may have been committed, or may still be.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, ProposeError::Unknown { .. } | ProposeError::Fatal { .. })
    }
}

/// A failure to serve a linearizable read. Reads have no effect, so any may be retried elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This replica is not the leader. Retry at the hinted leader.
    #[error("this replica is not the leader of raft group {group}")]
    NotLeader {
        group: u64,
        /// The current leader, if known.
        hint: Option<RaftMember>,
    },
    /// The deadline passed before a quorum confirmed the leadership, or before the state machine had caught up.
    #[error("raft group {group} could not confirm its leadership in time")]
    TimedOut { group: u64 },
    /// The group has stopped permanently, and the process must exit.
    #[error("raft group {group} has stopped: {message}")]
    Fatal { group: u64, message: String },
}
