//! Polls a database, and keeps its position in the cluster's import registry.
//!
//! The position is the time up to which the source had every commit when a poll began. It is recorded only after the
//! cluster has acknowledged that poll's users and events, so the process can be stopped at any moment. Now and then a
//! poll reconciles: it sends all rows again, and removes the lines of deleted ones.
//!
//! An order with a doubtful status or amount is held back, and so is the position. Each poll therefore reads it again,
//! until the collection has the answer.

use crate::position::{ReplicationState, SourcePosition};
use crate::reader::{DatabaseReader, QueryKind};
use crate::time_zone::TimeZoneCheck;
use docent_api::uploads::OrderQuestionKind;
use docent_client::ClusterClient;
use docent_commands::commands::import::database::{self, MissingItems};
use docent_commands::database_flags::{ConnectDatabaseArgs, DatabaseRows, QueryRows};
use docent_commands::error::{CliError, Result, is_transient};
use docent_commands::global_flags::GlobalFlags;
use docent_commands::import::change_filter::ChangeFilter;
use docent_commands::import::connector_health::{self, ConnectorHealthReporter};
use docent_commands::import::order_answers;
use docent_commands::import::pipeline::PipelineOptions;
use docent_commands::import::reconciliation::{self, LineTracker, ReturnedLines};
use docent_commands::import::registry::{self, CONNECTOR_SOURCE_PREFIX};
use docent_commands::import::report::ImportReport;
use docent_commands::import::sender::ImportTarget;
use docent_commands::metrics_server;
use docent_commands::output::{format_count, pluralize, single_line};
use docent_commands::signals::ShutdownSignals;
use docent_ingest::orders::InferredAmounts;
use docent_proto::v1;
use docent_runtime::telemetry::{self, LogFormat, TelemetrySettings};
use docent_runtime::{Clock, Supervisor, SystemClock};
use docent_types::order::Extent;
use docent_types::schema::orders::{OrderSettings, find_time_zone};
use futures::FutureExt;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

const LAG: &str = "docent_database_lag_seconds";
const POLLS: &str = "docent_database_polls_total";
const FAILED_POLLS: &str = "docent_database_failed_polls_total";
const ROWS: &str = "docent_database_rows_total";
const WRITES: &str = "docent_database_writes_total";
const REJECTED_ROWS: &str = "docent_database_rejected_rows_total";
const RECONCILIATIONS: &str = "docent_database_reconciliations_total";
const REMOVED_LINES: &str = "docent_database_removed_lines_total";
const COUNTERS: [(&str, &str); 7] = [
    (POLLS, "Polls that the cluster has acknowledged completely."),
    (FAILED_POLLS, "Polls of which a part has failed, and is repeated."),
    (ROWS, "Rows that the queries have returned."),
    (WRITES, "Items, users and events that were sent to the cluster."),
    (REJECTED_ROWS, "Invalid rows, counted in each poll that returns them."),
    (RECONCILIATIONS, "Complete comparisons with all rows of the source."),
    (REMOVED_LINES, "Lines that were removed because the source no longer has them."),
];

/// The minimum time between two records of the position, each of which changes the cluster's metadata.
const MIN_RECORD_INTERVAL_MS: i64 = 20_000;
/// By default, the pause after a reconciliation is this long, or this many times its duration if that is longer.
const MIN_RECONCILE_INTERVAL: Duration = Duration::from_secs(3_600);
const RECONCILE_PAUSE_FACTOR: u32 = 50;
/// A failed reconciliation is repeated after this many times its duration. Ordinary polls continue meanwhile.
const RETRY_PAUSE_FACTOR: u32 = 10;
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
        changes: HashMap::new(),
        last_position_ms: None,
        is_first_poll: true,
        has_stored_rows: false,
        reconciled_ms: None,
        reconcile_duration: Duration::ZERO,
        failed_reconciliation: None,
        time_zone_check: TimeZoneCheck::default(),
        answers: args.orders.answers(),
        settings: None,
        inferred_amounts: InferredAmounts::new(),
        needs_all_rows: false,
        logged_warnings: BTreeSet::new(),
    };
    if args.once {
        return connector.run_once(flags).await;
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
    describe_gauge!(LAG, "Seconds since the last complete poll began, plus the lag of a standby.");
    loop {
        gauge!(LAG).set(now_ms().saturating_sub(current_as_of_ms.get()).max(0) as f64 / 1e3);
        tokio::time::sleep(LAG_INTERVAL).await;
    }
}

