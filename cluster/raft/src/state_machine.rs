//! The seam to the replicated state machine: what `docent-node` and `docent-coordinator` implement.
//!
//! Contract, in short:
//! * [`StateMachine::apply`] is a pure function of (state, batch): no clock, no randomness, no settings, no network.
//! * One batch is one atomic unit: its effects and the [`AppliedState`] that comes with it are stored together, so that a
//!   restart finds either all of it or none of it. `apply` need not be durable when it returns: the journal replays
//!   from whatever [`StateMachine::applied`] says after a restart, and is purged only below [`StateMachine::flushed`].
//! * Calls come from one task a group, in log order, on a thread that may block. `snapshot`, `flush` and `flushed` may
//!   come at the same time from another thread.

use bytes::Bytes;

/// Position in a group's log. Indexes start at 0 (the first membership), terms at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct LogEntryId {
    /// Term of the leader that proposed the entry.
    pub term: u64,
    /// Log index of the entry.
    pub index: u64,
}

/// A state machine's applied position, which must be stored atomically with the state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedState {
    /// The last applied entry; `None` before the first.
    pub last_entry: Option<LogEntryId>,
    /// Opaque to the machine (the full log id and the last membership, with a version byte); store it, give it back.
    /// Empty before the first entry. At most a few hundred bytes.
    pub raft_state: Bytes,
}

/// One committed entry to apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedCommand {
    /// Log index, consecutive inside a batch and over batches.
    pub index: u64,
    /// Term of the entry.
    pub term: u64,
    /// The proposed bytes; `None` for Raft's own entries (a leader's no-op, a membership), which change no state.
    pub payload: Option<Bytes>,
}

/// A state machine failure. Any of these stops the group permanently, and the process then exits.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateMachineError {
    /// Storage failed under the machine.
    #[error("state storage failed: {message}")]
    Storage {
        /// Describes the failure and names the file or keyspace.
        message: String,
    },
    /// Bytes that the machine cannot read (a snapshot chunk, a stored record).
    #[error("state is corrupt: {message}")]
    Corrupt {
        /// Names the data being read.
        message: String,
    },
    /// A command or format that this binary does not know.
    #[error("{message}")]
    Unsupported {
        /// Names the format and the remedy.
        message: String,
    },
}

impl StateMachineError {
    /// A storage failure with its description.
    pub fn storage(error: impl std::fmt::Display) -> Self {
        StateMachineError::Storage { message: error.to_string() }
    }

    /// Corrupt bytes with a description of what was read.
    pub fn corrupt(error: impl std::fmt::Display) -> Self {
        StateMachineError::Corrupt { message: error.to_string() }
    }
}

/// The replicated state machine of one group.
pub trait StateMachine: Send + Sync + 'static {
    /// The applied position stored with the state; called once when the group is opened.
    fn applied_state(&self) -> Result<AppliedState, StateMachineError>;

    /// Applies consecutive entries and stores `applied` (the position after the last of them) atomically with their
    /// effects. Returns exactly one response a command (empty for those without payload).
    /// A *rejected* command is a response, never an error: an error stops the group.
    fn apply(&self, batch: Vec<CommittedCommand>, applied: AppliedState) -> Result<Vec<Bytes>, StateMachineError>;

    /// A consistent read view of the state as it is now; later batches must not show in it.
    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError>;

    /// Replaces the whole state by a snapshot: build beside the old state, store `applied` with it, flip atomically,
    /// **durably** (the journal below it is purged right after). `chunks` come as [`SnapshotSource`] gave them.
    fn install_snapshot(
        &self,
        applied: AppliedState,
        chunks: Box<dyn Iterator<Item = Result<Bytes, StateMachineError>> + Send>,
    ) -> Result<(), StateMachineError>;

    /// Highest applied index whose effects survive power loss; `None` when nothing is durable yet.
    fn flushed_index(&self) -> Result<Option<u64>, StateMachineError>;

    /// Makes everything applied so far durable; called before a purge, may take long.
    fn flush(&self) -> Result<(), StateMachineError>;
}

/// A consistent view of a machine's state, read in chunks.
pub trait SnapshotSource: Send {
    /// The position the view was taken at.
    fn applied_state(&self) -> &AppliedState;

    /// The next chunk, of about `bytes_max` bytes and never empty; `None` at the end.
    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Bytes>, StateMachineError>;
}
