//! Decides whether this node is ready for requests.
//!
//! A node first becomes ready when every voter assigned to it is open, has caught up, and can serve the live model. A
//! rolling restart stops the next node at that point, so reporting ready too early could leave a group of three without
//! a quorum. From then on the node is not ready only while it is cut off: none of its replicas has heard from a
//! leader for `serving.refuse_after_ms`.
//!
//! A node that has replaced itself has no replicas at first. For the same reason, it also waits until those of its
//! predecessor have been rebuilt.
//!
//! One collection must not take all nodes out of the load balancer. While another one can be served, the node therefore
//! stays ready, and at startup it does not wait for long for a collection that is broken, dropped or being restored.

use crate::housekeeping::purge::PurgeReadiness;
use crate::membership::coordinators::StagedModelsReceiver;
use crate::replicas::local_collection::LocalCollections;
use crate::replicas::local_replica::{LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_rpc::HttpEndpoints;
use docent_types::collection::CollectionState;
use docent_types::metadata::{ClusterMetadata, ShardPlacement};
use docent_types::placement::NodeState;
use docent_types::{NodeId, Result, ShardId};
use futures::FutureExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval between checks until the node is ready for the first time.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a starting node waits for blocked collections once all others are ready. It outlasts several elections.
const BLOCKED_COLLECTION_WAIT: Duration = Duration::from_secs(15);
/// The interval between later checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Builds the probes of the internal port. They report the same as those of the query port, but need no TLS.
pub(crate) fn probe_endpoints(gateway: Gateway) -> HttpEndpoints {
    let not_ready_reason = move || {
        let gateway = gateway.clone();
        // The reason describes the cluster, so it is not shown to a caller without a key.
        async move { gateway.not_ready_reason().map(|_| "the query port's /readyz gives the reason") }.boxed()
    };
    HttpEndpoints { not_ready_reason: Arc::new(not_ready_reason), metrics: None }
}

/// The task that keeps the gateway's readiness up to date.
pub(crate) struct ReadinessMonitor {
    pub(crate) node: NodeId,
    /// The setting `name`.
    pub(crate) name: Option<String>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) collections: Arc<LocalCollections>,
    pub(crate) staged: StagedModelsReceiver,
    pub(crate) gateway: Gateway,
    /// A node that missed a purge is not ready until it has purged.
    pub(crate) purge: PurgeReadiness,
    /// A replica counts as caught up if it had all of its leader's committed entries this recently.
    pub(crate) max_lag_ms: u64,
    /// A replica without contact to a leader stops serving after this long.
    pub(crate) refuse_after_ms: u64,
}

