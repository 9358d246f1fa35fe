//! `docent coordinator` and `docent node`: run one member of a cluster until a signal or a fatal error stops it.

use crate::build_info;
use crate::member_settings::{self, LoadedSettings};
use crate::trace_export::TraceExport;
use docent_backup::scheduled::write_scheduled_backup;
use docent_commands::cli::BinaryCommands;
use docent_commands::error::{CliError, ExitStatusCode, Result};
use docent_commands::global_flags::GlobalFlags;
use docent_commands::member_flags::MemberArgs;
use docent_commands::output::OutputFormat;
use docent_commands::signals::ShutdownSignals;
use docent_coordinator::{Coordinator, CoordinatorSettings};
use docent_node::{Node, NodeSettings};
use docent_runtime::{OnExit, Supervisor, telemetry};
use docent_transport::ApiServer;
use docent_types::sabotage::{self, Bug};
use docent_types::{Error, ErrorKind};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// A coordinator's shutdown timeout; short, because it has little to flush.
const COORDINATOR_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a coordinator.
pub async fn run_coordinator(flags: &GlobalFlags, args: &MemberArgs) -> Result<()> {
    // A coordinator holds no items, so it never turns them on again.
    docent_node::models::huge_pages::defer();
    let LoadedSettings { settings, warnings, .. } = member_settings::load::<CoordinatorSettings>(args)?;
    let metrics = telemetry::start(&settings.telemetry).map_err(CliError::usage)?;
    let trace_export = TraceExport::start(&settings.telemetry.traces, "docent-coordinator")?;
    log_warnings(&warnings);
    activate_planted_bug()?;
    let supervisor = Supervisor::new();
    supervisor.spawn_cancellable("metrics", OnExit::Fatal, metrics.clone().upkeep());
    let first_job_settings = docent_node::startup::default_train_settings();
    let start = Coordinator::start(
        settings,
        first_job_settings,
        build_info::member_platform(),
        supervisor.clone(),
        Some(metrics),
    );
    run_until_shutdown("coordinator", flags.output, start, supervisor, |coordinator| {
        coordinator.shutdown(COORDINATOR_SHUTDOWN_TIMEOUT)
    })
    .await?;
    trace_export.flush();
    Ok(())
}

/// Runs a node.
pub async fn run_node(flags: &GlobalFlags, args: &MemberArgs) -> Result<()> {
    docent_node::models::huge_pages::defer();
    let LoadedSettings { settings, warnings, .. } = member_settings::load::<NodeSettings>(args)?;
    let metrics = telemetry::start(&settings.telemetry).map_err(CliError::usage)?;
    let trace_export = TraceExport::start(&settings.telemetry.traces, "docent-node")?;
    log_warnings(&warnings);
    if settings.gateway.tls == Some(false) && !settings.is_query_port_loopback() {
        tracing::warn!(
            query_listen = settings.query_listen,
            "gateway.tls is false, so API keys and personal data cross the network unencrypted; let only the proxy \
             that terminates TLS reach this port"
        );
    }
    if !settings.gateway.require_keys && !settings.is_query_port_loopback() {
        tracing::warn!(
            query_listen = settings.query_listen,
            "gateway.require_keys is false, but clients need keys because the port is not on a loopback address"
        );
    }
    activate_planted_bug()?;
    let supervisor = Supervisor::new();
    supervisor.spawn_cancellable("metrics", OnExit::Fatal, metrics.clone().upkeep());
    let start = Node::start(
        settings,
        build_info::member_platform(),
        supervisor.clone(),
        Some(metrics),
        Arc::new(ApiServer { console_files: docent_console::files() }),
        super::DocentBinary.encoder_runtime(),
    );
    let start = async {
        let node = start.await?;
        node.take_scheduled_backups(|backup| {
            write_scheduled_backup(
                backup.connection,
                &backup.dir,
                backup.number,
                backup.schedule,
                backup.time_source,
                backup.cancellation,
            )
        })?;
        Ok(node)
    };
    run_until_shutdown("node", flags.output, start, supervisor, Node::shutdown).await?;
    trace_export.flush();
    Ok(())
}

fn log_warnings(messages: &[String]) {
    for message in messages {
        tracing::warn!("{message}");
    }
}

/// Activates the planted bug that `DOCENT_SABOTAGE` names. An ordinary build has no planted bugs and fails instead, so
/// that a mutation test cannot run against it by mistake.
fn activate_planted_bug() -> Result<()> {
    let name = std::env::var("DOCENT_SABOTAGE").unwrap_or_default();
    let bug = if name.is_empty() { None } else { Some(sabotage::choose(&name).map_err(CliError::usage)?) };
    if sabotage::IS_BUILT_IN {
        let bug = bug.map_or("none", Bug::name);
        tracing::info!(bug, "SABOTAGE: this build breaks its promises on purpose; never give it data that matters");
    }
    Ok(())
}

/// Starts a member and runs it. A signal shuts it down gracefully; a fatal task error ends it immediately.
///
/// `stop` shuts the member down, and returns whether it did so cleanly.
async fn run_until_shutdown<M, F: Future<Output = bool>>(
    role: &str,
    output_format: OutputFormat,
    start: impl Future<Output = Result<M, Error>>,
    supervisor: Supervisor,
    stop: impl FnOnce(M) -> F,
) -> Result<()> {
    let mut signals = ShutdownSignals::listen()?;
    // `select!` drops its futures before it runs a handler. It only borrows this one, so that a task's fatal error
    // during startup does not run the destructors of the stores.
    let mut start = pin!(start);
    let member = tokio::select! {
        started = &mut start => started.map_err(startup_error)?,
        message = supervisor.wait_fatal() => exit_with_fatal_error(message, output_format),
        name = signals.next() => {
            tracing::info!(signal = name, "{role} received a signal during startup and exits");
            return Ok(());
        }
    };
    tracing::info!("{role} started");
    tokio::select! {
        message = supervisor.wait_fatal() => exit_with_fatal_error(message, output_format),
        name = signals.next() => tracing::info!(signal = name, "{role} is shutting down"),
    }
    // Further signals are ignored. The kernel sends several when a multithreaded parent dies, and the shutdown has a
    // timeout anyway.
    if !stop(member).await {
        tracing::warn!("{role} did not shut down cleanly; no acknowledged write is lost");
    }
    Ok(())
}

/// Prints the fatal error of a background task, and exits with status 1 without running any destructor.
///
/// The state of the disk may be unknown, and recovery depends on no cleanup. The destructors of the stores would write
/// to that disk again, and sled's panics if its sync fails.
fn exit_with_fatal_error(message: String, output_format: OutputFormat) -> ! {
    let failure = CliError::failed(message);
    failure.print(output_format);
    std::process::exit(failure.exit_code as i32)
}

/// Converts a member's startup error. An invalid setting gets the exit code of a usage error.
pub fn startup_error(error: Error) -> CliError {
    let exit_code = if error.kind == ErrorKind::Invalid { ExitStatusCode::Usage } else { ExitStatusCode::Failed };
    CliError { exit_code, error: Box::new(error), hint: None }
}
