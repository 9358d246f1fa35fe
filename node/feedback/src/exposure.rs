//! What a user was shown, and what they clicked on.
//!
//! The evidence is the user's impression events and stored recommendations. Everything here is computed from one user's
//! records and never stored, so consent, erasure, merges and retention apply to it without further code.
//!
//! | module | contents |
//! |---|---|
//! | `showings` | joins impressions, served lists and likes |
//! | `conversions` | the showings whose clicks have led to the goal |
//! | `counts` | a user's contribution to the live counts of items and of the catalog |
//! | `regression` | a clicked list's contribution to the fit of the click model |
//! | `user_summary` | what a user's own queries need |

mod conversions;
mod counts;
mod regression;
mod showings;
mod user_summary;

pub use conversions::GoalEvent;
pub use counts::{
    Additive, COUNT_UNIT, CatalogExposure, ClickSums, DailyExposure, ExposureCell, ExposureCounts, ExposureGroup,
    POSITION_BUCKETS, SparseSums, UserExposureCounts, UserTrust, VersionOutcomes,
};
pub use regression::RegressionSums;
pub use showings::{ExposureEvent, Showing, ShowingSource, join_showings};
pub(crate) use showings::{ImpressionReport, MAX_IMPRESSIONS};
pub use user_summary::{RecentExposureEvents, ShownItem};

use docent_types::DAY_MS;
use docent_types::click_model::EXPOSURE_DAYS;

/// Returns the number of the UTC day that contains a time in Unix milliseconds.
pub fn day_number(time_ms: i64) -> i32 {
    time_ms.div_euclid(DAY_MS).clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

/// Returns the time, in Unix milliseconds, from which exposure counts on the day `today`.
pub fn window_start_ms(today: i32) -> i64 {
    (i64::from(today) + 1 - i64::from(EXPOSURE_DAYS)) * DAY_MS
}

/// Returns the assumed probability that a user looks at a position, relative to the first. An unknown position is 0.
///
/// It serves for sums over a single user, where the fitted position bias is not at hand and matters little.
pub fn assumed_examination(position: u32) -> f32 {
    1.0 / (position.max(1) as f32).sqrt()
}

#[cfg(test)]
mod tests;
