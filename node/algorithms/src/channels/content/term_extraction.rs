//! Converts an item's metadata into terms, according to the declared types of its attributes. It needs no dictionary
//! and is independent of the language.

use super::text::{TextAnalysis, fragments};
use crate::part::{ItemAttributeTypes, ItemContent};
use crate::windows;
use docent_model::content::{FRAGMENT_BIT, TermFrequencies};
use docent_model::embedding::quantize_embedding;
use docent_placement::hash::fingerprint;
use docent_serving::text_folding::fold;
use docent_types::item::Item;
use docent_types::schema::attribute::{AttributeType, parse_location, parse_number, parse_numbers};
use docent_types::schema::feature::WindowFeatures;
use std::collections::BTreeMap;
use unicode_segmentation::UnicodeSegmentation;

/// The maximum number of distinct terms per item. The description is read last, so it is what gets truncated.
const MAX_TERMS_PER_ITEM: usize = 384;
/// A text attribute that is longer than this is treated as prose and split into words.
pub(crate) const MAX_LABEL_BYTES: usize = 64;
/// The name by which [`field_terms`] knows an item's categories.
pub(crate) const CATEGORIES_FIELD: &str = "categories";
/// The number of one field's labels that it returns.
const MAX_LABELS_PER_FIELD: usize = 8;
/// A number partly agrees with the buckets that lie within this factor of it, so that their borders matter less.
const CLOSE_NUMBER_RATIO: f64 = 1.25;
/// The words of a longer text get no fragments. Long texts on one subject share enough whole words.
const MAX_FRAGMENTED_TEXT_CHARS: usize = 200;
const MAX_FRAGMENTS_PER_ITEM: usize = 96;
/// The number of consecutive words of a request's text that can name a category or a tag.
const MAX_LABEL_WORDS: usize = 3;

/// What an occurrence of a word counts, if a category or another label counts 1. A label is chosen to classify the item,
/// whereas many words are incidental.
const WORD_WEIGHT: f32 = 0.36;
/// What all fragments of a word count together, in addition to the word.
const FRAGMENTS_WEIGHT: f32 = 0.25;
/// What a number in a text counts. Items of the same year or pack size have little in common.
const NUMBER_WEIGHT: f32 = 0.06;

/// Returns the hash of a word or a label of some `kind`.
fn whole_term(kind: &str, text: &str, analysis: TextAnalysis) -> u64 {
    let kind = fingerprint(kind);
    match analysis {
        TextAnalysis::WholeWords => term_hash(kind, fingerprint(text)),
        TextAnalysis::Subwords => term_hash(kind, fingerprint(&fold(text))) & !FRAGMENT_BIT,
    }
}

fn term_hash(kind_fingerprint: u64, text_fingerprint: u64) -> u64 {
    kind_fingerprint.rotate_left(1) ^ text_fingerprint
}

/// Returns the term of the item's own id as a tag, which relates it to the items whose tags refer to it.
pub(crate) fn own_id_term(item: &Item, analysis: TextAnalysis) -> u64 {
    whole_term("#tag", &item.item_id.as_str().to_lowercase(), analysis)
}

fn exact_number_label(value: &str) -> String {
    format!("={}", value.trim())
}

/// Returns a term for the exact value of each attribute that is a number in `types`. An undeclared number may be a
/// quantity or a code, so it counts both by its bucket and by its value.
pub(crate) fn exact_number_terms(item: &Item, types: &ItemAttributeTypes) -> TermFrequencies {
    let mut terms = TermFrequencies::new();
    for (name, value) in &item.attributes {
        if types.get(name) == Some(&AttributeType::Number) && !value.is_empty() {
            terms.push((whole_term(name, &exact_number_label(value), TextAnalysis::Subwords), 1.0));
        }
    }
    terms
}

