//! The seam below the store: ordered tables with atomic batches and consistent views. fjall in the product; in a simulation a twin without
//! threads, whose durable image lies on the simulated disk. `tests/it` runs the same promises over both.

mod disk;
mod kept;
mod twin;

use crate::damage::Doubt;
use bytes::Bytes;
use std::ops::ControlFlow;

pub(crate) use disk::FjallEngine;
pub(crate) use twin::TwinEngine;

/// All engines use fjall's error type; the twin returns only [`fjall::Error::Io`].
pub(crate) type Result<T> = std::result::Result<T, fjall::Error>;

/// One of the ordered tables of a node. Users and items are apart: what is compacted for the events of an import would be all items as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Table {
    /// Maps shards to key ranges.
    Meta,
    /// The state of user shards.
    Users,
    /// The state of item shards.
    Items,
}

impl Table {
    /// All of them.
    pub(crate) const ALL: [Table; 3] = [Table::Meta, Table::Users, Table::Items];
}

/// One record to set, or to remove.
pub(crate) type Write = (Vec<u8>, Option<Bytes>);

/// A visit of records in key order, until it breaks.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// From and to of a scan.
pub(crate) type KeyRange = (std::ops::Bound<Vec<u8>>, std::ops::Bound<Vec<u8>>);

/// The storage backend of the tables.
pub(crate) trait Engine: Send + Sync {
    /// The tables as they are now, whatever is written later.
    fn view(&self) -> Box<dyn Frozen>;

    /// Writes all of a batch or nothing; survives the process at most.
    fn commit(&self, table: Table, writes: Vec<Write>) -> Result<()>;

    /// Makes every earlier commit survive a power loss.
    fn sync(&self) -> Result<()>;

    /// Notes, beyond the end of this process, what lies on the disk is worth.
    fn note(&self, doubt: Doubt, reason: &str);

    /// Memory and disk taken.
    fn usage(&self) -> Result<crate::Usage>;
}

/// The tables at one moment. Until it goes, every write buffer filled since then stays in memory: for moments only.
pub(crate) trait Frozen: Send + Sync {
    /// The same moment for as long as anybody likes: holds back the write buffers and the files of that moment alone.
    fn keep(&self) -> Box<dyn Frozen>;

    /// The value of a key.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>>;

    /// Whether there is the key.
    fn contains(&self, table: Table, key: &[u8]) -> Result<bool>;

    /// Visits the records of a range in key order.
    fn scan(&self, table: Table, range: KeyRange, visit: Visit<'_>) -> Result<()>;

    /// Visits the keys of a range in order.
    fn keys(&self, table: Table, range: KeyRange, visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>) -> Result<()>;
}
