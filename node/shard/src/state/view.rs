//! The interface between the state machines and the store. A state machine reads a [`StateView`] and produces a
//! [`WriteBatch`]; a [`Transaction`] combines the two.

use crate::layout::key;
use bytes::Bytes;
use docent_types::error::Result;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, ControlFlow};

/// Called with each key and value of a scan. `Break` stops the scan; an error stops it and is returned by it.
pub type ScanVisitor<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>>;

/// An immutable snapshot of one shard's records, ordered bytewise by key.
///
/// An error means that a read or a checksum failed. A replica that gets one while applying a command must stop.
/// Implementations must pass [`crate::state::conformance::check`].
///
/// # Examples
///
/// ```
/// use docent_shard::{InMemoryView, StateView, Transaction};
///
/// # fn main() -> docent_types::Result<()> {
/// let mut view = InMemoryView::default();
/// let mut tx = Transaction::new(&view);
/// tx.put(b"key".to_vec(), "value".into());
/// assert!(tx.contains(b"key")?);
/// assert!(!view.contains(b"key")?);
///
/// let batch = tx.into_batch();
/// view.commit(batch);
/// assert!(view.contains(b"key")?);
/// # Ok(())
/// # }
/// ```
pub trait StateView: Send + Sync {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns true if `key` has a value.
    fn contains(&self, key: &[u8]) -> Result<bool> {
        Ok(self.get(key)?.is_some())
    }

    /// Visits the records from `from` (inclusive) to `to` (exclusive) in ascending order. `None` scans to the end.
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> Result<()>;

    /// Visits the records whose keys start with `prefix`, in ascending order.
    fn scan_prefix(&self, prefix: &[u8], visit: ScanVisitor<'_>) -> Result<()> {
        self.scan(prefix, key::successor(prefix).as_deref(), visit)
    }
}

/// Writes to be committed atomically. The last write to a key wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    writes: BTreeMap<Vec<u8>, Option<Bytes>>,
}

impl WriteBatch {
    pub fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.writes.insert(key, Some(value));
    }

    /// Removes `key` if it exists.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.writes.insert(key, None);
    }

    /// Takes over the writes of `newer` to the keys that this batch already has, and ignores its other writes.
    pub(crate) fn update_existing_keys(&mut self, newer: &WriteBatch) {
        for (key, write) in &mut self.writes {
            if let Some(newer_write) = newer.writes.get(key) {
                write.clone_from(newer_write);
            }
        }
    }

    /// Returns the number of keys that are written or deleted.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the keys that are written or deleted, in order.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.writes.keys().map(Vec::as_slice)
    }

    /// Returns the writes in key order. A value of `None` is a deletion.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.writes.iter().map(|(key, value)| (key.as_slice(), value.as_deref()))
    }

    /// Returns the total size of the keys and values.
    pub fn size_bytes(&self) -> usize {
        self.writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len)).sum()
    }

    /// Returns true if the batch has no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

/// Yields the writes in key order. A value of `None` is a deletion.
impl IntoIterator for WriteBatch {
    type Item = (Vec<u8>, Option<Bytes>);
    type IntoIter = std::collections::btree_map::IntoIter<Vec<u8>, Option<Bytes>>;

    fn into_iter(self) -> Self::IntoIter {
        self.writes.into_iter()
    }
}

/// A view that sees its own writes. Many commands may share one, to be committed as one batch.
pub struct Transaction<'v> {
    base: &'v dyn StateView,
    batch: WriteBatch,
    /// Some keys of `base`, with their values there.
    prefetched: Vec<(Vec<u8>, Option<Bytes>)>,
}

impl<'v> Transaction<'v> {
    /// Starts an empty transaction on top of `base`.
    pub fn new(base: &'v dyn StateView) -> Transaction<'v> {
        Transaction { base, batch: WriteBatch::default(), prefetched: Vec::new() }
    }

    /// Reads a few keys from the base view once, because they will be read often. It forgets the previous ones.
    pub(crate) fn prefetch(&mut self, keys: impl IntoIterator<Item = Vec<u8>>) -> Result<()> {
        let read = |key: Vec<u8>| self.base.get(&key).map(|value| (key, value));
        self.prefetched = keys.into_iter().map(read).collect::<Result<_>>()?;
        Ok(())
    }

    /// Adds a key to the prefetched ones, unless there are none or many.
    pub(crate) fn prefetch_also(&mut self, key: Vec<u8>) -> Result<()> {
        /// Every read searches them.
        const MAX_PREFETCHED: usize = 8;
        if (1..MAX_PREFETCHED).contains(&self.prefetched.len())
            && self.prefetched.iter().all(|(known, _)| *known != key)
        {
            let value = self.base.get(&key)?;
            self.prefetched.push((key, value));
        }
        Ok(())
    }

    /// Returns the writes made so far.
    pub fn batch(&self) -> &WriteBatch {
        &self.batch
    }

    /// Returns the value of `key`, and whether the key exists in the base view.
    pub fn get_with_base_presence(&self, key: &[u8]) -> Result<(Option<Bytes>, bool)> {
        match self.batch.writes.get(key) {
            Some(write) => Ok((write.clone(), self.base.contains(key)?)),
            None => {
                let value = self.base.get(key)?;
                let is_in_base = value.is_some();
                Ok((value, is_in_base))
            }
        }
    }

    pub fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.batch.put(key, value);
    }

