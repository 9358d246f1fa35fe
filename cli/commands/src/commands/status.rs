//! `docent status`: shows the cluster's health, live model, members and shards.

use crate::error::{CliError, Result, is_refusal};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::import::registry::{self, CONNECTOR_SOURCE_PREFIX};
use crate::local::readiness;
use crate::output::{self, ProgressReporter};
use docent_backup::shard_splits;
use docent_client::ClusterClient;
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::health::HealthProblemKind;
use serde::Serialize;
use std::time::Duration;
use tokio::time::Instant;

/// The polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The position of a member's state in [`member_row`].
const STATE_COLUMN: usize = 5;

/// Flags of `docent status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Wait until the cluster is ready
    #[arg(long)]
    wait: bool,
    /// Time limit for --wait
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    wait_timeout: u64,
}

/// How far the cluster is behind a database that a connector follows.
#[derive(Serialize)]
struct ConnectorStatus {
    /// The number of the connector's entry in the import registry.
    import: u32,
    source: String,
    /// The age of the connector's recorded position, by this machine's clock.
    lag_seconds: i64,
}

/// The output of `--output json`.
#[derive(Serialize)]
struct StatusDocument<T> {
    #[serde(flatten)]
    cluster: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    connectors: Vec<ConnectorStatus>,
}

/// Prints the cluster's status. It fails with exit code 3 if the cluster is not ready.
pub async fn run(flags: &GlobalFlags, args: &StatusArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let state = if args.wait {
        wait_until_ready(&cluster, Duration::from_secs(args.wait_timeout)).await?
    } else {
        readiness::fetch_cluster_status(&cluster).await?
    };
    let connectors = if state.is_ready { fetch_connectors(&cluster).await } else { Vec::new() };
    if flags.is_json() {
        output::print_json(&StatusDocument { cluster: http_types::cluster(&state)?, connectors });
    } else {
        print_status(&state, &connectors);
    }
    if state.is_ready { Ok(()) } else { Err(not_ready_error(&state)) }
}

/// Returns the connectors of the selected collection. A failure must not hide the rest of the status.
async fn fetch_connectors(cluster: &ClusterClient) -> Vec<ConnectorStatus> {
    let entries = registry::list_connectors(cluster).await.unwrap_or_else(|error| {
        output::print_note(format!("cannot list the connectors: {}", error.message));
        Vec::new()
    });
    let now_ms = SystemClock::default().now_ms();
    let statuses = entries.into_iter().map(|entry| ConnectorStatus {
        import: entry.number,
        source: entry.source.trim_start_matches(CONNECTOR_SOURCE_PREFIX).to_owned(),
        lag_seconds: now_ms.saturating_sub(entry.finished_ms.unwrap_or(entry.started_ms)).max(0) / 1_000,
    });
    statuses.collect()
}

fn not_ready_error(state: &v1::Cluster) -> CliError {
    CliError::unreachable(format!("the cluster is not ready: {}", readiness::not_ready_reason(state)))
        .with_hint("wait for it with `docent status --wait`; the members' logs give details")
}

