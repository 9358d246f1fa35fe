//! JSON objects in anybody's words: `--map` and common names say which key is which field, as in a delimited file.

use crate::import::columns::{self, Known};
use crate::import::remarks::Remarks;
use crate::import::row::Reason;
use crate::import::things;
use crate::import::time::{self, Times};
use crate::json::read;
use docent_proto::v1::{Event, Item, User};
use serde_json::{Map, Value, json};

type Object = Map<String, Value>;

/// Reads objects of one file.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// `field -> key`; a key of an inner object is written with dots: `user.id`.
    pub map: Vec<(String, String)>,
    pub times: Times,
    /// Keys that are not used.
    pub remarks: Remarks,
}

impl Objects {
    /// An event, and whether its value is an opinion by the name of its key.
    ///
    /// # Errors
    /// The field at fault.
    pub fn event(&self, line: &[u8]) -> Result<(Event, bool), Reason> {
        let mut found = self.fields(line, &columns::EVENT, &[])?;
        let is_rating = found.key("value").is_some_and(|key| columns::is_rating(key, self.is_mapped("value")));
        found.change("value", |value| match value.as_str().map(str::trim) {
            None => Ok(value),
            Some("") => Ok(Value::Null),
            Some(text) => text
                .parse::<f64>()
                .map(|number| json!(number))
                .map_err(|_| format!("{:?} is not a number", time::clip(text))),
        })?;
        found.change("timestamp", |value| self.time(value))?;
        found.rest.keys().for_each(|key| self.remarks.note(format!("the field {key} is not used")));
        Ok((read::event_of(found.ours)?, is_rating))
    }

    /// An item; keys that mean no field become attributes.
    ///
    /// # Errors
    /// The field at fault.
    pub fn item(&self, line: &[u8]) -> Result<Item, Reason> {
        let mut found = self.fields(
            line,
            &columns::ITEM,
            &["published_ms", "available_from_ms", "expires_ms", "is_taken_down", "events", "attributes"],
        )?;
        found.change("published", |value| {
            match value.as_i64().and_then(|year| i16::try_from(year).ok()).and_then(time::year) {
                Some(year) => Ok(json!(year)),
                None => self.time(value),
            }
        })?;
        for field in ["available_from", "expires_at"] {
            found.change(field, |value| self.time(value))?;
        }
        found.change("is_taken_down", |value| match &value {
            Value::String(text) => things::flag(text).map(Value::Bool).map_err(|reason| reason.message),
            Value::Number(number) => Ok(json!(number.as_f64() != Some(0.0))),
            _ => Ok(value),
        })?;
        found.change("categories", |value| Ok(texts(value)))?;
        for field in ["title", "description"] {
            found.change(field, |value| Ok(text(value)))?;
        }
        found.attributes(&self.remarks);
        read::item_of(found.ours)
    }

    /// A user; keys that mean no field become attributes.
    ///
    /// # Errors
    /// The field at fault.
    pub fn user(&self, line: &[u8]) -> Result<User, Reason> {
        let mut found = self.fields(
            line,
            &columns::USER,
            &["consent", "blocks", "events", "attributes", "merged_into", "merged", "last_erased_ms"],
        )?;
        // Others may call something else so.
        let is_ours = |key: &str, value: &Value| if key == "merged" { value.is_array() } else { value.is_string() };
        for key in ["merged_into", "merged"] {
            if let Some(value) = found.ours.remove(key) {
                let into = if is_ours(key, &value) { &mut found.ours } else { &mut found.rest };
                into.insert(key.to_owned(), value);
            }
        }
        found.attributes(&self.remarks);
        read::user_of(found.ours)
    }

    fn is_mapped(&self, field: &str) -> bool {
        self.map.iter().any(|(mapped, _)| mapped == field)
    }

    fn time(&self, value: Value) -> Result<Value, String> {
        match &value {
            Value::Number(number) => self.times.parse(&number.to_string()).map(|ms| json!(ms)),
            Value::String(text) if !text.trim().is_empty() => self.times.parse(text).map(|ms| json!(ms)),
            Value::String(_) => Ok(Value::Null),
            _ => Ok(value),
        }
    }

    /// Sorts the keys of a line into fields and the rest. Keys of `own` are as our exports write them.
    fn fields(&self, line: &[u8], known: &[Known], own: &[&str]) -> Result<Found, Reason> {
        let mut rest = read::object(line)?;
        let mut ours: Object = own.iter().filter_map(|key| rest.remove_entry(*key)).collect();
        let mut keys = Vec::new();
        for (field, key) in &self.map {
            if let Some(value) = take(&mut rest, key) {
                ours.insert(field.clone(), value);
                keys.push((field.clone(), key.clone()));
            }
        }
        for (field, synonyms) in known.iter().filter(|(field, _)| !self.is_mapped(field)) {
            let named = |name: &str| rest.keys().find(|key| columns::normal(key) == name).cloned();
            let key = if rest.contains_key(*field) {
                Some((*field).to_owned())
            } else {
                synonyms.iter().copied().flatten().find_map(|name| named(name))
            };
            if let Some((key, value)) = key.and_then(|key| rest.remove_entry(&key)) {
                ours.insert((*field).to_owned(), value);
                keys.push(((*field).to_owned(), key));
            }
        }
        Ok(Found { ours, rest, keys })
    }
}

