//! Ranks an item table's items by popularity: likes minus dislikes, decayed by age and weighted by how often they reach
//! the goal. Ties are broken by id, so that merging shards gives one total order. Most items of a large catalog have no
//! events, and are ordered by id without an entry in the ranking.
//!
//! The counts come from the user shards ([`docent_feedback::popularity_counts`]). They are kept even for deleted items, so
//! an item that is added again has its popularity back.
//!
//! The ranking for a window of time is built by the first query that needs it, and then follows the counts until the
//! window moves on, which it does every five minutes.

mod clicks;
mod conversion;
mod decline;
pub mod exposure_report;
#[cfg(test)]
mod goal_tests;
mod pause;
pub mod replay;
mod short_memory;
mod stores;

pub(crate) use clicks::RatedItem;
pub use short_memory::PopularityDecay;

use crate::algorithm::LikeBucket;
use crate::bursts;
use crate::click_rates::{CategoryHash, category_hash};
use crate::slot_set::SlotSet;
use crate::window_score::{at_least_threshold, buckets_in_window, score_in_window};
use clicks::ClickIndex;
use conversion::{ConversionPrior, DecayedSums};
use decline::{MIN_BASELINE_LIKES, TrafficRatios};
use docent_feedback::popularity_counts::{
    BucketCounts, PERIOD_MS, PERIODS_PER_DAY, PopularityCounts, SCORE_PER_LIKE, period_number,
};
use docent_index::ItemSubset;
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_types::anonymity::{NO_ANONYMITY_THRESHOLD, PUBLIC_ANONYMITY_THRESHOLD};
use docent_types::burst::{BurstRule, SuspectedBurst};
use docent_types::item::Item;
use docent_types::query::{ScoredItem, WindowScore};
use docent_types::{ItemId, Slot};
use indexmap::IndexMap;
use indexmap::map::Entry;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::Bound;
use std::sync::Arc;
use stores::StoreRankings;

/// The number of windows whose rankings are kept. The one that was used least recently is dropped first.
const MAX_WINDOW_RANKINGS: usize = 8;
/// The number of items in the ranking for a window, which then takes about 4 MB. A query whose filters reject nearly
/// all of them examines the rest of the shard.
const MAX_WINDOW_RANKING_ITEMS: usize = if cfg!(test) { 8 } else { 50_000 };

/// The items of a table with their popularity counts.
#[derive(Debug, Default)]
pub struct PopularityIndex {
    /// A hash map, because every count looks up its item, and a tree of a million items has a cache miss at each level.
    /// Its entries are in a dense list, because up to half of the slots of a table are empty.
    items: IndexMap<PrefixedItemId, PopularityEntry, foldhash::fast::RandomState>,
    /// The keys of `items` in id order, which is the order of the items without a score. With their slots, a pass
    /// over one shard skips the items of the others without reading or hashing their ids.
    ids: BTreeMap<PrefixedItemId, Slot>,
    /// Without a hasher, all items are in the first slot.
    hasher: Option<SlotHasher>,
    /// The visible items with a score other than 0, best first.
    ranked: BTreeSet<(Reverse<i64>, PrefixedItemId)>,
    /// Items that have events but no record. The gateway that received the first event may have died before creating
    /// one.
    orphan_items: BTreeSet<PrefixedItemId>,
    /// A number for each category name, so that entries need not store the names.
    category_numbers: BTreeMap<Arc<str>, u32>,
    /// The hash of each category, by its number.
    category_hashes: Vec<CategoryHash>,
    /// `None` while exposure is unknown.
    clicks: Option<ClickIndex>,
    /// The rankings for the windows that were asked for in the current period, least recently used first.
    window_rankings: Mutex<Vec<WindowRanking>>,
    /// The sum of the counts of all items, including those of other shards.
    catalog_counts: PopularityCounts,
    visible_count: u64,
    /// See [`PopularityIndex::refit_burst_rules`].
    burst_rules: Vec<BurstRule>,
    /// Follows `catalog_counts` and the day.
    catalog_sums: DecayedSums,
    stores: StoreRankings,
    rules: ScoreRules,
    /// The current [`period_number`].
    now: i32,
    revision: u64,
    /// See [`PopularityIndex::take_unliked_changes`].
    unliked_changes: Vec<(ItemId, bool)>,
}

/// What an item's scores depend on, apart from its own counts and the time.
#[derive(Clone, Copy, Debug, Default)]
struct ScoreRules {
    traffic: TrafficRatios,
    conversion: Option<ConversionPrior>,
    short_memory: Option<PopularityDecay>,
    /// See [`PopularityIndex::set_anonymity_threshold`].
    anonymity_threshold: u32,
}

/// An item's score without a window, and two of its inputs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct DecayedScore {
    /// In units of [`SCORE_PER_LIKE`].
    value: i64,
    /// The score in likes before it is weighted by conversion and by a short memory.
    likes: f32,
    /// The decayed number of goals. It includes bursts, as the counts by store do.
    goals: f32,
}

/// An item's place in a ranking. The best item has the smallest key.
type RankKey = (Reverse<i64>, PrefixedItemId);

/// The best visible items by their score in one window.
#[derive(Debug)]
struct WindowRanking {
    window: WindowScore,
    /// All items that have a score and rank before `cutoff`.
    ranked: BTreeSet<RankKey>,
    /// The best key that had to be left out, or `None` if the ranking is complete.
    cutoff: Option<RankKey>,
}

impl WindowRanking {
    fn insert(&mut self, score: i64, id: &PrefixedItemId) {
        if let Some((cutoff_score, cutoff_id)) = &self.cutoff
            && (Reverse(score), id) >= (*cutoff_score, cutoff_id)
        {
            return;
        }
        self.ranked.insert((Reverse(score), id.clone()));
        if self.ranked.len() > MAX_WINDOW_RANKING_ITEMS {
            self.cutoff = self.ranked.pop_last();
        }
    }
}

/// An item id with an inline copy of its first bytes, ordered like the id. Most comparisons avoid a cache miss on the
/// id's text, which halves the cost of an update.
#[derive(Clone, Debug, Eq)]
struct PrefixedItemId {
    /// The first 16 bytes in big-endian order, padded with zeros.
    prefix: u128,
    id: ItemId,
}

