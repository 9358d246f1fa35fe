//! The *goal* at which lists aim, and the event types whose likes make trends.
//!
//! Both follow from the schema and from the recent likes of each event type. A job reports those among its version's
//! metrics, so that serving interprets events as the live version's training did.

use crate::collection::CollectionState;
use crate::error::{Error, Result};
use crate::metadata::RegisteredModel;
use crate::schema::{FeedbackKind, Schema, defaults};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a user does with an item this long after clicking on it is attributed to the list: seven days.
pub const ATTRIBUTION_WINDOW_MS: i64 = 7 * 86_400_000;
/// After the event type in [`Schema::goal`], it makes the events' values the goal.
const VALUE_SUFFIX: &str = ".value";
/// Likes come in useful numbers if there are this many, or if they are the next percentage of all.
const USEFUL_LIKES: u64 = 1_000;
const USEFUL_PERCENT: u64 = 5;
/// This many purchases are the goal among any number of clicks, or a small shop would lose its goal by sending those.
pub const USEFUL_PURCHASES: u64 = 100;

/// How much a like is worth to a business, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum OutcomeLevel {
    /// Views, clicks and plays, and every type whose name Docent does not know.
    Engagement,
    /// Explicit likes, good ratings and additions to a cart.
    Preference,
    Purchase,
    /// The type that the schema names as its goal.
    DeclaredGoal,
}

/// The goal that a schema names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeclaredGoal<'a> {
    pub event_type: &'a str,
    /// True if the events' values count, and not only their number.
    pub is_value: bool,
}

impl DeclaredGoal<'_> {
    /// Returns the goal as a schema writes it, such as `subscribe` or `watch.value`.
    pub fn name(self) -> String {
        format!("{}{}", self.event_type, if self.is_value { VALUE_SUFFIX } else { "" })
    }
}

impl Schema {
    /// Returns the goal that results and experiments count by itself. They report purchases anyway.
    pub fn counted_goal(&self) -> Option<DeclaredGoal<'_>> {
        self.declared_goal().filter(|goal| !self.is_purchase(goal.event_type))
    }

    /// Parses [`Schema::goal`].
    pub fn declared_goal(&self) -> Option<DeclaredGoal<'_>> {
        let text = self.goal.as_deref()?;
        match text.strip_suffix(VALUE_SUFFIX) {
            Some(event_type) if !self.types.contains_key(text) => Some(DeclaredGoal { event_type, is_value: true }),
            _ => Some(DeclaredGoal { event_type: text, is_value: false }),
        }
    }

    /// Returns true if the values of this event type are the goal.
    pub fn is_value_goal(&self, event_type: &str) -> bool {
        self.declared_goal() == Some(DeclaredGoal { event_type, is_value: true })
    }

    /// Returns the level of a like of this type.
    pub fn outcome_level(&self, event_type: &str) -> OutcomeLevel {
        if self.declared_goal().is_some_and(|goal| goal.event_type == event_type) {
            OutcomeLevel::DeclaredGoal
        } else if self.is_purchase(event_type) {
            OutcomeLevel::Purchase
        } else if defaults::states_preference(event_type) || self.is_opened_checkout(event_type) {
            OutcomeLevel::Preference
        } else {
            OutcomeLevel::Engagement
        }
    }

    pub(crate) fn validate_goal(&self) -> Result<()> {
        let Some(DeclaredGoal { event_type, .. }) = self.declared_goal() else { return Ok(()) };
        if self.types.get(event_type).is_some_and(|declared| declared.meaning == FeedbackKind::Positive) {
            return Ok(());
        }
        let message = format!("goal must be TYPE or TYPE.value, but `{event_type:.64}` is not a positive event type");
        Err(Error::invalid("goal", message))
    }
}

/// What the likes of each event type are used for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EventTypeRoles {
    /// Likes of this level or a higher one reach the goal.
    pub goal_level: OutcomeLevel,
    /// True if the live version has [reported purchases](crate::job_choices::GoalEvidence::reported_purchases).
    pub has_reported_orders: bool,
    /// The types on whose trends the model was fitted, or `None` if all count.
    trend_types: Option<BTreeSet<String>>,
}

impl Default for EventTypeRoles {
    /// Until a job has counted the likes, purchases are the goal and every event type makes trends.
    fn default() -> EventTypeRoles {
        EventTypeRoles { goal_level: OutcomeLevel::Purchase, has_reported_orders: false, trend_types: None }
    }
}

impl EventTypeRoles {
    /// Derives the roles from the numbers of recent likes by event type.
    pub fn new(schema: &Schema, recent_likes: &BTreeMap<&str, u64>) -> EventTypeRoles {
        let mut roles = EventTypeRoles::default();
        let total: u64 = recent_likes.values().sum();
        let min_likes = USEFUL_LIKES.min((total * USEFUL_PERCENT).div_ceil(100));
        if total > 0 {
            let useful = recent_likes.iter().filter(|(_, likes)| **likes >= min_likes).map(|(name, _)| *name);
            let levels = useful.clone().map(|name| schema.outcome_level(name));
            roles.goal_level = levels.max().unwrap_or(OutcomeLevel::Engagement);
            roles.trend_types = Some(useful.map(str::to_owned).collect());
        }
        if recent_likes.iter().any(|(name, likes)| schema.is_purchase(name) && *likes >= USEFUL_PURCHASES) {
            roles.goal_level = OutcomeLevel::Purchase;
        }
        if schema.goal.is_some() {
            roles.goal_level = OutcomeLevel::DeclaredGoal;
        }
        roles
    }

