//! Users: profiles, consent, blocks, erasure. All of a user is in one shard, so that every write is one log entry.

use crate::batch;
use crate::gateway::Gateway;
use crate::merge::{MERGES_MAX, merged_too_often};
use crate::route::Repeat;
use crate::schema::new_values;
use docent_proto::internal::shard::{Request, Response};
use docent_runtime::Deadline;
use docent_types::command::{UserCommand, UserOutcome, Which};
use docent_types::event::Event;
use docent_types::limits::BATCH_MAX;
use docent_types::schema::check_attributes;
use docent_types::user::{Consent, Profile, User, UserChange, validate_blocks};
use docent_types::{Error, EventId, ItemId, Kind, Result, ShardId, UserId};
use futures::future::join_all;
use std::collections::BTreeMap;

/// Events, and the id from which the next page goes on, where there is one.
pub(crate) type EventsPage = (Vec<Event>, Option<EventId>);

impl Gateway {
    /// Creates users or replaces their attributes. All are checked before the first is written.
    ///
    /// # Errors
    /// The first shard's that failed; users of other shards, and the first ones of that shard, may be stored then. Putting all again is
    /// safe.
    pub async fn put_users(&self, profiles: Vec<Profile>) -> Result<()> {
        self.admit_write("put_users", self.put_users_admitted(profiles)).await
    }

    async fn put_users_admitted(&self, profiles: Vec<Profile>) -> Result<()> {
        batch::check("users", profiles.len())?;
        let (view, tenant, deadline) = (self.view()?, self.tenant(), self.write_deadline());
        let mut groups: BTreeMap<ShardId, (Vec<usize>, Vec<Profile>)> = BTreeMap::new();
        for (i, profile) in profiles.into_iter().enumerate() {
            let is_right = || check_attributes(&view.catalog.schema.attributes.users, &profile.attributes);
            profile.validate().and_then(|()| is_right()).map_err(|error| error.at(&format!("users[{i}]")))?;
            let (places, profiles) = groups.entry(view.user_shard(&tenant, &profile.user_id)?).or_default();
            places.push(i);
            profiles.push(profile);
        }
        let writes = groups.into_iter().map(|(shard, (places, profiles))| {
            let tenant = tenant.clone();
            async move {
                let (places, profiles) = crate::repeated_ids::last_profiles(places, profiles);
                let mut places = places.as_slice();
                for profiles in batch::split(profiles) {
                    let (these, rest) = places.split_at(profiles.len());
                    let command = UserCommand::PutProfiles { tenant: tenant.clone(), profiles };
                    if let UserOutcome::LeftOut(left_out) = self.write_user_shard(shard, command, deadline).await?
                        && let Some(place) = left_out.first().and_then(|place| these.get(*place as usize))
                    {
                        return Err(merged_before().at(&format!("users[{place}]")));
                    }
                    places = rest;
                }
                Ok(())
            }
        });
        join_all(writes).await.into_iter().collect()
    }

    /// Takes in users of an export: whatever one refuses there or here is refused from now on. Returns those that were left out, because they
    /// were erased here and `restore_deleted` is not set, or because they were merged into others here.
    ///
    /// # Errors
    /// As [`Gateway::put_users`].
    pub async fn import_users(&self, users: Vec<User>, restore_deleted: bool) -> Result<Vec<UserId>> {
        let work = async {
            batch::check("users", users.len())?;
            let (view, tenant, deadline) = (self.view()?, self.tenant(), self.write_deadline());
            let mut groups: BTreeMap<ShardId, Vec<User>> = BTreeMap::new();
            for (i, user) in users.into_iter().enumerate() {
                user.validate().map_err(|error| error.at(&format!("users[{i}]")))?;
                groups.entry(view.user_shard(&tenant, &user.user_id)?).or_default().push(user);
            }
            let writes = groups.into_iter().map(|(shard, users)| {
                let tenant = tenant.clone();
                async move {
                    let mut left_out = Vec::new();
                    for users in batch::split(crate::repeated_ids::combined_users(users)) {
                        let ids: Vec<UserId> = users.iter().map(|user| user.user_id.clone()).collect();
                        let command = UserCommand::ImportUsers { tenant: tenant.clone(), users, restore_deleted };
                        if let UserOutcome::LeftOut(places) = self.write_user_shard(shard, command, deadline).await? {
                            left_out.extend(batch::at(&ids, &places));
                        }
                    }
                    Ok(left_out)
                }
            });
            let left_out: Result<Vec<Vec<UserId>>> = join_all(writes).await.into_iter().collect();
            Ok(left_out?.concat())
        };
        self.admit_write("import_users", work).await
    }

