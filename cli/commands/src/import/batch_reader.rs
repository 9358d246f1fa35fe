//! Turns the rows of a source into batches, in the order of their lines or sorted by user. It blocks on files, so it
//! runs on a thread of its own.

use crate::error::{CliError, Result};
use crate::import::event_sorter::{EventSorter, SortLimits};
use crate::import::packed_event::PackedEvent;
use docent_ingest::batch::{NumberedRecords, SendOutcome};
use docent_ingest::row::{ImportRecord, ImportSource, SourceRow};
use docent_proto::v1;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use tokio::sync::mpsc;

/// If this many lines are rejected before any is accepted, the format is probably wrong and the import stops.
pub(crate) const MAX_INITIAL_REJECTIONS: u64 = 1_000;
/// While events are only being sorted, an empty batch reports the progress after this many.
const PROGRESS_EVENTS: u64 = 20_000;
/// Storing an event takes about this many times as long as reading it.
const SENDING_WEIGHT: u64 = 2;

/// Rows of a source, on their way from the reader to the report.
pub(super) struct SourceBatch<T> {
    /// The records that have not been sent yet, numbered by their lines.
    pub(super) records: NumberedRecords<T>,
    /// The outcomes of all other rows. Before sending, these are the lines that the reader rejected.
    pub(super) outcome: SendOutcome,
    /// How much of the work is done with this batch, in the unit of the source's size.
    pub(super) position: u64,
    /// The number of events that had entered the sorter by the end of this batch.
    pub(super) sorted_count: u64,
    /// Hashes of the records' ordering keys.
    pub(super) ordering_keys: HashSet<u64>,
}

impl<T> Default for SourceBatch<T> {
    fn default() -> Self {
        SourceBatch {
            records: NumberedRecords::default(),
            outcome: SendOutcome::default(),
            position: 0,
            sorted_count: 0,
            ordering_keys: HashSet::new(),
        }
    }
}

/// Groups the rows of an import into batches, and queues each for sending.
pub(super) struct BatchQueue<T> {
    batch: SourceBatch<T>,
    batch_size: usize,
    hasher: RandomState,
    sender: mpsc::Sender<SourceBatch<T>>,
}

impl<T: ImportRecord> BatchQueue<T> {
    pub(super) fn new(batch_size: usize, sender: mpsc::Sender<SourceBatch<T>>) -> BatchQueue<T> {
        BatchQueue { batch: SourceBatch::default(), batch_size, hasher: RandomState::new(), sender }
    }

    fn add_ordering_key(&mut self, key: &[u8]) {
        self.batch.ordering_keys.insert(self.hasher.hash_one(key));
    }

    fn is_full(&self) -> bool {
        self.batch.records.is_full(self.batch_size) || self.batch.outcome.counts.rejected >= MAX_INITIAL_REJECTIONS
    }

    /// Fails if the pipeline has stopped, which it does only with an error of its own.
    fn send(&mut self, position: u64) -> Result<()> {
        let batch = SourceBatch { position, ..std::mem::take(&mut self.batch) };
        // The next batch will be as long, and growing it step by step would copy its records.
        self.batch.records.records.reserve(batch.records.records.len());
        self.sender.blocking_send(batch).map_err(|_| CliError::failed("the import has stopped"))
    }
}

/// Reads a source into batches of consecutive rows. The rows before an error are still sent.
pub(super) fn read_in_order<T: ImportRecord>(
    mut source: Box<dyn ImportSource<Record = T>>,
    mut queue: BatchQueue<T>,
) -> Result<()> {
    loop {
        match source.next_row() {
            Ok(Some(SourceRow { line, record: Ok(record) })) => {
                if let Some(key) = record.ordering_key() {
                    queue.add_ordering_key(key.as_bytes());
                }
                queue.batch.records.push(line, record);
            }
            Ok(Some(SourceRow { line, record: Err(reason) })) => queue.batch.outcome.reject(line, reason),
            end => {
                queue.send(source.position())?;
                end?;
                return Ok(());
            }
        }
        if queue.is_full() {
            queue.send(source.position())?;
        }
    }
}

