//! An immutable inverted index of titles, in a few flat arrays.

use docent_placement::hash::fingerprint;
use docent_rules::words::{CharacterKind, QueryWord, for_each_term};
use docent_types::listing::TitleRank;
use docent_types::{ItemId, Result};
use std::collections::{BTreeSet, BinaryHeap, HashMap};
use std::ops::Range;
use std::sync::Arc;

/// The penalty of a word that is only the start of a term.
const PREFIX_PENALTY: u8 = 1;
/// The penalty of a word that has a typing error.
const TYPO_PENALTY: u8 = 2;
/// The penalty of a title that does not match.
const NO_MATCH: u8 = u8::MAX;
/// A typing error is forgiven if the typed word or the intended one has this many letters.
const MIN_TYPO_CHARS: usize = 4;
/// Characters from here on are not tried as corrections, because a catalog may have thousands of ideographs.
const FIRST_CJK_CHARACTER: char = '\u{3000}';

/// Items are numbered in the order of their ids.
#[derive(Debug, Default)]
pub(super) struct TitleSegment {
    ids: SortedTexts,
    title_chars: Vec<u16>,
    title_fingerprints: Vec<u64>,
    terms: SortedTexts,
    /// The item numbers of one term after the other, so that those of all terms with a prefix are adjacent.
    postings: Vec<u32>,
    /// The start of each term in `postings`, and then the end of the last one.
    posting_offsets: Vec<usize>,
}

impl TitleSegment {
    /// Indexes the titles of distinct items.
    pub(super) fn build(mut titles: Vec<(ItemId, Arc<str>)>) -> TitleSegment {
        titles.sort_unstable();
        let mut segment = TitleSegment {
            ids: SortedTexts::new(titles.iter().map(|(id, _)| id.as_str())),
            title_chars: titles.iter().map(|(_, title)| title.chars().count() as u16).collect(),
            title_fingerprints: titles.iter().map(|(_, title)| fingerprint(title)).collect(),
            ..TitleSegment::default()
        };

        let mut items_by_term: HashMap<Box<str>, Vec<u32>> = HashMap::new();
        for (item, (_, title)) in (0..).zip(titles) {
            for_each_term(&title, |term| match items_by_term.get_mut(term) {
                Some(items) if items.last() == Some(&item) => {}
                Some(items) => items.push(item),
                None => {
                    items_by_term.insert(term.into(), vec![item]);
                }
            });
        }
        let mut lists: Vec<(Box<str>, Vec<u32>)> = items_by_term.into_iter().collect();
        lists.sort_unstable();

        segment.terms = SortedTexts::new(lists.iter().map(|(term, _)| &**term));
        segment.postings.reserve_exact(lists.iter().map(|(_, items)| items.len()).sum());
        segment.posting_offsets.reserve_exact(lists.len() + 1);
        segment.posting_offsets.push(0);
        for (_, items) in lists {
            segment.postings.extend(items);
            segment.posting_offsets.push(segment.postings.len());
        }
        segment
    }

    /// Returns true if the item was indexed with this title. An unknown item has the empty one.
    pub(super) fn has_title(&self, id: &ItemId, title: &str) -> bool {
        match self.ids.equal_to(id.as_str()).next() {
            Some(item) => self.title_fingerprints[item] == fingerprint(title),
            None => title.is_empty(),
        }
    }

