//! From a source to the cluster: one reader thread, a few batches in flight, retries under the same ids.

use crate::error::{CliError, Result};
use crate::import::report::{ImportCounts, ImportReport, SourceSummary};
use crate::import::sender::{BatchResult, BatchSender, RecordOutcome};
use crate::output::{self, ProgressReporter};
use docent_ingest::row::{ImportRecord, ImportSource, RejectReason, SourceRow};
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::{Error, ErrorKind};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// A batch ends at this size. With the record that exceeds it, it still fits a request.
const MAX_BATCH_BYTES: usize = docent_types::limits::MAX_REQUEST_BYTES / 2;
/// A source whose first lines are all bad is not what it was taken for.
const MAX_INITIAL_REJECTIONS: u64 = 1_000;
/// Between attempts: doubling between these, unless the cluster says how long.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Batching, concurrency and retry options of an import.
#[derive(Clone, Copy, Debug)]
pub struct PipelineOptions {
    /// Records of a batch, at most [`MAX_BATCH_SIZE`].
    pub batch_size: usize,
    /// Batches in flight.
    pub max_concurrent_batches: usize,
    /// Time limit for retrying one batch before the import fails.
    pub retry_timeout: Duration,
}

impl Default for PipelineOptions {
    fn default() -> Self {
        PipelineOptions { batch_size: 5_000, max_concurrent_batches: 4, retry_timeout: Duration::from_secs(120) }
    }
}

/// Parsed records and rejected lines, as passed on by the reader.
struct RecordBatch<T> {
    line_numbers: Vec<u64>,
    records: Vec<T>,
    rejected: Vec<(u64, RejectReason)>,
    position: u64,
    bytes: usize,
    /// Hashes of the records' ordering keys.
    ordering_keys: HashSet<u64>,
}

impl<T> Default for RecordBatch<T> {
    fn default() -> Self {
        RecordBatch {
            line_numbers: Vec::new(),
            records: Vec::new(),
            rejected: Vec::new(),
            position: 0,
            bytes: 0,
            ordering_keys: HashSet::new(),
        }
    }
}

/// The result of delivering a batch.
struct CompletedBatch {
    counts: ImportCounts,
    rejected: Vec<(u64, RejectReason)>,
    warnings: Vec<(String, u64)>,
    position: u64,
    ordering_keys: HashSet<u64>,
}

/// Imports a whole source; its part of the summary goes into `report`.
pub async fn run<S, D>(
    what: &'static str,
    source: S,
    to: &D,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()>
where
    S: ImportSource + 'static,
    D: BatchSender<S::Record>,
{
    let started = Instant::now();
    let (name, remarks) = (source.name().to_owned(), source.warnings());
    report.add_plan_notes(source.plan_notes());
    let mut progress = ProgressReporter::new(what, source.total_size());
    let (batches, mut read) = mpsc::channel(options.max_concurrent_batches.max(1));
    let mut counts = ImportCounts::default();
    let mut flying = FuturesUnordered::new();
    let (mut node, mut is_read) = (0, false);
    // The reader blocks on files: it has its own thread and stops when the channel closes.
    let reader = tokio::task::spawn_blocking({
        let batch_max = options.batch_size.clamp(1, MAX_BATCH_SIZE);
        move || read_batches(source, batch_max, &batches)
    });
    // A batch waits while an earlier one with the same item or user is in flight, so that the last line wins.
    let mut waiting: Option<RecordBatch<S::Record>> = None;
    let mut keys_in_flight = HashSet::new();
    loop {
        if let Some(batch) = waiting.take_if(|batch| batch.ordering_keys.is_disjoint(&keys_in_flight)) {
            node += 1;
            keys_in_flight.extend(batch.ordering_keys.iter().copied());
            flying.push(send_with_retries(to, node, batch, options.retry_timeout));
        }
        tokio::select! {
            batch = read.recv(), if !is_read && waiting.is_none() && flying.len() < options.max_concurrent_batches.max(1) => {
                // The channel also closes when the reader fails or panics, which awaiting it below reveals.
                is_read = batch.is_none();
                waiting = batch;
            }
            Some(done) = flying.next(), if !flying.is_empty() => {
                let done: CompletedBatch = done?;
                keys_in_flight.retain(|key| !done.ordering_keys.contains(key));
                for (line, reason) in &done.rejected {
                    if let Some(text) = report.record_rejection(&name, *line, reason)? {
                        progress.print_note(text);
                    }
                }
                counts.add(done.counts);
                done.warnings.iter().for_each(|(remark, lines)| remarks.record_many(remark, *lines));
                progress.update(done.position, format_rate(&counts, started.elapsed()));
                if counts.rejected >= MAX_INITIAL_REJECTIONS && counts.rejected == counts.total() {
                    let message = format!("the first {} of {name} were all rejected", output::pluralize(counts.rejected, "line"));
                    return Err(CliError::rejected(message).with_hint("is it the right format? `docent import --help` names them"));
                }
            }
            else => break,
        }
    }
    reader.await.map_err(|error| CliError::failed(format!("reading {name} failed: {error}")))??;
    progress.clear();
    report.add_source(SourceSummary {
        name,
        kind: what,
        counts,
        warnings: remarks.counts(),
        elapsed: started.elapsed(),
    });
    Ok(())
}

fn format_rate(counts: &ImportCounts, elapsed: Duration) -> String {
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "for people"
    )]
    let per_second = (counts.total() as f64 / elapsed.as_secs_f64().max(1e-3)) as u64;
    format!("{} at {}/s", output::format_count(counts.total()), output::format_count(per_second))
}

