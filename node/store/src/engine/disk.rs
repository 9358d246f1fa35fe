//! One generation of the production storage engine, which keeps the tables in the LSM database fjall.

use super::pinned_table::PinnedTable;
use super::{EngineSnapshot, KeyRange, RecordVisitor, RecordWrite, Result, StoreUsage, TableKind};
use crate::options::StoreOptions;
use bytes::Bytes;
use docent_runtime::disk::durable;
use fjall::compaction::Leveled;
use fjall::config::{BlockSizePolicy, CompressionPolicy, PartitioningPolicy};
use fjall::{AbstractTree, KeyspaceCreateOptions, PersistMode, Readable};
use lsm_tree::Memtable;
use parking_lot::Mutex;
use std::io;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::{Arc, Weak};

#[derive(Clone)]
struct FjallTables {
    meta: fjall::Keyspace,
    users: fjall::Keyspace,
    items: fjall::Keyspace,
}

impl FjallTables {
    fn table(&self, table: TableKind) -> &fjall::Keyspace {
        match table {
            TableKind::Meta => &self.meta,
            TableKind::Users => &self.users,
            TableKind::Items => &self.items,
        }
    }
}

/// The number of flushed memtables that are merged into level 1 together. Keys are hashed, so each merge rewrites all
/// of that level. fjall's default of 4 rewrites it twice as often, and a larger number would slow down every read.
const LEVEL_0_FILES: u8 = 8;
/// The size of the files below level 0. Level 1 holds [`LEVEL_0_FILES`] of them, and each further level ten times more.
const FILE_BYTES: u64 = 32 << 20;
/// The size of the blocks that are compressed together in the table of users. Their records repeat the ids of sessions
/// and lists, mostly further apart than fjall's default of 4 KiB, and are read in ranges.
const USER_BLOCK_BYTES: u32 = 16 << 10;
/// [`FjallEngine::reclaim_space`] flushes the memtables that exceed their full size divided by this.
const EARLY_FLUSH_DIVISOR: u64 = 4;
/// The key of an empty record in the `meta` table, which [`FjallEngine::reclaim_space`] writes.
const RELEASE_KEY: &[u8] = b"release";

/// [`FjallEngine::ingest_segment`] calls its check after this many bytes, which take a few milliseconds.
const CHECK_INTERVAL_BYTES: u64 = 256 << 10;

/// Returns the options with which the tables of shards are created. fjall persists them and ignores later changes.
fn shard_table_options() -> KeyspaceCreateOptions {
    let compaction = Leveled::default().with_l0_threshold(LEVEL_0_FILES).with_table_target_size(FILE_BYTES);
    // Below level 0, filters and indexes are read through the block cache. Unpartitioned, each is one block of up to a
    // megabyte, which a point read would have to load whole once they outgrow the cache, at about 30 million events.
    let below_level_0 = PartitioningPolicy::new([false, true]);
    KeyspaceCreateOptions::default()
        // `commit` enforces the current setting instead.
        .max_memtable_size(u64::MAX)
        .compaction_strategy(Arc::new(compaction))
        // By default levels 0 and 1 are not compressed. Neither would be the copy that a purge makes, because its files
        // do not overlap and move down as they are. The block cache holds decompressed blocks.
        .data_block_compression_policy(CompressionPolicy::all(fjall::CompressionType::Lz4))
        .filter_block_partitioning_policy(below_level_0.clone())
        .index_block_partitioning_policy(below_level_0)
}

/// fjall cannot create a database where an earlier attempt was interrupted. Such a store is reported as corrupt, so
/// that it is deleted and created again.
fn classify_open_error(error: fjall::Error) -> fjall::Error {
    match error {
        fjall::Error::Io(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            io::Error::new(io::ErrorKind::InvalidData, "its creation was interrupted").into()
        }
        error => error,
    }
}

/// An open fjall database.
pub(crate) struct FjallEngine {
    database: fjall::Database,
    tables: FjallTables,
    memtable_bytes: u64,
    /// The memtables that have been rotated out, tracked for usage reports. Each stays in memory until it has been
    /// flushed and no snapshot needs it.
    sealed_memtables: Mutex<Vec<Weak<Memtable>>>,
}

