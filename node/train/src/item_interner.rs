//! Numbers for item ids while a host's users are read: an id is kept once, however many users touched it, and what follows compares and
//! sorts numbers.
use crate::{MAX_ID_BYTES, SLOTS, TrainError, user_side::ItemKey};
use std::{collections::HashMap, sync::Arc};

/// Gives numbers to item ids, in the order in which they come. Each thread that reads has one of its own: what threads share they wait for,
/// a cache line at a time, at every event.
#[derive(Default)]
pub struct ItemInterner {
    /// Items of an earlier job, sorted; their numbers are their places.
    cached_items: Arc<Vec<ItemKey>>,
    numbers_by_id: HashMap<Arc<str>, u32>,
    /// By number, those of `earlier` left out.
    keys: Vec<ItemKey>,
}

impl ItemInterner {
    /// Number of earlier items that have numbers.
    pub(crate) fn cached_item_count(&self) -> usize {
        self.cached_items.len()
    }

    /// Numbers that go on after those of an earlier job's items, which stay valid.
    pub(crate) fn with_cached_items(earlier: Arc<Vec<ItemKey>>) -> Self {
        Self { cached_items: earlier, ..Self::default() }
    }

    /// The number of an item, the same one each time; `slot` is asked for that of one that is new.
    ///
    /// # Errors
    /// [`TrainError::Input`] for an id or a slot out of range, and beyond 2^32 items.
    pub fn intern(&mut self, id: &str, slot: impl FnOnce() -> u16) -> Result<u32, TrainError> {
        if let Some(number) = self.numbers_by_id.get(id) {
            return Ok(*number);
        }
        let slot = slot();
        if slot >= SLOTS || id.is_empty() || id.len() > MAX_ID_BYTES {
            return Err(TrainError::Input("a positive's item has a slot or id out of range".into()));
        }
        let (number, id) = match self.cached_items.binary_search_by(|(s, earlier)| (*s, &**earlier).cmp(&(slot, id))) {
            Ok(place) => (place, self.cached_items[place].1.clone()),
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
}

/// The keys of all numbered items in the order of everything, and for each of `all` the place of each number among them. All go on after the
/// same earlier items, of which those count that `is_used` says by number.
pub(crate) fn merge_sorted(
    all: Vec<ItemInterner>,
    is_used: &[bool],
) -> Result<(Vec<ItemKey>, Vec<Vec<u32>>), TrainError> {
    let earlier = all.first().map(|numbers| numbers.cached_items.clone()).unwrap_or_default();
    let mut places: Vec<Vec<u32>> = all.iter().map(|numbers| vec![0; earlier.len() + numbers.keys.len()]).collect();
    let used = earlier.iter().enumerate().filter(|(number, _)| is_used.get(*number) == Some(&true));
    // With who numbered it; all have the same number for an earlier one.
    let mut items: Vec<(ItemKey, Option<usize>, usize)> =
        used.map(|(number, key)| (key.clone(), None, number)).collect();
    for (from, numbers) in all.into_iter().enumerate() {
        let numbered = numbers.keys.into_iter().enumerate();
        items.extend(numbered.map(|(at, key)| (key, Some(from), earlier.len() + at)));
    }
    // Stable, because it finds out what is in order already.
    items.sort();
    let mut keys: Vec<ItemKey> = Vec::new();
    for (key, from, number) in items {
        if keys.last() != Some(&key) {
            keys.push(key);
        }
        let place = u32::try_from(keys.len() - 1).map_err(|_| too_many_items())?;
        match from {
            Some(from) => places[from][number] = place,
            None => places.iter_mut().for_each(|places| places[number] = place),
        }
    }
    Ok((keys, places))
}

fn too_many_items() -> TrainError {
    TrainError::Input("this host's users touch more than 2^32 items".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_has_one_number_and_places_are_by_slot_then_id() {
        let (mut first, mut second) = (ItemInterner::default(), ItemInterner::default());
        let given = [("b", 7), ("a", 7), ("b", 7)].map(|(id, slot)| first.intern(id, || slot).unwrap());
        assert_eq!(given, [0, 1, 0]);
        assert_eq!([("c", 3), ("b", 7)].map(|(id, slot)| second.intern(id, || slot).unwrap()), [0, 1]);
        let (keys, places) = merge_sorted(vec![first, second], &[]).unwrap();
        assert_eq!(keys, [(3, "c".into()), (7, "a".into()), (7, "b".into())]);
        assert_eq!(places, [[2, 1], [0, 2]]);
    }

    #[test]
    fn items_of_an_earlier_job_keep_their_numbers_while_they_are_used() {
        let earlier: Arc<Vec<ItemKey>> = Arc::new(vec![(3, "c".into()), (7, "a".into()), (7, "b".into())]);
        let mut first = ItemInterner::with_cached_items(earlier.clone());
        let given = [("b", 7), ("0", 5), ("b", 7)].map(|(id, slot)| first.intern(id, || slot).unwrap());
        assert_eq!(given, [2, 3, 2]);
        let second = ItemInterner::with_cached_items(earlier.clone());
        let (keys, places) = merge_sorted(vec![first, second], &[true, false, true]).unwrap();
        assert_eq!(keys, [(3, "c".into()), (5, "0".into()), (7, "b".into())]);
        assert_eq!(places, [vec![0, 0, 2, 1], vec![0, 0, 2]]);
    }

    #[test]
    fn an_id_or_slot_out_of_range_is_refused() {
        let mut numbers = ItemInterner::default();
        assert!(numbers.intern("", || 1).is_err());
        assert!(numbers.intern("i", || SLOTS).is_err());
        assert!(numbers.intern(&"i".repeat(MAX_ID_BYTES + 1), || 1).is_err());
    }
}
