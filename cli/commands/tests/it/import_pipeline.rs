//! The unit tests of `src/import/pipeline.rs`, and of the batching and sorting behind it.

use docent_commands::error::Result;
use docent_commands::import::event_sorter::SortLimits;
use docent_commands::import::packed_event::PackedEvent;
use docent_commands::import::pipeline::{PipelineOptions, run, run_sorted, send_with_retries};
use docent_commands::import::report::ImportReport;
use docent_commands::import::sender::{BatchSender, SendAttempt};
use docent_commands::output;
use docent_ingest::IngestError;
use docent_ingest::batch::{BatchResult, NumberedRecords, RecordOutcome};
use docent_ingest::row::{ImportRecord, ImportSource, MAX_BATCH_BYTES, RejectReason, SourceRow};
use docent_proto::event_columns::{EventColumns, EventColumnsWriter};
use docent_proto::v1::Event;
use docent_types::legacy::reserved_keys::REVISION_KEY;
use docent_types::{Error, ErrorKind};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;

/// A source of the numbers 1 to `end`, in which every multiple of `reject_every` is rejected.
struct NumberSource {
    position: u64,
    end: u64,
    reject_every: u64,
}

impl NumberSource {
    fn new(end: u64, reject_every: u64) -> NumberSource {
        NumberSource { position: 0, end, reject_every }
    }
}

impl ImportSource for NumberSource {
    type Record = NumberRecord;

    fn name(&self) -> &str {
        "numbers"
    }

    fn total_size(&self) -> u64 {
        self.end
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn next_row(&mut self) -> docent_ingest::Result<Option<SourceRow<NumberRecord>>> {
        if self.position == self.end {
            return Ok(None);
        }
        self.position += 1;
        let record = match self.position % self.reject_every {
            0 => Err(RejectReason::for_field("n", "bad")),
            _ => Ok(NumberRecord(self.position)),
        };
        Ok(Some(SourceRow { line: self.position, record }))
    }
}

/// A record so large that about 50 fill a batch. The numbers 1, 101, 201 and so on share an ordering key.
struct NumberRecord(u64);

impl ImportRecord for NumberRecord {
    fn size_bytes(&self) -> usize {
        MAX_BATCH_BYTES / 50
    }

    fn ordering_key(&self) -> Option<&str> {
        (self.0 % 100 == 1).then_some("the same item")
    }
}

/// Records the batches in the order in which they are applied. It delays the first, so that others can overtake it.
#[derive(Default)]
struct RecordingSender {
    batches: Mutex<Vec<Vec<u64>>>,
}

impl BatchSender<NumberRecord> for RecordingSender {
    fn send_batch<'a>(
        &'a self,
        _: SendAttempt,
        batch: &'a [NumberRecord],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if batch[0].0 == 1 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            self.batches.lock().push(batch.iter().map(|record| record.0).collect());
            Ok(vec![RecordOutcome::Accepted; batch.len()].into())
        }
        .boxed()
    }
}

/// A cluster that fails two calls out of three, and leaves some outcomes of the third unknown.
#[derive(Default)]
struct FlakySender {
    stored: Mutex<BTreeSet<u64>>,
    call_count: Mutex<u64>,
    is_down: bool,
}

impl FlakySender {
    fn respond(&self, batch: &[NumberRecord]) -> Result<BatchResult, Error> {
        if self.is_down {
            return Err(error_with_short_delay(ErrorKind::Unavailable));
        }
        let mut call_count = self.call_count.lock();
        *call_count += 1;
        match *call_count % 3 {
            0 => Err(Error::overloaded("busy", 1)),
            // The batch is stored, but the response is lost.
            1 => {
                self.stored.lock().extend(batch.iter().map(|record| record.0));
                Err(error_with_short_delay(ErrorKind::Unknown))
            }
            _ => {
                let outcomes: Vec<_> = batch.iter().map(|record| self.store(record.0, *call_count)).collect();
                Ok(outcomes.into())
            }
        }
    }

