//! Reuses the results of a node's model searches when a request is repeated.
//!
//! The key is a digest of everything that a search is given. A user's new event changes the query and a block changes
//! the exclusions, so nothing has to tell this cache about users. The key also contains a generation, which the item
//! table advances when an item appears, disappears or changes in a way that a model reads. Entries of earlier
//! generations are never found again, and expire.

use crate::algorithm::{RetrievalRequest, Retriever};
use crate::index::ModelIndex;
use docent_index::{ItemSubset, ScoredItem};
use docent_runtime::Deadline;
use docent_types::{ItemId, Result};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The size of a new cache, until the node gives it a share of its memory budget.
const INITIAL_MAX_BYTES: usize = 4 << 20;
/// The memory of an entry apart from its hits, whose ids it shares with the index.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// How long a result is reused. Its scores miss this much of the ageing of items and of other users' likes.
const MAX_AGE_MS: u64 = 60_000;
/// In a catalog with fewer likes, a single one can reorder a list, so every change of the counts invalidates results.
const MIN_LIKES_TO_LAG: u64 = 100_000;
/// In a larger catalog, results are invalidated once its likes have changed by one part in this many.
const LIKES_PER_IGNORED_LIKE: u64 = 1_000;

type SearchDigest = [u8; blake3::OUT_LEN];

#[derive(Clone, Copy)]
struct SearchKey {
    digest: SearchDigest,
    /// The query's time in Unix milliseconds, or 0 if it has none. It is not part of the digest.
    request_ms: i64,
}

#[derive(Debug)]
struct CachedHits {
    hits: Arc<[ScoredItem]>,
    request_ms: i64,
    expiry: Deadline,
}

/// An insertion in the order of eviction. If its entry has been replaced, it evicts the replacement early.
#[derive(Debug)]
struct EvictionQueueEntry {
    digest: SearchDigest,
    bytes: usize,
    expiry: Deadline,
}

/// The recent results of one item table. They all live equally long, so the oldest is evicted first.
#[derive(Debug)]
pub(crate) struct SearchCache {
    max_age: Duration,
    state: Mutex<SearchCacheState>,
}

#[derive(Debug, Default)]
struct SearchCacheState {
    generation: u64,
    entries: HashMap<SearchDigest, CachedHits, foldhash::fast::RandomState>,
    queue: VecDeque<EvictionQueueEntry>,
    bytes: usize,
    max_bytes: usize,
    /// The catalog's likes when the counts last invalidated the results.
    catalog_likes: u64,
    /// Whether the counts have changed since then.
    has_ignored_counts: bool,
}

