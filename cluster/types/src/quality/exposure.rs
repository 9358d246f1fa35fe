//! Corrects the comparison of two models for exposure.
//!
//! A like that came from a list rewards whichever model predicts what was shown. The more such likes there are, the
//! larger a loss in NDCG must be to count, and the models are also compared by how they order the shown items.

use super::{MIN_COMPARED_USERS, SIGNIFICANCE_STANDARD_ERRORS};
use std::collections::BTreeMap;

/// The AUC of a random order.
pub const RANDOM_AUC: f64 = 0.5;
/// A loss in AUC must exceed its margin by this much. With thousands of users even a trivial loss is significant.
const TOLERATED_AUC_LOSS: f64 = 0.03;
/// From this share of likes from lists on, a good order of the shown items outweighs any loss in NDCG.
const DECISIVE_LISTED_SHARE: f64 = 0.5;
/// The names of the fields of an [`ExposureComparison`], in their order.
const METRICS: [&str; 7] =
    ["listed_share", "recommended_share", "users", "auc", "auc.standard_error", "baseline_auc", "standard_error"];

/// What a new version is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExposureBaseline {
    /// The most popular items, on all held-out likes.
    Popularity,
    /// The live version, on the held-out likes that are newer than it.
    LiveVersion,
}

impl ExposureBaseline {
    fn metric_names(self) -> [String; METRICS.len()] {
        METRICS.map(|name| match self {
            ExposureBaseline::Popularity => format!("exposure.{name}"),
            ExposureBaseline::LiveVersion => format!("live_comparison.exposure.{name}"),
        })
    }

    /// Returns the share of the baseline's NDCG that a version may lose if all likes came from lists. Popularity is
    /// then little more than a record of what was shown, which a model is not meant to predict.
    fn tolerated_ndcg_loss(self) -> f64 {
        match self {
            ExposureBaseline::Popularity => 0.8,
            ExposureBaseline::LiveVersion => 0.6,
        }
    }
}

/// Where some held-out likes came from, and how well two models order the lists that led to them. The default
/// describes likes of which none came from a list, and corrects nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ExposureComparison {
    /// The share of the likes that came from any list, averaged over users.
    pub listed_share: f64,
    /// The share that came from Docent's lists.
    pub recommended_share: f64,
    /// The number of users whose lists were ordered.
    pub users: f64,
    /// How often the new version puts a clicked item above another one of its list, corrected for position.
    pub auc: f64,
    pub auc_standard_error: f64,
    pub baseline_auc: f64,
    /// The standard error of the difference, paired by user.
    pub standard_error: f64,
}

impl ExposureComparison {
    /// Reads a comparison from a version's metrics.
    pub fn from_metrics(metrics: &BTreeMap<String, f64>, baseline: ExposureBaseline) -> Self {
        let [listed_share, recommended_share, users, auc, auc_standard_error, baseline_auc, standard_error] =
            baseline.metric_names().map(|name| metrics.get(&name).copied().unwrap_or_default());
        Self { listed_share, recommended_share, users, auc, auc_standard_error, baseline_auc, standard_error }
    }

    /// Adds the comparison to a version's metrics, unless no like came from a list.
    pub fn record(self, metrics: &mut BTreeMap<String, f64>, baseline: ExposureBaseline) {
        let Self { listed_share, recommended_share, users, auc, auc_standard_error, baseline_auc, standard_error } =
            self;
        if listed_share > 0.0 {
            let values =
                [listed_share, recommended_share, users, auc, auc_standard_error, baseline_auc, standard_error];
            metrics.extend(baseline.metric_names().into_iter().zip(values));
        }
    }

    fn margin(&self) -> f64 {
        SIGNIFICANCE_STANDARD_ERRORS * self.standard_error
    }

    /// Returns true if the new version orders the shown items clearly worse than the baseline.
    pub(super) fn is_worse(&self) -> bool {
        self.users >= MIN_COMPARED_USERS && self.baseline_auc - self.auc > self.margin() + TOLERATED_AUC_LOSS
    }

