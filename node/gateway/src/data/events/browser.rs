//! Ingests the events that a browser sends with a publishable key or a user token.
//!
//! The response depends on the request, the schema and the health of the cluster, but never on what is stored. It must
//! not tell a stranger whether a user exists, has opted out, was erased or was merged.

use super::convert::DROPPED_KEYS;
use super::{
    EventConverter, EventIngester, EventInput, EventResult, IndexedEvents, IndexedResults, IngestOutcome,
    IngestResponse, whole_batch_error,
};
use crate::data::items::read_item_states;
use crate::gateway::pool::ShardWork;
use crate::identity::browser::{check_browser_limit, permission_denied, redact_error, refuse_server_field};
use crate::routing::splits::retry_after_splits;
use docent_runtime::Deadline;
use docent_types::append::AppendPolicy;
use docent_types::checkout::EventSender;
use docent_types::event::Event;
use docent_types::event_source::BROWSER_SOURCE;
use docent_types::limits::MAX_EVENT_ID_BYTES;
use docent_types::packed_impressions::to_stored_id;
use docent_types::pseudonym::parse_exported;
use docent_types::retention::EventRetention;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The most events in a browser's batch.
pub(super) const MAX_BROWSER_EVENTS: usize = 100;
/// The most entries in an event's context.
const MAX_CONTEXT_ENTRIES: usize = 16;
/// The longest value in an event's context.
const MAX_CONTEXT_VALUE_BYTES: usize = 256;
/// The largest magnitude of an event's value.
const MAX_VALUE: f32 = 1e9;
/// The age of the oldest event, which allows for a client that was offline.
const MAX_EVENT_AGE_MS: i64 = 7 * 24 * 3_600 * 1_000;
/// The start of every event id that a browser chooses. Without it, a user could send the id of their next order first,
/// and the backend's event would be ignored as a duplicate.
pub(super) const EVENT_ID_PREFIX: &str = "browser:";

impl EventIngester<'_> {
    /// Ingests a browser's batch, and returns a response without results or warnings.
    ///
    /// # Errors
    /// `Invalid` or `PermissionDenied`, naming the first offending field; nothing was stored then. After any other
    /// error, the browser should send the batch again.
    pub(super) async fn ingest_from_browser(
        self,
        inputs: Vec<EventInput>,
        policy: AppendPolicy,
    ) -> Result<IngestResponse> {
        check_browser_limit("events", inputs.len(), MAX_BROWSER_EVENTS)?;
        self.ingest_bounded_from_browser(inputs, policy).await
    }

    /// Like [`EventIngester::ingest_from_browser`], for a batch whose size has been checked.
    pub(super) async fn ingest_bounded_from_browser(
        self,
        inputs: Vec<EventInput>,
        policy: AppendPolicy,
    ) -> Result<IngestResponse> {
        refuse_server_field("replace", policy != AppendPolicy::Keep)?;
        let view = self.gateway.metadata_view().map_err(redact_error)?;
        let now_ms = self.gateway.arrival_ms();

        let mut converter = EventConverter::new(self.gateway, &view, now_ms);
        let schema = &view.collection.schema;
        let retention = EventRetention::from_schema(schema);
        let mut events = IndexedEvents::with_capacity(inputs.len());
        for (batch_index, input) in inputs.into_iter().enumerate() {
            let event = convert_browser_event(&mut converter, input, schema, &retention)
                .map_err(|error| error.with_field_prefix(&format!("events[{batch_index}]")))?;
            events.push((batch_index, event));
        }

        self.append_browser_events(events).await.map_err(redact_error)?;
        Ok(IngestResponse { results: Vec::new(), warnings: Vec::new() })
    }

    /// Writes the events, and fails unless each has a final outcome. Events about unknown items get no result. The
    /// results must not reach the browser.
    pub(super) async fn append_browser_events(self, mut events: IndexedEvents) -> Result<IndexedResults> {
        self.gateway.report_sales(&events, EventSender::Browser).await;
        let deadline = self.gateway.write_deadline();
        let mut permit = self.gateway.acquire_shard_permit(ShardWork::EventWrite(events.len()), deadline).await?;
        self.replace_product_ids(&mut events, deadline).await;
        self.drop_events_of_unknown_items(&mut events, deadline).await?;
        if let Some(permit) = &mut permit {
            // Otherwise a few deferred requests could hold all permits for a second, with events that fill no round.
            let unused_count = permit.num_permits().saturating_sub(super::impressions::count_records(&events));
            drop(permit.split(unused_count));
        }
        let indexed_results = self.pack_and_append(events, AppendPolicy::Keep, deadline).await?;
        for (_, result) in &indexed_results {
            metrics::counter!("docent_events_total", "outcome" => result.outcome.name()).increment(1);
        }
        let stored = indexed_results.iter().filter(|(_, result)| result.outcome == IngestOutcome::Accepted);
        self.gateway.traffic().record_stored_events(stored.count());

        // An outcome with a log position was decided from the user's data, so even a rejection must stay hidden.
        if indexed_results.iter().all(|(_, result)| result.log_position.is_some()) {
            return Ok(indexed_results);
        }
        let results: Vec<EventResult> = indexed_results.into_iter().map(|(_, result)| result).collect();
        let unknown = || Error::new(ErrorKind::Unknown, "some events may not have been stored");
        Err(whole_batch_error(&results).unwrap_or_else(unknown))
    }

    /// Removes the events whose item is not in the catalog. Each would create a stub, so a stranger could fill the
    /// catalog, and put any text into other people's lists as the id of a popular item.
    ///
    /// A hidden item counts as unknown, or the sender's next list would show that it exists and what it is like.
    async fn drop_events_of_unknown_items(self, events: &mut IndexedEvents, deadline: Deadline) -> Result<()> {
        let clock = self.gateway.clock();
        let now = clock.monotonic();
        let collection = self.gateway.collection_id();
        let mut unchecked_ids: BTreeSet<ItemId> = events.iter().map(|(_, event)| event.item_id.clone()).collect();
        unchecked_ids.retain(|item_id| !self.gateway.public_items().lock().contains(collection, item_id, now));
        if unchecked_ids.is_empty() {
            return Ok(());
        }
        let read_deadline = deadline.at_most(deadline.remaining() / 2);
        let states = retry_after_splits(|| read_item_states(self.gateway, &unchecked_ids, None, read_deadline)).await?;

        let new_ids: BTreeSet<ItemId> =
            self.events_of_new_items(events).into_iter().map(|(_, event)| event.item_id.clone()).collect();
        let mut unknown_ids = BTreeSet::new();
        for item_id in unchecked_ids {
            match states.get(&item_id) {
                Some(Some(state)) if !state.is_hidden_from_browsers(clock.now_ms()) => {
                    self.gateway.known_items().insert([&item_id]);
                    self.gateway.public_items().lock().insert(collection, item_id, now);
                }
                // A replica that lags or is down must not cost the events of an item that this node knows.
                Some(None) | None if !new_ids.contains(&item_id) => {}
                Some(_) => {
                    unknown_ids.insert(item_id);
                }
                None => return Err(Error::new(ErrorKind::Unavailable, "an item shard did not answer")),
            }
        }

        let sent_count = events.len();
        events.retain(|(_, event)| !unknown_ids.contains(&event.item_id));
        let dropped_count = sent_count - events.len();
        metrics::counter!("docent_events_total", "outcome" => "unknown_item").increment(dropped_count as u64);
        Ok(())
    }
}