impl SearchCacheState {
    fn evict_excess(&mut self) {
        while self.bytes > self.max_bytes {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(oldest) = self.queue.pop_front() {
            self.bytes -= oldest.bytes;
            self.entries.remove(&oldest.digest);
        }
    }
}

impl SearchCache {
    pub(crate) fn new() -> SearchCache {
        let state = SearchCacheState { max_bytes: INITIAL_MAX_BYTES, ..SearchCacheState::default() };
        SearchCache { max_age: Duration::from_millis(MAX_AGE_MS), state: Mutex::new(state) }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// Makes all results so far unreachable, and those of running searches too. Call it after changing the indexes.
    pub(crate) fn invalidate(&self) {
        self.state.lock().generation += 1;
    }

    /// Records a round of refreshing the counts, after which the whole catalog has `catalog_likes`.
    ///
    /// The counts of a busy site change in every round, so small changes are ignored. A round without changes makes up
    /// for that, so that replicas agree as soon as the events stop.
    pub(crate) fn record_count_round(&self, has_changes: bool, catalog_likes: u64) {
        let mut state = self.state.lock();
        let is_small_change = catalog_likes >= MIN_LIKES_TO_LAG
            && catalog_likes.abs_diff(state.catalog_likes) < catalog_likes / LIKES_PER_IGNORED_LIKE;
        if has_changes && is_small_change {
            state.has_ignored_counts = true;
        } else if has_changes || state.has_ignored_counts {
            state.generation += 1;
            state.catalog_likes = catalog_likes;
            state.has_ignored_counts = false;
        }
    }

    /// Frees the entries that are too old to be used.
    pub(crate) fn remove_expired(&self) {
        let mut state = self.state.lock();
        while state.queue.front().is_some_and(|oldest| oldest.expiry.has_passed()) {
            state.evict_oldest();
        }
        if state.queue.is_empty() {
            state.queue.shrink_to_fit();
            state.entries.shrink_to_fit();
        }
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.state.lock().bytes as u64
    }

    pub(crate) fn set_max_bytes(&self, max_bytes: u64) {
        let mut state = self.state.lock();
        state.max_bytes = max_bytes as usize;
        state.evict_excess();
    }

    fn find(&self, key: SearchKey) -> Option<Arc<[ScoredItem]>> {
        let state = self.state.lock();
        let entry = state.entries.get(&key.digest)?;
        // A request may state any time, so its time is compared as well as the clock.
        if entry.expiry.has_passed() || entry.request_ms.abs_diff(key.request_ms) >= MAX_AGE_MS {
            return None;
        }
        Some(entry.hits.clone())
    }

    fn get(&self, key: SearchKey) -> Option<Vec<ScoredItem>> {
        let hits = self.find(key)?;
        metrics::counter!("docent_search_cache_lookups_total", "outcome" => "hit").increment(1);
        Some(hits.to_vec())
    }

    fn insert(&self, key: SearchKey, hits: &[ScoredItem]) {
        metrics::counter!("docent_search_cache_lookups_total", "outcome" => "miss").increment(1);
        let bytes = ENTRY_OVERHEAD_BYTES + size_of_val(hits);
        let expiry = Deadline::after(self.max_age);
        let entry = CachedHits { hits: hits.into(), request_ms: key.request_ms, expiry };

        let mut state = self.state.lock();
        state.entries.insert(key.digest, entry);
        state.queue.push_back(EvictionQueueEntry { digest: key.digest, bytes, expiry });
        state.bytes += bytes;
        state.evict_excess();
    }
}

/// A version's index whose searches go through the cache.
pub(crate) struct CachingSearcher<'a> {
    pub(crate) cache: &'a SearchCache,
    /// The cache's generation from before `index` was looked up.
    pub(crate) generation: u64,
    pub(crate) version: u64,
    pub(crate) index: Arc<ModelIndex>,
}

impl CachingSearcher<'_> {
    pub(crate) fn retriever(&self) -> &dyn Retriever {
        self.index.retriever()
    }

    /// Returns true if [`Self::search`] would reuse a result now.
    pub(crate) fn has_result(&self, search: &RetrievalRequest<'_>, n: usize) -> bool {
        self.cache.find(self.key(search, n, None)).is_some()
    }

    /// Like [`Retriever::search`]. The searches that are not cached still run as one batch.
    pub(crate) fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let mut results = Vec::with_capacity(searches.len());
        let mut missed_searches = Vec::new();
        let mut missed_keys = Vec::new();
        for (position, search) in searches.iter().enumerate() {
            let key = self.key(search, n, None);
            let cached = self.cache.get(key);
            if cached.is_none() {
                missed_searches.push(*search);
                missed_keys.push((position, key));
            }
            results.push(Ok(cached.unwrap_or_default()));
        }
        if missed_searches.is_empty() {
            return results;
        }