impl From<&ItemId> for PrefixedItemId {
    fn from(id: &ItemId) -> PrefixedItemId {
        let mut prefix = [0; size_of::<u128>()];
        for (prefix_byte, id_byte) in prefix.iter_mut().zip(id.as_str().bytes()) {
            *prefix_byte = id_byte;
        }
        PrefixedItemId { prefix: u128::from_be_bytes(prefix), id: id.clone() }
    }
}

impl Ord for PrefixedItemId {
    fn cmp(&self, other: &PrefixedItemId) -> Ordering {
        self.prefix.cmp(&other.prefix).then_with(|| {
            let length = self.id.as_str().len();
            let other_length = other.id.as_str().len();
            // Ids that fit into equal prefixes can differ only in trailing zero bytes, so their text need not be read.
            let both_fit_prefix = length.max(other_length) <= size_of::<u128>();
            if both_fit_prefix { length.cmp(&other_length) } else { self.id.cmp(&other.id) }
        })
    }
}

impl PartialEq for PrefixedItemId {
    fn eq(&self, other: &PrefixedItemId) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Hash for PrefixedItemId {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u128(self.prefix);
        let suffix = self.id.as_str().as_bytes().get(size_of::<u128>()..).unwrap_or_default();
        hasher.write(suffix);
    }
}

impl PartialOrd for PrefixedItemId {
    fn partial_cmp(&self, other: &PrefixedItemId) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Whether an item exists and may be shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ItemStatus {
    /// The item has no record, and is known only from events.
    #[default]
    Unknown,
    /// The item was deleted. Events do not recreate it.
    Deleted,
    /// The item is taken down.
    Hidden,
    /// The item may be shown.
    Visible,
}

#[derive(Clone, Debug, Default)]
struct PopularityEntry {
    status: ItemStatus,
    score: DecayedScore,
    counts: PopularityCounts,
    categories: Box<[u32]>,
    /// The UTC day from which the item is available, if it has a date.
    published_day: Option<i32>,
    /// The buckets of `counts` after [`bursts::discount`], if that changes them.
    discounted: Option<Box<[BucketCounts]>>,
    /// Saves reading the buckets of most items when the rules for bursts change.
    may_have_burst: bool,
    /// Does the same when the traffic changes. A variant has its product's likes, so its own events cannot tell.
    may_decline: bool,
}

impl PopularityEntry {
    /// Returns the buckets by which the item is ranked.
    fn ranked_buckets(&self) -> &[BucketCounts] {
        self.discounted.as_deref().unwrap_or(self.counts.buckets.as_slice())
    }

    fn is_visible(&self) -> bool {
        self.status == ItemStatus::Visible
    }

    /// Returns true if the item may be shown and its score is 0.
    fn is_unliked(&self) -> bool {
        self.is_visible() && self.score.value == 0
    }

    /// Returns true if the item has events but no record.
    fn is_orphan(&self) -> bool {
        self.status == ItemStatus::Unknown && self.counts.event_count > 0
    }

    /// Returns the entry's score in the ranking, or `None` if it is not in the ranking.
    fn ranking_score(&self) -> Option<i64> {
        (self.is_visible() && self.score.value != 0).then_some(self.score.value)
    }

    /// Returns the score without a window. For a public list it is 0 if it rests on a single user.
    fn shown_score(&self, is_public: bool) -> i64 {
        let users = |bucket: &BucketCounts| if self.score.value < 0 { bucket.dislikes } else { bucket.likes };
        if is_public && !is_shared(self.ranked_buckets(), users) { 0 } else { self.score.value }
    }

    /// Returns true if several users are behind the entry's score in a window.
    fn is_shared_in_window(&self, window: WindowScore, now: i32) -> bool {
        let buckets = self.ranked_buckets();
        match window {
            WindowScore::Popular { hours } => is_shared(buckets_in_window(buckets, hours, now), |bucket| bucket.likes),
            WindowScore::Trending { hours } => {
                is_shared(buckets_in_window(buckets, hours, now), |bucket| bucket.first_likes)
            }
        }
    }

    /// Returns the entry's score in a window at the period `now`, or `None` if it is not in the window's ranking.
    fn window_score(&self, window: WindowScore, now: i32, rules: &ScoreRules) -> Option<i64> {
        if !self.is_visible() {
            return None;
        }
        let mut score = score_in_window(window, self.ranked_buckets(), now, rules.anonymity_threshold)?;
        if let (WindowScore::Popular { hours }, Some(conversion)) = (window, rules.conversion) {
            let within = buckets_in_window(self.ranked_buckets(), hours, now);
            let likes = at_least_threshold(within.iter().map(|bucket| bucket.likes), rules.anonymity_threshold);
            let goals = at_least_threshold(within.iter().map(|bucket| bucket.goals), rules.anonymity_threshold);
            score *= conversion.factor(likes as f64, goals as f64) as f32;
        }
        Some((score * SCORE_PER_LIKE as f32) as i64)
    }

