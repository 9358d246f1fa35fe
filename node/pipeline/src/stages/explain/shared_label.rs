//! Finds what two items have in common and most others lack: an author or a brand, but not a currency.

use docent_types::item::Item;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::{AttributeType, TAG_SEPARATOR, parse_time_ms};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A value that a larger share of the sampled items has is no reason.
const MAX_LABEL_SHARE: f32 = 0.4;
/// A longer value is prose.
const MAX_LABEL_BYTES: usize = 64;
/// The number of an item's labels that are compared.
const MAX_LABELS_PER_ITEM: usize = 128;

/// A category, a tag or the value of a text attribute.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ItemLabel {
    /// `None` for a category.
    pub(super) attribute: Option<String>,
    pub(super) value: String,
    /// True for categories and tags, of which an item can have several.
    pub(super) is_one_of_several: bool,
}

/// How often each label occurs in a sample of the catalog.
pub(super) struct LabelCounts<'a> {
    types: &'a AttributeTypes,
    item_count: usize,
    counts: BTreeMap<ItemLabel, usize>,
    /// The number of different values of each attribute.
    value_counts: BTreeMap<Option<String>, usize>,
}

impl<'a> LabelCounts<'a> {
    pub(super) fn new<'i>(sample: impl Iterator<Item = &'i Item>, types: &'a AttributeTypes) -> LabelCounts<'a> {
        let mut item_count = 0;
        let mut counts: BTreeMap<ItemLabel, usize> = BTreeMap::new();
        for item in sample {
            item_count += 1;
            for label in labels(item, types) {
                *counts.entry(label).or_default() += 1;
            }
        }
        let mut value_counts: BTreeMap<Option<String>, usize> = BTreeMap::new();
        for label in counts.keys() {
            *value_counts.entry(label.attribute.clone()).or_default() += 1;
        }
        LabelCounts { types, item_count, counts, value_counts }
    }

    /// Returns the most specific label that two items share, unless it is common. Attributes come before categories,
    /// and those with many values, such as an author, before those with few, such as a colour.
    pub(super) fn shared_label(&self, a: &Item, b: &Item) -> Option<ItemLabel> {
        let labels_of_a = labels(a, self.types);
        let max_count = MAX_LABEL_SHARE * self.item_count as f32;
        let shared = labels(b, self.types).into_iter().filter(|label| labels_of_a.contains(label));
        shared.filter(|label| (self.count(label) as f32) < max_count).min_by_key(|label| {
            // An attribute that no sampled item has is the most specific of all.
            let value_count = self.value_counts.get(&label.attribute).copied().unwrap_or(usize::MAX);
            (label.attribute.is_none(), label.is_one_of_several, Reverse(value_count), self.count(label))
        })
    }

    fn count(&self, label: &ItemLabel) -> usize {
        self.counts.get(label).copied().unwrap_or(0)
    }
}

fn labels(item: &Item, types: &AttributeTypes) -> BTreeSet<ItemLabel> {
    let mut labels = BTreeSet::new();
    for category in &item.categories {
        labels.insert(ItemLabel { attribute: None, value: category.clone(), is_one_of_several: true });
    }
    for (name, text) in &item.attributes {
        let attribute_type = types.get(name).copied().unwrap_or(AttributeType::Text);
        let values: Vec<&str> = match attribute_type {
            AttributeType::Text => vec![text.trim()],
            AttributeType::Tags => text.split(TAG_SEPARATOR).map(str::trim).collect(),
            _ => continue,
        };
        let free_count = MAX_LABELS_PER_ITEM.saturating_sub(labels.len());
        for value in values.into_iter().filter(|value| is_name(value)).take(free_count) {
            let is_one_of_several = attribute_type == AttributeType::Tags;
            labels.insert(ItemLabel { attribute: Some(name.clone()), value: value.to_owned(), is_one_of_several });
        }
    }
    labels
}

/// Returns false for the numbers, times, flags, links and placeholders that attributes without a declared type hold.
fn is_name(value: &str) -> bool {
    const FLAGS_AND_PLACEHOLDERS: [&str; 8] = ["true", "false", "yes", "no", "none", "null", "unknown", "n/a"];
    value.len() <= MAX_LABEL_BYTES
        && value.chars().any(char::is_alphabetic)
        && !value.contains("://")
        && parse_time_ms(value).is_none()
        && !FLAGS_AND_PLACEHOLDERS.iter().any(|word| value.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    fn book(author: &str, pages: &str) -> Item {
        let attributes = [("author", author), ("currency", "EUR"), ("pages", pages)];
        let attributes = attributes.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Item { attributes, ..Item::stub(ItemId::new("book").unwrap()) }
    }

    #[test]
    fn an_author_is_a_reason_but_a_common_value_a_number_or_a_placeholder_is_not() {
        let types = AttributeTypes::new();
        let sample = ["Austen", "Eliot", "Lem"].map(|author| book(author, "100"));
        let counts = LabelCounts::new(sample.iter(), &types);
        assert_eq!(counts.shared_label(&book("Lem", "7"), &book("Lem", "7")).unwrap().value, "Lem");
        assert_eq!(counts.shared_label(&book("Lem", "7"), &book("Eliot", "7")), None);
        assert_eq!(counts.shared_label(&book("Unknown", "7"), &book("Unknown", "8")), None);
    }
}