    /// A user as it is now.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn get_user(&self, user_id: UserId) -> Result<User> {
        let work = async { self.read_user(&user_id, self.deadline(0)).await?.ok_or_else(no_such_user) };
        self.admit("get_user", work).await
    }

    pub(crate) async fn read_user(&self, user_id: &UserId, deadline: Deadline) -> Result<Option<User>> {
        let (view, tenant) = (self.view()?, self.tenant());
        let shard = view.user_shard(&tenant, user_id)?;
        let request = Request::GetUser { shard, tenant, user_id: user_id.clone() };
        match self.shared.route.leader(shard, &request, Repeat::Read, deadline).await? {
            Response::User(user) => Ok(user),
            _ => Err(unfitting(shard)),
        }
    }

    /// Reads a user, following merges to their final target.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn get_person(&self, user_id: UserId) -> Result<User> {
        let work = async {
            let (mut user_id, deadline) = (user_id, self.deadline(0));
            for _ in 0..=MERGES_MAX {
                let user = self.read_user(&user_id, deadline).await?.ok_or_else(no_such_user)?;
                match user.merged_into {
                    Some(into) => user_id = into,
                    None => return Ok(user),
                }
            }
            Err(merged_too_often())
        };
        self.admit("get_user", work).await
    }

    /// A user for a write that depends on it: with as much time as writes have.
    pub(crate) async fn find_user(&self, user_id: &UserId) -> Result<Option<User>> {
        self.read_user(user_id, self.write_deadline()).await
    }

    /// A page of a user's kept events, by their ids, after `after`; with the id from which the next page goes on, where there is one. Of one who was
    /// merged into another, that one's.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000; the shard's. Somebody unknown has no events.
    pub async fn user_events(&self, user_id: UserId, after: Option<EventId>, n: u32) -> Result<EventsPage> {
        let work = async {
            if !(1..=BATCH_MAX as u32).contains(&n) {
                return Err(Error::invalid("n", format!("n must be 1 to {BATCH_MAX}")));
            }
            let (mut user_id, deadline) = (user_id, self.deadline(0));
            for _ in 0..=MERGES_MAX {
                let page = self.read_events(&user_id, after.clone(), n, deadline).await?;
                if !page.0.is_empty() {
                    return Ok(page);
                }
                match self.read_user(&user_id, deadline).await?.and_then(|user| user.merged_into) {
                    Some(into) => user_id = into,
                    None => return Ok(page),
                }
            }
            Err(merged_too_often())
        };
        self.admit("user_events", work).await
    }

    /// A page of the events under one id.
    pub(crate) async fn read_events(
        &self,
        user_id: &UserId,
        after: Option<EventId>,
        n: u32,
        deadline: Deadline,
    ) -> Result<EventsPage> {
        let (view, tenant) = (self.view()?, self.tenant());
        let shard = view.user_shard(&tenant, user_id)?;
        let request = Request::UserEvents { shard, tenant, user_id: user_id.clone(), after, n };
        match self.shared.route.leader(shard, &request, Repeat::Read, deadline).await? {
            Response::UserEvents(events, next) => Ok((events, next)),
            _ => Err(unfitting(shard)),
        }
    }

    /// Takes events of a user back: they are gone from the next answer, from counts and from the next training. Gives how many there were.
    ///
    /// # Errors
    /// `NotFound` where there is none; the shard's.
    pub async fn take_back(&self, user_id: UserId, events: Which) -> Result<u64> {
        let work = async {
            let (mut user_id, mut events, mut taken) = (user_id, events, 0);
            for _ in 0..=MERGES_MAX {
                let tenant = self.tenant();
                let shard = self.view()?.user_shard(&tenant, &user_id)?;
                let command = UserCommand::TakeBack { tenant, user_id: user_id.clone(), events: events.clone() };
                match self.write_user_shard(shard, command, self.write_deadline()).await? {
                    UserOutcome::TookBack(now) => taken += now,
                    _ => return Err(unfitting(shard)),
                }
                // Of a visitor who was merged into a user, they may be here, there, or on their way.
                match if taken == 0 { self.of_merged(&user_id, &events).await? } else { None } {
                    Some((into, moved)) => (user_id, events) = (into, moved),
                    None => break,
                }
            }
            match taken {
                0 => Err(Error::new(Kind::NotFound, "the user has no such event")),
                taken => Ok(taken),
            }
        };
        self.admit_write("take_back", work).await
    }

    /// Erases everything of the user. Events from before are refused from then on.
    ///
    /// # Errors
    /// `NotFound` where nothing is kept; events from before are refused all the same.
    pub async fn delete_user(&self, user_id: UserId) -> Result<()> {
        self.admit_write("delete_user", self.erase_all(user_id)).await
    }

    /// Sets all three flags.
    ///
    /// # Errors
    /// The shard's.
    pub async fn set_consent(&self, user_id: UserId, consent: Consent) -> Result<()> {
        let command = UserCommand::SetConsent { tenant: self.tenant(), user_id: user_id.clone(), consent };
        self.admit_write("set_consent", self.write_user(&user_id, command)).await
    }

    /// Replaces the block list.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 items; the shard's.
    pub async fn set_blocks(&self, user_id: UserId, mut blocks: Vec<ItemId>) -> Result<()> {
        let work = async {
            validate_blocks(&blocks)?;
            blocks.sort();
            blocks.dedup();
            let command = UserCommand::SetBlocks { tenant: self.tenant(), user_id: user_id.clone(), blocks };
            self.write_user(&user_id, command).await
        };
        self.admit_write("set_blocks", work).await
    }

    /// Changes parts of a user and leaves the rest, whoever else changes it at the same moment.
    ///
    /// # Errors
    /// `Invalid`, also where the user would have too many attributes or blocked items; the shard's.
    pub async fn change_user(&self, user_id: UserId, change: UserChange) -> Result<()> {
        let work = async {
            change.validate()?;
            let new = new_values(&change.attributes);
            check_attributes(&self.known_schema().attributes.users, new)?;
            self.write_user(&user_id, UserCommand::Change { tenant: self.tenant(), user_id: user_id.clone(), change })
                .await
        };
        self.admit_write("change_user", work).await
    }

    pub(crate) async fn write_user(&self, user_id: &UserId, command: UserCommand) -> Result<()> {
        let shard = self.view()?.user_shard(&self.tenant(), user_id)?;
        match self.write_user_shard(shard, command, self.write_deadline()).await? {
            UserOutcome::NotFound => Err(no_such_user()),
            UserOutcome::Rejected(error) => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) async fn write_user_shard(
        &self,
        shard: ShardId,
        command: UserCommand,
        deadline: Deadline,
    ) -> Result<UserOutcome> {
        // Numbered, so that the next leader can be asked when this one gives no answer.
        let command = UserCommand::Once { write: self.shared.ids.salt(), command: Box::new(command) };
        let request = Request::WriteUsers { shard, command };
        match self.shared.route.leader(shard, &request, Repeat::Deduplicated, deadline).await? {
            Response::WroteUsers { outcome, .. } => Ok(outcome),
            _ => Err(unfitting(shard)),
        }
    }
}

/// The id is not repeated: errors end in logs.
pub(crate) fn no_such_user() -> Error {
    Error { field: Some("user_id".to_owned()), ..Error::new(Kind::NotFound, "there is no such user") }
}

/// Of a profile. The others are stored.
fn merged_before() -> Error {
    let message =
        "the user was merged into another one, which GET /v1/users/{id} names as merged_into: update that one";
    Error { field: Some("user_id".to_owned()), ..Error::new(Kind::Conflict, message) }
}

pub(crate) fn unfitting(shard: ShardId) -> Error {
    Error::new(Kind::Internal, format!("shard {shard} sent an unexpected response"))
}