/// Returns the terms that another item has if it agrees with this one in an attribute, or in its categories.
pub(crate) fn field_terms(item: &Item, field: &str, types: &ItemAttributeTypes) -> Vec<u64> {
    if field == CATEGORIES_FIELD {
        return label_terms("#category", &item.categories);
    }
    let Some(value) = item.attributes.get(field) else { return Vec::new() };
    match types.get(field).copied().unwrap_or(AttributeType::Text) {
        AttributeType::Place => Vec::new(),
        AttributeType::Text if value.len() > MAX_LABEL_BYTES => Vec::new(),
        AttributeType::Tags => label_terms("#tag", &AttributeType::Tags.labels(value)),
        AttributeType::Number => {
            let Some(number) = parse_number(value) else { return Vec::new() };
            let mut labels = vec![exact_number_label(value)];
            for close in [number / CLOSE_NUMBER_RATIO, number, number * CLOSE_NUMBER_RATIO] {
                labels.extend(AttributeType::Number.labels(&close.to_string()));
            }
            label_terms(field, &labels)
        }
        kind => label_terms(field, &kind.labels(value)),
    }
}

fn label_terms(kind: &str, labels: &[String]) -> Vec<u64> {
    labels.iter().take(MAX_LABELS_PER_FIELD).map(|label| whole_term(kind, label, TextAnalysis::Subwords)).collect()
}

/// Returns the terms of an item that has nothing but this text.
pub(crate) fn text_terms(text: &str, analysis: TextAnalysis) -> TermFrequencies {
    let mut bag = TermBag::new(analysis);
    bag.add_words(text);
    bag.into_frequencies()
}

/// Returns the categories and tags that the start of a text could name. Most phrases name none, so one of several
/// words counts only if `is_known` accepts its term.
pub(crate) fn named_label_terms(text: &str, analysis: TextAnalysis, is_known: impl Fn(u64) -> bool) -> TermFrequencies {
    let text = docent_markup::to_text(text).to_lowercase();
    let words: Vec<(usize, &str)> = text.unicode_word_indices().take(MAX_TERMS_PER_ITEM).collect();
    let mut bag = TermBag::new(analysis);
    for (first, (start, _)) in words.iter().enumerate() {
        for (last_start, last_word) in words[first..].iter().take(MAX_LABEL_WORDS) {
            let phrase = &text[*start..last_start + last_word.len()];
            for kind in ["#category", "#tag"] {
                let term = whole_term(kind, phrase, analysis);
                if last_start == start || is_known(term) {
                    bag.add(term, 1.0);
                }
            }
        }
    }
    bag.into_frequencies()
}

/// Collects the terms of one item.
struct TermBag {
    analysis: TextAnalysis,
    /// The weighted number of occurrences of each hashed term. The term frequency is its square root.
    counts: BTreeMap<u64, f32>,
    fragment_count: usize,
}

impl TermBag {
    fn new(analysis: TextAnalysis) -> TermBag {
        TermBag { analysis, counts: BTreeMap::new(), fragment_count: 0 }
    }

    fn into_frequencies(self) -> TermFrequencies {
        self.counts.into_iter().map(|(term, count)| (term, count.sqrt())).collect()
    }

    fn add(&mut self, term: u64, count: f32) {
        if self.counts.len() < MAX_TERMS_PER_ITEM {
            *self.counts.entry(term).or_default() += count;
        }
    }

    fn add_word(&mut self, word: &str) {
        let count = match self.analysis {
            TextAnalysis::WholeWords => 1.0,
            TextAnalysis::Subwords if word.chars().any(char::is_alphabetic) => WORD_WEIGHT,
            TextAnalysis::Subwords => NUMBER_WEIGHT,
        };
        self.add(whole_term("#word", word, self.analysis), count);
    }

    fn add_fragments(&mut self, word: &str) {
        let kind = fingerprint("#fragment");
        let fragments = fragments(word);
        for fragment in fragments.iter().take(MAX_FRAGMENTS_PER_ITEM - self.fragment_count) {
            self.add(term_hash(kind, *fragment) | FRAGMENT_BIT, FRAGMENTS_WEIGHT / fragments.len() as f32);
            self.fragment_count += 1;
        }
    }

    /// Adds the words of a text, without its markup. Scripts without spaces are segmented into single characters, so
    /// adjacent segments are also added as a bigram.
    fn add_words(&mut self, text: &str) {
        let text = &*docent_markup::to_text(text);
        let has_fragments =
            self.analysis == TextAnalysis::Subwords && text.chars().count() <= MAX_FRAGMENTED_TEXT_CHARS;
        let text = match self.analysis {
            TextAnalysis::WholeWords => text.to_lowercase(),
            TextAnalysis::Subwords => fold(text),
        };
        let mut previous = None;
        for (start, word) in text.unicode_word_indices() {
            let end = start + word.len();
            self.add_word(word);
            if has_fragments {
                self.add_fragments(word);
            }
            if let Some((previous_start, previous_end)) = previous
                && previous_end == start
            {
                self.add_word(&text[previous_start..end]);
            }
            previous = Some((start, end));
        }
    }

