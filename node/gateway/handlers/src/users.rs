//! Reads and writes users: profiles, consent, blocks, events and erasure.
//!
//! All of a person's data is in one shard, so every write is one log entry. A write under an alias is forwarded to its
//! account.

use crate::admin::schema::assigned_attributes;
use crate::data::attribute_check::check_changed_attributes;
use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS, UserShards};
use crate::data::repeated_ids;
use crate::gateway::Gateway;
use crate::pseudonyms::{IdTranslator, for_field};
use crate::routing::batch;
use crate::routing::concurrent::try_join_all;
use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use crate::routing::splits::{WrittenProposal, retry_after_splits};
use docent_api::operations::Operation;
use docent_api::purges::DeleteUserResponse;
use docent_placement::hash::user_revision;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::{EventSelector, UserCommand, UserOutcome};
use docent_types::event::{Event, validate_timestamp};
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::merge::ErasureMark;
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::schema::check_attributes;
use docent_types::user::{Consent, User, UserChange, UserProfile, validate_blocks};
use docent_types::{Error, ErrorKind, EventId, ItemId, Keyspace, Result, ShardId, UserId};
use std::collections::{BTreeMap, BTreeSet};

/// A page of events, and the id after which the next page starts, if there is one.
pub(crate) type EventsPage = (Vec<Event>, Option<EventId>);

/// Number of merges that one batch of imported users runs concurrently.
const MAX_CONCURRENT_IMPORTED_MERGES: usize = 128;

impl Gateway {
    /// Creates users or replaces their attributes. The whole batch is validated before anything is written.
    ///
    /// # Errors
    /// `Invalid`, naming the user; otherwise the error of the first shard that failed. Other users may have been
    /// stored, and it is safe to retry the whole batch.
    pub async fn put_users(&self, profiles: Vec<UserProfile>) -> Result<()> {
        self.admit(Operation::PutUsers, self.put_users_admitted(profiles)).await
    }

    async fn put_users_admitted(&self, mut profiles: Vec<UserProfile>) -> Result<()> {
        batch::check_size("users", profiles.len())?;
        let deadline = self.write_deadline();
        let mut ids = self.id_translator();
        for (index, profile) in profiles.iter_mut().enumerate() {
            self.prepare_profile(&mut ids, profile, deadline)
                .await
                .map_err(|error| error.with_field_prefix(&format!("users[{index}]")))?;
        }
        let profiles = repeated_ids::last_profiles(profiles);
        let write = |shard, profiles| self.put_profiles(shard, profiles, deadline);
        self.write_in_proposals(Keyspace::Users, profiles, |profile| profile.user_id.as_str(), write).await.map(drop)
    }

    /// Identifies the user of a profile that replaces the stored one, and validates it with the types of its attributes.
    async fn prepare_profile(
        &self,
        ids: &mut IdTranslator,
        profile: &mut UserProfile,
        deadline: Deadline,
    ) -> Result<()> {
        profile.user_id = ids.identify_user(profile.user_id.as_str())?;
        profile.validate()?;
        let read_stored =
            async { Ok(self.read_person(&profile.user_id, deadline).await?.ok_or_else(no_such_user)?.attributes) };
        check_changed_attributes(&self.current_schema().attributes.users, &profile.attributes, read_stored).await
    }

    async fn put_profiles(
        &self,
        shard: ShardId,
        profiles: Vec<UserProfile>,
        deadline: Deadline,
    ) -> Result<WrittenProposal<()>> {
        let command = UserCommand::PutProfiles { tenant: self.tenant(), profiles: profiles.clone() };
        if let UserOutcome::Partial { redirected, .. } = self.write_user_shard(shard, command, deadline).await? {
            for profiles in batch::select_by_index(&profiles, &redirected).chunks(CONCURRENT_OPERATIONS) {
                try_join_all(profiles.iter().map(|profile| self.put_redirected_profile(profile))).await?;
            }
        }
        Ok(WrittenProposal::whole(()))
    }

