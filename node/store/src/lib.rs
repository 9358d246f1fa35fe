//! The materialized state of a node's shards: one fjall database in which every shard has its own key range.
//!
//! This state is derived from the Raft journal. A commit atomically stores its writes and the *applied mark*, an opaque
//! record of how far the log has been applied. Commits are durable only after [`StateStore::flush`], so after a crash a
//! shard may be at an earlier mark, and the journal is replayed from there.
//!
//! A corrupt database is deleted at the next start and rebuilt from Raft snapshots and the journal. A database that
//! failed a write for an unknown reason is verified first.
//!
//! Every call may block on the disk, so use threads that are allowed to block.
//!
//! | module | contents |
//! |---|---|
//! | [`store`] | [`StateStore`]: the database, its key ranges, flushing and garbage collection |
//! | [`shard`] | [`ShardStore`]: one shard's views, commits and snapshot installation |
//! | [`view`] | [`ShardView`]: a consistent view of a shard, for its state machine |
//! | [`snapshot`] | [`StoreSnapshot`]: a view encoded as checksummed chunks |
//! | [`digest`] | [`DigestCache`] and [`PinnedState`]: the state at chosen log indexes |
//! | [`size`] | the bytes of a shard's records, counted or estimated |
//! | [`garbage`] | [`CommitVolume`], and when a rewrite should release the obsolete records |
//! | [`options`] | memory and disk limits |
//! | [`error`] | [`StoreError`] |
//! | [`file_decoder`] | the contents of single files, for searches |
//! | `engine` | the storage engines: fjall, and an in-memory fake for simulations |
//! | `corruption` | marker files that make the next start verify or rebuild the store |

mod corruption;
pub mod digest;
mod engine;
pub mod error;
pub mod file_decoder;
pub mod garbage;
pub mod options;
pub mod shard;
pub mod size;
pub mod snapshot;
pub mod store;
pub mod view;

pub use digest::{DigestCache, PinnedState};
pub use engine::StoreUsage;
pub use error::{Result, StoreError};
pub use garbage::CommitVolume;
pub use options::StoreOptions;
pub use shard::ShardStore;
pub use snapshot::StoreSnapshot;
pub use store::StateStore;
pub use view::ShardView;