impl FjallEngine {
    pub(crate) fn open(dir: &Path, options: &StoreOptions) -> Result<FjallEngine> {
        let database = fjall::Database::builder(dir)
            .cache_size(options.cache_bytes)
            .max_journaling_size(options.journal_bytes_max)
            // Only values above 4 KiB would be compressed, and a search of the files could not see them.
            .journal_compression(fjall::CompressionType::None)
            .worker_threads(options.worker_threads)
            .max_cached_files(Some(options.files_max))
            .open()
            .map_err(classify_open_error)?;
        let meta = database.keyspace("meta", || KeyspaceCreateOptions::default().max_memtable_size(1 << 20))?;
        let users = database.keyspace("users", || {
            shard_table_options().data_block_size_policy(BlockSizePolicy::all(USER_BLOCK_BYTES))
        })?;
        let items = database.keyspace("items", shard_table_options)?;
        // fjall syncs neither the name of its directory nor those of its keyspaces.
        durable::sync_all_names(dir)?;
        Ok(FjallEngine {
            database,
            tables: FjallTables { meta, users, items },
            memtable_bytes: options.memtable_bytes,
            sealed_memtables: Mutex::default(),
        })
    }

    /// Seals the table's memtable if it exceeds `max_bytes`, which schedules its flush and starts a new one.
    fn rotate_memtable_above(&self, table: &fjall::Keyspace, max_bytes: u64) -> Result<()> {
        let is_full = || table.tree.active_memtable().size() > max_bytes;
        if is_full() {
            let mut sealed = self.sealed_memtables.lock();
            // Another thread may have rotated the memtable while this one waited for the lock.
            if is_full() {
                sealed.retain(|memtable| memtable.strong_count() > 0);
                sealed.push(Arc::downgrade(&table.tree.active_memtable()));
                table.rotate_memtable()?;
            }
        }
        Ok(())
    }
}

/// The operations of a [`super::StorageEngine`] that concern one database.
impl FjallEngine {
    pub(super) fn snapshot(&self) -> FjallSnapshot {
        FjallSnapshot { snapshot: self.database.snapshot(), tables: self.tables.clone() }
    }

    /// Copies about a memtable's worth of `source` from the key `from` on, straight into durable table files. Returns
    /// the first key that it has left, if any. This database must not have any of the keys.
    pub(super) fn ingest_segment(
        &self,
        source: &FjallSnapshot,
        table: TableKind,
        from: Vec<u8>,
        check: &dyn Fn() -> io::Result<()>,
    ) -> Result<Option<Vec<u8>>> {
        check()?;
        let start = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from) };
        let range: KeyRange = (start, Bound::Unbounded);
        let mut records = source.snapshot.range(source.tables.table(table), range).peekable();
        if records.peek().is_none() {
            return Ok(None);
        }

        let mut ingestion = self.tables.table(table).start_ingestion()?;
        let mut copied_bytes = 0;
        let mut checked_bytes = 0;
        let mut next_key = None;
        for guard in records {
            let (key, value) = guard.into_inner()?;
            if copied_bytes >= self.memtable_bytes {
                next_key = Some(key.to_vec());
                break;
            }
            if copied_bytes - checked_bytes >= CHECK_INTERVAL_BYTES {
                check()?;
                checked_bytes = copied_bytes;
            }
            copied_bytes += (key.len() + value.len()) as u64;
            ingestion.write(key, value)?;
        }
        ingestion.finish()?;
        Ok(next_key)
    }

    pub(super) fn commit(&self, table: TableKind, writes: Vec<RecordWrite>) -> Result<()> {
        let table = self.tables.table(table);
        let mut batch = fjall::OwnedWriteBatch::with_capacity(self.database.clone(), writes.len())
            .durability(Some(PersistMode::Buffer));
        for (key, value) in writes {
            match value {
                Some(value) => batch.insert(table, key, &value[..]),
                None => batch.remove(table, key),
            }
        }
        batch.commit()?;
        self.rotate_memtable_above(table, self.memtable_bytes)
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.database.persist(PersistMode::SyncAll)
    }

    /// fjall drops the old versions of all tables, with their files and memtables, when any memtable is rotated. This
    /// rotates the smallest one, and writes to it first because an empty one is not rotated.
    pub(super) fn reclaim_space(&self) -> Result<()> {
        let shard_tables = [&self.tables.users, &self.tables.items];
        if shard_tables.iter().any(|table| table.tree.version_free_list_len() > 0) {
            self.commit(TableKind::Meta, vec![(RELEASE_KEY.to_vec(), Some(Bytes::new()))])?;
            self.tables.meta.rotate_memtable()?;
        }
        // Only a high rate of writes needs large memtables, and that fills them between two calls.
        for table in shard_tables {
            self.rotate_memtable_above(table, self.memtable_bytes / EARLY_FLUSH_DIVISOR)?;
        }
        Ok(())
    }

    pub(super) fn usage(&self) -> Result<StoreUsage> {
        let active = TableKind::ALL.into_iter().map(|table| self.tables.table(table).tree.active_memtable());
        let sealed: Vec<_> = self.sealed_memtables.lock().iter().filter_map(Weak::upgrade).collect();
        Ok(StoreUsage {
            disk_bytes: self.database.disk_space()?,
            deleted_bytes: deleted_bytes(&self.tables.users) + deleted_bytes(&self.tables.items),
            memtable_bytes: active.chain(sealed).map(|memtable| memtable.size()).sum(),
            cache_bytes: self.database.cache_size(),
        })
    }
}