    async fn put_redirected_profile(&self, profile: &UserProfile) -> Result<()> {
        let put = |target: &UserId| {
            let profile = UserProfile { user_id: target.clone(), attributes: profile.attributes.clone() };
            Ok(UserCommand::PutProfiles { tenant: self.tenant(), profiles: vec![profile] })
        };
        self.write_person(&profile.user_id, &put).await
    }

    /// Imports users. Opt-outs and blocks from both clusters apply afterwards. A user with `merged_into` is merged into
    /// that account; `merged` is ignored, because it follows from that.
    ///
    /// Returns the users that were skipped: those who were erased in this cluster, unless `restore_deleted` is set, and
    /// those whose merge was rejected.
    ///
    /// # Errors
    /// The same as [`Gateway::put_users`].
    pub async fn import_users(&self, mut users: Vec<User>, restore_deleted: bool) -> Result<Vec<UserId>> {
        self.authorize_overriding_erasures(users.iter(), restore_deleted)?;
        let work = async {
            batch::check_size("users", users.len())?;
            let deadline = self.write_deadline();
            let named_ids: Vec<UserId> = users.iter().map(|user| user.user_id.clone()).collect();

            let mut ids = self.id_translator();
            let mut accounts_by_alias = BTreeMap::new();
            for (index, user) in users.iter_mut().enumerate() {
                ids.identify_imported_user(user)
                    .and_then(|()| user.validate())
                    .map_err(|error| error.with_field_prefix(&format!("users[{index}]")))?;
                if let Some(account) = &user.merged_into {
                    accounts_by_alias.insert(user.user_id.clone(), account.clone());
                }
            }

            let batch_ids: &Vec<UserId> = &users.iter().map(|user| user.user_id.clone()).collect();
            let users = repeated_ids::combined_users(users);
            let write = |shard, users| self.import_users_into_shard(shard, users, batch_ids, restore_deleted, deadline);
            let mut skipped =
                self.write_in_proposals(Keyspace::Users, users, |user| user.user_id.as_str(), write).await?.concat();
            for user_id in &skipped {
                accounts_by_alias.remove(user_id);
            }
            skipped.extend(self.import_links(accounts_by_alias).await?);
            Ok(select_named_ids(named_ids, batch_ids, &skipped))
        };
        self.admit(Operation::ImportUsers, work).await
    }

