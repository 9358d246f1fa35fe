//! The properties of an item that filters and caps can name, and their values.

use docent_types::item::Item;
use docent_types::limits::ID_BYTES_MAX;
use docent_types::schema::Declared;
use docent_types::schema::attribute::{self, AttributeType, BETWEEN_TAGS};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// Bytes of a quoted text in a filter: enough for any id.
pub const LITERAL_BYTES_MAX: usize = ID_BYTES_MAX;

/// A property of an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Field {
    Id,
    Category,
    Published,
    AvailableFrom,
    ExpiresAt,
    /// The score in `popular`: people who like the item, older likes counting less.
    Popularity,
    Attribute(String),
}

impl Field {
    /// The built-in field of this name, or else the attribute. A name in backticks is always an attribute.
    pub fn named(name: &str) -> Field {
        match name {
            "id" | "item_id" => Field::Id,
            "category" | "categories" => Field::Category,
            "published" => Field::Published,
            "available_from" => Field::AvailableFrom,
            "expires_at" => Field::ExpiresAt,
            "popularity" => Field::Popularity,
            other => Field::Attribute(other.trim_matches('`').to_owned()),
        }
    }

    /// The fields that an item's metadata may have values for, its id aside.
    pub fn all_of(item: &Item) -> impl Iterator<Item = Field> {
        let built_in = [Field::Category, Field::Published, Field::AvailableFrom, Field::ExpiresAt];
        built_in.into_iter().chain(item.attributes.keys().cloned().map(Field::Attribute))
    }

    /// The type of each value; `None` for an attribute that the schema does not declare.
    pub fn value_type(&self, declared: &Declared) -> Option<AttributeType> {
        match self {
            Field::Id | Field::Category => Some(AttributeType::Text),
            Field::Published | Field::AvailableFrom | Field::ExpiresAt => Some(AttributeType::Time),
            Field::Popularity => Some(AttributeType::Number),
            Field::Attribute(name) => declared.get(name).copied(),
        }
    }

    /// The item's values as text. Popularity is not metadata and has none.
    pub fn texts<'a>(&self, item: &'a Item) -> Vec<Cow<'a, str>> {
        let time = |ms: Option<i64>| ms.iter().map(|ms| ms.to_string().into()).collect();
        match self {
            Field::Id => vec![item.item_id.as_str().into()],
            Field::Category => item.categories.iter().map(Cow::from).collect(),
            Field::Published => time(item.published_ms),
            Field::AvailableFrom => time(item.available_from_ms),
            Field::ExpiresAt => time(item.expires_ms),
            Field::Popularity => Vec::new(),
            Field::Attribute(name) => item.attributes.get(name).map(|text| clipped(text).into()).into_iter().collect(),
        }
    }
}

/// Shards keep every value in memory. One byte more than a literal can have is enough to tell that it equals none.
fn clipped(text: &str) -> &str {
    if text.contains(BETWEEN_TAGS) { text } else { &text[..text.ceil_char_boundary(LITERAL_BYTES_MAX + 1)] }
}

/// A field as the schema reads it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operand {
    pub field: Field,
    /// Each text is a list of values: `red|blue`.
    pub is_tags: bool,
}

impl Operand {
    /// See [`Field::named`].
    pub fn named(name: &str, declared: &Declared) -> Operand {
        let field = Field::named(name);
        Operand { is_tags: field.value_type(declared) == Some(AttributeType::Tags), field }
    }

    /// The item's distinct values, each tag by itself. An empty text is no value.
    pub fn values(&self, item: &Item) -> std::collections::BTreeSet<String> {
        let texts = self.field.texts(item);
        match self.is_tags {
            true => texts.iter().flat_map(|text| tags(text)).map(str::to_owned).collect(),
            false => texts.into_iter().filter(|text| !text.is_empty()).map(Cow::into_owned).collect(),
        }
    }
}

/// Splits a list such as `red|blue` into its trimmed, non-empty tags.
pub fn tags(text: &str) -> impl Iterator<Item = &str> {
    text.split(BETWEEN_TAGS).map(str::trim).filter(|tag| !tag.is_empty())
}

/// The numeric reading of a text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Quantity {
    None,
    /// A number, or a time in milliseconds since 1970.
    Number(f64),
    /// Latitude and longitude in degrees.
    Place([f64; 2]),
}

impl Quantity {
    /// Reads a text in the forms that the schema accepts.
    pub fn of(text: &str) -> Quantity {
        if text.starts_with(char::is_alphabetic) {
            return Quantity::None;
        }
        let place = || attribute::place(text).map(Quantity::Place);
        let time = || attribute::time_ms(text).map(|ms| Quantity::Number(ms as f64));
        attribute::number(text).map(Quantity::Number).or_else(place).or_else(time).unwrap_or(Quantity::None)
    }
}
