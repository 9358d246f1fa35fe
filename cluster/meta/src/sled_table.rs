//! The table used in production: a sled database, with all that sled 0.34 needs to survive a power loss.
//!
//! | file | what sled does | what this module adds |
//! |---|---|---|
//! | `db` | calls `sync_file_range`, which does not survive a power loss | an `fsync` for each commit |
//! | `blobs/*` | stores each page above 128 KiB there, and never syncs it | values so small that no such page exists |
//! | `conf` | writes it once, and never syncs it | a sync, and the removal of one whose contents were lost |
//! | `snap.*` | writes one at each start, and takes an unfinished one for corruption | the removal of unfinished ones |
//! | directories | never syncs them | a sync at each start |
//!
//! sled's recovery also fails now and then after batches that insert and remove many keys. A large batch therefore goes
//! into a new database, whose file is renamed over the old one.
//!
//! Releases up to 0.3.0 write larger values, so their databases are rewritten when they are opened. Those releases can
//! open the directory at every moment of that rewrite, and after it.

use crate::table::{MetaTable, Result, TableRecord, TableWrite, error_message};
use docent_runtime::disk::{RealDisk, atomic_file, durable};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// The largest value in the table. A page holds about 20 values at most, and would need over 60 to become a blob.
pub(crate) const CHUNK_BYTES: usize = 2 << 10;
/// The largest batch that is applied to the open database.
const MAX_WRITES_IN_PLACE: usize = 16;

const DATABASE_FILE: &str = "db";
const CONFIG_FILE: &str = "conf";
const BLOB_DIR: &str = "blobs";
const SNAPSHOT_PREFIX: &str = "snap.";
const UNFINISHED_SNAPSHOT_SUFFIX: &str = ".generating";
/// Holds the temporary databases of a rewrite.
const REWRITE_DIR: &str = "rewrite";

/// Divides a database's records anew, so that no value exceeds [`CHUNK_BYTES`].
pub(crate) type Rechunk = fn(Vec<TableRecord>) -> Vec<TableRecord>;

pub(crate) struct SledTable {
    /// A batch is applied under the write lock, so that a scan sees all of it or nothing.
    db: RwLock<sled::Db>,
    /// The database file, which is locked for the whole of a commit. sled reuses the space of what a flush has
    /// replaced, so the next batch must not start before that flush is durable.
    ///
    /// It is `None` after a replacement has failed. `db` may then write to a file without a name, so the next commit
    /// replaces the database too.
    file: Mutex<Option<File>>,
    dir: PathBuf,
}

impl SledTable {
    /// Opens or creates the database in `dir`. All that it holds is durable when this returns.
    pub(crate) fn open(dir: &Path, rechunk: Rechunk) -> Result<SledTable> {
        durable::create_dir_all(&dir.join(BLOB_DIR), 0o777).map_err(error_message)?;
        let lock = lock_database(dir)?;
        remove_unfinished_files(dir).map_err(error_message)?;
        // A process that was killed may have left writes that are only in the page cache.
        sync_files(dir).map_err(error_message)?;
        if !list_files(&dir.join(BLOB_DIR)).map_err(error_message)?.is_empty() {
            replace_database(dir, rechunk(read_copy(dir)?))?;
        }
        drop(lock);

        let mut db = open_database(dir)?;
        let records = scan(&db, b"")?;
        if records.iter().any(|(_, value)| value.len() > CHUNK_BYTES) {
            // The old database stays open meanwhile, because it holds the lock.
            replace_database(dir, rechunk(records))?;
            drop(db);
            db = open_database(dir)?;
        }
        sync_files(dir).map_err(error_message)?;
        let file = File::open(dir.join(DATABASE_FILE)).map_err(error_message)?;
        Ok(SledTable { db: RwLock::new(db), file: Mutex::new(Some(file)), dir: dir.to_owned() })
    }

    /// Replaces the database by a new one that includes the batch, and returns its file.
    fn commit_by_replacing(&self, batch: Vec<TableWrite>) -> Result<File> {
        let mut records: BTreeMap<Vec<u8>, Vec<u8>> = self.scan(b"")?.into_iter().collect();
        for (key, value) in batch {
            match value {
                Some(value) => records.insert(key, value),
                None => records.remove(&key),
            };
        }
        replace_database(&self.dir, records.into_iter().collect())?;
        let new_db = open_database(&self.dir)?;
        // Closing a database syncs it, so that happens after the lock is released.
        let old_db = std::mem::replace(&mut *self.db.write(), new_db);
        drop(old_db);
        sync_files(&self.dir).and_then(|()| File::open(self.dir.join(DATABASE_FILE))).map_err(error_message)
    }
}

