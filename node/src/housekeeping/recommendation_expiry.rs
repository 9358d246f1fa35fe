//! Removes expired stored recommendations from the shards that this node leads.

use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use crate::replicas::long_reads::read_blocking_at_leader;
use docent_gateway::Gateway;
use docent_gateway::data::retention::RetentionCheck;
use docent_runtime::{BlockingExecutor, Clock, Deadline, RecentAlerts};
use docent_shard::users::recommendation_store;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, Keyspace, Result, codec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// What the status calls this task if it keeps failing.
const TASK_NAME: &str = "deleting the expired lists";
/// The time between sweeps for expired recommendations. Readers ignore them in the meantime.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// Timeout for one step of a removal.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the work of one log entry: applying it reads up to 10,000 impressions for each user.
const MAX_USERS_PER_PROPOSAL: usize = 20;
/// For this long after the removal of `[recommendations]`, sweeps delete all earlier lists. The first sweep misses the
/// shards that have no leader.
const REMOVAL_RETRY_MS: i64 = 3_600_000;

/// The task that removes expired recommendations from the shards that this node leads. When the schema loses its
/// `[recommendations]` section, it removes all that were stored until then.
pub(crate) struct RecommendationExpiry {
    pub(crate) recent_alerts: RecentAlerts,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) gateway: Gateway,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) threads: BlockingExecutor,
}

impl RecommendationExpiry {
    /// Removes expired recommendations at intervals, and as soon as the retention period changes or a purge starts.
    pub(crate) async fn run(mut self) -> Result<()> {
        let mut known = retention_settings(&self.cluster_metadata.borrow());
        let mut sections_removed_ms: BTreeMap<CollectionId, i64> = BTreeMap::new();
        let mut full_sweep = Deadline::after(EXPIRY_INTERVAL);
        loop {
            let retention_changed = self.cluster_metadata.wait_for(|metadata| retention_settings(metadata) != known);
            let is_node_stopping =
                matches!(tokio::time::timeout(full_sweep.remaining(), retention_changed).await, Ok(Err(_)));
            if is_node_stopping {
                return Ok(());
            }
            let previous = std::mem::replace(&mut known, retention_settings(&self.cluster_metadata.borrow()));
            let is_full_sweep = full_sweep.has_passed();
            if is_full_sweep {
                full_sweep = Deadline::after(EXPIRY_INTERVAL);
            }
            sections_removed_ms.retain(|id, _| known.contains_key(id));
            let changed_ms = self.clock.now_ms();
            let confirmed_ms = RetentionCheck::new(&self.gateway).wait_for_cluster_time().await.confirmed_ms;
            for (id, settings) in &known {
                let earlier = previous.get(id).unwrap_or(settings);
                if earlier.is_declared && !settings.is_declared {
                    sections_removed_ms.insert(*id, changed_ms);
                }
                if is_full_sweep || earlier != settings {
                    self.expire_collection(*id, confirmed_ms, sections_removed_ms.get(id).copied()).await;
                }
            }
        }
    }

    async fn expire_collection(&self, id: CollectionId, confirmed_ms: i64, section_removed_ms: Option<i64>) {
        for replica in self.replicas.owning_slots_in(id) {
            let shard = replica.shard_id;
            if shard.keyspace != Keyspace::Users || !replica.group.is_leader() {
                continue;
            }
            match self.expire_shard(&replica, confirmed_ms, section_removed_ms).await {
                Ok(()) => self.recent_alerts.record_maintenance_success(TASK_NAME, shard),
                Err(error) => {
                    tracing::debug!(%shard, %error, "could not remove expired recommendations");
                    self.recent_alerts.record_maintenance_failure(TASK_NAME, shard, &error.message);
                }
            }
        }
    }

    async fn expire_shard(
        &self,
        replica: &LocalReplica,
        confirmed_ms: i64,
        section_removed_ms: Option<i64>,
    ) -> Result<()> {
        let now_ms = self.clock.now_ms();
        let slots = replica.slots;
        let metadata = self.cluster_metadata.borrow().clone();
        let collection = metadata.collections.require(replica.shard_id.collection)?;
        let schema = collection.schema.clone();
        let mut before_ms = schema.recommendation_retention_start_ms(confirmed_ms);
        if let Some(removed_ms) = section_removed_ms
            && schema.recommendations.is_none()
            && (0..REMOVAL_RETRY_MS).contains(&(now_ms - removed_ms))
        {
            before_ms = before_ms.max(removed_ms);
        }
        let due_users = read_blocking_at_leader(replica, self.threads, Deadline::after(STEP_TIMEOUT), move |view| {
            recommendation_store::users_due_for_expiry(view, slots, before_ms, schema.revision)
        })
        .await?;

        for user_ids in due_users.chunks(MAX_USERS_PER_PROPOSAL) {
            let command = UserCommand::ExpireRecommendations { user_ids: user_ids.to_vec(), before_ms };
            let (_, outcome) = replica.propose(codec::encode(&command), Deadline::after(STEP_TIMEOUT)).await?;
            if let UserOutcome::Deleted(expired_count) = codec::decode("a write's outcome", &outcome)? {
                metrics::counter!("docent_recommendations_expired_total").increment(expired_count);
            }
        }
        Ok(())
    }
}

/// The settings on whose change a sweep starts at once.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RetentionSettings {
    keep_days: u32,
    /// True if the schema has a `[recommendations]` section.
    is_declared: bool,
    latest_purge: u64,
}

fn retention_settings(cluster_metadata: &ClusterMetadata) -> BTreeMap<CollectionId, RetentionSettings> {
    let settings = cluster_metadata.collections.iter().map(|collection| {
        let keep_days = collection.schema.recommendation_keep_days();
        let is_declared = collection.schema.recommendations.is_some();
        (collection.id, RetentionSettings { keep_days, is_declared, latest_purge: cluster_metadata.purges.latest })
    });
    settings.collect()
}
