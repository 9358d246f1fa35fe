//! Stores each replica's latest Raft snapshot in one file. A new snapshot is written to a temporary file, synced, and
//! renamed over the old one.
//!
//! Format 1 is `"docentsn" | version u8 | header length u32 | header | (chunk length u32 | chunk)* | 0 u32 | blake3`.
//! Integers are little-endian. The header is the group id and snapshot metadata, encoded as a [`record`]. The hash
//! covers everything before it. In format 2, each chunk is stored as `original length u32 | zstd frame`.
//!
//! A snapshot is sent as the raw bytes of its file, so the sender and receiver end up with identical files.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use docent_runtime::disk::{self, Disk, DiskFile, atomic_file};
use parking_lot::Mutex;

use crate::record::malformed;
use crate::type_config::SnapshotMeta;
use crate::{GroupError, SnapshotSource, StateMachineError, record};

const MAGIC: &[u8; 8] = b"docentsn";
const UNCOMPRESSED_FORMAT: u8 = 1;
const COMPRESSED_FORMAT: u8 = 2;
/// The zstd level. Higher ones gain little, because most of what remains of a user shard is encrypted ids.
const COMPRESSION_LEVEL: i32 = 1;
const HASH_BYTES: usize = 32;
/// The maximum size of a header. It holds only a membership and two log ids, so a larger length means corruption.
const MAX_HEADER_BYTES: usize = 1 << 20;
/// The maximum size of a chunk. It exceeds every valid `chunk_bytes` setting, and keeps a corrupt length from
/// exhausting memory.
const MAX_CHUNK_BYTES: usize = 64 << 20;
/// The maximum size of a stored chunk. Compression can enlarge a chunk by 1/256.
const MAX_BLOCK_BYTES: usize = MAX_CHUNK_BYTES + MAX_CHUNK_BYTES / 128;
const COPY_BUFFER_BYTES: usize = 1 << 20;
const TEMP_SUFFIX: &str = ".tmp";
const SNAPSHOT_SUFFIX: &str = ".snap";

/// A complete, verified snapshot file.
#[derive(Clone)]
pub(crate) struct RaftSnapshotFile {
    pub(crate) meta: SnapshotMeta,
    pub(crate) size_bytes: u64,
    /// The size of the chunks before compression, which determines the cost of building the snapshot.
    pub(crate) state_bytes: u64,
    file: Arc<dyn DiskFile>,
    /// `Some` until the file has been renamed to its final name.
    temp_file: Option<Arc<TempFileGuard>>,
}

/// Deletes a temporary file when it is dropped.
struct TempFileGuard {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Drop for TempFileGuard {
    fn drop(&mut self) {
        // This usually fails because the file has been renamed. Any file that remains is deleted at the next start.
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
    state: Mutex<SnapshotStoreState>,
}

#[derive(Default)]
struct SnapshotStoreState {
    snapshot: Option<RaftSnapshotFile>,
    /// True once the replica has been deleted. Snapshots that are still being written can then no longer be published.
    is_removed: bool,
}

/// Creates the snapshot directory if necessary, and removes temporary files that a crash left in it.
pub(crate) fn prepare_directory(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    remove_where(disk, dir, |name| name.ends_with(TEMP_SUFFIX)).map(drop)
}

/// Removes the snapshots for which `is_deleted(group, replica)` is true, and returns their number.
pub(crate) fn remove_orphans(disk: &dyn Disk, dir: &Path, is_deleted: impl Fn(u64, u64) -> bool) -> io::Result<usize> {
    remove_where(disk, dir, |name| {
        parse_snapshot_file_name(name).is_some_and(|(group, replica)| is_deleted(group, replica))
    })
}

fn remove_where(disk: &dyn Disk, dir: &Path, should_remove: impl Fn(&str) -> bool) -> io::Result<usize> {
    let names: Vec<String> = disk.list(dir)?.into_iter().filter(|name| should_remove(name)).collect();
    for name in &names {
        disk.remove(&dir.join(name))?;
    }
    disk.sync_dir(dir)?;
    Ok(names.len())
}

fn snapshot_file_name(group: u64, replica: u64) -> String {
    format!("{group:016x}-{replica:016x}{SNAPSHOT_SUFFIX}")
}

/// Returns the group and replica ids in a snapshot's file name, or `None` if it is the name of another file.
fn parse_snapshot_file_name(name: &str) -> Option<(u64, u64)> {
    let (group, replica) = name.strip_suffix(SNAPSHOT_SUFFIX)?.split_once('-')?;
    let group = u64::from_str_radix(group, 16).ok()?;
    let replica = u64::from_str_radix(replica, 16).ok()?;
    (snapshot_file_name(group, replica) == name).then_some((group, replica))
}

impl RaftSnapshotStore {
    /// Opens the store and verifies the replica's snapshot, if it has one.
    ///
    /// A corrupt snapshot is removed, because the state machine or the log may still cover its entries. If they do not,
    /// the caller quarantines the group.
    pub(crate) fn open(
        group: u64,
        replica: u64,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
    ) -> Result<RaftSnapshotStore, GroupError> {
        let store = RaftSnapshotStore::without_loading(group, replica, disk, dir);
        let snapshot = store.load()?;
        store.state.lock().snapshot = snapshot;
        Ok(store)
    }

