//! The materialised state of a node's shards: one database (fjall), every shard a key range of its own.
//!
//! State here is derived: the raft journal is the truth. A commit is atomic (writes and the *applied mark* together) but not
//! durable until [`StateStore::flush`]; after a crash a shard is where some earlier mark says, and the journal replays from there.
//! A database that is damaged is removed at the next start and begun anew: snapshots and journal hold it all. One that failed a write is read
//! as a whole first.
//! All calls may block on the disk; call them from threads that may.
//!
//! | module | owns |
//! |---|---|
//! | [`options`] | memory and disk limits |
//! | [`store`] | [`StateStore`]: the database, store ids, flush, garbage of crashed installs |
//! | [`shard`] | [`ShardStore`]: views, commits, installs of one shard |
//! | [`view`] | [`ShardView`]: the `docent-shard` seam over one moment of the database |
//! | [`snapshot`] | [`StoreSnapshot`]: a view as checksummed chunks, and back |
//! | [`digest`] | [`DigestCache`]: the state at chosen log indexes, hashed or kept ([`PinnedState`]) |
//! | `engine` | the tables below: fjall, and its twin for simulations |
//! | `damage` | the note that a store is to be begun anew |
//! | [`error`] | what can go wrong |

mod corruption;
pub mod digest;
mod engine;
pub mod error;
pub mod options;
pub mod shard;
pub mod snapshot;
pub mod store;
pub mod view;

pub use digest::{DigestCache, PinnedState};
pub use error::{Result, StoreError};
pub use options::StoreOptions;
pub use shard::ShardStore;
pub use snapshot::StoreSnapshot;
pub use store::{StateStore, StoreUsage};
pub use view::ShardView;
