//! Settings as clients give and read them: one flat map.

use super::{ALGORITHM, FromValue, Split, TrainSettings};
use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;

/// Most keys of a request; no family has a quarter of them.
const KEYS_MAX: usize = 256;

/// The value of a setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    Flag(bool),
    Whole(u64),
    Number(f64),
    Text(String),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Flag(flag) => flag.fmt(f),
            Value::Whole(whole) => whole.fmt(f),
            Value::Number(number) => number.fmt(f),
            Value::Text(text) => text.fmt(f),
        }
    }
}

/// Unchecked settings by key, the family's and the shared ones side by side. In JSON an object, in which `null` is the same as no key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GivenSettings(pub BTreeMap<String, Value>);

impl GivenSettings {
    /// The same settings with one more.
    #[must_use]
    pub fn with(mut self, key: &str, value: Value) -> GivenSettings {
        self.0.insert(key.to_owned(), value);
        self
    }

    /// A setting, if it is there and of this type.
    pub fn get<T: FromValue>(&self, key: &str) -> Option<T> {
        T::from_value(self.0.get(key))
    }

    /// Whether a setting is given as 0.
    pub fn is_zero(&self, key: &str) -> bool {
        self.get(key) == Some(0u64) || self.get(key) == Some(0f64)
    }
}

impl From<&TrainSettings> for GivenSettings {
    fn from(settings: &TrainSettings) -> GivenSettings {
        let TrainSettings { algorithm, seed, holdout, split, admission, refit, activate } = settings.clone();
        let mut given = GivenSettings(algorithm.values)
            .with(ALGORITHM, Value::Text(algorithm.name))
            .with("seed", Value::Whole(seed))
            .with("holdout", Value::Number(holdout))
            .with("split", Value::Text(if split == Split::Time { "time" } else { "random" }.to_owned()))
            .with("min_positives", Value::Whole(admission.min_positives.into()))
            .with("history_max", Value::Whole(admission.history_max.into()))
            .with("refit", Value::Flag(refit))
            .with("activate", Value::Flag(activate));
        given.0.extend(admission.items_max.map(|items| ("items_max".to_owned(), Value::Whole(items))));
        given
    }
}

/// A value without its tag, as JSON has it. `serde(untagged)` would buffer a whole array before refusing it.
struct Plain(Value);

impl Serialize for Plain {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Value::Flag(flag) => flag.serialize(serializer),
            Value::Whole(whole) => whole.serialize(serializer),
            Value::Number(number) => number.serialize(serializer),
            Value::Text(text) => text.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Plain {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Plain, D::Error> {
        struct Scalar;
        impl Visitor<'_> for Scalar {
            type Value = Value;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number, a string, true or false")
            }
            fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
                Ok(Value::Flag(flag))
            }
            fn visit_u64<E>(self, whole: u64) -> Result<Value, E> {
                Ok(Value::Whole(whole))
            }
            fn visit_i64<E>(self, signed: i64) -> Result<Value, E> {
                Ok(signed.try_into().map_or(Value::Number(signed as f64), Value::Whole))
            }
            fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
                Ok(Value::Number(number))
            }
            fn visit_str<E>(self, text: &str) -> Result<Value, E> {
                Ok(Value::Text(text.to_owned()))
            }
        }
        deserializer.deserialize_any(Scalar).map(Plain)
    }
}

impl Serialize for GivenSettings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, Plain(value.clone()))))
    }
}

impl<'de> Deserialize<'de> for GivenSettings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<GivenSettings, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = GivenSettings;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object of settings")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<GivenSettings, A::Error> {
                let mut values = BTreeMap::new();
                while let Some((key, value)) = map.next_entry::<String, Option<Plain>>()? {
                    if values.contains_key(&key) {
                        return Err(de::Error::custom(format_args!("duplicate field `{key:.64}`")));
                    }
                    if values.len() == KEYS_MAX {
                        return Err(de::Error::custom(format_args!("more than {KEYS_MAX} settings")));
                    }
                    values.extend(value.map(|Plain(value)| (key, value)));
                }
                Ok(GivenSettings(values))
            }
        }
        deserializer.deserialize_map(Object)
    }
}
