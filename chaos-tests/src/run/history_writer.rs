//! Records the history of a run as it happens. All threads share one clock and send their records through a bounded
//! queue to a single recording thread.

use crate::client::NodeClient;
use crate::run::gateway_tracker::GatewayTracker;
use anyhow::{Context, Result, ensure};
use docent_checker::History;
use docent_checker::collections::DEFAULT_COLLECTION;
use docent_checker::history::{
    self, CallOutcome, ClientCall, ClientOperation, HistoryHeader, HistoryRecord, Observation, PhaseRecord,
    TimedObservation,
};
use docent_checker::{GroupName, MemberName, RunPhase};
use docent_types::ShardId;
use docent_types::collection::CollectionId;
use parking_lot::Mutex;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;

/// The capacity of the record queue. It comfortably holds the operations that clients complete while a fault is being
/// injected, during which recording is blocked.
const QUEUE_CAPACITY: usize = 65_536;
/// The maximum number of records in a run. A history is checked in memory, where a record takes about a kilobyte.
const MAX_RECORDS: usize = 4_000_000;

/// A collection that has a history.
#[derive(Clone, Copy, Debug)]
pub struct CheckedCollection {
    pub name: &'static str,
    pub id: CollectionId,
}

impl CheckedCollection {
    pub const DEFAULT: CheckedCollection = CheckedCollection { name: DEFAULT_COLLECTION, id: CollectionId::DEFAULT };

    /// Returns a client that acts in this collection.
    pub fn client(self, client: &NodeClient) -> NodeClient {
        if self.id.is_default() { client.clone() } else { client.with_collection(self.name) }
    }

    /// Returns the name that a Raft group has in this collection's history, or `None` if it is not among its shards.
    pub fn group_name(self, group: u64) -> Option<GroupName> {
        let shard = ShardId::from_group(group).filter(|shard| shard.collection == self.id)?;
        shard.to_string().parse().ok()
    }

    /// Returns true if the shard with this name, such as `users/0@7`, belongs to this collection.
    pub fn has_shard(self, name: &str) -> bool {
        name.parse().is_ok_and(|shard: ShardId| shard.collection == self.id)
    }
}

/// The shared handle through which threads add records to the history of one collection.
#[derive(Clone, Debug)]
pub struct HistoryWriter {
    pub collection: CheckedCollection,
    start: Instant,
    next_operation_id: Arc<AtomicU64>,
    queue: Arc<Mutex<Option<SyncSender<HistoryRecord>>>>,
    is_full: Arc<AtomicBool>,
}

/// The background thread that collects the records.
#[derive(Debug)]
pub struct HistoryRecorder {
    thread: std::thread::JoinHandle<Result<History>>,
}

/// Starts recording and sets the run's clock to zero. If `file` is given, records are also streamed to it, one per
/// line.
///
/// # Errors
/// Fails if the file cannot be created.
pub fn start_recording(
    header: HistoryHeader,
    gateway_tracker: Arc<GatewayTracker>,
    file: Option<&Path>,
) -> Result<(HistoryWriter, HistoryRecorder)> {
    let file = match file {
        Some(path) => {
            let file = File::create(path).with_context(|| format!("cannot write the history {}", path.display()))?;
            Some(BufWriter::new(file))
        }
        None => None,
    };
    let (sender, receiver) = sync_channel(QUEUE_CAPACITY);
    let is_full = Arc::new(AtomicBool::new(false));
    let history_writer = HistoryWriter {
        collection: CheckedCollection::DEFAULT,
        start: Instant::now(),
        next_operation_id: Arc::new(AtomicU64::new(1)),
        queue: Arc::new(Mutex::new(Some(sender))),
        is_full: is_full.clone(),
    };
    let thread = std::thread::spawn(move || store_records(header, &gateway_tracker, file, &receiver, &is_full));
    Ok((history_writer, HistoryRecorder { thread }))
}

impl HistoryWriter {
    /// Returns the writer of another collection's history in the same run.
    #[must_use]
    pub fn in_collection(&self, collection: CheckedCollection) -> HistoryWriter {
        HistoryWriter { collection, ..self.clone() }
    }

    /// Returns the microseconds since recording started.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns true if the run has exceeded the record limit. Its history is then incomplete and cannot be checked.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Adds a record; waits while the queue is full.
    pub fn write(&self, mut record: HistoryRecord) {
        if !self.collection.id.is_default() {
            record =
                HistoryRecord::InCollection { collection: self.collection.name.to_owned(), content: record.into() };
        }
        let sender = self.queue.lock().clone();
        if let Some(sender) = sender {
            // Sending fails only if the recorder could not write the file, and the recorder reports that error.
            let _ended = sender.send(record);
        }
    }

    /// Records a client's call, which has just returned with `outcome`.
    pub fn record_operation(
        &self,
        client: u32,
        gateway: MemberName,
        call: ClientCall,
        called_us: u64,
        outcome: CallOutcome,
    ) {
        let id = self.next_operation_id.fetch_add(1, Ordering::Relaxed);
        let returned_us = Some(self.now_us());
        self.write(HistoryRecord::Operation(ClientOperation {
            id,
            client,
            gateway,
            call,
            called_us,
            returned_us,
            outcome,
        }));
    }

    /// Records an observation at the current time.
    pub fn record_observation(&self, observation: Observation) {
        self.write(HistoryRecord::Observation(TimedObservation { at_us: self.now_us(), fact: observation }));
    }

    /// Records that a phase starts at the current time.
    pub fn record_phase(&self, phase: RunPhase) {
        self.write(HistoryRecord::Phase(PhaseRecord { at_us: self.now_us(), phase }));
    }

    /// Closes the queue, so that the recorder can finish. Later records are dropped.
    pub fn close(&self) {
        self.queue.lock().take();
    }
}

impl HistoryRecorder {
    /// Waits until the writer is closed and returns the complete history.
    ///
    /// # Errors
    /// Fails if the file could not be written or the run exceeded the record limit.
    pub fn into_history(self) -> Result<History> {
        self.thread.join().map_err(|_| anyhow::anyhow!("the recorder panicked"))?
    }
}

fn store_records(
    header: HistoryHeader,
    gateway_tracker: &GatewayTracker,
    mut file: Option<BufWriter<File>>,
    records: &Receiver<HistoryRecord>,
    is_full: &AtomicBool,
) -> Result<History> {
    let mut history = History::new(header.clone());
    let all_records = std::iter::once(HistoryRecord::Header(header)).chain(records);
    for (index, mut record) in all_records.enumerate() {
        if index >= MAX_RECORDS {
            // Keep draining the queue, so that the senders do not block.
            is_full.store(true, Ordering::Relaxed);
            continue;
        }
        let content = match &mut record {
            HistoryRecord::InCollection { content, .. } => content.as_mut(),
            other => other,
        };
        if let HistoryRecord::Operation(operation) = content {
            gateway_tracker.attribute_failure(operation);
        }
        if let Some(file) = &mut file {
            history::write_record(file, &record)?;
            // Flush at every phase and fault, so that a killed run leaves the events that led up to its end.
            if matches!(record, HistoryRecord::Phase(_) | HistoryRecord::Fault(_)) {
                file.flush()?;
            }
        }
        history.push(record);
    }
    if let Some(file) = &mut file {
        file.flush()?;
    }
    ensure!(
        !is_full.load(Ordering::Relaxed),
        "the history exceeds {MAX_RECORDS} records: lower the request rates or shorten the run"
    );
    Ok(history)
}
