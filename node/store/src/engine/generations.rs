//! The production storage engine: a fjall database that can be rewritten into a new directory while it is in use.
//!
//! fjall keeps deleted and overwritten records in its journal and tables for an unbounded time, even after a major
//! compaction, so only a copy is free of them. Each copy is a *generation*. Generation 0 is in the store's directory,
//! such as `state`, and later ones are in `state.1`, `state.2` and so on. The file `state.generation` names the active
//! one, and replacing that file is the commit point of a rewrite. A start deletes all other generations.
//!
//! A rewrite copies the records in key order, one chunk at a time, and commits wait only for the current chunk. A
//! commit to a key that has already been copied goes to both databases. Memory use therefore depends neither on the
//! size of the store nor on the rate of writes.

use super::disk::FjallEngine;
use super::{EngineSnapshot, KeyRange, RecordVisitor, RecordWrite, Result, StorageEngine, StoreUsage, TableKind};
use crate::corruption::{self, CorruptionKind};
use crate::options::StoreOptions;
use bytes::Bytes;
use docent_runtime::disk::{RealDisk, atomic_file};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

/// The size of the keys and values in one chunk of a rewrite. Copying it delays commits by a few milliseconds.
const CHUNK_BYTES: usize = 256 << 10;

/// A [`StorageEngine`] on fjall that supports [`StorageEngine::rewrite`].
pub(crate) struct GenerationalEngine {
    /// The store's directory, from which all other paths are derived.
    dir: PathBuf,
    options: StoreOptions,
    active: RwLock<Generation>,
    /// The rewrite in progress. Commits share this lock, and a rewrite takes it exclusively for each chunk.
    rewrite: RwLock<Option<Rewrite>>,
    /// The replaced generations whose files still exist. The lock also keeps two rewrites from overlapping.
    replaced: Mutex<Vec<ReplacedGeneration>>,
}

#[derive(Clone)]
struct Generation {
    number: u64,
    database: Arc<FjallEngine>,
    /// Every snapshot holds a reference. It is set if the files were deleted although snapshots remained.
    is_revoked: Arc<AtomicBool>,
}

struct ReplacedGeneration {
    number: u64,
    /// `None` once the database is closed. Pinned snapshots read its files without it.
    database: Option<Arc<FjallEngine>>,
    is_revoked: Arc<AtomicBool>,
}

struct Rewrite {
    target: FjallEngine,
    /// The first record that has not been copied, or `None` once all have been.
    next: Option<(TableKind, Vec<u8>)>,
    /// The first error of a commit to the target, which ends the rewrite but does not fail the commit.
    failure: OnceLock<String>,
}

impl Rewrite {
    fn forward(&self, table: TableKind, writes: &[RecordWrite]) {
        let copied: Vec<RecordWrite> = writes.iter().filter(|(key, _)| self.is_copied(table, key)).cloned().collect();
        if let Err(error) = self.target.commit(table, copied) {
            self.failure.get_or_init(|| error.to_string());
        }
    }

    fn is_copied(&self, table: TableKind, key: &[u8]) -> bool {
        self.next.as_ref().is_none_or(|(next_table, next_key)| (table, key) < (*next_table, next_key.as_slice()))
    }

    /// Copies the next chunk of `source`, and returns false if there was none.
    fn copy_chunk(&mut self, source: &FjallEngine) -> Result<bool> {
        let Some((table, from)) = self.next.take() else { return Ok(false) };
        let next_table = TableKind::ALL.into_iter().find(|other| *other > table);
        self.next = next_table.map(|next_table| (next_table, Vec::new()));

        let mut writes = Vec::new();
        let mut bytes = 0;
        let start = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from) };
        source.snapshot().scan(table, (start, Bound::Unbounded), &mut |key, value| {
            if bytes >= CHUNK_BYTES {
                self.next = Some((table, key.to_vec()));
                return ControlFlow::Break(());
            }
            bytes += key.len() + value.len();
            writes.push((key.to_vec(), Some(Bytes::copy_from_slice(value))));
            ControlFlow::Continue(())
        })?;
        self.target.commit(table, writes)?;
        Ok(true)
    }
}

fn generation_dir(dir: &Path, number: u64) -> PathBuf {
    if number == 0 { dir.to_owned() } else { dir.with_added_extension(number.to_string()) }
}

fn generation_file(dir: &Path) -> PathBuf {
    dir.with_added_extension("generation")
}

