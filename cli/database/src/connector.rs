//! Polls a database, and keeps its position in the cluster's import registry.
//!
//! The position is the time at which the last complete poll began. It is recorded only after the cluster has
//! acknowledged all of that poll, so the process can be stopped at any moment.

use crate::reader::DatabaseReader;
use docent_client::ClusterClient;
use docent_commands::commands::import::database::{self, MissingItems};
use docent_commands::database_flags::ConnectDatabaseArgs;
use docent_commands::error::{CliError, Result, is_transient};
use docent_commands::global_flags::GlobalFlags;
use docent_commands::import::change_filter::ChangeFilter;
use docent_commands::import::connector_health::{self, ConnectorHealthReporter};
use docent_commands::import::pipeline::PipelineOptions;
use docent_commands::import::registry::{self, CONNECTOR_SOURCE_PREFIX};
use docent_commands::import::report::ImportReport;
use docent_commands::import::sender::ImportTarget;
use docent_commands::metrics_server;
use docent_commands::output::{format_count, pluralize, single_line};
use docent_commands::signals::ShutdownSignals;
use docent_proto::v1;
use docent_runtime::telemetry::{self, LogFormat, TelemetrySettings};
use docent_runtime::{Clock, Supervisor, SystemClock};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

const LAG: &str = "docent_database_lag_seconds";
const POLLS: &str = "docent_database_polls_total";
const FAILED_POLLS: &str = "docent_database_failed_polls_total";
const ROWS: &str = "docent_database_rows_total";
const WRITES: &str = "docent_database_writes_total";
const REJECTED_ROWS: &str = "docent_database_rejected_rows_total";
const COUNTERS: [(&str, &str); 5] = [
    (POLLS, "Polls that the cluster has acknowledged completely."),
    (FAILED_POLLS, "Polls that have failed, and whose rows are read again."),
    (ROWS, "Rows that the queries have returned."),
    (WRITES, "Items, users and events that were sent to the cluster."),
    (REJECTED_ROWS, "Invalid rows, counted in each poll that returns them."),
];

/// The minimum time between two records of the position, each of which changes the cluster's metadata.
const MIN_RECORD_INTERVAL_MS: i64 = 20_000;
/// The lag has a timer of its own, so that it also grows while a poll hangs.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// After this many different warnings, earlier ones may be logged again.
const MAX_REMEMBERED_WARNINGS: usize = 1_000;

/// Runs the connector until a signal arrives or, with `--once`, for one poll.
pub(crate) async fn run(flags: &GlobalFlags, args: &ConnectDatabaseArgs) -> Result<()> {
    let reader = DatabaseReader::new(&args.database)?;
    let cluster = flags.cluster_client()?;
    let format = if flags.is_json() { LogFormat::Json } else { LogFormat::Text };
    let log_settings = TelemetrySettings { format, ..TelemetrySettings::default() };
    let exporter = telemetry::start(&log_settings).map_err(CliError::failed)?;
    for (name, help) in COUNTERS {
        describe_counter!(name, help);
        counter!(name).increment(0);
    }
    let supervisor = Supervisor::new();
    if let Some(address) = args.metrics_listen {
        metrics_server::start(address, exporter, &supervisor).await?;
    }

    let current_as_of_ms = Cell::new(now_ms());
    let mut connector = DatabaseConnector {
        args,
        reader,
        cluster,
        current_as_of_ms: &current_as_of_ms,
        changes: ChangeFilter::default(),
        last_position_ms: None,
        has_completed_poll: false,
        logged_warnings: BTreeSet::new(),
    };
    if args.once {
        let report = connector.poll().await?;
        connector_health::report_run(&connector.cluster, &connector.name()).await;
        return report.finish(flags.output);
    }
    let mut signals = ShutdownSignals::listen()?;
    tokio::select! {
        error = connector.follow() => Err(error),
        never = report_lag(&current_as_of_ms) => match never {},
        signal = signals.next() => {
            tracing::info!("{signal} received; stopping");
            Ok(())
        }
    }
}

fn now_ms() -> i64 {
    SystemClock::default().now_ms()
}

async fn report_lag(current_as_of_ms: &Cell<i64>) -> Infallible {
    describe_gauge!(LAG, "Seconds since the last complete poll began.");
    loop {
        gauge!(LAG).set(now_ms().saturating_sub(current_as_of_ms.get()).max(0) as f64 / 1e3);
        tokio::time::sleep(LAG_INTERVAL).await;
    }
}

struct DatabaseConnector<'a> {
    args: &'a ConnectDatabaseArgs,
    reader: DatabaseReader,
    cluster: ClusterClient,
    /// The start of the last complete poll, or of this process if none is known.
    current_as_of_ms: &'a Cell<i64>,
    changes: ChangeFilter,
    /// The position that the previous poll found in the registry.
    last_position_ms: Option<i64>,
    has_completed_poll: bool,
    logged_warnings: BTreeSet<String>,
}