/// The keys of one object.
struct Found {
    /// By our names.
    ours: Object,
    rest: Object,
    /// Each field's key in the file.
    keys: Vec<(String, String)>,
}

impl Found {
    fn key(&self, field: &str) -> Option<&str> {
        self.keys.iter().find(|(name, _)| name == field).map(|(_, key)| key.as_str())
    }

    fn change(&mut self, field: &str, change: impl FnOnce(Value) -> Result<Value, String>) -> Result<(), Reason> {
        if let Some(value) = self.ours.remove(field) {
            let value = change(value).map_err(|why| Reason::of(field, why))?;
            self.ours.insert(field.to_owned(), value);
        }
        Ok(())
    }

    /// Turns the remaining string, number and boolean fields into attributes.
    fn attributes(&mut self, remarks: &Remarks) {
        let mut attributes = match self.ours.remove("attributes") {
            Some(Value::Object(attributes)) => attributes,
            // Not ours to judge: the reader names it.
            Some(other) => return drop(self.ours.insert("attributes".to_owned(), other)),
            None => Object::new(),
        };
        for (key, value) in std::mem::take(&mut self.rest) {
            match value {
                Value::Null => {}
                Value::String(_) | Value::Number(_) | Value::Bool(_) => drop(attributes.entry(key).or_insert(value)),
                Value::Array(_) if read::joined(&value).is_some() => drop(attributes.entry(key).or_insert(value)),
                Value::Array(_) | Value::Object(_) => {
                    remarks.note(format!("the field {key} is not used: it is not a single value"))
                }
            }
        }
        self.ours.insert("attributes".to_owned(), Value::Object(attributes));
    }
}

/// Takes a key, or one of an inner object.
fn take(object: &mut Object, path: &str) -> Option<Value> {
    if let Some(value) = object.remove(path) {
        return Some(value);
    }
    let (key, rest) = path.split_once('.')?;
    take(object.get_mut(key)?.as_object_mut()?, rest)
}

/// Numbers as text, and a list of texts as lines.
fn text(value: Value) -> Value {
    match value {
        Value::Number(number) => json!(number.to_string()),
        Value::Array(lines) if lines.iter().all(Value::is_string) => {
            json!(lines.iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n"))
        }
        other => other,
    }
}

/// One text as a list, separated by `|` as in a delimited file; lists of lists as one.
fn texts(value: Value) -> Value {
    match value {
        Value::String(text) => {
            json!(text.split('|').map(str::trim).filter(|name| !name.is_empty()).collect::<Vec<_>>())
        }
        Value::Array(values) => {
            let inner = values.into_iter().flat_map(|value| match value {
                Value::Array(inner) => inner,
                other => vec![other],
            });
            Value::Array(inner.collect())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(map: &[(&str, &str)]) -> Objects {
        let map = map.iter().map(|(field, key)| ((*field).to_owned(), (*key).to_owned())).collect();
        Objects { map, ..Objects::default() }
    }

    #[test]
    fn a_review_in_others_words_is_an_event_and_what_is_left_is_told() {
        let line = br#"{"rating":"5.0","title":"Good","asin":"B1","parent_asin":"B0","user_id":"j1","timestamp":1600000000,"ok":true}"#;
        let objects = objects(&[]);
        let (event, is_rating) = objects.event(line).unwrap();
        assert_eq!((event.user_id.as_str(), event.item_id.as_str(), event.value), ("j1", "B0", Some(5.0)));
        assert_eq!((event.timestamp_ms, is_rating), (Some(1_600_000_000_000), true));
        let told: Vec<String> = objects.remarks.all().into_keys().collect();
        assert_eq!(told, ["the field asin is not used", "the field ok is not used", "the field title is not used"]);
    }

    #[test]
    fn a_map_reaches_into_objects_and_wins() {
        let objects = objects(&[("user_id", "who.id"), ("item_id", "what")]);
        let (event, is_rating) = objects.event(br#"{"user_id":"no","who":{"id":7},"what":"x","price":3}"#).unwrap();
        assert_eq!((event.user_id.as_str(), event.item_id.as_str(), is_rating), ("7", "x", false));
        assert_eq!(objects.event(b"{}").unwrap_err().field.as_deref(), Some("user_id"));
    }

    #[test]
    fn what_means_no_field_of_an_item_is_an_attribute() {
        let line = br#"{"parent_asin":"B0","title":"Lamp","categories":[["Home","Light"]],"price":9.5,"images":[{}],"year":1999}"#;
        let objects = objects(&[]);
        let item = objects.item(line).unwrap();
        assert_eq!((item.item_id.as_str(), item.categories.len(), item.attributes["price"].as_str()), ("B0", 2, "9.5"));
        assert_eq!(item.published_ms, time::year(1999));
        assert_eq!(objects.remarks.all().len(), 1);
    }
}
