//! The errors of this crate, one enum a boundary: opening and talking to groups, proposing, reading.

use crate::{RaftMember, StateMachineError};

/// A failure of a host or group operation other than a proposal or a read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// Settings that cannot work.
    #[error("raft settings are invalid: {message}")]
    InvalidOptions {
        /// Names the invalid settings and their constraints.
        message: String,
    },
    /// The process hosts no such group.
    #[error("no raft group {group} on this node")]
    GroupNotFound { group: u64 },
    /// The group is open already.
    #[error("raft group {group} is open already")]
    AlreadyOpen { group: u64 },
    /// A message or an `open` names another replica than the one that lives here: an old life, fenced.
    #[error("raft group {group} is replica {ours} here, not {theirs}")]
    WrongReplica {
        group: u64,
        /// Replica that lives here.
        ours: u64,
        /// Replica that was named.
        theirs: u64,
    },
    /// The journal found damage in this group; it must be made anew under a new replica id.
    #[error("raft group {group} is quarantined: {reason}; create a new replica of it under a new id")]
    Quarantined { group: u64, reason: String },
    /// Bytes from the wire or the disk that do not decode, or of a newer version.
    #[error("{what} does not decode: {message}")]
    Malformed {
        /// The kind of message or record.
        what: &'static str,
        message: String,
    },
    /// This node has no room for more; ask again later.
    #[error("raft group {group} takes no data here: the disk of this node is full")]
    DiskFull { group: u64 },
    /// A file or the journal failed.
    #[error("storage of raft group {group} failed: {message}")]
    Storage { group: u64, message: String },
    /// The state machine failed.
    #[error("state machine of raft group {group} failed")]
    StateMachine {
        group: u64,
        /// The machine's error.
        #[source]
        source: StateMachineError,
    },
    /// The group has stopped for good; the process must end.
    #[error("raft group {group} has stopped: {message}")]
    Fatal { group: u64, message: String },
    /// Only the leader can do this.
    #[error("raft group {group} is not led from here")]
    NotLeader {
        group: u64,
        /// The current leader, if known.
        hint: Option<RaftMember>,
    },
    /// The membership forbids it (not a member, unknown learner, change in progress, ...).
    #[error("membership of raft group {group} does not allow this: {message}")]
    Membership { group: u64, message: String },
    /// Not done within the deadline; it may still happen.
    #[error("raft group {group} did not {what} in time; it may still happen")]
    TimedOut {
        group: u64,
        /// The awaited operation.
        what: &'static str,
    },
}

/// The outcome of a proposal not known to be committed. It may have taken effect only if
/// [`ProposeError::outcome_is_unknown`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// Certainly not accepted: this replica does not lead (or is not yet sure that it does). Try the hint.
    #[error("raft group {group} is not led from here")]
    NotLeader {
        group: u64,
        /// The current leader, if known.
        hint: Option<RaftMember>,
    },
    /// Certainly not accepted: too much is in flight, or this node's disk is full.
    #[error("raft group {group} takes no more proposals now: too many are in flight, or the disk is full")]
    Overloaded { group: u64, retry_after_ms: u64 },
    /// Certainly not accepted: larger than `payload_bytes_max`.
    #[error("proposal of {bytes} bytes to raft group {group} is over the limit of {bytes_max}")]
    TooLarge { group: u64, bytes: usize, bytes_max: usize },
    /// Submitted, and then no answer within the deadline, or leadership was lost: it may or may not be committed.
    #[error("outcome of a proposal to raft group {group} is unknown: {reason}")]
    Unknown { group: u64, reason: &'static str },
    /// The group has stopped for good; the process must end. The outcome is unknown.
    #[error("raft group {group} has stopped: {message}")]
    Fatal { group: u64, message: String },
}

impl ProposeError {
    /// Whether the proposal may have been, or may yet be, committed.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, ProposeError::Unknown { .. } | ProposeError::Fatal { .. })
    }
}

/// A failure to serve a linearizable read. Reads have no effect, so any may be retried elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This replica does not lead. Try the hint.
    #[error("raft group {group} is not led from here")]
    NotLeader {
        group: u64,
        /// The current leader, if known.
        hint: Option<RaftMember>,
    },
    /// No quorum confirmed the leadership within the deadline, or the state machine did not get there.
    #[error("raft group {group} could not confirm its leadership in time")]
    TimedOut { group: u64 },
    /// The group has stopped for good; the process must end.
    #[error("raft group {group} has stopped: {message}")]
    Fatal { group: u64, message: String },
}
