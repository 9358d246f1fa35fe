//! Serendipity: penalizes obvious candidates, which the user would probably find without help because they resemble the
//! history or are popular.

use super::{OpenPosition, RerankOptions, RerankPool, RerankRequirements, Reranker, min_max_normalize, penalty_weight};
use crate::page::item_ids;
use crate::similarity::dot;

pub(super) struct Serendipity {
    weight: f32,
    /// How obvious each candidate is, from 0 to 1. Similarity to the history and popularity count equally.
    obviousness: Vec<f32>,
}

fn strength(options: RerankOptions<'_>) -> f32 {
    options.strength(|rules| rules.serendipity)
}

impl Reranker for Serendipity {
    fn is_enabled(options: RerankOptions<'_>) -> bool {
        strength(options) > 0.0
    }

    fn requirements(_options: RerankOptions<'_>) -> RerankRequirements {
        RerankRequirements { needs_similarity: true, needs_history: true, ..RerankRequirements::default() }
    }

    fn new(pool: &RerankPool<'_>) -> Serendipity {
        let history_centroid = pool.similarity.centroid(pool.history);
        let familiarity = min_max_normalize(pool.vectors.iter().map(|vector| dot(vector, &history_centroid)).collect());
        let popularity = min_max_normalize(pool.similarity.log_popularity(item_ids(pool.candidates)));
        let sums = familiarity.into_iter().zip(popularity).map(|(familiarity, popularity)| familiarity + popularity);
        Serendipity { weight: penalty_weight(strength(pool.options)), obviousness: min_max_normalize(sums.collect()) }
    }

    fn rescore(&mut self, _pool: &RerankPool<'_>, position: OpenPosition<'_>, scores: &mut [f32]) {
        for (score, candidate) in scores.iter_mut().zip(position.eligible) {
            *score -= self.weight * self.obviousness[*candidate];
        }
    }
}
