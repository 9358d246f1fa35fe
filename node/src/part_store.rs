//! Model parts on disk: immutable files named by their blake3, verified whenever they come in.

use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::parts::FetchPartRequest;
use docent_rpc::peer_client::ChunkStream;
use docent_rpc::{PeerClient, RpcHandler};
use docent_runtime::disk::{Disk, atomic_file};
use docent_runtime::{BlockingExecutor, Deadline, Platform};
use docent_types::{Error, ErrorKind, NodeId, Result, codec};
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Bytes of one chunk on the wire.
const CHUNK_BYTES: usize = 1 << 20;
/// Bytes of the largest part.
const MAX_PART_BYTES: u64 = 4 << 30;
/// Maximum wait for the next chunk of a stream.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The parts of one node. Clones share them.
#[derive(Clone)]
pub struct PartStore {
    disk: Arc<dyn Disk>,
    threads: BlockingExecutor,
    dir: PathBuf,
    /// The arrival time of each part. Parts found at startup have no entry.
    received_at: Arc<Mutex<BTreeMap<String, Instant>>>,
    opened_at: Instant,
}

impl std::fmt::Debug for PartStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Parts").field("dir", &self.dir).finish_non_exhaustive()
    }
}

fn io_error(what: &str, path: &Path, error: &std::io::Error) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot {what} {}: {error}", path.display()))
}

/// blake3 in hexadecimal.
pub fn part_file_name(hash: &[u8; 32]) -> String {
    blake3::Hash::from_bytes(*hash).to_hex().to_string()
}

impl PartStore {
    /// Opens or creates the directory; leftovers of interrupted writes are removed.
    pub fn open(platform: &Platform, dir: &Path) -> Result<PartStore> {
        let (disk, threads) = (platform.disk.clone(), platform.threads);
        disk.create_dir_all(dir).map_err(|error| io_error("create", dir, &error))?;
        let parts =
            PartStore { disk, threads, dir: dir.to_owned(), received_at: Arc::default(), opened_at: Instant::now() };
        for name in parts.list()?.iter().filter(|name| name.contains('.')) {
            parts.remove_file(name)?;
        }
        Ok(parts)
    }

    fn list(&self) -> Result<Vec<String>> {
        self.disk.list(&self.dir).map_err(|error| io_error("list", &self.dir, &error))
    }

    fn remove_file(&self, name: &str) -> Result<()> {
        let path = self.dir.join(name);
        self.disk.remove(&path).map_err(|error| io_error("remove", &path, &error))
    }

    fn path(&self, hash: &[u8; 32]) -> PathBuf {
        self.dir.join(part_file_name(hash))
    }

    /// Whether the part is here.
    pub fn contains(&self, hash: &[u8; 32]) -> bool {
        self.disk.open(&self.path(hash)).is_ok()
    }

    /// Keeps `bytes` durably; returns their hash. A part that is here already is left alone.
    pub fn put(&self, bytes: &[u8]) -> Result<[u8; 32]> {
        let hash = *blake3::hash(bytes).as_bytes();
        self.put_all([(hash, bytes)])?;
        Ok(hash)
    }

    /// Keeps parts, each with its hash; durable when this returns.
    pub fn put_all<B: AsRef<[u8]>>(&self, parts: impl IntoIterator<Item = ([u8; 32], B)>) -> Result<()> {
        for (hash, bytes) in parts {
            if !self.contains(&hash) {
                let path = self.path(&hash);
                atomic_file::write_without_dir_sync(self.disk.as_ref(), &path, bytes.as_ref())
                    .map_err(|error| io_error("write", &path, &error))?;
                self.received_at
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(part_file_name(&hash), Instant::now());
            }
        }
        self.disk.sync_dir(&self.dir).map_err(|error| io_error("write", &self.dir, &error))
    }

    /// The verified bytes of a part.
    pub fn get(&self, hash: &[u8; 32]) -> Result<Vec<u8>> {
        let path = self.path(hash);
        let bytes = atomic_file::read(self.disk.as_ref(), &path, MAX_PART_BYTES);
        let bytes = bytes.map_err(|error| io_error("read model part", &path, &error))?;
        let bytes =
            bytes.ok_or_else(|| Error::new(ErrorKind::NotFound, format!("no model part {}", path.display())))?;
        match blake3::hash(&bytes).as_bytes() == hash {
            true => Ok(bytes),
            false => {
                Err(Error::new(ErrorKind::Corrupt, format!("model part {} does not match its name", path.display())))
            }
        }
    }

    /// Removes a part.
    pub fn remove(&self, hash: &[u8; 32]) -> Result<()> {
        self.remove_file(&part_file_name(hash))
    }

    /// Removes every part that `keep` does not name and that came more than `grace` ago (where it was found at the start: since then): a new
    /// one may not be in this node's catalog yet.
    pub fn retain(&self, keep: impl Fn(&str) -> bool, grace: Duration) -> Result<()> {
        for name in self.list()?.iter().filter(|name| !keep(name) && !name.contains('.')) {
            let mut came = self.received_at.lock().unwrap_or_else(PoisonError::into_inner);
            if came.get(name).unwrap_or(&self.opened_at).elapsed() >= grace {
                came.remove(name);
                self.remove_file(name)?;
            }
        }
        Ok(())
    }