impl ReadinessMonitor {
    /// Tells the gateway why the node is not ready, or that it is, for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        let mut last_progress_at = Instant::now();
        let mut has_been_ready = false;
        let mut is_ready = false;
        loop {
            let cluster_metadata = self.cluster_metadata.borrow().clone();
            let reason = if has_been_ready {
                self.cut_off_reason()
            } else {
                self.not_ready_reason(&cluster_metadata, &mut last_progress_at)
            };
            match &reason {
                None if !is_ready => tracing::info!("this node is ready: all of its replicas have caught up"),
                Some(reason) if is_ready => tracing::info!(reason, "this node is no longer ready"),
                _ => {}
            }
            is_ready = reason.is_none();
            has_been_ready |= is_ready;
            self.gateway.set_local_not_ready_reason(reason);
            tokio::time::sleep(if has_been_ready { POLL_INTERVAL } else { STARTUP_POLL_INTERVAL }).await;
        }
    }

    /// Names a shard without a leader, if no replica on this node is in contact with one.
    fn cut_off_reason(&self) -> Option<String> {
        let replicas = self.replicas.owning_slots();
        let contacts = replicas
            .iter()
            .filter_map(|replica| Some((replica.group.millis_since_leader_contact()?, replica.shard_id)));
        let (elapsed_ms, shard) = contacts.min()?;
        if elapsed_ms <= self.refuse_after_ms {
            return None;
        }
        let seconds = elapsed_ms / 1_000;
        Some(format!("shard {shard} has had no leader for {seconds} s, nor has any other, as seen from this node"))
    }

    /// Returns the first reason why the node has not finished starting. `last_progress_at` is the last time at
    /// which it waited for something that is likely to end.
    fn not_ready_reason(&self, cluster_metadata: &ClusterMetadata, last_progress_at: &mut Instant) -> Option<String> {
        // In metadata from before this node's join, it has neither replicas nor a predecessor.
        if !cluster_metadata.nodes.contains_key(&self.node) {
            return Some("the cluster metadata does not list this node yet".to_owned());
        }
        if cluster_metadata.shards().next().is_none() {
            return Some("the shards have not been placed yet".to_owned());
        }
        let mut is_any_ready = false;
        let mut blocked_reason = None;
        for collection in cluster_metadata.collections.iter() {
            match self.collection_not_ready_reason(cluster_metadata, collection) {
                None => is_any_ready |= collection.dropped.is_none(),
                Some(reason) if self.is_blocked(cluster_metadata, collection) => blocked_reason = Some(reason),
                Some(reason) => {
                    *last_progress_at = Instant::now();
                    return Some(reason);
                }
            }
        }
        let may_skip_blocked = is_any_ready && last_progress_at.elapsed() > BLOCKED_COLLECTION_WAIT;
        blocked_reason.filter(|_| !may_skip_blocked).or_else(|| self.purge.not_ready_reason(cluster_metadata))
    }

    fn collection_not_ready_reason(
        &self,
        cluster_metadata: &ClusterMetadata,
        collection: &CollectionState,
    ) -> Option<String> {
        // No quorum needs a serving replica, and until it has caught up the voters respond in its place.
        let has_local_voter =
            |shard: &&ShardPlacement| shard.voters_and_move_target().any(|replica| replica.node == self.node);
        let local_shards: Vec<ShardId> =
            collection.shards.values().filter(has_local_voter).map(|shard| shard.id).collect();
        local_shards
            .iter()
            .find_map(|shard| self.replica_not_ready_reason(*shard))
            .or_else(|| self.predecessor_not_ready_reason(cluster_metadata, collection))
            .or_else(|| self.model_not_ready_reason(collection, &local_shards))
    }

    /// Returns true if a collection may not become ready without an operator, or is not meant to serve.
    fn is_blocked(&self, cluster_metadata: &ClusterMetadata, collection: &CollectionState) -> bool {
        let lacks_majority = collection.shards.values().any(|shard| {
            let alive = shard.replicas.iter().filter(|replica| cluster_metadata.is_node_alive(replica.node));
            2 * alive.count() <= shard.replicas.len()
        });
        let replicas = self.replicas.owning_slots_in(collection.id);
        let lacks_leader = replicas.iter().any(|replica| replica.is_voter() && replica.group.status().leader.is_none());
        let local = self.collections.get(collection.id);
        let cannot_stage = local.is_ok_and(|local| local.is_staging_blocked.load(Ordering::Relaxed));
        collection.dropped.is_some()
            || collection.is_restore_pending()
            || lacks_majority
            || lacks_leader
            || cannot_stage
    }

    /// Names a shard that still has a replica on a removed node with this node's name.
    fn predecessor_not_ready_reason(
        &self,
        cluster_metadata: &ClusterMetadata,
        collection: &CollectionState,
    ) -> Option<String> {
        let name = self.name.as_ref()?;
        for member in cluster_metadata.nodes.values() {
            let is_predecessor = member.state == NodeState::Removed && member.name.as_ref() == Some(name);
            if is_predecessor && let Some(shard) = collection.shards.values().find(|shard| shard.is_on_node(member.id))
            {
                return Some(format!(
                    "this node replaces node {}, whose replica of shard {} has not been rebuilt yet",
                    member.id, shard.id
                ));
            }
        }
        None
    }

    fn replica_not_ready_reason(&self, shard: ShardId) -> Option<String> {
        let Ok(replica) = self.replicas.get(shard) else {
            return Some(match self.replicas.lost_replica(shard) {
                Some(replica_id) => format!("replica {replica_id} of shard {shard} is lost and is being recreated"),
                None => format!("the replica of shard {shard} is not open yet"),
            });
        };
        if replica.group.staleness_ms().is_none_or(|elapsed_ms| elapsed_ms > self.max_lag_ms) {
            return Some(format!("the replica of shard {shard} has not caught up with its leader yet"));
        }
        if let ReplicaState::Items(items) = &replica.state
            && !items.serving.has_popularity_counts()
        {
            return Some(format!("shard {shard} has not received its popularity counts yet"));
        }
        None
    }

    /// Names a shard that has not staged a served version. Versions that failed to load here are skipped: they would
    /// never become ready, and the coordinator has been told.
    fn model_not_ready_reason(&self, collection: &CollectionState, local_shards: &[ShardId]) -> Option<String> {
        let staged = self.staged.borrow().get(&collection.id).cloned().unwrap_or_default();
        for version in collection.serving_versions() {
            if staged.failed_versions.contains_key(&version) {
                continue;
            }
            let ready_shards = staged.ready_shards.get(&version);
            if let Some(shard) =
                local_shards.iter().find(|shard| ready_shards.is_none_or(|ready| !ready.contains(shard)))
            {
                return Some(format!("shard {shard} has not staged model version {version} yet"));
            }
        }
        None
    }
}
