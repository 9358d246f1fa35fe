//! Reads a user's record, profile and blocks.

use crate::layout::key::RecordKind;
use crate::layout::record::{UserRecord, check_stored_id, decode};
use crate::state::view::StateView;
use crate::users::state_machine::UserShard;
use docent_types::user::{Consent, User};
use docent_types::{ItemId, Result, UserId};

impl UserShard {
    /// Returns a user as the API shows it, or `None` if nothing is stored. Scans the user's events to count them.
    pub fn user(&self, view: &dyn StateView, user_id: &UserId) -> Result<Option<User>> {
        let Some(user) = self.profile(view, user_id)? else { return Ok(None) };
        Ok(Some(User { events: self.events(user_id).count(view)?, ..user }))
    }

    /// Returns a user without scanning their events. The `events` count is left at zero.
    pub fn profile(&self, view: &dyn StateView, user_id: &UserId) -> Result<Option<User>> {
        let Some(record) = self.user_record(view, user_id)? else { return Ok(None) };
        Ok(Some(User {
            user_id: user_id.clone(),
            last_erased_ms: self.last_erased_ms(view, user_id, &record)?,
            merged_into: record.merged_into().cloned(),
            attributes: record.attributes,
            consent: record.consent,
            blocks: self.blocks(view, user_id)?,
            events: 0,
            opt_out_periods: record.opt_out_periods,
            merged: record.visitors.into_keys().collect(),
        }))
    }

    /// Returns the time of the latest erasure of a user whose id was used again afterwards, in milliseconds since the
    /// Unix epoch.
    pub(crate) fn last_erased_ms(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        record: &UserRecord,
    ) -> Result<Option<i64>> {
        if !record.was_erased {
            return Ok(None);
        }
        Ok(self.erasures(view, user_id)?.latest_ms())
    }

    /// Returns the consent of an unknown user, which has the opt-outs from before their erasure, if there was one.
    pub fn consent_after_erasure(&self, view: &dyn StateView, user_id: &UserId) -> Result<Consent> {
        Ok(self.erasures(view, user_id)?.initial_record().consent)
    }

    /// Returns a user's record, or `None` if the user is unknown.
    pub fn user_record(&self, view: &dyn StateView, user_id: &UserId) -> Result<Option<UserRecord>> {
        view.get(&self.key(RecordKind::User, user_id))?.map(|bytes| decode("user", &bytes)).transpose()
    }

    /// Returns the items that a user has blocked, sorted.
    pub fn blocks(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<ItemId>> {
        match view.get(&self.key(RecordKind::Blocks, user_id))? {
            None => Ok(Vec::new()),
            Some(bytes) => decode::<Vec<&str>>("block list", &bytes)?
                .into_iter()
                .map(|id| check_stored_id(ItemId::new(id)))
                .collect(),
        }
    }
}
