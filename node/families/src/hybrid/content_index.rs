//! The content and the places of a shard's items as they are now, with an inverted index of their terms.

use super::window_features::GroupHash;
use crate::part::{ItemActivity, ItemContent};
use docent_model::content::SparseVector;
use docent_placement::hash::fingerprint;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::sync::Arc;

/// An item.
#[derive(Debug)]
pub(super) struct ContentEntry {
    pub(super) id: Arc<str>,
    pub(super) fingerprint: u64,
    /// 0 for an item that was not trained.
    pub(super) positives: u32,
    pub(super) is_visible: bool,
    pub(super) terms: SparseVector,
    pub(super) groups: Vec<GroupHash>,
    pub(super) activity: ItemActivity,
    /// A hash of the metadata that the terms are from.
    pub(super) digest: u64,
}

/// Items are numbered as they come, the trained ones first. Replicas differ in that order, so no result may depend on it.
#[derive(Debug, Default)]
pub(super) struct ContentIndex {
    pub(super) entries: Vec<ContentEntry>,
    /// By number; apart from the entries, because a query with a place reads them all.
    pub(super) locations: Vec<Option<[f32; 2]>>,
    numbers: HashMap<Arc<str>, u32>,
    /// By term: numbers, ascending, with their weights.
    postings: Vec<Vec<(u32, f32)>>,
    /// Deletions of items that were not trained; their numbers stay taken.
    deleted: usize,
}

impl ContentIndex {
    pub(super) fn number(&self, id: &str) -> Option<u32> {
        self.numbers.get(id).copied()
    }

    pub(super) fn get(&self, id: &str) -> Option<&ContentEntry> {
        self.number(id).map(|number| &self.entries[number as usize])
    }

    /// Forgets an item's content.
    pub(super) fn delete(&mut self, id: &str) {
        if let Some(positives) = self.get(id).map(|entry| entry.positives) {
            self.deleted += usize::from(positives == 0);
            self.set_content(id, SparseVector::new(), ItemContent::default(), 0);
        }
    }

    /// Whether so many numbers are taken by deleted items that a new catalogue pays.
    pub(super) fn needs_rebuild(&self) -> bool {
        self.deleted > 4_096 + self.entries.len() / 10
    }

    /// Adds an item without content, hidden.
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

    pub(super) fn set_visible(&mut self, id: &str, is_shown: bool) {
        self.number(id).into_iter().for_each(|number| self.entries[number as usize].is_visible = is_shown);
    }

    /// Replaces an item's content. `terms` are those of the description in the version's vocabulary.
    pub(super) fn set_content(
        &mut self,
        id: &str,
        terms: SparseVector,
        ItemContent { location: place, groups, .. }: ItemContent,
        digest: u64,
    ) {
        let number = self.number(id).unwrap_or_else(|| self.push(id.into(), 0, ItemActivity::new()));
        self.locations[number as usize] = place;
        self.entries[number as usize].digest = digest;
        self.entries[number as usize].groups = groups;
        let known = &mut self.entries[number as usize].terms;
        let find = |list: &[(u32, f32)]| list.binary_search_by_key(&number, |(number, _)| *number);
        for (term, _) in known.iter().filter(|(old, _)| terms.binary_search_by_key(old, |new| new.0).is_err()) {
            let list = &mut self.postings[usize::from(*term)];
            if let Ok(at) = find(list) {
                list.remove(at);
            }
        }
        for (term, weight) in terms.iter().filter(|_| terms != *known) {
            self.postings.resize_with(self.postings.len().max(usize::from(*term) + 1), Vec::new);
            let list = &mut self.postings[usize::from(*term)];
            match find(list) {
                Ok(at) => list[at].1 = *weight,
                Err(at) => list.insert(at, (number, *weight)),
            }
        }
        *known = terms;
    }

    /// Every item's dot product with a profile; empty for an empty profile.
    pub(super) fn similarities(&self, profile: &SparseVector) -> Vec<f32> {
        let mut sums = vec![0.0; if profile.is_empty() { 0 } else { self.entries.len() }];
        for (term, factor) in profile {
            for (number, weight) in self.postings.get(usize::from(*term)).map_or(&[][..], Vec::as_slice) {
                sums[*number as usize] += factor * weight;
            }
        }
        sums
    }

    /// The `k` allowed items with the highest scores above 0, in any order. Of equal scores the more popular wins.
    pub(super) fn top_items(
        &self,
        k: usize,
        scores: impl Iterator<Item = (u32, f32)>,
        is_allowed: impl Fn(u32) -> bool,
    ) -> impl Iterator<Item = u32> {
        let (mut best, mut floor) = (BinaryHeap::new(), (f32::MIN_POSITIVE.to_bits(), 0, 0, 0));
        for (number, score) in scores {
            if score < f32::from_bits(floor.0) {
                continue;
            }
            let entry = &self.entries[number as usize];
            // Positive floats are ordered as their bits are.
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

/// A function that gives the squared distance from a place in square kilometres. It takes the earth as flat around that
/// place, with Bhaskara's cosine, because the C library's trigonometry differs between machines.
pub(super) fn squared_km_from([lat, lon]: [f32; 2]) -> impl Fn([f32; 2]) -> f32 {
    const KM_PER_DEGREE: f32 = 111.2;
    let cosine = (32_400.0 - 4.0 * lat * lat) / (32_400.0 + lat * lat);
    move |to| {
        let (north, east) = (to[0] - lat, (180.0 - (180.0 - (to[1] - lon).abs()).abs()) * cosine);
        (north * north + east * east) * (KM_PER_DEGREE * KM_PER_DEGREE)
    }
}
