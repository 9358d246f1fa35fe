//! Converts events and their outcomes from and to the JSON types of `docent-api`.

use crate::data::events::{self, EventInput, IngestResponse};
use crate::data::warnings;
use docent_api::events::{Event, EventResult, EventWarning, IngestEventsResponse, IngestOutcome};
use docent_proto::convert::format_log_position;

impl From<Event> for EventInput {
    fn from(event: Event) -> EventInput {
        EventInput {
            event_id: event.event_id,
            user_id: event.user_id,
            item_id: event.item_id,
            event_type: event.event_type,
            value: event.value,
            timestamp_ms: event.timestamp.map(|timestamp| timestamp.0),
            session_id: event.session_id,
            recommendation_id: event.recommendation_id,
            position: event.position,
            context: event.context,
            // An import number in the body may come from another cluster, and would be mistaken for a local import.
            import: None,
        }
    }
}

impl From<&events::IngestOutcome> for IngestOutcome {
    fn from(outcome: &events::IngestOutcome) -> IngestOutcome {
        match outcome {
            events::IngestOutcome::Accepted => IngestOutcome::Accepted,
            events::IngestOutcome::Duplicate => IngestOutcome::Duplicate,
            events::IngestOutcome::NotCollected => IngestOutcome::NotCollected,
            events::IngestOutcome::Erased => IngestOutcome::Erased,
            events::IngestOutcome::Expired => IngestOutcome::Expired,
            events::IngestOutcome::Rejected(_) => IngestOutcome::Rejected,
            events::IngestOutcome::Unknown(_) => IngestOutcome::Unknown,
        }
    }
}

impl From<events::EventResult> for EventResult {
    fn from(result: events::EventResult) -> EventResult {
        EventResult {
            outcome: (&result.outcome).into(),
            log_position: result.log_position.map(format_log_position),
            error: result.outcome.error().cloned().map(Into::into),
        }
    }
}

impl From<warnings::EventWarning> for EventWarning {
    fn from(warning: warnings::EventWarning) -> EventWarning {
        EventWarning { event_type: warning.event_type, events: warning.event_count, message: warning.message }
    }
}

impl From<IngestResponse> for IngestEventsResponse {
    fn from(response: IngestResponse) -> IngestEventsResponse {
        IngestEventsResponse {
            results: response.results.into_iter().map(Into::into).collect(),
            warnings: response.warnings.into_iter().map(Into::into).collect(),
        }
    }
}
