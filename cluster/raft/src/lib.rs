//! A raft group as the rest of Docent sees it: propose bytes, read behind a barrier, change replicas, watch.
//!
//! openraft (an exactly pinned alpha) is named in this crate alone and in none of its public signatures; its generics
//! are instantiated once, here. The journal keeps the log, the caller's [`StateMachine`] keeps the state, the caller's
//! [`GroupTransport`] carries opaque messages.
//!
//! # Modules
//! - [`host`](Host): all groups of a process; opens them and takes in what other hosts send.
//! - [`group`](Group): the handle of one group. `read`: the barrier before a linearizable read.
//! - [`machine`](Machine), [`transport`](Transport): the two seams. [`options`](Options), `error`, [`status`](Status).
//! - `raft`: openraft's type parameters and settings. `record`: bytes on disk. `wire`: bytes between hosts.
//! - `runtime`: tokio, with ticks that share their wake-ups.
//! - `log`: openraft's log store over the journal. `state`: openraft's state machine over [`StateMachine`].
//! - `network`: openraft's network over [`GroupTransport`]; `pace`: how much one message carries. `snapshot`: the file of the last snapshot.
//! - `compaction`: when snapshots are made and the journal is purged; `laggards`: for whom it is kept. `contact`: how fresh a follower is.
//! - `leases`: how long leaders may read alone. `succession`: what follows the end of a leader's process.

mod append_sizer;
mod compaction;
#[cfg(test)]
mod conformance_suite;
mod error;
mod fast_failover;
mod group;
mod lagging_replicas;
mod leader_contact;
mod log_store;
mod log_tail;
mod multi_raft;
mod network;
mod options;
mod raft_metrics;
mod read_barrier;
mod read_leases;
mod record;
mod recovery;
mod runtime;
mod snapshot_store;
mod state_machine;
mod state_machine_adapter;
mod status;
mod transport;
mod type_config;
mod wire;

pub use error::{GroupError, ProposeError, ReadError};
pub use group::{CommittedProposal, RaftGroup};
pub use log_tail::LogTail;
pub use multi_raft::MultiRaft;
pub use options::RaftOptions;
pub use read_barrier::ReadGuard;
pub use state_machine::{AppliedState, CommittedCommand, LogEntryId, SnapshotSource, StateMachine, StateMachineError};
pub use status::{GroupStatus, RaftMemberStatus, RaftRole};
pub use transport::{GroupTransport, RaftMember, RaftMessageKind, TransportError};
