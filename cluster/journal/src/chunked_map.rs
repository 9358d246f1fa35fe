//! An ordered map from log indexes to values, for indexes that are mostly consecutive.
//!
//! A node indexes hundreds of thousands of log entries. A `BTreeMap` would store every key, and ascending insertions
//! leave its nodes half empty. A queue would not do either, because recovery meets relocated entries out of order.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const CHUNK_LEN: u64 = 64;

/// Stores the values of [`CHUNK_LEN`] consecutive indexes in one array.
#[derive(Debug)]
pub(crate) struct ChunkedMap<V> {
    /// The key is the index divided by [`CHUNK_LEN`]. No chunk is empty.
    chunks: BTreeMap<u64, Box<[Option<V>; CHUNK_LEN as usize]>>,
}

impl<V> Default for ChunkedMap<V> {
    fn default() -> Self {
        ChunkedMap { chunks: BTreeMap::new() }
    }
}

impl<V: Copy> ChunkedMap<V> {
    pub(crate) fn get(&self, index: u64) -> Option<V> {
        let chunk = self.chunks.get(&(index / CHUNK_LEN))?;
        chunk[(index % CHUNK_LEN) as usize]
    }

    /// Stores a value, and returns the one that it replaces.
    pub(crate) fn insert(&mut self, index: u64, value: V) -> Option<V> {
        let chunk = self.chunks.entry(index / CHUNK_LEN).or_insert_with(|| Box::new([None; CHUNK_LEN as usize]));
        chunk[(index % CHUNK_LEN) as usize].replace(value)
    }

    /// Returns the indexes in ascending order, with their values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, V)> {
        self.chunks.iter().flat_map(|(&number, chunk)| {
            let slots = chunk_indexes(number).zip(chunk.iter());
            slots.filter_map(|(index, slot)| slot.map(|value| (index, value)))
        })
    }

    pub(crate) fn first_index(&self) -> Option<u64> {
        self.iter().next().map(|(index, _)| index)
    }

    /// Removes and returns the values in `range`, which must not be empty.
    pub(crate) fn remove_range(&mut self, range: RangeInclusive<u64>) -> Vec<V> {
        let mut removed = Vec::new();
        let mut empty_chunks = Vec::new();
        for (&number, chunk) in self.chunks.range_mut(*range.start() / CHUNK_LEN..=*range.end() / CHUNK_LEN) {
            for (index, slot) in chunk_indexes(number).zip(chunk.iter_mut()) {
                if range.contains(&index)
                    && let Some(value) = slot.take()
                {
                    removed.push(value);
                }
            }
            if chunk.iter().all(Option::is_none) {
                empty_chunks.push(number);
            }
        }
        for number in empty_chunks {
            self.chunks.remove(&number);
        }
        removed
    }
}

fn chunk_indexes(number: u64) -> RangeInclusive<u64> {
    let first = number * CHUNK_LEN;
    let last = first + (CHUNK_LEN - 1);
    first..=last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_ordered_across_chunks_and_emptied_chunks_are_freed() {
        let mut map = ChunkedMap::<u64>::default();
        for index in (100..300).chain(10..100).chain([u64::MAX]) {
            assert_eq!(map.insert(index, index), None);
        }
        assert_eq!(map.remove_range(0..=126), (10..=126).collect::<Vec<u64>>());
        assert_eq!(map.remove_range(129..=u64::MAX), (129..300).chain([u64::MAX]).collect::<Vec<u64>>());
        assert_eq!(map.insert(128, 7), Some(128));
        assert_eq!(map.iter().collect::<Vec<_>>(), [(127, 127), (128, 7)]);
        assert_eq!([map.get(126), map.get(128), map.get(1_000)], [None, Some(7), None]);
        assert_eq!(map.first_index(), Some(127));
        assert_eq!(map.chunks.len(), 2);
    }
}
