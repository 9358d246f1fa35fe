//! The file of a group's last snapshot: written beside, synced, renamed; one a replica; always kept once there is one.
//!
//! Format 1: `"docentsn" | version u8 | header length u32 | header | (chunk length u32 | chunk)* | 0 u32 | blake3`.
//! Integers are little-endian; the header is `(group, snapshot meta)` as a [`record`]; the hash covers all before it.
//! The same bytes go over the wire, cut anywhere, so that sender and receiver hold identical files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use docent_runtime::disk::{self, Disk, DiskFile, atomic_file};
use docent_runtime::sabotage::{self, Bug};

use crate::record::malformed;
use crate::type_config::SnapshotMeta;
use crate::{GroupError, SnapshotSource, StateMachineError, record};

const MAGIC: &[u8; 8] = b"docentsn";
const FORMAT_VERSION: u8 = 1;
const HASH_BYTES: usize = 32;
/// A header is a membership and two log ids; a file that says more is not ours.
const MAX_HEADER_BYTES: usize = 1 << 20;
/// Larger than any `chunk_bytes` setting, so that a damaged length cannot ask for all memory.
const MAX_CHUNK_BYTES: usize = 64 << 20;
const COPY_BUFFER_BYTES: usize = 1 << 20;
const TEMP_SUFFIX: &str = ".tmp";
const SNAPSHOT_SUFFIX: &str = ".snap";

/// A complete, verified snapshot file.
#[derive(Clone)]
pub(crate) struct RaftSnapshotFile {
    pub(crate) meta: SnapshotMeta,
    pub(crate) size_bytes: u64,
    file: Arc<dyn DiskFile>,
    /// Set while the file has not got its final name; removes the file when dropped.
    temp_file: Option<Arc<TempFileGuard>>,
}

struct TempFileGuard {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Drop for TempFileGuard {
    fn drop(&mut self) {
        // Renamed (the usual case) or left over; what stays is swept at the next start.
        self.disk.remove(&self.path).ok();
    }
}

/// The snapshot store of one replica.
pub(crate) struct RaftSnapshotStore {
    group: u64,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file_name: String,
    next_temp_number: AtomicU64,
    current: Mutex<SnapshotStoreState>,
}

#[derive(Default)]
struct SnapshotStoreState {
    snapshot: Option<RaftSnapshotFile>,
    /// The replica was destroyed: what is still being written for it never gets its name.
    is_removed: bool,
}

/// Makes the directory and removes what a crash left half written.
pub(crate) fn prepare_directory(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    remove_where(disk, dir, |name| name.ends_with(TEMP_SUFFIX)).map(drop)
}

/// Removes the snapshots of replicas that are gone, by group and replica; says how many.
pub(crate) fn remove_orphans(disk: &dyn Disk, dir: &Path, is_gone: impl Fn(u64, u64) -> bool) -> io::Result<usize> {
    remove_where(disk, dir, |name| {
        parse_snapshot_file_name(name).is_some_and(|(group, replica)| is_gone(group, replica))
    })
}

fn remove_where(disk: &dyn Disk, dir: &Path, is_it: impl Fn(&str) -> bool) -> io::Result<usize> {
    let names: Vec<String> = disk.list(dir)?.into_iter().filter(|name| is_it(name)).collect();
    names.iter().try_for_each(|name| disk.remove(&dir.join(name)))?;
    disk.sync_dir(dir)?;
    Ok(names.len())
}

fn snapshot_file_name(group: u64, replica: u64) -> String {
    format!("{group:016x}-{replica:016x}{SNAPSHOT_SUFFIX}")
}

/// The group and replica of a snapshot's file name.
fn parse_snapshot_file_name(name: &str) -> Option<(u64, u64)> {
    let (group, replica) = name.strip_suffix(SNAPSHOT_SUFFIX)?.split_once('-')?;
    let number = |text: &str| u64::from_str_radix(text, 16).ok();
    Some((number(group)?, number(replica)?)).filter(|(group, replica)| snapshot_file_name(*group, *replica) == name)
}

impl RaftSnapshotStore {
    /// Opens the replica's last snapshot, if there is one, and verifies all of it. A damaged one is removed: the state or the log may
    /// still have what it held, and where they do not the group is quarantined.
    pub(crate) fn open(
        group: u64,
        replica: u64,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
    ) -> Result<RaftSnapshotStore, GroupError> {
        let opened = RaftSnapshotStore::without_loading(group, replica, disk, dir);
        let (disk, path) = (&opened.disk, opened.dir.join(&opened.file_name));
        let current = match disk.open(&path) {
            Ok(file) => match verify(group, file) {
                Ok(snapshot) => Some(snapshot),
                // Unread is not damaged, and neither is what is newer: refused by its version.
                Err(error @ GroupError::Storage { .. }) => return Err(error),
                Err(error) if has_newer_format(&*disk.open(&path).map_err(|error| storage_error(group, &error))?) => {
                    return Err(error);
                }
                Err(error) => {
                    tracing::error!(group, file = %path.display(), %error, "removing a damaged snapshot");
                    let removed = disk.remove(&path).and_then(|()| disk.sync_dir(&opened.dir));
                    removed.map_err(|error| storage_error(group, &error))?;
                    None
                }
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(storage_error(group, &error)),
        };
        opened.lock().snapshot = current;
        Ok(opened)
    }

    /// The keeper of a replica's snapshots, without a look at what there is.
    pub(crate) fn without_loading(group: u64, replica: u64, disk: Arc<dyn Disk>, dir: PathBuf) -> RaftSnapshotStore {
        let name = snapshot_file_name(group, replica);
        RaftSnapshotStore {
            group,
            disk,
            dir,
            file_name: name,
            next_temp_number: AtomicU64::new(0),
            current: Mutex::default(),
        }
    }

    /// The last snapshot.
    pub(crate) fn current(&self) -> Option<RaftSnapshotFile> {
        self.lock().snapshot.clone()
    }

    fn lock(&self) -> MutexGuard<'_, SnapshotStoreState> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check_not_removed(&self) -> Result<(), GroupError> {
        if self.lock().is_removed { Err(GroupError::GroupNotFound { group: self.group }) } else { Ok(()) }
    }

