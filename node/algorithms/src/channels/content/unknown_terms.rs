//! The postings of the terms that are not in the vocabulary.

use super::{ColdStartPosting, strongest_first};
use crate::composite::ItemEntry;
use docent_model::content::{SparseVector, is_unknown_term};
use std::collections::BTreeSet;

/// The number of a profile's unknown terms by which items are retrieved.
const MAX_QUERY_TERMS: usize = 64;
/// The number of items that a query reads per term and shard.
const MAX_POSTINGS_PER_TERM: usize = 256;

/// Pairs of a term and an item. Most unknown terms have one item, so a list for each would waste memory.
#[derive(Debug, Default)]
pub(super) struct UnknownTermPostings(BTreeSet<(u32, ColdStartPosting)>);

fn unknown_terms(vector: &SparseVector) -> impl Iterator<Item = (u32, f32)> {
    vector.iter().copied().filter(|(term, _)| is_unknown_term(*term))
}

impl UnknownTermPostings {
    pub(super) fn insert(&mut self, number: u32, entry: &ItemEntry) {
        for (term, weight) in unknown_terms(&entry.terms) {
            self.0.insert((term, ColdStartPosting::new(number, entry, weight)));
        }
    }

    pub(super) fn remove(&mut self, number: u32, entry: &ItemEntry) {
        for (term, weight) in unknown_terms(&entry.terms) {
            self.0.remove(&(term, ColdStartPosting::new(number, entry, weight)));
        }
    }

    /// Returns an item's number and a part of its score for each of the strongest matches with `profile`.
    pub(super) fn products(&self, profile: &SparseVector) -> Vec<(u32, f32)> {
        let lowest = ColdStartPosting { scaled_weight: i32::MIN, fingerprint: 0, number: 0 };
        let highest = ColdStartPosting { scaled_weight: i32::MAX, fingerprint: u64::MAX, number: u32::MAX };
        let mut products = Vec::new();
        for (term, factor) in strongest_first(unknown_terms(profile).collect()).into_iter().take(MAX_QUERY_TERMS) {
            let postings = self.0.range((term, lowest)..=(term, highest)).rev().take(MAX_POSTINGS_PER_TERM);
            products.extend(postings.map(|(_, posting)| (posting.number, factor * posting.weight())));
        }
        products
    }
}
