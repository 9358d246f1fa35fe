//! Counts of the users who liked or disliked each item, in buckets of time: the input to popularity and live counts.
//!
//! A user counts once for each item, at the time of their newest signal, so the sum over any window that ends now is a
//! number of distinct users. The counts are computed from the events and never stored. They are signed integers, so
//! the same types describe a change of counts, and a sum depends neither on the order nor on the sharding.
//! An id that many people share counts once for each order.

mod role_uses;
mod segment;
mod shared_id;
mod stores;
mod user_signals;

pub use role_uses::RoleUses;
pub use segment::{decode_segments, encode_segment};
pub use stores::{StoreCounts, StoreGoals, StoreHash};
pub use user_signals::UserSignals;

use crate::exposure::{Additive, ExposureCounts};
use docent_types::burst::HistoryDepth;
use docent_types::limits::MAX_FUTURE_MS;
use serde::{Deserialize, Serialize};

/// The length of a *period*, which is the unit of time of the counts: five minutes.
pub const PERIOD_MS: i64 = 300_000;
pub const PERIODS_PER_HOUR: i32 = 12;
pub const PERIODS_PER_DAY: i32 = 24 * PERIODS_PER_HOUR;

/// Fewer appended buckets than this take too little memory to be worth merging early.
const MIN_SORTED_BUCKETS: usize = 32;

/// The score of one like from today. Scores are integers, so that sums do not depend on their order.
pub const SCORE_PER_LIKE: i64 = 1 << 20;
/// The age in days at which a like counts half. It counts a quarter at three times this age. The weight never reaches
/// 0, so an old dataset is still ranked by its likes.
const HALF_WEIGHT_AGE_DAYS: i64 = 30;

/// The sizes of buckets, coarsest first, each with the age from which it is used. Both are in periods, and each size
/// divides the one before it. Without the coarsest, an item that has been popular for ten years would have 3,650
/// buckets.
const BUCKET_TIERS: [BucketTier; 3] = [
    BucketTier { size: 28 * PERIODS_PER_DAY, min_age: 64 * PERIODS_PER_DAY },
    BucketTier { size: PERIODS_PER_DAY, min_age: 15 * PERIODS_PER_DAY },
    BucketTier { size: PERIODS_PER_HOUR, min_age: 25 * PERIODS_PER_HOUR },
];

struct BucketTier {
    size: i32,
    min_age: i32,
}

/// Converts milliseconds since the Unix epoch to periods since the epoch, saturating at the range of `i32`.
pub fn period_number(timestamp_ms: i64) -> i32 {
    timestamp_ms.div_euclid(PERIOD_MS).clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

/// Returns the score that a like from `period` has on the UTC day `today`. Future days, caused by clock skew, count as
/// today.
#[inline]
pub fn decayed_weight(period: i32, today: i32) -> i64 {
    let age_days = i64::from(today - period.div_euclid(PERIODS_PER_DAY)).max(0);
    SCORE_PER_LIKE * HALF_WEIGHT_AGE_DAYS / (HALF_WEIGHT_AGE_DAYS + age_days)
}

/// The division of time into buckets during one hour: five minutes for the last 25 hours, hours for the last 15 days,
/// days for the last 64 days, and four weeks before that.
///
/// Each bucket lies within one bucket of every later layout, so counts can be carried over without the events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BucketLayout {
    /// The first period of the hour.
    hour_start: i32,
}

impl BucketLayout {
    /// Returns the layout at a time in milliseconds since the Unix epoch.
    pub fn at(now_ms: i64) -> BucketLayout {
        BucketLayout { hour_start: round_down(period_number(now_ms), PERIODS_PER_HOUR) }
    }

    /// Returns the number of the UTC day that contains the layout's hour.
    pub fn day(self) -> i32 {
        self.hour_start.div_euclid(PERIODS_PER_DAY)
    }

    /// Returns the latest time of an event that counts during this hour, in Unix milliseconds. Trends are measured from
    /// the newest like, so one that a wrong clock has dated would make all others seem old.
    pub fn latest_event_ms(self) -> i64 {
        i64::from(self.hour_start) * PERIOD_MS + MAX_FUTURE_MS
    }

    /// Returns the first period of the bucket that contains `period`.
    pub fn bucket_start(self, period: i32) -> i32 {
        for tier in &BUCKET_TIERS {
            let tier_end = round_down(self.hour_start.saturating_sub(tier.min_age), tier.size);
            if period < tier_end {
                return round_down(period, tier.size);
            }
        }
        period
    }
}