/// Estimates the size of a table's tombstones and deleted records, from the average size of its entries.
fn deleted_bytes(table: &fjall::Keyspace) -> u64 {
    let entry_count = (table.approximate_len() as u64).max(1);
    table.disk_space() / entry_count * (2 * table.tree.tombstone_count()).min(entry_count)
}

pub(super) struct FjallSnapshot {
    snapshot: fjall::Snapshot,
    tables: FjallTables,
}

impl EngineSnapshot for FjallSnapshot {
    fn pin(&self) -> Box<dyn EngineSnapshot> {
        Box::new(TableKind::ALL.map(|table| PinnedTable::new(&self.tables.table(table).tree, self.snapshot.seqno())))
    }

    fn get(&self, table: TableKind, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.snapshot.get(self.tables.table(table), key)?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn contains(&self, table: TableKind, key: &[u8]) -> Result<bool> {
        self.snapshot.contains_key(self.tables.table(table), key)
    }

    fn scan(&self, table: TableKind, range: KeyRange, visit: RecordVisitor<'_>) -> Result<()> {
        for guard in self.snapshot.range(self.tables.table(table), range) {
            let (key, value) = guard.into_inner()?;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_keys(
        &self,
        table: TableKind,
        range: KeyRange,
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        for guard in self.snapshot.range(self.tables.table(table), range) {
            if visit(&guard.key()?).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_point_read_below_level_0_loads_only_a_few_small_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path(), &StoreOptions::default()).unwrap();
        let table = &engine.tables.users;
        let key = |number: u32, file: u8| [&number.to_be_bytes()[..], &[file]].concat();
        // The first file may be moved down without being merged, so one more is written than a merge takes.
        for file in 0..=LEVEL_0_FILES {
            let writes = (0..10_000).map(|number| (key(number, file), Some(Bytes::from_static(b"value"))));
            engine.commit(TableKind::Users, writes.collect()).unwrap();
            table.rotate_memtable_and_wait().unwrap();
        }
        for _ in 0..6_000 {
            if table.tree.l0_run_count() <= 1 {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(table.tree.l0_run_count() <= 1, "level 0 should have been merged within a minute");

        let cache_bytes_before = engine.usage().unwrap().cache_bytes;
        assert!(engine.snapshot().contains(TableKind::Users, &key(5_000, 1)).unwrap());
        let loaded_bytes = engine.usage().unwrap().cache_bytes - cache_bytes_before;
        assert!(loaded_bytes < 32 << 10, "one read loaded {loaded_bytes} bytes; the whole filter has about 100 KB");
    }

    #[test]
    fn a_flushed_memtable_is_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path(), &StoreOptions::default()).unwrap();
        let writes = (0..1_000_u32).map(|number| (number.to_be_bytes().to_vec(), Some(Bytes::from_static(&[7; 200]))));
        engine.commit(TableKind::Users, writes.collect()).unwrap();
        engine.tables.users.rotate_memtable_and_wait().unwrap();
        assert!(engine.tables.users.disk_space() < 100_000);
    }

    #[test]
    fn a_memtable_that_fills_slowly_is_flushed_before_it_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions { memtable_bytes: 1 << 20, ..StoreOptions::default() };
        let engine = FjallEngine::open(dir.path(), &options).unwrap();
        for (key, should_flush) in [(1, false), (2, true)] {
            engine.commit(TableKind::Users, vec![(vec![key], Some(Bytes::from(vec![0; 200 << 10])))]).unwrap();
            engine.reclaim_space().unwrap();
            assert_eq!(engine.tables.users.tree.active_memtable().size() == 0, should_flush);
        }
    }

    #[test]
    fn compacted_files_are_deleted_without_further_writes_but_not_while_they_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path(), &StoreOptions::default()).unwrap();
        let table = &engine.tables.users;
        let file_count = || std::fs::read_dir(table.path().join("tables")).unwrap().count();
        for value in ["first", "second"] {
            engine.commit(TableKind::Users, vec![(b"key".to_vec(), Some(Bytes::from(value)))]).unwrap();
            table.rotate_memtable_and_wait().unwrap();
        }
        let snapshot = engine.snapshot();
        table.major_compact().unwrap();
        engine.reclaim_space().unwrap();
        assert_eq!(snapshot.get(TableKind::Users, b"key").unwrap().unwrap(), "second");
        drop(snapshot);
        assert_eq!(file_count(), 3);

        engine.reclaim_space().unwrap();
        assert_eq!(file_count(), 1);
        assert_eq!(engine.snapshot().get(TableKind::Users, b"key").unwrap().unwrap(), "second");
    }
}
