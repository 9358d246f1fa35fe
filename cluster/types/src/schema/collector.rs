//! The `[collector]` table of the schema, which maps the events of Segment's and RudderStack's SDKs to event types.

use super::MAX_TYPES;
use crate::error::{Error, Result};
use crate::event;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum length of a tracked event's name, and of a path to one of its properties.
pub const MAX_TRACKED_NAME_BYTES: usize = 200;

/// Mappings by the name of the tracked event, such as `Video Played`. They take precedence over the built-in mappings
/// of e-commerce events.
pub type CollectorMappings = BTreeMap<String, CollectorMapping>;

/// How the collector turns one kind of tracked event into events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CollectorMapping {
    /// The type of the stored events. Without one, the tracked event is ignored on purpose.
    #[serde(default, rename = "type")]
    pub event_type: Option<String>,
    /// The path of the item's id within `properties`, with dots between its keys. A path that leads through a list,
    /// such as `products.product_id`, makes one event of each element. By default the e-commerce properties are used.
    #[serde(default)]
    pub item: Option<String>,
    /// The path of the event's value within `properties`.
    #[serde(default)]
    pub value: Option<String>,
}

impl CollectorMapping {
    fn validate(&self) -> Result<()> {
        if let Some(event_type) = &self.event_type {
            event::validate_name("type", event_type)?;
        }
        for (field, path) in [("item", &self.item), ("value", &self.value)] {
            let Some(path) = path else { continue };
            if self.event_type.is_none() {
                return Err(Error::invalid("type", format!("a mapping that has `{field}` needs a type")));
            }
            if path.len() > MAX_TRACKED_NAME_BYTES || path.split('.').any(str::is_empty) {
                let message = format!(
                    "{field} must be a path of at most {MAX_TRACKED_NAME_BYTES} bytes, such as products.product_id"
                );
                return Err(Error::invalid(field, message));
            }
        }
        Ok(())
    }
}

impl fmt::Display for CollectorMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(event_type) = &self.event_type else { return write!(f, "ignored") };
        write!(f, "type {event_type}")?;
        if let Some(item) = &self.item {
            write!(f, ", item from {item}")?;
        }
        if let Some(value) = &self.value {
            write!(f, ", value from {value}")?;
        }
        Ok(())
    }
}

/// Returns the form in which the names of tracked events are compared: in lower case, and with letters and digits only.
/// `Product Viewed`, `product_viewed` and `productViewed` are the same event.
pub fn normalize_event_name(name: &str) -> String {
    name.chars().filter(|character| character.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Checks the mappings of a schema.
pub(super) fn validate(mappings: &CollectorMappings) -> Result<()> {
    if mappings.len() > MAX_TYPES {
        let message = format!("collector has {} entries; at most {MAX_TYPES} are allowed", mappings.len());
        return Err(Error::invalid("collector", message));
    }
    let mut names_by_normal_form = BTreeMap::new();
    for (name, mapping) in mappings {
        let normal_form = normalize_event_name(name);
        if normal_form.is_empty() || name.len() > MAX_TRACKED_NAME_BYTES {
            let message = format!(
                "the name of a tracked event needs a letter or a digit, and has at most {MAX_TRACKED_NAME_BYTES} bytes"
            );
            return Err(Error::invalid("collector", message));
        }
        if let Some(other) = names_by_normal_form.insert(normal_form, name) {
            let message = format!("{other:?} and {name:?} differ only in case or punctuation; keep one of them");
            return Err(Error::invalid("collector", message));
        }
        mapping.validate().map_err(|error| error.with_field_prefix(&format!("collector.{name}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected_field(entries: &[(&str, Option<&str>, Option<&str>)]) -> Option<String> {
        let mut mappings = CollectorMappings::new();
        for (name, event_type, item) in entries {
            let event_type = event_type.map(str::to_owned);
            let mapping = CollectorMapping { event_type, item: item.map(str::to_owned), value: None };
            mappings.insert((*name).to_owned(), mapping);
        }
        validate(&mappings).err().and_then(|error| error.field)
    }

    #[test]
    fn an_invalid_mapping_is_rejected_with_its_field() {
        assert_eq!(rejected_field(&[("Video Played", Some("play"), Some("video.id")), ("Ping", None, None)]), None);
        assert_eq!(rejected_field(&[("Played", Some("play"), Some("video..id"))]).unwrap(), "collector.Played.item");
        assert_eq!(rejected_field(&[("Played", None, Some("video"))]).unwrap(), "collector.Played.type");
        assert_eq!(rejected_field(&[("--", None, None)]).unwrap(), "collector");
    }

    #[test]
    fn two_spellings_of_one_event_cannot_both_be_mapped() {
        assert_eq!(rejected_field(&[("Video Played", None, None), ("video_played", None, None)]).unwrap(), "collector");
    }
}
