//! Parses lists in request bodies with a length limit.
//!
//! A decoded entry takes many times the size of its JSON, so parsing stops as soon as a list is too long.

use docent_types::limits::MAX_BATCH_SIZE;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::marker::PhantomData;

/// Parses a list of at most [`MAX_BATCH_SIZE`] entries.
pub(crate) fn bounded<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(ListVisitor(PhantomData))
}

/// Parses a bounded list that may be omitted or `null`.
pub(crate) fn optional<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<T>>, D::Error> {
    Ok(Option::<BoundedList<T>>::deserialize(deserializer)?.map(|list| list.0))
}

/// Parses a bounded list in a partial update, where `Some(None)` represents `null`.
pub(crate) fn change<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Option<Vec<T>>>, D::Error> {
    optional(deserializer).map(Some)
}

struct BoundedList<T>(Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for BoundedList<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        bounded(deserializer).map(BoundedList)
    }
}

struct ListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(entry) = entries.next_element()? {
            if list.len() == MAX_BATCH_SIZE {
                return Err(A::Error::custom(format!("there are more than {MAX_BATCH_SIZE}; send smaller batches")));
            }
            list.push(entry);
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use crate::items::ItemChange;
    use crate::users::User;
    use docent_types::limits::MAX_BATCH_SIZE;

    #[test]
    fn lists_longer_than_a_batch_are_rejected() {
        let list = |entries: usize| format!("[{}]", vec![r#""a""#; entries].join(","));
        for entries in [MAX_BATCH_SIZE, MAX_BATCH_SIZE + 1] {
            let blocks = serde_json::from_str::<User>(&format!(r#"{{"blocks":{}}}"#, list(entries)));
            let categories = serde_json::from_str::<ItemChange>(&format!(r#"{{"categories":{}}}"#, list(entries)));
            assert_eq!((blocks.is_ok(), categories.is_ok()), (entries == MAX_BATCH_SIZE, entries == MAX_BATCH_SIZE));
        }
        assert_eq!(serde_json::from_str::<ItemChange>(r#"{"categories":null}"#).unwrap().categories, Some(None));
    }
}