    /// Replaces the goal by the one that a job has chosen, if any. A declared goal stays.
    #[must_use]
    pub fn with_chosen_goal(self, chosen: Option<OutcomeLevel>) -> EventTypeRoles {
        match chosen {
            Some(goal_level) if self.goal_level != OutcomeLevel::DeclaredGoal => EventTypeRoles { goal_level, ..self },
            _ => self,
        }
    }

    /// Returns true if a like of this type reaches the goal.
    pub fn is_goal(&self, schema: &Schema, event_type: &str) -> bool {
        schema.outcome_level(event_type) >= self.goal_level
    }

    /// Returns true if likes of this type count for the trends that a model reads.
    pub fn makes_trends(&self, event_type: &str) -> bool {
        self.trend_types.as_ref().is_none_or(|types| types.contains(event_type))
    }
}

impl RegisteredModel {
    fn event_roles(&self, schema: &Schema) -> EventTypeRoles {
        let goal = &self.choices().goal;
        EventTypeRoles {
            has_reported_orders: goal.reported_purchases.is_some(),
            ..EventTypeRoles::new(schema, &self.recent_likes()).with_chosen_goal(goal.reported_level)
        }
    }

    fn recent_likes(&self) -> BTreeMap<&str, u64> {
        self.choices().goal.recent_likes.iter().map(|(name, likes)| (name.as_str(), *likes)).collect()
    }
}

impl CollectionState {
    /// Returns the roles of the event types under the live version.
    pub fn event_roles(&self) -> EventTypeRoles {
        match self.live_model() {
            Some(model) => model.event_roles(&self.schema),
            None => EventTypeRoles::new(&self.schema, &BTreeMap::new()),
        }
    }

    /// Returns true if the live version's job found recent purchases.
    pub fn has_recent_purchases(&self) -> bool {
        self.live_model().is_some_and(|model| model.recent_likes().keys().any(|name| self.schema.is_purchase(name)))
    }

    /// Returns the event types that reach the goal while a version is live, among those that its job found recently.
    pub fn goal_event_types<'a>(&self, model: &'a RegisteredModel) -> Vec<&'a str> {
        let roles = model.event_roles(&self.schema);
        model.recent_likes().into_keys().filter(|name| roles.is_goal(&self.schema, name)).collect()
    }

    /// Names the goal at which lists aim while a version is live, or returns `None` if its job counted no likes.
    pub fn describe_goal(&self, model: &RegisteredModel) -> Option<String> {
        if model.choices().goal.recent_likes.is_empty() {
            return None;
        }
        let names = self.goal_event_types(model);
        Some(match &self.schema.goal {
            Some(goal) if names.is_empty() => format!("goal: {goal}, but the job found no recent event of that type"),
            Some(goal) => format!("goal: {goal}"),
            None => format!("goal: {}", names.join(" or ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goal_is_the_strongest_outcome_in_useful_numbers() {
        let level = |carts, purchases| {
            let likes = BTreeMap::from([("view", 100_000), ("cart", carts), ("purchase", purchases)]);
            EventTypeRoles::new(&Schema::default(), &likes).goal_level
        };
        assert_eq!(level(5_000, 150), OutcomeLevel::Purchase);
        assert_eq!(level(5_000, 30), OutcomeLevel::Preference);
        assert_eq!(level(90, 30), OutcomeLevel::Engagement);
    }

    #[test]
    fn a_declared_goal_overrides_purchases_and_must_be_a_positive_type() {
        let with_goal = |goal: &str| Schema { goal: Some(goal.to_owned()), ..Schema::default() };
        let schema = with_goal("watch.value");
        let roles = EventTypeRoles::new(&schema, &BTreeMap::from([("purchase", 5_000), ("watch", 3)]));
        assert!(roles.is_goal(&schema, "watch") && !roles.is_goal(&schema, "purchase"));
        assert!(schema.is_value_goal("watch") && !with_goal("watch").is_value_goal("watch"));
        for invalid in ["refund", "purchse", ".value", ""] {
            assert_eq!(with_goal(invalid).validate().unwrap_err().field.as_deref(), Some("goal"));
        }
    }

    #[test]
    fn a_type_that_the_model_has_hardly_seen_makes_no_trend() {
        let roles = EventTypeRoles::new(&Schema::default(), &BTreeMap::from([("rating", 20_000), ("click", 200)]));
        assert!(roles.makes_trends("rating") && !roles.makes_trends("click") && !roles.makes_trends("view"));
        assert!(EventTypeRoles::new(&Schema::default(), &BTreeMap::new()).makes_trends("view"));
    }
}
