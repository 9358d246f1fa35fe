//! An event as it arrives from a client.

use docent_proto::convert::absent_if_empty;
use docent_proto::v1;
use std::collections::BTreeMap;

/// An event as a client sends it, before validation. Omitted fields are `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventInput {
    /// The event's id. If it is absent the gateway generates one, and a retry cannot be recognized as a duplicate.
    pub event_id: Option<String>,
    /// Empty for a visitor who is known only by `session_id`.
    pub user_id: String,
    pub item_id: String,
    /// The event's type. The default is `view`.
    pub event_type: Option<String>,
    /// The event's value, which must be finite.
    pub value: Option<f32>,
    /// The event's time in milliseconds since 1970. The default is the node's current time.
    pub timestamp_ms: Option<i64>,
    /// The id of the client's session.
    pub session_id: Option<String>,
    /// The id of the response that recommended the item.
    pub recommendation_id: Option<String>,
    /// The item's position in that response, counted from 1.
    pub position: Option<u32>,
    /// Free-form key-value pairs.
    pub context: BTreeMap<String, String>,
    /// The number of the import that the event belongs to.
    pub import: Option<u32>,
}

impl From<v1::Event> for EventInput {
    fn from(event: v1::Event) -> EventInput {
        EventInput {
            event_id: absent_if_empty(event.event_id),
            user_id: event.user_id,
            item_id: event.item_id,
            event_type: absent_if_empty(event.r#type),
            value: event.value,
            timestamp_ms: event.timestamp_ms,
            session_id: absent_if_empty(event.session_id),
            recommendation_id: absent_if_empty(event.recommendation_id),
            position: event.position,
            context: event.context,
            import: (event.import != 0).then_some(event.import),
        }
    }
}
