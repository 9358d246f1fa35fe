//! Writes that count only while their object is as the client saw it.

use crate::admin::schema::assigned_attributes;
use crate::data::items::no_such_item;
use crate::data::users::no_such_user;
use crate::gateway::Gateway;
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
    /// It has this metadata.
    Put(Item),
    /// Parts of its metadata change.
    Change(ItemChange),
    /// It is deleted.
    Delete,
}

/// The desired state of a user.
#[derive(Clone, Debug, PartialEq)]
pub struct DesiredUserState {
    /// All of them.
    pub attributes: BTreeMap<String, String>,
    /// `None` leaves it.
    pub consent: Option<Consent>,
    /// All of them; `None` leaves them.
    pub blocks: Option<Vec<ItemId>>,
}

impl DesiredUserState {
    /// Computes the change that brings `user` to this state.
    fn into_change(self, user: User) -> UserChange {
        let gone = user.attributes.into_keys().map(|name| (name, None));
        let new = self.attributes.into_iter().map(|(name, value)| (name, Some(value)));
        let blocks = self.blocks.unwrap_or_else(|| user.blocks.clone());
        let kept: BTreeSet<ItemId> = blocks.iter().cloned().collect();
        UserChange {
            // Of two entries under one name the later stays.
            attributes: gone.chain(new).collect(),
            collect: self.consent.map(|consent| consent.collect),
            recommend: self.consent.map(|consent| consent.recommend),
            train: self.consent.map(|consent| consent.train),
            unblock: user.blocks.into_iter().filter(|item| !kept.contains(item)).collect(),
            block: blocks,
        }
    }
}

impl Gateway {
    /// Writes an item if it still has this revision ([`docent_placement::hash::revision_of_item`]). When a deletion returns, that holds on every node.
    ///
    /// # Errors
    /// `Conflict` at the field [`docent_types::command::IF_MATCH`] where it has another one: nothing was done then. `NotFound`, `Invalid`; the shard's.
    pub async fn write_item_if_revision(&self, item_id: ItemId, write: ItemWrite, revision: u64) -> Result<()> {
        let (tenant, schema) = (self.tenant(), self.current_schema());
        let command = match write {
            ItemWrite::Put(item) => {
                item.validate()?;
                check_attributes(&schema.attributes.items, &item.attributes)?;
                ItemCommand::Put { tenant: tenant.clone(), items: vec![item] }
            }
            ItemWrite::Change(change) => {
                let new = assigned_attributes(&change.attributes);
                check_attributes(&schema.attributes.items, new)?;
                ItemCommand::Change { tenant: tenant.clone(), changes: vec![(item_id.clone(), change)] }
            }
            ItemWrite::Delete => ItemCommand::Delete { tenant: tenant.clone(), item_id: item_id.clone() },
        };
        let hides = matches!(command, ItemCommand::Delete { .. });
        let shard = self.metadata_view()?.item_shard(&tenant, &item_id)?;
        let command = ItemCommand::IfRevision {
            tenant,
            item_id: item_id.clone(),
            expected_revision: revision,
            command: Box::new(command),
        };
        let work = async {
            if hides {
                return self.write_and_wait_for_replicas(&item_id, command).await;
            }
            match self.write_items_idempotently(shard, command, self.write_deadline()).await?.1 {
                ItemOutcome::Rejected(_, error) => Err(error),
                ItemOutcome::NotFound | ItemOutcome::Skipped(_) => Err(no_such_item()),
                _ => Ok(()),
            }
        };
        self.admit_write("write_item_if", work).await
    }

    /// Changes a user who still has this revision ([`revision_of_user`]).
    ///
    /// # Errors
    /// As [`Gateway::write_item_if`].
    pub async fn change_user_if_revision(&self, user_id: UserId, change: UserChange, revision: u64) -> Result<()> {
        change.validate()?;
        self.write_user_if_revision(user_id, change, revision).await
    }

    /// The shard checks what comes out. `change` alone may have more than a user can: what goes and what comes.
    async fn write_user_if_revision(&self, user_id: UserId, change: UserChange, revision: u64) -> Result<()> {
        let new = assigned_attributes(&change.attributes);
        check_attributes(&self.current_schema().attributes.users, new)?;
        let guarded_change = |target: &UserId| {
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
        self.admit_write("change_user_if", self.write_person(&user_id, guarded_change)).await
    }

    /// Makes a user who still has this revision what is wanted.
    ///
    /// # Errors
    /// As [`Gateway::write_item_if`].
    pub async fn put_user_if_revision(&self, user_id: UserId, wanted: DesiredUserState, revision: u64) -> Result<()> {
        let user = self.read_user_at_revision(&user_id, revision).await?;
        self.write_user_if_revision(user_id, wanted.into_change(user), revision).await
    }

    /// Erases a user who still has this revision. What is said in the moment between is erased as well.
    ///
    /// # Errors
    /// As [`Gateway::write_item_if`].
    pub async fn delete_user_if_revision(&self, user_id: UserId, revision: u64) -> Result<()> {
        self.read_user_at_revision(&user_id, revision).await?;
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
    fn what_is_wanted_takes_away_what_is_not() {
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
        let (change, mut attributes, mut consent) = (wanted.into_change(user.clone()), user.attributes, user.consent);
        assert_eq!((&change.unblock, &change.block), (&vec![item("x")], &vec![item("y"), item("z")]));
        change.apply_to(&mut attributes, &mut consent);
        assert_eq!((attributes, consent), (map(&[("b", "3")]), Consent::default()));
    }
}