    /// Returns true if exposure can explain that `ndcg` is below `baseline_ndcg`.
    pub(super) fn explains_loss(&self, baseline: ExposureBaseline, ndcg: f64, baseline_ndcg: f64) -> bool {
        let is_tolerated = ndcg > baseline_ndcg * (1.0 - self.listed_share * baseline.tolerated_ndcg_loss());
        is_tolerated || (self.matches_baseline() && self.beats_chance(self.auc))
    }

    /// Returns true if the new version orders the shown items as well as a baseline that is no better than chance.
    ///
    /// The items of one list may be so alike that no model can order them. Asking a new version to beat chance would
    /// then keep the live one for ever.
    pub(super) fn is_tie_at_chance(&self) -> bool {
        self.matches_baseline() && !self.beats_chance(self.baseline_auc)
    }

    /// Returns true if enough likes came from lists, and the new version orders those as well as the baseline.
    fn matches_baseline(&self) -> bool {
        self.listed_share >= DECISIVE_LISTED_SHARE
            && self.users >= MIN_COMPARED_USERS
            && self.auc + self.margin() >= self.baseline_auc
    }

    /// Returns true if enough users had lists, and the new version orders those better than chance.
    pub(super) fn orders_better_than_chance(&self) -> bool {
        self.users >= MIN_COMPARED_USERS && self.beats_chance(self.auc)
    }

    fn beats_chance(&self, auc: f64) -> bool {
        auc - SIGNIFICANCE_STANDARD_ERRORS * self.auc_standard_error > RANDOM_AUC
    }

    /// Describes how the two models order the shown items, if enough users had lists.
    pub(super) fn describe_order(&self, baseline: &str) -> Option<String> {
        let Self { users, auc, baseline_auc, .. } = self;
        let margin = self.margin();
        (*users >= MIN_COMPARED_USERS).then(|| {
            format!(
                "it orders the items shown to {users} users with an AUC of {auc:.3}, against {baseline_auc:.3} for \
                 {baseline} (margin +-{margin:.3})"
            )
        })
    }

    /// Warns that the NDCG rewards predicting what was shown, if at least 1 % of the likes came from lists.
    pub(super) fn describe_shares(&self) -> Option<String> {
        let own = 100.0 * self.recommended_share;
        let other = (100.0 * self.listed_share - own).max(0.0);
        (self.listed_share >= 0.01).then(|| {
            format!(
                "{own:.0} % of the held-out likes came from Docent's own lists and {other:.0} % from other lists, so \
                 ndcg@20 flatters a model that repeats what was shown"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ExposureBaseline::LiveVersion;
    use super::*;

    fn compared(auc: f64, baseline_auc: f64) -> ExposureComparison {
        let listed = ExposureComparison { listed_share: 1.0, users: 4_000.0, ..ExposureComparison::default() };
        ExposureComparison { auc, baseline_auc, auc_standard_error: 0.005, standard_error: 0.005, ..listed }
    }

    #[test]
    fn a_collapse_of_ndcg_is_excused_only_by_a_good_order_of_the_shown_items() {
        assert!(!ExposureComparison::default().explains_loss(LiveVersion, 0.2, 0.2));
        assert!(compared(0.5, 0.51).explains_loss(LiveVersion, 0.12, 0.2));
        assert!(!compared(0.5, 0.51).explains_loss(LiveVersion, 0.02, 0.2));
        assert!(compared(0.6, 0.6).explains_loss(LiveVersion, 0.02, 0.2));
    }

    #[test]
    fn a_significant_but_trivial_loss_is_not_worse() {
        assert!(!compared(0.58, 0.6).is_worse());
        assert!(compared(0.5, 0.6).is_worse());
    }

    #[test]
    fn a_version_need_not_beat_chance_where_the_live_one_does_not() {
        assert!(compared(0.5, 0.505).is_tie_at_chance());
        assert!(!compared(0.505, 0.512).is_tie_at_chance());
    }
}
