//! Maps the keys of JSON objects to fields using `--map` and common synonyms, and coerces their values to the fields'
//! types.

use crate::change_records::{self, is_change_record};
use crate::columns::{self, FieldSynonyms};
use crate::currency_column::set_currency;
use crate::event_cells::{Cell, EventCells, ITEM_ID, OUTCOME, object_cells, read_event};
use crate::json::JsonObject;
use crate::nested::{self, ListElement};
use crate::numbers::NumberFormat;
use crate::outcome::apply_outcome;
use crate::parquet::unreadable_reason;
use crate::row::RejectReason;
use crate::time::TimestampParser;
use crate::warnings::ImportWarnings;
use crate::{consent_columns, ga4, names};
use docent_proto::v1::Event;
use docent_types::currency::CurrencyCode;
use serde_json::Value;

/// The key of an event that names the currency of its value.
pub(crate) const CURRENCY_FIELD: &str = "currency";

/// What Google's tools write in place of a missing id.
pub(crate) const NOT_SET: &str = "(not set)";

/// The form of the JSON records that hold events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EventFormat {
    /// Each record is recognized by its keys.
    #[default]
    Auto,
    /// Fields are found only by explicit mappings and synonyms.
    Plain,
    /// Every record is a row of an export of Google Analytics 4.
    Ga4,
}

/// An event that has not been completed with defaults or validated yet.
#[derive(Clone, Debug, PartialEq)]
pub struct MappedEvent {
    pub event: Event,
    /// Whether the key of the event's value suggests a rating.
    pub is_rating: bool,
    /// The index of the event's element, counted from 0, if the record has a list of items.
    pub element: Option<usize>,
}

/// Converts the JSON objects of one file to events, items or users.
#[derive(Clone, Debug, Default)]
pub struct ObjectMapper {
    /// Explicit `(field, key)` pairs. A nested key is written with dots: `user.id`.
    pub map: Vec<(String, String)>,
    pub timestamp_parser: TimestampParser,
    /// The format of an event's value, where that is text.
    pub number_format: NumberFormat,
    pub event_format: EventFormat,
    /// Collects warnings about keys that are not used.
    pub warnings: ImportWarnings,
}

impl ObjectMapper {
    /// Converts an object to its events, in a stable order: one, or one for each element of the list that a mapped key
    /// leads through. There are at most [`nested::MAX_LIST_ELEMENTS`], and a bad element affects no other.
    ///
    /// If the object has an event id, each element's is derived from it. What yields no event, such as an empty list or
    /// the item id `(not set)`, is counted in the warnings.
    pub fn read_events(&self, object: JsonObject) -> Vec<Result<MappedEvent, RejectReason>> {
        if !is_change_record(&object) {
            return self.read_row_events(object);
        }
        match change_records::read_row(&object, self) {
            Ok(change) if change.is_deleted => {
                vec![Err(RejectReason::for_line("the row was deleted, but a change record does not delete its event"))]
            }
            Ok(change) => change.mapper.read_row_events(change.row),
            Err(reason) => vec![Err(reason)],
        }
    }

    fn read_row_events(&self, object: JsonObject) -> Vec<Result<MappedEvent, RejectReason>> {
        if let Err(reason) = consent_columns::check_event_object(&object) {
            return vec![Err(reason)];
        }
        let events = if self.is_ga4_row(&object) {
            ga4::read_events(self, &object)
        } else if nested::leads_through_list(&object, &self.map) || self.has_unmapped_item_list(&object) {
            self.read_list_events(&object)
        } else {
            return self.read_single_event(object).transpose().into_iter().collect();
        };
        events.unwrap_or_else(|reason| vec![Err(reason)])
    }

    /// Returns true if the key that is taken for the item without a mapping holds a list.
    fn has_unmapped_item_list(&self, object: &JsonObject) -> bool {
        // This test spares ordinary events the search for synonyms.
        let may_have_list = object.iter().any(|(key, value)| value.is_array() && columns::is_item_id_name(key));
        if !may_have_list || self.is_mapped("item_id") {
            return false;
        }
        let (field, synonyms) = columns::EVENT_FIELDS[ITEM_ID];
        let key = KeyCandidates::new(object).take(field, synonyms);
        key.is_some_and(|key| object[&key].is_array())
    }

    /// Returns true if an object is read as a row of an export of Google Analytics 4.
    pub(crate) fn is_ga4_row(&self, object: &JsonObject) -> bool {
        match self.event_format {
            EventFormat::Auto => ga4::is_export_row(object, &self.map),
            EventFormat::Plain => false,
            EventFormat::Ga4 => true,
        }
    }