    /// Removes `key` if it exists.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.batch.delete(key);
    }

    /// Sets `key` if it has no value, and returns whether it did.
    ///
    /// A caller that knows that the base view lacks the key can pass `may_be_in_base = false` to save a read.
    pub fn put_if_absent(&mut self, key: Vec<u8>, may_be_in_base: bool, value: impl FnOnce() -> Bytes) -> Result<bool> {
        match self.batch.writes.entry(key) {
            Entry::Occupied(mut entry) => {
                if entry.get().is_some() {
                    return Ok(false);
                }
                entry.insert(Some(value()));
            }
            Entry::Vacant(entry) => {
                if may_be_in_base && self.base.contains(entry.key())? {
                    return Ok(false);
                }
                entry.insert(Some(value()));
            }
        }
        Ok(true)
    }

    /// Removes all keys that begin with `prefix`.
    pub fn delete_prefix(&mut self, prefix: &[u8]) -> Result<()> {
        let mut keys = Vec::new();
        self.scan_prefix(prefix, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        for key in keys {
            self.delete(key);
        }
        Ok(())
    }

    pub fn into_batch(self) -> WriteBatch {
        self.batch
    }

    fn overlay(&self) -> OverlayView<'_> {
        OverlayView { base: self.base, batch: &self.batch }
    }
}

impl StateView for Transaction<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match self.prefetched.iter().find(|(prefetched_key, _)| prefetched_key == key) {
            Some((_, base_value)) => Ok(self.batch.writes.get(key).unwrap_or(base_value).clone()),
            None => self.overlay().get(key),
        }
    }

    fn contains(&self, key: &[u8]) -> Result<bool> {
        self.overlay().contains(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> Result<()> {
        self.overlay().scan(from, to, visit)
    }
}

/// A view that shows a batch of uncommitted writes on top of a base view.
#[derive(Clone, Copy)]
pub struct OverlayView<'a> {
    pub base: &'a dyn StateView,
    /// The writes, which take precedence over `base`.
    pub batch: &'a WriteBatch,
}

impl StateView for OverlayView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match self.batch.writes.get(key) {
            Some(write) => Ok(write.clone()),
            None => self.base.get(key),
        }
    }

    fn contains(&self, key: &[u8]) -> Result<bool> {
        match self.batch.writes.get(key) {
            Some(write) => Ok(write.is_some()),
            None => self.base.contains(key),
        }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> Result<()> {
        if to.is_some_and(|to| from >= to) {
            return Ok(());
        }
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        let mut writes = self.batch.writes.range::<[u8], _>((Bound::Included(from), upper)).peekable();

        // Merge the two sorted sequences. Where both have a key, the write wins.
        let mut is_stopped = false;
        self.base.scan(from, to, &mut |key, base_value| {
            while let Some((written_key, write)) = writes.next_if(|(written_key, _)| written_key.as_slice() < key) {
                if let Some(value) = write
                    && visit(written_key, value)?.is_break()
                {
                    is_stopped = true;
                    return Ok(ControlFlow::Break(()));
                }
            }
            let flow = match writes.next_if(|(written_key, _)| written_key.as_slice() == key) {
                Some((_, None)) => ControlFlow::Continue(()),
                Some((_, Some(value))) => visit(key, value)?,
                None => visit(key, base_value)?,
            };
            is_stopped = flow.is_break();
            Ok(flow)
        })?;
        if is_stopped {
            return Ok(());
        }

        // The remaining writes sort after the last key of the base.
        for (key, write) in writes {
            if let Some(value) = write
                && visit(key, value)?.is_break()
            {
                break;
            }
        }
        Ok(())
    }
}

/// An in-memory [`StateView`] for tests and temporary copies. Real stores are compared with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InMemoryView {
    records: BTreeMap<Vec<u8>, Bytes>,
}

impl InMemoryView {
    /// Applies the writes.
    pub fn commit(&mut self, batch: WriteBatch) {
        for (key, write) in batch {
            match write {
                Some(value) => self.records.insert(key, value),
                None => self.records.remove(&key),
            };
        }
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns true if there are no keys.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

impl StateView for InMemoryView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.records.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: ScanVisitor<'_>) -> Result<()> {
        let is_before_end = |key: &[u8]| to.is_none_or(|to| key < to);
        let from = (Bound::Included(from), Bound::Unbounded);
        for (key, value) in self.records.range::<[u8], _>(from).take_while(|(key, _)| is_before_end(key)) {
            if visit(key, value)?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::conformance;

    struct Fake(InMemoryView);

    impl conformance::StoreUnderTest for Fake {
        fn commit(&mut self, batch: WriteBatch) {
            self.0.commit(batch);
        }
        fn view(&self) -> Box<dyn StateView + '_> {
            Box::new(self.0.clone())
        }
    }

    #[test]
    fn the_in_memory_view_passes_the_conformance_suite() {
        conformance::check(&mut Fake(InMemoryView::default()));
    }
}
