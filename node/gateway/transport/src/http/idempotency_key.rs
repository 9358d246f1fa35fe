//! Gives ids to the events of a request that a proxy may repeat.
//!
//! A proxy that sends a request to a second node cannot know whether the first has stored it. If it sends the same
//! `Idempotency-Key` both times, events without an id get the same ids on both nodes, and so count once.

use axum::http::HeaderMap;
use docent_gateway::data::events::EventInput;

const HEADER_NAME: &str = "idempotency-key";
/// The hexadecimal digits of a derived id, as many as a generated one has.
const ID_DIGITS: usize = 32;

/// Derives an id for each event that has none, if the request has an idempotency key.
pub(super) fn derive_missing_event_ids(headers: &HeaderMap, events: &mut [EventInput]) {
    let Some(key) = headers.get(HEADER_NAME).filter(|key| !key.is_empty()) else { return };
    for (index, event) in events.iter_mut().enumerate().filter(|(_, event)| event.event_id.is_none()) {
        // With the content, a client that reuses its key loses no event that differs.
        let content = serde_json::json!([index, event.item_id, event.event_type, event.value, event.timestamp_ms]);
        let mut hasher = blake3::Hasher::new();
        hasher.update(content.to_string().as_bytes()).update(key.as_bytes());
        event.event_id = Some(hasher.finalize().to_hex()[..ID_DIGITS].to_owned());
    }
}