    fn add_all(&mut self, kind: &str, texts: &[String]) {
        for text in texts {
            self.add(whole_term(kind, text, self.analysis), 1.0);
        }
    }
}

/// Extracts an item's terms, embedding, location and window-feature groups.
pub(crate) fn extract_terms(
    item: &Item,
    declared: &ItemAttributeTypes,
    features: &WindowFeatures,
    analysis: TextAnalysis,
) -> ItemContent {
    let mut bag = TermBag::new(analysis);
    bag.add(own_id_term(item, analysis), 1.0);
    bag.add_all("#category", &item.categories);
    if let Some(title) = &item.title {
        bag.add_words(title);
    }

    let mut location = None;
    let mut prose = Vec::new();
    for (name, value) in &item.attributes {
        match declared.get(name).copied().unwrap_or(AttributeType::Text) {
            AttributeType::Place => location = location.or(parse_location(value)),
            AttributeType::Text if value.len() > MAX_LABEL_BYTES => prose.push(value),
            AttributeType::Tags => bag.add_all("#tag", &AttributeType::Tags.labels(value)),
            kind => bag.add_all(name, &kind.labels(value)),
        }
    }
    for text in prose.into_iter().chain(&item.description) {
        bag.add_words(text);
    }

    let mut vectors = Vec::new();
    for (name, kind) in declared {
        if let AttributeType::Vector(length) = kind {
            let values = item.attributes.get(name).and_then(|value| parse_numbers(value)).unwrap_or_default();
            vectors.push((usize::from(*length), values));
        }
    }
    ItemContent {
        embedding: quantize_embedding(&vectors),
        terms: bag.into_frequencies(),
        location: location.map(|degrees| degrees.map(|degree| degree as f32)),
        groups: windows::item_groups(item, features, declared),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    #[test]
    fn a_number_in_a_title_counts_far_less_than_a_word() {
        let mut bag = TermBag::new(TextAnalysis::Subwords);
        bag.add_words("Alligator (1980)");
        let [word, year] = ["alligator", "1980"].map(|word| bag.counts[&whole_term("#word", word, bag.analysis)]);
        assert!(4.0 * year < word);
    }

    #[test]
    fn the_attribute_type_decides_which_terms_two_values_share() {
        for (kind, a, b, shared) in [
            ("title", "Green TEA, loose", "tea (green)", 2),
            ("title", "<p class=\"wide\">Tea &amp; cake</p>", "<p class=\"wide\">Rum &amp; tea</p>", 1),
            ("title", "緑茶の葉", "高級緑茶", 3),
            ("text", "Acme Ltd", "acme ltd", 1),
            ("text", "Nestlé", "NESTLE", 1),
            ("text", "Acme Ltd", "Other Ltd", 0),
            ("tags", "red|b", "Red|blue", 2),
            ("number", "9.5", "11", 1),
            ("number", "9.5", "19", 0),
        ] {
            let declared: ItemAttributeTypes = kind.parse().into_iter().map(|kind| ("x".to_owned(), kind)).collect();
            let [a, b] = [("a", a), ("b", b)].map(|(id, value)| {
                let attributes = declared.keys().map(|name| (name.clone(), value.to_owned())).collect();
                let title = declared.is_empty().then(|| value.to_owned());
                extract_terms(
                    &Item { title, attributes, ..Item::stub(ItemId::new(id).unwrap()) },
                    &declared,
                    &WindowFeatures::new(),
                    TextAnalysis::Subwords,
                )
                .terms
            });
            let whole_terms = a.iter().filter(|(term, _)| term & FRAGMENT_BIT == 0);
            assert_eq!(whole_terms.filter(|a| b.iter().any(|b| a.0 == b.0)).count(), shared, "{kind}");
            assert!(a.iter().chain(&b).all(|(_, frequency)| frequency.is_finite()));
        }
    }
}