    fn read_single_event(&self, object: JsonObject) -> Result<Option<MappedEvent>, RejectReason> {
        let mut mapped = self.map_fields(object, &columns::EVENT_FIELDS, &[])?;
        let currency = mapped.unmapped.remove(CURRENCY_FIELD).and_then(|value| self.read_currency(&value));
        if !mapped.fields.contains_key("item_id")
            && !self.is_mapped("item_id")
            && let Some(hint) = list_mapping_hint(&mapped.unmapped)
        {
            return Err(RejectReason::for_field("item_id", format!("item_id is missing; {hint}")));
        }
        for key in mapped.unmapped.keys().filter(|key| !self.is_key_mapped(key)) {
            self.warnings.record(unused_key_warning(key));
        }
        let is_rating = mapped.source_key("value").is_some_and(|key| self.is_rating_key(key));
        let event = self.convert_fields(&mut mapped.fields, currency)?;
        Ok(event.map(|event| MappedEvent { event, is_rating, element: None }))
    }

    pub(crate) fn read_currency(&self, value: &Value) -> Option<CurrencyCode> {
        let currency = value.as_str().and_then(CurrencyCode::parse);
        if currency.is_none() {
            self.warnings.record(unused_key_warning(CURRENCY_FIELD));
        }
        currency
    }

    fn read_list_events(&self, object: &JsonObject) -> Result<Vec<Result<MappedEvent, RejectReason>>, RejectReason> {
        let map = self.map_with_synonyms(object)?;
        let elements = nested::expand(object, &map)?;
        match elements.first() {
            None => self.warnings.record("the list is empty, so the line has no event"),
            Some(first) => self.warn_of_unused_element_keys(first),
        }
        let is_rating = map.iter().any(|(field, key)| field == "value" && self.is_rating_key(key));
        let mut events = Vec::new();
        for (index, element) in elements.iter().enumerate() {
            let mapped = self.convert_element(element.to_fields(), element, index).transpose();
            events.extend(mapped.map(|mapped| Ok(MappedEvent { is_rating, ..mapped? })));
        }
        Ok(events)
    }

    /// Adds the top-level keys that are synonyms of event fields to the explicit pairs, and warns of the other keys.
    fn map_with_synonyms(&self, object: &JsonObject) -> Result<Vec<(String, String)>, RejectReason> {
        let other_keys = object.keys().filter(|key| !self.is_key_mapped(key)).map(|key| (key.clone(), Value::Null));
        let mapped = self.map_fields(other_keys.collect(), &columns::EVENT_FIELDS, &[])?;
        for key in mapped.unmapped.keys() {
            self.warnings.record(unused_key_warning(key));
        }
        Ok([self.map.clone(), mapped.source_keys].concat())
    }

    fn warn_of_unused_element_keys(&self, element: &ListElement<'_>) {
        let Some(Value::Object(object)) = element.value else { return };
        for key in object.keys() {
            let mut mapped_keys = self.map.iter().flat_map(|(_, path)| path.split('.').skip(1));
            if !mapped_keys.any(|mapped_key| mapped_key == key) {
                self.warnings.record(format!("the field {key} of the list's elements is not used"));
            }
        }
    }

    /// Converts the `fields` of the element with this `index`. Returns `None` if its item id is not set.
    pub(crate) fn convert_element(
        &self,
        fields: JsonObject,
        element: &ListElement<'_>,
        index: usize,
    ) -> Result<Option<MappedEvent>, RejectReason> {
        let mut mapped = MappedObject { fields, unmapped: JsonObject::new(), source_keys: Vec::new() };
        let converted = mapped.check_readable().and_then(|()| self.convert_fields(&mut mapped.fields, None));
        let converted = converted.map_err(|reason| RejectReason {
            message: format!("{} (element {index} of the list, counted from 0)", reason.message),
            ..reason
        });
        let Some(mut event) = converted? else { return Ok(None) };
        let is_id_shared = element.shared_fields.iter().any(|(field, _)| *field == "event_id");
        if is_id_shared && !event.event_id.is_empty() {
            event.event_id = nested::element_event_id(&event.event_id, index);
        }
        Ok(Some(MappedEvent { event, is_rating: false, element: Some(index) }))
    }

    /// Converts an object whose keys are the names of fields. Returns `None` if its item id is not set.
    fn convert_fields(
        &self,
        fields: &mut JsonObject,
        currency: Option<CurrencyCode>,
    ) -> Result<Option<Event>, RejectReason> {
        if fields.get("item_id").is_some_and(|item_id| item_id == NOT_SET) {
            self.warnings.record(format!("an item whose id is {NOT_SET} is left out"));
            return Ok(None);
        }
        self.convert_event(&mut object_cells(fields), currency).map(Some)
    }

