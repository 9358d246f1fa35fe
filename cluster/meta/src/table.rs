//! The storage behind the local store: an ordered table with atomic, durable batches, implemented by sled and by an
//! in-memory fake for simulations.

use docent_runtime::disk::{Disk, atomic_file};
use docent_types::codec;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A key with its new value, or with `None` to delete it.
pub(crate) type TableWrite = (Vec<u8>, Option<Vec<u8>>);
/// A result whose error is a plain message.
pub(crate) type Result<T> = std::result::Result<T, String>;

/// An ordered table of byte keys and values.
pub(crate) trait MetaTable: Send + Sync {
    /// Returns the keys that begin with `prefix` and their values, in key order.
    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>>;

    /// Applies the writes in order and atomically. They are durable when this returns.
    fn commit(&self, batch: Vec<TableWrite>) -> Result<()>;
}

/// The table used in production.
pub(crate) struct SledTable {
    db: sled::Db,
    path: PathBuf,
}

impl SledTable {
    pub(crate) fn open(path: &Path) -> Result<SledTable> {
        let config = sled::Config::new().path(path).flush_every_ms(None).cache_capacity(8 << 20);
        Ok(SledTable { db: config.open().map_err(open_error_message)?, path: path.to_owned() })
    }
}

/// Returns the message for a failure to open sled. If the directory is locked, it asks whether another process uses it.
fn open_error_message(error: sled::Error) -> String {
    let message = error.to_string();
    // sled reports a held lock as `ErrorKind::Other`, so only the text identifies it.
    if message.contains("could not acquire lock") {
        return format!("{message}; is another docent running on this directory?");
    }
    message
}

impl MetaTable for SledTable {
    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut records = Vec::new();
        for record in self.db.scan_prefix(prefix) {
            let (key, value) = record.map_err(error_message)?;
            records.push((key.to_vec(), value.to_vec()));
        }
        Ok(records)
    }

    fn commit(&self, batch: Vec<TableWrite>) -> Result<()> {
        let mut writes = sled::Batch::default();
        for (key, value) in batch {
            match value {
                Some(value) => writes.insert(key, value),
                None => writes.remove(key),
            }
        }
        self.db.apply_batch(writes).map_err(error_message)?;
        self.db.flush().map_err(error_message)?;
        // sled's flush alone (`sync_file_range`) does not survive power loss.
        File::open(self.path.join("db")).and_then(|file| file.sync_all()).map_err(error_message)
    }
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
    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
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

fn error_message(error: impl std::fmt::Display) -> String {
    error.to_string()
}