    /// Creates a store without reading the existing snapshot, which is enough to remove it.
    pub(crate) fn without_loading(group: u64, replica: u64, disk: Arc<dyn Disk>, dir: PathBuf) -> RaftSnapshotStore {
        RaftSnapshotStore {
            group,
            disk,
            dir,
            file_name: snapshot_file_name(group, replica),
            next_temp_number: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    /// Reads and verifies the snapshot file. Returns `None` if it does not exist, or was corrupt and has been removed.
    fn load(&self) -> Result<Option<RaftSnapshotFile>, GroupError> {
        let path = self.path();
        let file = match self.disk.open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(storage_error(self.group, &error)),
        };
        let error = match verify(self.group, file) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(error) => error,
        };

        // A file that could not be read, or that has a newer format, may be intact and must not be removed.
        if matches!(error, GroupError::Storage { .. }) {
            return Err(error);
        }
        let file = self.disk.open(&path).map_err(|error| storage_error(self.group, &error))?;
        if has_newer_format(file.as_ref()) {
            return Err(error);
        }
        drop(file);

        tracing::error!(group = self.group, file = %path.display(), %error, "removing a damaged snapshot");
        self.disk.remove(&path).map_err(|error| storage_error(self.group, &error))?;
        self.sync_dir()?;
        Ok(None)
    }

    /// Returns the latest snapshot, if there is one.
    pub(crate) fn current(&self) -> Option<RaftSnapshotFile> {
        self.state.lock().snapshot.clone()
    }

    fn path(&self) -> PathBuf {
        self.dir.join(&self.file_name)
    }

    fn sync_dir(&self) -> Result<(), GroupError> {
        self.disk.sync_dir(&self.dir).map_err(|error| storage_error(self.group, &error))
    }

    fn check_not_removed(&self) -> Result<(), GroupError> {
        if self.state.lock().is_removed { Err(GroupError::GroupNotFound { group: self.group }) } else { Ok(()) }
    }

    /// Writes and syncs a snapshot of `source` in a temporary file, which [`RaftSnapshotStore::publish`] can then make
    /// current. This blocks.
    pub(crate) fn write(
        &self,
        source: &mut dyn SnapshotSource,
        chunk_bytes: usize,
    ) -> Result<RaftSnapshotFile, GroupError> {
        let (last_log_id, last_membership) = record::decode_applied(source.applied_state())?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        let header = record::encode(&(self.group, &meta));
        let is_compressed = source.should_compress();

        let mut writer = RaftSnapshotWriter { output: self.create_temp_file(u64::MAX)?, hasher: blake3::Hasher::new() };
        writer.write_bytes(MAGIC)?;
        writer.write_bytes(&[if is_compressed { COMPRESSED_FORMAT } else { UNCOMPRESSED_FORMAT }])?;
        writer.write_block(&header)?;

        let mut state_bytes = 0;
        while let Some(chunk) = source.next_chunk(chunk_bytes).map_err(|source| self.state_machine_error(source))? {
            if chunk.is_empty() || chunk.len() > MAX_CHUNK_BYTES {
                let message =
                    format!("a snapshot chunk has {} bytes, but must have 1 to {MAX_CHUNK_BYTES}", chunk.len());
                return Err(self.state_machine_error(StateMachineError::corrupt(message)));
            }
            state_bytes += chunk.len() as u64;
            let block = if is_compressed {
                compress_chunk(&chunk).map_err(|error| storage_error(self.group, &error))?
            } else {
                chunk
            };
            writer.write_block(&block)?;
            self.check_not_removed()?;
        }

        writer.write_bytes(&0_u32.to_le_bytes())?;
        let hash = writer.hasher.finalize();
        let mut output = writer.output;
        output.push(hash.as_bytes())?;
        output.file.sync().map_err(|error| storage_error(self.group, &error))?;
        Ok(RaftSnapshotFile {
            meta,
            size_bytes: output.written_bytes,
            state_bytes,
            file: output.file,
            temp_file: Some(output.temp_file),
        })
    }

