//! The terms of each item's title, for `title contains`.
//!
//! Titles are nearly all distinct, so a column of facets would spend more memory on its entries than on the texts. This
//! is a signature file (Faloutsos and Christodoulakis 1984): a clause scans eight bytes for each item, and reads the
//! terms only where the signature has the bits of all its words.

use docent_index::Bitmap;
use docent_placement::hash::fingerprint;
use docent_rules::field::NumericValue;
use docent_rules::filter::{FilterClause, Predicate};
use docent_rules::words::filter_terms;

/// The terms and the signature of each title, by item number. Both end at the last item that has had a title.
#[derive(Debug, Default)]
pub(crate) struct TitleTermColumn {
    terms: Vec<Box<str>>,
    signatures: Vec<u64>,
    revision: u64,
}

impl TitleTermColumn {
    /// Sets an item's title. That of a deleted item is empty.
    pub(crate) fn set_title(&mut self, item_number: u32, title: &str) {
        let terms = filter_terms(title);
        if terms == self.terms_of(item_number) {
            return;
        }
        let index = item_number as usize;
        if index >= self.terms.len() {
            self.terms.resize_with(index + 1, Box::default);
            self.signatures.resize(index + 1, 0);
        }
        self.signatures[index] = signature_of(terms.split(' '));
        self.terms[index] = terms.into_boxed_str();
        self.revision += 1;
    }

    /// Returns the terms of an item's title, separated by spaces.
    pub(crate) fn terms_of(&self, item_number: u32) -> &str {
        self.terms.get(item_number as usize).map_or("", |terms| &**terms)
    }

    /// Returns a number that increases whenever the terms of a title change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the items, among the first `item_count` numbers, whose titles satisfy a clause.
    pub(crate) fn matching_items(&self, clause: &FilterClause, item_count: usize) -> Bitmap {
        let required_bits = match &clause.predicate {
            Predicate::HasWords(words) => signature_of(words.iter().map(String::as_str)),
            _ => 0,
        };
        let item_numbers = (0..item_count.min(self.signatures.len()) as u32)
            .filter(|number| self.signatures[*number as usize] & required_bits == required_bits)
            .filter(|number| clause.matches(self.terms_of(*number), NumericValue::None));
        Bitmap::from_positions(item_count, item_numbers)
    }
}

/// Returns a Bloom filter of 64 bits, with two for each term.
fn signature_of<'a>(terms: impl Iterator<Item = &'a str>) -> u64 {
    let mut signature = 0_u64;
    for term in terms {
        let hash = fingerprint(term);
        signature |= 1_u64 << (hash % 64);
        signature |= 1_u64 << (hash / 64 % 64);
    }
    signature
}
