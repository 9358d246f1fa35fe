//! An in-memory fake of fjall for simulations: ordered maps, persisted on the injected disk. It uses no threads or
//! clocks.
//!
//! As with fjall, a commit that was not synced survives the end of the process, and a power loss keeps some prefix of
//! such commits. Snapshots are copy-on-write and a sync rewrites everything, which suits thousands of records but not
//! millions.
//!
//! - The *image* file holds `[generation u64 LE]`, the sorted records `[table u8][key length u32 LE][value length u32
//!   LE][key][value]`, and a `[crc32c u32 LE]` of all that.
//! - The *commits* file holds the commits since the image. Each is a `[length u32 LE]` followed by data in the image's
//!   format and with its generation. A deleted key has the value length `u32::MAX`.

use super::StoreUsage;
use super::{EngineSnapshot, KeyRange, RecordVisitor, RecordWrite, Result, StorageEngine, TableKind};
use crate::corruption::CorruptionKind;
use bytes::Bytes;
use docent_runtime::disk::{Disk, DiskFile, atomic_file};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

type InMemoryTable = BTreeMap<Vec<u8>, Bytes>;

const RECORD_HEADER_BYTES: usize = 9;
const CHECKSUM_BYTES: usize = 4;
const GENERATION_BYTES: usize = 8;
/// The value length that marks a deleted key.
const TOMBSTONE_LENGTH: usize = u32::MAX as usize;

#[derive(Clone, Default)]
struct InMemoryTables {
    meta: Arc<InMemoryTable>,
    users: Arc<InMemoryTable>,
    items: Arc<InMemoryTable>,
}

impl InMemoryTables {
    fn table(&self, table: TableKind) -> &InMemoryTable {
        match table {
            TableKind::Meta => &self.meta,
            TableKind::Users => &self.users,
            TableKind::Items => &self.items,
        }
    }

    fn table_mut(&mut self, table: TableKind) -> &mut InMemoryTable {
        Arc::make_mut(match table {
            TableKind::Meta => &mut self.meta,
            TableKind::Users => &mut self.users,
            TableKind::Items => &mut self.items,
        })
    }

    fn set(&mut self, table: TableKind, (key, value): RecordWrite) {
        let records = self.table_mut(table);
        match value {
            Some(value) => records.insert(key, value),
            None => records.remove(&key),
        };
    }

    fn encode(&self, generation: u64) -> Vec<u8> {
        let records_of_table = |table| self.table(table).iter().map(move |(key, value)| (table, key, Some(value)));
        encode(generation, TableKind::ALL.into_iter().flat_map(records_of_table))
    }
}

/// Decodes the output of [`encode`] into its generation and records; `None` unless it is intact.
fn decode(bytes: &[u8]) -> Option<(u64, Vec<(TableKind, RecordWrite)>)> {
    let (body, checksum) = bytes.split_at_checked(bytes.len().checked_sub(CHECKSUM_BYTES)?)?;
    if checksum != crc32c::crc32c(body).to_le_bytes() {
        return None;
    }
    let (generation, mut rest) = body.split_at_checked(GENERATION_BYTES)?;
    let mut records = Vec::new();
    while !rest.is_empty() {
        let (header, body) = rest.split_at_checked(RECORD_HEADER_BYTES)?;
        let table = *TableKind::ALL.get(usize::from(header[0]))?;
        let (key, body) = body.split_at_checked(read_length(&header[1..])?)?;
        let length = Some(read_length(&header[5..])?).filter(|length| *length != TOMBSTONE_LENGTH);
        let (value, body) = body.split_at_checked(length.unwrap_or(0))?;
        records.push((table, (key.to_vec(), length.map(|_| Bytes::copy_from_slice(value)))));
        rest = body;
    }
    Some((u64::from_le_bytes(generation.try_into().ok()?), records))
}

fn encode<'a>(generation: u64, records: impl Iterator<Item = (TableKind, &'a Vec<u8>, Option<&'a Bytes>)>) -> Vec<u8> {
    let mut bytes = generation.to_le_bytes().to_vec();
    for (table, key, value) in records {
        bytes.push(table as u8);
        bytes.extend_from_slice(&(key.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&(value.map_or(TOMBSTONE_LENGTH, Bytes::len) as u32).to_le_bytes());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value.map_or(&[], |value| &value[..]));
    }
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

