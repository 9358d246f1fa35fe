//! The one database of a node: which shard has which key range, flushing, garbage.
//!
//! Keyspaces `users` and `items`: `[store_id u32 BE][key]`, the bare `store_id` holds the applied mark. Keyspace `meta`: `format`, `next`
//! (the least store id that was never used) and `shard` + group number -> store id. What no `shard` record names is garbage of an interrupted
//! installation or removal and is deleted when the store is opened.

use crate::corruption::{self, CorruptionKind};
use crate::engine::{FjallEngine, InMemoryEngine, KeyRange, RecordWrite, StorageEngine, TableKind};
use crate::error::{Result, StoreError};
use crate::options::StoreOptions;
use crate::shard::{ActiveRange, ShardStore};
use crate::view::StoreId;
use bytes::Bytes;
use docent_runtime::disk::{Disk, DiskReserve};
use docent_types::codec;
use docent_types::{Keyspace, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// Of everything in it, records included.
const FORMAT_VERSION: u32 = codec::FORMAT_VERSION as u32;
/// Keys deleted in one batch.
const DELETE_BATCH_KEYS: usize = 4_096;

const FORMAT_KEY: &[u8] = b"format";
const NEXT_STORE_ID_KEY: &[u8] = b"next";
const SHARD_KEY_PREFIX: &[u8] = b"shard";

/// The materialised state of all shards of a node. Cheap to clone.
#[derive(Clone)]
pub struct StateStore {
    database: Arc<Database>,
    shards: Arc<Mutex<BTreeMap<ShardId, ShardStore>>>,
    /// One flush at a time: their marks must not overtake each other.
    flush_lock: Arc<Mutex<()>>,
}

/// Memory and disk usage of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreUsage {
    /// Tables and journals on disk.
    pub disk_bytes: u64,
    /// Write buffers in memory.
    pub memtable_bytes: u64,
    /// Cached blocks in memory.
    pub cache_bytes: u64,
}

/// The tables, and what is known of them.
pub(crate) struct Database {
    dir: PathBuf,
    pub(crate) engine: Box<dyn StorageEngine>,
    /// The next store id, as on disk.
    next_store_id: Mutex<u32>,
    /// The first error after which nothing is written any more.
    failure: OnceLock<String>,
    reserve: OnceLock<DiskReserve>,
}

