//! Numbers for item ids while a host's users are read: an id is kept once, however many users touched it, and what follows compares and
//! sorts numbers.
use crate::{Error, ID_BYTES_MAX, SLOTS, load::ItemKey};
use std::{collections::HashMap, sync::Arc};

/// Gives numbers to item ids, in the order in which they come. Each thread that reads has one of its own: what threads share they wait for,
/// a cache line at a time, at every event.
#[derive(Default)]
pub struct ItemNumbers {
    /// Items of an earlier job, sorted; their numbers are their places.
    earlier: Arc<Vec<ItemKey>>,
    known: HashMap<Arc<str>, u32>,
    /// By number, those of `earlier` left out.
    keys: Vec<ItemKey>,
}

impl ItemNumbers {
    /// Number of earlier items that have numbers.
    pub(crate) fn earlier(&self) -> usize {
        self.earlier.len()
    }

    /// Numbers that go on after those of an earlier job's items, which stay valid.
    pub(crate) fn after(earlier: Arc<Vec<ItemKey>>) -> Self {
        Self { earlier, ..Self::default() }
    }

    /// The number of an item, the same one each time; `slot` is asked for that of one that is new.
    ///
    /// # Errors
    /// [`Error::Input`] for an id or a slot out of range, and beyond 2^32 items.
    pub fn number(&mut self, id: &str, slot: impl FnOnce() -> u16) -> Result<u32, Error> {
        if let Some(number) = self.known.get(id) {
            return Ok(*number);
        }
        let slot = slot();
        if slot >= SLOTS || id.is_empty() || id.len() > ID_BYTES_MAX {
            return Err(Error::Input("a positive's item has a slot or id out of range".into()));
        }
        let (number, id) = match self.earlier.binary_search_by(|(s, earlier)| (*s, &**earlier).cmp(&(slot, id))) {
            Ok(place) => (place, self.earlier[place].1.clone()),
            Err(_) => {
                let id: Arc<str> = Arc::from(id);
                self.keys.push((slot, id.clone()));
                (self.earlier.len() + self.keys.len() - 1, id)
            }
        };
        let number = u32::try_from(number).map_err(|_| too_many())?;
        self.known.insert(id, number);
        Ok(number)
    }
}

/// The keys of all numbered items in the order of everything, and for each of `all` the place of each number among them. All go on after the
/// same earlier items, of which those count that `is_used` says by number.
pub(crate) fn sort(all: Vec<ItemNumbers>, is_used: &[bool]) -> Result<(Vec<ItemKey>, Vec<Vec<u32>>), Error> {
    let earlier = all.first().map(|numbers| numbers.earlier.clone()).unwrap_or_default();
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
        let place = u32::try_from(keys.len() - 1).map_err(|_| too_many())?;
        match from {
            Some(from) => places[from][number] = place,
            None => places.iter_mut().for_each(|places| places[number] = place),
        }
    }
    Ok((keys, places))
}

fn too_many() -> Error {
    Error::Input("this host's users touch more than 2^32 items".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_has_one_number_and_places_are_by_slot_then_id() {
        let (mut first, mut second) = (ItemNumbers::default(), ItemNumbers::default());
        let given = [("b", 7), ("a", 7), ("b", 7)].map(|(id, slot)| first.number(id, || slot).unwrap());
        assert_eq!(given, [0, 1, 0]);
        assert_eq!([("c", 3), ("b", 7)].map(|(id, slot)| second.number(id, || slot).unwrap()), [0, 1]);
        let (keys, places) = sort(vec![first, second], &[]).unwrap();
        assert_eq!(keys, [(3, "c".into()), (7, "a".into()), (7, "b".into())]);
        assert_eq!(places, [[2, 1], [0, 2]]);
    }

    #[test]
    fn items_of_an_earlier_job_keep_their_numbers_while_they_are_used() {
        let earlier: Arc<Vec<ItemKey>> = Arc::new(vec![(3, "c".into()), (7, "a".into()), (7, "b".into())]);
        let mut first = ItemNumbers::after(earlier.clone());
        let given = [("b", 7), ("0", 5), ("b", 7)].map(|(id, slot)| first.number(id, || slot).unwrap());
        assert_eq!(given, [2, 3, 2]);
        let second = ItemNumbers::after(earlier.clone());
        let (keys, places) = sort(vec![first, second], &[true, false, true]).unwrap();
        assert_eq!(keys, [(3, "c".into()), (5, "0".into()), (7, "b".into())]);
        assert_eq!(places, [vec![0, 0, 2, 1], vec![0, 0, 2]]);
    }

    #[test]
    fn an_id_or_slot_out_of_range_is_refused() {
        let mut numbers = ItemNumbers::default();
        assert!(numbers.number("", || 1).is_err());
        assert!(numbers.number("i", || SLOTS).is_err());
        assert!(numbers.number(&"i".repeat(ID_BYTES_MAX + 1), || 1).is_err());
    }
}