    /// Stores a number, except that every other call leaves the multiples of seven unresolved.
    fn store(&self, number: u64, call_count: u64) -> RecordOutcome {
        if number.is_multiple_of(7) && call_count.is_multiple_of(2) {
            return RecordOutcome::Retry { after: Some(Duration::ZERO), reason: "unknown".to_owned() };
        }
        let is_new = self.stored.lock().insert(number);
        if is_new { RecordOutcome::Accepted } else { RecordOutcome::Duplicate }
    }
}

impl BatchSender<NumberRecord> for FlakySender {
    fn send_batch<'a>(
        &'a self,
        _: SendAttempt,
        batch: &'a [NumberRecord],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        std::future::ready(self.respond(batch)).boxed()
    }
}

fn error_with_short_delay(kind: ErrorKind) -> Error {
    Error { retry_after_ms: Some(1), ..Error::new(kind, "down") }
}

fn test_options() -> PipelineOptions {
    PipelineOptions { batch_size: 70, max_concurrent_batches: 3, retry_timeout: Duration::from_secs(600) }
}

#[tokio::test]
async fn batches_are_bounded_in_bytes_and_lines_with_one_key_keep_their_order() {
    let sender = RecordingSender::default();
    let mut report = ImportReport::new(0, None, false).unwrap();
    let source = NumberSource::new(300, 1_000);
    run("numbers", source, &sender, PipelineOptions::default(), &mut report).await.unwrap();
    let batches = sender.batches.into_inner();
    assert!(batches.iter().all(|batch| batch.len() <= 51));
    let with_shared_key: Vec<u64> = batches.into_iter().flatten().filter(|number| number % 100 == 1).collect();
    assert_eq!(with_shared_key, [1, 101, 201]);
}

#[tokio::test]
async fn each_source_is_one_step_of_the_outermost_plan() {
    let mut report = ImportReport::new(0, None, false).unwrap();
    report.plan_steps(3);
    report.plan_steps(1);
    assert_eq!(report.next_step_label("items"), "step 1 of 3: items");
    run("items", NumberSource::new(5, 10), &RecordingSender::default(), test_options(), &mut report).await.unwrap();
    assert_eq!(report.next_step_label("events"), "step 2 of 3: events");
}

#[tokio::test]
async fn a_reader_that_panics_fails_the_import() {
    let sender = RecordingSender::default();
    let mut report = ImportReport::new(0, None, false).unwrap();
    // This source panics, because it divides by zero.
    let source = NumberSource::new(10, 0);
    let failure = run("numbers", source, &sender, test_options(), &mut report).await.unwrap_err();
    assert!(failure.to_string().contains("reading numbers failed"), "{failure}");
}

#[tokio::test]
async fn every_record_arrives_despite_lost_responses_and_back_pressure() {
    let sender = FlakySender::default();
    let mut report = ImportReport::new(0, None, false).unwrap();
    run("numbers", NumberSource::new(1_000, 10), &sender, test_options(), &mut report).await.unwrap();
    assert_eq!(sender.stored.lock().len(), 900);
    assert!(report.finish(output::OutputFormat::Json).unwrap_err().to_string().contains("100 lines rejected"));
}

#[tokio::test]
async fn the_error_after_the_retry_timeout_explains_how_to_resume() {
    let sender = FlakySender { is_down: true, ..FlakySender::default() };
    let mut report = ImportReport::new(0, None, false).unwrap();
    let options = PipelineOptions { retry_timeout: Duration::from_millis(20), ..test_options() };
    let failure = run("numbers", NumberSource::new(1_000, 10), &sender, options, &mut report).await.unwrap_err();
    assert_eq!(failure.exit_code, docent_commands::error::ExitStatusCode::Unreachable);
    assert!(failure.to_string().contains("run the same import again"), "{failure}");
}

#[tokio::test]
async fn a_source_with_only_bad_lines_is_stopped_early() {
    let sender = FlakySender::default();
    let mut report = ImportReport::new(u64::MAX, None, false).unwrap();
    let source = NumberSource::new(1_000_000_000, 1);
    let failure = run("numbers", source, &sender, test_options(), &mut report).await.unwrap_err();
    assert!(failure.to_string().contains("all rejected"), "{failure}");
}

