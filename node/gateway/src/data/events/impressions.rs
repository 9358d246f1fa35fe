//! Ingests the seen items of lists.
//!
//! Each item becomes an event with a derived id, and so passes the same checks as any other event. Just before they are
//! written, the events of one list are packed into one. So are those that come back from an export.

use super::browser::{EVENT_ID_PREFIX, MAX_BROWSER_EVENTS};
use super::{
    EventConverter, EventIngester, EventInput, EventResult, IndexedEvents, IndexedResults, IngestOutcome,
    IngestResponse, append_policy,
};
use crate::identity::browser::check_browser_limit;
use crate::identity::pseudonyms::for_field;
use crate::routing::batch;
use docent_api::events::ListImpressions;
use docent_api::operations::Operation;
use docent_placement::hash::fingerprint;
use docent_runtime::Deadline;
use docent_types::append::AppendPolicy;
use docent_types::event::{Event, EventKind, Impression, validate_position};
use docent_types::event_record::EventSequence;
use docent_types::limits::{MAX_BATCH_SIZE, MAX_ID_BYTES, MAX_RESPONSE_ITEMS};
use docent_types::packed_impressions::{MAX_PACKED_ITEMS, packed_record_id, public_id, to_public_id};
use docent_types::pseudonym::has_valid_id_length;
use docent_types::{Error, ErrorKind, EventId, ItemId, Result};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::Range;

const IMPRESSION_TYPE: &str = "impression";
/// The most items of one list, and of all lists in a browser's request.
const MAX_LIST_ITEMS: usize = MAX_RESPONSE_ITEMS as usize;

/// The lowest bit of a record's id. Even with a crafted hash, a page thus cannot reach a record of the backend.
#[derive(Clone, Copy)]
enum Reporter {
    Backend = 0,
    Browser = 1,
}

impl<'a> EventIngester<'a> {
    /// Like [`EventIngester::ingest_events`], with one more result for each of `lists`.
    ///
    /// # Errors
    /// The same. Each item counts towards the size of the batch.
    pub fn ingest_with_impressions(
        self,
        inputs: Vec<EventInput>,
        lists: Vec<ListImpressions>,
        should_replace: bool,
    ) -> BoxFuture<'a, Result<IngestResponse>> {
        if lists.is_empty() {
            return self.ingest_events(inputs, should_replace);
        }
        let policy = append_policy(should_replace);
        if self.gateway.principal().is_browser() {
            return self.gateway.admit(Operation::IngestEvents, self.ingest_browser_lists(inputs, lists, policy));
        }
        self.gateway.admit(Operation::IngestEvents, self.ingest_backend_lists(inputs, lists, policy))
    }

    async fn ingest_backend_lists(
        self,
        mut inputs: Vec<EventInput>,
        lists: Vec<ListImpressions>,
        policy: AppendPolicy,
    ) -> Result<IngestResponse> {
        let event_count = inputs.len();
        batch::check_size("impressions", lists.len())?;
        let total_count = event_count + count_items(&lists);
        if total_count > MAX_BATCH_SIZE {
            let message = format!("{total_count} events and seen items in one batch; at most {MAX_BATCH_SIZE}");
            return Err(Error::invalid("impressions", message));
        }
        let ranges = Vec::from_iter(lists.into_iter().map(|list| add_events(list, Reporter::Backend, &mut inputs)));
        let mut response = self.ingest_admitted(inputs, policy).await?;

        let mut list_results = Vec::with_capacity(ranges.len());
        for (list_index, range) in ranges.into_iter().enumerate() {
            let mut result = match range.and_then(|range| list_result(&response.results[range])) {
                Ok(result) => result,
                Err(error) => EventResult { outcome: IngestOutcome::Rejected(error), log_position: None },
            };
            if let IngestOutcome::Rejected(error) | IngestOutcome::Unknown(error) = &mut result.outcome {
                *error = for_list(error.clone(), list_index);
            }
            list_results.push(result);
        }
        response.results.truncate(event_count);
        response.results.extend(list_results);
        Ok(response)
    }

    async fn ingest_browser_lists(
        self,
        mut inputs: Vec<EventInput>,
        lists: Vec<ListImpressions>,
        policy: AppendPolicy,
    ) -> Result<IngestResponse> {
        check_browser_limit("events", inputs.len(), MAX_BROWSER_EVENTS)?;
        check_browser_limit("impressions", lists.len(), MAX_BROWSER_EVENTS)?;
        check_browser_limit("impressions", count_items(&lists), MAX_LIST_ITEMS)?;
        let mut ranges = Vec::with_capacity(lists.len());
        for (list_index, list) in lists.into_iter().enumerate() {
            ranges.push(add_events(list, Reporter::Browser, &mut inputs).map_err(|error| for_list(error, list_index))?);
        }
        self.ingest_bounded_from_browser(inputs, policy).await.map_err(|error| {
            let batch_index = split_event_field(&error).map(|(batch_index, _)| batch_index);
            match batch_index.and_then(|index| ranges.iter().position(|range| range.contains(&index))) {
                Some(list_index) => for_list(error, list_index),
                None => error,
            }
        })
    }

    /// Writes events to their shards, with neighbouring impressions of one list as one event. They share its result.
    pub(super) async fn pack_and_append(
        self,
        mut events: IndexedEvents,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let impressions: IndexedEvents = events.extract_if(.., |(_, event)| record_id(event).is_some()).collect();
        // The batch indexes of a packed event's further items, by that of its first.
        let mut further_indexes: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for report in impressions.chunk_by(|(_, a), (_, b)| is_same_report(a, b)) {
            for part in report.chunks(MAX_PACKED_ITEMS) {
                let first_index = part[0].0;
                events.push((first_index, pack(part)?));
                further_indexes.insert(first_index, part[1..].iter().map(|(index, _)| *index).collect());
            }
        }
        drop(impressions);

        let mut results = self.append_events(events, policy, deadline).await?;
        let mut further_results = IndexedResults::new();
        for (first_index, result) in &results {
            for &batch_index in further_indexes.get(first_index).into_iter().flatten() {
                further_results.push((batch_index, result.clone()));
            }
        }
        results.append(&mut further_results);
        Ok(results)
    }
}

