//! Reads the cluster's final state: events, replica digests, and every user and item.

use crate::run::history_writer::HistoryWriter;
use crate::run::process_backend::ProcessBackend;
use crate::run::topology::ClusterTopology;
use crate::test_cluster::in_collection;
use crate::workload::WorkloadRunner;
use crate::workload::call::impression_id;
use anyhow::{Context, Result, ensure};
use docent_checker::MemberName;
use docent_checker::history::{ClientCall, Observation};
use docent_types::packed_impressions::to_stored_id;
use serde::Deserialize;
use std::process::{Command, Output};

/// Runs the CLI against the backend's nodes and returns its output, whatever the exit status.
///
/// # Errors
/// Fails if the CLI cannot be started.
pub fn run_cli(backend: &dyn ProcessBackend, arguments: &[&str]) -> Result<Output> {
    let nodes: Vec<String> = backend.gateways().into_iter().map(|(_, addr)| addr).collect();
    let cli_path = backend.cli_path();
    let mut command = Command::new(&cli_path);
    crate::credentials::direct_cli_to(&mut command, &nodes);
    command.args(arguments).output().with_context(|| format!("cannot start {}", cli_path.display()))
}

/// Runs the CLI like [`run_cli`] and returns its standard output.
///
/// # Errors
/// Fails if the CLI cannot be started or exits with a non-zero status.
pub fn cli_stdout(backend: &dyn ProcessBackend, arguments: &[&str]) -> Result<String> {
    let output = run_cli(backend, arguments)?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "docent {} ended with {}: {}", arguments.join(" "), output.status, error.trim());
    Ok(String::from_utf8(output.stdout)?)
}

#[derive(Deserialize)]
struct ExportedEventLine {
    #[serde(default)]
    event_id: String,
    user_id: String,
    item_id: String,
    recommendation_id: Option<String>,
}

impl ExportedEventLine {
    /// Returns the id under which the history has recorded the calls that sent this event.
    fn recorded_id(&self) -> String {
        match &self.recommendation_id {
            Some(list) if to_stored_id(&self.event_id).is_some() => impression_id(list, &self.item_id),
            _ => self.event_id.clone(),
        }
    }
}

/// Exports the cluster's events and records those whose user id starts with the run's `prefix`.
///
/// # Errors
/// Fails if the export fails. The end of the export is then not recorded, so no event is reported as lost.
pub fn record_exported_events(
    backend: &dyn ProcessBackend,
    history_writer: &HistoryWriter,
    prefix: &str,
) -> Result<()> {
    let exported = cli_stdout(backend, &in_collection(history_writer.collection.name, &["export", "events"]))?;
    let mut event_count = 0;
    for (line_index, line) in exported.lines().enumerate() {
        let event: ExportedEventLine =
            serde_json::from_str(line).with_context(|| format!("line {} of the export", line_index + 1))?;
        if event.user_id.starts_with(prefix) {
            event_count += 1;
            history_writer.record_observation(Observation::Exported {
                event_id: event.recorded_id(),
                user: event.user_id,
                item: event.item_id,
            });
        }
    }
    history_writer.record_observation(Observation::ExportEnd { events: event_count });
    Ok(())
}

#[derive(Deserialize)]
struct VerifyOutput {
    shards: Vec<VerifyShardEntry>,
}

#[derive(Deserialize)]
struct VerifyShardEntry {
    shard: String,
    #[serde(default)]
    index: Option<u64>,
    is_consistent: bool,
    error: Option<String>,
    replicas: Vec<VerifyReplicaEntry>,
}

#[derive(Deserialize)]
struct VerifyReplicaEntry {
    node: u64,
    replica: u64,
    state: Option<String>,
    error: Option<String>,
}

/// Runs `docent verify` and records the digest of every replica. All replicas of a shard compute it at the same log
/// index.
///
/// # Errors
/// Fails if the CLI's output cannot be parsed. Divergent replicas are not an error here; the checker reports them.
pub fn record_digests(
    backend: &dyn ProcessBackend,
    history_writer: &HistoryWriter,
    topology: &ClusterTopology,
) -> Result<()> {
    let output = run_cli(backend, &in_collection(history_writer.collection.name, &["verify", "--output", "json"]))?;
    let verified: VerifyOutput = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("docent verify: {}", String::from_utf8_lossy(&output.stderr).trim()))?;
    let gateways = backend.gateways();
    for shard in verified.shards.into_iter().filter(|shard| history_writer.collection.has_shard(&shard.shard)) {
        if let Some(error) = shard.error {
            history_writer.record_observation(Observation::Note {
                text: format!("{} could not be verified: {error}", shard.shard),
            });
        }
        for replica in shard.replicas {
            let member = topology.member_for_node_id(replica.node, &gateways).unwrap_or_else(|| MemberName::node(0));
            let is_unverified_serving_replica = shard.is_consistent && replica.error.is_some();
            match (replica.state, shard.index) {
                (Some(digest), Some(index)) if !is_unverified_serving_replica => {
                    let group = shard.shard.parse()?;
                    let replica = replica.replica;
                    history_writer.record_observation(Observation::Digest { group, member, replica, index, digest });
                }
                _ => {
                    let reason = replica.error.unwrap_or_else(|| "no error was reported".to_owned());
                    history_writer.record_observation(Observation::Note {
                        text: format!("no digest of {} from {member}: {reason}", shard.shard),
                    });
                }
            }
        }
    }
    Ok(())
}

/// Records the remaining observations from the logs, and the number of lines in each log.
pub fn record_logs(backend: &mut dyn ProcessBackend, history_writer: &HistoryWriter) {
    // Count the lines first, so that every counted line is among those that `observe` reads.
    let mut line_counts = Vec::new();
    for (member, path) in backend.log_paths() {
        if let Ok(text) = std::fs::read_to_string(path) {
            line_counts.push((member, text.lines().count() as u64));
        }
    }

    for observation in backend.observe() {
        history_writer.record_observation(observation);
    }
    for (member, lines) in line_counts {
        history_writer.record_observation(Observation::LogEnd { member, lines });
    }
}

/// Reads every user and item of the run, round-robin across the nodes, so that the history contains their final state.
pub fn read_users_and_items(clients: &WorkloadRunner<'_>) {
    let workload = clients.workload;
    let users = (0..workload.users).map(|user| ClientCall::ReadUser { user: format!("u{user}") });
    let items = (0..workload.items).map(|item| ClientCall::ReadItem { item: format!("i{item}") });
    for (number, call) in users.chain(items).enumerate() {
        clients.send_one(number, &clients.with_prefix(call));
    }
}
