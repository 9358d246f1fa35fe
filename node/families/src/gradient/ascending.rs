//! Places of rows as keys of a request: ascending, so that each travels as its difference to the one before, mostly in a byte.
use serde::{Deserialize, Deserializer, Serializer, de};

/// For `#[serde(with)]`. Numbers that do not ascend are refused by who reads them.
///
/// # Errors
/// The serializer's.
pub(crate) fn serialize<S: Serializer>(places: &[u32], serializer: S) -> Result<S::Ok, S::Error> {
    let mut before = 0;
    serializer.collect_seq(places.iter().map(|place| place.wrapping_sub(std::mem::replace(&mut before, *place))))
}

/// Decodes a delta-encoded, strictly increasing list, for `#[serde(with)]`.
///
/// # Errors
/// The deserializer's, and for numbers that do not ascend or are beyond 32 bits.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u32>, D::Error> {
    let mut places = Vec::<u32>::deserialize(deserializer)?;
    let mut before: Option<u32> = None;
    for place in &mut places {
        let next = match before {
            Some(before) if *place > 0 => before.checked_add(*place),
            Some(_) => None,
            None => Some(*place),
        };
        *place = next.ok_or_else(|| de::Error::custom("places do not ascend"))?;
        before = next;
    }
    Ok(places)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Keys(#[serde(with = "super")] Vec<u32>);

    proptest! {
        #[test]
        fn places_come_back_in_about_a_byte_each(places in prop::collection::btree_set(0u32..2_000, 0..500)) {
            let keys = Keys(places.into_iter().collect());
            let bytes = postcard::to_stdvec(&keys).unwrap();
            // Of 2,000 at most 15 differences are above 127.
            prop_assert!(bytes.len() <= 2 + keys.0.len() + 15);
            prop_assert_eq!(postcard::from_bytes::<Keys>(&bytes).unwrap(), keys);
        }

        #[test]
        fn any_bytes_are_ascending_places_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(keys) = postcard::from_bytes::<Keys>(&bytes) {
                prop_assert!(keys.0.windows(2).all(|pair| pair[0] < pair[1]));
            }
        }
    }

    #[test]
    fn what_does_not_ascend_is_refused() {
        for places in [vec![3, 3], vec![4, 2], vec![1, 7, 0]] {
            let bytes = postcard::to_stdvec(&Keys(places.clone())).unwrap();
            assert!(postcard::from_bytes::<Keys>(&bytes).is_err(), "{places:?}");
        }
    }
}
