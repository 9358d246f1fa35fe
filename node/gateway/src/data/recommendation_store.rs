//! Writes served recommendations to their users' shards, and reads them back.
//!
//! A response never waits for the write. Recommendations are queued and written in batches, and are dropped and counted
//! if the shards cannot keep up.

use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use crate::routing::splits::WrittenProposal;
use crate::state::outbox::{OutboxDestination, RecommendationBatch};
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::command::UserCommand;
use docent_types::limits::MAX_STORED_RECOMMENDATIONS;
use docent_types::merge::MergeLink;
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::{Error, ErrorKind, Keyspace, Result, TenantId, UserId};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

pub fn count_dropped(reason: &'static str, count: u64) {
    metrics::counter!("docent_recommendations_dropped_total", "reason" => reason).increment(count);
}

pub fn store_disabled_error() -> Error {
    let advice = "add [recommendations] with keep_days to the schema";
    Error::new(ErrorKind::Conflict, format!("the recommendation store is off; {advice}"))
}

/// Writes and reads stored recommendations.
#[derive(Clone, Copy)]
pub struct RecommendationStore<'a> {
    gateway: &'a Gateway,
}

impl<'a> RecommendationStore<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Writes queued recommendations for the life of the node. Batches are written concurrently, so a shard without a
    /// leader delays no other.
    pub fn run_recommendation_writer(self) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let batches = stream::repeat(())
                .then(|()| self.gateway.recommendation_outbox().take_batches())
                .flat_map(stream::iter);
            batches
                .for_each_concurrent(None, |(destination, recommendations)| {
                    self.write_recommendation_batch(destination, recommendations)
                })
                .await;
            Ok(())
        })
    }

    async fn write_recommendation_batch(self, destination: OutboxDestination, recommendations: RecommendationBatch) {
        let count = recommendations.len() as u64;
        let item_count: usize = recommendations.iter().map(|(_, recommendation)| recommendation.items.len()).sum();
        let (tenant, _) = &destination;
        match self.store_recommendations(tenant, recommendations, self.gateway.write_deadline()).await {
            Ok(()) => metrics::counter!("docent_recommendations_written_total").increment(count),
            Err(error) => {
                tracing::debug!(%error, "could not store recommendations");
                count_dropped("write_failed", count);
            }
        }
        self.gateway.recommendation_outbox().release(destination, item_count);
    }

    async fn store_recommendations(
        self,
        tenant: &TenantId,
        recommendations: RecommendationBatch,
        deadline: Deadline,
    ) -> Result<()> {
        let schema_revision = self.gateway.current_schema().revision;
        let write = |shard, recommendations| async move {
            let command =
                UserCommand::StoreRecommendations { tenant: tenant.clone(), recommendations, schema_revision };
            let request = ShardRequest::WriteUsers { shard, command };
            self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
            Ok(WrittenProposal::whole(()))
        };
        self.gateway
            .write_in_proposals(Keyspace::Users, recommendations, |(user_id, _)| user_id.as_str(), write)
            .await
            .map(drop)
    }

    /// Returns the time before which stored recommendations have expired, or `None` if the store is off.
    pub fn retention_horizon_ms(self) -> Option<i64> {
        Some(self.gateway.current_schema().recommendations.as_ref()?.retention_start_ms(self.gateway.clock().now_ms()))
    }

    pub fn read_stored_recommendations(
        self,
        user_id: &'a UserId,
        since_ms: i64,
        n: u32,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<RecommendationWithEvents>>> {
        Box::pin(async move {
            let shard = self.gateway.metadata_view()?.user_shard(&self.gateway.tenant(), user_id)?;
            let request = ShardRequest::ListStoredRecommendations {
                shard,
                tenant: self.gateway.tenant(),
                user_id: user_id.clone(),
                since_ms,
                n,
            };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::StoredRecommendations(recommendations) => Ok(recommendations),
                _ => Err(unexpected_shard_response(shard)),
            }
        })
    }

    /// Copies a visitor's stored recommendations to the account, which now has the events that refer to them. It is
    /// idempotent.
    pub(super) async fn copy_stored_recommendations(self, link: &MergeLink, deadline: Deadline) -> Result<()> {
        let Some(since_ms) = self.retention_horizon_ms() else { return Ok(()) };
        let history =
            self.read_stored_recommendations(&link.visitor, since_ms, MAX_STORED_RECOMMENDATIONS, deadline).await?;
        let recommendations =
            history.into_iter().rev().map(|entry| (link.account.clone(), entry.recommendation)).collect();
        self.store_recommendations(&self.gateway.tenant(), recommendations, deadline).await
    }
}
