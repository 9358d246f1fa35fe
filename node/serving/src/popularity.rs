//! An item shard's items by popularity: what people said of them, newer words first, then id bytes, so that merging shards gives one order. Most items of a
//! large catalogue have no event: they are ranked by their id alone, and take no place in the ranking.
//!
//! What people said comes from the user shards ([`docent_shard::tally`]) and is kept for every id that it names: an item that is put back has its counts.

use docent_index::Subset;
use docent_placement::hash::fingerprint;
use docent_shard::tally::{Day, Tally};
use docent_types::ItemId;
use docent_types::query::ScoredItem;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, HashMap, hash_map};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The score of one person who liked an item today. Scores are whole numbers, so that sums do not depend on their order.
const PERSON: i64 = 1 << 20;
/// After so many days a like counts half, after three times as many a quarter: old data is still ranked by people, as no word ever counts nothing.
const HALF_DAYS: i64 = 30;

/// Every item of one shard with what people said of it.
#[derive(Debug, Default)]
pub struct Popularity {
    /// Hashed, because every count looks its item up: in a tree of a million that waits for memory at each level.
    items: HashMap<Key, Entry>,
    /// The keys of `items`, in the order of those without a score.
    ids: BTreeSet<Key>,
    /// Those that may be shown and have a score other than 0.
    ranked: BTreeSet<(Reverse<i64>, Key)>,
    /// Items that have events and no record: the gateway that took the first one may have died before it made the record.
    strangers: BTreeSet<Key>,
    /// Numbers of categories.
    categories: BTreeMap<Arc<str>, u32>,
    shown: u64,
    today: i32,
    revision: u64,
}

/// An id with its first bytes beside it, ordered as ids are. A tree of a million items is far from the processor, and so is each text: comparing most of them
/// without a look at the text halves what a change costs.
#[derive(Clone, Debug, Eq)]
struct Key {
    /// The first 16 bytes, the first one highest, zeros after a shorter id.
    start: u128,
    id: ItemId,
}

impl From<&ItemId> for Key {
    fn from(id: &ItemId) -> Key {
        let mut start = [0; size_of::<u128>()];
        start.iter_mut().zip(id.as_str().bytes()).for_each(|(start, byte)| *start = byte);
        Key { start: u128::from_be_bytes(start), id: id.clone() }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        let (length, others) = (self.id.as_str().len(), other.id.as_str().len());
        let is_whole = length.max(others) <= size_of::<u128>();
        let rest = || if is_whole { length.cmp(&others) } else { self.id.cmp(&other.id) };
        self.start.cmp(&other.start).then_with(rest)
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u128(self.start);
        hasher.write(self.id.as_str().as_bytes().get(size_of::<u128>()..).unwrap_or_default());
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Whether there is an item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// Nothing is known of it but what people said.
    #[default]
    Unknown,
    /// Deleted: it does not come back by events.
    Deleted,
    /// Taken down.
    Hidden,
    /// It may be shown.
    Shown,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    standing: Standing,
    score: i64,
    tally: Tally,
    categories: Box<[u32]>,
}

impl Entry {
    fn is_shown(&self) -> bool {
        self.standing == Standing::Shown
    }

    /// The score that it is ranked by, where it is.
    fn rank(&self) -> Option<i64> {
        (self.is_shown() && self.score != 0).then_some(self.score)
    }
}

/// The filters of a popularity query.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted<'a> {
    /// Not these; sorted.
    pub exclude: &'a [ItemId],
    /// Nor those with these fingerprints; sorted.
    pub seen: &'a [u64],
    /// Only what people liked in so many last days, today included.
    pub window_days: Option<u32>,
    /// Only items of this category.
    pub category: Option<&'a str>,
    /// Only items of this set.
    pub among: Option<&'a Subset>,
    /// Only these items, which are looked up one by one: faster than `among` if they are few.
    pub listed: Option<&'a [ItemId]>,
}

/// Sums daily likes minus dislikes, decayed by age. Future days, caused by clock skew, count as today.
fn score(days: &[Day], today: i32) -> i64 {
    let of = |day: &Day| {
        let age = i64::from(today).saturating_sub(day.day.into()).max(0);
        (i64::from(day.likes) - i64::from(day.dislikes)) * (PERSON * HALF_DAYS / (HALF_DAYS + age))
    };
    let sum: i64 = days.iter().map(of).sum();
    // As an answer has it: lists are merged by that.
    sum as f32 as i64
}

