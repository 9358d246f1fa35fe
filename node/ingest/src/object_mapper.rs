//! Maps the keys of JSON objects to fields using `--map` and common synonyms, and coerces their values to the fields'
//! types.

use crate::change_records::{self, is_change_record};
use crate::columns::{self, FieldSynonyms};
use crate::currency_column::set_currency;
use crate::json::{self, JsonObject};
use crate::nested::{self, ListElement};
use crate::outcome::{apply_outcome, parse_verdict};
use crate::parquet::unreadable_reason;
use crate::row::{EntityUpdate, RejectReason};
use crate::time::{self, TimestampParser};
use crate::warnings::ImportWarnings;
use crate::{cells, consent_columns, feeds, ga4, item_fields, messages, nested_attributes};
use docent_proto::v1::{Event, Item, User};
use docent_types::currency::CurrencyCode;
use docent_types::store_row::STORE_CODE;
use serde_json::{Value, json};

/// The keys of exported items and users that are taken as fields under their own names.
pub(crate) const ITEM_EXPORT_KEYS: [&str; 7] =
    ["published_ms", "available_from_ms", "expires_ms", "is_taken_down", "taken_down_at", "events", "attributes"];
pub(crate) const USER_EXPORT_KEYS: [&str; 8] =
    ["consent", "blocks", "events", "attributes", "merged_into", "merged", "last_erased_ms", "opt_out_periods"];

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
        let item_field = columns::EVENT_FIELDS.iter().find(|(field, _)| *field == "item_id");
        let key = item_field.and_then(|(field, synonyms)| find_key(object, field, synonyms));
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
        let currency = mapped.unmapped.get(CURRENCY_FIELD).and_then(Value::as_str).and_then(CurrencyCode::parse);
        if currency.is_some() {
            mapped.unmapped.remove(CURRENCY_FIELD);
        }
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
        let Some(mut event) = self.convert_event(mapped)? else { return Ok(None) };
        set_currency(&mut event, currency);
        Ok(Some(MappedEvent { event, is_rating, element: None }))
    }

    fn read_list_events(&self, object: &JsonObject) -> Result<Vec<Result<MappedEvent, RejectReason>>, RejectReason> {
        let map = self.map_with_synonyms(object);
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
    fn map_with_synonyms(&self, object: &JsonObject) -> Vec<(String, String)> {
        let unmapped_keys = object.keys().filter(|key| !self.is_key_mapped(key));
        let mut unmapped: JsonObject = unmapped_keys.map(|key| (key.clone(), Value::Null)).collect();
        let mut map = self.map.clone();
        let mut candidates = KeyCandidates::new(&unmapped);
        for (field, synonyms) in columns::EVENT_FIELDS {
            if !self.is_mapped(field)
                && let Some(key) = candidates.take(field, synonyms)
            {
                unmapped.remove(&key);
                map.push((field.to_owned(), key));
            }
        }
        for key in unmapped.keys() {
            self.warnings.record(unused_key_warning(key));
        }
        map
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
        let mapped = MappedObject { fields, unmapped: JsonObject::new(), source_keys: Vec::new() };
        let converted = mapped.check_readable().and_then(|()| self.convert_event(mapped));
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

    /// Coerces the fields of an event to their types. Returns `None` if its item id is not set.
    fn convert_event(&self, mut mapped: MappedObject) -> Result<Option<Event>, RejectReason> {
        if mapped.fields.get("item_id").is_some_and(|item_id| item_id == NOT_SET) {
            self.warnings.record(format!("an item whose id is {NOT_SET} is left out"));
            return Ok(None);
        }
        mapped.convert_field("value", coerce_to_number)?;
        mapped.convert_field("timestamp", |value| self.parse_time(value))?;
        mapped.convert_field("context", coerce_context)?;
        mapped.convert_field("position", |value| Ok(coerce_position(value)))?;
        let outcome = mapped.fields.remove("outcome").filter(|value| !value.is_null());
        let mut event = json::event_from_object(mapped.fields)?;
        if let Some((_, key)) = self.map.iter().find(|(field, _)| field == "outcome") {
            let cell = outcome.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            if cell.is_none() {
                self.warnings.record(format!("the line has no {key}, which counts as a no"));
            }
            apply_outcome(&mut event, key, cell.unwrap_or_default().trim())?;
        }
        Ok(Some(event))
    }

    fn is_rating_key(&self, key: &str) -> bool {
        columns::is_rating_column(key, self.is_mapped("value"))
    }

    /// Converts an object to an item update. Unmapped keys become attributes. The change record of a deleted row hides
    /// its item, or removes it from the store that the row names.
    pub fn read_item(&self, object: JsonObject) -> Result<EntityUpdate<Item>, RejectReason> {
        if !is_change_record(&object) {
            return self.read_item_row(object);
        }
        let change = change_records::read_row(&object, self)?;
        if change.is_deleted {
            return change.mapper.read_deleted_item_row(change.row);
        }
        change.mapper.read_item_row(change.row)
    }

    fn read_deleted_item_row(&self, row: JsonObject) -> Result<EntityUpdate<Item>, RejectReason> {
        let hiding = change_records::hide_item(self.read_id(&row, columns::ITEM_FIELDS[0]))?;
        let mut mapped = self.map_fields(row, &columns::ITEM_FIELDS, &ITEM_EXPORT_KEYS)?;
        let Some(store_code) = self.take_store_code(&mut mapped) else { return Ok(hiding) };
        let mut removal = EntityUpdate::new(Item { item_id: hiding.record.item_id, ..Item::default() });
        removal.remove_attribute(STORE_CODE.to_owned());
        removal.for_store(store_code)
    }

    /// Takes the code out of an object that is a store's row. If its mapped key is missing, the code is empty, so that
    /// the row is rejected and does not change the catalog.
    fn take_store_code(&self, mapped: &mut MappedObject) -> Option<String> {
        if item_fields::CONTENT_FIELDS.iter().any(|field| mapped.fields.contains_key(*field)) {
            return None;
        }
        match mapped.unmapped.remove(STORE_CODE) {
            Some(code) => Some(json::attribute_text(&code).unwrap_or_default()),
            None => self.is_mapped("attributes.store_code").then(String::new),
        }
    }

    fn read_item_row(&self, object: JsonObject) -> Result<EntityUpdate<Item>, RejectReason> {
        let mut mapped = self.map_fields(object, &columns::ITEM_FIELDS, &ITEM_EXPORT_KEYS)?;
        let store_code = self.take_store_code(&mut mapped);
        let published = mapped.fields.get("published").and_then(json::attribute_text);
        if let (Some(key), Some(value)) = (mapped.source_key("published"), published)
            && item_fields::is_published_status(key, &value)
        {
            self.warnings.record(item_fields::PUBLISHED_STATUS_WARNING);
            mapped.fields.remove("published");
        }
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
        item_fields::fit_category_paths(&mut update.record.categories, &self.warnings);
        update.remove_empty_fields(|field| keys.iter().any(|key| key == field || key == exported_name(field)));
        let Some(store_code) = store_code else { return Ok(update) };
        if !update.is_verbatim {
            feeds::derive_stock(&mut update.record.attributes);
        }
        update.for_store(store_code)
    }

    /// Converts an object to a user update. Unmapped keys become attributes.
    pub fn read_user(&self, object: JsonObject) -> Result<EntityUpdate<User>, RejectReason> {
        if !is_change_record(&object) {
            return self.read_user_row(object);
        }
        let change = change_records::read_row(&object, self)?;
        if change.is_deleted {
            return Err(RejectReason::for_line(
                "the row was deleted, but an import erases nobody; use `docent users erase`",
            ));
        }
        change.mapper.read_user_row(change.row)
    }

    fn read_user_row(&self, object: JsonObject) -> Result<EntityUpdate<User>, RejectReason> {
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
        consent_columns::extract_choices(mapped.into_update(json::user_from_object, &self.warnings)?, &self.warnings)
    }

    /// Returns the id of the item or user that an object describes, without checking the rest of it.
    pub(crate) fn read_id(&self, object: &JsonObject, (field, synonyms): FieldSynonyms) -> Option<String> {
        let mapped_path = self.map.iter().find(|(mapped, _)| mapped == field).map(|(_, path)| path.clone());
        let path = mapped_path.or_else(|| find_key(object, field, synonyms))?;
        match nested::get(object, &path)? {
            Value::String(id) => Some(id.clone()),
            Value::Number(number) => json::integer_digits(number).ok(),
            _ => None,
        }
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
            Value::String(text) if !text.trim().is_empty() => {
                self.timestamp_parser.parse_if_set(text).map(|ms| json!(ms))
            }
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

    /// Rejects a field whose value comes from a Parquet column of an unsupported type.
    fn check_readable(&self) -> Result<(), RejectReason> {
        for (field, value) in &self.fields {
            if let Some(reason) = unreadable_reason(value) {
                return Err(RejectReason::for_field(self.source_key(field).unwrap_or(field), reason));
            }
        }
        Ok(())
    }

    fn convert_field(
        &mut self,
        field: &str,
        convert: impl FnOnce(Value) -> Result<Value, String>,
    ) -> Result<(), RejectReason> {
        if let Some(value) = self.fields.get_mut(field) {
            *value = convert(value.take()).map_err(|message| RejectReason::for_field(field, message))?;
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
        let mut nested_values = Vec::new();
        if let Value::Array(elements) = own_attributes
            && elements.iter().all(Value::is_object)
        {
            nested_values.push(("attributes".to_owned(), own_attributes.take()));
        }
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
                    nested_values.push((key, value));
                } else {
                    let is_empty = value == "" || value.as_array().is_some_and(Vec::is_empty);
                    attributes.entry(key).or_insert(if is_empty { Value::Null } else { value });
                }
            }
            nested_attributes::add_nested(attributes, nested_values, warnings);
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

/// The keys of an object that no field has taken yet, each with its normalized name.
struct KeyCandidates(Vec<(String, String)>);

impl KeyCandidates {
    fn new(object: &JsonObject) -> KeyCandidates {
        KeyCandidates(object.keys().map(|key| (key.clone(), columns::normalize_name(key))).collect())
    }

    /// Removes and returns the key that holds a field: the field's own name, or else the most preferred synonym. A field
    /// without synonyms has to be mapped.
    fn take(&mut self, field: &str, synonyms: &[&[&str]]) -> Option<String> {
        if synonyms.is_empty() || self.0.is_empty() {
            return None;
        }
        let mut index = self.0.iter().position(|(key, _)| key == field);
        if index.is_none() {
            let mut preferred_names = synonyms.iter().copied().flatten();
            index = preferred_names.find_map(|synonym| self.0.iter().position(|(_, name)| name == synonym));
        }
        Some(self.0.remove(index?).0)
    }
}

fn find_key(object: &JsonObject, field: &str, synonyms: &[&[&str]]) -> Option<String> {
    KeyCandidates::new(object).take(field, synonyms)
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

/// Parses a number that is written as text. Empty text is null, a yes is 1, and a no is 0.
fn coerce_to_number(value: Value) -> Result<Value, String> {
    match value.as_str().map(str::trim) {
        None => Ok(value.as_bool().map_or(value, |is_yes| json!(u8::from(is_yes)))),
        Some("") => Ok(Value::Null),
        Some(text) => match text.parse::<f64>().ok().or_else(|| parse_verdict(text).map(f64::from)) {
            Some(number) => Ok(json!(number)),
            None => Err(format!("{:?} is not a number", messages::shorten_quote(text))),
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