    /// Checks the permission for an import that can bring erased users back. A line that claims to be newer than an
    /// erasure also replaces the opt-outs that the erasure kept.
    pub(crate) fn authorize_overriding_erasures<'a>(
        &self,
        mut users: impl Iterator<Item = &'a User>,
        restore_deleted: bool,
    ) -> Result<()> {
        if restore_deleted || users.any(|user| user.last_erased_ms.is_some()) {
            self.principal.authorize(Operation::OverrideConsent)?;
        }
        Ok(())
    }

    /// Imports one proposal of users and returns those that were skipped. `batch_ids` are the ids of the whole
    /// request.
    async fn import_users_into_shard(
        &self,
        shard: ShardId,
        users: Vec<User>,
        batch_ids: &[UserId],
        restore_deleted: bool,
        deadline: Deadline,
    ) -> Result<WrittenProposal<Vec<UserId>>> {
        let mut skipped = Vec::new();
        let command = UserCommand::ImportUsers { tenant: self.tenant(), users: users.clone(), restore_deleted };
        let (erased, redirected) = match self.write_user_shard(shard, command, deadline).await? {
            UserOutcome::Partial { erased, redirected } => (erased, redirected),
            UserOutcome::Rejected(error) => {
                let ids: Vec<UserId> = users.into_iter().map(|user| user.user_id).collect();
                return Err(reindex_error_to_batch(error, &ids, batch_ids));
            }
            _ => (Vec::new(), Vec::new()),
        };
        skipped.extend(batch::select_by_index(&users, &erased).into_iter().map(|user| user.user_id));
        for users in batch::select_by_index(&users, &redirected).chunks(CONCURRENT_OPERATIONS) {
            let imports = users.iter().map(|user| self.import_redirected_user(user, restore_deleted));
            skipped.extend(try_join_all(imports).await?.into_iter().flatten());
        }
        Ok(WrittenProposal::whole(skipped))
    }

    /// Imports a user whose id is an alias in this cluster. Returns the id if the user was skipped.
    async fn import_redirected_user(&self, user: &User, restore_deleted: bool) -> Result<Option<UserId>> {
        let import = |target: &UserId| {
            let users = vec![User { user_id: target.clone(), ..user.clone() }];
            Ok(UserCommand::ImportUsers { tenant: self.tenant(), users, restore_deleted })
        };
        let write = protocol::write_to_person(&self.user_shards(self.write_deadline()), &user.user_id, &import).await?;
        Ok((write.outcome != UserOutcome::Done).then(|| user.user_id.clone()))
    }

    /// Merges imported aliases into their accounts. Returns the aliases whose merge was rejected.
    pub(crate) async fn import_links(&self, accounts_by_alias: BTreeMap<UserId, UserId>) -> Result<Vec<UserId>> {
        let links: Vec<_> = accounts_by_alias.into_iter().filter(|(alias, account)| alias != account).collect();
        let mut rejected = Vec::new();
        for links in links.chunks(MAX_CONCURRENT_IMPORTED_MERGES) {
            let merges = links.iter().map(|(alias, account)| self.import_link(alias, account));
            rejected.extend(try_join_all(merges).await?.into_iter().flatten());
        }
        Ok(rejected)
    }

    /// Merges an imported alias into its account. Returns the alias if the merge was rejected.
    async fn import_link(&self, alias: &UserId, account: &UserId) -> Result<Option<UserId>> {
        if self.would_publish_known_user(alias, account)? {
            return Ok(Some(alias.clone()));
        }
        match protocol::merge(&self.user_shards(self.write_deadline()), alias, account).await {
            Ok(_) => Ok(None),
            Err(error) if error.kind == ErrorKind::Conflict => Ok(Some(alias.clone())),
            Err(error) => Err(error),
        }
    }

    /// Applies another cluster's erasures to the ids that this cluster does not know yet.
    ///
    /// # Errors
    /// `Conflict` unless `source_key` names this cluster's data key, because the marks hash pseudonyms. `Invalid` for
    /// more than 10,000 marks or a time in the future; any error from the shards. It is safe to retry.
    pub async fn import_erasures(&self, marks: Vec<ErasureMark>, source_key: DataKeyFingerprint) -> Result<()> {
        let work = async {
            let own_key = self.data_key().fingerprint();
            if source_key != own_key {
                let message =
                    format!("the export was made under data key {source_key}, but this cluster has data key {own_key}");
                return Err(for_field(Error::new(ErrorKind::Conflict, message), "data_key_fingerprint"));
            }
            batch::check_size("erasures", marks.len())?;
            let now_ms = self.inner.clock.now_ms();
            for (index, mark) in marks.iter().enumerate() {
                validate_timestamp(mark.erased_ms, now_ms)
                    .map_err(|error| error.with_field_prefix(&format!("erasures[{index}]")))?;
            }

            let deadline = self.write_deadline();
            for marks in batch::split_into_proposals(marks) {
                // An erasure mark holds only a hash of the id, so its shard is unknown and every shard gets it.
                let command = UserCommand::ImportErasures { tenant: self.tenant(), marks };
                for outcome in retry_after_splits(|| self.write_all_user_shards(&command, deadline)).await? {
                    if let UserOutcome::Rejected(error) = outcome {
                        return Err(error);
                    }
                }
            }
            Ok(())
        };
        self.admit(Operation::ImportErasures, work).await
    }

    async fn write_all_user_shards(&self, command: &UserCommand, deadline: Deadline) -> Result<Vec<UserOutcome>> {
        let shards = self.metadata_view()?.shards(Keyspace::Users);
        try_join_all(shards.into_iter().map(|shard| self.write_user_shard(shard, command.clone(), deadline))).await
    }

    /// Reads a user. For an alias, the attributes, consent and blocks are those of its account.
    ///
    /// # Errors
    /// `NotFound` if there is no such user.
    pub async fn get_user(&self, user_id: UserId) -> Result<User> {
        Ok(self.get_user_with_revision(user_id).await?.0)
    }

    /// Like [`Gateway::get_user`], but also returns the revision that conditional writes compare.
    ///
    /// # Errors
    /// `NotFound` if there is no such user.
    pub async fn get_user_with_revision(&self, named_id: UserId) -> Result<(User, u64)> {
        let work = async {
            let mut ids = self.id_translator();
            let user_id = ids.identify_user(named_id.as_str())?;
            let user = self.read_person(&user_id, self.query_deadline(0)).await?.ok_or_else(no_such_user)?;
            let revision = user_revision(user.clone());
            Ok((User { user_id: named_id, ..ids.present_user(user)? }, revision))
        };
        self.admit(Operation::GetUser, work).await
    }

    /// Reads the record that is stored under `user_id`, without following an alias.
    pub(crate) async fn read_user(&self, user_id: &UserId, deadline: Deadline) -> Result<Option<User>> {
        let view = self.metadata_view()?;
        let tenant = self.tenant();
        let shard = view.user_shard(&tenant, user_id)?;
        let request = ShardRequest::GetUser { shard, tenant, user_id: user_id.clone() };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::User(user) => Ok(user),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Reads a user as [`Gateway::get_user`] shows it.
    pub(crate) async fn read_person(&self, user_id: &UserId, deadline: Deadline) -> Result<Option<User>> {
        let Some(user) = self.read_user(user_id, deadline).await? else { return Ok(None) };
        let Some(account_id) = &user.merged_into else { return Ok(Some(user)) };
        match self.read_user(account_id, deadline).await? {
            Some(account) if account.merged.contains(user_id) => Ok(Some(User {
                attributes: account.attributes,
                consent: account.consent,
                blocks: account.blocks,
                ..user
            })),
            // The account has been erased, and this alias is about to be erased too.
            _ => Ok(None),
        }
    }

    /// Returns up to `n` of a user's events in the order of their pseudonyms, starting after `after`. For an alias, it
    /// returns the account's events. An unknown user has none.
    ///
    /// # Errors
    /// `Invalid` unless `n` is 1 to 10,000; any error from the shard.
    pub async fn list_user_events(&self, named_id: UserId, after: Option<EventId>, n: u32) -> Result<EventsPage> {
        let work = async {
            if !(1..=MAX_BATCH_SIZE as u32).contains(&n) {
                return Err(Error::invalid("n", format!("n must be 1 to {MAX_BATCH_SIZE}")));
            }
            let deadline = self.query_deadline(0);
            let mut ids = self.id_translator();
            let user_id = ids.identify_user(named_id.as_str())?;
            let after = after.map(|after| ids.pseudonymize_event_id(after.as_str())).transpose()?;
            let (events, next) = self.read_events(&user_id, after.clone(), n, deadline).await?;
            if events.is_empty()
                && let Some(account) = self.read_user(&user_id, deadline).await?.and_then(|user| user.merged_into)
            {
                return present_events_page(&mut ids, self.read_events(&account, after, n, deadline).await?);
            }
            let (events, next) = present_events_page(&mut ids, (events, next))?;
            Ok((events.into_iter().map(|event| Event { user_id: named_id.clone(), ..event }).collect(), next))
        };
        self.admit(Operation::ListUserEvents, work).await
    }

    /// Reads a page of the events that are stored under `user_id`, without following an alias.
    pub(crate) async fn read_events(
        &self,
        user_id: &UserId,
        after: Option<EventId>,
        n: u32,
        deadline: Deadline,
    ) -> Result<EventsPage> {
        let view = self.metadata_view()?;
        let tenant = self.tenant();
        let shard = view.user_shard(&tenant, user_id)?;
        let request = ShardRequest::UserEvents { shard, tenant, user_id: user_id.clone(), after, n };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::UserEvents(events, next) => Ok((events, next)),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Deletes events of a user and returns their number. They no longer affect recommendations, counts or later
    /// training jobs.
    ///
    /// # Errors
    /// `NotFound` if no event matches; any error from the shard.
    pub async fn delete_events(&self, user_id: UserId, mut events: EventSelector) -> Result<u64> {
        let work = async {
            let mut ids = self.id_translator();
            let user_id = ids.identify_user(user_id.as_str())?;
            if let EventSelector::Ids(event_ids) = &mut events {
                batch::check_size("event_ids", event_ids.len())?;
                for event_id in event_ids {
                    *event_id = ids.pseudonymize_event_id(event_id.as_str())?;
                }
            }
            let shards = self.user_shards(self.write_deadline());
            let command_for = |target: &UserId| {
                // A visitor's events have different ids in the account.
                let events = match &events {
                    EventSelector::Ids(ids) if *target != user_id => EventSelector::Ids(
                        ids.iter().map(|id| shards.moved_event_id(&user_id, id)).collect::<Result<_>>()?,
                    ),
                    events => events.clone(),
                };
                Ok(UserCommand::DeleteEvents { tenant: self.tenant(), user_id: target.clone(), events })
            };
            match protocol::write_to_person(&shards, &user_id, &command_for).await?.outcome {
                UserOutcome::Deleted(0) => Err(Error::new(ErrorKind::NotFound, "the user has no such event")),
                UserOutcome::Deleted(count) => Ok(count),
                _ => Err(Error::new(ErrorKind::Internal, "a shard did not report how many events it deleted")),
            }
        };
        self.admit(Operation::DeleteUserEvents, work).await
    }

    /// Erases a person under all of their ids, given any one of them. Earlier events are rejected from then on.
    ///
    /// # Errors
    /// Any error from the shards. It is safe to retry, and the retry gets a receipt even if nothing is left to erase.
    pub async fn delete_user(&self, user_id: UserId) -> Result<DeleteUserResponse> {
        let work = async {
            let user_id = self.identify_user(&user_id)?;
            let shards = self.user_shards(self.write_deadline());
            let was_stored = protocol::erase_person(&shards, &user_id, self.inner.clock.now_ms()).await?;
            let receipt_id = self.issue_receipt(&user_id).await?.to_string();
            Ok(DeleteUserResponse { receipt_id, was_stored })
        };
        self.admit(Operation::DeleteUser, work).await
    }

    /// Sets all three flags. Under an alias, only the opt-outs are applied to the account.
    ///
    /// # Errors
    /// Any error from the shard.
    pub async fn set_consent(&self, user_id: UserId, consent: Consent) -> Result<()> {
        let set =
            |target: &UserId| Ok(UserCommand::SetConsent { tenant: self.tenant(), user_id: target.clone(), consent });
        let work = async { self.write_person(&self.identify_user(&user_id)?, &set).await };
        self.admit(Operation::SetConsent, work).await
    }

    /// Replaces the block list. Under an alias, the items are added to the account's list.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 items; any error from the shard.
    pub async fn set_blocks(&self, user_id: UserId, mut blocks: Vec<ItemId>) -> Result<()> {
        let work = async {
            validate_blocks(&blocks)?;
            blocks.sort();
            blocks.dedup();
            let set = |target: &UserId| {
                Ok(UserCommand::SetBlocks { tenant: self.tenant(), user_id: target.clone(), blocks: blocks.clone() })
            };
            self.write_person(&self.identify_user(&user_id)?, &set).await
        };
        self.admit(Operation::SetBlocks, work).await
    }

    /// Changes the given fields of a user, preserving concurrent changes to other fields.
    ///
    /// # Errors
    /// `Invalid` if the change is malformed or would give the user too many attributes or blocks; any error from the
    /// shard.
    pub async fn change_user(&self, user_id: UserId, change: UserChange) -> Result<()> {
        self.authorize_consent_change(&change)?;
        let work = async {
            change.validate()?;
            check_attributes(&self.current_schema().attributes.users, assigned_attributes(&change.attributes))?;
            let apply = |target: &UserId| {
                Ok(UserCommand::Change { tenant: self.tenant(), user_id: target.clone(), change: change.clone() })
            };
            self.write_person(&self.identify_user(&user_id)?, &apply).await
        };
        self.admit(Operation::ChangeUser, work).await
    }

    /// Checks the permission to set consent, if `change` does that.
    pub(crate) fn authorize_consent_change(&self, change: &UserChange) -> Result<()> {
        if change.collect.is_some() || change.recommend.is_some() || change.train.is_some() {
            self.principal.authorize(Operation::SetConsent)?;
        }
        Ok(())
    }

    /// Writes to a user, or to the account if the id is an alias. `command_for` builds the command for either id.
    pub(crate) async fn write_person(
        &self,
        user_id: &UserId,
        command_for: &(dyn Fn(&UserId) -> Result<UserCommand> + Sync),
    ) -> Result<()> {
        let shards = self.user_shards(self.write_deadline());
        match protocol::write_to_person(&shards, user_id, command_for).await?.outcome {
            UserOutcome::NotFound => Err(no_such_user()),
            UserOutcome::Rejected(error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Commits a command under a new idempotency key, so that it can be retried on the next leader if this one does not
    /// respond.
    pub(crate) async fn write_user_shard(
        &self,
        shard: ShardId,
        command: UserCommand,
        deadline: Deadline,
    ) -> Result<UserOutcome> {
        let command =
            UserCommand::Idempotent { idempotency_key: self.inner.id_generator.next_u64(), command: Box::new(command) };
        let request = ShardRequest::WriteUsers { shard, command };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await? {
            ShardResponse::WroteUsers { outcome, .. } => Ok(outcome),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

fn present_events_page(ids: &mut IdTranslator, (events, next): EventsPage) -> Result<EventsPage> {
    let next = next.map(|event_id| ids.present_event_id(&event_id)).transpose()?;
    Ok((ids.present_events(events)?, next))
}

/// Returns the `selected` users of a batch as the client named them. `stored_ids` are the pseudonyms of `named_ids`.
fn select_named_ids(named_ids: Vec<UserId>, stored_ids: &[UserId], selected: &[UserId]) -> Vec<UserId> {
    let selected: BTreeSet<&UserId> = selected.iter().collect();
    let pairs = named_ids.into_iter().zip(stored_ids).filter(|(_, stored_id)| selected.contains(stored_id));
    let distinct: BTreeSet<UserId> = pairs.map(|(named_id, _)| named_id).collect();
    distinct.into_iter().collect()
}

/// Rewrites the index in an error's field `users[i]...`, from the position in the shard's command to the position in
/// the client's batch.
fn reindex_error_to_batch(error: Error, command_ids: &[UserId], batch_ids: &[UserId]) -> Error {
    let field = error.field.as_deref().and_then(|field| {
        let (command_index, rest) = field.strip_prefix("users[")?.split_once(']')?;
        let user_id = command_ids.get(command_index.parse::<usize>().ok()?)?;
        Some(format!("users[{}]{rest}", batch_ids.iter().rposition(|id| id == user_id)?))
    });
    Error { field, ..error }
}

/// Returns the error for an unknown user. It omits the id, because errors end up in logs.
pub(crate) fn no_such_user() -> Error {
    Error { field: Some("user_id".to_owned()), ..Error::new(ErrorKind::NotFound, "there is no such user") }
}
