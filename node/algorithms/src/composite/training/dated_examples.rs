//! Divides a replay point's candidates between the fit of the ranker and that of freshness (decision 0104).

use super::owners::ScoredCandidates;
use crate::channels::fresh::MAX_AGE_DAYS;
use crate::ranker::features::BuiltInFeature;
use docent_model::ranker::FeatureVector;

/// The features that only the weights of freshness read.
pub(super) const FRESHNESS_FEATURES: [BuiltInFeature; 3] =
    [BuiltInFeature::Age, BuiltInFeature::ContentVector, BuiltInFeature::ContentStrongest];

fn age_days(features: &FeatureVector) -> f32 {
    features[BuiltInFeature::Age as usize]
}

fn is_trained(features: &FeatureVector) -> bool {
    features[BuiltInFeature::Popularity as usize] != 0.0
}

impl ScoredCandidates {
    fn filtered(&self, is_kept: impl Fn(&FeatureVector) -> bool) -> ScoredCandidates {
        let mut kept = ScoredCandidates::default();
        for (number, features) in self.numbers.iter().zip(&self.features) {
            if is_kept(features) {
                kept.numbers.push(*number);
                kept.features.push(*features);
            }
        }
        kept
    }

    /// Returns the candidates that were available at the time of the query, or `None` if none of them was young.
    ///
    /// Before the cut, untrained items are left out, because being untrained reveals that an item would get no likes.
    pub(super) fn for_freshness(&self, is_after_cut: bool) -> Option<ScoredCandidates> {
        if !self.features.iter().map(age_days).any(|age| age > 0.0 && age <= MAX_AGE_DAYS) {
            return None;
        }
        Some(self.filtered(|features| age_days(features) >= 0.0 && (is_after_cut || is_trained(features))))
    }

    /// Removes what the ranker's own weights and trees are not fitted on. A shown list keeps all of its items.
    pub(super) fn remove_freshness(&mut self, is_shown_list: bool) {
        if !is_shown_list && !self.features.iter().all(is_trained) {
            *self = self.filtered(is_trained);
        }
        for features in &mut self.features {
            for feature in FRESHNESS_FEATURES {
                features[feature as usize] = 0.0;
            }
        }
    }
}
