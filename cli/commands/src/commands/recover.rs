//! `docent recover`: plans and carries out the recovery of coordinators and shards whose majority is lost for good.

mod apply;
pub mod plan;

use crate::cli::BinaryCommands;
use crate::commands::status::{coordinator_problem, is_reported_down, shard_label};
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::local::readiness;
use crate::output;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::health::UNCONFIRMED_LOSS_FIELD;
use plan::{RecoveryPlan, RecoveryStep};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the recovery of one shard waits for the coordinators, so that a plan's commands need no pauses.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of `docent recover`. Without flags, it only prints a plan.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Carry out the plan once the coordinators work: recover every shard that has lost its majority, and remove the
    /// lost nodes
    #[arg(long, requires = "accept_loss", conflicts_with_all = ["shard", "coordinator"])]
    apply: bool,
    /// The shard to recover, such as users/3
    #[arg(long, value_name = "SHARD", requires = "from", requires = "last_index", requires = "accept_loss")]
    shard: Option<String>,
    /// Node that holds the surviving replica
    #[arg(long, value_name = "NODE", requires = "shard")]
    from: Option<u64>,
    /// Last log index of that replica, as shown by `docent recover`
    #[arg(long, value_name = "INDEX", requires = "shard")]
    last_index: Option<u64>,
    /// Confirm that acknowledged writes beyond the survivor's log are lost, and that the lost nodes will never be
    /// restarted
    #[arg(long)]
    accept_loss: bool,
    /// Rebuild the coordinator with this settings file from the newest cluster metadata on the running nodes or in its
    /// own directory. Run the command on its machine while all coordinators are stopped. Leave out FILE if its settings
    /// come from the environment
    #[arg(long, value_name = "FILE", requires = "accept_loss", conflicts_with = "shard")]
    coordinator: Option<Option<PathBuf>>,
    /// Nodes that are lost for good. With --coordinator, changes of the metadata that only they know are undone.
    /// With --apply, so are the writes that only they have
    #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "accept_loss", conflicts_with = "shard")]
    give_up: Vec<u64>,
}

/// Recovers the coordinators or shards if the flags ask for it, and otherwise prints the plan.
pub async fn run(flags: &GlobalFlags, args: &RecoverArgs, binary: &dyn BinaryCommands) -> Result<()> {
    if let Some(config) = &args.coordinator {
        return binary.recover_coordinators(flags, config.clone(), &args.give_up).await;
    }
    let given_up: BTreeSet<u64> = args.give_up.iter().copied().collect();
    if args.apply {
        return apply::run(flags, &given_up).await;
    }
    match (&args.shard, args.from, args.last_index) {
        (Some(shard), Some(node), Some(last_index)) => recover_shard(flags, shard.clone(), node, last_index).await,
        _ => show_plan(flags, &given_up).await,
    }
}

async fn recover_shard(flags: &GlobalFlags, shard: String, node: u64, last_index: u64) -> Result<()> {
    let request = v1::RecoverShardRequest { shard: shard.clone(), node, last_index };
    let cluster = flags.cluster_client()?;
    let response = request_once_confirmed(&cluster, request).await?;
    wait_until_recorded(&cluster, &shard).await;
    if flags.is_json() {
        output::print_json(&json!({ "shard": shard, "node": node, "index": response.index }));
    } else {
        output::print_line(format!("shard {shard} continues on node {node} alone, from log index {}", response.index));
        output::print_line(
            "remove the lost nodes with `docent nodes remove`; the shard is then replicated to available nodes",
        );
    }
    Ok(())
}

