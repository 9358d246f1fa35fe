//! Events in the layouts of format 35, which have no field for an origin or a kind.
//!
//! Those are entries of the context. The record of a list is recognized by the position 0, and has its impressions as
//! text in one more entry.

use super::packed_items::{decode_items, encode_items};
use super::reserved_keys::{ReservedFields, flat_context};
use crate::codec::{self, BASE_FORMAT};
use crate::error::Result;
use crate::event::{Event, EventKind, Impression};
use crate::event_record::{EventRecord, EventSequence};
use crate::event_source::Origin;
use crate::id::{EventId, ItemId, UserId};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

const LIST_POSITION: Option<u32> = Some(0);
const LIST_ITEMS_KEY: &str = "docent.seen";

/// A stored event. Its user id and event id are in the key. `Value` is the type of the context's values.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "EventRecord")]
pub struct FlatRecord<'a, Value = &'a str> {
    sequence: EventSequence,
    timestamp_ms: i64,
    item_id: &'a str,
    event_type: &'a str,
    value: Option<f32>,
    #[serde(borrow)]
    session_id: Option<&'a str>,
    #[serde(borrow)]
    recommendation_id: Option<&'a str>,
    position: Option<u32>,
    #[serde(borrow)]
    context: Vec<(&'a str, Value)>,
    import: Option<u32>,
}

fn flatten<'a>(record: &EventRecord<'a>) -> FlatRecord<'a, Cow<'a, str>> {
    let mut context = flat_context(record);
    let mut position = record.position;
    if let EventKind::Impressions(impressions) = &record.kind {
        position = LIST_POSITION;
        let text = encode_items(Impression { position: 0, ..record.as_impression() }, impressions);
        context.insert(context.partition_point(|(key, _)| *key < LIST_ITEMS_KEY), (LIST_ITEMS_KEY, text.into()));
    }
    let EventRecord { sequence, timestamp_ms, item_id, event_type, value, session_id, recommendation_id, .. } = *record;
    let import = record.import;
    FlatRecord {
        sequence,
        timestamp_ms,
        item_id,
        event_type,
        value,
        session_id,
        recommendation_id,
        position,
        context,
        import,
    }
}

/// Reads the origin and the kind from the context. Malformed impressions leave an action with the position 0.
fn read_context(record: &mut EventRecord<'_>) {
    if record.context.is_empty() {
        return;
    }
    let mut fields = ReservedFields::default();
    record.context.retain(|(key, value)| !fields.read(key, value));
    record.origin = fields.origin;
    record.kind.change_order(|line| *line = fields.line);
    if record.position == LIST_POSITION
        && let Some(text) = record.context_value(LIST_ITEMS_KEY)
        && let Some(impressions) = decode_items(record.as_impression(), text)
    {
        record.position = None;
        record.context.retain(|(key, _)| *key != LIST_ITEMS_KEY);
        record.kind = EventKind::Impressions(impressions);
    }
}

/// Returns true if a stored value is a [`FlatRecord`], and not a block.
pub fn is_flat_record(bytes: &[u8]) -> bool {
    bytes.first() == Some(&BASE_FORMAT)
}

/// Encodes a record for the store.
pub fn encode_record(record: &EventRecord<'_>) -> Vec<u8> {
    postcard::serialize_with_flavor(&flatten(record), vec![BASE_FORMAT]).expect("a vector has room for any record")
}

/// Decodes a stored record.
///
/// # Errors
/// `Corrupt` for malformed bytes.
pub fn decode_record<'a>(event_id: &'a str, bytes: &'a [u8]) -> Result<EventRecord<'a>> {
    // Calling postcard directly is several times faster. The codec says what is wrong.
    let flat: FlatRecord<'a> = match bytes.strip_prefix(&[BASE_FORMAT]).map(postcard::take_from_bytes) {
        Some(Ok((flat, []))) => flat,
        _ => codec::decode("a stored event", bytes)?,
    };
    let mut record = EventRecord {
        event_id,
        sequence: flat.sequence,
        timestamp_ms: flat.timestamp_ms,
        item_id: flat.item_id,
        event_type: flat.event_type,
        value: flat.value,
        session_id: flat.session_id,
        recommendation_id: flat.recommendation_id,
        position: flat.position,
        context: flat.context,
        import: flat.import,
        origin: Origin::default(),
        kind: EventKind::Action,
    };
    read_context(&mut record);
    Ok(record)
}

/// Appends the bytes that a content digest covers of a single event, which lack its place in the log. Digests are in
/// backups and in users' notes, so they do not depend on how a shard stores its events.
pub fn write_digest_content(event: &EventRecord<'_>, is_in_list: bool, bytes: &mut Vec<u8>) {
    if !is_in_list {
        bytes.push(BASE_FORMAT);
    }
    let EventRecord { timestamp_ms, item_id, event_type, value, session_id, recommendation_id, .. } = *event;
    let fields = (timestamp_ms, item_id, event_type, value, session_id, recommendation_id, event.position);
    postcard::to_extend(&(fields, flat_context(event), event.import), bytes).expect("a vector has room for any record");
}

/// An event in a command or a message.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Event")]
struct FlatEvent {
    event_id: EventId,
    user_id: UserId,
    item_id: ItemId,
    #[serde(rename = "type")]
    event_type: Arc<str>,
    value: Option<f32>,
    timestamp_ms: i64,
    session_id: Option<Arc<str>>,
    recommendation_id: Option<Arc<str>>,
    position: Option<u32>,
    context: BTreeMap<String, String>,
    import: Option<u32>,
}

impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let FlatRecord { position, context, .. } = flatten(&self.into());
        let flat = FlatEvent {
            event_id: self.event_id.clone(),
            user_id: self.user_id.clone(),
            item_id: self.item_id.clone(),
            event_type: self.event_type.clone(),
            value: self.value,
            timestamp_ms: self.timestamp_ms,
            session_id: self.session_id.clone(),
            recommendation_id: self.recommendation_id.clone(),
            position,
            context: context.into_iter().map(|(key, value)| (key.to_owned(), value.into_owned())).collect(),
            import: self.import,
        };
        flat.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Event {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Event, D::Error> {
        let flat = FlatEvent::deserialize(deserializer)?;
        let event = Event {
            event_id: flat.event_id,
            user_id: flat.user_id,
            item_id: flat.item_id,
            event_type: flat.event_type,
            value: flat.value,
            timestamp_ms: flat.timestamp_ms,
            session_id: flat.session_id,
            recommendation_id: flat.recommendation_id,
            position: flat.position,
            context: flat.context,
            import: flat.import,
            origin: Origin::default(),
            kind: EventKind::Action,
        };
        if event.context.is_empty() {
            return Ok(event);
        }
        let mut record = EventRecord::from(&event);
        read_context(&mut record);
        record.to_event(event.user_id.clone()).map_err(serde::de::Error::custom)
    }
}
