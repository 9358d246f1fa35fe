//! What the connector tells its operator: metrics, log lines and the final summary.
//!
//! The log names a bad record by its offset and its field. It never quotes the reason, which may hold a user's data.

use super::dead_letters::{DeadLetter, DeadLetterSink};
use super::held_orders::HeldOrders;
use super::offsets::PartitionId;
use docent_api::imports::ImportCounts;
use docent_commands::output::{self, OutputFormat, format_count, pluralize};
use docent_ingest::batch::SendOutcome;
use docent_ingest::warnings::ImportWarnings;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use parking_lot::Mutex;
use rdkafka::TopicPartitionList;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

const RECORDS: &str = "docent_kafka_records_total";
const OUTCOMES: &str = "docent_kafka_outcomes_total";
const DEAD_LETTERS: &str = "docent_kafka_dead_letters_total";
const TOMBSTONES: &str = "docent_kafka_tombstones_total";
const ERRORS: &str = "docent_kafka_errors_total";
const OFFSET_RESETS: &str = "docent_kafka_offset_resets_total";
const ASSIGNMENTS: &str = "docent_kafka_assignments_total";
const ASSIGNED_PARTITIONS: &str = "docent_kafka_assigned_partitions";
const LAG: &str = "docent_kafka_lag";

/// The counters without labels, with their help texts.
const PLAIN_COUNTERS: [(&str, &str); 5] = [
    (RECORDS, "Kafka records that this connector has finished, including dead letters and tombstones."),
    (DEAD_LETTERS, "Records that were written to the dead-letter topic or file."),
    (TOMBSTONES, "Records without a value that are skipped."),
    (OFFSET_RESETS, "Times that a committed offset was out of range, so that records may have been missed."),
    (ASSIGNMENTS, "Rebalances of the group that this connector has completed."),
];

/// The minimum time between two log lines about the same kind of problem.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What has failed.
#[derive(Clone, Copy, Debug)]
pub(super) enum ProblemSource {
    Kafka,
    Cluster,
    DeadLetters,
}

impl ProblemSource {
    const ALL: [ProblemSource; 3] = [ProblemSource::Kafka, ProblemSource::Cluster, ProblemSource::DeadLetters];

    fn label(self) -> &'static str {
        match self {
            ProblemSource::Kafka => "kafka",
            ProblemSource::Cluster => "cluster",
            ProblemSource::DeadLetters => "dead_letters",
        }
    }
}

/// Counts what the connector does. It is shared by all its threads.
pub(super) struct ConnectorReport {
    warnings: ImportWarnings,
    state: Mutex<ReportState>,
    pub(super) held_orders: HeldOrders,
}

#[derive(Default)]
struct ReportState {
    record_count: u64,
    dead_letter_count: u64,
    tombstone_count: u64,
    offset_reset_count: u64,
    is_stalled: bool,
    outcomes: ImportCounts,
    first_assigned_at: Option<Instant>,
    last_progress: Option<LoggedProgress>,
    logged_warnings: BTreeSet<String>,
    /// When each kind of problem was last logged.
    logged_at: BTreeMap<String, Instant>,
}

struct LoggedProgress {
    time: Instant,
    record_count: u64,
    lag: Option<u64>,
}