/// Reads to the end, or until nobody listens any more.
fn read_batches<S: ImportSource>(
    mut source: S,
    batch_max: usize,
    to: &mpsc::Sender<RecordBatch<S::Record>>,
) -> Result<()> {
    let mut batch = RecordBatch::default();
    let hasher = RandomState::new();
    while let Some(SourceRow { line, record }) = source.next_row()? {
        match record {
            Ok(record) => {
                batch.bytes += record.size_bytes();
                batch.ordering_keys.extend(record.ordering_key().map(|key| hasher.hash_one(key)));
                batch.line_numbers.push(line);
                batch.records.push(record);
            }
            Err(reason) => batch.rejected.push((line, reason)),
        }
        if batch.records.len() >= batch_max
            || batch.bytes >= MAX_BATCH_BYTES
            || batch.rejected.len() as u64 >= MAX_INITIAL_REJECTIONS
        {
            batch.position = source.position();
            if to.blocking_send(std::mem::take(&mut batch)).is_err() {
                return Ok(());
            }
        }
    }
    batch.position = source.position();
    // Nobody listens when the import failed; it has said why.
    let _ = to.blocking_send(batch);
    Ok(())
}

/// Sends a batch until every record has its outcome or patience ends.
async fn send_with_retries<T, D: BatchSender<T>>(
    to: &D,
    mut node: usize,
    batch: RecordBatch<T>,
    patience: Duration,
) -> Result<CompletedBatch> {
    let RecordBatch { line_numbers: mut lines, mut records, rejected, position, ordering_keys: keys, .. } = batch;
    let counts = ImportCounts { rejected: rejected.len() as u64, ..ImportCounts::default() };
    let mut done = CompletedBatch { counts, rejected, warnings: Vec::new(), position, ordering_keys: keys };
    if records.is_empty() {
        return Ok(done);
    }
    let (mut since, mut pause) = (Instant::now(), MIN_RETRY_DELAY);
    // What the cluster has after an answer that was lost, it may have from this import.
    let mut is_repeated = false;
    loop {
        let outcomes = match to.send_batch(node, &records).await {
            Ok(BatchResult { outcomes, warnings: remarks }) => {
                done.warnings.extend(remarks);
                outcomes
            }
            Err(error) if is_transient(&error) && since.elapsed() < patience => {
                is_repeated |= !error.kind.is_retryable();
                let after = error.retry_after_ms.map(|ms| Duration::from_millis(u64::from(ms)));
                tokio::time::sleep(after.unwrap_or(pause).min(MAX_RETRY_DELAY)).await;
                (node, pause) = (node + 1, (pause * 2).min(MAX_RETRY_DELAY));
                continue;
            }
            Err(error) => return Err(with_resume_hint(crate::client::to_cli_error(error))),
        };
        let sent = records.len();
        let mut left = Vec::new();
        let mut wait: Option<(Duration, String)> = None;
        for ((line, record), outcome) in lines.drain(..).zip(records.drain(..)).zip(outcomes) {
            match outcome {
                RecordOutcome::Accepted => done.counts.accepted += 1,
                RecordOutcome::Duplicate if is_repeated => done.counts.accepted += 1,
                RecordOutcome::Duplicate => done.counts.duplicate += 1,
                RecordOutcome::NotCollected => done.counts.not_collected += 1,
                RecordOutcome::Deleted => done.counts.deleted += 1,
                RecordOutcome::Rejected(reason) => {
                    done.counts.rejected += 1;
                    done.rejected.push((line, reason));
                }
                RecordOutcome::Retry { after, reason: why } => {
                    let after = after.unwrap_or(pause).min(MAX_RETRY_DELAY);
                    wait = Some(wait.filter(|(longest, _)| *longest >= after).unwrap_or((after, why)));
                    left.push((line, record));
                }
            }
        }
        let Some((after, why)) = wait else { return Ok(done) };
        is_repeated = true;
        // Progress renews patience.
        if left.len() < sent {
            since = Instant::now();
        }
        if since.elapsed() >= patience {
            return Err(with_resume_hint(CliError::unreachable(why)));
        }
        tokio::time::sleep(after).await;
        (lines, records) = left.into_iter().unzip();
        pause = (pause * 2).min(MAX_RETRY_DELAY);
    }
}

