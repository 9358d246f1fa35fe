//! Values that say how much of an item a user has consumed, and so set the strength of a like.

use super::{FeedbackKind, HidePolicy, Schema, defaults};
use serde::{Deserialize, Serialize};

/// Whoever leaves an item before this share of it has not liked it.
const MIN_LIKED_SHARE: f32 = 0.15;

/// Somebody may watch an item several times, but a larger share is probably in seconds or in percent.
const MAX_PLAUSIBLE_SHARE: f32 = 5.0;

/// Whether an event type's values are quantities, such as plays, or shares of the item's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ValueMeasure {
    /// A quantity in any unit, such as plays or seconds.
    Amount,
    /// The part of the item's length that was consumed, where 1 is all of it.
    Share,
}

impl ValueMeasure {
    pub const ALL: [ValueMeasure; 2] = [ValueMeasure::Amount, ValueMeasure::Share];

    /// Returns the name used in files and messages.
    pub fn name(self) -> &'static str {
        match self {
            ValueMeasure::Amount => "amount",
            ValueMeasure::Share => "share",
        }
    }

    /// Returns true if an event with this value is no like.
    pub(super) fn is_negligible(self, value: f32) -> bool {
        match self {
            ValueMeasure::Amount => value <= 0.0,
            ValueMeasure::Share => value < MIN_LIKED_SHARE,
        }
    }
}

impl Schema {
    /// Returns true if `value` is too large for a type whose values are shares.
    pub fn is_implausible_share(&self, event_type: &str, value: f32) -> bool {
        let measure = self.types.get(event_type).and_then(|declared| declared.measure);
        measure == Some(ValueMeasure::Share) && value > MAX_PLAUSIBLE_SHARE
    }

    /// Returns true for a type of views or plays whose values nothing reads as a rating or a strength. The values of
    /// purchases, carts and other likes are usually prices, which are not meant as either.
    pub fn ignores_consumed_amount(&self, event_type: &str) -> bool {
        let Some(declared) = self.types.get(event_type) else { return false };
        let is_consumption = declared.meaning == FeedbackKind::Positive
            && declared.hides == HidePolicy::Never
            && !self.is_purchase(event_type)
            && !defaults::states_preference(event_type);
        let is_read = declared.measure.is_some() || declared.is_conditional() || self.is_value_goal(event_type);
        is_consumption && !is_read
    }

    /// Returns the positive strength that a value gives to a like, or `None` if it gives none. Strengths can be
    /// compared only within one event type.
    pub fn like_strength(&self, event_type: &str, value: Option<f32>) -> Option<f32> {
        let value = value.filter(|value| *value > 0.0)?;
        let declared = self.types.get(event_type).filter(|declared| declared.signal(Some(value)) > 0.0)?;
        match declared.measure {
            Some(ValueMeasure::Share) => Some(value.min(1.0)),
            // A number of plays counts as that many separate likes do in a query.
            Some(ValueMeasure::Amount) => Some(value.sqrt()),
            None => self.is_value_goal(event_type).then_some(value),
        }
    }
}
