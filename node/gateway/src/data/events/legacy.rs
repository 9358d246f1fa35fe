//! The events that a shard of format 35 cannot decide on in one round.

use docent_types::append::AppendPolicy;
use docent_types::command::UserCommand;
use docent_types::event::{Event, EventOutcome};
use docent_types::legacy::SOURCE_APPEND_RECEIVED_MS;

/// Returns the command that must come before a replacement, if there is one.
///
/// A row without a time gets a later one whenever it is read. A replacement compares that time with its user's erasure,
/// and so would bring the row back. This append does not, but it keeps what is stored.
pub(super) fn source_append(events: &[Event], policy: AppendPolicy) -> Option<UserCommand> {
    let is_needed = policy == AppendPolicy::Replace
        && events.iter().any(|event| event.line_time_ms() < event.timestamp_ms)
        && events.iter().all(|event| !event.is_line_state())
        && events.iter().all(|event| event.origin.is_undated || !event.origin.is_dated_on_arrival);
    is_needed.then(|| UserCommand::Append { events: events.to_vec(), received_ms: SOURCE_APPEND_RECEIVED_MS })
}

/// Returns true if an event of a [`source_append`] is still to be sent as a replacement.
pub(super) fn may_replace(outcome: &EventOutcome) -> bool {
    matches!(outcome, EventOutcome::Duplicate | EventOutcome::ValueDiffers)
}

/// Returns true if an event must be sent again in an append of its own. In one that requests share, the shard cannot
/// see that a deleted event has come back with its own time.
pub(super) fn needs_own_append(event: &Event, outcome: &EventOutcome) -> bool {
    *outcome == EventOutcome::Erased && !event.origin.is_dated_on_arrival
}
