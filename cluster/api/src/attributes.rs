//! The JSON form of the values of attributes and of event contexts.
//!
//! A value of any scalar or list type is stored as text: `9.5`, `true`, `red|blue`, `52.5,13.4`. In a response, an
//! attribute gets the JSON type that corresponds to its declaration in the schema.

use crate::patterns;
use docent_types::limits::{MAX_ATTRIBUTE_BYTES, MAX_TEXT_BYTES};
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::{AttributeType, NUMBER_SEPARATOR, TAG_SEPARATOR, parse_number};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use utoipa::openapi::schema::{AnyOfBuilder, ArrayBuilder, ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// The attributes of an item or a user. They are serialized in their declared types.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attributes {
    texts: BTreeMap<String, String>,
    /// The types of those attributes in `texts` that the schema declares. Empty in a request.
    types: AttributeTypes,
}

impl Attributes {
    /// Combines stored values with the types that the schema declares.
    pub fn new(texts: BTreeMap<String, String>, declared: &AttributeTypes) -> Attributes {
        let types = texts.keys().filter_map(|name| Some((name.clone(), *declared.get(name)?))).collect();
        Attributes { texts, types }
    }

    /// Returns true if there are no attributes.
    pub fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// Returns the values as they are stored.
    pub fn into_texts(self) -> BTreeMap<String, String> {
        self.texts
    }
}

impl Serialize for Attributes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.texts.iter().map(|(name, text)| (name, to_json(text, self.types.get(name)))))
    }
}

impl<'de> Deserialize<'de> for Attributes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Attributes, D::Error> {
        Ok(Attributes { texts: texts(deserializer)?, types: AttributeTypes::new() })
    }
}

/// Converts a stored value to the JSON type of its declaration.
///
/// The value stays a string if it has no declaration, if it predates the declaration and does not match it, or if a
/// JSON number would lose some of its digits.
pub fn to_json(text: &str, declared: Option<&AttributeType>) -> Value {
    let typed = match declared.filter(|declared| declared.check(text).is_ok()) {
        None | Some(AttributeType::Text | AttributeType::User) => None,
        Some(AttributeType::Flag) => Some(Value::Bool(text == "true")),
        // A time that was given as a date or in RFC 3339 is not a number, and stays as it is.
        Some(AttributeType::Number | AttributeType::Time) => number_to_json(text),
        Some(AttributeType::Tags) => Some(text.split_terminator(TAG_SEPARATOR).collect()),
        Some(AttributeType::Place | AttributeType::Vector(_)) => {
            text.split(NUMBER_SEPARATOR).map(number_to_json).collect()
        }
    };
    typed.unwrap_or_else(|| text.into())
}

/// Converts a JSON value to the text that is stored. Returns `None` if no attribute can hold it.
pub fn from_json(value: &Value) -> Option<String> {
    AttributeText::deserialize(value).ok().map(|text| text.0)
}

/// Converts text to a JSON number. Returns `None` for an integer that has leading zeros or exceeds 64 bits, such as a
/// postal code or a serial number, because it would not be the same when written back.
fn number_to_json(text: &str) -> Option<Value> {
    let text = text.trim();
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return parse_number(text).map(Value::from);
    }
    if digits.len() > 1 && digits.starts_with('0') {
        return None;
    }
    match text.parse::<i64>() {
        Ok(integer) => Some(integer.into()),
        Err(_) => text.parse::<u64>().ok().map(Value::from),
    }
}

/// The schema of a value that [`texts`] parses.
pub(crate) enum AttributeValue {}

/// The schema of a value that [`changes`] parses.
pub(crate) enum AttributeChange {}

fn value_schemas() -> AnyOfBuilder {
    let list = |entry: RefOr<Schema>| ArrayBuilder::new().items(entry);
    let tag = ObjectBuilder::new().schema_type(Type::String).pattern(Some(patterns::TAG));
    AnyOfBuilder::new()
        .item(String::schema())
        .item(f64::schema())
        .item(bool::schema())
        .item(list(tag.into()))
        .item(list(f64::schema()))
}

