//! The leader's side of the recommendation store: reads, and the removal of expired answers.

use crate::backup::ensure_not_restoring;
use crate::local_replica::{LocalReplica, LocalReplicas};
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_shard::recommendation_store::{self, UserRecommendationStore};
use docent_shard::{EventInterpretation, Interaction, StateView};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, TenantId, codec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Time between searches for expired answers. Readers ignore them in the meantime.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// Timeout for one step of a removal.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Users of one proposal: `apply` reads up to 10,000 impressions of each.
const MAX_USERS_PER_PROPOSAL: usize = 20;

/// The items that step back for a user. Reads nothing unless the schema declares fatigue.
pub(crate) fn fatigued_items(
    hosted: &LocalReplica,
    answers: UserRecommendationStore<'_>,
    liked: &[Interaction],
    EventInterpretation { schema, now_ms }: EventInterpretation<'_>,
) -> Result<BTreeMap<ItemId, u32>> {
    let Some(recording) = schema.recommendations.as_ref().filter(|recording| recording.fatigue > 0) else {
        return Ok(BTreeMap::new());
    };
    Ok(recommendation_store::fatigued_items(
        &answers.read_since(&*hosted.view()?, recording.retention_start_ms(now_ms))?,
        liked,
        recording.fatigue,
    ))
}

/// Runs a long read at the leader, off the serving thread. The deadline bounds only the read barrier.
pub(crate) async fn read_blocking_at_leader<T: Send + 'static>(
    hosted: &LocalReplica,
    threads: BlockingExecutor,
    deadline: Deadline,
    work: impl FnOnce(&dyn StateView) -> Result<T> + Send + 'static,
) -> Result<T> {
    ensure_not_restoring(hosted)?;
    let (view, _) = hosted.read_at_leader(deadline, |_| hosted.view()).await?;
    threads
        .run_blocking(move || work(&*view))
        .await
        .map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?
}

/// The task that removes expired answers from the shards that this node leads, or all of them once the store is off.
pub(crate) struct RecommendationExpiry {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) threads: BlockingExecutor,
}

impl RecommendationExpiry {
    /// Sweeps at intervals, and as soon as the retention changes.
    pub(crate) async fn run(mut self) -> Result<()> {
        let keep_days =
            |catalog: &ClusterMetadata| catalog.schema.recommendations.as_ref().map(|declared| declared.keep_days);
        let mut known = keep_days(&self.cluster_metadata.borrow());
        loop {
            let changed = self.cluster_metadata.wait_for(|catalog| keep_days(catalog) != known);
            if matches!(tokio::time::timeout(EXPIRY_INTERVAL, changed).await, Ok(Err(_))) {
                return Ok(());
            }
            known = keep_days(&self.cluster_metadata.borrow());
            for hosted in self.replicas.all() {
                if hosted.shard_id.keyspace == Keyspace::Users
                    && hosted.group.status().is_leader()
                    && let Err(error) = self.expire_shard(&hosted).await
                {
                    tracing::debug!(shard = %hosted.shard_id, %error, "expired answers wait for the next sweep");
                }
            }
        }
    }

    async fn expire_shard(&self, hosted: &LocalReplica) -> Result<()> {
        let (now_ms, slots) = (self.clock.now_ms(), hosted.slots);
        let schema = self.cluster_metadata.borrow().schema.clone();
        let before_ms =
            schema.recommendations.as_ref().map_or(now_ms, |recording| recording.retention_start_ms(now_ms));
        let find = move |view: &dyn StateView| {
            recommendation_store::users_due_for_expiry(view, &TenantId::default(), slots, before_ms, schema.revision)
        };
        for user_ids in read_blocking_at_leader(hosted, self.threads, Deadline::after(STEP_TIMEOUT), find)
            .await?
            .chunks(MAX_USERS_PER_PROPOSAL)
        {
            let command = UserCommand::ExpireRecommendations {
                tenant: TenantId::default(),
                user_ids: user_ids.to_vec(),
                before_ms,
            };
            let (_, outcome) = hosted.propose(codec::encode(&command), Deadline::after(STEP_TIMEOUT)).await?;
            if let UserOutcome::Deleted(answers) = codec::decode("a write's outcome", &outcome)? {
                metrics::counter!("docent_recommendations_expired_total").increment(answers);
            }
        }
        Ok(())
    }
}
