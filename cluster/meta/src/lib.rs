//! A process's local store for small but essential records: its identity, the replicas that it hosts, and its latest
//! copy of the cluster metadata.
//!
//! It uses one sled database, and splits values into chunks that are small enough for sled to store them safely. Every
//! write is one atomic batch and is durable when it returns.
//!
//! Simulations use [`LocalMetaStore::open_in_memory`], which starts no threads.

mod sled_table;
mod table;

use docent_runtime::disk::Disk;
use docent_types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sled_table::{CHUNK_BYTES, SledTable};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use table::{InMemoryTable, MetaTable, TableRecord, TableWrite};

/// The maximum size of an encoded value, over all its chunks.
const MAX_VALUE_BYTES: usize = 64 << 20;

/// A failure to read or write metadata.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MetaStoreError {
    /// The database cannot be opened.
    #[error("cannot open metadata in {}: {message}", path.display())]
    Open { path: PathBuf, message: String },
    /// Reading or writing failed.
    #[error("cannot read or write metadata in {}: {message}", path.display())]
    Io { path: PathBuf, message: String },
    /// A record is corrupt or was written by a newer version.
    #[error("cannot decode metadata record {key:?}: {source}")]
    Record { key: String, source: docent_types::Error },
    /// An encoded value exceeds 64 MiB.
    #[error("metadata record {key:?} is too large: {bytes} bytes, but the limit is {MAX_VALUE_BYTES}")]
    TooLarge { key: String, bytes: usize },
}

/// A durable key-value store for one process's own records. Keys must not contain a zero byte. Clones share the
/// database.
#[derive(Clone)]
pub struct LocalMetaStore {
    table: Arc<dyn MetaTable>,
    path: PathBuf,
}

impl std::fmt::Debug for LocalMetaStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalMetaStore").field("path", &self.path).finish_non_exhaustive()
    }
}

impl LocalMetaStore {
    /// Opens or creates the database in the directory `path`.
    ///
    /// # Errors
    /// Returns [`MetaStoreError::Open`] if another process has it open or it cannot be read.
    pub fn open(path: &Path) -> Result<LocalMetaStore, MetaStoreError> {
        let table = SledTable::open(path, rechunk)
            .map_err(|message| MetaStoreError::Open { path: path.to_owned(), message })?;
        Ok(LocalMetaStore { table: Arc::new(table), path: path.to_owned() })
    }

    /// Opens an in-memory fake for simulations and tests. It persists its contents to a file under `path` on `disk`.
    pub fn open_in_memory(disk: Arc<dyn Disk>, path: &Path) -> Result<LocalMetaStore, MetaStoreError> {
        let table = InMemoryTable::open(disk, path)
            .map_err(|message| MetaStoreError::Open { path: path.to_owned(), message })?;
        Ok(LocalMetaStore { table: Arc::new(table), path: path.to_owned() })
    }

    /// Returns the value stored under `key`, or `None` if there is none.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, MetaStoreError> {
        let Some(bytes) = self.get_encoded(key)? else { return Ok(None) };
        codec::decode(key, &bytes).map(Some).map_err(|source| MetaStoreError::Record { key: key.to_owned(), source })
    }

    /// Like [`LocalMetaStore::get`], but returns the value as it is encoded.
    pub fn get_encoded(&self, key: &str) -> Result<Option<Vec<u8>>, MetaStoreError> {
        let mut bytes = Vec::new();
        for (_, chunk) in self.table.scan(&key_prefix(key)).map_err(|message| self.io_error(message))? {
            if bytes.len() + chunk.len() > MAX_VALUE_BYTES {
                return Err(MetaStoreError::TooLarge { key: key.to_owned(), bytes: bytes.len() + chunk.len() });
            }
            bytes.extend_from_slice(&chunk);
        }
        if bytes.is_empty() {
            return Ok(None);
        }
        Ok(Some(bytes))
    }

    /// Stores `value` under `key` atomically. The write is durable when this returns.
    pub fn put<T: Serialize>(&self, key: &str, value: &T) -> Result<(), MetaStoreError> {
        self.write_encoded(&[(key.to_owned(), codec::encode(value))])
    }

    /// Stores results of [`codec::encode`] under distinct keys, in one atomic write. An empty value removes its key.
    pub fn write_encoded(&self, records: &[(String, impl AsRef<[u8]>)]) -> Result<(), MetaStoreError> {
        let mut batch = Vec::new();
        for (key, bytes) in records {
            let bytes = bytes.as_ref();
            if bytes.len() > MAX_VALUE_BYTES {
                return Err(MetaStoreError::TooLarge { key: key.clone(), bytes: bytes.len() });
            }
            // Delete the old chunks first, because the new value may have fewer.
            batch.extend(self.removal_batch(key)?);
            batch.extend(chunk_records(&key_prefix(key), bytes).map(|(chunk_key, chunk)| (chunk_key, Some(chunk))));
        }
        self.commit(batch)
    }

    /// Removes `key` if it exists. The removal is durable when this returns.
    pub fn remove(&self, key: &str) -> Result<(), MetaStoreError> {
        let batch = self.removal_batch(key)?;
        self.commit(batch)
    }

    /// Returns the writes that delete all chunks of `key`.
    fn removal_batch(&self, key: &str) -> Result<Vec<TableWrite>, MetaStoreError> {
        let chunks = self.table.scan(&key_prefix(key)).map_err(|message| self.io_error(message))?;
        Ok(chunks.into_iter().map(|(chunk_key, _)| (chunk_key, None)).collect())
    }

    fn commit(&self, batch: Vec<TableWrite>) -> Result<(), MetaStoreError> {
        self.table.commit(batch).map_err(|message| self.io_error(message))
    }

    fn io_error(&self, message: String) -> MetaStoreError {
        MetaStoreError::Io { path: self.path.clone(), message }
    }
}

