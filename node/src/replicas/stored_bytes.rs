//! Counts the bytes of the shards that this node leads in collections with a limit on them, for its heartbeats.

use crate::internal_error;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use docent_runtime::BlockingExecutor;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Result, ShardId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval at which the task looks for shards that have not been counted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between the steps of a count, in which the shard's commits go on.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// Runs for the life of the node. A replica is read only once, after which its commits keep the count up to date.
pub(crate) async fn run(
    replicas: Arc<LocalReplicas>,
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    threads: BlockingExecutor,
) -> Result<()> {
    loop {
        let metadata = cluster_metadata.borrow().clone();
        let mut pause = CHECK_INTERVAL;
        for replica in limited_leaders(&replicas, &metadata) {
            if replica.store.counted_bytes().is_some() {
                continue;
            }
            let store = replica.store.clone();
            match threads.run_blocking(move || store.advance_size_count()).await.map_err(internal_error)? {
                Ok(()) => pause = STEP_PAUSE,
                Err(error) => tracing::warn!(shard = %replica.shard_id, %error, "cannot count the shard's bytes"),
            }
        }
        tokio::time::sleep(pause).await; // Elections, limits and snapshots can each call for a count, so this polls.
    }
}

/// Returns the sizes for a heartbeat.
pub(crate) fn report(replicas: &LocalReplicas, metadata: &ClusterMetadata) -> Vec<(ShardId, u64)> {
    let leaders = limited_leaders(replicas, metadata);
    leaders.iter().filter_map(|replica| Some((replica.shard_id, replica.store.counted_bytes()?))).collect()
}

fn limited_leaders(replicas: &LocalReplicas, metadata: &ClusterMetadata) -> Vec<Arc<LocalReplica>> {
    let limited = metadata.collections.active().filter(|collection| collection.limits.stored_bytes.is_some());
    let hosted = limited.flat_map(|collection| replicas.owning_slots_in(collection.id));
    hosted.filter(|replica| replica.group.is_leader()).collect()
}
