//! What a client is told about each event of a batch.

use crate::data::warnings::EventWarning;
use docent_types::event::EventOutcome;
use docent_types::merge::too_many_redirects;
use docent_types::{Error, ErrorKind, LogPosition};

/// The result of ingesting one event, as reported to the client.
#[derive(Clone, Debug, PartialEq)]
pub struct EventResult {
    pub outcome: IngestOutcome,
    /// The shard and log index at which the outcome was decided.
    pub log_position: Option<LogPosition>,
}

/// The result of ingesting a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct IngestResponse {
    /// One result for each event, in the order of the batch.
    pub results: Vec<EventResult>,
    /// Warnings about events that were stored.
    pub warnings: Vec<EventWarning>,
}

/// What happened to one event of a batch.
#[derive(Clone, Debug, PartialEq)]
pub enum IngestOutcome {
    /// The event is durable on a quorum of replicas.
    Accepted,
    /// An event with the same id was already stored.
    Duplicate,
    /// The user's `collect` consent is off, or was when the event happened.
    NotCollected,
    /// The event predates the erasure of its user.
    Erased,
    /// The event was not stored, because it is older than its type's retention period.
    Expired,
    /// The event was not stored.
    Rejected(Error),
    /// The event may have been stored. The client should send it again with the same id.
    Unknown(Error),
}

impl IngestOutcome {
    /// Returns the outcome's name in gRPC, JSON and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            IngestOutcome::Accepted => "accepted",
            IngestOutcome::Duplicate => "duplicate",
            IngestOutcome::NotCollected => "not_collected",
            IngestOutcome::Erased => "erased",
            IngestOutcome::Expired => "expired",
            IngestOutcome::Rejected(_) => "rejected",
            IngestOutcome::Unknown(_) => "unknown",
        }
    }

    /// Returns the error of a rejected or unknown outcome.
    pub fn error(&self) -> Option<&Error> {
        match self {
            IngestOutcome::Rejected(error) | IngestOutcome::Unknown(error) => Some(error),
            _ => None,
        }
    }

    fn from_error(error: Error) -> IngestOutcome {
        if error.kind == ErrorKind::Unknown { IngestOutcome::Unknown(error) } else { IngestOutcome::Rejected(error) }
    }
}

impl From<EventOutcome> for IngestOutcome {
    fn from(outcome: EventOutcome) -> IngestOutcome {
        match outcome {
            EventOutcome::Accepted => IngestOutcome::Accepted,
            EventOutcome::Duplicate | EventOutcome::ValueDiffers => IngestOutcome::Duplicate,
            EventOutcome::NotCollected => IngestOutcome::NotCollected,
            EventOutcome::Erased => IngestOutcome::Erased,
            // `EventIngester::append_events` normally retries these, so they get here only if it has given up.
            EventOutcome::Alias(_) | EventOutcome::MergePending => IngestOutcome::Rejected(too_many_redirects()),
            EventOutcome::Rejected(error) => IngestOutcome::Rejected(error),
        }
    }
}

/// Results, each with its event's index in the client's batch.
pub(super) type IndexedResults = Vec<(usize, EventResult)>;

/// Returns the result of an event that failed before a shard decided its outcome.
pub(super) fn failed_result(batch_index: usize, error: Error) -> EventResult {
    let error = error.with_field_prefix(&format!("events[{batch_index}]"));
    EventResult { outcome: IngestOutcome::from_error(error), log_position: None }
}

/// Fails the events at all `batch_indexes` with the same error.
pub(super) fn fail_all(batch_indexes: &[usize], error: &Error) -> IndexedResults {
    batch_indexes.iter().map(|&batch_index| (batch_index, failed_result(batch_index, error.clone()))).collect()
}

/// Converts the outcome that a shard decided for the event at `batch_index`.
pub(super) fn to_indexed_result(
    batch_index: usize,
    outcome: EventOutcome,
    position: LogPosition,
) -> (usize, EventResult) {
    let outcome = match IngestOutcome::from(outcome) {
        IngestOutcome::Rejected(error) => {
            IngestOutcome::Rejected(error.with_field_prefix(&format!("events[{batch_index}]")))
        }
        other => other,
    };
    (batch_index, EventResult { outcome, log_position: Some(position) })
}

/// Returns an error for the whole request if every event met the same overload or missing leader, so that the client
/// backs off.
pub(super) fn whole_batch_error(results: &[EventResult]) -> Option<Error> {
    let first_error = rejection(results.first()?)?;
    if !matches!(first_error.kind, ErrorKind::Overloaded | ErrorKind::Unavailable) {
        return None;
    }
    let all_failed_alike =
        results.iter().all(|result| rejection(result).is_some_and(|error| error.kind == first_error.kind));
    all_failed_alike.then(|| Error { field: None, ..first_error.clone() })
}

fn rejection(result: &EventResult) -> Option<&Error> {
    match &result.outcome {
        IngestOutcome::Rejected(error) => Some(error),
        _ => None,
    }
}
