//! Decides whether this node is ready for requests.
//!
//! A node first becomes ready when every replica assigned to it is open, has caught up, and can serve the live model. A
//! rolling restart stops the next node at that point, so reporting ready too early could leave a group of three without
//! a quorum. From then on the node is not ready only while one of its shards has had no leader for
//! `serving.refuse_after_ms`.
//!
//! A node that has replaced itself has no replicas at first. For the same reason, it also waits until those of its
//! predecessor have been rebuilt.

use crate::housekeeping::purge::PurgeReadiness;
use crate::membership::coordinators::StagedModelsReceiver;
use crate::replicas::local_replica::{LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_rpc::HttpEndpoints;
use docent_types::metadata::ClusterMetadata;
use docent_types::placement::NodeState;
use docent_types::{NodeId, Result, ShardId};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval between checks until the node is ready for the first time.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between later checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Builds the probes of the internal port. They report the same as those of the query port, but need no TLS.
pub(crate) fn probe_endpoints(gateway: Gateway) -> HttpEndpoints {
    let not_ready_reason = move || {
        let gateway = gateway.clone();
        // The reason describes the cluster, so it is not shown to a caller without a key.
        async move { gateway.not_ready_reason().await.map(|_| "the query port's /readyz gives the reason") }.boxed()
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
        let mut has_been_ready = false;
        let mut is_ready = false;
        loop {
            let cluster_metadata = self.cluster_metadata.borrow().clone();
            let reason =
                if has_been_ready { self.leaderless_reason() } else { self.not_ready_reason(&cluster_metadata) };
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

    /// Names a shard that has no leader, or whose local replica is partitioned from the leader.
    fn leaderless_reason(&self) -> Option<String> {
        for replica in self.replicas.owning_slots() {
            if let Some(elapsed_ms) = replica.group.millis_since_leader_contact()
                && elapsed_ms > self.refuse_after_ms
            {
                let shard = replica.shard_id;
                let seconds = elapsed_ms / 1_000;
                return Some(format!("shard {shard} has had no leader for {seconds} s, as seen from this node"));
            }
        }
        None
    }

    /// Returns the first reason why the node has not finished starting.
    fn not_ready_reason(&self, cluster_metadata: &ClusterMetadata) -> Option<String> {
        // In metadata from before this node's join, it has neither replicas nor a predecessor.
        if !cluster_metadata.nodes.contains_key(&self.node) {
            return Some("the cluster metadata does not list this node yet".to_owned());
        }
        let local_shards: Vec<ShardId> = cluster_metadata
            .collection
            .shards
            .values()
            .filter(|shard| shard.is_on_node(self.node))
            .map(|shard| shard.id)
            .collect();
        local_shards
            .iter()
            .find_map(|shard| self.replica_not_ready_reason(*shard))
            .or_else(|| self.predecessor_not_ready_reason(cluster_metadata))
            .or_else(|| self.model_not_ready_reason(cluster_metadata, &local_shards))
            .or_else(|| self.purge.not_ready_reason(cluster_metadata))
    }

    /// Names a shard that still has a replica on a removed node with this node's name.
    fn predecessor_not_ready_reason(&self, cluster_metadata: &ClusterMetadata) -> Option<String> {
        let name = self.name.as_ref()?;
        for member in cluster_metadata.nodes.values() {
            let is_predecessor = member.state == NodeState::Removed && member.name.as_ref() == Some(name);
            if is_predecessor
                && let Some(shard) =
                    cluster_metadata.collection.shards.values().find(|shard| shard.is_on_node(member.id))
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
        if replica.group.millis_since_leader_contact().is_none_or(|elapsed_ms| elapsed_ms > self.max_lag_ms) {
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
    fn model_not_ready_reason(&self, cluster_metadata: &ClusterMetadata, local_shards: &[ShardId]) -> Option<String> {
        let staged = self.staged.borrow();
        for version in cluster_metadata.serving_versions() {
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
