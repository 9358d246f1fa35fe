//! Skips the top-level keys of JSON Lines, and the columns of Parquet, that no event needs. Each key is judged once for
//! a file, so that a warehouse's table with many columns costs little more than one with a few.

use crate::file::PartitionColumn;
use crate::json::{JsonObject, MAX_VALUES};
use crate::object_mapper::{CURRENCY_FIELD, EventFormat, ObjectMapper, unused_key_warning};
use crate::warnings::WarningCounter;
use crate::{change_records, columns, consent_columns, ga4};
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use std::collections::{HashMap, HashSet};
use std::fmt;

/// The number of keys that are remembered, and their length. A line with any other key is read whole.
const MAX_KEYS: usize = 10_000;
const MAX_KEY_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyRole {
    Unused,
    /// A field may be taken from the key.
    Used,
    /// The key gives its record an item.
    Item,
    /// The record may have a form in which other keys count, such as a change record.
    Marker,
}

struct KnownKey {
    name: String,
    role: KeyRole,
    /// Set once the key has been skipped.
    warning: Option<WarningCounter>,
}

/// The keys of one file of events.
pub(crate) struct UnusedKeys {
    mapper: ObjectMapper,
    partition: Vec<PartitionColumn>,
    /// Cleared at the first marker, so that the lines of such a file are not parsed twice.
    is_enabled: bool,
    keys: Vec<KnownKey>,
    index_by_name: HashMap<String, usize>,
    /// The indexes of the current record's keys, in its order.
    record_keys: Vec<usize>,
    /// The same for the record before, which mostly predicts the current one.
    previous_keys: Vec<usize>,
}

impl UnusedKeys {
    pub(crate) fn new(mapper: &ObjectMapper, partition: &[PartitionColumn]) -> UnusedKeys {
        UnusedKeys {
            mapper: mapper.clone(),
            partition: partition.to_vec(),
            is_enabled: mapper.event_format != EventFormat::Ga4,
            keys: Vec::new(),
            index_by_name: HashMap::new(),
            record_keys: Vec::new(),
            previous_keys: Vec::new(),
        }
    }

    /// Parses a line without its unused keys, and counts their warnings. Returns `None` if the line has to be parsed
    /// whole, as a malformed one has for its message.
    pub(crate) fn parse_line(&mut self, text: &str) -> Option<JsonObject> {
        // Only a longer line can have too many values.
        if !self.is_enabled || text.len() > MAX_VALUES {
            return None;
        }
        std::mem::swap(&mut self.record_keys, &mut self.previous_keys);
        self.record_keys.clear();
        let mut parser = serde_json::Deserializer::from_str(text);
        let object = (&mut parser).deserialize_map(RecordVisitor(self)).ok()?;
        if parser.end().is_err() || !self.can_skip() {
            return None;
        }
        self.count_skipped();
        Some(object)
    }

    /// Returns the columns to skip in a file whose records all have these `names`.
    pub(crate) fn select_columns<'a>(&mut self, mut names: impl Iterator<Item = &'a str>) -> HashSet<String> {
        self.record_keys.clear();
        if !(self.is_enabled && names.all(|name| self.add_to_record(name).is_some()) && self.can_skip()) {
            self.record_keys.clear();
        }
        let keys = self.record_keys.iter().map(|index| &self.keys[*index]);
        keys.filter(|key| key.role == KeyRole::Unused).map(|key| key.name.clone()).collect()
    }

    /// Counts one line for the warning of each key that the current record has skipped.
    pub(crate) fn count_skipped(&mut self) {
        for index in &self.record_keys {
            let KnownKey { name, role, warning } = &mut self.keys[*index];
            if *role == KeyRole::Unused {
                warning.get_or_insert_with(|| self.mapper.warnings.counter(&unused_key_warning(name))).add(1);
            }
        }
    }

    /// A record without an item is needed whole, because its rejection suggests where the item may be.
    fn can_skip(&self) -> bool {
        let needed_role = if self.mapper.is_mapped("item_id") { KeyRole::Used } else { KeyRole::Item };
        self.record_keys.iter().any(|index| self.keys[*index].role == needed_role)
    }

    /// Notes the next key of the current record, and returns its index, or `None` if the record is needed whole.
    fn add_to_record(&mut self, name: &str) -> Option<usize> {
        let index = match self.previous_keys.get(self.record_keys.len()) {
            Some(index) if self.keys[*index].name == name => *index,
            _ => self.look_up(name)?,
        };
        if self.keys[index].role == KeyRole::Marker {
            self.is_enabled = false;
            return None;
        }
        self.record_keys.push(index);
        Some(index)
    }

    fn look_up(&mut self, name: &str) -> Option<usize> {
        if let Some(index) = self.index_by_name.get(name) {
            return Some(*index);
        }
        let index = self.keys.len();
        if index == MAX_KEYS || name.len() > MAX_KEY_BYTES {
            return None;
        }
        self.keys.push(KnownKey { name: name.to_owned(), role: self.judge(name), warning: None });
        self.index_by_name.insert(name.to_owned(), index);
        Some(index)
    }

    fn judge(&self, key: &str) -> KeyRole {
        if change_records::MARKER_KEYS.contains(&key) || ga4::MARKER_KEYS.contains(&key) {
            return KeyRole::Marker;
        }
        if self.mapper.is_key_mapped(key) {
            return KeyRole::Used;
        }
        if columns::is_item_id_name(key) && !self.mapper.is_mapped("item_id") {
            return KeyRole::Item;
        }
        let name = columns::normalize_name(key);
        let mut synonyms = columns::EVENT_FIELDS.iter().flat_map(|(_, groups)| groups.iter().copied().flatten());
        let is_used = synonyms.any(|synonym| *synonym == name)
            || key == CURRENCY_FIELD
            || consent_columns::is_consent_column(key)
            || self.partition.iter().any(|column| column.name == key);
        if is_used { KeyRole::Used } else { KeyRole::Unused }
    }
}

