//! Events: the interactions of users with items.

use crate::attributes::{self, AttributeValue};
use crate::errors::ErrorDetail;
use crate::time::Timestamp;
use crate::{ids, list, read_only};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Body of `POST /v1/events`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"events": [
    {"event_id": "e-1042", "user_id": "ann", "item_id": "i7", "type": "rating", "value": 4.5},
    {"user_id": "ann", "item_id": "i9", "timestamp": "2026-03-01T12:00:00Z", "context": {"device": "phone"}}
]})))]
pub struct IngestEventsRequest {
    /// Events, at most 10,000.
    #[serde(default, deserialize_with = "list::bounded")]
    pub events: Vec<Event>,
    /// The seen items of lists, at most 10,000. Each item also counts towards the limit of `events`.
    #[serde(default, deserialize_with = "list::bounded", skip_serializing_if = "Vec::is_empty")]
    pub impressions: Vec<ListImpressions>,
    /// Whether an event replaces a stored event that has the same id and another item, type, value or time, such as a
    /// corrected rating. Default: false, which reports it as a duplicate.
    #[serde(default)]
    pub replace: bool,
    /// Whether the write may wait up to a second to share its cost with others. The response still comes only when the
    /// events are durable. Default: false.
    #[serde(default)]
    pub defer: bool,
    /// Events as columns, in place of `events`. This is the cheapest form for a large batch that is sorted by user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub columns: Option<EventColumns>,
}

/// Up to 10,000 events, with a list for each field of `Event`. A list is empty, or has an entry for each item id. The
/// results have no `log_position`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EventColumns {
    /// A random number that is the same in all retries of this batch, on any node. A prompt retry then reports the
    /// events that an earlier attempt has stored as `accepted`, and not as `duplicate`.
    pub batch_key: Option<u64>,
    #[serde(deserialize_with = "list::bounded")]
    pub item_id: Vec<String>,
    #[serde(deserialize_with = "list::bounded")]
    pub user_id: Vec<Option<String>>,
    #[serde(deserialize_with = "list::bounded")]
    pub event_id: Vec<Option<String>>,
    #[serde(rename = "type", deserialize_with = "list::bounded")]
    pub event_type: Vec<Option<String>>,
    #[serde(deserialize_with = "list::bounded")]
    pub value: Vec<Option<f64>>,
    #[serde(deserialize_with = "list::bounded")]
    pub timestamp: Vec<Option<Timestamp>>,
    #[serde(deserialize_with = "list::bounded")]
    pub session_id: Vec<Option<String>>,
    #[serde(deserialize_with = "list::bounded")]
    pub recommendation_id: Vec<Option<String>>,
    #[serde(deserialize_with = "list::bounded")]
    pub position: Vec<Option<u32>>,
    #[serde(deserialize_with = "list::bounded")]
    #[schema(value_type = Vec<Option<BTreeMap<String, AttributeValue>>>)]
    pub context: Vec<Option<attributes::Attributes>>,
}

impl EventColumns {
    /// Returns the events, in order.
    ///
    /// # Errors
    /// `Invalid`, naming a list that has the wrong length.
    pub fn into_events(self) -> docent_types::Result<impl Iterator<Item = Event>> {
        let count = self.item_id.len();
        let mut user_ids = column_cells("user_id", self.user_id, count)?;
        let mut event_ids = column_cells("event_id", self.event_id, count)?;
        let mut types = column_cells("type", self.event_type, count)?;
        let mut values = column_cells("value", self.value, count)?;
        let mut timestamps = column_cells("timestamp", self.timestamp, count)?;
        let mut session_ids = column_cells("session_id", self.session_id, count)?;
        let mut recommendation_ids = column_cells("recommendation_id", self.recommendation_id, count)?;
        let mut positions = column_cells("position", self.position, count)?;
        let mut contexts = column_cells("context", self.context, count)?;
        Ok(self.item_id.into_iter().map(move |item_id| Event {
            event_id: event_ids.next().flatten(),
            user_id: user_ids.next().flatten().unwrap_or_default(),
            item_id,
            event_type: types.next().flatten(),
            value: values.next().flatten().map(|value| value as f32),
            timestamp: timestamps.next().flatten(),
            session_id: session_ids.next().flatten(),
            recommendation_id: recommendation_ids.next().flatten(),
            position: positions.next().flatten(),
            context: contexts.next().flatten().map(attributes::Attributes::into_texts).unwrap_or_default(),
            import: None,
        }))
    }
}

fn column_cells<T>(name: &str, cells: Vec<T>, event_count: usize) -> docent_types::Result<std::vec::IntoIter<T>> {
    if !cells.is_empty() && cells.len() != event_count {
        let message = format!("{name} has {} entries, but item_id has {event_count}", cells.len());
        return Err(docent_types::Error::invalid(format!("columns.{name}"), message));
    }
    Ok(cells.into_iter())
}

