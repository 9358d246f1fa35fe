//! A batch: the Kafka records that are stored and then committed together.

use super::dead_letters::RecordCopy;
use docent_ingest::batch::NumberedRecords;
use docent_ingest::row::{ImportRecord, MAX_BATCH_BYTES, RejectReason};
use docent_ingest::stream::{StreamMessage, StreamReader};
use rdkafka::Message;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Returns a record as the readers take it. The value of a tombstone is empty.
fn to_stream_message(record: &impl Message) -> StreamMessage<'_> {
    StreamMessage {
        topic: record.topic(),
        partition: record.partition(),
        offset: record.offset(),
        timestamp_ms: record.timestamp().to_millis(),
        value: record.payload().unwrap_or_default(),
    }
}

/// Returns what a record holds, or `None` for a tombstone that is skipped.
pub(super) fn read_record<R: StreamReader>(
    record: &impl Message,
    reader: &mut R,
    now_ms: i64,
) -> Option<Vec<Result<R::Record, RejectReason>>> {
    if record.payload().is_none() {
        return Some(vec![Ok(reader.read_tombstone(record.key()?)?)]);
    }
    let results = reader.read(&to_stream_message(record), now_ms);
    if let (Some(key), [Ok(parsed)]) = (record.key(), &results[..]) {
        reader.note_key(key, parsed);
    }
    Some(results)
}

/// Consecutive Kafka records, and the events, items or users that they hold.
pub(super) struct Batch<T> {
    /// The records that are not skipped. They are kept until the cluster has answered, which may still reject one.
    pub(super) records: Vec<RecordCopy>,
    pub(super) tombstone_count: u64,
    /// What is to be stored, numbered by the index in `records`. There is a second request only if the last record held
    /// more events than the first had room for.
    pub(super) requests: Vec<NumberedRecords<T>>,
    /// The first reason for each bad record, by its index in `records`.
    pub(super) rejections: BTreeMap<u64, RejectReason>,
    /// Hashes of the ordering keys of everything in `requests`.
    pub(super) ordering_keys: HashSet<u64>,
    record_bytes: usize,
    max_size: usize,
}

impl<T: ImportRecord> Batch<T> {
    /// Creates a batch that is full at `max_size` records or events.
    pub(super) fn new(max_size: usize) -> Batch<T> {
        Batch {
            records: Vec::new(),
            tombstone_count: 0,
            requests: Vec::new(),
            rejections: BTreeMap::new(),
            ordering_keys: HashSet::new(),
            record_bytes: 0,
            max_size,
        }
    }

    /// Reads a record into the batch. `now_ms` bounds future timestamps.
    pub(super) fn add<R: StreamReader<Record = T>>(&mut self, record: &impl Message, reader: &mut R, now_ms: i64) {
        let Some(results) = read_record(record, reader, now_ms) else {
            self.tombstone_count += 1;
            return;
        };
        let index = self.records.len() as u64;
        let copy = RecordCopy::new(&to_stream_message(record), record.key());
        self.record_bytes += copy.size_bytes();
        self.records.push(copy);

        for result in results {
            match result {
                Ok(parsed) => {
                    let key_hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(R::ordering_key(&parsed));
                    self.ordering_keys.insert(key_hash);
                    self.add_to_request(index, parsed);
                }
                Err(reason) => {
                    self.rejections.entry(index).or_insert(reason);
                }
            }
        }
    }

    /// Removes the values that identify people. The more records a batch has, the better they are judged.
    pub(super) fn leave_out_personal_data<R: StreamReader<Record = T>>(&mut self, reader: &mut R) {
        reader.personal_data_filter().apply(self.requests.iter_mut().flat_map(|request| &mut request.records));
    }

    fn add_to_request(&mut self, index: u64, parsed: T) {
        match self.requests.last_mut() {
            Some(request) if !request.is_full(self.max_size) => request.push(index, parsed),
            _ => {
                let mut request = NumberedRecords::default();
                request.push(index, parsed);
                self.requests.push(request);
            }
        }
    }

    /// Returns the number of Kafka records, including tombstones.
    pub(super) fn record_count(&self) -> u64 {
        self.records.len() as u64 + self.tombstone_count
    }

    pub(super) fn is_full(&self) -> bool {
        self.record_count() >= self.max_size as u64
            || self.record_bytes >= MAX_BATCH_BYTES
            || self.requests.first().is_some_and(|request| request.is_full(self.max_size))
    }
}