/// A cluster that is too slow to confirm more than 300 records within its deadline.
#[derive(Default)]
struct SlowSender(RecordingSender);

impl BatchSender<NumberRecord> for SlowSender {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [NumberRecord],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if batch.len() <= 300 {
                return self.0.send_batch(attempt, batch).await;
            }
            tokio::time::sleep(Duration::from_secs(10)).await;
            Ok(vec![RecordOutcome::Retry { after: None, reason: "timed out".to_owned() }; batch.len()].into())
        }
        .boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_times_out_is_sent_in_smaller_parts_and_in_order() {
    let mut records = NumberedRecords::default();
    for number in 1..=1_001 {
        records.push(number, NumberRecord(number));
    }
    let sender = SlowSender::default();
    let outcome = send_with_retries(&sender, 0, records, Duration::from_secs(120)).await.expect("small parts succeed");
    assert_eq!(outcome.counts.accepted, 1_001);
    assert_eq!(sender.0.batches.lock().concat(), Vec::from_iter(1..=1_001));
}

/// Loses its first response, and answers the retry with one duplicate and this number of remembering shards.
struct LosingSender {
    remembering_shards: u32,
    batch_keys: Mutex<Vec<u64>>,
}

impl BatchSender<NumberRecord> for LosingSender {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        _: &'a [NumberRecord],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        let mut batch_keys = self.batch_keys.lock();
        batch_keys.push(attempt.batch_key);
        let result = if batch_keys.len() == 1 {
            Err(error_with_short_delay(ErrorKind::Unknown))
        } else {
            Ok(BatchResult { remembering_shards: self.remembering_shards, ..vec![RecordOutcome::Duplicate].into() })
        };
        std::future::ready(result).boxed()
    }
}

#[tokio::test]
async fn a_retry_keeps_its_key_and_believes_the_duplicates_of_shards_that_remember() {
    for (remembering_shards, duplicate_count) in [(3, 1), (0, 0)] {
        let sender = LosingSender { remembering_shards, batch_keys: Mutex::default() };
        let mut records = NumberedRecords::default();
        records.push(1, NumberRecord(1));
        let counts = send_with_retries(&sender, 0, records, Duration::from_secs(120)).await.unwrap().counts;
        assert_eq!((counts.duplicate, counts.accepted), (duplicate_count, 1 - duplicate_count));
        let batch_keys = sender.batch_keys.into_inner();
        assert_eq!(batch_keys, [batch_keys[0]; 2]);
    }
}

/// Yields the rows, in which `None` is a rejected line, and then ends or fails.
struct EventSource {
    rows: std::vec::IntoIter<Option<Event>>,
    line: u64,
    fails_at_end: bool,
}

impl ImportSource for EventSource {
    type Record = Event;

    fn name(&self) -> &str {
        "events"
    }

    fn total_size(&self) -> u64 {
        0
    }

    fn position(&self) -> u64 {
        self.line
    }

    fn next_row(&mut self) -> docent_ingest::Result<Option<SourceRow<Event>>> {
        self.line += 1;
        match self.rows.next() {
            Some(row) => Ok(Some(SourceRow { line: self.line, record: row.ok_or(RejectReason::for_line("bad")) })),
            None if self.fails_at_end => Err(IngestError::Unreadable { message: "cut off".to_owned(), hint: None }),
            None => Ok(None),
        }
    }
}

/// Records the events of each batch as a node would decode them.
#[derive(Default)]
struct ColumnSender {
    batches: Mutex<Vec<Vec<Event>>>,
}

impl BatchSender<PackedEvent> for ColumnSender {
    fn send_batch<'a>(&'a self, _: SendAttempt, batch: &'a [PackedEvent]) -> BoxFuture<'a, Result<BatchResult, Error>> {
        let mut columns = EventColumnsWriter::default();
        for event in batch {
            let fields = event.unpack(|key, value| columns.push_context(key, value)).expect("the event is whole");
            assert_eq!(fields.timestamp_ms, Some(event.line() as i64));
            columns.push_fields(fields);
        }
        self.batches.lock().push(EventColumns::new(&columns.finish()).expect("the columns are valid").to_events());
        std::future::ready(Ok(vec![RecordOutcome::Accepted; batch.len()].into())).boxed()
    }
}

