//! Items, with their metadata, take-down status and event counts.

use crate::codec::{FieldSince34, FieldSince36};
use crate::error::{Error, Result};
use crate::event::{validate_attributes_with_limit, validate_total_size};
use crate::id::ItemId;
use crate::limits;
use crate::product::ProductName;
use crate::text_encoder::TextEmbedding;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An item's metadata. An item first seen in an event is a stub: an id and nothing else.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Item {
    pub item_id: ItemId,
    /// The display title, at most 2,048 bytes.
    pub title: Option<String>,
    /// Categories, at most 64, each 1 to 256 bytes.
    pub categories: Vec<String>,
    /// A description, at most 256 KiB.
    pub description: Option<String>,
    /// Publication time in milliseconds since 1970; may be negative.
    pub published_ms: Option<i64>,
    /// Start of availability in milliseconds since 1970. Defaults to the publication time.
    pub available_from_ms: Option<i64>,
    /// End of availability in milliseconds since 1970; `None` never expires.
    pub expires_ms: Option<i64>,
    /// Application-defined attributes, by name.
    pub attributes: BTreeMap<String, String>,
    /// The embeddings of the current title and description, ordered by encoder. Only the item's shard sets them, and no
    /// client sees them.
    #[serde(default, with = "FieldSince36::<9>")]
    pub text_embeddings: Vec<TextEmbedding>,
}

impl Item {
    /// Creates an item that has only an id.
    pub fn stub(item_id: ItemId) -> Item {
        Item {
            item_id,
            title: None,
            categories: Vec::new(),
            description: None,
            published_ms: None,
            available_from_ms: None,
            expires_ms: None,
            attributes: BTreeMap::new(),
            text_embeddings: Vec::new(),
        }
    }

    /// Returns true if the item has a title, a description, a category or an attribute.
    pub fn has_content(&self) -> bool {
        self.title.is_some() || self.description.is_some() || !self.categories.is_empty() || !self.attributes.is_empty()
    }

    /// Returns true if `now_ms` is within the item's period of availability. Take-downs are not considered.
    pub fn is_available(&self, now_ms: i64) -> bool {
        self.effective_available_from_ms().is_none_or(|from| from <= now_ms)
            && self.expires_ms.is_none_or(|until| now_ms < until)
    }

    /// Returns the start of availability, which defaults to the publication time.
    pub fn effective_available_from_ms(&self) -> Option<i64> {
        self.available_from_ms.or(self.published_ms)
    }

    /// Validates all fields except the id, which its constructor validates.
    pub fn validate(&self) -> Result<()> {
        limits::RecordLimits::CURRENT.validate_item(self)
    }
}

impl limits::RecordLimits {
    /// Like [`Item::validate`], with these limits.
    pub fn validate_item(&self, item: &Item) -> Result<()> {
        for (field, text, max_bytes) in [
            ("title", &item.title, limits::MAX_TEXT_BYTES),
            ("description", &item.description, self.max_description_bytes),
        ] {
            if let Some(text) = text
                && text.len() > max_bytes
            {
                return Err(Error::invalid(
                    field,
                    format!("{field} has {} bytes; at most {max_bytes} are allowed", text.len()),
                ));
            }
        }
        if item.categories.len() > limits::MAX_CATEGORIES {
            return Err(Error::invalid(
                "categories",
                format!(
                    "the item has {} categories; at most {} are allowed",
                    item.categories.len(),
                    limits::MAX_CATEGORIES
                ),
            ));
        }
        if let (Some(from), Some(until)) = (item.available_from_ms, item.expires_ms)
            && until <= from
        {
            return Err(Error::invalid("expires_at", "expires_at must be after available_from"));
        }
        item.categories.iter().try_for_each(|category| validate_category("categories", category))?;
        validate_attributes_with_limit("attributes", &item.attributes, self.max_attributes, self.max_item_value_bytes)?;
        validate_total_size(&item.attributes, self.max_total_attribute_bytes)
    }
}