impl DatabaseConnector<'_> {
    /// Returns the name under which the status reports this connector's problems.
    fn name(&self) -> String {
        format!("database {}", self.reader.identity())
    }

    /// Polls for ever. It returns only an error that looks like a mistake in the command, because no poll has worked.
    async fn follow(&mut self) -> CliError {
        tracing::info!("polling {} every {} s", self.reader.identity(), self.args.interval);
        let interval = Duration::from_secs(self.args.interval);
        let mut health = ConnectorHealthReporter::new(self.name(), interval);
        loop {
            let result = self.poll().await;
            health.record_attempt(&self.cluster, result.is_ok()).await;
            match result {
                Ok(report) => self.log_new_warnings(&report),
                Err(failure) if !self.has_completed_poll && !is_transient(&failure.error) => return failure,
                Err(failure) => {
                    counter!(FAILED_POLLS).increment(1);
                    let hint = failure.hint.as_deref();
                    tracing::warn!(
                        hint,
                        "the poll failed and will be repeated: {}",
                        single_line(&failure.error.message)
                    );
                }
            }
            tokio::time::sleep(interval).await;
        }
    }

    async fn poll(&mut self) -> Result<ImportReport> {
        let started_ms = now_ms();
        let entry = self.fetch_entry(started_ms).await?;
        let position_ms = self.choose_position(&entry, started_ms);
        let overlap_ms = self.args.overlap as i64 * 1_000;
        let rows = self.reader.read(position_ms.map(|position_ms| position_ms.saturating_sub(overlap_ms))).await?;
        let row_count: u64 =
            [&rows.items, &rows.users, &rows.events].into_iter().flatten().map(|rows| rows.row_count).sum();
        counter!(ROWS).increment(row_count);

        let mut report = ImportReport::new(0, None, false)?;
        if self.has_completed_poll {
            report = report.without_printed_plan();
        }
        // If the import fails, an empty filter stays behind, and the next poll assumes nothing about its writes.
        let changes = std::mem::take(&mut self.changes);
        let target = ImportTarget { changes: Some(&changes), ..ImportTarget::new(&self.cluster) };
        let missing = MissingItems::from_flags(!self.args.keep_missing, self.args.confirm_hiding);
        let options = PipelineOptions::default();
        let imported = database::import(rows, &self.args.database, missing, &target, options, &mut report).await;
        let sent_count = changes.sent_count();
        counter!(WRITES).increment(sent_count);
        imported?;
        self.changes = changes.into_next_round();

        self.record_position(entry, started_ms).await;
        self.current_as_of_ms.set(started_ms);
        self.has_completed_poll = true;
        let rejected_count: u64 = report.sources().iter().map(|source| source.counts.rejected).sum();
        counter!(REJECTED_ROWS).increment(rejected_count);
        counter!(POLLS).increment(1);
        if sent_count > 0 || rejected_count > 0 {
            let read = pluralize(row_count, "row");
            tracing::info!("read {read}, sent {}, rejected {}", format_count(sent_count), format_count(rejected_count));
        }
        Ok(report)
    }

    /// Returns the connector's entry in the registry, or a new one that has no number yet.
    async fn fetch_entry(&self, started_ms: i64) -> Result<v1::Import> {
        let source = format!("{CONNECTOR_SOURCE_PREFIX}{}", self.reader.identity());
        let entries = registry::list_connectors(&self.cluster).await?;
        let found = entries.into_iter().find(|entry| entry.source == source);
        Ok(found.unwrap_or(v1::Import { source, started_ms, ..v1::Import::default() }))
    }

    /// Returns the time up to which the cluster has all rows, or `None` if all must be read.
    fn choose_position(&mut self, entry: &v1::Import, started_ms: i64) -> Option<i64> {
        // A position in the future was written by a wrong clock, and would skip rows.
        let position_ms = entry.finished_ms.filter(|position_ms| *position_ms <= started_ms);
        // A position that goes back shows that the cluster was restored or replaced, and has lost what was sent.
        if position_ms < self.last_position_ms {
            self.changes = ChangeFilter::default();
        }
        self.last_position_ms = position_ms;
        if self.has_completed_poll {
            return position_ms;
        }
        if let Some(position_ms) = position_ms {
            self.current_as_of_ms.set(position_ms);
        }
        if self.args.from_start { None } else { position_ms }
    }

    /// Records the position if that is due. Without coordinators it fails, and later polls merely read more.
    async fn record_position(&self, entry: v1::Import, position_ms: i64) {
        let is_recent = self.last_position_ms.is_some_and(|last_ms| last_ms > position_ms - MIN_RECORD_INTERVAL_MS);
        if is_recent && self.has_completed_poll {
            return;
        }
        let entry = v1::Import { finished_ms: Some(position_ms), ..entry };
        if let Err(error) = registry::record_import(&self.cluster, entry).await {
            tracing::warn!("cannot record the position, so the next poll reads these rows again: {error}");
        }
    }

    fn log_new_warnings(&mut self, report: &ImportReport) {
        if self.logged_warnings.len() > MAX_REMEMBERED_WARNINGS {
            self.logged_warnings.clear();
        }
        for source in report.sources() {
            for warning in source.warnings.keys() {
                if self.logged_warnings.insert(warning.clone()) {
                    tracing::warn!("{}: {}", source.name, single_line(warning));
                }
            }
        }
    }
}
