//! What user workers tell the item owners about the times of likes, so that a replay can count them as serving would
//! have, and about how many users came back to each item.
//!
//! All sums are integers, so they do not depend on how the users are divided among workers.

use crate::channels::EventTypeTable;
use docent_model::trend::{DecayedLikes, HORIZON_COUNT, decay_factors};
use docent_placement::hash::fingerprint;
use docent_train::SLOTS_PER_VIRTUAL_WORKER;
use docent_train::timeline::UserTimelines;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The value of one like in the fixed-point sums of decayed likes.
const FIXED_POINT_ONE: f64 = (1 << 24) as f64;

/// The likes of an item, or of the catalog. As in serving, a user counts once for an item, at their newest like.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct LikeLog {
    /// The number of likes before the start of the replayed period.
    earlier_count: u64,
    /// Those likes, decayed to just before that start.
    earlier_decayed: [u64; HORIZON_COUNT],
    /// The time of each later like, with that of the same user's previous like of the item.
    later: Vec<(i64, Option<i64>)>,
}

impl LikeLog {
    /// Records one user's likes of one item, at ascending `times` in Unix milliseconds. Of those before `start_ms`, only
    /// the newest counts.
    fn add_user(&mut self, times: impl Iterator<Item = i64>, start_ms: i64) {
        let mut previous_ms = None;
        let mut last_before_start = None;
        for time_ms in times {
            if time_ms < start_ms {
                last_before_start = Some(time_ms);
            } else {
                self.later.push((time_ms, previous_ms));
            }
            previous_ms = Some(time_ms);
        }
        if let Some(time_ms) = last_before_start {
            self.earlier_count += 1;
            for (sum, factor) in self.earlier_decayed.iter_mut().zip(decay_factors(start_ms - 1 - time_ms)) {
                *sum += (factor * FIXED_POINT_ONE) as u64;
            }
        }
    }

    /// Adds the likes of other users.
    pub(super) fn merge(&mut self, other: &LikeLog) {
        self.earlier_count = self.earlier_count.saturating_add(other.earlier_count);
        for (sum, other) in self.earlier_decayed.iter_mut().zip(other.earlier_decayed) {
            *sum = sum.saturating_add(other);
        }
        self.later.extend(&other.later);
    }

    /// Returns the counts just before `start_ms`, and after each later time with a like.
    pub(super) fn states(&self, start_ms: i64) -> Vec<DecayedLikes> {
        let decayed = self.earlier_decayed.map(|sum| sum as f64 / FIXED_POINT_ONE);
        let mut likes = DecayedLikes { time_ms: start_ms - 1, total: self.earlier_count as f64, decayed };
        let mut later = self.later.clone();
        later.sort_unstable();
        let mut states = Vec::with_capacity(1 + later.len());
        states.push(likes);
        for simultaneous in later.chunk_by(|a, b| a.0 == b.0) {
            for &(time_ms, previous_ms) in simultaneous {
                match previous_ms {
                    Some(previous_ms) => likes.renew(previous_ms, time_ms),
                    None => likes.add(time_ms, 1.0),
                }
            }
            states.push(likes);
        }
        states
    }
}

/// The likes of some items by fingerprint, and those of the catalog.
pub(super) struct LikeLogs {
    /// The start of the replayed period, in Unix milliseconds.
    start_ms: i64,
    /// A tree, because it shrinks as the logs are taken out.
    items: Mutex<BTreeMap<u64, LikeLog>>,
    /// The catalog's [states](LikeLog::states), which all segments of an index share.
    pub(super) catalog_states: Arc<[DecayedLikes]>,
    /// The time of the newest like of the replayed period.
    pub(super) last_ms: Option<i64>,
}

impl LikeLogs {
    pub(super) fn new(start_ms: i64, items: impl IntoIterator<Item = (u64, LikeLog)>, catalog: &LikeLog) -> LikeLogs {
        LikeLogs {
            start_ms,
            items: Mutex::new(items.into_iter().collect()),
            catalog_states: catalog.states(start_ms).into(),
            last_ms: catalog.later.iter().map(|(time_ms, _)| *time_ms).max(),
        }
    }

    /// Removes an item's log and returns its [states](LikeLog::states), or none for an item without likes.
    pub(super) fn take_item_states(&self, fingerprint: u64) -> Vec<DecayedLikes> {
        let log = self.items.lock().remove(&fingerprint);
        log.map(|log| log.states(self.start_ms)).unwrap_or_default()
    }
}

/// Values by item fingerprint, grouped by the items' virtual workers.
pub(super) type ByVirtualWorker<T> = BTreeMap<u16, Vec<(u64, T)>>;

fn item_fingerprints(timelines: &UserTimelines) -> Vec<u64> {
    timelines.items.iter().map(|(_, id)| fingerprint(id)).collect()
}

/// Groups a value for each of the timelines' items, leaving out default values.
fn group_by_virtual_worker<T: Default + PartialEq>(
    timelines: &UserTimelines,
    fingerprints: &[u64],
    values: Vec<T>,
) -> ByVirtualWorker<T> {
    let mut grouped = ByVirtualWorker::new();
    for (((slot, _), fingerprint), value) in timelines.items.iter().zip(fingerprints).zip(values) {
        if value != T::default() {
            grouped.entry(slot / SLOTS_PER_VIRTUAL_WORKER).or_default().push((*fingerprint, value));
        }
    }
    grouped
}

/// Returns the likes of a worker's users, held out or not, for each item and for the catalog.
pub(super) fn log_likes(
    timelines: &UserTimelines,
    event_types: &EventTypeTable,
    start_ms: i64,
) -> (ByVirtualWorker<LikeLog>, LikeLog) {
    let fingerprints = item_fingerprints(timelines);
    let mut logs = vec![LikeLog::default(); fingerprints.len()];
    for user in timelines.users.iter() {
        for positive in user.all_positives() {
            let events = user.item_events(positive, |positive| fingerprints[positive.item as usize]);
            let counted = events.filter(|event| event_types.of(event).counts_as_popular);
            logs[positive.item as usize].add_user(counted.map(|event| event.timestamp_ms), start_ms);
        }
    }
    let mut catalog = LikeLog::default();
    for log in &logs {
        catalog.merge(log);
    }
    (group_by_virtual_worker(timelines, &fingerprints, logs), catalog)
}

/// Counts, for each item, the worker's users whose training events have it at more than one time.
pub(super) fn count_repeaters(timelines: &UserTimelines) -> ByVirtualWorker<u32> {
    let fingerprints = item_fingerprints(timelines);
    let mut counts = vec![0; fingerprints.len()];
    for user in timelines.users.iter() {
        for positive in &user.trained {
            let mut events = user.trained_item_events(positive, |positive| fingerprints[positive.item as usize]);
            if events.next().is_some_and(|first| first.timestamp_ms < positive.last_ts_ms) {
                counts[positive.item as usize] += 1;
            }
        }
    }
    group_by_virtual_worker(timelines, &fingerprints, counts)
}