    /// Creates a temporary file for a snapshot of at most `max_bytes`.
    pub(crate) fn create_temp_file(&self, max_bytes: u64) -> Result<TempSnapshotFile, GroupError> {
        let number = self.next_temp_number.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{}.{number}{TEMP_SUFFIX}", self.file_name));
        let file = self.disk.create(&path).map_err(|error| storage_error(self.group, &error))?;
        let temp_file = Arc::new(TempFileGuard { disk: Arc::clone(&self.disk), path });
        Ok(TempSnapshotFile { group: self.group, file, temp_file, written_bytes: 0, max_bytes })
    }

    /// Makes `snapshot` the current one durably, unless the current one is at least as recent. This blocks.
    ///
    /// # Errors
    /// Returns [`GroupError::GroupNotFound`] after [`RaftSnapshotStore::remove`], or [`GroupError::Storage`].
    pub(crate) fn publish(&self, snapshot: RaftSnapshotFile) -> Result<(), GroupError> {
        let mut state = self.state.lock();
        if state.is_removed {
            return Err(GroupError::GroupNotFound { group: self.group });
        }
        if state.snapshot.as_ref().is_some_and(|current| current.meta.last_log_id >= snapshot.meta.last_log_id) {
            return Ok(());
        }

        let mut snapshot = match snapshot.temp_file {
            Some(_) => snapshot,
            // Another replica's store has published this file, so it must be copied rather than renamed.
            None => self.copy(&snapshot)?,
        };
        if let Some(temp_file) = snapshot.temp_file.take() {
            self.disk.rename(&temp_file.path, &self.path()).map_err(|error| storage_error(self.group, &error))?;
            self.sync_dir()?;
        }
        state.snapshot = Some(snapshot);
        Ok(())
    }

    fn copy(&self, snapshot: &RaftSnapshotFile) -> Result<RaftSnapshotFile, GroupError> {
        let mut output = self.create_temp_file(snapshot.size_bytes)?;
        while let Some(bytes) =
            snapshot.read(output.written_bytes, COPY_BUFFER_BYTES).map_err(|error| storage_error(self.group, &error))?
        {
            output.push(&bytes)?;
        }
        output.finish()
    }

    /// Deletes the replica's snapshot durably, and prevents any snapshot in progress from being published.
    pub(crate) fn remove(&self) -> Result<(), GroupError> {
        let mut state = self.state.lock();
        state.is_removed = true;
        state.snapshot = None;
        atomic_file::remove_if_exists(self.disk.as_ref(), &self.path())
            .map_err(|error| storage_error(self.group, &error))?;
        self.sync_dir()
    }

    fn state_machine_error(&self, source: StateMachineError) -> GroupError {
        GroupError::StateMachine { group: self.group, source }
    }
}

fn storage_error(group: u64, error: &io::Error) -> GroupError {
    GroupError::Storage { group, message: format!("snapshot file: {error}") }
}

/// A temporary snapshot file that is being received or written.
pub(crate) struct TempSnapshotFile {
    group: u64,
    file: Arc<dyn DiskFile>,
    temp_file: Arc<TempFileGuard>,
    written_bytes: u64,
    max_bytes: u64,
}

impl TempSnapshotFile {
    /// Appends bytes to the file. This blocks.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), GroupError> {
        let new_size = self.written_bytes.saturating_add(bytes.len() as u64);
        if new_size > self.max_bytes {
            return Err(malformed("snapshot", format!("it is longer than the expected {} bytes", self.max_bytes)));
        }
        self.file.write_at(bytes, self.written_bytes).map_err(|error| storage_error(self.group, &error))?;
        self.written_bytes = new_size;
        Ok(())
    }