impl PartialSchema for AttributeValue {
    fn schema() -> RefOr<Schema> {
        let description = format!(
            "A string, a number, true or false, or a list of strings or of numbers. It is stored as text (`9.5`, \
             `true`, `red|blue`, `52.5,13.4`) of at most {MAX_ATTRIBUTE_BYTES} bytes, or {MAX_TEXT_BYTES} in a \
             context. \
             Responses give an attribute in the type that the schema declares. They give the stored \
             text for a context, an undeclared attribute, a value that does not match its type, and an integer that \
             has leading zeros or exceeds 64 bits."
        );
        value_schemas().description(Some(description)).into()
    }
}

impl PartialSchema for AttributeChange {
    fn schema() -> RefOr<Schema> {
        let null = ObjectBuilder::new().schema_type(Type::Null);
        value_schemas().item(null).description(Some("A new value, or `null` to remove the attribute.")).into()
    }
}

impl ToSchema for AttributeValue {}

impl ToSchema for AttributeChange {}

/// Parses a map from attribute names to values.
pub(crate) fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    deserializer.deserialize_map(AttributesVisitor(|value: AttributeText| value.0))
}

/// Parses a map from attribute names to new values, where `null` removes the attribute.
pub(crate) fn changes<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, Option<String>>, D::Error> {
    deserializer.deserialize_map(AttributesVisitor(|value: Option<AttributeText>| value.map(|value| value.0)))
}

/// Converts each value as it is read, so that the map is built only once.
struct AttributesVisitor<Read, Stored>(fn(Read) -> Stored);

impl<'de, Read: Deserialize<'de>, Stored> Visitor<'de> for AttributesVisitor<Read, Stored> {
    type Value = BTreeMap<String, Stored>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut attributes = BTreeMap::new();
        while let Some((name, value)) = entries.next_entry()? {
            attributes.insert(name, self.0(value));
        }
        Ok(attributes)
    }
}

/// Writes a number with the fewest digits that read back as the same value. Very large and very small numbers get an
/// exponent: written out, the five bytes `1e308` would become 309.
fn number_text(number: f64) -> String {
    let is_short = number == 0.0 || (1e-5..1e16).contains(&number.abs());
    if is_short { number.to_string() } else { format!("{number:e}") }
}

/// An attribute value as it is stored. Lists of strings are joined with `|`, and lists of numbers with `,`.
struct AttributeText(String);

impl<'de> Deserialize<'de> for AttributeText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AttributeText, D::Error> {
        deserializer.deserialize_any(AttributeTextVisitor)
    }
}

struct AttributeTextVisitor;

