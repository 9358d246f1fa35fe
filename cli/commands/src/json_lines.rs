//! Writes the JSON Lines files of `docent export` and `docent generate`, which `docent import` reads back.
//!
//! Events and users are written as the types of the HTTP API. Items have a format of their own, [`ItemLine`].

use docent_api::attributes::{self, Attributes};
use docent_ingest::escaping::to_escaped_json;
use docent_proto::v1;
use docent_types::schema::AttributeTypes;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::Write;

/// Writes `value` as one line of JSON. An `f32` gets the shortest digits that parse back to the same value.
pub fn write_line(out: &mut dyn Write, value: &impl Serialize) -> std::io::Result<()> {
    out.write_all(to_escaped_json(value)?.as_bytes())?;
    out.write_all(b"\n")
}

/// Returns the declared types of those attributes that an import would restore exactly from their typed values. The
/// others are exported as strings: the number `9.90`, for example, would come back as `9.9`.
pub fn lossless_types(texts: &BTreeMap<String, String>, declared: &AttributeTypes) -> AttributeTypes {
    let mut types = AttributeTypes::new();
    for (name, text) in texts {
        let Some(declared_type) = declared.get(name) else { continue };
        let exported = attributes::to_json(text, Some(declared_type)).to_string();
        if imported_text(&exported).as_ref() == Some(text) {
            types.insert(name.clone(), *declared_type);
        }
    }
    types
}

/// Returns the text that an import stores for an attribute's JSON.
fn imported_text(json: &str) -> Option<String> {
    let value = docent_ingest::json::parse_value(json.as_bytes()).ok()?;
    docent_ingest::json::attribute_text(&value)
}

/// An item in a file. Unlike in the HTTP API, its times are in milliseconds since 1970, so that every stored value
/// survives an export and an import. Empty fields are omitted.
#[derive(Debug, Serialize)]
pub struct ItemLine<'a> {
    item_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    title: &'a str,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    categories: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    description: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    published_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    available_from_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<i64>,
    #[serde(skip_serializing_if = "Attributes::is_empty")]
    attributes: Attributes,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_taken_down: Option<bool>,
}

impl<'a> ItemLine<'a> {
    /// Creates the line of an item that is not in a cluster yet, and therefore has only metadata.
    pub fn from_metadata(item: &'a v1::Item) -> ItemLine<'a> {
        ItemLine {
            item_id: &item.item_id,
            title: &item.title,
            categories: &item.categories,
            description: &item.description,
            published_ms: item.published_ms,
            available_from_ms: item.available_from_ms,
            expires_ms: item.expires_ms,
            attributes: Attributes::new(item.attributes.clone(), &AttributeTypes::new()),
            is_taken_down: None,
        }
    }

    /// Creates the line of a stored item, including whether it is taken down. Its number of events is left out,
    /// because a cluster derives it from the events and an import ignores it.
    pub fn from_stored(item: &'a v1::Item, declared: &AttributeTypes) -> ItemLine<'a> {
        let attributes = Attributes::new(item.attributes.clone(), &lossless_types(&item.attributes, declared));
        ItemLine { attributes, is_taken_down: Some(item.is_taken_down), ..ItemLine::from_metadata(item) }
    }
}
