//! Parses JSON, and converts objects to items and users. Every error names the field at fault.
//!
//! The API's serde types are not used, because files need more lenient parsing: an id may be a float such as `101.0`,
//! and times may be in many text formats.

use crate::row::RejectReason;
use crate::time;
use docent_proto::v1;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

type Result<T> = std::result::Result<T, RejectReason>;

/// Takes typed fields out of an object. Any field that is left at the end is unknown.
struct FieldReader(Map<String, Value>);

/// A JSON object.
pub type JsonObject = Map<String, Value>;

/// The maximum number of values in one line. A parsed value takes up to a hundred times the memory of its text.
pub(crate) const MAX_VALUES: usize = 100_000;
/// Above this, 64-bit floats cannot represent every whole number.
const MAX_EXACT_FLOAT: f64 = (1u64 << 53) as f64;

/// Parses JSON in bounded memory.
pub fn parse_value(text: &[u8]) -> Result<Value> {
    if text.len() > MAX_VALUES && count_values(text) > MAX_VALUES {
        return Err(RejectReason::for_line(format!("the JSON has more than {MAX_VALUES} values")));
    }
    serde_json::from_slice(text).map_err(|error| RejectReason::for_line(format!("malformed JSON: {error}")))
}

/// Counts the commas and opening brackets outside strings.
fn count_values(text: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => {
                // An escaped quote does not end the string.
                bytes.next();
            }
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Parses a line that must hold a JSON object.
pub fn parse_object(line: &[u8]) -> Result<JsonObject> {
    match parse_value(line)? {
        Value::Object(map) => Ok(map),
        other => Err(RejectReason::for_line(format!("a line must be a JSON object, not {}", type_name(&other)))),
    }
}

/// Writes a whole number as digits. Data frames turn a column of integers into floats as soon as one is missing.
pub fn integer_digits(number: &serde_json::Number) -> std::result::Result<String, String> {
    let float = match number.as_f64() {
        Some(float) if number.is_f64() => float,
        _ => return Ok(number.to_string()),
    };
    if float.fract() != 0.0 {
        return Err(format!("{number} is not a whole number"));
    }
    if float.abs() > MAX_EXACT_FLOAT {
        return Err(format!(
            "{number} is a floating-point number above 2^53, so its last digits may be lost; write the column as text"
        ));
    }
    Ok((float as i64).to_string())
}

impl FieldReader {
    /// Removes and returns a field. Null counts as absent.
    fn take(&mut self, field: &str) -> Option<Value> {
        self.0.remove(field).filter(|value| !value.is_null())
    }

    /// Takes a field of type `T`, which `expected` describes.
    fn take_as<T: DeserializeOwned>(&mut self, field: &str, expected: &str) -> Result<Option<T>> {
        self.take(field).map(|value| convert(field, expected, value)).transpose()
    }

    fn text(&mut self, field: &str) -> Result<String> {
        Ok(self.take_as(field, "a string")?.unwrap_or_default())
    }

    fn id(&mut self, field: &str) -> Result<String> {
        read_id(field, self.take(field).ok_or_else(|| RejectReason::for_field(field, format!("{field} is missing")))?)
    }

    fn flag(&mut self, field: &str) -> Result<Option<bool>> {
        self.take_as(field, "true or false")
    }

    /// Reads a time, given as text or as milliseconds since 1970.
    fn time(&mut self, field: &str) -> Result<Option<i64>> {
        match self.take(field) {
            None => Ok(None),
            Some(Value::Number(number)) => number.as_i64().map(Some).ok_or_else(|| {
                RejectReason::for_field(field, format!("{number} is not a whole number of milliseconds since 1970"))
            }),
            Some(Value::String(text)) => {
                time::parse_date(&text).map(Some).map_err(|message| RejectReason::for_field(field, message))
            }
            Some(other) => Err(type_error(field, "RFC 3339 text or milliseconds since 1970", &other)),
        }
    }

    /// Reads a time from `field` or, if that is absent, from `alias`.
    fn time_with_alias(&mut self, field: &str, alias: &str) -> Result<Option<i64>> {
        match self.time(field)? {
            Some(time_ms) => Ok(Some(time_ms)),
            None => self.time(alias),
        }
    }

    fn string_map(&mut self, field: &str) -> Result<BTreeMap<String, String>> {
        read_string_map(field, self.take(field).unwrap_or_default())
    }

    /// Reads each element of a list with `read`.
    fn list(&mut self, field: &str, read: fn(&str, Value) -> Result<String>) -> Result<Vec<String>> {
        let values = match self.take(field) {
            None => Vec::new(),
            Some(Value::Array(values)) => values,
            Some(other) => return Err(type_error(field, "a list of strings", &other)),
        };
        let read_element = |(index, value)| {
            read(field, value).map_err(|reason| RejectReason::for_field(format!("{field}[{index}]"), reason.message))
        };
        values.into_iter().enumerate().map(read_element).collect()
    }

    fn reject_unknown_fields(self, known_fields: &str) -> Result<()> {
        let Some(field) = self.0.keys().next() else { return Ok(()) };
        Err(RejectReason::for_field(field, format!("unknown field; known are {known_fields}")))
    }
}

fn convert<T: DeserializeOwned>(field: &str, expected: &str, value: Value) -> Result<T> {
    let actual = type_name(&value);
    T::deserialize(value).map_err(|_| RejectReason::for_field(field, format!("must be {expected}, not {actual}")))
}

/// Reads an id, which may be text or a whole number.
pub(crate) fn read_id(field: &str, value: Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Number(number) => integer_digits(&number).map_err(|message| RejectReason::for_field(field, message)),
        other => Err(type_error(field, "a string", &other)),
    }
}

