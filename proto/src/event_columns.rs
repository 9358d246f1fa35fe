//! Writes and reads the columns of `IngestEventColumns`.

use crate::v1;
use bytes::Bytes;
use docent_types::limits::{MAX_BATCH_SIZE, MAX_REQUEST_BYTES};
use docent_types::{Error, Result};
use std::collections::{BTreeMap, HashMap};

/// The names of the outcomes, in the order of their codes in a response.
pub const OUTCOME_NAMES: [&str; 7] =
    ["accepted", "duplicate", "not_collected", "erased", "expired", "rejected", "unknown"];

const HAS_TIMESTAMP: u8 = 1;
const HAS_VALUE: u8 = 2;
const HAS_POSITION: u8 = 4;
/// The memory of a context entry without its texts. The nodes of a B-tree may be half empty.
const CONTEXT_ENTRY_BYTES: usize = 4 * size_of::<String>();

/// The fields of an event, except for its context and import. The texts are UTF-8, which only their reader checks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct EventFields<'a> {
    pub user_id: &'a [u8],
    pub event_id: &'a [u8],
    pub item_id: &'a [u8],
    pub event_type: &'a [u8],
    pub session_id: &'a [u8],
    pub recommendation_id: &'a [u8],
    pub timestamp_ms: Option<i64>,
    pub value: Option<f32>,
    pub position: Option<u32>,
}

/// Collects events into a request. Consecutive events of a user share the id.
#[derive(Default)]
pub struct EventColumnsWriter<'a> {
    /// Holds the columns of numbers.
    request: v1::IngestEventColumnsRequest,
    last_user_id: &'a [u8],
    user_ids: TextWriter,
    event_ids: TextWriter,
    item_ids: TextWriter,
    types: DictionaryWriter<'a>,
    session_ids: DictionaryWriter<'a>,
    recommendation_ids: DictionaryWriter<'a>,
    presence: Vec<u8>,
    next_context_size: u32,
    context_keys: DictionaryWriter<'a>,
    context_values: DictionaryWriter<'a>,
}

impl<'a> EventColumnsWriter<'a> {
    /// Adds an event with its context.
    pub fn push_event(&mut self, event: &'a v1::Event) {
        for (key, value) in &event.context {
            self.push_context(key.as_bytes(), value.as_bytes());
        }
        self.push_fields(EventFields {
            user_id: event.user_id.as_bytes(),
            event_id: event.event_id.as_bytes(),
            item_id: event.item_id.as_bytes(),
            event_type: event.r#type.as_bytes(),
            session_id: event.session_id.as_bytes(),
            recommendation_id: event.recommendation_id.as_bytes(),
            timestamp_ms: event.timestamp_ms,
            value: event.value,
            position: event.position,
        });
    }

    /// Adds an entry to the context of the next event.
    pub fn push_context(&mut self, key: &'a [u8], value: &'a [u8]) {
        self.next_context_size += 1;
        self.context_keys.push(key);
        self.context_values.push(value);
    }

    /// Adds an event, whose context is what has been pushed since the previous one.
    pub fn push_fields(&mut self, event: EventFields<'a>) {
        match self.request.event_counts.last_mut() {
            Some(count) if self.last_user_id == event.user_id => *count += 1,
            _ => {
                self.last_user_id = event.user_id;
                self.user_ids.push(event.user_id);
                self.request.event_counts.push(1);
            }
        }
        self.event_ids.push(event.event_id);
        self.item_ids.push(event.item_id);
        self.types.push(event.event_type);
        self.session_ids.push(event.session_id);
        self.recommendation_ids.push(event.recommendation_id);

        let mut presence = 0;
        if let Some(timestamp_ms) = event.timestamp_ms {
            presence |= HAS_TIMESTAMP;
            self.request.timestamps_ms.push(timestamp_ms);
        }
        if let Some(value) = event.value {
            presence |= HAS_VALUE;
            self.request.values.push(value);
        }
        if let Some(position) = event.position {
            presence |= HAS_POSITION;
            self.request.positions.push(position);
        }
        self.presence.push(presence);
        self.request.context_sizes.push(std::mem::take(&mut self.next_context_size));
    }