        for ((position, key), result) in missed_keys.into_iter().zip(self.index.search(&missed_searches, n)) {
            if let Ok(hits) = &result {
                self.cache.insert(key, hits);
            }
            results[position] = result;
        }
        results
    }

    /// Like [`Retriever::candidate_log_odds`].
    pub(crate) fn candidate_log_odds(
        &self,
        search: &RetrievalRequest<'_>,
        n: usize,
        proposed: &[&str],
    ) -> Result<Vec<ScoredItem>> {
        // The order of the proposals follows the click rates, and changes more often than their set.
        let mut sorted = proposed.to_vec();
        sorted.sort_unstable();
        let key = self.key(search, n, Some(sorted.as_slice()));
        if let Some(candidates) = self.cache.get(key) {
            return Ok(candidates);
        }
        let candidates = self.retriever().candidate_log_odds(search, n, proposed)?;
        self.cache.insert(key, &candidates);
        Ok(candidates)
    }

    /// Digests a search. Clients choose parts of it, so the hash is cryptographic and each part has its length.
    fn key(&self, search: &RetrievalRequest<'_>, n: usize, proposed: Option<&[&str]>) -> SearchKey {
        let RetrievalRequest { query, exclude, seen_fingerprints, allowed_items, sufficient_score: _ } = *search;
        let time = self.retriever().query_time(query).unwrap_or_default();
        let mut hasher = blake3::Hasher::new();
        let numbers = [
            self.generation,
            self.version,
            n as u64,
            allowed_items.map_or(0, ItemSubset::id),
            u64::from(proposed.is_some()),
            exclude.len() as u64,
            seen_fingerprints.len() as u64,
        ];
        for number in numbers.iter().chain(seen_fingerprints) {
            hasher.update(&number.to_le_bytes());
        }
        // Most of the bytes are here. BLAKE3 processes more chunks in parallel if nothing precedes them.
        hasher.update(blake3::hash(&query.as_bytes()[..time.byte_range.start]).as_bytes());
        hash_with_length(&mut hasher, &query.as_bytes()[time.byte_range.end..]);
        for id in exclude.iter().map(ItemId::as_str) {
            hash_with_length(&mut hasher, id.as_bytes());
        }
        for id in proposed.unwrap_or_default() {
            hash_with_length(&mut hasher, id.as_bytes());
        }
        SearchKey { digest: *hasher.finalize().as_bytes(), request_ms: time.request_ms }
    }
}

fn hash_with_length(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&bytes.len().to_le_bytes());
    hasher.update(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8, request_ms: i64) -> SearchKey {
        SearchKey { digest: [number; blake3::OUT_LEN], request_ms }
    }

    #[test]
    fn a_full_cache_evicts_its_oldest_results() {
        let cache = SearchCache::new();
        cache.set_max_bytes(2 * ENTRY_OVERHEAD_BYTES as u64);
        for number in 0..3 {
            cache.insert(key(number, 0), &[]);
        }
        assert_eq!([0, 1, 2].map(|number| cache.get(key(number, 0)).is_some()), [false, true, true]);
    }

    #[test]
    fn a_result_expires_by_the_time_of_the_request_and_by_the_clock() {
        let cache = SearchCache::new();
        cache.insert(key(0, 0), &[]);
        assert_eq!([-60_000, 59_999, 60_000].map(|ms| cache.get(key(0, ms)).is_some()), [false, true, false]);

        let cache = SearchCache { max_age: Duration::ZERO, ..SearchCache::new() };
        cache.insert(key(0, 0), &[]);
        assert!(cache.get(key(0, 0)).is_none());
        cache.remove_expired();
        assert!(cache.state.lock().entries.is_empty());
    }

    #[test]
    fn results_outlast_small_changes_of_many_likes_until_they_add_up_or_stop() {
        let cache = SearchCache::new();
        let rounds = [
            (true, 5_000, true),
            (true, 5_001, true),
            (true, 1_000_000, true),
            (true, 1_000_600, false),
            (true, 1_001_200, true),
            (true, 1_001_201, false),
            (false, 1_001_201, true),
            (false, 1_001_201, false),
        ];
        for (has_changes, likes, should_invalidate) in rounds {
            let generation = cache.generation();
            cache.record_count_round(has_changes, likes);
            assert_eq!(cache.generation() > generation, should_invalidate, "at {likes} likes");
        }
    }
}
