//! Maps the keys of JSON objects to fields using `--map` and common synonyms, and coerces their values to the fields'
//! types.

use crate::columns::{self, FieldSynonyms};
use crate::json::{self, JsonObject};
use crate::parquet::unreadable_reason;
use crate::row::{EntityUpdate, RejectReason};
use crate::time::{self, TimestampParser};
use crate::warnings::ImportWarnings;
use crate::{cells, item_fields, messages};
use docent_proto::v1::{Event, Item, User};
use serde_json::{Value, json};

/// The keys of exported items and users that are taken as fields under their own names.
pub(crate) const ITEM_EXPORT_KEYS: [&str; 6] =
    ["published_ms", "available_from_ms", "expires_ms", "is_taken_down", "events", "attributes"];
pub(crate) const USER_EXPORT_KEYS: [&str; 7] =
    ["consent", "blocks", "events", "attributes", "merged_into", "merged", "last_erased_ms"];

/// Converts the JSON objects of one file to events, items or users.
#[derive(Clone, Debug, Default)]
pub struct ObjectMapper {
    /// Explicit `(field, key)` pairs. A nested key is written with dots: `user.id`.
    pub map: Vec<(String, String)>,
    pub timestamp_parser: TimestampParser,
    /// Collects warnings about keys that are not used.
    pub warnings: ImportWarnings,
}

impl ObjectMapper {
    /// Converts an object to an event. Also returns whether the key of its value suggests a rating.
    pub fn read_event(&self, object: JsonObject) -> Result<(Event, bool), RejectReason> {
        let mut mapped = self.map_fields(object, &columns::EVENT_FIELDS, &[])?;
        let is_rating =
            mapped.source_key("value").is_some_and(|key| columns::is_rating_column(key, self.is_mapped("value")));
        mapped.convert_field("value", coerce_to_number)?;
        mapped.convert_field("timestamp", |value| self.parse_time(value))?;
        mapped.convert_field("context", coerce_context)?;
        mapped.convert_field("position", |value| Ok(coerce_position(value)))?;
        for key in mapped.unmapped.keys() {
            self.warnings.record(format!("the field {key} is not used"));
        }
        Ok((json::event_from_object(mapped.fields)?, is_rating))
    }

    /// Converts an object to an item update. Unmapped keys become attributes.
    pub fn read_item(&self, object: JsonObject) -> Result<EntityUpdate<Item>, RejectReason> {
        let mut mapped = self.map_fields(object, &columns::ITEM_FIELDS, &ITEM_EXPORT_KEYS)?;
        mapped.convert_field("published", |value| self.parse_year_or_time(value))?;
        for field in ["available_from", "expires_at"] {
            mapped.convert_field(field, |value| self.parse_time(value))?;
        }
        mapped.convert_field("is_taken_down", coerce_taken_down)?;
        if let Some(value) = mapped.fields.remove("categories") {
            match coerce_categories(value) {
                Some(categories) => {
                    mapped.fields.insert("categories".to_owned(), categories);
                }
                None => self.warnings.record(item_fields::NAMELESS_CATEGORIES_WARNING),
            }
        }
        for field in ["title", "description"] {
            mapped.convert_field(field, |value| Ok(coerce_to_text(value)))?;
        }
        let keys: Vec<String> = mapped.fields.keys().cloned().collect();
        let mut update = mapped.into_update(json::item_from_object, &self.warnings)?;
        update.remove_empty_fields(|field| keys.iter().any(|key| key == field || key == exported_name(field)));
        Ok(update)
    }

    /// Converts an object to a user update. Unmapped keys become attributes.
    pub fn read_user(&self, object: JsonObject) -> Result<EntityUpdate<User>, RejectReason> {
        let mut mapped = self.map_fields(object, &columns::USER_FIELDS, &USER_EXPORT_KEYS)?;
        // In a file from another system these keys may be ordinary attributes. They are taken as fields only if their
        // values have the types that an export writes.
        let has_consent = mapped.fields.contains_key("consent");
        for key in ["merged_into", "merged"] {
            if let Some(value) = mapped.fields.remove(key) {
                let has_export_type = if key == "merged" { value.is_array() } else { value.is_string() };
                // A Parquet export has every column in every row, with null for a user who is not merged.
                let is_exported_null = value.is_null() && has_consent;
                let destination =
                    if has_export_type || is_exported_null { &mut mapped.fields } else { &mut mapped.unmapped };
                destination.insert(key.to_owned(), value);
            }
        }
        mapped.into_update(json::user_from_object, &self.warnings)
    }