pub(super) async fn wait_until_ready(cluster: &ClusterClient, timeout: Duration) -> Result<v1::Cluster> {
    let deadline = Instant::now() + timeout;
    let mut progress = ProgressReporter::new("waiting", 0);
    loop {
        let result = readiness::fetch_cluster_status(cluster).await;
        let has_timed_out = Instant::now() >= deadline;
        match result {
            Ok(state) if state.is_ready => return Ok(state),
            Ok(state) if has_timed_out => return Err(not_ready_error(&state)),
            Ok(state) => progress.update(0, readiness::not_ready_reason(&state)),
            Err(error) if has_timed_out || is_refusal(&error) => return Err(CliError::from(error)),
            Err(error) => progress.update(0, error.message),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print_status(state: &v1::Cluster, connectors: &[ConnectorStatus]) {
    let live = match state.live_version {
        0 => "none yet; train one with `docent train --wait`".to_owned(),
        version => format!("version {version}"),
    };
    let readiness =
        if state.is_ready { "ready".to_owned() } else { format!("not ready: {}", readiness::not_ready_reason(state)) };
    let health = match state.problems.len() {
        0 if state.is_ready => "healthy".to_owned(),
        0 => "not ready".to_owned(),
        count => format!("{}, listed below", output::pluralize(count as u64, "problem")),
    };
    output::print_line(format!("cluster  {}  ({readiness})", state.cluster_id));
    output::print_line(format!("health   {health}"));
    if state.shards.windows(2).any(|pair| pair[0].collection != pair[1].collection) {
        output::print_line("models   `docent collections list` shows the live version of each collection");
        output::print_line("updates  `docent --collection NAME status` shows whether they are paused");
    } else {
        output::print_suggestion(format!("model    {live}"));
        match (state.model_updates.as_str(), state.model_updates_reason.as_str()) {
            ("", _) => {}
            (mode, "") => output::print_line(format!("updates  {mode}")),
            (mode, reason) => output::print_line(format!("updates  {mode}: {}", output::single_line(reason))),
        }
    }
    if let Some(purge) = &state.purge {
        output::print_line(format!("purge    {}", super::purge::describe_purge(purge)));
    }
    if let Some(backups) = &state.backups {
        output::print_line(format!("backup   {}", super::backup::describe_status(backups)));
    }
    for ConnectorStatus { import, source, lag_seconds } in connectors {
        output::print_line(format!("follows  {}, lag {lag_seconds} s (import {import})", output::single_line(source)));
    }
    output::print_line(format!("format   {}", super::upgrade::describe_format(state)));
    output::print_line(format!("source   node {}, at metadata index {}\n", state.node, state.metadata_index));
    print_members(state);
    print_shards(state);
    // The cluster lists the most severe problem first.
    for problem in &state.problems {
        let place = if problem.collection.is_empty() { String::new() } else { format!(" in {}", problem.collection) };
        output::print_suggestion(format!("problem ({}){place}: {}", problem.kind.replace('_', " "), problem.message));
    }
}

/// Prints the coordinators and the nodes, with the number of replicas that each node hosts and leads.
pub fn print_members(state: &v1::Cluster) {
    let mut rows: Vec<_> = state.coordinators.iter().map(|member| member_row("coordinator", member)).collect();
    for node in &state.nodes {
        let listed_count = state.shards.iter().filter(|shard| shard.nodes.contains(&node.id)).count() as u64;
        // A node that is being emptied must not look empty while other collections have replicas on it.
        let replica_count = node.replica_count.filter(|_| node.state != "active").unwrap_or(listed_count);
        let leader_count = state.shards.iter().filter(|shard| shard.leader == node.id).count();
        let mut row = member_row("node", node);
        row.extend([replica_count.to_string(), leader_count.to_string()]);
        rows.push(row);
    }
    // Only the coordinators keep `is_alive` current.
    if coordinator_problem(state).is_some() {
        for (row, member) in rows.iter_mut().zip(state.coordinators.iter().chain(&state.nodes)) {
            row[STATE_COLUMN] = observed_state(state, member).to_owned();
        }
    }
    let header = ["member", "query", "internal", "zone", "version", "state", "replicas", "leaders"];
    output::print_table(&header, &["replicas", "leaders"], rows);
}

/// Returns the problem that says that the responding node has no coordinators to rely on.
pub(crate) fn coordinator_problem(state: &v1::Cluster) -> Option<&v1::HealthProblem> {
    let kinds = [HealthProblemKind::CoordinatorsUnreachable.name(), HealthProblemKind::CoordinatorsForeign.name()];
    state.problems.iter().find(|problem| kinds.contains(&problem.kind.as_str()))
}

/// Returns true if the coordinators or, without them, the responding node report this node as down.
pub(crate) fn is_reported_down(state: &v1::Cluster, node: u64) -> bool {
    state.problems.iter().any(|problem| problem.kind == HealthProblemKind::MemberDown.name() && problem.member == node)
}

/// Describes a member as the responding node sees it without coordinators.
fn observed_state(state: &v1::Cluster, member: &v1::Member) -> &'static str {
    if state.coordinators.contains(member) {
        "unknown"
    } else if member.state == "removed" {
        "removed"
    } else if is_reported_down(state, member.id) {
        "unreachable"
    } else {
        "up"
    }
}

pub fn member_row(role: &str, member: &v1::Member) -> Vec<String> {
    let liveness = match member.seconds_since_last_seen {
        _ if member.is_alive => "up".to_owned(),
        Some(seconds) => format!("down (last seen {seconds} s ago)"),
        None => "down".to_owned(),
    };
    let state = match member.state.as_str() {
        "" | "active" => liveness,
        state => format!("{liveness}, {state}"),
    };
    vec![
        format!("{role} {}", member.id),
        member.query_addr.clone(),
        member.internal_addr.clone(),
        member.zone.clone(),
        super::upgrade::describe_build(member),
        state,
    ]
}

/// Prints the shards with their replicas, their leaders, and any moves and splits in progress.
pub fn print_shards(state: &v1::Cluster) {
    output::print_table(
        &["shard", "slots", "nodes", "leader", "moving"],
        &["slots"],
        state.shards.iter().map(shard_row),
    );
    for split in state.shards.iter().filter_map(|shard| shard.split.as_ref()) {
        let children: Vec<&str> = split.children.iter().map(|child| child.id.as_str()).collect();
        let progress = shard_splits::describe_progress(split);
        output::print_line(format!("splitting {} into {}: {progress}", split.shard, children.join(" and ")));
    }
}

/// Returns a shard's name for a table, followed by that of its collection if the cluster has several.
pub(crate) fn shard_label(state: &v1::Cluster, id: &str) -> String {
    state.shards.iter().find(|shard| shard.id == id).map_or_else(|| id.to_owned(), label_with_collection)
}

fn label_with_collection(shard: &v1::Shard) -> String {
    if shard.collection.is_empty() { shard.id.clone() } else { format!("{} ({})", shard.id, shard.collection) }
}

fn shard_row(shard: &v1::Shard) -> Vec<String> {
    let nodes: Vec<String> = shard.nodes.iter().map(u64::to_string).collect();
    let mut nodes = nodes.join(", ");
    if !shard.serving_nodes.is_empty() {
        nodes += &format!(" (+{} serving)", shard.serving_nodes.len());
    }
    vec![
        label_with_collection(shard),
        format!("{}..{}", shard.slot_first, shard.slot_end),
        nodes,
        if shard.leader == 0 { "unknown".to_owned() } else { format!("node {}", shard.leader) },
        shard.r#move.as_ref().map(format_move).unwrap_or_default(),
    ]
}

fn format_move(replica_move: &v1::ReplicaMove) -> String {
    let from = if replica_move.from == 0 { String::new() } else { format!("{} ", replica_move.from) };
    let cancelled = if replica_move.is_cancelled { ", cancelled" } else { "" };
    format!("{from}-> {} ({}{cancelled})", replica_move.to, replica_move.cause)
}
