//! The examples on which rankers are fitted. They contain no user ids, so they may leave their worker.

use super::best_sellers::ByHalfLife;
use super::{SplitKey, TravelSample};
use docent_model::blend::top_n;
use docent_model::metrics::RankingMetrics;
use docent_model::ranker::{BuiltInFeature, FeatureVector, NDCG_CUTOFF, RankingExample};
use docent_scoring::repeat_limit::take_excess_repeats;
use docent_scoring::{ItemEvidence, QueryEvidence};
use serde::{Deserialize, Serialize};

/// The examples from replaying one user.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplayedUser {
    /// The user's cross-validation fold, 0 or 1.
    pub half: u8,
    /// The key of all of the user's examples if the data has no times.
    pub split_key: SplitKey,
    /// The examples from held-out likes. An example without a hit teaches the learned ranker nothing, so it is left
    /// out.
    pub examples: Vec<RankingExample>,
    pub logged: Vec<LoggedExample>,
    /// A sample of the examples and shown lists again, with the candidates' ages and with untrained items. The weights
    /// of freshness are fitted on them.
    pub dated: Vec<RankingExample>,
    /// The replay points that stand for real requests, on which the model is compared with the baselines.
    pub requests: Vec<ReplayedRequest>,
    /// A sample of all kinds of replay points, on which the model terms are calibrated.
    pub samples: Vec<ReplayedRequest>,
    /// A sample of the shown lists, if the version has a rating model.
    pub shown_samples: Vec<ReplayedRequest>,
    /// The request to order the user's held-out likes, which are its hits, and their held-out dislikes.
    pub rated: Option<ReplayedRequest>,
    /// True if the user's events were held out from the time that is the same for everybody.
    pub is_split_at_common_time: bool,
    /// The number of `examples`, plus those without a hit.
    pub replay_point_count: u32,
    /// The NDCG of some channels alone on the user's whole holdout. `None` for a cold-start user.
    pub standalone_ndcg: Option<Vec<f64>>,
    /// The share of the user's whole holdout that was among the candidates. `None` for a cold-start user.
    pub candidate_recall: Option<f64>,
    /// The share of the nearest vectors of all items that the vector channel found. It is measured for a few users.
    pub vector_recall: Option<f64>,
    /// `None` unless the user liked several items that have a location.
    pub travel: Option<TravelSample>,
}

impl ReplayedUser {
    /// Returns the examples whose candidates were retrieved from the catalog.
    pub(super) fn retrieved_examples(&self) -> impl Iterator<Item = &RankingExample> {
        let report_only =
            self.requests.iter().filter(|request| request.is_report_only && !request.example.hits.is_empty());
        self.examples.iter().chain(report_only.map(|request| &request.example))
    }

    /// Returns the examples from held-out likes, followed by those from shown lists.
    pub fn all_examples(&self) -> impl Iterator<Item = &RankingExample> {
        self.examples.iter().chain(self.logged.iter().map(|logged| &logged.example))
    }
}

/// A request that the user could have made, with what is needed to score its list as it would have been served.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplayedRequest {
    /// All candidates, including those without likes. It is empty if none was a hit.
    pub example: RankingExample,
    pub query: QueryEvidence,
    /// One entry for each candidate.
    pub evidence: Vec<ItemEvidence>,
    /// The fingerprint of each candidate's id.
    pub fingerprints: Vec<u64>,
    /// True if the next like was chosen from a shown list. Whatever was fitted on it would predict what was shown.
    pub is_report_only: bool,
    pub is_visit_start: bool,
    pub split_key: SplitKey,
    /// The number of the user's requests that this one stands for.
    pub weight: f32,
    /// The ascending indexes of the candidates that the user's earlier events hide.
    pub hidden: Vec<u32>,
    /// The number of items that the user went on to like for the first time.
    pub discovery_count: u32,
    /// The number of items that the user went on to like again.
    pub repeat_count: u32,
    /// The number of those repeats that are hidden.
    pub hidden_repeat_count: u32,
    /// The NDCG of recent best sellers, which the ranker worker adds if the data is split by time.
    #[serde(skip)]
    pub(crate) best_sellers_ndcg: Option<ByHalfLife<f64>>,
}

impl ReplayedRequest {
    /// Returns the number of the next likes that a list could have.
    pub(super) fn relevant_count(&self) -> u32 {
        (self.discovery_count + self.repeat_count).saturating_sub(self.hidden_repeat_count)
    }

    /// Returns the indexes of the candidates on a page of [`NDCG_CUTOFF`] items under the default rules, best first.
    pub(super) fn page(&self, features: &[FeatureVector], scores: &[f32]) -> Vec<u32> {
        let is_purchase =
            |candidate: u32| features[candidate as usize][BuiltInFeature::RepeatPurchased as usize] != 0.0;
        let mut visible: Vec<(u32, f32)> = (0..).zip(scores.iter().copied()).collect();
        visible.retain(|(candidate, _)| self.hidden.binary_search(candidate).is_err());
        let purchase_count = visible.iter().filter(|(candidate, _)| is_purchase(*candidate)).count();
        let mut ranked = top_n(visible, NDCG_CUTOFF + purchase_count);
        let demoted = take_excess_repeats(&mut ranked, NDCG_CUTOFF, 0, |(candidate, _)| is_purchase(*candidate));
        ranked.iter().chain(&demoted).take(NDCG_CUTOFF).map(|(candidate, _)| *candidate).collect()
    }

    /// Returns the NDCG of that [page](Self::page).
    pub(super) fn page_ndcg(&self, features: &[FeatureVector], scores: &[f32]) -> f64 {
        let hits = self.page(features, scores).into_iter().map(|candidate| self.example.is_hit(candidate));
        RankingMetrics::from_hits(hits, self.relevant_count() as usize, NDCG_CUTOFF).ndcg
    }
}

/// A shown list with a click. Its candidates are the items that were shown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedExample {
    pub example: RankingExample,
    /// The position of each candidate, from 1.
    pub positions: Vec<u32>,
}
