//! The candidates that channels propose, and the order in which they are chosen.

use crate::composite::IndexedItems;
use docent_index::{ExclusionSet, Exclusions, SparseScores};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// A list reserves memory for at most this many candidates before it has any.
const MAX_RESERVED_CANDIDATES: usize = 64;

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
        let rank = self.candidates.partition_point(|other| other.best_first(&candidate).is_lt());
        self.candidates.insert(rank, candidate);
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
    pub exclusions: Exclusions<'a>,
    excluded: ExclusionSet<'a>,
    items: &'a IndexedItems,
}

impl<'a> CandidateRequest<'a> {
    pub fn new(items: &'a IndexedItems, exclusions: Exclusions<'a>, depth: usize, limit: usize) -> Self {
        let excluded = ExclusionSet::new(exclusions);
        CandidateRequest { depth, limit, is_exhaustive: false, exclusions, excluded, items }
    }

    /// Returns true if the item is visible and the request does not exclude it.
    pub fn is_allowed(&self, number: u32) -> bool {
        self.items.entry(number).is_visible && !self.is_excluded(number)
    }

    /// Returns true if the request excludes the item.
    pub(crate) fn is_excluded(&self, number: u32) -> bool {
        let entry = self.items.entry(number);
        self.excluded.contains(&entry.id, entry.fingerprint)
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
        let likely = scores.largest(2 * count);
        for (number, _) in &likely {
            self.items.prefetch(*number);
        }
        let mut list = CandidateList::new(count);
        for (number, score) in &likely {
            self.offer(&mut list, *number, *score);
        }
        if list.candidates.len() < count
            && let Some(&(_, min_tried)) = likely.last()
        {
            for (number, score) in scores.iter().filter(|(_, score)| 0.0 < *score && *score < min_tried) {
                self.offer(&mut list, number, score);
            }
        }
        list
    }
}
