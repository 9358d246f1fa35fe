//! Changes a user's consent, records the periods of their opt-outs of collection, and tells which events lie in one.

use crate::layout::record::UserRecord;
use crate::state::view::StateView;
use crate::users::append_command::{AppendedEvent, TimestampSource};
use crate::users::state_machine::UserShard;
use docent_types::opt_out_periods::OptOutPeriods;
use docent_types::user::Consent;
use docent_types::{Result, UserId};

impl UserRecord {
    /// Adds the opt-outs of another record of the same person, such as a visitor's or an imported one, and lifts none.
    pub(crate) fn add_opt_outs(&mut self, consent: Consent, periods: &OptOutPeriods) {
        // An opt-out whose start is unknown may be the older one.
        let has_unknown_start = !self.consent.collect && self.opt_out_periods.current_since_ms.is_none();
        self.consent = self.consent.intersect(consent);
        self.opt_out_periods.add_all(periods);
        if has_unknown_start || self.consent.collect {
            self.opt_out_periods.current_since_ms = None;
        }
    }

    /// Returns true if the user has opted out of collection, or had when the event happened. An order line counts at the
    /// time of its order.
    pub(crate) fn refuses_event(&self, event: &AppendedEvent<'_>) -> bool {
        if !self.consent.collect {
            return true;
        }
        // An event that its gateway has dated happens now, even if the opt-in had a clock that is ahead of that one.
        if self.opt_out_periods.is_empty() || event.dating == TimestampSource::Arrival {
            return false;
        }
        self.opt_out_periods.may_include(event.record.source_time_ms())
    }
}

impl UserShard {
    /// Gives `user` a new consent. Without `changed_ms`, no period is recorded.
    pub(crate) fn change_consent(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        user: &mut UserRecord,
        consent: Consent,
        changed_ms: Option<i64>,
    ) -> Result<()> {
        if user.consent.collect && !consent.collect {
            user.opt_out_periods.current_since_ms = changed_ms;
        } else if !user.consent.collect && consent.collect {
            let since_ms = user.opt_out_periods.current_since_ms.take();
            if let Some(until_ms) = changed_ms {
                let from_ms = match since_ms {
                    Some(since_ms) => since_ms,
                    None => self.earliest_opt_out_start_ms(view, user_id, until_ms)?,
                };
                user.opt_out_periods.add_ended(from_ms, until_ms);
            }
        }
        user.consent = consent;
        Ok(())
    }

    /// Returns the earliest time at which an opt-out that ends at `until_ms` can have begun: just after the newest event
    /// that was collected before, or 0 if there is none.
    fn earliest_opt_out_start_ms(&self, view: &dyn StateView, user_id: &UserId, until_ms: i64) -> Result<i64> {
        let mut start_ms = 0;
        self.events(user_id).for_each(view, |event| {
            if event.timestamp_ms < until_ms {
                start_ms = start_ms.max(event.timestamp_ms + 1);
            }
            Ok(())
        })?;
        Ok(start_ms)
    }
}
