//! The seam below the store: ordered tables with atomic batches and consistent views. fjall in the product; in a simulation a twin without
//! threads, whose durable image lies on the simulated disk. `tests/it` runs the same promises over both.

mod disk;
mod in_memory;
mod pinned_table;

use crate::corruption::CorruptionKind;
use bytes::Bytes;
use std::ops::ControlFlow;

pub(crate) use disk::FjallEngine;
pub(crate) use in_memory::InMemoryEngine;

/// All engines use fjall's error type; the twin returns only [`fjall::Error::Io`].
pub(crate) type Result<T> = std::result::Result<T, fjall::Error>;

/// One of the ordered tables of a node. Users and items are apart: what is compacted for the events of an import would be all items as well.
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
    /// All of them.
    pub(crate) const ALL: [TableKind; 3] = [TableKind::Meta, TableKind::Users, TableKind::Items];
}

/// One record to set, or to remove.
pub(crate) type RecordWrite = (Vec<u8>, Option<Bytes>);

/// A visit of records in key order, until it breaks.
pub(crate) type RecordVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// From and to of a scan.
pub(crate) type KeyRange = (std::ops::Bound<Vec<u8>>, std::ops::Bound<Vec<u8>>);

/// The storage backend of the tables.
pub(crate) trait StorageEngine: Send + Sync {
    /// The tables as they are now, whatever is written later.
    fn snapshot(&self) -> Box<dyn EngineSnapshot>;

    /// Writes all of a batch or nothing; survives the process at most.
    fn commit(&self, table: TableKind, writes: Vec<RecordWrite>) -> Result<()>;

    /// Makes every earlier commit survive a power loss.
    fn sync(&self) -> Result<()>;

    /// Notes, beyond the end of this process, what lies on the disk is worth.
    fn mark_corruption(&self, doubt: CorruptionKind, reason: &str);

    /// Memory and disk taken.
    fn usage(&self) -> Result<crate::StoreUsage>;
}

/// The tables at one moment. Until it goes, every write buffer filled since then stays in memory: for moments only.
pub(crate) trait EngineSnapshot: Send + Sync {
    /// The same moment for as long as anybody likes: holds back the write buffers and the files of that moment alone.
    fn pin(&self) -> Box<dyn EngineSnapshot>;

    /// The value of a key.
    fn get(&self, table: TableKind, key: &[u8]) -> Result<Option<Bytes>>;

    /// Whether there is the key.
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
