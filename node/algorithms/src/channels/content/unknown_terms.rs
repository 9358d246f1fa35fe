//! The postings of the terms that are not in the vocabulary.

use super::ColdStartPosting;
use crate::items::ItemEntry;
use docent_model::content::is_unknown_term;
use foldhash::fast::RandomState;
use std::collections::{BTreeSet, HashSet};

/// The number of a profile's unknown terms by which items are retrieved.
const MAX_QUERY_TERMS: usize = 64;
/// The number of items that a query reads per term and shard.
const MAX_POSTINGS_PER_TERM: usize = 256;

/// Pairs of a term and an item. Most unknown terms have one item, so a list for each would waste memory.
#[derive(Debug, Default)]
pub(super) struct UnknownTermPostings {
    postings: BTreeSet<(u32, ColdStartPosting)>,
    /// The terms that have postings. Most of a query's terms have none, and this saves their search in the tree.
    terms: HashSet<u32, RandomState>,
}

fn unknown_terms(vector: &[(u32, f32)]) -> impl Iterator<Item = (u32, f32)> {
    vector.iter().copied().filter(|(term, _)| is_unknown_term(*term))
}

impl UnknownTermPostings {
    pub(super) fn insert(&mut self, number: u32, entry: &ItemEntry) {
        for (term, weight) in unknown_terms(&entry.terms) {
            self.terms.insert(term);
            self.postings.insert((term, ColdStartPosting::new(number, entry, weight)));
        }
    }

    pub(super) fn remove(&mut self, number: u32, entry: &ItemEntry) {
        for (term, weight) in unknown_terms(&entry.terms) {
            self.postings.remove(&(term, ColdStartPosting::new(number, entry, weight)));
            if self.strongest_postings(term).next().is_none() {
                self.terms.remove(&term);
            }
        }
    }

    fn strongest_postings(&self, term: u32) -> impl Iterator<Item = &ColdStartPosting> {
        let highest = ColdStartPosting { scaled_weight: i32::MAX, fingerprint: u64::MAX, number: u32::MAX };
        let descending = self.postings.range(..=(term, highest)).rev();
        descending.take_while(move |(other, _)| *other == term).map(|(_, posting)| posting)
    }

    /// Returns an item's number and a part of its score for each of the strongest matches with `profile`, which must
    /// have its strongest terms first. `reads_all` lifts the limit on the postings of a term.
    pub(super) fn products(&self, profile: &[(u32, f32)], reads_all: bool) -> Vec<(u32, f32)> {
        let max_postings = if reads_all { usize::MAX } else { MAX_POSTINGS_PER_TERM };
        let mut products = Vec::new();
        for (term, factor) in unknown_terms(profile).take(MAX_QUERY_TERMS) {
            if self.terms.contains(&term) {
                let postings = self.strongest_postings(term).take(max_postings);
                products.extend(postings.map(|posting| (posting.number, factor * posting.weight())));
            }
        }
        products
    }
}
