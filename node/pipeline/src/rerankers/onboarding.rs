//! Onboarding: chooses items to ask a new user about, so that they represent as much of the popular catalog as
//! possible. This is greedy facility location (Nemhauser, Wolsey and Fisher 1978).
//!
//! The candidates' scores must be their popularity. This re-ranker replaces the scores of those before it in the list.

use super::diversity::Diversity;
use super::serendipity::Serendipity;
use super::{OpenPosition, RerankOptions, RerankPool, RerankRequirements, Reranker};
use crate::similarity::{MaxSimilarity, dot};

/// The number of most popular items that the questions are to represent.
const REPRESENTED_ITEM_COUNT: usize = 100;
/// The exponent of an item's own popularity in its score as an onboarding question. Popular items are preferred because
/// users cannot rate an item that they do not know.
const POPULARITY_EXPONENT: f32 = 0.25;
/// The minimum popularity of a candidate. It is above 0, so that a catalog without any likes still gets varied
/// questions.
const MIN_POPULARITY: f32 = 1e-6;

pub(super) struct Onboarding {
    popularity: Vec<f32>,
    /// Each candidate's popularity to the power of [`POPULARITY_EXPONENT`].
    recognizability: Vec<f32>,
    /// `cosines[i][j]` is the cosine similarity of candidates `i` and `j`, where `j` ranges over the most popular
    /// candidates, which the questions should represent.
    cosines: Vec<Vec<f32>>,
    /// How well each item is represented by the questions that were answered or are on the page.
    representation: MaxSimilarity,
}

impl Onboarding {
    /// Returns by how much asking about `candidate` would improve the items' representation, weighted by popularity.
    fn marginal_gain(&self, candidate: usize) -> f32 {
        let improvements = self.cosines[candidate]
            .iter()
            .zip(self.representation.by_candidate())
            .map(|(cosine, best_so_far)| (cosine - best_so_far).max(0.0));
        improvements.zip(&self.popularity).map(|(improvement, popularity)| improvement * popularity).sum()
    }
}

impl Reranker for Onboarding {
    fn is_enabled(options: RerankOptions<'_>) -> bool {
        options.is_onboarding
    }

    fn requirements(options: RerankOptions<'_>) -> RerankRequirements {
        let overrides_others = Diversity::is_enabled(options) || Serendipity::is_enabled(options);
        RerankRequirements {
            needs_similarity: true,
            needs_history: true,
            min_pool_size: REPRESENTED_ITEM_COUNT,
            warning: overrides_others.then_some("diversity and serendipity have no effect on onboarding"),
            ..RerankRequirements::default()
        }
    }

    fn new(pool: &RerankPool<'_>) -> Onboarding {
        let mut representation = MaxSimilarity::new(pool.candidates.len());
        for answered_id in pool.history {
            if pool.similarity.has_vector(answered_id) {
                representation.include(&pool.vectors, pool.similarity.vector(answered_id));
            }
        }

        let popularity: Vec<f32> =
            pool.candidates.iter().map(|candidate| candidate.score.max(MIN_POPULARITY)).collect();
        let recognizability = popularity.iter().map(|popularity| popularity.powf(POPULARITY_EXPONENT)).collect();
        let represented = &pool.vectors[..pool.vectors.len().min(REPRESENTED_ITEM_COUNT)];
        let cosines =
            pool.vectors.iter().map(|vector| represented.iter().map(|other| dot(vector, other)).collect()).collect();
        Onboarding { popularity, recognizability, cosines, representation }
    }

    fn rescore(&mut self, pool: &RerankPool<'_>, position: OpenPosition<'_>, scores: &mut [f32]) {
        self.representation.include_page(&pool.vectors, pool.similarity, position.items_above);
        for (score, candidate) in scores.iter_mut().zip(position.eligible) {
            *score = self.recognizability[*candidate] * self.marginal_gain(*candidate);
        }
    }
}