/// Reads a source of events into batches in which each user's events are together, in the order of their lines. Order
/// lines, which may move between users, are sent as they are read. The rows before an error are still sent.
pub(super) fn read_sorted(
    source: Box<dyn ImportSource<Record = v1::Event>>,
    queue: BatchQueue<PackedEvent>,
    limits: SortLimits,
) -> Result<()> {
    let sorter = EventSorter::new(limits);
    let mut reader = SortingReader { source, queue, sorter, row_count: 0, sorted_count: 0, waiting_count: 0 };
    loop {
        match reader.source.next_row() {
            Ok(Some(row)) => reader.add_row(row)?,
            end => {
                reader.send_sorted_events()?;
                end?;
                return Ok(());
            }
        }
    }
}

struct SortingReader {
    source: Box<dyn ImportSource<Record = v1::Event>>,
    queue: BatchQueue<PackedEvent>,
    sorter: EventSorter,
    row_count: u64,
    /// The number of events that have entered the sorter, and of those that are still in it.
    sorted_count: u64,
    waiting_count: u64,
}

impl SortingReader {
    fn add_row(&mut self, SourceRow { line, record }: SourceRow<v1::Event>) -> Result<()> {
        self.row_count += 1;
        match record {
            Ok(event) => match event.ordering_key() {
                None => return self.sort(line, &event),
                Some(key) => {
                    let packed = PackedEvent::alone(line, &event)
                        .ok_or_else(|| CliError::failed(format!("line {line} is too long")))?;
                    self.queue.add_ordering_key(key.as_bytes());
                    self.queue.batch.records.push(line, packed);
                }
            },
            Err(reason) => self.queue.batch.outcome.reject(line, reason),
        }
        if self.queue.is_full() {
            self.send_batch()?;
        }
        Ok(())
    }

    fn sort(&mut self, line: u64, event: &v1::Event) -> Result<()> {
        self.sorted_count += 1;
        self.waiting_count += 1;
        if !self.sorter.push(line, event) {
            self.send_sorted_events()?;
        } else if self.sorted_count.is_multiple_of(PROGRESS_EVENTS) {
            self.send_batch()?;
        }
        Ok(())
    }

    /// Empties the sorter, and sends everything that has been read.
    fn send_sorted_events(&mut self) -> Result<()> {
        let mut events = self.sorter.take_events().map_err(|error| read_error(&error))?;
        while let Some(event_count) = events.next_user() {
            // A user is not divided, unless that would leave a batch half empty.
            let filled_count = self.queue.batch.records.records.len();
            if filled_count + event_count > self.queue.batch_size && 2 * filled_count >= self.queue.batch_size {
                self.send_batch()?;
            }
            let mut is_first_of_user = true;
            while let Some(event) = events.next_event().map_err(|error| read_error(&error))? {
                if self.queue.is_full() {
                    // The parts of a user are stored one after the other, so that the last line for an event wins.
                    if !is_first_of_user {
                        self.queue.add_ordering_key(event.user_key());
                    }
                    self.send_batch()?;
                    if !is_first_of_user {
                        self.queue.add_ordering_key(event.user_key());
                    }
                }
                is_first_of_user = false;
                self.waiting_count -= 1;
                self.queue.batch.records.push(event.line(), event);
            }
        }
        self.send_batch()
    }

    fn send_batch(&mut self) -> Result<()> {
        // An event that has only been read counts as partly done.
        let total_work = (1 + SENDING_WEIGHT) * self.row_count;
        let done_work = total_work - SENDING_WEIGHT * self.waiting_count;
        let position = u128::from(self.source.position()) * u128::from(done_work) / u128::from(total_work.max(1));
        self.queue.batch.sorted_count = self.sorted_count;
        self.queue.send(position as u64)
    }
}

fn read_error(error: &io::Error) -> CliError {
    CliError::io("read a temporary file in", &std::env::temp_dir(), error)
        .with_hint("set TMPDIR to another directory, and run the same import again: nothing is added twice")
}
