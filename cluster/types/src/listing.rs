//! Paged listings of items, users and jobs.
//!
//! Items and users are listed by slot, and within a slot by id. An id never changes its slot, so this order does not
//! depend on the number of shards or on the nodes that hold them.

use crate::codec;
use crate::error::{Error, Result};
use crate::id::ItemId;
use crate::item::ItemState;
use crate::shard::Slot;
use serde::{Deserialize, Serialize};

/// The largest `limit` of a listing.
pub const MAX_PAGE_LIMIT: u32 = 1_000;
/// The page size of a listing of items or users if the request gives no `limit`.
pub const DEFAULT_PAGE_LIMIT: u32 = 100;
/// The page size of a listing of jobs if the request gives no `limit`. A cluster retains fewer jobs than this, so the
/// first page includes the newest job.
pub const DEFAULT_JOBS_PAGE_LIMIT: u32 = MAX_PAGE_LIMIT;
/// A page ends with the entry that brings its encoded size to this many bytes. Even with the largest possible entry, it
/// then stays below the 4 MiB that gRPC clients accept by default.
pub const PAGE_BYTES: usize = 1 << 20;
/// The longest text by which titles are looked up.
pub const MAX_TITLE_QUERY_BYTES: usize = 256;

/// A client's request for one page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PageRequest {
    /// The maximum number of entries, or `None` for the listing's default.
    pub limit: Option<u32>,
    /// The [`Page::next_cursor`] of the previous page, or `None` for the first page.
    pub cursor: Option<String>,
}

impl PageRequest {
    /// Returns the limits of the requested page.
    ///
    /// # Errors
    /// `Invalid` if `limit` is not from 1 to [`MAX_PAGE_LIMIT`].
    pub fn budget(&self, default_limit: u32) -> Result<PageBudget> {
        let limit = self.limit.unwrap_or(default_limit);
        if !(1..=MAX_PAGE_LIMIT).contains(&limit) {
            return Err(Error::invalid("limit", format!("limit is {limit}; it must be from 1 to {MAX_PAGE_LIMIT}")));
        }
        Ok(PageBudget { entries: limit as usize, bytes: PAGE_BYTES })
    }
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub entries: Vec<T>,
    /// The cursor of the next page, or `None` if this page is the last.
    pub next_cursor: Option<String>,
}

/// The number of entries and encoded bytes that a page can still take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageBudget {
    pub entries: usize,
    pub bytes: usize,
}

impl PageBudget {
    /// Returns true if the page is full.
    pub fn is_exhausted(self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    /// Subtracts an entry that was added to the page from the remaining number of entries and bytes.
    pub fn charge(&mut self, entry: &impl Serialize) {
        self.entries = self.entries.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(codec::encoded_len(entry));
    }
}

/// The place at which a listing of items or users continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPosition {
    pub slot: Slot,
    /// The smallest id of the slot that is still to be listed. It need not exist.
    pub first_id: String,
}

impl ListPosition {
    /// Returns the position before all ids of a slot.
    pub fn start_of_slot(slot: u16) -> ListPosition {
        ListPosition { slot: Slot(slot), first_id: String::new() }
    }
}

/// The entries that one shard contributes to a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPage<T> {
    pub entries: Vec<T>,
    /// The first record that was not read or, if there is none, the start of the slot after the shard's last one.
    pub next: ListPosition,
    /// True if the page ends here. False if the shard has no more records, so that the next shard continues the page.
    pub is_full: bool,
}

/// The first items whose ids have some prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PrefixPage {
    /// Sorted by id.
    pub items: Vec<ItemState>,
    /// The id of the first item that the page does not have, or `None` if it has all.
    pub next_id: Option<String>,
}

impl PrefixPage {
    /// Joins the pages of two shards, and keeps as many of their first items as `budget` allows.
    #[must_use]
    pub fn merge(mut self, other: PrefixPage, budget: PageBudget) -> PrefixPage {
        self.items.extend(other.items);
        let left_out = self.next_id.into_iter().chain(other.next_id).min();
        self.next_id = cut_page(&mut self.items, |state| state.item.item_id.as_str().to_owned(), left_out, budget);
        self
    }
}

/// The place of an item among the matches of a look-up by title, where less is better. It depends on no other item, and
/// therefore not on the shards.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TitleRank {
    /// Zero if the title has all words as they were typed. An unfinished word and typing errors add to it.
    pub penalty: u8,
    pub title_chars: u16,
    pub item_id: ItemId,
}

/// The best matches of a look-up by title.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TitlePage {
    /// Sorted by rank.
    pub matches: Vec<(TitleRank, ItemState)>,
    /// The rank of the first match that the page does not have, or `None` if it has all.
    pub next: Option<TitleRank>,
}

impl TitlePage {
    /// Joins the pages of two shards, and keeps as many of their best matches as `budget` allows.
    #[must_use]
    pub fn merge(mut self, other: TitlePage, budget: PageBudget) -> TitlePage {
        self.matches.extend(other.matches);
        let left_out = self.next.into_iter().chain(other.next).min();
        self.next = cut_page(&mut self.matches, |(rank, _)| rank.clone(), left_out, budget);
        self
    }
}

/// Sorts the entries of several shards, keeps one page of them, and returns the key at which the next page starts.
///
/// The page ends before `left_out`, the first key that any shard did not send, because it must not skip that entry.
fn cut_page<T: Serialize, K: Ord>(
    entries: &mut Vec<T>,
    key_of: fn(&T) -> K,
    left_out: Option<K>,
    mut budget: PageBudget,
) -> Option<K> {
    entries.retain(|entry| left_out.as_ref().is_none_or(|left_out| key_of(entry) < *left_out));
    entries.sort_by_cached_key(key_of);
    let mut count = 0;
    while count < entries.len() && !budget.is_exhausted() {
        budget.charge(&entries[count]);
        count += 1;
    }
    let next = entries.get(count).map(key_of).or(left_out);
    entries.truncate(count);
    next
}

/// The most events that a [`UserEventSample`] has, so that a few very active users cannot fill a sample.
pub const MAX_SAMPLED_EVENTS_PER_USER: usize = 100;

/// Some events of a user, without the user's id.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UserEventSample {
    /// The number of the user's events. For the last user of a page, it may be a lower bound.
    pub event_count: u64,
    /// The first events in the order of their pseudonymized ids, which is unrelated to their time and content.
    pub events: Vec<SampledEvent>,
}

/// The fields of an event that tell whether it is useful for training.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SampledEvent {
    pub item_id: String,
    pub event_type: String,
    pub value: Option<f32>,
    pub timestamp_ms: i64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item::Item;

    fn page(ids: &[&str], next_id: Option<&str>) -> PrefixPage {
        let items = ids.iter().map(|id| Item::stub(ItemId::new(*id).unwrap()));
        let items = items.map(|item| ItemState::new(item, false)).collect();
        PrefixPage { items, next_id: next_id.map(str::to_owned) }
    }

    #[test]
    fn a_merged_page_ends_at_its_limit_or_before_the_first_item_that_a_shard_left_out() {
        let budget = PageBudget { entries: 3, bytes: PAGE_BYTES };
        assert_eq!(page(&["a", "d"], None).merge(page(&["b", "c"], None), budget), page(&["a", "b", "c"], Some("d")));
        assert_eq!(page(&["a"], Some("c")).merge(page(&["b", "d"], None), budget), page(&["a", "b"], Some("c")));
    }
}