    /// Sums likes minus dislikes, decayed by their age. A positive sum is raised if the item is back after a pause,
    /// and lowered if its likes have collapsed. It is then mixed with the recent likes, and weighted by conversion.
    fn decayed_score(&self, now: i32, rules: &ScoreRules) -> DecayedScore {
        let sums = DecayedSums::new(self.ranked_buckets(), now, rules.anonymity_threshold);
        let mut likes = sums.likes - sums.dislikes;
        let mut value = likes;
        if likes > 0 {
            let buckets = pause::fill_pause(self.ranked_buckets(), now, rules.anonymity_threshold);
            if let Cow::Owned(filled) = &buckets {
                likes = DecayedSums::new(filled, now, rules.anonymity_threshold).likes - sums.dislikes;
            }
            likes = (likes as f64 * rules.traffic.decline_factor(&buckets, now)).ceil() as i64;
            let mut score = likes as f64;
            if let Some(memory) = rules.short_memory {
                score = memory.mix(score, &buckets, now, rules.anonymity_threshold);
            }
            let factor = rules.conversion.map_or(1.0, |conversion| conversion.decayed_factor(sums));
            value = (score * factor).ceil() as i64;
        }
        let undiscounted =
            if self.discounted.is_some() { DecayedSums::new(&self.counts.buckets, now, 0) } else { sums };
        // Round to `f32`, the precision of scores in a response, so that this shard orders its items in the same way as
        // the gateway does when it merges shards.
        DecayedScore {
            value: value as f32 as i64,
            likes: score_in_likes(likes),
            goals: score_in_likes(undiscounted.goals),
        }
    }
}

/// The filters of a popularity query.
#[derive(Clone, Copy, Debug, Default)]
pub struct PopularityFilter<'a> {
    /// Items to leave out, sorted.
    pub exclude: &'a [ItemId],
    /// The fingerprints (id hashes) of further items to leave out, sorted.
    pub seen_fingerprints: &'a [u64],
    /// Ranks by the likes within a window of time.
    pub window: Option<WindowScore>,
    /// Only items of this category.
    pub category: Option<&'a str>,
    /// Prefers what this store sells. It leaves no item out.
    pub store_code: Option<&'a str>,
    /// Only items of this set.
    pub allowed_items: Option<&'a ItemSubset>,
    /// Only these items, which are looked up one by one. That is faster than `allowed_items` if they are few.
    pub candidate_ids: Option<&'a [ItemId]>,
    /// Ranks an item that a single user likes as one that nobody likes.
    pub is_public: bool,
}

impl PopularityFilter<'_> {
    /// Returns true if an item is visible and passes the filter. `category_number` is the number of `self.category`.
    fn allows(&self, id: &ItemId, entry: &PopularityEntry, category_number: Option<u32>) -> bool {
        entry.is_visible()
            && category_number.is_none_or(|number| entry.categories.contains(&number))
            && self.exclude.binary_search(id).is_err()
            && !self.is_seen(id)
            && self.allowed_items.is_none_or(|subset| subset.contains(id.as_str()))
    }

    /// Returns true if an item that has a score in the filter's window may be listed with it at the period `now`.
    fn allows_window_score(&self, entry: &PopularityEntry, now: i32) -> bool {
        !self.is_public || self.window.is_none_or(|window| entry.is_shared_in_window(window, now))
    }

    fn is_seen(&self, id: &ItemId) -> bool {
        !self.seen_fingerprints.is_empty() && self.seen_fingerprints.binary_search(&fingerprint(id.as_str())).is_ok()
    }
}

/// Returns true if the `users` of some buckets are enough for a public list.
fn is_shared(buckets: &[BucketCounts], users: impl Fn(&BucketCounts) -> i32) -> bool {
    at_least_threshold(buckets.iter().map(users), PUBLIC_ANONYMITY_THRESHOLD) > 0
}

/// Returns the number of the UTC day that contains a period.
fn day_number(period: i32) -> i32 {
    period.div_euclid(PERIODS_PER_DAY)
}

/// Returns the buckets that have organic likes, or none if there are fewer such than `anonymity_threshold`.
fn like_buckets(buckets: &[BucketCounts], anonymity_threshold: u32) -> Vec<LikeBucket> {
    if at_least_threshold(buckets.iter().map(|bucket| bucket.organic_likes), anonymity_threshold) == 0 {
        return Vec::new();
    }
    let liked = buckets.iter().filter(|bucket| bucket.organic_likes > 0);
    liked
        .map(|bucket| LikeBucket { time_ms: i64::from(bucket.start) * PERIOD_MS, likes: bucket.organic_likes as u64 })
        .collect()
}

impl PopularityIndex {
    /// Creates an empty index for the items of several shards.
    pub(crate) fn new(hasher: SlotHasher) -> PopularityIndex {
        PopularityIndex { hasher: Some(hasher), ..PopularityIndex::default() }
    }

    /// Adds an item, or updates its categories, date and visibility.
    pub fn upsert_item(&mut self, item: &Item, is_visible: bool) {
        let category_numbers: Vec<u32> =
            item.categories.iter().map(|category| self.intern_category(category)).collect();
        self.update_entry(&item.item_id, |entry| {
            entry.published_day = item.effective_available_from_ms().map(docent_feedback::exposure::day_number);
            entry.categories = category_numbers.into();
            entry.status = if is_visible { ItemStatus::Visible } else { ItemStatus::Hidden };
        });
    }

    /// Returns a category's number, and assigns the next free one if the category is new.
    fn intern_category(&mut self, category: &str) -> u32 {
        if let Some(number) = self.category_numbers.get(category) {
            return *number;
        }
        let number = self.category_numbers.len() as u32;
        self.category_numbers.insert(category.into(), number);
        self.category_hashes.push(category_hash(category));
        number
    }

    /// Sets whether an item exists and may be shown.
    pub fn set_status(&mut self, id: &ItemId, status: ItemStatus) {
        self.update_entry(id, |entry| entry.status = status);
    }

    /// Adds a change to an item's counts.
    pub fn add_counts(&mut self, id: &ItemId, change: &PopularityCounts) {
        let now = self.now;
        let burst_rules = self.burst_rules.clone();
        let rules = self.rules;
        if let Some(change) = &change.stores {
            let stored = self.items.get_key_value(&PrefixedItemId::from(id));
            // The stored id shares its text with all other rankings.
            let shared_id = stored.map_or(id, |(key, _)| &key.id);
            self.stores.update_item(shared_id, stored.and_then(|(_, entry)| entry.counts.stores.as_deref()), change);
        }
        self.update_entry(id, |entry| {
            entry.counts.add(change);
            // Spare capacity would add half as much again to the memory of a large catalog's counts.
            entry.counts.buckets.shrink_to_fit();
            let like_count: i64 = entry.counts.buckets.iter().map(|bucket| i64::from(bucket.likes)).sum();
            entry.may_decline = like_count >= MIN_BASELINE_LIKES;
            entry.may_have_burst = bursts::may_have_burst(&entry.counts.buckets);
            entry.discounted = bursts::discount(&entry.counts.buckets, &burst_rules);
            entry.score = entry.decayed_score(now, &rules);
        });
    }

