//! Keeps in memory the shard-wide records that nearly every command reads.
//!
//! They would be most of the reads with which a replica applies a single event. Two of them do not exist in most
//! shards, so the store would search all of its levels for them.

use crate::layout::key;
use crate::state::view::{OverlayView, StateView, WriteBatch};
use docent_types::{Keyspace, Result};

/// A copy of a shard's split record, lineage, purge record, count of events and state of folding. None of these holds
/// personal data.
///
/// It stays valid only if every batch that is committed to the shard is also passed to [`Self::record_writes`].
#[derive(Debug)]
pub struct ShardWideCache {
    /// A record that does not exist is held as a deletion.
    records: WriteBatch,
}

impl ShardWideCache {
    /// Reads the records from a shard's current state.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn load(view: &dyn StateView, keyspace: Keyspace) -> Result<ShardWideCache> {
        let mut keys = vec![key::split_record(keyspace), key::lineage(keyspace)];
        if keyspace == Keyspace::Users {
            keys.extend([key::purge_record(), key::ingest_count(), key::fold_state()]);
        }
        let mut records = WriteBatch::default();
        for key in keys {
            match view.get(&key)? {
                Some(value) => records.put(key, value),
                None => records.delete(key),
            }
        }
        Ok(ShardWideCache { records })
    }

    /// Returns a view of the same state as `base`, which reads the cached records from memory.
    pub fn overlay<'a>(&'a self, base: &'a dyn StateView) -> OverlayView<'a> {
        OverlayView { base, batch: &self.records }
    }

    /// Brings the cached records to the state after `batch`.
    pub fn record_writes(&mut self, batch: &WriteBatch) {
        self.records.update_existing_keys(batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::writes::ingest_count;
    use crate::{InMemoryView, Transaction};

    #[test]
    fn cached_records_follow_writes_and_are_not_read_from_the_store() {
        let mut store = InMemoryView::default();
        let mut cache = ShardWideCache::load(&store, Keyspace::Users).unwrap();
        for _ in 0..2 {
            let view = cache.overlay(&store);
            let mut tx = Transaction::new(&view);
            ingest_count::add(&mut tx, 5).unwrap();
            tx.put(b"other".to_vec(), "value".into());
            let batch = tx.into_batch();
            cache.record_writes(&batch);
            store.commit(batch);
        }
        assert_eq!(cache.records, ShardWideCache::load(&store, Keyspace::Users).unwrap().records);
        assert_eq!(ingest_count::read(&cache.overlay(&InMemoryView::default())).unwrap(), 10);

        let mut deletion = WriteBatch::default();
        deletion.delete(key::ingest_count());
        cache.record_writes(&deletion);
        assert_eq!(ingest_count::read(&cache.overlay(&store)).unwrap(), 0);
    }
}
