//! Divides a replay point's candidates between the fit of the ranker and that of freshness.
//! See `docs/design/models.md#terms-beside-the-ranker`.

use super::owners::ScoredCandidates;
use crate::channels::fresh::MAX_AGE_DAYS;
use crate::ranker::features::BuiltInFeature;
use docent_model::ranker::FeatureVector;
use docent_scoring::terms::freshness::age_days;

/// The features that only the weights of freshness read.
pub(super) const FRESHNESS_FEATURES: [BuiltInFeature; 3] =
    [BuiltInFeature::Age, BuiltInFeature::ContentVector, BuiltInFeature::ContentStrongest];

fn is_young(features: &FeatureVector) -> bool {
    age_days(features) > 0.0 && age_days(features) <= MAX_AGE_DAYS
}

impl ScoredCandidates {
    /// Returns the candidates that were available at the time of the query, or `None` if none of them was young.
    ///
    /// Before the cut, untrained items are left out, because being untrained reveals that an item would get no likes.
    /// So are the old and undated ones, whose penalty is fitted later.
    pub(super) fn for_freshness(&self, is_after_cut: bool) -> Option<ScoredCandidates> {
        if !self.features.iter().any(is_young) {
            return None;
        }
        Some(self.filtered(
            |features, is_trained| {
                if is_trained { age_days(features) >= 0.0 } else { is_after_cut && is_young(features) }
            },
        ))
    }

    /// Removes what the ranker's own weights and trees are not fitted on. A shown list keeps all of its items.
    pub(super) fn remove_freshness(&mut self, is_shown_list: bool) {
        if !is_shown_list && self.evidence.iter().any(|evidence| evidence.positives == 0) {
            *self = self.filtered(|_, is_trained| is_trained);
        }
        for features in &mut self.features {
            for feature in FRESHNESS_FEATURES {
                features[feature as usize] = 0.0;
            }
        }
    }
}
