//! The examples on which rankers are fitted. They contain no user or item ids, so they may leave their worker.

use docent_model::ranker::RankingExample;
use serde::{Deserialize, Serialize};

/// The examples from replaying one user.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplayedUser {
    /// The user's cross-validation fold, 0 or 1.
    pub half: u8,
    /// The examples from held-out likes. Each hit carries its position (from 1) until the learned ranker converts that
    /// to a weight. An example without a hit teaches that ranker nothing, so it is left out.
    pub examples: Vec<RankingExample>,
    pub logged: Vec<LoggedExample>,
    /// True if the user contributes only stored recommendations, and no held-out like was replayed.
    pub is_logged_only: bool,
    /// The number of replayed examples, including those without a hit.
    pub replay_point_count: u32,
    /// The NDCG of some channels alone on the user's whole holdout. `None` for a cold-start user.
    pub standalone_ndcg: Option<Vec<f64>>,
    /// The share of the user's whole holdout that was among the candidates. `None` for a cold-start user.
    pub candidate_recall: Option<f64>,
    /// The share of the nearest vectors of all items that the vector channel found. It is measured for a few users.
    pub vector_recall: Option<f64>,
}

impl ReplayedUser {
    /// Returns the examples from held-out likes, followed by those from stored recommendations.
    pub fn all_examples(&self) -> impl Iterator<Item = &RankingExample> {
        self.examples.iter().chain(self.logged.iter().map(|logged| &logged.example))
    }
}

/// A stored recommendation with a click. Its candidates are the items that were shown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoggedExample {
    pub example: RankingExample,
    /// The position of each candidate, from 1.
    pub positions: Vec<u32>,
}
