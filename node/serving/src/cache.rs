//! Values solved or read for a user or item, cached until that user or item, the schema or the version changes. Derived
//! state: never replicated, never in a snapshot.

use crate::changes::Changes;
use docent_proto::internal::query::Query;
use docent_types::item::ItemState;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Cached retrieval queries by user; `None` records that the user has no query.
pub type Queries = Cache<Option<Query>>;
/// Items as they are stored; `None` where it is known that there is none.
pub type Records = Cache<Option<Arc<ItemState>>>;

/// By what something was made: of a user's events the schema's revision, and the model version; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct By {
    /// The schema revision.
    pub schema: u64,
    /// The model version.
    pub version: u64,
}

/// Memory that something takes, beside its own size.
pub trait Weigh {
    /// Bytes on the heap, roughly.
    fn heap_bytes(&self) -> usize;
}

impl<T: Weigh> Weigh for Arc<T> {
    fn heap_bytes(&self) -> usize {
        T::heap_bytes(self)
    }
}

impl Weigh for Option<Query> {
    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, Query::bytes)
    }
}

impl Weigh for Option<Arc<ItemState>> {
    fn heap_bytes(&self) -> usize {
        let Some(ItemState { item, .. }) = self.as_deref() else { return 0 };
        let texts = [&item.title, &item.description].into_iter().flatten().chain(&item.categories);
        let attributes = item.attributes.iter().map(|(key, value)| 2 * size_of::<String>() + key.len() + value.len());
        size_of::<ItemState>() + texts.map(|text| size_of::<String>() + text.len()).chain(attributes).sum::<usize>()
    }
}

/// A cache bounded by its bytes, with one entry an id: those that are asked for least leave it first.
#[derive(Debug)]
pub struct Cache<V> {
    /// Used to reject values computed from a read that predates the id's last change.
    changes: Arc<Changes>,
    /// Rises when everything is forgotten: what was made from older reads is not entered. Held while anything is entered or forgotten.
    round: Mutex<u64>,
    made: quick_cache::sync::Cache<Arc<str>, Made<V>, ByBytes>,
}

#[derive(Clone, Debug)]
struct Made<V> {
    by: By,
    value: V,
}

#[derive(Clone, Debug)]
struct ByBytes;

/// Overhead of an entry, including the allocations of its id and value.
const ENTRY_BYTES: usize = 160;

impl<V: Weigh> Weighter<Arc<str>, Made<V>> for ByBytes {
    fn weight(&self, id: &Arc<str>, made: &Made<V>) -> u64 {
        (ENTRY_BYTES + id.len() + made.value.heap_bytes()) as u64
    }
}

/// Proof of when a read began; see [`Cache::begin`].
#[derive(Clone, Copy, Debug)]
pub struct Begun {
    round: u64,
    index: u64,
}

impl<V: Clone + Weigh> Cache<V> {
    /// A cache of `bytes_max` for ids whose changes are noted in `changes` before they are forgotten here.
    pub fn new(bytes_max: u64, changes: Arc<Changes>) -> Cache<V> {
        // One part: cut into several, none would have room for the longest histories.
        let items = usize::try_from(bytes_max).unwrap_or(usize::MAX) / (4 * ENTRY_BYTES);
        let options =
            OptionsBuilder::new().shards(1).estimated_items_capacity(items).weight_capacity(bytes_max).build();
        let options = options.expect("both capacities are given");
        let made = quick_cache::sync::Cache::with_options(
            options,
            ByBytes,
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        );
        Cache { changes, round: Mutex::new(0), made }
    }

    fn round(&self) -> MutexGuard<'_, u64> {
        self.round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call before reading what is to be kept.
    pub fn begin(&self) -> Begun {
        Begun { round: *self.round(), index: self.changes.last() }
    }

    /// Returns the cached value if its schema and version match `by`.
    pub fn get(&self, id: &Arc<str>, by: By) -> Option<V> {
        self.made.get(id).filter(|made| made.by == by).map(|made| made.value)
    }

    /// Returns the cached value regardless of schema and version, for [`docent_types::sabotage::Bug::MixedVersions`].
    pub fn get_any(&self, id: &Arc<str>) -> Option<V> {
        self.made.get(id).map(|made| made.value)
    }

    /// Keeps something, unless its id changed since the read that it was made from began.
    pub fn put(&self, begun: Begun, id: Arc<str>, by: By, value: V) {
        // Held while asking: whoever notes a change afterwards finds it here and forgets it.
        let round = self.round();
        if begun.round == *round && !self.changes.has_changed(&id, begun.index) {
            self.made.insert(id, Made { by, value });
        }
    }

    /// Forgets what is kept of these.
    pub fn forget<'a>(&self, ids: impl IntoIterator<Item = &'a Arc<str>>) {
        let _held = self.round();
        ids.into_iter().for_each(|id| drop(self.made.remove(id)));
    }

    /// Forgets everything: the state did not come from the log.
    pub fn clear(&self) {
        let mut round = self.round();
        *round += 1;
        self.made.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: By = By { schema: 1, version: 1 };

    fn cache(bytes_max: u64) -> (Arc<Changes>, Queries) {
        let changes = Arc::new(Changes::new(10));
        (changes.clone(), Queries::new(bytes_max, changes))
    }

    #[test]
    fn a_query_made_before_a_change_is_not_kept() {
        let (changes, queries) = cache(10_000);
        let user: Arc<str> = "u".into();
        let begun = queries.begin();
        queries.put(begun, user.clone(), ONE, Some(Query::new(&1u8)));
        assert!(queries.get(&user, ONE).is_some());
        changes.note(1, [user.clone()]);
        queries.forget([&user]);
        assert!(queries.get(&user, ONE).is_none());
        queries.put(begun, user.clone(), ONE, Some(Query::new(&1u8)));
        assert!(queries.get(&user, ONE).is_none(), "the read began before the change");
        let begun = queries.begin();
        queries.clear();
        queries.put(begun, user.clone(), ONE, Some(Query::new(&1u8)));
        assert!(queries.get(&user, ONE).is_none(), "the read began before everything was forgotten");
        queries.put(queries.begin(), user.clone(), ONE, Some(Query::new(&1u8)));
        assert!(queries.get(&user, ONE).is_some());
        assert!(queries.get(&user, By { schema: 2, ..ONE }).is_none(), "events mean something else");
    }

    #[test]
    fn a_full_cache_keeps_to_its_bytes_and_those_who_are_asked_for() {
        let (_, queries) = cache(100_000);
        let user = |at: usize| -> Arc<str> { format!("u{at}").into() };
        for at in 0..1_000 {
            queries.put(queries.begin(), user(at), ONE, Some(Query::new(&vec![1.0f32; 64])));
            queries.get(&user(0), ONE);
        }
        assert!(queries.made.weight() <= 100_000);
        let kept = (0..1_000).filter(|at| queries.get(&user(*at), ONE).is_some()).count();
        assert!((200..=250).contains(&kept), "{kept} of 418 bytes each");
        assert!(queries.get(&user(0), ONE).is_some(), "whoever is asked for all the time");
    }
}