    /// Writes a state machine's view into a new file, without making it the current one. Blocks.
    pub(crate) fn write(
        &self,
        source: &mut dyn SnapshotSource,
        chunk_bytes: usize,
    ) -> Result<RaftSnapshotFile, GroupError> {
        let (last_log_id, last_membership) = record::decode_applied(source.applied_state())?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        let header = record::encode(&(self.group, &meta));
        let mut writer = RaftSnapshotWriter { output: self.start_receiving(u64::MAX)?, hasher: blake3::Hasher::new() };
        writer.write_bytes(MAGIC)?;
        writer.write_bytes(&[FORMAT_VERSION])?;
        writer.write_block(&header)?;
        while let Some(chunk) = source.next_chunk(chunk_bytes).map_err(|source| self.state_machine_error(source))? {
            if chunk.is_empty() || chunk.len() > MAX_CHUNK_BYTES {
                let message = format!("snapshot chunk of {} bytes, need 1 to {MAX_CHUNK_BYTES}", chunk.len());
                return Err(self.state_machine_error(StateMachineError::corrupt(message)));
            }
            writer.write_block(&chunk)?;
            self.check_not_removed()?;
        }
        writer.write_bytes(&0_u32.to_le_bytes())?;
        let hash = writer.hasher.finalize();
        let mut receiver = writer.output;
        receiver.push(hash.as_bytes())?;
        if !sabotage::is_active(Bug::PurgeBeforeDurable) {
            receiver.file.sync().map_err(|error| storage_error(self.group, &error))?;
        }
        Ok(RaftSnapshotFile {
            meta,
            size_bytes: receiver.received_bytes,
            file: receiver.file,
            temp_file: Some(receiver.temp_file),
        })
    }

    /// A new file to put a snapshot of at most `bytes_max` into, as it comes from another host.
    pub(crate) fn start_receiving(&self, bytes_max: u64) -> Result<IncomingSnapshot, GroupError> {
        let number = self.next_temp_number.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{}.{number}{TEMP_SUFFIX}", self.file_name));
        let file = self.disk.create(&path).map_err(|error| storage_error(self.group, &error))?;
        let temporary = Arc::new(TempFileGuard { disk: Arc::clone(&self.disk), path });
        Ok(IncomingSnapshot { group: self.group, file, temp_file: temporary, received_bytes: 0, max_bytes: bytes_max })
    }

