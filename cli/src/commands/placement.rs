//! `docent nodes list|drain|resume|remove` and `docent shards list|move|cancel`: where replicas live.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::commands::status;
use crate::error::{CliError, Result};
use crate::json;
use crate::local::readiness;
use crate::output::{self, ProgressReporter};
use docent_proto::v1;
use docent_proto::v1::change_placement_request::Change;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks at the moves under way.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Nodes of the cluster.
#[derive(Debug, clap::Subcommand)]
pub enum NodesCommand {
    /// List the members with their replicas and leaderships
    List,
    /// Move all leaderships and replicas off a node so that it can be removed
    Drain {
        /// The node's id, from `docent nodes list`
        #[arg(value_name = "NODE")]
        id: u64,
        #[command(flatten)]
        how: PlacementFlags,
    },
    /// Return a draining node to service
    Resume {
        /// The node's id
        #[arg(value_name = "NODE")]
        id: u64,
        #[command(flatten)]
        how: PlacementFlags,
    },
    /// Permanently remove a drained or dead node and rebuild its replicas on other nodes
    Remove {
        /// The node's id
        #[arg(value_name = "NODE")]
        id: u64,
        #[command(flatten)]
        how: PlacementFlags,
    },
}

/// Shards and their replicas.
#[derive(Debug, clap::Subcommand)]
pub enum ShardsCommand {
    /// List the shards with their replicas
    List,
    /// Move a replica; with `auto_balance` on, the cluster rebalances afterwards
    Move {
        /// The shard, such as users/3
        shard: String,
        /// Node to move the replica from
        #[arg(long, value_name = "NODE")]
        from: u64,
        /// Node to move the replica to
        #[arg(long, value_name = "NODE")]
        to: u64,
        #[command(flatten)]
        how: PlacementFlags,
    },
    /// Cancel a shard's move in progress
    Cancel {
        /// The shard, such as users/3
        shard: String,
    },
}

/// Flags shared by placement changes.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct PlacementFlags {
    /// Show the resulting moves without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Wait until all replica moves have finished
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Time limit for --wait
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, requires = "wait")]
    wait_timeout: u64,
}

/// Runs a subcommand of `docent nodes`.
pub async fn run_nodes(shared: &GlobalFlags, command: &NodesCommand) -> Result<()> {
    let cluster = shared.cluster_client()?;
    match *command {
        NodesCommand::List => print_listing(shared, &cluster, status::print_members).await,
        NodesCommand::Drain { id, how } => change_placement(shared, &cluster, Change::Drain(id), how).await,
        NodesCommand::Resume { id, how } => change_placement(shared, &cluster, Change::Resume(id), how).await,
        NodesCommand::Remove { id, how } => change_placement(shared, &cluster, Change::Remove(id), how).await,
    }
}

/// Runs a subcommand of `docent shards`.
pub async fn run_shards(shared: &GlobalFlags, command: &ShardsCommand) -> Result<()> {
    let cluster = shared.cluster_client()?;
    match command {
        ShardsCommand::List => print_listing(shared, &cluster, status::print_shards).await,
        ShardsCommand::Move { shard, from, to, how } => {
            let wanted = v1::MoveReplica { shard: shard.clone(), from: *from, to: *to };
            change_placement(shared, &cluster, Change::Move(wanted), *how).await
        }
        ShardsCommand::Cancel { shard } => {
            let how = PlacementFlags { dry_run: false, wait: false, wait_timeout: 0 };
            change_placement(shared, &cluster, Change::Cancel(shard.clone()), how).await
        }
    }
}

async fn print_listing(shared: &GlobalFlags, cluster: &ClusterClient, print: fn(&v1::Cluster)) -> Result<()> {
    let state = readiness::fetch_cluster_status(cluster).await.map_err(client::to_cli_error)?;
    match shared.is_json() {
        true => output::print_json(&json::write::cluster(&state)),
        false => print(&state),
    }
    Ok(())
}

