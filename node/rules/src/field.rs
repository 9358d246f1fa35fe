//! The properties of an item that filters and caps can name, and their values.

use crate::words::filter_terms;
use docent_types::item::Item;
use docent_types::limits::MAX_ID_BYTES;
use docent_types::pseudonym::has_pseudonym_form;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::{self, AttributeType, TAG_SEPARATOR};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The longest quoted text in a filter, in bytes. It is long enough for any id.
pub const MAX_LITERAL_BYTES: usize = MAX_ID_BYTES;

/// The start of the name of a field of the viewed item.
pub const VIEWED_ITEM_PREFIX: &str = "item.";

/// A property of an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ItemField {
    Id,
    Category,
    Published,
    AvailableFrom,
    ExpiresAt,
    /// The item's score in the `popular` list: the number of users who like it, with older likes counting less.
    Popularity,
    Attribute(String),
    /// An attribute of the request's user, written `user.NAME`. No item has a value for it. A clause on it becomes true
    /// or false for all items once the [user is known](crate::references).
    UserAttribute(String),
    /// A field of the viewed item, written `item.NAME`. Like a user attribute, it is the same for all items.
    ViewedItem(String),
    /// A quoted text in the place of a field, as in `"intro" in history`, or a value that a formula referred to.
    Literal(String),
    /// The [terms](filter_terms) of the title. Only `title contains` reads them, so that in any other clause `title`
    /// can still name an attribute.
    TitleTerms,
}

impl ItemField {
    /// Returns the built-in field of this name, or else the attribute. A name in backticks is always an attribute.
    pub fn from_name(name: &str) -> ItemField {
        if let Some(attribute) = name.strip_prefix("user.")
            && !attribute.is_empty()
        {
            return ItemField::UserAttribute(attribute.trim_matches('`').to_owned());
        }
        match name {
            "id" | "item_id" => ItemField::Id,
            "category" | "categories" => ItemField::Category,
            "published" => ItemField::Published,
            "available_from" => ItemField::AvailableFrom,
            "expires_at" => ItemField::ExpiresAt,
            "popularity" => ItemField::Popularity,
            other => ItemField::Attribute(other.trim_matches('`').to_owned()),
        }
    }

    /// Returns the fields for which an item's metadata may have values, except its id and its title.
    pub fn all_for_item(item: &Item) -> impl Iterator<Item = ItemField> {
        let built_in = [ItemField::Category, ItemField::Published, ItemField::AvailableFrom, ItemField::ExpiresAt];
        built_in.into_iter().chain(item.attributes.keys().cloned().map(ItemField::Attribute))
    }

    /// Returns the type of the field's values, or `None` for an attribute that the schema does not declare.
    pub fn value_type(&self, declared: &AttributeTypes) -> Option<AttributeType> {
        match self {
            ItemField::Id | ItemField::Category | ItemField::Literal(_) | ItemField::TitleTerms => {
                Some(AttributeType::Text)
            }
            ItemField::Published | ItemField::AvailableFrom | ItemField::ExpiresAt => Some(AttributeType::Time),
            ItemField::Popularity => Some(AttributeType::Number),
            ItemField::Attribute(name) => declared.get(name).copied(),
            ItemField::UserAttribute(_) => None,
            ItemField::ViewedItem(name) => ItemField::from_name(name).value_type(declared),
        }
    }

    /// Returns the item's values for this field as text. Popularity is not part of the metadata, and has none.
    pub fn text_values<'a>(&self, item: &'a Item) -> Vec<Cow<'a, str>> {
        let time_values = |ms: Option<i64>| ms.iter().map(|ms| ms.to_string().into()).collect();
        match self {
            ItemField::Id => vec![item.item_id.as_str().into()],
            ItemField::Category => item.categories.iter().map(Cow::from).collect(),
            ItemField::TitleTerms => item.title.iter().map(|title| Cow::Owned(filter_terms(title))).collect(),
            ItemField::Published => time_values(item.published_ms),
            ItemField::AvailableFrom => time_values(item.available_from_ms),
            ItemField::ExpiresAt => time_values(item.expires_ms),
            ItemField::Popularity | ItemField::UserAttribute(_) | ItemField::ViewedItem(_) | ItemField::Literal(_) => {
                Vec::new()
            }
            ItemField::Attribute(name) => {
                item.attributes.get(name).map(|text| truncate_value(text).into()).into_iter().collect()
            }
        }
    }
}

/// Shortens a value to bound the memory of shards, which keep every value. One byte more than the longest literal is
/// enough to tell that it equals no literal. A list of tags is kept whole, because any of its entries may match, and so
/// is a pseudonym, which is longer than the literal that it replaces.
fn truncate_value(text: &str) -> &str {
    if text.contains(TAG_SEPARATOR) || has_pseudonym_form(text, MAX_ID_BYTES) {
        return text;
    }
    &text[..text.ceil_char_boundary(MAX_LITERAL_BYTES + 1)]
}

/// A field, and how the schema says to interpret its values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FieldOperand {
    pub field: ItemField,
    /// True if each text is a list of values, such as `red|blue`.
    pub is_tags: bool,
}

impl FieldOperand {
    /// Resolves a name as [`ItemField::from_name`] does, and looks up its type in the schema.
    pub fn from_name(name: &str, declared: &AttributeTypes) -> FieldOperand {
        let field = ItemField::from_name(name);
        FieldOperand { is_tags: field.value_type(declared) == Some(AttributeType::Tags), field }
    }

    /// Returns the item's distinct values, with lists split into their tags. An empty text does not count as a value.
    pub fn values(&self, item: &Item) -> BTreeSet<String> {
        let texts = self.field.text_values(item);
        if self.is_tags {
            texts.iter().flat_map(|text| split_tags(text)).map(str::to_owned).collect()
        } else {
            texts.into_iter().filter(|text| !text.is_empty()).map(Cow::into_owned).collect()
        }
    }
}

/// Splits a list such as `red|blue` into its trimmed, non-empty tags.
pub fn split_tags(text: &str) -> impl Iterator<Item = &str> {
    text.split(TAG_SEPARATOR).map(str::trim).filter(|tag| !tag.is_empty())
}

/// The number, time or location that a text represents, if any.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum NumericValue {
    None,
    /// A number, or a time in milliseconds since 1970.
    Number(f64),
    /// Latitude and longitude in degrees.
    Location([f64; 2]),
}

impl NumericValue {
    /// Parses a text as a number, a location or a time, in the formats that the schema accepts.
    pub fn parse(text: &str) -> NumericValue {
        if text.starts_with(char::is_alphabetic) {
            NumericValue::None
        } else if let Some(number) = attribute::parse_number(text) {
            NumericValue::Number(number)
        } else if let Some(location) = attribute::parse_location(text) {
            NumericValue::Location(location)
        } else if let Some(time_ms) = attribute::parse_time_ms(text) {
            NumericValue::Number(time_ms as f64)
        } else {
            NumericValue::None
        }
    }
}
