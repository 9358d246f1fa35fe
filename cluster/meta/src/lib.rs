//! Small precious metadata of one process: who it is, which replicas it holds, the catalog as it last saw it.
//!
//! sled 0.34 behind four rules (`docs/decisions/0002-sled-and-fjall.md`): one database, under 100,000 keys, values under
//! 64 KiB, and `flush` plus our own sync, because sled's flush alone (`sync_file_range`) does not survive power loss. Larger values are
//! split; every write is one atomic batch and is durable when it returns. For simulations there is a twin without threads
//! ([`LocalMetaStore::open_twin`]): a map with its image in one file on the injected disk.

mod table;

use docent_runtime::disk::Disk;
use docent_types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use table::{InMemoryTable, MetaTable, SledTable, TableWrite};

/// Bytes of one stored piece.
const CHUNK_BYTES: usize = 32 << 10;
/// Bytes of one value, all its pieces together.
const MAX_VALUE_BYTES: usize = 64 << 20;

/// A failure to read or write metadata.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MetaStoreError {
    /// The database cannot be opened.
    #[error("cannot open metadata in {}: {message}; is another docent running on this directory?", path.display())]
    Open { path: PathBuf, message: String },
    /// Reading or writing failed.
    #[error("metadata in {} failed: {message}", path.display())]
    Io { path: PathBuf, message: String },
    /// A record cannot be decoded, or is newer than this binary.
    #[error("metadata record {key:?}: {source}")]
    Record { key: String, source: docent_types::Error },
    /// A value is over the limit.
    #[error("metadata record {key:?} has {bytes} bytes; at most {MAX_VALUE_BYTES}")]
    TooLarge { key: String, bytes: usize },
}

/// The metadata of one process. Clones share the database.
#[derive(Clone)]
pub struct LocalMetaStore {
    table: Arc<dyn MetaTable>,
    path: PathBuf,
}

impl std::fmt::Debug for LocalMetaStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Meta").field("path", &self.path).finish_non_exhaustive()
    }
}

impl LocalMetaStore {
    /// Opens or creates the database in `path`.
    pub fn open(path: &Path) -> Result<LocalMetaStore, MetaStoreError> {
        let table = SledTable::open(path).map_err(|message| MetaStoreError::Open { path: path.to_owned(), message })?;
        Ok(LocalMetaStore { table: Arc::new(table), path: path.to_owned() })
    }

    /// The twin of [`LocalMetaStore::open`] for simulations and tests: in memory, its durable image in `path` of `disk`.
    pub fn open_in_memory(disk: Arc<dyn Disk>, path: &Path) -> Result<LocalMetaStore, MetaStoreError> {
        let table = InMemoryTable::open(disk, path)
            .map_err(|message| MetaStoreError::Open { path: path.to_owned(), message })?;
        Ok(LocalMetaStore { table: Arc::new(table), path: path.to_owned() })
    }

    /// The value of `key`.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, MetaStoreError> {
        let mut bytes = Vec::new();
        for (_, piece) in self.table.scan(&key_prefix(key)).map_err(|message| self.io_error(message))? {
            if bytes.len() + piece.len() > MAX_VALUE_BYTES {
                return Err(MetaStoreError::TooLarge { key: key.to_owned(), bytes: bytes.len() + piece.len() });
            }
            bytes.extend_from_slice(&piece);
        }
        if bytes.is_empty() {
            return Ok(None);
        }
        codec::decode(key, &bytes).map(Some).map_err(|source| MetaStoreError::Record { key: key.to_owned(), source })
    }

    /// Stores `value` under `key`, atomically; durable when it returns.
    pub fn put<T: Serialize>(&self, key: &str, value: &T) -> Result<(), MetaStoreError> {
        let bytes = codec::encode(value);
        if bytes.len() > MAX_VALUE_BYTES {
            return Err(MetaStoreError::TooLarge { key: key.to_owned(), bytes: bytes.len() });
        }
        let mut batch = self.removal_batch(key)?;
        for (number, piece) in (0u32..).zip(bytes.chunks(CHUNK_BYTES)) {
            let mut name = key_prefix(key);
            name.extend_from_slice(&number.to_be_bytes());
            batch.push((name, Some(piece.to_vec())));
        }
        self.commit(batch)
    }

    /// Removes `key`; durable when it returns.
    pub fn remove(&self, key: &str) -> Result<(), MetaStoreError> {
        let batch = self.removal_batch(key)?;
        self.commit(batch)
    }

    fn removal_batch(&self, key: &str) -> Result<Vec<TableWrite>, MetaStoreError> {
        let old = self.table.scan(&key_prefix(key)).map_err(|message| self.io_error(message))?;
        Ok(old.into_iter().map(|(name, _)| (name, None)).collect())
    }

    fn commit(&self, batch: Vec<TableWrite>) -> Result<(), MetaStoreError> {
        self.table.commit(batch).map_err(|message| self.io_error(message))
    }

    fn io_error(&self, message: String) -> MetaStoreError {
        MetaStoreError::Io { path: self.path.clone(), message }
    }
}

/// `key 0x00`: no key of ours contains a zero byte, so that no key is another's prefix.
fn key_prefix(key: &str) -> Vec<u8> {
    let mut bytes = key.as_bytes().to_vec();
    bytes.push(0);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::disk::{CrashKind, MemDisk};

    /// Opens the metadata again and again: on real files, and on the twin's disk, which loses its power in between.
    fn store_openers() -> [Box<dyn Fn() -> LocalMetaStore>; 2] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), MemDisk::default());
        let twin = move || {
            disk.crash(CrashKind::DropUnsynced);
            LocalMetaStore::open_in_memory(Arc::new(disk.process_handle()), Path::new("/data/meta")).unwrap()
        };
        [Box::new(move || LocalMetaStore::open(dir.path()).unwrap()), Box::new(twin)]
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
    fn a_second_process_on_the_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let _first = LocalMetaStore::open(dir.path()).unwrap();
        let error = LocalMetaStore::open(dir.path()).unwrap_err();
        assert!(error.to_string().contains("another docent"), "{error}");
    }

    #[test]
    fn a_record_that_is_not_ours_is_named() {
        for open in store_openers() {
            let meta = open();
            meta.put("key", &1u8).unwrap();
            assert!(meta.get::<String>("key").unwrap_err().to_string().contains("\"key\""));
        }
    }
}
