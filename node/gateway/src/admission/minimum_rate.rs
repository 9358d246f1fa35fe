//! The rate at which each collection may start requests, however small its [window](super::flood_throttle) is.
//!
//! On a node that is short of processors, even a light load has many unfinished requests and looks like a flood. The
//! timers that release its slots are then late too, so this rate is counted by the clock.

use crate::rate_limiter::RateLimiter;
use docent_types::CollectionId;
use std::collections::BTreeMap;
use tokio::time::Instant;

pub(super) const MIN_STARTS_PER_SECOND: u32 = 30;
/// This makes up for timers that are a third of a second late. A new flood gets it too, so it must stay small.
const MAX_START_BURST: u32 = 10;

/// Tracks how much of the minimum rate each collection has used.
pub(super) struct MinimumRate {
    created_at: Instant,
    /// A collection without an entry has its whole burst available.
    limiters: BTreeMap<CollectionId, RateLimiter>,
}

impl Default for MinimumRate {
    fn default() -> MinimumRate {
        MinimumRate { created_at: Instant::now(), limiters: BTreeMap::new() }
    }
}

impl MinimumRate {
    /// Returns true if one more request of the collection would be within the minimum rate.
    pub(super) fn allows_start(&self, collection: CollectionId) -> bool {
        let limiter = self.limiters.get(&collection).copied().unwrap_or_default();
        limiter.would_admit(self.created_at.elapsed(), MIN_STARTS_PER_SECOND, MAX_START_BURST)
    }

    /// Counts a request, even one that its window allows, so that the minimum rate does not add to that of the window.
    pub(super) fn record_start(&mut self, collection: CollectionId) {
        let now = self.created_at.elapsed();
        if !self.limiters.contains_key(&collection) {
            // Otherwise the entries of dropped collections would stay.
            self.limiters.retain(|_, limiter| !limiter.is_refilled(now));
        }
        let limiter = self.limiters.entry(collection).or_default();
        limiter.acquire_saturating(now, MIN_STARTS_PER_SECOND, MAX_START_BURST);
    }
}