    /// Returns the request, with all its options unset.
    pub fn finish(mut self) -> v1::IngestEventColumnsRequest {
        if self.context_keys.indexes.is_empty() {
            self.request.context_sizes.clear();
        }
        v1::IngestEventColumnsRequest {
            user_ids: self.user_ids.finish(Vec::new()),
            event_ids: self.event_ids.finish(Vec::new()),
            item_ids: self.item_ids.finish(Vec::new()),
            types: self.types.finish(),
            session_ids: self.session_ids.finish(),
            recommendation_ids: self.recommendation_ids.finish(),
            presence: self.presence.into(),
            context_keys: self.context_keys.finish(),
            context_values: self.context_values.finish(),
            ..self.request
        }
    }
}

#[derive(Default)]
struct TextWriter {
    texts: Vec<u8>,
    lengths: Vec<u32>,
}

impl TextWriter {
    fn push(&mut self, text: &[u8]) {
        self.texts.extend_from_slice(text);
        self.lengths.push(text.len() as u32);
    }

    fn finish(self, indexes: Vec<u32>) -> Option<v1::TextColumn> {
        let TextWriter { texts, lengths } = self;
        (!texts.is_empty()).then(|| v1::TextColumn { texts: Bytes::from(texts), lengths, indexes })
    }
}

/// Writes each distinct text once.
#[derive(Default)]
struct DictionaryWriter<'a> {
    texts: TextWriter,
    index_by_text: HashMap<&'a [u8], u32>,
    last_text: &'a [u8],
    indexes: Vec<u32>,
}

impl<'a> DictionaryWriter<'a> {
    fn push(&mut self, text: &'a [u8]) {
        let index = match self.indexes.last() {
            Some(index) if self.last_text == text => *index,
            _ => *self.index_by_text.entry(text).or_insert_with(|| {
                self.texts.push(text);
                self.texts.lengths.len() as u32 - 1
            }),
        };
        self.last_text = text;
        self.indexes.push(index);
    }

    fn finish(self) -> Option<v1::TextColumn> {
        self.texts.finish(self.indexes)
    }
}

/// The columns of a request, checked to be consistent and within the limits.
pub struct EventColumns<'a> {
    request: &'a v1::IngestEventColumnsRequest,
    user_ids: TextReader<'a>,
    event_ids: TextReader<'a>,
    item_ids: TextReader<'a>,
    types: TextReader<'a>,
    session_ids: TextReader<'a>,
    recommendation_ids: TextReader<'a>,
    context_keys: TextReader<'a>,
    context_values: TextReader<'a>,
    context_entry_count: usize,
}

