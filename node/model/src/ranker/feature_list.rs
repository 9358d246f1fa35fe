//! The list of the built-in ranking features. `docent_algorithms::ranker::features` computes them.
//!
//! The list is in this crate because the length of a [`FeatureVector`](super::FeatureVector) follows from it, and the
//! ranker's inner loops are compiled for that length.

/// Calls the macro `$receiver` with the built-in features, each as its variant and the module that computes it.
///
/// Stored models name their features, so a new one may go anywhere. The rankers with fixed weights treat those before
/// `Popularity` as similarities to the history, and those from `PopularityWeek` to `TrendSurge` as live counts.
#[macro_export]
macro_rules! with_built_in_features {
    ($receiver:ident) => {
        $receiver! {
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
            Age => age,
            ContentVector => content_vector,
            ContentStrongest => content_strongest,
            ImportedScore => imported_score,
            ImportedCosine => imported_cosine,
        }
    };
}

macro_rules! declare_features {
    ($($variant:ident => $module:ident,)*) => {
        /// A built-in feature. Its discriminant is its index in a [`FeatureVector`](super::FeatureVector).
        #[derive(Clone, Copy, Debug)]
        pub enum BuiltInFeature { $($variant),* }

        /// The number of built-in features.
        pub const BUILT_IN_FEATURE_COUNT: usize = [$(BuiltInFeature::$variant),*].len();
    };
}

with_built_in_features!(declare_features);
