//! The Kafka connector: stores the records of topics in a cluster.
//!
//! A record's offset is committed only after the cluster has acknowledged what it holds, or its dead letter is durable.
//! After a crash or a rebalance some records are therefore read again, which event ids make harmless.
//!
//! | module | responsibility |
//! |---|---|
//! | `config` | librdkafka's settings, from the flags and the properties file |
//! | `client_context` | librdkafka's callbacks: logs, errors and rebalances |
//! | `offsets` | checking the topics, and looking up their offsets and the group's |
//! | `group_names` | the default names of consumer groups |
//! | `group_start` | choosing the group, and where it starts without offsets |
//! | `group_member` | polling the assigned partitions, and handing them back |
//! | `rewinds` | the offsets that have moved back, and need an explicit commit |
//! | `held_orders` | the orders that wait for the meaning of their status |
//! | `batch` | the records that are stored and committed together |
//! | `delivery` | sending batches to the cluster, and releasing their offsets in order |
//! | `dead_letters` | the topic or file for bad records |
//! | `monitor` | lag, progress, and the end of `--until-end` |
//! | `report` | counts, metrics, warnings and the final summary |
//! | `dry_run` | showing how the first records would be read |

mod batch;
mod client_context;
mod config;
mod dead_letters;
mod delivery;
mod dry_run;
mod group_member;
mod group_names;
mod group_start;
mod held_orders;
mod monitor;
mod offsets;
mod report;
mod rewinds;

use config::KafkaConfig;
use dead_letters::DeadLetterSink;
use delivery::DeliveryOptions;
use docent_backup::schema;
use docent_client::{ClusterClient, GrpcClient};
use docent_commands::cli::CommandFuture;
use docent_commands::commands::connect::{KafkaArgs, RecordKind};
use docent_commands::error::{CliError, Result, is_transient};
use docent_commands::global_flags::GlobalFlags;
use docent_commands::import::catalog_probe;
use docent_commands::import::connector_health::{self, ConnectorHealthReporter};
use docent_commands::import::sender::{BatchSender, ImportTarget};
use docent_commands::metrics_server;
use docent_commands::signals::ShutdownSignals;
use docent_ingest::stream::{EntityStreamReader, EventOrOrderReader, StreamReader};
use docent_proto::v1;
use docent_proto::v1::{Item, User};
use docent_runtime::Supervisor;
use docent_runtime::telemetry::{self, LogFormat, TelemetrySettings};
use docent_types::Error;
use docent_types::collection::DEFAULT_COLLECTION_NAME;
use docent_types::schema::Schema;
use group_member::GroupMember;
use group_names::{connector_name, has_reported};
use group_start::{GroupStarter, StartedGroup};
use monitor::LagMonitor;
use offsets::OffsetClient;
use report::{ConnectorReport, ProblemSource};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

/// The time between a signal and the exit. It is below the 30 seconds after which Kubernetes kills a process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);
/// The pause between two attempts to reach the cluster at the start.
const CLUSTER_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which the schema is read again.
const SCHEMA_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the group's condition is checked for the cluster's status.
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
/// What the status says while orders are held back. Unlike the log, it quotes no record.
const HELD_ORDERS_REASON: &str = "it holds back orders with a doubtful status or amount; its log says why";

/// Runs `docent connect kafka`. The future is boxed, so that it is compiled here and not in the binary.
pub fn run<'a>(flags: &'a GlobalFlags, args: &'a KafkaArgs) -> CommandFuture<'a> {
    Box::pin(run_connector(flags, args))
}

async fn run_connector(flags: &GlobalFlags, args: &KafkaArgs) -> Result<()> {
    let format = args.stream_format()?;
    match args.kind {
        RecordKind::Events => run_with_reader(flags, args, EventOrOrderReader::new(format)?).await,
        RecordKind::Items => run_with_reader(flags, args, EntityStreamReader::<Item>::new(format)?).await,
        RecordKind::Users => run_with_reader(flags, args, EntityStreamReader::<User>::new(format)?).await,
    }
}