    /// Adds a change to the counts of the whole catalog, and rescores the items that are measured against them.
    pub(crate) fn add_catalog_counts(&mut self, change: &PopularityCounts) {
        self.catalog_counts.add(change);
        if change.stores.is_some() {
            self.stores.refit(self.catalog_counts.stores.as_deref());
        }
        if change.buckets.is_empty() {
            return;
        }
        let previous = self.rules;
        self.refit_score_rules();
        if self.rules.traffic != previous.traffic {
            self.rescore_declines();
        }
        // The click index does not depend on conversion, so queries need not wait for it to be rebuilt.
        if self.rules.conversion != previous.conversion {
            self.rebuild_ranking();
        }
    }

    fn refit_score_rules(&mut self) {
        let buckets = self.catalog_counts.buckets.as_slice();
        self.rules.traffic = TrafficRatios::new(buckets, self.now);
        // Unnamed visitors are bounded as they are for each item, or every item would seem to convert unusually well.
        let bounded = bursts::discount(buckets, &[]);
        let buckets = bounded.as_deref().unwrap_or(buckets);
        self.catalog_sums = DecayedSums::new(buckets, self.now, 0);
        self.rules.conversion = ConversionPrior::fit(buckets, self.catalog_sums, self.now);
    }

    fn rescore_declines(&mut self) {
        let mut rescored = Vec::new();
        for (key, entry) in self.items.iter().filter(|(_, entry)| entry.may_decline) {
            let score = entry.decayed_score(self.now, &self.rules);
            if score != entry.score {
                rescored.push((key.id.clone(), score));
            }
        }
        for (id, score) in rescored {
            self.update_entry(&id, |entry| entry.score = score);
        }
    }

    /// Returns an item's likes for a model, or none if they are fewer than the anonymity threshold.
    pub(crate) fn live_counts(&self, id: &ItemId) -> Vec<LikeBucket> {
        match self.items.get(&PrefixedItemId::from(id)) {
            Some(entry) => like_buckets(entry.ranked_buckets(), self.rules.anonymity_threshold),
            None => Vec::new(),
        }
    }

    /// Returns the likes of all items of all shards for a model.
    pub(crate) fn catalog_live_counts(&self) -> Vec<LikeBucket> {
        // A large burst would otherwise make all other items seem to be falling.
        let buckets = self.catalog_counts.buckets.as_slice();
        let discounted = bursts::discount(buckets, &self.burst_rules);
        like_buckets(discounted.as_deref().unwrap_or(buckets), self.rules.anonymity_threshold)
    }

    /// Derives the rules for bursts from the catalog's counts, and returns the items whose live counts change.
    /// Scores then do not depend on the order in which the counts arrived.
    pub(crate) fn refit_burst_rules(&mut self) -> Vec<ItemId> {
        let rules = bursts::fit_rules(&self.catalog_counts.buckets);
        if rules == self.burst_rules {
            return Vec::new();
        }
        let mut changed = Vec::new();
        for (key, entry) in &self.items {
            if entry.may_have_burst && bursts::discount(&entry.counts.buckets, &rules) != entry.discounted {
                changed.push(key.id.clone());
            }
        }
        self.burst_rules = rules;
        for id in &changed {
            self.add_counts(id, &PopularityCounts::default());
        }
        changed
    }

    /// Returns the `limit` largest bursts of the last week among the wanted items.
    pub(crate) fn suspected_bursts(&self, limit: usize, is_wanted: impl Fn(&ItemId) -> bool) -> Vec<SuspectedBurst> {
        let mut found: Vec<SuspectedBurst> = Vec::new();
        for (key, entry) in &self.items {
            if entry.discounted.is_some() && is_wanted(&key.id) {
                let buckets = &entry.counts.buckets;
                found.extend(bursts::describe(
                    &key.id,
                    buckets,
                    &self.burst_rules,
                    self.now,
                    self.rules.anonymity_threshold,
                ));
            }
        }
        found.sort_by(|a, b| b.newcomers.cmp(&a.newcomers).then_with(|| a.item_id.cmp(&b.item_id)));
        found.truncate(limit);
        found
    }

    /// Returns true if an item has likes or dislikes.
    pub(crate) fn has_feedback(&self, id: &ItemId) -> bool {
        self.items.get(&PrefixedItemId::from(id)).is_some_and(|entry| !entry.counts.buckets.is_empty())
    }

