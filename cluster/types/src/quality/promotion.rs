//! Decides which measured losses are evidence against a new version.
//!
//! The paired comparison favours the live version. That version was trained on most of the holdout, which the evaluated
//! model was not, and its lists caused some of the likes. Each job's own evaluation has neither bias, and ranks as
//! serving does, but its events differ from those of the other job. A loss therefore counts only if both show it.

use super::{
    BASELINE_METRICS, COMPARISON_METRIC, MIN_COMPARED_USERS, QualityVerdict, SIGNIFICANCE_STANDARD_ERRORS, replay,
};
use crate::metadata::RegisteredModel;
use crate::model_import::ModelImportKind;
use crate::schedule::ACCEPTED_EVENTS_METRIC;
use crate::training::AlgorithmSettings;

/// Marks the versions to which this module applies. Coordinators read verdicts while they apply commands, so those of
/// earlier versions must not change.
pub const RULES_METRIC: &str = "promotion.rules";
/// The NDCG@20 of the most popular items in the paired comparison, and the standard error of the new version's gain.
pub const NEW_LIKES_POPULARITY_METRICS: [&str; 2] =
    ["live_comparison.popularity.ndcg@20", "live_comparison.popularity.standard_error"];

/// A figure has collapsed if less than this share of it is left.
const COLLAPSED_SHARE: f64 = 0.5;
/// A change of the data by more than this share can break a model. It exceeds the default holdout, so the evaluated
/// model has been trained on some of the new events, and a new season does not look like noise.
const LARGE_DATA_CHANGE: f64 = 0.25;
/// A model can gain this share over the most popular items without reading histories, by preferring recent items.
pub const NEGLIGIBLE_GAIN: f64 = 0.1;

/// The NDCG@20 of a model and of the most popular items, on the same users.
#[derive(Clone, Copy)]
struct PopularityComparison {
    ndcg: f64,
    popularity_ndcg: f64,
    /// Half the width of the 95 % interval of the gain.
    margin: f64,
}

impl PopularityComparison {
    fn on_holdout(model: &RegisteredModel) -> Option<Self> {
        let [users, popularity_ndcg, standard_error] = BASELINE_METRICS.map(|name| model.metric(name));
        let comparison = Self::new(model.metric(COMPARISON_METRIC)?, popularity_ndcg?, standard_error?);
        (users? >= MIN_COMPARED_USERS).then_some(comparison)
    }

    /// Covers only the held-out likes that are newer than the live version.
    fn on_new_likes(model: &RegisteredModel) -> Option<Self> {
        let [popularity_ndcg, standard_error] = NEW_LIKES_POPULARITY_METRICS.map(|name| model.metric(name));
        Some(Self::new(model.live_comparison()?.candidate_ndcg, popularity_ndcg?, standard_error?))
    }

    fn new(ndcg: f64, popularity_ndcg: f64, standard_error: f64) -> Self {
        Self { ndcg, popularity_ndcg, margin: SIGNIFICANCE_STANDARD_ERRORS * standard_error }
    }

    fn gain(self) -> f64 {
        self.ndcg - self.popularity_ndcg
    }

    fn has_clear_gain(self) -> bool {
        self.gain() - self.margin > NEGLIGIBLE_GAIN * self.popularity_ndcg
    }
}

/// Returns true if a loss against a simple baseline is no reason to keep what is served now.
pub(super) fn may_lose_to_baseline(model: &RegisteredModel, live: Option<&RegisteredModel>) -> bool {
    if !model.metrics.contains_key(RULES_METRIC) {
        return false;
    }
    // Nobody is served their own favourites, so losing to those alone is no reason.
    let beats_popular_items = replay::beats_popular_items(&model.metrics) && !model.holdout_exposure().is_worse();
    let Some(live) = live else { return beats_popular_items };
    let resembles_live = !has_collapsed(model, live) && !has_data_changed_much(model, live);
    has_same_settings(model, live) && (beats_popular_items || resembles_live)
}