    /// Makes a snapshot the current one, durably, unless a newer one is. Blocks.
    ///
    /// # Errors
    /// [`Error::GroupNotFound`] after [`RaftSnapshotStore::remove`]; else [`Error::Storage`].
    pub(crate) fn publish(&self, snapshot: RaftSnapshotFile) -> Result<(), GroupError> {
        let mut current = self.lock();
        if current.is_removed {
            return Err(GroupError::GroupNotFound { group: self.group });
        }
        if current.snapshot.as_ref().is_some_and(|old| old.meta.last_log_id >= snapshot.meta.last_log_id) {
            return Ok(());
        }
        let RaftSnapshotFile { meta, size_bytes: bytes, file, temp_file: temporary } = match snapshot.temp_file {
            Some(_) => snapshot,
            // It has its name elsewhere already, so it belongs to another replica: this one takes a copy.
            None => self.copy(&snapshot)?,
        };
        if let Some(temporary) = temporary {
            let renamed = self.disk.rename(&temporary.path, &self.dir.join(&self.file_name));
            renamed.and_then(|()| self.disk.sync_dir(&self.dir)).map_err(|error| storage_error(self.group, &error))?;
        }
        current.snapshot = Some(RaftSnapshotFile { meta, size_bytes: bytes, file, temp_file: None });
        Ok(())
    }

    fn copy(&self, snapshot: &RaftSnapshotFile) -> Result<RaftSnapshotFile, GroupError> {
        let mut receiver = self.start_receiving(snapshot.size_bytes)?;
        while let Some(bytes) = snapshot
            .read(receiver.received_bytes, COPY_BUFFER_BYTES)
            .map_err(|error| storage_error(self.group, &error))?
        {
            receiver.push(&bytes)?;
        }
        receiver.finish()
    }

    /// Removes the replica's snapshot for good, also one that is being made: that never gets its name.
    pub(crate) fn remove(&self) -> Result<(), GroupError> {
        let mut current = self.lock();
        current.is_removed = true;
        current.snapshot = None;
        let removed = atomic_file::remove_if_exists(self.disk.as_ref(), &self.dir.join(&self.file_name));
        removed.and_then(|()| self.disk.sync_dir(&self.dir)).map_err(|error| storage_error(self.group, &error))
    }

    fn state_machine_error(&self, source: StateMachineError) -> GroupError {
        GroupError::StateMachine { group: self.group, source }
    }
}

fn storage_error(group: u64, error: &io::Error) -> GroupError {
    GroupError::Storage { group, message: format!("snapshot file: {error}") }
}

/// A snapshot file on its way in.
pub(crate) struct IncomingSnapshot {
    group: u64,
    file: Arc<dyn DiskFile>,
    temp_file: Arc<TempFileGuard>,
    received_bytes: u64,
    max_bytes: u64,
}

impl IncomingSnapshot {
    /// Adds bytes. Blocks.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), GroupError> {
        let after = self.received_bytes.saturating_add(bytes.len() as u64);
        if after > self.max_bytes {
            return Err(malformed("snapshot", format!("more than the {} bytes allowed", self.max_bytes)));
        }
        self.file.write_at(bytes, self.received_bytes).map_err(|error| storage_error(self.group, &error))?;
        self.received_bytes = after;
        Ok(())
    }

    /// Syncs and verifies the whole file. Blocks.
    pub(crate) fn finish(self) -> Result<RaftSnapshotFile, GroupError> {
        self.file.sync().map_err(|error| storage_error(self.group, &error))?;
        let snapshot = verify(self.group, self.file)?;
        Ok(RaftSnapshotFile { temp_file: Some(self.temp_file), ..snapshot })
    }
}

struct RaftSnapshotWriter {
    output: IncomingSnapshot,
    hasher: blake3::Hasher,
}

impl RaftSnapshotWriter {
    fn write_bytes(&mut self, bytes: &[u8]) -> Result<(), GroupError> {
        self.hasher.update(bytes);
        self.output.push(bytes)
    }

    fn write_block(&mut self, block: &[u8]) -> Result<(), GroupError> {
        let length = u32::try_from(block.len()).map_err(|error| malformed("snapshot", error))?;
        self.write_bytes(&length.to_le_bytes())?;
        self.write_bytes(block)
    }
}

fn has_newer_format(file: &dyn DiskFile) -> bool {
    let mut start = [0; MAGIC.len() + 1];
    file.read_at(&mut start, 0).is_ok() && start.starts_with(MAGIC) && start[MAGIC.len()] > FORMAT_VERSION
}

