//! What user workers tell the item owners about the times of likes, so that a replay can count them as serving would
//! have, and about how many users came back to each item.
//!
//! Serving counts likes in [buckets](BucketLayout) that get coarser with age, so a replay moves them in the same way.
//! All sums are integers, so they do not depend on how the users are divided among workers.

use crate::channels::EventTypeTable;
use crate::items::like_counts::TimedLikeCounts;
use docent_feedback::popularity_counts::{BucketLayout, PERIOD_MS, coarsening_times_ms, period_number};
use docent_model::trend::DecayedLikes;
use docent_placement::hash::fingerprint;
use docent_train::SLOTS_PER_VIRTUAL_WORKER;
use docent_train::timeline::UserTimelines;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The likes of an item, or of the catalog. As in serving, a user counts once for an item, at their newest like.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct LikeLog {
    /// The likes before the replayed period, in the buckets of its start, oldest first.
    earlier: Vec<InitialLikeBucket>,
    /// The time of each later like, with that of the same user's previous like of the item.
    later: Vec<(i64, Option<i64>)>,
    /// For the catalog, the time of the newest like of any kind, including those that make no trend.
    last_ms: Option<i64>,
}

/// The likes in one bucket at the start of the replayed period.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct InitialLikeBucket {
    /// The bucket's first period.
    bucket: i32,
    count: u32,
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
            let bucket = BucketLayout::at(start_ms).bucket_start(period_number(time_ms));
            self.add_to_bucket(InitialLikeBucket { bucket, count: 1 });
        }
    }

    fn add_to_bucket(&mut self, likes: InitialLikeBucket) {
        match self.earlier.binary_search_by_key(&likes.bucket, |earlier| earlier.bucket) {
            Ok(index) => self.earlier[index].count = self.earlier[index].count.saturating_add(likes.count),
            Err(index) => self.earlier.insert(index, likes),
        }
    }

    /// Adds the likes of other users.
    pub(super) fn merge(&mut self, other: &LikeLog) {
        for likes in &other.earlier {
            self.add_to_bucket(*likes);
        }
        self.later.extend(&other.later);
        self.last_ms = self.last_ms.max(other.last_ms);
    }

    /// Returns the counts at `start_ms`, and after each change. Buckets get no coarser after `end_ms`.
    fn states(&self, start_ms: i64, end_ms: i64) -> Vec<TimedLikeCounts> {
        let mut changes = LikeBucketTimeline { end_ms, changes: Vec::new() };
        for &InitialLikeBucket { bucket, count } in &self.earlier {
            changes.add_likes(start_ms, bucket, count.into());
        }
        for &(time_ms, previous_ms) in &self.later {
            // A request must not see the like that it is to predict.
            let from_ms = time_ms.saturating_add(1);
            changes.add_likes(from_ms, period_number(time_ms), 1);
            if let Some(previous_ms) = previous_ms {
                changes.add_likes(from_ms, period_number(previous_ms), -1);
            }
        }
        changes.into_states()
    }
}

/// A change of the likes in one bucket, which requests see from `from_ms` on.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LikeBucketChange {
    from_ms: i64,
    /// The bucket's first period.
    bucket: i32,
    likes: i64,
}

/// All changes of the buckets of an item or of the catalog, in any order.
struct LikeBucketTimeline {
    /// The end of the replayed period, in Unix milliseconds. No buckets are merged after it.
    end_ms: i64,
    changes: Vec<LikeBucketChange>,
}

impl LikeBucketTimeline {
    /// Counts the `likes` of a period from `from_ms` on, and moves them to coarser buckets as they age.
    fn add_likes(&mut self, from_ms: i64, period: i32, likes: i64) {
        let mut bucket = BucketLayout::at(from_ms.min(self.end_ms)).bucket_start(period);
        self.changes.push(LikeBucketChange { from_ms, bucket, likes });
        for time_ms in coarsening_times_ms(period).filter(|time_ms| (from_ms..=self.end_ms).contains(time_ms)) {
            let coarser = BucketLayout::at(time_ms).bucket_start(period);
            if coarser != bucket {
                self.changes.push(LikeBucketChange { from_ms: time_ms, bucket, likes: -likes });
                self.changes.push(LikeBucketChange { from_ms: time_ms, bucket: coarser, likes });
                bucket = coarser;
            }
        }
    }

    fn into_states(mut self) -> Vec<TimedLikeCounts> {
        self.changes.sort_unstable();
        let by_time = self.changes.chunk_by(|a, b| a.from_ms == b.from_ms);
        let mut states = Vec::with_capacity(by_time.clone().count());
        let mut counts = BucketedLikes::default();
        for simultaneous in by_time {
            counts.apply(simultaneous);
            states.push(TimedLikeCounts { from_ms: simultaneous[0].from_ms, likes: counts.sum });
        }
        states
    }
}

/// The buckets that serving has at one moment of a replay, with their decayed sum.
#[derive(Default)]
struct BucketedLikes {
    /// The likes of each bucket that has any, by its start in Unix milliseconds.
    buckets: BTreeMap<i64, i64>,
    sum: DecayedLikes,
}