/// Returns the times, in ascending Unix milliseconds, from which `period` lies in a coarser bucket than before.
pub fn coarsening_times_ms(period: i32) -> impl Iterator<Item = i64> {
    BUCKET_TIERS.iter().rev().map(move |tier| {
        let bucket_end = i64::from(round_down(period, tier.size)) + i64::from(tier.size);
        (bucket_end + i64::from(tier.min_age)) * PERIOD_MS
    })
}

fn round_down(period: i32, size: i32) -> i32 {
    period.saturating_sub(period.rem_euclid(size))
}

/// The numbers of users with one depth of history whose signals for an item fall into one bucket of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketCounts {
    /// The [`period_number`] at which the bucket starts.
    pub start: i32,
    /// Users whose newest signal is a like in this bucket.
    pub likes: i32,
    /// Users whose newest signal is a dislike in this bucket.
    pub dislikes: i32,
    /// Users who still like the item, and whose oldest like is in this bucket. A repeated like does not move it, so
    /// these counts can be compared between two spans of time.
    pub first_likes: i32,
    /// Users who still like the item, and whose newest *organic* like is in this bucket: one that Docent's lists did
    /// not cause, of a type that [makes trends](docent_types::goal::EventTypeRoles::makes_trends).
    /// Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub organic_likes: i32,
    /// Users whose [`GoalSignal`] is in this bucket. Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub goals: i32,
    /// How much history these users have now. Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub depth: HistoryDepth,
}

impl BucketCounts {
    fn key(&self) -> (i32, HistoryDepth) {
        (self.start, self.depth)
    }

    fn add(&mut self, other: &BucketCounts) {
        self.likes += other.likes;
        self.dislikes += other.dislikes;
        self.first_likes += other.first_likes;
        self.organic_likes += other.organic_likes;
        self.goals += other.goals;
    }
}

/// The counts of one item, or a change of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularityCounts {
    /// The number of stored events of any type.
    pub event_count: i64,
    /// The buckets that have a count other than 0, in ascending order of time and then of depth.
    pub buckets: Vec<BucketCounts>,
    /// The showings and their clicks, or `None` if all those counts are 0. Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub exposure: Option<Box<ExposureCounts>>,
    /// The goals by store, or `None` if all those counts are 0. Only [`encode_segment`] encodes it.
    #[serde(skip)]
    pub stores: Option<Box<StoreCounts>>,
}

impl PopularityCounts {
    /// Returns true if all counts are 0.
    pub fn is_empty(&self) -> bool {
        self.event_count == 0 && self.buckets.is_empty() && self.exposure.is_none() && self.stores.is_none()
    }

    /// Adds one user's signal.
    pub fn add_signal(&mut self, signal: UserItemSignal, layout: BucketLayout) {
        self.add_weighted_signal(signal, layout, 1, Self::add_bucket);
    }

    /// Subtracts one user's signal.
    pub fn subtract_signal(&mut self, signal: UserItemSignal, layout: BucketLayout) {
        self.add_weighted_signal(signal, layout, -1, Self::add_bucket);
    }

    /// Like [`Self::add_signal`], and several times faster when the counts of many items do not fit into the CPU's
    /// cache. [`Self::sort_buckets`] must follow before any other use.
    pub fn append_signal(&mut self, signal: UserItemSignal, layout: BucketLayout) {
        self.add_weighted_signal(signal, layout, 1, Self::append_bucket);
    }

    /// Restores the order of the buckets after [`Self::append_signal`].
    pub fn sort_buckets(&mut self) {
        self.buckets.sort_by_key(BucketCounts::key);
        self.buckets.dedup_by(|bucket, earlier| {
            let is_same = bucket.key() == earlier.key();
            if is_same {
                earlier.add(bucket);
            }
            is_same
        });
    }

    fn append_bucket(&mut self, bucket: BucketCounts) {
        if self.buckets.len() == self.buckets.capacity() && self.buckets.len() >= MIN_SORTED_BUCKETS {
            self.sort_buckets();
            self.buckets.reserve_exact(self.buckets.len());
        }
        self.buckets.push(bucket);
    }

