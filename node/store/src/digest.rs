//! A shard's state at chosen log indexes, which is identical on every replica and can be hashed or read.
//!
//! While applying an entry, the state machine *pins* the state as of that entry: a view of the committed state plus the
//! uncommitted writes up to the entry. Pinning is cheap. The records are read later, on request, on a thread that may
//! block. A pin prevents overwritten data from being reclaimed, so it expires after a while. A caller that needs it for
//! longer keeps the [`PinnedState`].

use crate::error::Result;
use crate::view::ShardView;
use bytes::Bytes;
use docent_shard::lifecycle::digest::compute_digest;
use docent_shard::state::view::{OverlayView, ScanVisitor, StateView};
use docent_shard::{ShardDigest, WriteBatch};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of pins and digests that are kept for each shard, which limits how many requests can overlap.
const MAX_RETAINED_DIGESTS: usize = 4;

/// The state at one log index: pinned, or already digested.
#[derive(Clone)]
enum DigestEntry {
    Pinned {
        pin: Arc<PinnedState>,
        /// Whether [`DigestCache::expire_pins`] has seen this pin, so that its next call drops it.
        is_old: bool,
    },
    Computed(ShardDigest),
}

/// The state as of one log entry. While it exists, overwritten data cannot be reclaimed.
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

/// The most recent pins and digests of one shard, by log index.
#[derive(Default)]
pub struct DigestCache {
    by_index: Mutex<BTreeMap<u64, DigestEntry>>,
}

impl DigestCache {
    /// Pins the state as of log index `index`, which is `view` plus the uncommitted writes in `batch`.
    pub fn pin(&self, index: u64, view: &ShardView, batch: WriteBatch) {
        let pin = Arc::new(PinnedState { view: view.pin(), batch });
        let mut by_index = self.by_index.lock();
        by_index.insert(index, DigestEntry::Pinned { pin, is_old: false });
        while by_index.len() > MAX_RETAINED_DIGESTS {
            by_index.pop_first();
        }
    }

    /// Drops the pins that already existed at the previous call. Call this periodically: expiry by log index would not
    /// work, because an item shard may get no entry for days.
    pub fn expire_pins(&self) {
        self.by_index.lock().retain(|_, entry| match entry {
            DigestEntry::Pinned { is_old, .. } => !std::mem::replace(is_old, true),
            DigestEntry::Computed(_) => true,
        });
    }

    /// Drops all pins and digests, when the shard is deleted.
    pub(crate) fn clear(&self) {
        self.by_index.lock().clear();
    }

    /// Returns the state at `index`, or `None` if it was never pinned, has expired or has been digested.
    pub fn pinned_state(&self, index: u64) -> Option<Arc<PinnedState>> {
        match self.by_index.lock().get(&index) {
            Some(DigestEntry::Pinned { pin, .. }) => Some(pin.clone()),
            _ => None,
        }
    }

    /// Returns the digest at `index`, reading every record if it has not been computed yet. Returns `None` if that
    /// state was never pinned or has expired, or if `is_cancelled` returns true before the end.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn get_or_compute(&self, index: u64, is_cancelled: &dyn Fn() -> bool) -> Result<Option<ShardDigest>> {
        let entry = self.by_index.lock().get(&index).cloned();
        let pin = match entry {
            None => return Ok(None),
            Some(DigestEntry::Computed(digest)) => return Ok(Some(digest)),
            Some(DigestEntry::Pinned { pin, .. }) => pin,
        };
        let digest = compute_digest(&*pin, is_cancelled).map_err(crate::error::StoreError::Source)?;
        if let Some(digest) = digest
            && let Some(entry) = self.by_index.lock().get_mut(&index)
        {
            *entry = DigestEntry::Computed(digest);
        }
        Ok(digest)
    }
}
