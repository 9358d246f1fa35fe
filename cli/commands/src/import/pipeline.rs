//! Streams a source to the cluster: one thread reads batches, a few are in flight at a time, and failed ones are
//! retried. Retries are safe because records keep their ids.

use crate::error::{CliError, Result, is_transient};
pub(crate) use crate::import::batch_reader::MAX_INITIAL_REJECTIONS;
use crate::import::batch_reader::{self, BatchQueue, SourceBatch};
use crate::import::event_sorter::SortLimits;
use crate::import::packed_event::PackedEvent;
use crate::import::report::{ImportReport, SourceSummary};
use crate::import::sender::{BatchSender, ImportTarget, SendAttempt};
use crate::output::{self, ProgressReporter};
use docent_api::imports::ImportCounts;
use docent_ingest::batch::{BatchResult, NumberedRecords, RecordOutcome, SendOutcome};
use docent_ingest::row::{ImportRecord, ImportSource};
use docent_proto::v1;
use docent_types::limits::MAX_BATCH_SIZE;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::HashSet;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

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
        PipelineOptions {
            batch_size: MAX_BATCH_SIZE,
            max_concurrent_batches: 4,
            retry_timeout: Duration::from_secs(120),
        }
    }
}

/// Turns a source of `S` into batches of `T`.
type ReadBatches<S, T> = Box<dyn FnOnce(Box<dyn ImportSource<Record = S>>, BatchQueue<T>) -> Result<()> + Send>;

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
    run_boxed(kind, Box::new(source), Box::new(batch_reader::read_in_order), sender, options, report).await
}

/// Like [`run`] for events, which are sorted by user where that makes storing or deleting them cheaper.
///
/// # Errors
/// The same as [`run`].
pub async fn run_events(
    source: impl ImportSource<Record = v1::Event> + 'static,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    // An export is grouped by user already. A poll compares and marks whole events, and usually sends few of them.
    if target.is_dry_run || target.is_export || target.changes.is_some() || target.lines.is_some() {
        return run("events", source, target, options, report).await;
    }
    run_sorted(source, SortLimits::default(), target, options, report).await
}

/// Like [`run`], but sends each user's events together.
///
/// # Errors
/// The same as [`run`].
pub async fn run_sorted(
    source: impl ImportSource<Record = v1::Event> + 'static,
    limits: SortLimits,
    sender: &impl BatchSender<PackedEvent>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let read_batches: ReadBatches<v1::Event, PackedEvent> =
        Box::new(move |source, queue| batch_reader::read_sorted(source, queue, limits));
    run_boxed("events", Box::new(source), read_batches, sender, options, report).await
}

/// The source is boxed, so that the pipeline is compiled for each kind of record and not for each kind of file.
async fn run_boxed<S: ImportRecord, T: ImportRecord>(
    kind: &'static str,
    source: Box<dyn ImportSource<Record = S>>,
    read_batches: ReadBatches<S, T>,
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
    let mut sorted_count = 0;

    // Reading blocks on files, so it has its own thread, which stops when the channel closes.
    let max_in_flight = options.max_concurrent_batches.max(1);
    let batch_size = options.batch_size.clamp(1, MAX_BATCH_SIZE);
    let (batch_tx, mut batch_rx) = mpsc::channel(max_in_flight);
    let reader = tokio::task::spawn_blocking(move || read_batches(source, BatchQueue::new(batch_size, batch_tx)));

    let mut counts = ImportCounts::default();
    let mut in_flight = FuturesUnordered::new();
    let mut is_source_exhausted = false;
    // Batches are spread over the nodes in turn.
    let mut next_node = 0;
    // A batch waits while an earlier one with the same item or user is in flight, so that the last line wins.
    let mut waiting: Option<SourceBatch<T>> = None;
    let mut keys_in_flight = HashSet::new();
    loop {
        // There is no rate to report until the cluster has answered a batch.
        if sorted_count > 0 && counts.total() == counts.rejected {
            progress.update(position, format!("sorting {} by user", output::format_count(sorted_count)));
        } else if counts.total() > 0 {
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
                sorted_count = sorted_count.max(completed.sorted_count);
                // Sorted events are sent by user, so the lines with an outcome need not be the first of the file.
                if sorted_count == 0 {
                    check_not_all_rejected(&name, &counts)?;
                }
            }
            () = tokio::time::sleep(PROGRESS_INTERVAL), if !is_source_exhausted || !in_flight.is_empty() => {}
            else => break,
        }
    }
    let read_result = reader.await.map_err(|error| CliError::failed(format!("reading {name} failed: {error}")))?;
    read_result?;
    check_not_all_rejected(&name, &counts)?;
    progress.clear();
    report.add_source(SourceSummary { name, kind, counts, warnings: warnings.counts(), elapsed: started.elapsed() });
    Ok(())
}