impl Popularity {
    /// Enters an item with its categories, or changes whether it may be shown.
    pub fn set_item(&mut self, id: &ItemId, is_shown: bool, categories: &[String]) {
        let mut numbers: Vec<u32> = Vec::with_capacity(categories.len());
        for category in categories {
            let next = self.categories.len() as u32;
            numbers.push(match self.categories.get(category.as_str()) {
                Some(number) => *number,
                None => *self.categories.entry(category.as_str().into()).or_insert(next),
            });
        }
        self.change(id, |entry| {
            entry.categories = numbers.into();
            entry.standing = if is_shown { Standing::Shown } else { Standing::Hidden };
        });
    }

    /// Changes whether there is an item and whether it may be shown.
    pub fn set_standing(&mut self, id: &ItemId, standing: Standing) {
        self.change(id, |entry| entry.standing = standing);
    }

    /// Replaces what one user shard's users said of an item.
    pub fn replace(&mut self, id: &ItemId, old: &Tally, new: &Tally) {
        let today = self.today;
        self.change(id, |entry| {
            entry.tally.replace(old, new);
            entry.score = score(&entry.tally.days, today);
        });
    }

    /// Scores everything anew where the day is another one.
    pub fn set_today(&mut self, today: i32) {
        if std::mem::replace(&mut self.today, today) != today {
            self.items.values_mut().for_each(|entry| entry.score = score(&entry.tally.days, today));
            let ranked = self.items.iter().filter_map(|(id, entry)| Some((Reverse(entry.rank()?), id.clone())));
            self.ranked = ranked.collect();
            self.revision += 1;
        }
    }

    /// Forgets which items there are, not what people said of them.
    pub fn forget_items(&mut self) {
        self.items.retain(|_, entry| {
            *entry = Entry { tally: std::mem::take(&mut entry.tally), score: entry.score, ..Entry::default() };
            entry.tally != Tally::default()
        });
        self.strangers =
            self.items.iter().filter(|(_, entry)| entry.tally.events > 0).map(|(id, _)| id.clone()).collect();
        self.ids = self.items.keys().cloned().collect();
        self.ranked.clear();
        self.categories.clear();
        self.shown = 0;
    }

    fn change(&mut self, id: &ItemId, change: impl FnOnce(&mut Entry)) {
        let mut found = match self.items.entry(id.into()) {
            hash_map::Entry::Occupied(found) => found,
            hash_map::Entry::Vacant(new) => {
                self.ids.insert(new.key().clone());
                new.insert_entry(Entry::default())
            }
        };
        let (was_shown, ranked_before) = (found.get().is_shown(), found.get().rank());
        let was_stranger = is_stranger(found.get());
        change(found.get_mut());
        let entry = found.get();
        self.shown = self.shown - u64::from(was_shown) + u64::from(entry.is_shown());
        let (ranked, stranger) = (entry.rank(), is_stranger(entry));
        // The key as it is known: one allocation an item.
        let key = found.key();
        if ranked_before != ranked {
            self.revision += 1;
            let before = ranked_before.and_then(|score| self.ranked.take(&(Reverse(score), id.into())));
            // Moved where it can be: a clone has to fetch its count from memory.
            self.ranked
                .extend(ranked.map(|score| (Reverse(score), before.map_or_else(|| key.clone(), |(_, key)| key))));
        }
        match (was_stranger, stranger) {
            (false, true) => drop(self.strangers.insert(key.clone())),
            (true, false) => drop(self.strangers.remove(key)),
            _ => {}
        }
        if entry.standing == Standing::Unknown && entry.tally == Tally::default() {
            self.ids.remove(&found.remove_entry().0);
        }
    }

    /// Whether there is an item.
    pub fn standing(&self, id: &ItemId) -> Standing {
        self.items.get(&id.into()).map(|entry| entry.standing).unwrap_or_default()
    }

    /// Kept events of an item.
    pub fn events(&self, id: &ItemId) -> u64 {
        self.items.get(&id.into()).map_or(0, |entry| entry.tally.events)
    }

