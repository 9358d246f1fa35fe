//! The items of one shard by number, with the metadata that all channels share.

pub(crate) mod like_counts;

use crate::part::ItemActivity;
use crate::windows::GroupHash;
use docent_index::ItemSubset;
use docent_model::content::SparseVector;
use docent_placement::hash::fingerprint;
use foldhash::fast::RandomState;
use like_counts::LikeCounts;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Stands for a number in subsets that has not been looked up yet.
const UNKNOWN_SUBSET_NUMBER: u32 = u32::MAX;

/// A label of one of the fields that similar items are compared by.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct FieldTerm {
    /// The field's index among those that the version compares.
    pub(crate) field: u8,
    /// The label's term number.
    pub(crate) term: u32,
}

/// What a composite model knows about one item.
#[derive(Debug)]
pub struct ItemEntry {
    pub id: Arc<str>,
    pub fingerprint: u64,
    /// The number of training positives, which is 0 for an item that was not trained.
    pub positives: u32,
    /// The number of users among those who liked the item at more than one time.
    pub repeaters: u32,
    /// False for an item that is taken down or deleted.
    pub is_visible: bool,
    /// The TF-IDF vector of the item's current metadata.
    pub terms: SparseVector,
    /// The labels by which it agrees with a viewed item, ordered by field.
    pub(crate) field_terms: Box<[FieldTerm]>,
    /// Latitude and longitude in degrees.
    pub location: Option<[f32; 2]>,
    /// The Unix milliseconds in which the item is available, or `None` if it has no date from which it is.
    pub(crate) availability: Option<Range<i64>>,
    /// The categories and attribute values by which window features group the item.
    pub(crate) groups: Box<[GroupHash]>,
    /// The entries of its [`ItemActivity`].
    pub(crate) activity: Box<[(u32, u32)]>,
    /// A hash of the metadata from which the terms, the location and the groups were extracted, or 0 if the item
    /// is deleted.
    pub(crate) digest: u64,
    /// The position of the item's vector in the index of all vectors, or `None` if it can only be found by id.
    pub(crate) vector_position: Option<u32>,
}

impl ItemEntry {
    /// Returns a hidden entry without content.
    pub(crate) fn new(id: Arc<str>, positives: u32, activity: ItemActivity) -> ItemEntry {
        ItemEntry {
            fingerprint: fingerprint(&id),
            id,
            positives,
            repeaters: 0,
            is_visible: false,
            terms: SparseVector::new(),
            field_terms: Box::default(),
            location: None,
            availability: None,
            groups: Box::default(),
            activity: activity.into(),
            digest: 0,
            vector_position: None,
        }
    }

    /// Returns false for a cold-start item, which the model was not trained on.
    pub fn is_trained(&self) -> bool {
        self.positives > 0
    }

    /// Returns the Unix milliseconds from which the item is available, if it has a date.
    pub(crate) fn available_from_ms(&self) -> Option<i64> {
        self.availability.as_ref().map(|availability| availability.start)
    }

    /// Returns the days since the item became available, which are above 0, or `None` if it has no date.
    pub(crate) fn age_days(&self, now_ms: i64) -> Option<f32> {
        Some(now_ms.saturating_sub(self.availability.as_ref()?.start).max(1) as f32 / docent_types::DAY_MS as f32)
    }

    /// Returns true if the item has a date, and is not yet or no longer available.
    pub(crate) fn is_unavailable(&self, now_ms: i64) -> bool {
        self.availability.as_ref().is_some_and(|availability| !availability.contains(&now_ms))
    }

    /// Returns true for a deleted item that has content for the histories that contain it. No channel indexes it.
    pub(crate) fn has_deleted_labels(&self) -> bool {
        self.digest == 0 && (!self.terms.is_empty() || self.location.is_some())
    }
}

/// A shard's items by number. Trained items come first, in the order of the model's parts. The others are numbered in
/// order of arrival, which differs between replicas, so no result may depend on their numbers.
#[derive(Debug, Default)]
pub struct IndexedItems {
    entries: Vec<ItemEntry>,
    numbers_by_fingerprint: HashMap<u64, u32, RandomState>,
    /// The items whose fingerprint a later item has too.
    displaced_numbers: HashMap<Arc<str>, u32>,
    /// Each item's number in the subsets that filters produce. It never changes, so it is looked up only once.
    subset_numbers: Vec<AtomicU32>,
    pub(crate) like_counts: LikeCounts,
    /// True in a training job's index, whose results must not depend on how the items are divided.
    pub(crate) is_in_training: bool,
    /// In such an index, the fingerprints of the items that the fresh channel may propose.
    pub(crate) replayed_fresh_items: Option<BTreeSet<u64>>,
}

