//! The examples on which rankers are fitted. They contain no user or item ids, so they may leave their worker.

use super::{SplitKey, TravelSample};
use docent_model::ranker::RankingExample;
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
    /// The examples whose next like was chosen from a shown list. A ranker that was fitted or selected on them would
    /// predict what was shown.
    pub report_only: Vec<RankingExample>,
    /// A sample of the examples and shown lists again, with the candidates' ages and with untrained items. The weights
    /// of freshness are fitted on them.
    pub dated: Vec<RankingExample>,
    /// The replay points that stand for real requests, on which the model is compared with the baselines.
    pub requests: Vec<ReplayedRequest>,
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
    /// Returns the examples from held-out likes, followed by those from shown lists.
    pub fn all_examples(&self) -> impl Iterator<Item = &RankingExample> {
        self.examples.iter().chain(self.logged.iter().map(|logged| &logged.example))
    }
}

/// A request that the user could have made, with what is needed to score its list as it would have been served.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplayedRequest {
    /// An index into [`ReplayedUser::examples`], or `None` if no candidate was a hit.
    pub example: Option<u32>,
    /// True if `example` is an index into [`ReplayedUser::report_only`] instead.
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
}

/// A shown list with a click. Its candidates are the items that were shown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedExample {
    pub example: RankingExample,
    /// The position of each candidate, from 1.
    pub positions: Vec<u32>,
}
