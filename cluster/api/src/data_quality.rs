//! Warnings about the stored data.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a sample of the stored data shows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DataQualityReport {
    /// Time at which the sample was read, in milliseconds since 1970.
    pub measured_at_ms: i64,
    pub sample: DataSampleSize,
    /// The problems that were found.
    pub warnings: Vec<DataQualityWarning>,
    /// What would improve recommendations although the data has no fault: `no_exposure`, `ancillary_items`,
    /// `no_expiry`, `outgrown_settings` or `users_left_out`.
    pub advice: Vec<DataQualityWarning>,
    /// Those of the last 28 days on which something was shown, oldest first. Empty if an item shard did not report.
    pub exposure_days: Vec<ExposureDay>,
}

/// What lists showed on one day in UTC.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExposureDay {
    /// Start of the day, in milliseconds since 1970.
    pub start_ms: i64,
    /// Number of impressions, and of places in stored lists without impressions.
    pub showings: u64,
    /// Number of showings that led to a click or another like.
    pub clicks: u64,
    /// Clicks per showing, from 0 to 1.
    pub click_rate: f64,
    /// Number of distinct items that were shown.
    pub shown_items: u64,
    /// Number of items that were shown, or were published by then and are available now. A product counts once.
    pub catalog_items: u64,
    /// Share of the catalog that was shown, from 0 to 1.
    pub catalog_coverage: f64,
    /// Share of the showings that the ten most shown items had, from 0 to 1.
    pub concentration: f64,
    /// Smallest number of items that together had 98 % of the showings.
    pub core_items: u64,
    /// Share of the showings that items in their first seven days had, from 0 to 1.
    pub new_item_share: f64,
    /// Whether the core items were too few for this catalog and this traffic.
    pub is_narrow: bool,
}

/// How much of the stored data the warnings are based on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataSampleSize {
    /// Number of sampled users. Users without events are not sampled.
    pub users: u64,
    /// Number of sampled events, of which a user has up to 100.
    pub events: u64,
    /// Number of sampled items.
    pub items: u64,
    /// Whether every stored event is in the sample.
    pub has_all_events: bool,
    /// Whether every item is in the sample.
    pub has_all_items: bool,
}

/// A property of the data that makes recommendations worse.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataQualityWarning {
    /// One of `no_events`, `undeclared_type`, `missing_value`, `outside_scale`, `unused_value`, `negative_values`,
    /// `timestamp_in_seconds`, `future_timestamps`, `same_timestamp`, `no_recent_events`, `few_likes`,
    /// `single_event_users`, `dominant_user`, `dominant_item`, `items_without_metadata`, `items_without_title`,
    /// `narrow_lists`, `suspected_burst` and `exposure_incomplete`, or `collector_` followed by the reason why the
    /// collector did not use something. More may be added.
    pub kind: String,
    /// What was found.
    pub message: String,
    /// What to do about it, with commands in backticks.
    pub fix: String,
}