    /// Coerces the fields of an event to their types.
    pub(crate) fn convert_event(
        &self,
        cells: &mut EventCells<'_>,
        currency: Option<CurrencyCode>,
    ) -> Result<Event, RejectReason> {
        // Most records need nothing further, and are spared a copy.
        if currency.is_none() && !self.is_mapped("outcome") {
            return read_event(cells, self.number_format, &self.timestamp_parser);
        }
        let mut event = read_event(cells, self.number_format, &self.timestamp_parser)?;
        if let Some((_, key)) = self.map.iter().find(|(field, _)| field == "outcome") {
            let outcome = if let Cell::Typed(outcome) = &cells[OUTCOME] { &**outcome } else { &Value::Null };
            let cell = outcome.as_str().map_or_else(|| outcome.to_string(), str::to_owned);
            if outcome.is_null() {
                self.warnings.record(format!("the line has no {key}, which counts as a no"));
            }
            apply_outcome(&mut event, key, cell.trim())?;
        }
        set_currency(&mut event, currency);
        Ok(event)
    }

    pub(crate) fn is_rating_key(&self, key: &str) -> bool {
        columns::is_rating_column(key, self.is_mapped("value"))
    }

    /// Returns the `(field, key)` pairs by which an object would be read.
    pub(crate) fn source_keys(&self, object: JsonObject, synonyms_by_field: &[FieldSynonyms]) -> Vec<(String, String)> {
        self.map_fields(object, synonyms_by_field, &[]).map(|mapped| mapped.source_keys).unwrap_or_default()
    }

    pub(crate) fn is_mapped(&self, field: &str) -> bool {
        self.map.iter().any(|(mapped, _)| mapped == field)
    }

    /// Returns true if an explicit mapping names a top-level key, or leads into its value.
    pub(crate) fn is_key_mapped(&self, key: &str) -> bool {
        self.map.iter().any(|(_, path)| nested::starts_with_key(path, key))
    }

    /// Separates an object's keys into fields and unmapped keys. `export_keys` are taken as fields under their own
    /// names.
    pub(crate) fn map_fields(
        &self,
        mut unmapped: JsonObject,
        synonyms_by_field: &[FieldSynonyms],
        export_keys: &[&str],
    ) -> Result<MappedObject, RejectReason> {
        let mut fields: JsonObject = export_keys.iter().filter_map(|key| unmapped.remove_entry(*key)).collect();
        let mut source_keys: Vec<(String, String)> = Vec::new();
        let mut attributes = Vec::new();
        for (field, key) in &self.map {
            // One key may fill several fields, and the first of them has taken its value.
            let earlier = source_keys.iter().find(|(_, source_key)| source_key == key);
            let taken = earlier.and_then(|(earlier_field, _)| fields.get(earlier_field)).cloned();
            if let Some(value) = taken.or_else(|| nested::take(&mut unmapped, key)) {
                if let Some(name) = columns::mapped_attribute(field, synonyms_by_field) {
                    attributes.push((name.to_owned(), value));
                    continue;
                }
                fields.insert(field.clone(), value);
                source_keys.push((field.clone(), key.clone()));
            }
        }
        let mut candidates = KeyCandidates::new(&unmapped);
        for &(field, synonyms) in synonyms_by_field {
            if !self.is_mapped(field)
                && let Some(key) = candidates.take(field, synonyms)
                && let Some(value) = unmapped.remove(&key)
            {
                fields.insert(field.to_owned(), value);
                source_keys.push((field.to_owned(), key));
            }
        }
        // These are added last, so that an attribute with a name such as `year` is not taken for a field.
        unmapped.extend(attributes);
        let mapped = MappedObject { fields, unmapped, source_keys };
        mapped.check_readable()?;
        Ok(mapped)
    }
}

/// An object whose keys have been matched to fields.
pub(crate) struct MappedObject {
    /// The mapped values, by field name.
    pub(crate) fields: JsonObject,
    pub(crate) unmapped: JsonObject,
    /// Each field's key in the file.
    source_keys: Vec<(String, String)>,
}

impl MappedObject {
    pub(crate) fn source_key(&self, field: &str) -> Option<&str> {
        self.source_keys.iter().find(|(name, _)| name == field).map(|(_, key)| key.as_str())
    }

    /// Rejects a field whose value comes from a Parquet column of an unsupported type.
    fn check_readable(&self) -> Result<(), RejectReason> {
        for (field, value) in &self.fields {
            if let Some(reason) = unreadable_reason(value) {
                return Err(RejectReason::for_field(self.source_key(field).unwrap_or(field), reason));
            }
        }
        Ok(())
    }
}

/// The keys of an object that no field has taken yet, each with its normalized name.
struct KeyCandidates(Vec<(String, String)>);

impl KeyCandidates {
    fn new(object: &JsonObject) -> KeyCandidates {
        KeyCandidates(object.keys().map(|key| (key.clone(), columns::normalize_name(key))).collect())
    }