fn parent_dir(dir: &Path) -> &Path {
    dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync_parent_dir(dir: &Path) -> io::Result<()> {
    fs::File::open(parent_dir(dir))?.sync_all()
}

fn read_active_number(dir: &Path) -> io::Result<u64> {
    let path = generation_file(dir);
    let Some(bytes) = atomic_file::read(&RealDisk, &path, 64)? else { return Ok(0) };
    String::from_utf8_lossy(&bytes)
        .trim()
        .parse()
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, format!("{} does not hold a number", path.display())))
}

fn remove_generation(dir: &Path, number: u64) -> io::Result<()> {
    // The choice of the active generation must be durable before another one disappears.
    sync_parent_dir(dir)?;
    match fs::remove_dir_all(generation_dir(dir, number)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_parent_dir(dir),
    }
}

/// Deletes the copies of the store in `dir` except the one numbered `kept`. Each purge writes a new copy.
fn remove_generations_except(dir: &Path, kept: Option<u64>) -> io::Result<()> {
    for entry in fs::read_dir(parent_dir(dir))? {
        let path = entry?.path();
        let number = path.extension().and_then(|extension| extension.to_str()?.parse().ok()).unwrap_or(0);
        if Some(number) != kept && path.file_name() == generation_dir(dir, number).file_name() {
            remove_generation(dir, number)?;
        }
    }
    Ok(())
}

/// Deletes every file of the store in `dir`, which must not be open.
pub(crate) fn remove_all_generations(dir: &Path) -> io::Result<()> {
    remove_generations_except(dir, None)?;
    atomic_file::remove_if_exists(&RealDisk, &generation_file(dir))?;
    sync_parent_dir(dir)
}

impl GenerationalEngine {
    pub(crate) fn open(dir: &Path, options: &StoreOptions) -> Result<GenerationalEngine> {
        let number = read_active_number(dir)?;
        // Opening takes the database's lock, so nothing is deleted while another process uses the store.
        let database = Arc::new(FjallEngine::open(&generation_dir(dir, number), options)?);
        remove_generations_except(dir, Some(number))?;
        Ok(GenerationalEngine {
            dir: dir.to_owned(),
            options: options.clone(),
            active: RwLock::new(Generation { number, database, is_revoked: Arc::default() }),
            rewrite: RwLock::default(),
            replaced: Mutex::default(),
        })
    }

    fn database(&self) -> Arc<FjallEngine> {
        self.active.read().database.clone()
    }

    /// Fills generation `number` and makes it the active one. Returns the generation that it replaces.
    fn build_generation(&self, number: u64, check: &dyn Fn() -> io::Result<()>) -> Result<Generation> {
        let no_rewrite_error = || io::Error::other("the rewrite has ended");
        let source = self.database();
        let target = FjallEngine::open(&generation_dir(&self.dir, number), &self.options)?;
        let next = Some((TableKind::Meta, Vec::new()));
        *self.rewrite.write() = Some(Rewrite { target, next, failure: OnceLock::new() });

        loop {
            check()?;
            let mut rewrite = self.rewrite.write();
            let has_copied = rewrite.as_mut().ok_or_else(no_rewrite_error)?.copy_chunk(&source)?;
            // Waiting commits go first. Otherwise this loop could take the lock again and again.
            RwLockWriteGuard::unlock_fair(rewrite);
            if !has_copied {
                break;
            }
        }
        // Most of the data is synced while commits continue, which keeps the final pause short.
        self.rewrite.read().as_ref().ok_or_else(no_rewrite_error)?.target.sync()?;
        sync_parent_dir(&self.dir)?;

        let mut commits_paused = self.rewrite.write();
        let Rewrite { target, failure, .. } = commits_paused.take().ok_or_else(no_rewrite_error)?;
        if let Some(failure) = failure.get() {
            return Err(io::Error::other(format!("a write to the new copy failed: {failure}")).into());
        }
        target.sync()?;
        atomic_file::write_without_dir_sync(&RealDisk, &generation_file(&self.dir), format!("{number}\n").as_bytes())?;
        // The file has been replaced, so the switch must happen even if this fails. The old generation is not deleted
        // before a later sync succeeds, and Raft brings it up to date if a power loss makes it the active one again.
        if let Err(error) = sync_parent_dir(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot sync the directory of the rewritten store");
        }
        let generation = Generation { number, database: Arc::new(target), is_revoked: Arc::default() };
        Ok(std::mem::replace(&mut *self.active.write(), generation))
    }
}

