//! From a source to the cluster: one reader thread, a few batches in flight, retries under the same ids.

use crate::failure::{Failure, Result};
use crate::import::deliver::{Deliver, Delivered, Outcome};
use crate::import::report::{Counts, Part, Report};
use crate::import::row::{ImportRecord, Reason, Row, Source};
use crate::show::{self, Progress};
use docent_types::limits::BATCH_MAX;
use docent_types::{Error, Kind};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// A batch ends at this size. With the record that exceeds it, it still fits a request.
const BATCH_BYTES_MAX: usize = docent_types::limits::REQUEST_BYTES_MAX / 2;
/// A source whose first lines are all bad is not what it was taken for.
const HOPELESS: u64 = 1_000;
/// Between attempts: doubling between these, unless the cluster says how long.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Batching, concurrency and retry options of an import.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Records of a batch, at most [`BATCH_MAX`].
    pub batch: usize,
    /// Batches in flight.
    pub parallel: usize,
    /// Time limit for retrying one batch before the import fails.
    pub patience: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Options { batch: 5_000, parallel: 4, patience: Duration::from_secs(120) }
    }
}

/// Parsed records and rejected lines, as passed on by the reader.
struct Batch<T> {
    lines: Vec<u64>,
    records: Vec<T>,
    rejected: Vec<(u64, Reason)>,
    position: u64,
    bytes: usize,
    /// Hashes of the records' ordering keys.
    keys: HashSet<u64>,
}

impl<T> Default for Batch<T> {
    fn default() -> Self {
        Batch {
            lines: Vec::new(),
            records: Vec::new(),
            rejected: Vec::new(),
            position: 0,
            bytes: 0,
            keys: HashSet::new(),
        }
    }
}

/// The result of delivering a batch.
struct Done {
    counts: Counts,
    rejected: Vec<(u64, Reason)>,
    remarks: Vec<(String, u64)>,
    position: u64,
    keys: HashSet<u64>,
}

/// Imports a whole source; its part of the summary goes into `report`.
pub async fn run<S, D>(what: &'static str, source: S, to: &D, options: Options, report: &mut Report) -> Result<()>
where
    S: Source + 'static,
    D: Deliver<S::Record>,
{
    let started = Instant::now();
    let (name, remarks) = (source.name().to_owned(), source.remarks());
    report.plan(source.plan());
    let mut progress = Progress::new(what, source.total());
    let (batches, mut read) = mpsc::channel(options.parallel.max(1));
    let mut counts = Counts::default();
    let mut flying = FuturesUnordered::new();
    let (mut node, mut is_read) = (0, false);
    // The reader blocks on files: it has its own thread and stops when the channel closes.
    let reader = tokio::task::spawn_blocking({
        let batch_max = options.batch.clamp(1, BATCH_MAX);
        move || read_all(source, batch_max, &batches)
    });
    // A batch waits while an earlier one with the same item or user is in flight, so that the last line wins.
    let mut waiting: Option<Batch<S::Record>> = None;
    let mut keys_in_flight = HashSet::new();
    loop {
        if let Some(batch) = waiting.take_if(|batch| batch.keys.is_disjoint(&keys_in_flight)) {
            node += 1;
            keys_in_flight.extend(batch.keys.iter().copied());
            flying.push(send(to, node, batch, options.patience));
        }
        tokio::select! {
            batch = read.recv(), if !is_read && waiting.is_none() && flying.len() < options.parallel.max(1) => {
                // The channel also closes when the reader fails or panics, which awaiting it below reveals.
                is_read = batch.is_none();
                waiting = batch;
            }
            Some(done) = flying.next(), if !flying.is_empty() => {
                let done: Done = done?;
                keys_in_flight.retain(|key| !done.keys.contains(key));
                for (line, reason) in &done.rejected {
                    if let Some(text) = report.reject(&name, *line, reason)? {
                        progress.note(text);
                    }
                }
                counts.add(done.counts);
                done.remarks.iter().for_each(|(remark, lines)| remarks.add(remark, *lines));
                progress.at(done.position, rate(&counts, started.elapsed()));
                if counts.rejected >= HOPELESS && counts.rejected == counts.sum() {
                    let message = format!("the first {} of {name} were all rejected", show::plural(counts.rejected, "line"));
                    return Err(Failure::rejected(message).advise("is it the right format? `docent import --help` names them"));
                }
            }
            else => break,
        }
    }
    reader.await.map_err(|error| Failure::failed(format!("reading {name} failed: {error}")))??;
    progress.clear();
    report.part(Part { name, what, counts, remarks: remarks.all(), elapsed: started.elapsed() });
    Ok(())
}

fn rate(counts: &Counts, elapsed: Duration) -> String {
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "for people"
    )]
    let per_second = (counts.sum() as f64 / elapsed.as_secs_f64().max(1e-3)) as u64;
    format!("{} at {}/s", show::count(counts.sum()), show::count(per_second))
}

