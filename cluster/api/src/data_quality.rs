//! Warnings about the stored data.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a sample of the stored data shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataQualityReport {
    /// Time at which the sample was read, in milliseconds since 1970.
    pub measured_at_ms: i64,
    pub sample: DataSampleSize,
    /// The problems that were found.
    pub warnings: Vec<DataQualityWarning>,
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
    /// One of `no_events`, `undeclared_type`, `missing_value`, `outside_scale`, `timestamp_in_seconds`,
    /// `future_timestamps`, `same_timestamp`, `no_recent_events`, `few_likes`, `single_event_users`, `dominant_user`,
    /// `dominant_item`, `items_without_metadata` and `items_without_title`, or `collector_` followed by the reason why
    /// the collector did not use something. More may be added.
    pub kind: String,
    /// What was found.
    pub message: String,
    /// What to do about it, with commands in backticks.
    pub fix: String,
}
