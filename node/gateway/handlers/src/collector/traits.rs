//! Turns the traits of an `identify` call into attributes.
//!
//! Sites send whatever their other destinations need, such as names and e-mail addresses. Attributes are stored
//! readably, and no list of names recognizes all that identify a person, so only declared traits are stored.

use super::unused::UnusedInMessage;
use docent_api::attributes;
use docent_api::collector::UnusedReason;
use docent_types::limits::MAX_ATTRIBUTES;
use docent_types::schema::{AttributeTypes, check_attributes};
use docent_types::user::validate_user_attributes;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// New values of attributes by name. `None` removes an attribute.
pub type AttributeChanges = BTreeMap<String, Option<String>>;

/// Returns the changes that `traits` make, and counts the traits that are left out. `declared` are the schema's
/// attributes of users.
pub(super) fn to_attribute_changes(
    traits: &Map<String, Value>,
    declared: &AttributeTypes,
    unused: &mut UnusedInMessage<'_>,
) -> AttributeChanges {
    let mut reader = TraitReader { declared, unused, changes: AttributeChanges::new() };
    for (name, value) in traits {
        match value {
            Value::Object(parts) => reader.read_declared_parts(name, parts),
            _ if !declared.contains_key(name) => {
                reader.unused.add_named(UnusedReason::PersonalTrait, name);
            }
            _ => reader.read_trait(name, value),
        }
    }
    reader.changes
}

struct TraitReader<'a, 'b> {
    declared: &'a AttributeTypes,
    unused: &'a mut UnusedInMessage<'b>,
    changes: AttributeChanges,
}

impl TraitReader<'_, '_> {
    /// Reads the parts of an object that the schema declares, such as `address_country` for `address.country`.
    fn read_declared_parts(&mut self, name: &str, parts: &Map<String, Value>) {
        let prefix = format!("{name}_");
        let declared = self.declared;
        let mut used_count = 0;
        for declared_name in declared.keys() {
            if let Some(value) = declared_name.strip_prefix(&prefix).and_then(|part_name| parts.get(part_name)) {
                self.read_trait(declared_name, value);
                used_count += 1;
            }
        }
        if used_count < parts.len() {
            self.unused.add_named(UnusedReason::NestedTrait, name);
        }
    }

    fn read_trait(&mut self, name: &str, value: &Value) {
        let text = attributes::from_json(value);
        let is_valid = match &text {
            Some(text) => self.is_valid_attribute(name, text),
            None => value.is_null(),
        };
        if !is_valid {
            self.unused.add_named(UnusedReason::InvalidTrait, name);
        } else if self.changes.len() == MAX_ATTRIBUTES {
            self.unused.add_named(UnusedReason::OverLimit, "traits");
        } else {
            self.changes.insert(name.to_owned(), text);
        }
    }

    fn is_valid_attribute(&self, name: &str, text: &str) -> bool {
        let attribute = BTreeMap::from([(name.to_owned(), text.to_owned())]);
        validate_user_attributes(&attribute).is_ok() && check_attributes(self.declared, &attribute).is_ok()
    }
}
