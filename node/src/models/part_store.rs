//! Stores model parts on disk and transfers them between nodes. A part is an immutable file named by its BLAKE3 hash,
//! which is verified on every download and read.

use crate::internal_error;
use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::parts::{FetchPartRequest, StorePartRequest};
use docent_rpc::peer_client::ChunkStream;
use docent_rpc::{PeerClient, RpcHandler};
use docent_runtime::disk::{Disk, DiskFile, DiskReserve, DiskSpaceLevel, atomic_file};
use docent_runtime::{BlockingExecutor, Deadline, Platform};
use docent_types::{Error, ErrorKind, NodeId, Result, codec};
use futures::StreamExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The size of one chunk of a transfer.
const CHUNK_BYTES: usize = 1 << 20;
/// The size limit of a part.
const MAX_PART_BYTES: u64 = 4 << 30;
/// Maximum wait for the next chunk of a stream.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The model parts on this node. Clones share the same store.
#[derive(Clone)]
pub struct PartStore {
    disk: Arc<dyn Disk>,
    threads: BlockingExecutor,
    dir: PathBuf,
    /// By file name. Parts found at startup have no entry.
    arrivals: Arc<Mutex<BTreeMap<String, PartArrival>>>,
    opened_at: Instant,
    /// Held while a part or a piece of it is written. Two collections may write the same part at the same time.
    write_lock: Arc<Mutex<()>>,
}

/// When and how a part last reached this node.
#[derive(Clone, Copy, Debug)]
pub struct PartArrival {
    pub time: Instant,
    /// True if the part was uploaded by a restore, or found at startup.
    pub may_be_from_backup: bool,
}

impl std::fmt::Debug for PartStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartStore").field("dir", &self.dir).finish_non_exhaustive()
    }
}

fn io_error(action: &str, path: &Path, error: &std::io::Error) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot {action} {}: {error}", path.display()))
}

/// Returns the name of a part's file: its hash in hexadecimal.
pub fn part_file_name(hash: &[u8; 32]) -> String {
    blake3::Hash::from_bytes(*hash).to_hex().to_string()
}

/// Returns true for a file that is being written, or whose write was interrupted. Only those have an extension.
fn is_temporary_file(name: &str) -> bool {
    name.contains('.')
}

/// Computes the BLAKE3 hash of a file, one chunk at a time.
fn hash_file(file: &dyn DiskFile) -> std::io::Result<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let bytes_read = file.read_at(&mut chunk, hasher.count())?;
        if bytes_read == 0 {
            return Ok(hasher.finalize().into());
        }
        hasher.update(&chunk[..bytes_read]);
    }
}

impl PartStore {
    /// Opens or creates the directory, and removes the leftovers of interrupted writes.
    pub fn open(platform: &Platform, dir: &Path) -> Result<PartStore> {
        platform.disk.create_dir_all(dir).map_err(|error| io_error("create", dir, &error))?;
        let store = PartStore {
            disk: platform.disk.clone(),
            threads: platform.threads,
            dir: dir.to_owned(),
            arrivals: Arc::default(),
            opened_at: Instant::now(),
            write_lock: Arc::default(),
        };
        for name in store.list()?.iter().filter(|name| is_temporary_file(name)) {
            store.remove_file(name)?;
        }
        // A process that was killed may have left parts whose names are not durable yet.
        store.sync_dir()?;
        Ok(store)
    }

    fn list(&self) -> Result<Vec<String>> {
        self.disk.list(&self.dir).map_err(|error| io_error("list", &self.dir, &error))
    }

    fn sync_dir(&self) -> Result<()> {
        self.disk.sync_dir(&self.dir).map_err(|error| io_error("write", &self.dir, &error))
    }

