//! The logarithm of the item's likes at training time. It is 0 exactly if the item was not trained.

use super::{FeatureInput, RankingFeature, log_count};

pub(super) const FEATURE: RankingFeature =
    RankingFeature { name: "popularity", default_weight: 0.0, short_history_weight: 1.0, value };

fn value(input: &FeatureInput<'_>) -> f32 {
    log_count(input.query.window_values.positives(input.item.positives, &input.item.activity))
}