async fn run_with_reader<R>(flags: &GlobalFlags, args: &KafkaArgs, mut reader: R) -> Result<()>
where
    R: StreamReader<Record: dry_run::Describe>,
    for<'a> ImportTarget<'a>: BatchSender<R::Record>,
{
    let mut config = KafkaConfig::from_args(args)?;
    let cluster = Arc::new(flags.cluster_client()?);
    let log_format = if flags.is_json() { LogFormat::Json } else { LogFormat::Text };
    let log_settings = TelemetrySettings { format: log_format, ..TelemetrySettings::default() };
    let exporter = telemetry::start(&log_settings).map_err(CliError::failed)?;
    let report = Arc::new(ConnectorReport::new(reader.warnings()));
    let offsets = OffsetClient::new(&config, report.clone(), cluster.timeout())?;
    if args.dry_run {
        return dry_run::run(&offsets, reader, flags.output);
    }

    // Its shutdown is the request to stop, which all threads of the connector watch.
    let supervisor = Supervisor::new();
    if let Some(address) = args.metrics_listen {
        metrics_server::start(address, exporter, &supervisor).await?;
    }
    let mut signals = ShutdownSignals::listen()?;
    let startup = async {
        // Mistakes that concern Kafka are reported without waiting for the cluster.
        check_topics(args, offsets).await?;
        let mut dead_letters = DeadLetterSink::open(args, &config, report.clone())?;
        let schema = wait_for_cluster(&report, async || schema::fetch(&cluster).await?.into_schema()).await?;
        if args.kind == RecordKind::Items {
            reader.set_collection(
                wait_for_cluster(&report, async || catalog_probe::sample_attributes(&cluster).await).await?,
            );
        }
        let placement = wait_for_cluster(&report, async || fetch_placement(&cluster).await).await?;
        dead_letters.collection = Some(placement.collection.clone()).filter(|name| name != DEFAULT_COLLECTION_NAME);
        let starter = GroupStarter {
            config: config.clone(),
            kind: args.kind,
            start: args.start,
            placement,
            report: report.clone(),
            timeout: cluster.timeout(),
        };
        let StartedGroup { offsets, predecessor } =
            spawn_blocking(move || starter.start()).await.map_err(thread_failed)??;
        config = config.with_group(offsets.group());
        let monitor = start_monitor(args, offsets, report.clone(), supervisor.clone()).await?;
        Ok::<_, CliError>((monitor, predecessor, dead_letters, schema))
    };
    let (monitor, predecessor, dead_letters, schema) = tokio::select! {
        prepared = startup => prepared?,
        signal = signals.next() => return stopped_by_signal(args, signal),
    };
    let predecessor = predecessor.as_deref();
    // Joining would only make the group's other members rebalance.
    let Some(monitor) = monitor else {
        tracing::info!("group {} has nothing to read", config.group);
        report_run(&cluster, &config.group, predecessor).await;
        report.print_summary(flags.output);
        return Ok(());
    };

    tracing::info!("reading {} as group {}; bad records go to {dead_letters}", config.topics.join(", "), config.group);
    let options = DeliveryOptions { batch_size: args.batch, max_in_flight: args.parallel, replace: args.replace };
    let (schema_tx, schema_rx) = watch::channel(schema);
    let member = GroupMember::new(
        &config,
        cluster.clone(),
        schema_rx,
        dead_letters,
        options,
        report.clone(),
        supervisor.clone(),
    )?;
    let mut consuming = spawn_blocking(move || member.run(reader));
    let mut monitoring = spawn_blocking(move || monitor.run());

    let mut result = tokio::select! {
        consumed = &mut consuming => {
            supervisor.shutdown(SHUTDOWN_TIMEOUT).await;
            consumed.map_err(thread_failed).flatten()
        }
        end_reached = &mut monitoring => {
            stop(&supervisor, consuming, &mut signals).await.and(end_reached.map_err(thread_failed))
        }
        never = follow_schema(&cluster, schema_tx, &report) => match never {},
        never = report_health(&cluster, &config.group, predecessor, &report), if !args.until_end => match never {},
        signal = signals.next() => {
            tracing::info!("{signal} received; committing and leaving the group");
            stop(&supervisor, consuming, &mut signals).await.and(stopped_by_signal(args, signal))
        }
    };
    if args.until_end && result.is_ok() && !report.held_orders.is_empty() {
        result = Err(CliError::usage("some orders were held back, because a status or an amount is in doubt")
            .with_hint("give its meaning under [order_statuses] or [order_amounts] in the schema, and run this again"));
    }
    if args.until_end && result.is_ok() {
        report_run(&cluster, &config.group, predecessor).await;
    }
    report.print_summary(flags.output);
    result
}

/// Checks that the topics exist.
async fn check_topics(args: &KafkaArgs, offsets: OffsetClient) -> Result<()> {
    let dead_letter_topic = args.dead_letter_topic.clone();
    spawn_blocking(move || offsets.check_topics(dead_letter_topic.as_deref())).await.map_err(thread_failed)?
}

