//! Resolves the top-level keys of JSON Lines, and the columns of Parquet, once for each set of keys and not for each
//! record. Keys that no event needs are skipped, so that a table with many columns costs little more than one with a few.

use crate::columns::{self, EVENT_FIELDS};
use crate::event_cells::{Cell, EventCells, ITEM_ID, field_index};
use crate::file::PartitionColumn;
use crate::json::{JsonObject, MAX_VALUES};
use crate::object_mapper::{CURRENCY_FIELD, EventFormat, NOT_SET, ObjectMapper, unused_key_warning};
use crate::parquet::unreadable_reason;
use crate::row::RejectReason;
use crate::warnings::WarningCounter;
use crate::{change_records, consent_columns, ga4, nested};
use docent_proto::v1::Event;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

/// The number of keys that are remembered, and their length. A line with any other key is read whole.
const MAX_KEYS: usize = 10_000;
const MAX_KEY_BYTES: usize = 256;
/// The number of sets of keys that are remembered.
const MAX_SHAPES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyRole {
    Unused,
    /// A field may be taken from the key.
    Used,
    /// The record may have a form in which other keys count, such as a change record.
    Marker,
}

/// Where the value of a key goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    /// The index among the [`EVENT_FIELDS`].
    Field(usize),
    Currency,
    /// Another key has a better name for the same field.
    Nowhere,
}

/// How the records that have one set of keys are read.
#[derive(Default)]
struct RecordShape {
    /// The keys that are not skipped.
    kept: Vec<(String, Destination)>,
    /// The warnings about the others.
    skipped: Vec<WarningCounter>,
    /// The warnings about the keys whose values go nowhere.
    displaced: Vec<WarningCounter>,
    /// A record without an item is needed whole, because its rejection suggests where the item may be.
    has_item: bool,
    /// Whether each field has a key of its own, and no key has to be checked or looked into.
    is_flat: bool,
    is_rating: bool,
}

/// The keys of one file of events.
#[derive(Default)]
pub(crate) struct EventKeys {
    pub(crate) mapper: ObjectMapper,
    partition: Vec<PartitionColumn>,
    /// Set at the first marker, so that the lines of such a file are not parsed twice.
    has_markers: bool,
    keys: Vec<(String, KeyRole)>,
    index_by_name: HashMap<String, usize>,
    shapes: HashMap<Vec<usize>, Arc<RecordShape>>,
    /// The indexes of the keys of the record that is being parsed, in its order.
    record_keys: Vec<usize>,
    /// The same for the latest whole record, which mostly predicts the next one, and its shape.
    shape_keys: Vec<usize>,
    shape: Arc<RecordShape>,
    /// The values of the latest record's keys that are not skipped.
    pub(crate) values: Vec<Value>,
}

impl EventKeys {
    pub(crate) fn new(mapper: ObjectMapper, partition: &[PartitionColumn]) -> EventKeys {
        EventKeys { mapper, partition: partition.to_vec(), ..EventKeys::default() }
    }

    /// Parses a line without its unused keys. Returns false if the line has to be parsed whole, as a malformed one has
    /// for its message.
    pub(crate) fn parse_line(&mut self, text: &str) -> bool {
        // Only a longer line can have too many values.
        if self.needs_whole_records() || text.len() > MAX_VALUES {
            return false;
        }
        self.record_keys.clear();
        self.values.clear();
        let mut parser = serde_json::Deserializer::from_str(text);
        (&mut parser).deserialize_map(RecordVisitor(self)).is_ok() && parser.end().is_ok() && self.finish_record()
    }

    /// Prepares for a file whose records all have these `names`. Returns false if they are needed whole.
    pub(crate) fn select_columns(&mut self, names: &[String]) -> bool {
        self.record_keys.clear();
        !self.needs_whole_records()
            && names.iter().all(|name| self.add_to_record(name).is_some())
            && self.finish_record()
    }

    /// Returns the keys of the latest record that are not skipped.
    pub(crate) fn kept_keys(&self) -> HashSet<&str> {
        self.shape.kept.iter().map(|(key, _)| key.as_str()).collect()
    }

    /// Returns the key of the latest record that holds a field as a whole.
    pub(crate) fn key_of(&self, field: &str) -> Option<&str> {
        let destination = Destination::Field(field_index(field)?);
        self.shape.kept.iter().find(|(_, own)| *own == destination).map(|(key, _)| key.as_str())
    }