/// Returns the final verdict, given the one that was `measured` in a single comparison.
pub(super) fn review(model: &RegisteredModel, live: &RegisteredModel, measured: QualityVerdict) -> QualityVerdict {
    if !model.metrics.contains_key(RULES_METRIC) || model.is_content_only() {
        return measured;
    }
    if is_retrained_on_own_ratings(model, live) {
        return QualityVerdict::Inconclusive(format!(
            "it has the settings of version {}, and users mostly rated what Docent chose, so held-out likes cannot \
             compare the two",
            live.version
        ));
    }
    if let Some(reason) = broken_data_reason(model, live) {
        return QualityVerdict::Worse(reason);
    }
    let QualityVerdict::Worse(text) = measured else { return measured };
    if is_loss_due_to_ratings(model, live) {
        return QualityVerdict::Inconclusive(format!("{text}; that measures what was shown, and not what pleased"));
    }
    let version = live.version;
    if has_same_settings(model, live) {
        if has_collapsed(model, live) {
            return QualityVerdict::Worse(text);
        }
        return QualityVerdict::NotWorse(format!(
            "{text}; it has the settings of version {version} and is not clearly broken, so that does not hold it back"
        ));
    }
    if is_loss_unconfirmed(model, live) {
        return QualityVerdict::NotWorse(format!(
            "{text}; that comparison favours version {version}, and the two jobs' own evaluations show no loss"
        ));
    }
    QualityVerdict::Worse(text)
}

/// Returns true if users rate whatever they are shown, and were mostly shown Docent's lists. Predicting their likes
/// then means repeating the live version, whose mistakes the new ratings are there to correct.
fn is_retrained_on_own_ratings(model: &RegisteredModel, live: &RegisteredModel) -> bool {
    model.choices().do_ratings_outweigh_likes()
        && live.choices().do_ratings_outweigh_likes()
        && has_same_settings(model, live)
        && model.holdout_exposure().recommended_share > 0.5
}

/// Returns true if the version gives up NDCG on purpose, by weighing ratings more than the live one. A broken model
/// also finds nothing personal in users' choices, so the live version must not have found that either.
fn is_loss_due_to_ratings(model: &RegisteredModel, live: &RegisteredModel) -> bool {
    let [weight, live_weight] =
        [model, live].map(|version| version.choices().ratings.map_or(0.0, |ratings| ratings.weight));
    let is_live_personal = PopularityComparison::on_holdout(live).is_some_and(PopularityComparison::has_clear_gain);
    let orders_shown_items_worse = model.live_comparison().is_some_and(|paired| paired.exposure.is_worse());
    model.choices().do_ratings_outweigh_likes()
        && weight > live_weight
        && !is_live_personal
        && !orders_shown_items_worse
}

/// Returns true if two jobs asked for the same model. What they derived from their data may differ.
fn has_same_settings(model: &RegisteredModel, live: &RegisteredModel) -> bool {
    let [own, other] = [&model.settings, &live.settings];
    requested_model(model) == requested_model(live)
        && own.data_limits == other.data_limits
        && own.imports == other.imports
        && own.holdout == other.holdout
        && own.split == other.split
}

/// Returns the requested algorithm without the numbers of the versions that the job started or copied from.
fn requested_model(model: &RegisteredModel) -> AlgorithmSettings {
    let mut algorithm = model.requested_algorithm.as_ref().unwrap_or(&model.settings.algorithm).without_parent();
    for kind in ModelImportKind::ALL {
        algorithm.values.remove(kind.setting_key());
    }
    algorithm
}

/// Returns true if every available measurement says that the version has lost most of the live one's quality, or if it
/// can no longer order the shown items at all.
fn has_collapsed(model: &RegisteredModel, live: &RegisteredModel) -> bool {
    if let Some(paired) = model.live_comparison() {
        if paired.exposure.is_worse() && !paired.exposure.orders_better_than_chance() {
            return true;
        }
        let margin = SIGNIFICANCE_STANDARD_ERRORS * paired.standard_error;
        if paired.candidate_ndcg + margin >= COLLAPSED_SHARE * paired.baseline_ndcg {
            return false;
        }
    }
    match (model.metric(COMPARISON_METRIC), live.metric(COMPARISON_METRIC)) {
        (Some(ndcg), Some(live_ndcg)) => ndcg < COLLAPSED_SHARE * live_ndcg,
        _ => true,
    }
}