impl<'a> EventColumns<'a> {
    /// Checks a request. This takes at most as much memory again as the request has.
    ///
    /// # Errors
    /// `Invalid`, with the name of the column, if the columns do not fit together. Also if the events would be too
    /// many or too large for a request of `IngestEvents`.
    pub fn new(request: &'a v1::IngestEventColumnsRequest) -> Result<EventColumns<'a>> {
        let event_count = sum(&request.event_counts);
        if event_count > MAX_BATCH_SIZE {
            let message = format!("{event_count} events in one batch; at most {MAX_BATCH_SIZE}");
            return Err(Error::invalid("event_counts", message));
        }
        check_length("presence", request.presence.len(), event_count)?;
        if request.presence.iter().any(|flags| *flags > (HAS_TIMESTAMP | HAS_VALUE | HAS_POSITION)) {
            return Err(Error::invalid("presence", "each byte must be from 0 to 7"));
        }
        let count_with = |flag: u8| request.presence.iter().filter(|flags| *flags & flag != 0).count();
        check_length("timestamps_ms", request.timestamps_ms.len(), count_with(HAS_TIMESTAMP))?;
        check_length("values", request.values.len(), count_with(HAS_VALUE))?;
        check_length("positions", request.positions.len(), count_with(HAS_POSITION))?;
        if !request.context_sizes.is_empty() {
            check_length("context_sizes", request.context_sizes.len(), event_count)?;
        }
        let context_entry_count = sum(&request.context_sizes);
        // An entry with a key has at least this many bytes in `IngestEvents`.
        if context_entry_count > MAX_REQUEST_BYTES / 5 {
            return Err(too_large("context_sizes"));
        }

        let columns = EventColumns {
            request,
            user_ids: TextReader::new("user_ids", &request.user_ids, request.event_counts.len())?,
            event_ids: TextReader::new("event_ids", &request.event_ids, event_count)?,
            item_ids: TextReader::new("item_ids", &request.item_ids, event_count)?,
            types: TextReader::new("types", &request.types, event_count)?,
            session_ids: TextReader::new("session_ids", &request.session_ids, event_count)?,
            recommendation_ids: TextReader::new("recommendation_ids", &request.recommendation_ids, event_count)?,
            context_keys: TextReader::new("context_keys", &request.context_keys, context_entry_count)?,
            context_values: TextReader::new("context_values", &request.context_values, context_entry_count)?,
            context_entry_count,
        };
        if columns.text_bytes() > MAX_REQUEST_BYTES {
            return Err(too_large("message"));
        }
        Ok(columns)
    }

    /// Returns the length of all texts with their repetitions.
    fn text_bytes(&self) -> usize {
        let counts = self.request.event_counts.iter().enumerate();
        let user_bytes: usize = counts.map(|(row, count)| self.user_ids.get(row).len() * *count as usize).sum();
        let others = [
            &self.event_ids,
            &self.item_ids,
            &self.types,
            &self.session_ids,
            &self.recommendation_ids,
            &self.context_keys,
            &self.context_values,
        ];
        user_bytes + others.into_iter().map(TextReader::row_bytes).sum::<usize>()
    }

    /// Estimates the memory that [`EventColumns::to_events`] takes.
    pub fn decoded_bytes(&self) -> usize {
        let event_bytes = self.request.presence.len() * size_of::<v1::Event>();
        event_bytes + self.context_entry_count * CONTEXT_ENTRY_BYTES + self.text_bytes()
    }

    /// Builds the events, in order.
    pub fn to_events<T: From<v1::Event>>(&self) -> Vec<T> {
        let request = self.request;
        let mut timestamps = request.timestamps_ms.iter().copied();
        let mut values = request.values.iter().copied();
        let mut positions = request.positions.iter().copied();
        let mut context_row = 0;
        let mut events = Vec::with_capacity(request.presence.len());
        for (user_row, count) in request.event_counts.iter().enumerate() {
            let user_id = self.user_ids.get(user_row);
            for _ in 0..*count {
                let row = events.len();
                let mut context = BTreeMap::new();
                for _ in 0..request.context_sizes.get(row).copied().unwrap_or(0) {
                    let key = self.context_keys.get(context_row);
                    context.insert(key.to_owned(), self.context_values.get(context_row).to_owned());
                    context_row += 1;
                }
                let presence = request.presence[row];
                events.push(T::from(v1::Event {
                    event_id: self.event_ids.get(row).to_owned(),
                    user_id: user_id.to_owned(),
                    item_id: self.item_ids.get(row).to_owned(),
                    r#type: self.types.get(row).to_owned(),
                    value: if presence & HAS_VALUE == 0 { None } else { values.next() },
                    timestamp_ms: if presence & HAS_TIMESTAMP == 0 { None } else { timestamps.next() },
                    session_id: self.session_ids.get(row).to_owned(),
                    recommendation_id: self.recommendation_ids.get(row).to_owned(),
                    position: if presence & HAS_POSITION == 0 { None } else { positions.next() },
                    context,
                    import: request.import,
                }));
            }
        }
        events
    }
}

#[derive(Default)]
struct TextReader<'a> {
    texts: &'a str,
    /// The start of each text, and the end of the last. It is empty if every row's text is.
    offsets: Vec<u32>,
    indexes: &'a [u32],
}

impl<'a> TextReader<'a> {
    fn new(name: &str, column: &'a Option<v1::TextColumn>, row_count: usize) -> Result<TextReader<'a>> {
        let Some(column) = column.as_ref().filter(|column| **column != v1::TextColumn::default()) else {
            return Ok(TextReader::default());
        };
        let v1::TextColumn { texts, lengths, indexes } = column;
        check_length(name, if indexes.is_empty() { lengths.len() } else { indexes.len() }, row_count)?;
        if let Some(index) = indexes.iter().find(|index| **index as usize >= lengths.len()) {
            return Err(Error::invalid(name, format!("a row names text {index}, but there are {}", lengths.len())));
        }
        if sum(lengths) != texts.len() {
            let message = format!("the lengths add up to {}, but the texts have {} bytes", sum(lengths), texts.len());
            return Err(Error::invalid(name, message));
        }

        let mut offsets = Vec::with_capacity(lengths.len() + 1);
        let mut end: u32 = 0;
        offsets.push(end);
        for length in lengths {
            end += length;
            offsets.push(end);
        }
        match std::str::from_utf8(texts) {
            Ok(texts) if offsets.iter().all(|offset| texts.is_char_boundary(*offset as usize)) => {
                Ok(TextReader { texts, offsets, indexes })
            }
            _ => Err(Error::invalid(name, "a text is not valid UTF-8")),
        }
    }

    fn get(&self, row: usize) -> &'a str {
        if self.offsets.is_empty() {
            return "";
        }
        let index = self.indexes.get(row).map_or(row, |index| *index as usize);
        &self.texts[self.offsets[index] as usize..self.offsets[index + 1] as usize]
    }

