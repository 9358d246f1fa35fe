//! Caches values computed or read for a user or an item, until that user or item, the schema or the model version
//! changes. The caches are derived state, and are neither replicated nor part of a snapshot.

use crate::algorithm::UserFeedback;
use crate::change_tracker::ChangeTracker;
use docent_feedback::Interaction;
use docent_proto::internal::query::EncodedQuery;
use docent_types::item::ItemState;
use docent_types::{SLOTS, SlotRange};
use parking_lot::Mutex;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Cached item records; `None` records that the item does not exist.
pub type ItemRecordCache = VersionedCache<Option<Arc<ItemState>>>;

/// Hashes a user's feedback without its vector. The hash is valid only within this process.
pub fn hash_feedback(feedback: &UserFeedback) -> u64 {
    // The patterns name every field, so that a new one cannot be forgotten.
    let UserFeedback { liked, disliked, attribute_features, user_vector: _ } = feedback;
    let mut hasher = DefaultHasher::new();
    (attribute_features, liked.len()).hash(&mut hasher);
    for interaction in liked.iter().chain(disliked) {
        let Interaction { item_id, confidence, last_ms, session, is_purchased, earlier_likes } = interaction;
        (item_id.as_str(), confidence.to_bits(), last_ms, session, is_purchased, earlier_likes.len()).hash(&mut hasher);
        for like in earlier_likes {
            (like.time_ms, like.session).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// The schema revision and model version with which a value was computed. Each is 0 if the value does not depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheVersion {
    /// The schema revision.
    pub schema_revision: u64,
    /// The model version.
    pub model_version: u64,
}

/// Estimates the memory that a value owns in addition to its inline size.
pub trait HeapSize {
    /// Returns the approximate number of bytes on the heap.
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
        let text_bytes: usize = texts.map(|text| size_of::<String>() + text.len()).sum();
        let attribute_bytes: usize =
            item.attributes.iter().map(|(key, value)| 2 * size_of::<String>() + key.len() + value.len()).sum();
        size_of::<ItemState>() + text_bytes + attribute_bytes
    }
}

/// The memory of all of a node's caches of one kind. It evicts rarely used entries first, whichever cache they are in,
/// so an idle collection takes nothing from a busy one.
#[derive(Debug)]
pub struct CachePool<V> {
    max_bytes: u64,
    /// The sum of the shares of the caches that are in use. The pool holds no more than that either.
    claimed_bytes: Mutex<u64>,
    next_cache_number: AtomicU64,
    entries: quick_cache::sync::Cache<PoolKey, VersionedEntry<V>, EntryWeighter>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct PoolKey {
    cache_number: u64,
    id: Arc<str>,
}

/// One replica's cache, with one entry for each id.
#[derive(Debug)]
pub struct VersionedCache<V: Clone + HeapSize> {
    pool: Arc<CachePool<V>>,
    number: u64,
    /// The bytes by which the pool may grow while this cache is in use.
    share_bytes: u64,
    /// The record of changed ids. It is used to reject a value that was computed from a read before its id's last
    /// change.
    changes: Arc<ChangeTracker>,
    /// The lock is held during every insertion and invalidation.
    state: Mutex<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    /// Incremented when the cache is cleared, so that values from earlier reads are rejected.
    generation: u64,
    /// Whether anything was inserted in this generation.
    is_in_use: bool,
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

impl<V: HeapSize> Weighter<PoolKey, VersionedEntry<V>> for EntryWeighter {
    fn weight(&self, key: &PoolKey, entry: &VersionedEntry<V>) -> u64 {
        (ENTRY_OVERHEAD_BYTES + key.id.len() + entry.value.heap_bytes()) as u64
    }
}

/// Marks the moment at which a read started; see [`VersionedCache::start_read`].
#[derive(Clone, Copy, Debug)]
pub struct CacheReadToken {
    generation: u64,
    log_index: u64,
}

impl<V: Clone + HeapSize> CachePool<V> {
    /// Creates a pool of at most `max_bytes`.
    pub fn new(max_bytes: u64) -> Arc<CachePool<V>> {
        let estimated_entries = usize::try_from(max_bytes).unwrap_or(usize::MAX) / (4 * ENTRY_OVERHEAD_BYTES);
        // If the capacity were split among several cache shards, none of them would fit the longest histories.
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(estimated_entries)
            .weight_capacity(max_bytes)
            .build()
            .expect("both capacities are given");
        let entries = quick_cache::sync::Cache::with_options(
            options,
            EntryWeighter,
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        );
        Arc::new(CachePool { max_bytes, claimed_bytes: Mutex::new(0), next_cache_number: AtomicU64::new(0), entries })
    }

    /// Creates the cache of a shard. A change must be recorded in `changes` before it is invalidated in the cache.
    pub fn new_cache(self: &Arc<Self>, slots: SlotRange, changes: Arc<ChangeTracker>) -> VersionedCache<V> {
        VersionedCache {
            pool: self.clone(),
            number: self.next_cache_number.fetch_add(1, Ordering::Relaxed),
            share_bytes: self.max_bytes / u64::from(SLOTS) * u64::from(slots.end - slots.first),
            changes,
            state: Mutex::default(),
        }
    }

    /// Returns the estimated size of all entries.
    pub fn used_bytes(&self) -> u64 {
        self.entries.weight()
    }

    fn update_claims(&self, update: impl FnOnce(u64) -> u64) {
        let mut claimed_bytes = self.claimed_bytes.lock();
        *claimed_bytes = update(*claimed_bytes);
        // At a capacity of zero, the library would forget how many evicted keys it should remember.
        if *claimed_bytes > 0 {
            self.entries.set_capacity(self.max_bytes.min(*claimed_bytes));
        }
    }
}

impl<V: Clone + HeapSize> Drop for VersionedCache<V> {
    fn drop(&mut self) {
        self.clear();
    }
}

impl<V: Clone + HeapSize> VersionedCache<V> {
    fn key(&self, id: Arc<str>) -> PoolKey {
        PoolKey { cache_number: self.number, id }
    }

    /// Returns the token for [`VersionedCache::put`]. Call it before reading the data from which the value is computed.
    pub fn start_read(&self) -> CacheReadToken {
        CacheReadToken { generation: self.state.lock().generation, log_index: self.changes.last_recorded_index() }
    }

    /// Returns the cached value if it was computed with this schema revision and model version.
    pub fn get(&self, id: &Arc<str>, version: CacheVersion) -> Option<V> {
        self.pool.entries.get(&self.key(id.clone())).filter(|entry| entry.version == version).map(|entry| entry.value)
    }

    /// Caches a value, unless its id has changed or the cache was cleared since `token` was taken.
    pub fn put(&self, token: CacheReadToken, id: Arc<str>, version: CacheVersion, value: V) {
        // The lock covers both the check and the insertion, so a change recorded after the check still removes the
        // entry.
        let mut state = self.state.lock();
        if token.generation != state.generation || self.changes.has_changed_since(&id, token.log_index) {
            return;
        }
        self.insert(&mut state, id, version, value);
    }

    /// Returns the cached value of this version, or else caches a new one. No invalidation runs beside `create`.
    pub(crate) fn get_or_insert(&self, id: &Arc<str>, version: CacheVersion, create: impl FnOnce() -> V) -> V {
        let mut state = self.state.lock();
        if let Some(value) = self.get(id, version) {
            return value;
        }
        let value = create();
        self.insert(&mut state, id.clone(), version, value.clone());
        value
    }

    /// Replaces the value of an id, if it has one, or removes it if `change` returns `None`. That counts as no use.
    pub(crate) fn update(&self, id: &Arc<str>, change: impl FnOnce(V) -> Option<V>) {
        let state = self.state.lock();
        if !state.is_in_use {
            return;
        }
        let key = self.key(id.clone());
        let Some(VersionedEntry { version, value }) = self.pool.entries.peek(&key) else { return };
        match change(value) {
            Some(value) => {
                // This fails if the entry has just been evicted.
                let _ = self.pool.entries.replace(key, VersionedEntry { version, value }, true);
            }
            None => {
                self.pool.entries.remove(&key);
            }
        }
    }

    fn insert(&self, state: &mut CacheState, id: Arc<str>, version: CacheVersion, value: V) {
        if !state.is_in_use {
            state.is_in_use = true;
            self.pool.update_claims(|bytes| bytes.saturating_add(self.share_bytes));
        }
        self.pool.entries.insert(self.key(id), VersionedEntry { version, value });
    }

    /// Removes the entries of these ids.
    pub fn invalidate<'a>(&self, ids: impl IntoIterator<Item = &'a Arc<str>>) {
        let state = self.state.lock();
        if !state.is_in_use {
            return;
        }
        for id in ids {
            self.pool.entries.remove(&self.key(id.clone()));
        }
    }

    /// Removes all entries. Call it when the state was replaced without going through the log, as by a snapshot.
    pub fn clear(&self) {
        let mut state = self.state.lock();
        state.generation += 1;
        if state.is_in_use {
            state.is_in_use = false;
            self.pool.entries.retain(|key, _| key.cache_number != self.number);
            self.pool.update_claims(|bytes| bytes.saturating_sub(self.share_bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_feedback::UserHistoryView;
    use docent_types::ItemId;
    use docent_types::query::EventSignal;

    const ALL_SLOTS: SlotRange = SlotRange { first: 0, end: SLOTS };
    const ONE: CacheVersion = CacheVersion { schema_revision: 1, model_version: 1 };

    fn cache(max_bytes: u64) -> (Arc<ChangeTracker>, VersionedCache<Option<EncodedQuery>>) {
        let changes = Arc::new(ChangeTracker::new(10));
        (changes.clone(), CachePool::new(max_bytes).new_cache(ALL_SLOTS, changes))
    }

    #[test]
    fn the_caches_of_a_pool_share_its_memory_but_not_their_entries() {
        let (changes, busy) = cache(100_000);
        let others: Vec<_> = (0..50).map(|_| busy.pool.new_cache(ALL_SLOTS, changes.clone())).collect();
        for other in &others {
            assert!(other.get(&"u".into(), ONE).is_none());
            other.put(other.start_read(), "u".into(), ONE, None);
        }
        for number in 0..1_000 {
            busy.put(busy.start_read(), format!("u{number}").into(), ONE, None);
        }
        let pool = busy.pool.clone();
        assert!((90_000..=100_000).contains(&pool.entries.weight()));
        drop(busy);
        assert!(pool.entries.len() <= others.len());
    }

    /// Hashes the feedback of events on one item, each a weight and a time.
    fn hash_of_events(events: &[(f32, i64)]) -> u64 {
        let mut signals = Vec::new();
        for &(weight, timestamp_ms) in events {
            let item_id = ItemId::new("lamp").unwrap();
            signals.push(EventSignal { item_id, weight, timestamp_ms, is_purchase: false });
        }
        let history = UserHistoryView::from_signals(&signals).unwrap();
        hash_feedback(&UserFeedback::from_newest(history.positives, history.negatives, 10))
    }

    #[test]
    fn likes_and_dislikes_outdate_a_query_and_neutral_events_do_not() {
        let like = (1.0, 5);
        assert_eq!(hash_of_events(&[like, (0.0, 6)]), hash_of_events(&[like]));
        for event in [(1.0, 4), (1.0, 6), (2.0, 5), (-1.0, 5)] {
            assert_ne!(hash_of_events(&[like, event]), hash_of_events(&[like]), "{event:?}");
        }
    }

    #[test]
    fn a_pending_event_counts_like_a_stored_one_and_only_once() {
        let like = (1.0, 5);
        let next_day_ms = 86_400_000;
        for events in
            [[like, (2.0, next_day_ms)], [like, (-1.0, 5)], [(-1.0, 5), like], [(-1.0, 4), like], [like, (0.0, 6)]]
        {
            let mut feedback = UserFeedback::default();
            for (weight, timestamp_ms) in events.repeat(2) {
                let item_id = ItemId::new("lamp").unwrap();
                feedback.add_pending_event(&EventSignal { item_id, weight, timestamp_ms, is_purchase: false });
            }
            assert_eq!(hash_feedback(&feedback), hash_of_events(&events), "{events:?}");
        }
    }

    #[test]
    fn a_value_read_before_a_change_is_not_cached() {
        let (changes, queries) = cache(10_000);
        let user: Arc<str> = "u".into();
        let token = queries.start_read();
        queries.put(token, user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(queries.get(&user, ONE).is_some());
        changes.record(1, [user.clone()]);
        queries.invalidate([&user]);
        assert!(queries.get(&user, ONE).is_none());
        queries.put(token, user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(queries.get(&user, ONE).is_none(), "a read that began before the change should not be cached");
        let token = queries.start_read();
        queries.clear();
        queries.put(token, user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(
            queries.get(&user, ONE).is_none(),
            "a read that began before the cache was cleared should not be cached"
        );
        queries.put(queries.start_read(), user.clone(), ONE, Some(EncodedQuery::new(&1u8)));
        assert!(queries.get(&user, ONE).is_some());
        assert!(
            queries.get(&user, CacheVersion { schema_revision: 2, ..ONE }).is_none(),
            "an entry from an earlier schema revision should not be returned"
        );
    }

    #[test]
    fn a_full_cache_stays_within_its_size_and_keeps_frequently_read_entries() {
        let (_, queries) = cache(100_000);
        let user = |number: usize| -> Arc<str> { format!("u{number}").into() };
        for number in 0..1_000 {
            queries.put(queries.start_read(), user(number), ONE, Some(EncodedQuery::new(&vec![1.0f32; 64])));
            queries.get(&user(0), ONE);
        }
        assert!(queries.pool.entries.weight() <= 100_000);
        let kept = (0..1_000).filter(|number| queries.get(&user(*number), ONE).is_some()).count();
        assert!(
            (200..=250).contains(&kept),
            "{kept} entries of 418 bytes are cached, which does not match the cache's capacity"
        );
        assert!(queries.get(&user(0), ONE).is_some(), "a frequently requested user should stay cached");
    }
}
