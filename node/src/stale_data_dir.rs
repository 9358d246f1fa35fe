//! Whether this node's directory is an old copy of itself: a snapshot of its machine was restored, or the directory was copied back.
//!
//! Such a copy has forgotten entries and votes that others count on. The leaders know how far each replica had acknowledged, and the
//! coordinators know it from them: so a node asks before it opens a replica. What is outdated is lost and made anew under another id.

use crate::local_replica::LocalReplicas;
use crate::membership::RemoteCoordinators;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_raft::MultiRaft;
use docent_runtime::Deadline;
use docent_types::{NodeId, ShardId};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for a new leader of a shard that this node led last: two elections.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(6);
/// Pause between questions.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Enters the replicas that are outdated as lost. Without an answer everything is opened as it is: the shards go on without coordinators.
pub(crate) async fn mark_stale_replicas_lost(
    node: NodeId,
    host: &MultiRaft,
    shards: &Arc<LocalReplicas>,
    coordinators: &RemoteCoordinators,
) {
    let logs =
        host.last_log_indexes().into_iter().filter_map(|(group, last)| Some((ShardId::from_group(group)?, last)));
    let logs: Vec<(ShardId, u64)> = logs.collect();
    let request = CoordinatorRequest::CheckReplicaLogs { node, logs: logs.clone() };
    let until = Deadline::after(NEW_LEADER_TIMEOUT);
    loop {
        let is_open = match coordinators.call(&request, Deadline::after(REQUEST_TIMEOUT)).await {
            Ok(CoordinatorResponse::StaleReplicas { replicas, may_have_more: is_open }) => {
                for (shard, replica, had) in replicas {
                    let has = logs.iter().find(|(known, _)| *known == shard).map_or(0, |(_, last)| *last);
                    tracing::error!(
                        %shard,
                        %replica,
                        has,
                        had,
                        "this node's directory is an old copy or its journal is damaged: the replica lacks what it had acknowledged and is made anew"
                    );
                    let reason = format!("its log ends at {has}, and it once had all up to {had}: an old copy");
                    shards.mark_lost(shard, replica, reason);
                }
                is_open
            }
            Ok(_) => false,
            Err(error) => {
                tracing::debug!(%error, "whether this node's directory is an old copy is not known");
                false
            }
        };
        if !is_open || until.has_passed() {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await; // until the shards that this node led have another leader
    }
}
