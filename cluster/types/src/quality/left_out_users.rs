//! Reports the users that a job left out to fit in memory. A version that was trained on everybody lacks these metrics.

use crate::query::format_date;
use std::collections::BTreeMap;

/// The number of users who were left out.
pub const LEFT_OUT_USERS_METRIC: &str = "left_out.users";
/// The time after which none of them has liked anything, in Unix milliseconds.
pub const INACTIVE_SINCE_METRIC: &str = "left_out.inactive_since_ms";

/// Says who was left out, or returns `None` if nobody was.
pub fn describe(metrics: &BTreeMap<String, f64>) -> Option<String> {
    let left_out_users = *metrics.get(LEFT_OUT_USERS_METRIC)?;
    let all_users = left_out_users + *metrics.get("users")?;
    let date = format_date(*metrics.get(INACTIVE_SINCE_METRIC)? as i64);
    Some(format!(
        "to fit in memory, training left out {left_out_users} of {all_users} users, who have been inactive since \
         {date} or longer and still get personal lists"
    ))
}