impl BucketedLikes {
    fn apply(&mut self, changes: &[LikeBucketChange]) {
        for change in changes {
            let bucket_ms = i64::from(change.bucket) * PERIOD_MS;
            let likes = self.buckets.entry(bucket_ms).or_default();
            *likes += change.likes;
            if *likes == 0 {
                self.buckets.remove(&bucket_ms);
            }
            if bucket_ms < self.sum.time_ms {
                self.sum.add_earlier(bucket_ms, change.likes as f64);
            } else {
                self.sum.add(bucket_ms, change.likes as f64);
            }
        }
        // The sum refers to the newest bucket, and cannot be taken back in time when that one is merged.
        if !self.buckets.contains_key(&self.sum.time_ms) {
            self.sum = DecayedLikes::default();
            for (bucket_ms, likes) in &self.buckets {
                self.sum.add(*bucket_ms, *likes as f64);
            }
        }
    }
}

/// The likes of some items by fingerprint, and those of the catalog.
pub(super) struct LikeLogs {
    /// The start of the replayed period, in Unix milliseconds.
    start_ms: i64,
    /// A tree, because it shrinks as the logs are taken out.
    items: Mutex<BTreeMap<u64, LikeLog>>,
    /// The catalog's [states](LikeLog::states), which all segments of an index share.
    pub(super) catalog_states: Arc<[TimedLikeCounts]>,
    /// The time of the newest like of the replayed period.
    pub(super) last_ms: Option<i64>,
}

impl LikeLogs {
    pub(super) fn new(start_ms: i64, items: impl IntoIterator<Item = (u64, LikeLog)>, catalog: &LikeLog) -> LikeLogs {
        let last_ms = catalog.last_ms.filter(|last_ms| *last_ms >= start_ms);
        LikeLogs {
            start_ms,
            items: Mutex::new(items.into_iter().collect()),
            catalog_states: catalog.states(start_ms, last_ms.unwrap_or(start_ms)).into(),
            last_ms,
        }
    }

    /// Removes an item's log and returns its [states](LikeLog::states), or none for an item without likes.
    pub(super) fn take_item_states(&self, fingerprint: u64) -> Vec<TimedLikeCounts> {
        let log = self.items.lock().remove(&fingerprint);
        log.map(|log| log.states(self.start_ms, self.last_ms.unwrap_or(self.start_ms))).unwrap_or_default()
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
    let mut catalog = LikeLog::default();
    for user in timelines.users.iter() {
        for positive in user.all_positives() {
            catalog.last_ms = catalog.last_ms.max(Some(positive.last_ts_ms));
            let events = user.item_events(positive, |positive| fingerprints[positive.item as usize]);
            let counted = events.filter(|event| event_types.of(event).makes_trends && !event.details.is_recommended);
            logs[positive.item as usize].add_user(counted.map(|event| event.timestamp_ms), start_ms);
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::items::like_counts::likes_at;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const HOUR_MS: i64 = 3_600_000;
    const END_MS: i64 = 200 * 24 * HOUR_MS;

    /// Generates times on all scales, many of them on the boundary of a bucket or just before it.
    fn time_ms() -> impl Strategy<Value = i64> {
        let hours_ago = prop_oneof![1..60i64, 1..4_000i64, (1..160i64).prop_map(|days| 24 * days)];
        (hours_ago, prop_oneof![-1..1i64, 0..HOUR_MS]).prop_map(|(hours, ms)| END_MS - hours * HOUR_MS + ms)
    }

    fn served_likes(users: &[BTreeSet<i64>], request_ms: i64) -> DecayedLikes {
        let mut newest: Vec<i64> = users.iter().filter_map(|times| times.range(..request_ms).max().copied()).collect();
        newest.sort_unstable();
        let mut likes = DecayedLikes::default();
        for time_ms in newest {
            let bucket = BucketLayout::at(request_ms).bucket_start(period_number(time_ms));
            likes.add(i64::from(bucket) * PERIOD_MS, 1.0);
        }
        likes
    }

    proptest! {
        #[test]
        fn a_replayed_request_sees_the_counts_that_serving_had(
            users in vec(btree_set(time_ms(), 1..4), 1..12),
            requests in btree_set(time_ms(), 1..20),
        ) {
            let start_ms = *requests.first().unwrap();
            let mut log = LikeLog::default();
            for times in &users {
                let mut user_log = LikeLog::default();
                user_log.add_user(times.iter().copied(), start_ms);
                log.merge(&user_log);
            }
            let states = log.states(start_ms, END_MS);
            for &request_ms in requests.iter().chain(users[0].range(start_ms..)) {
                let replayed = likes_at(&states, request_ms);
                let served = served_likes(&users, request_ms);
                prop_assert_eq!((replayed.time_ms, replayed.total), (served.time_ms, served.total));
                for (replayed, served) in replayed.decayed.into_iter().zip(served.decayed) {
                    prop_assert!((replayed - served).abs() < 1e-9, "{} instead of {}", replayed, served);
                }
            }
        }
    }
}
