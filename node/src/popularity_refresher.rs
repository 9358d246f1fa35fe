//! Keeps the popularity of the item shards that are here up to date: asks the leader of each user shard what its users said that is not known here yet.

use crate::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_runtime::{Clock, Deadline, Supervisor};
use docent_types::command::ItemCommand;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Keyspace, Result, ShardId, TenantId, codec};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for a user shard's answer. A count that takes longer is picked up in the next round.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between rounds while a replica here knows nothing yet: until then others answer for it.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Records made in one round for items that have events and no record.
const MAX_STUBS_PER_ROUND: usize = 10_000;

type LocalItemReplica = (Arc<LocalReplica>, Arc<ItemReplicaState>);

/// The task that refreshes popularity.
pub(crate) struct PopularityRefresher {
    /// This node's replicas.
    pub(crate) replicas: Arc<LocalReplicas>,
    /// Finds the leaders of user shards.
    pub(crate) gateway: Gateway,
    /// Lists the user shards.
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    /// Says what time it is: old likes count less, and items may have a time of their own.
    pub(crate) clock: Arc<dyn Clock>,
    /// Time between rounds.
    pub(crate) interval: Duration,
}

impl PopularityRefresher {
    /// Goes round until the node ends.
    pub(crate) async fn run(self, supervisor: Supervisor) -> Result<()> {
        while !supervisor.is_cancelled() {
            let items: Vec<LocalItemReplica> = self.replicas.all().into_iter().filter_map(as_item_replica).collect();
            if !items.is_empty() {
                let now_ms = self.clock.now_ms();
                items.iter().for_each(|(_, role)| role.serving.advance_to(now_ms));
                let from: Vec<ShardId> =
                    self.cluster_metadata.borrow().shards_in_keyspace(Keyspace::Users).map(|shard| shard.id).collect();
                let is_heard = join_all(from.into_iter().map(|shard| self.fetch_counts(shard, &items))).await;
                items.iter().for_each(|(_, role)| role.serving.record_count_fetch_round(!is_heard.contains(&false)));
                join_all(items.iter().map(create_orphan_stubs)).await;
            }
            tokio::select! {
                () = tokio::time::sleep(self.interval) => {} // the interval
                () = self.wait_for_replica_without_counts() => {}
                () = supervisor.cancelled() => {}
            }
        }
        Ok(())
    }

    /// Waits until a replica here has no counts. One that was opened during a round or since must not wait an interval: in a new cluster nobody can answer for it.
    async fn wait_for_replica_without_counts(&self) {
        loop {
            tokio::time::sleep(INITIAL_POLL_INTERVAL).await; // between looks at the replicas
            if self
                .replicas
                .all()
                .into_iter()
                .filter_map(as_item_replica)
                .any(|(_, role)| !role.serving.has_popularity_counts())
            {
                return;
            }
        }
    }

    /// Hears what a user shard's users said; whether all of it was heard.
    async fn fetch_counts(&self, from: ShardId, items: &[LocalItemReplica]) -> bool {
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        loop {
            let known = items.iter().flat_map(|(_, role)| role.serving.received_count_digests(from)).collect();
            let told = match self.gateway.fetch_popularity_counts(from, known, deadline).await {
                Ok(parts) if parts.is_empty() => return true,
                Ok(parts) => parts.into_iter().try_for_each(|part| {
                    let whose = items.iter().find(|(_, role)| role.serving.has_virtual_worker(part.virtual_worker));
                    whose.map_or(Ok(()), |(_, role)| role.serving.merge_counts(from, part))
                }),
                Err(error) => Err(error),
            };
            if let Err(error) = told {
                tracing::debug!(shard = %from, %error, "what its users like is not known; asking again");
                return false;
            }
        }
    }
}

fn as_item_replica(hosted: Arc<LocalReplica>) -> Option<LocalItemReplica> {
    let ReplicaState::Items(role) = &hosted.state else { return None };
    let role = role.clone();
    Some((hosted, role))
}

/// Makes records for items that have events and none: the gateway that took the first event may have died before it did.
async fn create_orphan_stubs((hosted, role): &LocalItemReplica) {
    let item_ids = role.serving.orphan_items(MAX_STUBS_PER_ROUND);
    if item_ids.is_empty() || !hosted.group.status().is_leader() {
        return;
    }
    let command = ItemCommand::CreateStubs { tenant: TenantId::default(), item_ids };
    if let Err(error) = hosted.propose(codec::encode(&command), Deadline::after(REQUEST_TIMEOUT)).await {
        tracing::debug!(shard = %hosted.shard_id, %error, "items that have events still have no record; trying again");
    }
}
