//! Parses ids in request bodies. An id is a string, but many systems number their users and items, so an integer is
//! accepted too and stands for its decimal digits.

use crate::list;
use docent_types::ItemId;
use docent_types::limits::{MAX_EVENT_ID_BYTES, MAX_ID_BYTES};
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use utoipa::openapi::schema::{AnyOfBuilder, ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// The schema of the id of a user, an item or a session.
pub(crate) enum Id {}

/// The schema of the id of an event.
pub(crate) enum EventId {}

/// Returns the schema of the integers that are ids, which are those of `i64` and of `u64`.
fn integer_schema() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(i64::MIN)).maximum(Some(u64::MAX))
}

/// Returns the schema of what [`required`] parses.
pub(crate) fn unlimited_schema() -> RefOr<Schema> {
    let description = "An id in a batch. If it is empty or too long, its entry gets an error as its result.";
    AnyOfBuilder::new().item(String::schema()).item(integer_schema()).description(Some(description)).into()
}

fn id_schema(subject: &str, max_bytes: usize) -> RefOr<Schema> {
    let text = ObjectBuilder::new().schema_type(Type::String).min_length(Some(1)).max_length(Some(max_bytes));
    let description = format!(
        "{subject}: a string of 1 to {max_bytes} bytes. A request may also give a signed or unsigned 64-bit integer, \
         so `42` and `\"42\"` are the same id. Responses always give a string."
    );
    AnyOfBuilder::new().item(text).item(integer_schema()).description(Some(description)).into()
}

impl PartialSchema for Id {
    fn schema() -> RefOr<Schema> {
        id_schema("An id", MAX_ID_BYTES)
    }
}

impl PartialSchema for EventId {
    fn schema() -> RefOr<Schema> {
        id_schema("The id of an event", MAX_EVENT_ID_BYTES)
    }
}

impl ToSchema for Id {}

impl ToSchema for EventId {}

/// Parses an id. Its length is not checked here, so that an event with a bad id does not fail its whole batch.
pub(crate) fn required<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    deserializer.deserialize_any(IdVisitor)
}

/// Parses an id that may be `null`.
pub(crate) fn optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<IdText>::deserialize(deserializer)?.map(|id| id.0))
}

/// Parses the id of an item and checks its length.
pub(crate) fn item_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ItemId, D::Error> {
    ItemId::new(required(deserializer)?).map_err(D::Error::custom)
}

/// Parses a bounded list of ids.
pub(crate) fn list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    list::bounded(deserializer).map(into_strings)
}

/// Parses a bounded list of ids that may be `null`.
pub(crate) fn optional_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    Ok(list::optional(deserializer)?.map(into_strings))
}

fn into_strings(ids: Vec<IdText>) -> Vec<String> {
    ids.into_iter().map(|id| id.0).collect()
}

#[derive(Deserialize)]
#[serde(transparent)]
struct IdText(#[serde(deserialize_with = "required")] String);

struct IdVisitor;

impl Visitor<'_> for IdVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or an integer")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    /// An integer that exceeds 64 bits also arrives here, with its last digits already lost.
    fn visit_f64<E: Error>(self, _: f64) -> Result<String, E> {
        Err(E::custom(
            "an id must be a string or a 64-bit integer whose digits are all written out; send this one as a string",
        ))
    }
}
