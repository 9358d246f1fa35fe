//! Parses read-only fields, such as a user's event count.
//!
//! A client may send these fields back with the rest of an object. They have no effect in a request, so a value of the
//! wrong type is ignored rather than rejected.

use docent_types::limits::MAX_BATCH_SIZE;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;

/// Parses a non-negative integer. Any other value gives `None`.
pub(crate) fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(match ReadOnlyValue::deserialize(deserializer)? {
        ReadOnlyValue::Number(number) => Some(number),
        _ => None,
    })
}

/// Parses a boolean. Any other value gives `None`.
pub(crate) fn flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    Ok(match ReadOnlyValue::deserialize(deserializer)? {
        ReadOnlyValue::Flag(flag) => Some(flag),
        _ => None,
    })
}

/// Parses a string. Any other value gives `None`.
pub(crate) fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(match ReadOnlyValue::deserialize(deserializer)? {
        ReadOnlyValue::Text(text) => Some(text),
        _ => None,
    })
}

/// Parses the first [`MAX_BATCH_SIZE`] strings of a list. Any other value gives an empty list.
pub(crate) fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(match ReadOnlyValue::deserialize(deserializer)? {
        ReadOnlyValue::Texts(texts) => texts,
        _ => Vec::new(),
    })
}

enum ReadOnlyValue {
    Flag(bool),
    Number(u64),
    Text(String),
    Texts(Vec<String>),
    Other,
}

impl<'de> Deserialize<'de> for ReadOnlyValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ReadOnlyValue, D::Error> {
        deserializer.deserialize_any(ReadOnlyValueVisitor)
    }
}

struct ReadOnlyValueVisitor;

impl<'de> Visitor<'de> for ReadOnlyValueVisitor {
    type Value = ReadOnlyValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    fn visit_bool<E>(self, flag: bool) -> Result<ReadOnlyValue, E> {
        Ok(ReadOnlyValue::Flag(flag))
    }

    fn visit_u64<E>(self, number: u64) -> Result<ReadOnlyValue, E> {
        Ok(ReadOnlyValue::Number(number))
    }

    fn visit_i64<E>(self, _: i64) -> Result<ReadOnlyValue, E> {
        Ok(ReadOnlyValue::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<ReadOnlyValue, E> {
        Ok(ReadOnlyValue::Other)
    }

    fn visit_str<E>(self, text: &str) -> Result<ReadOnlyValue, E> {
        Ok(ReadOnlyValue::Text(text.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<ReadOnlyValue, E> {
        Ok(ReadOnlyValue::Other)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<ReadOnlyValue, A::Error> {
        let mut texts = Vec::new();
        while let Some(entry) = entries.next_element()? {
            match entry {
                ReadOnlyValue::Text(text) if texts.len() < MAX_BATCH_SIZE => texts.push(text),
                _ => {}
            }
        }
        Ok(ReadOnlyValue::Texts(texts))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<ReadOnlyValue, A::Error> {
        while entries.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(ReadOnlyValue::Other)
    }
}

#[cfg(test)]
mod tests {
    use crate::items::Item;
    use crate::users::User;

    #[test]
    fn read_only_fields_are_parsed_but_never_rejected() {
        let user: User =
            serde_json::from_str(r#"{"events": 3, "merged_into": "ann", "merged": ["v1", "v2"]}"#).unwrap();
        assert_eq!((user.events, user.merged_into.as_deref(), user.merged.len()), (Some(3), Some("ann"), 2));
        let item: Item = serde_json::from_str(r#"{"events": 3, "is_taken_down": true}"#).unwrap();
        assert_eq!((item.events, item.is_taken_down), (Some(3), Some(true)));
        for odd in ["null", "-1", "0.5", "{\"a\": [1]}", "[[1], {\"a\": \"b\"}]"] {
            let json = format!("{{\"events\": {odd}, \"merged_into\": {odd}, \"merged\": {odd}}}");
            assert_eq!(serde_json::from_str::<User>(&json).unwrap(), User::default(), "{json}");
            let json = format!("{{\"events\": {odd}, \"is_taken_down\": {odd}}}");
            assert_eq!(serde_json::from_str::<Item>(&json).unwrap(), Item::default(), "{json}");
        }
    }
}