/// Returns the monitor of the topics' lag, or `None` if `--until-end` has nothing to read.
async fn start_monitor(
    args: &KafkaArgs,
    offsets: OffsetClient,
    report: Arc<ConnectorReport>,
    supervisor: Supervisor,
) -> Result<Option<LagMonitor>> {
    let stops_at_end = args.until_end;
    let preparation = spawn_blocking(move || {
        let target = stops_at_end.then(|| offsets.fetch_end_offsets()).transpose()?;
        let mut monitor = LagMonitor::new(offsets, target, report, supervisor);
        Ok::<_, CliError>(if monitor.is_finished() { None } else { Some(monitor) })
    });
    preparation.await.map_err(thread_failed)?
}

/// Describes the collection that the flags or the key select.
async fn fetch_placement(cluster: &ClusterClient) -> Result<v1::Placement, Error> {
    cluster.call_idempotent(GrpcClient::describe_placement, v1::DescribePlacementRequest { with_key: false }).await
}

/// Repeats a call until the cluster responds.
///
/// # Errors
/// The cluster refuses the key, or disagrees about TLS.
async fn wait_for_cluster<T>(report: &ConnectorReport, call: impl AsyncFn() -> Result<T, Error>) -> Result<T> {
    loop {
        match call().await {
            Ok(response) => return Ok(response),
            Err(error) if is_transient(&error) => {
                report.record_problem(ProblemSource::Cluster, "start", &format!("{error}; trying again"));
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(CLUSTER_RETRY_DELAY).await;
    }
}

/// Keeps the schema up to date. The cluster leaves attribute types and the statuses of orders to whoever imports.
async fn follow_schema(cluster: &ClusterClient, latest: watch::Sender<Schema>, report: &ConnectorReport) -> Infallible {
    loop {
        tokio::time::sleep(SCHEMA_INTERVAL).await;
        match schema::fetch(cluster).await.and_then(|spec| spec.into_schema()) {
            Ok(current) => {
                latest.send_replace(current);
            }
            Err(error) => {
                report.record_problem(ProblemSource::Cluster, "schema", &format!("cannot read the schema: {error}"));
            }
        }
    }
}

/// Keeps telling the cluster whether the group makes progress.
async fn report_health(
    cluster: &ClusterClient,
    group: &str,
    predecessor: Option<&str>,
    report: &ConnectorReport,
) -> Infallible {
    let mut health = ConnectorHealthReporter::new(connector_name(group), HEALTH_INTERVAL);
    loop {
        let has_held_orders = !report.held_orders.is_empty();
        health.set_reason(if has_held_orders { HELD_ORDERS_REASON } else { "" });
        health.record_attempt(cluster, !report.is_stalled() && !has_held_orders).await;
        // A copy that has not been upgraded yet reports the predecessor again.
        if let Some(predecessor) = predecessor
            && let Ok(placement) = fetch_placement(cluster).await
            && has_reported(&placement, group)
            && has_reported(&placement, predecessor)
        {
            retire_group(cluster, predecessor).await;
        }
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
}

/// Tells the cluster that a run with `--until-end` has succeeded.
async fn report_run(cluster: &ClusterClient, group: &str, predecessor: Option<&str>) {
    connector_health::report_run(cluster, &connector_name(group)).await;
    if let Some(predecessor) = predecessor {
        retire_group(cluster, predecessor).await;
    }
}

async fn retire_group(cluster: &ClusterClient, group: &str) {
    if let Err(error) = connector_health::retire(cluster, &connector_name(group)).await {
        tracing::warn!("cannot tell the cluster that group {group} has been replaced: {error}");
    }
}

/// Tells the consumer to finish, and waits until it has left the group, the time is up, or another signal arrives.
async fn stop(supervisor: &Supervisor, consuming: JoinHandle<Result<()>>, signals: &mut ShutdownSignals) -> Result<()> {
    let stopped = async {
        supervisor.shutdown(SHUTDOWN_TIMEOUT).await;
        consuming.await.map_err(thread_failed)?
    };
    tokio::select! {
        result = stopped => return result,
        () = tokio::time::sleep(SHUTDOWN_TIMEOUT) => {}
        _ = signals.next() => {}
    }
    Err(CliError::failed("stopped before Kafka had confirmed the last commit")
        .with_hint("nothing is lost: the group reads the uncommitted records again"))
}

/// A signal is the normal end of a connector, but a script that uses `--until-end` must not take it for success.
fn stopped_by_signal(args: &KafkaArgs, signal: &str) -> Result<()> {
    if !args.until_end {
        return Ok(());
    }
    Err(CliError::failed(format!("stopped by {signal} before the end of the topics"))
        .with_hint("run the same command again to continue"))
}

fn thread_failed(error: JoinError) -> CliError {
    CliError::failed(format!("a thread of the connector failed: {error}"))
}