    /// Completes the latest record, and returns it as an object unless it is exactly one plain event. Otherwise
    /// [`EventKeys::read_event`] reads it.
    pub(crate) fn take_unless_plain(&mut self) -> Option<JsonObject> {
        let EventKeys { shape, values, .. } = self;
        shape.skipped.iter().for_each(|warning| warning.add(1));
        for column in &self.partition {
            if values.len() < shape.kept.len() && shape.kept[values.len()].0 == column.name {
                values.push(column.value.clone().into());
            }
        }
        let mut pairs = shape.kept.iter().zip(values.iter());
        let needs_object = |((_, destination), value): (&(String, Destination), &Value)| {
            let is_nested = value.is_array() || value.is_object();
            match destination {
                Destination::Field(ITEM_ID) => is_nested || value == NOT_SET,
                _ => is_nested && unreadable_reason(value).is_some(),
            }
        };
        let is_plain = shape.is_flat && !pairs.any(needs_object);
        (!is_plain).then(|| shape.kept.iter().map(|(key, _)| key.clone()).zip(values.drain(..)).collect())
    }

    /// Converts the latest record as [`ObjectMapper::convert_event`] does.
    pub(crate) fn read_event(&mut self) -> Result<Event, RejectReason> {
        self.shape.displaced.iter().for_each(|warning| warning.add(1));
        let mut cells = EventCells::default();
        let mut currency = None;
        for ((_, destination), value) in self.shape.kept.iter().zip(&mut self.values) {
            match destination {
                Destination::Field(index) => cells[*index] = Cell::Typed(value),
                Destination::Currency => currency = self.mapper.read_currency(value),
                Destination::Nowhere => {}
            }
        }
        self.mapper.convert_event(&mut cells, currency)
    }

    /// Returns true if the value of the latest record is a rating.
    pub(crate) fn is_rating(&self) -> bool {
        self.shape.is_rating
    }

    fn needs_whole_records(&self) -> bool {
        self.has_markers || self.mapper.event_format == EventFormat::Ga4
    }

    /// Notes the next key of the current record, and returns its index, or `None` if the record is needed whole.
    fn add_to_record(&mut self, name: &str) -> Option<usize> {
        let index = match self.shape_keys.get(self.record_keys.len()) {
            Some(index) if self.keys[*index].0 == name => *index,
            _ => self.look_up(name)?,
        };
        self.has_markers |= self.keys[index].1 == KeyRole::Marker;
        self.record_keys.push(index);
        (!self.has_markers).then_some(index)
    }

    fn look_up(&mut self, name: &str) -> Option<usize> {
        if let Some(index) = self.index_by_name.get(name) {
            return Some(*index);
        }
        let index = self.keys.len();
        if index == MAX_KEYS || name.len() > MAX_KEY_BYTES {
            return None;
        }
        self.keys.push((name.to_owned(), self.judge(name)));
        self.index_by_name.insert(name.to_owned(), index);
        Some(index)
    }

    fn judge(&self, key: &str) -> KeyRole {
        if change_records::MARKER_KEYS.contains(&key) || ga4::MARKER_KEYS.contains(&key) {
            return KeyRole::Marker;
        }
        let is_used = self.mapper.is_key_mapped(key)
            || columns::is_synonym(&EVENT_FIELDS, key)
            || key == CURRENCY_FIELD
            || consent_columns::is_consent_column(key)
            || self.partition.iter().any(|column| column.name == key);
        if is_used { KeyRole::Used } else { KeyRole::Unused }
    }

    /// Finds the shape of the current record, and returns true if its unused keys can be skipped.
    fn finish_record(&mut self) -> bool {
        if self.record_keys != self.shape_keys {
            if self.shapes.len() == MAX_SHAPES {
                self.shapes.clear();
            }
            self.shape = self.shapes.get(&self.record_keys).cloned().unwrap_or_else(|| Arc::new(self.resolve_shape()));
            self.shapes.insert(self.record_keys.clone(), self.shape.clone());
            self.shape_keys.clone_from(&self.record_keys);
        }
        self.shape.has_item
    }

    fn resolve_shape(&self) -> RecordShape {
        let mapper = &self.mapper;
        let warning = |key: &str| mapper.warnings.counter(&unused_key_warning(key));
        let mut shape = RecordShape { is_flat: true, ..RecordShape::default() };
        let mut kept = Vec::new();
        for (key, role) in self.record_keys.iter().map(|index| &self.keys[*index]) {
            if *role == KeyRole::Unused {
                shape.skipped.push(warning(key));
            } else {
                kept.push(key);
            }
        }
        for column in &self.partition {
            if !kept.contains(&&column.name) {
                kept.push(&column.name);
            }
        }
        let sources = mapper.source_keys(kept.iter().map(|key| ((*key).clone(), Value::Null)).collect(), &EVENT_FIELDS);
        for key in kept {
            let mut fields = sources.iter().filter(|(_, source)| source == key).map(|(field, _)| field.as_str());
            let field = fields.next();
            let index = field.and_then(field_index);
            let is_looked_into = mapper.map.iter().any(|(_, path)| path != key && nested::starts_with_key(path, key));
            shape.is_flat &= fields.next().is_none() && !is_looked_into && !consent_columns::is_consent_column(key);
            shape.has_item |= index == Some(ITEM_ID) || (mapper.is_mapped("item_id") && mapper.is_key_mapped(key));
            shape.is_rating |= field == Some("value") && mapper.is_rating_key(key);
            let destination = match index {
                Some(index) => Destination::Field(index),
                None if key == CURRENCY_FIELD => Destination::Currency,
                None => {
                    shape.displaced.push(warning(key));
                    Destination::Nowhere
                }
            };
            shape.kept.push((key.clone(), destination));
        }
        shape
    }
}

