//! Delta encoding for ascending lists of row indexes. With postcard's varints, most indexes take one byte.
use serde::{Deserialize, Deserializer, Serializer, de};

/// Encodes a strictly increasing list as differences, for `#[serde(with)]`. The order is checked only by the decoder.
///
/// # Errors
/// Returns the serializer's error.
pub(crate) fn serialize<S: Serializer>(indexes: &[u32], serializer: S) -> Result<S::Ok, S::Error> {
    let mut previous = 0;
    serializer.collect_seq(indexes.iter().map(|index| index.wrapping_sub(std::mem::replace(&mut previous, *index))))
}

/// Decodes a delta-encoded, strictly increasing list, for `#[serde(with)]`.
///
/// # Errors
/// Returns the deserializer's error, or an error if the list is not strictly increasing or overflows 32 bits.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u32>, D::Error> {
    let mut indexes = Vec::<u32>::deserialize(deserializer)?;
    let mut previous: Option<u32> = None;
    for index in &mut indexes {
        let next = match previous {
            Some(previous) if *index > 0 => previous.checked_add(*index),
            Some(_) => None,
            None => Some(*index),
        };
        *index = next.ok_or_else(|| de::Error::custom("row indexes are not strictly increasing"))?;
        previous = next;
    }
    Ok(indexes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Keys(#[serde(with = "super")] Vec<u32>);

    proptest! {
        #[test]
        fn indexes_round_trip_in_about_one_byte_each(indexes in prop::collection::btree_set(0u32..2_000, 0..500)) {
            let keys = Keys(indexes.into_iter().collect());
            let bytes = postcard::to_vec(&keys).unwrap();
            // Below 2,000, at most 15 differences can exceed 127.
            prop_assert!(bytes.len() <= 2 + keys.0.len() + 15);
            prop_assert_eq!(postcard::from_bytes::<Keys>(&bytes).unwrap(), keys);
        }

        #[test]
        fn decoded_indexes_are_always_ascending(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(keys) = postcard::from_bytes::<Keys>(&bytes) {
                prop_assert!(keys.0.windows(2).all(|pair| pair[0] < pair[1]));
            }
        }
    }

    #[test]
    fn indexes_that_do_not_ascend_are_rejected() {
        for indexes in [vec![3, 3], vec![4, 2], vec![1, 7, 0]] {
            let bytes = postcard::to_vec(&Keys(indexes.clone())).unwrap();
            assert!(postcard::from_bytes::<Keys>(&bytes).is_err(), "{indexes:?}");
        }
    }
}
