//! The compact form in which events are sorted, and from which they are written into columns without being rebuilt.
//!
//! An event is a header, its numbers, its texts and its context. The user is stored once for a group of events. The
//! form never outlives the process.

use docent_ingest::row::ImportRecord;
use docent_proto::event_columns::EventFields;
use docent_proto::v1;
use std::ops::Range;
use std::sync::Arc;

/// A text's length takes one byte if it is below this, and otherwise follows this byte.
const LONG_TEXT_MARK: u8 = u8::MAX;
/// Starts the key of a visitor who is known only by a session. UTF-8 never has this byte.
const VISITOR_MARK: u8 = 0xff;

/// Returns the key by which an event is grouped with the others of its user. `buffer` may hold the result.
pub(super) fn user_key<'a>(event: &'a v1::Event, buffer: &'a mut Vec<u8>) -> &'a [u8] {
    if !event.user_id.is_empty() {
        return event.user_id.as_bytes();
    }
    buffer.clear();
    buffer.push(VISITOR_MARK);
    buffer.extend_from_slice(event.session_id.as_bytes());
    buffer
}

/// Appends an event without its user. The first four bytes are the length of all that is appended.
pub(super) fn pack(line: u64, event: &v1::Event, output: &mut Vec<u8>) {
    let start = output.len();
    output.extend_from_slice(&[0; 4]);
    output.extend_from_slice(&(event.size_bytes() as u32).to_le_bytes());
    output.extend_from_slice(&line.to_le_bytes());
    pack_number(event.timestamp_ms.map(i64::to_le_bytes), output);
    pack_number(event.value.map(f32::to_le_bytes), output);
    pack_number(event.position.map(u32::to_le_bytes), output);
    for text in [&event.event_id, &event.item_id, &event.r#type, &event.session_id, &event.recommendation_id] {
        pack_text(text, output);
    }
    for (key, value) in &event.context {
        pack_text(key, output);
        pack_text(value, output);
    }
    let length = (output.len() - start) as u32;
    output[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

fn pack_number<const N: usize>(number: Option<[u8; N]>, output: &mut Vec<u8>) {
    output.push(u8::from(number.is_some()));
    if let Some(bytes) = number {
        output.extend_from_slice(&bytes);
    }
}

fn pack_text(text: &str, output: &mut Vec<u8>) {
    if text.len() < usize::from(LONG_TEXT_MARK) {
        output.push(text.len() as u8);
    } else {
        output.push(LONG_TEXT_MARK);
        output.extend_from_slice(&(text.len() as u32).to_le_bytes());
    }
    output.extend_from_slice(text.as_bytes());
}

/// Returns the length of the packed event with which `bytes` start.
pub(super) fn packed_length(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.first_chunk()?) as usize)
}

/// Packed events of one user, in the order of their lines.
pub(super) struct EventGroup {
    pub(super) user_key: Vec<u8>,
    pub(super) events: Vec<u8>,
}

/// One event of a group.
pub struct PackedEvent {
    group: Arc<EventGroup>,
    /// The place of the fields in the group's events.
    fields: Range<usize>,
    line: u64,
    size_bytes: usize,
}

impl ImportRecord for PackedEvent {
    fn size_bytes(&self) -> usize {
        self.size_bytes
    }
}

impl PackedEvent {
    /// Packs an event into a group of its own.
    pub(super) fn alone(line: u64, event: &v1::Event) -> Option<PackedEvent> {
        let mut events = Vec::with_capacity(event.size_bytes());
        pack(line, event, &mut events);
        PackedEvent::at(&Arc::new(EventGroup { user_key: event.user_id.clone().into_bytes(), events }), 0)
    }

    /// Returns the event that starts at `offset`, or `None` if the bytes are damaged.
    pub(super) fn at(group: &Arc<EventGroup>, offset: usize) -> Option<PackedEvent> {
        let rest = group.events.get(offset..)?;
        let end = offset + packed_length(rest)?;
        let mut reader = FieldReader(group.events.get(offset + 4..end)?);
        let size_bytes = u32::from_le_bytes(reader.array()?) as usize;
        let line = u64::from_le_bytes(reader.array()?);
        Some(PackedEvent { group: Arc::clone(group), fields: end - reader.0.len()..end, line, size_bytes })
    }

    /// Returns the number of the line that the event came from.
    pub fn line(&self) -> u64 {
        self.line
    }

    pub(super) fn user_key(&self) -> &[u8] {
        &self.group.user_key
    }

    /// Returns the offset of the next event in the group.
    pub(super) fn end_offset(&self) -> usize {
        self.fields.end
    }

    /// Passes each context entry to `add_context`, and returns the other fields, or `None` if the bytes are damaged.
    pub fn unpack<'a>(&'a self, mut add_context: impl FnMut(&'a [u8], &'a [u8])) -> Option<EventFields<'a>> {
        let mut reader = FieldReader(&self.group.events[self.fields.clone()]);
        let fields = EventFields {
            user_id: if self.user_key().first() == Some(&VISITOR_MARK) { &[] } else { self.user_key() },
            timestamp_ms: if reader.flag()? { Some(i64::from_le_bytes(reader.array()?)) } else { None },
            value: if reader.flag()? { Some(f32::from_le_bytes(reader.array()?)) } else { None },
            position: if reader.flag()? { Some(u32::from_le_bytes(reader.array()?)) } else { None },
            event_id: reader.text()?,
            item_id: reader.text()?,
            event_type: reader.text()?,
            session_id: reader.text()?,
            recommendation_id: reader.text()?,
        };
        while !reader.0.is_empty() {
            add_context(reader.text()?, reader.text()?);
        }
        Some(fields)
    }
}

/// The bytes that have not been read yet.
struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    fn flag(&mut self) -> Option<bool> {
        Some(self.array::<1>()? == [1])
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = match self.array::<1>()? {
            [LONG_TEXT_MARK] => u32::from_le_bytes(self.array()?) as usize,
            [length] => usize::from(length),
        };
        self.0.split_off(..length)
    }
}
