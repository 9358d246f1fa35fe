//! The metrics of a model whose job replays held-out requests as they would have been served, beside simple baselines.
//! See `docs/design/training.md#evaluation`.

use super::exposure::{ExposureBaseline, ExposureComparison};
use super::headline::{BaselineVerdict, QualityHeadline};
use std::collections::BTreeMap;

/// The number of users whose requests were replayed.
pub const USERS: &str = "replay.users";
/// The model's mean NDCG@20 on those requests.
pub const NDCG: &str = "replay.ndcg@20";
/// That of the best of the [`BASELINES`].
pub const BASELINE_NDCG: &str = "replay.baseline.ndcg@20";
/// The standard error of the difference between the two, paired by user.
pub const STANDARD_ERROR: &str = "replay.standard_error";
/// The share of the held-out likes that were of an item that the user had liked before.
pub const REPEAT_SHARE: &str = "replay.repeat_share";
/// 1 if all replayed events come after one time, and 0 if users were split separately.
pub const HAS_COMMON_CUT: &str = "replay.common_cut";

/// A metric, with the words by which a summary refers to it.
#[derive(Clone, Copy, Debug)]
pub struct DescribedMetric {
    pub metric: &'static str,
    pub(super) description: &'static str,
}

/// The NDCG@20 of each baseline.
pub const BASELINES: [DescribedMetric; 3] = [
    DescribedMetric { metric: "replay.popular.ndcg@20", description: "the most popular items" },
    DescribedMetric { metric: "replay.popular_week.ndcg@20", description: "the most popular items of the week" },
    DescribedMetric { metric: "replay.favourites.ndcg@20", description: "the user's own favourites" },
];

/// The model's NDCG@20 on parts of the replay. Repeats are ranked among the user's own items, whether or not they are
/// hidden, and discoveries among all others. A part that the data lacks has no metric.
pub const PARTS: [DescribedMetric; 4] = [
    DescribedMetric { metric: "replay.visit_starts.ndcg@20", description: "at the start of a visit" },
    DescribedMetric { metric: "replay.within_visits.ndcg@20", description: "within a visit" },
    DescribedMetric { metric: "replay.repeats.ndcg@20", description: "repeats" },
    DescribedMetric { metric: "replay.discoveries.ndcg@20", description: "discoveries" },
];

/// Returns the metric of the best of the [`BASELINES`], and that of the first in a tie.
pub(super) fn best_baseline(metrics: &BTreeMap<String, f64>) -> Option<&'static str> {
    let best_ndcg = metrics.get(BASELINE_NDCG)?;
    BASELINES.iter().map(|baseline| baseline.metric).find(|metric| metrics.get(*metric) == Some(best_ndcg))
}

/// Returns the reason to hold the model back, if it is worse than the baseline on enough users. A model that is merely
/// not better goes live, because without one the lists have neither recent popularity nor favourites.
pub(super) fn held_back_reason(headline: &QualityHeadline, exposure: &ExposureComparison) -> Option<String> {
    let QualityHeadline { value, baseline, users, .. } = headline;
    let margin = headline.margin?;
    let is_below = headline.verdict() == BaselineVerdict::Worse
        && !exposure.explains_loss(ExposureBaseline::Popularity, *value, baseline.value);
    is_below.then(|| {
        format!(
            "its ndcg@20 of {value:.4} does not beat that of {}, {:.4} (margin +-{margin:.4}), measured on {users} \
             users with held-out interactions",
            baseline.description, baseline.value
        )
    })
}

/// Returns true if requests were replayed, and the model did better than both lists of popular items.
pub(super) fn beats_popular_items(metrics: &BTreeMap<String, f64>) -> bool {
    let Some(ndcg) = metrics.get(NDCG) else { return false };
    let [all_time, week, _] = BASELINES;
    [all_time, week].iter().filter_map(|baseline| metrics.get(baseline.metric)).all(|popular| ndcg > popular)
}
