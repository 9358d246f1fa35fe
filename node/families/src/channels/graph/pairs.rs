//! A compact encoding of sparse item-item matrices, used for co-occurrence counts and for neighbour weights.
use docent_train::TrainError;
use serde::{Serialize, de::DeserializeOwned};

/// Sparse rows as (source item, entries), where an entry is (target item, value). Both levels ascend by item number.
pub(crate) type SparseLists<T> = Vec<(u32, Vec<(u32, T)>)>;

/// Encodes sparse rows. Item numbers are delta-encoded as varints, so most take one byte.
pub(crate) fn encode<T: Serialize + Copy>(lists: &SparseLists<T>) -> Result<Vec<u8>, TrainError> {
    let mut rows = Vec::with_capacity(lists.len());
    let mut previous_row = 0;
    for (row, entries) in lists {
        let mut deltas = Vec::with_capacity(entries.len());
        let mut previous_item = 0;
        for (item, value) in entries {
            deltas.push((item - previous_item, *value));
            previous_item = *item;
        }
        rows.push((row - previous_row, deltas));
        previous_row = *row;
    }
    postcard::to_stdvec(&rows).map_err(|error| TrainError::Internal(error.to_string()))
}

/// Decodes rows from `node`, and checks that all item numbers are strictly ascending and below `item_count`.
pub(crate) fn decode<T: DeserializeOwned>(
    node: u64,
    bytes: &[u8],
    item_count: usize,
) -> Result<SparseLists<T>, TrainError> {
    let malformed = || TrainError::Malformed { node, reason: "invalid sparse item lists".to_owned() };
    let mut lists: SparseLists<T> = match postcard::take_from_bytes(bytes) {
        Ok((lists, [])) => lists,
        _ => return Err(malformed()),
    };
    let mut previous_row = None;
    for (row, entries) in &mut lists {
        *row = apply_delta(previous_row, *row, item_count).ok_or_else(malformed)?;
        previous_row = Some(*row);
        let mut previous_item = None;
        for (item, _) in entries {
            *item = apply_delta(previous_item, *item, item_count).ok_or_else(malformed)?;
            previous_item = Some(*item);
        }
    }
    Ok(lists)
}

/// Returns `previous + delta`, or `None` unless that is greater than `previous` and below `item_count`.
fn apply_delta(previous: Option<u32>, delta: u32, item_count: usize) -> Option<u32> {
    let number = match previous {
        Some(previous) if delta > 0 => previous.checked_add(delta)?,
        Some(_) => return None,
        None => delta,
    };
    ((number as usize) < item_count).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn lists_round_trip(
            lists in prop::collection::btree_map(0u32..500, prop::collection::btree_map(0u32..500, any::<u64>(), 0..9), 0..9),
        ) {
            let lists: SparseLists<u64> =
                lists.into_iter().map(|(row, entries)| (row, entries.into_iter().collect())).collect();
            let bytes = encode(&lists).unwrap();
            prop_assert_eq!(&decode::<u64>(1, &bytes, 500).unwrap(), &lists);
            let highest = lists.iter().flat_map(|(row, entries)| entries.iter().map(|(at, _)| *at).chain([*row])).max();
            if let Some(highest) = highest {
                prop_assert!(
                    decode::<u64>(1, &bytes, highest as usize).is_err(),
                    "an item number beyond the last item is rejected"
                );
            }
        }

        #[test]
        fn no_bytes_make_the_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode::<u64>(1, &bytes, 100);
            let _ = decode::<f32>(1, &bytes, usize::MAX);
        }
    }

    #[test]
    fn a_duplicate_entry_is_rejected() {
        let twice = postcard::to_stdvec(&vec![(3u32, vec![(1u32, 5u64), (0, 5)])]).unwrap();
        assert!(decode::<u64>(1, &twice, 10).is_err());
    }
}
