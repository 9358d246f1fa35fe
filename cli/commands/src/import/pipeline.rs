//! Streams a source to the cluster: one thread reads batches, a few are in flight at a time, and failed ones are
//! retried. Retries are safe because records keep their ids.

use crate::error::{CliError, Result, is_transient};
use crate::import::report::{ImportReport, SourceSummary};
use crate::import::sender::BatchSender;
use crate::output::{self, ProgressReporter};
use docent_api::imports::ImportCounts;
use docent_ingest::batch::{BatchResult, NumberedRecords, RecordOutcome, SendOutcome};
use docent_ingest::row::{ImportRecord, ImportSource, SourceRow};
use docent_types::limits::MAX_BATCH_SIZE;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// If this many lines are rejected before any is accepted, the format is probably wrong and the import stops.
const MAX_INITIAL_REJECTIONS: u64 = 1_000;
/// The bounds of the exponential backoff between attempts, which applies unless the cluster specifies a delay.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// After an attempt that fails this slowly, half as many records are sent at once, down to [`MIN_ATTEMPT_RECORDS`].
const SLOW_FAILURE: Duration = Duration::from_secs(5);
const MIN_ATTEMPT_RECORDS: usize = 100;
/// The interval at which progress is refreshed while no batch completes.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Batching, concurrency and retry options of an import.
#[derive(Clone, Copy, Debug)]
pub struct PipelineOptions {
    /// The number of records per batch, at most [`MAX_BATCH_SIZE`].
    pub batch_size: usize,
    /// The maximum number of batches in flight.
    pub max_concurrent_batches: usize,
    /// Time limit for retrying one batch before the import fails.
    pub retry_timeout: Duration,
}

impl Default for PipelineOptions {
    fn default() -> Self {
        PipelineOptions { batch_size: 5_000, max_concurrent_batches: 4, retry_timeout: Duration::from_secs(120) }
    }
}

/// Consecutive rows of a source, on their way from the reader to the report.
struct SourceBatch<T> {
    /// The records that have not been sent yet, numbered by their lines.
    records: NumberedRecords<T>,
    /// The outcomes of all other rows. Before sending, these are the lines that the reader rejected.
    outcome: SendOutcome,
    /// How far the source had been read at the end of this batch, for the progress bar.
    position: u64,
    /// Hashes of the records' ordering keys.
    ordering_keys: HashSet<u64>,
}

impl<T> Default for SourceBatch<T> {
    fn default() -> Self {
        SourceBatch {
            records: NumberedRecords::default(),
            outcome: SendOutcome::default(),
            position: 0,
            ordering_keys: HashSet::new(),
        }
    }
}

/// Imports a whole source and adds its summary to `report`. `kind` is `events`, `items` or `users`.
///
/// # Errors
/// The source cannot be read, a batch cannot be delivered within the retry timeout, or the first lines are all
/// rejected.
pub async fn run<T: ImportRecord>(
    kind: &'static str,
    source: impl ImportSource<Record = T> + 'static,
    sender: &impl BatchSender<T>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    run_boxed(kind, Box::new(source), sender, options, report).await
}

