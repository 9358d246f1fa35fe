//! Merging a visitor into an account: the connection of [`protocol`] to the cluster.

#[cfg(test)]
mod model_check;
pub mod protocol;

use crate::data::recommendation_store::RecommendationStore;
use crate::data::retention::RetentionCheck;
use crate::data::users::{EventsPage, UserAccess};
use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, SnapshotStep, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::experiment::EnrollmentMerge;
use docent_types::guest::is_missing_account;
use docent_types::merge::{MergeActivity, MergeLink, MergeState};
use docent_types::order::ReplacedEvent;
use docent_types::packed_impressions::packed_record_id;
use docent_types::upgrade::Feature;
use docent_types::{EventId, Keyspace, Result, ShardId, UserId};
use protocol::UserShards;

/// Maximum number of events that are copied in one log entry. A page is also limited to 1 MiB.
const COPY_PAGE_EVENTS: u32 = 2_000;

/// The cluster's user shards, for one request.
pub struct ClusterUserShards<'a> {
    gateway: &'a Gateway,
    /// The timeout for all steps of a merge together. A gateway that was suspended must not send a step that is based
    /// on what it read long ago, because shards remember their decisions only for a limited number of log entries.
    deadline: Deadline,
}

impl ClusterUserShards<'_> {
    pub fn new(gateway: &Gateway, deadline: Deadline) -> ClusterUserShards<'_> {
        ClusterUserShards { gateway, deadline }
    }

    fn shard_for_user(&self, user_id: &UserId) -> Result<ShardId> {
        self.gateway.metadata_view()?.user_shard(user_id)
    }

    async fn call_leader(
        &self,
        shard: ShardId,
        request: ShardRequest,
        retry_policy: RetryPolicy,
    ) -> Result<ShardResponse> {
        self.gateway.router().call_leader(shard, &request, retry_policy, self.deadline).await
    }
}

impl UserShards for ClusterUserShards<'_> {
    fn all_shards(&self) -> Result<Vec<ShardId>> {
        Ok(self.gateway.metadata_view()?.shards(Keyspace::Users))
    }

    fn unique_number(&self) -> u64 {
        self.gateway.id_generator().next_u64()
    }

    fn enrollment_merge(&self) -> Option<EnrollmentMerge> {
        let merge = EnrollmentMerge { merged_ms: self.gateway.clock().now_ms(), log_index: 0 };
        self.gateway.newest_metadata().supports(Feature::MergedEnrollments).then_some(merge)
    }

    fn has_shared_id(&self, visitor: &UserId, account: &UserId) -> Result<bool> {
        let mut ids = self.gateway.id_translator();
        let visitor = ids.reveal(IdKind::User, visitor.as_str())?;
        let account = ids.reveal(IdKind::User, account.as_str())?;
        let schema = self.gateway.current_schema();
        Ok(schema.is_guest_id(&visitor) || schema.is_guest_id(&account) || is_missing_account(&account))
    }

    // The new id is computed from the plain ids, so that it stays the same after a move to another data key.
    fn moved_event_id(&self, visitor: &UserId, event_id: &EventId) -> Result<EventId> {
        // A list is the same under each of a person's ids.
        if packed_record_id(event_id.as_str()).is_some() {
            return Ok(event_id.clone());
        }
        let mut ids = self.gateway.id_translator();
        let visitor = UserId::new(ids.reveal(IdKind::User, visitor.as_str())?)?;
        let event_id = EventId::new(ids.reveal(IdKind::Event, event_id.as_str())?)?;
        ids.pseudonymize_event_id(protocol::moved_event_id(&visitor, &event_id)?.as_str())
    }

    async fn write(&self, user_id: &UserId, idempotency_key: u64, command: UserCommand) -> Result<UserOutcome> {
        let shard = self.shard_for_user(user_id)?;
        let command = UserCommand::Idempotent {
            idempotency_key,
            command: Box::new(command),
            timing: Some(self.gateway.write_timing()),
        };
        match self.call_leader(shard, ShardRequest::WriteUsers { shard, command }, RetryPolicy::Deduplicated).await? {
            ShardResponse::WroteUsers { outcome, .. } => Ok(outcome),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    async fn merge_state(&self, user_id: &UserId) -> Result<MergeState> {
        let shard = self.shard_for_user(user_id)?;
        let request = ShardRequest::MergeState { shard, user_id: user_id.clone() };
        match self.call_leader(shard, request, RetryPolicy::Read).await? {
            ShardResponse::MergeState(state) => Ok(state),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    async fn events_page(&self, user_id: &UserId, after: Option<EventId>) -> Result<EventsPage> {
        let (mut events, next) =
            UserAccess::new(self.gateway).read_events(user_id, after, COPY_PAGE_EVENTS, self.deadline).await?;
        RetentionCheck::new(self.gateway).drop_expired_events(&mut events).await;
        Ok((events, next))
    }

    async fn replaced_events(&self, visitor: &UserId) -> Result<Vec<ReplacedEvent>> {
        let view = self.gateway.metadata_view()?;
        if !view.cluster_metadata.supports(Feature::TypedOrders) || view.collection.imports.is_empty() {
            return Ok(Vec::new());
        }
        let shard = self.shard_for_user(visitor)?;
        let request = ShardRequest::ReadReplaced { shard, user_id: visitor.clone() };
        match self.call_leader(shard, request, RetryPolicy::Read).await? {
            ShardResponse::Replaced(states) => Ok(states),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    async fn copy_stored_recommendations(&self, link: &MergeLink) -> Result<()> {
        RecommendationStore::new(self.gateway).copy_stored_recommendations(link, self.deadline).await
    }

    async fn snapshot_step(&self, shard: ShardId, snapshot_id: u64, step: SnapshotStep) -> Result<MergeActivity> {
        match self.call_leader(shard, ShardRequest::Snapshot { shard, snapshot_id, step }, RetryPolicy::Read).await? {
            ShardResponse::MergeActivity(activity) => Ok(activity),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}
