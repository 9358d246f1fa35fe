//! Waits until every node of a cluster responds and every shard has a leader.

use crate::error::{CliError, Result};
use crate::local::children::{MemberProcesses, log_tail};
use crate::local::layout::LocalClusterLayout;
use crate::output::{self, ProgressReporter};
use docent_client::{ClientOptions, ClusterClient, ErrorKind, GrpcClient};
use docent_proto::v1;
use docent_security::ClusterSecret;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit for one node's response to one poll.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Fetches the cluster's status as one node sees it.
pub async fn fetch_cluster_status(cluster: &ClusterClient) -> Result<v1::Cluster, docent_types::Error> {
    cluster.call_idempotent(GrpcClient::get_cluster, v1::GetClusterRequest {}).await
}

/// Explains why the cluster is not ready yet.
pub fn not_ready_reason(state: &v1::Cluster) -> String {
    if let Some(worst) = state.problems.first().filter(|problem| problem.kind == "no_writes") {
        return worst.message.clone();
    }
    let up_count = state.nodes.iter().filter(|node| node.is_alive).count();
    let leader_count = state.shards.iter().filter(|shard| shard.leader != 0).count();
    match state.shards.len() {
        0 => format!("{} joined, no shards are placed yet", output::pluralize(up_count as u64, "node")),
        shard_count => format!(
            "{up_count} of {} nodes are up, {leader_count} of {shard_count} shards have a leader",
            state.nodes.len()
        ),
    }
}

/// A node of a local cluster, with a client that presents a key only under `--secure`.
struct NodeReadinessClient {
    addr: String,
    client: ClusterClient,
}

/// Fetches a local node's status. If the operator has made it require keys, the bootstrap key is presented.
async fn fetch_local_status(layout: &LocalClusterLayout, node: &NodeReadinessClient) -> Result<v1::Cluster> {
    match fetch_cluster_status(&node.client).await {
        Err(error) if error.kind == ErrorKind::Unauthenticated && layout.credentials.is_none() => {
            let key = ClusterSecret::read(&layout.secret_file())?.bootstrap_key().reveal();
            let options = ClientOptions::new(STATUS_TIMEOUT).with_key(key.parse().ok());
            let client = ClusterClient::with_options(std::slice::from_ref(&node.addr), options)?;
            Ok(fetch_cluster_status(&client).await?)
        }
        result => Ok(result?),
    }
}

/// Waits until every node reports that it is ready, and returns the cluster's status.
///
/// # Errors
/// Fails after `timeout`, or as soon as a member exits. In that case the error includes the end of the member's log.
pub async fn wait_until_ready(
    layout: &LocalClusterLayout,
    children: &mut MemberProcesses,
    timeout: Duration,
) -> Result<v1::Cluster> {
    let deadline = Instant::now() + timeout;
    let mut nodes = Vec::new();
    for (number, addr) in (1..).zip(layout.query_addrs()) {
        nodes.push(NodeReadinessClient { client: layout.client(number, STATUS_TIMEOUT)?, addr });
    }
    let mut progress = ProgressReporter::new("starting", 0);
    loop {
        let mut state = None;
        let mut ready_count = 0;
        let mut reason = String::new();
        for node in &nodes {
            match fetch_local_status(layout, node).await {
                Ok(status) if status.is_ready && status.nodes.len() == nodes.len() => {
                    ready_count += 1;
                    state = Some(status);
                }
                Ok(status) => reason = not_ready_reason(&status),
                Err(failure) if docent_client::is_tls_misconfigured(&failure.error) => {
                    return Err(failure.with_hint("start with --secure, and set no TLS in the nodes' config.toml"));
                }
                Err(failure) => reason = failure.error.message,
            }
        }
        if ready_count == nodes.len()
            && let Some(state) = state
        {
            return Ok(state);
        }
        progress.update(0, format!("{ready_count} of {} nodes ready; {reason}", nodes.len()));
        tokio::select! {
            Some(exit) = children.next_exit() => {
                progress.clear();
                let message = format!("{}\n{}", exit.describe(), log_tail(layout, exit.member));
                return Err(CliError::failed(message.trim_end()));
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        if Instant::now() >= deadline {
            let message = format!("the cluster is not ready after {} s: {reason}", timeout.as_secs());
            return Err(CliError::unreachable(message).with_hint(format!("the logs are in {}", layout.dir.display())));
        }
    }
}
