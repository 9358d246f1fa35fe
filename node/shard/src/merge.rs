//! Visitors who turned out to be users. The visitor's record names the user, the user's record the visitors: so that nothing is taken in twice, and an
//! erasure finds every name of a person.

use crate::Effects;
use crate::key::Kind;
use crate::record::{UserRecord, decode, encode};
use crate::user::UserShard;
use crate::view::{Tx, View};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::error::Result;
use docent_types::event::attributes;
use docent_types::limits::MERGED_MAX;
use docent_types::user::{User, validate_blocks};
use docent_types::{Error, Kind as ErrorKind, TenantId, UserId};

fn refused(tenant: TenantId, message: &str) -> (UserOutcome, Effects) {
    (UserOutcome::Rejected(Error::new(ErrorKind::Conflict, message)), Effects::of(tenant))
}

impl UserShard {
    /// Refuses a command whose user was merged into another, because it would apply to nobody.
    pub(crate) fn elsewhere(&self, tx: &Tx<'_>, command: &UserCommand) -> Result<Option<UserOutcome>> {
        let (UserCommand::SetConsent { tenant, user_id, .. }
        | UserCommand::SetBlocks { tenant, user_id, .. }
        | UserCommand::Change { tenant, user_id, .. }
        | UserCommand::TakeIn { tenant, user_id, .. }) = command
        else {
            return Ok(None);
        };
        let message =
            "the user was merged into another one, which GET /v1/users/{id} names as merged_into: say it of that one";
        Ok(self.is_merged(tx, tenant, user_id)?.then(|| refused(tenant.clone(), message).0))
    }

    /// Whether a user was merged into another one.
    pub(crate) fn is_merged(&self, view: &dyn View, tenant: &TenantId, user_id: &UserId) -> Result<bool> {
        let record = view.get(&self.key(tenant, Kind::User, user_id))?;
        let record = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        Ok(record.is_some_and(|user| user.merged_into.is_some()))
    }

    /// Makes a visitor's id another name of `into`.
    pub(crate) fn merge_into(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        user_id: UserId,
        into: UserId,
        instead_of: Option<&UserId>,
    ) -> Result<(UserOutcome, Effects)> {
        let mut user = self.or_new(tx, &tenant, &user_id)?;
        if user.merged_into.as_ref().is_some_and(|other| *other != into && Some(other) != instead_of) {
            return Ok(refused(tenant, "the visitor was merged into another user before"));
        }
        // Of two that are merged into each other at once, the one with the lower id stays.
        if user.merged.contains(&into) && user_id < into {
            return Ok(refused(tenant, "the user is being merged into the visitor"));
        }
        user.merged_into = Some(into);
        tx.put(self.key(&tenant, Kind::User, &user_id), encode(&user));
        Ok((UserOutcome::Done, Effects { users_changed: vec![user_id], ..Effects::of(tenant) }))
    }

    /// Takes in what a visitor blocked and refused, once: what the user says later counts.
    pub(crate) fn take_in(
        &self,
        tx: &mut Tx<'_>,
        tenant: TenantId,
        user_id: UserId,
        visitor: User,
    ) -> Result<(UserOutcome, Effects)> {
        let (mut user, mut blocks) = (self.or_new(tx, &tenant, &user_id)?, self.blocks(tx, &tenant, &user_id)?);
        if user.merged.contains(&visitor.user_id) {
            return Ok((UserOutcome::Done, Effects::of(tenant)));
        }
        user.consent = user.consent.and(visitor.consent);
        for (key, value) in visitor.attributes {
            let is_known = user.attributes.contains_key(&key);
            user.attributes.entry(key.clone()).or_insert(value);
            // What does not fit says less than what the user's own record says.
            if !is_known && attributes("attributes", &user.attributes).is_err() {
                user.attributes.remove(&key);
            }
        }
        blocks.extend(visitor.blocks);
        blocks.sort();
        blocks.dedup();
        user.merged.extend(visitor.merged.into_iter().chain([visitor.user_id]).filter(|other| *other != user_id));
        user.merged.sort();
        user.merged.dedup();
        if user.merged.len() > MERGED_MAX {
            return Ok(refused(tenant, "as many visitors were merged into the user as may be"));
        }
        if let Err(error) = validate_blocks(&blocks) {
            return Ok((UserOutcome::Rejected(error), Effects::of(tenant)));
        }
        tx.put(self.key(&tenant, Kind::User, &user_id), encode(&user));
        self.put_blocks(tx, &tenant, &user_id, blocks);
        Ok((UserOutcome::Done, Effects { users_changed: vec![user_id], ..Effects::of(tenant) }))
    }
}