/// A part of a poll that has failed.
struct PollFault {
    /// What the status says. Unlike the error, it never quotes a row.
    reason: String,
    failure: CliError,
}

impl PollFault {
    fn new(action: &str, failure: CliError) -> PollFault {
        let causes = [
            ("denied", "access is denied"),
            ("authentication", "access is denied"),
            ("timed out", "it takes too long"),
            ("timeout", "it takes too long"),
            ("would hide", "most of the catalog is missing"),
        ];
        let reason = match causes.iter().find(|(word, _)| failure.error.message.contains(*word)) {
            Some((_, cause)) => format!("it cannot {action}, because {cause}"),
            None => format!("it cannot {action}"),
        };
        PollFault { reason, failure }
    }

    fn for_stalled_standby() -> PollFault {
        let reason = "the database is a standby that has stalled or is far behind".to_owned();
        let failure = CliError::unreachable(reason.clone()).with_hint("repair its replication, or follow the primary");
        PollFault { reason, failure }
    }

    fn for_comparison(failure: CliError) -> PollFault {
        PollFault::new("compare the stored lines with the database", failure)
    }

    fn log(&self) {
        let hint = self.failure.hint.as_deref();
        tracing::warn!(hint, "the poll is incomplete: {}", single_line(&self.failure.error.message));
    }
}

/// What one poll has done so far.
struct PollProgress {
    report: ImportReport,
    faults: Vec<PollFault>,
    row_count: u64,
    sent_count: u64,
    has_held_orders: bool,
}

impl PollProgress {
    fn new(report: ImportReport) -> PollProgress {
        PollProgress { report, faults: Vec::new(), row_count: 0, sent_count: 0, has_held_orders: false }
    }

    fn rejected_count(&self) -> u64 {
        self.report.sources().iter().map(|source| source.counts.rejected).sum()
    }
}

/// A reconciliation that remains a problem until a later one succeeds, in this process or in another.
struct FailedReconciliation {
    reason: String,
    /// By the source's clock.
    started_ms: i64,
    ended: Instant,
}

struct DatabaseConnector<'a> {
    args: &'a ConnectDatabaseArgs,
    reader: DatabaseReader,
    cluster: ClusterClient,
    /// By this machine's clock, the time up to which the cluster has all rows, or the start of this process.
    current_as_of_ms: &'a Cell<i64>,
    changes: HashMap<QueryKind, ChangeFilter>,
    /// The position that the previous poll found in the registry.
    last_position_ms: Option<i64>,
    is_first_poll: bool,
    /// Whether this process has stored the result of any query. Until then, a lasting error ends the connector.
    has_stored_rows: bool,
    /// The start of this process's last reconciliation, which the registry lacks while the coordinators are down.
    reconciled_ms: Option<i64>,
    reconcile_duration: Duration,
    failed_reconciliation: Option<FailedReconciliation>,
    time_zone_check: TimeZoneCheck,
    /// The answers of the flags, until the collection remembers them.
    answers: OrderSettings,
    /// The answers with which the last poll has read its orders.
    settings: Option<OrderSettings>,
    inferred_amounts: InferredAmounts,
    /// Whether the next poll must reconcile, because an answer has changed or only all orders can settle a doubt.
    needs_all_rows: bool,
    logged_warnings: BTreeSet<String>,
}