/// The source is boxed, so that the pipeline is compiled for each kind of record and not for each kind of file.
async fn run_boxed<T: ImportRecord>(
    kind: &'static str,
    source: Box<dyn ImportSource<Record = T>>,
    sender: &impl BatchSender<T>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let started = Instant::now();
    let name = source.name().to_owned();
    let warnings = source.warnings();
    report.add_plan_notes(source.plan_notes());
    let mut progress = ProgressReporter::new(&report.next_step_label(kind), source.total_size());
    let mut position = 0;

    // Reading blocks on files, so it has its own thread, which stops when the channel closes.
    let max_in_flight = options.max_concurrent_batches.max(1);
    let batch_size = options.batch_size.clamp(1, MAX_BATCH_SIZE);
    let (batch_tx, mut batch_rx) = mpsc::channel(max_in_flight);
    let reader = tokio::task::spawn_blocking(move || read_batches(source, batch_size, &batch_tx));

    let mut counts = ImportCounts::default();
    let mut in_flight = FuturesUnordered::new();
    let mut is_source_exhausted = false;
    // Batches are spread over the nodes in turn.
    let mut next_node = 0;
    // A batch waits while an earlier one with the same item or user is in flight, so that the last line wins.
    let mut waiting: Option<SourceBatch<T>> = None;
    let mut keys_in_flight = HashSet::new();
    loop {
        // There is no rate to report until the first batch is complete.
        if counts.total() > 0 {
            progress.update(position, format_rate(&counts, started.elapsed()));
        }
        if let Some(batch) = waiting.take_if(|batch| batch.ordering_keys.is_disjoint(&keys_in_flight)) {
            next_node += 1;
            keys_in_flight.extend(batch.ordering_keys.iter().copied());
            in_flight.push(complete_batch(sender, next_node, batch, options.retry_timeout));
        }
        tokio::select! {
            batch = batch_rx.recv(), if !is_source_exhausted && waiting.is_none() && in_flight.len() < max_in_flight => {
                // The channel also closes when the reader fails or panics, which awaiting it below reveals.
                is_source_exhausted = batch.is_none();
                waiting = batch;
            }
            Some(completed) = in_flight.next(), if !in_flight.is_empty() => {
                let completed: SourceBatch<T> = completed?;
                keys_in_flight.retain(|key| !completed.ordering_keys.contains(key));
                for (line, reason) in &completed.outcome.rejected {
                    if let Some(text) = report.record_rejection(&name, *line, reason)? {
                        progress.print_note(text);
                    }
                }
                counts.add(completed.outcome.counts);
                warnings.record_all(completed.outcome.warnings);
                position = position.max(completed.position);
                check_not_all_rejected(&name, &counts)?;
            }
            () = tokio::time::sleep(PROGRESS_INTERVAL), if !is_source_exhausted || !in_flight.is_empty() => {}
            else => break,
        }
    }
    let read_result = reader.await.map_err(|error| CliError::failed(format!("reading {name} failed: {error}")))?;
    read_result?;
    progress.clear();
    report.add_source(SourceSummary { name, kind, counts, warnings: warnings.counts(), elapsed: started.elapsed() });
    Ok(())
}

fn check_not_all_rejected(source_name: &str, counts: &ImportCounts) -> Result<()> {
    if counts.rejected < MAX_INITIAL_REJECTIONS || counts.rejected != counts.total() {
        return Ok(());
    }
    let lines = output::pluralize(counts.rejected, "line");
    Err(CliError::rejected(format!("the first {lines} of {source_name} were all rejected"))
        .with_hint("check the file's format; `docent import --help` lists the supported ones"))
}

fn format_rate(counts: &ImportCounts, elapsed: Duration) -> String {
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the rate is only displayed"
    )]
    let per_second = (counts.total() as f64 / elapsed.as_secs_f64().max(1e-3)) as u64;
    format!("{} at {}/s", output::format_count(counts.total()), output::format_count(per_second))
}

/// Reads the source in batches until it ends or the receiver is dropped.
fn read_batches<S: ImportSource>(
    mut source: S,
    batch_size: usize,
    sender: &mpsc::Sender<SourceBatch<S::Record>>,
) -> Result<()> {
    let mut batch = SourceBatch::default();
    let hasher = RandomState::new();
    while let Some(SourceRow { line, record }) = source.next_row()? {
        match record {
            Ok(record) => {
                batch.ordering_keys.extend(record.ordering_key().map(|key| hasher.hash_one(key)));
                batch.records.push(line, record);
            }
            Err(reason) => batch.outcome.reject(line, reason),
        }
        if batch.records.is_full(batch_size) || batch.outcome.counts.rejected >= MAX_INITIAL_REJECTIONS {
            batch.position = source.position();
            if sender.blocking_send(std::mem::take(&mut batch)).is_err() {
                return Ok(());
            }
        }
    }
    batch.position = source.position();
    // The receiver is gone only if the import has already failed with an error of its own.
    let _ = sender.blocking_send(batch);
    Ok(())
}

