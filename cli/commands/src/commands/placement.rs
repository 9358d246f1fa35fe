//! `docent nodes list|drain|resume|remove` and `docent shards list|move|split|cancel`: show and change the placement.

use crate::commands::status;
use crate::error::{CliError, Result, is_refusal};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::local::readiness;
use crate::output::{self, ProgressReporter};
use docent_backup::shard_splits;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_proto::v1::change_placement_request::Change;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// The polling interval while waiting for replica moves.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Subcommands of `docent nodes`.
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
        options: PlacementFlags,
    },
    /// Return a draining node to service
    Resume {
        /// The node's id
        #[arg(value_name = "NODE")]
        id: u64,
        #[command(flatten)]
        options: PlacementFlags,
    },
    /// Permanently remove a drained or dead node and rebuild its replicas on other nodes, if enough are left
    Remove {
        /// The node's id
        #[arg(value_name = "NODE")]
        id: u64,
        #[command(flatten)]
        options: PlacementFlags,
    },
}

/// Subcommands of `docent shards`.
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
        options: PlacementFlags,
    },
    /// Split a shard in two, or every user shard or item shard, while the cluster serves. A split cannot be undone
    Split {
        /// The shard, such as users/3, or `users` or `items` for every shard of that kind
        shard: String,
        #[command(flatten)]
        options: PlacementFlags,
    },
    /// Cancel a shard's split or move in progress
    Cancel {
        /// The shard, such as users/3
        shard: String,
    },
}

/// Flags shared by placement changes.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct PlacementFlags {
    /// Show the resulting moves or splits without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Wait until the moves or splits have finished
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Time limit for --wait
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, requires = "wait")]
    wait_timeout: u64,
}

/// Runs a subcommand of `docent nodes`.
pub async fn run_nodes(flags: &GlobalFlags, command: &NodesCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match *command {
        NodesCommand::List => print_listing(flags, &cluster, status::print_members).await,
        NodesCommand::Drain { id, options } => change_placement(flags, &cluster, Change::Drain(id), options).await,
        NodesCommand::Resume { id, options } => change_placement(flags, &cluster, Change::Resume(id), options).await,
        NodesCommand::Remove { id, options } => change_placement(flags, &cluster, Change::Remove(id), options).await,
    }
}

/// Runs a subcommand of `docent shards`.
pub async fn run_shards(flags: &GlobalFlags, command: &ShardsCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        ShardsCommand::List => print_listing(flags, &cluster, status::print_shards).await,
        ShardsCommand::Move { shard, from, to, options } => {
            let requested = v1::MoveReplica { shard: shard.clone(), from: *from, to: *to };
            change_placement(flags, &cluster, Change::Move(requested), *options).await
        }
        ShardsCommand::Split { shard, options } => split_shards(flags, &cluster, shard, *options).await,
        ShardsCommand::Cancel { shard } => {
            let options = PlacementFlags { dry_run: false, wait: false, wait_timeout: 0 };
            change_placement(flags, &cluster, Change::Cancel(shard.clone()), options).await
        }
    }
}

async fn print_listing(flags: &GlobalFlags, cluster: &ClusterClient, print: fn(&v1::Cluster)) -> Result<()> {
    let state = readiness::fetch_cluster_status(cluster).await?;
    if flags.is_json() {
        output::print_json(&http_types::cluster(&state)?);
    } else {
        print(&state);
    }
    Ok(())
}

async fn split_shards(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    target: &str,
    options: PlacementFlags,
) -> Result<()> {
    let plan = shard_splits::request(cluster, target, options.dry_run).await?;
    if options.wait {
        shard_splits::wait(cluster, &output::TerminalObserver, &plan, Duration::from_secs(options.wait_timeout))
            .await?;
    }

    if flags.is_json() {
        let splits = plan.splits.iter().map(http_types::shard_split).collect::<Result<Vec<_>>>()?;
        // The steps would be those from before the wait, so they are left out.
        let splits: Vec<_> =
            splits.iter().map(|split| json!({ "shard": split.shard, "children": split.children })).collect();
        output::print_json(&json!({ "splits": splits, "dry_run": options.dry_run, "done": options.wait }));
        return Ok(());
    }
    let verb = if options.dry_run {
        "would be split"
    } else if options.wait {
        "split"
    } else {
        "will be split"
    };
    output::print_line(format!("{} {verb}", output::pluralize(plan.splits.len() as u64, "shard")));
    output::print_table(&["shard", "lower half", "upper half"], &[], plan.splits.iter().map(split_row));
    if !options.dry_run && !options.wait {
        output::print_suggestion("check progress with `docent shards list`");
    }
    Ok(())
}

fn split_row(split: &v1::ShardSplit) -> Vec<String> {
    let children =
        split.children.iter().map(|child| format!("{} (slots {}..{})", child.id, child.slot_first, child.slot_end));
    std::iter::once(split.shard.clone()).chain(children).collect()
}