impl<'de> Visitor<'de> for AttributeTextVisitor {
    type Value = AttributeText;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, a number, true or false, or a list of texts or of numbers")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<AttributeText, E> {
        Ok(AttributeText(text.to_owned()))
    }

    fn visit_string<E: Error>(self, text: String) -> Result<AttributeText, E> {
        Ok(AttributeText(text))
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<AttributeText, E> {
        Ok(AttributeText(flag.to_string()))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<AttributeText, E> {
        Ok(AttributeText(number.to_string()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<AttributeText, E> {
        Ok(AttributeText(number.to_string()))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<AttributeText, E> {
        Ok(AttributeText(number_text(number)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<AttributeText, A::Error> {
        let mut joined = String::new();
        let mut is_list_of_texts = None;
        while let Some(entry) = entries.next_element::<ListEntry>()? {
            let (text, is_text) = match entry {
                ListEntry::Number(text) => (text, false),
                ListEntry::Text(text) if text.contains('|') => {
                    return Err(A::Error::custom("a string in a list must not contain |"));
                }
                ListEntry::Text(text) => (text, true),
            };
            match is_list_of_texts.replace(is_text) {
                None => {}
                Some(was_text) if was_text != is_text => {
                    return Err(A::Error::custom("a list must contain strings or numbers, not both"));
                }
                Some(_) => joined.push(if is_text { '|' } else { ',' }),
            }
            joined.push_str(&text);
            if joined.len() > MAX_ATTRIBUTE_BYTES {
                return Err(A::Error::custom(format!("the list is longer than {MAX_ATTRIBUTE_BYTES} bytes as text")));
            }
        }
        joined.shrink_to_fit();
        Ok(AttributeText(joined))
    }
}

/// An entry of a list, as text. `serde(untagged)` would buffer a nested list of any size before refusing it.
enum ListEntry {
    Number(String),
    Text(String),
}

impl<'de> Deserialize<'de> for ListEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ListEntry, D::Error> {
        deserializer.deserialize_any(ListEntryVisitor)
    }
}

struct ListEntryVisitor;

impl Visitor<'_> for ListEntryVisitor {
    type Value = ListEntry;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a number: a list must contain strings or numbers")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<ListEntry, E> {
        Ok(ListEntry::Text(text.to_owned()))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<ListEntry, E> {
        Ok(ListEntry::Number(number.to_string()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<ListEntry, E> {
        Ok(ListEntry::Number(number.to_string()))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<ListEntry, E> {
        Ok(ListEntry::Number(number_text(number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_text_gets_its_declared_type_unless_that_would_lose_something() {
        for (declared, text, expected) in [
            ("text", "12", r#""12""#),
            ("flag", "false", "false"),
            ("flag", "yes", r#""yes""#),
            ("number", "20", "20"),
            ("number", "0", "0"),
            ("number", " -9.50", "-9.5"),
            ("number", "9007199254740993", "9007199254740993"),
            ("number", "18446744073709551615", "18446744073709551615"),
            ("number", "18446744073709551616", r#""18446744073709551616""#),
            ("number", "007", r#""007""#),
            ("number", "N/A", r#""N/A""#),
            ("time", "1500", "1500"),
            ("time", "2026-01-02", r#""2026-01-02""#),
            ("tags", "red|light blue", r#"["red","light blue"]"#),
            ("tags", "", "[]"),
            ("place", "52.5, 13", "[52.5,13]"),
            ("vector 1", "7", "[7]"),
            ("vector 3", "1,2", r#""1,2""#),
        ] {
            let declared_type: AttributeType = declared.parse().unwrap();
            assert_eq!(to_json(text, Some(&declared_type)).to_string(), expected, "{declared}");
            assert_eq!(to_json(text, None), text);

            let written_back = serde_json::from_str::<AttributeText>(expected).unwrap().0;
            assert_eq!(to_json(&written_back, Some(&declared_type)).to_string(), expected, "{declared}");
        }
    }

    #[test]
    fn json_values_become_canonical_text_and_mixed_lists_are_rejected() {
        let text = |json: &str| {
            serde_json::from_str::<AttributeText>(json).map(|text| text.0).map_err(|error| error.to_string())
        };
        for (json, expected) in [
            ("\"a|b\"", "a|b"),
            ("9.50", "9.5"),
            ("-3", "-3"),
            ("0.0", "0"),
            ("1.7e12", "1700000000000"),
            ("1e308", "1e308"),
            ("[-2.5e-300, 1e16, 0.00001]", "-2.5e-300,1e16,0.00001"),
            ("true", "true"),
            ("[\"red\", \"light blue\"]", "red|light blue"),
            ("[52.5, 13]", "52.5,13"),
            ("[]", ""),
        ] {
            assert_eq!(text(json).as_deref(), Ok(expected));
        }
        for wrong in ["null", "{\"a\": 1}", "[1, \"a\"]", "[[1]]", "[\"a|b\"]"] {
            assert!(text(wrong).is_err(), "{wrong}");
        }
        assert!(text(&format!("[{}\"a\"]", "\"a\",".repeat(70_000))).unwrap_err().contains("131072 bytes"));
        assert!(text(&format!("[{}1]", "1,".repeat(70_000))).unwrap_err().contains("131072 bytes"));
    }
}
