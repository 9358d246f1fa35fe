//! A bounded cache of the items that were not hidden from browsers a moment ago, so that most of their events need no
//! read of an item shard. An entry that has just become wrong reveals only an item that was public.

use docent_types::{CollectionId, ItemId};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval at which the cache is emptied.
const MAX_AGE: Duration = Duration::from_secs(10);
/// The most entries. Further items are read for each batch.
const MAX_ITEMS: usize = 20_000;

/// A set of item ids that expires as a whole. All times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct PublicItems {
    item_ids: BTreeSet<(CollectionId, ItemId)>,
    expires_at: Duration,
}

impl PublicItems {
    pub(crate) fn contains(&self, collection: CollectionId, item_id: &ItemId, now: Duration) -> bool {
        now < self.expires_at && self.item_ids.contains(&(collection, item_id.clone()))
    }

    pub(crate) fn insert(&mut self, collection: CollectionId, item_id: ItemId, now: Duration) {
        if now >= self.expires_at {
            self.item_ids.clear();
            self.expires_at = now + MAX_AGE;
        }
        if self.item_ids.len() < MAX_ITEMS {
            self.item_ids.insert((collection, item_id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_expires_and_a_later_one_does_not_renew_it() {
        let [lamp, desk] = ["lamp", "desk"].map(|id| ItemId::new(id).unwrap());
        let shop = CollectionId(1);
        let mut cache = PublicItems::default();
        cache.insert(shop, lamp.clone(), Duration::ZERO);
        assert!(cache.contains(shop, &lamp, MAX_AGE / 2));
        assert!(!cache.contains(CollectionId(2), &lamp, MAX_AGE / 2));
        assert!(!cache.contains(shop, &lamp, MAX_AGE));
        cache.insert(shop, desk, MAX_AGE);
        assert!(!cache.contains(shop, &lamp, MAX_AGE));
    }
}
