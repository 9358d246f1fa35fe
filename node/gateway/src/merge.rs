//! Merging a visitor into an account: the gateway's entry points, and the connection of [`protocol`] to the cluster.

#[cfg(test)]
mod model_check;
pub(crate) mod protocol;

use crate::gateway::Gateway;
use crate::route::Repeat;
use crate::users::{EventsPage, unfitting};
use docent_proto::internal::shard::{Request, Response, SnapshotStep};
use docent_runtime::Deadline;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::merge::{MergeActivity, MergeCounts, MergeLink, MergeState};
use docent_types::{Error, EventId, Keyspace, Result, ShardId, TenantId, UserId};
use protocol::UserShards;

/// Events that are copied in one log entry. A page also ends at 1 MiB.
const COPY_PAGE_EVENTS: u32 = 2_000;

/// The cluster's user shards, for one request.
pub(crate) struct ClusterShards<'a> {
    gateway: &'a Gateway,
    /// Covers all steps. A gateway that was suspended must not send a step that rests on what it read long ago,
    /// because shards remember their decisions only for a limited number of log entries.
    deadline: Deadline,
}

impl Gateway {
    /// Merges a visitor into an account. The visitor's id becomes an alias of the account.
    ///
    /// # Errors
    /// `Invalid` if the ids are equal. `Conflict` if the visitor has aliases or is an alias of another account, if the
    /// account is itself an alias, or if it would exceed a limit; nothing has changed then. After `Unknown`, the
    /// cluster finishes or aborts the merge by itself, and repeating the call gives the result.
    pub async fn merge_user(&self, visitor: UserId, account: UserId) -> Result<MergeCounts> {
        let work = async {
            if visitor == account {
                return Err(Error::invalid("from", "the visitor and the user are already the same"));
            }
            protocol::merge(&self.user_shards(self.write_deadline()), &visitor, &account).await
        };
        self.admit_write("merge_user", work).await
    }

    /// Finishes a merge or an erasure that its gateway left half done. The leader of the id's shard calls this.
    ///
    /// # Errors
    /// The shards'. What was done stays done, so the call can be repeated.
    pub async fn finish_pending_merge(&self, user_id: &UserId) -> Result<()> {
        protocol::finish_pending(&self.user_shards(self.write_deadline()), user_id).await
    }

    pub(crate) fn user_shards(&self, deadline: Deadline) -> ClusterShards<'_> {
        ClusterShards { gateway: self, deadline }
    }
}

impl ClusterShards<'_> {
    fn shard_of(&self, user_id: &UserId) -> Result<ShardId> {
        self.gateway.view()?.user_shard(&self.tenant(), user_id)
    }

    async fn ask_leader(&self, shard: ShardId, request: Request, repeat: Repeat) -> Result<Response> {
        self.gateway.shared.route.leader(shard, &request, repeat, self.deadline).await
    }
}

impl UserShards for ClusterShards<'_> {
    fn tenant(&self) -> TenantId {
        self.gateway.tenant()
    }

    fn all_shards(&self) -> Result<Vec<ShardId>> {
        Ok(self.gateway.view()?.shards(Keyspace::Users))
    }

    fn unique_number(&self) -> u64 {
        self.gateway.shared.ids.salt()
    }

    async fn write(&self, user_id: &UserId, number: u64, command: UserCommand) -> Result<UserOutcome> {
        let shard = self.shard_of(user_id)?;
        let command = UserCommand::Once { write: number, command: Box::new(command) };
        match self.ask_leader(shard, Request::WriteUsers { shard, command }, Repeat::Deduplicated).await? {
            Response::WroteUsers { outcome, .. } => Ok(outcome),
            _ => Err(unfitting(shard)),
        }
    }

    async fn merge_state(&self, user_id: &UserId) -> Result<MergeState> {
        let shard = self.shard_of(user_id)?;
        let request = Request::MergeState { shard, tenant: self.tenant(), user_id: user_id.clone() };
        match self.ask_leader(shard, request, Repeat::Read).await? {
            Response::MergeState(state) => Ok(state),
            _ => Err(unfitting(shard)),
        }
    }

    async fn events_page(&self, user_id: &UserId, after: Option<EventId>) -> Result<EventsPage> {
        self.gateway.read_events(user_id, after, COPY_PAGE_EVENTS, self.deadline).await
    }

    async fn copy_answers(&self, link: &MergeLink) -> Result<()> {
        self.gateway.copy_answers(link, self.deadline).await
    }

    async fn snapshot_step(&self, shard: ShardId, snapshot_id: u64, step: SnapshotStep) -> Result<MergeActivity> {
        match self.ask_leader(shard, Request::Snapshot { shard, snapshot_id, step }, Repeat::Read).await? {
            Response::MergeActivity(activity) => Ok(activity),
            _ => Err(unfitting(shard)),
        }
    }
}