/// Builds the object of a line from the keys that are not unused.
struct RecordVisitor<'a>(&'a mut UnusedKeys);

impl<'de> Visitor<'de> for RecordVisitor<'_> {
    type Value = JsonObject;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<JsonObject, A::Error> {
        let mut object = JsonObject::new();
        while let Some(index) = entries.next_key_seed(KeyVisitor(self.0))? {
            let key = &self.0.keys[index];
            if key.role == KeyRole::Unused {
                entries.next_value::<IgnoredAny>()?;
            } else {
                object.insert(key.name.clone(), entries.next_value()?);
            }
        }
        Ok(object)
    }
}

/// Reads a key as its index, without copying its text.
struct KeyVisitor<'a>(&'a mut UnusedKeys);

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
    use crate::test_support::owned_pairs;

    #[test]
    fn skipping_keys_changes_no_event_and_no_warning() {
        let lines = [
            r#"{"User ID":"u","sku":"a","colour":"red","rating":4,"currency":"EUR","raw":{"x":[1]},"date":1700000000}"#,
            r#"{"colour":null,"item_id":"b","product":"second name","user_id":"u","consent":true}"#,
            r#"{"user_id":"u","sku":["a","b"],"col\u006fur":"escaped key"}"#,
            r#"{"user_id":"u","basket":[{"id":"a"}],"colour":"no item"}"#,
            r#"{"op":"c","after":{"user_id":"u","sku":"a","basket":[{"id":"a"}]},"source":{"ts_ms":1700000000000}}"#,
        ];
        for (map, expected_skips) in [(&[][..], 3), (&[("item_id", "basket.id"), ("type", "colour")][..], 4)] {
            let [whole, skipping] = [(); 2].map(|()| ObjectMapper { map: owned_pairs(map), ..ObjectMapper::default() });
            let mut unused = UnusedKeys::new(&skipping, &[]);
            let mut skips = 0;
            for line in lines {
                let object = parse_object(line.as_bytes()).unwrap();
                let reduced = unused.parse_line(line);
                skips += usize::from(reduced.is_some());
                assert!(reduced.as_ref().is_none_or(|reduced| !reduced.contains_key("raw")));
                let events = skipping.read_events(reduced.unwrap_or_else(|| object.clone()));
                assert_eq!(events, whole.read_events(object), "{line}");
                assert_eq!(skipping.warnings.counts(), whole.warnings.counts(), "{line}");
            }
            assert_eq!(skips, expected_skips);
        }
    }

    #[test]
    fn a_malformed_line_is_left_to_the_whole_parser() {
        let mapper = ObjectMapper::default();
        let mut unused = UnusedKeys::new(&mapper, &[]);
        for line in [r#"{"item_id":"a","other":[1,}"#, r#"{"item_id":"a","other":1} x"#, "[1]"] {
            assert_eq!(unused.parse_line(line), None, "{line}");
        }
        assert!(mapper.warnings.counts().is_empty());
    }

    #[test]
    fn the_columns_of_an_export_of_google_analytics_are_all_read() {
        let select =
            |names: &[&str]| UnusedKeys::new(&ObjectMapper::default(), &[]).select_columns(names.iter().copied());
        assert_eq!(select(&["user_id", "item_id", "device"]), HashSet::from(["device".to_owned()]));
        assert!(select(&["user_id", "item_id", "device", "user_pseudo_id"]).is_empty());
    }
}
