//! Decides whether the sequence model improves the ranker, by cross-validating linear weights with and without its
//! features.

use super::training::{MIN_REPLAYED_USERS, as_served, fit_linear_halves, loss_by_user, ndcg_by_user, ndcg_gain};
use crate::ranker::ReplayedUser;
use crate::ranker::features::{SEQUENCE_FEATURES, default_weights};
use docent_model::blend::search::NdcgGain;
use docent_model::ranker::{PackedFeatures, VisitRankers};

/// Linear weights for each half of the users, fitted on the other half, and each user's results under them.
struct CrossValidation {
    rankers: [VisitRankers; 2],
    losses: Vec<f64>,
    ndcg: Vec<f64>,
}

impl CrossValidation {
    fn new(users: &[ReplayedUser], rankers: [VisitRankers; 2]) -> CrossValidation {
        let served = rankers.clone().map(|ranker| as_served(users, ranker));
        let validated: Vec<&ReplayedUser> = users.iter().collect();
        CrossValidation { losses: loss_by_user(&validated, &served), ndcg: ndcg_by_user(&validated, &served), rankers }
    }
}

/// Returns the rankers with weights of exactly 0 for the sequence features.
fn without_sequence_weights(mut rankers: VisitRankers) -> VisitRankers {
    for linear in [&mut rankers.within_visit.linear, &mut rankers.visit_start.linear] {
        for feature in SEQUENCE_FEATURES {
            linear.base[feature] = 0.0;
            linear.early[feature] = 0.0;
        }
    }
    rankers
}

fn candidates_mut(users: &mut [ReplayedUser]) -> impl Iterator<Item = &mut PackedFeatures> {
    let examples = users.iter_mut().flat_map(|user| {
        let logged = user.logged.iter_mut().map(|logged| &mut logged.example);
        let requests = user.requests.iter_mut().chain(&mut user.samples).map(|request| &mut request.example);
        user.examples.iter_mut().chain(requests).chain(logged)
    });
    examples.map(|example| &mut example.candidates)
}

/// Sets the sequence features of all examples to 0 unless they improve the ranking, so that a ranker which is fitted
/// afterwards ignores them. Returns the [linear weights](fit_linear_halves) for the remaining features, and the gain of
/// the sequence features in NDCG, which is `None` if the version has no sequence model.
///
/// They must raise NDCG, and lower the loss by more than one standard error, because NDCG alone is too noisy.
/// Features that an earlier job has `already_kept` are not tested, and have no gain.
pub(super) fn select_features(users: &mut [ReplayedUser], already_kept: bool) -> ([VisitRankers; 2], Option<NdcgGain>) {
    let rankers = fit_linear_halves(users, &default_weights().into());
    if already_kept
        || !candidates_mut(users).any(|packed| SEQUENCE_FEATURES.iter().any(|feature| packed.has_value(*feature)))
    {
        return (rankers, None);
    }
    let with_features = CrossValidation::new(users, rankers);
    for candidates in candidates_mut(users) {
        candidates.set_disabled_features(&SEQUENCE_FEATURES);
    }
    let rankers = fit_linear_halves(users, &without_sequence_weights(with_features.rankers[0].clone()));
    let without_features = CrossValidation::new(users, rankers);

    let gain = ndcg_gain(&with_features.ndcg, &without_features.ndcg);
    let loss_gain = ndcg_gain(&without_features.losses, &with_features.losses);
    let has_enough_users = with_features.ndcg.len() >= MIN_REPLAYED_USERS;
    if has_enough_users && gain.mean() > 0.0 && loss_gain.mean() > loss_gain.standard_error() {
        restore_features(users);
        return (with_features.rankers, Some(gain));
    }
    (without_features.rankers, Some(gain))
}

/// Gives the examples their sequence features back.
pub(super) fn restore_features(users: &mut [ReplayedUser]) {
    for candidates in candidates_mut(users) {
        candidates.set_disabled_features(&[]);
    }
}

#[cfg(test)]
mod tests {
    use super::super::scorer::feature_vector;
    use super::*;
    use crate::ranker::features::BuiltInFeature;
    use docent_model::ranker::{Hit, RankingExample};

    /// Returns whether the features survive if the sequence model prefers the second of two candidates, and the users
    /// for whom `likes_second` holds like that one.
    fn is_kept(likes_second: fn(u32) -> bool) -> bool {
        let user = |number: u32| {
            let candidates =
                [1.0, 2.0].map(|logit| feature_vector([(BuiltInFeature::SequenceNew, logit)])).into_iter().collect();
            let hits = vec![Hit::new(likes_second(number).into())];
            let examples = vec![RankingExample { candidates, hits, relevant_count: 1, ..RankingExample::default() }];
            ReplayedUser { half: (number % 2) as u8, examples, replay_point_count: 1, ..ReplayedUser::default() }
        };
        let mut users: Vec<ReplayedUser> = (0..200).map(user).collect();
        assert!(select_features(&mut users, false).1.is_some());
        candidates_mut(&mut users)
            .flat_map(|packed| packed.unpack())
            .all(|features| features[BuiltInFeature::SequenceNew as usize] != 0.0)
    }

    #[test]
    fn the_features_are_kept_only_if_what_one_half_teaches_holds_for_the_other() {
        assert!(is_kept(|number| number % 5 != 0));
        assert!(!is_kept(|number| number % 2 == 0));
    }
}
