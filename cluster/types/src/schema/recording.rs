//! The `[recommendations]` table of the schema, which turns the recommendation store on.

use super::{DAY_MS, TYPES_MAX, defaults};
use crate::error::{Error, Result};
use crate::event;
use crate::limits::{STORED_ANSWERS_MAX, STORED_DAYS_MAX};
use serde::{Deserialize, Serialize};

/// Settings of the recommendation store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recording {
    pub keep_days: u32,
    /// Impressions without a positive event after which an item steps back; 0 for never.
    #[serde(default = "default_fatigue")]
    pub fatigue: u32,
    /// Event types that count as purchases.
    #[serde(default = "default_purchases")]
    pub purchases: Vec<String>,
}

fn default_fatigue() -> u32 {
    10
}

fn default_purchases() -> Vec<String> {
    defaults::BOUGHT.map(str::to_owned).into()
}

impl Recording {
    /// Fills in the defaults.
    pub fn new(keep_days: u32, fatigue: Option<u32>, purchases: Option<Vec<String>>) -> Recording {
        let (fatigue, purchases) =
            (fatigue.unwrap_or_else(default_fatigue), purchases.unwrap_or_else(default_purchases));
        Recording { keep_days, fatigue, purchases }
    }

    /// The time before which answers have expired.
    pub fn horizon_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(i64::from(self.keep_days) * DAY_MS)
    }

    pub(super) fn validate(&self) -> Result<()> {
        if !(1..=STORED_DAYS_MAX).contains(&self.keep_days) {
            return Err(Error::invalid("keep_days", format!("keep_days must be 1 to {STORED_DAYS_MAX}")));
        }
        if self.fatigue > STORED_ANSWERS_MAX {
            return Err(Error::invalid("fatigue", format!("fatigue must be 0 (off) to {STORED_ANSWERS_MAX}")));
        }
        if !(1..=TYPES_MAX).contains(&self.purchases.len()) {
            return Err(Error::invalid("purchases", format!("purchases must name 1 to {TYPES_MAX} event types")));
        }
        self.purchases.iter().try_for_each(|name| event::name("purchases", name))
    }
}

/// Describes a change of the declaration in one line.
pub(super) fn change(old: Option<&Recording>, new: Option<&Recording>) -> Option<String> {
    let text = |declared: Option<&Recording>| match declared {
        Some(Recording { keep_days, fatigue, purchases }) => {
            format!("keep_days {keep_days}, fatigue {fatigue}, purchases {}", purchases.join(" "))
        }
        None => "not stored".to_owned(),
    };
    (old != new).then(|| format!("recommendations: {} -> {}", text(old), text(new)))
}
