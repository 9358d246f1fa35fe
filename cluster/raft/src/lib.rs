//! Raft groups for the rest of Docent: proposals of opaque bytes, linearizable reads, membership changes and status.
//!
//! The consensus algorithm comes from openraft, pinned to an exact alpha version. Only this crate depends on it, and
//! none of its types appear in the public API. The log is stored in the node's journal. The caller provides a
//! [`StateMachine`] for each group and a [`GroupTransport`] that carries messages between nodes.
//!
//! | module | contents |
//! |---|---|
//! | `multi_raft` | [`MultiRaft`]: opens and closes the groups of a process, and routes incoming messages |
//! | `group` | [`RaftGroup`]: the handle of one group |
//! | `state_machine`, `transport` | the two traits that callers implement |
//! | `options`, `error`, `status`, `raft_metrics` | settings, errors, [`GroupStatus`] and metrics |
//! | `read_barrier`, `read_leases` | linearizable reads, and the leases that let a leader serve them locally |
//! | `freshness`, `leader_contact` | asking the leader how stale a follower's state can be, and tracking the responses |
//! | `stalls` | detecting a slow disk, and yielding the leadership |
//! | `log_tail` | reading unapplied entries without a leader |
//! | `fast_failover` | electing a new leader as soon as the old one's process exits |
//! | `sleep`, `node_heartbeats` | stopping the timers of idle groups, and the messages that replace their heartbeats |
//! | `recovery` | forcing a sole voter after a majority is lost |
//! | `compaction`, `lagging_replicas` | when to build snapshots, and how far to purge the log |
//! | `snapshot_store` | snapshot files |
//! | `record`, `wire` | the encoding of stored records and of messages |
//! | `append_pacer`, `standby` | delaying the replication messages that no proposal waits for |
//! | `append_sizer` | the size of replication messages |
//! | `log_store`, `state_machine_adapter`, `network` | implementations of openraft's storage and network traits |
//! | `type_config`, `runtime` | openraft's type parameters, configuration and async runtime |
//!
//! Most asynchronous methods return boxed futures. The body of an `async fn` is compiled in the crates that await it,
//! and would take openraft's generic code with it.

mod append_pacer;
mod append_sizer;
mod compaction;
#[cfg(test)]
mod conformance_suite;
mod disk_space;
mod error;
mod fast_failover;
mod freshness;
mod group;
mod lagging_replicas;
mod leader_contact;
mod log_store;
mod log_tail;
mod multi_raft;
mod network;
mod node_heartbeats;
mod options;
mod raft_metrics;
mod read_barrier;
mod read_leases;
mod record;
mod recovery;
mod sleep;
mod snapshot_store;
mod stalls;
mod standby;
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
pub use recovery::{read_surviving_log, seed_sole_voter};
pub use snapshot_store::visit_compressed_snapshot;
pub use state_machine::{
    AppliedState, CommittedCommand, LogEntryId, SnapshotSource, StateChanges, StateMachine, StateMachineError,
};
pub use status::{GroupStatus, RaftMemberStatus, RaftRole};
pub use transport::{GroupTransport, RaftMember, RaftMessageKind, TransportError};
