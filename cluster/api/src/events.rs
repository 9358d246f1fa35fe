//! Events: what users did with items.

use crate::attributes::{self, AttributeValue};
use crate::endpoint::Endpoint;
use crate::errors::ErrorDetail;
use crate::time::Timestamp;
use crate::{list, read_only};
use docent_types::ErrorKind;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Body of `POST /v1/events`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct IngestEventsRequest {
    /// Events, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    #[schema(max_items = 10000)]
    pub events: Vec<Event>,
    /// Replaces an event that is there under its id with another `value`: a corrected rating. Default: false, and it is a
    /// duplicate.
    #[serde(default)]
    pub replace: bool,
}

/// An event. User and `event_id` are its identity: a repetition counts once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Event {
    /// Name of the event, 1 to 64 bytes. Default: a new one, and a repetition is another event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_id: Option<String>,
    /// Id of the user, 1 to 256 bytes.
    pub user_id: String,
    /// Id of the item, 1 to 256 bytes.
    pub item_id: String,
    /// Type, 1 to 64 bytes; the schema says what it means. Default: `view`.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
    /// Stars of a rating, price of a purchase, seconds of a view.
    #[serde(default, deserialize_with = "single", skip_serializing_if = "Option::is_none")]
    pub value: Option<f32>,
    /// Time of the event, from 1970 on and at most a day ahead. Default: now. Answers have milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<Timestamp>,
    /// Name of the client's session, 1 to 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session_id: Option<String>,
    /// The `recommendation_id` of the answer that showed the item.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recommendation_id: Option<String>,
    /// Place of the item in that answer, from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u32>,
    /// Circumstances, such as the device: at most 64 names of 1 to 64 bytes. Values are kept as text.
    #[serde(default, deserialize_with = "attributes::texts", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub context: BTreeMap<String, String>,
    /// Number of the import that brought it, from 1. Passed over in requests.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    pub import: Option<u64>,
}

/// Reads a number of any size. Beyond f32 it becomes infinite, which validation refuses by name.
fn single<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f32>, D::Error> {
    Ok(Option::<f64>::deserialize(deserializer)?.map(|value| value as f32))
}

impl From<docent_types::event::Event> for Event {
    fn from(event: docent_types::event::Event) -> Event {
        Event {
            event_id: Some(event.event_id.into()),
            user_id: event.user_id.into(),
            item_id: event.item_id.into(),
            event_type: Some(event.event_type.as_ref().to_owned()),
            value: event.value,
            timestamp: Some(Timestamp(event.timestamp_ms)),
            session_id: event.session_id.as_deref().map(str::to_owned),
            recommendation_id: event.recommendation_id.as_deref().map(str::to_owned),
            position: event.position,
            context: event.context,
            import: event.import.map(u64::from),
        }
    }
}

/// Results of a batch of events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct IngestEventsResponse {
    /// Results in the order of the events.
    pub results: Vec<EventResult>,
    /// Doubts about events that were kept, at most 50.
    pub warnings: Vec<EventWarning>,
}

/// Result of one event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EventResult {
    pub outcome: IngestOutcome,
    /// Place in the log of the user's shard, such as `users/3@42`, of an accepted event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_position: Option<String>,
    /// Reason of `rejected` and `unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// Outcome of an event. `accepted`: kept, on a majority of replicas. `duplicate`: was there already. `not_collected`: the
/// user does not allow it. `erased`: from before the user's erasure. `rejected`: refused. `unknown`: send it again under the
/// same `event_id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum IngestOutcome {
    Accepted,
    Duplicate,
    NotCollected,
    Erased,
    Rejected,
    Unknown,
}

/// Doubt about kept events of one type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventWarning {
    /// Type of the events.
    #[serde(rename = "type")]
    pub event_type: String,
    /// Number of such events in the batch.
    pub events: u64,
    /// Explanation and advice for a person.
    pub message: String,
}

/// Page of a user's events, ordered by `event_id`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListUserEventsResponse {
    /// Events of the page.
    pub events: Vec<Event>,
    /// Value of `after` for the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Number of events that were taken back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeleteEventsResponse {
    /// Events that were there.
    pub events: u64,
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    const NONE: &str = "The user has no such event";
    vec![
        Endpoint::post("/v1/events", "post_events", "Send events")
            .description(
                "Each event has its own result, and the status is 200 even if some or all are rejected. If all of \
                 them fail with the same overload or outage, the response has that error's status and nothing was \
                 stored. An accepted event is reflected in the next answer for its user, on any node.",
            )
            .body::<IngestEventsRequest>()
            .json_response::<IngestEventsResponse>("A result for each event"),
        Endpoint::get("/v1/users/{id}/events", "get_user_events", "List the events of a user")
            .query::<u32>("n", "Events per page, 1 to 10,000. Default: 100")
            .query::<String>("after", "`next` from the previous page")
            .json_response::<ListUserEventsResponse>("A page of events; an unknown user has none"),
        Endpoint::delete("/v1/users/{id}/events", "delete_item_events", "Take back a user's events for one item")
            .required_query::<String>("item_id", "Id of the item")
            .json_response::<DeleteEventsResponse>("Number of events that were taken back")
            .error_response(ErrorKind::NotFound, NONE),
        Endpoint::delete("/v1/users/{id}/events/{event_id}", "delete_event", "Take back one event")
            .description("The event is gone from the next answer, from counts and from the next training.")
            .json_response::<DeleteEventsResponse>("Number of events that were taken back: 1")
            .error_response(ErrorKind::NotFound, NONE),
    ]
}