impl EventConverter<'_> {
    /// Gives an ordinary id to an event with that of a packed impression, if a packed record could not give the event
    /// back. An id thus always tells where its event is stored.
    pub(super) fn rename_unless_packable(&mut self, event: &mut Event) -> Result<()> {
        let Some(named_id) = to_public_id(event.event_id.as_str()) else { return Ok(()) };
        let (reporter, prefix) =
            if event.has_browser_mark() { (Reporter::Browser, EVENT_ID_PREFIX) } else { (Reporter::Backend, "") };
        let place = event.recommendation_id.as_deref().zip(event.position);
        let is_packable = place
            .is_some_and(|(list, position)| derive_id(reporter, list, event.item_id.as_str(), position) == named_id)
            && &*event.event_type == IMPRESSION_TYPE
            && event.value.is_none()
            && event.context.is_empty()
            && event.kind == EventKind::Action
            && !event.origin.is_undated;
        if !is_packable {
            event.event_id = self.ids.pseudonymize_event_id(&format!("{prefix}{named_id}:event"))?;
        }
        Ok(())
    }
}

/// Returns the public id of an impression. Each hundred positions of a list have a record of their own.
fn derive_id(reporter: Reporter, recommendation_id: &str, item_id: &str, position: u32) -> String {
    let record_number = u64::from(position.saturating_sub(1)) / MAX_PACKED_ITEMS as u64;
    let list_hash = fingerprint(&format!("{record_number}:{recommendation_id}"));
    public_id((list_hash & !1) | reporter as u64, fingerprint(item_id))
}

fn count_items(lists: &[ListImpressions]) -> usize {
    lists.iter().map(|list| list.item_ids.len()).sum()
}

