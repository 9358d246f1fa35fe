//! Reads and writes users: profiles, consent, blocks, events and erasure.
//!
//! All of a person's data is in one shard, so every write is one log entry. A write under an alias is forwarded to its
//! account.

pub mod conditional_write;
mod export;
mod purges;
mod vectors;

use crate::listing::{PageReader, USER_LISTING};
use crate::local_times::apply_time_zone;
use crate::personal_data::remove_identifiers;
use docent_api::operations::Operation;
use docent_api::purges::DeleteUserResponse;
use docent_gateway::Gateway;
use docent_gateway::data::attribute_check::{assigned_attributes, check_changed_attributes};
use docent_gateway::data::events::EventIngester;
use docent_gateway::data::merge::ClusterUserShards;
use docent_gateway::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use docent_gateway::data::order_directory;
use docent_gateway::data::purges::PurgeAccess;
use docent_gateway::data::recommendation_store::RecommendationStore;
use docent_gateway::data::repeated_ids;
use docent_gateway::data::retention::RetentionCheck;
use docent_gateway::data::users::{EventCount, EventsPage, UserAccess, no_such_user};
use docent_gateway::identity::pseudonyms::{IdTranslator, for_field};
use docent_gateway::routing::batch;
use docent_gateway::routing::concurrent::try_join_all;
use docent_gateway::routing::splits::WrittenProposal;
use docent_placement::hash::user_revision;
use docent_runtime::Deadline;
use docent_types::cluster_time::MAX_CLOCK_SKEW_MS;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::limits::{MAX_BATCH_SIZE, MAX_STORED_RECOMMENDATIONS};
use docent_types::listing::{Page, PageRequest};
use docent_types::merge::MergeCounts;
use docent_types::personal_data::PersonalDataDetector;
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::schema::Schema;
use docent_types::schema::check_attributes;
use docent_types::upgrade::Feature;
use docent_types::user::{Consent, User, UserChange, UserProfile, validate_blocks};
use docent_types::{Error, EventId, ItemId, Keyspace, Result, ShardId, UserId};
use futures::future::BoxFuture;

/// Number of recommendations in a history if the request has no `n`.
const DEFAULT_HISTORY_LENGTH: u32 = 20;

