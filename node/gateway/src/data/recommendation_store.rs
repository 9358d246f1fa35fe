//! Writes served recommendations to their users' shards, and reads them back.
//!
//! A response never waits for the write. Recommendations are queued and written in batches, and are dropped and counted
//! if the shards cannot keep up.

use crate::gateway::Gateway;

use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use crate::routing::splits::WrittenProposal;
use docent_api::operations::Operation;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::UserCommand;
use docent_types::limits::MAX_STORED_RECOMMENDATIONS;
use docent_types::merge::MergeLink;
use docent_types::recommendation_store::{RecommendationWithEvents, StoredRecommendation};
use docent_types::{Error, ErrorKind, Keyspace, Result, ShardId, TenantId, UserId};
use futures::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum total of the items in recommendations that are queued or being written: about 30 MB with the longest ids.
const MAX_QUEUED_ITEMS: usize = 100_000;
/// The limit for one shard, so that a shard without a leader cannot fill the whole queue.
const MAX_QUEUED_ITEMS_PER_SHARD: usize = MAX_QUEUED_ITEMS / 4;
/// How long to wait for a batch to fill. It limits a node to ten batches a second for each shard.
const LINGER: Duration = Duration::from_millis(100);
/// Number of recommendations in a history if the request has no `n`.
const DEFAULT_HISTORY_LENGTH: u32 = 20;

type OutboxDestination = (TenantId, ShardId);
type RecommendationBatch = Vec<(UserId, StoredRecommendation)>;

/// The bounded queue of recommendations that wait to be written to their users' shards.
#[derive(Default)]
pub(crate) struct RecommendationOutbox {
    state: Mutex<OutboxState>,
    not_empty: Notify,
}

#[derive(Default)]
struct OutboxState {
    queued: BTreeMap<OutboxDestination, RecommendationBatch>,
    /// Includes the items of batches that are being written.
    item_counts: BTreeMap<OutboxDestination, usize>,
}

impl RecommendationOutbox {
    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        self.state.lock()
    }

    /// Queues a non-empty recommendation. Returns false if the queue is full.
    pub(crate) fn push(
        &self,
        destination: OutboxDestination,
        user_id: UserId,
        recommendation: StoredRecommendation,
    ) -> bool {
        let mut state = self.lock();
        let total_capacity = MAX_QUEUED_ITEMS - state.item_counts.values().sum::<usize>();
        let shard_item_count = state.item_counts.entry(destination.clone()).or_default();
        let shard_capacity = MAX_QUEUED_ITEMS_PER_SHARD - *shard_item_count;
        if recommendation.items.len() > total_capacity.min(shard_capacity) {
            return false;
        }

        *shard_item_count += recommendation.items.len();
        state.queued.entry(destination).or_default().push((user_id, recommendation));
        self.not_empty.notify_one();
        true
    }

    async fn take_batches(&self) -> BTreeMap<OutboxDestination, RecommendationBatch> {
        self.not_empty.notified().await;
        tokio::time::sleep(LINGER).await; // Lets the batches fill.
        std::mem::take(&mut self.lock().queued)
    }
}

pub(crate) fn count_dropped(reason: &'static str, count: u64) {
    metrics::counter!("docent_recommendations_dropped_total", "reason" => reason).increment(count);
}

pub(crate) fn store_disabled_error() -> Error {
    let advice = "add [recommendations] with keep_days to the schema";
    Error::new(ErrorKind::Conflict, format!("the recommendation store is off; {advice}"))
}

impl Gateway {
    /// Writes queued recommendations for the life of the node. Batches are written concurrently, so a shard without a
    /// leader delays no other.
    pub async fn run_recommendation_writer(self) -> Result<()> {
        let batches =
            stream::repeat(()).then(|()| self.inner.recommendation_outbox.take_batches()).flat_map(stream::iter);
        batches
            .for_each_concurrent(None, |(destination, recommendations)| {
                self.write_recommendation_batch(destination, recommendations)
            })
            .await;
        Ok(())
    }

    async fn write_recommendation_batch(&self, destination: OutboxDestination, recommendations: RecommendationBatch) {
        let count = recommendations.len() as u64;
        let item_count: usize = recommendations.iter().map(|(_, recommendation)| recommendation.items.len()).sum();
        let (tenant, _) = &destination;
        match self.store_recommendations(tenant, recommendations, self.write_deadline()).await {
            Ok(()) => metrics::counter!("docent_recommendations_written_total").increment(count),
            Err(error) => {
                tracing::debug!(%error, "could not store recommendations");
                count_dropped("write_failed", count);
            }
        }
        self.inner
            .recommendation_outbox
            .lock()
            .item_counts
            .entry(destination)
            .and_modify(|queued_count| *queued_count -= item_count);
    }

