//! Waiting until every node of a cluster answers and every shard has a leader.

use crate::client::{CallRetryPolicy, ClusterClient};
use crate::error::{CliError, Result};
use crate::local::children::{MemberProcesses, log_tail};
use crate::local::layout::LocalClusterLayout;
use crate::output::ProgressReporter;
use docent_proto::v1;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One look at one node.
pub async fn fetch_cluster_status(cluster: &ClusterClient) -> Result<v1::Cluster, docent_types::Error> {
    cluster
        .call(
            CallRetryPolicy::Idempotent,
            |mut client| async move { client.get_cluster(v1::GetClusterRequest {}).await },
        )
        .await
}

/// Explains why the cluster is not ready yet.
pub fn not_ready_reason(state: &v1::Cluster) -> String {
    if let Some(worst) = state.problems.first().filter(|problem| problem.kind == "no_writes") {
        return worst.message.clone();
    }
    let alive = state.nodes.iter().filter(|node| node.is_alive).count();
    let led = state.shards.iter().filter(|shard| shard.leader != 0).count();
    match state.shards.len() {
        0 => format!("{alive} nodes have joined, no shards are placed yet"),
        shards => format!("{alive} of {} nodes are alive, {led} of {shards} shards have a leader", state.nodes.len()),
    }
}

/// Waits until every node says that it is ready. A child that dies meanwhile is a failure that shows its log.
pub async fn wait_until_ready(
    layout: &LocalClusterLayout,
    children: &mut MemberProcesses,
    within: Duration,
) -> Result<v1::Cluster> {
    let deadline = Instant::now() + within;
    let nodes = layout.query_addrs();
    let nodes: Vec<ClusterClient> = nodes
        .iter()
        .map(|addr| ClusterClient::new(std::slice::from_ref(addr), Duration::from_secs(2)))
        .collect::<Result<_, _>>()?;
    let mut progress = ProgressReporter::new("starting", 0);
    loop {
        let mut state = None;
        let (mut ready, mut why) = (0, String::new());
        for node in &nodes {
            match fetch_cluster_status(node).await {
                Ok(answer) if answer.is_ready && answer.nodes.len() == nodes.len() => {
                    ready += 1;
                    state = Some(answer);
                }
                Ok(answer) => why = not_ready_reason(&answer),
                Err(error) => why = error.message,
            }
        }
        if let Some(state) = state.filter(|_| ready == nodes.len()) {
            return Ok(state);
        }
        progress.update(0, format!("{ready} of {} nodes ready; {why}", nodes.len()));
        tokio::select! {
            Some(ended) = children.next_exit() => {
                progress.clear();
                let message = format!("{}\n{}", ended.describe(), log_tail(layout, ended.member));
                return Err(CliError::failed(message.trim_end()));
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if Instant::now() >= deadline {
            let message = format!("the cluster is not ready after {} s: {why}", within.as_secs());
            return Err(CliError::unreachable(message).with_hint(format!("the logs are in {}", layout.dir.display())));
        }
    }
}
