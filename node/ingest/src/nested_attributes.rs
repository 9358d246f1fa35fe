//! Turns the nested values of an item or a user into attributes.
//!
//! `{"size": {"width": 30}}` gives `size.width`, and `{"specs": [{"name": "Colour", "value": "red"}]}` gives `colour`.
//! Nobody has asked for these attributes by name, so one that exceeds a limit is left out with a warning, and does not
//! reject its record.

use crate::feeds::attribute_name;
use crate::json::{self, JsonObject};
use crate::messages::shorten_quote;
use crate::parquet::unreadable_reason;
use crate::warnings::ImportWarnings;
use docent_types::import::MAX_REMOVED_FIELDS;
use docent_types::limits::{MAX_ATTRIBUTES, MAX_NAME_BYTES, MAX_TEXT_BYTES};
use docent_types::schema::attribute::TAG_SEPARATOR;
use serde_json::Value;
use std::collections::BTreeMap;

/// The keys of the name and of the value in an element of a list of attributes, in order of preference.
const NAME_KEYS: [&str; 6] = ["attribute_code", "name", "Name", "key", "Key", "code"];
const VALUE_KEYS: [&str; 5] = ["value", "Value", "values", "option", "options"];

/// Adds the leaves of the `nested` values to `attributes`, in which null stands for a removal. Attributes that are
/// there already take precedence.
pub(crate) fn add_nested(attributes: &mut JsonObject, nested: Vec<(String, Value)>, warnings: &ImportWarnings) {
    let value_count = attributes.values().filter(|value| !value.is_null()).count();
    let mut collector = AttributeCollector { attributes, value_count, warnings };
    for (key, value) in nested {
        collector.visit(key, &value);
    }
}

struct AttributeCollector<'a> {
    attributes: &'a mut JsonObject,
    /// The number of attributes that are not removals.
    value_count: usize,
    warnings: &'a ImportWarnings,
}

impl AttributeCollector<'_> {
    fn visit(&mut self, path: String, value: &Value) {
        if !(1..=MAX_NAME_BYTES).contains(&path.len()) {
            self.warn(&shorten_quote(&path), &format!("its name must have 1 to {MAX_NAME_BYTES} bytes"));
        } else if let Some(reason) = unreadable_reason(value) {
            self.warn(&path, reason);
        } else if let Value::Object(object) = value {
            for (key, inner) in object {
                self.visit(format!("{path}.{key}"), inner);
            }
        } else if value.is_null() {
            self.insert(path, String::new());
        } else if let Some(text) = json::attribute_text(value) {
            self.insert(path, text);
        } else if let Some(values_by_name) = group_by_name(value) {
            for (name, values) in values_by_name {
                self.visit_named(name, &values);
            }
        } else {
            self.warn(&path, "it is not a single value, nor a list of names and values");
        }
    }

    /// Adds the values that a list has for one name. Several become tags.
    fn visit_named(&mut self, name: String, values: &[&Value]) {
        let texts: Option<Vec<String>> = values.iter().copied().map(json::attribute_text).collect();
        match texts {
            Some(texts) => self.visit(name, &texts.join(&TAG_SEPARATOR.to_string()).into()),
            None => values.iter().for_each(|value| self.visit(name.clone(), value)),
        }
    }

    /// Sets an attribute, or removes it if `text` is empty.
    fn insert(&mut self, name: String, text: String) {
        if self.attributes.contains_key(&name) {
            self.warn(&name, "it is nested, and another field has the same name");
        } else if text.len() > MAX_TEXT_BYTES {
            self.warn(&name, &format!("it has more than {MAX_TEXT_BYTES} bytes"));
        } else if text.is_empty() && self.attributes.len() < MAX_REMOVED_FIELDS {
            self.attributes.insert(name, Value::Null);
        } else if !text.is_empty() && self.value_count < MAX_ATTRIBUTES {
            self.value_count += 1;
            self.attributes.insert(name, text.into());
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object_mapper::ObjectMapper;
    use crate::row::check_item;
    use serde_json::json;

    #[test]
    fn nested_keys_and_lists_of_names_and_values_become_attributes() {
        let record = json!({"id": 1, "price": 5, "size": {"box": {"width": 30}, "depth": null},
            "attributes": [{"name": "Shoe size", "options": ["38", "39"]}, {"name": "Price", "value": "low"}],
            "specs": [{"key": "colour", "value": "red"}, {"key": "colour", "value": "blue"}]});
        let mapper = ObjectMapper::default();
        let update = mapper.read_item(record.as_object().unwrap().clone()).unwrap();
        let expected = json!({"price": "5", "size.box.width": "30", "shoe_size": "38|39", "colour": "red|blue"});
        assert_eq!(json!(update.record.attributes), expected);
        assert_eq!(update.removed_attributes, ["size.depth"]);
        assert_eq!(mapper.warnings.counts().len(), 1);
    }

    #[test]
    fn nested_values_beyond_the_limits_neither_reject_the_item_nor_displace_its_own_keys() {
        let details: JsonObject = (0..70).map(|number| (format!("k{number}"), json!(number))).collect();
        let record = json!({"id": 1, "a": {"long": "x".repeat(3_000), "n".repeat(70): 1}, "details": details, "z": 1});
        let mapper = ObjectMapper::default();
        let item = mapper.read_item(record.as_object().unwrap().clone()).unwrap().record;
        check_item(&item).unwrap();
        assert_eq!(item.attributes["z"], "1");
        assert_eq!(mapper.warnings.counts().len(), 9);
    }
}