/// Collects the values of a line's keys that are not unused.
struct RecordVisitor<'a>(&'a mut EventKeys);

impl<'de> Visitor<'de> for RecordVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(index) = entries.next_key_seed(KeyVisitor(self.0))? {
            if self.0.keys[index].1 == KeyRole::Unused {
                entries.next_value::<IgnoredAny>()?;
            } else {
                self.0.values.push(entries.next_value()?);
            }
        }
        Ok(())
    }
}

/// Reads a key as its index, without copying its text.
struct KeyVisitor<'a>(&'a mut EventKeys);

impl<'de> DeserializeSeed<'de> for KeyVisitor<'_> {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<usize, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for KeyVisitor<'_> {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<usize, E> {
        self.0.add_to_record(name).ok_or_else(|| E::custom("the record is needed whole"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::parse_object;
    use crate::object_mapper::MappedEvent;
    use crate::test_support::owned_pairs;

    #[test]
    fn skipping_keys_changes_no_event_and_no_warning() {
        let lines = [
            r#"{"User ID":"u","sku":"a","colour":"red","rating":4,"currency":"EUR","raw":{"x":[1]},"date":1700000000}"#,
            r#"{"colour":null,"item_id":"b","product":"second name","user_id":"u","consent":true}"#,
            r#"{"colour":null,"item_id":"b","product":"second name","user_id":7,"currency":"gold"}"#,
            r#"{"colour":null,"item_id":"(not set)","product":"second name","user_id":7,"currency":"gold"}"#,
            r#"{"user_id":"u","sku":["a","b"],"col\u006fur":"escaped key"}"#,
            r#"{"user_id":"u","basket":[{"id":"a"}],"colour":"no item"}"#,
            r#"{"op":"c","after":{"user_id":"u","sku":"a","basket":[{"id":"a"}]},"source":{"ts_ms":1700000000000}}"#,
        ];
        for (map, expected_skips) in [(&[][..], 5), (&[("item_id", "basket.id"), ("type", "colour")][..], 6)] {
            let [whole, skipping] = [(); 2].map(|()| ObjectMapper { map: owned_pairs(map), ..ObjectMapper::default() });
            let mut keys = EventKeys::new(skipping.clone(), &[]);
            let mut skips = 0;
            for line in lines {
                let object = parse_object(line.as_bytes()).unwrap();
                let is_skipping = keys.parse_line(line);
                skips += usize::from(is_skipping);
                assert!(!is_skipping || keys.values.iter().all(|value| value.get("x").is_none()));
                let events = match if is_skipping { keys.take_unless_plain() } else { Some(object.clone()) } {
                    None => {
                        let event = keys.read_event();
                        vec![event.map(|event| MappedEvent { event, is_rating: keys.is_rating(), element: None })]
                    }
                    Some(reduced) => skipping.read_events(reduced),
                };
                assert_eq!(events, whole.read_events(object), "{line}");
                assert_eq!(skipping.warnings.counts(), whole.warnings.counts(), "{line}");
            }
            assert_eq!(skips, expected_skips);
        }
    }

    #[test]
    fn a_malformed_line_is_left_to_the_whole_parser() {
        let mut keys = EventKeys::new(ObjectMapper::default(), &[]);
        for line in [r#"{"item_id":"a","other":[1,}"#, r#"{"item_id":"a","other":1} x"#, "[1]"] {
            assert!(!keys.parse_line(line), "{line}");
        }
        assert!(keys.mapper.warnings.counts().is_empty());
    }

    #[test]
    fn the_columns_of_an_export_of_google_analytics_are_all_read() {
        let names = ["user_id", "item_id", "device", "user_pseudo_id"].map(str::to_owned);
        let [mut plain, mut export] = [(); 2].map(|()| EventKeys::new(ObjectMapper::default(), &[]));
        assert!(plain.select_columns(&names[..3]));
        assert_eq!(plain.kept_keys(), HashSet::from(["user_id", "item_id"]));
        assert!(!export.select_columns(&names));
    }
}
