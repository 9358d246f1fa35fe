//! fjall's twin for simulations: ordered maps in memory and one image file on the injected disk. No threads, no clock, no files of its own.
//!
//! As with fjall, a commit that was not synced survives the end of the process, and after a power loss the disk decides: none, or the first
//! few. Views are copies on write, and a sync writes everything: right for thousands of records, not for millions.
//!
//! Image: `[generation u64 LE]`, records `[table u8][key length u32 LE][value length u32 LE][key][value]` in order, `[crc32c u32 LE]` of all
//! before it. Commits since then, one behind the other in a file of their own: `[length u32 LE]` of the rest, and the rest in the image's form
//! and of its generation; a removed key has the value length `u32::MAX`.

use super::{EngineSnapshot, KeyRange, RecordVisitor, RecordWrite, Result, StorageEngine, TableKind};
use crate::StoreUsage;
use crate::corruption::CorruptionKind;
use crate::store::lock;
use bytes::Bytes;
use docent_runtime::disk::{Disk, DiskFile, atomic_file};
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

type InMemoryTable = BTreeMap<Vec<u8>, Bytes>;

const RECORD_HEADER_BYTES: usize = 9;
const CHECKSUM_BYTES: usize = 4;
const GENERATION_BYTES: usize = 8;
/// The length of a value that a commit removed.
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
        let of = |table| self.table(table).iter().map(move |(key, value)| (table, key, Some(value)));
        encode(generation, TableKind::ALL.into_iter().flat_map(of))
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

/// See the module.
pub(crate) struct InMemoryEngine {
    disk: Arc<dyn Disk>,
    image_path: PathBuf,
    commit_log: Arc<dyn DiskFile>,
    state: Mutex<InMemoryState>,
}

struct InMemoryState {
    tables: InMemoryTables,
    /// The last image's.
    generation: u64,
    /// The offset of the next commit. `None` after a commit that did not fit: until the next image, commits are lost
    /// when the process ends.
    next_commit_offset: Option<u64>,
}

impl InMemoryEngine {
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<InMemoryEngine> {
        disk.create_dir_all(dir)?;
        let image = dir.join("image");
        let mut tables = InMemoryTables::default();
        let mut generation = 0;
        if let Some(bytes) = atomic_file::read(disk.as_ref(), &image, u64::MAX)? {
            let damaged = || io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", image.display()));
            let records;
            (generation, records) = decode(&bytes).ok_or_else(damaged)?;
            records.into_iter().for_each(|(table, write)| tables.set(table, write));
        }
        let path = dir.join("commits");
        let commits = match atomic_file::read(disk.as_ref(), &path, u64::MAX)? {
            Some(bytes) => {
                replay(&mut tables, generation, &bytes);
                disk.open(&path)?
            }
            None => disk.create(&path)?,
        };
        let now = Mutex::new(InMemoryState { tables, generation, next_commit_offset: None });
        let engine = InMemoryEngine { disk, image_path: image, commit_log: commits, state: now };
        // What is found is kept, and what lies behind a torn commit is never taken for one that follows.
        engine.sync()?;
        Ok(engine)
    }
}

/// Applies the whole commits that belong to the image, up to the first that does not.
fn replay(tables: &mut InMemoryTables, generation: u64, mut bytes: &[u8]) {
    while let Some((commit, rest)) = read_length(bytes).and_then(|length| bytes[4..].split_at_checked(length)) {
        match decode(commit) {
            Some((of, writes)) if of == generation => {
                writes.into_iter().for_each(|(table, write)| tables.set(table, write))
            }
            _ => return,
        }
        bytes = rest;
    }
}

impl StorageEngine for InMemoryEngine {
    fn snapshot(&self) -> Box<dyn EngineSnapshot> {
        Box::new(lock(&self.state).tables.clone())
    }

    fn commit(&self, table: TableKind, writes: Vec<RecordWrite>) -> Result<()> {
        let mut now = lock(&self.state);
        let commit = encode(now.generation, writes.iter().map(|(key, value)| (table, key, value.as_ref())));
        let framed = [&(commit.len() as u32).to_le_bytes()[..], &commit].concat();
        now.next_commit_offset = now
            .next_commit_offset
            .filter(|end| self.commit_log.write_at(&framed, *end).is_ok())
            .map(|end| end + framed.len() as u64);
        writes.into_iter().for_each(|write| now.tables.set(table, write));
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let mut now = lock(&self.state);
        if now.next_commit_offset != Some(0) {
            // The image replaces them; unsynced, they would pile up in the disk's memory.
            self.commit_log.sync()?;
            atomic_file::write_atomically(
                self.disk.as_ref(),
                &self.image_path,
                &now.tables.encode(now.generation + 1),
            )?;
            now.generation += 1;
            now.next_commit_offset = Some(0);
        }
        Ok(())
    }

    fn mark_corruption(&self, _doubt: CorruptionKind, _reason: &str) {
        // The image is replaced whole, so what lies there is always to be believed.
    }

    fn usage(&self) -> Result<StoreUsage> {
        let tables = lock(&self.state).tables.clone();
        let bytes =
            |records: &InMemoryTable| records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        let memtable_bytes = TableKind::ALL.into_iter().map(|table| bytes(tables.table(table))).sum();
        Ok(StoreUsage { disk_bytes: 0, memtable_bytes, cache_bytes: 0 })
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
        let mut kept = std::collections::BTreeSet::new();
        for seed in 0..64 {
            let disk = MemDisk::default();
            let open = || InMemoryEngine::open(Arc::new(disk.process_handle()), Path::new("/d/state")).unwrap();
            let engine = open();
            (0..4).for_each(|n| engine.commit(TableKind::Users, vec![(key(n), Some(Bytes::new()))]).unwrap());
            disk.crash(CrashKind::Tear(seed));
            let view = open().snapshot();
            let there: Vec<bool> = (0..4).map(|n| contains(&*view, &key(n))).collect();
            let first = there.iter().take_while(|is_there| **is_there).count();
            assert!(there[first..].iter().all(|is_there| !is_there), "seed {seed}: {there:?}");
            kept.insert(first);
        }
        assert!(kept.len() > 1, "every power loss kept {kept:?}");
    }

    #[test]
    fn a_damaged_image_is_told() {
        let mut tables = InMemoryTables::default();
        tables.table_mut(TableKind::Meta).insert(b"k".to_vec(), Bytes::from_static(b"value"));
        let good = tables.encode(7);
        assert_eq!(decode(&good).map(|(generation, records)| (generation, records.len())), Some((7, 1)));
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(decode(&bad).is_none(), "byte {at}");
        }
        assert!((0..good.len()).all(|length| decode(&good[..length]).is_none()));
    }
}