    /// Syncs and verifies the complete file. This blocks.
    pub(crate) fn finish(self) -> Result<RaftSnapshotFile, GroupError> {
        self.file.sync().map_err(|error| storage_error(self.group, &error))?;
        let snapshot = verify(self.group, self.file)?;
        Ok(RaftSnapshotFile { temp_file: Some(self.temp_file), ..snapshot })
    }
}

/// Writes a snapshot file and hashes it along the way.
struct RaftSnapshotWriter {
    output: TempSnapshotFile,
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

/// Compresses a chunk of at most [`MAX_CHUNK_BYTES`] into a block of format 2.
fn compress_chunk(chunk: &[u8]) -> io::Result<Bytes> {
    let mut block = (chunk.len() as u32).to_le_bytes().to_vec();
    block.extend(zstd::bulk::compress(chunk, COMPRESSION_LEVEL)?);
    Ok(block.into())
}

/// Splits a block of format 2 into the chunk's original length and its zstd frame.
fn split_compressed_block(block: &[u8]) -> Result<(usize, &[u8]), GroupError> {
    let (length, frame) =
        block.split_first_chunk::<4>().ok_or_else(|| malformed("snapshot", "a compressed chunk has no length"))?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > MAX_CHUNK_BYTES {
        return Err(malformed("snapshot", format!("a chunk of {length} bytes exceeds the limit of {MAX_CHUNK_BYTES}")));
    }
    Ok((length, frame))
}

fn decompress_chunk(block: &[u8]) -> Result<Bytes, GroupError> {
    let (length, frame) = split_compressed_block(block)?;
    let chunk = zstd::bulk::decompress(frame, length).map_err(|error| malformed("snapshot", error))?;
    if chunk.len() != length {
        return Err(malformed("snapshot", format!("a chunk has {} bytes instead of {length}", chunk.len())));
    }
    Ok(chunk.into())
}

/// Visits each decompressed chunk of a snapshot file, which a search of the file's bytes would miss. It visits nothing
/// in an uncompressed file. The file may be read-only, and may be one whose build was interrupted between two chunks.
///
/// # Errors
/// Fails if the file cannot be read or has an unknown format, or if any part of it cannot be decompressed.
pub fn visit_compressed_snapshot(path: &Path, visit: &mut dyn FnMut(&[u8])) -> io::Result<()> {
    let file = File::open(path)?;
    let start = read_up_to(&file, MAGIC.len() + 1)?;
    match start.strip_prefix(MAGIC) {
        Some([COMPRESSED_FORMAT]) => {}
        Some([UNCOMPRESSED_FORMAT]) => return Ok(()),
        _ if MAGIC.starts_with(&start) => return Ok(()),
        _ => return Err(io::Error::other("it is not a snapshot of a known format")),
    }

    let mut is_header = true;
    while let Ok(length) = <[u8; 4]>::try_from(read_up_to(&file, 4)?) {
        let length = u32::from_le_bytes(length) as usize;
        let block = read_up_to(&file, length.min(MAX_BLOCK_BYTES))?;
        if block.is_empty() {
            break;
        }
        if block.len() < length {
            return Err(io::Error::other("it ends within a compressed chunk; a start of the member removes it"));
        }
        if !is_header {
            visit(&decompress_chunk(&block).map_err(io::Error::other)?);
        }
        is_header = false;
    }
    if read_up_to(&file, HASH_BYTES + 1)?.len() > HASH_BYTES {
        return Err(io::Error::other("it continues after its last chunk"));
    }
    Ok(())
}

/// Reads the next `max_bytes` of a file, or as many as are left.
fn read_up_to(file: &File, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(max_bytes as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn has_newer_format(file: &dyn DiskFile) -> bool {
    let mut start = [0; MAGIC.len() + 1];
    file.read_at(&mut start, 0).is_ok() && start.starts_with(MAGIC) && start[MAGIC.len()] > COMPRESSED_FORMAT
}

/// Reads a whole snapshot file and checks its structure, group id, hash and length.
///
/// # Errors
/// Returns [`GroupError::Malformed`] if a check fails. [`GroupError::Storage`] means that the file could not be read,
/// so it may still be intact.
fn verify(group: u64, file: Arc<dyn DiskFile>) -> Result<RaftSnapshotFile, GroupError> {
    let mut reader = RaftSnapshotReader::new(group, Arc::clone(&file), Some(blake3::Hasher::new()));
    let header = reader.read_header()?;
    let (stored_group, meta): (u64, SnapshotMeta) = record::decode("snapshot header", &header)?;
    if stored_group != group {
        return Err(malformed("snapshot", format!("it belongs to group {stored_group}, not {group}")));
    }

    let mut state_bytes = 0;
    while let Some(block) = reader.read_block(MAX_BLOCK_BYTES)? {
        let chunk_bytes = if reader.is_compressed { split_compressed_block(&block)?.0 } else { block.len() };
        state_bytes += chunk_bytes as u64;
    }
    let hash = reader.hasher.take().map(|hasher| hasher.finalize());
    let stored_hash = reader.read_bytes(HASH_BYTES)?;
    if hash.is_none_or(|hash| hash.as_bytes() != stored_hash.as_ref()) {
        return Err(malformed("snapshot", "its hash does not match its content"));
    }

    let size_bytes = file.size().map_err(|error| classify_read_error(group, &error))?;
    if size_bytes != reader.offset {
        return Err(malformed("snapshot", format!("it has {size_bytes} bytes, but should end at {}", reader.offset)));
    }
    Ok(RaftSnapshotFile { meta, size_bytes, state_bytes, file, temp_file: None })
}

impl RaftSnapshotFile {
    /// Returns an iterator over the chunks as the state machine produced them. Each step blocks on a read.
    pub(crate) fn chunks(
        &self,
        group: u64,
    ) -> Result<Box<dyn Iterator<Item = Result<Bytes, StateMachineError>> + Send>, GroupError> {
        let mut reader = RaftSnapshotReader::new(group, Arc::clone(&self.file), None);
        reader.read_header()?;
        Ok(Box::new(std::iter::from_fn(move || reader.read_chunk().map_err(to_state_machine_error).transpose())))
    }

    /// Reads up to `max_bytes` raw bytes of the file at `offset`, or returns `None` at its end. This blocks.
    pub(crate) fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Option<Bytes>> {
        let remaining_bytes = self.size_bytes.saturating_sub(offset);
        let mut bytes = vec![0; usize::try_from(remaining_bytes).unwrap_or(max_bytes).min(max_bytes)];
        if bytes.is_empty() {
            return Ok(None);
        }
        if self.file.read_at(&mut bytes, offset)? < bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(bytes.into()))
    }
}

fn to_state_machine_error(error: GroupError) -> StateMachineError {
    match error {
        GroupError::Storage { .. } => StateMachineError::storage(error),
        _ => StateMachineError::corrupt(error),
    }
}

/// Classifies a snapshot read error as corruption or a storage failure.
fn classify_read_error(group: u64, error: &io::Error) -> GroupError {
    if disk::is_corruption(error) { malformed("snapshot", error) } else { storage_error(group, error) }
}

/// Reads a snapshot file from start to end, and hashes it if `hasher` is set.
struct RaftSnapshotReader {
    group: u64,
    file: Arc<dyn DiskFile>,
    offset: u64,
    hasher: Option<blake3::Hasher>,
    /// Known once the header has been read.
    is_compressed: bool,
}

impl RaftSnapshotReader {
    fn new(group: u64, file: Arc<dyn DiskFile>, hasher: Option<blake3::Hasher>) -> RaftSnapshotReader {
        RaftSnapshotReader { group, file, offset: 0, hasher, is_compressed: false }
    }

    fn read_bytes(&mut self, length: usize) -> Result<Bytes, GroupError> {
        let mut bytes = vec![0; length];
        let bytes_read =
            self.file.read_at(&mut bytes, self.offset).map_err(|error| classify_read_error(self.group, &error))?;
        if bytes_read < length {
            return Err(malformed("snapshot", format!("it is truncated at byte {}", self.offset + bytes_read as u64)));
        }
        self.offset += length as u64;
        if let Some(hasher) = &mut self.hasher {
            hasher.update(&bytes);
        }
        Ok(bytes.into())
    }

    fn read_header(&mut self) -> Result<Bytes, GroupError> {
        if self.read_bytes(MAGIC.len())?.as_ref() != MAGIC {
            return Err(malformed("snapshot", "it does not start with the magic bytes"));
        }
        let version = self.read_bytes(1)?[0];
        if !matches!(version, UNCOMPRESSED_FORMAT | COMPRESSED_FORMAT) {
            return Err(malformed(
                "snapshot",
                format!("it has format version {version}, but this binary reads versions 1 to {COMPRESSED_FORMAT}"),
            ));
        }
        self.is_compressed = version == COMPRESSED_FORMAT;
        self.read_block(MAX_HEADER_BYTES)?.ok_or_else(|| malformed("snapshot", "it has no header"))
    }

    /// Reads the next chunk as the state machine produced it, or returns `None` after the last one.
    fn read_chunk(&mut self) -> Result<Option<Bytes>, GroupError> {
        match self.read_block(MAX_BLOCK_BYTES)? {
            Some(block) if self.is_compressed => decompress_chunk(&block).map(Some),
            block => Ok(block),
        }
    }

    /// Reads the next length-prefixed block, or returns `None` at the zero length that follows the last one.
    fn read_block(&mut self, max_bytes: usize) -> Result<Option<Bytes>, GroupError> {
        let mut length = [0; 4];
        length.copy_from_slice(&self.read_bytes(4)?);
        let length = u32::from_le_bytes(length) as usize;
        if length > max_bytes {
            return Err(malformed("snapshot", format!("a block of {length} bytes exceeds the limit of {max_bytes}")));
        }
        if length == 0 { Ok(None) } else { self.read_bytes(length).map(Some) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AppliedState;
    use docent_runtime::disk::RealDisk;

    const CHUNK: &[u8] = &[b'x'; 10_000];

    struct RepeatedChunks {
        applied: AppliedState,
        chunks: Vec<Bytes>,
        should_compress: bool,
    }

    impl SnapshotSource for RepeatedChunks {
        fn applied_state(&self) -> &AppliedState {
            &self.applied
        }

        fn next_chunk(&mut self, _max_bytes: usize) -> Result<Option<Bytes>, StateMachineError> {
            Ok(self.chunks.pop())
        }

        fn should_compress(&self) -> bool {
            self.should_compress
        }
    }

    fn open(dir: &Path) -> RaftSnapshotStore {
        RaftSnapshotStore::open(1, 1, Arc::new(RealDisk), dir.to_owned()).unwrap()
    }

    fn store_with_three_chunks(dir: &Path, should_compress: bool) -> RaftSnapshotStore {
        let chunks = vec![Bytes::from_static(CHUNK); 3];
        let mut source = RepeatedChunks { applied: AppliedState::default(), chunks, should_compress };
        let store = open(dir);
        store.publish(store.write(&mut source, CHUNK.len()).unwrap()).unwrap();
        store
    }

    #[test]
    fn a_snapshot_is_compressed_only_on_request_and_keeps_its_chunks_and_their_size() {
        for (should_compress, version) in [(false, 1), (true, 2)] {
            let dir = tempfile::tempdir().unwrap();
            let store = store_with_three_chunks(dir.path(), should_compress);
            assert_eq!(std::fs::read(store.path()).unwrap()[MAGIC.len()], version);
            for snapshot in [store.current().unwrap(), open(dir.path()).current().unwrap()] {
                assert_eq!(snapshot.size_bytes < 1_000, should_compress);
                assert_eq!(snapshot.state_bytes, 30_000);
                let chunks: Vec<Bytes> = snapshot.chunks(1).unwrap().map(Result::unwrap).collect();
                assert_eq!(chunks, [CHUNK; 3]);
            }
        }
    }

    #[test]
    fn a_chunk_with_a_false_length_is_rejected() {
        let mut block = compress_chunk(CHUNK).unwrap().to_vec();
        for length in [0, 9_999, 10_001, u32::MAX] {
            block[..4].copy_from_slice(&length.to_le_bytes());
            assert!(matches!(decompress_chunk(&block), Err(GroupError::Malformed { .. })), "{length}");
        }
    }

    #[test]
    fn a_search_sees_every_compressed_chunk_or_fails() {
        let dir = tempfile::tempdir().unwrap();
        let path = store_with_three_chunks(dir.path(), true).path();
        let bytes = std::fs::read(&path).unwrap();
        let chunks_end = bytes.len() - HASH_BYTES - 4;
        for (length, expected) in [(bytes.len(), Some(3)), (chunks_end, Some(3)), (chunks_end - 1, None), (0, Some(0))]
        {
            std::fs::write(&path, &bytes[..length]).unwrap();
            let mut count = 0;
            let result = visit_compressed_snapshot(&path, &mut |chunk| count += usize::from(chunk == CHUNK));
            assert_eq!(result.is_ok().then_some(count), expected, "the first {length} bytes");
        }
    }
}
