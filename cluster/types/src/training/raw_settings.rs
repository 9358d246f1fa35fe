//! Training settings as clients send and receive them: one flat map.

use super::{ALGORITHM_KEY, FromValue, TrainSettings};
use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;

/// The maximum number of keys in a request. No algorithm has even a quarter as many.
const MAX_KEYS: usize = 256;

/// The value of a setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SettingValue {
    Flag(bool),
    Integer(u64),
    Number(f64),
    Text(String),
}

impl fmt::Display for SettingValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingValue::Flag(flag) => flag.fmt(f),
            SettingValue::Integer(integer) => integer.fmt(f),
            SettingValue::Number(number) => number.fmt(f),
            SettingValue::Text(text) => text.fmt(f),
        }
    }
}

/// Unvalidated settings by key, both the algorithm's and the common ones. In JSON they are an object, in which `null`
/// is the same as an absent key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RawSettings(pub BTreeMap<String, SettingValue>);

impl RawSettings {
    /// Adds or replaces one setting.
    #[must_use]
    pub fn with(mut self, key: &str, value: SettingValue) -> RawSettings {
        self.0.insert(key.to_owned(), value);
        self
    }

    /// Returns a setting if it is present and has type `T`.
    pub fn get<T: FromValue>(&self, key: &str) -> Option<T> {
        T::from_value(self.0.get(key))
    }

    /// Returns true if a setting is explicitly 0.
    pub fn is_zero(&self, key: &str) -> bool {
        self.get(key) == Some(0u64) || self.get(key) == Some(0f64)
    }
}

impl From<&TrainSettings> for RawSettings {
    fn from(settings: &TrainSettings) -> RawSettings {
        let TrainSettings { algorithm, seed, holdout, split, data_limits, refit, activate, imports: _ } =
            settings.clone();
        let mut settings = RawSettings(algorithm.values)
            .with(ALGORITHM_KEY, SettingValue::Text(algorithm.name))
            .with("seed", SettingValue::Integer(seed))
            .with("holdout", SettingValue::Number(holdout))
            .with("split", SettingValue::Text(split.name().to_owned()))
            .with("min_positives", SettingValue::Integer(data_limits.min_positives.into()))
            .with("history_max", SettingValue::Integer(data_limits.history_max.into()))
            .with("refit", SettingValue::Flag(refit))
            .with("activate", SettingValue::Flag(activate));
        if let Some(items_max) = data_limits.items_max {
            settings.0.insert("items_max".to_owned(), SettingValue::Integer(items_max));
        }
        settings
    }
}

/// A value without its tag, as JSON has it. `serde(untagged)` would buffer a whole array before rejecting it.
struct UntaggedValue(SettingValue);

impl Serialize for UntaggedValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            SettingValue::Flag(flag) => flag.serialize(serializer),
            SettingValue::Integer(integer) => integer.serialize(serializer),
            SettingValue::Number(number) => number.serialize(serializer),
            SettingValue::Text(text) => text.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for UntaggedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<UntaggedValue, D::Error> {
        struct ScalarVisitor;
        impl Visitor<'_> for ScalarVisitor {
            type Value = SettingValue;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number, a string, true or false")
            }
            fn visit_bool<E>(self, flag: bool) -> Result<SettingValue, E> {
                Ok(SettingValue::Flag(flag))
            }
            fn visit_u64<E>(self, integer: u64) -> Result<SettingValue, E> {
                Ok(SettingValue::Integer(integer))
            }
            fn visit_i64<E>(self, signed: i64) -> Result<SettingValue, E> {
                Ok(signed.try_into().map_or(SettingValue::Number(signed as f64), SettingValue::Integer))
            }
            fn visit_f64<E>(self, number: f64) -> Result<SettingValue, E> {
                Ok(SettingValue::Number(number))
            }
            fn visit_str<E>(self, text: &str) -> Result<SettingValue, E> {
                Ok(SettingValue::Text(text.to_owned()))
            }
        }
        deserializer.deserialize_any(ScalarVisitor).map(UntaggedValue)
    }
}

impl Serialize for RawSettings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, UntaggedValue(value.clone()))))
    }
}

impl<'de> Deserialize<'de> for RawSettings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RawSettings, D::Error> {
        struct SettingsVisitor;
        impl<'de> Visitor<'de> for SettingsVisitor {
            type Value = RawSettings;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object of settings")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawSettings, A::Error> {
                let mut values = BTreeMap::new();
                while let Some((key, value)) = map.next_entry::<String, Option<UntaggedValue>>()? {
                    if values.contains_key(&key) {
                        return Err(de::Error::custom(format_args!("duplicate field `{key:.64}`")));
                    }
                    if values.len() == MAX_KEYS {
                        return Err(de::Error::custom(format_args!("more than {MAX_KEYS} settings")));
                    }
                    values.extend(value.map(|UntaggedValue(value)| (key, value)));
                }
                Ok(RawSettings(values))
            }
        }
        deserializer.deserialize_map(SettingsVisitor)
    }
}