    /// Returns the `(field, key)` pairs by which an object would be read.
    pub(crate) fn source_keys(&self, object: JsonObject, synonyms_by_field: &[FieldSynonyms]) -> Vec<(String, String)> {
        self.map_fields(object, synonyms_by_field, &[]).map(|mapped| mapped.source_keys).unwrap_or_default()
    }

    fn is_mapped(&self, field: &str) -> bool {
        self.map.iter().any(|(mapped, _)| mapped == field)
    }

    fn parse_year_or_time(&self, value: Value) -> Result<Value, String> {
        let year_start_ms = match &value {
            Value::String(text) => time::parse_year(text),
            Value::Number(number) => {
                json::integer_digits(number).ok().and_then(|digits| time::year_start_ms(digits.parse().ok()?))
            }
            _ => None,
        };
        match year_start_ms {
            Some(time_ms) => Ok(json!(time_ms)),
            None => self.parse_time(value),
        }
    }

    fn parse_time(&self, value: Value) -> Result<Value, String> {
        match &value {
            Value::Number(number) => self.timestamp_parser.parse(&number.to_string()).map(|ms| json!(ms)),
            Value::String(text) if !text.trim().is_empty() => self.timestamp_parser.parse(text).map(|ms| json!(ms)),
            Value::String(_) => Ok(Value::Null),
            _ => Ok(value),
        }
    }

    /// Separates an object's keys into fields and unmapped keys. `export_keys` are taken as fields under their own
    /// names.
    fn map_fields(
        &self,
        mut unmapped: JsonObject,
        synonyms_by_field: &[FieldSynonyms],
        export_keys: &[&str],
    ) -> Result<MappedObject, RejectReason> {
        let mut fields: JsonObject = export_keys.iter().filter_map(|key| unmapped.remove_entry(*key)).collect();
        let mut source_keys = Vec::new();
        for (field, key) in &self.map {
            if let Some(value) = take_nested(&mut unmapped, key) {
                fields.insert(field.clone(), value);
                source_keys.push((field.clone(), key.clone()));
            }
        }
        for &(field, synonyms) in synonyms_by_field {
            if !self.is_mapped(field)
                && let Some(key) = find_key(&unmapped, field, synonyms)
                && let Some(value) = unmapped.remove(&key)
            {
                fields.insert(field.to_owned(), value);
                source_keys.push((field.to_owned(), key));
            }
        }
        let mapped = MappedObject { fields, unmapped, source_keys };
        for (field, value) in &mapped.fields {
            if let Some(reason) = unreadable_reason(value) {
                return Err(RejectReason::for_field(mapped.source_key(field).unwrap_or(field), reason));
            }
        }
        Ok(mapped)
    }
}

/// An object whose keys have been matched to fields.
struct MappedObject {
    /// The mapped values, by field name.
    fields: JsonObject,
    unmapped: JsonObject,
    /// Each field's key in the file.
    source_keys: Vec<(String, String)>,
}

impl MappedObject {
    fn source_key(&self, field: &str) -> Option<&str> {
        self.source_keys.iter().find(|(name, _)| name == field).map(|(_, key)| key.as_str())
    }

    fn convert_field(
        &mut self,
        field: &str,
        convert: impl FnOnce(Value) -> Result<Value, String>,
    ) -> Result<(), RejectReason> {
        if let Some(value) = self.fields.remove(field) {
            let value = convert(value).map_err(|message| RejectReason::for_field(field, message))?;
            self.fields.insert(field.to_owned(), value);
        }
        Ok(())
    }