    /// Returns the best `n` items that match all words and do not rank before `from`, in no particular order.
    pub(super) fn search<'a>(
        &self,
        query: &BTreeSet<QueryWord>,
        from: Option<&TitleRank>,
        n: usize,
        excluded: impl IntoIterator<Item = &'a ItemId>,
    ) -> Result<Vec<TitleRank>> {
        let Some(mut penalties) = query.iter().map(|word| self.penalties(word)).reduce(add_penalties) else {
            return Ok(Vec::new());
        };
        for id in excluded {
            penalties[self.ids.equal_to(id.as_str())].fill(NO_MATCH);
        }

        // These keys sort like ranks.
        let first_key =
            from.map(|rank| (rank.penalty, rank.title_chars, self.ids.equal_to(rank.item_id.as_str()).start));
        let mut end_key = (NO_MATCH, 0, 0);
        let mut best = BinaryHeap::new();
        for (item, (&penalty, &title_chars)) in penalties.iter().zip(&self.title_chars).enumerate() {
            let key = (penalty, title_chars, item);
            if key >= end_key || first_key.is_some_and(|first_key| key < first_key) {
                continue;
            }
            best.push(key);
            if best.len() > n {
                end_key = best.pop().unwrap_or(end_key);
            }
        }

        let mut ranks = Vec::new();
        for (penalty, title_chars, item) in best {
            ranks.push(TitleRank { penalty, title_chars, item_id: ItemId::new(self.ids.get(item))? });
        }
        Ok(ranks)
    }

    /// Returns how badly each item's title matches a word of the query, from 0 for an exact match to [`NO_MATCH`].
    fn penalties(&self, word: &QueryWord) -> Vec<u8> {
        let mut penalties = vec![NO_MATCH; self.title_chars.len()];
        for (terms, penalty) in self.matching_terms(word) {
            for &item in &self.postings[self.posting_offsets[terms.start]..self.posting_offsets[terms.end]] {
                penalties[item as usize] = penalties[item as usize].min(penalty);
            }
        }
        penalties
    }

    /// Returns the ranges of terms that match a word, each with its penalty. They may overlap.
    fn matching_terms(&self, word: &QueryWord) -> Vec<(Range<usize>, u8)> {
        if word.kind == CharacterKind::Unspaced {
            // A single character is indexed together with whichever follows it.
            return vec![(self.terms.starting_with(&word.text), 0)];
        }
        let mut matches = vec![(self.terms.equal_to(&word.text), 0)];
        if word.may_be_unfinished {
            matches.push((self.terms.starting_with(&word.text), PREFIX_PENALTY));
        }
        let typed_chars = word.text.chars().count();
        if word.kind == CharacterKind::Digit || typed_chars + 1 < MIN_TYPO_CHARS {
            return matches;
        }
        for correction in self.corrections(&word.text) {
            if typed_chars.max(correction.chars().count()) >= MIN_TYPO_CHARS {
                matches.push((self.terms.equal_to(&correction), TYPO_PENALTY));
            }
            if word.may_be_unfinished && typed_chars >= MIN_TYPO_CHARS {
                matches.push((self.terms.starting_with(&correction), TYPO_PENALTY + PREFIX_PENALTY));
            }
        }
        matches
    }

    /// Returns the texts that one insertion, replacement, deletion or swap makes of a word (Damerau, *A technique for
    /// computer detection and correction of spelling errors*, 1964). It tries only letters with which a term continues.
    fn corrections(&self, word: &str) -> BTreeSet<String> {
        let mut corrections = BTreeSet::new();
        for (head, tail) in (0..=word.len()).filter_map(|position| word.split_at_checked(position)) {
            let mut rest = tail.chars();
            let first = rest.next();
            for letter in self.letters_after(head) {
                corrections.insert(format!("{head}{letter}{tail}"));
                corrections.insert(format!("{head}{letter}{}", rest.as_str()));
            }
            corrections.insert(format!("{head}{}", rest.as_str()));
            if let (Some(first), Some(second)) = (first, rest.next()) {
                corrections.insert(format!("{head}{second}{first}{}", rest.as_str()));
            }
        }
        corrections.remove(word);
        corrections
    }

    /// Returns the distinct characters that follow `head` at the start of a term.
    fn letters_after(&self, head: &str) -> Vec<char> {
        let mut letters = Vec::new();
        let mut terms = self.terms.equal_to(head).end..self.terms.starting_with(head).end;
        while !terms.is_empty()
            && let Some(letter) = self.terms.get(terms.start)[head.len()..].chars().next()
            && letter < FIRST_CJK_CHARACTER
        {
            letters.push(letter);
            terms.start = self.terms.starting_with(&format!("{head}{letter}")).end;
        }
        letters
    }
}

fn add_penalties(mut sums: Vec<u8>, penalties: Vec<u8>) -> Vec<u8> {
    for (sum, penalty) in sums.iter_mut().zip(penalties) {
        *sum = sum.saturating_add(penalty);
    }
    sums
}

/// Distinct texts in ascending order, without an allocation for each.
#[derive(Debug, Default)]
struct SortedTexts {
    joined: String,
    ends: Vec<usize>,
}

impl SortedTexts {
    fn new<'a>(texts: impl ExactSizeIterator<Item = &'a str>) -> SortedTexts {
        let mut sorted = SortedTexts { joined: String::new(), ends: Vec::with_capacity(texts.len()) };
        for text in texts {
            sorted.joined.push_str(text);
            sorted.ends.push(sorted.joined.len());
        }
        sorted.joined.shrink_to_fit();
        sorted
    }

    fn get(&self, position: usize) -> &str {
        let start = if position == 0 { 0 } else { self.ends[position - 1] };
        &self.joined[start..self.ends[position]]
    }

    /// Returns the position of a text, or the empty range where it would be.
    fn equal_to(&self, wanted: &str) -> Range<usize> {
        let start = self.partition_point(|text| text < wanted);
        let is_found = start < self.ends.len() && self.get(start) == wanted;
        start..start + usize::from(is_found)
    }

    fn starting_with(&self, prefix: &str) -> Range<usize> {
        let start = self.partition_point(|text| text < prefix);
        start..self.partition_point(|text| text < prefix || text.starts_with(prefix))
    }

    /// Like [`slice::partition_point`].
    fn partition_point(&self, is_before: impl Fn(&str) -> bool) -> usize {
        let mut range = 0..self.ends.len();
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            if is_before(self.get(middle)) {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        range.start
    }
}
