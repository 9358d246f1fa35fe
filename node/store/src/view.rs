//! A consistent view of a shard's state, which its state machine reads.

use crate::engine::{self, EngineSnapshot, KeyRange, TableKind};
use crate::error::Result;
use crate::store::Database;
use bytes::Bytes;
use docent_shard::state::view::{ScanVisitor, StateView};
use docent_types::Keyspace;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

/// Identifies a shard's key range. Ids are never reused, so a new state cannot see what an old one left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoreId(pub(crate) u32);

impl StoreId {
    /// Returns the first id from `next` on that belongs to the table of `keyspace`, or `None` on overflow.
    pub(crate) fn next_for_keyspace(keyspace: Keyspace, next: u32) -> Option<StoreId> {
        let parity = match keyspace {
            Keyspace::Users => 0,
            Keyspace::Items => 1,
        };
        next.checked_add((next ^ parity) & 1).map(StoreId)
    }

    /// Returns the table that holds this range. User ranges have even ids and item ranges odd ones.
    pub(crate) fn table(self) -> TableKind {
        if self.0 & 1 == 0 { TableKind::Users } else { TableKind::Items }
    }

    /// Prefixes a shard's key with this id. The empty key holds the applied log position.
    pub(crate) fn key(self, key: &[u8]) -> Vec<u8> {
        let mut prefixed = Vec::with_capacity(4 + key.len());
        prefixed.extend_from_slice(&self.0.to_be_bytes());
        prefixed.extend_from_slice(key);
        prefixed
    }

    /// Returns the bounds of the entire range.
    pub(crate) fn range(self) -> KeyRange {
        let end = self.0.checked_add(1).map_or(Bound::Unbounded, |next| Bound::Excluded(StoreId(next).key(b"")));
        (Bound::Included(self.key(b"")), end)
    }

    /// Returns the bounds of the keys from `from` up to but excluding `to`, without the applied mark. Returns `None` if
    /// that range is empty.
    fn subrange(self, from: &[u8], to: Option<&[u8]>) -> Option<KeyRange> {
        let from = from.max(b"\0");
        match to {
            Some(to) if from >= to => None,
            Some(to) => Some((Bound::Included(self.key(from)), Bound::Excluded(self.key(to)))),
            None => Some((Bound::Included(self.key(from)), self.range().1)),
        }
    }
}

/// A consistent view of one shard. It is cheap to take but should be dropped soon; use [`ShardView::pin`] to keep one
/// for longer.
pub struct ShardView {
    pub(crate) database: Arc<Database>,
    pub(crate) snapshot: Box<dyn EngineSnapshot>,
    pub(crate) store_id: StoreId,
}

impl ShardView {
    /// Returns the applied mark of this state, or `None` before the first commit.
    pub fn applied(&self) -> Result<Option<Bytes>> {
        self.read(b"")
    }

    /// Returns an equivalent view that may be kept for hours.
    ///
    /// It retains the current memtables (about 32 MiB) and the disk space of data that is overwritten later. Point
    /// reads are slower.
    #[must_use]
    pub fn pin(&self) -> ShardView {
        ShardView { database: self.database.clone(), snapshot: self.snapshot.pin(), store_id: self.store_id }
    }

    fn read(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.snapshot
            .get(self.store_id.table(), &self.store_id.key(key))
            .map_err(|error| self.database.handle_engine_error(error))
    }

    /// Visits all records after the key `after` in order, excluding the record of the applied log position.
    pub(crate) fn scan_after(&self, after: &[u8], visit: engine::RecordVisitor<'_>) -> Result<()> {
        let range = (Bound::Excluded(self.store_id.key(after)), self.store_id.range().1);
        let scanned = self.snapshot.scan(self.store_id.table(), range, &mut |key, value| visit(&key[4..], value));
        scanned.map_err(|error| self.database.handle_engine_error(error))
    }

    fn handle_engine_error(&self, error: fjall::Error) -> docent_types::Error {
        self.database.handle_engine_error(error).into()
    }
}

impl StateView for ShardView {
    fn get(&self, key: &[u8]) -> docent_types::Result<Option<Bytes>> {
        // The empty key holds the applied log position, which is not part of the shard's state.
        if key.is_empty() {
            return Ok(None);
        }
        Ok(self.read(key)?)
    }

    fn contains(&self, key: &[u8]) -> docent_types::Result<bool> {
        if key.is_empty() {
            return Ok(false);
        }
        self.snapshot
            .contains(self.store_id.table(), &self.store_id.key(key))
            .map_err(|error| self.handle_engine_error(error))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> docent_types::Result<()> {
        let Some(range) = self.store_id.subrange(from, to) else { return Ok(()) };
        let mut visit_result = Ok(());
        let mut visit_unprefixed = |key: &[u8], value: &[u8]| match visit(&key[4..], value) {
            Ok(flow) => flow,
            Err(error) => {
                visit_result = Err(error);
                ControlFlow::Break(())
            }
        };
        self.snapshot
            .scan(self.store_id.table(), range, &mut visit_unprefixed)
            .map_err(|error| self.handle_engine_error(error))?;
        visit_result
    }
}
