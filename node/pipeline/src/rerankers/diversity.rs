//! Diversity: penalizes candidates that resemble an item higher on the page. This is maximal marginal relevance
//! (Carbonell and Goldstein, SIGIR 1998).

use super::{OpenPosition, RerankOptions, RerankPool, RerankRequirements, Reranker, min_max_normalize, penalty_weight};
use crate::similarity::MaxSimilarity;

pub(super) struct Diversity {
    weight: f32,
    similarity_to_page: MaxSimilarity,
}

fn strength(options: RerankOptions<'_>) -> f32 {
    options.strength(|rules| rules.diversity)
}

impl Reranker for Diversity {
    fn is_enabled(options: RerankOptions<'_>) -> bool {
        strength(options) > 0.0
    }

    fn requirements(_options: RerankOptions<'_>) -> RerankRequirements {
        RerankRequirements { needs_similarity: true, ..RerankRequirements::default() }
    }

    fn new(pool: &RerankPool<'_>) -> Diversity {
        Diversity {
            weight: penalty_weight(strength(pool.options)),
            similarity_to_page: MaxSimilarity::new(pool.candidates.len()),
        }
    }

    fn rescore(&mut self, pool: &RerankPool<'_>, position: OpenPosition<'_>, scores: &mut [f32]) {
        self.similarity_to_page.include_page(&pool.vectors, pool.similarity, position.items_above);
        let similarities = self.similarity_to_page.by_candidate();
        let penalties = min_max_normalize(position.eligible.iter().map(|candidate| similarities[*candidate]).collect());
        for (score, penalty) in scores.iter_mut().zip(penalties) {
            *score -= self.weight * penalty;
        }
    }
}
