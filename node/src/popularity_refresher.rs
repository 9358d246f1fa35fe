//! Keeps the popularity counts of this node's item shards current, by polling the leader of each user shard for the
//! chunks that have changed.

use crate::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_runtime::{Clock, Deadline, Supervisor};
use docent_types::command::ItemCommand;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Keyspace, Result, ShardId, TenantId, codec};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for a user shard's response. A count that takes longer is picked up in the next round.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between rounds while a local replica has no counts yet, and so cannot serve popular items.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of stubs that one round creates for each shard.
const MAX_STUBS_PER_ROUND: usize = 10_000;

struct LocalItemReplica {
    replica: Arc<LocalReplica>,
    items: Arc<ItemReplicaState>,
}

/// The task that refreshes popularity.
pub(crate) struct PopularityRefresher {
    pub(crate) replicas: Arc<LocalReplicas>,
    /// The gateway, which is used to find the leaders of user shards.
    pub(crate) gateway: Gateway,
    /// The cluster metadata, which lists the user shards.
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    /// The clock for the decay of old likes and for the availability windows of items.
    pub(crate) clock: Arc<dyn Clock>,
    /// Time between rounds.
    pub(crate) interval: Duration,
}

impl PopularityRefresher {
    /// Refreshes the counts in rounds until the node stops.
    pub(crate) async fn run(self, supervisor: Supervisor) -> Result<()> {
        while !supervisor.is_cancelled() {
            self.refresh().await;
            tokio::select! {
                () = tokio::time::sleep(self.interval) => {}
                () = self.wait_for_replica_without_counts() => {}
                () = supervisor.cancelled() => {}
            }
        }
        Ok(())
    }

    async fn refresh(&self) {
        let item_replicas = self.item_replicas();
        if item_replicas.is_empty() {
            return;
        }
        let now_ms = self.clock.now_ms();
        for local in &item_replicas {
            local.items.serving.advance_to(now_ms);
        }

        let user_shards: Vec<ShardId> =
            self.cluster_metadata.borrow().shards_in_keyspace(Keyspace::Users).map(|shard| shard.id).collect();
        let results = join_all(user_shards.into_iter().map(|shard| self.fetch_counts(shard, &item_replicas))).await;
        let is_complete = results.iter().all(Result::is_ok);
        for local in &item_replicas {
            local.items.serving.record_count_fetch_round(is_complete);
        }
        join_all(item_replicas.iter().map(create_orphan_stubs)).await;
    }

    fn item_replicas(&self) -> Vec<LocalItemReplica> {
        let mut item_replicas = Vec::new();
        for replica in self.replicas.all() {
            if let ReplicaState::Items(items) = &replica.state {
                let items = items.clone();
                item_replicas.push(LocalItemReplica { replica, items });
            }
        }
        item_replicas
    }

    /// Returns once a local replica has no counts. A newly opened replica must not wait a full interval, because in a
    /// new cluster no other replica can serve in its place.
    async fn wait_for_replica_without_counts(&self) {
        loop {
            tokio::time::sleep(INITIAL_POLL_INTERVAL).await;
            if self.item_replicas().iter().any(|local| !local.items.serving.has_popularity_counts()) {
                return;
            }
        }
    }

    /// Fetches changed chunks from one user shard until the local replicas have all of its counts.
    async fn fetch_counts(&self, user_shard: ShardId, item_replicas: &[LocalItemReplica]) -> Result<()> {
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        loop {
            let known_digests =
                item_replicas.iter().flat_map(|local| local.items.serving.received_count_digests(user_shard)).collect();
            let result = match self.gateway.fetch_popularity_counts(user_shard, known_digests, deadline).await {
                Ok(chunks) if chunks.is_empty() => return Ok(()),
                Ok(chunks) => merge_chunks(user_shard, chunks, item_replicas),
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                tracing::debug!(shard = %user_shard, %error, "could not fetch popularity counts; retrying");
                return Err(error);
            }
        }
    }
}

/// Passes each chunk to the replica that owns its virtual worker.
fn merge_chunks(
    user_shard: ShardId,
    chunks: Vec<PopularityCountsChunk>,
    item_replicas: &[LocalItemReplica],
) -> Result<()> {
    for chunk in chunks {
        if let Some(owner) =
            item_replicas.iter().find(|local| local.items.serving.has_virtual_worker(chunk.virtual_worker))
        {
            owner.items.serving.merge_counts(user_shard, chunk)?;
        }
    }
    Ok(())
}

/// Creates stubs for items that have events but no record. The gateway that accepted an item's first event normally
/// does this, but it may have crashed first.
async fn create_orphan_stubs(LocalItemReplica { replica, items }: &LocalItemReplica) {
    let item_ids = items.serving.orphan_items(MAX_STUBS_PER_ROUND);
    if item_ids.is_empty() || !replica.group.status().is_leader() {
        return;
    }
    let command = ItemCommand::CreateStubs { tenant: TenantId::default(), item_ids };
    if let Err(error) = replica.propose(codec::encode(&command), Deadline::after(REQUEST_TIMEOUT)).await {
        tracing::debug!(shard = %replica.shard_id, %error, "could not create stubs for orphan items; retrying");
    }
}
