//! Values solved or read for a user or item, cached until that user or item, the schema or the version changes. Derived
//! state: never replicated, never in a snapshot.

use crate::change_tracker::ChangeTracker;
use docent_proto::internal::query::EncodedQuery;
use docent_types::item::ItemState;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Cached retrieval queries by user; `None` records that the user has no query.
pub type QueryCache = VersionedCache<Option<EncodedQuery>>;
/// Items as they are stored; `None` where it is known that there is none.
pub type ItemRecordCache = VersionedCache<Option<Arc<ItemState>>>;

/// By what something was made: of a user's events the schema's revision, and the model version; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheVersion {
    /// The schema revision.
    pub schema_revision: u64,
    /// The model version.
    pub model_version: u64,
}

/// Memory that something takes, beside its own size.
pub trait HeapSize {
    /// Bytes on the heap, roughly.
    fn heap_bytes(&self) -> usize;
}

impl<T: HeapSize> HeapSize for Arc<T> {
    fn heap_bytes(&self) -> usize {
        T::heap_bytes(self)
    }
}

impl HeapSize for Option<EncodedQuery> {
    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, EncodedQuery::size_bytes)
    }
}

impl HeapSize for Option<Arc<ItemState>> {
    fn heap_bytes(&self) -> usize {
        let Some(ItemState { item, .. }) = self.as_deref() else { return 0 };
        let texts = [&item.title, &item.description].into_iter().flatten().chain(&item.categories);
        let attributes = item.attributes.iter().map(|(key, value)| 2 * size_of::<String>() + key.len() + value.len());
        size_of::<ItemState>() + texts.map(|text| size_of::<String>() + text.len()).chain(attributes).sum::<usize>()
    }
}

/// A cache bounded by its bytes, with one entry an id: those that are asked for least leave it first.
#[derive(Debug)]
pub struct VersionedCache<V> {
    /// Used to reject values computed from a read that predates the id's last change.
    changes: Arc<ChangeTracker>,
    /// Rises when everything is forgotten: what was made from older reads is not entered. Held while anything is entered or forgotten.
    generation: Mutex<u64>,
    entries: quick_cache::sync::Cache<Arc<str>, VersionedEntry<V>, EntryWeighter>,
}

#[derive(Clone, Debug)]
struct VersionedEntry<V> {
    version: CacheVersion,
    value: V,
}

#[derive(Clone, Debug)]
struct EntryWeighter;

/// Overhead of an entry, including the allocations of its id and value.
const ENTRY_OVERHEAD_BYTES: usize = 160;

impl<V: HeapSize> Weighter<Arc<str>, VersionedEntry<V>> for EntryWeighter {
    fn weight(&self, id: &Arc<str>, made: &VersionedEntry<V>) -> u64 {
        (ENTRY_OVERHEAD_BYTES + id.len() + made.value.heap_bytes()) as u64
    }
}

/// Proof of when a read began; see [`Cache::begin`].
#[derive(Clone, Copy, Debug)]
pub struct CacheReadToken {
    generation: u64,
    log_index: u64,
}

impl<V: Clone + HeapSize> VersionedCache<V> {
    /// A cache of `bytes_max` for ids whose changes are noted in `changes` before they are forgotten here.
    pub fn new(bytes_max: u64, changes: Arc<ChangeTracker>) -> VersionedCache<V> {
        // One part: cut into several, none would have room for the longest histories.
        let items = usize::try_from(bytes_max).unwrap_or(usize::MAX) / (4 * ENTRY_OVERHEAD_BYTES);
        let options =
            OptionsBuilder::new().shards(1).estimated_items_capacity(items).weight_capacity(bytes_max).build();
        let options = options.expect("both capacities are given");
        let made = quick_cache::sync::Cache::with_options(
            options,
            EntryWeighter,
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        );
        VersionedCache { changes, generation: Mutex::new(0), entries: made }
    }

    fn lock_generation(&self) -> MutexGuard<'_, u64> {
        self.generation.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call before reading what is to be kept.
    pub fn start_read(&self) -> CacheReadToken {
        CacheReadToken { generation: *self.lock_generation(), log_index: self.changes.last_recorded_index() }
    }

    /// Returns the cached value if its schema and version match `by`.
    pub fn get(&self, id: &Arc<str>, by: CacheVersion) -> Option<V> {
        self.entries.get(id).filter(|made| made.version == by).map(|made| made.value)
    }

    /// Returns the cached value regardless of schema and version, for [`docent_types::sabotage::Bug::MixedVersions`].
    pub fn get_ignoring_version(&self, id: &Arc<str>) -> Option<V> {
        self.entries.get(id).map(|made| made.value)
    }

    /// Keeps something, unless its id changed since the read that it was made from began.
    pub fn put(&self, begun: CacheReadToken, id: Arc<str>, by: CacheVersion, value: V) {
        // Held while asking: whoever notes a change afterwards finds it here and forgets it.
        let round = self.lock_generation();
        if begun.generation == *round && !self.changes.has_changed_since(&id, begun.log_index) {
            self.entries.insert(id, VersionedEntry { version: by, value });
        }
    }

    /// Forgets what is kept of these.
    pub fn invalidate<'a>(&self, ids: impl IntoIterator<Item = &'a Arc<str>>) {
        let _held = self.lock_generation();
        ids.into_iter().for_each(|id| drop(self.entries.remove(id)));
    }

    /// Forgets everything: the state did not come from the log.
    pub fn clear(&self) {
        let mut round = self.lock_generation();
        *round += 1;
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: CacheVersion = CacheVersion { schema_revision: 1, model_version: 1 };

    fn cache(bytes_max: u64) -> (Arc<ChangeTracker>, QueryCache) {
        let changes = Arc::new(ChangeTracker::new(10));
        (changes.clone(), QueryCache::new(bytes_max, changes))
    }

    #[test]
    fn a_query_made_before_a_change_is_not_kept() {
        let (changes, queries) = cache(10_000);
        let user: Arc<str> = "u".into();
        let begun = queries.start_read();
        queries.put(begun, user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(queries.get(&user, ONE).is_some());
        changes.record(1, [user.clone()]);
        queries.invalidate([&user]);
        assert!(queries.get(&user, ONE).is_none());
        queries.put(begun, user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(queries.get(&user, ONE).is_none(), "the read began before the change");
        let begun = queries.start_read();
        queries.clear();
        queries.put(begun, user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(queries.get(&user, ONE).is_none(), "the read began before everything was forgotten");
        queries.put(queries.start_read(), user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(queries.get(&user, ONE).is_some());
        assert!(queries.get(&user, CacheVersion { schema_revision: 2, ..ONE }).is_none(), "events mean something else");
    }

    #[test]
    fn a_full_cache_keeps_to_its_bytes_and_those_who_are_asked_for() {
        let (_, queries) = cache(100_000);
        let user = |at: usize| -> Arc<str> { format!("u{at}").into() };
        for at in 0..1_000 {
            queries.put(queries.start_read(), user(at), ONE, Some(EncodedQuery::new(&vec![1.0f32; 64])));
            queries.get(&user(0), ONE);
        }
        assert!(queries.entries.weight() <= 100_000);
        let kept = (0..1_000).filter(|at| queries.get(&user(*at), ONE).is_some()).count();
        assert!((200..=250).contains(&kept), "{kept} of 418 bytes each");
        assert!(queries.get(&user(0), ONE).is_some(), "whoever is asked for all the time");
    }
}
