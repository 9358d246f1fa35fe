//! Samples the attributes of a source's first items or users, and describes their types.

use crate::row::ImportEntity;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use itertools::Itertools;
use std::collections::BTreeMap;

/// The number of records that are sampled to infer attribute types.
pub const PREVIEW_RECORDS: usize = 1_000;

/// Groups the attribute values of records by attribute name.
pub(crate) fn values_by_name<'a, T: ImportEntity>(
    records: impl Iterator<Item = &'a T>,
) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, value) in records.flat_map(ImportEntity::attributes) {
        values.entry(name).or_default().push(value);
    }
    values
}

/// Describes each attribute's type: the one that the schema declares, or else the one inferred from its values.
pub fn describe_attribute_types<'a, T: ImportEntity>(
    records: impl Iterator<Item = &'a T>,
    declared: &AttributeTypes,
) -> Vec<String> {
    let mut descriptions = Vec::new();
    for (name, values) in values_by_name(records) {
        if let Some(declared_type) = declared.get(name) {
            descriptions.push(format!("{name} ({declared_type}, as declared)"));
        } else if let Some(inferred_type) = AttributeType::infer_from_values(values.into_iter()) {
            descriptions.push(format!("{name} ({inferred_type})"));
        }
    }
    descriptions
}

/// Returns a note if most of the sampled items have no title or no category.
pub fn describe_missing_content<'a, T: ImportEntity>(records: impl Iterator<Item = &'a T>) -> Option<String> {
    let missing: Vec<_> = records.map(ImportEntity::missing_content).collect();
    let mut counts = missing.iter().flatten().counts();
    counts.retain(|_, count| 2 * *count > missing.len());
    let names = counts.into_keys().sorted().join(" and no ");
    (!names.is_empty()).then(|| {
        format!(
            "most of the first items have no {names} in this file; unless the catalog has that already, map its column"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_proto::v1::Item;

    fn item(price: &str, colour: &str) -> Item {
        let attributes = [("price".to_owned(), price.to_owned()), ("colour".to_owned(), colour.to_owned())].into();
        Item { attributes, ..Item::default() }
    }

    #[test]
    fn attributes_are_described_by_their_declared_or_inferred_type() {
        let items = [item("9.5", "red"), item("3", "7")];
        let declared = AttributeTypes::from([("price".to_owned(), AttributeType::Text)]);
        assert_eq!(describe_attribute_types(items.iter(), &AttributeTypes::new()), ["colour (text)", "price (number)"]);
        assert_eq!(describe_attribute_types(items.iter(), &declared), ["colour (text)", "price (text, as declared)"]);
    }
}