    async fn store_recommendations(
        &self,
        tenant: &TenantId,
        recommendations: RecommendationBatch,
        deadline: Deadline,
    ) -> Result<()> {
        let schema_revision = self.current_schema().revision;
        let write = |shard, recommendations| async move {
            let command =
                UserCommand::StoreRecommendations { tenant: tenant.clone(), recommendations, schema_revision };
            let request = ShardRequest::WriteUsers { shard, command };
            self.inner.router.call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
            Ok(WrittenProposal::whole(()))
        };
        self.write_in_proposals(Keyspace::Users, recommendations, |(user_id, _)| user_id.as_str(), write)
            .await
            .map(drop)
    }

    /// Returns a user's `n` newest stored recommendations with their attributed events. For an alias, it returns those
    /// of the account. An unknown user has none.
    ///
    /// # Errors
    /// `Invalid` unless `n` is 1 to 100; `Conflict` if the store is off; any error from the shard.
    pub async fn recommendation_history(
        &self,
        user_id: UserId,
        n: Option<u32>,
    ) -> Result<Vec<RecommendationWithEvents>> {
        let work = async {
            let n = n.unwrap_or(DEFAULT_HISTORY_LENGTH);
            if !(1..=MAX_STORED_RECOMMENDATIONS).contains(&n) {
                return Err(Error::invalid("n", format!("n must be 1 to {MAX_STORED_RECOMMENDATIONS}")));
            }
            let since_ms = self.retention_horizon_ms().ok_or_else(store_disabled_error)?;
            let deadline = self.query_deadline(0);
            let mut ids = self.id_translator();
            let user_id = ids.identify_user(user_id.as_str())?;

            // The history is read before the alias. In the other order, a merge between the two reads would hide it.
            let mut recommendations = self.read_stored_recommendations(&user_id, since_ms, n, deadline).await?;
            if recommendations.is_empty()
                && let Some(account) = self.read_user(&user_id, deadline).await?.and_then(|user| user.merged_into)
            {
                recommendations = self.read_stored_recommendations(&account, since_ms, n, deadline).await?;
            }
            ids.present_attributed_events(&mut recommendations)?;
            Ok(recommendations)
        };
        self.admit(Operation::GetRecommendationHistory, work).await
    }

    /// Returns the time before which stored recommendations have expired, or `None` if the store is off.
    pub(crate) fn retention_horizon_ms(&self) -> Option<i64> {
        Some(self.current_schema().recommendations.as_ref()?.retention_start_ms(self.inner.clock.now_ms()))
    }

    async fn read_stored_recommendations(
        &self,
        user_id: &UserId,
        since_ms: i64,
        n: u32,
        deadline: Deadline,
    ) -> Result<Vec<RecommendationWithEvents>> {
        let shard = self.metadata_view()?.user_shard(&self.tenant(), user_id)?;
        let request = ShardRequest::ListStoredRecommendations {
            shard,
            tenant: self.tenant(),
            user_id: user_id.clone(),
            since_ms,
            n,
        };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::StoredRecommendations(recommendations) => Ok(recommendations),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Copies a visitor's stored recommendations to the account, which now has the events that refer to them. It is
    /// idempotent.
    pub(crate) async fn copy_stored_recommendations(&self, link: &MergeLink, deadline: Deadline) -> Result<()> {
        let Some(since_ms) = self.retention_horizon_ms() else { return Ok(()) };
        let history =
            self.read_stored_recommendations(&link.visitor, since_ms, MAX_STORED_RECOMMENDATIONS, deadline).await?;
        let recommendations =
            history.into_iter().rev().map(|entry| (link.account.clone(), entry.recommendation)).collect();
        self.store_recommendations(&self.tenant(), recommendations, deadline).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::recommendation_store::Impression;
    use docent_types::{ItemId, Keyspace};

    #[tokio::test]
    async fn the_outbox_is_bounded_in_total_and_per_shard_until_batches_are_written() {
        let items = vec![Impression { item_id: ItemId::new("i").unwrap(), position: 1, probability: None }; 100];
        let answer = StoredRecommendation {
            recommendation_id: "r".into(),
            timestamp_ms: 0,
            version: 1,
            scenario: None,
            items,
            is_shown: true,
        };
        let outbox = RecommendationOutbox::default();
        let to = |index| (TenantId::default(), ShardId { keyspace: Keyspace::Users, index });
        let push = |shard| outbox.push(to(shard), UserId::new("u").unwrap(), answer.clone());
        assert_eq!([0, 1, 2, 3, 4].map(|shard| (0..1_000).filter(|_| push(shard)).count()), [250, 250, 250, 250, 0]);
        assert_eq!(outbox.take_batches().await[&to(0)].len(), 250);
        assert!(!push(0));
    }
}