fn is_transient(error: &Error) -> bool {
    error.kind.is_retryable() || matches!(error.kind, ErrorKind::Unknown | ErrorKind::DeadlineExceeded)
}

fn with_resume_hint(failure: CliError) -> CliError {
    let advice = failure.hint.clone().unwrap_or_else(|| "look at `docent status`".to_owned());
    failure.with_hint(format!("{advice}; then run the same import again: nothing is added twice"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use parking_lot::Mutex;
    use std::collections::BTreeSet;

    /// A source of the numbers 1 to `end`, in which every multiple of `bad_every` is rejected.
    struct Numbers {
        next: u64,
        end: u64,
        bad_every: u64,
    }

    struct Number(u64);

    impl ImportRecord for Number {
        fn size_bytes(&self) -> usize {
            MAX_BATCH_BYTES / 50
        }

        fn ordering_key(&self) -> Option<&str> {
            (self.0 % 100 == 1).then_some("the same item")
        }
    }

    /// Remembers the batches in the order in which they are applied. The first one is slow.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<Vec<u64>>>);

    impl BatchSender<Number> for Recorder {
        fn send_batch<'a>(&'a self, _: usize, batch: &'a [Number]) -> BoxFuture<'a, Result<BatchResult, Error>> {
            async move {
                if batch[0].0 == 1 {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                self.0.lock().push(batch.iter().map(|number| number.0).collect());
                Ok(vec![RecordOutcome::Accepted; batch.len()].into())
            }
            .boxed()
        }
    }

    #[tokio::test]
    async fn batches_are_bounded_in_bytes_and_lines_with_one_key_keep_their_order() {
        let to = Recorder::default();
        let mut report = ImportReport::new(0, None, false).unwrap();
        let source = Numbers { next: 0, end: 300, bad_every: 1_000 };
        run("numbers", source, &to, PipelineOptions::default(), &mut report).await.unwrap();
        let batches = to.0.into_inner();
        assert!(batches.iter().all(|batch| batch.len() <= 51));
        assert_eq!(batches.concat().into_iter().filter(|number| number % 100 == 1).collect::<Vec<_>>(), [1, 101, 201]);
    }

    #[tokio::test]
    async fn a_reader_that_panics_fails_the_import() {
        let mut report = ImportReport::new(0, None, false).unwrap();
        // It divides by zero.
        let source = Numbers { next: 0, end: 10, bad_every: 0 };
        let failure = run("numbers", source, &Recorder::default(), options(), &mut report).await.unwrap_err();
        assert!(failure.to_string().contains("reading numbers failed"), "{failure}");
    }

    impl ImportSource for Numbers {
        type Record = Number;
        fn name(&self) -> &str {
            "numbers"
        }
        fn total_size(&self) -> u64 {
            self.end
        }
        fn position(&self) -> u64 {
            self.next
        }
        fn next_row(&mut self) -> docent_ingest::Result<Option<SourceRow<Number>>> {
            if self.next == self.end {
                return Ok(None);
            }
            self.next += 1;
            let record = match self.next % self.bad_every {
                0 => Err(RejectReason::for_field("n", "bad")),
                _ => Ok(Number(self.next)),
            };
            Ok(Some(SourceRow { line: self.next, record }))
        }
    }

    /// A cluster that loses responses: it fails two calls out of three, and leaves some outcomes of the third unknown.
    #[derive(Default)]
    struct Flaky {
        kept: Mutex<BTreeSet<u64>>,
        calls: Mutex<u64>,
        is_down: bool,
    }

    /// Returns an error that allows an almost immediate retry.
    fn soon(kind: ErrorKind) -> Error {
        Error { retry_after_ms: Some(1), ..Error::new(kind, "down") }
    }

    impl BatchSender<Number> for Flaky {
        fn send_batch<'a>(&'a self, _: usize, batch: &'a [Number]) -> BoxFuture<'a, Result<BatchResult, Error>> {
            let batch: Vec<u64> = batch.iter().map(|number| number.0).collect();
            let mut calls = self.calls.lock();
            *calls += 1;
            let call = *calls;
            let mut kept = self.kept.lock();
            let answer = match call % 3 {
                _ if self.is_down => Err(soon(ErrorKind::Unavailable)),
                0 => Err(Error::overloaded("busy", 1)),
                1 => {
                    kept.extend(batch);
                    Err(soon(ErrorKind::Unknown))
                }
                _ => Ok(batch
                    .iter()
                    .map(|n| match n % 7 {
                        0 if call.is_multiple_of(2) => {
                            RecordOutcome::Retry { after: Some(Duration::ZERO), reason: "unknown".to_owned() }
                        }
                        _ if kept.insert(*n) => RecordOutcome::Accepted,
                        _ => RecordOutcome::Duplicate,
                    })
                    .collect::<Vec<_>>()
                    .into()),
            };
            async move { answer }.boxed()
        }
    }

    fn options() -> PipelineOptions {
        PipelineOptions { batch_size: 70, max_concurrent_batches: 3, retry_timeout: Duration::from_secs(600) }
    }

    #[tokio::test]
    async fn every_record_arrives_through_lost_answers_and_back_pressure() {
        let to = Flaky::default();
        let mut report = ImportReport::new(0, None, false).unwrap();
        run("numbers", Numbers { next: 0, end: 1_000, bad_every: 10 }, &to, options(), &mut report).await.unwrap();
        let kept = to.kept.lock();
        assert_eq!(kept.len(), 900);
        assert!(report.finish(output::OutputFormat::Json).unwrap_err().to_string().contains("100 lines rejected"));
    }

    #[tokio::test]
    async fn patience_ends_with_the_way_to_resume() {
        let to = Flaky { is_down: true, ..Flaky::default() };
        let mut report = ImportReport::new(0, None, false).unwrap();
        let source = Numbers { next: 0, end: 1_000, bad_every: 10 };
        let options = PipelineOptions { retry_timeout: Duration::from_millis(20), ..options() };
        let failure = run("numbers", source, &to, options, &mut report).await.unwrap_err();
        assert_eq!(failure.exit_code, crate::error::ExitStatusCode::Unreachable);
        assert!(failure.to_string().contains("run the same import again"), "{failure}");
    }

    #[tokio::test]
    async fn a_source_of_bad_lines_alone_is_stopped_early() {
        let to = Flaky::default();
        let mut report = ImportReport::new(u64::MAX, None, false).unwrap();
        let source = Numbers { next: 0, end: 1_000_000_000, bad_every: 1 };
        let failure = run("numbers", source, &to, options(), &mut report).await.unwrap_err();
        assert!(failure.to_string().contains("all rejected"), "{failure}");
    }
}
