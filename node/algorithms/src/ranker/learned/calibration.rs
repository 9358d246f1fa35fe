//! Limits the model terms that make held-out lists worse.
//!
//! A sample of the replay is scored under several calibrations, through the scoring plan and the page rules. The penalty
//! for unliked items is chosen first, because it can repair `cold_start` without taking their chance from new items.

use super::training::{MIN_REPLAYED_USERS, ndcg_gain};
use crate::ranker::{FittedRanker, ListKind, ModelRanker, NEGLIGIBLE_NDCG_SHARE, ReplayedUser, RequestScorer};
use docent_model::parallel;
use docent_scoring::terms::ratings;
use docent_scoring::{TermCalibration, TermParameters, plan};

/// The penalties for unliked items that are tried, in log odds. No boost or surge could overcome a larger one.
const PENALTIES: [f32; 7] = [0.0, 1.0, 2.0, 3.0, 4.0, 6.0, 8.0];
/// The weights of a term that are tried.
const WEIGHTS: [f32; 3] = [1.0, 0.5, 0.0];

/// Calibrates the terms of all of `fitted`'s rankers.
pub(super) fn calibrate_terms(fitted: &mut FittedRanker, users: &[ReplayedUser], threads: usize) {
    let mut parameters = fitted.ranker.terms().clone();
    parameters.calibration = TermCalibration::default();
    let sampled: Vec<&ReplayedUser> = users.iter().filter(|user| !user.samples.is_empty()).collect();
    if sampled.len() >= MIN_REPLAYED_USERS {
        let replay = SampledReplay { users: sampled, rankers: &fitted.cross_fitted, threads };
        parameters = replay.choose_penalty(&parameters);
        // Held-out likes alone would always speak against the ratings, whose weight is fitted afterwards.
        for term in plan::PERSONAL.model_terms.iter().filter(|term| term.name != ratings::TERM.name) {
            parameters = replay.choose_weight(&parameters, term.name);
        }
    }

    fitted.set_terms(&parameters);
}

/// The users with sampled replay points, and the ranker for each half of them.
struct SampledReplay<'a> {
    users: Vec<&'a ReplayedUser>,
    rankers: &'a [ModelRanker; 2],
    threads: usize,
}

impl SampledReplay<'_> {
    fn choose_penalty(&self, current: &TermParameters) -> TermParameters {
        let mut choices = vec![current.clone(); PENALTIES.len()];
        for (choice, penalty) in choices.iter_mut().zip(PENALTIES) {
            choice.calibration.unliked_penalty = penalty;
        }
        choices.swap_remove(first_near_best(&self.ndcg_by_choice(&choices)))
    }

    fn choose_weight(&self, current: &TermParameters, term: &str) -> TermParameters {
        let mut choices = vec![current.clone(); WEIGHTS.len()];
        for (choice, weight) in choices.iter_mut().zip(WEIGHTS) {
            choice.calibration.weights.insert(term.to_owned(), weight);
        }
        let ndcg = self.ndcg_by_choice(&choices);
        let chosen = first_near_best(&ndcg);
        let gain = ndcg_gain(&ndcg[chosen], &ndcg[0]);
        // Terms serve new users and items, of which a holdout may have too few to show the gain.
        if gain.is_significant() && gain.sum > NEGLIGIBLE_NDCG_SHARE * ndcg[0].iter().sum::<f64>() {
            choices.swap_remove(chosen)
        } else {
            current.clone()
        }
    }

    /// Returns, for each choice, the mean NDCG of each user.
    fn ndcg_by_choice(&self, choices: &[TermParameters]) -> Vec<Vec<f64>> {
        let by_user = parallel::map(self.threads, self.users.clone(), |user| self.user_ndcg(user, choices));
        (0..choices.len()).map(|choice| by_user.iter().map(|ndcg| ndcg[choice]).collect()).collect()
    }

    /// Returns one user's mean NDCG under each choice.
    fn user_ndcg(&self, user: &ReplayedUser, choices: &[TermParameters]) -> Vec<f64> {
        let ranker = &self.rankers[usize::from(user.half % 2)];
        let mut means = vec![0.0; choices.len()];
        for request in user.samples.iter().filter(|request| request.relevant_count() > 0) {
            let scorer = RequestScorer::new(ranker, ListKind::Personal, request.query);
            let features = request.example.candidates.unpack();
            let ranker_scores = scorer.ranker_scores(&features);
            for (mean, choice) in means.iter_mut().zip(choices) {
                let mut scores = ranker_scores.clone();
                scorer.terms.recalibrated(choice).add_terms(&mut scores, &features, &request.evidence);
                *mean += request.page_ndcg(&features, &scores) / user.samples.len() as f64;
            }
        }
        means
    }
}