    fn add_weighted_signal(
        &mut self,
        signal: UserItemSignal,
        layout: BucketLayout,
        weight: i32,
        add_bucket: impl Fn(&mut Self, BucketCounts),
    ) {
        let empty = BucketCounts { depth: signal.depth, ..BucketCounts::default() };
        match signal.feedback {
            Some(TimedFeedback::Like { first_ms, newest_ms, organic_ms }) => {
                let start = layout.bucket_start(period_number(newest_ms));
                let mut newest = BucketCounts { start, likes: weight, ..empty };
                match layout.bucket_start(period_number(first_ms)) {
                    start if start == newest.start => newest.first_likes = weight,
                    start => add_bucket(self, BucketCounts { start, first_likes: weight, ..empty }),
                }
                match organic_ms.map(|time_ms| layout.bucket_start(period_number(time_ms))) {
                    Some(start) if start == newest.start => newest.organic_likes = weight,
                    Some(start) => add_bucket(self, BucketCounts { start, organic_likes: weight, ..empty }),
                    None => {}
                }
                add_bucket(self, newest);
            }
            Some(TimedFeedback::Dislike { newest_ms }) => {
                let start = layout.bucket_start(period_number(newest_ms));
                add_bucket(self, BucketCounts { start, dislikes: weight, ..empty });
            }
            None => {}
        }
        if let Some(goal) = signal.goal {
            let start = layout.bucket_start(period_number(goal.time_ms));
            add_bucket(self, BucketCounts { start, goals: weight, ..empty });
            if let Some(store) = goal.store {
                let goals = StoreGoals::from_weight(decayed_weight(start, layout.day()));
                self.update_stores(|stores| stores.add_to_store(store, &goals, weight.into()));
            }
        }
    }

    fn update_stores(&mut self, change: impl FnOnce(&mut StoreCounts)) {
        change(self.stores.get_or_insert_default().as_mut());
        self.stores.take_if(|stores| **stores == StoreCounts::default());
    }

    /// Adds an item's counts, or a change, to those of the catalog.
    pub fn add_item_to_catalog(&mut self, item_id: &str, item: &PopularityCounts) {
        self.add(item);
        if let Some(added) = &item.stores {
            self.update_stores(|stores| stores.add_to_bins(item_id, added));
        }
    }

    /// Adds other counts, or a change.
    pub fn add(&mut self, other: &PopularityCounts) {
        self.event_count += other.event_count;
        for bucket in &other.buckets {
            self.add_bucket(*bucket);
        }
        if let Some(exposure) = &other.exposure {
            self.add_exposure(exposure, 1);
        }
        if let Some(added) = &other.stores {
            self.update_stores(|stores| stores.add_times(added, 1));
        }
    }

    /// Adds `factor` times some counts of exposure.
    pub fn add_exposure(&mut self, other: &ExposureCounts, factor: i64) {
        self.exposure.get_or_insert_default().add_times(other, factor);
        self.exposure.take_if(|exposure| exposure.is_empty());
    }

    /// Reverses the sign of every count.
    pub fn negate(&mut self) {
        self.event_count = -self.event_count;
        for bucket in &mut self.buckets {
            bucket.likes = -bucket.likes;
            bucket.dislikes = -bucket.dislikes;
            bucket.first_likes = -bucket.first_likes;
            bucket.organic_likes = -bucket.organic_likes;
            bucket.goals = -bucket.goals;
        }
        if let Some(exposure) = self.exposure.take() {
            self.add_exposure(&exposure, -1);
        }
        if let Some(old) = self.stores.take() {
            self.update_stores(|stores| stores.add_times(&old, -1));
        }
    }

    /// Merges the buckets into those of `layout`, which must not be earlier than the one that they were counted in.
    pub fn coarsen(&mut self, layout: BucketLayout) {
        for bucket in std::mem::take(&mut self.buckets) {
            self.add_bucket(BucketCounts { start: layout.bucket_start(bucket.start), ..bucket });
        }
    }

    fn add_bucket(&mut self, other: BucketCounts) {
        match self.buckets.binary_search_by_key(&other.key(), BucketCounts::key) {
            Ok(index) => {
                let bucket = &mut self.buckets[index];
                bucket.add(&other);
                if [bucket.likes, bucket.dislikes, bucket.first_likes, bucket.organic_likes, bucket.goals] == [0; 5] {
                    self.buckets.remove(index);
                }
            }
            Err(index) => self.buckets.insert(index, other),
        }
    }
}

/// Item ids with their counts, or with changes of them. A *segment* is such a list, sorted by id and encoded by
/// [`encode_segment`].
pub type ItemCounts<'a> = Vec<(&'a str, PopularityCounts)>;