/// Walks the whole file: structure, group, hash, nothing behind the end. [`Error::Storage`] where it could not be read, which says nothing
/// about what is in it.
fn verify(group: u64, file: Arc<dyn DiskFile>) -> Result<RaftSnapshotFile, GroupError> {
    let mut reader =
        RaftSnapshotReader { group, file: Arc::clone(&file), offset: 0, hasher: Some(blake3::Hasher::new()) };
    let header = reader.read_header()?;
    let (found, meta): (u64, SnapshotMeta) = record::decode("snapshot header", &header)?;
    if found != group {
        return Err(malformed("snapshot", format!("it belongs to group {found}, not {group}")));
    }
    while reader.read_block(MAX_CHUNK_BYTES)?.is_some() {}
    let hash = reader.hasher.take().map(|hasher| hasher.finalize());
    let stored = reader.read_bytes(HASH_BYTES)?;
    if hash.is_none_or(|hash| hash.as_bytes() != stored.as_ref()) {
        return Err(malformed("snapshot", "its hash does not match its content"));
    }
    let bytes = file.size().map_err(|error| classify_read_error(group, &error))?;
    if bytes != reader.offset {
        return Err(malformed("snapshot", format!("{bytes} bytes where {} were expected", reader.offset)));
    }
    Ok(RaftSnapshotFile { meta, size_bytes: bytes, file, temp_file: None })
}

impl RaftSnapshotFile {
    /// The chunks, as the state machine gave them. Blocks at each.
    pub(crate) fn chunks(
        &self,
        group: u64,
    ) -> Result<Box<dyn Iterator<Item = Result<Bytes, StateMachineError>> + Send>, GroupError> {
        let mut reader = RaftSnapshotReader { group, file: Arc::clone(&self.file), offset: 0, hasher: None };
        reader.read_header()?;
        let explain = |error| match error {
            error @ GroupError::Storage { .. } => StateMachineError::storage(error),
            error => StateMachineError::corrupt(error),
        };
        Ok(Box::new(std::iter::from_fn(move || reader.read_block(MAX_CHUNK_BYTES).map_err(explain).transpose())))
    }

    /// Raw bytes of the file from `offset`, at most `bytes_max`; `None` at the end. Blocks.
    pub(crate) fn read(&self, offset: u64, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let left = self.size_bytes.saturating_sub(offset);
        let mut bytes = vec![0; usize::try_from(left).unwrap_or(bytes_max).min(bytes_max)];
        if bytes.is_empty() {
            return Ok(None);
        }
        if self.file.read_at(&mut bytes, offset)? < bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(bytes.into()))
    }
}

/// Classifies a snapshot read error as corruption or a storage failure.
fn classify_read_error(group: u64, error: &io::Error) -> GroupError {
    if disk::is_corruption(error) { malformed("snapshot", error) } else { storage_error(group, error) }
}

struct RaftSnapshotReader {
    group: u64,
    file: Arc<dyn DiskFile>,
    offset: u64,
    hasher: Option<blake3::Hasher>,
}

impl RaftSnapshotReader {
    fn read_bytes(&mut self, length: usize) -> Result<Bytes, GroupError> {
        let mut bytes = vec![0; length];
        let read =
            self.file.read_at(&mut bytes, self.offset).map_err(|error| classify_read_error(self.group, &error))?;
        if read < length {
            return Err(malformed("snapshot", format!("it ends at byte {}", self.offset + read as u64)));
        }
        self.offset += length as u64;
        if let Some(hash) = &mut self.hasher {
            hash.update(&bytes);
        }
        Ok(bytes.into())
    }

    fn read_header(&mut self) -> Result<Bytes, GroupError> {
        if self.read_bytes(MAGIC.len())?.as_ref() != MAGIC {
            return Err(malformed("snapshot", "it does not start as one"));
        }
        let version = self.read_bytes(1)?[0];
        if version != FORMAT_VERSION {
            return Err(malformed("snapshot", format!("format version {version}, this binary knows {FORMAT_VERSION}")));
        }
        self.read_block(MAX_HEADER_BYTES)?.ok_or_else(|| malformed("snapshot", "no header"))
    }

    /// The next block; `None` at the end mark.
    fn read_block(&mut self, bytes_max: usize) -> Result<Option<Bytes>, GroupError> {
        let mut length = [0; 4];
        length.copy_from_slice(&self.read_bytes(4)?);
        let length = u32::from_le_bytes(length) as usize;
        if length > bytes_max {
            return Err(malformed("snapshot", format!("block of {length} bytes, at most {bytes_max} can be")));
        }
        if length == 0 { Ok(None) } else { self.read_bytes(length).map(Some) }
    }
}