/// Converts an event under the stricter rules for browsers.
pub(super) fn convert_browser_event(
    converter: &mut EventConverter<'_>,
    mut input: EventInput,
    schema: &Schema,
    retention: &EventRetention,
) -> Result<Event> {
    refuse_server_field("import", input.import.is_some())?;
    // A user could otherwise have the cluster decrypt another person's session id into their own export.
    if input.session_id.as_deref().and_then(parse_exported).is_some() {
        return Err(Error::invalid("session_id", "a browser may not send a pseudonym; send the plain session id"));
    }
    // `rename_unless_packable` keeps the ids of impressions apart from the backend's.
    if let Some(event_id) = &mut input.event_id
        && to_stored_id(event_id).is_none()
    {
        if event_id.is_empty() {
            return Err(Error::invalid("event_id", "event_id is empty; leave it out to have one generated"));
        }
        check_browser_limit("event_id", event_id.len(), MAX_EVENT_ID_BYTES - EVENT_ID_PREFIX.len())?;
        event_id.insert_str(0, EVENT_ID_PREFIX);
    }
    check_browser_limit("context", input.context.len(), MAX_CONTEXT_ENTRIES)?;
    // The clocks of browsers are often wrong. An event from the future would outlast an erasure of its user.
    input.timestamp_ms = input.timestamp_ms.map(|timestamp_ms| timestamp_ms.min(converter.now_ms));

    let context_check = check_context_values(&input.context);

    let event = converter.convert(input)?;
    if event.timestamp_ms < converter.now_ms - MAX_EVENT_AGE_MS {
        return Err(Error::invalid("timestamp", "timestamp is more than 7 days ago; is it in milliseconds?"));
    }
    if retention.is_expired(&event.event_type, event.timestamp_ms, converter.now_ms) {
        return Err(Error::invalid("timestamp", "the event is older than the retention period of its type"));
    }
    if !schema.types.contains_key(&*event.event_type) {
        let message =
            format!("the schema does not declare the type {}, so a browser may not send it", event.event_type);
        return Err(Error::invalid("type", message));
    }
    if !converter.browser_scope.is_some_and(|scope| scope.allows_event_type(&event.event_type, schema)) {
        let message = format!(
            "this key may not send events of the type {}; send them from your backend, or create a key whose \
             event_types include it",
            event.event_type
        );
        return Err(permission_denied("type", message));
    }
    if event.value.is_some_and(|value| value.abs() > MAX_VALUE) {
        return Err(Error::invalid("value", format!("a browser may send a value from -{MAX_VALUE} to {MAX_VALUE}")));
    }
    context_check?;
    Ok(event)
}

/// Checks a context as it was sent, because the conversion moves some of its values into the event's fields.
fn check_context_values(context: &BTreeMap<String, String>) -> Result<()> {
    for (key, value) in context {
        if key != BROWSER_SOURCE.0 && !DROPPED_KEYS.contains(&key.as_str()) {
            check_browser_limit(&format!("context.{key}"), value.len(), MAX_CONTEXT_VALUE_BYTES)?;
        }
    }
    Ok(())
}