/// The items of one list that a user has seen. Each becomes an event of the type `impression`, and counts once for the
/// user and the list, however often it is reported.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListImpressions {
    /// Id of the user. A visitor may have only a `session_id`, and is then the user `session:ID`.
    #[serde(default, deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub user_id: String,
    /// The `recommendation_id` of the list.
    pub recommendation_id: String,
    /// Ids of the seen items, at most 1,000.
    #[serde(deserialize_with = "ids::list")]
    #[schema(value_type = Vec<ids::Id>)]
    pub item_ids: Vec<String>,
    /// Position of each item, counted from 1 and across pages. Default: 1, 2, 3 and so on.
    #[serde(default, deserialize_with = "list::bounded", skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<u32>,
    /// Id of the client's session. A list keeps that of its first report.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::Id>)]
    pub session_id: Option<String>,
    /// Time at which the items were seen. Default: now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<Timestamp>,
}

/// An interaction of a user with an item. Events with the same user and `event_id` count only once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Event {
    /// Id of the event. Default: a generated id, so a retried event counts twice.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::EventId>)]
    pub event_id: Option<String>,
    /// Id of the user. A visitor's event may have only a `session_id`, and is then that of the user `session:ID`.
    #[serde(default, deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub user_id: String,
    /// Id of the item.
    #[serde(deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub item_id: String,
    /// Event type, 1 to 64 bytes. The schema defines its meaning. Default: `view`.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
    /// A number that qualifies the event, such as a rating, a price or the seconds watched.
    #[serde(default, deserialize_with = "saturating_f32", skip_serializing_if = "Option::is_none")]
    pub value: Option<f32>,
    /// Time of the event, from 1970 to one day in the future. Default: now. Responses give it in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<Timestamp>,
    /// Id of the client's session.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::Id>)]
    pub session_id: Option<String>,
    /// The `recommendation_id` of the response that recommended the item.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recommendation_id: Option<String>,
    /// Position of the item in that response, counted from 1 and across pages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u32>,
    /// Context of the event, such as the device: at most 64 keys of 1 to 64 bytes. Values are stored as text.
    #[serde(default, deserialize_with = "attributes::texts", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub context: BTreeMap<String, String>,
    /// Number of the import that stored the event, counted from 1. Ignored in requests.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    #[schema(read_only)]
    pub import: Option<u64>,
}

/// Parses a number of any magnitude. One that exceeds `f32` becomes infinite, so that validation can reject that single
/// event and name the field.
pub(crate) fn saturating_f32<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f32>, D::Error> {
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
#[schema(examples(json!({
    "results": [{"outcome": "accepted", "log_position": "users/3@42"}, {"outcome": "duplicate"}],
    "warnings": []
})))]
pub struct IngestEventsResponse {
    /// Results in the order of the events, and then of `impressions`. Empty for a publishable key or a user token.
    pub results: Vec<EventResult>,
    /// Warnings about events that were stored, at most 50.
    pub warnings: Vec<EventWarning>,
}

/// Result of one event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EventResult {
    pub outcome: IngestOutcome,
    /// For an accepted event, its position in the log of the user's shard, such as `users/3@42`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_position: Option<String>,
    /// The cause of a `rejected` or `unknown` outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// Outcome of an event. `accepted`: stored on a majority of replicas. `duplicate`: already stored. `not_collected`: the
/// user has opted out of collection. `erased`: it predates the user's erasure. `expired`: not stored, because it is
/// older than its type's retention period. `rejected`: not stored; see `error`. `unknown`: it may have been stored;
/// send it again with the same `event_id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum IngestOutcome {
    Accepted,
    Duplicate,
    NotCollected,
    Erased,
    Expired,
    Rejected,
    Unknown,
}

/// A warning about stored events of one type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventWarning {
    /// Type of the events.
    #[serde(rename = "type")]
    pub event_type: String,
    /// Number of such events in the batch.
    pub events: u64,
    /// Human-readable explanation and advice.
    pub message: String,
}

/// Page of a user's events, ordered by `event_id`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({
    "events": [{"event_id": "e-1042", "user_id": "ann", "item_id": "i7", "type": "view", "timestamp": 1772366400000_i64}],
    "next": "e-1042"
})))]
pub struct ListUserEventsResponse {
    /// Events of the page.
    pub events: Vec<Event>,
    /// Value of `after` for the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The result of deleting events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({"events": 1})))]
pub struct DeleteEventsResponse {
    /// Number of deleted events.
    pub events: u64,
}
