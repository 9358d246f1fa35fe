//! Fits the weight of the term `ratings` to two questions: whether a user's held-out likes outrank their dislikes, and
//! whether lists still have what users go on to choose. See `docs/design/models.md#ratings`.

use super::learned::{MIN_REPLAYED_USERS, ndcg_gain};
use super::{FittedRanker, ListKind, ModelRanker, NEGLIGIBLE_NDCG_SHARE, ReplayedRequest, ReplayedUser, RequestScorer};
use docent_model::parallel;
use docent_model::ranker::FeatureVector;
use docent_scoring::TermParameters;
use docent_types::job_choices::RatingChoice;
use docent_types::quality::promotion::NEGLIGIBLE_GAIN;
use docent_types::quality::scoring::RATING_METRICS;

/// The weights that are tried. Under the last, the ranker only orders items with similar ratings.
const WEIGHTS: [f32; 9] = [0.0, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0];
/// From this many standard errors on, better items are clearly rated more often.
const MIN_POPULARITY_Z_SCORE: f32 = 3.0;

/// Judges the scores of a request's candidates.
type RequestMetric = fn(&ReplayedRequest, &[FeatureVector], &[f32]) -> f64;

/// What is known about ratings apart from the replay.
#[derive(Clone, Copy)]
pub(crate) struct RatingPrior {
    /// See [`docent_model::ratings::RatingModel::popularity_z_score`].
    pub(crate) popularity_z_score: f32,
    /// How the live version weighs ratings, if its job has fitted that.
    pub(crate) live: Option<RatingChoice>,
}

/// Sets the weight in all of `fitted`'s rankers.
pub(super) fn fit_rating_weight(fitted: &mut FittedRanker, users: &[ReplayedUser], prior: RatingPrior, threads: usize) {
    let terms = WEIGHTS.map(|rating_weight| TermParameters { rating_weight, ..fitted.ranker.terms().clone() });
    let replay = WeightReplay { users, rankers: &fitted.cross_fitted, terms: &terms, threads };
    let rated = replay.measure(|user| user.rated.as_slice(), ordered_pair_share);
    let rater_count = rated[0].len();
    if rater_count < MIN_REPLAYED_USERS {
        fitted.metrics.insert(RATING_METRICS[0].to_owned(), rater_count as f64);
        return;
    }
    let shown = replay.measure(|user| user.shown_samples.as_slice(), ordered_pair_share);
    let choices = replay.measure(|user| user.samples.as_slice(), choice_ndcg);

    // What users choose for themselves is personal, or favours good items. Otherwise it only tells what was shown.
    let is_personal = mean(&choices[0]) > (1.0 + NEGLIGIBLE_GAIN) * popularity_ndcg(users);
    let are_choices_informative = is_personal || prior.popularity_z_score >= MIN_POPULARITY_Z_SCORE;
    let recommended_count = users.iter().flat_map(|user| &user.rated).filter(|request| request.is_report_only).count();
    let is_mostly_recommended = 2 * recommended_count > rater_count;

    let chance = vec![0.5; rater_count];
    let mut allowed: Vec<usize> = vec![0];
    for (index, shares) in rated.iter().enumerate().skip(1) {
        // Both figures count at face value. A few hundred users can prove neither a gain nor a small loss, so asking
        // for proof would switch the term off where the ranker is weakest.
        let helps = mean(shares) > mean(&rated[0]) && ndcg_gain(shares, &chance).is_significant();
        let loses_choices =
            are_choices_informative && mean(&choices[index]) < (1.0 - NEGLIGIBLE_NDCG_SHARE) * mean(&choices[0]);
        if helps && !loses_choices && !ndcg_gain(&shown[0], &shown[index]).is_significant() {
            allowed.push(index);
        }
    }
    // Lists that ratings have ordered cannot judge them. Their few items had about the same predicted rating, and
    // the evaluated model lacks the newest ratings, which tell those items apart.
    let kept_weight = prior.live.map(|live| live.weight).filter(|weight| is_mostly_recommended && *weight > 0.0);
    let kept = WEIGHTS.iter().position(|weight| Some(*weight) == kept_weight);
    let chosen = kept.unwrap_or_else(|| last_unbeaten(&allowed, &rated));

    fitted.set_terms(&terms[chosen]);
    let values = [rater_count as f64, mean(&rated[chosen]), mean(&rated[0])];
    fitted.metrics.extend(RATING_METRICS.map(str::to_owned).into_iter().zip(values));
    let outweighs_choices = if is_mostly_recommended {
        prior.live.is_some_and(|live| live.outweighs_likes)
    } else {
        !are_choices_informative
    };
    fitted.ratings = Some(RatingChoice { weight: WEIGHTS[chosen], outweighs_likes: chosen > 0 && outweighs_choices });
}