/// Reads to the end, or until nobody listens any more.
fn read_all<S: Source>(mut source: S, batch_max: usize, to: &mpsc::Sender<Batch<S::Record>>) -> Result<()> {
    let mut batch = Batch::default();
    let hasher = RandomState::new();
    while let Some(Row { line, record }) = source.next_row()? {
        match record {
            Ok(record) => {
                batch.bytes += record.bytes();
                batch.keys.extend(record.ordering_key().map(|key| hasher.hash_one(key)));
                batch.lines.push(line);
                batch.records.push(record);
            }
            Err(reason) => batch.rejected.push((line, reason)),
        }
        if batch.records.len() >= batch_max || batch.bytes >= BATCH_BYTES_MAX || batch.rejected.len() as u64 >= HOPELESS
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
async fn send<T, D: Deliver<T>>(to: &D, mut node: usize, batch: Batch<T>, patience: Duration) -> Result<Done> {
    let Batch { mut lines, mut records, rejected, position, keys, .. } = batch;
    let counts = Counts { rejected: rejected.len() as u64, ..Counts::default() };
    let mut done = Done { counts, rejected, remarks: Vec::new(), position, keys };
    if records.is_empty() {
        return Ok(done);
    }
    let (mut since, mut pause) = (Instant::now(), PAUSE_MIN);
    // What the cluster has after an answer that was lost, it may have from this import.
    let mut is_repeated = false;
    loop {
        let outcomes = match to.deliver(node, &records).await {
            Ok(Delivered { outcomes, remarks }) => {
                done.remarks.extend(remarks);
                outcomes
            }
            Err(error) if is_worth_another_try(&error) && since.elapsed() < patience => {
                is_repeated |= !error.kind.is_retryable();
                let after = error.retry_after_ms.map(|ms| Duration::from_millis(u64::from(ms)));
                tokio::time::sleep(after.unwrap_or(pause).min(PAUSE_MAX)).await;
                (node, pause) = (node + 1, (pause * 2).min(PAUSE_MAX));
                continue;
            }
            Err(error) => return Err(given_up(crate::client::failure(error))),
        };
        let sent = records.len();
        let mut left = Vec::new();
        let mut wait: Option<(Duration, String)> = None;
        for ((line, record), outcome) in lines.drain(..).zip(records.drain(..)).zip(outcomes) {
            match outcome {
                Outcome::Accepted => done.counts.accepted += 1,
                Outcome::Duplicate if is_repeated => done.counts.accepted += 1,
                Outcome::Duplicate => done.counts.duplicate += 1,
                Outcome::NotCollected => done.counts.not_collected += 1,
                Outcome::Deleted => done.counts.deleted += 1,
                Outcome::Rejected(reason) => {
                    done.counts.rejected += 1;
                    done.rejected.push((line, reason));
                }
                Outcome::Again { after, why } => {
                    let after = after.unwrap_or(pause).min(PAUSE_MAX);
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
            return Err(given_up(Failure::unreachable(why)));
        }
        tokio::time::sleep(after).await;
        (lines, records) = left.into_iter().unzip();
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

fn is_worth_another_try(error: &Error) -> bool {
    error.kind.is_retryable() || matches!(error.kind, Kind::Unknown | Kind::DeadlineExceeded)
}

fn given_up(failure: Failure) -> Failure {
    let advice = failure.advice.clone().unwrap_or_else(|| "look at `docent status`".to_owned());
    failure.advise(format!("{advice}; then run the same import again: nothing is added twice"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use std::collections::BTreeSet;
    use std::sync::Mutex;

    /// A source of numbers of which every tenth is bad.
    struct Numbers {
        next: u64,
        end: u64,
        bad_every: u64,
    }

    impl ImportRecord for u64 {
        fn bytes(&self) -> usize {
            BATCH_BYTES_MAX / 50
        }

        fn ordering_key(&self) -> Option<&str> {
            (self % 100 == 1).then_some("the same item")
        }
    }

    /// Remembers the batches in the order in which they are applied. The first one is slow.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<Vec<u64>>>);

    impl Deliver<u64> for Recorder {
        fn deliver<'a>(&'a self, _: usize, batch: &'a [u64]) -> BoxFuture<'a, Result<Delivered, Error>> {
            async move {
                if batch[0] == 1 {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                self.0.lock().unwrap().push(batch.to_vec());
                Ok(vec![Outcome::Accepted; batch.len()].into())
            }
            .boxed()
        }
    }

    #[tokio::test]
    async fn batches_are_bounded_in_bytes_and_lines_with_one_key_keep_their_order() {
        let to = Recorder::default();
        let mut report = Report::new(0, None, false).unwrap();
        let source = Numbers { next: 0, end: 300, bad_every: 1_000 };
        run("numbers", source, &to, Options::default(), &mut report).await.unwrap();
        let batches = to.0.into_inner().unwrap();
        assert!(batches.iter().all(|batch| batch.len() <= 51));
        assert_eq!(batches.concat().into_iter().filter(|number| number % 100 == 1).collect::<Vec<_>>(), [1, 101, 201]);
    }

    #[tokio::test]
    async fn a_reader_that_panics_fails_the_import() {
        let mut report = Report::new(0, None, false).unwrap();
        // It divides by zero.
        let source = Numbers { next: 0, end: 10, bad_every: 0 };
        let failure = run("numbers", source, &Recorder::default(), options(), &mut report).await.unwrap_err();
        assert!(failure.to_string().contains("reading numbers failed"), "{failure}");
    }

    impl Source for Numbers {
        type Record = u64;
        fn name(&self) -> &str {
            "numbers"
        }
        fn total(&self) -> u64 {
            self.end
        }
        fn position(&self) -> u64 {
            self.next
        }
        fn next_row(&mut self) -> Result<Option<Row<u64>>> {
            if self.next == self.end {
                return Ok(None);
            }
            self.next += 1;
            let record = match self.next % self.bad_every {
                0 => Err(Reason::of("n", "bad")),
                _ => Ok(self.next),
            };
            Ok(Some(Row { line: self.next, record }))
        }
    }

    /// A cluster that loses answers: it remembers what it has, fails every other call, and leaves some outcomes unknown.
    #[derive(Default)]
    struct Flaky {
        kept: Mutex<BTreeSet<u64>>,
        calls: Mutex<u64>,
        is_down: bool,
    }

    /// An error after which the next attempt may follow at once.
    fn soon(kind: Kind) -> Error {
        Error { retry_after_ms: Some(1), ..Error::new(kind, "down") }
    }

    impl Deliver<u64> for Flaky {
        fn deliver<'a>(&'a self, _: usize, batch: &'a [u64]) -> BoxFuture<'a, Result<Delivered, Error>> {
            let mut calls = self.calls.lock().unwrap();
            *calls += 1;
            let call = *calls;
            let mut kept = self.kept.lock().unwrap();
            let answer = match call % 3 {
                _ if self.is_down => Err(soon(Kind::Unavailable)),
                0 => Err(Error::overloaded("busy", 1)),
                1 => {
                    kept.extend(batch);
                    Err(soon(Kind::Unknown))
                }
                _ => Ok(batch
                    .iter()
                    .map(|n| match n % 7 {
                        0 if call.is_multiple_of(2) => {
                            Outcome::Again { after: Some(Duration::ZERO), why: "unknown".to_owned() }
                        }
                        _ if kept.insert(*n) => Outcome::Accepted,
                        _ => Outcome::Duplicate,
                    })
                    .collect::<Vec<_>>()
                    .into()),
            };
            async move { answer }.boxed()
        }
    }

    fn options() -> Options {
        Options { batch: 70, parallel: 3, patience: Duration::from_secs(600) }
    }

    #[tokio::test]
    async fn every_record_arrives_through_lost_answers_and_back_pressure() {
        let to = Flaky::default();
        let mut report = Report::new(0, None, false).unwrap();
        run("numbers", Numbers { next: 0, end: 1_000, bad_every: 10 }, &to, options(), &mut report).await.unwrap();
        let kept = to.kept.lock().unwrap();
        assert_eq!(kept.len(), 900);
        assert!(report.finish(show::Output::Json).unwrap_err().to_string().contains("100 lines rejected"));
    }

    #[tokio::test]
    async fn patience_ends_with_the_way_to_resume() {
        let to = Flaky { is_down: true, ..Flaky::default() };
        let mut report = Report::new(0, None, false).unwrap();
        let source = Numbers { next: 0, end: 1_000, bad_every: 10 };
        let options = Options { patience: Duration::from_millis(20), ..options() };
        let failure = run("numbers", source, &to, options, &mut report).await.unwrap_err();
        assert_eq!(failure.exit, crate::failure::Exit::Unreachable);
        assert!(failure.to_string().contains("run the same import again"), "{failure}");
    }

    #[tokio::test]
    async fn a_source_of_bad_lines_alone_is_stopped_early() {
        let to = Flaky::default();
        let mut report = Report::new(u64::MAX, None, false).unwrap();
        let source = Numbers { next: 0, end: 1_000_000_000, bad_every: 1 };
        let failure = run("numbers", source, &to, options(), &mut report).await.unwrap_err();
        assert!(failure.to_string().contains("all rejected"), "{failure}");
    }
}