    /// Some items that have events and no record, `n` at most.
    pub fn strangers(&self, n: usize) -> Vec<ItemId> {
        self.strangers.iter().take(n).map(|key| key.id.clone()).collect()
    }

    /// The `n` most popular items that are wanted. The score is the number of people who like it less those who do not, older words counting less; with a
    /// window it is the plain number, and items that nobody liked in it are left out.
    pub fn top(&self, n: usize, wanted: &Wanted<'_>) -> Vec<ScoredItem> {
        let category = wanted.category.map(|category| self.categories.get(category).copied());
        if category == Some(None) {
            return Vec::new();
        }
        let is_wanted = |id: &ItemId, entry: &Entry| {
            let is_seen = || !wanted.seen.is_empty() && wanted.seen.binary_search(&fingerprint(id.as_str())).is_ok();
            let is_there =
                |category: Option<u32>| category.is_some_and(|category| entry.categories.contains(&category));
            entry.is_shown()
                && category.is_none_or(is_there)
                && wanted.exclude.binary_search(id).is_err()
                && !is_seen()
                && wanted.among.is_none_or(|subset| subset.contains(id.as_str()))
        };
        let is_kept = |(key, entry): &(&Key, &Entry)| is_wanted(&key.id, entry);
        if let Some(ids) = wanted.listed {
            let listed = ids.iter().filter_map(|id| self.items.get_key_value(&id.into()));
            return self.best(n, wanted.window_days, listed.filter(is_kept));
        }
        if wanted.window_days.is_some() {
            return self.best(n, wanted.window_days, self.items.iter().filter(is_kept));
        }
        let entry = |key: &Key| self.items.get(key);
        let ranked = self.ranked.iter().map(|(Reverse(score), key)| (key, *score));
        let (liked, disliked) = (ranked.clone(), ranked);
        let rest = self.ids.iter().map(|key| (key, 0));
        let all =
            liked.take_while(|(_, score)| *score > 0).chain(rest).chain(disliked.skip_while(|(_, score)| *score > 0));
        let found = all
            .filter(|(key, score)| entry(key).is_some_and(|entry| entry.score == *score && is_wanted(&key.id, entry)));
        found.take(n).map(|(key, score)| scored(&key.id, score)).collect()
    }

    /// The best `n` of items in any order.
    fn best<'a>(
        &self,
        n: usize,
        window_days: Option<u32>,
        items: impl Iterator<Item = (&'a Key, &'a Entry)>,
    ) -> Vec<ScoredItem> {
        let score = |entry: &Entry| {
            let Some(days) = window_days else { return Some(entry.score) };
            let first = self.today.saturating_sub_unsigned(days.saturating_sub(1));
            let within = entry.tally.days.iter().filter(|day| day.day >= first);
            let people: i64 = within.map(|day| i64::from(day.likes) - i64::from(day.dislikes)).sum();
            (people > 0).then_some(people * PERSON)
        };
        let mut found: Vec<_> = items.filter_map(|(key, entry)| Some((Reverse(score(entry)?), key))).collect();
        found.sort_unstable();
        found.into_iter().take(n).map(|(Reverse(score), key)| scored(&key.id, score)).collect()
    }

    /// The items that may be shown and have a score other than 0, with their scores as in [`Popularity::top`].
    pub(crate) fn scores(&self) -> impl Iterator<Item = (&ItemId, f32)> {
        self.ranked.iter().map(|(Reverse(score), key)| (&key.id, in_people(*score)))
    }

    /// Rises when [`Popularity::scores`] changes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Number of visible items.
    pub fn shown(&self) -> u64 {
        self.shown
    }
}

fn is_stranger(entry: &Entry) -> bool {
    entry.standing == Standing::Unknown && entry.tally.events > 0
}

fn in_people(score: i64) -> f32 {
    score as f32 / PERSON as f32
}