impl MetaTable for SledTable {
    fn scan(&self, prefix: &[u8]) -> Result<Vec<TableRecord>> {
        scan(&self.db.read(), prefix)
    }

    fn commit(&self, batch: Vec<TableWrite>) -> Result<()> {
        let mut file = self.file.lock();
        let Some(database_file) = file.as_ref().filter(|_| batch.len() <= MAX_WRITES_IN_PLACE) else {
            *file = None;
            *file = Some(self.commit_by_replacing(batch)?);
            return Ok(());
        };

        let mut writes = sled::Batch::default();
        for (key, value) in batch {
            match value {
                Some(value) => writes.insert(key, value),
                None => writes.remove(key),
            }
        }
        self.db.write().apply_batch(writes).map_err(error_message)?;
        self.db.read().flush().map_err(error_message)?;
        database_file.sync_all().map_err(error_message)
    }
}

fn open_database(dir: &Path) -> Result<sled::Db> {
    sled::Config::new().path(dir).flush_every_ms(None).cache_capacity(8 << 20).open().map_err(error_message)
}

fn scan(db: &sled::Db, prefix: &[u8]) -> Result<Vec<TableRecord>> {
    let mut records = Vec::new();
    for record in db.scan_prefix(prefix) {
        let (key, value) = record.map_err(error_message)?;
        records.push((key.to_vec(), value.to_vec()));
    }
    Ok(records)
}

/// Takes the lock that sled takes, so that the files of a running process are left alone.
fn lock_database(dir: &Path) -> Result<File> {
    let path = dir.join(DATABASE_FILE);
    let file = File::options().write(true).create(true).truncate(false).open(&path).map_err(error_message)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(format!("{} is locked; is another docent running on this directory?", path.display()))
        }
        Err(TryLockError::Error(error)) => Err(error_message(error)),
    }
}

fn list_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_file() {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Returns the files of the database in `dir`, including its blobs.
fn database_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    Ok([list_files(dir)?, list_files(&dir.join(BLOB_DIR))?].concat())
}

fn snapshot_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = list_files(dir)?;
    paths.retain(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SNAPSHOT_PREFIX)));
    Ok(paths)
}

/// Removes what an interrupted start has left. sled writes its configuration again if there is none.
fn remove_unfinished_files(dir: &Path) -> io::Result<()> {
    if dir.join(REWRITE_DIR).exists() {
        fs::remove_dir_all(dir.join(REWRITE_DIR))?;
    }
    for path in snapshot_files(dir)? {
        if path.to_string_lossy().ends_with(UNFINISHED_SNAPSHOT_SUFFIX) {
            fs::remove_file(path)?;
        }
    }

    let config = dir.join(CONFIG_FILE);
    let is_new = dir.join(DATABASE_FILE).metadata()?.len() == 0;
    let has_lost_config = fs::read(&config).is_ok_and(|bytes| bytes.iter().all(|byte| *byte == 0));
    if is_new || has_lost_config {
        atomic_file::remove_if_exists(&RealDisk, &config)?;
    }
    Ok(())
}

fn sync_files(dir: &Path) -> io::Result<()> {
    for path in database_files(dir)? {
        File::open(path)?.sync_all()?;
    }
    durable::sync_all_names(dir)
}

/// Reads all records from a copy of the database, because sled may write and delete blobs even when it only reads.
fn read_copy(dir: &Path) -> Result<Vec<TableRecord>> {
    let copy_dir = dir.join(REWRITE_DIR).join("old");
    fs::create_dir_all(copy_dir.join(BLOB_DIR)).map_err(error_message)?;
    for path in database_files(dir).map_err(error_message)? {
        let relative_path = path.strip_prefix(dir).map_err(error_message)?;
        fs::read(&path).and_then(|bytes| fs::write(copy_dir.join(relative_path), bytes)).map_err(error_message)?;
    }
    scan(&open_database(&copy_dir)?, b"")
}

/// Replaces the database in `dir` by one with these records. A crash at any point leaves the old or the new one.
fn replace_database(dir: &Path, records: Vec<TableRecord>) -> Result<()> {
    let new_dir = dir.join(REWRITE_DIR).join("new");
    if new_dir.exists() {
        fs::remove_dir_all(&new_dir).map_err(error_message)?;
    }
    let db = open_database(&new_dir)?;
    for (key, value) in records {
        db.insert(key, value).map_err(error_message)?;
    }
    db.flush().map_err(error_message)?;
    drop(db);
    install_database_file(dir, &new_dir.join(DATABASE_FILE)).map_err(error_message)
}

