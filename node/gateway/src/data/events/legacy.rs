//! The events that a shard of format 35 cannot decide on in one round.

use super::{EventIngester, IngestOutcome};
use docent_runtime::Deadline;
use docent_types::Result;
use docent_types::append::AppendPolicy;
use docent_types::command::UserCommand;
use docent_types::event::{Event, EventOutcome};
use docent_types::legacy::SOURCE_APPEND_RECEIVED_MS;
use docent_types::order::{Order, OrderChange, OrderOutcome};
use docent_types::upgrade::Feature;

/// Returns the command that must come before a replacement, if there is one.
///
/// A row without a time gets a later one whenever it is read. A replacement compares that time with its user's erasure,
/// and so would bring the row back. It also rejects a deleted event that a client sends again with a later time of its
/// own. This append does neither, but it keeps what is stored.
pub(super) fn source_append(events: &[Event], policy: AppendPolicy) -> Option<UserCommand> {
    let is_needed = policy == AppendPolicy::Replace
        && events.iter().any(|event| event.import.is_none() || event.line_time_ms() < event.timestamp_ms)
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

impl EventIngester<'_> {
    /// Writes orders as the loose lines of format 35. Its shards cannot preview, so a dry run takes each order for
    /// an unchanged sale.
    pub(super) async fn write_orders_as_lines(
        self,
        orders: &[&Order],
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<Vec<Result<OrderOutcome>>> {
        let mut events = Vec::new();
        for order in orders.iter().filter(|_| !is_dry_run) {
            events.extend(docent_types::legacy::order_events(order)?);
        }
        let mut written = self.write_all(events, AppendPolicy::Replace, deadline).await?.into_iter();
        let outcomes = orders.iter().map(|order| {
            if order.event_count() == 0 {
                self.gateway
                    .newest_metadata()
                    .require_format(Feature::TypedOrders.format(), "an order without lines")?;
            }
            let events = Vec::from_iter(written.by_ref().take(order.event_count()).map(|outcome| match outcome {
                IngestOutcome::Accepted => EventOutcome::Accepted,
                IngestOutcome::Duplicate => EventOutcome::Duplicate,
                IngestOutcome::NotCollected => EventOutcome::NotCollected,
                _ => EventOutcome::Erased,
            }));
            let is_stored = events.contains(&EventOutcome::Duplicate);
            let (change, refusal) = match (events.contains(&EventOutcome::Accepted), is_stored) {
                (true, true) => (OrderChange::Changed, None),
                (true, false) => (OrderChange::Added, None),
                (false, _) => (OrderChange::Unchanged, events.first().filter(|_| !is_stored).cloned()),
            };
            Ok(OrderOutcome { change, refusal, events, was_legacy_sale: is_dry_run, ..OrderOutcome::default() })
        });
        Ok(outcomes.collect())
    }
}
