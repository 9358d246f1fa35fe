//! A node's database: the key range of each shard, flushing, and garbage collection.
//!
//! In the tables `users` and `items`, a key is `[store_id u32 BE][key]`, and the bare store id holds the *applied
//! mark*, which is the shard's applied log position. The table `meta` has these records:
//!
//! | key | value |
//! |---|---|
//! | `format` | the format version |
//! | `next` | the lowest store id that was never used |
//! | `release` | nothing; writing it lets the engine release obsolete files |
//! | `shard` and a Raft group number | the shard's store id |
//!
//! A range that no `shard` record refers to is left over from an interrupted installation or deletion, and is deleted
//! when the store is opened.

use crate::corruption::{self, CorruptionKind};
use crate::engine::{GenerationalEngine, InMemoryEngine, KeyRange, RecordWrite, StorageEngine, StoreUsage, TableKind};
use crate::error::{Result, StoreError};
use crate::garbage::{CommitVolume, GarbageCounter};
use crate::options::StoreOptions;
use crate::shard::{ShardProgress, ShardStore};
use crate::view::StoreId;
use bytes::Bytes;
use docent_runtime::disk::{Disk, DiskReserve};
use docent_types::codec;
use docent_types::{Keyspace, ShardId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The format version of the store's layout and of its records.
const BASE_FORMAT: u32 = codec::BASE_FORMAT as u32;
/// The number of keys that are deleted in one batch.
const DELETE_BATCH_KEYS: usize = 4_096;

const FORMAT_KEY: &[u8] = b"format";
const NEXT_STORE_ID_KEY: &[u8] = b"next";
const SHARD_KEY_PREFIX: &[u8] = b"shard";

/// The materialized state of all shards of a node. Clones are cheap and refer to the same store.
#[derive(Clone)]
pub struct StateStore {
    database: Arc<Database>,
    shards: Arc<Mutex<BTreeMap<ShardId, ShardStore>>>,
    /// Serializes flushes, so that an older flushed log position never overwrites a newer one.
    flush_lock: Arc<Mutex<()>>,
}

/// The storage engine, and the state that all shards share.
pub(crate) struct Database {
    dir: PathBuf,
    pub(crate) engine: Box<dyn StorageEngine>,
    /// The lowest unused store id, as it is stored on disk.
    next_store_id: Mutex<u32>,
    /// The first error that made the store unusable.
    failure: OnceLock<String>,
    reserve: OnceLock<DiskReserve>,
    garbage: GarbageCounter,
}

impl StateStore {
    /// Opens the store in `dir`, or creates it. The existing contents are synced first, so every mark that it reports
    /// is durable.
    ///
    /// A corrupt store is deleted and recreated empty, to be rebuilt from snapshots and logs. A store that previously
    /// failed for an unknown reason is verified by reading all of it.
    pub fn open(dir: impl AsRef<Path>, options: &StoreOptions) -> Result<StateStore> {
        options.validate()?;
        let dir = dir.as_ref();
        if let Some(reason) = corruption::read_marker(dir, CorruptionKind::Confirmed)? {
            corruption::remove_corrupt_store(dir, &reason)?;
        }
        match StateStore::open_and_verify(dir, options) {
            Err(error @ StoreError::Corrupt { .. }) => {
                corruption::write_marker(dir, CorruptionKind::Confirmed, &error.to_string());
                corruption::remove_corrupt_store(dir, &error.to_string())?;
                StateStore::open_unverified(dir, options)
            }
            opened => opened,
        }
    }

    fn open_and_verify(dir: &Path, options: &StoreOptions) -> Result<StateStore> {
        let suspicion = corruption::read_marker(dir, CorruptionKind::Suspected)?;
        let store = StateStore::open_unverified(dir, options)?;
        if let Some(reason) = suspicion {
            let records = store.verify_and_count_records()?;
            tracing::warn!(dir = %dir.display(), reason, records, "the state store failed before the restart but is intact");
            corruption::remove_marker(dir, CorruptionKind::Suspected)?;
        }
        Ok(store)
    }

    /// Opens an in-memory store for simulations and tests, which persists its contents in `dir` of `disk`. Commits that
    /// were not flushed can be lost.
    pub fn open_in_memory(disk: Arc<dyn Disk>, dir: impl AsRef<Path>) -> Result<StateStore> {
        let dir = dir.as_ref();
        let engine = InMemoryEngine::open(disk, dir).map_err(|error| StoreError::from_fjall(dir, error))?;
        StateStore::with_engine(dir, Box::new(engine))
    }

    fn open_unverified(dir: &Path, options: &StoreOptions) -> Result<StateStore> {
        let engine = GenerationalEngine::open(dir, options).map_err(|error| StoreError::from_fjall(dir, error))?;
        StateStore::with_engine(dir, Box::new(engine))
    }

    fn with_engine(dir: &Path, engine: Box<dyn StorageEngine>) -> Result<StateStore> {
        let database = Arc::new(Database::open(dir, engine)?);
        let shards = Arc::default();
        let store = StateStore { database, shards, flush_lock: Arc::default() };
        store.database.sync()?;
        store.collect_garbage()?;
        Ok(store)
    }

    /// Makes every later write wait until there is space for it. fjall accepts no more writes once it has hit a full
    /// disk. Only the first call has an effect.
    pub fn set_disk_reserve(&self, reserve: DiskReserve) {
        let _ = self.database.reserve.set(reserve);
    }

    /// Returns the failure that made the store unusable, if any. The process must then exit, and its next start
    /// inspects the files.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.database.failure.get().map(String::as_str)
    }

    #[cfg(test)]
    pub(crate) fn inject_failure(&self, error: fjall::Error) -> StoreError {
        self.database.handle_engine_error(error)
    }

    /// Returns the shards that have state on this node.
    pub fn shards(&self) -> Result<Vec<ShardId>> {
        Ok(self.database.shards()?.into_keys().collect())
    }

    /// Returns a handle to a shard's state, which is created empty if it does not exist.
    pub fn shard(&self, id: ShardId) -> Result<ShardStore> {
        let mut shards = self.shards.lock();
        if let Some(shard) = shards.get(&id) {
            return Ok(shard.clone());
        }
        let existing = self.database.shard_store_id(id)?;
        let store_id = match existing {
            Some(store_id) => store_id,
            None => {
                let store_id = self.database.allocate_store_id(id.keyspace)?;
                self.database.set_shard_store_id(id, Some(store_id))?;
                store_id
            }
        };
        let shard = ShardStore::open(self.database.clone(), self.flush_lock.clone(), id, store_id)?;
        shards.insert(id, shard.clone());
        Ok(shard)
    }

    /// Deletes a shard's state permanently. Existing handles to it fail from then on.
    pub fn delete_shard(&self, id: ShardId) -> Result<()> {
        let mut shards = self.shards.lock();
        let Some(store_id) = self.database.shard_store_id(id)? else { return Ok(()) };
        let closed = shards.remove(&id);
        let _write_guard = closed.as_ref().map(ShardStore::close);
        self.database.set_shard_store_id(id, None)?;
        self.database.delete_range(store_id)
    }

    /// Makes everything committed so far durable, on every shard.
    pub fn flush(&self) -> Result<()> {
        let shards: Vec<ShardStore> = self.shards.lock().values().cloned().collect();
        let _flush_guard = self.flush_lock.lock();
        let marks: Vec<Option<ShardProgress>> = shards.iter().map(ShardStore::progress).collect();
        self.database.sync()?;
        for (shard, mark) in shards.iter().zip(marks) {
            shard.record_flushed(mark);
        }
        Ok(())
    }

    /// Copies the current records into new files, which hold nothing that was deleted or overwritten before this call.
    /// Reads and commits continue meanwhile. The disk needs space for the copy, and the old files stay until
    /// [`Self::remove_replaced_files`] or the next start deletes them.
    ///
    /// # Errors
    /// Returns the error of `check`, which is called every few milliseconds, or of the copy. The store is then
    /// unchanged and usable.
    pub fn rewrite(&self, check: &dyn Fn() -> std::io::Result<()>) -> Result<()> {
        let database = &self.database;
        database.garbage.reset_by(|| database.engine.rewrite(check)).map_err(|error| database.rewrite_error(&error))
    }

    /// Returns true if a [rewrite](Self::rewrite) would free a good part of the files, and little has been written
    /// since the previous call. Call it at a fixed interval.
    pub fn is_rewrite_due(&self) -> Result<bool> {
        let database = &self.database;
        database.garbage.is_rewrite_due(&*database.engine).map_err(|error| database.handle_engine_error(error))
    }

    /// Deletes the files that rewrites have replaced, and returns false if some must stay because views still read
    /// them. With `should_revoke_pins`, pinned views do not count, and their reads fail from then on.
    pub fn remove_replaced_files(&self, should_revoke_pins: bool) -> Result<bool> {
        let removal = self.database.engine.remove_replaced_files(should_revoke_pins);
        removal.map_err(|error| self.database.rewrite_error(&error))
    }

    /// Deletes the files that compactions have merged, and frees the memtables that have been flushed, unless a view
    /// still reads them. Without this call they stay until the next memtable is full. It also starts to flush the
    /// memtables that are a quarter full, and does not wait for free space.
    pub fn reclaim_space(&self) -> Result<()> {
        self.database.engine.reclaim_space().map_err(|error| self.database.handle_engine_error(error))
    }

    /// Returns the memory and disk usage of the state.
    pub fn usage(&self) -> Result<StoreUsage> {
        self.database.engine.usage().map_err(|error| self.database.handle_engine_error(error))
    }

    /// Updates the usage gauges. Errors are ignored here, because a failed store is reported through [`Self::failure`].
    pub fn report_metrics(&self) {
        if let Ok(StoreUsage { disk_bytes, memtable_bytes, cache_bytes, .. }) = self.usage() {
            metrics::gauge!("docent_store_disk_bytes").set(disk_bytes as f64);
            metrics::gauge!("docent_store_memtable_bytes").set(memtable_bytes as f64);
            metrics::gauge!("docent_store_cache_bytes").set(cache_bytes as f64);
        }
    }

    /// Reads the entire store, which verifies its checksums. Returns the number of records of all shards, including the
    /// record in which each shard stores its applied log position.
    pub fn verify_and_count_records(&self) -> Result<usize> {
        let snapshot = self.database.engine.snapshot();
        let mut count = 0;
        for table in TableKind::ALL {
            let mut visit = |_: &[u8], _: &[u8]| {
                count += usize::from(table != TableKind::Meta);
                ControlFlow::Continue(())
            };
            let all_keys = (Bound::Unbounded, Bound::Unbounded);
            snapshot.scan(table, all_keys, &mut visit).map_err(|error| self.database.handle_engine_error(error))?;
        }
        Ok(count)
    }

    /// Deletes every range that no shard owns.
    fn collect_garbage(&self) -> Result<()> {
        let owned: BTreeSet<StoreId> = self.database.shards()?.into_values().collect();
        self.collect_table_garbage(TableKind::Users, &owned)?;
        self.collect_table_garbage(TableKind::Items, &owned)
    }

    /// Deletes the table's key ranges whose store id is not in `owned`. It finds each range by seeking to its first
    /// key.
    fn collect_table_garbage(&self, table: TableKind, owned: &BTreeSet<StoreId>) -> Result<()> {
        let mut next = Some(StoreId(0));
        while let Some(from) = next {
            let mut first_key = None;
            self.database.scan_keys(table, (Bound::Included(from.key(b"")), Bound::Unbounded), &mut |key| {
                first_key = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            let Some(key) = first_key else { break };
            let id_bytes =
                key.first_chunk().ok_or_else(|| self.database.corrupt_error("a key is too short".to_owned()))?;
            let id = StoreId(u32::from_be_bytes(*id_bytes));
            if !owned.contains(&id) {
                tracing::info!(
                    store_id = id.0,
                    "deleting data left by an interrupted snapshot installation or shard deletion"
                );
                self.database.delete_range(id)?;
            }
            next = id.0.checked_add(1).map(StoreId);
        }
        Ok(())
    }
}

impl Database {
    fn open(dir: &Path, engine: Box<dyn StorageEngine>) -> Result<Database> {
        let usage = engine.usage().map_err(|error| StoreError::from_fjall(dir, error))?;
        let mut database = Database {
            garbage: GarbageCounter::new(usage),
            dir: dir.to_owned(),
            engine,
            next_store_id: Mutex::new(0),
            failure: OnceLock::new(),
            reserve: OnceLock::new(),
        };
        match database.read_meta_number(FORMAT_KEY)? {
            Some(BASE_FORMAT) => {}
            Some(found) => {
                let subject = format!("the state in {}", dir.display());
                return Err(StoreError::UnsupportedFormat { subject, found });
            }
            None => database.write_meta_number(FORMAT_KEY, Some(BASE_FORMAT))?,
        }
        let next = database.read_meta_number(NEXT_STORE_ID_KEY)?.unwrap_or(1);
        database.next_store_id = Mutex::new(next);
        Ok(database)
    }

    /// Converts an engine error. If it indicates corruption, the store is marked as failed and a marker is left for the
    /// next start.
    pub(crate) fn handle_engine_error(&self, error: fjall::Error) -> StoreError {
        let error = StoreError::from_fjall(&self.dir, error);
        let kind = match &error {
            StoreError::Corrupt { .. } => CorruptionKind::Confirmed,
            // fjall does not report the cause, which may be a failed device or merely a lack of file descriptors.
            StoreError::Poisoned { .. } => CorruptionKind::Suspected,
            _ => return error,
        };
        if self.failure.set(error.to_string()).is_ok() {
            let recovery = match kind {
                CorruptionKind::Confirmed => "rebuilds it from snapshots and logs",
                CorruptionKind::Suspected => "verifies it and rebuilds it only if it is corrupt",
            };
            tracing::error!(%error, "the state store has failed; the next start {recovery}");
            self.engine.mark_corruption(kind, &error.to_string());
        }
        error
    }

    /// Converts the error of a rewrite. It may concern only the copy, so the store is not marked as failed.
    fn rewrite_error(&self, error: &fjall::Error) -> StoreError {
        let cause = match error {
            fjall::Error::Io(error) => error.to_string(),
            other => other.to_string(),
        };
        StoreError::Io { dir: self.dir.clone(), message: format!("the rewrite failed: {cause}") }
    }

    fn corrupt_error(&self, message: String) -> StoreError {
        StoreError::Corrupt { subject: format!("the state in {}", self.dir.display()), message }
    }

    /// Waits until `bytes` may be written without filling the disk.
    pub(crate) fn wait_for_free_space(&self, bytes: u64) -> Result<()> {
        let Some(reserve) = self.reserve.get() else { return Ok(()) };
        reserve.wait_for_space(bytes).map_err(|error| self.handle_engine_error(fjall::Error::Io(error)))
    }

    /// Returns once everything written so far is on disk.
    pub(crate) fn sync(&self) -> Result<()> {
        self.engine.sync().map_err(|error| self.handle_engine_error(error))
    }

    /// Allocates a store id in the table of `keyspace`. The allocation is durable before the id is returned, so a crash
    /// cannot cause its reuse.
    pub(crate) fn allocate_store_id(&self, keyspace: Keyspace) -> Result<StoreId> {
        let mut next_store_id = self.next_store_id.lock();
        let ids_exhausted_error = || self.corrupt_error("all store ids are used up".to_owned());
        let id = StoreId::next_for_keyspace(keyspace, *next_store_id).ok_or_else(ids_exhausted_error)?;
        let following_id = id.0.checked_add(1).ok_or_else(ids_exhausted_error)?;

        self.wait_for_free_space(0)?;
        self.write_meta_number(NEXT_STORE_ID_KEY, Some(following_id))?;
        self.sync()?;
        *next_store_id = following_id;
        Ok(id)
    }

    fn shard_store_id(&self, shard: ShardId) -> Result<Option<StoreId>> {
        let key = [SHARD_KEY_PREFIX, &shard.group().to_be_bytes()].concat();
        Ok(self.read_meta_number(&key)?.map(StoreId))
    }

    /// Durably points `shard` at `store_id`, or at nothing. This single write is the commit point of an installation or
    /// a deletion.
    pub(crate) fn set_shard_store_id(&self, shard: ShardId, store_id: Option<StoreId>) -> Result<()> {
        self.wait_for_free_space(0)?;
        let key = [SHARD_KEY_PREFIX, &shard.group().to_be_bytes()].concat();
        self.write_meta_number(&key, store_id.map(|StoreId(id)| id))?;
        self.sync()
    }

    /// Commits writes to the range of `store_id`.
    pub(crate) fn commit(&self, store_id: StoreId, writes: Vec<RecordWrite>) -> Result<CommitVolume> {
        let table = store_id.table();
        let volume = self.garbage.record(&*self.engine, table, &writes);
        let volume = volume.map_err(|error| self.handle_engine_error(error))?;
        self.engine.commit(table, writes).map_err(|error| self.handle_engine_error(error))?;
        Ok(volume)
    }

    /// Sets or deletes a number in the `meta` table.
    fn write_meta_number(&self, key: &[u8], number: Option<u32>) -> Result<()> {
        let value = number.map(|number| Bytes::copy_from_slice(&number.to_be_bytes()));
        self.engine
            .commit(TableKind::Meta, vec![(key.to_vec(), value)])
            .map_err(|error| self.handle_engine_error(error))
    }

    fn scan_keys(
        &self,
        table: TableKind,
        range: KeyRange,
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        self.engine.snapshot().scan_keys(table, range, visit).map_err(|error| self.handle_engine_error(error))
    }

    /// Deletes all keys of a range that no shard owns any more, in batches.
    pub(crate) fn delete_range(&self, store_id: StoreId) -> Result<()> {
        let snapshot = self.engine.snapshot();
        let (mut from, to) = store_id.range();
        loop {
            let mut keys = Vec::new();
            let mut visit = |key: &[u8]| {
                keys.push(key.to_vec());
                if keys.len() < DELETE_BATCH_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            snapshot
                .scan_keys(store_id.table(), (from, to.clone()), &mut visit)
                .map_err(|error| self.handle_engine_error(error))?;
            let Some(last) = keys.last() else { return Ok(()) };
            from = Bound::Excluded(last.clone());
            self.wait_for_free_space(keys.len() as u64 * 64)?;
            self.commit(store_id, keys.into_iter().map(|key| (key, None)).collect())?;
        }
    }

    /// Reads the store id of every shard from the `meta` table.
    fn shards(&self) -> Result<BTreeMap<ShardId, StoreId>> {
        let malformed_record_error = || StoreError::Corrupt {
            subject: format!("the shard table in {}", self.dir.display()),
            message: "a record is malformed".to_owned(),
        };
        let mut records: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let range = (Bound::Included(SHARD_KEY_PREFIX.to_vec()), Bound::Unbounded);
        let mut visit = |key: &[u8], value: &[u8]| {
            if !key.starts_with(SHARD_KEY_PREFIX) {
                return ControlFlow::Break(());
            }
            records.push((key[SHARD_KEY_PREFIX.len()..].to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        self.engine
            .snapshot()
            .scan(TableKind::Meta, range, &mut visit)
            .map_err(|error| self.handle_engine_error(error))?;
        let mut shards = BTreeMap::new();
        for (group, store_id) in records {
            let (shard, store_id) = parse_shard_record(&group, &store_id).ok_or_else(malformed_record_error)?;
            shards.insert(shard, store_id);
        }
        Ok(shards)
    }

    fn read_meta_number(&self, key: &[u8]) -> Result<Option<u32>> {
        let value =
            self.engine.snapshot().get(TableKind::Meta, key).map_err(|error| self.handle_engine_error(error))?;
        let Some(value) = value else { return Ok(None) };
        let Ok(bytes) = <[u8; 4]>::try_from(&value[..]) else {
            return Err(self.corrupt_error(format!("record {:?} is malformed", String::from_utf8_lossy(key))));
        };
        Ok(Some(u32::from_be_bytes(bytes)))
    }
}

/// Parses the big-endian Raft group number and store id of a `shard` record.
fn parse_shard_record(group: &[u8], store_id: &[u8]) -> Option<(ShardId, StoreId)> {
    let group = u64::from_be_bytes(group.try_into().ok()?);
    let store_id = u32::from_be_bytes(store_id.try_into().ok()?);
    Some((ShardId::from_group(group)?, StoreId(store_id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_of_another_format_is_rejected_with_its_version() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions::default();
        let store = StateStore::open(dir.path(), &options).unwrap();
        store.database.write_meta_number(FORMAT_KEY, Some(BASE_FORMAT - 1)).unwrap();
        drop(store);
        let error = StateStore::open(dir.path(), &options).err().unwrap();
        assert!(matches!(error, StoreError::UnsupportedFormat { .. }), "{error}");
        assert!(error.to_string().contains(&format!("has format {}", BASE_FORMAT - 1)), "{error}");
    }

    #[test]
    fn a_store_id_is_never_used_twice() {
        let dir = tempfile::tempdir().unwrap();
        let mut last = None;
        for _ in 0..3 {
            let store = StateStore::open(dir.path(), &StoreOptions::default()).unwrap();
            let allocate = |keyspace| store.database.allocate_store_id(keyspace).unwrap();
            let a = allocate(Keyspace::Items);
            let b = allocate(Keyspace::Users);
            assert_eq!((a.table(), b.table()), (TableKind::Items, TableKind::Users));
            assert!(Some(a) > last && b > a);
            last = Some(b);
        }
    }
}
