//! Readiness: every replica that the catalog places here is open, has caught up, and can serve the live model.
//!
//! A rolling restart stops the next node as soon as this one is ready: a group of three would be without a quorum if its replica here
//! were still behind. Later a node is not ready while one of its shards has had no leader for as long as its replica refuses to answer:
//! that shard takes no writes.

use crate::local_replica::{LocalReplicas, ReplicaState};
use crate::membership::StagedModelsReceiver;
use docent_gateway::Gateway;
use docent_types::metadata::ClusterMetadata;
use docent_types::{NodeId, Result, ShardId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Between two looks, until the node is ready for the first time, and after.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];

/// Looks at one node.
pub(crate) struct ReadinessMonitor {
    pub(crate) node: NodeId,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) staged: StagedModelsReceiver,
    pub(crate) gateway: Gateway,
    /// A replica is caught up if it had everything of its leader so lately.
    pub(crate) max_lag_ms: u64,
    /// After that a replica without a leader refuses to answer.
    pub(crate) refuse_after_ms: u64,
}

impl ReadinessMonitor {
    /// Tells the gateway what is lacking, for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        let (mut was_ready, mut is_ready) = (false, false);
        loop {
            let catalog = self.cluster_metadata.borrow().clone();
            let lack = if was_ready { self.leaderless_reason() } else { self.not_ready_reason(&catalog) };
            match (&lack, is_ready) {
                (None, false) => tracing::info!("everything placed on this node is caught up"),
                (Some(lack), true) => tracing::info!(lack, "this node is not ready any more"),
                _ => {}
            }
            is_ready = lack.is_none();
            was_ready |= is_ready;
            self.gateway.set_local_not_ready_reason(lack);
            tokio::time::sleep(POLL_INTERVALS[usize::from(was_ready)]).await; // until the next look
        }
    }

    /// A shard of this node that takes no writes, or whose replica here is cut off from those that do.
    fn leaderless_reason(&self) -> Option<String> {
        self.replicas.all().into_iter().find_map(|hosted| {
            let ms = hosted.group.millis_since_leader_contact().filter(|ms| *ms > self.refuse_after_ms)?;
            let shard = hosted.shard_id;
            Some(format!(
                "shard {shard} has had no leader here for {} s: through this node it takes no writes",
                ms / 1_000
            ))
        })
    }

    fn not_ready_reason(&self, catalog: &ClusterMetadata) -> Option<String> {
        let placed: Vec<ShardId> =
            catalog.shards.values().filter(|shard| shard.is_on_node(self.node)).map(|shard| shard.id).collect();
        placed
            .iter()
            .find_map(|shard| self.replica_not_ready_reason(*shard))
            .or_else(|| self.model_not_ready_reason(catalog, &placed))
    }

    fn replica_not_ready_reason(&self, shard: ShardId) -> Option<String> {
        let Ok(hosted) = self.replicas.get(shard) else {
            return Some(match self.replicas.lost_replica(shard) {
                Some(replica) => format!("replica {replica} of shard {shard} is lost and is being made anew"),
                None => format!("the replica of shard {shard} is not open yet"),
            });
        };
        match hosted.group.millis_since_leader_contact() {
            Some(ms) if ms <= self.max_lag_ms => match &hosted.state {
                ReplicaState::Items(items) if !items.serving.has_popularity_counts() => {
                    Some(format!("what is popular in shard {shard} is still being counted"))
                }
                _ => None,
            },
            _ => Some(format!("the replica of shard {shard} has not caught up with its leader yet")),
        }
    }

    /// A version that this node has refused will never be here; the coordinator knows.
    fn model_not_ready_reason(&self, catalog: &ClusterMetadata, placed: &[ShardId]) -> Option<String> {
        let staged = self.staged.borrow();
        catalog.serving_versions().filter(|version| !staged.failed_versions.contains_key(version)).find_map(|version| {
            let ready = staged.ready_shards.get(&version);
            let lacking = placed.iter().find(|shard| ready.is_none_or(|ready| !ready.contains(shard)));
            lacking.map(|shard| format!("shard {shard} cannot answer with model version {version} yet"))
        })
    }
}