fn scored(id: &ItemId, score: i64) -> ScoredItem {
    ScoredItem { item_id: id.clone(), score: in_people(score) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: i32 = 20_000;

    fn id(text: &str) -> ItemId {
        ItemId::new(text).unwrap()
    }

    /// A day with those who like and those who do not.
    type Said = (i32, u32, u32);

    fn tally(days: &[Said]) -> Tally {
        let days = days.iter().map(|&(day, likes, dislikes)| Day { day, likes, dislikes });
        Tally { events: 1, days: days.collect() }
    }

    fn popularity(items: &[(&str, &[Said])]) -> Popularity {
        let mut popularity = Popularity::default();
        popularity.set_today(TODAY);
        for (name, days) in items {
            popularity.set_item(&id(name), true, &[format!("of {name}"), "all".to_owned()]);
            popularity.replace(&id(name), &Tally::default(), &tally(days));
        }
        popularity
    }

    fn top(popularity: &Popularity, n: usize, wanted: Wanted<'_>) -> Vec<String> {
        popularity.top(n, &wanted).into_iter().map(|item| item.item_id.to_string()).collect()
    }

    #[test]
    fn what_people_like_comes_first_and_what_they_do_not_like_last() {
        let popularity = popularity(&[
            ("disliked", &[(TODAY, 0, 8)]),
            ("liked", &[(TODAY, 2, 0)]),
            ("of old", &[(TODAY - 90, 4, 0)]),
            ("unknown", &[]),
        ]);
        assert_eq!(top(&popularity, 9, Wanted::default()), ["liked", "of old", "unknown", "disliked"]);
        assert_eq!(popularity.top(1, &Wanted::default())[0].score, 2.0);
        assert_eq!(top(&popularity, 1, Wanted { exclude: &[id("liked")], ..Wanted::default() }), ["of old"]);
        assert_eq!(top(&popularity, 1, Wanted { seen: &[fingerprint("liked")], ..Wanted::default() }), ["of old"]);
    }

    #[test]
    fn a_window_and_a_category_narrow_the_list() {
        let popularity = popularity(&[("old", &[(TODAY - 7, 9, 0)]), ("new", &[(TODAY - 6, 3, 1)]), ("none", &[])]);
        let within = |days| Wanted { window_days: Some(days), ..Wanted::default() };
        assert_eq!(top(&popularity, 9, within(7)), ["new"]);
        assert_eq!(top(&popularity, 9, within(8)), ["old", "new"]);
        assert_eq!(popularity.top(1, &within(7))[0].score, 2.0);
        let of = |category| Wanted { category: Some(category), ..Wanted::default() };
        assert_eq!(top(&popularity, 9, of("of new")), ["new"]);
        assert_eq!((top(&popularity, 9, of("all")).len(), top(&popularity, 9, of("no such")).len()), (3, 0));
    }

    #[test]
    fn an_item_that_is_put_back_has_its_counts_and_a_stranger_is_told() {
        let mut popularity = popularity(&[("a", &[(TODAY, 8, 0)])]);
        popularity.set_standing(&id("a"), Standing::Deleted);
        assert_eq!((popularity.shown(), popularity.top(1, &Wanted::default()).len()), (0, 0));
        popularity.set_item(&id("a"), true, &[]);
        assert_eq!((popularity.top(1, &Wanted::default())[0].score, popularity.events(&id("a"))), (8.0, 1));
        popularity.replace(&id("stranger"), &Tally::default(), &tally(&[]));
        assert_eq!(popularity.strangers(5), [id("stranger")]);
        popularity.set_item(&id("stranger"), false, &[]);
        assert_eq!((popularity.strangers(5).len(), popularity.standing(&id("stranger"))), (0, Standing::Hidden));
        popularity.forget_items();
        assert_eq!((popularity.strangers(5).len(), popularity.shown(), popularity.events(&id("a"))), (2, 0, 1));
        popularity.replace(&id("a"), &tally(&[(TODAY, 8, 0)]), &Tally::default());
        assert_eq!(popularity.strangers(5), [id("stranger")]);
    }

    #[test]
    fn keys_are_ordered_as_ids_are() {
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
            assert_eq!(Key::from(left).cmp(&right.into()), left.cmp(right), "{left} and {right}");
        }
    }

    #[test]
    fn another_day_changes_the_order() {
        let mut popularity = popularity(&[("burst", &[(TODAY, 10, 0)]), ("steady", &[(TODAY - 60, 25, 0)])]);
        assert_eq!(top(&popularity, 2, Wanted::default()), ["burst", "steady"]);
        popularity.set_today(TODAY + 300);
        assert_eq!(top(&popularity, 2, Wanted::default()), ["steady", "burst"]);
    }
}
