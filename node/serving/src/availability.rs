//! Items that are shown from or until a time of their own: for everything that serves them, one that is out of its time is taken down.
//!
//! The log knows nothing of this. A replica adjusts what the log tells by its clock, and says what changes as time goes on.

use docent_shard::ApplyEffects;
use docent_types::ItemId;
use docent_types::item::ItemState;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The items of one replica whose times matter.
#[derive(Debug, Default)]
pub struct AvailabilityTracker {
    now_ms: i64,
    windows: BTreeMap<ItemId, AvailabilityWindow>,
    /// Upcoming changes of availability, ordered by time.
    upcoming_transitions: BTreeSet<(i64, ItemId)>,
}

#[derive(Clone, Copy, Debug)]
struct AvailabilityWindow {
    from_ms: Option<i64>,
    until_ms: Option<i64>,
    is_taken_down: bool,
}

impl AvailabilityWindow {
    fn is_available(self, now_ms: i64) -> bool {
        self.from_ms.is_none_or(|from| from <= now_ms) && self.until_ms.is_none_or(|until| now_ms < until)
    }

    fn transition_times(self) -> impl Iterator<Item = i64> {
        [self.from_ms, self.until_ms].into_iter().flatten()
    }
}

impl AvailabilityTracker {
    /// Begins at this time, milliseconds since 1970.
    pub fn new(now_ms: i64) -> AvailabilityTracker {
        AvailabilityTracker { now_ms, ..AvailabilityTracker::default() }
    }

    /// Forgets all items.
    pub fn clear(&mut self) {
        *self = AvailabilityTracker { now_ms: self.now_ms, ..AvailabilityTracker::default() };
    }

    /// Takes an item in, and gives it as it is to be served now.
    pub fn upsert_item(&mut self, state: &ItemState) -> bool {
        let item = &state.item;
        self.remove_item(&item.item_id);
        let season = AvailabilityWindow {
            from_ms: item.effective_available_from_ms(),
            until_ms: item.expires_ms,
            is_taken_down: state.is_taken_down,
        };
        if season.transition_times().any(|at| at > self.now_ms) || !season.is_available(self.now_ms) {
            self.upcoming_transitions
                .extend(season.transition_times().filter(|at| *at > self.now_ms).map(|at| (at, item.item_id.clone())));
            self.windows.insert(item.item_id.clone(), season);
        }
        !state.is_taken_down && season.is_available(self.now_ms)
    }

    fn remove_item(&mut self, id: &ItemId) {
        if let Some(season) = self.windows.remove(id) {
            season.transition_times().for_each(|at| _ = self.upcoming_transitions.remove(&(at, id.clone())));
        }
    }

    /// Adjusts a command's effects for the items' current availability.
    pub fn adjust_effects<'a>(&mut self, effects: &'a ApplyEffects) -> Cow<'a, ApplyEffects> {
        effects.items_deleted.iter().for_each(|id| self.remove_item(id));
        let shown: Vec<bool> = effects.items_upserted.iter().map(|state| self.upsert_item(state)).collect();
        for (ids, is_taken_down) in [(&effects.items_taken_down, true), (&effects.items_restored, false)] {
            for id in ids {
                if let Some(season) = self.windows.get_mut(id) {
                    season.is_taken_down = is_taken_down;
                }
            }
        }
        let is_off = |id: &ItemId| self.windows.get(id).is_some_and(|season| !season.is_available(self.now_ms));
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
    pub fn advance_to(&mut self, now_ms: i64) -> ApplyEffects {
        let mut effects = ApplyEffects::default();
        self.now_ms = self.now_ms.max(now_ms);
        while let Some((at, id)) = self.upcoming_transitions.pop_first() {
            if at > self.now_ms {
                self.upcoming_transitions.insert((at, id));
                break;
            }
            let Some(season) = self.windows.get(&id).copied() else { continue };
            let is_on = season.is_available(self.now_ms);
            match (is_on, season.is_taken_down) {
                (true, true) => {}
                (true, false) => effects.items_restored.push(id.clone()),
                (false, _) => effects.items_taken_down.push(id.clone()),
            }
            if is_on && season.transition_times().all(|at| at <= self.now_ms) {
                self.windows.remove(&id);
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
    fn is_hidden_after_effects(seasons: &mut AvailabilityTracker, effects: &ApplyEffects) -> Option<bool> {
        let effects = seasons.adjust_effects(effects);
        let upserted = effects.items_upserted.last().map(|state| state.is_taken_down);
        upserted.or(effects.items_taken_down.last().map(|_| true)).or(effects.items_restored.last().map(|_| false))
    }

    fn is_hidden_after_advancing(seasons: &mut AvailabilityTracker, now_ms: i64) -> Option<bool> {
        let effects = seasons.advance_to(now_ms);
        assert!(effects.items_taken_down.len() + effects.items_restored.len() <= 1);
        effects.items_taken_down.last().map(|_| true).or(effects.items_restored.last().map(|_| false))
    }

    #[test]
    fn an_item_is_shown_from_and_until_its_time() {
        let mut seasons = AvailabilityTracker::default();
        seasons.advance_to(100);
        let put = |state| ApplyEffects { items_upserted: vec![state], ..ApplyEffects::default() };
        assert_eq!(is_hidden_after_effects(&mut seasons, &put(state(Some(200), Some(300), false))), Some(true));
        assert_eq!(
            [150, 200, 250, 300, 400].map(|at| is_hidden_after_advancing(&mut seasons, at)),
            [None, Some(false), None, Some(true), None]
        );
        assert_eq!(
            is_hidden_after_effects(&mut seasons, &put(state(None, Some(300), false))),
            Some(true),
            "it is over"
        );
        assert_eq!(is_hidden_after_effects(&mut seasons, &put(state(None, Some(500), false))), Some(false));
        assert_eq!(is_hidden_after_effects(&mut seasons, &put(state(None, None, false))), Some(false));
        assert_eq!(is_hidden_after_advancing(&mut seasons, 600), None, "the time of before is forgotten");
        assert!(seasons.windows.is_empty() && seasons.upcoming_transitions.is_empty());
    }

    #[test]
    fn a_take_down_holds_when_the_time_has_come_and_a_restore_does_not_come_early() {
        let mut seasons = AvailabilityTracker::default();
        let id = || vec![ItemId::new("i").unwrap()];
        let put = ApplyEffects { items_upserted: vec![state(Some(200), None, true)], ..ApplyEffects::default() };
        assert_eq!(is_hidden_after_effects(&mut seasons, &put), Some(true));
        assert_eq!(is_hidden_after_advancing(&mut seasons, 200), None, "it is taken down");
        let put = ApplyEffects { items_upserted: vec![state(Some(300), None, true)], ..ApplyEffects::default() };
        seasons.adjust_effects(&put);
        let restored = ApplyEffects { items_restored: id(), ..ApplyEffects::default() };
        assert_eq!(is_hidden_after_effects(&mut seasons, &restored), None, "its time has not come");
        assert_eq!(is_hidden_after_advancing(&mut seasons, 300), Some(false));
    }
}
