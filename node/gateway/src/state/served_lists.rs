//! Counts the lists that this node has served, until a shard has confirmed them.

use docent_types::CollectionId;
use docent_types::results::{ListOrigin, ServedListBatch, ServedListCount, day_of};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The counts that are not durable yet. Their size depends on the number of scenarios, and not on the traffic.
pub struct ServedLists {
    writer: u64,
    state: Mutex<ServedListsState>,
}

#[derive(Default)]
struct ServedListsState {
    /// The lists that are in no batch yet, by day and origin.
    counts: BTreeMap<CollectionId, BTreeMap<(u32, ListOrigin), i64>>,
    /// A batch may have been applied although its write failed, so it is repeated unchanged until it is confirmed.
    unconfirmed: BTreeMap<CollectionId, ServedListBatch>,
    last_number: u64,
}

impl ServedLists {
    /// Creates empty counts. `writer` must differ from that of every other process.
    pub(crate) fn new(writer: u64) -> ServedLists {
        ServedLists { writer, state: Mutex::default() }
    }

    /// Counts a list that was served at `now_ms`, in milliseconds since 1970.
    pub fn record(&self, collection: CollectionId, origin: ListOrigin, now_ms: i64) {
        let mut state = self.state.lock();
        *state.counts.entry(collection).or_default().entry((day_of(now_ms), origin)).or_default() += 1;
    }

    /// Returns the batch that is to be written next in each collection.
    pub(crate) fn due_batches(&self) -> BTreeMap<CollectionId, ServedListBatch> {
        let mut state = self.state.lock();
        for (collection, counts) in std::mem::take(&mut state.counts) {
            if state.unconfirmed.contains_key(&collection) {
                state.counts.insert(collection, counts);
                continue;
            }
            state.last_number += 1;
            let counts = counts.into_iter().map(|((day, origin), lists)| ServedListCount { day, origin, lists });
            let batch = ServedListBatch { writer: self.writer, number: state.last_number, counts: counts.collect() };
            state.unconfirmed.insert(collection, batch);
        }
        state.unconfirmed.clone()
    }

    /// Forgets the batch with this number.
    pub(crate) fn confirm(&self, number: u64) {
        self.state.lock().unconfirmed.retain(|_, batch| batch.number != number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_repeated_until_it_is_confirmed_and_the_next_has_all_later_lists() {
        let served = ServedLists::new(7);
        let origin = ListOrigin { scenario: None, list: "popular".to_owned() };
        served.record(CollectionId::DEFAULT, origin.clone(), 0);
        let first = served.due_batches();
        served.record(CollectionId::DEFAULT, origin.clone(), 1);
        served.record(CollectionId::DEFAULT, origin, 2);
        assert_eq!(served.due_batches(), first);
        served.confirm(1);
        assert_eq!(served.due_batches()[&CollectionId::DEFAULT].counts[0].lists, 2);
        served.confirm(2);
        assert!(served.due_batches().is_empty());
    }
}
