//! A shard's state at chosen log indexes: the same on every replica, to be hashed or read.
//!
//! Whoever applies *pins* the state as of an entry: a view of what is committed and the writes of the batch at work up to that entry.
//! That costs a moment; reading every record comes later, on a thread that may block, when somebody asks. A pin holds back the space of
//! what is overwritten meanwhile, so it goes after a while, asked for or not; who needs it for longer takes it along ([`PinnedState`]).

use crate::error::Result;
use crate::store::lock;
use crate::view::ShardView;
use bytes::Bytes;
use docent_shard::digest::compute_digest;
use docent_shard::view::{OverlayView, ScanVisitor, StateView};
use docent_shard::{ShardDigest, WriteBatch};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Pins and results kept of a shard: as many as askers that overlap.
const MAX_RETAINED_DIGESTS: usize = 4;

/// The state at one log index: pinned, or already digested.
#[derive(Clone)]
enum DigestEntry {
    Pinned {
        pin: Arc<PinnedState>,
        /// Whether a sweep has seen it.
        is_old: bool,
    },
    Computed(ShardDigest),
}

/// The state as of one entry. Holds back the space of what is overwritten meanwhile.
pub struct PinnedState {
    view: ShardView,
    batch: WriteBatch,
}

impl PinnedState {
    fn overlay(&self) -> OverlayView<'_> {
        OverlayView { base: &self.view, batch: &self.batch }
    }
}

impl StateView for PinnedState {
    fn get(&self, key: &[u8]) -> docent_types::Result<Option<Bytes>> {
        self.overlay().get(key)
    }

    fn contains(&self, key: &[u8]) -> docent_types::Result<bool> {
        self.overlay().contains(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> docent_types::Result<()> {
        self.overlay().scan(from, to, visit)
    }
}

/// The digests of one shard, newest last.
#[derive(Default)]
pub struct DigestCache {
    by_index: Mutex<BTreeMap<u64, DigestEntry>>,
}

impl DigestCache {
    /// Keeps the state as of log index `index`: `view` with the writes of `batch`.
    pub fn pin(&self, index: u64, view: &ShardView, batch: WriteBatch) {
        let pin = Arc::new(PinnedState { view: view.pin(), batch });
        let mut by_index = lock(&self.by_index);
        by_index.insert(index, DigestEntry::Pinned { pin, is_old: false });
        while by_index.len() > MAX_RETAINED_DIGESTS {
            by_index.pop_first();
        }
    }

    /// Drops the pins that were there at the last call already. By time and not by the log's length: an item shard may get no entry for days.
    pub fn expire_pins(&self) {
        lock(&self.by_index).retain(|_, at| match at {
            DigestEntry::Pinned { is_old, .. } => !std::mem::replace(is_old, true),
            DigestEntry::Computed(_) => true,
        });
    }

    /// Drops everything: the shard goes.
    pub(crate) fn clear(&self) {
        lock(&self.by_index).clear();
    }

    /// The state at `index`; `None` where it was never seen here or is gone.
    pub fn pinned_state(&self, index: u64) -> Option<Arc<PinnedState>> {
        match lock(&self.by_index).get(&index) {
            Some(DigestEntry::Pinned { pin, .. }) => Some(pin.clone()),
            _ => None,
        }
    }

    /// The digest at `index`, taken now if it was not yet: reads every record. `None` where the state at `index` was never seen here,
    /// is gone, or `is_over` said so before the end.
    ///
    /// # Errors
    /// The store's.
    pub fn get_or_compute(&self, index: u64, is_over: &dyn Fn() -> bool) -> Result<Option<ShardDigest>> {
        let found = lock(&self.by_index).get(&index).cloned();
        let pin = match found {
            None => return Ok(None),
            Some(DigestEntry::Computed(digest)) => return Ok(Some(digest)),
            Some(DigestEntry::Pinned { pin, .. }) => pin,
        };
        let taken = compute_digest(&*pin, is_over).map_err(crate::error::StoreError::Source)?;
        if let (Some(digest), Some(at)) = (taken, lock(&self.by_index).get_mut(&index)) {
            *at = DigestEntry::Computed(digest);
        }
        Ok(taken)
    }
}
