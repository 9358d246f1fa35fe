//! The fields that rules can name and their common values, for the suggestions of a rule editor.

use docent_types::item::Item;
use docent_types::limits::MAX_ID_BYTES;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::{AttributeType, TAG_SEPARATOR};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The most attributes in a response.
const MAX_SUGGESTED_ATTRIBUTES: usize = 200;
/// The most values of one field in a response.
const MAX_SUGGESTED_VALUES: usize = 100;

/// The categories and attributes in a sample of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ItemFieldsResponse {
    /// Up to 100 categories, most common first.
    pub categories: Vec<String>,
    /// Up to 200 attributes that are declared or in the sample, most common first.
    pub attributes: Vec<SuggestedAttribute>,
    /// Number of items that were read.
    pub sampled_items: u64,
    /// Whether those are all items. If not, rare attributes and values may be missing.
    pub is_complete: bool,
}

/// An attribute of items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SuggestedAttribute {
    /// Name of the attribute.
    pub name: String,
    /// Its type, if the schema declares one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declared_type: Option<String>,
    /// Number of sampled items that have it.
    pub item_count: u64,
    /// Up to 100 values, most common first. User ids and vectors are left out.
    pub values: Vec<String>,
}

/// The number of items that have a field, and that have each of its values.
#[derive(Default)]
struct FieldCounts<'a> {
    item_count: u64,
    by_value: BTreeMap<&'a str, u64>,
}

impl<'a> FieldCounts<'a> {
    fn add_value(&mut self, value: &'a str) {
        // A filter cannot quote a longer text.
        if (1..=MAX_ID_BYTES).contains(&value.len()) {
            *self.by_value.entry(value).or_default() += 1;
        }
    }

    fn most_common_values(self) -> Vec<String> {
        let mut values = Vec::from_iter(self.by_value);
        values.sort_by_key(|(_, count)| Reverse(*count));
        values.into_iter().take(MAX_SUGGESTED_VALUES).map(|(value, _)| value.to_owned()).collect()
    }
}

impl ItemFieldsResponse {
    /// Summarizes a sample. `types` are the schema's item attributes.
    pub fn from_sample(items: &[Item], is_complete: bool, types: &AttributeTypes) -> ItemFieldsResponse {
        let mut categories = FieldCounts::default();
        let mut by_attribute: BTreeMap<&str, FieldCounts<'_>> =
            types.keys().map(|name| (name.as_str(), FieldCounts::default())).collect();
        for item in items {
            for category in &item.categories {
                categories.add_value(category);
            }
            for (name, text) in &item.attributes {
                let counts = by_attribute.entry(name.as_str()).or_default();
                counts.item_count += 1;
                match types.get(name) {
                    Some(AttributeType::User | AttributeType::Vector(_)) => {}
                    Some(AttributeType::Tags) => text.split(TAG_SEPARATOR).for_each(|tag| counts.add_value(tag.trim())),
                    _ => counts.add_value(text),
                }
            }
        }

        let mut attributes = Vec::new();
        for (name, counts) in by_attribute {
            attributes.push(SuggestedAttribute {
                name: name.to_owned(),
                declared_type: types.get(name).map(ToString::to_string),
                item_count: counts.item_count,
                values: counts.most_common_values(),
            });
        }
        attributes.sort_by_key(|attribute| Reverse(attribute.item_count));
        attributes.truncate(MAX_SUGGESTED_ATTRIBUTES);
        ItemFieldsResponse {
            categories: categories.most_common_values(),
            attributes,
            sampled_items: items.len() as u64,
            is_complete,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    #[test]
    fn tags_are_suggested_by_frequency_and_user_ids_never() {
        let items = ["blue|red", "red"].map(|colours| Item {
            attributes: [("colours".to_owned(), colours.to_owned()), ("seller".to_owned(), "ann".to_owned())].into(),
            ..Item::stub(ItemId::new("mug").unwrap())
        });
        let types = AttributeTypes::from([
            ("colours".to_owned(), AttributeType::Tags),
            ("seller".to_owned(), AttributeType::User),
        ]);
        let attributes = ItemFieldsResponse::from_sample(&items, true, &types).attributes;
        assert_eq!(attributes[0].values, ["red", "blue"]);
        assert!(attributes[1].values.is_empty());
    }
}