async fn change_placement(
    shared: &GlobalFlags,
    cluster: &ClusterClient,
    change: Change,
    how: PlacementFlags,
) -> Result<()> {
    // Each change is refused, or the same, when it is asked for twice; a move that was begun is refused as under way.
    let repeat = if matches!(change, Change::Move(_)) { CallRetryPolicy::Never } else { CallRetryPolicy::Idempotent };
    let request = v1::ChangePlacementRequest { change: Some(change.clone()), dry_run: how.dry_run };
    let call = |mut client: GrpcClient| {
        let request = request.clone();
        async move { client.change_placement(request).await }
    };
    let moves = cluster.call(repeat, call).await.map_err(client::to_cli_error)?.moves;
    if how.wait {
        wait_for_moves(cluster, &change, Duration::from_secs(how.wait_timeout)).await?;
    }
    if shared.is_json() {
        let moves: Vec<_> = moves.iter().map(json::write::replica_move).collect();
        output::print_json(&json!({ "moves": moves, "dry_run": how.dry_run, "done": how.wait }));
        return Ok(());
    }
    print_moves(&moves, how, &change);
    Ok(())
}

fn print_moves(moves: &[v1::ReplicaMove], how: PlacementFlags, change: &Change) {
    let what = match (how.dry_run, how.wait) {
        (true, _) => "would move",
        (_, true) => "moved",
        _ => "will move",
    };
    output::print_line(format!("{} {what}", output::pluralize(moves.len() as u64, "replica")));
    if !moves.is_empty() {
        let row = |m: &v1::ReplicaMove| {
            let from = if m.from == 0 { "new".to_owned() } else { format!("node {}", m.from) };
            vec![m.shard.clone(), from, format!("node {}", m.to), m.cause.clone()]
        };
        output::print_line(
            output::build_table(&["shard", "from", "to", "why"], &[], moves.iter().map(row)).to_string(),
        );
    }
    match change {
        Change::Drain(node) if how.wait => {
            output::print_line(format!("node {node} is empty: stop it and run `docent nodes remove {node}`"));
        }
        Change::Drain(_) | Change::Remove(_) | Change::Move(_) if !how.dry_run && !how.wait => {
            output::print_line("check progress with `docent shards list`");
        }
        _ => {}
    }
}

/// Waits until the change is done everywhere and nothing moves any more.
async fn wait_for_moves(cluster: &ClusterClient, change: &Change, within: Duration) -> Result<()> {
    let deadline = Instant::now() + within;
    let mut progress = ProgressReporter::new("moving", 0);
    let mut most = 0;
    loop {
        match readiness::fetch_cluster_status(cluster).await {
            Ok(state) => {
                let left = count_remaining_moves(&state, change);
                if left == 0 {
                    progress.clear();
                    return Ok(());
                }
                most = most.max(left);
                progress.update((most - left) as u64, format!("{left} to go"));
            }
            Err(error) => progress.update(0, error.message),
        }
        if Instant::now() >= deadline {
            return Err(CliError::failed(format!("not done after {} s; the moves continue", within.as_secs()))
                .with_hint("check progress with `docent shards list`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await; // between polls of another process
    }
}

/// Counts the replicas or members that have not yet reached the change's target state.
fn count_remaining_moves(state: &v1::Cluster, change: &Change) -> usize {
    let under_way = state.shards.iter().filter(|shard| shard.r#move.is_some()).count();
    let on = |node: u64| state.shards.iter().filter(|shard| shard.nodes.contains(&node)).count();
    let left = match change {
        Change::Drain(node) => on(*node),
        Change::Remove(node) => on(*node) + state.nodes.iter().filter(|member| member.id == *node).count(),
        Change::Move(wanted) => {
            let shard = state.shards.iter().find(|shard| shard.id == wanted.shard);
            usize::from(shard.is_some_and(|shard| shard.nodes.contains(&wanted.from)))
        }
        Change::Resume(_) | Change::Cancel(_) => 0,
    };
    left.max(under_way)
}