fn install_database_file(dir: &Path, new_file: &Path) -> io::Result<()> {
    // A snapshot holds offsets into the old file. It only shortens a start: without one, sled reads the whole file.
    for path in snapshot_files(dir)? {
        fs::remove_file(path)?;
    }
    let database = dir.join(DATABASE_FILE);
    durable::sync_name(&database)?;

    // The file is copied and not moved, because a thread of sled may hold its lock for a moment longer.
    atomic_file::write_atomically(&RealDisk, &database, &fs::read(new_file)?)?;
    for path in list_files(&dir.join(BLOB_DIR))? {
        atomic_file::remove_if_exists(&RealDisk, &path)?;
    }
    fs::remove_dir_all(dir.join(REWRITE_DIR))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LocalMetaStore, key_prefix};
    use std::hash::{DefaultHasher, Hasher};
    use std::os::unix::fs::MetadataExt;

    /// The size of the values that releases up to 0.3.0 write.
    const RELEASED_CHUNK_BYTES: usize = 32 << 10;

    fn value(bytes: usize, seed: usize) -> Vec<u8> {
        (0..bytes).map(|index| ((index + seed) % 251) as u8).collect()
    }

    /// Repeats `open` while a thread of the database that was closed last still holds the lock.
    fn when_unlocked<T, E: std::fmt::Display>(open: impl Fn() -> std::result::Result<T, E>) -> T {
        loop {
            match open() {
                Ok(opened) => return opened,
                Err(error) => assert!(error.to_string().contains("lock"), "{error}"),
            }
            std::thread::yield_now();
        }
    }

    fn write_as_released(dir: &Path, key: &str, value: &[u8]) {
        let db = when_unlocked(|| open_database(dir));
        for (chunk_key, _) in scan(&db, &key_prefix(key)).unwrap() {
            db.remove(chunk_key).unwrap();
        }
        for (number, chunk) in (0u32..).zip(value.chunks(RELEASED_CHUNK_BYTES)) {
            db.insert([key_prefix(key), number.to_be_bytes().to_vec()].concat(), chunk).unwrap();
        }
        db.flush().unwrap();
    }

    fn read_as_released(dir: &Path, key: &str) -> Vec<u8> {
        let chunks = scan(&when_unlocked(|| open_database(dir)), &key_prefix(key)).unwrap();
        chunks.into_iter().flat_map(|(_, chunk)| chunk).collect()
    }

    fn blob_count(dir: &Path) -> usize {
        list_files(&dir.join(BLOB_DIR)).unwrap().len()
    }

    #[test]
    fn values_that_grow_and_shrink_make_no_blob_and_leave_no_garbage() {
        let dir = tempfile::tempdir().unwrap();
        let store = LocalMetaStore::open(dir.path()).unwrap();
        for round in 0..30 {
            let key = format!("key-{}", round % 3);
            let bytes = value(1 + round * 104_729 % 400_000, round);
            store.write_encoded(&[(key.clone(), &bytes)]).unwrap();
            assert_eq!(store.get_encoded(&key).unwrap(), Some(bytes));
            assert_eq!(blob_count(dir.path()), 0, "round {round}");
        }
        let file_bytes = dir.path().join(DATABASE_FILE).metadata().unwrap().len();
        assert!(file_bytes < 8 << 20, "1 MB of values takes {file_bytes} bytes");
    }

    /// Copies the store to `copy_dir` as a power loss during its last commit may leave it: with only some of the blocks
    /// that differ from `file_before`.
    fn copy_with_torn_commit(dir: &Path, copy_dir: &Path, file_before: &[u8], random: &mut impl FnMut(usize) -> usize) {
        const BLOCK_BYTES: usize = 4_096;
        for path in list_files(dir).unwrap() {
            fs::copy(&path, copy_dir.join(path.file_name().unwrap())).unwrap();
        }
        let mut file = fs::read(dir.join(DATABASE_FILE)).unwrap();
        let mut old_file = file_before.to_vec();
        old_file.resize(file.len(), 0);
        let loss_odds = [1, 2, 20, 400][random(4)];
        for (block, old_block) in file.chunks_mut(BLOCK_BYTES).zip(old_file.chunks(BLOCK_BYTES)) {
            if random(loss_odds) == 0 {
                block.copy_from_slice(old_block);
            }
        }
        fs::write(copy_dir.join(DATABASE_FILE), file).unwrap();
    }

    /// Set `DOCENT_ROUNDS` and `DOCENT_SEED` for a longer test, and for other commits.
    #[test]
    fn a_commit_whose_blocks_are_lost_at_random_leaves_the_old_values_or_the_new_ones() {
        let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse::<usize>().unwrap());
        let mut hasher = DefaultHasher::new();
        hasher.write_usize(setting("DOCENT_SEED", 1));
        let mut random = |bound: usize| {
            hasher.write_u8(0);
            hasher.finish() as usize % bound
        };
        let keys = ["catalog", "catalog/collection/0", "catalog/manifest", "identity"];
        let read = |store: &LocalMetaStore| keys.map(|key| store.get_encoded(key).unwrap().unwrap_or_default());

        let mut dir = tempfile::tempdir().unwrap();
        let mut store = LocalMetaStore::open(dir.path()).unwrap();
        let mut old_values = read(&store);
        for round in 0..setting("DOCENT_ROUNDS", 40) {
            let database = dir.path().join(DATABASE_FILE);
            let handle_before = File::open(&database).unwrap();
            let mut file_before = fs::read(&database).unwrap();
            let mut new_values = old_values.clone();
            let mut records = Vec::new();
            for index in [random(2), 2 + random(2)] {
                let max_bytes = [1, 100, 2_000, 6_000, 12_000, 200_000][random(6)];
                new_values[index] = value(random(max_bytes), round);
                records.push((keys[index].to_owned(), new_values[index].clone()));
            }
            store.write_encoded(&records).unwrap();
            assert!(read(&store) == new_values, "round {round}");

            // A file that was synced before it replaced the old one cannot be torn.
            if handle_before.metadata().unwrap().ino() != database.metadata().unwrap().ino() {
                file_before = fs::read(&database).unwrap();
            }
            let copy_dir = tempfile::tempdir().unwrap();
            copy_with_torn_commit(dir.path(), copy_dir.path(), &file_before, &mut random);
            let recovered = LocalMetaStore::open(copy_dir.path()).unwrap();
            let values = read(&recovered);
            assert!(values == old_values || values == new_values, "round {round}");
            old_values = new_values;
            // Sometimes the run goes on from the recovered store, as a node's does.
            if random(10) == 0 {
                (store, dir, old_values) = (recovered, copy_dir, values);
            }
        }
    }

    #[test]
    fn a_database_of_a_release_is_rewritten_in_small_chunks_and_that_release_still_reads_it() {
        for (bytes, has_blobs) in [(40_000, false), (900_000, true)] {
            let dir = tempfile::tempdir().unwrap();
            // The second round is an upgrade after a return to the release.
            for round in 0..2 {
                let large = value(bytes, round);
                write_as_released(dir.path(), "identity", b"node 7");
                write_as_released(dir.path(), "large", &large);
                assert_eq!(blob_count(dir.path()) > 0, has_blobs);

                let store = when_unlocked(|| LocalMetaStore::open(dir.path()));
                assert_eq!(store.get_encoded("large").unwrap().unwrap(), large);
                assert!(store.table.scan(b"").unwrap().iter().all(|(_, chunk)| chunk.len() <= CHUNK_BYTES));
                assert_eq!(blob_count(dir.path()), 0);
                assert!(!dir.path().join(REWRITE_DIR).exists());
                drop(store);
                assert_eq!(read_as_released(dir.path(), "identity"), b"node 7");
                assert_eq!(read_as_released(dir.path(), "large"), large);
            }
        }
    }

    #[test]
    fn the_leftovers_of_an_interrupted_start_are_not_taken_for_corruption() {
        let leftovers: [(&str, &[u8]); 5] = [
            ("snap.7FFFFFFFFFFFFFFF.generating", b""),
            ("conf", &[0; 62]),
            ("db.new", b"half"),
            ("blobs/1", b"of a replaced database"),
            ("rewrite/new/db", b"half"),
        ];
        for (name, contents) in leftovers {
            let dir = tempfile::tempdir().unwrap();
            let large = value(40_000, 0);
            write_as_released(dir.path(), "large", &large);
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, contents).unwrap();
            let store = when_unlocked(|| LocalMetaStore::open(dir.path()));
            assert_eq!(store.get_encoded("large").unwrap().unwrap(), large, "{name}");
        }
    }
}