    /// Removes and returns the key that holds a field: the field's own name, or else the most preferred synonym. A field
    /// without synonyms has to be mapped.
    fn take(&mut self, field: &str, synonyms: &[&str]) -> Option<String> {
        if synonyms.is_empty() || self.0.is_empty() {
            return None;
        }
        let mut index = self.0.iter().position(|(key, _)| key == field);
        if index.is_none() {
            let mut preferred_names = names::each(synonyms);
            index = preferred_names.find_map(|synonym| self.0.iter().position(|(_, name)| name == synonym));
        }
        Some(self.0.remove(index?).0)
    }
}

/// Returns the warning that an import ignores this key of a JSON object.
pub(crate) fn unused_key_warning(key: &str) -> String {
    format!("the field {key} is not used")
}

/// Suggests the mapping for a record whose item ids seem to be inside a list.
fn list_mapping_hint(unmapped: &JsonObject) -> Option<String> {
    for (key, value) in unmapped {
        let Some(Value::Object(element)) = value.get(0) else { continue };
        let id_key = element.keys().find(|name| *name == "id" || columns::is_item_id_name(name));
        let id_key = id_key.map_or("KEY", String::as_str);
        return Some(format!("{key} is a list; --map item_id={key}.{id_key} makes an event of each element"));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{owned_pairs, read_update};
    use docent_proto::v1::Item;

    fn parse(line: &[u8]) -> JsonObject {
        crate::json::parse_object(line).unwrap()
    }

    fn mapper_with(map: &[(&str, &str)]) -> ObjectMapper {
        ObjectMapper { map: owned_pairs(map), ..ObjectMapper::default() }
    }

    fn read_event(mapper: &ObjectMapper, line: &[u8]) -> Result<(Event, bool), RejectReason> {
        let [mapped] = <[_; 1]>::try_from(mapper.read_events(parse(line))).unwrap();
        mapped.map(|mapped| (mapped.event, mapped.is_rating))
    }

    #[test]
    fn synonyms_map_a_review_to_an_event_and_unused_keys_are_reported() {
        let line = br#"{"rating":"5.0","title":"Good","asin":"B1","parent_asin":"B0","user_id":"j1","timestamp":1600000000,"ok":true}"#;
        let mapper = mapper_with(&[]);
        let (event, is_rating) = read_event(&mapper, line).unwrap();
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
        let (event, is_rating) = read_event(&mapper, line).unwrap();
        assert_eq!(event.user_id, "7");
        assert_eq!(event.item_id, "x");
        assert!(!is_rating);
        assert_eq!(read_event(&mapper, b"{}").unwrap_err().field.as_deref(), Some("user_id"));
    }

    #[test]
    fn one_key_may_fill_two_fields() {
        let mapper = mapper_with(&[("outcome", "clicked_at"), ("timestamp", "clicked_at")]);
        let (event, _) = read_event(&mapper, br#"{"user_id":"u","item_id":"i","clicked_at":1600000000}"#).unwrap();
        assert_eq!(event.timestamp_ms, Some(1_600_000_000_000));
        assert_ne!(event.r#type, "impression");
    }

    #[test]
    fn a_context_and_a_position_may_be_written_as_text() {
        let line = br#"{"user_id":1.0,"item_id":"i","context":"{\"page\":\"home\"}","position":"3"}"#;
        let (event, _) = read_event(&mapper_with(&[]), line).unwrap();
        assert_eq!(event.user_id, "1");
        assert_eq!(event.context["page"], "home");
        assert_eq!(event.position, Some(3));
    }

    #[test]
    fn null_removes_a_field_and_a_missing_key_keeps_it() {
        let line = br#"{"id":"a","name":null,"expires_ms":null,"sale":null,"tag":"","attributes":{"a":null,"b":""}}"#;
        let update = read_update::<Item>(&mapper_with(&[]), parse(line)).unwrap();
        assert_eq!(update.removed_fields, ["title", "expires_at"]);
        assert_eq!(update.removed_attributes, ["a", "sale", "tag"]);
        assert_eq!(update.record.attributes, [("b".to_owned(), String::new())].into());
    }

    #[test]
    fn unmapped_keys_of_an_item_become_attributes() {
        let line = br#"{"parent_asin":"B0","title":"Lamp","categories":[["Home","Light"]],"price":9.5,"images":[{}],"year":1999}"#;
        let mapper = mapper_with(&[]);
        let item = read_update::<Item>(&mapper, parse(line)).unwrap().record;
        assert_eq!(item.item_id, "B0");
        assert_eq!(item.categories.len(), 2);
        assert_eq!(item.attributes["price"], "9.5");
        assert_eq!(item.published_ms, crate::time::year_start_ms(1999));
        assert_eq!(mapper.warnings.counts().len(), 1);
    }
}
