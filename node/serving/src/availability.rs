//! Tracks the periods during which items are available. Serving treats an item outside its period as taken down,
//! and likewise a stub beside a whole catalog.
//!
//! The Raft log does not record these changes. Each replica adjusts the log's effects by its own clock, and
//! produces further effects as time passes.

use crate::stubs::StubTracker;
use docent_shard::ApplyEffects;
use docent_types::ItemId;
use docent_types::item::ItemState;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// After a step back of up to this length, the tracker waits for the clock. Its callers can overtake each other, and
/// going back reads all windows.
const MAX_IGNORED_STEP_BACK_MS: i64 = 60_000;

/// The items of an item table that have a period of availability. Past changes are kept, as the clock may go back.
#[derive(Debug, Default)]
pub struct AvailabilityTracker {
    now_ms: i64,
    windows: BTreeMap<ItemId, AvailabilityWindow>,
    /// Upcoming changes of availability, ordered by time.
    upcoming_changes: BTreeSet<(i64, ItemId)>,
    pub(crate) stubs: StubTracker,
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

    fn report_visibility(self, id: ItemId, now_ms: i64, effects: &mut ApplyEffects) {
        if !self.is_available(now_ms) {
            effects.items_taken_down.push(id);
        } else if !self.is_taken_down {
            effects.items_restored.push(id);
        }
    }

    fn change_times(self) -> impl Iterator<Item = i64> {
        [self.from_ms, self.until_ms].into_iter().flatten()
    }
}

impl AvailabilityTracker {
    /// Creates a tracker whose current time is `now_ms`, in milliseconds since 1970.
    pub fn new(now_ms: i64) -> AvailabilityTracker {
        AvailabilityTracker { now_ms, ..AvailabilityTracker::default() }
    }

    /// Records an item's period of availability. Returns true if the item may be shown now.
    pub fn upsert_item(&mut self, state: &ItemState) -> bool {
        let item = &state.item;
        self.remove_window(&item.item_id);
        self.stubs.upsert_item(state);
        let window = AvailabilityWindow {
            from_ms: item.effective_available_from_ms(),
            until_ms: item.expires_ms,
            is_taken_down: state.is_taken_down,
        };
        if window.change_times().next().is_some() {
            for time_ms in window.change_times().filter(|time_ms| *time_ms > self.now_ms) {
                self.upcoming_changes.insert((time_ms, item.item_id.clone()));
            }
            self.windows.insert(item.item_id.clone(), window);
        }
        !state.is_taken_down && window.is_available(self.now_ms) && !self.stubs.hides(&item.item_id)
    }

    /// Returns the time to which the tracker has advanced, in Unix milliseconds.
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    pub(crate) fn remove_item(&mut self, id: &ItemId) {
        self.remove_window(id);
        self.stubs.remove_item(id);
    }

    fn remove_window(&mut self, id: &ItemId) {
        if let Some(window) = self.windows.remove(id) {
            for time_ms in window.change_times() {
                self.upcoming_changes.remove(&(time_ms, id.clone()));
            }
        }
    }

