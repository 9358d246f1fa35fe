//! One shard's state: views for reading, atomic commits, and the installation of a snapshot.

use crate::digest::DigestCache;
use crate::error::{Result, StoreError};
use crate::garbage::CommitVolume;
use crate::size::SizeCounter;
use crate::snapshot::{ChunkDecoder, StoreSnapshot};
use crate::store::Database;
use crate::view::{ShardView, StoreId};
use bytes::Bytes;
use docent_shard::WriteBatch;
use docent_types::ShardId;
use docent_types::collection::StoredBytes;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;

/// The approximate space that a record takes in the database's journal in addition to its key and value.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// A handle to one shard's state. Clones are cheap and refer to the same shard.
#[derive(Clone)]
pub struct ShardStore {
    inner: Arc<ShardStoreInner>,
}

struct ShardStoreInner {
    database: Arc<Database>,
    id: ShardId,
    /// Serializes commits, installations and deletion.
    write_lock: Mutex<()>,
    /// Serializes flushes. It is shared with all shards of the store.
    flush_lock: Arc<Mutex<()>>,
    /// `None` once the shard is deleted. This lock is held only briefly, so taking a view never waits for a commit.
    progress: Mutex<Option<ShardProgress>>,
    digests: DigestCache,
    /// `None` unless the size is being counted. It changes only under `write_lock`, and is locked only briefly.
    size: Mutex<Option<SizeCounter>>,
    commit_volume: Mutex<CommitVolume>,
}

/// Where a shard's records are stored, and how far its Raft log has been applied and made durable.
///
/// The fields share one lock, because installing a snapshot replaces all three at once.
#[derive(Clone)]
pub(crate) struct ShardProgress {
    /// The prefix of the shard's keys. Each snapshot is installed under a new prefix.
    store_id: StoreId,
    /// The log position of the latest commit, as the caller of [`ShardStore::commit`] encoded it.
    applied: Option<Bytes>,
    /// The latest value of `applied` that is known to survive a power loss.
    flushed: Option<Bytes>,
}

impl ShardStore {
    /// Opens a shard's existing key range. Its contents must already be durable, because its mark is reported as
    /// flushed.
    pub(crate) fn open(
        database: Arc<Database>,
        flush_lock: Arc<Mutex<()>>,
        id: ShardId,
        store_id: StoreId,
    ) -> Result<ShardStore> {
        let view = ShardView { database: database.clone(), snapshot: database.engine.snapshot(), store_id };
        let applied = view.applied()?;
        let progress = ShardProgress { store_id, flushed: applied.clone(), applied };
        let inner = ShardStoreInner {
            database,
            id,
            write_lock: Mutex::default(),
            flush_lock,
            progress: Mutex::new(Some(progress)),
            digests: DigestCache::default(),
            size: Mutex::default(),
            commit_volume: Mutex::default(),
        };
        Ok(ShardStore { inner: Arc::new(inner) })
    }

    pub fn id(&self) -> ShardId {
        self.inner.id
    }

    /// Returns a view of the current state that later commits and installations do not affect.
    pub fn view(&self) -> Result<ShardView> {
        let progress = self.inner.progress.lock();
        let store_id = progress.as_ref().ok_or(StoreError::ShardDeleted(self.inner.id))?.store_id;
        // Take the snapshot under the lock. An installation deletes the old range only after it has switched
        // `progress`.
        let snapshot = self.inner.database.engine.snapshot();
        Ok(ShardView { database: self.inner.database.clone(), snapshot, store_id })
    }

    /// Atomically applies the writes and stores `applied`, the opaque mark of how far the log has been applied.
    ///
    /// The commit survives the end of the process. It survives a power loss only after [`ShardStore::flush`].
    pub fn commit(&self, batch: WriteBatch, applied: &[u8]) -> Result<()> {
        // Wait before taking the lock, because deleting the shard, which frees space, needs the lock too.
        let bytes = batch.len() * RECORD_OVERHEAD_BYTES + batch.size_bytes();
        self.inner.database.wait_for_free_space(bytes as u64)?;
        let _write_guard = self.inner.write_lock.lock();
        let store_id = self.progress().ok_or(StoreError::ShardDeleted(self.inner.id))?.store_id;
        let mut size = self.inner.size.lock().clone();
        if let Some(size) = &mut size {
            size.record_writes(&self.view()?, &batch).map_err(StoreError::Source)?;
        }
        let volume = self.write(store_id, batch, Some(applied))?;
        *self.inner.commit_volume.lock() += volume;
        *self.inner.size.lock() = size;
        if let Some(progress) = self.inner.progress.lock().as_mut() {
            progress.applied = Some(Bytes::copy_from_slice(applied));
        }
        Ok(())
    }

    /// Returns the applied mark (see [`ShardStore::commit`]) of the latest commit or installation, or `None` before the
    /// first.
    pub fn applied(&self) -> Option<Bytes> {
        self.progress().and_then(|progress| progress.applied)
    }

    /// Returns the latest applied mark that is known to survive a power loss, if any.
    pub fn flushed_mark(&self) -> Option<Bytes> {
        self.progress().and_then(|progress| progress.flushed)
    }