/// A lock whose holders never panic half-way: what they protect is written in one assignment.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl StateStore {
    /// Opens or makes the store in `dir`. What is found is made durable first, so that every mark it then reports is. A store that is
    /// damaged is removed and begun anew: all of it is rebuilt from snapshots and logs. One that failed in its last life for a reason that
    /// nobody knows is read as a whole first.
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
        let doubt = corruption::read_marker(dir, CorruptionKind::Suspected)?;
        let store = StateStore::open_unverified(dir, options)?;
        if let Some(reason) = doubt {
            let records = store.verify_and_count_records()?;
            tracing::warn!(dir = %dir.display(), reason, records, "the state store failed in its last life and is sound");
            corruption::remove_marker(dir, CorruptionKind::Suspected)?;
        }
        Ok(store)
    }

    /// A store in memory with its durable image in `dir` of `disk`: the twin of [`StateStore::open`] for simulations and tests. What was committed
    /// and not flushed is gone with it.
    pub fn open_in_memory(disk: Arc<dyn Disk>, dir: impl AsRef<Path>) -> Result<StateStore> {
        let dir = dir.as_ref();
        let engine = InMemoryEngine::open(disk, dir).map_err(|error| StoreError::from_fjall(dir, error))?;
        StateStore::with_engine(dir, Box::new(engine))
    }

    fn open_unverified(dir: &Path, options: &StoreOptions) -> Result<StateStore> {
        let engine = FjallEngine::open(dir, options).map_err(|error| StoreError::from_fjall(dir, error))?;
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

    /// From now on a write first waits until it fits: a database that met a full disk takes no more writes.
    pub fn set_disk_reserve(&self, reserve: DiskReserve) {
        // The first one stays.
        let _second = self.database.reserve.set(reserve);
    }

    /// The failure that made the store unusable, if any. The process must exit, and its next start inspects the files.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.database.failure.get().map(String::as_str)
    }

    #[cfg(test)]
    pub(crate) fn inject_failure(&self, error: fjall::Error) -> StoreError {
        self.database.handle_engine_error(error)
    }

    /// The shards with a state on this node.
    pub fn shards(&self) -> Result<Vec<ShardId>> {
        Ok(self.database.shards()?.into_keys().collect())
    }

    /// The state of a shard, empty where there was none. All handles to a shard are one.
    pub fn shard(&self, id: ShardId) -> Result<ShardStore> {
        let mut shards = lock(&self.shards);
        if let Some(shard) = shards.get(&id) {
            return Ok(shard.clone());
        }
        let known = self.database.shards()?.get(&id).copied();
        let store_id = match known {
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

    /// Removes a shard's state for good. Handles to it fail from now on.
    pub fn delete_shard(&self, id: ShardId) -> Result<()> {
        let mut shards = lock(&self.shards);
        let Some(store_id) = self.database.shards()?.get(&id).copied() else { return Ok(()) };
        let closed = shards.remove(&id);
        let _writing = closed.as_ref().map(ShardStore::close);
        self.database.set_shard_store_id(id, None)?;
        self.database.delete_range(store_id)
    }

    /// Makes everything committed so far durable, on every shard.
    pub fn flush(&self) -> Result<()> {
        let shards: Vec<ShardStore> = lock(&self.shards).values().cloned().collect();
        let _flushing = lock(&self.flush_lock);
        let marks: Vec<Option<ActiveRange>> = shards.iter().map(ShardStore::active_range).collect();
        self.database.sync()?;
        shards.iter().zip(marks).for_each(|(shard, mark)| shard.record_flushed(mark));
        Ok(())
    }

    /// Memory and disk usage of the state.
    pub fn usage(&self) -> Result<StoreUsage> {
        self.database.engine.usage().map_err(|error| self.database.handle_engine_error(error))
    }

    /// Tells the metrics how much memory and disk the state takes. A store that fails says so elsewhere.
    pub fn report_metrics(&self) {
        if let Ok(StoreUsage { disk_bytes, memtable_bytes, cache_bytes }) = self.usage() {
            metrics::gauge!("docent_store_disk_bytes").set(disk_bytes as f64);
            metrics::gauge!("docent_store_memtable_bytes").set(memtable_bytes as f64);
            metrics::gauge!("docent_store_cache_bytes").set(cache_bytes as f64);
        }
    }

    /// Reads everything, which verifies it, and says how many records of the shards there are, marks included.
    pub fn verify_and_count_records(&self) -> Result<usize> {
        let (view, mut count) = (self.database.engine.snapshot(), 0);
        for table in TableKind::ALL {
            let mut visit = |_: &[u8], _: &[u8]| {
                count += usize::from(table != TableKind::Meta);
                ControlFlow::Continue(())
            };
            let all = (Bound::Unbounded, Bound::Unbounded);
            view.scan(table, all, &mut visit).map_err(|error| self.database.handle_engine_error(error))?;
        }
        Ok(count)
    }

    /// Deletes every range that no shard owns.
    fn collect_garbage(&self) -> Result<()> {
        let owned: BTreeSet<StoreId> = self.database.shards()?.into_values().collect();
        [TableKind::Users, TableKind::Items].into_iter().try_for_each(|table| self.collect_table_garbage(table, &owned))
    }

    fn collect_table_garbage(&self, table: TableKind, owned: &BTreeSet<StoreId>) -> Result<()> {
        let mut next = Some(StoreId(0));
        while let Some(from) = next {
            let mut first = None;
            self.database.scan_keys(table, (Bound::Included(from.key(b"")), Bound::Unbounded), &mut |key| {
                first = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            let Some(key) = first else { break };
            let id: [u8; 4] = key.get(..4).and_then(|id| id.try_into().ok()).ok_or_else(|| StoreError::Corrupt {
                subject: format!("the state in {}", self.database.dir.display()),
                message: "a key is too short".to_owned(),
            })?;
            let id = StoreId(u32::from_be_bytes(id));
            if !owned.contains(&id) {
                tracing::info!(store_id = id.0, "removing the remains of an interrupted installation or removal");
                self.database.delete_range(id)?;
            }
            next = id.0.checked_add(1).map(StoreId);
        }
        Ok(())
    }
}

impl Database {
    fn open(dir: &Path, engine: Box<dyn StorageEngine>) -> Result<Database> {
        let mut database = Database {
            dir: dir.to_owned(),
            engine,
            next_store_id: Mutex::new(0),
            failure: OnceLock::new(),
            reserve: OnceLock::new(),
        };
        match database.read_meta_number(FORMAT_KEY)? {
            Some(FORMAT_VERSION) => {}
            Some(found) => {
                let what = format!("the state in {}", dir.display());
                return Err(StoreError::UnsupportedFormat { subject: what, found });
            }
            None => database.write_meta_number(FORMAT_KEY, Some(FORMAT_VERSION))?,
        }
        let next = database.read_meta_number(NEXT_STORE_ID_KEY)?.unwrap_or(1);
        database.next_store_id = Mutex::new(next);
        Ok(database)
    }

    /// Converts an engine error, and records possible damage for the next start.
    pub(crate) fn handle_engine_error(&self, error: fjall::Error) -> StoreError {
        let error = StoreError::from_fjall(&self.dir, error);
        let doubt = match &error {
            StoreError::Corrupt { .. } => CorruptionKind::Confirmed,
            // fjall does not say why: a device that failed, or a thread of its own that found no free descriptor.
            StoreError::Poisoned { .. } => CorruptionKind::Suspected,
            _ => return error,
        };
        if self.failure.set(error.to_string()).is_ok() {
            let next = match doubt {
                CorruptionKind::Confirmed => "rebuilds it from snapshots and logs",
                CorruptionKind::Suspected => "reads all of it, and rebuilds it only if it is damaged",
            };
            tracing::error!(%error, "the state store has failed; the next start {next}");
            self.engine.mark_corruption(doubt, &error.to_string());
        }
        error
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

    /// A store id that was never used, for a shard of this kind; durable before it is.
    pub(crate) fn allocate_store_id(&self, keyspace: Keyspace) -> Result<StoreId> {
        let mut next = lock(&self.next_store_id);
        let free = StoreId::next_for_keyspace(keyspace, *next).and_then(|id| Some((id, id.0.checked_add(1)?)));
        let (id, after) = free.ok_or_else(|| StoreError::Corrupt {
            subject: format!("the state in {}", self.dir.display()),
            message: "all store ids are used up".to_owned(),
        })?;
        self.wait_for_free_space(0)?;
        self.write_meta_number(NEXT_STORE_ID_KEY, Some(after))?;
        self.sync()?;
        *next = after;
        Ok(id)
    }

    /// Makes `store_id` the state of `shard`, durably: the one step that flips an installation.
    pub(crate) fn set_shard_store_id(&self, shard: ShardId, store_id: Option<StoreId>) -> Result<()> {
        self.wait_for_free_space(0)?;
        let key = [SHARD_KEY_PREFIX, &shard.group().to_be_bytes()].concat();
        self.write_meta_number(&key, store_id.map(|StoreId(id)| id))?;
        self.sync()
    }

    /// Commits writes to the range of `store_id`.
    pub(crate) fn commit(&self, store_id: StoreId, writes: Vec<RecordWrite>) -> Result<()> {
        self.engine.commit(store_id.table(), writes).map_err(|error| self.handle_engine_error(error))
    }

    /// Sets or removes a number of the table of shards.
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

    /// Deletes all keys of a range that nobody owns any more.
    pub(crate) fn delete_range(&self, store_id: StoreId) -> Result<()> {
        let (view, (mut from, to)) = (self.engine.snapshot(), store_id.range());
        loop {
            let mut keys = Vec::new();
            let mut visit = |key: &[u8]| {
                keys.push(key.to_vec());
                if keys.len() < DELETE_BATCH_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            view.scan_keys(store_id.table(), (from, to.clone()), &mut visit)
                .map_err(|error| self.handle_engine_error(error))?;
            let Some(last) = keys.last() else { return Ok(()) };
            from = Bound::Excluded(last.clone());
            self.wait_for_free_space(keys.len() as u64 * 64)?;
            self.commit(store_id, keys.into_iter().map(|key| (key, None)).collect())?;
        }
    }

    fn shards(&self) -> Result<BTreeMap<ShardId, StoreId>> {
        let broken = || StoreError::Corrupt {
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
        let parse = |(group, id): (Vec<u8>, Vec<u8>)| {
            let shard = ShardId::from_group(u64::from_be_bytes(group.try_into().ok()?))?;
            Some((shard, StoreId(u32::from_be_bytes(id.try_into().ok()?))))
        };
        records.into_iter().map(|record| parse(record).ok_or_else(broken)).collect()
    }

    fn read_meta_number(&self, key: &[u8]) -> Result<Option<u32>> {
        let found =
            self.engine.snapshot().get(TableKind::Meta, key).map_err(|error| self.handle_engine_error(error))?;
        found
            .map(|value| {
                let bytes: [u8; 4] = value.as_ref().try_into().map_err(|_| StoreError::Corrupt {
                    subject: format!("the state in {}", self.dir.display()),
                    message: format!("record {:?} is malformed", String::from_utf8_lossy(key)),
                })?;
                Ok(u32::from_be_bytes(bytes))
            })
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_of_another_format_is_refused_by_number() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions::default();
        let store = StateStore::open(dir.path(), &options).unwrap();
        store.database.write_meta_number(FORMAT_KEY, Some(FORMAT_VERSION - 1)).unwrap();
        drop(store);
        let error = StateStore::open(dir.path(), &options).err().unwrap();
        assert!(matches!(error, StoreError::UnsupportedFormat { .. }), "{error}");
        assert!(error.to_string().contains(&format!("has format {}", FORMAT_VERSION - 1)), "{error}");
    }

    #[test]
    fn a_store_id_is_never_used_twice() {
        let dir = tempfile::tempdir().unwrap();
        let mut last = None;
        for _ in 0..3 {
            let store = StateStore::open(dir.path(), &StoreOptions::default()).unwrap();
            let allocate = |keyspace| store.database.allocate_store_id(keyspace).unwrap();
            let (a, b) = (allocate(Keyspace::Items), allocate(Keyspace::Users));
            assert_eq!((a.table(), b.table()), (TableKind::Items, TableKind::Users));
            assert!(Some(a) > last && b > a);
            last = Some(b);
        }
    }
}
