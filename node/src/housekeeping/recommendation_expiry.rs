//! Removes expired stored recommendations from the shards that this node leads.

use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use crate::replicas::long_reads::read_blocking_at_leader;
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_shard::recommendation_store;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Keyspace, Result, TenantId, codec};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The time between sweeps for expired recommendations. Readers ignore them in the meantime.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// Timeout for one step of a removal.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the work of one log entry: applying it reads up to 10,000 impressions for each user.
const MAX_USERS_PER_PROPOSAL: usize = 20;

/// The task that removes expired recommendations from the shards that this node leads. If the schema disables the
/// store, it removes all of them.
pub(crate) struct RecommendationExpiry {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) threads: BlockingExecutor,
}

impl RecommendationExpiry {
    /// Removes expired recommendations at intervals, and as soon as the retention period changes.
    pub(crate) async fn run(mut self) -> Result<()> {
        let mut known_days = retention_days(&self.cluster_metadata.borrow());
        loop {
            let retention_changed = self.cluster_metadata.wait_for(|metadata| retention_days(metadata) != known_days);
            let is_node_stopping = matches!(tokio::time::timeout(EXPIRY_INTERVAL, retention_changed).await, Ok(Err(_)));
            if is_node_stopping {
                return Ok(());
            }
            known_days = retention_days(&self.cluster_metadata.borrow());
            for replica in self.replicas.owning_slots() {
                if replica.shard_id.keyspace == Keyspace::Users
                    && replica.group.status().is_leader()
                    && let Err(error) = self.expire_shard(&replica).await
                {
                    tracing::debug!(shard = %replica.shard_id, %error, "could not remove expired recommendations");
                }
            }
        }
    }

    async fn expire_shard(&self, replica: &LocalReplica) -> Result<()> {
        let now_ms = self.clock.now_ms();
        let slots = replica.slots;
        let schema = self.cluster_metadata.borrow().collection.schema.clone();
        let before_ms = schema.recommendations.as_ref().map_or(now_ms, |settings| settings.retention_start_ms(now_ms));
        let due_users = read_blocking_at_leader(replica, self.threads, Deadline::after(STEP_TIMEOUT), move |view| {
            recommendation_store::users_due_for_expiry(view, &TenantId::default(), slots, before_ms, schema.revision)
        })
        .await?;

        for user_ids in due_users.chunks(MAX_USERS_PER_PROPOSAL) {
            let command = UserCommand::ExpireRecommendations {
                tenant: TenantId::default(),
                user_ids: user_ids.to_vec(),
                before_ms,
            };
            let (_, outcome) = replica.propose(codec::encode(&command), Deadline::after(STEP_TIMEOUT)).await?;
            if let UserOutcome::Deleted(expired_count) = codec::decode("a write's outcome", &outcome)? {
                metrics::counter!("docent_recommendations_expired_total").increment(expired_count);
            }
        }
        Ok(())
    }
}

/// Returns the retention period, or `None` if the store is disabled.
fn retention_days(cluster_metadata: &ClusterMetadata) -> Option<u32> {
    cluster_metadata.collection.schema.recommendations.as_ref().map(|settings| settings.keep_days)
}
