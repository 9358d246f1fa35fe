//! One shard's state: views for reading, atomic commits, installation of a snapshot beside the old state.

use crate::digest::DigestCache;
use crate::error::{Result, StoreError};
use crate::snapshot::{ChunkDecoder, StoreSnapshot};
use crate::store::{Database, lock};
use crate::view::{ShardView, StoreId};
use bytes::Bytes;
use docent_shard::WriteBatch;
use docent_types::ShardId;
use std::sync::{Arc, Mutex, MutexGuard};

/// About what a record takes in the database's journal beside its key and value.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// A shard's state. Cheap to clone; all clones are one shard.
#[derive(Clone)]
pub struct ShardStore {
    inner: Arc<ShardStoreInner>,
}

struct ShardStoreInner {
    database: Arc<Database>,
    id: ShardId,
    /// Held by whoever changes the state, while it does.
    write_lock: Mutex<()>,
    /// Shared with the whole store: one flush at a time.
    flush_lock: Arc<Mutex<()>>,
    /// `None` once destroyed. Held for moments only, so that a view never waits for a commit.
    active_range: Mutex<Option<ActiveRange>>,
    digests: DigestCache,
}

/// The shard's current key range and its applied and flushed positions.
#[derive(Clone)]
pub(crate) struct ActiveRange {
    store_id: StoreId,
    applied: Option<Bytes>,
    flushed: Option<Bytes>,
}

impl ShardStore {
    /// Everything found must be durable by now.
    pub(crate) fn open(
        database: Arc<Database>,
        flushing: Arc<Mutex<()>>,
        id: ShardId,
        store_id: StoreId,
    ) -> Result<ShardStore> {
        let view = ShardView { database: database.clone(), snapshot: database.engine.snapshot(), store_id };
        let applied = view.applied()?;
        let live = ActiveRange { store_id, flushed: applied.clone(), applied };
        let inner = ShardStoreInner {
            database,
            id,
            write_lock: Mutex::default(),
            flush_lock: flushing,
            active_range: Mutex::new(Some(live)),
            digests: DigestCache::default(),
        };
        Ok(ShardStore { inner: Arc::new(inner) })
    }

    pub fn id(&self) -> ShardId {
        self.inner.id
    }

    /// The state as it is now, whatever is committed or installed later.
    pub fn view(&self) -> Result<ShardView> {
        let live = lock(&self.inner.active_range);
        let store_id = live.as_ref().ok_or(StoreError::ShardDeleted(self.inner.id))?.store_id;
        // Under the lock: an installation deletes the old range only after it changed `live`.
        let frozen = self.inner.database.engine.snapshot();
        Ok(ShardView { database: self.inner.database.clone(), snapshot: frozen, store_id })
    }

    /// Applies the writes and the opaque mark that says up to where the log is applied, both or neither. Survives the process,
    /// not a power loss: that takes [`ShardStore::flush`].
    pub fn commit(&self, batch: WriteBatch, applied: &[u8]) -> Result<()> {
        // Not under the lock: who destroys the shard, which makes room, waits for that.
        let bytes = batch.len() * RECORD_OVERHEAD_BYTES + batch.size_bytes();
        self.inner.database.wait_for_free_space(bytes as u64)?;
        let _writing = lock(&self.inner.write_lock);
        let store_id = self.active_range().ok_or(StoreError::ShardDeleted(self.inner.id))?.store_id;
        self.write(store_id, batch, Some(applied))?;
        if let Some(live) = lock(&self.inner.active_range).as_mut() {
            live.applied = Some(Bytes::copy_from_slice(applied));
        }
        Ok(())
    }

    /// The mark of the last commit or installation; `None` before the first.
    pub fn applied(&self) -> Option<Bytes> {
        self.active_range().and_then(|live| live.applied)
    }

    /// A mark whose state survives a power loss; `None` while none does.
    pub fn flushed_mark(&self) -> Option<Bytes> {
        self.active_range().and_then(|live| live.flushed)
    }

