//! An item's metadata as terms, by the declared types of its attributes. It needs no dictionary and knows no language.

use super::window_features;
use crate::part::ItemContent;
use docent_model::embedding::quantize_embedding;
use docent_placement::hash::fingerprint;
use docent_types::item::Item;
use docent_types::schema::attribute::{AttributeType, parse_location, parse_numbers};
use docent_types::schema::feature::WindowFeatures;
use std::collections::BTreeMap;
use unicode_segmentation::UnicodeSegmentation;

/// Distinct terms of an item. The description is read last, so its end is what does not count.
const MAX_TERMS_PER_ITEM: usize = 384;
/// A longer text attribute is prose, and is split into words.
const MAX_LABEL_BYTES: usize = 64;

/// Types of item attributes by name; an undeclared one is a text.
pub(super) type ItemAttributeTypes = BTreeMap<String, AttributeType>;

/// Squared frequencies by term, so that repeats count by their root.
#[derive(Default)]
struct TermBag(BTreeMap<u64, f32>);

impl TermBag {
    fn add(&mut self, kind: &str, text: &str) {
        if self.0.len() < MAX_TERMS_PER_ITEM {
            *self.0.entry(fingerprint(kind).rotate_left(1) ^ fingerprint(text)).or_default() += 1.0;
        }
    }

    /// Scripts without spaces fall apart into single characters, so neighbouring ones also count as a pair.
    fn add_words(&mut self, text: &str) {
        let (text, mut before) = (text.to_lowercase(), None);
        for (at, word) in text.unicode_word_indices() {
            self.add("#word", word);
            if let Some((start, _)) = before.replace((at, at + word.len())).filter(|(_, end)| *end == at) {
                self.add("#word", &text[start..at + word.len()]);
            }
        }
    }
}

pub(super) fn extract_terms(item: &Item, declared: &ItemAttributeTypes, features: &WindowFeatures) -> ItemContent {
    let (mut bag, mut located, mut prose) = (TermBag::default(), None, Vec::new());
    // Its own id is a tag, which relates it to the items whose tags name it.
    bag.add("#tag", &item.item_id.as_str().to_lowercase());
    item.categories.iter().for_each(|category| bag.add("#category", category));
    item.title.iter().for_each(|title| bag.add_words(title));
    for (name, value) in &item.attributes {
        match declared.get(name).copied().unwrap_or(AttributeType::Text) {
            AttributeType::Place => located = located.or(parse_location(value)),
            AttributeType::Text if value.len() > MAX_LABEL_BYTES => prose.push(value),
            tags @ AttributeType::Tags => tags.labels(value).iter().for_each(|tag| bag.add("#tag", tag)),
            other => other.labels(value).iter().for_each(|label| bag.add(name, label)),
        }
    }
    prose.into_iter().chain(&item.description).for_each(|text| bag.add_words(text));
    let vector = |(name, kind): (&String, &AttributeType)| {
        let AttributeType::Vector(length) = kind else { return None };
        Some((
            usize::from(*length),
            item.attributes.get(name).and_then(|value| parse_numbers(value)).unwrap_or_default(),
        ))
    };
    ItemContent {
        embedding: quantize_embedding(&declared.iter().filter_map(vector).collect::<Vec<_>>()),
        terms: bag.0.into_iter().map(|(term, square)| (term, square.sqrt())).collect(),
        location: located.map(|degrees| degrees.map(|degree| degree as f32)),
        groups: window_features::item_groups(item, features, declared),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    #[test]
    fn values_share_terms_as_their_type_says() {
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