    fn remove_file(&self, name: &str) -> Result<()> {
        let path = self.dir.join(name);
        match self.disk.remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error("remove", &path, &error)),
            _ => Ok(()),
        }
    }

    fn path(&self, hash: &[u8; 32]) -> PathBuf {
        self.dir.join(part_file_name(hash))
    }

    /// Protects a part from removal, even if it is already stored for a version that is no longer needed.
    fn record_arrival(&self, hash: &[u8; 32], is_from_backup: bool) {
        let mut arrivals = self.arrivals.lock();
        let name = part_file_name(hash);
        let was_from_backup = arrivals.get(&name).is_some_and(|earlier| earlier.may_be_from_backup);
        arrivals
            .insert(name, PartArrival { time: Instant::now(), may_be_from_backup: is_from_backup || was_from_backup });
    }

    /// Returns true if the part is stored on this node.
    pub fn contains(&self, hash: &[u8; 32]) -> bool {
        self.disk.open(&self.path(hash)).is_ok()
    }

    /// Stores a part durably, unless it already exists, and returns its hash.
    pub fn put(&self, bytes: &[u8]) -> Result<[u8; 32]> {
        let hash = *blake3::hash(bytes).as_bytes();
        self.put_all([(hash, bytes)])?;
        Ok(hash)
    }

    /// Stores several parts durably, syncing the directory once. The given hashes are not verified.
    pub fn put_all<B: AsRef<[u8]>>(&self, parts: impl IntoIterator<Item = ([u8; 32], B)>) -> Result<()> {
        for (hash, bytes) in parts {
            let _guard = self.write_lock.lock();
            self.record_arrival(&hash, false);
            if !self.contains(&hash) {
                let path = self.path(&hash);
                atomic_file::write_without_dir_sync(self.disk.as_ref(), &path, bytes.as_ref())
                    .map_err(|error| io_error("write", &path, &error))?;
            }
        }
        self.sync_dir()
    }

    /// Writes one piece of a part from a backup, and returns the number of the part's bytes that are stored. The part
    /// appears, durably, with its last piece. If the pieces before this one are missing, the result is 0.
    ///
    /// # Errors
    /// `Invalid` if the piece lies outside the part or the part is too large; `Corrupt` if the complete part has
    /// another hash.
    pub fn put_piece(&self, piece: &StorePartRequest) -> Result<u64> {
        let end = piece.offset.saturating_add(piece.content.len() as u64);
        if end > piece.part_bytes || piece.part_bytes > MAX_PART_BYTES {
            let message = format!("a page must lie within its model part, which has at most {MAX_PART_BYTES} bytes");
            return Err(Error::invalid("part_bytes", message));
        }
        // A piece that is sent again after a timeout must not race with its first copy.
        let _guard = self.write_lock.lock();
        self.record_arrival(&piece.hash, true);
        if self.contains(&piece.hash) {
            return Ok(piece.part_bytes);
        }
        let path = self.path(&piece.hash).with_extension("upload");
        let write_error = |error: std::io::Error| io_error("write", &path, &error);
        let file = self.disk.open(&path).or_else(|_| self.disk.create(&path)).map_err(write_error)?;
        if file.size().map_err(write_error)? < piece.offset {
            return Ok(0);
        }
        file.write_at(&piece.content, piece.offset).map_err(write_error)?;
        if end < piece.part_bytes {
            return Ok(end);
        }

        if hash_file(&*file).map_err(|error| io_error("read", &path, &error))? != piece.hash {
            self.disk.remove(&path).map_err(write_error)?;
            let message = format!("model part {} of the backup does not match its hash", part_file_name(&piece.hash));
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        file.sync().map_err(write_error)?;

        self.disk.rename(&path, &self.path(&piece.hash)).map_err(write_error)?;
        self.disk.sync_dir(&self.dir).map_err(write_error)?;
        Ok(end)
    }

    /// Reads a local part and verifies its hash.
    ///
    /// # Errors
    /// Returns `NotFound` if the part is missing, `Corrupt` if its hash differs, and `Internal` if it cannot be read.
    pub fn get(&self, hash: &[u8; 32]) -> Result<Vec<u8>> {
        let path = self.path(hash);
        let bytes = atomic_file::read(self.disk.as_ref(), &path, MAX_PART_BYTES);
        let bytes = bytes.map_err(|error| io_error("read model part", &path, &error))?;
        let bytes = bytes
            .ok_or_else(|| Error::new(ErrorKind::NotFound, format!("model part {} does not exist", path.display())))?;
        if blake3::hash(&bytes).as_bytes() != hash {
            let message = format!("model part {} is corrupt: its hash does not match its name", path.display());
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        Ok(bytes)
    }

    /// Removes a part.
    pub fn remove(&self, hash: &[u8; 32]) -> Result<()> {
        self.remove_file(&part_file_name(hash))
    }

    /// Removes the parts and unfinished uploads for whose hash and arrival `should_keep` returns false. Parts found at
    /// startup count as having arrived then.
    pub fn retain(&self, mut should_keep: impl FnMut(&[u8; 32], PartArrival) -> bool) -> Result<()> {
        let at_startup = PartArrival { time: self.opened_at, may_be_from_backup: true };
        let mut has_removed = false;
        for file_name in self.list()? {
            let name = file_name.trim_end_matches(".upload");
            let Ok(hash) = blake3::Hash::from_hex(name) else { continue };
            let mut arrivals = self.arrivals.lock();
            if !should_keep(hash.as_bytes(), arrivals.get(name).copied().unwrap_or(at_startup)) {
                arrivals.remove(name);
                self.remove_file(&file_name)?;
                has_removed = true;
            }
        }
        // A purge reports that a deleted collection's parts are gone, so a power loss must not bring them back.
        if has_removed {
            self.sync_dir()?;
        }
        Ok(())
    }

    /// Returns the verified bytes of a part, first downloading it from one of `holders` if it is not stored here.
    ///
    /// # Errors
    /// Returns the last holder's error if no download succeeds. Returns `Corrupt` if the local copy is corrupt, and
    /// removes that copy so that the next call downloads it again.
    pub async fn fetch(
        &self,
        hash: &[u8; 32],
        size_bytes: u64,
        holders: &[NodeId],
        peer_client: &dyn PeerClient,
    ) -> Result<Vec<u8>> {
        self.download_if_missing(hash, size_bytes, holders, peer_client).await?;
        let store = self.clone();
        let hash = *hash;
        let result = self.threads.run_blocking(move || store.get(&hash)).await.map_err(internal_error)?;
        if result.as_ref().is_err_and(|error| error.kind == ErrorKind::Corrupt) {
            self.remove(&hash)?;
        }
        result
    }

    /// Sends a local part to another node.
    pub(crate) async fn copy_to(&self, hash: [u8; 32], node: NodeId, peer_client: &dyn PeerClient) -> Result<()> {
        const PIECE_BYTES: usize = 1 << 20;

        let store = self.clone();
        let bytes = self.threads.run_blocking(move || store.get(&hash)).await.map_err(internal_error)??;
        let part_bytes = bytes.len() as u64;
        for (offset, content) in (0..).step_by(PIECE_BYTES).zip(bytes.chunks(PIECE_BYTES)) {
            let body = codec::encode(&StorePartRequest { hash, part_bytes, offset, content: content.to_vec() });
            let response = peer_client.call(node, ServiceId::Parts, body, Deadline::after(STALL_TIMEOUT)).await?;
            if codec::decode::<u64>("the stored size of a part", &response)? == part_bytes {
                return Ok(());
            }
        }
        Err(Error::new(ErrorKind::Unavailable, format!("node {node} has not stored a model part")))
    }

    pub(crate) async fn download_if_missing(
        &self,
        hash: &[u8; 32],
        size_bytes: u64,
        holders: &[NodeId],
        peer_client: &dyn PeerClient,
    ) -> Result<()> {
        if self.contains(hash) {
            return Ok(());
        }
        let mut last_error =
            Error::new(ErrorKind::Unavailable, format!("no node has model part {}", part_file_name(hash)));
        for &node in holders {
            match self.download_from(hash, size_bytes, node, peer_client).await {
                Ok(()) => return Ok(()),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn download_from(
        &self,
        hash: &[u8; 32],
        size_bytes: u64,
        node: NodeId,
        peer_client: &dyn PeerClient,
    ) -> Result<()> {
        if size_bytes > MAX_PART_BYTES {
            let message = format!("a model part of {size_bytes} bytes is over the limit of {MAX_PART_BYTES}");
            return Err(Error::new(ErrorKind::Invalid, message));
        }

        let body = codec::encode(&FetchPartRequest { hash: *hash, offset: 0 });
        let mut chunks = peer_client.fetch(node, ServiceId::Parts, body, Deadline::after(STALL_TIMEOUT)).await?;
        let mut bytes = Vec::with_capacity(size_bytes as usize);
        loop {
            let Ok(chunk) = tokio::time::timeout(STALL_TIMEOUT, chunks.next()).await else {
                let message = format!("node {node} stalled while sending a model part");
                return Err(Error::new(ErrorKind::DeadlineExceeded, message));
            };
            let Some(chunk) = chunk else { break };
            bytes.extend_from_slice(&chunk?);
            if bytes.len() as u64 > size_bytes {
                let message = format!("node {node} sent more than the expected {size_bytes} bytes of a model part");
                return Err(Error::new(ErrorKind::Corrupt, message));
            }
        }
        if blake3::hash(&bytes).as_bytes() != hash {
            let message = format!("model part {} from node {node} has the wrong hash", part_file_name(hash));
            return Err(Error::new(ErrorKind::Corrupt, message));
        }

        let store = self.clone();
        let hash = *hash;
        self.threads.run_blocking(move || store.put_all([(hash, bytes)])).await.map_err(internal_error)?
    }
}

/// Streams this node's model parts to other nodes, and receives those of a backup and the chunks of uploads.
pub struct PartsHandler {
    pub store: Arc<PartStore>,
    pub disk_reserve: DiskReserve,
}

impl RpcHandler for PartsHandler {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let store = self.store.clone();
        let is_disk_low = self.disk_reserve.space_level() <= DiskSpaceLevel::Low;
        Box::pin(async move {
            if is_disk_low {
                return Err(Error::new(ErrorKind::Unavailable, "a node's disk is nearly full; see `docent status`"));
            }
            let threads = store.threads;
            let write = move || store.put_piece(&codec::decode("a piece of a model part", &body)?);
            let stored_bytes = threads.run_blocking(write).await.map_err(internal_error)??;
            Ok(codec::encode(&stored_bytes))
        })
    }

    fn fetch(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        let store = self.store.clone();
        Box::pin(async move {
            let request: FetchPartRequest = codec::decode("a request for a model part", &body)?;
            let path = store.path(&request.hash);
            let Ok(file) = store.disk.open(&path) else {
                let message = format!("model part {} is not on this node", part_file_name(&request.hash));
                return Err(Error::new(ErrorKind::NotFound, message));
            };
            let chunks = futures::stream::try_unfold((file, request.offset), move |(file, offset)| {
                let path = path.clone();
                async move {
                    let mut chunk = vec![0; CHUNK_BYTES];
                    let bytes_read =
                        file.read_at(&mut chunk, offset).map_err(|error| io_error("read", &path, &error))?;
                    chunk.truncate(bytes_read);
                    if bytes_read == 0 {
                        return Ok(None);
                    }
                    Ok(Some((Bytes::from(chunk), (file, offset + bytes_read as u64))))
                }
            });
            Ok(chunks.boxed())
        })
    }
}