impl DatabaseConnector<'_> {
    /// Returns the source of this connector's entry in the registry.
    fn source(&self) -> String {
        format!("{CONNECTOR_SOURCE_PREFIX}{}", self.reader.identity())
    }

    /// Returns the name under which the status reports this connector's problems.
    fn name(&self) -> String {
        registry::connector_name(&self.source()).to_owned()
    }

    async fn run_once(&mut self, flags: &GlobalFlags) -> Result<()> {
        let PollProgress { report, mut faults, .. } = self.poll().await.map_err(|fault| fault.failure)?;
        let summary = report.finish(flags.output);
        if let Some(last) = faults.pop() {
            faults.iter().for_each(PollFault::log);
            return Err(last.failure);
        }
        connector_health::report_run(&self.cluster, &self.name()).await;
        summary
    }

    /// Polls for ever. It returns only an error that looks like a mistake in the command, because no query has worked.
    async fn follow(&mut self) -> CliError {
        tracing::info!("polling {} every {} s", self.reader.identity(), self.args.interval);
        let interval = Duration::from_secs(self.args.interval);
        let cluster = self.cluster.clone();
        let mut health = ConnectorHealthReporter::new(self.name(), interval);
        loop {
            let result = tokio::select! {
                result = self.poll() => result,
                never = health.keep_reporting(&cluster) => match never {},
            };
            let mut faults = match result {
                Ok(progress) => {
                    self.log_new_warnings(&progress.report);
                    progress.faults
                }
                Err(fault) => vec![fault],
            };
            let mistake = faults.pop_if(|fault| !self.has_stored_rows && !is_transient(&fault.failure.error));
            faults.iter().for_each(PollFault::log);
            if let Some(mistake) = mistake {
                return mistake.failure;
            }
            let reason = faults.first().map(|fault| fault.reason.clone()).or_else(|| self.lasting_problem());
            health.set_reason(reason.as_deref().unwrap_or_default());
            health.record_attempt(&cluster, reason.is_none()).await;
            if faults.is_empty() {
                counter!(POLLS).increment(1);
            } else {
                counter!(FAILED_POLLS).increment(1);
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Says why the cluster is out of step although the last poll has worked.
    fn lasting_problem(&self) -> Option<String> {
        match &self.failed_reconciliation {
            Some(failed) => Some(failed.reason.clone()),
            None if self.time_zone_check.is_certain() => self.time_zone_check.warning(),
            None => None,
        }
    }

    /// Runs all queries. It fails only if none can be tried; the result lists any other faults.
    async fn poll(&mut self) -> Result<PollProgress, PollFault> {
        let started_ms = now_ms();
        let mut entry = self.fetch_entry().await.map_err(|failure| PollFault::new("read its position", failure))?;
        self.update_settings().await.map_err(|failure| PollFault::new("read the schema", failure))?;
        let source =
            self.reader.read_position().await.map_err(|failure| PollFault::new("reach the database", failure))?;
        if source.replication == ReplicationState::Unknown {
            self.warn_once(
                "the database is read-only and does not show its replication, so a stall would not be reported; on \
                 MySQL grant REPLICATION CLIENT, and on MariaDB REPLICA MONITOR",
            );
        }
        let overlap_ms = self.args.overlap as i64 * 1_000;
        let since_ms = self.choose_position(&entry, source).map(|position_ms| position_ms.saturating_sub(overlap_ms));
        // The rows of such a standby would replace newer states.
        if since_ms.is_some_and(|since_ms| source.is_behind(since_ms)) {
            return Err(PollFault::for_stalled_standby());
        }
        let is_stalled = source.lag_ms() > overlap_ms;
        self.failed_reconciliation.take_if(|failed| entry.started_ms > failed.started_ms);
        let should_reconcile = !is_stalled && self.is_reconciliation_due(&entry, source);

        let rejects = self.args.rejects.as_deref().filter(|_| should_reconcile || self.args.once);
        let mut progress = self.start_progress(rejects)?;
        let is_complete = if should_reconcile {
            self.reconcile(source, &mut entry, &mut progress).await?
        } else {
            self.copy_rows(since_ms, source, &mut progress).await?.is_some()
        };
        if is_complete && !progress.has_held_orders {
            self.record_position(entry, source, should_reconcile).await;
        }
        if progress.faults.is_empty() {
            self.current_as_of_ms.set(started_ms.saturating_sub(source.lag_ms()));
        }
        if is_stalled {
            progress.faults.push(PollFault::for_stalled_standby());
        }
        self.is_first_poll = false;

        let rejected_count = progress.rejected_count();
        counter!(ROWS).increment(progress.row_count);
        counter!(WRITES).increment(progress.sent_count);
        counter!(REJECTED_ROWS).increment(rejected_count);
        if progress.sent_count > 0 || rejected_count > 0 {
            let read = pluralize(progress.row_count, "row");
            let sent = format_count(progress.sent_count);
            tracing::info!("read {read}, sent {sent}, rejected {}", format_count(rejected_count));
        }
        Ok(progress)
    }

    /// Has the collection remember the answers of the flags, and takes over its time zone.
    async fn update_settings(&mut self) -> Result<()> {
        match order_answers::remember(&ImportTarget::new(&self.cluster), &self.answers).await {
            Ok(has_changed) => {
                self.needs_all_rows |= has_changed;
                self.answers = OrderSettings::default();
            }
            Err(failure) => self.warn_once(&order_answers::describe_failure(&failure)),
        }
        let (_, settings) = order_answers::fetch_settings(&self.cluster, Some(&self.answers)).await?;
        self.reader.time_zone = settings.time_zone.as_deref().map(find_time_zone).transpose()?;
        self.needs_all_rows |= self.settings.as_ref().is_some_and(|earlier| *earlier != settings);
        self.settings = Some(settings);
        Ok(())
    }

    /// Makes the questions of a poll its fault.
    fn report_questions(&mut self, returned: &ReturnedLines, has_all_rows: bool, progress: &mut PollProgress) {
        let has = |kind| returned.questions.iter().any(|question| question.kind == kind);
        progress.has_held_orders = has(OrderQuestionKind::Status) || has(OrderQuestionKind::Amount);
        // The few orders of a poll may not show what a column means.
        if !has_all_rows && has(OrderQuestionKind::Amount) && self.failed_reconciliation.is_none() {
            self.needs_all_rows = true;
        } else if !returned.questions.is_empty() {
            let (reason, effect) = if progress.has_held_orders {
                (
                    "it holds back orders with a doubtful status or amount; its log has the questions",
                    "all other orders were stored",
                )
            } else {
                (
                    "the times of its orders have no zone; name it with --time-zone",
                    "the answer corrects the stored orders",
                )
            };
            let failure = order_answers::ask("--events-query", &returned.questions, effect);
            progress.faults.push(PollFault { reason: reason.to_owned(), failure });
        }
    }

    fn start_progress(&self, rejects: Option<&Path>) -> Result<PollProgress, PollFault> {
        let mut report = ImportReport::new(self.args.max_errors, rejects, false)
            .map_err(|failure| PollFault::new("write the file of --rejects", failure))?;
        let flags = &self.args.database;
        report.plan_steps([&flags.items_query, &flags.users_query, &flags.events_query].into_iter().flatten().count());
        if self.has_stored_rows {
            report = report.without_printed_plan();
        }
        Ok(PollProgress::new(report))
    }

    /// Stores the rows of each query that works. Returns the source's lines if the position may advance.
    async fn copy_rows(
        &mut self,
        since_ms: Option<i64>,
        source: SourcePosition,
        progress: &mut PollProgress,
    ) -> Result<Option<ReturnedLines>, PollFault> {
        // The items are read last and stored first, so that every order finds its products.
        let (events, has_whole_orders) = match self.read_events(since_ms).await {
            Ok((rows, has_whole_orders)) => (Ok(rows), has_whole_orders),
            Err(failure) => (Err(failure), false),
        };
        let users = self.reader.read(QueryKind::Users, since_ms).await;
        let items = self.reader.read(QueryKind::Items, None).await;
        let catalog = items.as_ref().ok().cloned().flatten();
        let has_local_times = matches!(&events, Ok(Some(rows)) if !rows.local_time_columns.is_empty());

        let has_items = self.store(QueryKind::Items, items, None, progress).await;
        let has_users = self.store(QueryKind::Users, users, None, progress).await;
        if !has_users && self.reader.may_read_consent() {
            self.warn_once("events wait while --users-query fails, because it may hold refusals of consent");
            return Ok(None);
        }
        let extent = if has_whole_orders && !self.args.keep_missing_lines { Extent::Whole } else { Extent::Partial };
        let mut tracker = LineTracker::new(self.reader.connector_id(), extent, self.inferred_amounts.clone());
        tracker.time_zone.clone_from(&self.reader.time_zone);
        if !self.store(QueryKind::Events, events, Some(&tracker), progress).await {
            return Ok(None);
        }
        let mut returned = tracker.finish();
        if self.reader.has_incremental_events() {
            returned.cover_recent_lines(source.now_ms);
        }
        self.inferred_amounts.clone_from(&returned.inferred_amounts);
        self.report_questions(&returned, since_ms.is_none(), progress);
        if has_local_times {
            self.time_zone_check.observe(returned.newest_ms.unwrap_or(0), source.applied_ms);
            if let Some(warning) = self.time_zone_check.warning() {
                self.warn_once(&warning);
            }
        }

        // Old orders create items that are no longer on offer, and no further poll will hide them.
        if self.args.once && has_items && !self.args.keep_missing && returned.newest_ms.is_some() {
            let mut repetition = self.start_progress(None)?;
            self.store(QueryKind::Items, Ok(catalog), None, &mut repetition).await;
            progress.faults.extend(repetition.faults);
        }
        Ok(has_users.then_some(returned))
    }

    /// Runs the query of events, and says whether the result has all lines of its orders.
    ///
    /// What was paid for a line depends on the others: they share its order's discount, and one may be a voucher. If
    /// the changed rows are order lines, their orders are therefore read as a whole.
    async fn read_events(&self, since_ms: Option<i64>) -> Result<(Option<QueryRows>, bool)> {
        let rows = self.reader.read(QueryKind::Events, since_ms).await?;
        let Some(since_ms) = since_ms else { return Ok((rows, true)) };
        if self.reader.has_incremental_events()
            && let Some(changed) = rows.as_ref().filter(|rows| rows.row_count > 0)
            && let Some(columns) = database::find_order_columns(changed, &self.args.database)?
        {
            return Ok((self.reader.read_whole_orders(since_ms, columns).await?, true));
        }
        Ok((rows, false))
    }

    /// Imports the result of one query. Returns false after adding a fault to `progress`.
    async fn store(
        &mut self,
        kind: QueryKind,
        result: Result<Option<QueryRows>>,
        lines: Option<&LineTracker>,
        progress: &mut PollProgress,
    ) -> bool {
        let result = match result {
            Ok(Some(result)) => result,
            Ok(None) => return true,
            Err(failure) => {
                progress.faults.push(PollFault::new(&format!("run {}", kind.flag()), failure));
                return false;
            }
        };
        progress.row_count += result.row_count;
        let rows = match kind {
            QueryKind::Items => DatabaseRows { items: Some(result), ..DatabaseRows::default() },
            QueryKind::Users => DatabaseRows { users: Some(result), ..DatabaseRows::default() },
            QueryKind::Events => DatabaseRows { events: Some(result), ..DatabaseRows::default() },
        };
        // If the import fails, no filter stays behind, and the next poll assumes nothing about its writes.
        let changes = self.changes.remove(&kind).unwrap_or_default();
        let target = ImportTarget {
            changes: Some(&changes),
            lines,
            answers: Some(&self.answers),
            ..ImportTarget::new(&self.cluster)
        };
        let missing = MissingItems::from_flags(!self.args.keep_missing, self.args.confirm_hiding);
        let options = PipelineOptions::default();
        let importing = database::import(rows, &self.args.database, missing, &target, options, &mut progress.report);
        let imported = importing.boxed_local().await;
        progress.sent_count += changes.sent_count();
        if let Err(failure) = imported {
            progress.faults.push(PollFault::new(&format!("store the rows of {}", kind.flag()), failure));
            return false;
        }
        self.changes.insert(kind, changes.into_next_round());
        self.has_stored_rows = true;
        true
    }

    fn is_reconciliation_due(&self, entry: &v1::Import, source: SourcePosition) -> bool {
        let interval = match self.args.reconcile_interval {
            Some(seconds) => Duration::from_secs(seconds),
            None if self.args.once => Duration::ZERO,
            None => MIN_RECONCILE_INTERVAL.max(self.reconcile_duration * RECONCILE_PAUSE_FACTOR),
        };
        if let Some(failed) = &self.failed_reconciliation {
            let pause = interval.min(self.reconcile_duration * RETRY_PAUSE_FACTOR);
            // Without a position, a poll reads all rows anyway.
            return entry.finished_ms.is_none() || failed.ended.elapsed() >= pause;
        }
        let is_forced = (self.args.reconcile || self.args.confirm_removal) && self.reconciled_ms.is_none();
        let last_ms = self.reconciled_ms.unwrap_or(entry.started_ms);
        is_forced || self.needs_all_rows || Duration::from_millis(source.now_ms.abs_diff(last_ms)) >= interval
    }

    /// Sends all rows, removes the lines of deleted ones, and notes a success in `entry`. Returns true if the position
    /// may advance.
    async fn reconcile(
        &mut self,
        source: SourcePosition,
        entry: &mut v1::Import,
        progress: &mut PollProgress,
    ) -> Result<bool, PollFault> {
        let started = Instant::now();
        self.needs_all_rows = false;
        // The lines are listed before the source is read, or those that another run adds meanwhile would seem deleted.
        let stored = if self.args.database.events_query.is_some() && !self.args.keep_missing_lines {
            reconciliation::list_lines(&self.cluster, self.reader.connector_id()).await
        } else {
            Ok(Vec::new())
        };
        // Sending every line also repairs what another writer has changed. A retry need not do that again.
        if self.failed_reconciliation.is_none() {
            self.changes.remove(&QueryKind::Events);
        }
        let returned = self.copy_rows(None, source, progress).await?;
        let mut has_succeeded = false;
        if let Some(returned) = &returned {
            let removal = self.remove_deleted(stored, returned, source, &progress.report).await;
            has_succeeded = removal.is_ok() && !progress.has_held_orders;
            progress.faults.extend(removal.err());
        }

        self.reconcile_duration = started.elapsed();
        if has_succeeded {
            counter!(RECONCILIATIONS).increment(1);
            self.failed_reconciliation = None;
            self.reconciled_ms = Some(source.now_ms);
            entry.started_ms = source.now_ms;
            entry.rejected = progress.rejected_count();
            entry.accepted = progress.row_count.saturating_sub(entry.rejected);
        } else if let Some(fault) = progress.faults.last() {
            let reason = fault.reason.clone();
            self.failed_reconciliation =
                Some(FailedReconciliation { reason, started_ms: source.now_ms, ended: Instant::now() });
        }
        Ok(returned.is_some())
    }

    async fn remove_deleted(
        &self,
        stored: Result<Vec<v1::ConnectorLine>>,
        returned: &ReturnedLines,
        source: SourcePosition,
        report: &ImportReport,
    ) -> Result<(), PollFault> {
        let mut stored = stored.map_err(PollFault::for_comparison)?;
        // A standby may not have the newest orders yet.
        match source.replication {
            ReplicationState::CaughtUp => {}
            ReplicationState::Behind => stored.retain(|line| line.time_ms < source.applied_ms),
            ReplicationState::Unknown => stored.retain(|line| Some(line.time_ms) < returned.newest_ms),
        }
        let deleted = returned.find_deleted(stored, source.now_ms);
        if deleted.is_empty() {
            return Ok(());
        }
        // A line whose time has changed has just been stored under a new key, and must not count as deleted.
        let connector_id = self.reader.connector_id();
        let current =
            reconciliation::list_lines(&self.cluster, connector_id).await.map_err(PollFault::for_comparison)?;
        let keys: Vec<u64> = current.iter().map(|line| line.key).filter(|key| deleted.contains(key)).collect();

        let summaries = report.sources().iter().filter(|summary| summary.kind == "events");
        let rejected_count: u64 = summaries.map(|summary| summary.counts.rejected).sum();
        if !self.args.confirm_removal
            && let Some(doubt) = returned.reason_to_confirm(keys.len(), rejected_count)
        {
            let reason = format!(
                "{doubt}; run it with --once --confirm-removal to remove them, or keep them with --keep-missing-lines"
            );
            let failure =
                CliError::usage(reason.clone()).with_hint("nothing was removed; all other changes are stored");
            return Err(PollFault { reason, failure });
        }
        reconciliation::remove_lines(&self.cluster, connector_id, &keys).await.map_err(PollFault::for_comparison)?;
        counter!(REMOVED_LINES).increment(keys.len() as u64);
        tracing::info!("removed {} that the database no longer has", pluralize(keys.len() as u64, "line"));
        Ok(())
    }

    /// Returns the connector's entry in the registry, even a retired one, or a new one that has no number yet.
    async fn fetch_entry(&self) -> Result<v1::Import> {
        let source = self.source();
        let entries = registry::list_imports(&self.cluster).await?;
        let found = entries.into_iter().rfind(|entry| entry.source == source);
        Ok(found.unwrap_or(v1::Import { source, ..v1::Import::default() }))
    }

    /// Returns the time up to which the cluster has all rows, or `None` if all must be read.
    fn choose_position(&mut self, entry: &v1::Import, source: SourcePosition) -> Option<i64> {
        // A position in the future was written by a wrong clock, and would skip rows.
        let position_ms = entry.finished_ms.filter(|position_ms| *position_ms <= source.now_ms.max(source.applied_ms));
        // A position that goes back shows that the cluster was restored or replaced, and has lost what was sent.
        if position_ms < self.last_position_ms {
            self.changes.clear();
        }
        self.last_position_ms = position_ms;
        if self.is_first_poll
            && let Some(position_ms) = position_ms
        {
            self.current_as_of_ms.set(position_ms);
        }
        position_ms
    }

    /// Records the position if that is due. Without coordinators it fails, and later polls merely read more.
    async fn record_position(&self, mut entry: v1::Import, source: SourcePosition, has_reconciled: bool) {
        let age_ms = self.last_position_ms.map(|last_ms| source.applied_ms.saturating_sub(last_ms));
        let is_recent = age_ms.is_some_and(|age_ms| (0..MIN_RECORD_INTERVAL_MS).contains(&age_ms));
        if is_recent && !self.is_first_poll && !has_reconciled {
            return;
        }
        let is_restarted_service = entry.undone_ms.is_some() && self.is_first_poll && !self.args.once;
        if (entry.number == 0 || is_restarted_service)
            && let Err(failure) = self.retire_predecessors().await
        {
            tracing::warn!("cannot retire the earlier queries on this database: {}", failure.error.message);
        }
        if entry.number == 0 {
            entry.started_ms = source.now_ms;
        }
        let entry = v1::Import { finished_ms: Some(source.applied_ms), undone_ms: None, ..entry };
        if let Err(error) = registry::record_import(&self.cluster, entry).await {
            tracing::warn!("cannot record the position, so the next poll reads these rows again: {error}");
        }
    }

    /// New queries on a database usually replace the earlier ones. A connector that still runs keeps its position, and
    /// is back in the status with its next report.
    async fn retire_predecessors(&self) -> Result<()> {
        let source = self.source();
        for entry in registry::list_connectors(&self.cluster).await? {
            if without_queries(&entry.source) == without_queries(&source) {
                let name = registry::connector_name(&entry.source);
                connector_health::retire(&self.cluster, name).await?;
                registry::retire_connector(&self.cluster, name).await?;
                tracing::info!("the status leaves out '{name}' until that runs again");
            }
        }
        Ok(())
    }

    fn log_new_warnings(&mut self, report: &ImportReport) {
        for source in report.sources() {
            for warning in source.warnings.keys() {
                self.warn_once(&format!("{}: {warning}", source.name));
            }
        }
    }

    fn warn_once(&mut self, warning: &str) {
        if self.logged_warnings.len() > MAX_REMEMBERED_WARNINGS {
            self.logged_warnings.clear();
        }
        if self.logged_warnings.insert(warning.to_owned()) {
            tracing::warn!("{}", single_line(warning));
        }
    }
}

/// Returns the part of an entry's source that names the database.
fn without_queries(source: &str) -> &str {
    source.rsplit_once('#').map_or(source, |(database, _)| database)
}