/// Returns the last of the `allowed` indexes whose values no other clearly exceeds. Rated items are mostly much shown
/// ones, so they understate what the term gains in the whole catalog.
fn last_unbeaten(allowed: &[usize], values: &[Vec<f64>]) -> usize {
    for &index in allowed.iter().rev() {
        if !allowed.iter().any(|other| ndcg_gain(&values[*other], &values[index]).is_significant()) {
            return index;
        }
    }
    0
}

/// The replayed users, the ranker for each half of them, and the parameters for each of the [`WEIGHTS`].
struct WeightReplay<'a> {
    users: &'a [ReplayedUser],
    rankers: &'a [ModelRanker; 2],
    terms: &'a [TermParameters],
    threads: usize,
}

impl WeightReplay<'_> {
    /// Returns, for each weight, the mean `metric` of each user who has such `requests`.
    fn measure(&self, requests: fn(&ReplayedUser) -> &[ReplayedRequest], metric: RequestMetric) -> Vec<Vec<f64>> {
        let users: Vec<&ReplayedUser> = self.users.iter().filter(|user| !requests(user).is_empty()).collect();
        let by_user = parallel::map(self.threads, users, |user| self.measure_user(user.half, requests(user), metric));
        (0..self.terms.len()).map(|index| by_user.iter().map(|means| means[index]).collect()).collect()
    }

    fn measure_user(&self, half: u8, requests: &[ReplayedRequest], metric: RequestMetric) -> Vec<f64> {
        let mut means = vec![0.0; self.terms.len()];
        for request in requests {
            let scorer = RequestScorer::new(&self.rankers[usize::from(half % 2)], ListKind::Personal, request.query);
            let features = request.example.candidates.unpack();
            let ranker_scores = scorer.ranker_scores(&features);
            for (mean, parameters) in means.iter_mut().zip(self.terms) {
                let mut scores = ranker_scores.clone();
                scorer.terms.recalibrated(parameters).add_terms(&mut scores, &features, &request.evidence);
                *mean += metric(request, &features, &scores) / requests.len() as f64;
            }
        }
        means
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len().max(1) as f64
}

fn choice_ndcg(request: &ReplayedRequest, features: &[FeatureVector], scores: &[f32]) -> f64 {
    if request.relevant_count() > 0 { request.page_ndcg(features, scores) } else { 0.0 }
}

/// Returns the mean [`choice_ndcg`] of the most liked candidates.
fn popularity_ndcg(users: &[ReplayedUser]) -> f64 {
    let mut by_user = Vec::new();
    for user in users.iter().filter(|user| !user.samples.is_empty()) {
        let mut by_request = Vec::new();
        for request in &user.samples {
            let scores = Vec::from_iter(request.evidence.iter().map(|item| item.positives as f32));
            by_request.push(choice_ndcg(request, &request.example.candidates.unpack(), &scores));
        }
        by_user.push(mean(&by_request));
    }
    mean(&by_user)
}

