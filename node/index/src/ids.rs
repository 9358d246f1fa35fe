//! The sorted item ids of a segment, packed into one string. This costs 4 bytes of overhead per id, where an `Arc<str>`
//! would cost 32.

use crate::error::IndexError;
use crate::limits::MAX_ID_BYTES;
use std::sync::{Arc, OnceLock};

/// Item ids in ascending byte order. An id's rank is its row index in the segment.
#[derive(Debug, Default)]
pub(crate) struct SortedIds {
    text: String,
    /// The end offset of each id in `text`.
    ends: Vec<u32>,
    /// Built on the first search within a [`crate::ItemSubset`].
    pub(crate) rows_by_number: OnceLock<Arc<RowsByNumber>>,
}

impl SortedIds {
    /// Packs ids that are already sorted by bytes. Fails on a duplicate, on an id outside 1..=256 bytes, and on more
    /// than 4 GiB of ids.
    pub(crate) fn new<'a>(sorted: impl IntoIterator<Item = &'a str>) -> Result<Self, IndexError> {
        let mut ids = Self::default();
        for id in sorted {
            check_id(id)?;
            if ids.len() > 0 && ids.get(ids.len() - 1) == id {
                return Err(IndexError::DuplicateId { id: id.to_owned() });
            }
            ids.text.push_str(id);
            let end = u32::try_from(ids.text.len())
                .map_err(|_| IndexError::TooManyRows { rows: ids.len(), id_bytes: ids.text.len() })?;
            ids.ends.push(end);
        }
        Ok(ids)
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the id of a row. Panics if the row does not exist.
    pub(crate) fn get(&self, row_index: usize) -> &str {
        let start = if row_index == 0 { 0 } else { self.ends[row_index - 1] as usize };
        &self.text[start..self.ends[row_index] as usize]
    }

    pub(crate) fn row_index(&self, id: &str) -> Option<u32> {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low + (high - low) / 2;
            match self.get(middle).cmp(id) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return u32::try_from(middle).ok(),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        None
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.text.capacity() + self.ends.capacity() * size_of::<u32>()) as u64
    }
}

/// A row index beyond the length of every bitmap, so setting it has no effect.
const NO_ROW: u32 = u32::MAX;

/// Maps the item numbers that the caller assigns to the rows of one segment.
#[derive(Debug)]
pub(crate) struct RowsByNumber {
    /// The row of each item number, or [`NO_ROW`] if the item is not in the segment.
    pub(crate) row_indexes: Vec<u32>,
    /// The rows of the items that had no number when this map was built.
    pub(crate) unnumbered: Vec<u32>,
}

impl RowsByNumber {
    /// Builds the map. `number_of` returns an item's number, or `None` if it has none yet.
    pub(crate) fn new(ids: &SortedIds, number_of: impl Fn(&str) -> Option<u32>) -> RowsByNumber {
        let mut row_indexes = Vec::new();
        let mut unnumbered = Vec::new();
        for row_index in 0..ids.len() as u32 {
            match number_of(ids.get(row_index as usize)).map(|number| number as usize) {
                Some(number) => {
                    row_indexes.resize(row_indexes.len().max(number + 1), NO_ROW);
                    row_indexes[number] = row_index;
                }
                None => unnumbered.push(row_index),
            }
        }
        RowsByNumber { row_indexes, unnumbered }
    }
}

/// Fails if an id is empty or longer than [`MAX_ID_BYTES`].
pub(crate) fn check_id(id: &str) -> Result<(), IndexError> {
    if (1..=MAX_ID_BYTES).contains(&id.len()) { Ok(()) } else { Err(IndexError::InvalidId { bytes: id.len() }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn every_id_is_found_at_its_rank_and_no_other(
            ids in prop::collection::btree_set("[a-cé]{1,4}", 0..40),
            others in prop::collection::vec("[a-cé]{0,4}", 0..20),
        ) {
            let table = SortedIds::new(ids.iter().map(String::as_str)).unwrap();
            for (rank, id) in ids.iter().enumerate() {
                prop_assert_eq!(table.get(rank), id);
                prop_assert_eq!(table.row_index(id), Some(rank as u32));
            }
            let known: BTreeSet<&String> = ids.iter().collect();
            for other in others.iter().filter(|other| !known.contains(other)) {
                prop_assert_eq!(table.row_index(other), None);
            }
        }
    }

    #[test]
    fn a_duplicate_id_is_rejected() {
        assert!(matches!(SortedIds::new(["a", "b", "b"]), Err(IndexError::DuplicateId { id }) if id == "b"));
    }

    #[test]
    fn empty_and_overlong_ids_are_rejected() {
        assert!(matches!(SortedIds::new([""]), Err(IndexError::InvalidId { bytes: 0 })));
        assert!(matches!(SortedIds::new(["x".repeat(257).as_str()]), Err(IndexError::InvalidId { bytes: 257 })));
    }
}
