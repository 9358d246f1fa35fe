//! Reads from a sample of the items which types their undeclared attributes have, and which fields tell them apart.

use crate::channels::content::{
    CATEGORIES_FIELD, MAX_LABEL_BYTES, TextAnalysis, exact_number_terms, extract_terms, field_terms,
    with_text_embedding,
};
use crate::composite::similarity::fitted::MAX_COMPARED_FIELDS;
use crate::part::{ItemAttributeTypes, ItemContent};
use docent_placement::hash::fingerprint;
use docent_train::{ItemInput, TrainError};
use docent_types::item::Item;
use docent_types::schema::Schema;
use docent_types::schema::attribute::{AttributeType, TAG_SEPARATOR};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The number of items that each virtual worker contributes, 512 in total.
const ITEMS_PER_VIRTUAL_WORKER: usize = 8;

/// Returns a virtual worker's items with the smallest fingerprints. Stubs are left out, because the time at which they
/// reach their shard must not affect the model. So are embeddings, because workers' messages have no numbered fields.
pub(super) fn sample_items(input: &dyn ItemInput, virtual_worker: u16) -> Result<Vec<Item>, TrainError> {
    let mut sample: Vec<(u64, Item)> = Vec::new();
    input.visit_items(virtual_worker, &mut |item| {
        let key = fingerprint(item.item_id.as_str());
        let position = sample.partition_point(|(other, _)| *other < key);
        if position < ITEMS_PER_VIRTUAL_WORKER && item.has_content() {
            sample.insert(position, (key, Item { text_embeddings: Vec::new(), ..item.clone() }));
            sample.truncate(ITEMS_PER_VIRTUAL_WORKER);
        }
    })?;
    Ok(sample.into_iter().map(|(_, item)| item).collect())
}

/// The attribute types with which a job reads the items.
pub(super) struct TrainingAttributeTypes {
    /// The declared and the inferred types.
    pub(super) all: ItemAttributeTypes,
    pub(super) inferred: ItemAttributeTypes,
}

impl TrainingAttributeTypes {
    /// Infers the types of undeclared attributes by the rule of an import.
    pub(super) fn infer(declared: &ItemAttributeTypes, sample: &[Item]) -> TrainingAttributeTypes {
        let mut values_by_name: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, value) in sample.iter().flat_map(|item| &item.attributes) {
            if !value.is_empty() && !declared.contains_key(name) {
                values_by_name.entry(name).or_default().push(value);
            }
        }
        let mut types = TrainingAttributeTypes { all: declared.clone(), inferred: ItemAttributeTypes::new() };
        for (name, values) in values_by_name {
            if let Some(kind) = AttributeType::infer_from_values(values.iter().copied())
                && types.should_adopt(kind, &values)
            {
                types.all.insert(name.to_owned(), kind);
                types.inferred.insert(name.to_owned(), kind);
            }
        }
        types
    }

    fn should_adopt(&self, kind: AttributeType, values: &[&str]) -> bool {
        match kind {
            AttributeType::Number | AttributeType::Time => true,
            // Prose may contain the separator too.
            AttributeType::Tags => {
                values.iter().flat_map(|value| value.split(TAG_SEPARATOR)).all(|tag| tag.len() <= MAX_LABEL_BYTES)
            }
            // A second one would displace or dilute the first. "12,50" is rather a price, and "38,40,42" lists sizes.
            AttributeType::Place | AttributeType::Vector(_) => {
                let is_first =
                    self.all.values().all(|other| std::mem::discriminant(other) != std::mem::discriminant(&kind));
                is_first && values.iter().any(|value| value.contains('.'))
            }
            AttributeType::Text | AttributeType::Flag | AttributeType::User => false,
        }
    }

    /// Extracts the content from which the vocabulary is built.
    pub(super) fn extract_content(&self, item: &Item, schema: &Schema) -> ItemContent {
        let mut content = extract_terms(item, &self.all, &schema.features, TextAnalysis::Subwords);
        content.terms.extend(exact_number_terms(item, &self.inferred));
        content.embedding =
            with_text_embedding(content.embedding, &self.all, schema.text_encoder, &item.text_embeddings);
        content
    }
}

/// Returns the fields whose agreement varies most between pairs of sampled items.
pub(super) fn choose_compared_fields<'a>(sample: &'a [Item], types: &ItemAttributeTypes) -> Vec<&'a str> {
    let attributes = sample.iter().flat_map(|item| item.attributes.keys()).map(String::as_str);
    let names: BTreeSet<&str> = attributes.chain([CATEGORIES_FIELD]).collect();
    let mut ranked = Vec::new();
    for name in names {
        let mut labels: Vec<Vec<u64>> = sample.iter().map(|item| field_terms(item, name, types)).collect();
        labels.retain(|terms| !terms.is_empty());
        if labels.len() > 1 {
            let agreeing = labels.windows(2).filter(|pair| pair[0].iter().any(|term| pair[1].contains(term))).count();
            ranked.push((Reverse(agreeing * (labels.len() - 1 - agreeing)), name));
        }
    }
    ranked.sort_unstable();
    ranked.into_iter().take(MAX_COMPARED_FIELDS).map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    fn item(id: &str, value: &str) -> Item {
        Item { attributes: [("x".to_owned(), value.to_owned())].into(), ..Item::stub(ItemId::new(id).unwrap()) }
    }

    #[test]
    fn a_type_is_inferred_unless_it_is_declared_or_doubtful() {
        let prose = format!("{}|", "word ".repeat(20)).repeat(2) + "end";
        let declared = ItemAttributeTypes::from([("x".to_owned(), AttributeType::Text)]);
        for (value, expected) in [
            ("9.5", Some(AttributeType::Number)),
            ("red|blue", Some(AttributeType::Tags)),
            ("52.5,13.4", Some(AttributeType::Place)),
            ("12,50", None),
            (prose.as_str(), None),
        ] {
            let sample = [item("a", value)];
            let types = TrainingAttributeTypes::infer(&ItemAttributeTypes::new(), &sample);
            assert_eq!(types.all.get("x").copied(), expected, "{value}");
            assert_eq!(TrainingAttributeTypes::infer(&declared, &sample).all, declared);
        }
    }

    #[test]
    fn undeclared_numbers_match_if_they_are_close_and_match_better_if_they_are_equal() {
        let viewed = item("a", "7001");
        let types = TrainingAttributeTypes::infer(&ItemAttributeTypes::new(), std::slice::from_ref(&viewed));
        let viewed_terms = types.extract_content(&viewed, &Schema::default()).terms;
        for (value, shared) in [("7001", 2), ("7002", 1), ("20000", 0)] {
            let terms = types.extract_content(&item("b", value), &Schema::default()).terms;
            assert_eq!(terms.iter().filter(|term| viewed_terms.contains(term)).count(), shared, "{value}");
        }
    }
}
