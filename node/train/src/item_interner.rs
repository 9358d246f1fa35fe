//! Interns item ids while a worker loads its users. Each id is stored once, however many users reference it, and later
//! steps compare and sort integers instead of strings.
use crate::{MAX_ID_BYTES, SLOTS, TrainError, user_side::ItemKey};
use std::{collections::HashMap, sync::Arc};

/// Assigns numbers to item ids in order of first appearance. Each loading thread has its own interner, because a shared
/// one would be contended at every event.
#[derive(Default)]
pub struct ItemInterner {
    /// The sorted items of an earlier job. Each one's number is its index.
    cached_items: Arc<Vec<ItemKey>>,
    numbers_by_id: HashMap<Arc<str>, u32>,
    /// The items that are not in `cached_items`. Their numbers follow those of the cached items.
    keys: Vec<ItemKey>,
}

impl ItemInterner {
    /// Returns the number of items that were reused from an earlier job.
    pub(crate) fn cached_item_count(&self) -> usize {
        self.cached_items.len()
    }

    /// Creates an interner in which the items of an earlier job keep their numbers, so cached histories stay valid.
    pub(crate) fn with_cached_items(cached_items: Arc<Vec<ItemKey>>) -> Self {
        Self { cached_items, ..Self::default() }
    }

    /// Returns the item's number. `slot` is called only the first time that an id is seen.
    ///
    /// # Errors
    /// [`TrainError::Input`] if the id or slot is out of range, or if there are more than 2^32 items.
    pub fn intern(&mut self, id: &str, slot: impl FnOnce() -> u16) -> Result<u32, TrainError> {
        if let Some(number) = self.numbers_by_id.get(id) {
            return Ok(*number);
        }
        let slot = slot();
        if slot >= SLOTS || id.is_empty() || id.len() > MAX_ID_BYTES {
            return Err(TrainError::Input("a positive's item has a slot or id out of range".into()));
        }
        let cached_index = self.cached_items.binary_search_by(|key| (key.0, &*key.1).cmp(&(slot, id)));
        let (number, id) = match cached_index {
            Ok(index) => (index, self.cached_items[index].1.clone()),
            Err(_) => {
                let id: Arc<str> = Arc::from(id);
                self.keys.push((slot, id.clone()));
                (self.cached_items.len() + self.keys.len() - 1, id)
            }
        };
        let number = u32::try_from(number).map_err(|_| too_many_items())?;
        self.numbers_by_id.insert(id, number);
        Ok(number)
    }

    /// Interns the item that has `number` in `other`, which must not have cached items.
    pub(crate) fn intern_from(&mut self, other: &ItemInterner, number: u32) -> Result<u32, TrainError> {
        let key = other.keys.get(number as usize);
        let (slot, id) = key.ok_or_else(|| TrainError::Input("a positive's item was not interned".into()))?;
        self.intern(id, || *slot)
    }
}

/// Merges the interners of all threads.
///
/// Returns the sorted, distinct item keys and, for each interner, a table from its numbers to indexes into those keys.
/// All interners must share the same cached items, of which only those flagged in `is_used` are retained.
pub(crate) fn merge_sorted(
    interners: Vec<ItemInterner>,
    is_used: &[bool],
) -> Result<(Vec<ItemKey>, Vec<Vec<u32>>), TrainError> {
    let cached_items = interners.first().map(|interner| interner.cached_items.clone()).unwrap_or_default();
    let mut index_tables: Vec<Vec<u32>> =
        interners.iter().map(|interner| vec![0; cached_items.len() + interner.keys.len()]).collect();
    let used = cached_items.iter().enumerate().filter(|(number, _)| is_used.get(*number) == Some(&true));
    // Each entry is (key, interner, number). A cached item has no interner, because its number is the same in all.
    let mut items: Vec<(ItemKey, Option<usize>, usize)> =
        used.map(|(number, key)| (key.clone(), None, number)).collect();
    for (interner_index, interner) in interners.into_iter().enumerate() {
        let numbered = interner.keys.into_iter().enumerate();
        items.extend(numbered.map(|(offset, key)| (key, Some(interner_index), cached_items.len() + offset)));
    }
    // The stable sort is faster here, because the input consists of sorted runs.
    items.sort();
    let mut keys: Vec<ItemKey> = Vec::new();
    for (key, interner_index, number) in items {
        if keys.last() != Some(&key) {
            keys.push(key);
        }
        let key_index = u32::try_from(keys.len() - 1).map_err(|_| too_many_items())?;
        match interner_index {
            Some(interner_index) => index_tables[interner_index][number] = key_index,
            None => index_tables.iter_mut().for_each(|table| table[number] = key_index),
        }
    }
    Ok((keys, index_tables))
}

fn too_many_items() -> TrainError {
    TrainError::Input("this worker's users reference more than 2^32 items".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_has_one_number_and_merged_keys_are_sorted_by_slot_then_id() {
        let mut first = ItemInterner::default();
        let mut second = ItemInterner::default();
        let numbers = [("b", 7), ("a", 7), ("b", 7)].map(|(id, slot)| first.intern(id, || slot).unwrap());
        assert_eq!(numbers, [0, 1, 0]);
        assert_eq!([("c", 3), ("b", 7)].map(|(id, slot)| second.intern(id, || slot).unwrap()), [0, 1]);
        let (keys, index_tables) = merge_sorted(vec![first, second], &[]).unwrap();
        assert_eq!(keys, [(3, "c".into()), (7, "a".into()), (7, "b".into())]);
        assert_eq!(index_tables, [[2, 1], [0, 2]]);
    }

    #[test]
    fn items_of_an_earlier_job_keep_their_numbers_while_they_are_used() {
        let cached_items: Arc<Vec<ItemKey>> = Arc::new(vec![(3, "c".into()), (7, "a".into()), (7, "b".into())]);
        let mut first = ItemInterner::with_cached_items(cached_items.clone());
        let numbers = [("b", 7), ("0", 5), ("b", 7)].map(|(id, slot)| first.intern(id, || slot).unwrap());
        assert_eq!(numbers, [2, 3, 2]);
        let second = ItemInterner::with_cached_items(cached_items.clone());
        let (keys, index_tables) = merge_sorted(vec![first, second], &[true, false, true]).unwrap();
        assert_eq!(keys, [(3, "c".into()), (5, "0".into()), (7, "b".into())]);
        assert_eq!(index_tables, [vec![0, 0, 2, 1], vec![0, 0, 2]]);
    }

    #[test]
    fn an_id_or_slot_out_of_range_is_rejected() {
        let mut interner = ItemInterner::default();
        assert!(interner.intern("", || 1).is_err());
        assert!(interner.intern("i", || SLOTS).is_err());
        assert!(interner.intern(&"i".repeat(MAX_ID_BYTES + 1), || 1).is_err());
    }
}