/// The operations on users, their consent and their erasure.
#[derive(Clone, Copy)]
pub struct UserHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> UserHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Creates users or replaces their attributes. The whole batch is validated before anything is written.
    ///
    /// # Errors
    /// `Invalid`, naming the user; otherwise the error of the first shard that failed. Other users may have been
    /// stored, and it is safe to retry the whole batch.
    pub fn put_users(self, profiles: Vec<UserProfile>) -> BoxFuture<'a, Result<()>> {
        self.gateway.admit(Operation::PutUsers, self.put_users_admitted(profiles))
    }

    async fn put_users_admitted(self, mut profiles: Vec<UserProfile>) -> Result<()> {
        batch::check_size("users", profiles.len())?;
        let deadline = self.gateway.write_deadline();
        let mut ids = self.gateway.id_translator();
        for (index, profile) in profiles.iter_mut().enumerate() {
            self.prepare_profile(&mut ids, profile, deadline)
                .await
                .map_err(|error| error.with_field_prefix(&format!("users[{index}]")))?;
        }
        let profiles = repeated_ids::last_profiles(profiles);
        let write = |shard, profiles| self.put_profiles(shard, profiles, deadline);
        self.gateway
            .write_in_proposals(Keyspace::Users, profiles, |profile| profile.user_id.as_str(), write)
            .await
            .map(drop)
    }

    /// Identifies the user of a profile that replaces the stored one, and validates it with the types of its
    /// attributes.
    async fn prepare_profile(
        self,
        ids: &mut IdTranslator,
        profile: &mut UserProfile,
        deadline: Deadline,
    ) -> Result<()> {
        profile.user_id = ids.identify_user(profile.user_id.as_str())?;
        profile.validate()?;
        let read_stored = async {
            Ok(UserAccess::new(self.gateway)
                .read_person(&profile.user_id, EventCount::Skipped, deadline)
                .await?
                .ok_or_else(no_such_user)?
                .attributes)
        };
        check_changed_attributes(&self.gateway.current_schema().attributes.users, &profile.attributes, read_stored)
            .await
    }

    async fn put_profiles(
        self,
        shard: ShardId,
        profiles: Vec<UserProfile>,
        deadline: Deadline,
    ) -> Result<WrittenProposal<()>> {
        let command = UserCommand::PutProfiles { profiles: profiles.clone() };
        if let UserOutcome::Partial { redirected, .. } =
            UserAccess::new(self.gateway).write_user_shard(shard, command, deadline).await?
        {
            for profiles in batch::select_by_index(&profiles, &redirected).chunks(CONCURRENT_OPERATIONS) {
                try_join_all(profiles.iter().map(|profile| self.put_redirected_profile(profile))).await?;
            }
        }
        Ok(WrittenProposal::whole(()))
    }

    async fn put_redirected_profile(self, profile: &UserProfile) -> Result<()> {
        let put = |target: &UserId| {
            let profile = UserProfile { user_id: target.clone(), attributes: profile.attributes.clone() };
            Ok(UserCommand::PutProfiles { profiles: vec![profile] })
        };
        self.write_person(&profile.user_id, &put).await
    }

    /// Reads a user. For an alias, the attributes, consent and blocks are those of its account.
    ///
    /// # Errors
    /// `NotFound` if there is no such user.
    pub fn get_user(self, user_id: UserId) -> BoxFuture<'a, Result<User>> {
        Box::pin(async move { Ok(self.get_user_with_revision(user_id).await?.0) })
    }

    /// Like [`UserHandlers::get_user`], but with [`EventCount::Skipped`], so a long history does not slow it down.
    ///
    /// # Errors
    /// `NotFound` if there is no such user.
    pub fn get_profile(self, user_id: UserId) -> BoxFuture<'a, Result<User>> {
        Box::pin(async move { Ok(self.read_person(user_id, EventCount::Skipped).await?.0) })
    }

    /// Like [`UserHandlers::get_user`], but also returns the revision that conditional writes compare.
    ///
    /// # Errors
    /// `NotFound` if there is no such user.
    pub fn get_user_with_revision(self, named_id: UserId) -> BoxFuture<'a, Result<(User, u64)>> {
        self.read_person(named_id, EventCount::Included)
    }

    fn read_person(self, named_id: UserId, count: EventCount) -> BoxFuture<'a, Result<(User, u64)>> {
        let work = async move {
            let mut ids = self.gateway.id_translator();
            let user_id = ids.identify_user(named_id.as_str())?;
            let user = UserAccess::new(self.gateway)
                .read_person(&user_id, count, self.gateway.query_deadline(0))
                .await?
                .ok_or_else(no_such_user)?;
            let revision = user_revision(user.clone());
            Ok((User { user_id: named_id, ..ids.present_user(user)? }, revision))
        };
        self.gateway.admit(Operation::GetUser, work)
    }

    /// Returns up to `n` of a user's events in the order of their pseudonyms, starting after `after`. For an alias, it
    /// returns the account's events. An unknown user has none.
    ///
    /// # Errors
    /// `Invalid` unless `n` is 1 to 10,000; any error from the shard.
    pub fn list_user_events(
        self,
        named_id: UserId,
        after: Option<EventId>,
        n: u32,
    ) -> BoxFuture<'a, Result<EventsPage>> {
        let work = async move {
            if !(1..=MAX_BATCH_SIZE as u32).contains(&n) {
                return Err(Error::invalid("n", format!("n must be 1 to {MAX_BATCH_SIZE}")));
            }
            let deadline = self.gateway.query_deadline(0);
            let mut ids = self.gateway.id_translator();
            let user_id = ids.identify_user(named_id.as_str())?;
            let after = after.map(|after| ids.pseudonymize_event_id(after.as_str())).transpose()?;
            let (events, next) =
                UserAccess::new(self.gateway).read_events(&user_id, after.clone(), n, deadline).await?;
            if events.is_empty()
                && let Some(account) =
                    UserAccess::new(self.gateway).read_user(&user_id, deadline).await?.and_then(|user| user.merged_into)
            {
                return present_events_page(
                    &mut ids,
                    &self.gateway.current_schema(),
                    UserAccess::new(self.gateway).read_events(&account, after, n, deadline).await?,
                );
            }
            let (events, next) = present_events_page(&mut ids, &self.gateway.current_schema(), (events, next))?;
            Ok((events.into_iter().map(|event| Event { user_id: named_id.clone(), ..event }).collect(), next))
        };
        self.gateway.admit(Operation::ListUserEvents, work)
    }

    /// Erases a person under all of their ids, given any one of them. Earlier events are rejected from then on.
    ///
    /// # Errors
    /// Any error from the shards. It is safe to retry, and the retry gets a receipt even if nothing is left to erase.
    pub fn delete_user(self, user_id: UserId) -> BoxFuture<'a, Result<DeleteUserResponse>> {
        let work = async move {
            let user_id = self.gateway.identify_user(&user_id)?;
            let erased_ms = RetentionCheck::new(self.gateway).time_for_erasure().await;
            order_directory::register_before_erasure(self.gateway, &user_id, self.gateway.write_deadline()).await;
            let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
            let spares_future = self.gateway.newest_metadata().supports(Feature::FutureEventErasures);
            let max_valid_time_ms = spares_future.then(|| erased_ms.saturating_add_unsigned(MAX_CLOCK_SKEW_MS));
            let was_stored = protocol::erase_person(&shards, &user_id, erased_ms, max_valid_time_ms).await?;
            let receipt_id = PurgeAccess::new(self.gateway).issue_receipt(&user_id).await?.to_string();
            Ok(DeleteUserResponse { receipt_id, was_stored })
        };
        self.gateway.admit(Operation::DeleteUser, work)
    }

    /// Sets all three flags. Under an alias, only the opt-outs are applied to the account.
    ///
    /// # Errors
    /// Any error from the shard.
    pub fn set_consent(self, user_id: UserId, consent: Consent) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let work = async {
                let changed_ms = self.time_of_consent_change().await;
                let set =
                    |target: &UserId| Ok(UserCommand::SetConsent { user_id: target.clone(), consent, changed_ms });
                self.write_person(&self.gateway.identify_user(&user_id)?, &set).await
            };
            self.gateway.admit(Operation::SetConsent, work).await
        })
    }

    /// Replaces the block list. Under an alias, the items are added to the account's list.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 items; any error from the shard.
    pub fn set_blocks(self, user_id: UserId, mut blocks: Vec<ItemId>) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            validate_blocks(&blocks)?;
            blocks.sort();
            blocks.dedup();
            let set = |target: &UserId| Ok(UserCommand::SetBlocks { user_id: target.clone(), blocks: blocks.clone() });
            self.write_person(&self.gateway.identify_user(&user_id)?, &set).await
        };
        self.gateway.admit(Operation::SetBlocks, work)
    }

    /// Changes the given fields of a user, preserving concurrent changes to other fields.
    ///
    /// # Errors
    /// `Invalid` if the change is malformed or would give the user too many attributes or blocks; any error from the
    /// shard.
    pub fn change_user(self, user_id: UserId, change: UserChange) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.authorize_consent_change(&change)?;
            let work = async {
                change.validate()?;
                check_attributes(
                    &self.gateway.current_schema().attributes.users,
                    assigned_attributes(&change.attributes),
                )?;
                let change = self.with_time_of_consent_change(&change).await;
                let apply =
                    |target: &UserId| Ok(UserCommand::Change { user_id: target.clone(), change: change.clone() });
                self.write_person(&self.gateway.identify_user(&user_id)?, &apply).await
            };
            self.gateway.admit_user_change(Operation::ChangeUser, &change, work).await
        })
    }

    /// Returns the time at which an opt-out of collection begins or ends now, or `None` if shards record no periods yet.
    async fn time_of_consent_change(self) -> Option<i64> {
        if !self.gateway.newest_metadata().supports(Feature::OptOutPeriods) {
            return None;
        }
        Some(RetentionCheck::new(self.gateway).time_for_erasure().await)
    }

    async fn with_time_of_consent_change(self, change: &UserChange) -> UserChange {
        let changed_ms = if change.collect.is_some() { self.time_of_consent_change().await } else { None };
        UserChange { changed_ms, ..change.clone() }
    }

    /// Checks the permission to set consent, if `change` does that.
    fn authorize_consent_change(self, change: &UserChange) -> Result<()> {
        if change.collect.is_some() || change.recommend.is_some() || change.train.is_some() {
            self.gateway.principal().authorize(Operation::SetConsent)?;
        }
        Ok(())
    }

    /// Writes to a user, or to the account if the id is an alias. `command_for` builds the command for either id.
    async fn write_person(
        self,
        user_id: &UserId,
        command_for: &(dyn Fn(&UserId) -> Result<UserCommand> + Sync),
    ) -> Result<()> {
        let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
        match protocol::write_to_person(&shards, user_id, command_for).await?.outcome {
            UserOutcome::NotFound => Err(no_such_user()),
            UserOutcome::Rejected(error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns a page of users. Erased users and aliases are not included.
    ///
    /// # Errors
    /// The same as `ItemHandlers::list_items`.
    pub fn list_users(self, request: PageRequest) -> BoxFuture<'a, Result<Page<User>>> {
        Box::pin(async move {
            let page = self
                .gateway
                .admit(Operation::ListUsers, PageReader::new(self.gateway).read_page(USER_LISTING, request))
                .await?;
            let mut entries = self.gateway.id_translator().present_users(page.entries)?;
            if self.gateway.is_pseudonymous() {
                remove_identifiers(&mut PersonalDataDetector::for_export(), std::slice::from_mut(&mut entries));
            }
            Ok(Page { entries, ..page })
        })
    }

    /// Merges a visitor into an account. The visitor's id becomes an alias of the account.
    ///
    /// # Errors
    /// `Invalid` if the ids are equal. `Conflict` if the visitor has aliases or is an alias of another account, if the
    /// account is itself an alias, or if it would exceed a limit; nothing has changed then. After `Unknown`, the
    /// cluster finishes or aborts the merge automatically, and repeating the call gives the result.
    pub fn merge_user(self, visitor: UserId, account: UserId) -> BoxFuture<'a, Result<MergeCounts>> {
        let work = async move {
            let visitor = self.gateway.identify_user(&visitor).map_err(|error| for_field(error, "from"))?;
            let account = self.gateway.identify_user(&account)?;
            if visitor == account {
                return Err(Error::invalid("from", "the visitor and the user are already the same"));
            }
            if UserAccess::new(self.gateway).would_publish_known_user(&visitor, &account)? {
                let message = "a known user cannot be merged into a visitor of a publishable key; swap the two ids";
                return Err(Error::invalid("from", message));
            }
            let deadline = self.gateway.write_deadline();
            EventIngester::new(self.gateway).merge_without_guest_order(&visitor, &account, deadline).await
        };
        self.gateway.admit(Operation::MergeUser, work)
    }

    /// Returns a user's `n` newest stored recommendations with their attributed events. For an alias, it returns those
    /// of the account. An unknown user has none.
    ///
    /// # Errors
    /// `Invalid` unless `n` is 1 to 100; any error from the shard.
    pub fn recommendation_history(
        self,
        user_id: UserId,
        n: Option<u32>,
    ) -> BoxFuture<'a, Result<Vec<RecommendationWithEvents>>> {
        let work = async move {
            let n = n.unwrap_or(DEFAULT_HISTORY_LENGTH);
            if !(1..=MAX_STORED_RECOMMENDATIONS).contains(&n) {
                return Err(Error::invalid("n", format!("n must be 1 to {MAX_STORED_RECOMMENDATIONS}")));
            }
            let since_ms = RecommendationStore::new(self.gateway).retention_horizon_ms();
            let deadline = self.gateway.query_deadline(0);
            let mut ids = self.gateway.id_translator();
            let user_id = ids.identify_user(user_id.as_str())?;

            // The history is read before the alias. In the other order, a merge between the two reads would hide it.
            let mut recommendations = RecommendationStore::new(self.gateway)
                .read_stored_recommendations(&user_id, since_ms, n, deadline)
                .await?;
            if recommendations.is_empty()
                && let Some(account) =
                    UserAccess::new(self.gateway).read_user(&user_id, deadline).await?.and_then(|user| user.merged_into)
            {
                recommendations = RecommendationStore::new(self.gateway)
                    .read_stored_recommendations(&account, since_ms, n, deadline)
                    .await?;
            }
            ids.present_attributed_events(&mut recommendations)?;
            Ok(recommendations)
        };
        self.gateway.admit(Operation::GetRecommendationHistory, work)
    }
}

fn present_events_page(ids: &mut IdTranslator, schema: &Schema, (mut events, next): EventsPage) -> Result<EventsPage> {
    events.iter_mut().for_each(|event| apply_time_zone(&mut event.timestamp_ms, &mut event.kind, schema));
    let next = next.map(|event_id| ids.present_event_id(&event_id)).transpose()?;
    Ok((ids.present_events(events)?, next))
}
