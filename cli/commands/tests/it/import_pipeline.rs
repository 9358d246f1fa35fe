//! The unit tests of `src/import/pipeline.rs`.

use docent_commands::error::Result;
use docent_commands::import::pipeline::{PipelineOptions, run, send_with_retries};
use docent_commands::import::report::ImportReport;
use docent_commands::import::sender::BatchSender;
use docent_commands::output;
use docent_ingest::batch::{BatchResult, NumberedRecords, RecordOutcome};
use docent_ingest::row::{ImportRecord, ImportSource, MAX_BATCH_BYTES, RejectReason, SourceRow};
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
    fn send_batch<'a>(&'a self, _: usize, batch: &'a [NumberRecord]) -> BoxFuture<'a, Result<BatchResult, Error>> {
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
    fn send_batch<'a>(&'a self, _: usize, batch: &'a [NumberRecord]) -> BoxFuture<'a, Result<BatchResult, Error>> {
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
    fn send_batch<'a>(&'a self, node: usize, batch: &'a [NumberRecord]) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if batch.len() <= 300 {
                return self.0.send_batch(node, batch).await;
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
