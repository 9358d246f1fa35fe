//! The features of the learned ranker, one file each. docs/recommending.md explains them to users.
//!
//! Training and serving compute features with the same code. To add one, write a file like `content.rs`, add a line to
//! the list below, and raise `docent_model::ranker::FEATURE_COUNT`.

mod content;
mod content_recent;
mod embedding_cosine;
mod embedding_dot;
pub(crate) mod embedding_log_dot;
mod embedding_long_term;
mod embedding_short_term;
pub(crate) mod graph;
mod graph_recent;
mod history_length;
mod lift_attributes;
mod lift_context;
mod orders;
mod popularity;
mod popularity_week;
mod proximity_history;
mod proximity_request;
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
pub(crate) mod windows;

use crate::channels::ChannelScores;
use crate::composite::{CompositeQuery, ItemEntry};
use docent_model::arithmetic::ln;
use docent_model::ranker::{FEATURE_COUNT, FeatureVector, LinearRanker};
use docent_model::trend::ItemLikeTrend;
use docent_types::schema::feature::MAX_FEATURES;
use std::ops::RangeInclusive;
use windows::FeatureWindows;

/// The number of features that every version has. The schema's window features follow them in a feature vector.
const BUILT_IN_FEATURE_COUNT: usize = FEATURE_COUNT - MAX_FEATURES;

/// Everything that is known about one candidate of one query.
pub(crate) struct FeatureInput<'a> {
    pub(crate) query: &'a CompositeQuery,
    pub(crate) item: &'a ItemEntry,
    pub(crate) scores: ChannelScores,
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
    /// The name that users see.
    name: &'static str,
    /// The feature's weight unless a fitted ranker is significantly better. The defaults are an equal blend of the
    /// graph filter and iALS, plus the other channels with small weights.
    default_weight: f32,
    /// An addition to that weight for an empty history, which fades as the history grows.
    short_history_weight: f32,
    /// Computes the feature. The result must be finite, and must not depend on other candidates.
    value: fn(&FeatureInput<'_>) -> f32,
}

/// Lists the features in the order of a feature vector.
macro_rules! features {
    ($($variant:ident => $module:ident,)*) => {
        /// A built-in feature. Its discriminant is its index in a [`FeatureVector`].
        #[derive(Clone, Copy)]
        #[expect(dead_code, reason = "only the features that the ranker treats specially are named in other files")]
        pub(crate) enum BuiltInFeature { $($variant),* }

        const FEATURES: [RankingFeature; BUILT_IN_FEATURE_COUNT] = [$($module::FEATURE),*];
    };
}

features! {
    Graph => graph,
    TransitionsShortTerm => transitions_short_term,
    TransitionsLongTerm => transitions_long_term,
    EmbeddingDot => embedding_dot,
    EmbeddingLogDot => embedding_log_dot,
    EmbeddingCosine => embedding_cosine,
    EmbeddingShortTerm => embedding_short_term,
    EmbeddingLongTerm => embedding_long_term,
    GraphRecent => graph_recent,
    Orders => orders,
    Content => content,
    ContentRecent => content_recent,
    Popularity => popularity,
    LiftAttributes => lift_attributes,
    LiftContext => lift_context,
    ProximityRequest => proximity_request,
    ProximityHistory => proximity_history,
    HistoryLength => history_length,
    VisitLength => visit_length,
    VisitIdleTime => visit_idle_time,
    PopularityWeek => popularity_week,
    TrendHours => trend_hours,
    TrendDay => trend_day,
    TrendWeek => trend_week,
    TrendMonth => trend_month,
    TrendSurge => trend_surge,
    Repeat => repeat,
    RepeatCount => repeat_count,
    RepeatFrequency => repeat_frequency,
    RepeatLast => repeat_last,
    RepeatDistance => repeat_distance,
    RepeatInVisit => repeat_in_visit,
    RepeatAge => repeat_age,
    RepeatDue => repeat_due,
    RepeatPurchased => repeat_purchased,
    RepeatUserRate => repeat_user_rate,
    RepeatItemRate => repeat_item_rate,
    SequenceNew => sequence_new,
    SequenceRepeat => sequence_repeat,
}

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

/// Computes all features of a candidate.
pub(crate) fn compute(input: &FeatureInput<'_>, windows: &FeatureWindows) -> FeatureVector {
    let mut values = [0.0; FEATURE_COUNT];
    for (value, feature) in values.iter_mut().zip(&FEATURES) {
        *value = (feature.value)(input);
    }
    let window_values = windows.candidate_values(&input.query.window_values, &input.item.groups, &input.item.activity);
    for (value, window_value) in values[BUILT_IN_FEATURE_COUNT..].iter_mut().zip(window_values) {
        *value = window_value;
    }
    values
}

/// Returns the names of the features, in the order of a feature vector.
pub(crate) fn names(windows: &FeatureWindows) -> impl Iterator<Item = String> {
    let built_in = FEATURES.iter().map(|feature| feature.name.to_owned());
    built_in.chain(windows.features.keys().map(|name| format!("window.{name}")))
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

/// Compresses a score to `ln(1 + score / unit)`. A score that is not positive gives 0.
pub(crate) fn log_scale(score: f32, unit: f32) -> f32 {
    if score > 0.0 { ln(1.0 + f64::from(score) / f64::from(unit)) as f32 } else { 0.0 }
}

/// Converts a distance to a value that falls with its logarithm between 100 meters and 100 kilometers.
fn proximity(km: f32) -> f32 {
    log_scale(100.0, 0.1 + km)
}
