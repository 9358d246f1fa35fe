//! A process's local store for small but essential records: its identity, the replicas that it hosts, and its latest
//! copy of the cluster metadata.
//!
//! Small values are in one sled database, and large ones in files to which it refers. Until
//! [`LocalMetaStore::enable_value_files`] is called, large values are split into chunks in sled instead, where release
//! 0.3.0 finds them. Every write is atomic and is durable when it returns.
//!
//! Simulations use [`LocalMetaStore::open_in_memory`], which starts no threads.

mod sled_table;
mod table;
mod value_files;

use docent_runtime::disk::Disk;
use docent_types::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sled_table::{CHUNK_BYTES, SledTable};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use table::{InMemoryTable, MetaTable, TableRecord, TableWrite};
use value_files::ValueFiles;

/// The maximum size of an encoded value, over all its chunks.
const MAX_VALUE_BYTES: usize = 64 << 20;
/// Takes the place of a chunk's number in the key of a reference to a file.
const REFERENCE_SUFFIX: [u8; 4] = [u8::MAX; 4];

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
/// database. A key with a large value must not be read or written during a write of the same key.
#[derive(Clone)]
pub struct LocalMetaStore {
    table: Arc<dyn MetaTable>,
    /// `None` in the in-memory fake, whose table holds values of any size safely.
    files: Option<ValueFiles>,
    are_files_enabled: Arc<AtomicBool>,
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
        let open_error = |message| MetaStoreError::Open { path: path.to_owned(), message };
        let table = SledTable::open(path, rechunk).map_err(open_error)?;
        let files = open_value_files(&table, &path.join("values")).map_err(open_error)?;
        Ok(LocalMetaStore::new(Arc::new(table), Some(files), path))
    }

    fn new(table: Arc<dyn MetaTable>, files: Option<ValueFiles>, path: &Path) -> LocalMetaStore {
        LocalMetaStore { table, files, are_files_enabled: Arc::default(), path: path.to_owned() }
    }

    /// Makes later writes put large values into files, which release 0.3.0 cannot read. Without this, each write of a
    /// large value rewrites the whole database.
    pub fn enable_value_files(&self) {
        self.are_files_enabled.store(true, Ordering::Relaxed);
    }

    /// Opens an in-memory fake for simulations and tests. It persists its contents to a file under `path` on `disk`.
    pub fn open_in_memory(disk: Arc<dyn Disk>, path: &Path) -> Result<LocalMetaStore, MetaStoreError> {
        let table = InMemoryTable::open(disk, path)
            .map_err(|message| MetaStoreError::Open { path: path.to_owned(), message })?;
        Ok(LocalMetaStore::new(Arc::new(table), None, path))
    }

    /// Returns the value stored under `key`, or `None` if there is none.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, MetaStoreError> {
        let Some(bytes) = self.get_encoded(key)? else { return Ok(None) };
        codec::decode(key, &bytes).map(Some).map_err(|source| MetaStoreError::Record { key: key.to_owned(), source })
    }

    /// Like [`LocalMetaStore::get`], but returns the value as it is encoded.
    pub fn get_encoded(&self, key: &str) -> Result<Option<Vec<u8>>, MetaStoreError> {
        let mut bytes = Vec::new();
        let prefix = key_prefix(key);
        for (chunk_key, chunk) in self.table.scan(&prefix).map_err(|message| self.io_error(message))? {
            if let Some(files) = self.files.as_ref().filter(|_| is_reference(&chunk_key)) {
                return files.read(&prefix, &chunk).map(Some).map_err(|error| self.io_error(error.to_string()));
            }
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
        let enabled_files = self.files.as_ref().filter(|_| self.are_files_enabled.load(Ordering::Relaxed));
        let mut batch: Vec<TableWrite> = Vec::new();
        let mut new_files = Vec::new();
        let mut old_references = Vec::new();
        for (key, bytes) in records {
            let bytes = bytes.as_ref();
            if bytes.len() > MAX_VALUE_BYTES {
                return Err(MetaStoreError::TooLarge { key: key.clone(), bytes: bytes.len() });
            }
            // Delete the old chunks first, because the new value may have fewer.
            let prefix = key_prefix(key);
            for (chunk_key, chunk) in self.table.scan(&prefix).map_err(|message| self.io_error(message))? {
                if is_reference(&chunk_key) {
                    old_references.push(chunk);
                }
                batch.push((chunk_key, None));
            }
            if enabled_files.is_some() && bytes.len() > CHUNK_BYTES {
                let reference = value_files::reference_to(&prefix, bytes);
                old_references.retain(|old| *old != reference);
                batch.push(([prefix, REFERENCE_SUFFIX.to_vec()].concat(), Some(reference.clone())));
                new_files.push((reference, bytes));
            } else {
                batch.extend(chunk_records(&prefix, bytes).map(|(chunk_key, chunk)| (chunk_key, Some(chunk))));
            }
        }

        if let Some(files) = enabled_files {
            files.write_all(&new_files).map_err(|error| self.io_error(error.to_string()))?;
        }
        self.table.commit(batch).map_err(|message| self.io_error(message))?;
        if let Some(files) = &self.files {
            old_references.iter().for_each(|reference| files.remove(reference));
        }
        Ok(())
    }

    /// Removes `key` if it exists. The removal is durable when this returns.
    pub fn remove(&self, key: &str) -> Result<(), MetaStoreError> {
        self.write_encoded(&[(key.to_owned(), b"")])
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

fn is_reference(chunk_key: &[u8]) -> bool {
    chunk_key.ends_with(&REFERENCE_SUFFIX)
}

/// Opens the files of large values, and checks that every one to which the table refers is intact.
fn open_value_files(table: &SledTable, dir: &Path) -> table::Result<ValueFiles> {
    let mut records = table.scan(b"")?;
    records.retain(|(key, _)| is_reference(key));
    let references: Vec<&[u8]> = records.iter().map(|(_, reference)| reference.as_slice()).collect();
    let files = ValueFiles::open(dir, &references).map_err(table::error_message)?;
    for (key, reference) in &records {
        files.read(&key[..key.len() - REFERENCE_SUFFIX.len()], reference).map_err(table::error_message)?;
    }
    Ok(files)
}

/// Splits a value into records, whose keys are `prefix` and a number. Readers accept chunks of any size.
fn chunk_records(prefix: &[u8], value: &[u8]) -> impl Iterator<Item = TableRecord> {
    let chunks = (0u32..).zip(value.chunks(CHUNK_BYTES));
    chunks.map(move |(number, chunk)| ([prefix, &number.to_be_bytes()].concat(), chunk.to_vec()))
}

/// Joins the chunks of each value, which must be in key order, and splits the values again.
fn rechunk(records: Vec<TableRecord>) -> Vec<TableRecord> {
    let mut values: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    let (references, chunks): (Vec<_>, Vec<_>) = records.into_iter().partition(|(key, _)| is_reference(key));
    for (mut key, chunk) in chunks {
        key.truncate(key.len().saturating_sub(size_of::<u32>()));
        values.entry(key).or_default().extend(chunk);
    }
    values.iter().flat_map(|(prefix, value)| chunk_records(prefix, value)).chain(references).collect()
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
    fn a_large_value_has_one_file_whose_damage_is_found_at_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let files = || -> Vec<PathBuf> {
            std::fs::read_dir(dir.path().join("values")).unwrap().map(|entry| entry.unwrap().path()).collect()
        };
        let meta = LocalMetaStore::open(dir.path()).unwrap();
        meta.put("large", &vec![1u8; 100_000]).unwrap();
        assert_eq!(files().len(), 0, "release 0.3.0 could not read a file");

        meta.enable_value_files();
        for byte in [2u8, 3, 3] {
            meta.put("large", &vec![byte; 100_000]).unwrap();
            meta.put("twin", &vec![byte; 100_000]).unwrap();
            meta.remove("twin").unwrap();
            assert_eq!(meta.get::<Vec<u8>>("large").unwrap(), Some(vec![byte; 100_000]));
            assert_eq!(files().len(), 1);
        }
        drop(meta);

        std::fs::write(&files()[0], b"noise").unwrap();
        std::fs::write(dir.path().join("values/left-by-a-crash"), b"").unwrap();
        let message = LocalMetaStore::open(dir.path()).unwrap_err().to_string();
        assert!(message.contains("missing or corrupt"), "{message}");
        assert_eq!(files().len(), 1);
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
