//! The features of the learned ranker, one file each. Their head comments become docs/reference/ranking-features.md.
//!
//! Training and serving compute features with the same code. To add one, write a file like `content.rs`, declare its
//! module below, and add a line to the list in `node/model/src/ranker/feature_list.rs`. Models that were trained
//! without it are not affected.

mod age;
mod content;
mod content_recent;
mod content_strongest;
mod content_vector;
mod embedding_cosine;
mod embedding_dot;
mod embedding_log_dot;
mod embedding_long_term;
mod embedding_short_term;
pub(crate) mod graph;
mod graph_recent;
mod history_length;
mod imported_cosine;
mod imported_score;
mod lift_attributes;
mod lift_context;
mod orders;
mod popularity;
mod popularity_week;
mod proximity_history;
mod proximity_request;
#[cfg(test)]
mod reference;
mod repeat;
mod repeat_age;
mod repeat_count;
mod repeat_distance;
mod repeat_due;
mod repeat_frequency;
mod repeat_in_visit;
mod repeat_item_rate;
mod repeat_last;
mod repeat_purchased;
mod repeat_user_rate;
mod sequence_new;
mod sequence_repeat;
pub(crate) mod transitions_long_term;
pub(crate) mod transitions_short_term;
mod trend_day;
mod trend_hours;
mod trend_month;
mod trend_surge;
mod trend_week;
mod visit_idle_time;
mod visit_length;

use crate::channels::{ChannelScores, CompositeQuery};
use crate::items::ItemEntry;
use docent_model::arithmetic::exp;
pub(crate) use docent_model::arithmetic::log_scale;
pub(crate) use docent_model::ranker::BuiltInFeature;
use docent_model::ranker::{BUILT_IN_FEATURE_COUNT, FEATURE_COUNT, FeatureVector, LinearRanker, MAX_CUSTOM_FEATURES};
use docent_model::trend::ItemLikeTrend;
use docent_types::schema::feature::MAX_FEATURES;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

const _: () = assert!(MAX_FEATURES <= MAX_CUSTOM_FEATURES, "a feature vector must have room for all window features");

/// The unit of the logarithmic scale of the features that estimate the chance of a repeat.
const REPEAT_SHARE_UNIT: f32 = 0.05;

/// Everything that is known about one candidate of one query.
pub struct FeatureInput<'a> {
    pub query: &'a CompositeQuery,
    pub item: &'a ItemEntry,
    pub scores: ChannelScores,
}

impl FeatureInput<'_> {
    /// Returns the item's trend, unless the user has liked the item. Their own like would then be much of a short-term
    /// trend if it is stored, and none of it if it comes with the request.
    fn trend_among_others(&self) -> Option<ItemLikeTrend> {
        self.scores.trend.filter(|_| self.scores.past_likes.is_none())
    }
}

/// A number that describes a candidate to the ranker.
struct RankingFeature {
    /// The name that users see and that models store. It must never change, and neither must the meaning of the value.
    name: &'static str,
    /// The feature's weight unless a fitted ranker is significantly better. The defaults are an equal blend of the
    /// graph filter and iALS, plus the other channels with small weights.
    default_weight: f32,
    /// An addition to that weight for an empty history, which fades as the history grows.
    short_history_weight: f32,
    /// Computes the feature. The result must be finite, and must not depend on other candidates.
    value: fn(&FeatureInput<'_>) -> f32,
}

/// A feature that one preset adds to the built-in ones. Its default weight is 0, and it takes the room of one of the
/// schema's window features.
#[derive(Clone, Copy, Debug)]
pub struct ExtraFeature {
    /// The name that users see and that models store.
    pub name: &'static str,
    /// Computes the feature. The result must be finite, and must not depend on other candidates.
    pub value: fn(&FeatureInput<'_>) -> f32,
}

macro_rules! collect_features {
    ($($variant:ident => $module:ident,)*) => {
        /// The built-in features, in the order of a feature vector.
        const FEATURES: [RankingFeature; BUILT_IN_FEATURE_COUNT] = [$($module::FEATURE),*];
    };
}

docent_model::with_built_in_features!(collect_features);

/// The indexes of the features that come from live counts.
pub(crate) const LIVE_COUNT_FEATURES: RangeInclusive<usize> =
    BuiltInFeature::PopularityWeek as usize..=BuiltInFeature::TrendSurge as usize;

/// The indexes of the features that come from the sequence model.
pub(crate) const SEQUENCE_FEATURES: [usize; 2] =
    [BuiltInFeature::SequenceNew as usize, BuiltInFeature::SequenceRepeat as usize];

/// Returns true if the user has liked a candidate before.
pub(crate) fn is_repeat(features: &FeatureVector) -> bool {
    features[BuiltInFeature::Repeat as usize] != 0.0
}

/// Computes the built-in features of a candidate, and leaves the rest of the vector at 0.
pub(super) fn compute_built_in(input: &FeatureInput<'_>) -> FeatureVector {
    let mut values = [0.0; FEATURE_COUNT];
    for (value, feature) in values.iter_mut().zip(&FEATURES) {
        *value = (feature.value)(input);
    }
    values
}

/// Returns the names of the built-in features, in the order of a feature vector.
pub(super) fn built_in_names() -> impl Iterator<Item = &'static str> {
    FEATURES.iter().map(|feature| feature.name)
}

/// Returns the weights that are used unless a fitted ranker is significantly better.
pub(crate) fn default_weights() -> LinearRanker {
    let mut weights = LinearRanker::default();
    for (index, feature) in FEATURES.iter().enumerate() {
        weights.base[index] = feature.default_weight;
        weights.early[index] = feature.short_history_weight;
    }
    weights
}

/// Returns the [`log_scale`] of a count with the unit 1. Every candidate needs several, so small ones are looked up.
fn log_count(count: u32) -> f32 {
    static SMALL_COUNTS: LazyLock<[f32; 1_024]> =
        LazyLock::new(|| std::array::from_fn(|count| log_scale(count as f32, 1.0)));
    SMALL_COUNTS.get(count as usize).copied().unwrap_or_else(|| log_scale(count as f32, 1.0))
}

/// Converts a distance to a value that falls with its logarithm between 100 meters and 100 kilometers.
pub(crate) fn proximity(km: f32) -> f32 {
    log_scale(100.0, 0.1 + km)
}

/// Converts a positive [`proximity`] back to a distance.
pub(crate) fn proximity_to_km(proximity: f32) -> f32 {
    (100.0 / (exp(f64::from(proximity)) - 1.0) - 0.1) as f32
}