    /// Returns the first `n` ids in `slots` after `after`, or from the start, in ascending order.
    pub(crate) fn ids_after(&self, slots: SlotSet, after: Option<&ItemId>, n: usize) -> Vec<ItemId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let in_slots = self.ids_from(start).filter(|(_, slot)| slots.contains(*slot));
        in_slots.take(n).map(|(id, _)| id.clone()).collect()
    }

    /// Iterates over the ids from `start` on with their slots, in ascending order.
    pub(crate) fn ids_from(&self, start: Bound<&ItemId>) -> impl Iterator<Item = (&ItemId, Slot)> + use<'_> {
        self.ids.range((start.map(PrefixedItemId::from), Bound::Unbounded)).map(|(key, slot)| (&key.id, *slot))
    }

    /// Sets the time, in milliseconds since the Unix epoch, at which windows end and by which likes decay.
    pub fn set_time(&mut self, now_ms: i64) {
        let previous = std::mem::replace(&mut self.now, period_number(now_ms));
        if previous != self.now {
            self.window_rankings.get_mut().clear();
        }
        if day_number(previous) != day_number(self.now) {
            self.refit_score_rules();
            self.recompute_scores();
        } else if let Some(memory) = self.rules.short_memory
            && memory.reference_period(previous) != memory.reference_period(self.now)
        {
            self.rebuild_ranking();
        }
    }

    /// Sets how much more the latest likes count without a window. Returns true if that has changed.
    pub(crate) fn set_short_memory(&mut self, memory: Option<PopularityDecay>) -> bool {
        if self.rules.short_memory == memory {
            return false;
        }
        self.rules.short_memory = memory;
        self.rebuild_ranking();
        true
    }

    /// Sets the number of users below which an item's likes, or its dislikes, count as none. It applies to a time window
    /// separately. Returns true if the threshold has changed.
    pub fn set_anonymity_threshold(&mut self, users: u32) -> bool {
        if self.rules.anonymity_threshold == users {
            return false;
        }
        self.rules.anonymity_threshold = users;
        self.recompute_scores();
        true
    }

    fn recompute_scores(&mut self) {
        self.rebuild_ranking();
        self.rebuild_click_index();
    }

    fn rebuild_ranking(&mut self) {
        self.window_rankings.get_mut().clear();
        for (key, entry) in &mut self.items {
            let was_unliked = entry.is_unliked();
            entry.score = entry.decayed_score(self.now, &self.rules);
            if entry.is_unliked() != was_unliked {
                self.unliked_changes.push((key.id.clone(), entry.is_unliked()));
            }
        }
        self.ranked =
            self.items.iter().filter_map(|(key, entry)| Some((Reverse(entry.ranking_score()?), key.clone()))).collect();
        self.revision += 1;
    }

    /// Applies `change` to an item's entry, which is created if necessary, and updates everything that is derived from
    /// the entries.
    fn update_entry(&mut self, id: &ItemId, change: impl FnOnce(&mut PopularityEntry)) {
        let mut occupied = match self.items.entry(id.into()) {
            Entry::Occupied(occupied) => occupied,
            Entry::Vacant(vacant) => {
                let slot = self.hasher.map_or(Slot(0), |hasher| hasher.slot(id.as_str()));
                self.ids.insert(vacant.key().clone(), slot);
                vacant.insert_entry(PopularityEntry::default())
            }
        };
        let was_visible = occupied.get().is_visible();
        let was_orphan = occupied.get().is_orphan();
        let was_unliked = occupied.get().is_unliked();
        let old_score = occupied.get().ranking_score();
        let mut old_proposal_keys = Vec::new();
        if self.clicks.is_some() {
            old_proposal_keys = occupied.get().proposal_keys(id, &self.category_hashes, self.now);
        }
        let window_rankings = self.window_rankings.get_mut();
        for ranking in window_rankings.iter_mut() {
            if let Some(score) = occupied.get().window_score(ranking.window, self.now, &self.rules) {
                ranking.ranked.remove(&(Reverse(score), occupied.key().clone()));
            }
        }

        change(occupied.get_mut());

        let entry = occupied.get();
        // Cloning the stored key shares its text, so each id is allocated only once.
        let key = occupied.key();
        for ranking in window_rankings {
            if let Some(score) = entry.window_score(ranking.window, self.now, &self.rules) {
                ranking.insert(score, key);
            }
        }
        if let Some(clicks) = &mut self.clicks {
            let new_keys = entry.proposal_keys(id, &self.category_hashes, self.now);
            clicks.proposals.update(&key.id, &old_proposal_keys, &new_keys);
            if entry.status == ItemStatus::Unknown {
                clicks.rows.remove(&fingerprint(id.as_str()));
            } else {
                clicks.rows.insert(fingerprint(id.as_str()), entry.click_row(&self.category_hashes, self.now));
            }
        }
        self.visible_count = self.visible_count - u64::from(was_visible) + u64::from(entry.is_visible());

        if entry.is_unliked() != was_unliked {
            self.unliked_changes.push((key.id.clone(), entry.is_unliked()));
        }

        let new_score = entry.ranking_score();
        if old_score != new_score {
            self.revision += 1;
            let removed = old_score.and_then(|score| self.ranked.take(&(Reverse(score), id.into())));
            if let Some(score) = new_score {
                // The old key is moved if there is one, because a clone costs a cache miss on the reference count.
                let ranked_key = match removed {
                    Some((_, old_key)) => old_key,
                    None => key.clone(),
                };
                self.ranked.insert((Reverse(score), ranked_key));
            }
        }

        let is_orphan = entry.is_orphan();
        if is_orphan && !was_orphan {
            self.orphan_items.insert(key.clone());
        } else if was_orphan && !is_orphan {
            self.orphan_items.remove(key);
        }

        if entry.status == ItemStatus::Unknown && entry.counts.is_empty() {
            let (removed_key, _) = occupied.swap_remove_entry();
            self.ids.remove(&removed_key);
        }
    }

    /// Returns whether an item exists and may be shown.
    pub fn status(&self, id: &ItemId) -> ItemStatus {
        self.items.get(&PrefixedItemId::from(id)).map(|entry| entry.status).unwrap_or_default()
    }

    /// Returns the number of stored events for an item.
    pub fn event_count(&self, id: &ItemId) -> u64 {
        self.items.get(&PrefixedItemId::from(id)).map_or(0, |entry| entry.counts.event_count.max(0) as u64)
    }

    /// Returns the count by which a variant is preferred to its siblings: its number of events, or 0 under an anonymity
    /// threshold, because the events may be those of a single user.
    pub(crate) fn variant_events(&self, id: &ItemId) -> u64 {
        if self.rules.anonymity_threshold > NO_ANONYMITY_THRESHOLD { 0 } else { self.event_count(id) }
    }

    /// Returns up to `n` wanted items that have events but no record.
    pub fn orphan_items(&self, n: usize, is_wanted: impl Fn(&ItemId) -> bool) -> Vec<ItemId> {
        self.orphan_items.iter().filter(|key| is_wanted(&key.id)).take(n).map(|key| key.id.clone()).collect()
    }

    /// Returns the `n` most popular items that pass the filter.
    ///
    /// The score is the number of users who like the item minus those who dislike it, decayed by age. With a time
    /// window it is the [`WindowScore`], and items that have none are left out. Conversion and the store weight it.
    pub fn top_items(&self, n: usize, filter: &PopularityFilter<'_>) -> Vec<ScoredItem> {
        let category_number = match filter.category {
            Some(category) => match self.category_numbers.get(category) {
                Some(number) => Some(*number),
                None => return Vec::new(),
            },
            None => None,
        };

        if let Some(mixture) = self.store_mixture(filter.store_code) {
            return self.top_in_store(n, filter, category_number, mixture.for_caller(filter.is_public));
        }
        if let Some(ids) = filter.candidate_ids {
            let candidates = ids
                .iter()
                .filter_map(|id| self.items.get_key_value(&PrefixedItemId::from(id)))
                .filter(|(key, entry)| filter.allows(&key.id, entry, category_number));
            return self.top_by_sorting(n, filter, candidates);
        }
        if let Some(window) = filter.window {
            if let Some(top_items) = self.top_from_window_ranking(n, window, filter, category_number) {
                return top_items;
            }
            let candidates = self.items.iter().filter(|(key, entry)| filter.allows(&key.id, entry, category_number));
            return self.top_by_sorting(n, filter, candidates);
        }

        // Items with a positive score come first, then those that score 0, then those with a negative score. `ids` also
        // contains the ranked items, so each item is accepted only where it appears with its true score.
        let ranked = self.ranked.iter().map(|(Reverse(score), key)| (key, *score));
        let positive = ranked.clone().take_while(|(_, score)| *score > 0);
        let zero = self.ids.keys().map(|key| (key, 0));
        let negative = ranked.skip_while(|(_, score)| *score > 0);
        positive
            .chain(zero)
            .chain(negative)
            .filter(|(key, score)| {
                let Some(entry) = self.items.get(*key) else { return false };
                entry.shown_score(filter.is_public) == *score && filter.allows(&key.id, entry, category_number)
            })
            .take(n)
            .map(|(key, score)| to_scored_item(&key.id, score))
            .collect()
    }

    /// Returns the best `n` items in a window, or `None` if some of them rank after the cutoff of its ranking.
    fn top_from_window_ranking(
        &self,
        n: usize,
        window: WindowScore,
        filter: &PopularityFilter<'_>,
        category_number: Option<u32>,
    ) -> Option<Vec<ScoredItem>> {
        // The lock is held while a ranking is built, so that concurrent queries do not each build it.
        let mut rankings = self.window_rankings.lock();
        let ranking = match rankings.iter().position(|ranking| ranking.window == window) {
            Some(index) => rankings.remove(index),
            None => self.build_window_ranking(window),
        };
        let top_items: Vec<ScoredItem> = ranking
            .ranked
            .iter()
            .filter(|(_, key)| {
                self.items.get(key).is_some_and(|entry| {
                    filter.allows(&key.id, entry, category_number) && filter.allows_window_score(entry, self.now)
                })
            })
            .take(n)
            .map(|(Reverse(score), key)| to_scored_item(&key.id, *score))
            .collect();
        let is_complete = top_items.len() == n || ranking.cutoff.is_none();

        if rankings.len() == MAX_WINDOW_RANKINGS {
            rankings.remove(0);
        }
        rankings.push(ranking);
        is_complete.then_some(top_items)
    }

    fn build_window_ranking(&self, window: WindowScore) -> WindowRanking {
        let mut ranking = WindowRanking { window, ranked: BTreeSet::new(), cutoff: None };
        for (key, entry) in &self.items {
            if let Some(score) = entry.window_score(window, self.now, &self.rules) {
                ranking.insert(score, key);
            }
        }
        ranking
    }

    /// Returns true if an item is visible and passes `filter`, whose window and category are ignored.
    pub(crate) fn is_eligible(&self, id: &ItemId, filter: &PopularityFilter<'_>) -> bool {
        self.items.get(&PrefixedItemId::from(id)).is_some_and(|entry| filter.allows(id, entry, None))
    }

    /// Returns the best `n` of `items`, which may be in any order.
    fn top_by_sorting<'a>(
        &self,
        n: usize,
        filter: &PopularityFilter<'_>,
        items: impl Iterator<Item = (&'a PrefixedItemId, &'a PopularityEntry)>,
    ) -> Vec<ScoredItem> {
        let mut ranking = Vec::new();
        for (key, entry) in items.filter(|(_, entry)| filter.allows_window_score(entry, self.now)) {
            let score = match filter.window {
                Some(window) => entry.window_score(window, self.now, &self.rules),
                None => Some(entry.shown_score(filter.is_public)),
            };
            if let Some(score) = score {
                ranking.push((Reverse(score), key));
            }
        }
        ranking.sort_unstable();
        ranking.into_iter().take(n).map(|(Reverse(score), key)| to_scored_item(&key.id, score)).collect()
    }

    /// Returns an item's score as in [`PopularityIndex::top_items`] without a window.
    pub(crate) fn score(&self, id: &ItemId) -> f32 {
        self.items.get(&PrefixedItemId::from(id)).map_or(0.0, |entry| score_in_likes(entry.score.value))
    }

    /// Returns the visible items whose score is not 0, with their scores as in [`PopularityIndex::top_items`].
    pub(crate) fn scores(&self) -> impl Iterator<Item = (&ItemId, f32)> {
        self.ranked.iter().map(|(Reverse(score), key)| (&key.id, score_in_likes(*score)))
    }

    /// Returns a number that increases whenever [`PopularityIndex::scores`] changes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the items that have become (true) or stopped being (false) visible with a score of 0 since the last
    /// call, in the order of the changes.
    pub(crate) fn take_unliked_changes(&mut self) -> Vec<(ItemId, bool)> {
        std::mem::take(&mut self.unliked_changes)
    }

    pub(crate) fn has_unliked_changes(&self) -> bool {
        !self.unliked_changes.is_empty()
    }

    /// Returns the number of visible items.
    pub fn visible_count(&self) -> u64 {
        self.visible_count
    }
}

