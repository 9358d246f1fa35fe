//! The storage behind the local store: an ordered table with atomic, durable batches, and its in-memory fake for
//! simulations.

use docent_runtime::disk::{Disk, atomic_file};
use docent_types::codec;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A key with its value.
pub(crate) type TableRecord = (Vec<u8>, Vec<u8>);
/// A key with its new value, or with `None` to delete it.
pub(crate) type TableWrite = (Vec<u8>, Option<Vec<u8>>);
/// A result whose error is a plain message.
pub(crate) type Result<T> = std::result::Result<T, String>;

/// An ordered table of byte keys and values.
pub(crate) trait MetaTable: Send + Sync {
    /// Returns the keys that begin with `prefix` and their values, in key order.
    fn scan(&self, prefix: &[u8]) -> Result<Vec<TableRecord>>;

    /// Applies the writes in order and atomically. They are durable when this returns.
    fn commit(&self, batch: Vec<TableWrite>) -> Result<()>;
}

/// A fake that keeps all records in memory, and rewrites them to a single image file on every commit.
pub(crate) struct InMemoryTable {
    disk: Arc<dyn Disk>,
    image: PathBuf,
    records: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl InMemoryTable {
    pub(crate) fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<InMemoryTable> {
        disk.create_dir_all(path).map_err(error_message)?;
        let image = path.join("image");
        let bytes = atomic_file::read(disk.as_ref(), &image, u64::MAX).map_err(error_message)?;
        let records = bytes.map(|bytes| codec::decode("the metadata", &bytes)).transpose().map_err(error_message)?;
        Ok(InMemoryTable { disk, image, records: Mutex::new(records.unwrap_or_default()) })
    }
}

impl MetaTable for InMemoryTable {
    fn scan(&self, prefix: &[u8]) -> Result<Vec<TableRecord>> {
        let records = self.records.lock();
        Ok(records
            .range(prefix.to_vec()..)
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect())
    }

    fn commit(&self, batch: Vec<TableWrite>) -> Result<()> {
        let mut records = self.records.lock();
        // Work on a copy, so that a failed write leaves the table unchanged.
        let mut updated = records.clone();
        for (key, value) in batch {
            match value {
                Some(value) => updated.insert(key, value),
                None => updated.remove(&key),
            };
        }
        atomic_file::write_atomically(self.disk.as_ref(), &self.image, &codec::encode(&updated))
            .map_err(error_message)?;
        *records = updated;
        Ok(())
    }
}

pub(crate) fn error_message(error: impl std::fmt::Display) -> String {
    error.to_string()
}