/// Requests a shard's recovery, and waits for coordinators that have just been rebuilt to mark its lost nodes as down.
async fn request_once_confirmed(
    cluster: &ClusterClient,
    request: v1::RecoverShardRequest,
) -> Result<v1::RecoverShardResponse> {
    let deadline = Instant::now() + COORDINATOR_TIMEOUT;
    loop {
        match cluster.call_at_most_once(GrpcClient::recover_shard, request.clone()).await {
            Err(error) if error.field.as_deref() == Some(UNCONFIRMED_LOSS_FIELD) && Instant::now() < deadline => {}
            result => return Ok(result?),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the cluster metadata has the shard on no node that is down. Only then can those be removed.
async fn wait_until_recorded(cluster: &ClusterClient, shard: &str) {
    let deadline = Instant::now() + COORDINATOR_TIMEOUT;
    while Instant::now() < deadline {
        if let Ok(state) = readiness::fetch_cluster_status(cluster).await {
            let mut nodes = state.shards.iter().filter(|listed| listed.id == shard).flat_map(|listed| &listed.nodes);
            if !nodes.any(|node| is_reported_down(&state, *node)) {
                return;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    output::print_note("warning: the coordinators have not recorded this recovery yet; see `docent recover`");
}

async fn fetch_plan(cluster: &ClusterClient, given_up: &BTreeSet<u64>) -> Result<(v1::Cluster, RecoveryPlan)> {
    let state = readiness::fetch_cluster_status(cluster).await?;
    // The logs are read last, because a recovery is refused if its log has grown since.
    let replicas = cluster.call_idempotent(GrpcClient::inspect_replicas, v1::InspectReplicasRequest {}).await?.replicas;
    let plan = RecoveryPlan::new(&state, &replicas, given_up);
    Ok((state, plan))
}

/// Prints the plan. As text, one that is not empty ends in an error, so that the exit code shows that it is needed.
async fn show_plan(flags: &GlobalFlags, given_up: &BTreeSet<u64>) -> Result<()> {
    let (state, plan) = fetch_plan(&flags.cluster_client()?, given_up).await?;
    if flags.is_json() {
        let lost: Vec<_> = plan.lost_replicas.iter().map(replica_json).collect();
        let steps: Vec<String> = plan.steps.iter().map(RecoveryStep::command).collect();
        output::print_json(&json!({ "lost": lost, "steps": steps, "without_survivor": plan.shards_without_survivor }));
        return Ok(());
    }
    if plan.steps.is_empty() && plan.lost_replicas.is_empty() {
        output::print_line("the coordinators and every shard have a majority; there is nothing to recover");
        if !state.problems.is_empty() {
            let problems = output::pluralize(state.problems.len() as u64, "other problem");
            output::print_line(format!("`docent status` lists {problems}"));
        }
        return Ok(());
    }

    if let Some(problem) = coordinator_problem(&state) {
        output::print_line(format!("{}\n", problem.message));
    }
    if !plan.lost_replicas.is_empty() {
        let rows = plan.lost_replicas.iter().map(|replica| replica_row(&state, replica));
        output::print_table(&["shard", "replica", "state"], &[], rows);
    }
    if !plan.steps.is_empty() {
        print_steps(&plan, state.node);
    }
    let message = no_survivor_message(&plan);
    Err(CliError::failed(message.unwrap_or_else(|| "the cluster needs a recovery; nothing was changed".to_owned())))
}

fn print_steps(plan: &RecoveryPlan, observer: u64) {
    output::print_line(format!(
        "This is what node {observer} sees. First repair the network and start every member that still has its data,\n\
         which loses nothing. If the rest is lost for good, do this, in this order:"
    ));
    let mut previous_instruction = "";
    for step in &plan.steps {
        let instruction = instruction(step);
        if instruction != previous_instruction {
            output::print_line(format!("\n{instruction}"));
            previous_instruction = instruction;
        }
        output::print_line(format!("  {}", step.command()));
    }
    if let Some(command) = plan.apply_command() {
        output::print_line(format!("\nWith working coordinators, `{command}` does the rest."));
    }
}

fn instruction(step: &RecoveryStep) -> &'static str {
    match step {
        RecoveryStep::RebuildCoordinators { .. } => {
            "Stop all coordinators, and leave the nodes running. Run this on one coordinator's machine, with its\n\
             settings file. Then start that coordinator, and the others with empty data directories:"
        }
        RecoveryStep::RecoverShard { .. } => {
            "Continue each shard from its best survivor. Writes acknowledged after that index are lost:"
        }
        RecoveryStep::CancelSplit(_) => "Cancel the splits that cannot continue:",
        RecoveryStep::RemoveNode(_) => "Remove the lost nodes, never start them again, and add new ones:",
    }
}

fn no_survivor_message(plan: &RecoveryPlan) -> Option<String> {
    if plan.shards_without_survivor.is_empty() {
        return None;
    }
    let shards = plan.shards_without_survivor.join(", ");
    Some(format!("no replica of {shards} responds; start a node that has one, or restore a backup into a new cluster"))
}

fn replica_row(cluster: &v1::Cluster, replica: &v1::ReplicaLogStatus) -> Vec<String> {
    let state = match replica.error.as_str() {
        "" => format!(
            "last index {} (term {}), known commit index {}",
            replica.last_index, replica.last_term, replica.commit_index
        ),
        error => error.to_owned(),
    };
    vec![shard_label(cluster, &replica.shard), format!("node {}", replica.node), state]
}

fn replica_json(replica: &v1::ReplicaLogStatus) -> serde_json::Value {
    json!({
        "shard": replica.shard, "node": replica.node, "replica": replica.replica, "last_index": replica.last_index,
        "last_term": replica.last_term, "commit_index": replica.commit_index, "error": replica.error,
    })
}
