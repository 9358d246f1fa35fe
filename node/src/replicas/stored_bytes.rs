//! Counts the bytes of the shards that this node leads in collections with a limit on them, for its heartbeats.
//! It also limits the growth of a collection that is full.

use crate::internal_error;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use docent_runtime::BlockingExecutor;
use docent_runtime::threads::block_in_place_if;
use docent_shard::Transaction;
use docent_shard::state::growth::RecordGrowth;
use docent_types::collection::{CollectionState, StorageShare, StoredBytes};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Result, ShardId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval at which the task looks for shards that have not been counted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between the steps of a count, in which the shard's commits go on.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// The shards of a full collection may grow by this share of its limit together, and each by the minimum.
const RESERVE_PERCENT: u64 = 10;
const MIN_RESERVE_BYTES: u64 = 64 << 10;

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
pub(crate) fn report(replicas: &LocalReplicas, metadata: &ClusterMetadata) -> Vec<(ShardId, StoredBytes)> {
    let leaders = limited_leaders(replicas, metadata);
    leaders.iter().filter_map(|replica| Some((replica.shard_id, replica.store.counted_bytes()?))).collect()
}

fn limited_leaders(replicas: &LocalReplicas, metadata: &ClusterMetadata) -> Vec<Arc<LocalReplica>> {
    let limited = metadata.collections.active().filter(|collection| collection.limits.stored_bytes.is_some());
    let hosted = limited.flat_map(|collection| replicas.owning_slots_in(collection.id));
    hosted.filter(|replica| replica.group.is_leader()).collect()
}

/// Lets a full collection keep its stock, prices and blocks up to date, within a reserve for each shard. `apply`
/// makes the command's writes in a transaction that is only measured.
///
/// # Errors
/// `Overloaded` if the collection is full, and the command adds an item or more than is left of the reserve.
pub(crate) fn charge_growth(
    replica: &LocalReplica,
    collection: &CollectionState,
    apply: impl FnOnce(&mut Transaction<'_>, u64) -> Result<()>,
) -> Result<()> {
    let Err(full_error) = collection.ensure_not_full(StorageShare::Backend) else {
        *replica.growth_while_full.lock() = 0;
        return Ok(());
    };
    let growth = block_in_place_if(true, || {
        let view = replica.view()?;
        let mut transaction = Transaction::new(&*view);
        apply(&mut transaction, replica.group.applied_index() + 1)?;
        RecordGrowth::measure(&*view, transaction.batch())
    })?;

    let total_reserve = collection.limits.stored_bytes.unwrap_or(0) / 100 * RESERVE_PERCENT;
    let reserve = (total_reserve / collection.shards.len().max(1) as u64).max(MIN_RESERVE_BYTES);
    let mut used = replica.growth_while_full.lock();
    let needed = used.saturating_add_signed(growth.bytes);
    if growth.has_new_item || (growth.bytes > 0 && needed > reserve) {
        return Err(full_error);
    }
    *used = needed;
    Ok(())
}
