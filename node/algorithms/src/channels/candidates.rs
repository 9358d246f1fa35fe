//! The candidates that channels propose, and the order in which they are chosen.

use crate::items::IndexedItems;
use docent_index::{ExclusionSet, Exclusions, SparseScores};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// A list reserves memory for at most this many candidates before it has any.
const MAX_RESERVED_CANDIDATES: usize = 64;
/// A filter that allows less than one item in this many may exclude most of the vectors that a search usually scans.
pub(super) const SELECTIVE_FILTER_RATIO: usize = 4;

/// An item that a channel proposes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Candidate {
    /// The item's number in the index that proposed it.
    pub number: u32,
    /// The score by which the channel orders this list.
    pub score: f32,
    positives: u32,
    fingerprint: u64,
}

impl Candidate {
    pub fn new(items: &IndexedItems, number: u32, score: f32) -> Candidate {
        let entry = items.entry(number);
        Candidate { number, score, positives: entry.positives, fingerprint: entry.fingerprint }
    }

    /// Orders by descending score. Ties go to the more popular item and then to the larger fingerprint, but never
    /// depend on item numbers, which differ between shards and replicas.
    pub fn best_first(&self, other: &Candidate) -> Ordering {
        let by_score = other.score.total_cmp(&self.score);
        by_score.then(other.positives.cmp(&self.positives)).then(other.fingerprint.cmp(&self.fingerprint))
    }
}

/// The best candidates by one score, up to a fixed number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CandidateList {
    capacity: usize,
    /// Best first.
    candidates: Vec<Candidate>,
}

impl CandidateList {
    /// Creates an empty list for the best `capacity` candidates.
    pub fn new(capacity: usize) -> CandidateList {
        CandidateList { capacity, candidates: Vec::with_capacity(capacity.min(MAX_RESERVED_CANDIDATES) + 1) }
    }

    /// Returns the score below which no candidate can enter the list any more.
    pub fn min_score(&self) -> f32 {
        if self.candidates.len() < self.capacity {
            return f32::NEG_INFINITY;
        }
        self.candidates.last().map_or(f32::INFINITY, |worst| worst.score)
    }

    /// Adds a candidate if it is among the best.
    pub fn offer(&mut self, candidate: Candidate) {
        // Most channels offer their candidates best first.
        if self.candidates.last().is_none_or(|worst| worst.score > candidate.score) {
            self.candidates.push(candidate);
        } else {
            let rank = self.candidates.partition_point(|other| other.best_first(&candidate).is_lt());
            self.candidates.insert(rank, candidate);
        }
        self.candidates.truncate(self.capacity);
    }

    /// Adds the candidates of the same list from an index of other items.
    pub fn merge(&mut self, other: CandidateList) {
        self.candidates.extend(other.candidates);
        self.candidates.sort_by(Candidate::best_first);
        self.candidates.truncate(self.capacity);
    }

    /// Replaces each candidate's number `n` by `new_numbers[n]`.
    pub fn renumber(&mut self, new_numbers: &[u32]) {
        for candidate in &mut self.candidates {
            candidate.number = new_numbers[candidate.number as usize];
        }
    }

    /// Iterates over the candidates' numbers, best first.
    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        self.candidates.iter().map(|candidate| candidate.number)
    }
}

/// Asks a channel for candidates.
pub struct CandidateRequest<'a> {
    /// The usual length of a list. A strong channel may propose twice as many candidates.
    pub depth: usize,
    /// The number of items that the response will have, or 0 for a training example.
    pub limit: usize,
    /// Whether to search all vectors, even if that is slow.
    pub is_exhaustive: bool,
    /// The Unix milliseconds of a replayed request. An untrained item must have been available then.
    pub(crate) replay_ms: Option<i64>,
    /// The result of the vector channel's first scan for this request, if that was made together with other requests'.
    pub(crate) nearest_in_head: Option<&'a [(u32, f32)]>,
    pub exclusions: Exclusions<'a>,
    /// The exclusions without the filter, which is tested by item number.
    excluded: ExclusionSet<'a>,
    items: &'a IndexedItems,
}

