//! Starts shard splits and waits for them, for `docent shards split` and for a restore.

use crate::error::{BackupError, Result};
use crate::observer::BackupObserver;
use docent_client::{ClusterClient, GrpcClient, is_refusal};
use docent_proto::v1;
use docent_proto::v1::change_placement_request::Change;
use std::time::Duration;
use tokio::time::Instant;

/// The polling interval while waiting for splits.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Queues the splits of `target`, which is a shard, `users` or `items`, and returns them. A dry run only returns them.
pub async fn request(cluster: &ClusterClient, target: &str, is_dry_run: bool) -> Result<v1::ChangePlacementResponse> {
    let request = v1::ChangePlacementRequest { change: Some(Change::Split(target.to_owned())), dry_run: is_dry_run };
    // A repeated request could split the new shards again.
    Ok(cluster.call_at_most_once(GrpcClient::change_placement, request).await?)
}

/// Waits until the shards of `plan` have been replaced, and reports the progress.
///
/// # Errors
/// Fails if one of the splits is cancelled, or after `timeout`.
pub async fn wait(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    plan: &v1::ChangePlacementResponse,
    timeout: Duration,
) -> Result<()> {
    let deadline = Instant::now() + timeout;
    let total = plan.splits.len();
    let mut progress = observer.start_step("splitting", 100 * total as u64);
    let mut finished_percent = 0;
    loop {
        match cluster.call_idempotent(GrpcClient::get_cluster, v1::GetClusterRequest {}).await {
            // The responding node has not heard of the splits yet.
            Ok(state) if state.metadata_index < plan.metadata_index => {}
            Ok(state) => {
                let unfinished = unfinished_splits(&state, plan)?;
                let Some(furthest) =
                    unfinished.iter().max_by_key(|split| (split.step != "queued", split.copied_percent))
                else {
                    return Ok(());
                };
                let done = total - unfinished.len();
                let copied_percent: u32 = unfinished.iter().map(|split| split.copied_percent).sum();
                finished_percent = 100 * done as u64 + u64::from(copied_percent);
                let message = format!("{done} of {total} done; {}: {}", furthest.shard, describe_progress(furthest));
                progress.update(finished_percent, message);
            }
            Err(error) if is_refusal(&error) => return Err(error.into()),
            Err(error) => progress.update(finished_percent, error.message),
        }
        if Instant::now() >= deadline {
            return Err(BackupError::failed(format!("not done after {} s; the splits continue", timeout.as_secs()))
                .with_hint("check progress with `docent shards list`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the current state of those splits of `plan` that have not finished.
fn unfinished_splits<'a>(
    state: &'a v1::Cluster,
    plan: &v1::ChangePlacementResponse,
) -> Result<Vec<&'a v1::ShardSplit>> {
    let mut unfinished = Vec::new();
    for shard in state.shards.iter().filter(|shard| plan.splits.iter().any(|split| split.shard == shard.id)) {
        match &shard.split {
            Some(split) => unfinished.push(split),
            None => return Err(BackupError::failed(format!("the split of shard {} was cancelled", shard.id))),
        }
    }
    Ok(unfinished)
}

/// Describes what a split is doing.
pub fn describe_progress(split: &v1::ShardSplit) -> String {
    match split.step.as_str() {
        "queued" => "queued (a split waits for a running job, a move of its shard and earlier splits)".to_owned(),
        "starting" => "step 1 of 4, starting the new shards".to_owned(),
        "copying" => format!("step 2 of 4, copying records, {} %", split.copied_percent),
        "loading" => "step 3 of 4, the new replicas are catching up and loading models".to_owned(),
        "switching" => "step 4 of 4, switching to the new shards".to_owned(),
        other => other.to_owned(),
    }
}
