//! The `[recommendations]` table of the schema, and how long recommendations are kept with and without it.

use super::{DAY_MS, FeedbackKind, MAX_TYPES, Schema, defaults};
use crate::click_model::EXPOSURE_DAYS;
use crate::error::{Error, Result};
use crate::event;
use crate::limits::{MAX_STORED_DAYS, MAX_STORED_RECOMMENDATIONS};
use serde::{Deserialize, Serialize};

/// Settings of the recommendation store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecommendationStoreSettings {
    /// The number of days for which recommendations are stored, 1 to 366.
    pub keep_days: u32,
    /// The number of visits in which an item must be shown without a positive event to count as fatigued. With the
    /// default of 0, fatigue is off.
    #[serde(default)]
    pub fatigue: u32,
    /// Event types that count as purchases.
    #[serde(default = "default_purchases")]
    pub purchases: Vec<String>,
}

fn default_purchases() -> Vec<String> {
    defaults::PURCHASE_TYPES.map(str::to_owned).into()
}

impl RecommendationStoreSettings {
    /// Creates the settings, using the default for each value that is `None`.
    pub fn new(keep_days: u32, fatigue: Option<u32>, purchases: Option<Vec<String>>) -> RecommendationStoreSettings {
        RecommendationStoreSettings {
            keep_days,
            fatigue: fatigue.unwrap_or_default(),
            purchases: purchases.unwrap_or_else(default_purchases),
        }
    }

    /// Returns the time before which stored recommendations have expired.
    pub fn retention_start_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(i64::from(self.keep_days) * DAY_MS)
    }

    pub(super) fn validate(&self) -> Result<()> {
        if !(1..=MAX_STORED_DAYS).contains(&self.keep_days) {
            return Err(Error::invalid("keep_days", format!("keep_days must be 1 to {MAX_STORED_DAYS}")));
        }
        if self.fatigue > MAX_STORED_RECOMMENDATIONS {
            return Err(Error::invalid(
                "fatigue",
                format!("fatigue must be 1 to {MAX_STORED_RECOMMENDATIONS} visits, or 0 to turn it off"),
            ));
        }
        if !(1..=MAX_TYPES).contains(&self.purchases.len()) {
            return Err(Error::invalid("purchases", format!("purchases must name 1 to {MAX_TYPES} event types")));
        }
        self.purchases.iter().try_for_each(|name| event::validate_name("purchases", name))
    }
}

impl Schema {
    /// Returns the number of days for which stored recommendations are kept.
    pub fn recommendation_keep_days(&self) -> u32 {
        match &self.recommendations {
            Some(settings) => settings.keep_days,
            None => keep_days_without_settings(self),
        }
    }

    /// Returns the time before which stored recommendations have expired.
    pub fn recommendation_retention_start_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(i64::from(self.recommendation_keep_days()) * DAY_MS)
    }
}

/// A list must not outlive its impressions and clicks. It would reveal a visit that the operator wants forgotten, and
/// its clicked items would look ignored.
fn keep_days_without_settings(schema: &Schema) -> u32 {
    schema
        .types
        .values()
        .filter(|declared| matches!(declared.meaning, FeedbackKind::Positive | FeedbackKind::Impression))
        .filter_map(|declared| declared.keep_days)
        .chain(schema.default_keep_days)
        .fold(EXPOSURE_DAYS, u32::min)
}

/// Describes a change of the settings in one line, or returns `None` if they are equal.
pub(super) fn describe_change(
    old: Option<&RecommendationStoreSettings>,
    new: Option<&RecommendationStoreSettings>,
) -> Option<String> {
    (old != new).then(|| format!("recommendations: {} -> {}", describe(old), describe(new)))
}

fn describe(settings: Option<&RecommendationStoreSettings>) -> String {
    match settings {
        Some(RecommendationStoreSettings { keep_days, fatigue, purchases }) => {
            format!("keep_days {keep_days}, fatigue {fatigue}, purchases {}", purchases.join(" "))
        }
        None => "default".to_owned(),
    }
}
