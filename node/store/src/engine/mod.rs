//! The storage engine interface: ordered tables with atomic batches and consistent snapshots.
//!
//! Production uses fjall. Simulations use an in-memory fake that persists to the simulated disk. The tests in
//! `tests/it` run against both.

mod disk;
mod generations;
mod in_memory;
mod pinned_table;

use crate::corruption::CorruptionKind;
use bytes::Bytes;
use std::ops::ControlFlow;

pub(crate) use generations::{GenerationalEngine, remove_all_generations};
pub(crate) use in_memory::InMemoryEngine;

/// All engines use fjall's error type. The in-memory fake returns only [`fjall::Error::Io`].
pub(crate) type Result<T> = std::result::Result<T, fjall::Error>;

/// One of a node's ordered tables. Users and items are separate, so that the compactions caused by an import of events
/// do not rewrite all items too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableKind {
    /// Maps shards to key ranges.
    Meta,
    /// The state of user shards.
    Users,
    /// The state of item shards.
    Items,
}

impl TableKind {
    pub(crate) const ALL: [TableKind; 3] = [TableKind::Meta, TableKind::Users, TableKind::Items];
}

/// A key with its new value, or with `None` to delete it.
pub(crate) type RecordWrite = (Vec<u8>, Option<Bytes>);

/// A callback that receives records in key order until it returns `Break`.
pub(crate) type RecordVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The start and end bounds of a scan.
pub(crate) type KeyRange = (std::ops::Bound<Vec<u8>>, std::ops::Bound<Vec<u8>>);

/// The storage backend of the tables.
///
/// ```ignore
/// engine.commit(TableKind::Users, vec![(b"key".to_vec(), Some(value))])?;
/// engine.sync()?;
/// assert!(engine.snapshot().contains(TableKind::Users, b"key")?);
/// ```
pub(crate) trait StorageEngine: Send + Sync {
    /// Returns a snapshot of all tables that later writes do not affect.
    fn snapshot(&self) -> Box<dyn EngineSnapshot>;

    /// Applies the writes atomically. They survive a power loss only after [`Self::sync`].
    fn commit(&self, table: TableKind, writes: Vec<RecordWrite>) -> Result<()>;

    /// Makes every earlier commit survive a power loss.
    fn sync(&self) -> Result<()>;

    /// Durably records that the files are, or may be, corrupt, so that the next start can act on it.
    fn mark_corruption(&self, kind: CorruptionKind, reason: &str);

    /// Returns the memory and disk space in use.
    fn usage(&self) -> Result<crate::StoreUsage>;

    /// See [`crate::StateStore::reclaim_space`].
    fn reclaim_space(&self) -> Result<()>;

    /// See [`crate::StateStore::rewrite`].
    fn rewrite(&self, check: &dyn Fn() -> std::io::Result<()>) -> Result<()>;

    /// See [`crate::StateStore::remove_replaced_files`].
    fn remove_replaced_files(&self, should_revoke_pins: bool) -> Result<bool>;
}

/// The tables at one point in time. Keep it only briefly, because every memtable that fills up while it exists stays in
/// memory.
pub(crate) trait EngineSnapshot: Send + Sync {
    /// Returns an equivalent snapshot that may be kept indefinitely. It retains only the memtables and files of its own
    /// point in time.
    fn pin(&self) -> Box<dyn EngineSnapshot>;

    /// Returns the value of a key.
    fn get(&self, table: TableKind, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns true if the key exists.
    fn contains(&self, table: TableKind, key: &[u8]) -> Result<bool>;

    /// Visits the records of a range in key order.
    fn scan(&self, table: TableKind, range: KeyRange, visit: RecordVisitor<'_>) -> Result<()>;

    /// Visits the keys of a range in order.
    fn scan_keys(
        &self,
        table: TableKind,
        range: KeyRange,
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<()>;
}

/// Memory and disk usage of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreUsage {
    /// The size of the tables and journals on disk.
    pub disk_bytes: u64,
    /// An estimate of how much of that is tombstones and the records that they have deleted.
    pub deleted_bytes: u64,
    /// The size of the memtables (write buffers) in memory.
    pub memtable_bytes: u64,
    /// The size of the cached blocks in memory.
    pub cache_bytes: u64,
}