/// Returns the share of the pairs of a liked candidate and another in which the liked one scores higher (the AUC).
fn ordered_pair_share(request: &ReplayedRequest, _: &[FeatureVector], scores: &[f32]) -> f64 {
    let (liked, others): (Vec<usize>, Vec<usize>) =
        (0..scores.len()).partition(|index| request.example.is_hit(*index as u32));
    let mut sum = 0.0;
    for &like in &liked {
        for &other in &others {
            sum += if scores[like] == scores[other] { 0.5 } else { f64::from(scores[like] > scores[other]) };
        }
    }
    sum / (liked.len() * others.len()).max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_model::blend::{Blend, BlendChannel, ChannelWeights, ScoreTransform};
    use docent_model::ranker::{FEATURE_COUNT, Hit, RankingExample};
    use docent_scoring::{ItemEvidence, QueryEvidence};

    /// The ranker prefers the first of two candidates by `lead`, and the ratings prefer the second.
    fn request(lead: f32, hit: u32, positives: [u32; 2]) -> ReplayedRequest {
        let mut features = [[0.0_f32; FEATURE_COUNT]; 2];
        features[0][0] = lead;
        let mut evidence = positives.map(|positives| ItemEvidence { positives, ..ItemEvidence::default() });
        evidence[1].predicted_rating = 0.5;
        let candidates = features.into_iter().collect();
        ReplayedRequest {
            example: RankingExample { candidates, hits: vec![Hit::new(hit)], ..RankingExample::default() },
            query: QueryEvidence { history_len: 9, ..QueryEvidence::default() },
            evidence: evidence.to_vec(),
            discovery_count: 1,
            ..ReplayedRequest::default()
        }
    }

    /// Returns the weight for users who choose the ranker's favourite, and of two rated items like the one at `liked`.
    fn fit(liked: u32, positives: [u32; 2], popularity_z_score: f32) -> f32 {
        let prior =
            RatingPrior { popularity_z_score, live: Some(RatingChoice { weight: 8.0, outweighs_likes: false }) };
        fit_to(request(0.1, liked, positives), positives, prior).ranker.terms().rating_weight
    }

    fn fit_to(rated: ReplayedRequest, positives: [u32; 2], prior: RatingPrior) -> FittedRanker {
        let user =
            ReplayedUser { rated: Some(rated), samples: vec![request(3.0, 0, positives)], ..ReplayedUser::default() };
        let mut users = vec![user; 40];
        // Any weight costs these two their choice. That loss is tolerable, but too uncertain to be proven so.
        for undecided in &mut users[..2] {
            undecided.samples = vec![request(0.1, 0, positives)];
        }
        let weights = ChannelWeights { base: 1.0, slope: 0.0 };
        let channel = BlendChannel { scale: ScoreTransform::Linear, unit: 1.0, is_sum: false, weights };
        let ranker = ModelRanker::from_blend(Blend { channels: vec![channel; 3] });
        let cross_fitted = [ranker.clone(), ranker.clone()];
        let mut fitted = FittedRanker::new(ranker, cross_fitted, [].into());
        fit_rating_weight(&mut fitted, &users, prior, 1);
        fitted
    }

    #[test]
    fn ratings_outweigh_only_the_choices_that_follow_exposure() {
        assert_eq!(fit(1, [90, 10], 0.0), 32.0);
        assert_eq!(fit(1, [10, 90], 0.0), 2.0, "the choices are personal");
        assert_eq!(fit(1, [90, 10], 9.0), 2.0, "the choices favour good items");
    }

    #[test]
    fn ratings_of_recommended_items_leave_the_live_weight_as_it_is() {
        let rated = ReplayedRequest { is_report_only: true, ..request(0.1, 0, [90, 10]) };
        for (live_weight, expected) in [(Some(8.0), 8.0), (None, 0.0)] {
            let live = live_weight.map(|weight| RatingChoice { weight, outweighs_likes: true });
            let prior = RatingPrior { popularity_z_score: 0.0, live };
            let fitted = fit_to(rated.clone(), [90, 10], prior);
            assert_eq!(fitted.ranker.terms().rating_weight, expected);
            assert_eq!(fitted.ratings.unwrap().outweighs_likes, live.is_some());
        }
    }

    #[test]
    fn ratings_that_mislead_get_no_weight() {
        assert_eq!(fit(0, [90, 10], 0.0), 0.0);
    }
}