fn score_in_likes(score: i64) -> f32 {
    score as f32 / SCORE_PER_LIKE as f32
}

fn to_scored_item(id: &ItemId, score: i64) -> ScoredItem {
    ScoredItem { item_id: id.clone(), score: score_in_likes(score) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::burst::HistoryDepth;

    const TODAY: i32 = 20_000;

    fn id(text: &str) -> ItemId {
        ItemId::new(text).unwrap()
    }

    /// A day number with its counts of likes and dislikes.
    type DayRow = (i32, i32, i32);

    fn popularity_counts(days: &[DayRow]) -> PopularityCounts {
        let mut buckets = Vec::new();
        for &(day, likes, dislikes) in days {
            buckets.push(BucketCounts {
                start: day * PERIODS_PER_DAY,
                likes,
                dislikes,
                first_likes: likes,
                organic_likes: likes,
                ..BucketCounts::default()
            });
        }
        PopularityCounts { event_count: 1, buckets, ..PopularityCounts::default() }
    }

    fn noon_ms(day: i32) -> i64 {
        i64::from(day * PERIODS_PER_DAY + PERIODS_PER_DAY / 2) * PERIOD_MS
    }

    fn last_days(days: u32) -> PopularityFilter<'static> {
        PopularityFilter { window: Some(WindowScore::Popular { hours: 24 * days }), ..PopularityFilter::default() }
    }

    fn popularity(items: &[(&str, &[DayRow])]) -> PopularityIndex {
        let mut popularity = PopularityIndex::default();
        popularity.set_time(noon_ms(TODAY));
        for (name, days) in items {
            popularity.upsert_item(
                &Item { categories: vec![format!("of {name}"), "all".to_owned()], ..Item::stub(id(name)) },
                true,
            );
            popularity.add_counts(&id(name), &popularity_counts(days));
        }
        popularity
    }

    fn top(popularity: &PopularityIndex, n: usize, filter: PopularityFilter<'_>) -> Vec<String> {
        popularity.top_items(n, &filter).into_iter().map(|item| item.item_id.to_string()).collect()
    }

    #[test]
    fn liked_items_rank_first_and_disliked_items_last() {
        let popularity = popularity(&[
            ("disliked", &[(TODAY, 0, 8)]),
            ("liked", &[(TODAY, 2, 0)]),
            ("of old", &[(TODAY - 90, 4, 0)]),
            ("unknown", &[]),
        ]);
        assert_eq!(top(&popularity, 9, PopularityFilter::default()), ["liked", "of old", "unknown", "disliked"]);
        assert_eq!(popularity.top_items(1, &PopularityFilter::default())[0].score, 2.0);
        assert_eq!(
            top(&popularity, 1, PopularityFilter { exclude: &[id("liked")], ..PopularityFilter::default() }),
            ["of old"]
        );
        assert_eq!(
            top(
                &popularity,
                1,
                PopularityFilter { seen_fingerprints: &[fingerprint("liked")], ..PopularityFilter::default() }
            ),
            ["of old"]
        );
    }

    #[test]
    fn a_window_and_a_category_narrow_the_list() {
        let popularity = popularity(&[("old", &[(TODAY - 7, 9, 0)]), ("new", &[(TODAY - 6, 3, 1)]), ("none", &[])]);
        assert_eq!(top(&popularity, 9, last_days(7)), ["new"]);
        assert_eq!(top(&popularity, 9, last_days(8)), ["old", "new"]);
        assert_eq!(popularity.top_items(1, &last_days(7))[0].score, 2.0);
        let in_category = |category| PopularityFilter { category: Some(category), ..PopularityFilter::default() };
        assert_eq!(top(&popularity, 9, in_category("of new")), ["new"]);
        assert_eq!(
            (top(&popularity, 9, in_category("all")).len(), top(&popularity, 9, in_category("no such")).len()),
            (3, 0)
        );
    }

    #[test]
    fn a_re_added_item_keeps_its_counts_and_items_without_a_record_are_orphans() {
        let mut popularity = popularity(&[("a", &[(TODAY, 8, 0)])]);
        popularity.set_status(&id("a"), ItemStatus::Deleted);
        assert_eq!((popularity.visible_count(), popularity.top_items(1, &PopularityFilter::default()).len()), (0, 0));
        popularity.upsert_item(&Item::stub(id("a")), true);
        assert_eq!(
            (popularity.top_items(1, &PopularityFilter::default())[0].score, popularity.event_count(&id("a"))),
            (8.0, 1)
        );
        popularity.add_counts(&id("stranger"), &popularity_counts(&[]));
        assert_eq!(popularity.orphan_items(5, |_| true), [id("stranger")]);
        popularity.upsert_item(&Item::stub(id("stranger")), false);
        assert_eq!(
            (popularity.orphan_items(5, |_| true).len(), popularity.status(&id("stranger"))),
            (0, ItemStatus::Hidden)
        );
        for name in ["a", "stranger"] {
            popularity.set_status(&id(name), ItemStatus::Unknown);
        }
        assert_eq!(
            (popularity.orphan_items(5, |_| true).len(), popularity.visible_count(), popularity.event_count(&id("a"))),
            (2, 0, 1)
        );
        let mut removal = popularity_counts(&[(TODAY, 8, 0)]);
        removal.negate();
        popularity.add_counts(&id("a"), &removal);
        assert_eq!(popularity.orphan_items(5, |_| true), [id("stranger")]);
    }

    #[test]
    fn fewer_users_than_the_anonymity_threshold_count_as_none() {
        let mut popularity = popularity(&[
            ("a", &[(TODAY, 0, 2)]),
            ("b", &[(TODAY, 2, 0)]),
            ("c", &[(TODAY - 30, 2, 0), (TODAY, 1, 1)]),
        ]);
        popularity.set_anonymity_threshold(3);
        let scores = [("c", 2.0), ("a", 0.0), ("b", 0.0)].map(|(name, score)| ScoredItem { item_id: id(name), score });
        assert_eq!(popularity.top_items(9, &PopularityFilter::default()), scores);
        assert!(top(&popularity, 9, last_days(7)).is_empty());
        assert_eq!(popularity.live_counts(&id("b")), []);

        popularity.add_counts(&id("b"), &popularity_counts(&[(TODAY, 1, 0)]));
        let time_ms = i64::from(TODAY * PERIODS_PER_DAY) * PERIOD_MS;
        assert_eq!(popularity.live_counts(&id("b")), [LikeBucket { time_ms, likes: 3 }]);
        assert_eq!(top(&popularity, 1, PopularityFilter::default()), ["b"]);
    }

    #[test]
    fn the_ranking_of_a_window_follows_counts_visibility_and_time() {
        let mut popularity = popularity(&[]);
        let ids: Vec<ItemId> = (0..3 * MAX_WINDOW_RANKING_ITEMS).map(|number| id(&format!("i{number}"))).collect();
        for step in 0..400 {
            let item = &ids[step * 7 % ids.len()];
            popularity.upsert_item(&Item::stub(item.clone()), step % 5 != 0);
            let day = TODAY + step as i32 / 100;
            popularity.set_time(noon_ms(day));
            popularity.add_counts(item, &popularity_counts(&[(day, step as i32 % 11, step as i32 % 7)]));
            for n in [3, ids.len()] {
                let by_sorting =
                    popularity.top_items(n, &PopularityFilter { candidate_ids: Some(&ids), ..last_days(2) });
                assert_eq!(popularity.top_items(n, &last_days(2)), by_sorting, "at step {step}");
            }
        }
    }

    #[test]
    fn bursts_for_and_against_items_are_discounted_and_reported_whichever_counts_arrive_first() {
        for is_catalog_first in [false, true] {
            let mut popularity = popularity(&[("good", &[(TODAY, 9, 0)]), ("junk", &[(TODAY, 1, 0)])]);
            popularity.add_catalog_counts(&popularity_counts(&[(TODAY - 1, 500, 0), (TODAY, 10, 0)]));
            if is_catalog_first {
                popularity.refit_burst_rules();
            }
            for (name, likes, dislikes) in [("junk", 5_000, 0), ("good", 0, 5)] {
                let mut burst = popularity_counts(&[(TODAY, likes, dislikes)]);
                burst.buckets[0].depth = HistoryDepth::OneItem;
                popularity.add_counts(&id(name), &burst);
                popularity.add_catalog_counts(&burst);
            }
            assert_eq!(popularity.refit_burst_rules().len(), if is_catalog_first { 0 } else { 2 });

            let scores = [("good", 9.0), ("junk", 1.0)].map(|(name, score)| ScoredItem { item_id: id(name), score });
            assert_eq!(popularity.top_items(9, &PopularityFilter::default()), scores);
            let trending = PopularityFilter { window: Some(WindowScore::Trending { hours: 24 }), ..last_days(1) };
            assert_eq!(top(&popularity, 1, trending), ["good"]);
            assert_eq!(popularity.live_counts(&id("junk")).iter().map(|bucket| bucket.likes).sum::<u64>(), 1);
            assert_eq!(popularity.catalog_live_counts().iter().map(|bucket| bucket.likes).sum::<u64>(), 510);

            for (threshold, expected) in [(1, vec![(5_000, 1, false), (5, 0, true)]), (6, vec![(5_000, 0, false)])] {
                popularity.set_anonymity_threshold(threshold);
                let found = popularity.suspected_bursts(9, |_| true);
                let found = found.iter().map(|burst| (burst.newcomers, burst.established, burst.is_dislike));
                assert_eq!(found.collect::<Vec<_>>(), expected);
            }
        }
    }

    #[test]
    fn prefixed_ids_are_ordered_like_plain_ids() {
        let texts = [
            "0123456789abcdef",
            "0123456789abcdef0",
            "0123456789abcdef1",
            "0123456789abcdeg",
            "a",
            "a\0",
            "aa",
            "b",
            "é",
        ];
        let ids = texts.map(id);
        for (left, right) in ids.iter().flat_map(|left| ids.iter().map(move |right| (left, right))) {
            assert_eq!(PrefixedItemId::from(left).cmp(&right.into()), left.cmp(right), "{left} and {right}");
        }
    }

    /// Returns an item's likes on each of the days with these ages, oldest first.
    fn steady(likes: i32, ages_in_days: std::ops::Range<i32>) -> Vec<DayRow> {
        ages_in_days.rev().map(|age| (TODAY - age, likes, 0)).collect()
    }

    #[test]
    fn a_best_seller_returns_to_the_top_when_it_sells_again_under_any_memory() {
        let sold_out = steady(4, 27..100);
        let back = [sold_out.clone(), steady(4, 0..2)].concat();
        let mut popularity = popularity(&[("back", &back), ("other", &steady(2, 0..100)), ("sold out", &sold_out)]);
        popularity.add_catalog_counts(&popularity_counts(&steady(50, 0..100)));
        for hours in [0, 24, 216] {
            popularity.set_short_memory(PopularityDecay::from_half_life(hours));
            assert_eq!(top(&popularity, 3, PopularityFilter::default()), ["back", "other", "sold out"], "{hours} h");
        }
    }

    #[test]
    fn a_short_memory_prefers_what_several_users_liked_lately_and_keeps_the_scale_of_a_steady_item() {
        let mut popularity = popularity(&[
            ("last week", &[(TODAY - 7, 12, 0)]),
            ("one fan", &[(TODAY - 50, 3, 0), (TODAY, 1, 0)]),
            ("steady", &steady(10, 0..100)),
            ("today", &[(TODAY, 5, 0)]),
        ]);
        let slow_score = popularity.score(&id("steady"));
        assert_eq!(top(&popularity, 4, PopularityFilter::default()), ["steady", "last week", "today", "one fan"]);
        popularity.set_short_memory(PopularityDecay::from_half_life(24));
        assert_eq!(top(&popularity, 4, PopularityFilter::default()), ["steady", "today", "last week", "one fan"]);
        assert!((0.7..1.3).contains(&(popularity.score(&id("steady")) / slow_score)));
        popularity.set_time(noon_ms(TODAY + 300));
        assert_eq!(top(&popularity, 4, PopularityFilter::default()), ["steady", "last week", "today", "one fan"]);
    }

    #[test]
    fn a_replica_that_starts_later_in_the_day_has_the_same_scores_under_a_short_memory() {
        let evening_ms = noon_ms(TODAY) + 8 * docent_types::HOUR_MS;
        let memory = PopularityDecay::from_half_life(8);
        let [mut early, mut late] = [(); 2].map(|()| popularity(&[("a", &[(TODAY, 5, 0)])]));
        early.set_short_memory(memory);
        early.set_time(evening_ms);
        late.set_time(evening_ms);
        late.set_short_memory(memory);
        assert_eq!(early.score(&id("a")), late.score(&id("a")));
    }

    #[test]
    fn decay_reorders_items_as_days_pass() {
        let mut popularity = popularity(&[("burst", &[(TODAY, 10, 0)]), ("steady", &[(TODAY - 60, 25, 0)])]);
        assert_eq!(top(&popularity, 2, PopularityFilter::default()), ["burst", "steady"]);
        popularity.set_time(noon_ms(TODAY + 300));
        assert_eq!(top(&popularity, 2, PopularityFilter::default()), ["steady", "burst"]);
    }
}
