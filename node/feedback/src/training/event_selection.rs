//! Chooses the events that training reads, so that a comparison can hide the held-out ones from every candidate.

use docent_placement::hash::fingerprint;
use docent_types::event_record::EventRecord;

/// Without a cut, one in this many of a user's items is held out.
const ITEMS_PER_HELD_OUT_ITEM: u64 = 10;

/// An [`EventSplit`](docent_types::comparison::EventSplit) for the users of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldoutRule {
    /// Events from this time on are held out. With `None`, all events on a random share of each user's items are.
    pub cut_ms: Option<i64>,
    /// The events up to this sequence number are never held out.
    pub read_sequence: Option<u64>,
}

impl HoldoutRule {
    pub fn holds_out(self, user_id: &str, event: &EventRecord<'_>) -> bool {
        if self.read_sequence.is_some_and(|sequence| event.sequence.log_index <= sequence) {
            return false;
        }
        match self.cut_ms {
            Some(cut_ms) => event.timestamp_ms >= cut_ms,
            None => {
                // The rotation keeps two users who like each other from getting the same lot.
                let pair = fingerprint(user_id).rotate_left(1) ^ fingerprint(event.item_id);
                pair.is_multiple_of(ITEMS_PER_HELD_OUT_ITEM)
            }
        }
    }
}

/// One side of a split, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitPart {
    All,
    Training(HoldoutRule),
    HeldOut(HoldoutRule),
}

/// The events that a reader sees. It reads a user as if the others did not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventSelection {
    /// Later events are left out, because a model takes its newest like for the present.
    pub latest_event_ms: i64,
    pub part: SplitPart,
}

impl EventSelection {
    /// Selects all events up to a time.
    pub const fn until(latest_event_ms: i64) -> EventSelection {
        EventSelection { latest_event_ms, part: SplitPart::All }
    }

    /// Returns true if the event is selected. `user_id` is not read if the part is [`SplitPart::All`].
    pub fn includes(self, user_id: &str, event: &EventRecord<'_>) -> bool {
        let is_in_part = match self.part {
            SplitPart::All => true,
            SplitPart::Training(rule) => !rule.holds_out(user_id, event),
            SplitPart::HeldOut(rule) => rule.holds_out(user_id, event),
        };
        is_in_part && event.timestamp_ms <= self.latest_event_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::event_record::EventSequence;

    #[test]
    fn an_event_that_a_version_has_read_is_not_held_out_whatever_its_time() {
        let rule = HoldoutRule { cut_ms: Some(100), read_sequence: Some(7) };
        for (timestamp_ms, log_index, expected) in [(100, 8, true), (99, 8, false), (100, 7, false)] {
            let sequence = EventSequence { log_index, offset: 0 };
            let event = EventRecord { timestamp_ms, sequence, ..EventRecord::default() };
            assert_eq!(rule.holds_out("ann", &event), expected, "{timestamp_ms} {log_index}");
        }
    }

    #[test]
    fn a_random_split_holds_out_a_tenth_of_every_items_users() {
        let rule = HoldoutRule { cut_ms: None, read_sequence: None };
        for item_id in ["a", "b", "c"] {
            let event = EventRecord { item_id, ..EventRecord::default() };
            let count = (0..10_000).filter(|user| rule.holds_out(&format!("u{user}"), &event)).count();
            assert!((900..1_100).contains(&count), "{count}");
        }
    }
}