pub(crate) fn check_not_all_rejected(source_name: &str, counts: &ImportCounts) -> Result<()> {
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

/// Sends a batch's records, and returns the batch with their outcomes.
async fn complete_batch<T, D: BatchSender<T>>(
    sender: &D,
    node: usize,
    mut batch: SourceBatch<T>,
    retry_timeout: Duration,
) -> Result<SourceBatch<T>> {
    let records = std::mem::take(&mut batch.records);
    let mut sent = send_with_retries(sender, node, records, retry_timeout).await.map_err(with_resume_hint)?;
    sent.rejected.sort_by_key(|(line, _)| *line);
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
    node: usize,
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
    let mut attempt = SendAttempt::first(node);
    let mut history = AttemptHistory::default();
    let mut max_records = records.len();
    loop {
        let started = Instant::now();
        let sent_count = records.len().min(max_records);
        history.was_divided |= sent_count < records.len();
        if history.was_divided {
            // Two parts may have the same ids, and must not be taken for each other's retries.
            attempt = SendAttempt::first(attempt.node);
        }
        attempt.may_be_applied = history.may_be_applied;
        let (outcomes, are_duplicates_own) = match sender.send_batch(attempt, &records[..sent_count]).await {
            Ok(BatchResult { outcomes, warnings, remembering_shards }) => {
                completed.warnings.extend(warnings);
                history.has_forgotten_outcomes |= remembering_shards == 0;
                (outcomes, history.may_cause_duplicates())
            }
            Err(error) if is_transient(&error) && last_progress.elapsed() < retry_timeout => {
                history.may_be_applied |= !error.kind.is_retryable();
                max_records = limit_after_failure(max_records, started.elapsed());
                let requested_delay = error.retry_after_ms.map(|ms| Duration::from_millis(u64::from(ms)));
                tokio::time::sleep(requested_delay.unwrap_or(backoff).min(MAX_RETRY_DELAY)).await;
                attempt.node += 1;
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
                RecordOutcome::Duplicate if are_duplicates_own => completed.count(line, RecordOutcome::Accepted),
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
        history.may_be_applied = true;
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

/// What is known about the attempts to send one batch.
///
/// A shard recognizes the events that an earlier attempt has stored under the same batch key. Without that, a duplicate
/// may be the import's own write, and counts as accepted.
#[derive(Default)]
struct AttemptHistory {
    /// Whether an attempt had an unknown outcome.
    may_be_applied: bool,
    /// Whether the batch has been sent in smaller parts.
    was_divided: bool,
    /// Whether a response has shown that outcomes are not remembered.
    has_forgotten_outcomes: bool,
}

impl AttemptHistory {
    fn may_cause_duplicates(&self) -> bool {
        self.may_be_applied && (self.was_divided || self.has_forgotten_outcomes)
    }
}

/// A shard that cannot apply the batches in flight within its deadline could not apply their repetitions either.
fn limit_after_failure(max_records: usize, duration: Duration) -> usize {
    if duration < SLOW_FAILURE { max_records } else { (max_records / 2).max(MIN_ATTEMPT_RECORDS) }
}

pub(crate) fn with_resume_hint(error: CliError) -> CliError {
    let hint = error.hint.clone().unwrap_or_else(|| "check `docent status`".to_owned());
    error.with_hint(format!("{hint}; then run the same import again: nothing is added twice"))
}
