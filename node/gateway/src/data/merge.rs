//! Merging a visitor into an account: the gateway's entry points, and the connection of [`protocol`] to the cluster.

#[cfg(test)]
mod model_check;
pub(crate) mod protocol;

use crate::data::users::EventsPage;
use crate::gateway::Gateway;
use crate::pseudonyms::for_field;
use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use docent_api::operations::Operation;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, SnapshotStep};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::merge::{MergeActivity, MergeCounts, MergeLink, MergeState};
use docent_types::{Error, EventId, Keyspace, Result, ShardId, TenantId, UserId};
use protocol::UserShards;

/// Maximum number of events that are copied in one log entry. A page is also limited to 1 MiB.
const COPY_PAGE_EVENTS: u32 = 2_000;

/// The cluster's user shards, for one request.
pub(crate) struct ClusterUserShards<'a> {
    gateway: &'a Gateway,
    /// The timeout for all steps of a merge together. A gateway that was suspended must not send a step that is based
    /// on what it read long ago, because shards remember their decisions only for a limited number of log entries.
    deadline: Deadline,
}

impl Gateway {
    /// Merges a visitor into an account. The visitor's id becomes an alias of the account.
    ///
    /// # Errors
    /// `Invalid` if the ids are equal. `Conflict` if the visitor has aliases or is an alias of another account, if the
    /// account is itself an alias, or if it would exceed a limit; nothing has changed then. After `Unknown`, the
    /// cluster finishes or aborts the merge automatically, and repeating the call gives the result.
    pub async fn merge_user(&self, visitor: UserId, account: UserId) -> Result<MergeCounts> {
        let work = async {
            let visitor = self.identify_user(&visitor).map_err(|error| for_field(error, "from"))?;
            let account = self.identify_user(&account)?;
            if visitor == account {
                return Err(Error::invalid("from", "the visitor and the user are already the same"));
            }
            if self.would_publish_known_user(&visitor, &account)? {
                let message = "a known user cannot be merged into a visitor of a publishable key; swap the two ids";
                return Err(Error::invalid("from", message));
            }
            protocol::merge(&self.user_shards(self.write_deadline()), &visitor, &account).await
        };
        self.admit(Operation::MergeUser, work).await
    }

    /// Returns true if a merge would move a known user's data to an id that a publishable key can read.
    pub(crate) fn would_publish_known_user(&self, visitor: &UserId, account: &UserId) -> Result<bool> {
        Ok(self.is_publishable_visitor(account)? && !self.is_publishable_visitor(visitor)?)
    }

    fn is_publishable_visitor(&self, stored: &UserId) -> Result<bool> {
        Ok(self.id_translator().reveal(IdKind::User, stored.as_str())?.starts_with(VISITOR_ID_PREFIX))
    }

    /// Finishes a merge or an erasure that its gateway left half done. The leader of the id's shard calls this with
    /// the stored pseudonym.
    ///
    /// # Errors
    /// Any error from the shards. Completed steps stay in effect, so the call can be retried.
    pub async fn finish_pending_merge(&self, user_id: &UserId) -> Result<()> {
        protocol::finish_pending(&self.user_shards(self.write_deadline()), user_id).await
    }

    pub(crate) fn user_shards(&self, deadline: Deadline) -> ClusterUserShards<'_> {
        ClusterUserShards { gateway: self, deadline }
    }
}

impl ClusterUserShards<'_> {
    fn shard_for_user(&self, user_id: &UserId) -> Result<ShardId> {
        self.gateway.metadata_view()?.user_shard(&self.tenant(), user_id)
    }

    async fn call_leader(
        &self,
        shard: ShardId,
        request: ShardRequest,
        retry_policy: RetryPolicy,
    ) -> Result<ShardResponse> {
        self.gateway.inner.router.call_leader(shard, &request, retry_policy, self.deadline).await
    }
}

impl UserShards for ClusterUserShards<'_> {
    fn tenant(&self) -> TenantId {
        self.gateway.tenant()
    }

    fn all_shards(&self) -> Result<Vec<ShardId>> {
        Ok(self.gateway.metadata_view()?.shards(Keyspace::Users))
    }

    fn unique_number(&self) -> u64 {
        self.gateway.inner.id_generator.next_u64()
    }

    // The new id is computed from the plain ids, so that it stays the same after a move to another data key.
    fn moved_event_id(&self, visitor: &UserId, event_id: &EventId) -> Result<EventId> {
        let mut ids = self.gateway.id_translator();
        let visitor = UserId::new(ids.reveal(IdKind::User, visitor.as_str())?)?;
        let event_id = EventId::new(ids.reveal(IdKind::Event, event_id.as_str())?)?;
        ids.pseudonymize_event_id(protocol::moved_event_id(&visitor, &event_id)?.as_str())
    }

    async fn write(&self, user_id: &UserId, idempotency_key: u64, command: UserCommand) -> Result<UserOutcome> {
        let shard = self.shard_for_user(user_id)?;
        let command = UserCommand::Idempotent { idempotency_key, command: Box::new(command) };
        match self.call_leader(shard, ShardRequest::WriteUsers { shard, command }, RetryPolicy::Deduplicated).await? {
            ShardResponse::WroteUsers { outcome, .. } => Ok(outcome),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    async fn merge_state(&self, user_id: &UserId) -> Result<MergeState> {
        let shard = self.shard_for_user(user_id)?;
        let request = ShardRequest::MergeState { shard, tenant: self.tenant(), user_id: user_id.clone() };
        match self.call_leader(shard, request, RetryPolicy::Read).await? {
            ShardResponse::MergeState(state) => Ok(state),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    async fn events_page(&self, user_id: &UserId, after: Option<EventId>) -> Result<EventsPage> {
        let (mut events, next) = self.gateway.read_events(user_id, after, COPY_PAGE_EVENTS, self.deadline).await?;
        self.gateway.drop_expired_events(self.shard_for_user(user_id)?, &mut events).await;
        Ok((events, next))
    }

    async fn copy_stored_recommendations(&self, link: &MergeLink) -> Result<()> {
        self.gateway.copy_stored_recommendations(link, self.deadline).await
    }

    async fn snapshot_step(&self, shard: ShardId, snapshot_id: u64, step: SnapshotStep) -> Result<MergeActivity> {
        match self.call_leader(shard, ShardRequest::Snapshot { shard, snapshot_id, step }, RetryPolicy::Read).await? {
            ShardResponse::MergeActivity(activity) => Ok(activity),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}
