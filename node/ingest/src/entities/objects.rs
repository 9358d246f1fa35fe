//! Reads the values of items and users from JSON objects, and from the change records of a database.
//!
//! `{"size": {"width": 30}}` gives `size.width`, and `{"specs": [{"name": "Colour", "value": "red"}]}` gives `colour`.
//! Nobody has asked for these attributes by name, so one that exceeds a limit is left out with a warning, and does not
//! reject its record.

use super::updates::is_status_of_publication;
use super::{AttributeValues, CONTENT_FIELDS, EntityBuilder, EntityRow, EntityRowReader, EntityValues};
use super::{EntityReadOptions, Origin, ReadableEntity};
use crate::catalog::{CollectionAttributes, attribute_name};
use crate::change_records::{self, is_change_record};
use crate::detection::ReadingPlan;
use crate::error::Result;
use crate::json::{self, JsonObject};
use crate::messages::shorten_quote;
use crate::names;
use crate::object_mapper::ObjectMapper;
use crate::object_reader::ObjectReader;
use crate::parquet::unreadable_reason;
use crate::row::{RejectReason, SourceRow};
use crate::warnings::ImportWarnings;
use docent_types::import::MAX_REMOVED_FIELDS;
use docent_types::limits::{MAX_ATTRIBUTE_BYTES, MAX_ATTRIBUTES, MAX_NAME_BYTES};
use docent_types::store_row::STORE_CODE;
use serde_json::Value;
use std::collections::BTreeMap;
use std::marker::PhantomData;

/// The keys of the name and of the value in an element of a list of attributes, in order of preference.
const NAME_KEYS: [&str; 6] = ["attribute_code", "name", "Name", "key", "Key", "code"];
const VALUE_KEYS: [&str; 5] = ["value", "Value", "values", "option", "options"];

/// The objects of a JSON Lines or Parquet file.
pub(super) struct ObjectRows<T> {
    objects: ObjectReader,
    mapper: ObjectMapper,
    entity: PhantomData<fn() -> T>,
}

impl<T> ObjectRows<T> {
    pub(super) fn new(objects: ObjectReader, mapper: ObjectMapper) -> ObjectRows<T> {
        ObjectRows { objects, mapper, entity: PhantomData }
    }
}

impl<T: ReadableEntity> EntityRowReader for ObjectRows<T> {
    fn next_row(&mut self) -> Result<Option<EntityRow>> {
        let Some(SourceRow { line, record }) = self.objects.next_object()? else { return Ok(None) };
        Ok(Some(EntityRow::new(line, record.and_then(|object| self.mapper.read_values::<T>(object, None)))))
    }
}

impl ObjectMapper {
    /// Returns the builder for records of which there is no sample.
    pub(crate) fn entity_builder<T: ReadableEntity>(&self, collection: CollectionAttributes) -> EntityBuilder<T> {
        let timestamp_parser = self.timestamp_parser.clone();
        let options = EntityReadOptions { timestamp_parser, collection, ..EntityReadOptions::default() };
        EntityBuilder::new(&options, &ReadingPlan::from_map(&self.map), self.warnings.clone())
    }

    /// Separates an object, or the row of a change record, into fields and attributes.
    ///
    /// A stream passes its `collection`, because no sample has chosen its columns. The title and the categories are
    /// then also found under their rarer names, except those that the collection has as attributes.
    pub(crate) fn read_values<T: ReadableEntity>(
        &self,
        object: JsonObject,
        collection: Option<&CollectionAttributes>,
    ) -> Result<EntityValues, RejectReason> {
        if !is_change_record(&object) {
            return self.read_row::<T>(object, collection);
        }
        let change = change_records::read_row(&object, self)?;
        Ok(EntityValues { is_deleted: change.is_deleted, ..change.mapper.read_row::<T>(change.row, collection)? })
    }