/// Returns the index of the first choice that no other beats by more than one standard error (Breiman et al.,
/// *Classification and regression trees*, 1984).
fn first_near_best(ndcg_by_choice: &[Vec<f64>]) -> usize {
    let position = ndcg_by_choice.iter().position(|choice| {
        let mut gains = ndcg_by_choice.iter().map(|other| ndcg_gain(other, choice));
        gains.all(|gain| gain.mean() <= gain.standard_error())
    });
    position.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::super::report::replay_metrics;
    use super::super::scorer::feature_vector;
    use super::*;
    use crate::ranker::ReplayedRequest;
    use docent_model::ranker::{BuiltInFeature, FeatureVector, Hit, RankingExample};
    use docent_scoring::{ItemEvidence, QueryEvidence};
    use docent_types::quality::replay::NDCG;

    /// Users who are offered a well-liked item and a `rival`, and like the candidate with the index `hit`.
    fn users(rival: FeatureVector, evidence: ItemEvidence, hit: u32) -> Vec<ReplayedUser> {
        let liked = feature_vector([(BuiltInFeature::Popularity, 3.0), (BuiltInFeature::Graph, 1.0)]);
        let candidates = [liked, rival].into_iter().collect();
        let request = ReplayedRequest {
            example: RankingExample { candidates, hits: vec![Hit::new(hit)], ..RankingExample::default() },
            query: QueryEvidence { history_len: 9, has_trained_item: true, ..QueryEvidence::default() },
            evidence: vec![ItemEvidence { positives: 19, ..ItemEvidence::default() }, evidence],
            fingerprints: vec![1, 2],
            weight: 1.0,
            discovery_count: 1,
            ..ReplayedRequest::default()
        };
        vec![ReplayedUser { samples: vec![request.clone()], requests: vec![request], ..ReplayedUser::default() }; 40]
    }

    /// Returns the calibration, and the reported NDCG before and after it.
    fn calibrate(users: &[ReplayedUser]) -> (TermCalibration, [f64; 2]) {
        let ranker = ModelRanker::Learned(Box::default());
        let cross_fitted = [ranker.clone(), ranker.clone()];
        let mut fitted = FittedRanker::new(ranker, cross_fitted, [].into());
        fitted.set_terms(&TermParameters { freshness: Some(Default::default()), ..TermParameters::default() });
        let before = replay_metrics(users, &fitted, 1)[NDCG];
        calibrate_terms(&mut fitted, users, 1);
        (fitted.ranker.terms().calibration.clone(), [before, replay_metrics(users, &fitted, 1)[NDCG]])
    }

    #[test]
    fn a_term_that_ruins_lists_lowers_the_headline_and_is_switched_off() {
        let rival = feature_vector([(BuiltInFeature::Popularity, 3.0)]);
        let planted = ItemEvidence { positives: 19, attribute_match: 1_000.0, ..ItemEvidence::default() };
        let (calibration, [before, after]) = calibrate(&users(rival, planted, 0));
        assert_eq!(calibration.weights, [("prior.attributes".to_owned(), 0.0)].into());
        assert!(before < 0.7 && after == 1.0, "{before} and {after}");
        assert_eq!(calibrate(&users(rival, planted, 1)).0, TermCalibration::default(), "a helpful term stays");
    }

    #[test]
    fn unwanted_items_get_a_penalty_and_the_term_stays_for_new_ones() {
        let name_alike = feature_vector([(BuiltInFeature::Content, 1.0)]);
        let (calibration, [_, after]) = calibrate(&users(name_alike, ItemEvidence::default(), 0));
        assert!(calibration.unliked_penalty > 0.0 && calibration.weights.is_empty(), "{calibration:?}");
        assert_eq!(after, 1.0);
        assert_eq!(calibrate(&users(name_alike, ItemEvidence::default(), 1)).0, TermCalibration::default());
    }
}
