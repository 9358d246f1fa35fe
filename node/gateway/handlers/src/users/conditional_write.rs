//! Conditional writes, which apply only if the user still has the revision that the client read.

use super::UserHandlers;
use docent_api::operations::Operation;
use docent_api::purges::DeleteUserResponse;
use docent_gateway::data::attribute_check::{assigned_attributes, check_changed_attributes};
use docent_gateway::data::users::{EventCount, UserAccess, no_such_user};
use docent_placement::hash::user_revision;
use docent_types::command::{UserCommand, revision_mismatch_error};
use docent_types::schema::check_attributes;
use docent_types::user::{Consent, User, UserChange};
use docent_types::{Error, ErrorKind, ItemId, Result, UserId};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};

/// The desired state of a user.
#[derive(Clone, Debug, PartialEq)]
pub struct DesiredUserState {
    /// The complete set of attributes.
    pub attributes: BTreeMap<String, String>,
    /// `None` leaves the consent unchanged.
    pub consent: Option<Consent>,
    /// The complete block list, or `None` to leave it unchanged.
    pub blocks: Option<Vec<ItemId>>,
}

impl DesiredUserState {
    /// Computes the change that brings `user` to this state.
    pub fn into_change(self, user: User) -> UserChange {
        let removals = user.attributes.into_keys().map(|name| (name, None));
        let assignments = self.attributes.into_iter().map(|(name, value)| (name, Some(value)));
        let blocks = self.blocks.unwrap_or_else(|| user.blocks.clone());
        let retained_blocks: BTreeSet<ItemId> = blocks.iter().cloned().collect();
        UserChange {
            // An assignment overrides the removal of the same name, because later entries win.
            attributes: removals.chain(assignments).collect(),
            collect: self.consent.map(|consent| consent.collect),
            recommend: self.consent.map(|consent| consent.recommend),
            train: self.consent.map(|consent| consent.train),
            unblock: user.blocks.into_iter().filter(|item| !retained_blocks.contains(item)).collect(),
            block: blocks,
            changed_ms: None,
        }
    }
}

impl<'a> UserHandlers<'a> {
    /// Changes a user who still has `revision` (see [`user_revision`]).
    ///
    /// # Errors
    /// The same as `ItemHandlers::write_item_if_revision`.
    pub fn change_user_if_revision(
        self,
        user_id: UserId,
        change: UserChange,
        revision: u64,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            change.validate()?;
            check_attributes(&self.gateway.current_schema().attributes.users, assigned_attributes(&change.attributes))?;
            self.write_user_if_revision(self.gateway.identify_user(&user_id)?, change, revision).await
        })
    }

    /// Writes the change without validating its size. A replacement lists both the old and the new attributes, so it
    /// can exceed the limits of a user. The shard validates the resulting user instead.
    async fn write_user_if_revision(self, user_id: UserId, change: UserChange, revision: u64) -> Result<()> {
        self.authorize_consent_change(&change)?;
        let change = self.with_time_of_consent_change(&change).await;
        let command_for = |target: &UserId| {
            if *target != user_id {
                let message = "a conditional write is not possible under an alias; use the account that \
                               GET /v1/users/{id} names as merged_into";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            let change = UserCommand::Change { user_id: user_id.clone(), change: change.clone() };
            Ok(UserCommand::IfRevision {
                user_id: user_id.clone(),
                expected_revision: revision,
                command: Box::new(change),
            })
        };
        let work = self.write_person(&user_id, &command_for);
        self.gateway.admit_user_change(Operation::ChangeUserIfRevision, &change, work).await
    }

    /// Replaces a user who still has `revision` with the desired state.
    ///
    /// # Errors
    /// The same as `ItemHandlers::write_item_if_revision`.
    pub fn put_user_if_revision(
        self,
        user_id: UserId,
        desired: DesiredUserState,
        revision: u64,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let user_id = self.gateway.identify_user(&user_id)?;
            let user = self.read_user_at_revision(&user_id, revision).await?;
            let read_stored = async { Ok(user.attributes.clone()) };
            check_changed_attributes(&self.gateway.current_schema().attributes.users, &desired.attributes, read_stored)
                .await?;
            self.write_user_if_revision(user_id, desired.into_change(user), revision).await
        })
    }

    /// Erases a user who still has `revision`. The check and the erasure are separate steps, so a change made between
    /// them is erased too.
    ///
    /// # Errors
    /// The same as `ItemHandlers::write_item_if_revision`.
    pub fn delete_user_if_revision(self, user_id: UserId, revision: u64) -> BoxFuture<'a, Result<DeleteUserResponse>> {
        Box::pin(async move {
            self.read_user_at_revision(&self.gateway.identify_user(&user_id)?, revision).await?;
            self.delete_user(user_id).await
        })
    }

    async fn read_user_at_revision(self, user_id: &UserId, revision: u64) -> Result<User> {
        let user = UserAccess::new(self.gateway)
            .read_person(user_id, EventCount::Skipped, self.gateway.write_deadline())
            .await?
            .ok_or_else(no_such_user)?;
        if user_revision(user.clone()) == revision { Ok(user) } else { Err(revision_mismatch_error()) }
    }
}