    fn read_row<T: ReadableEntity>(
        &self,
        object: JsonObject,
        collection: Option<&CollectionAttributes>,
    ) -> Result<EntityValues, RejectReason> {
        let mapped = self.map_fields(object, T::FIELDS, T::EXPORT_KEYS)?;
        let published_key = mapped.source_key("published").map(str::to_owned);
        let (mut fields, mut unmapped) = (mapped.fields, mapped.unmapped);
        if let Some(key) = published_key
            && fields.get("published").is_some_and(|value| is_status_of_publication("published", &key, value))
        {
            unmapped.extend(fields.remove("published").map(|status| (key, status)));
        }
        // In a file from another system these keys may be ordinary attributes. A Parquet export has every column in
        // every row, with null for a user who is not merged.
        for (key, has_export_type) in
            [("merged_into", Value::is_string as fn(&Value) -> bool), ("merged", Value::is_array)]
        {
            let is_exported =
                |value: &Value| has_export_type(value) || (value.is_null() && fields.contains_key("consent"));
            if fields.get(key).is_some_and(|value| !is_exported(value)) {
                unmapped.extend(fields.remove_entry(key));
            }
        }
        let mut values = EntityValues::default();
        // If the mapped key of a store is missing, its code is empty, so that the row does not change the catalog.
        if T::NOUN == "item" && !CONTENT_FIELDS.iter().any(|field| fields.contains_key(*field)) {
            let code = unmapped.remove(STORE_CODE).map(|code| json::attribute_text(&code).unwrap_or_default());
            values.store_code = code.or_else(|| self.is_mapped("attributes.store_code").then(String::new));
        }
        if let Some(collection) = collection.filter(|_| T::NOUN == "item" && values.store_code.is_none()) {
            for (field, usual_names) in [("title", names::TITLE), ("categories", names::CATEGORY)] {
                if fields.contains_key(field) || self.is_mapped(field) {
                    continue;
                }
                let keys = unmapped.iter().filter(|(key, value)| !collection.has(key) && !value.is_object());
                let keys: BTreeMap<String, String> =
                    keys.map(|(key, _)| (names::spell_out(key), key.clone())).collect();
                let best = usual_names.split(' ').find_map(|name| keys.get(name));
                fields.extend(best.and_then(|key| unmapped.remove(key)).map(|value| (field.to_owned(), value)));
            }
        }

        let mut nested = Vec::new();
        match fields.remove("attributes") {
            Some(Value::Object(own)) => {
                values.origin = if unmapped.is_empty() { Origin::Api } else { Origin::Table };
                values.attributes.extend(own.keys().map(|name| (name.clone(), None)));
                let texts = json::read_string_map("attributes", own.into())?;
                values.attributes.extend(texts.into_iter().map(|(name, text)| (name, Some(text))));
            }
            Some(Value::Array(list)) if list.iter().all(Value::is_object) => {
                nested.push(("attributes".into(), list.into()))
            }
            // Anything else rejects the record.
            other => fields.extend(other.map(|value| ("attributes".to_owned(), value))),
        }
        for (key, value) in unmapped {
            match json::attribute_text(&value) {
                None if !value.is_null() => nested.push((key, value)),
                text => drop(values.attributes.entry(key).or_insert(text.filter(|text| !text.is_empty()))),
            }
        }
        let value_count = values.attributes.values().flatten().count();
        let mut collector =
            NestedAttributes { attributes: &mut values.attributes, value_count, warnings: &self.warnings };
        for (key, value) in nested {
            collector.visit(key, &value);
        }
        Ok(EntityValues { fields, ..values })
    }
}

/// Adds the leaves of nested values to a record's attributes. Those that are there already take precedence.
struct NestedAttributes<'a> {
    attributes: &'a mut AttributeValues,
    /// The number of attributes that are not removals.
    value_count: usize,
    warnings: &'a ImportWarnings,
}

impl NestedAttributes<'_> {
    fn visit(&mut self, path: String, value: &Value) {
        if !(1..=MAX_NAME_BYTES).contains(&path.len()) {
            self.warn(&shorten_quote(&path), &format!("its name must have 1 to {MAX_NAME_BYTES} bytes"));
        } else if let Some(reason) = unreadable_reason(value) {
            self.warn(&path, reason);
        } else if let Value::Object(object) = value {
            for (key, inner) in object {
                self.visit(format!("{path}.{key}"), inner);
            }
        } else if let Some(text) = json::attribute_text(value).or(value.is_null().then(String::new)) {
            self.insert(path, text);
        } else if let Some(values_by_name) = group_by_name(value) {
            for (name, values) in values_by_name {
                // Several values of one name become tags.
                match values.iter().copied().map(json::attribute_text).collect::<Option<Vec<_>>>() {
                    Some(texts) => self.visit(name, &texts.join("|").into()),
                    None => values.iter().for_each(|value| self.visit(name.clone(), value)),
                }
            }
        } else {
            self.warn(&path, "it is not a single value, nor a list of names and values");
        }
    }

    /// Sets an attribute, or removes it if `text` is empty.
    fn insert(&mut self, name: String, text: String) {
        if self.attributes.contains_key(&name) {
            self.warn(&name, "it is nested, and another field has the same name");
        } else if text.len() > MAX_ATTRIBUTE_BYTES {
            self.warn(&name, &format!("it has more than {MAX_ATTRIBUTE_BYTES} bytes"));
        } else if text.is_empty() && self.attributes.len() < MAX_REMOVED_FIELDS {
            self.attributes.insert(name, None);
        } else if !text.is_empty() && self.value_count < MAX_ATTRIBUTES {
            self.value_count += 1;
            self.attributes.insert(name, Some(text));
        } else {
            self.warn(&name, &format!("a record has at most {MAX_ATTRIBUTES} attributes"));
        }
    }

    fn warn(&self, name: &str, reason: &str) {
        self.warnings.record(format!("the field {name} is not used: {reason}"));
    }
}

/// Returns the values of a list of names and values by the name of their attribute, or `None` for any other value.
fn group_by_name(list: &Value) -> Option<BTreeMap<String, Vec<&Value>>> {
    let mut values_by_name: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for element in list.as_array()? {
        let name = NAME_KEYS.iter().find_map(|key| element.get(key)?.as_str())?;
        let value = VALUE_KEYS.iter().find_map(|key| element.get(key))?;
        values_by_name.entry(attribute_name(name)).or_default().push(value);
    }
    Some(values_by_name)
}
