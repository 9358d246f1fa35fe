//! Learns whether users stay near the items that they liked before, and how near.

use super::features::{BuiltInFeature, is_repeat, proximity_to_km};
use crate::channels::CompositeQuery;
use crate::channels::nearby::km_to_nearest;
use docent_model::arithmetic::ln;
use docent_model::ranker::FeatureVector;
use docent_model::term_priors::MAX_LOG_ODDS_RATIO;
use docent_scoring::terms::distance::TravelRange;
use serde::{Deserialize, Serialize};

const MIN_USERS: usize = 10;
const MAX_SAMPLED_CANDIDATES: usize = 32;
/// The radius is twice the distance within which this share of the users stayed.
const RADIUS_QUANTILE: f32 = 0.8;
/// Catalogs that give all items of a town the same location would otherwise have a radius of 0.
const MIN_RADIUS_KM: f32 = 2.0;
/// A weaker preference for near items is left to the ranker.
const MIN_LOG_ODDS: f32 = 1.0;

/// How far one user went, and how far they could have gone. It has no location, so it may leave its worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TravelSample {
    /// The distance from the newest liked item to the nearest earlier one.
    liked_km: f32,
    /// The distances from some candidates to the nearest liked item.
    candidate_kms: Vec<f32>,
}

impl TravelSample {
    /// Returns `None` unless two liked items and a candidate have locations. It needs no held-out like, because those of
    /// one-off items are rarely among the candidates.
    pub(crate) fn new(query: &CompositeQuery, candidates: &[FeatureVector]) -> Option<TravelSample> {
        let (newest, older) = query.history_locations.split_first()?;
        // Travellers also stay in one town during a visit, so earlier visits are the better evidence.
        let earlier_visits = older.get(query.last_visit_len.saturating_sub(1) as usize..).unwrap_or_default();
        let liked_km = km_to_nearest(earlier_visits, *newest).or_else(|| km_to_nearest(older, *newest))?;

        let sampled = candidates.iter().step_by(candidates.len().div_ceil(MAX_SAMPLED_CANDIDATES).max(1));
        let proximities = sampled
            .filter(|features| !is_repeat(features))
            .map(|features| features[BuiltInFeature::ProximityHistory as usize]);
        let candidate_kms: Vec<f32> = proximities.filter(|value| *value > 0.0).map(proximity_to_km).collect();
        (!candidate_kms.is_empty()).then_some(TravelSample { liked_km, candidate_kms })
    }
}

/// Fits the range to one sample for each user. Returns `None` unless they clearly prefer near items.
pub(super) fn fit_travel_range(samples: &[&TravelSample]) -> Option<TravelRange> {
    if samples.len() < MIN_USERS {
        return None;
    }
    let mut liked_kms: Vec<f32> = samples.iter().map(|sample| sample.liked_km).collect();
    liked_kms.sort_unstable_by(f32::total_cmp);
    let usual_km = liked_kms[(RADIUS_QUANTILE * liked_kms.len() as f32) as usize];
    let mut range = TravelRange { radius_km: (2.0 * usual_km).max(MIN_RADIUS_KM), log_odds: 0.0 };

    let mut far_likes = 0.0;
    let mut far_by_chance = 0.0;
    for sample in samples {
        far_likes += range.remoteness(sample.liked_km);
        let far_candidates: f32 = sample.candidate_kms.iter().map(|km| range.remoteness(*km)).sum();
        far_by_chance += far_candidates / sample.candidate_kms.len().max(1) as f32;
    }
    let smoothed_odds = |far: f32| f64::from((far + 1.0) / (samples.len() as f32 - far + 1.0));
    range.log_odds = (ln(smoothed_odds(far_by_chance) / smoothed_odds(far_likes)) as f32).min(MAX_LOG_ODDS_RATIO);
    (range.is_valid() && range.log_odds >= MIN_LOG_ODDS).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fit(liked_kms: [f32; 3], candidate_kms: [f32; 3]) -> Option<TravelRange> {
        let samples = liked_kms.map(|liked_km| TravelSample { liked_km, candidate_kms: candidate_kms.to_vec() });
        fit_travel_range(&Vec::from_iter(samples.iter().cycle().take(60)))
    }

    #[test]
    fn there_is_a_range_only_if_users_stay_nearer_than_their_candidates_are() {
        let in_town = [1.0, 2.0, 5.0];
        let anywhere = [3.0, 300.0, 500.0];
        let range = fit(in_town, anywhere).unwrap();
        assert!(range.log_odds > 4.0, "{range:?}");
        assert_eq!([8.0, 300.0].map(|km| range.remoteness(km)), [0.0, 1.0]);
        assert_eq!(fit(anywhere, anywhere), None);
        assert_eq!(fit(in_town, in_town), None);
    }
}