    /// Returns the total length of the rows' texts.
    fn row_bytes(&self) -> usize {
        if self.indexes.is_empty() {
            return self.texts.len();
        }
        (0..self.indexes.len()).map(|row| self.get(row).len()).sum()
    }
}

fn sum(numbers: &[u32]) -> usize {
    numbers.iter().map(|number| *number as usize).sum()
}

fn check_length(name: &str, length: usize, expected: usize) -> Result<()> {
    if length == expected {
        return Ok(());
    }
    Err(Error::invalid(name, format!("the column has length {length}, but the other columns call for {expected}")))
}

fn too_large(name: &str) -> Error {
    let message = format!("written out, the events have more than {MAX_REQUEST_BYTES} bytes; send smaller batches");
    Error::invalid(name, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::IngestEventColumnsRequest as Request;

    fn events() -> Vec<v1::Event> {
        let plain = v1::Event { user_id: "zoë".into(), item_id: "tea".into(), ..Default::default() };
        let full = v1::Event {
            event_id: "e1".into(),
            r#type: "rating".into(),
            value: Some(0.0),
            timestamp_ms: Some(-1),
            session_id: "s".into(),
            recommendation_id: "r".into(),
            position: Some(0),
            context: [("device".into(), String::new()), ("shop".into(), "köln".into())].into(),
            ..plain.clone()
        };
        let visitor = v1::Event { user_id: String::new(), value: None, ..full.clone() };
        vec![plain.clone(), full, visitor, plain]
    }

    fn write(events: &[v1::Event]) -> Request {
        let mut writer = EventColumnsWriter::default();
        events.iter().for_each(|event| writer.push_event(event));
        writer.finish()
    }

    fn column(texts: &'static [u8], lengths: &[u32], indexes: &[u32]) -> Option<v1::TextColumn> {
        Some(v1::TextColumn { texts: texts.into(), lengths: lengths.into(), indexes: indexes.into() })
    }

    #[test]
    fn events_survive_their_columns() {
        let events = events();
        for count in 0..=events.len() {
            let request = write(&events[..count]);
            assert_eq!(EventColumns::new(&request).unwrap().to_events::<v1::Event>(), events[..count]);
        }
        assert_eq!(write(&events).event_counts, [2, 1, 1]);
    }

    #[test]
    fn malformed_and_oversized_columns_are_named() {
        let valid = || write(&events());
        let repeated_value = Request {
            context_sizes: vec![10_000, 0, 0, 0],
            context_keys: None,
            context_values: column(&[b'x'; 1_000], &[1_000], &[0; 10_000]),
            ..valid()
        };
        let cases = [
            ("event_counts", Request { event_counts: vec![u32::MAX, 5], ..valid() }),
            ("user_ids", Request { event_counts: vec![4], ..valid() }),
            ("presence", Request { presence: vec![0, 8, 0, 0].into(), ..valid() }),
            ("values", Request { values: Vec::new(), ..valid() }),
            ("context_sizes", Request { context_sizes: vec![u32::MAX; 4], ..valid() }),
            ("context_keys", Request { context_sizes: vec![0, 2, 2, 1], ..valid() }),
            ("types", Request { types: column(b"a", &[1], &[0, 0, 0, 1]), ..valid() }),
            ("item_ids", Request { item_ids: column(b"abc", &[1, 1, 1, u32::MAX], &[]), ..valid() }),
            ("item_ids", Request { item_ids: column("aëb".as_bytes(), &[1; 4], &[]), ..valid() }),
            ("message", repeated_value),
        ];
        for (field, request) in cases {
            assert_eq!(EventColumns::new(&request).err().and_then(|error| error.field).as_deref(), Some(field));
        }
    }
}
