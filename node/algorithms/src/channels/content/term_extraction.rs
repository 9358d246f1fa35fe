//! Converts an item's metadata into terms, according to the declared types of its attributes. It needs no dictionary
//! and is independent of the language.

use crate::part::ItemContent;
use crate::ranker::features::windows;
use docent_model::embedding::quantize_embedding;
use docent_placement::hash::fingerprint;
use docent_types::item::Item;
use docent_types::schema::attribute::{AttributeType, parse_location, parse_numbers};
use docent_types::schema::feature::WindowFeatures;
use std::collections::BTreeMap;
use unicode_segmentation::UnicodeSegmentation;

/// The maximum number of distinct terms per item. The description is read last, so it is what gets truncated.
const MAX_TERMS_PER_ITEM: usize = 384;
/// A text attribute that is longer than this is treated as prose and split into words.
const MAX_LABEL_BYTES: usize = 64;

/// The types of item attributes by name. An undeclared attribute is text.
pub(crate) type ItemAttributeTypes = BTreeMap<String, AttributeType>;

/// The number of occurrences of each hashed term. The term frequency is its square root.
#[derive(Default)]
struct TermBag(BTreeMap<u64, f32>);

impl TermBag {
    fn add(&mut self, kind: &str, text: &str) {
        if self.0.len() < MAX_TERMS_PER_ITEM {
            *self.0.entry(fingerprint(kind).rotate_left(1) ^ fingerprint(text)).or_default() += 1.0;
        }
    }

    /// Adds the words of a text. Scripts without spaces are segmented into single characters, so adjacent segments are
    /// also added as a bigram.
    fn add_words(&mut self, text: &str) {
        let text = text.to_lowercase();
        let mut previous = None;
        for (start, word) in text.unicode_word_indices() {
            let end = start + word.len();
            self.add("#word", word);
            if let Some((previous_start, previous_end)) = previous
                && previous_end == start
            {
                self.add("#word", &text[previous_start..end]);
            }
            previous = Some((start, end));
        }
    }

    fn add_all(&mut self, kind: &str, texts: &[String]) {
        for text in texts {
            self.add(kind, text);
        }
    }
}

/// Extracts an item's terms, embedding, location and window-feature groups.
pub(crate) fn extract_terms(item: &Item, declared: &ItemAttributeTypes, features: &WindowFeatures) -> ItemContent {
    let mut bag = TermBag::default();
    // The item's own id is a tag, which relates it to the items whose tags refer to it.
    bag.add("#tag", &item.item_id.as_str().to_lowercase());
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
        terms: bag.0.into_iter().map(|(term, count)| (term, count.sqrt())).collect(),
        location: location.map(|degrees| degrees.map(|degree| degree as f32)),
        groups: windows::item_groups(item, features, declared),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    #[test]
    fn the_attribute_type_decides_which_terms_two_values_share() {
        for (kind, a, b, shared) in [
            ("title", "Green TEA, loose", "tea (green)", 2),
            ("title", "緑茶の葉", "高級緑茶", 3),
            ("text", "Acme Ltd", "acme ltd", 1),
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
                )
                .terms
            });
            assert_eq!(a.iter().filter(|a| b.iter().any(|b| a.0 == b.0)).count(), shared, "{kind}");
            assert!(a.iter().chain(&b).all(|(_, frequency)| frequency.is_finite()));
        }
    }
}
