//! The checks and the bookkeeping around each write.
//!
//! | module | contents |
//! |---|---|
//! | `idempotency` | deduplication of retried writes |
//! | `import_slots` | the slots in which each import has written |
//! | [`late_writes`] | the rejection of writes that have waited while newer ones were applied |
//! | [`listed_changes`] | the commands that may change the erasure list |
//! | `read_limit` | the bound on what one command of an import reads |
//! | [`ingest_count`] | the number of events that a user shard has ever accepted |
//! | [`shard_wide_cache`] | a copy in memory of the records that nearly every command reads |

pub(crate) mod idempotency;
pub(crate) mod import_slots;
pub mod ingest_count;
pub mod late_writes;
pub mod listed_changes;
pub(crate) mod read_limit;
pub mod shard_wide_cache;