    /// The verified bytes of a part, brought here first from whoever has it. One that is damaged here is removed: the next call brings it anew.
    pub async fn fetch(
        &self,
        hash: &[u8; 32],
        bytes: u64,
        from: &[NodeId],
        caller: &dyn PeerClient,
    ) -> Result<Vec<u8>> {
        self.download(hash, bytes, from, caller).await?;
        let (parts, wanted) = (self.clone(), *hash);
        let read = self.threads.run_blocking(move || parts.get(&wanted)).await;
        let read = read.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
        if read.as_ref().is_err_and(|error| error.kind == ErrorKind::Corrupt) {
            self.remove(hash)?;
        }
        read
    }

    async fn download(&self, hash: &[u8; 32], bytes: u64, from: &[NodeId], caller: &dyn PeerClient) -> Result<()> {
        if self.contains(hash) {
            return Ok(());
        }
        let mut last = Error::new(ErrorKind::Unavailable, format!("nobody has model part {}", part_file_name(hash)));
        for &node in from {
            match self.download_from(hash, bytes, node, caller).await {
                Ok(()) => return Ok(()),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn download_from(&self, hash: &[u8; 32], length: u64, node: NodeId, caller: &dyn PeerClient) -> Result<()> {
        if length > MAX_PART_BYTES {
            return Err(Error::new(
                ErrorKind::Invalid,
                format!("model part of {length} bytes; at most {MAX_PART_BYTES}"),
            ));
        }
        let body = codec::encode(&FetchPartRequest { hash: *hash, offset: 0 });
        let mut chunks = caller.fetch(node, ServiceId::Parts, body, Deadline::after(STALL_TIMEOUT)).await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = tokio::time::timeout(STALL_TIMEOUT, chunks.next()).await.map_err(|_| {
            Error::new(ErrorKind::DeadlineExceeded, format!("node {node} stalled while sending a model part"))
        })? {
            bytes.extend_from_slice(&chunk?);
            if bytes.len() as u64 > length {
                return Err(Error::new(
                    ErrorKind::Corrupt,
                    format!("node {node} sends more of a model part than there is"),
                ));
            }
        }
        if blake3::hash(&bytes).as_bytes() != hash {
            return Err(Error::new(
                ErrorKind::Corrupt,
                format!("model part {} from node {node} has another hash", part_file_name(hash)),
            ));
        }
        let parts = self.clone();
        let put = self.threads.run_blocking(move || parts.put(&bytes));
        put.await.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?.map(drop)
    }
}

/// Gives parts to other nodes.
#[derive(Debug)]
pub struct PartsHandler(pub Arc<PartStore>);

impl RpcHandler for PartsHandler {
    fn fetch(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        let parts = self.0.clone();
        Box::pin(async move {
            let request: FetchPartRequest = codec::decode("a request for a model part", &body)?;
            let path = parts.path(&request.hash);
            let missing =
                |_| Error::new(ErrorKind::NotFound, format!("no model part {} here", part_file_name(&request.hash)));
            let file = parts.disk.open(&path).map_err(missing)?;
            let chunks = futures::stream::try_unfold((file, request.offset), move |(file, offset)| {
                let path = path.clone();
                async move {
                    let mut chunk = vec![0; CHUNK_BYTES];
                    let read = file.read_at(&mut chunk, offset).map_err(|error| io_error("read", &path, &error))?;
                    chunk.truncate(read);
                    Ok((read > 0).then(|| (Bytes::from(chunk), (file, offset + read as u64))))
                }
            });
            Ok(chunks.boxed())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::disk::MemDisk;

    fn parts() -> PartStore {
        let platform = Platform { disk: Arc::new(MemDisk::default()), ..Platform::real() };
        PartStore::open(&platform, Path::new("/data/parts")).unwrap()
    }

    #[test]
    fn a_changed_part_is_refused() {
        let parts = parts();
        let hash = parts.put(b"rows").unwrap();
        assert_eq!(parts.get(&hash).unwrap(), b"rows");
        parts.disk.open(&parts.path(&hash)).unwrap().write_at(b"r0ws", 0).unwrap();
        assert_eq!(parts.get(&hash).unwrap_err().kind, ErrorKind::Corrupt);
    }

    #[test]
    fn only_what_is_named_is_retained() {
        let parts = parts();
        let (kept, dropped) = (parts.put(b"a").unwrap(), parts.put(b"b").unwrap());
        let keep = part_file_name(&kept);
        parts.retain(|name| name == keep, Duration::from_secs(600)).unwrap();
        assert!(parts.contains(&dropped), "a new part is spared");
        parts.retain(|name| name == keep, Duration::ZERO).unwrap();
        assert!(parts.contains(&kept) && !parts.contains(&dropped));
    }

    #[test]
    fn what_an_interrupted_write_left_is_removed_at_the_next_start() {
        let disk = MemDisk::default();
        let platform = Platform { disk: Arc::new(disk.clone()), ..Platform::real() };
        let dir = Path::new("/data/parts");
        let hash = PartStore::open(&platform, dir).unwrap().put(b"rows").unwrap();
        disk.create(&dir.join("half.new")).unwrap();
        let parts = PartStore::open(&platform, dir).unwrap();
        assert_eq!(parts.list().unwrap(), [part_file_name(&hash)]);
        parts.retain(|_| false, Duration::from_secs(600)).unwrap();
        assert!(parts.contains(&hash), "what was found counts as new at the start");
    }
}