/// Sends a batch's records, and returns the batch with their outcomes.
async fn complete_batch<T, D: BatchSender<T>>(
    sender: &D,
    node: usize,
    mut batch: SourceBatch<T>,
    retry_timeout: Duration,
) -> Result<SourceBatch<T>> {
    let records = std::mem::take(&mut batch.records);
    let sent = send_with_retries(sender, node, records, retry_timeout).await.map_err(with_resume_hint)?;
    batch.outcome.add(sent);
    Ok(batch)
}

/// Sends records, starting at the node with index `node`, and resends the unresolved ones until each has a final
/// outcome.
///
/// # Errors
/// The cluster refuses the request as a whole, or `retry_timeout` passes without progress.
pub async fn send_with_retries<T, D: BatchSender<T>>(
    sender: &D,
    mut node: usize,
    records: NumberedRecords<T>,
    retry_timeout: Duration,
) -> Result<SendOutcome> {
    let NumberedRecords { numbers: mut lines, mut records, .. } = records;
    let mut completed = SendOutcome::default();
    if records.is_empty() {
        return Ok(completed);
    }

    let mut last_progress = Instant::now();
    let mut backoff = MIN_RETRY_DELAY;
    // After an attempt with an unknown outcome, a duplicate may be this import's own write, so it counts as accepted.
    let mut may_be_applied = false;
    let mut max_records = records.len();
    loop {
        let started = Instant::now();
        let sent_count = records.len().min(max_records);
        let outcomes = match sender.send_batch(node, &records[..sent_count]).await {
            Ok(BatchResult { outcomes, warnings }) => {
                completed.warnings.extend(warnings);
                outcomes
            }
            Err(error) if is_transient(&error) && last_progress.elapsed() < retry_timeout => {
                may_be_applied |= !error.kind.is_retryable();
                max_records = limit_after_failure(max_records, started.elapsed());
                let requested_delay = error.retry_after_ms.map(|ms| Duration::from_millis(u64::from(ms)));
                tokio::time::sleep(requested_delay.unwrap_or(backoff).min(MAX_RETRY_DELAY)).await;
                node += 1;
                backoff = (backoff * 2).min(MAX_RETRY_DELAY);
                continue;
            }
            Err(error) => return Err(CliError::from(error)),
        };
        let mut unresolved = Vec::new();
        // The longest delay that an unresolved record asks for, and the reason that it gave.
        let mut longest_delay: Option<(Duration, String)> = None;
        for ((line, record), outcome) in lines.drain(..sent_count).zip(records.drain(..sent_count)).zip(outcomes) {
            match outcome {
                RecordOutcome::Retry { after, reason } => {
                    let delay = after.unwrap_or(backoff).min(MAX_RETRY_DELAY);
                    if longest_delay.as_ref().is_none_or(|(longest, _)| delay > *longest) {
                        longest_delay = Some((delay, reason));
                    }
                    unresolved.push((line, record));
                }
                RecordOutcome::Duplicate if may_be_applied => completed.count(line, RecordOutcome::Accepted),
                outcome => completed.count(line, outcome),
            }
        }
        if unresolved.len() < sent_count {
            last_progress = Instant::now();
        }
        let Some((delay, reason)) = longest_delay else {
            if records.is_empty() {
                return Ok(completed);
            }
            continue;
        };
        may_be_applied = true;
        max_records = limit_after_failure(max_records, started.elapsed());
        if last_progress.elapsed() >= retry_timeout {
            return Err(CliError::unreachable(reason));
        }
        tokio::time::sleep(delay).await;
        unresolved.extend(lines.into_iter().zip(records));
        (lines, records) = unresolved.into_iter().unzip();
        backoff = (backoff * 2).min(MAX_RETRY_DELAY);
    }
}

/// A shard that cannot apply the batches in flight within its deadline could not apply their repetitions either.
fn limit_after_failure(max_records: usize, duration: Duration) -> usize {
    if duration < SLOW_FAILURE { max_records } else { (max_records / 2).max(MIN_ATTEMPT_RECORDS) }
}

fn with_resume_hint(error: CliError) -> CliError {
    let hint = error.hint.clone().unwrap_or_else(|| "check `docent status`".to_owned());
    error.with_hint(format!("{hint}; then run the same import again: nothing is added twice"))
}