/// Checks that a category has 1 to [`limits::MAX_CATEGORY_BYTES`] bytes. The error names `field`.
pub fn validate_category(field: &str, category: &str) -> Result<()> {
    if !(1..=limits::MAX_CATEGORY_BYTES).contains(&category.len()) {
        return Err(Error::invalid(field, format!("{field} must have 1 to {} bytes", limits::MAX_CATEGORY_BYTES)));
    }
    Ok(())
}

/// A partial update of an [`Item`]. An outer `None` keeps the current value; an inner `None` clears it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ItemChange {
    pub title: Option<Option<String>>,
    /// Replaces the whole list of categories.
    pub categories: Option<Vec<String>>,
    pub description: Option<Option<String>>,
    pub published_ms: Option<Option<i64>>,
    pub available_from_ms: Option<Option<i64>>,
    pub expires_ms: Option<Option<i64>>,
    /// New values of attributes; `None` removes one.
    pub attributes: BTreeMap<String, Option<String>>,
    /// If set, the attributes are those of the item's [row](crate::store_row) in this store, and not its own.
    #[serde(with = "FieldSince34::<8>")]
    pub store_code: Option<String>,
}

impl ItemChange {
    /// Applies the change to an item. The result is not validated.
    pub fn apply_to(self, item: &mut Item) {
        fn set<T>(field: &mut T, new: Option<T>) {
            if let Some(new) = new {
                *field = new;
            }
        }
        let changes_title = self.title.as_ref().is_some_and(|title| *title != item.title);
        if changes_title || self.description.as_ref().is_some_and(|description| *description != item.description) {
            item.text_embeddings.clear();
        }
        set(&mut item.title, self.title);
        set(&mut item.categories, self.categories);
        set(&mut item.description, self.description);
        set(&mut item.published_ms, self.published_ms);
        set(&mut item.available_from_ms, self.available_from_ms);
        set(&mut item.expires_ms, self.expires_ms);
        for (key, value) in self.attributes {
            if let Some(value) = value {
                item.attributes.insert(key, value);
            } else {
                item.attributes.remove(&key);
            }
        }
    }
}

/// An item with its status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ItemState {
    pub item: Item,
    /// A taken-down item is never recommended, but its counts and events are retained.
    pub is_taken_down: bool,
    /// The number of stored events for this item, as last counted. A replica fills it in when it responds to a client;
    /// in stored records and commands it is 0.
    pub events: u64,
    /// When the item was taken down, in milliseconds since 1970, if that is recorded. Imports ignore it.
    #[serde(with = "FieldSince34::<4>")]
    pub taken_down_ms: Option<i64>,
}

impl ItemState {
    /// Returns true if browsers must not learn that the item exists: it is taken down or not available yet. An expired
    /// item is not hidden, because its page is where a shop most needs similar items.
    pub fn is_hidden_from_browsers(&self, now_ms: i64) -> bool {
        self.is_taken_down || self.item.effective_available_from_ms().is_some_and(|from_ms| from_ms > now_ms)
    }

    /// Creates the state of an item without events or any optional status.
    pub fn new(item: Item, is_taken_down: bool) -> ItemState {
        ItemState { item, is_taken_down, events: 0, taken_down_ms: None }
    }
}

/// The tombstone of an item, as an export carries it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedItem {
    pub item_id: ItemId,
    /// Whether the item was taken down. The take-down applies again if the item is recreated.
    pub is_taken_down: bool,
    /// Whether the item was deleted by undoing an import, so that any later import may create it again.
    pub is_undone_import: bool,
    /// The product of which the item was a variant.
    pub product: Option<ProductName>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_vector_fits_and_all_attributes_together_stay_bounded() {
        let rejected_field = |values: &[&str]| {
            let attributes = ('a'..).zip(values).map(|(name, value)| (name.into(), (*value).to_owned())).collect();
            Item { attributes, ..Item::stub(ItemId::new("i").unwrap()) }.validate().err().and_then(|error| error.field)
        };
        let longest = vec!["-1.2345678901234567e-100"; 4_096].join(",");
        assert_eq!(rejected_field(&[&*longest; 5]), None);
        assert_eq!(rejected_field(&[&*longest; 6]).as_deref(), Some("attributes"));
        assert_eq!(rejected_field(&[&longest.repeat(2)]).as_deref(), Some("attributes.a"));
    }
}
