//! The [`StateMachine`] trait, which `docent-node` implements for shards and `docent-coordinator` for the cluster
//! metadata.

use bytes::Bytes;

/// Identifies an entry in a group's log. Indexes start at 0, with the initial membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct LogEntryId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The entry's log index.
    pub index: u64,
}

/// A state machine's applied position, which must be stored atomically with the state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedState {
    /// The last applied entry, or `None` before the first.
    pub last_entry: Option<LogEntryId>,
    /// Opaque bytes that the state machine must store and return unchanged: the full log id and the latest membership.
    /// They are empty before the first entry, and otherwise a few hundred bytes at most.
    pub raft_state: Bytes,
}

/// One committed entry to apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedCommand {
    /// The entry's log index. Indexes are consecutive within and across batches.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// The proposed bytes; `None` for Raft's own entries (a leader's no-op, a membership), which change no state.
    pub payload: Option<Bytes>,
}

/// Estimates of how much a state has changed since it was opened, in bytes of its snapshot before compression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StateChanges {
    /// The size of the records that were written.
    pub written_bytes: u64,
    /// The size of the records that were overwritten or deleted.
    pub replaced_bytes: u64,
}

/// A state machine failure. Any of these stops the group permanently, and the process then exits.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateMachineError {
    /// The state machine's storage failed.
    #[error("state storage failed: {message}")]
    Storage {
        /// Describes the failure and names the file or keyspace.
        message: String,
    },
    /// A snapshot chunk or stored record is corrupt.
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
    /// Creates a [`StateMachineError::Storage`] with the text of `error`.
    pub fn storage(error: impl std::fmt::Display) -> Self {
        StateMachineError::Storage { message: error.to_string() }
    }

    /// Creates a [`StateMachineError::Corrupt`] with the text of `error`.
    pub fn corrupt(error: impl std::fmt::Display) -> Self {
        StateMachineError::Corrupt { message: error.to_string() }
    }
}

/// The replicated state machine of one group.
///
/// An implementation must follow these rules:
/// - [`StateMachine::apply`] is deterministic. It depends only on the state and the batch, and never on a clock,
///   randomness, settings or the network.
/// - A batch's effects and its [`AppliedState`] are stored atomically, so that a restart finds both or neither.
/// - `apply` need not be durable. After a restart, the log is replayed from [`StateMachine::applied_state`], and it is
///   never purged beyond [`StateMachine::flushed_index`].
///
/// Batches are applied one at a time in log order, on a thread that may block. `snapshot`, `flush` and `flushed_index`
/// may be called concurrently from another thread.
///
/// # Example
/// A state machine that has no state apart from its position, and responds to each command with its payload. It
/// persists nothing, so it never allows a purge and never has to install a snapshot.
///
/// ```
/// use bytes::Bytes;
/// use docent_raft::{AppliedState, CommittedCommand, SnapshotSource, StateMachine, StateMachineError};
/// use parking_lot::Mutex;
///
/// type Result<T> = std::result::Result<T, StateMachineError>;
///
/// struct Echo(Mutex<AppliedState>);
///
/// impl StateMachine for Echo {
///     fn applied_state(&self) -> Result<AppliedState> {
///         Ok(self.0.lock().clone())
///     }
///
///     fn apply(&self, batch: Vec<CommittedCommand>, applied: AppliedState) -> Result<Vec<Bytes>> {
///         *self.0.lock() = applied;
///         Ok(batch.into_iter().map(|command| command.payload.unwrap_or_default()).collect())
///     }
///
///     fn snapshot(&self) -> Result<Box<dyn SnapshotSource>> {
///         Ok(Box::new(EchoSnapshot(self.applied_state()?)))
///     }
///
///     fn install_snapshot(&self, _: AppliedState, _: Box<dyn Iterator<Item = Result<Bytes>> + Send>) -> Result<()> {
///         Err(StateMachineError::storage("cannot store a snapshot durably"))
///     }
///
///     fn flushed_index(&self) -> Result<Option<u64>> {
///         Ok(None)
///     }
///
///     fn flush(&self) -> Result<()> {
///         Ok(())
///     }
/// }
///
/// struct EchoSnapshot(AppliedState);
///
/// impl SnapshotSource for EchoSnapshot {
///     fn applied_state(&self) -> &AppliedState {
///         &self.0
///     }
///
///     fn next_chunk(&mut self, _max_bytes: usize) -> Result<Option<Bytes>> {
///         Ok(None)
///     }
/// }
/// ```
pub trait StateMachine: Send + Sync + 'static {
    /// Returns the applied position that is stored with the state. It is called once, when the group is opened.
    fn applied_state(&self) -> Result<AppliedState, StateMachineError>;

    /// Applies consecutive entries, and stores `applied`, the position after the last of them, atomically with their
    /// effects. Returns exactly one response per command, which is empty for a command without a payload.
    ///
    /// To reject a command, say so in its response. An error stops the group.
    fn apply(&self, batch: Vec<CommittedCommand>, applied: AppliedState) -> Result<Vec<Bytes>, StateMachineError>;

    /// Returns a consistent view of the current state, which later batches must not affect.
    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, StateMachineError>;

    /// Replaces the whole state with a snapshot and its position `applied`. The chunks are those that a
    /// [`SnapshotSource`] produced.
    ///
    /// The replacement must be atomic, and **durable** when this returns, because the log is purged right afterwards.
    fn install_snapshot(
        &self,
        applied: AppliedState,
        chunks: Box<dyn Iterator<Item = Result<Bytes, StateMachineError>> + Send>,
    ) -> Result<(), StateMachineError>;

    /// Returns the highest applied index whose effects survive a power loss, or `None` if nothing is durable yet.
    fn flushed_index(&self) -> Result<Option<u64>, StateMachineError>;

    /// Makes everything applied so far durable. It is called before a purge and may take long.
    fn flush(&self) -> Result<(), StateMachineError>;

    /// Returns how much the applied commands have changed the state, which their own size does not tell. It decides
    /// only when snapshots are built, and must not block.
    fn changes(&self) -> StateChanges {
        StateChanges::default()
    }

    /// Returns true if clients do not wait for the state of followers. While the group is busy, followers then lag by
    /// up to two fifths of a heartbeat interval, which makes small writes cheaper. It is called when the group opens.
    fn can_followers_lag(&self) -> bool {
        false
    }

    /// Returns true if the next entries have no effect on anybody until the leader has applied them. Its reads then do
    /// not wait for entries that the followers have committed ahead of its own disk. It must not block.
    fn takes_effect_only_at_leader(&self) -> bool {
        false
    }

    /// Returns true if the group may sleep while it is idle. All its nodes must then understand
    /// [`crate::RaftMessageKind::NodeHeartbeat`]. It is called in every heartbeat interval, and must not block.
    fn can_sleep(&self) -> bool {
        false
    }
}

/// A consistent view of a state machine's state, read in chunks. See [`StateMachine`] for an example.
pub trait SnapshotSource: Send {
    /// Returns the position at which the view was taken.
    fn applied_state(&self) -> &AppliedState;

    /// Returns the next chunk, or `None` at the end. A chunk has about `max_bytes` bytes and must not be empty.
    fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>, StateMachineError>;

    /// Returns true if the snapshot's file is compressed. The file is sent to other replicas as it is.
    fn should_compress(&self) -> bool {
        false
    }
}
