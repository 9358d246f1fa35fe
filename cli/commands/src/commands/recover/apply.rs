//! `docent recover --apply`: carries out the plan, and plans again until nothing is left.
//!
//! It keeps no state, so it can be interrupted and repeated. It gives up only the nodes that the operator has named, so
//! a node that fails briefly in the meantime loses nothing.

use super::plan::{RecoveryPlan, RecoveryStep};
use super::{POLL_INTERVAL, fetch_plan, no_survivor_message};
use crate::commands::collections::is_dropped;
use crate::error::{CliError, Result, is_refusal};
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_proto::v1::change_placement_request::Change;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long no step may succeed. Coordinators that have just started need some seconds to mark nodes as down.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Recovers the shards that have lost their majority to the nodes `given_up`, and removes those of them that are down.
pub(super) async fn run(flags: &GlobalFlags, given_up: &BTreeSet<u64>) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let mut done: Vec<RecoveryStep> = Vec::new();
    let mut deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let (_, plan) = fetch_plan(&cluster, given_up).await?;
        let steps = due_steps(&plan, given_up)?;
        let Some(first_step) = steps.first() else {
            note_suspended_deletions(&cluster).await;
            return report(flags, &plan, &done);
        };

        let mut obstacle = format!("`{}` has not taken effect", first_step.command());
        for step in steps {
            if done.contains(&step) {
                continue;
            }
            // The cluster checks each step again, and rejects a shard that has been recovered already.
            match execute(&cluster, &step).await {
                Ok(()) => {
                    output::print_note(format!("done: {}", step.command()));
                    done.push(step);
                    deadline = Instant::now() + STEP_TIMEOUT;
                }
                Err(failure) if is_refusal(&failure.error) => return Err(failure),
                Err(failure) => obstacle = failure.error.message,
            }
        }
        if Instant::now() >= deadline {
            let error = CliError::failed(format!("the recovery is not finished: {obstacle}"));
            return Err(error.with_hint("`docent recover` prints the remaining steps"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the steps of the earliest kind, because the others depend on them.
fn due_steps(plan: &RecoveryPlan, given_up: &BTreeSet<u64>) -> Result<Vec<RecoveryStep>> {
    let mut steps: Vec<RecoveryStep> = Vec::new();
    for step in &plan.steps {
        if let RecoveryStep::RecoverShard { shard, lost_nodes, .. } = step
            && let Some(node) = lost_nodes.difference(given_up).next()
        {
            let error =
                CliError::failed(format!("shard {shard} does not respond on node {node}, which is not given up"));
            return Err(error.with_hint("start that node or, if its data is lost for good, add it to --give-up"));
        }
        let is_kept_node = matches!(step, RecoveryStep::RemoveNode(node) if !given_up.contains(node));
        let is_due = steps.first().is_none_or(|first| std::mem::discriminant(first) == std::mem::discriminant(step));
        if is_due && !is_kept_node {
            steps.push(step.clone());
        }
    }
    Ok(steps)
}

async fn execute(cluster: &ClusterClient, step: &RecoveryStep) -> Result<()> {
    match step {
        RecoveryStep::RebuildCoordinators { .. } => {
            Err(CliError::failed("the coordinators must be started or rebuilt first, on their own machines"))
        }
        RecoveryStep::RecoverShard { shard, node, last_index, .. } => {
            let request = v1::RecoverShardRequest { shard: shard.clone(), node: *node, last_index: *last_index };
            cluster.call_at_most_once(GrpcClient::recover_shard, request).await?;
            Ok(())
        }
        RecoveryStep::CancelSplit(shard) => change_placement(cluster, Change::Cancel(shard.clone())).await,
        RecoveryStep::RemoveNode(node) => change_placement(cluster, Change::Remove(*node)).await,
    }
}

async fn change_placement(cluster: &ClusterClient, change: Change) -> Result<()> {
    let request = v1::ChangePlacementRequest { change: Some(change), dry_run: false };
    let response = cluster.call_idempotent(GrpcClient::change_placement, request).await?;
    for warning in &response.warnings {
        output::print_note(format!("warning: {warning}"));
    }
    Ok(())
}

async fn note_suspended_deletions(cluster: &ClusterClient) {
    let listed = cluster.call_idempotent(GrpcClient::list_collections, v1::ListCollectionsRequest {}).await;
    for collection in listed.into_iter().flat_map(|response| response.collections) {
        if is_dropped(&collection) && collection.delete_at_ms.is_none() {
            let name = collection.name;
            output::print_note(format!("the deletion of collection {name} is suspended: undrop it, or drop it again"));
        }
    }
}

fn report(flags: &GlobalFlags, plan: &RecoveryPlan, done: &[RecoveryStep]) -> Result<()> {
    if let Some(message) = no_survivor_message(plan) {
        return Err(CliError::failed(message));
    }
    if flags.is_json() {
        let commands: Vec<String> = done.iter().map(RecoveryStep::command).collect();
        output::print_json(&json!({ "done": commands }));
    } else {
        output::print_line("every shard has a majority; add nodes until `docent status` no longer lists a problem");
    }
    Ok(())
}