/// Returns true if the version has lost the paired comparison, but gains as much over the most popular items in its own
/// evaluation as the live version did.
fn is_loss_unconfirmed(model: &RegisteredModel, live: &RegisteredModel) -> bool {
    let Some(paired) = model.live_comparison() else { return false };
    let [Some(own), Some(earlier)] = [model, live].map(PopularityComparison::on_holdout) else { return false };
    let is_comparable = model.settings.holdout == live.settings.holdout
        && model.settings.split == live.settings.split
        && !model.is_incremental()
        && !live.is_incremental();
    is_comparable && !paired.exposure.is_worse() && own.gain() >= earlier.gain() - earlier.margin
}

/// Events count too, because expiry or a lack of memory can keep the number of positives level.
fn has_data_changed_much(model: &RegisteredModel, live: &RegisteredModel) -> bool {
    ["positives", ACCEPTED_EVENTS_METRIC].into_iter().any(|name| {
        let counts = model.metric(name).zip(live.metric(name));
        counts.is_some_and(|(count, earlier)| (count - earlier).abs() > LARGE_DATA_CHANGE * earlier)
    })
}

/// Detects many new events that say nothing about their users, such as events with the wrong item ids. Comparing the
/// two versions cannot, because the live one predicts such events even worse.
fn broken_data_reason(model: &RegisteredModel, live: &RegisteredModel) -> Option<String> {
    let own = PopularityComparison::on_holdout(model)?;
    let earlier = PopularityComparison::on_holdout(live)?;
    let collapsed_gain = f64::min(COLLAPSED_SHARE * earlier.gain(), earlier.gain() - earlier.margin);
    let has_lost_gain = earlier.has_clear_gain() && own.gain() + own.margin < collapsed_gain;
    if !has_data_changed_much(model, live) || !has_lost_gain {
        return None;
    }

    // The gain also falls when a catalog grows, but the new likes then remain predictable.
    let on_new_likes = PopularityComparison::on_new_likes(model).unwrap_or(own);
    let predicts_new_likes = on_new_likes.has_clear_gain() || model.holdout_exposure().orders_better_than_chance();
    let loses_to_live = model.live_comparison().is_some_and(|paired| paired.is_worse());
    if predicts_new_likes && !loses_to_live {
        return None;
    }
    Some(format!(
        "its {COMPARISON_METRIC} is {:.4}, against {:.4} for the most popular items, whereas version {} had {:.4} against \
         {:.4}; the data has changed from {} to {} positives since then, so check the item ids and user ids of the \
         new events, and the job's settings",
        own.ndcg,
        own.popularity_ndcg,
        live.version,
        earlier.ndcg,
        earlier.popularity_ndcg,
        live.positives(),
        model.positives()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::CollectionState;
    use crate::job_choices::{JobChoices, RatingChoice};
    use crate::quality::tests::{beside, catalog, measured, staged};

    /// Returns a version with these NDCGs in its own evaluation and in the paired one. The most popular items have 0.05
    /// in both, and the live version has 0.2 in both, with 1,000 positives.
    fn retrained(own_ndcg: f64, paired_ndcg: f64, positives: f64) -> RegisteredModel {
        let mut figures = beside(paired_ndcg, 400.0);
        figures.extend(measured(own_ndcg, positives));
        figures.extend(BASELINE_METRICS.into_iter().zip([400.0, 0.05, 0.005]));
        figures.extend(NEW_LIKES_POPULARITY_METRICS.into_iter().zip([0.05, 0.005]));
        figures.push((RULES_METRIC, 1.0));
        staged(&figures)
    }

    fn with_metric(mut model: RegisteredModel, name: &str, value: f64) -> RegisteredModel {
        model.metrics.extend([(name.to_owned(), value)]);
        model
    }

    fn with_ratings(mut model: RegisteredModel, weight: f32, outweighs_likes: bool) -> RegisteredModel {
        let choices = JobChoices { ratings: Some(RatingChoice { weight, outweighs_likes }), ..JobChoices::default() };
        model.metrics.extend(choices.to_metrics());
        model
    }

    fn is_held_back(model: &RegisteredModel) -> bool {
        let mut collection = catalog(0);
        collection.models.get_mut(&5).unwrap().metrics = retrained(0.2, 0.2, 1_000.0).metrics;
        collection.held_back_reason(model).is_some()
    }

    #[test]
    fn a_retraining_is_held_back_only_if_both_evaluations_collapse() {
        assert!(!is_held_back(&retrained(0.15, 0.15, 1_010.0)));
        assert!(!is_held_back(&retrained(0.2, 0.02, 1_010.0)), "a season that only the live version knows");
        assert!(!is_held_back(&retrained(0.04, 0.2, 1_010.0)), "a holdout that no model can predict");
        assert!(is_held_back(&retrained(0.06, 0.06, 1_010.0)));
        assert!(is_held_back(&with_metric(retrained(0.01, 0.2, 1_100.0), "live_comparison.users", 3.0)));
    }

    #[test]
    fn other_settings_are_held_back_if_both_evaluations_show_any_loss() {
        for (own_ndcg, paired_ndcg, expected) in [(0.15, 0.15, true), (0.2, 0.02, false), (0.15, 0.2, false)] {
            let mut model = retrained(own_ndcg, paired_ndcg, 1_010.0);
            model.settings.data_limits.items_max = Some(10);
            assert_eq!(is_held_back(&model), expected, "{own_ndcg} and {paired_ndcg}");
        }
    }

    #[test]
    fn many_unpredictable_events_hold_a_version_back_but_a_grown_catalog_does_not() {
        let beats_live = |model| with_metric(model, "live_comparison.live_ndcg@20", 0.03);
        assert!(is_held_back(&beats_live(retrained(0.052, 0.052, 3_000.0))));
        assert!(is_held_back(&beats_live(retrained(0.09, 0.052, 3_000.0))), "a holdout with earlier events too");
        assert!(!is_held_back(&beats_live(retrained(0.09, 0.09, 3_000.0))));
        assert!(is_held_back(&retrained(0.1, 0.15, 3_000.0)), "good events have followed the bad ones");
    }

    #[test]
    fn a_first_version_need_not_beat_the_favourites_that_nobody_is_served() {
        for (ndcg, expected) in [(0.2, false), (0.08, true)] {
            let mut figures = Vec::from_iter(replay::BASELINES.iter().map(|each| each.metric).zip([0.05, 0.1, 0.3]));
            figures.extend([(replay::NDCG, ndcg), (replay::BASELINE_NDCG, 0.3), (replay::STANDARD_ERROR, 0.005)]);
            figures.extend([(replay::USERS, 400.0), (RULES_METRIC, 1.0)]);
            assert_eq!(CollectionState::default().held_back_reason(&staged(&figures)).is_some(), expected);
        }
    }

    #[test]
    fn ratings_excuse_a_collapse_only_against_an_impersonal_version_that_weighs_them_less() {
        let model = with_ratings(retrained(0.01, 0.01, 1_010.0), 32.0, true);
        for (live_ndcg, live_weight, expected) in [(0.05, 0.0, false), (0.2, 0.0, true), (0.05, 32.0, true)] {
            let live = with_ratings(retrained(live_ndcg, 0.2, 1_000.0), live_weight, false);
            let mut collection = catalog(0);
            collection.models.get_mut(&5).unwrap().metrics = live.metrics;
            assert_eq!(collection.held_back_reason(&model).is_some(), expected, "{live_ndcg} and {live_weight}");
        }
    }

    #[test]
    fn ratings_of_the_live_versions_lists_do_not_hold_its_retraining_back() {
        let follows_ratings = |model| with_ratings(model, 1.0, true);
        let mut collection = catalog(0);
        collection.models.get_mut(&5).unwrap().metrics = follows_ratings(retrained(0.2, 0.2, 1_000.0)).metrics;
        for (recommended_share, expected) in [(0.9, false), (0.1, true)] {
            let model = follows_ratings(retrained(0.01, 0.01, 1_010.0));
            let model = with_metric(model, "exposure.recommended_share", recommended_share);
            assert_eq!(collection.held_back_reason(&model).is_some(), expected, "{recommended_share}");
        }
    }

    #[test]
    fn a_version_from_before_the_upgrade_keeps_its_verdict() {
        let mut model = retrained(0.2, 0.15, 1_010.0);
        let mut metrics = std::collections::BTreeMap::from(model.metrics);
        metrics.remove(RULES_METRIC);
        model.metrics = metrics.into();
        assert!(is_held_back(&model));
    }
}