fn read_length(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(bytes.get(..4)?.try_into().ok()?) as usize)
}

/// A [`StorageEngine`] that keeps its tables in memory.
pub(crate) struct InMemoryEngine {
    disk: Arc<dyn Disk>,
    image_path: PathBuf,
    commit_log: Arc<dyn DiskFile>,
    state: Mutex<InMemoryState>,
}

struct InMemoryState {
    tables: InMemoryTables,
    /// The generation of the latest image.
    generation: u64,
    /// The offset of the next commit in the commits file. It is `None` after a commit could not be written. Until the
    /// next image, further commits are then lost when the process ends.
    next_commit_offset: Option<u64>,
}

impl InMemoryEngine {
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<InMemoryEngine> {
        disk.create_dir_all(dir)?;
        let image_path = dir.join("image");
        let mut tables = InMemoryTables::default();
        let mut generation = 0;
        if let Some(bytes) = atomic_file::read(disk.as_ref(), &image_path, u64::MAX)? {
            let Some((image_generation, records)) = decode(&bytes) else {
                let message = format!("{} is corrupt", image_path.display());
                return Err(io::Error::new(io::ErrorKind::InvalidData, message).into());
            };
            generation = image_generation;
            for (table, write) in records {
                tables.set(table, write);
            }
        }

        let commit_log_path = dir.join("commits");
        let commit_log = match atomic_file::read(disk.as_ref(), &commit_log_path, u64::MAX)? {
            Some(bytes) => {
                replay(&mut tables, generation, &bytes);
                disk.open(&commit_log_path)?
            }
            None => disk.create(&commit_log_path)?,
        };

        let state = Mutex::new(InMemoryState { tables, generation, next_commit_offset: None });
        let engine = InMemoryEngine { disk, image_path, commit_log, state };
        // Writing a new image makes the recovered state durable. Its new generation also invalidates any stale data
        // behind a torn commit.
        engine.sync()?;
        Ok(engine)
    }
}

/// Applies the logged commits, up to the first one that is torn or belongs to another generation.
fn replay(tables: &mut InMemoryTables, generation: u64, mut bytes: &[u8]) {
    while let Some((commit, rest)) = read_length(bytes).and_then(|length| bytes[4..].split_at_checked(length)) {
        let Some((commit_generation, writes)) = decode(commit) else { return };
        if commit_generation != generation {
            return;
        }
        for (table, write) in writes {
            tables.set(table, write);
        }
        bytes = rest;
    }
}

impl StorageEngine for InMemoryEngine {
    fn snapshot(&self) -> Box<dyn EngineSnapshot> {
        Box::new(self.state.lock().tables.clone())
    }

    fn commit(&self, table: TableKind, writes: Vec<RecordWrite>) -> Result<()> {
        let mut state = self.state.lock();
        let commit = encode(state.generation, writes.iter().map(|(key, value)| (table, key, value.as_ref())));
        let framed = [&(commit.len() as u32).to_le_bytes()[..], &commit].concat();
        if let Some(offset) = state.next_commit_offset {
            let is_written = self.commit_log.write_at(&framed, offset).is_ok();
            state.next_commit_offset = is_written.then(|| offset + framed.len() as u64);
        }
        for write in writes {
            state.tables.set(table, write);
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let mut state = self.state.lock();
        if state.next_commit_offset != Some(0) {
            // The image supersedes the commits, but the simulated disk would keep unsynced writes in memory.
            self.commit_log.sync()?;
            atomic_file::write_atomically(
                self.disk.as_ref(),
                &self.image_path,
                &state.tables.encode(state.generation + 1),
            )?;
            state.generation += 1;
            state.next_commit_offset = Some(0);
        }
        Ok(())
    }

    fn rewrite(&self, check: &dyn Fn() -> io::Result<()>) -> Result<()> {
        check()?;
        // The new image has only the current records, but the file of commits still has the superseded commits.
        self.sync()?;
        let state = self.state.lock();
        let offset = state.next_commit_offset.unwrap_or(0);
        let superseded_bytes = self.commit_log.size()?.saturating_sub(offset);
        self.commit_log.write_at(&vec![0; superseded_bytes as usize], offset)?;
        self.commit_log.sync()?;
        Ok(())
    }

    fn remove_replaced_files(&self, _should_revoke_pins: bool) -> Result<bool> {
        Ok(true)
    }

    fn reclaim_space(&self) -> Result<()> {
        Ok(())
    }

    fn mark_corruption(&self, _kind: CorruptionKind, _reason: &str) {
        // The image is replaced atomically, so it never needs to be verified or discarded.
    }

    fn usage(&self) -> Result<StoreUsage> {
        let tables = self.state.lock().tables.clone();
        let table_bytes =
            |records: &InMemoryTable| records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        let memtable_bytes = TableKind::ALL.into_iter().map(|table| table_bytes(tables.table(table))).sum();
        Ok(StoreUsage { disk_bytes: 0, deleted_bytes: 0, memtable_bytes, cache_bytes: 0 })
    }
}

impl EngineSnapshot for InMemoryTables {
    fn pin(&self) -> Box<dyn EngineSnapshot> {
        Box::new(self.clone())
    }

