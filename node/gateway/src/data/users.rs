//! Reads and writes the records of users on their shards' leaders.

use crate::data::merge::{ClusterUserShards, protocol};
use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::upgrade::Feature;
use docent_types::user::User;
use docent_types::user_export::StoredUserPage;
use docent_types::{Error, ErrorKind, EventId, Result, ShardId, UserId};
use futures::future::BoxFuture;

/// A page of events, and the id after which the next page starts, if there is one.
pub type EventsPage = (Vec<Event>, Option<EventId>);

/// Whether a read of a user counts their events, which takes time in proportion to their history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventCount {
    Included,
    /// [`User::events`] has no meaning.
    Skipped,
}

/// Reads and writes the user shards. All ids are pseudonyms.
#[derive(Clone, Copy)]
pub struct UserAccess<'a> {
    gateway: &'a Gateway,
}

impl<'a> UserAccess<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns true if a merge would move a known user's data to an id that a publishable key can read.
    pub fn would_publish_known_user(self, visitor: &UserId, account: &UserId) -> Result<bool> {
        Ok(self.is_publishable_visitor(account)? && !self.is_publishable_visitor(visitor)?)
    }

    /// Returns true if a stored pseudonym is that of a page's visitor, or of one who is known only by a session.
    pub fn is_anonymous_visitor(self, stored: &UserId) -> Result<bool> {
        let mut ids = self.gateway.id_translator();
        let id = ids.reveal(IdKind::User, stored.as_str())?;
        Ok(id.starts_with(VISITOR_ID_PREFIX) || id.starts_with(SESSION_USER_PREFIX))
    }

    fn is_publishable_visitor(self, stored: &UserId) -> Result<bool> {
        Ok(self.gateway.id_translator().reveal(IdKind::User, stored.as_str())?.starts_with(VISITOR_ID_PREFIX))
    }

    /// Finishes a merge or an erasure that its gateway left half done. The leader of the id's shard calls this with
    /// the stored pseudonym.
    ///
    /// # Errors
    /// Any error from the shards. Completed steps stay in effect, so the call can be retried.
    pub fn finish_pending_merge(self, user_id: &'a UserId) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            protocol::finish_pending(&ClusterUserShards::new(self.gateway, self.gateway.write_deadline()), user_id)
                .await
        })
    }

    /// Reads a page of what is stored under `user_id`, without following an alias.
    pub fn read_stored_page(
        self,
        user_id: &'a UserId,
        after: Option<EventId>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<StoredUserPage>> {
        Box::pin(async move {
            let shard = self.gateway.metadata_view()?.user_shard(user_id)?;
            let request = ShardRequest::ExportUser { shard, user_id: user_id.clone(), after };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::StoredUserPage(page) => Ok(*page),
                _ => Err(unexpected_shard_response(shard)),
            }
        })
    }

    /// Reads the record that is stored under `user_id`, without following an alias, and with [`EventCount::Skipped`].
    pub fn read_user(self, user_id: &'a UserId, deadline: Deadline) -> BoxFuture<'a, Result<Option<User>>> {
        Box::pin(self.read_record(user_id, EventCount::Skipped, deadline))
    }

    async fn read_record(self, user_id: &UserId, count: EventCount, deadline: Deadline) -> Result<Option<User>> {
        let view = self.gateway.metadata_view()?;
        let shard = view.user_shard(user_id)?;
        let request = if count == EventCount::Skipped && view.cluster_metadata.supports(Feature::UserProfileReads) {
            ShardRequest::GetUserProfile { shard, user_id: user_id.clone() }
        } else {
            ShardRequest::GetUser { shard, user_id: user_id.clone() }
        };
        match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::User(user) => Ok(user),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Reads a user as `UserHandlers::get_user` shows it.
    pub fn read_person(
        self,
        user_id: &'a UserId,
        count: EventCount,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<User>>> {
        Box::pin(async move {
            let Some(user) = self.read_record(user_id, count, deadline).await? else { return Ok(None) };
            let Some(account_id) = &user.merged_into else { return Ok(Some(user)) };
            match self.read_user(account_id, deadline).await? {
                Some(account) if account.merged.contains(user_id) => Ok(Some(User {
                    attributes: account.attributes,
                    consent: account.consent,
                    blocks: account.blocks,
                    opt_out_periods: account.opt_out_periods,
                    ..user
                })),
                // The account has been erased, and this alias is about to be erased too.
                _ => Ok(None),
            }
        })
    }

    /// Reads a page of the events that are stored under `user_id`, without following an alias.
    pub fn read_events(
        self,
        user_id: &'a UserId,
        after: Option<EventId>,
        n: u32,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<EventsPage>> {
        Box::pin(async move {
            let view = self.gateway.metadata_view()?;
            let shard = view.user_shard(user_id)?;
            let request = ShardRequest::UserEvents { shard, user_id: user_id.clone(), after, n };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::UserEvents(events, next) => Ok((events, next)),
                _ => Err(unexpected_shard_response(shard)),
            }
        })
    }

    /// Commits a command under a new idempotency key, so that it can be retried on the next leader if this one does not
    /// respond.
    pub fn write_user_shard(
        self,
        shard: ShardId,
        command: UserCommand,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<UserOutcome>> {
        Box::pin(async move {
            let command = UserCommand::Idempotent {
                idempotency_key: self.gateway.id_generator().next_u64(),
                command: Box::new(command),
                timing: Some(self.gateway.write_timing()),
            };
            let request = ShardRequest::WriteUsers { shard, command };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await? {
                ShardResponse::WroteUsers { outcome, .. } => Ok(outcome),
                _ => Err(unexpected_shard_response(shard)),
            }
        })
    }
}

/// Returns the error for an unknown user. It omits the id, because errors end up in logs.
pub fn no_such_user() -> Error {
    Error { field: Some("user_id".to_owned()), ..Error::new(ErrorKind::NotFound, "there is no such user") }
}
