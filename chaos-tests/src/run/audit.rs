//! Reads the cluster's final state: events, replica digests, and every user and item.

use crate::run::stage::Stage;
use crate::run::tape::Tape;
use crate::run::topology::Topology;
use crate::workload::Clients;
use anyhow::{Context, Result, ensure};
use docent_trial::history::{Call, Observed};
use docent_trial::{Group, Member, Workload};
use serde::Deserialize;
use std::process::{Command, Output};

/// Runs the CLI against the backend's nodes and returns its output, whatever the exit status.
///
/// # Errors
/// Fails if the CLI cannot be started.
pub fn tool(stage: &dyn Stage, arguments: &[&str]) -> Result<Output> {
    let nodes: Vec<String> = stage.gateways().into_iter().map(|(_, addr)| addr).collect();
    let tool = stage.tool();
    let output = Command::new(&tool).args(arguments).env("DOCENT_NODES", nodes.join(",")).output();
    output.with_context(|| format!("{} does not start", tool.display()))
}

/// Runs the CLI like [`run_cli`] and returns its standard output.
///
/// # Errors
/// Fails if the CLI cannot be started or exits with a non-zero status.
pub fn printed(stage: &dyn Stage, arguments: &[&str]) -> Result<String> {
    let output = tool(stage, arguments)?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "docent {} ended with {}: {}", arguments.join(" "), output.status, error.trim());
    Ok(String::from_utf8(output.stdout)?)
}

#[derive(Deserialize)]
struct Event {
    #[serde(default)]
    event_id: String,
    user_id: String,
    item_id: String,
}

/// Exports the cluster's events and records those whose user id starts with the run's `prefix`.
///
/// # Errors
/// Fails if the export fails. The end of the export is then not recorded, so no event is reported as lost.
pub fn events(stage: &dyn Stage, tape: &Tape, prefix: &str) -> Result<()> {
    let exported = printed(stage, &["export", "events"])?;
    let mut events = 0;
    for (number, line) in exported.lines().enumerate() {
        let event: Event = serde_json::from_str(line).with_context(|| format!("line {} of the export", number + 1))?;
        if event.user_id.starts_with(prefix) {
            events += 1;
            tape.see(Observed::Exported { event_id: event.event_id, user: event.user_id, item: event.item_id });
        }
    }
    tape.see(Observed::ExportEnd { events });
    Ok(())
}

#[derive(Deserialize)]
struct Verified {
    shards: Vec<Shard>,
}

#[derive(Deserialize)]
struct Shard {
    shard: Group,
    #[serde(default)]
    index: Option<u64>,
    error: Option<String>,
    replicas: Vec<Replica>,
}

#[derive(Deserialize)]
struct Replica {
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
pub fn digests(stage: &dyn Stage, tape: &Tape, view: &Topology) -> Result<()> {
    let output = tool(stage, &["verify", "--output", "json"])?;
    let verified: Verified = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("docent verify: {}", String::from_utf8_lossy(&output.stderr).trim()))?;
    let gateways = stage.gateways();
    for shard in verified.shards {
        if let Some(error) = shard.error {
            tape.see(Observed::Note { text: format!("{} could not be verified: {error}", shard.shard) });
        }
        for replica in shard.replicas {
            let member = view.member(replica.node, &gateways).unwrap_or_else(|| Member::node(0));
            match (replica.state, shard.index) {
                (Some(digest), Some(index)) => {
                    let (group, replica) = (shard.shard, replica.replica);
                    tape.see(Observed::Digest { group, member, replica, index, digest });
                }
                _ => {
                    let why = replica.error.unwrap_or_else(|| "it gave none".to_owned());
                    tape.see(Observed::Note { text: format!("no digest of {} from {member}: {why}", shard.shard) });
                }
            }
        }
    }
    Ok(())
}

/// Records the remaining observations from the logs, and the number of lines in each log.
pub fn logs(stage: &mut dyn Stage, tape: &Tape) {
    let ends: Vec<(Member, usize)> = stage
        .logs()
        .into_iter()
        .filter_map(|(member, path)| Some((member, std::fs::read_to_string(path).ok()?.lines().count())))
        .collect();
    stage.observe().into_iter().for_each(|seen| tape.see(seen));
    ends.into_iter().for_each(|(member, lines)| tape.see(Observed::LogEnd { member, lines: lines as u64 }));
}

/// Reads every user and item of the run, round-robin across the nodes, so that the history contains their final state.
pub fn states(clients: &Clients<'_>, workload: &Workload) {
    let users = (0..workload.users).map(|user| Call::ReadUser { user: format!("u{user}") });
    let items = (0..workload.items).map(|item| Call::ReadItem { item: format!("i{item}") });
    for (number, call) in users.chain(items).enumerate() {
        clients.one(number, &clients.named(call));
    }
}
