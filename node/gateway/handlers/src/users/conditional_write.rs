//! Conditional writes, which apply only if the user or item still has the revision that the client read.

use crate::admin::schema::assigned_attributes;
use crate::data::attribute_check::check_changed_attributes;
use crate::data::items::no_such_item;
use crate::data::users::no_such_user;
use crate::gateway::Gateway;
use docent_api::operations::Operation;
use docent_api::purges::DeleteUserResponse;
use docent_placement::hash::user_revision;
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, revision_mismatch_error};
use docent_types::item::{Item, ItemChange};
use docent_types::schema::check_attributes;
use docent_types::user::{Consent, User, UserChange};
use docent_types::{Error, ErrorKind, ItemId, Result, UserId};
use std::collections::{BTreeMap, BTreeSet};

/// A write to one item.
#[derive(Clone, Debug, PartialEq)]
pub enum ItemWrite {
    /// Replaces the item's metadata.
    Put(Item),
    /// Changes some fields of the item's metadata.
    Change(ItemChange),
    /// Deletes the item.
    Delete,
}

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
    fn into_change(self, user: User) -> UserChange {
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
        }
    }
}

impl Gateway {
    /// Writes an item if it still has `revision` (see [`docent_placement::hash::item_revision`]). Once a deletion
    /// returns, no node recommends the item.
    ///
    /// # Errors
    /// `Conflict` for the field [`docent_types::command::IF_MATCH`] if the revision differs, in which case nothing was
    /// changed. Also `NotFound`, `Invalid`, or any error from the shard.
    pub async fn write_item_if_revision(&self, item_id: ItemId, write: ItemWrite, revision: u64) -> Result<()> {
        let tenant = self.tenant();
        let schema = self.current_schema();
        let command = match write {
            ItemWrite::Put(mut item) => {
                self.prepare_item(&mut self.id_translator(), &self.metadata_view()?, &mut item, self.write_deadline())
                    .await?;
                ItemCommand::Put { tenant: tenant.clone(), items: vec![item] }
            }
            ItemWrite::Change(mut change) => {
                self.id_translator().pseudonymize_item_change(&mut change, &schema.attributes.items)?;
                check_attributes(&schema.attributes.items, assigned_attributes(&change.attributes))?;
                ItemCommand::Change { tenant: tenant.clone(), changes: vec![(item_id.clone(), change)] }
            }
            ItemWrite::Delete => ItemCommand::Delete { tenant: tenant.clone(), item_id: item_id.clone() },
        };
        let is_deletion = matches!(command, ItemCommand::Delete { .. });
        let shard = self.metadata_view()?.item_shard(&tenant, &item_id)?;
        let command = ItemCommand::IfRevision {
            tenant,
            item_id: item_id.clone(),
            expected_revision: revision,
            command: Box::new(command),
        };
        let work = async {
            if is_deletion {
                return self.write_and_wait_for_replicas(&item_id, command).await;
            }
            match self.write_items_idempotently(shard, command, self.write_deadline()).await?.outcome {
                ItemOutcome::Rejected(_, error) => Err(error),
                ItemOutcome::NotFound | ItemOutcome::Skipped(_) => Err(no_such_item()),
                _ => Ok(()),
            }
        };
        self.admit(Operation::WriteItemIfRevision, work).await
    }

    /// Changes a user who still has `revision` (see [`user_revision`]).
    ///
    /// # Errors
    /// The same as [`Gateway::write_item_if_revision`].
    pub async fn change_user_if_revision(&self, user_id: UserId, change: UserChange, revision: u64) -> Result<()> {
        change.validate()?;
        check_attributes(&self.current_schema().attributes.users, assigned_attributes(&change.attributes))?;
        self.write_user_if_revision(self.identify_user(&user_id)?, change, revision).await
    }

    /// Writes the change without validating its size. A replacement lists both the old and the new attributes, so it
    /// can exceed the limits of a user. The shard validates the resulting user instead.
    async fn write_user_if_revision(&self, user_id: UserId, change: UserChange, revision: u64) -> Result<()> {
        self.authorize_consent_change(&change)?;
        let command_for = |target: &UserId| {
            if *target != user_id {
                let message = "a conditional write is not possible under an alias; use the account that \
                               GET /v1/users/{id} names as merged_into";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            let change =
                UserCommand::Change { tenant: self.tenant(), user_id: user_id.clone(), change: change.clone() };
            Ok(UserCommand::IfRevision {
                tenant: self.tenant(),
                user_id: user_id.clone(),
                expected_revision: revision,
                command: Box::new(change),
            })
        };
        self.admit(Operation::ChangeUserIfRevision, self.write_person(&user_id, &command_for)).await
    }

    /// Replaces a user who still has `revision` with the desired state.
    ///
    /// # Errors
    /// The same as [`Gateway::write_item_if_revision`].
    pub async fn put_user_if_revision(&self, user_id: UserId, desired: DesiredUserState, revision: u64) -> Result<()> {
        let user_id = self.identify_user(&user_id)?;
        let user = self.read_user_at_revision(&user_id, revision).await?;
        let read_stored = async { Ok(user.attributes.clone()) };
        check_changed_attributes(&self.current_schema().attributes.users, &desired.attributes, read_stored).await?;
        self.write_user_if_revision(user_id, desired.into_change(user), revision).await
    }

    /// Erases a user who still has `revision`. The check and the erasure are separate steps, so a change made between
    /// them is erased too.
    ///
    /// # Errors
    /// The same as [`Gateway::write_item_if_revision`].
    pub async fn delete_user_if_revision(&self, user_id: UserId, revision: u64) -> Result<DeleteUserResponse> {
        self.read_user_at_revision(&self.identify_user(&user_id)?, revision).await?;
        self.delete_user(user_id).await
    }

    async fn read_user_at_revision(&self, user_id: &UserId, revision: u64) -> Result<User> {
        let user = self.read_person(user_id, self.write_deadline()).await?.ok_or_else(no_such_user)?;
        if user_revision(user.clone()) == revision { Ok(user) } else { Err(revision_mismatch_error()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_a_user_removes_omitted_attributes_and_blocks() {
        let map = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let item = |id: &str| ItemId::new(id).unwrap();
        let user = User {
            user_id: UserId::new("u").unwrap(),
            attributes: map(&[("a", "1"), ("b", "2")]),
            consent: Consent::default(),
            blocks: vec![item("x"), item("y")],
            events: 3,
            merged_into: None,
            merged: Vec::new(),
            last_erased_ms: None,
        };
        let wanted = DesiredUserState {
            attributes: map(&[("b", "3")]),
            consent: None,
            blocks: Some(vec![item("y"), item("z")]),
        };
        let change = wanted.into_change(user.clone());
        let mut attributes = user.attributes;
        let mut consent = user.consent;
        assert_eq!((&change.unblock, &change.block), (&vec![item("x")], &vec![item("y"), item("z")]));
        change.apply_to(&mut attributes, &mut consent);
        assert_eq!((attributes, consent), (map(&[("b", "3")]), Consent::default()));
    }
}