/// Returns the prefix of the keys of a value's chunks: `key` and a zero byte. The terminator keeps a scan for one key
/// from matching a longer key.
fn key_prefix(key: &str) -> Vec<u8> {
    let mut bytes = key.as_bytes().to_vec();
    bytes.push(0);
    bytes
}

/// Splits a value into records, whose keys are `prefix` and a number. Readers accept chunks of any size.
fn chunk_records(prefix: &[u8], value: &[u8]) -> impl Iterator<Item = TableRecord> {
    let chunks = (0u32..).zip(value.chunks(CHUNK_BYTES));
    chunks.map(move |(number, chunk)| ([prefix, &number.to_be_bytes()].concat(), chunk.to_vec()))
}

/// Joins the chunks of each value, which must be in key order, and splits the values again.
fn rechunk(records: Vec<TableRecord>) -> Vec<TableRecord> {
    let mut values: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    for (mut key, chunk) in records {
        key.truncate(key.len().saturating_sub(size_of::<u32>()));
        values.entry(key).or_default().extend(chunk);
    }
    values.iter().flat_map(|(prefix, value)| chunk_records(prefix, value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::disk::{CrashKind, MemDisk};

    /// Returns functions that reopen the same store: one with sled, and one with the fake, whose disk loses power
    /// before each open.
    fn store_openers() -> [Box<dyn Fn() -> LocalMetaStore>; 2] {
        let dir = tempfile::tempdir().unwrap();
        let disk = MemDisk::default();
        let open_fake = move || {
            disk.crash(CrashKind::DropUnsynced);
            LocalMetaStore::open_in_memory(Arc::new(disk.process_handle()), Path::new("/data/meta")).unwrap()
        };
        [Box::new(move || LocalMetaStore::open(dir.path()).unwrap()), Box::new(open_fake)]
    }

    #[test]
    fn values_of_any_size_survive_a_reopen() {
        let large: Vec<u32> = (0..200_000).collect();
        for open in store_openers() {
            {
                let meta = open();
                meta.put("small", &"a".to_owned()).unwrap();
                meta.put("smaller", &"b".to_owned()).unwrap();
                meta.put("large", &vec![1u32; 500_000]).unwrap();
                meta.put("large", &large).unwrap();
            }
            let meta = open();
            assert_eq!(meta.get::<String>("small").unwrap().as_deref(), Some("a"));
            assert_eq!(meta.get::<Vec<u32>>("large").unwrap().as_ref(), Some(&large));
            meta.remove("small").unwrap();
            assert_eq!(meta.get::<String>("small").unwrap(), None);
            assert_eq!(meta.get::<String>("smaller").unwrap().as_deref(), Some("b"));
        }
    }

    #[test]
    fn a_second_open_of_the_directory_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let _first = LocalMetaStore::open(dir.path()).unwrap();
        let error = LocalMetaStore::open(dir.path()).unwrap_err();
        assert!(error.to_string().contains("another docent"), "{error}");
    }

    #[test]
    fn another_process_is_not_blamed_for_an_io_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let message = LocalMetaStore::open(file.path()).unwrap_err().to_string();
        assert!(message.contains("Not a directory") && !message.contains("another docent"), "{message}");
    }

    #[test]
    fn a_decoding_error_names_the_key() {
        for open in store_openers() {
            let meta = open();
            meta.put("key", &1u8).unwrap();
            assert!(meta.get::<String>("key").unwrap_err().to_string().contains("\"key\""));
        }
    }
}
