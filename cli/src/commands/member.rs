//! `docent coordinator` and `docent node`: run one member of a cluster until a signal or a fatal error stops it.

use crate::build_info;
use crate::error::{CliError, ExitStatusCode, Result};
use crate::trace_export::TraceExport;
use docent_coordinator::Coordinator;
use docent_node::Node;
use docent_runtime::{OnExit, Supervisor, telemetry};
use docent_types::sabotage::{self, Bug};
use docent_types::{Error, ErrorKind};
use serde::de::DeserializeOwned;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use toml::{Table, Value};

/// The prefix of environment variables that override coordinator settings.
const COORDINATOR_ENV_PREFIX: &str = "DOCENT_COORDINATOR__";
/// A coordinator's shutdown timeout; short, because it has little to flush.
const COORDINATOR_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of a member.
#[derive(Debug, clap::Args)]
pub struct MemberArgs {
    /// Path to the settings file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Override a setting, e.g. --set raft.heartbeat_interval_ms=100. Environment variables also work:
    /// DOCENT_NODE__RAFT__HEARTBEAT_INTERVAL_MS=100 (DOCENT_COORDINATOR__... for a coordinator)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
}

/// Runs a coordinator.
pub async fn run_coordinator(args: &MemberArgs) -> Result<()> {
    let settings: docent_coordinator::CoordinatorSettings = load_settings(args, COORDINATOR_ENV_PREFIX)?;
    let metrics = telemetry::start(&settings.telemetry).map_err(CliError::usage)?;
    let trace_export = TraceExport::start(&settings.telemetry.traces, "docent-coordinator")?;
    activate_planted_bug()?;
    let supervisor = Supervisor::new();
    supervisor.spawn_cancellable("metrics", OnExit::Fatal, metrics.clone().upkeep());
    let start = Coordinator::start(settings, build_info::member_platform(), supervisor.clone(), Some(metrics));
    run_until_shutdown("coordinator", start, supervisor, |coordinator| {
        coordinator.shutdown(COORDINATOR_SHUTDOWN_TIMEOUT)
    })
    .await?;
    trace_export.flush();
    Ok(())
}

/// Loads a coordinator's settings from its file and the environment, as `docent coordinator` would.
pub fn coordinator_settings(config: PathBuf) -> Result<docent_coordinator::CoordinatorSettings> {
    load_settings(&MemberArgs { config, set: Vec::new() }, COORDINATOR_ENV_PREFIX)
}

