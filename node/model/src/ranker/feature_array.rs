//! Encodes one feature vector, for use with `#[serde(with)]`. Serde itself supports arrays of at most 32 values.

use super::{FEATURE_COUNT, FeatureVector};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(super) fn serialize<S: Serializer>(features: &FeatureVector, serializer: S) -> Result<S::Ok, S::Error> {
    features[..].serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<FeatureVector, D::Error> {
    let values = Vec::<f32>::deserialize(deserializer)?;
    let count = values.len();
    values.try_into().map_err(|_| D::Error::custom(format!("expected {FEATURE_COUNT} features, found {count}")))
}
