//! Reads what one user contributes to the counts of exposure.

use super::{PopularityEvent, history_depth};
use crate::UserShard;
use crate::exposure::{ExposureEvent, GoalEvent, UserExposureCounts, window_start_ms};
use crate::key::RecordKind;
use crate::record::{EventRecord, UserRecord, decode};
use crate::view::StateView;
use docent_types::burst::HistoryDepth;
use docent_types::goal::EventTypeRoles;
use docent_types::schema::Schema;
use docent_types::{Result, UserId};
use std::ops::ControlFlow;

impl UserShard {
    /// Counts a user's exposure on the day `today`. It is empty for an alias, and after any opt-out.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn exposure_counts(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        schema: &Schema,
        roles: &EventTypeRoles,
        today: i32,
        item_number: &mut dyn FnMut(&str) -> u32,
    ) -> Result<UserExposureCounts> {
        if !self.user_record(view, user_id)?.as_ref().is_some_and(is_counted) {
            return Ok(UserExposureCounts::default());
        }

        let mut all_events: Vec<PopularityEvent> = Vec::new();
        let mut exposure_events: Vec<ExposureEvent> = Vec::new();
        let mut goals = Vec::new();
        view.scan_prefix(&self.key(RecordKind::Event, user_id), &mut |_, value| {
            let event: EventRecord<'_> = decode("event", value)?;
            let item = item_number(event.item_id);
            all_events.push(PopularityEvent::new(&event, item, schema, roles));
            // A goal needs no signed id, because it counts only after a click that has one.
            goals.extend(GoalEvent::new(&event, item, schema, roles));
            if event.counts_for_rates() {
                exposure_events.extend(ExposureEvent::new(&event, item, schema));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        all_events.sort_unstable_by_key(|event| event.item);
        let is_established = history_depth(&all_events) == HistoryDepth::Established;

        let lists = self.stored_recommendations(user_id).read_since(view, window_start_ms(today))?;
        Ok(UserExposureCounts::new(&exposure_events, goals, &lists, is_established, today, item_number))
    }
}

fn is_counted(user: &UserRecord) -> bool {
    user.consent.collect && user.consent.recommend && user.consent.train && user.merged_into().is_none()
}
