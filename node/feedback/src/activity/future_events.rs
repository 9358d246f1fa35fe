//! Finds the events that are further ahead than a gateway accepts, which only a wrong clock can have stored.

use super::UserActivity;
use docent_types::limits::MAX_FUTURE_MS;
use std::borrow::Cow;

impl UserActivity {
    /// Returns the time of the first event after `time_ms`. Both are in Unix milliseconds.
    pub fn first_time_after(&self, time_ms: i64) -> Option<i64> {
        let index = self.events.partition_point(|event| event.timestamp_ms <= time_ms);
        self.events.get(index).map(|event| event.timestamp_ms)
    }

    /// Dates each event that is more than a day after `now_ms` just after those that arrived before it.
    ///
    /// Such an event would otherwise stay the user's newest. It is not left out, because a purchase or a dislike must
    /// hide its item even if it is the reader's clock that is wrong.
    pub fn with_plausible_times(&self, now_ms: i64) -> Cow<'_, UserActivity> {
        let latest_ms = now_ms.saturating_add(MAX_FUTURE_MS);
        if self.first_time_after(latest_ms).is_none() {
            return Cow::Borrowed(self);
        }
        // The first arrivals get times before those of all other events.
        let mut previous_ms = self.events[0].timestamp_ms.min(now_ms) - self.events.len() as i64;
        let mut activity = self.clone();
        activity.events.sort_by_key(|event| event.sequence);
        for event in &mut activity.events {
            if event.timestamp_ms > latest_ms {
                event.move_back_to(previous_ms + 1);
            }
            previous_ms = previous_ms.max(event.timestamp_ms);
        }
        activity.sort();
        Cow::Owned(activity)
    }
}