    /// Rewrites the changes that a command made, so that items outside their period of availability are reported as
    /// hidden.
    pub fn adjust_effects<'a>(&mut self, effects: &'a ApplyEffects) -> Cow<'a, ApplyEffects> {
        for id in effects.items_deleted.iter().chain(&effects.items_forgotten) {
            self.remove_item(id);
        }
        let visibility: Vec<bool> = effects.items_upserted.iter().map(|state| self.upsert_item(state)).collect();
        for (ids, is_taken_down) in [(&effects.items_taken_down, true), (&effects.items_restored, false)] {
            for id in ids {
                self.stubs.set_taken_down(id, is_taken_down);
                if let Some(window) = self.windows.get_mut(id) {
                    window.is_taken_down = is_taken_down;
                }
            }
        }

        let hides_upserted_item = effects
            .items_upserted
            .iter()
            .zip(&visibility)
            .any(|(state, is_visible)| state.is_taken_down == *is_visible);
        let restores_unavailable_item = effects.items_restored.iter().any(|id| self.is_unavailable(id));
        if !hides_upserted_item && !restores_unavailable_item {
            return Cow::Borrowed(effects);
        }

        let mut adjusted = effects.clone();
        adjusted.items_restored.retain(|id| !self.is_unavailable(id));
        for (state, is_visible) in adjusted.items_upserted.iter_mut().zip(visibility) {
            state.is_taken_down = !is_visible;
        }
        Cow::Owned(adjusted)
    }

    /// Returns true if the item is outside its period of availability now, or is a hidden stub.
    fn is_unavailable(&self, id: &ItemId) -> bool {
        self.stubs.hides(id) || self.windows.get(id).is_some_and(|window| !window.is_available(self.now_ms))
    }

    /// Advances to `now_ms` (milliseconds since 1970), and returns the items that became available or expired, in the
    /// same form as a command's changes. If the clock goes back, the changes since that time are undone.
    pub fn advance_to(&mut self, now_ms: i64) -> ApplyEffects {
        if now_ms < self.now_ms.saturating_sub(MAX_IGNORED_STEP_BACK_MS) {
            return self.rewind_to(now_ms);
        }
        let mut effects = ApplyEffects::default();
        self.now_ms = self.now_ms.max(now_ms);
        while let Some((time_ms, id)) = self.upcoming_changes.pop_first() {
            if time_ms > self.now_ms {
                self.upcoming_changes.insert((time_ms, id));
                break;
            }
            let Some(window) = self.windows.get(&id).copied() else { continue };
            window.report_visibility(id, self.now_ms, &mut effects);
        }
        effects
    }

    fn rewind_to(&mut self, now_ms: i64) -> ApplyEffects {
        let mut effects = ApplyEffects::default();
        let previous_ms = std::mem::replace(&mut self.now_ms, now_ms);
        for (id, window) in &self.windows {
            for time_ms in window.change_times().filter(|time_ms| *time_ms > now_ms) {
                self.upcoming_changes.insert((time_ms, id.clone()));
            }
            if window.is_available(now_ms) != window.is_available(previous_ms) {
                window.report_visibility(id.clone(), now_ms, &mut effects);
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
        ItemState::new(Item { available_from_ms: from_ms, expires_ms: until_ms, ..item }, is_taken_down)
    }

    /// Returns whether the adjusted effects hide the item, or `None` if they do not mention it.
    fn is_hidden_after_effects(tracker: &mut AvailabilityTracker, effects: &ApplyEffects) -> Option<bool> {
        let effects = tracker.adjust_effects(effects);
        let upserted = effects.items_upserted.last().map(|state| state.is_taken_down);
        upserted.or(effects.items_taken_down.last().map(|_| true)).or(effects.items_restored.last().map(|_| false))
    }

    fn is_hidden_after_advancing(tracker: &mut AvailabilityTracker, now_ms: i64) -> Option<bool> {
        let effects = tracker.advance_to(now_ms);
        assert!(effects.items_taken_down.len() + effects.items_restored.len() <= 1);
        effects.items_taken_down.last().map(|_| true).or(effects.items_restored.last().map(|_| false))
    }

    #[test]
    fn an_item_is_visible_only_within_its_availability_window() {
        let mut tracker = AvailabilityTracker::default();
        tracker.advance_to(100);
        let upsert = |state| ApplyEffects { items_upserted: vec![state], ..ApplyEffects::default() };
        assert_eq!(is_hidden_after_effects(&mut tracker, &upsert(state(Some(200), Some(300), false))), Some(true));
        assert_eq!(
            [150, 200, 250, 300, 400].map(|now_ms| is_hidden_after_advancing(&mut tracker, now_ms)),
            [None, Some(false), None, Some(true), None]
        );
        assert_eq!(
            is_hidden_after_effects(&mut tracker, &upsert(state(None, Some(300), false))),
            Some(true),
            "the item should be hidden, because its availability has ended"
        );
        assert_eq!(is_hidden_after_effects(&mut tracker, &upsert(state(None, Some(500), false))), Some(false));
        assert_eq!(is_hidden_after_effects(&mut tracker, &upsert(state(None, None, false))), Some(false));
        assert_eq!(
            is_hidden_after_advancing(&mut tracker, 600),
            None,
            "a replaced availability window should have no effect"
        );
        assert!(tracker.windows.is_empty() && tracker.upcoming_changes.is_empty());
    }

    #[test]
    fn availability_follows_a_clock_that_goes_back() {
        let change_ms = 10 * MAX_IGNORED_STEP_BACK_MS;
        for (item, is_hidden_before) in
            [(state(Some(change_ms), None, false), true), (state(None, Some(change_ms), false), false)]
        {
            let mut tracker = AvailabilityTracker::new(2 * change_ms);
            tracker.upsert_item(&item);
            assert_eq!(
                [0, change_ms, change_ms - 1, 0].map(|now_ms| is_hidden_after_advancing(&mut tracker, now_ms)),
                [Some(is_hidden_before), Some(!is_hidden_before), None, Some(is_hidden_before)]
            );
        }
    }

    #[test]
    fn a_take_down_outlasts_the_start_of_the_window_and_a_restore_waits_for_it() {
        let mut tracker = AvailabilityTracker::default();
        let item_ids = || vec![ItemId::new("i").unwrap()];
        let upsert = ApplyEffects { items_upserted: vec![state(Some(200), None, true)], ..ApplyEffects::default() };
        assert_eq!(is_hidden_after_effects(&mut tracker, &upsert), Some(true));
        assert_eq!(
            is_hidden_after_advancing(&mut tracker, 200),
            None,
            "a taken-down item should stay hidden when its availability begins"
        );
        let upsert = ApplyEffects { items_upserted: vec![state(Some(300), None, true)], ..ApplyEffects::default() };
        tracker.adjust_effects(&upsert);
        let restored = ApplyEffects { items_restored: item_ids(), ..ApplyEffects::default() };
        assert_eq!(
            is_hidden_after_effects(&mut tracker, &restored),
            None,
            "a restored item should stay hidden until its availability begins"
        );
        assert_eq!(is_hidden_after_advancing(&mut tracker, 300), Some(false));
    }
}
