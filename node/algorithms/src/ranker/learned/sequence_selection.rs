//! Decides whether the sequence model improves the ranker, by cross-validating linear weights with and without its
//! features.

use super::training::{MIN_REPLAYED_USERS, fit_without_half, loss_by_user, ndcg_by_user, ndcg_gain};
use crate::ranker::ReplayedUser;
use crate::ranker::features::{SEQUENCE_FEATURES, default_weights};
use docent_model::blend::search::NdcgGain;
use docent_model::parallel;
use docent_model::ranker::{PackedFeatures, VisitRankers};
use std::sync::atomic::AtomicBool;

/// Linear weights for each half of the users, fitted on the other half, and each user's results under them.
struct CrossValidation {
    rankers: [VisitRankers; 2],
    losses: Vec<f64>,
    ndcg: Vec<f64>,
}

impl CrossValidation {
    /// The search for each half's weights begins at its entry in `start`.
    fn new(users: &[ReplayedUser], start: &[VisitRankers; 2], threads: usize) -> CrossValidation {
        let fitted = parallel::map(threads, vec![0, 1], |half: u8| {
            // Only the fitting of trees can fail or be stopped.
            let start = &start[usize::from(half)];
            fit_without_half(users, Some(half), start, [0; 2], &AtomicBool::new(false))
                .unwrap_or_else(|_| start.clone())
        });
        let rankers = [fitted[0].clone(), fitted[1].clone()];
        let validated: Vec<&ReplayedUser> = users.iter().collect();
        CrossValidation {
            losses: loss_by_user(&validated, &rankers),
            ndcg: ndcg_by_user(&validated, &rankers),
            rankers,
        }
    }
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
/// afterwards ignores them. Returns their gain in NDCG, or `None` if the version has no sequence model.
///
/// They must raise NDCG, and lower the loss by more than one standard error, because NDCG alone is too noisy.
pub(super) fn clear_features_unless_useful(users: &mut [ReplayedUser], threads: usize) -> Option<NdcgGain> {
    if candidates_mut(users)
        .flat_map(|packed| packed.unpack())
        .all(|features| SEQUENCE_FEATURES.iter().all(|feature| features[*feature] == 0.0))
    {
        return None;
    }
    let with_features = CrossValidation::new(users, &[default_weights(); 2].map(VisitRankers::from), threads);
    for candidates in candidates_mut(users) {
        candidates.set_disabled_features(&SEQUENCE_FEATURES);
    }
    let without_features = CrossValidation::new(users, &with_features.rankers, threads);

    let gain = ndcg_gain(&with_features.ndcg, &without_features.ndcg);
    let loss_gain = ndcg_gain(&without_features.losses, &with_features.losses);
    let has_enough_users = with_features.ndcg.len() >= MIN_REPLAYED_USERS;
    if has_enough_users && gain.mean() > 0.0 && loss_gain.mean() > loss_gain.standard_error() {
        restore_features(users);
    }
    Some(gain)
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
        assert!(clear_features_unless_useful(&mut users, 1).is_some());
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