    /// Turns the remaining keys into attributes, and reads the record with `read_record`. Null removes an attribute,
    /// and so does an empty text or list outside the `attributes` object.
    fn into_update<T>(
        mut self,
        read_record: fn(JsonObject) -> Result<T, RejectReason>,
        warnings: &ImportWarnings,
    ) -> Result<EntityUpdate<T>, RejectReason> {
        let own_attributes = self.fields.entry("attributes").or_insert(Value::Null);
        let is_verbatim = own_attributes.is_object() && self.unmapped.is_empty();
        if own_attributes.is_null() {
            *own_attributes = Value::Object(JsonObject::new());
        }
        let mut removed = Vec::new();
        // If `attributes` is not an object, `read_record` rejects the line.
        if let Value::Object(attributes) = own_attributes {
            for (key, value) in self.unmapped {
                if let Some(reason) = unreadable_reason(&value) {
                    warnings.record(format!("the field {key} is not used: {reason}"));
                } else if value.is_object() || (value.is_array() && json::join_list(&value).is_none()) {
                    warnings.record(format!("the field {key} is not used: it is not a single value"));
                } else {
                    let is_empty = value == "" || value.as_array().is_some_and(Vec::is_empty);
                    attributes.entry(key).or_insert(if is_empty { Value::Null } else { value });
                }
            }
            removed.extend(attributes.iter().filter(|(_, value)| value.is_null()).map(|(key, _)| key.clone()));
        }
        let mut update = EntityUpdate { is_verbatim, ..EntityUpdate::new(read_record(self.fields)?) };
        for name in removed {
            update.remove_attribute(name);
        }
        Ok(update)
    }
}

/// Returns the key under which an export writes a field of an item.
fn exported_name(field: &str) -> &str {
    match field {
        "published" => "published_ms",
        "available_from" => "available_from_ms",
        "expires_at" => "expires_ms",
        other => other,
    }
}

/// Returns the key that holds a field: the field's own name if the object has it, or else the most preferred synonym.
fn find_key(object: &JsonObject, field: &str, synonyms: &[&[&str]]) -> Option<String> {
    if object.contains_key(field) {
        return Some(field.to_owned());
    }
    for synonym in synonyms.iter().copied().flatten() {
        if let Some(key) = object.keys().find(|key| columns::normalize_name(key) == *synonym) {
            return Some(key.clone());
        }
    }
    None
}

/// Removes and returns the value at `path`, which is a key or a dotted path into nested objects.
fn take_nested(object: &mut JsonObject, path: &str) -> Option<Value> {
    if let Some(value) = object.remove(path) {
        return Some(value);
    }
    let (key, rest) = path.split_once('.')?;
    take_nested(object.get_mut(key)?.as_object_mut()?, rest)
}

/// Parses a number that is written as text. Empty text is null.
fn coerce_to_number(value: Value) -> Result<Value, String> {
    match value.as_str().map(str::trim) {
        None => Ok(value),
        Some("") => Ok(Value::Null),
        Some(text) => match text.parse::<f64>() {
            Ok(number) => Ok(json!(number)),
            Err(_) => Err(format!("{:?} is not a number", messages::shorten_quote(text))),
        },
    }
}

/// Parses a context that is written as text, because tables often store JSON in a text column.
fn coerce_context(value: Value) -> Result<Value, String> {
    match &value {
        Value::String(text) if text.trim().is_empty() => Ok(Value::Null),
        Value::String(text) => json::parse_value(text.as_bytes()).map_err(|reason| reason.message),
        _ => Ok(value),
    }
}

/// Converts a position to an integer. Decimals and partition columns arrive as text, and data frames write 3 as 3.0.
fn coerce_position(value: Value) -> Value {
    let digits = match &value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => json::integer_digits(number).ok(),
        _ => None,
    };
    digits.and_then(|digits| digits.parse::<u64>().ok()).map_or(value, Value::from)
}

/// Converts a flag that is written as text or as a number.
fn coerce_taken_down(value: Value) -> Result<Value, String> {
    match &value {
        Value::String(text) if text.trim().is_empty() => Ok(Value::Null),
        Value::String(text) => item_fields::parse_taken_down(text).map(Value::Bool).map_err(|reason| reason.message),
        Value::Number(number) => Ok(json!(number.as_f64() != Some(0.0))),
        _ => Ok(value),
    }
}

