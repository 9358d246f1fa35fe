//! Lists and activates the cluster's model versions, for the commands that share these calls.

use crate::output;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::metadata::reloading_version;
use docent_types::{Error, ErrorKind, Result};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between attempts to activate a version that the nodes are reloading.
const RELOAD_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a command waits for that reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long a command waits for each node to learn of an activation.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
const PROPAGATION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fetches all model versions.
pub(crate) async fn fetch_all(cluster: &ClusterClient) -> Result<Vec<v1::Model>> {
    Ok(cluster.call_idempotent(GrpcClient::list_models, v1::ListModelsRequest {}).await?.models)
}

/// Makes a version live. With `force`, it does so even if the version was held back for its quality. If it
/// is an unloaded rollback target, this waits until the nodes have loaded it.
pub(crate) async fn activate(
    cluster: &ClusterClient,
    request: v1::ActivateModelRequest,
) -> Result<v1::ActivateModelResponse> {
    let version = request.version;
    let started_at = Instant::now();
    let mut has_printed_note = false;
    while started_at.elapsed() < RELOAD_TIMEOUT {
        // With a condition, a second attempt would be refused because the first one has succeeded.
        let outcome = match request.if_live {
            Some(_) => cluster.call_at_most_once(GrpcClient::activate_model, request).await,
            None => cluster.call_idempotent(GrpcClient::activate_model, request).await,
        };
        match outcome {
            Err(error) if reloading_version(&error).is_some() => {}
            Err(error) => return Err(error),
            Ok(live) => {
                wait_until_nodes_serve(cluster, live.version).await;
                return Ok(live);
            }
        }
        if !has_printed_note {
            output::print_note(format!("waiting for the nodes to load version {version} again"));
            has_printed_note = true;
        }
        tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
    }
    let message = format!(
        "the nodes have not loaded version {version} after {} minutes, so it is not live; check their logs, and run \
         `docent models activate {version}`",
        RELOAD_TIMEOUT.as_secs() / 60
    );
    Err(Error::new(ErrorKind::Conflict, message))
}

/// Makes the previous version live, and waits for the nodes if they have to load it first.
pub(crate) async fn roll_back(
    cluster: &ClusterClient,
    request: v1::RollbackModelRequest,
) -> Result<v1::ActivateModelResponse> {
    let outcome = cluster.call_at_most_once(GrpcClient::rollback_model, request).await;
    if let Some(version) = outcome.as_ref().err().and_then(reloading_version) {
        // A repeated rollback would undo that of another operator, so the version is named.
        return activate(cluster, v1::ActivateModelRequest { version, force: false, if_live: request.if_live }).await;
    }
    let live = outcome?;
    wait_until_nodes_serve(cluster, live.version).await;
    Ok(live)
}

/// Waits until the nodes that the command was given serve the version that has just become live, so that a script's
/// next request gets it from any of them. Each node stores an activation before it acts on it, so they differ briefly.
pub(crate) async fn wait_until_nodes_serve(cluster: &ClusterClient, version: u64) {
    // Ending with the first node leaves it the preferred one.
    for node_index in (0..cluster.node_count()).rev() {
        let poll = async {
            while is_node_behind(cluster, node_index, version).await {
                tokio::time::sleep(PROPAGATION_POLL_INTERVAL).await;
            }
        };
        // The activation holds even if a node is paused or cut off, which `docent status` reports.
        let _timed_out = tokio::time::timeout(PROPAGATION_TIMEOUT, poll).await;
    }
}

/// Returns true if the node responds, and does not have `version` as its live version.
async fn is_node_behind(cluster: &ClusterClient, node_index: usize, version: u64) -> bool {
    let response = cluster.call_idempotent_at(node_index, GrpcClient::list_models, v1::ListModelsRequest {}).await;
    response.is_ok_and(|listing| !listing.models.iter().any(|model| model.version == version && model.state == "live"))
}
