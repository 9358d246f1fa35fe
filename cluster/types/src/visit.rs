//! Divides a user's events into visits, by the same rule in training and in serving.

use serde::{Deserialize, Serialize};

/// A pause of this many milliseconds ends a visit. Web analytics tools use the same 30 minutes.
pub const VISIT_TIMEOUT_MS: i64 = 30 * 60_000;

/// When an event happened, and in which session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventMoment {
    /// Unix milliseconds.
    pub time_ms: i64,
    /// A number that tells the user's sessions apart, or 0 if the event has no session id.
    pub session: u32,
}

impl EventMoment {
    /// Returns true if this event begins a new visit, because of a pause since the `previous` event or because the two
    /// have different session ids. Simultaneous events have no order, so they always belong to one visit.
    pub fn starts_visit_after(self, previous: EventMoment) -> bool {
        let pause_ms = self.time_ms.saturating_sub(previous.time_ms);
        let is_other_session = self.session != 0 && previous.session != 0 && self.session != previous.session;
        pause_ms >= VISIT_TIMEOUT_MS || (pause_ms > 0 && is_other_session)
    }
}

/// Returns the number of each event's visit, counted from 0. The events must be in chronological order.
pub fn visit_numbers(events: impl IntoIterator<Item = EventMoment>) -> Vec<u32> {
    let mut numbers = Vec::new();
    let mut visit = 0;
    let mut previous = None;
    for event in events {
        if previous.is_some_and(|previous| event.starts_visit_after(previous)) {
            visit += 1;
        }
        numbers.push(visit);
        previous = Some(event);
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_or_another_session_begins_a_visit() {
        let events = [(0, 0), (1_000, 7), (1_000, 8), (2_000, 8), (3_000, 9), (3_000 + VISIT_TIMEOUT_MS, 9)];
        assert_eq!(
            visit_numbers(events.map(|(time_ms, session)| EventMoment { time_ms, session })),
            [0, 0, 0, 0, 1, 2]
        );
    }
}
