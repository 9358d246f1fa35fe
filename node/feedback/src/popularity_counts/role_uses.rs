//! Tells whether other [`EventTypeRoles`] would have given the same counts, so that a new model version needs no recount.

use super::UserSignals;
use crate::activity::UserActivity;
use docent_types::goal::EventTypeRoles;
use docent_types::schema::Schema;
use std::collections::BTreeSet;

/// What some users have had that [`UserSignals`] reads by its role. It only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleUses {
    event_types: BTreeSet<String>,
    has_browser_events: bool,
    has_exposure: bool,
}

impl RoleUses {
    /// Records a user's events, from which `signals` were read.
    pub fn record_events(&mut self, activity: &UserActivity, signals: &UserSignals) {
        self.has_browser_events |= signals.has_browser_events;
        for name in activity.type_names() {
            if !self.event_types.contains(name) {
                self.event_types.insert(name.to_owned());
            }
        }
    }

    /// Records that a user's exposure was counted, which includes the goals after clicks.
    pub fn record_exposure(&mut self) {
        self.has_exposure = true;
    }

    /// Returns true if the recorded users have the same counts under both roles.
    pub fn are_equivalent(&self, old: &EventTypeRoles, new: &EventTypeRoles, schema: &Schema) -> bool {
        let counts_goals = self.has_exposure || schema.goal.is_some();
        let has_same_role = |name: &String| {
            old.makes_trends(name) == new.makes_trends(name)
                && (!counts_goals || old.is_goal(schema, name) == new.is_goal(schema, name))
        };
        let has_same_trust = !self.has_browser_events || old.has_reported_orders == new.has_reported_orders;
        has_same_trust && self.event_types.iter().all(has_same_role)
    }
}