async fn change_placement(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    change: Change,
    options: PlacementFlags,
) -> Result<()> {
    let request = v1::ChangePlacementRequest { change: Some(change.clone()), dry_run: options.dry_run };
    // Repeating a move that has started would be rejected as already in progress. Other changes are safe to repeat.
    let response = if matches!(change, Change::Move(_)) {
        cluster.call_at_most_once(GrpcClient::change_placement, request).await?
    } else {
        cluster.call_idempotent(GrpcClient::change_placement, request).await?
    };
    let moves = response.moves;
    for warning in &response.warnings {
        output::print_note(format!("warning: {warning}"));
    }
    if options.wait {
        wait_for_moves(cluster, &change, Duration::from_secs(options.wait_timeout)).await?;
    }
    if flags.is_json() {
        let moves = http_types::convert_all(&moves, http_types::replica_move)?;
        output::print_json(&json!({ "moves": moves, "dry_run": options.dry_run, "done": options.wait }));
        return Ok(());
    }
    if let Change::Cancel(shard) = &change {
        output::print_suggestion(format!(
            "cancelling the split or move of {shard}; check the result with `docent shards list`"
        ));
        if shard.contains("users/") {
            output::print_note(
                "an automatic split is queued again while the user shards are too large or too few; to prevent that, \
                 restart the coordinators with `auto_balance = false`, and then cancel it",
            );
        }
        return Ok(());
    }
    // The status only supplies the names of collections, so the change is reported even without it.
    let state = readiness::fetch_cluster_status(cluster).await.unwrap_or_default();
    print_moves(&state, &moves, options, &change);
    Ok(())
}

fn print_moves(state: &v1::Cluster, moves: &[v1::ReplicaMove], options: PlacementFlags, change: &Change) {
    let verb = if options.dry_run {
        "would move"
    } else if options.wait {
        "moved"
    } else {
        "will move"
    };
    output::print_line(format!("{} {verb}", output::pluralize(moves.len() as u64, "replica")));
    if !moves.is_empty() {
        output::print_table(
            &["shard", "from", "to", "reason"],
            &[],
            moves.iter().map(|planned| move_row(state, planned)),
        );
    }
    match change {
        Change::Drain(node) if options.wait => {
            output::print_line(format!("node {node} is empty: stop it and run `docent nodes remove {node}`"));
        }
        Change::Drain(_) | Change::Remove(_) | Change::Move(_) if !options.dry_run && !options.wait => {
            output::print_suggestion("check progress with `docent shards list`");
        }
        _ => {}
    }
}

fn move_row(state: &v1::Cluster, replica_move: &v1::ReplicaMove) -> Vec<String> {
    let from = if replica_move.from == 0 { "new".to_owned() } else { format!("node {}", replica_move.from) };
    vec![
        status::shard_label(state, &replica_move.shard),
        from,
        format!("node {}", replica_move.to),
        replica_move.cause.clone(),
    ]
}

/// Waits until the change is complete and no replica is moving.
async fn wait_for_moves(cluster: &ClusterClient, change: &Change, timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + timeout;
    let mut progress = ProgressReporter::new("moving", 0);
    let mut max_remaining = 0;
    loop {
        match readiness::fetch_cluster_status(cluster).await {
            Ok(state) => {
                let remaining = count_remaining_moves(&state, change);
                if remaining == 0 {
                    progress.clear();
                    return Ok(());
                }
                max_remaining = max_remaining.max(remaining);
                progress.update((max_remaining - remaining) as u64, format!("{remaining} to go"));
            }
            Err(error) if is_refusal(&error) => return Err(error.into()),
            Err(error) => progress.update(0, error.message),
        }
        if Instant::now() >= deadline {
            return Err(CliError::failed(format!("not done after {} s; the moves continue", timeout.as_secs()))
                .with_hint("check progress with `docent shards list`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Counts the replicas or members that have not yet reached the change's target state.
fn count_remaining_moves(state: &v1::Cluster, change: &Change) -> usize {
    let in_progress = state.shards.iter().filter(|shard| shard.r#move.is_some()).count();
    let remaining = match change {
        Change::Drain(node) => count_replicas_on(state, *node),
        Change::Remove(node) => {
            let is_still_member = state.nodes.iter().any(|member| member.id == *node);
            count_replicas_on(state, *node) + usize::from(is_still_member)
        }
        Change::Move(requested) => {
            // With `--collection`, the status has only that collection, whose number the request may leave out.
            let prefix = format!("{}@", requested.shard);
            let exact = state.shards.iter().find(|shard| shard.id == requested.shard);
            let shard = exact.or_else(|| state.shards.iter().find(|shard| shard.id.starts_with(&prefix)));
            usize::from(shard.is_some_and(|shard| shard.nodes.contains(&requested.from)))
        }
        Change::Resume(_) | Change::Cancel(_) | Change::Split(_) => 0,
    };
    remaining.max(in_progress)
}

fn count_replicas_on(state: &v1::Cluster, node: u64) -> usize {
    state.shards.iter().filter(|shard| shard.nodes.contains(&node) || shard.serving_nodes.contains(&node)).count()
}
