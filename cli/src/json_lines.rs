//! Writes the JSON Lines files of `docent export` and `docent generate`, which `docent import` reads back.
//!
//! Events and users are written as the types of the HTTP API. Items have a format of their own, [`ItemLine`].

use docent_proto::v1;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::Write;

/// Writes `value` as one line of JSON. An `f32` gets the shortest digits that parse back to the same value.
pub fn write_line(out: &mut dyn Write, value: &impl Serialize) -> std::io::Result<()> {
    serde_json::to_writer(&mut *out, value)?;
    out.write_all(b"\n")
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
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_taken_down: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events: Option<u64>,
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
            attributes: &item.attributes,
            is_taken_down: None,
            events: None,
        }
    }

    /// Creates the line of a stored item, including whether it is taken down and its number of events.
    pub fn from_stored(item: &'a v1::Item) -> ItemLine<'a> {
        ItemLine { is_taken_down: Some(item.is_taken_down), events: Some(item.events), ..ItemLine::from_metadata(item) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_finite_f32_survives_its_json(bits in any::<u32>()) {
            let value = f32::from_bits(bits);
            prop_assume!(value.is_finite());
            let mut line = Vec::new();
            write_line(&mut line, &value).unwrap();
            let as_double: f64 = serde_json::from_slice(&line).unwrap();
            #[allow(clippy::cast_possible_truncation, reason = "that is how a client gets its f32 back")]
            let parsed = as_double as f32;
            prop_assert_eq!(parsed.to_bits(), value.to_bits());
        }
    }
}
