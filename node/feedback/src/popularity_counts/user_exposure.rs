//! Reads what one user contributes to the counts of exposure.

use super::UserSignals;
use crate::exposure::{UserExposureCounts, window_start_ms};
use docent_shard::layout::record::UserRecord;
use docent_shard::{StateView, UserShard};
use docent_types::burst::HistoryDepth;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::{Result, UserId};

/// Counts a user's exposure on the day `today`. It is empty for an alias, and after any opt-out. `signals` must
/// be those of `view`, with the same numbers of items, and `lists` its stored ones since [`window_start_ms`].
///
/// # Errors
/// Fails if the store cannot be read.
pub fn exposure_counts(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    signals: UserSignals,
    lists: &[StoredRecommendation],
    today: i32,
    item_number: &mut dyn FnMut(&str) -> u32,
) -> Result<UserExposureCounts> {
    let UserSignals { items, exposure_events, goals } = signals;
    let since_ms = window_start_ms(today);
    let mut recent_events = exposure_events.iter().filter(|event| event.time_ms >= since_ms);
    let has_exposure = !lists.is_empty() || recent_events.any(|event| event.is_impression || event.recommendation != 0);
    if !has_exposure || !shard.user_record(view, user_id)?.as_ref().is_some_and(is_counted) {
        return Ok(UserExposureCounts::default());
    }

    // All signals of a user have the same depth.
    let is_established = items.first().is_some_and(|(_, signal)| signal.depth == HistoryDepth::Established);
    Ok(UserExposureCounts::new(&exposure_events, goals, lists, is_established, today, item_number))
}

fn is_counted(user: &UserRecord) -> bool {
    user.consent.collect && user.consent.recommend && user.consent.train && user.merged_into().is_none()
}