    /// Makes everything committed so far durable.
    pub fn flush(&self) -> Result<()> {
        let _flushing = lock(&self.inner.flush_lock);
        let mark = self.active_range();
        if mark.as_ref().is_some_and(|live| live.applied != live.flushed) {
            self.inner.database.sync()?;
            self.record_flushed(mark);
        }
        Ok(())
    }

    /// Digests of the state at chosen log indexes.
    pub fn digests(&self) -> &DigestCache {
        &self.inner.digests
    }

    /// The state as it is now, as chunks to send to another replica.
    pub fn snapshot(&self) -> Result<StoreSnapshot> {
        StoreSnapshot::from_view(self.view()?)
    }

    /// Replaces the state by that of a snapshot taken at `applied`: built beside the old one and flipped in one durable step. On an
    /// error, and after a crash at any moment, the old state stands.
    pub fn install(&self, applied: &[u8], chunks: impl IntoIterator<Item = docent_types::Result<Bytes>>) -> Result<()> {
        let _writing = lock(&self.inner.write_lock);
        let old = self.active_range().ok_or(StoreError::ShardDeleted(self.inner.id))?.store_id;
        let new = self.inner.database.allocate_store_id(self.inner.id.keyspace)?;
        if let Err(error) = self.write_snapshot_chunks(new, applied, chunks) {
            // Best effort: what stays is deleted at the next start.
            let _ = self.inner.database.delete_range(new);
            return Err(error);
        }
        self.inner.database.set_shard_store_id(self.inner.id, Some(new))?;
        let applied = Some(Bytes::copy_from_slice(applied));
        *lock(&self.inner.active_range) = Some(ActiveRange { store_id: new, flushed: applied.clone(), applied });
        tracing::info!(shard = %self.inner.id, store_id = new.0, "installed a snapshot");
        self.inner.database.delete_range(old)
    }

    fn write_snapshot_chunks(
        &self,
        store_id: StoreId,
        applied: &[u8],
        chunks: impl IntoIterator<Item = docent_types::Result<Bytes>>,
    ) -> Result<()> {
        let mut unpacker = ChunkDecoder::default();
        for chunk in chunks {
            let chunk = chunk.map_err(StoreError::Source)?;
            self.inner.database.wait_for_free_space(chunk.len() as u64)?;
            let batch = unpacker.decode(&chunk)?;
            self.write(store_id, batch, None)?;
        }
        unpacker.finish()?;
        self.write(store_id, WriteBatch::default(), Some(applied))?;
        // Before the flip: it must never be the only thing that survives.
        self.inner.database.sync()
    }

    fn write(&self, store_id: StoreId, batch: WriteBatch, applied: Option<&[u8]>) -> Result<()> {
        let database = &self.inner.database;
        let mut writes: Vec<_> = batch.into_iter().map(|(key, value)| (store_id.key(&key), value)).collect();
        writes.extend(applied.map(|applied| (store_id.key(b""), Some(Bytes::copy_from_slice(applied)))));
        database.commit(store_id, writes)
    }

    pub(crate) fn active_range(&self) -> Option<ActiveRange> {
        lock(&self.inner.active_range).clone()
    }

    /// Notes that what `mark` says is durable, unless another state was installed meanwhile.
    pub(crate) fn record_flushed(&self, mark: Option<ActiveRange>) {
        if let (Some(live), Some(mark)) = (lock(&self.inner.active_range).as_mut(), mark)
            && live.store_id == mark.store_id
        {
            live.flushed = mark.applied;
        }
    }

    /// Waits for a running commit, then fails all later calls.
    pub(crate) fn close(&self) -> MutexGuard<'_, ()> {
        let writing = lock(&self.inner.write_lock);
        *lock(&self.inner.active_range) = None;
        self.inner.digests.clear();
        writing
    }
}
