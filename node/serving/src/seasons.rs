//! Items that are shown from or until a time of their own: for everything that serves them, one that is out of its time is taken down.
//!
//! The log knows nothing of this. A replica adjusts what the log tells by its clock, and says what changes as time goes on.

use docent_shard::Effects;
use docent_types::ItemId;
use docent_types::item::ItemState;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The items of one replica whose times matter.
#[derive(Debug, Default)]
pub struct Seasons {
    now_ms: i64,
    items: BTreeMap<ItemId, Season>,
    /// Upcoming changes of availability, ordered by time.
    due: BTreeSet<(i64, ItemId)>,
}

#[derive(Clone, Copy, Debug)]
struct Season {
    from_ms: Option<i64>,
    until_ms: Option<i64>,
    is_taken_down: bool,
}

impl Season {
    fn is_on(self, now_ms: i64) -> bool {
        self.from_ms.is_none_or(|from| from <= now_ms) && self.until_ms.is_none_or(|until| now_ms < until)
    }

    fn changes(self) -> impl Iterator<Item = i64> {
        [self.from_ms, self.until_ms].into_iter().flatten()
    }
}

impl Seasons {
    /// Begins at this time, milliseconds since 1970.
    pub fn at(now_ms: i64) -> Seasons {
        Seasons { now_ms, ..Seasons::default() }
    }

    /// Forgets all items.
    pub fn clear(&mut self) {
        *self = Seasons { now_ms: self.now_ms, ..Seasons::default() };
    }

    /// Takes an item in, and gives it as it is to be served now.
    pub fn enter(&mut self, state: &ItemState) -> bool {
        let item = &state.item;
        self.forget(&item.item_id);
        let season =
            Season { from_ms: item.shown_from_ms(), until_ms: item.expires_ms, is_taken_down: state.is_taken_down };
        if season.changes().any(|at| at > self.now_ms) || !season.is_on(self.now_ms) {
            self.due.extend(season.changes().filter(|at| *at > self.now_ms).map(|at| (at, item.item_id.clone())));
            self.items.insert(item.item_id.clone(), season);
        }
        !state.is_taken_down && season.is_on(self.now_ms)
    }

    fn forget(&mut self, id: &ItemId) {
        if let Some(season) = self.items.remove(id) {
            season.changes().for_each(|at| _ = self.due.remove(&(at, id.clone())));
        }
    }

    /// Adjusts a command's effects for the items' current availability.
    pub fn adjust<'a>(&mut self, effects: &'a Effects) -> Cow<'a, Effects> {
        effects.items_deleted.iter().for_each(|id| self.forget(id));
        let shown: Vec<bool> = effects.items_upserted.iter().map(|state| self.enter(state)).collect();
        for (ids, is_taken_down) in [(&effects.items_taken_down, true), (&effects.items_restored, false)] {
            for id in ids {
                if let Some(season) = self.items.get_mut(id) {
                    season.is_taken_down = is_taken_down;
                }
            }
        }
        let is_off = |id: &ItemId| self.items.get(id).is_some_and(|season| !season.is_on(self.now_ms));
        let is_adjusted = effects.items_upserted.iter().zip(&shown).any(|(state, shown)| state.is_taken_down == *shown);
        if !is_adjusted && !effects.items_restored.iter().any(is_off) {
            return Cow::Borrowed(effects);
        }
        let mut adjusted = effects.clone();
        adjusted.items_restored.retain(|id| !is_off(id));
        adjusted.items_upserted.iter_mut().zip(shown).for_each(|(state, shown)| state.is_taken_down = !shown);
        Cow::Owned(adjusted)
    }

    /// Says what changes until this time, milliseconds since 1970. A clock that goes back changes nothing until it is there again.
    pub fn turn(&mut self, now_ms: i64) -> Effects {
        let mut effects = Effects::default();
        self.now_ms = self.now_ms.max(now_ms);
        while let Some((at, id)) = self.due.pop_first() {
            if at > self.now_ms {
                self.due.insert((at, id));
                break;
            }
            let Some(season) = self.items.get(&id).copied() else { continue };
            let is_on = season.is_on(self.now_ms);
            match (is_on, season.is_taken_down) {
                (true, true) => {}
                (true, false) => effects.items_restored.push(id.clone()),
                (false, _) => effects.items_taken_down.push(id.clone()),
            }
            if is_on && season.changes().all(|at| at <= self.now_ms) {
                self.items.remove(&id);
            }
        }
        effects
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::item::Item;

    fn state(from_ms: Option<i64>, until_ms: Option<i64>, is_taken_down: bool) -> ItemState {
        let item = Item::stub(ItemId::new("i").unwrap());
        ItemState { item: Item { available_from_ms: from_ms, expires_ms: until_ms, ..item }, is_taken_down, events: 0 }
    }

    /// Whether the item is down for those that serve it, after each step.
    fn served(seasons: &mut Seasons, effects: &Effects) -> Option<bool> {
        let effects = seasons.adjust(effects);
        let upserted = effects.items_upserted.last().map(|state| state.is_taken_down);
        upserted.or(effects.items_taken_down.last().map(|_| true)).or(effects.items_restored.last().map(|_| false))
    }

    fn turned(seasons: &mut Seasons, now_ms: i64) -> Option<bool> {
        let effects = seasons.turn(now_ms);
        assert!(effects.items_taken_down.len() + effects.items_restored.len() <= 1);
        effects.items_taken_down.last().map(|_| true).or(effects.items_restored.last().map(|_| false))
    }

    #[test]
    fn an_item_is_shown_from_and_until_its_time() {
        let mut seasons = Seasons::default();
        seasons.turn(100);
        let put = |state| Effects { items_upserted: vec![state], ..Effects::default() };
        assert_eq!(served(&mut seasons, &put(state(Some(200), Some(300), false))), Some(true));
        assert_eq!(
            [150, 200, 250, 300, 400].map(|at| turned(&mut seasons, at)),
            [None, Some(false), None, Some(true), None]
        );
        assert_eq!(served(&mut seasons, &put(state(None, Some(300), false))), Some(true), "it is over");
        assert_eq!(served(&mut seasons, &put(state(None, Some(500), false))), Some(false));
        assert_eq!(served(&mut seasons, &put(state(None, None, false))), Some(false));
        assert_eq!(turned(&mut seasons, 600), None, "the time of before is forgotten");
        assert!(seasons.items.is_empty() && seasons.due.is_empty());
    }

    #[test]
    fn a_take_down_holds_when_the_time_has_come_and_a_restore_does_not_come_early() {
        let mut seasons = Seasons::default();
        let id = || vec![ItemId::new("i").unwrap()];
        let put = Effects { items_upserted: vec![state(Some(200), None, true)], ..Effects::default() };
        assert_eq!(served(&mut seasons, &put), Some(true));
        assert_eq!(turned(&mut seasons, 200), None, "it is taken down");
        let put = Effects { items_upserted: vec![state(Some(300), None, true)], ..Effects::default() };
        seasons.adjust(&put);
        let restored = Effects { items_restored: id(), ..Effects::default() };
        assert_eq!(served(&mut seasons, &restored), None, "its time has not come");
        assert_eq!(turned(&mut seasons, 300), Some(false));
    }
}
