//! Counts the events that a user shard has ever accepted, for schedules with `after_events`.
//!
//! The count never decreases. The number of stored events could not be used instead, because an erasure would cancel
//! out new events and delay the schedule.

use crate::layout::key;
use crate::layout::record::{decode, encode};
use crate::state::view::{StateView, Transaction};
use docent_types::Result;
use docent_types::command::UserOutcome;
use docent_types::event::EventOutcome;

/// Returns the number of events that the shard has accepted.
pub fn read(view: &dyn StateView) -> Result<u64> {
    view.get(&key::ingest_count())?.map_or(Ok(0), |bytes| decode("count of accepted events", &bytes))
}

/// Counts the events that a command has accepted.
pub fn record(tx: &mut Transaction<'_>, outcome: &UserOutcome) -> Result<()> {
    let count =
        |outcomes: &[EventOutcome]| outcomes.iter().filter(|outcome| **outcome == EventOutcome::Accepted).count();
    let accepted = match outcome {
        UserOutcome::Events(outcomes) => count(outcomes),
        UserOutcome::Orders(orders) => orders.iter().map(|order| count(&order.events)).sum(),
        _ => 0,
    };
    add(tx, accepted as u64)
}

/// Raises the count. Adding zero writes nothing, so a shard that has rejected every event stays empty.
pub fn add(tx: &mut Transaction<'_>, event_count: u64) -> Result<()> {
    if event_count > 0 {
        let count = read(tx)?.saturating_add(event_count);
        tx.put(key::ingest_count(), encode(&count));
    }
    Ok(())
}
