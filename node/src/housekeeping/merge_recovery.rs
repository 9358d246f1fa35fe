//! The task with which a shard's leader finishes merges and erasures that a gateway left half done.

use crate::replicas::local_replica::{LocalReplicas, ReplicaState};
use crate::replicas::user_snapshots::ReplicaSnapshots;
use docent_gateway::Gateway;
use docent_gateway::data::users::UserAccess;
use docent_shard::StateView;
use docent_shard::users::merge;
use docent_types::{CollectionId, Result, UserId};
use futures::StreamExt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The interval between polls of the shards. A merge that is pending at two consecutive polls is taken over.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of merges and erasures that are continued concurrently.
const CONCURRENT_RECOVERIES: usize = 64;

/// Runs for the life of the node. Besides finishing pending work, it releases expired user snapshots.
pub(crate) async fn run(replicas: Arc<LocalReplicas>, gateway: Gateway) -> Result<()> {
    let mut pending_before = BTreeSet::new();
    loop {
        // A crashed gateway sends no signal, so the only way to notice its unfinished work is to poll.
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut pending = BTreeSet::new();
        for replica in replicas.owning_slots() {
            let ReplicaState::Users(users) = &replica.state else { continue };
            users.services.get::<ReplicaSnapshots>().expire();
            if !replica.group.is_leader() {
                continue;
            }
            let collection = replica.shard_id.collection;
            match users.pending_merges.get(&replica, pending_ids) {
                Ok(user_ids) => pending.extend(user_ids.into_iter().map(|user_id| (collection, user_id))),
                Err(error) => tracing::debug!(shard = %replica.shard_id, %error, "could not read the pending merges"),
            }
        }

        let abandoned: Vec<(CollectionId, UserId)> = pending.intersection(&pending_before).cloned().collect();
        metrics::gauge!("docent_merges_pending").set(abandoned.len() as f64);
        let recoveries = futures::stream::iter(abandoned);
        recoveries
            .for_each_concurrent(CONCURRENT_RECOVERIES, |(collection, user_id)| recover(&gateway, collection, user_id))
            .await;
        pending_before = pending;
    }
}

fn pending_ids(view: &dyn StateView) -> Result<Vec<UserId>> {
    let activity = merge::read_merge_activity(view)?;
    Ok(activity.pending.into_iter().collect())
}

async fn recover(gateway: &Gateway, collection: CollectionId, user_id: UserId) {
    if let Ok(gateway) = gateway.in_collection(collection)
        && let Err(error) = UserAccess::new(&gateway).finish_pending_merge(&user_id).await
    {
        tracing::debug!(%error, "a pending merge or erasure could not be finished and will be tried again");
    }
}