/// Returns the counts under the names that the metric and the summary use. Rejections are counted as dead letters.
fn named_outcomes(counts: &ImportCounts) -> [(&'static str, u64); 5] {
    [
        ("accepted", counts.accepted),
        ("duplicate", counts.duplicate),
        ("not_collected", counts.not_collected),
        ("deleted", counts.deleted),
        ("expired", counts.expired),
    ]
}

/// Registers the help texts, and starts each counter at zero, so that an alert notices its first increase.
fn register_metrics() {
    for (name, help) in PLAIN_COUNTERS {
        describe_counter!(name, help);
        counter!(name).increment(0);
    }
    describe_counter!(OUTCOMES, "Events, items or users that the cluster has acknowledged, by outcome.");
    for (outcome, _) in named_outcomes(&ImportCounts::default()) {
        counter!(OUTCOMES, "outcome" => outcome).increment(0);
    }
    describe_counter!(ERRORS, "Failures that the connector retries, by their source.");
    for source in ProblemSource::ALL {
        counter!(ERRORS, "source" => source.label()).increment(0);
    }
    describe_gauge!(ASSIGNED_PARTITIONS, "Partitions that this connector reads.");
    gauge!(ASSIGNED_PARTITIONS).set(0.0);
    describe_gauge!(LAG, "Offsets between the group's committed offset and the end of a partition.");
}

impl ConnectorReport {
    /// Creates a report that includes the reader's `warnings`.
    pub(super) fn new(warnings: ImportWarnings) -> ConnectorReport {
        register_metrics();
        ConnectorReport { warnings, state: Mutex::default(), held_orders: HeldOrders::default() }
    }

    /// Counts a failure that will be retried, and logs it unless one of the same `kind` was logged recently. There must
    /// be a bounded number of kinds.
    pub(super) fn record_problem(&self, source: ProblemSource, kind: &str, message: &str) {
        counter!(ERRORS, "source" => source.label()).increment(1);
        if self.state.lock().should_log(format!("{source:?} {kind}")) {
            tracing::warn!(source = source.label(), "{message}");
        }
    }

    /// Reports that a partition's committed offset was out of range. `details` are librdkafka's.
    pub(super) fn record_offset_reset(&self, details: &str) {
        counter!(OFFSET_RESETS).increment(1);
        self.state.lock().offset_reset_count += 1;
        tracing::warn!(
            "the group's offset is out of range, because Kafka deleted records before they were read or the topic was \
             created anew; continuing with the oldest record that is left: {details}"
        );
    }

    pub(super) fn record_assignment(&self, partitions: &TopicPartitionList) {
        counter!(ASSIGNMENTS).increment(1);
        gauge!(ASSIGNED_PARTITIONS).set(partitions.count() as f64);
        self.state.lock().first_assigned_at.get_or_insert_with(Instant::now);
        tracing::info!(
            "the group has assigned {} to this connector",
            pluralize(partitions.count() as u64, "partition")
        );
    }

    pub(super) fn record_revocation(&self) {
        gauge!(ASSIGNED_PARTITIONS).set(0.0);
        tracing::info!("the group is rebalancing");
    }

    pub(super) fn record_lag(&self, id: &PartitionId, lag: u64) {
        gauge!(LAG, "topic" => id.topic.clone(), "partition" => id.partition.to_string()).set(lag as f64);
    }

    pub(super) fn set_stalled(&self, is_stalled: bool) {
        self.state.lock().is_stalled = is_stalled;
    }

    /// Returns true if the brokers do not respond, or a partition has records that the group does not store.
    pub(super) fn is_stalled(&self) -> bool {
        self.state.lock().is_stalled
    }

    /// Counts the cluster's answers to one request.
    pub(super) fn record_outcomes(&self, sent: &SendOutcome) {
        for (outcome, count) in named_outcomes(&sent.counts) {
            counter!(OUTCOMES, "outcome" => outcome).increment(count);
        }
        self.state.lock().outcomes.add(sent.counts);
        self.warnings.record_all(sent.warnings.iter().cloned());
    }

    /// Counts dead letters that have been written.
    pub(super) fn record_dead_letters(&self, letters: &[DeadLetter<'_>], sink: &DeadLetterSink) {
        let Some(first) = letters.first() else { return };
        counter!(DEAD_LETTERS).increment(letters.len() as u64);
        let mut state = self.state.lock();
        state.dead_letter_count += letters.len() as u64;
        if state.should_log("dead letters".to_owned()) {
            let count = pluralize(letters.len() as u64, "bad record");
            let field = first.reason.field.as_deref().and_then(|path| path.split('.').next()).unwrap_or("its JSON");
            tracing::warn!("wrote {count} to {sink}; the first is {}, because of {field}", first.record);
        }
    }

    /// Counts a finished batch. `record_count` includes the tombstones.
    pub(super) fn record_batch(&self, record_count: u64, tombstone_count: u64) {
        counter!(RECORDS).increment(record_count);
        counter!(TOMBSTONES).increment(tombstone_count);
        let mut state = self.state.lock();
        state.record_count += record_count;
        state.tombstone_count += tombstone_count;
    }

    /// Logs new warnings, and the progress if there is any. `lag` is `None` if it could not be measured.
    pub(super) fn log_progress(&self, lag: Option<u64>) {
        let mut state = self.state.lock();
        for warning in self.warnings.counts().into_keys() {
            if state.logged_warnings.insert(warning.clone()) {
                tracing::warn!("{warning}");
            }
        }

        let record_count = state.record_count;
        let previous = state.last_progress.replace(LoggedProgress { time: Instant::now(), record_count, lag });
        let per_second = match previous {
            Some(previous) if previous.record_count == record_count && previous.lag == lag => return,
            Some(previous) => (record_count - previous.record_count) as f64 / previous.time.elapsed().as_secs_f64(),
            None => 0.0,
        };
        tracing::info!(
            "{} at {}/s, {}; the group's lag is {}",
            pluralize(record_count, "record"),
            format_count(per_second as u64),
            pluralize(state.dead_letter_count, "dead letter"),
            lag.map_or_else(|| "unknown".to_owned(), format_count),
        );
    }

    /// Prints what this process has done since it first got partitions.
    pub(super) fn print_summary(&self, format: OutputFormat) {
        let state = self.state.lock();
        let seconds = state.first_assigned_at.map_or(0.0, |time| time.elapsed().as_secs_f64());
        let mut counts = vec![("records", state.record_count)];
        counts.extend(named_outcomes(&state.outcomes));
        counts.push(("dead_letters", state.dead_letter_count));
        counts.push(("tombstones", state.tombstone_count));
        counts.push(("offset_resets", state.offset_reset_count));

        if format == OutputFormat::Json {
            let mut summary = serde_json::json!({"seconds": seconds, "warnings": self.warnings.counts()});
            for (name, count) in counts {
                summary[name] = count.into();
            }
            return output::print_json(&summary);
        }
        let rows = counts.into_iter().map(|(name, count)| vec![name.replace('_', " "), format_count(count)]);
        output::print_table(&[&format!("in {seconds:.1} s"), "count"], &["count"], rows);
        print_warnings(&self.warnings);
    }
}

/// Prints each warning with the number of times that it applied.
pub(super) fn print_warnings(warnings: &ImportWarnings) {
    for (warning, count) in warnings.counts() {
        output::print_line(format!("{}: {warning}", pluralize(count, "time")));
    }
}

impl ReportState {
    /// Returns true, and notes the time, if no line of this kind was logged recently.
    fn should_log(&mut self, kind: String) -> bool {
        let is_recent = self.logged_at.get(&kind).is_some_and(|time| time.elapsed() < MIN_LOG_INTERVAL);
        if !is_recent {
            self.logged_at.insert(kind, Instant::now());
        }
        !is_recent
    }
}
