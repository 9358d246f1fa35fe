//! Long-lived snapshots of fjall's tables.
//!
//! A snapshot of fjall 3.1 retains every later version of the LSM tree, and with them every memtable that has been
//! flushed since: 25 MB per minute at 1,100 events per second. A reader needs only the version that was current for its
//! snapshot, so a pinned table holds that version directly and lets fjall's snapshot go.

use super::{EngineSnapshot, KeyRange, RecordVisitor, Result, TableKind};
use bytes::Bytes;
use fjall::{AbstractTree, AnyTree, Slice};
use lsm_tree::Tree;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

type RecordIterator = Box<dyn Iterator<Item = lsm_tree::Result<(Slice, Slice)>>>;

/// One table at one point in time. `lsm_tree` does not export the type of a version, so a closure holds it.
#[derive(Clone)]
pub(super) struct PinnedTable(Arc<dyn Fn(KeyRange) -> RecordIterator + Send + Sync>);

impl PinnedTable {
    /// Pins the table at `seqno`, which a live fjall snapshot must still hold.
    pub(super) fn new(tree: &AnyTree, seqno: u64) -> PinnedTable {
        let version = tree.get_version_history_lock().get_version_for_snapshot(seqno);
        PinnedTable(Arc::new(move |range: KeyRange| -> RecordIterator {
            let records = Tree::create_internal_range(version.clone(), &range, seqno, None);
            Box::new(records.map(|record| record.map(|record| (record.key.user_key, record.value))))
        }))
    }

    fn scan(&self, range: KeyRange, visit: RecordVisitor<'_>) -> Result<()> {
        for record in (self.0)(range) {
            let (key, value) = record?;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// The tables in the order of [`TableKind::ALL`].
impl EngineSnapshot for [PinnedTable; 3] {
    fn pin(&self) -> Box<dyn EngineSnapshot> {
        Box::new(self.clone())
    }

    fn get(&self, table: TableKind, key: &[u8]) -> Result<Option<Bytes>> {
        let mut found = None;
        let single_key = (Bound::Included(key.to_vec()), Bound::Included(key.to_vec()));
        self.scan(table, single_key, &mut |_, value| {
            found = Some(Bytes::copy_from_slice(value));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn contains(&self, table: TableKind, key: &[u8]) -> Result<bool> {
        Ok(self.get(table, key)?.is_some())
    }

    fn scan(&self, table: TableKind, range: KeyRange, visit: RecordVisitor<'_>) -> Result<()> {
        let [meta, users, items] = self;
        match table {
            TableKind::Meta => meta.scan(range, visit),
            TableKind::Users => users.scan(range, visit),
            TableKind::Items => items.scan(range, visit),
        }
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