/// Runs a node.
pub async fn run_node(args: &MemberArgs) -> Result<()> {
    let settings: docent_node::NodeSettings = load_settings(args, "DOCENT_NODE__")?;
    let metrics = telemetry::start(&settings.telemetry).map_err(CliError::usage)?;
    let trace_export = TraceExport::start(&settings.telemetry.traces, "docent-node")?;
    if settings.gateway.tls == Some(false) && !settings.is_query_port_loopback() {
        tracing::warn!(
            query_listen = settings.query_listen,
            "gateway.tls is false, so API keys and personal data cross the network unencrypted; let only the proxy \
             that terminates TLS reach this port"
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
        docent_console::files(),
    );
    run_until_shutdown("node", start, supervisor, Node::shutdown).await?;
    trace_export.flush();
    Ok(())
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
    start: impl Future<Output = Result<M, Error>>,
    supervisor: Supervisor,
    stop: impl FnOnce(M) -> F,
) -> Result<()> {
    let mut signals = ShutdownSignals::listen()?;
    let member = tokio::select! {
        started = start => started.map_err(startup_error)?,
        fatal = supervisor.wait_fatal() => return Err(CliError::failed(fatal)),
        name = signals.next() => {
            tracing::info!(signal = name, "{role} received a signal during startup and exits");
            return Ok(());
        }
    };
    tracing::info!("{role} started");
    tokio::select! {
        // Skip the graceful shutdown: the state of the disk may be unknown, and recovery does not depend on it.
        fatal = supervisor.wait_fatal() => return Err(CliError::failed(fatal)),
        name = signals.next() => tracing::info!(signal = name, "{role} is shutting down"),
    }
    // Further signals are ignored. The kernel sends several when a multithreaded parent dies, and the shutdown has a
    // timeout anyway.
    if !stop(member).await {
        tracing::warn!("{role} did not shut down cleanly; no acknowledged write is lost");
    }
    Ok(())
}

/// Converts a member's startup error. An invalid setting gets the exit code of a usage error.
pub fn startup_error(error: Error) -> CliError {
    let exit_code = if error.kind == ErrorKind::Invalid { ExitStatusCode::Usage } else { ExitStatusCode::Failed };
    CliError { exit_code, error: Box::new(error), hint: None }
}

/// Listens for SIGINT, SIGTERM and SIGHUP.
pub struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl ShutdownSignals {
    /// Installs the signal handlers. From then on, these signals no longer kill the process.
    pub fn listen() -> Result<ShutdownSignals> {
        Ok(ShutdownSignals {
            interrupt: listen_for("SIGINT", SignalKind::interrupt())?,
            terminate: listen_for("SIGTERM", SignalKind::terminate())?,
            hangup: listen_for("SIGHUP", SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.hangup.recv() => "SIGHUP",
        }
    }
}

fn listen_for(name: &str, kind: SignalKind) -> Result<Signal> {
    signal(kind).map_err(|error| CliError::failed(format!("cannot install a handler for {name}: {error}")))
}

/// Loads the settings file, then applies the environment variables that start with `prefix`, then the `--set` flags.
fn load_settings<T: DeserializeOwned>(args: &MemberArgs, prefix: &str) -> Result<T> {
    let mut overrides: Vec<(String, String)> = Vec::new();
    for (name, value) in std::env::vars() {
        if let Some(key) = name.strip_prefix(prefix) {
            overrides.push((key.to_ascii_lowercase().replace("__", "."), value));
        }
    }
    for pair in &args.set {
        let (key, value) =
            pair.split_once('=').ok_or_else(|| CliError::usage(format!("--set {pair}: must be KEY=VALUE")))?;
        overrides.push((key.trim().to_owned(), value.trim().to_owned()));
    }
    if overrides.is_empty() {
        // Parsing the file directly gives errors with line numbers, which a merged table no longer has.
        return docent_runtime::settings::load(&args.config).map_err(|error| CliError::usage(error.to_string()));
    }
    let mut table: Table =
        docent_runtime::settings::load(&args.config).map_err(|error| CliError::usage(error.to_string()))?;
    for (key, value) in overrides {
        apply_override(&mut table, &key, &value)
            .map_err(|reason| CliError::usage(format!("setting {key}={value}: {reason}")))?;
    }
    table.try_into().map_err(|error| settings_error(&args.config, &error))
}

fn settings_error(path: &Path, error: &toml::de::Error) -> CliError {
    CliError::usage(format!("settings of {} and its overrides: {error}", path.display()))
}

/// Sets a dotted key such as `a.b.c`, creating its sections. `text` is parsed as a TOML value, or else taken as a
/// string.
fn apply_override(root: &mut Table, dotted_key: &str, text: &str) -> Result<(), String> {
    let mut sections = dotted_key.split('.');
    let key = sections.next_back().unwrap_or_default();
    let mut table = root;
    for section in sections {
        let value = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
        table = value.as_table_mut().ok_or_else(|| format!("{section} is not a section"))?;
    }
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }

    let value = parse_toml_value(text).unwrap_or_else(|| Value::from(text));
    table.insert(key.to_owned(), value);
    Ok(())
}

/// Parses `text` as the right side of a TOML assignment. Returns `None` unless it is exactly one value.
fn parse_toml_value(text: &str) -> Option<Value> {
    let mut document: Table = format!("value = {text}").parse().ok()?;
    if document.len() != 1 {
        return None;
    }
    document.remove("value")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::layout::{LocalClusterLayout, LocalMemberKind, RequestedTopology};
    use docent_coordinator::CoordinatorSettings;
    use docent_node::NodeSettings;

    /// A prefix that no environment variable has.
    const TEST_ENV_PREFIX: &str = "DOCENT_TEST__";

    #[test]
    fn an_override_reaches_its_section_and_keeps_its_type() {
        let mut table: Table = "zone = \"a\"\n[raft]\nx = 1\n".parse().unwrap();
        for (key, value) in [("raft.y_ms", "250"), ("zone", "b"), ("new.deep.flag", "true"), ("addr", "127.0.0.1:1")] {
            apply_override(&mut table, key, value).unwrap();
        }
        let expected: Table =
            "zone = \"b\"\naddr = \"127.0.0.1:1\"\n[raft]\nx = 1\ny_ms = 250\n[new.deep]\nflag = true\n"
                .parse()
                .unwrap();
        assert_eq!(table, expected);
        assert!(apply_override(&mut table, "zone.x", "1").is_err());
    }

    #[test]
    fn an_unknown_key_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("node.toml");
        std::fs::write(&config, "zone = \"a\"\n").unwrap();
        let args = MemberArgs { config, set: vec!["colour=1".to_owned()] };
        let failure = load_settings::<NodeSettings>(&args, TEST_ENV_PREFIX).unwrap_err();
        assert_eq!(failure.exit_code, ExitStatusCode::Usage);
        assert!(failure.to_string().contains("colour"), "{failure}");
    }

    #[test]
    fn members_accept_the_settings_that_up_writes() {
        let dir = tempfile::tempdir().unwrap();
        let placement_key = Some("0123456789abcdef0123456789abcdef".to_owned());
        let requested = RequestedTopology { placement_key, ..RequestedTopology::default() };
        let layout = LocalClusterLayout::prepare(&dir.path().join("cluster"), &requested).unwrap();
        for member in layout.members() {
            let args = MemberArgs { config: layout.config_path(member), set: Vec::new() };
            match member.kind {
                LocalMemberKind::Node => {
                    load_settings::<NodeSettings>(&args, TEST_ENV_PREFIX).unwrap().validate().unwrap();
                }
                LocalMemberKind::Coordinator => {
                    load_settings::<CoordinatorSettings>(&args, TEST_ENV_PREFIX).unwrap().validate().unwrap();
                }
            }
        }
    }
}
