//! How nearly the time since the user last had the item equals their usual interval: 1 if it does, and less the more
//! the two differ. It is 0 unless the item was in several visits.

use super::{FeatureInput, RankingFeature};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "repeat.due", default_weight: 0.5, short_history_weight: 0.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    let Some(past) = input.scores.past_likes.filter(|past| past.interval_hours > 0.0) else { return 0.0 };
    let ratio = (input.query.idle_hours + past.hours_before_last) / past.interval_hours;
    2.0 * ratio / (1.0 + ratio * ratio)
}