/// Returns 600 events of 30 users, who take turns. Each event's time is its line.
fn interleaved_events() -> Vec<Event> {
    let event = |line: usize| Event {
        event_id: format!("e{line}"),
        user_id: format!("user-{}", line * 7 % 30),
        item_id: "i".repeat(line / 2),
        timestamp_ms: Some(line as i64),
        value: line.is_multiple_of(3).then_some(1.5),
        position: line.is_multiple_of(4).then_some(2),
        context: (0..line % 3).map(|key| (key.to_string(), "ü".repeat(line % 200))).collect(),
        ..Event::default()
    };
    (1..=600).map(event).collect()
}

/// Imports the rows one batch at a time, and returns the batches with the import's result.
async fn import_sorted(
    rows: Vec<Option<Event>>,
    limits: SortLimits,
    fails_at_end: bool,
) -> (Vec<Vec<Event>>, Result<()>) {
    let source = EventSource { rows: rows.into_iter(), line: 0, fails_at_end };
    let sender = ColumnSender::default();
    let mut report = ImportReport::new(u64::MAX, None, false).expect("there is no file to create");
    let options = PipelineOptions { max_concurrent_batches: 1, ..test_options() };
    let result = run_sorted(source, limits, &sender, options, &mut report).await;
    (sender.batches.into_inner(), result)
}

fn valid_rows(events: &[Event]) -> Vec<Option<Event>> {
    events.iter().cloned().map(Some).collect()
}

fn sorted_by_user(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by(|a, b| a.user_id.cmp(&b.user_id));
    events
}

fn small_runs() -> SortLimits {
    SortLimits { run_bytes: 20_000, ..SortLimits::default() }
}

#[tokio::test]
async fn a_users_events_arrive_together_and_in_order_however_many_runs_there_are() {
    let events = interleaved_events();
    for limits in [SortLimits::default(), small_runs()] {
        let (batches, result) = import_sorted(valid_rows(&events), limits, false).await;
        result.unwrap();
        // Three users fit into a batch of 70.
        assert!(batches.iter().all(|batch| batch.len() == 60));
        assert_eq!(batches.concat(), sorted_by_user(events.clone()));
    }
}

#[tokio::test]
async fn nothing_is_lost_without_room_for_temporary_files_or_before_a_read_error() {
    let events = interleaved_events();
    let dir = tempfile::tempdir().unwrap();
    let without_folder = SortLimits { folder: dir.path().join("missing"), ..small_runs() };
    let few_files = SortLimits { max_files: 2, ..small_runs() };
    for (limits, fails_at_end) in [(without_folder, false), (few_files, false), (small_runs(), true)] {
        let (batches, result) = import_sorted(valid_rows(&events), limits, fails_at_end).await;
        assert_eq!(result.is_err(), fails_at_end);
        assert_eq!(sorted_by_user(batches.concat()), sorted_by_user(events.clone()));
    }
}

#[tokio::test]
async fn order_lines_and_the_events_of_one_visitor_keep_the_order_of_the_file() {
    let mut order_lines = interleaved_events();
    let mut visits = interleaved_events();
    for (line, visit) in order_lines.iter_mut().zip(&mut visits) {
        line.context.insert(REVISION_KEY.to_owned(), "1".to_owned());
        visit.user_id.clear();
        visit.session_id = "visit".to_owned();
    }
    for events in [order_lines, visits] {
        assert_eq!(import_sorted(valid_rows(&events), small_runs(), false).await.0.concat(), events);
    }
}

#[tokio::test]
async fn bad_lines_stop_a_sorted_import_only_if_no_valid_line_came_before() {
    let mut rows = vec![None; 3_000];
    let failure = import_sorted(rows.clone(), small_runs(), false).await.1.unwrap_err();
    assert!(failure.to_string().contains("the first 1,000 lines"), "{failure}");

    rows[0] = interleaved_events().into_iter().next();
    let (batches, result) = import_sorted(rows, small_runs(), false).await;
    result.unwrap();
    assert_eq!(batches.concat().len(), 1);
}