/// Adds up the entries of each item. The result is sorted by id, and leaves out items whose counts cancel.
pub fn sum_by_item(mut entries: ItemCounts<'_>) -> ItemCounts<'_> {
    // The stable sort merges the sorted runs of segments in linear time.
    entries.sort_by_key(|(id, _)| *id);
    let mut sums: ItemCounts<'_> = Vec::new();
    for (id, counts) in entries {
        match sums.last_mut() {
            Some((last_id, sum)) if *last_id == id => sum.add(&counts),
            _ => sums.push((id, counts)),
        }
    }
    sums.retain(|(_, sum)| !sum.is_empty());
    sums
}

/// One user's feedback for one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UserItemSignal {
    /// `None` if all events are neutral.
    pub feedback: Option<TimedFeedback>,
    /// How much history the user has on all items together.
    pub depth: HistoryDepth,
    pub goal: Option<GoalSignal>,
}

/// The newest event by which a user who still likes an item has reached the goal: one of the type that the schema
/// names, or else a purchase that a backend has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoalSignal {
    pub time_ms: i64,
    pub store: Option<StoreHash>,
}

/// Whether a user's newest signal for an item is a like or a dislike, which wins a tie. Times are in milliseconds since
/// the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimedFeedback {
    Like { first_ms: i64, newest_ms: i64, organic_ms: Option<i64> },
    Dislike { newest_ms: i64 },
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const NOW: i32 = 20_000 * PERIODS_PER_DAY + 100;

    pub(super) fn time_ms(period: i32) -> i64 {
        i64::from(period) * PERIOD_MS + 5
    }

    #[test]
    fn appended_signals_give_the_same_counts_as_added_ones() {
        let layout = BucketLayout::at(time_ms(NOW));
        let mut added = PopularityCounts::default();
        let mut appended = PopularityCounts::default();
        for number in 0..5_000 {
            let signal = like_at(NOW - number * 7_919 % (200 * PERIODS_PER_DAY));
            added.add_signal(signal, layout);
            appended.append_signal(signal, layout);
        }
        assert!(appended.buckets.capacity() <= 2 * added.buckets.len());

        appended.sort_buckets();
        assert_eq!(appended, added);
    }

    fn like_at(period: i32) -> UserItemSignal {
        let feedback = TimedFeedback::Like {
            first_ms: time_ms(period),
            newest_ms: time_ms(period),
            organic_ms: Some(time_ms(period)),
        };
        UserItemSignal { feedback: Some(feedback), depth: HistoryDepth::Established, goal: None }
    }

    /// Counts one like in every period of the 200 days up to [`NOW`].
    fn count_every_period(layout: BucketLayout) -> PopularityCounts {
        let mut counts = PopularityCounts::default();
        for period in NOW - 200 * PERIODS_PER_DAY..=NOW {
            counts.add_signal(like_at(period), layout);
        }
        counts
    }

    #[test]
    fn older_buckets_are_coarser_and_extreme_times_saturate() {
        let layout = BucketLayout::at(time_ms(NOW));
        let mut counts = count_every_period(layout);
        for (age_hours, size) in [(0, 1), (24, 1), (27, 12), (14 * 24, 12), (17 * 24, 288), (100 * 24, 28 * 288)] {
            let bucket = counts.buckets.iter().rfind(|bucket| bucket.start <= NOW - age_hours * PERIODS_PER_HOUR);
            assert_eq!(bucket.unwrap().likes, size, "at an age of {age_hours} hours");
        }
        counts.add_signal(like_at(i32::MIN), layout);
        counts.add_signal(like_at(i32::MAX), layout);
        assert!(counts.buckets.len() < 800, "{} buckets", counts.buckets.len());
        assert_eq!([i64::MIN, -1, 0, i64::MAX].map(period_number), [i32::MIN, -1, 0, i32::MAX]);
    }

    #[test]
    fn coarsened_counts_equal_those_of_a_later_count() {
        let mut counts = count_every_period(BucketLayout::at(time_ms(NOW)));
        for hours_later in [1, 30, 20 * 24, 90 * 24] {
            let layout = BucketLayout::at(time_ms(NOW + hours_later * PERIODS_PER_HOUR));
            counts.coarsen(layout);
            assert_eq!(counts, count_every_period(layout), "{hours_later} hours later");
        }
    }

    #[test]
    fn a_sum_leaves_out_the_items_whose_counts_cancel() {
        let mut one = PopularityCounts::default();
        one.add_signal(like_at(NOW), BucketLayout::at(time_ms(NOW)));
        let mut minus_one = one.clone();
        minus_one.negate();
        let entries = vec![("b", one.clone()), ("a", one.clone()), ("b", minus_one)];
        assert_eq!(sum_by_item(entries), [("a", one)]);
    }
}