impl StorageEngine for GenerationalEngine {
    fn snapshot(&self) -> Box<dyn EngineSnapshot> {
        let Generation { database, is_revoked, .. } = self.active.read().clone();
        Box::new(GenerationSnapshot { tables: database.snapshot(), is_revoked, _database: Some(database) })
    }

    fn commit(&self, table: TableKind, writes: Vec<RecordWrite>) -> Result<()> {
        let rewrite = self.rewrite.read();
        if let Some(rewrite) = rewrite.as_ref() {
            rewrite.forward(table, &writes);
        }
        self.database().commit(table, writes)
    }

    fn sync(&self) -> Result<()> {
        self.database().sync()
    }

    fn reclaim_space(&self) -> Result<()> {
        self.database().reclaim_space()
    }

    fn mark_corruption(&self, kind: CorruptionKind, reason: &str) {
        corruption::write_marker(&self.dir, kind, reason);
    }

    fn usage(&self) -> Result<StoreUsage> {
        self.database().usage()
    }

    fn rewrite(&self, check: &dyn Fn() -> io::Result<()>) -> Result<()> {
        let mut replaced = self.replaced.lock();
        let number = self.active.read().number + 1;
        remove_generation(&self.dir, number)?;
        match self.build_generation(number, check) {
            Ok(Generation { number, database, is_revoked }) => {
                replaced.push(ReplacedGeneration { number, database: Some(database), is_revoked });
                Ok(())
            }
            Err(error) => {
                // Closing the database waits for its threads, so it happens after the lock is released.
                let abandoned = self.rewrite.write().take();
                drop(abandoned);
                remove_generation(&self.dir, number)?;
                Err(error)
            }
        }
    }

    fn remove_replaced_files(&self, should_revoke_pins: bool) -> Result<bool> {
        let mut replaced = self.replaced.lock();
        for generation in replaced.iter_mut() {
            // Nothing can take a new reference to a replaced database, so a count of one is final.
            generation.database.take_if(|database| Arc::strong_count(database) == 1);
        }
        while let Some(generation) = replaced.last() {
            let is_pinned = Arc::strong_count(&generation.is_revoked) > 1;
            if generation.database.is_some() || (is_pinned && !should_revoke_pins) {
                return Ok(false);
            }
            generation.is_revoked.store(true, Ordering::SeqCst);
            remove_generation(&self.dir, generation.number)?;
            replaced.pop();
        }
        Ok(true)
    }
}

/// A snapshot that keeps its generation's files from being deleted.
struct GenerationSnapshot {
    tables: Box<dyn EngineSnapshot>,
    is_revoked: Arc<AtomicBool>,
    /// Keeps the database open. It is `None` in a pinned snapshot, which needs only the files.
    _database: Option<Arc<FjallEngine>>,
}

impl GenerationSnapshot {
    /// Runs `read` unless the files are gone. It checks afterwards too, or a missing file would count as corruption.
    fn read<T>(&self, read: impl FnOnce(&dyn EngineSnapshot) -> Result<T>) -> Result<T> {
        self.ensure_not_revoked()?;
        let result = read(&*self.tables);
        self.ensure_not_revoked()?;
        result
    }

    fn ensure_not_revoked(&self) -> Result<()> {
        if self.is_revoked.load(Ordering::SeqCst) {
            let message =
                "a purge deleted the state that was being read after waiting purge_wait_s for it; start again";
            return Err(io::Error::other(message).into());
        }
        Ok(())
    }
}

impl EngineSnapshot for GenerationSnapshot {
    fn pin(&self) -> Box<dyn EngineSnapshot> {
        Box::new(GenerationSnapshot { tables: self.tables.pin(), is_revoked: self.is_revoked.clone(), _database: None })
    }

    fn get(&self, table: TableKind, key: &[u8]) -> Result<Option<Bytes>> {
        self.read(|tables| tables.get(table, key))
    }

    fn contains(&self, table: TableKind, key: &[u8]) -> Result<bool> {
        self.read(|tables| tables.contains(table, key))
    }

    fn scan(&self, table: TableKind, range: KeyRange, visit: RecordVisitor<'_>) -> Result<()> {
        self.read(|tables| tables.scan(table, range, visit))
    }

    fn scan_keys(
        &self,
        table: TableKind,
        range: KeyRange,
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        self.read(|tables| tables.scan_keys(table, range, visit))
    }
}