    fn get(&self, table: TableKind, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.table(table).get(key).cloned())
    }

    fn contains(&self, table: TableKind, key: &[u8]) -> Result<bool> {
        Ok(self.table(table).contains_key(key))
    }

    fn scan(&self, table: TableKind, range: KeyRange, visit: RecordVisitor<'_>) -> Result<()> {
        for (key, value) in self.table(table).range(range) {
            if visit(key, value).is_break() {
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
        self.scan(table, range, &mut |key, _| visit(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::disk::{CrashKind, MemDisk};

    fn contains(view: &dyn EngineSnapshot, key: &[u8]) -> bool {
        view.contains(TableKind::Users, key).unwrap()
    }

    #[test]
    fn a_commit_survives_the_process_and_a_power_loss_only_when_synced() {
        let disk = MemDisk::default();
        let open = || InMemoryEngine::open(Arc::new(disk.process_handle()), Path::new("/d/state")).unwrap();
        let write = |engine: &InMemoryEngine, key: &[u8], value| {
            engine.commit(TableKind::Users, vec![(key.to_vec(), value)]).unwrap();
        };
        let value = || Some(Bytes::from_static(b"v"));
        let engine = open();
        write(&engine, b"synced", value());
        write(&engine, b"removed", value());
        engine.sync().unwrap();
        write(&engine, b"written", value());
        write(&engine, b"removed", None);
        disk.crash(CrashKind::KillProcess);
        let engine = open();
        let view = engine.snapshot();
        assert!(contains(&*view, b"synced") && contains(&*view, b"written") && !contains(&*view, b"removed"));
        write(&engine, b"lost", value());
        disk.crash(CrashKind::DropUnsynced);
        let view = open().snapshot();
        assert!(contains(&*view, b"written") && !contains(&*view, b"lost"));
    }

    #[test]
    fn a_torn_power_loss_keeps_the_first_few_commits_and_never_a_later_one_without_them() {
        let key = |n: u8| vec![n; 700];
        let mut prefix_lengths = std::collections::BTreeSet::new();
        for seed in 0..64 {
            let disk = MemDisk::default();
            let open = || InMemoryEngine::open(Arc::new(disk.process_handle()), Path::new("/d/state")).unwrap();
            let engine = open();
            for n in 0..4 {
                engine.commit(TableKind::Users, vec![(key(n), Some(Bytes::new()))]).unwrap();
            }
            disk.crash(CrashKind::Tear(seed));
            let view = open().snapshot();
            let survived: Vec<bool> = (0..4).map(|n| contains(&*view, &key(n))).collect();
            let first = survived.iter().take_while(|has_survived| **has_survived).count();
            assert!(survived[first..].iter().all(|has_survived| !has_survived), "seed {seed}: {survived:?}");
            prefix_lengths.insert(first);
        }
        assert!(
            prefix_lengths.len() > 1,
            "power losses should keep different numbers of writes, but all kept {prefix_lengths:?}"
        );
    }

    #[test]
    fn a_corrupt_image_is_detected() {
        let mut tables = InMemoryTables::default();
        tables.table_mut(TableKind::Meta).insert(b"k".to_vec(), Bytes::from_static(b"value"));
        let good = tables.encode(7);
        assert_eq!(decode(&good).map(|(generation, records)| (generation, records.len())), Some((7, 1)));
        for offset in 0..good.len() {
            let mut bad = good.clone();
            bad[offset] ^= 1;
            assert!(decode(&bad).is_none(), "byte {offset}");
        }
        assert!((0..good.len()).all(|length| decode(&good[..length]).is_none()));
    }
}
