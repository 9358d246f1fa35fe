//! The constant that stored keys, hashes and commands contain, and the adapters that keep it there.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A name that is part of the released format and has no other meaning. It is the same in every collection, because
/// collections have separate shards. New types do not need it.
pub const NAMESPACE: &str = "default";

/// Encodes [`NAMESPACE`] before a field. In the packed layout, a pair has the same bytes as two fields.
pub mod after_namespace {
    use super::*;

    /// Writes the namespace and `value`.
    pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        (NAMESPACE, value).serialize(serializer)
    }

    /// Skips the namespace and reads the value.
    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        <(&str, T)>::deserialize(deserializer).map(|(_, value)| value)
    }
}

/// Encodes [`NAMESPACE`] before each id of a set.
pub(crate) mod each_after_namespace {
    use super::*;
    use crate::id::UserId;
    use std::collections::BTreeSet;

    pub(crate) fn serialize<S: Serializer>(ids: &BTreeSet<UserId>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(ids.iter().map(|id| (NAMESPACE, id)))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<UserId>, D::Error> {
        let pairs = Vec::<(&str, UserId)>::deserialize(deserializer)?;
        Ok(pairs.into_iter().map(|(_, id)| id).collect())
    }
}
