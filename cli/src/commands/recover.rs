//! `docent recover`: the way out for a shard, or for the coordinators, whose majority is lost for good.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, GrpcClient};
use crate::commands::member;
use crate::error::{CliError, Result};
use crate::output;
use docent_coordinator::Coordinator;
use docent_proto::v1;
use docent_runtime::{Platform, Supervisor};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Flags of `docent recover`. Without any it only looks.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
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
    /// Settings file of the only coordinator that still has its data directory. Run the command on that machine while
    /// the coordinator is stopped
    #[arg(long, value_name = "FILE", requires = "accept_loss", conflicts_with = "shard")]
    coordinator: Option<PathBuf>,
}

/// Looks, or recovers one shard.
pub async fn run(shared: &GlobalFlags, args: &RecoverArgs) -> Result<()> {
    if let Some(config) = &args.coordinator {
        return recover_coordinators(shared, config.clone()).await;
    }
    match (&args.shard, args.from, args.last_index) {
        (Some(shard), Some(node), Some(last)) => recover_shard(shared, shard.clone(), node, last).await,
        _ => inspect_replicas(shared).await,
    }
}

async fn recover_shard(shared: &GlobalFlags, shard: String, node: u64, last: u64) -> Result<()> {
    let request = v1::RecoverShardRequest { shard: shard.clone(), node, last_index: last };
    let call = |mut client: GrpcClient| {
        let request = request.clone();
        async move { client.recover_shard(request).await }
    };
    let done = shared.cluster_client()?.call(CallRetryPolicy::Never, call).await.map_err(client::to_cli_error)?;
    match shared.is_json() {
        true => output::print_json(&json!({ "shard": shard, "node": node, "index": done.index })),
        false => {
            output::print_line(format!("shard {shard} continues on node {node} alone, from log index {}", done.index));
            output::print_line(
                "remove the lost nodes with `docent nodes remove`; the shard regains its replicas as nodes become available",
            );
        }
    }
    Ok(())
}

async fn recover_coordinators(shared: &GlobalFlags, config: PathBuf) -> Result<()> {
    let settings = member::coordinator_settings(config)?;
    let id = settings.id;
    let index =
        Coordinator::recover(settings, Platform::real(), Supervisor::new()).await.map_err(member::startup_error)?;
    match shared.is_json() {
        true => output::print_json(&json!({ "coordinator": id, "index": index })),
        false => {
            output::print_line(format!("coordinator {id} continues alone from log index {index}: start it"));
            output::print_line("then start the others on empty directories; they will copy its state");
        }
    }
    Ok(())
}

async fn inspect_replicas(shared: &GlobalFlags) -> Result<()> {
    let call = |mut client: GrpcClient| async move { client.inspect_replicas(v1::InspectReplicasRequest {}).await };
    let replicas =
        shared.cluster_client()?.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?.replicas;
    let mut shards: BTreeMap<&str, Vec<&v1::ReplicaLogStatus>> = BTreeMap::new();
    for replica in &replicas {
        shards.entry(&replica.shard).or_default().push(replica);
    }
    shards.retain(|_, replicas| has_lost_quorum(replicas));
    if shared.is_json() {
        let lost: Vec<_> = shards.values().flatten().map(|replica| replica_json(replica)).collect();
        output::print_json(&json!({ "lost": lost }));
        return Ok(());
    }
    if shards.is_empty() {
        output::print_line("every shard has a majority of its replicas; there is nothing to recover");
        return Ok(());
    }
    print_lost_shards(&shards)
}

/// Whether too few replicas answer for the shard to go on.
fn has_lost_quorum(replicas: &[&v1::ReplicaLogStatus]) -> bool {
    replicas.iter().filter(|replica| replica.error.is_empty()).count() * 2 <= replicas.len()
}

/// The survivor that raft would elect: the highest term of the last entry, then the longest log. What a replica knows to be committed says
/// when it last heard from a leader, not what it has.
fn most_up_to_date_replica<'a>(replicas: &[&'a v1::ReplicaLogStatus]) -> Option<&'a v1::ReplicaLogStatus> {
    let alive = replicas.iter().filter(|replica| replica.error.is_empty());
    alive.max_by_key(|replica| (replica.last_term, replica.last_index)).copied()
}

fn print_lost_shards(shards: &BTreeMap<&str, Vec<&v1::ReplicaLogStatus>>) -> Result<()> {
    let rows = shards.values().flatten().map(|replica| {
        let state = match replica.error.as_str() {
            "" => format!(
                "log to {} of term {}, committed to {} as far as it knows",
                replica.last_index, replica.last_term, replica.commit_index
            ),
            error => error.to_owned(),
        };
        vec![replica.shard.clone(), format!("node {}", replica.node), state]
    });
    output::print_line(output::build_table(&["shard", "replica", "state"], &[], rows).to_string());
    output::print_line(
        "Start the unresponsive nodes first: their disks hold the acknowledged writes. Only if they are lost for good:\n",
    );
    for (shard, replicas) in shards {
        match most_up_to_date_replica(replicas) {
            Some(best) => output::print_line(format!(
                "  docent recover --shard {shard} --from {} --last-index {} --accept-loss\n    loses what was acknowledged beyond index {} of {shard}; the remaining replicas cannot tell how much that is",
                best.node, best.last_index, best.last_index
            )),
            None => output::print_line(format!("  {shard}: no replica answers; restore a backup into a new cluster")),
        }
    }
    Err(CliError::failed(format!("{} lost their majority", output::pluralize(shards.len() as u64, "shard"))))
}

fn replica_json(replica: &v1::ReplicaLogStatus) -> serde_json::Value {
    json!({
        "shard": replica.shard, "node": replica.node, "replica": replica.replica, "last_index": replica.last_index,
        "last_term": replica.last_term, "commit_index": replica.commit_index, "error": replica.error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivor(node: u64, last_term: u64, last: u64, committed: u64) -> v1::ReplicaLogStatus {
        v1::ReplicaLogStatus { node, last_term, last_index: last, commit_index: committed, ..Default::default() }
    }

    #[test]
    fn the_advised_survivor_is_the_one_with_everything_that_was_acknowledged() {
        let advised = |replicas: &[v1::ReplicaLogStatus]| {
            most_up_to_date_replica(&replicas.iter().collect::<Vec<_>>()).map(|best| best.node)
        };
        // Five replicas, two left. Node 2 took the last acknowledged entries; node 1 only heard of a commit more lately.
        assert_eq!(advised(&[survivor(1, 3, 90, 90), survivor(2, 3, 95, 80)]), Some(2));
        // A longer log of an older term was never acknowledged beyond where the newer term began.
        assert_eq!(advised(&[survivor(1, 2, 120, 90), survivor(2, 3, 95, 80)]), Some(2));
        let silent = v1::ReplicaLogStatus { error: "does not answer".to_owned(), ..survivor(3, 9, 999, 999) };
        assert_eq!(advised(&[silent.clone(), survivor(1, 1, 1, 1)]), Some(1));
        assert_eq!(advised(&[silent]), None);
    }
}