/// Converts a number to text, and joins a list of texts with line breaks.
fn coerce_to_text(value: Value) -> Value {
    match value {
        Value::Number(number) => json!(number.to_string()),
        Value::Array(lines) if lines.iter().all(Value::is_string) => {
            json!(lines.iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n"))
        }
        other => other,
    }
}

/// Turns categories into a list of names; a text is read as in a delimited file. Returns `None` for objects without
/// names.
fn coerce_categories(value: Value) -> Option<Value> {
    match value {
        Value::String(text) => item_fields::parse_categories(&text).map(Value::from),
        Value::Array(elements) => cells::element_names(&elements).map(Value::from),
        Value::Number(number) => Some(json!([json::integer_digits(&number).unwrap_or_else(|_| number.to_string())])),
        other => Some(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::owned_pairs;

    fn parse(line: &[u8]) -> JsonObject {
        json::parse_object(line).unwrap()
    }

    fn mapper_with(map: &[(&str, &str)]) -> ObjectMapper {
        ObjectMapper { map: owned_pairs(map), ..ObjectMapper::default() }
    }

    #[test]
    fn synonyms_map_a_review_to_an_event_and_unused_keys_are_reported() {
        let line = br#"{"rating":"5.0","title":"Good","asin":"B1","parent_asin":"B0","user_id":"j1","timestamp":1600000000,"ok":true}"#;
        let mapper = mapper_with(&[]);
        let (event, is_rating) = mapper.read_event(parse(line)).unwrap();
        assert_eq!(event.user_id, "j1");
        assert_eq!(event.item_id, "B0");
        assert_eq!(event.value, Some(5.0));
        assert_eq!(event.timestamp_ms, Some(1_600_000_000_000));
        assert!(is_rating);
        let warnings: Vec<String> = mapper.warnings.counts().into_keys().collect();
        assert_eq!(warnings, ["the field asin is not used", "the field ok is not used", "the field title is not used"]);
    }

    #[test]
    fn an_explicit_map_reaches_nested_keys_and_overrides_synonyms() {
        let mapper = mapper_with(&[("user_id", "who.id"), ("item_id", "what")]);
        let line = br#"{"user_id":"no","who":{"id":7},"what":"x","price":3}"#;
        let (event, is_rating) = mapper.read_event(parse(line)).unwrap();
        assert_eq!(event.user_id, "7");
        assert_eq!(event.item_id, "x");
        assert!(!is_rating);
        assert_eq!(mapper.read_event(parse(b"{}")).unwrap_err().field.as_deref(), Some("user_id"));
    }

    #[test]
    fn a_context_and_a_position_may_be_written_as_text() {
        let line = br#"{"user_id":1.0,"item_id":"i","context":"{\"page\":\"home\"}","position":"3"}"#;
        let (event, _) = mapper_with(&[]).read_event(parse(line)).unwrap();
        assert_eq!(event.user_id, "1");
        assert_eq!(event.context["page"], "home");
        assert_eq!(event.position, Some(3));
    }

    #[test]
    fn null_removes_a_field_and_a_missing_key_keeps_it() {
        let line = br#"{"id":"a","name":null,"expires_ms":null,"sale":null,"tag":"","attributes":{"a":null,"b":""}}"#;
        let update = mapper_with(&[]).read_item(parse(line)).unwrap();
        assert_eq!(update.removed_fields, ["title", "expires_at"]);
        assert_eq!(update.removed_attributes, ["a", "sale", "tag"]);
        assert_eq!(update.record.attributes, [("b".to_owned(), String::new())].into());
    }

    #[test]
    fn unmapped_keys_of_an_item_become_attributes() {
        let line = br#"{"parent_asin":"B0","title":"Lamp","categories":[["Home","Light"]],"price":9.5,"images":[{}],"year":1999}"#;
        let mapper = mapper_with(&[]);
        let item = mapper.read_item(parse(line)).unwrap().record;
        assert_eq!(item.item_id, "B0");
        assert_eq!(item.categories.len(), 2);
        assert_eq!(item.attributes["price"], "9.5");
        assert_eq!(item.published_ms, time::year_start_ms(1999));
        assert_eq!(mapper.warnings.counts().len(), 1);
    }
}
