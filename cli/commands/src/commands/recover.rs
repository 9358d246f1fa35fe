//! `docent recover`: restarts a shard, or the coordinators, from one survivor after a majority is permanently lost.

use crate::cli::BinaryCommands;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_client::GrpcClient;
use docent_proto::v1;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Flags of `docent recover`. Without flags, it only inspects the replicas.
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
    /// Rebuild the coordinator with this settings file from the newest cluster metadata on the running nodes or in its
    /// own directory. Run the command on its machine while all coordinators are stopped. Leave out FILE if its settings
    /// come from the environment
    #[arg(long, value_name = "FILE", requires = "accept_loss", conflicts_with = "shard")]
    coordinator: Option<Option<PathBuf>>,
    /// Rebuild the coordinator without the cluster metadata of these nodes. Changes that only they know are undone
    #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "coordinator")]
    give_up: Vec<u64>,
}

/// Recovers the coordinators or one shard if the flags ask for it, and otherwise lists the shards that need recovery.
pub async fn run(flags: &GlobalFlags, args: &RecoverArgs, binary: &dyn BinaryCommands) -> Result<()> {
    if let Some(config) = &args.coordinator {
        return binary.recover_coordinators(flags, config.clone(), &args.give_up).await;
    }
    match (&args.shard, args.from, args.last_index) {
        (Some(shard), Some(node), Some(last_index)) => recover_shard(flags, shard.clone(), node, last_index).await,
        _ => inspect_replicas(flags).await,
    }
}

async fn recover_shard(flags: &GlobalFlags, shard: String, node: u64, last_index: u64) -> Result<()> {
    let request = v1::RecoverShardRequest { shard: shard.clone(), node, last_index };
    let response = flags.cluster_client()?.call_at_most_once(GrpcClient::recover_shard, request).await?;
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

async fn inspect_replicas(flags: &GlobalFlags) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let replicas = cluster.call_idempotent(GrpcClient::inspect_replicas, v1::InspectReplicasRequest {}).await?.replicas;
    let mut shards: BTreeMap<&str, Vec<&v1::ReplicaLogStatus>> = BTreeMap::new();
    for replica in &replicas {
        shards.entry(&replica.shard).or_default().push(replica);
    }
    shards.retain(|_, replicas| has_lost_quorum(replicas));
    if flags.is_json() {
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

/// Returns true if no majority of a shard's replicas responded.
fn has_lost_quorum(replicas: &[&v1::ReplicaLogStatus]) -> bool {
    let responding_count = replicas.iter().filter(|replica| replica.error.is_empty()).count();
    responding_count * 2 <= replicas.len()
}

/// Returns the survivor that Raft would elect: the one whose last entry has the highest term, then the longest log.
///
/// The commit index is ignored, because it only shows how recently a replica heard from a leader.
pub fn most_up_to_date_replica<'a>(replicas: &[&'a v1::ReplicaLogStatus]) -> Option<&'a v1::ReplicaLogStatus> {
    let alive = replicas.iter().filter(|replica| replica.error.is_empty());
    alive.max_by_key(|replica| (replica.last_term, replica.last_index)).copied()
}

/// Prints the shards without a quorum and the command that would recover each. Always returns an error, so that the
/// exit code shows that recovery is needed.
fn print_lost_shards(shards: &BTreeMap<&str, Vec<&v1::ReplicaLogStatus>>) -> Result<()> {
    let rows = shards.values().flatten().map(|replica| {
        let state = match replica.error.as_str() {
            "" => format!(
                "last index {} (term {}), known commit index {}",
                replica.last_index, replica.last_term, replica.commit_index
            ),
            error => error.to_owned(),
        };
        vec![replica.shard.clone(), format!("node {}", replica.node), state]
    });
    output::print_table(&["shard", "replica", "state"], &[], rows);
    output::print_line(
        "Start the unresponsive nodes first: their disks hold the acknowledged writes. If they are lost for good:\n",
    );
    for (shard, replicas) in shards {
        match most_up_to_date_replica(replicas) {
            Some(best) => {
                let node = best.node;
                let last_index = best.last_index;
                output::print_line(format!(
                    "  docent recover --shard {shard} --from {node} --last-index {last_index} --accept-loss"
                ));
                output::print_line(format!(
                    "    loses any writes to {shard} acknowledged after index {last_index}; their number is unknown"
                ));
            }
            None => output::print_line(format!("  {shard}: no replica responds; restore a backup into a new cluster")),
        }
    }
    Err(CliError::failed(format!("{} lost quorum", output::pluralize(shards.len() as u64, "shard"))))
}

fn replica_json(replica: &v1::ReplicaLogStatus) -> serde_json::Value {
    json!({
        "shard": replica.shard, "node": replica.node, "replica": replica.replica, "last_index": replica.last_index,
        "last_term": replica.last_term, "commit_index": replica.commit_index, "error": replica.error,
    })
}
