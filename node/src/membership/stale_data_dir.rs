//! Detects a stale data directory, which results from restoring a VM snapshot or copying back an old directory.
//!
//! Such a directory lacks log entries and votes that other replicas rely on. Leaders report to the coordinators how far
//! each replica has acknowledged, so a starting node compares its logs with those indexes before it opens any replica.
//! A replica that has fallen back is marked as lost and recreated with a new id.

use crate::membership::coordinators::RemoteCoordinators;
use crate::replicas::local_replica::LocalReplicas;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_raft::MultiRaft;
use docent_runtime::Deadline;
use docent_types::{NodeId, ShardId};
use std::time::Duration;

/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait, about two elections, for a new leader of a shard that this node led last.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(6);
/// The pause between requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Marks as lost the replicas whose logs end before what they had acknowledged. If no coordinator responds, nothing is
/// marked, so that shards stay available without coordinators.
pub(crate) async fn mark_stale_replicas_lost(
    node: NodeId,
    multi_raft: &MultiRaft,
    replicas: &LocalReplicas,
    coordinators: &RemoteCoordinators,
) {
    let last_indexes: Vec<(ShardId, u64)> = multi_raft
        .last_log_indexes()
        .into_iter()
        .filter_map(|(group, last_index)| Some((ShardId::from_group(group)?, last_index)))
        .collect();
    let request = CoordinatorRequest::CheckReplicaLogs { node, logs: last_indexes.clone() };
    let deadline = Deadline::after(NEW_LEADER_TIMEOUT);
    loop {
        let response = match coordinators.call(&request, Deadline::after(REQUEST_TIMEOUT)).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(%error, "could not check whether the data directory is stale");
                return;
            }
        };
        let CoordinatorResponse::StaleReplicas { replicas: stale_replicas, may_have_more } = response else { return };
        for (shard, replica, acknowledged_index) in stale_replicas {
            let last_index = last_indexes.iter().find(|(id, _)| *id == shard).map_or(0, |(_, index)| *index);
            tracing::error!(
                %shard,
                %replica,
                last_index,
                acknowledged_index,
                "this node's directory is an old copy or its journal is corrupt: \
                 the replica lacks acknowledged entries and will be recreated"
            );
            let reason = format!("its log ends at index {last_index}, but it had acknowledged {acknowledged_index}");
            replicas.mark_lost(shard, replica, reason);
        }
        if !may_have_more || deadline.has_passed() {
            return;
        }
        // Shards that this node led can be checked only once they have a new leader.
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