impl IndexedItems {
    pub(crate) fn with_capacity(capacity: usize) -> IndexedItems {
        IndexedItems {
            entries: Vec::with_capacity(capacity),
            numbers_by_fingerprint: HashMap::with_capacity_and_hasher(capacity, RandomState::default()),
            displaced_numbers: HashMap::new(),
            subset_numbers: Vec::with_capacity(capacity),
            like_counts: LikeCounts::default(),
            is_in_training: false,
            replayed_fresh_items: None,
        }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns an item's number, or `None` if the shard never had the item.
    pub fn number(&self, id: &str) -> Option<u32> {
        self.confirm_number(id, self.number_by_fingerprint(fingerprint(id))?)
    }

    /// Returns the [`Self::number`] of each id. Each of the three reads from memory is started for all ids before the
    /// next, so that the waits overlap.
    pub(crate) fn numbers(&self, ids: &[&str]) -> Vec<Option<u32>> {
        let fingerprints = Vec::from_iter(ids.iter().map(|id| fingerprint(id)));
        let found = Vec::from_iter(fingerprints.into_iter().map(|fingerprint| self.number_by_fingerprint(fingerprint)));
        for number in found.iter().flatten() {
            self.prefetch(*number);
        }
        for number in found.iter().flatten() {
            docent_index::prefetch::<str>(&self.entry(*number).id);
        }
        ids.iter().zip(found).map(|(id, number)| self.confirm_number(id, number?)).collect()
    }

    /// Returns the number of the item with this id, given that of the item with its fingerprint.
    fn confirm_number(&self, id: &str, number: u32) -> Option<u32> {
        if *self.entry(number).id == *id { Some(number) } else { self.displaced_numbers.get(id).copied() }
    }

    /// Returns the number of the item whose id has this fingerprint.
    pub fn number_by_fingerprint(&self, fingerprint: u64) -> Option<u32> {
        self.numbers_by_fingerprint.get(&fingerprint).copied()
    }

    /// Returns the item with this number.
    ///
    /// # Panics
    /// If there is no such item.
    pub fn entry(&self, number: u32) -> &ItemEntry {
        &self.entries[number as usize]
    }

    /// Returns true if the item with this number is in `subset`. For a hidden item it may return false regardless.
    #[inline]
    pub(crate) fn is_in_subset(&self, number: u32, subset: &ItemSubset) -> bool {
        subset.members().contains(self.subset_number(number, subset))
    }

    /// Returns the number by which subsets list an item. If it has none, the result is in no subset.
    #[inline]
    pub(crate) fn subset_number(&self, number: u32, subset: &ItemSubset) -> u32 {
        let mut subset_number = self.subset_numbers[number as usize].load(Ordering::Relaxed);
        if subset_number == UNKNOWN_SUBSET_NUMBER {
            subset_number = self.look_up_subset_number(number, subset);
        }
        subset_number
    }

    #[cold]
    fn look_up_subset_number(&self, number: u32, subset: &ItemSubset) -> u32 {
        let entry = self.entry(number);
        // A deleted item may never get a number, and would be looked up by every search.
        if !entry.is_visible {
            return UNKNOWN_SUBSET_NUMBER;
        }
        let subset_number = subset.number(&entry.id).unwrap_or(UNKNOWN_SUBSET_NUMBER);
        self.subset_numbers[number as usize].store(subset_number, Ordering::Relaxed);
        subset_number
    }

    /// Hints that the [`Self::entry`] with this number will be read soon.
    pub fn prefetch(&self, number: u32) {
        docent_index::prefetch(self.entry(number));
    }

    pub(crate) fn entry_mut(&mut self, number: u32) -> &mut ItemEntry {
        &mut self.entries[number as usize]
    }

    /// Returns the item with this id.
    pub fn get(&self, id: &str) -> Option<&ItemEntry> {
        self.number(id).map(|number| self.entry(number))
    }

    /// Iterates over all items and their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &ItemEntry)> {
        (0..).zip(&self.entries)
    }

    /// Adds a hidden item without metadata and returns its number.
    pub(crate) fn push(&mut self, id: Arc<str>, positives: u32, activity: ItemActivity) -> u32 {
        let number = self.entries.len() as u32;
        let entry = ItemEntry::new(id, positives, activity);
        if let Some(displaced) = self.numbers_by_fingerprint.insert(entry.fingerprint, number) {
            self.displaced_numbers.insert(self.entry(displaced).id.clone(), displaced);
        }
        self.subset_numbers.push(AtomicU32::new(UNKNOWN_SUBSET_NUMBER));
        self.entries.push(entry);
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_with_the_same_fingerprint_keep_their_own_numbers() {
        let mut items = IndexedItems::default();
        let first = items.push("first".into(), 0, ItemActivity::default());
        // No real collision is known, so the table is edited as if both ids shared one entry.
        items.numbers_by_fingerprint.insert(fingerprint("second"), first);
        assert_eq!(items.number("second"), None);

        let second = items.push("second".into(), 0, ItemActivity::default());
        items.numbers_by_fingerprint.insert(fingerprint("first"), second);
        assert_eq!((items.number("first"), items.number("second")), (Some(first), Some(second)));
    }
}