/// Reads an object of attributes or context, with each value in its stored form. Null values are left out.
pub(crate) fn read_string_map(field: &str, value: Value) -> Result<BTreeMap<String, String>> {
    let entries = match value {
        Value::Null => return Ok(BTreeMap::new()),
        Value::Object(entries) => entries,
        other => return Err(type_error(field, "an object", &other)),
    };
    let mut map = BTreeMap::new();
    for (key, value) in entries.into_iter().filter(|(_, value)| !value.is_null()) {
        let expected = "a text, a number, true or false, or a list of texts or of numbers";
        let text = match value {
            Value::String(text) => text,
            other => attribute_text(&other).ok_or_else(|| type_error(&format!("{field}.{key}"), expected, &other))?,
        };
        map.insert(key, text);
    }
    Ok(map)
}

/// Returns the text that an import stores for the value of an attribute, or `None` if no attribute can have that value.
pub fn attribute_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        other => join_list(other),
    }
}

/// Joins a list of texts or of numbers as the cluster stores it: `red|blue` or `52.5,13.4`. Returns `None` for any
/// other value.
fn join_list(value: &Value) -> Option<String> {
    let entries = value.as_array()?;
    let texts: Option<Vec<&str>> =
        entries.iter().map(|entry| entry.as_str().filter(|text| !text.contains('|'))).collect();
    if let Some(texts) = texts {
        return Some(texts.join("|"));
    }
    let numbers: Option<Vec<String>> =
        entries.iter().map(|entry| entry.is_number().then(|| entry.to_string())).collect();
    Some(numbers?.join(","))
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

pub(crate) fn type_problem(expected: &str, actual: &Value) -> String {
    format!("must be {expected}, not {}", type_name(actual))
}

fn type_error(field: &str, expected: &str, actual: &Value) -> RejectReason {
    RejectReason::for_field(field, type_problem(expected, actual))
}

/// Reads an item in the format of an export. Only `item_id` is required, and the read-only `events` and
/// `taken_down_at` are ignored.
pub fn item_from_object(object: Map<String, Value>) -> Result<v1::Item> {
    let mut fields = FieldReader(object);
    let item = v1::Item {
        item_id: fields.id("item_id")?,
        title: fields.text("title")?,
        categories: fields.list("categories", |field, value| convert(field, "a string", value))?,
        description: fields.text("description")?,
        published_ms: fields.time_with_alias("published_ms", "published")?,
        available_from_ms: fields.time_with_alias("available_from_ms", "available_from")?,
        expires_ms: fields.time_with_alias("expires_ms", "expires_at")?,
        attributes: fields.string_map("attributes")?,
        is_taken_down: fields.flag("is_taken_down")?.unwrap_or(false),
        taken_down_ms: None,
        events: 0,
    };
    fields.take("events");
    fields.take("taken_down_at");
    fields.reject_unknown_fields(
        "item_id, title, categories, description, published_ms, available_from_ms, expires_ms, attributes, is_taken_down",
    )?;
    Ok(item)
}

/// Reads a user in the format of an export. Only `user_id` is required, consent flags default to true, and the `events`
/// count is ignored.
pub fn user_from_object(object: Map<String, Value>) -> Result<v1::User> {
    let mut fields = FieldReader(object);
    let mut flags = FieldReader(fields.take_as("consent", "an object")?.unwrap_or_default());
    let consent = v1::Consent {
        collect: flags.flag("collect")?.unwrap_or(true),
        recommend: flags.flag("recommend")?.unwrap_or(true),
        train: flags.flag("train")?.unwrap_or(true),
    };
    flags.reject_unknown_fields("collect, recommend, train")?;
    let user = v1::User {
        user_id: fields.id("user_id")?,
        attributes: fields.string_map("attributes")?,
        consent: Some(consent),
        blocks: fields.list("blocks", read_id)?,
        events: 0,
        merged_into: fields.text("merged_into")?,
        merged: fields.list("merged", read_id)?,
        last_erased_ms: fields.time("last_erased_ms")?,
        opt_out_periods: fields.list("opt_out_periods", read_id)?,
    };
    fields.take("events");
    fields.reject_unknown_fields(
        "user_id, attributes, consent, blocks, merged_into, merged, last_erased_ms, opt_out_periods",
    )?;
    Ok(user)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object_mapper::ObjectMapper;
    use proptest::prelude::*;

    fn parse_event(line: &[u8]) -> Result<v1::Event> {
        Ok(ObjectMapper::default().read_events(parse_object(line)?).remove(0)?.event)
    }

    fn parse_item(line: &[u8]) -> Result<v1::Item> {
        parse_object(line).and_then(item_from_object)
    }

    fn parse_user(line: &[u8]) -> Result<v1::User> {
        parse_object(line).and_then(user_from_object)
    }

    #[test]
    fn every_error_names_its_field() {
        let cases: [(&str, &str, &str); 10] = [
            (r#"{"user_id":"u"}"#, "item_id", "missing"),
            (r#"{"user_id":["u"],"item_id":"i"}"#, "user_id", "not a list"),
            (r#"{"user_id":"u","item_id":"i","value":[3]}"#, "value", "must be a number"),
            (r#"{"user_id":"u","item_id":"i","value":1e300}"#, "value", "out of range"),
            (r#"{"user_id":"u","item_id":"i","timestamp":"yesterday"}"#, "timestamp", "yesterday"),
            (r#"{"user_id":"u","item_id":"i","timestamp":true}"#, "timestamp", "not a boolean"),
            (r#"{"user_id":"u","item_id":"i","position":-1}"#, "position", "whole number"),
            (
                r#"{"user_id":"u","item_id":"i","context":{"a":[[]]}}"#,
                "context.a",
                "must be a text, a number, true or false",
            ),
            (r#"[1]"#, "", "must be a JSON object"),
            (r#"{"user_id":"#, "", "malformed JSON"),
        ];
        for (line, field, message) in cases {
            let reason = parse_event(line.as_bytes()).expect_err(line);
            assert_eq!(reason.field.as_deref().unwrap_or_default(), field, "{line}");
            assert!(reason.message.contains(message), "{line}: {}", reason.message);
        }
        let error = parse_item(br#"{"item_id":"i","categories":[1]}"#).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("categories[0]"));
    }

    #[test]
    fn ids_may_be_whole_numbers() {
        assert_eq!(parse_user(br#"{"user_id":7}"#).unwrap().user_id, "7");
        assert_eq!(parse_user(br#"{"user_id":7,"blocks":[8,"i9"]}"#).unwrap().blocks, ["8", "i9"]);
    }

    /// Falling back to the default would turn an opt-out into consent.
    #[test]
    fn a_consent_flag_that_is_not_a_boolean_is_rejected() {
        let error = parse_user(br#"{"user_id":"u","consent":{"collect":0}}"#).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("collect"));
    }

    #[test]
    fn a_line_of_too_many_values_is_refused_before_it_is_parsed() {
        let commas = ",0".repeat(MAX_VALUES);
        let long_list = format!(r#"{{"a":[0{commas}]}}"#);
        assert!(parse_object(long_list.as_bytes()).unwrap_err().message.contains("more than"));
        let long_string = format!(r#"{{"a":"\"{commas}"}}"#);
        assert!(parse_object(long_string.as_bytes()).is_ok(), "commas inside a string must not count as values");
    }

    proptest! {
        #[test]
        fn no_bytes_panic_a_reader(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = parse_event(&bytes);
            let _ = parse_item(&bytes);
            let _ = parse_user(&bytes);
        }
    }
}
