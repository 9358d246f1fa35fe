//! Whether this node is ready for requests, as probes and health watches report it.

use super::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::shard::ShardRequest;
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::command::ItemCommand;
use docent_types::placement::NodeState;
use docent_types::{Error, Keyspace, NodeId, Result, ShardId, UserId};
use futures::future::BoxFuture;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Timeout for discovering unknown leaders.
const LEADER_PROBE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The node's health, as published to watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GatewayServingState {
    #[default]
    NotServing,
    Serving,
    /// The port is closing, and open-ended streams must end. This state is final.
    Stopped,
}

impl Gateway {
    /// Returns why this node should get no requests, or `None` if it is ready. Shards on other nodes do not
    /// count, because one broken shard would then take all nodes out of the load balancer.
    pub fn not_ready_reason(&self) -> Option<String> {
        if self.is_draining() {
            return Some("draining".to_owned());
        }
        let reason = self.local_not_ready_reason().or_else(|| self.metadata_view().err().map(|error| error.message));
        reason.map(|reason| format!("not ready: {reason}"))
    }

    /// Searches for all unknown leaders of the collection, and returns whether every shard has one.
    pub fn discover_all_leaders(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Ok(view) = self.metadata_view() else { return false };
            let leaderless_shards = view.collection.shards.keys().filter(|shard| self.known_leader(**shard).is_none());
            let results = join_all(leaderless_shards.map(|shard| self.find_leader(*shard))).await;
            results.iter().all(|result| result.as_ref().err().is_none_or(Error::is_shard_retired))
        })
    }

    /// Returns the cached leader of any collection's shard. One on a node that is down is stale, even if no call has
    /// failed yet.
    pub fn known_leader(&self, shard: ShardId) -> Option<NodeId> {
        self.router().leaders.get(shard).filter(|leader| self.newest_metadata().is_node_alive(*leader))
    }

    /// Fills the leader cache by sending a request that only a leader serves. Item shards have no such read, so they
    /// get an empty write.
    async fn find_leader(&self, shard: ShardId) -> Result<()> {
        let request = match shard.keyspace {
            Keyspace::Users => {
                let user_id = UserId::new(
                    self.context.pseudonym_keys.stored.cipher().pseudonymize(IdKind::User, "docent-probe")?,
                )?;
                ShardRequest::GetUser { shard, user_id }
            }
            Keyspace::Items => {
                ShardRequest::WriteItems { shard, command: ItemCommand::CreateStubs { item_ids: Vec::new() } }
            }
        };
        let deadline = Deadline::after(LEADER_PROBE_TIMEOUT);
        self.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
        Ok(())
    }

    /// Makes the node report that it is not ready from now on. It continues to serve requests.
    pub fn drain(&self) {
        self.inner.is_draining.store(true, Ordering::Relaxed);
        self.refresh_health();
    }

    /// Records a human-readable reason why the node itself is not ready yet.
    pub fn set_local_not_ready_reason(&self, reason: Option<String>) {
        *self.inner.local_not_ready_reason.lock() = reason;
        self.refresh_health();
    }

    /// Returns the reason last passed to [`Gateway::set_local_not_ready_reason`].
    pub fn local_not_ready_reason(&self) -> Option<String> {
        self.inner.local_not_ready_reason.lock().clone()
    }

    /// Returns whether [`Gateway::drain`] was called.
    pub fn is_draining(&self) -> bool {
        self.inner.is_draining.load(Ordering::Relaxed)
    }

    /// Recomputes the node's health, and wakes the watches if it has changed.
    ///
    /// A change of the cluster metadata takes effect at the node's next call of
    /// [`Gateway::set_local_not_ready_reason`].
    pub fn refresh_health(&self) {
        self.inner.serving_state.send_if_modified(|state| {
            let new_state =
                if self.is_serving() { GatewayServingState::Serving } else { GatewayServingState::NotServing };
            if *state == GatewayServingState::Stopped || *state == new_state {
                return false;
            }
            *state = new_state;
            true
        });
    }

    fn is_serving(&self) -> bool {
        let Ok(view) = self.metadata_view() else { return false };
        let local_node = view.cluster_metadata.nodes.get(&self.router().local_node_id);
        local_node.is_none_or(|node| node.state == NodeState::Active)
            && !self.is_draining()
            && self.local_not_ready_reason().is_none()
    }
}
