//! Writes that count only while their object is as the client saw it.

use crate::ApplyEffects;
use crate::item::ItemShard;
use crate::user::UserShard;
use crate::view::Transaction;
use docent_placement::hash::{item_revision, user_revision};
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome, revision_mismatch_error};
use docent_types::error::Result;
use docent_types::{ItemId, TenantId, UserId};

impl UserShard {
    pub(crate) fn apply_if_revision(
        &self,
        tx: &mut Transaction<'_>,
        index: u64,
        (tenant, user_id): (TenantId, UserId),
        seen: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        match self.profile(tx, &tenant, &user_id)?.map(user_revision) {
            None => Ok((UserOutcome::NotFound, ApplyEffects::for_tenant(tenant))),
            Some(revision) if revision == seen => self.execute(tx, index, command),
            Some(_) => Ok((UserOutcome::Rejected(revision_mismatch_error()), ApplyEffects::for_tenant(tenant))),
        }
    }
}

impl ItemShard {
    pub(crate) fn apply_if_revision(
        &self,
        tx: &mut Transaction<'_>,
        (tenant, item_id): (TenantId, ItemId),
        seen: u64,
        command: ItemCommand,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        match self.item(tx, &tenant, &item_id)?.map(item_revision) {
            None => Ok((ItemOutcome::NotFound, ApplyEffects::for_tenant(tenant))),
            Some(revision) if revision == seen => self.execute(tx, command),
            Some(_) => Ok((ItemOutcome::Rejected(0, revision_mismatch_error()), ApplyEffects::for_tenant(tenant))),
        }
    }
}
