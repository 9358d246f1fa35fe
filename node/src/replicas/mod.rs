//! The shard replicas on this node: opening and deleting them, applying their logs, and reading their state.
//!
//! A replica does not know the services that are built on it. They attach to it through `service_state`.
//!
//! | module | contents |
//! |---|---|
//! | `local_replica` | the replicas on this node |
//! | `local_collection` | what the replicas and services of one collection share, and whether it is idle |
//! | `state_machine` | the adapter between a shard and Raft |
//! | `service_state` | lets services keep state for each replica and observe its log |
//! | `split_state` | a replica's phase in a split, and the keys that change while it is copied |
//! | `released_stubs` | the stubs whose events an undo is deleting |
//! | `replica_manager` | opens and deletes replicas as the cluster metadata assigns them |
//! | `membership_reconciler` | changes the Raft membership of a led shard to match the cluster metadata |
//! | `recovery_check` | decides whether a replica may become the only one of its shard |
//! | `long_reads` | runs long reads at the leader, off the serving thread |
//! | `digest` | computes digests and compares replicas periodically |
//! | `backup` | streams a shard's state for a backup, and reports the status of a restore |
//! | `user_snapshots` | pins a user shard's state for backups and exports |
//! | `removed_events` | estimates how many accepted events a user shard no longer stores |
//! | `stored_bytes` | counts the bytes of shards whose collection has a limit |

pub mod backup;
pub mod digest;
pub mod local_collection;
pub mod local_replica;
pub(crate) mod long_reads;
pub mod membership_reconciler;
pub mod recovery_check;
pub mod released_stubs;
pub(crate) mod removed_events;
pub mod replica_manager;
pub(crate) mod service_state;
pub mod split_state;
pub mod state_machine;
pub(crate) mod stored_bytes;
pub mod user_snapshots;