impl<'a> CandidateRequest<'a> {
    pub fn new(items: &'a IndexedItems, exclusions: Exclusions<'a>, depth: usize, limit: usize) -> Self {
        let excluded = ExclusionSet::new(Exclusions { allowed_items: None, ..exclusions });
        CandidateRequest {
            depth,
            limit,
            is_exhaustive: false,
            replay_ms: None,
            nearest_in_head: None,
            exclusions,
            excluded,
            items,
        }
    }

    /// Returns true if the item is visible and the request does not exclude it.
    pub fn is_allowed(&self, number: u32) -> bool {
        self.passes_filter(number) && self.items.entry(number).is_visible && !self.is_excluded(number)
    }

    /// Returns true if the request has no filter or the item passes it. This usually reads no item entry.
    #[inline]
    pub(crate) fn passes_filter(&self, number: u32) -> bool {
        self.exclusions.allowed_items.is_none_or(|subset| self.items.is_in_subset(number, subset))
    }

    /// Returns true if the request has a filter that allows few of the items.
    pub(crate) fn has_selective_filter(&self) -> bool {
        let Some(subset) = self.exclusions.allowed_items else { return false };
        subset.member_count() * SELECTIVE_FILTER_RATIO < self.items.len()
    }

    /// Returns true if the request excludes the item by its id, its fingerprint or its date.
    pub(crate) fn is_excluded(&self, number: u32) -> bool {
        let entry = self.items.entry(number);
        self.excluded.contains(&entry.id, entry.fingerprint)
            || self.replay_ms.is_some_and(|time_ms| !entry.is_trained() && entry.is_unavailable(time_ms))
    }

    /// Adds an item to `list` if it is allowed and among the best.
    pub fn offer(&self, list: &mut CandidateList, number: u32, score: f32) {
        // Most items fail the first test, which reads nothing about the item.
        if score >= list.min_score() && self.is_allowed(number) {
            list.offer(Candidate::new(self.items, number, score));
        }
    }

    /// Returns the `count` allowed items with the largest positive scores.
    pub fn top_candidates(&self, count: usize, scores: &SparseScores) -> CandidateList {
        // Testing whether an item is allowed costs a cache miss, so the items with the largest scores are tried first.
        // They nearly always fill the list.
        let likely = scores.largest(2 * count, |number| self.passes_filter(number));
        for (number, _) in likely.iter().take(count + count / 4) {
            self.items.prefetch(*number);
        }
        let mut list = CandidateList::new(count);
        for (number, score) in &likely {
            self.offer(&mut list, *number, *score);
        }
        if list.candidates.len() < count
            && likely.len() >= 2 * count
            && let Some(&(_, min_tried)) = likely.last()
        {
            for (number, score) in scores.iter().filter(|(_, score)| 0.0 < *score && *score < min_tried) {
                self.offer(&mut list, number, score);
            }
        }
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_index::{Bitmap, ItemNumbering, ItemSubset};
    use parking_lot::Mutex;
    use std::sync::Arc;

    /// Numbers an item by its id, and counts the lookups.
    #[derive(Debug, Default)]
    struct CountingNumbering(Mutex<usize>);

    impl ItemNumbering for CountingNumbering {
        fn number(&self, id: &str) -> Option<u32> {
            *self.0.lock() += 1;
            id.parse().ok()
        }
    }

    #[test]
    fn filters_give_the_best_allowed_items_and_look_up_each_id_at_most_once() {
        let mut items = IndexedItems::default();
        let mut scores = SparseScores::new(500, 500);
        for id in (0..500u32).rev() {
            let number = items.push(id.to_string().into(), 1, Vec::new());
            items.entry_mut(number).is_visible = id >= 30;
            scores.add(number, 500.0 - id as f32);
        }
        let numbering = Arc::new(CountingNumbering::default());
        for step in [2, 10, 200] {
            let members = (0..500u32).step_by(step);
            let subset = ItemSubset::new(numbering.clone(), Bitmap::from_positions(500, members.clone()));
            let exclusions = Exclusions { ids: &["30"], fingerprints: &[], allowed_items: Some(&subset) };
            let found = CandidateRequest::new(&items, exclusions, 4, 4).top_candidates(4, &scores);
            let expected = members.filter(|id| *id > 30).take(4).map(|id| 499 - id);
            assert_eq!(Vec::from_iter(found.numbers()), Vec::from_iter(expected));
        }
        assert!(*numbering.0.lock() <= 500);
    }
}
