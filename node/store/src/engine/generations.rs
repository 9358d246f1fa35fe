//! The production storage engine: a fjall database that can be rewritten into a new directory while it is in use.
//!
//! fjall keeps deleted and overwritten records in its journal and tables for an unbounded time, even after a major
//! compaction, so only a copy is free of them. Each copy is a *generation*. Generation 0 is in the store's directory,
//! such as `state`, and later ones are in `state.1`, `state.2` and so on. The file `state.generation` names the active
//! one, and replacing that file is the commit point of a rewrite. A start deletes all other generations.
//!
//! A rewrite copies the records in key order straight into table files, one segment at a time and each from a new
//! snapshot. It collects the commits meanwhile, and repeats in the copy those to keys that it has already passed.
//! Commits wait only for the final switch, and memory use does not depend on the size of the store.

use super::disk::{FjallEngine, FjallSnapshot};
use super::{EngineSnapshot, KeyRange, RecordVisitor, RecordWrite, Result, StorageEngine, StoreUsage, TableKind};
use crate::corruption::{self, CorruptionKind};
use crate::options::StoreOptions;
use bytes::Bytes;
use docent_runtime::disk::{RealDisk, atomic_file};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

/// A rewrite repeats the commits that it has missed once they have this size, or else at its end. Repeating them makes
/// the new files overlap, which causes compactions.
const MAX_MISSED_BYTES: usize = 8 << 20;

/// A [`StorageEngine`] on fjall that supports [`StorageEngine::rewrite`].
pub(crate) struct GenerationalEngine {
    /// The store's directory, from which all other paths are derived.
    dir: PathBuf,
    options: StoreOptions,
    active: RwLock<Generation>,
    /// The commits since the last snapshot of the rewrite in progress. Commits share the outer lock.
    recent_writes: RwLock<Option<Mutex<CollectedWrites>>>,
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

/// The last write to each of some keys.
#[derive(Default)]
struct CollectedWrites(BTreeMap<(TableKind, Vec<u8>), Option<Bytes>>);

impl CollectedWrites {
    fn size_bytes(&self) -> usize {
        self.0.iter().map(|((_, key), value)| key.len() + value.as_ref().map_or(0, Bytes::len)).sum()
    }

    /// Commits the writes to `target`, and forgets them.
    fn move_to(&mut self, target: &FjallEngine) -> Result<()> {
        for table in TableKind::ALL.into_iter().rev() {
            let writes = self.0.split_off(&(table, Vec::new()));
            target.commit(table, writes.into_iter().map(|((_, key), value)| (key, value)).collect())?;
        }
        Ok(())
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
            recent_writes: RwLock::default(),
            replaced: Mutex::default(),
        })
    }

    fn database(&self) -> Arc<FjallEngine> {
        self.active.read().database.clone()
    }

    /// Returns a snapshot and the commits between the previous one and it, and collects those that follow.
    fn next_rewrite_snapshot(&self) -> (FjallSnapshot, CollectedWrites) {
        let mut recent_writes = self.recent_writes.write();
        let writes = recent_writes.replace(Mutex::default()).unwrap_or_default().into_inner();
        (self.database().snapshot(), writes)
    }

    /// Copies all records into `target`, which then lacks only the commits in `recent_writes`.
    fn copy_records(&self, target: &FjallEngine, check: &dyn Fn() -> io::Result<()>) -> Result<()> {
        let (mut snapshot, mut missed) = self.next_rewrite_snapshot();
        for table in TableKind::ALL {
            let mut next_key = Some(Vec::new());
            while let Some(from) = next_key {
                next_key = target.ingest_segment(&snapshot, table, from, check)?;
                let (next_snapshot, mut writes) = self.next_rewrite_snapshot();
                snapshot = next_snapshot;
                // The keys that are still to be copied have their new values in the new snapshot.
                writes.0.retain(|(written_table, key), _| match &next_key {
                    Some(next_key) => (*written_table, key) < (table, next_key),
                    None => *written_table <= table,
                });
                missed.0.append(&mut writes.0);
                if missed.size_bytes() >= MAX_MISSED_BYTES {
                    missed.move_to(target)?;
                }
            }
        }
        missed.move_to(target)
    }

    /// Fills generation `number` and makes it the active one. Returns the generation that it replaces.
    fn build_generation(&self, number: u64, check: &dyn Fn() -> io::Result<()>) -> Result<Generation> {
        let target = FjallEngine::open(&generation_dir(&self.dir, number), &self.options)?;
        self.copy_records(&target, check)?;
        // Most of the data is synced while commits continue, which keeps the final pause short.
        target.sync()?;
        sync_parent_dir(&self.dir)?;

        let mut commits_paused = self.recent_writes.write();
        commits_paused.take().unwrap_or_default().into_inner().move_to(&target)?;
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
        Box::new(GenerationSnapshot { tables: Box::new(database.snapshot()), is_revoked, _database: Some(database) })
    }

    fn commit(&self, table: TableKind, writes: Vec<RecordWrite>) -> Result<()> {
        let recent_writes = self.recent_writes.read();
        if let Some(recent_writes) = recent_writes.as_ref() {
            recent_writes.lock().0.extend(writes.iter().map(|(key, value)| ((table, key.clone()), value.clone())));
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
                *self.recent_writes.write() = None;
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