    /// Makes everything committed so far durable.
    pub fn flush(&self) -> Result<()> {
        let _flush_guard = self.inner.flush_lock.lock();
        let before_sync = self.progress();
        if before_sync.as_ref().is_some_and(|progress| progress.applied != progress.flushed) {
            self.inner.database.sync()?;
            self.record_flushed(before_sync);
        }
        Ok(())
    }

    /// Starts or continues to count the shard's [size](crate::size), for a few milliseconds. Commits then keep the
    /// count up to date, until a snapshot is installed or the process ends.
    pub fn advance_size_count(&self) -> docent_types::Result<()> {
        let _write_guard = self.inner.write_lock.lock();
        let mut size = self.inner.size.lock().clone().unwrap_or_else(|| SizeCounter::new(self.inner.id.keyspace));
        size.advance(&self.view()?)?;
        *self.inner.size.lock() = Some(size);
        Ok(())
    }

    /// Returns the shard's exact size, if [`ShardStore::advance_size_count`] has reached its end.
    pub fn counted_bytes(&self) -> Option<StoredBytes> {
        self.inner.size.lock().as_ref()?.total_bytes()
    }

    /// Returns what the commits since the store was opened have changed, without the installed snapshots.
    pub fn commit_volume(&self) -> CommitVolume {
        *self.inner.commit_volume.lock()
    }

    /// Returns the shard's pins and digests.
    pub fn digests(&self) -> &DigestCache {
        &self.inner.digests
    }

    /// Returns a snapshot of the current state, to be sent to another replica in chunks.
    pub fn snapshot(&self) -> Result<StoreSnapshot> {
        StoreSnapshot::from_view(self.view()?)
    }

    /// Replaces the state with a snapshot that was taken at the log position `applied`.
    ///
    /// The new state is built in a fresh key range and activated in one durable step. An error or a crash before that
    /// step leaves the old state in place.
    pub fn install(&self, applied: &[u8], chunks: impl IntoIterator<Item = docent_types::Result<Bytes>>) -> Result<()> {
        let _write_guard = self.inner.write_lock.lock();
        let old_store_id = self.progress().ok_or(StoreError::ShardDeleted(self.inner.id))?.store_id;
        let new_store_id = self.inner.database.allocate_store_id(self.inner.id.keyspace)?;
        if let Err(error) = self.write_snapshot_chunks(new_store_id, applied, chunks) {
            // If this fails too, the next start deletes the range.
            let _ = self.inner.database.delete_range(new_store_id);
            return Err(error);
        }
        self.inner.database.set_shard_store_id(self.inner.id, Some(new_store_id))?;
        let applied = Some(Bytes::copy_from_slice(applied));
        *self.inner.progress.lock() = Some(ShardProgress { store_id: new_store_id, flushed: applied.clone(), applied });
        *self.inner.size.lock() = None;
        tracing::info!(shard = %self.inner.id, store_id = new_store_id.0, "installed a snapshot");
        self.inner.database.delete_range(old_store_id)
    }

    fn write_snapshot_chunks(
        &self,
        store_id: StoreId,
        applied: &[u8],
        chunks: impl IntoIterator<Item = docent_types::Result<Bytes>>,
    ) -> Result<()> {
        let mut decoder = ChunkDecoder::default();
        for chunk in chunks {
            let chunk = chunk.map_err(StoreError::Source)?;
            self.inner.database.wait_for_free_space(chunk.len() as u64)?;
            let batch = decoder.decode(&chunk)?;
            self.write(store_id, batch, None)?;
        }
        decoder.finish()?;
        self.write(store_id, WriteBatch::default(), Some(applied))?;
        // Sync before the switch, or a power loss could keep the switch and lose the data.
        self.inner.database.sync()
    }

    fn write(&self, store_id: StoreId, batch: WriteBatch, applied: Option<&[u8]>) -> Result<CommitVolume> {
        let database = &self.inner.database;
        let mut writes: Vec<_> = batch.into_iter().map(|(key, value)| (store_id.key(&key), value)).collect();
        writes.extend(applied.map(|applied| (store_id.key(b""), Some(Bytes::copy_from_slice(applied)))));
        database.commit(store_id, writes)
    }

    pub(crate) fn progress(&self) -> Option<ShardProgress> {
        self.inner.progress.lock().clone()
    }

    /// Records that the applied log position in `before_sync`, which was read before a sync, is now durable. It is
    /// ignored if a snapshot was installed in the meantime.
    pub(crate) fn record_flushed(&self, before_sync: Option<ShardProgress>) {
        if let Some(progress) = self.inner.progress.lock().as_mut()
            && let Some(before_sync) = before_sync
            && progress.store_id == before_sync.store_id
        {
            progress.flushed = before_sync.applied;
        }
    }

    /// Waits for a commit in progress and makes all later calls fail. Returns the write lock, which the caller holds
    /// while it deletes the data.
    pub(crate) fn close(&self) -> MutexGuard<'_, ()> {
        let write_guard = self.inner.write_lock.lock();
        *self.inner.progress.lock() = None;
        self.inner.digests.clear();
        write_guard
    }
}