/// Checks what can differ between the items, so that none is stored if one is invalid, and the lengths of the texts
/// that are copied for each.
fn validate(list: &ListImpressions) -> Result<()> {
    let session_id = list.session_id.as_deref().unwrap_or_default();
    for (field, id) in [
        ("user_id", list.user_id.as_str()),
        ("session_id", session_id),
        ("recommendation_id", list.recommendation_id.as_str()),
    ] {
        if !id.is_empty() && !has_valid_id_length(id, MAX_ID_BYTES) {
            return Err(Error::invalid(field, format!("{field} must have 1 to {MAX_ID_BYTES} bytes")));
        }
    }
    if !(1..=MAX_LIST_ITEMS).contains(&list.item_ids.len()) {
        return Err(Error::invalid("item_ids", format!("item_ids must have 1 to {MAX_LIST_ITEMS} entries")));
    }
    if !list.positions.is_empty() && list.positions.len() != list.item_ids.len() {
        return Err(Error::invalid("positions", "positions must have one entry for each of item_ids"));
    }
    for (index, item_id) in list.item_ids.iter().enumerate() {
        ItemId::new(item_id).map_err(|error| for_field(error, &format!("item_ids[{index}]")))?;
        let position = list.positions.get(index).copied();
        validate_position(position).map_err(|error| for_field(error, &format!("positions[{index}]")))?;
    }
    Ok(())
}

/// Adds an event for each item of a list to the batch, and returns their indexes.
fn add_events(list: ListImpressions, reporter: Reporter, inputs: &mut Vec<EventInput>) -> Result<Range<usize>> {
    validate(&list)?;
    let first_index = inputs.len();
    for (index, item_id) in list.item_ids.into_iter().enumerate() {
        let position = list.positions.get(index).copied().unwrap_or(index as u32 + 1);
        inputs.push(EventInput {
            event_id: Some(derive_id(reporter, &list.recommendation_id, &item_id, position)),
            user_id: list.user_id.clone(),
            item_id,
            event_type: Some(IMPRESSION_TYPE.to_owned()),
            timestamp_ms: list.timestamp.as_ref().map(|timestamp| timestamp.0),
            session_id: list.session_id.clone(),
            recommendation_id: Some(list.recommendation_id.clone()),
            position: Some(position),
            ..EventInput::default()
        });
    }
    Ok(first_index..inputs.len())
}

/// Returns the result of a list from those of its items. A failure comes first, because the client must act on it.
fn list_result(item_results: &[EventResult]) -> Result<EventResult> {
    let result = item_results.iter().max_by_key(|result| match result.outcome {
        IngestOutcome::Unknown(_) => 4,
        IngestOutcome::Rejected(_) => 3,
        IngestOutcome::Accepted => 2,
        IngestOutcome::Duplicate => 1,
        IngestOutcome::NotCollected | IngestOutcome::Erased | IngestOutcome::Expired => 0,
    });
    result.cloned().ok_or_else(|| Error::new(ErrorKind::Internal, "a list of the batch has no result"))
}

/// Splits an error's field such as `events[3].user_id` into 3 and `.user_id`.
fn split_event_field(error: &Error) -> Option<(usize, &str)> {
    let (index, rest) = error.field.as_deref()?.strip_prefix("events[")?.split_once(']')?;
    Some((index.parse().ok()?, rest))
}

/// Makes an error about a list, or about one of its events, name the list.
fn for_list(error: Error, list_index: usize) -> Error {
    let prefix = format!("impressions[{list_index}]");
    let Some((_, rest)) = split_event_field(&error) else { return error.with_field_prefix(&prefix) };
    let field = format!("{prefix}{rest}");
    for_field(error, &field)
}

/// Returns about how many records the events will be once they are packed.
pub(super) fn count_records(events: &[(usize, Event)]) -> usize {
    events.chunk_by(|(_, a), (_, b)| record_id(a).is_some() && is_same_report(a, b)).count()
}

fn record_id(event: &Event) -> Option<&str> {
    packed_record_id(event.event_id.as_str())
}

fn is_same_report(a: &Event, b: &Event) -> bool {
    record_id(a) == record_id(b)
        && a.user_id == b.user_id
        && a.recommendation_id == b.recommendation_id
        && a.timestamp_ms == b.timestamp_ms
}

/// Packs the impressions of one report, of which there must be at least one.
fn pack(impressions: &[(usize, Event)]) -> Result<Event> {
    let items = impressions.iter().map(|(_, event)| Impression {
        item_id: event.item_id.to_string(),
        position: event.position.unwrap_or(1),
        timestamp_ms: event.timestamp_ms,
        sequence: EventSequence::default(),
        browser: event.origin.browser,
        import: event.import,
    });
    let (_, first) = &impressions[0];
    let event_id = EventId::new(record_id(first).unwrap_or_default())?;
    Ok(Event { event_id, position: None, kind: EventKind::Impressions(items.collect()), ..first.clone() })
}
