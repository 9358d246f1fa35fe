//! Items: metadata, take-down, counters.

use crate::error::{Error, Result};
use crate::event::{validate_attributes_with_limit, validate_name};
use crate::id::ItemId;
use crate::limits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An item's metadata. An item first seen in an event is a stub: an id and nothing else.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Item {
    pub item_id: ItemId,
    /// A title for people, at most 2,048 bytes.
    pub title: Option<String>,
    /// Categories, at most 64, each 1 to 64 bytes.
    pub categories: Vec<String>,
    /// A description, at most 16,384 bytes.
    pub description: Option<String>,
    /// Publication time in milliseconds since 1970; may be negative.
    pub published_ms: Option<i64>,
    /// Start of availability in milliseconds since 1970. Defaults to the publication time.
    pub available_from_ms: Option<i64>,
    /// End of availability in milliseconds since 1970; `None` never expires.
    pub expires_ms: Option<i64>,
    /// Application-defined attributes, by name.
    pub attributes: BTreeMap<String, String>,
}

impl Item {
    /// An item of which nothing is known but its id.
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
        }
    }

    /// Whether it has a title, a description, a category or an attribute.
    pub fn has_content(&self) -> bool {
        self.title.is_some() || self.description.is_some() || !self.categories.is_empty() || !self.attributes.is_empty()
    }

    /// Whether it is shown at this time, milliseconds since 1970, as far as its own times say.
    pub fn is_available(&self, now_ms: i64) -> bool {
        self.effective_available_from_ms().is_none_or(|from| from <= now_ms)
            && self.expires_ms.is_none_or(|until| now_ms < until)
    }

    /// The effective start of availability, in milliseconds since 1970.
    pub fn effective_available_from_ms(&self) -> Option<i64> {
        self.available_from_ms.or(self.published_ms)
    }

    /// Checks everything that the id's constructor has not.
    pub fn validate(&self) -> Result<()> {
        for (field, text, bytes_max) in [
            ("title", &self.title, limits::MAX_TEXT_BYTES),
            ("description", &self.description, limits::MAX_DESCRIPTION_BYTES),
        ] {
            if let Some(text) = text
                && text.len() > bytes_max
            {
                return Err(Error::invalid(field, format!("{field} has {} bytes; at most {bytes_max}", text.len())));
            }
        }
        if self.categories.len() > limits::MAX_CATEGORIES {
            return Err(Error::invalid(
                "categories",
                format!("{} categories; at most {}", self.categories.len(), limits::MAX_CATEGORIES),
            ));
        }
        if let (Some(from), Some(until)) = (self.available_from_ms, self.expires_ms)
            && until <= from
        {
            return Err(Error::invalid("expires_at", "expires_at must be after available_from"));
        }
        self.categories.iter().try_for_each(|category| validate_name("categories", category))?;
        validate_attributes_with_limit("attributes", &self.attributes, max_value_bytes)?;
        match self.attributes.values().map(String::len).sum::<usize>() {
            ..=MAX_TOTAL_ATTRIBUTE_BYTES => Ok(()),
            bytes => Err(Error::invalid(
                "attributes",
                format!("the values have {bytes} bytes together; at most {MAX_TOTAL_ATTRIBUTE_BYTES}"),
            )),
        }
    }
}

/// Vectors take the room of other attributes, so that they do not make the largest item larger.
const MAX_TOTAL_ATTRIBUTE_BYTES: usize = limits::MAX_ATTRIBUTES * limits::MAX_TEXT_BYTES;

/// A list of numbers may be longer than a text. This goes by the characters, because `apply` knows no schema.
fn max_value_bytes(value: &str) -> usize {
    let is_numbers = value.contains(',') && value.bytes().all(|byte| b"0123456789,.-+eE ".contains(&byte));
    if is_numbers { limits::MAX_VECTOR_BYTES } else { limits::MAX_TEXT_BYTES }
}

/// A partial update of an [`Item`]. An outer `None` keeps the current value; an inner `None` clears it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ItemChange {
    pub title: Option<Option<String>>,
    /// See [`Item::categories`]; all of them.
    pub categories: Option<Vec<String>>,
    pub description: Option<Option<String>>,
    pub published_ms: Option<Option<i64>>,
    pub available_from_ms: Option<Option<i64>>,
    pub expires_ms: Option<Option<i64>>,
    /// New values of attributes; `None` removes one.
    pub attributes: BTreeMap<String, Option<String>>,
}

impl ItemChange {
    /// Changes an item's metadata.
    pub fn apply_to(self, item: &mut Item) {
        fn set<T>(field: &mut T, new: Option<T>) {
            if let Some(new) = new {
                *field = new;
            }
        }
        set(&mut item.title, self.title);
        set(&mut item.categories, self.categories);
        set(&mut item.description, self.description);
        set(&mut item.published_ms, self.published_ms);
        set(&mut item.available_from_ms, self.available_from_ms);
        set(&mut item.expires_ms, self.expires_ms);
        for (key, value) in self.attributes {
            match value {
                Some(value) => drop(item.attributes.insert(key, value)),
                None => drop(item.attributes.remove(&key)),
            }
        }
    }
}

/// An item as its shard keeps it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ItemState {
    pub item: Item,
    /// Never shown while set; counters and history stay.
    pub is_taken_down: bool,
    /// Kept events of all users with this item, as last counted. Filled in by the replica that answers a client; 0 in what shards keep and change.
    pub events: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_may_be_longer_than_a_text_and_all_attributes_together_stay_bounded() {
        let refused = |values: &[&str]| {
            let attributes = ('a'..).zip(values).map(|(name, value)| (name.into(), (*value).to_owned())).collect();
            Item { attributes, ..Item::stub(ItemId::new("i").unwrap()) }.validate().err().and_then(|error| error.field)
        };
        let longest = vec!["-1.2345678901234567e-100"; 1_536].join(",");
        assert_eq!(refused(&[&*longest; 3]), None);
        assert_eq!(refused(&[&*longest; 4]).as_deref(), Some("attributes"));
        for wrong in [longest.repeat(2), "a,".repeat(1_025), "1".repeat(2_049)] {
            assert_eq!(refused(&[&wrong]).as_deref(), Some("attributes.a"));
        }
    }
}
