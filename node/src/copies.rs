//! Whether this node's directory is an old copy of itself: a snapshot of its machine was restored, or the directory was copied back.
//!
//! Such a copy has forgotten entries and votes that others count on. The leaders know how far each replica had acknowledged, and the
//! coordinators know it from them: so a node asks before it opens a replica. What is outdated is lost and made anew under another id.

use crate::membership::Coordinators;
use crate::shards::Shards;
use docent_proto::internal::coordinator::{Request, Response};
use docent_raft::Host;
use docent_runtime::Deadline;
use docent_types::{NodeId, ShardId};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for one request.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// Maximum wait for a new leader of a shard that this node led last: two elections.
const SETTLE_WITHIN: Duration = Duration::from_secs(6);
/// Pause between questions.
const PAUSE: Duration = Duration::from_millis(250);

/// Enters the replicas that are outdated as lost. Without an answer everything is opened as it is: the shards go on without coordinators.
pub(crate) async fn lose_outdated(node: NodeId, host: &Host, shards: &Arc<Shards>, coordinators: &Coordinators) {
    let logs = host.logs().into_iter().filter_map(|(group, last)| Some((ShardId::from_group(group)?, last)));
    let logs: Vec<(ShardId, u64)> = logs.collect();
    let request = Request::Return { node, logs: logs.clone() };
    let until = Deadline::after(SETTLE_WITHIN);
    loop {
        let is_open = match coordinators.call(&request, Deadline::after(ASK_WITHIN)).await {
            Ok(Response::Outdated { replicas, is_open }) => {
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
                    shards.lose(shard, replica, reason);
                }
                is_open
            }
            Ok(_) => false,
            Err(error) => {
                tracing::debug!(%error, "whether this node's directory is an old copy is not known");
                false
            }
        };
        if !is_open || until.is_over() {
            return;
        }
        tokio::time::sleep(PAUSE).await; // until the shards that this node led have another leader
    }
}
