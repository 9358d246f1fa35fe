//! The current content and locations of a shard's items, with an inverted index of their terms.

use super::window_features::GroupHash;
use crate::part::{ItemActivity, ItemContent};
use docent_model::content::SparseVector;
use docent_placement::hash::fingerprint;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::sync::Arc;

/// One item's entry in the [`ContentIndex`].
#[derive(Debug)]
pub(super) struct ContentEntry {
    pub(super) id: Arc<str>,
    pub(super) fingerprint: u64,
    /// The number of training positives, which is 0 for an item that was not trained.
    pub(super) positives: u32,
    pub(super) is_visible: bool,
    pub(super) terms: SparseVector,
    pub(super) groups: Vec<GroupHash>,
    pub(super) activity: ItemActivity,
    /// A hash of the metadata that the terms were extracted from.
    pub(super) digest: u64,
}

/// A shard's items by number. Trained items come first, and the others are numbered in order of arrival. That order
/// differs between replicas, so no result may depend on it.
#[derive(Debug, Default)]
pub(super) struct ContentIndex {
    pub(super) entries: Vec<ContentEntry>,
    /// Each item's latitude and longitude. They are stored apart from the entries, because a query with a location
    /// scans them all.
    pub(super) locations: Vec<Option<[f32; 2]>>,
    numbers: HashMap<Arc<str>, u32>,
    /// For each term, the ascending item numbers with their weights.
    postings: Vec<Vec<(u32, f32)>>,
    /// The number of untrained items that were deleted. Their numbers are not reused.
    deleted: usize,
}

impl ContentIndex {
    pub(super) fn number(&self, id: &str) -> Option<u32> {
        self.numbers.get(id).copied()
    }

    pub(super) fn get(&self, id: &str) -> Option<&ContentEntry> {
        self.number(id).map(|number| &self.entries[number as usize])
    }

    /// Removes an item's content. Its number stays allocated.
    pub(super) fn delete(&mut self, id: &str) {
        if let Some(positives) = self.get(id).map(|entry| entry.positives) {
            self.deleted += usize::from(positives == 0);
            self.set_content(id, SparseVector::new(), ItemContent::default(), 0);
        }
    }

    /// Returns true when deleted items occupy enough numbers that rebuilding the index is worthwhile.
    pub(super) fn needs_rebuild(&self) -> bool {
        self.deleted > 4_096 + self.entries.len() / 10
    }

    /// Adds a hidden item without content and returns its number.
    pub(super) fn push(&mut self, id: Arc<str>, positives: u32, activity: ItemActivity) -> u32 {
        let number = self.entries.len() as u32;
        self.numbers.insert(id.clone(), number);
        self.entries.push(ContentEntry {
            fingerprint: fingerprint(&id),
            id,
            positives,
            is_visible: false,
            terms: SparseVector::new(),
            groups: Vec::new(),
            activity,
            digest: 0,
        });
        self.locations.push(None);
        number
    }

    pub(super) fn set_visible(&mut self, id: &str, is_visible: bool) {
        if let Some(number) = self.number(id) {
            self.entries[number as usize].is_visible = is_visible;
        }
    }

    /// Replaces an item's content, adding the item if it is new. `terms` is the TF-IDF vector of `content`.
    pub(super) fn set_content(&mut self, id: &str, terms: SparseVector, content: ItemContent, digest: u64) {
        let number = self.number(id).unwrap_or_else(|| self.push(id.into(), 0, ItemActivity::new()));
        self.locations[number as usize] = content.location;
        let entry = &mut self.entries[number as usize];
        entry.digest = digest;
        entry.groups = content.groups;
        if entry.terms == terms {
            return;
        }

        for (old_term, _) in &entry.terms {
            let is_retained = terms.binary_search_by_key(old_term, |(term, _)| *term).is_ok();
            let postings = &mut self.postings[usize::from(*old_term)];
            if !is_retained && let Ok(index) = postings.binary_search_by_key(&number, |(item, _)| *item) {
                postings.remove(index);
            }
        }
        for (term, weight) in &terms {
            self.postings.resize_with(self.postings.len().max(usize::from(*term) + 1), Vec::new);
            let postings = &mut self.postings[usize::from(*term)];
            match postings.binary_search_by_key(&number, |(item, _)| *item) {
                Ok(index) => postings[index].1 = *weight,
                Err(index) => postings.insert(index, (number, *weight)),
            }
        }
        entry.terms = terms;
    }

    /// Returns every item's dot product with a content profile, or nothing if the profile is empty.
    pub(super) fn similarities(&self, profile: &SparseVector) -> Vec<f32> {
        let mut sums = vec![0.0; if profile.is_empty() { 0 } else { self.entries.len() }];
        for (term, factor) in profile {
            for (number, weight) in self.postings.get(usize::from(*term)).map_or(&[][..], Vec::as_slice) {
                sums[*number as usize] += factor * weight;
            }
        }
        sums
    }

    /// Returns the `k` allowed items with the highest positive scores, in any order. Ties go to the more popular item.
    pub(super) fn top_items(
        &self,
        k: usize,
        scores: impl Iterator<Item = (u32, f32)>,
        is_allowed: impl Fn(u32) -> bool,
    ) -> impl Iterator<Item = u32> {
        let mut best = BinaryHeap::new();
        // The largest key that is known not to be in the top `k`.
        let mut floor = (f32::MIN_POSITIVE.to_bits(), 0, 0, 0);
        for (number, score) in scores {
            if score < f32::from_bits(floor.0) {
                continue;
            }
            let entry = &self.entries[number as usize];
            // Positive floats have the same order as their bit patterns.
            let key = (score.to_bits(), entry.positives, entry.fingerprint, number);
            if key > floor && is_allowed(number) {
                best.push(Reverse(key));
                if best.len() > k {
                    floor = best.pop().map_or(floor, |Reverse(worst)| worst);
                }
            }
        }
        best.into_iter().map(|Reverse((.., number))| number)
    }
}

/// Returns a function that computes the squared distance from a location, in square kilometers.
///
/// It uses an equirectangular projection with Bhaskara's approximation of the cosine, because the C library's
/// trigonometry differs between machines.
pub(super) fn squared_km_from([lat, lon]: [f32; 2]) -> impl Fn([f32; 2]) -> f32 {
    const KM_PER_DEGREE: f32 = 111.2;
    let cosine = (32_400.0 - 4.0 * lat * lat) / (32_400.0 + lat * lat);
    move |to| {
        let north = to[0] - lat;
        // The difference in longitude wraps around at 180 degrees.
        let east = (180.0 - (180.0 - (to[1] - lon).abs()).abs()) * cosine;
        (north * north + east * east) * (KM_PER_DEGREE * KM_PER_DEGREE)
    }
}
