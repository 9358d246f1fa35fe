//! `docent status`: members, shards, live model, readiness, and what a person should look after.

use crate::cli::GlobalFlags;
use crate::client::{self, ClusterClient};
use crate::error::{CliError, Result};
use crate::json;
use crate::local::readiness;
use crate::output::{self, ProgressReporter};
use docent_proto::v1;
use std::time::Duration;
use tokio::time::Instant;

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

/// Shows the state; exit code 3 where the cluster is not ready.
pub async fn run(shared: &GlobalFlags, args: &StatusArgs) -> Result<()> {
    let cluster = shared.cluster_client()?;
    let state = match args.wait {
        true => wait_until_ready(&cluster, Duration::from_secs(args.wait_timeout)).await?,
        false => readiness::fetch_cluster_status(&cluster).await.map_err(client::to_cli_error)?,
    };
    match shared.is_json() {
        true => output::print_json(&json::write::cluster(&state)),
        false => print_status(&state),
    }
    match state.is_ready {
        true => Ok(()),
        false => Err(not_ready_error(&state)),
    }
}

fn not_ready_error(state: &v1::Cluster) -> CliError {
    CliError::unreachable(format!("the cluster is not ready: {}", readiness::not_ready_reason(state)))
        .with_hint("wait for it with `docent status --wait`; the members' logs say what they are waiting for")
}

async fn wait_until_ready(cluster: &ClusterClient, within: Duration) -> Result<v1::Cluster> {
    let deadline = Instant::now() + within;
    let mut progress = ProgressReporter::new("waiting", 0);
    loop {
        let look = readiness::fetch_cluster_status(cluster).await;
        let is_over = Instant::now() >= deadline;
        match look {
            Ok(state) if state.is_ready => return Ok(state),
            Ok(state) if is_over => return Err(not_ready_error(&state)),
            Ok(state) => progress.update(0, readiness::not_ready_reason(&state)),
            Err(error) if is_over => return Err(client::to_cli_error(error)),
            Err(error) => progress.update(0, error.message),
        }
        tokio::time::sleep(Duration::from_millis(300)).await; // between polls of another process
    }
}

fn print_status(state: &v1::Cluster) {
    let live = match state.live_version {
        0 => "none yet; train one with `docent train --wait`".to_owned(),
        version => format!("version {version}"),
    };
    let is_ready =
        if state.is_ready { "ready".to_owned() } else { format!("not ready: {}", readiness::not_ready_reason(state)) };
    output::print_line(format!("cluster  {}  ({is_ready})", state.cluster_id));
    output::print_line(format!("model    {live}"));
    output::print_line(format!("format   {}", state.format));
    output::print_line(format!("answered by node {}, catalog index {}\n", state.node, state.metadata_index));
    print_members(state);
    print_shards(state);
    print_problems(state);
}

/// Prints the cluster's problems, most severe first.
fn print_problems(state: &v1::Cluster) {
    if state.problems.is_empty() {
        return output::print_line("nothing to look after");
    }
    let rows = state.problems.iter().map(|problem| vec![problem.kind.replace('_', " "), problem.message.clone()]);
    output::print_line(output::build_table(&["problem", "what it is"], &[], rows).to_string());
}

/// The members, with what each node holds.
pub fn print_members(state: &v1::Cluster) {
    let rows = |kind: &'static str, members: &[v1::Member]| -> Vec<Vec<String>> {
        let row = |m: &v1::Member| {
            vec![
                format!("{kind} {}", m.id),
                m.query_addr.clone(),
                m.internal_addr.clone(),
                m.zone.clone(),
                format_member_state(m),
                state.shards.iter().filter(|s| s.nodes.contains(&m.id) && kind == "node").count().to_string(),
                state.shards.iter().filter(|s| s.leader == m.id && kind == "node").count().to_string(),
            ]
        };
        members.iter().map(row).collect()
    };
    let mut members = rows("coordinator", &state.coordinators);
    members.extend(rows("node", &state.nodes));
    let header = ["member", "query", "internal", "zone", "state", "replicas", "leads"];
    output::print_line(output::build_table(&header, &["replicas", "leads"], members).to_string());
}

/// The shards, with where they live and what is on its way.
pub fn print_shards(state: &v1::Cluster) {
    let shards = state.shards.iter().map(|s| {
        let nodes: Vec<String> = s.nodes.iter().map(u64::to_string).collect();
        let leader = if s.leader == 0 { "none known".to_owned() } else { format!("node {}", s.leader) };
        let moving = s.r#move.as_ref().map(|m| {
            let (from, given_up) = (m.from, if m.is_cancelled { ", given up" } else { "" });
            let from = if from == 0 { String::new() } else { format!("{from} ") };
            format!("{from}-> {} ({}{given_up})", m.to, m.cause)
        });
        vec![
            s.id.clone(),
            format!("{}..{}", s.slot_first, s.slot_end),
            nodes.join(", "),
            leader,
            moving.unwrap_or_default(),
        ]
    });
    output::print_line(
        output::build_table(&["shard", "slots", "nodes", "leader", "moving"], &["slots"], shards).to_string(),
    );
}

fn format_member_state(member: &v1::Member) -> String {
    let alive = if member.is_alive { "alive" } else { "silent" };
    match member.state.as_str() {
        "" | "active" => alive.to_owned(),
        state => format!("{alive}, {state}"),
    }
}
