//! Near-duplicates: at full `diversity`, demotes candidates that are almost identical to an item higher on the page,
//! such as another edition of the same book. Diversity's own penalty is relative to the other candidates, so a
//! duplicate with a good rank can outweigh it.

use super::{OpenPosition, RerankOptions, RerankPool, RerankRequirements, Reranker};
use crate::similarity::MaxSimilarity;

/// The cosine similarity from which two items count as duplicates.
const DUPLICATE_SIMILARITY: f32 = 0.99;
/// The penalty for a duplicate. It equals the whole range of relevance, so that no rank makes up for it.
const DUPLICATE_PENALTY: f32 = 1.0;

pub(super) struct NearDuplicates {
    similarity_to_page: MaxSimilarity,
}

impl Reranker for NearDuplicates {
    fn is_enabled(options: RerankOptions<'_>) -> bool {
        !options.is_onboarding && options.strength(|rules| rules.diversity) >= 1.0
    }

    fn requirements(_options: RerankOptions<'_>) -> RerankRequirements {
        RerankRequirements { needs_similarity: true, ..RerankRequirements::default() }
    }

    fn new(pool: &RerankPool<'_>) -> NearDuplicates {
        NearDuplicates { similarity_to_page: MaxSimilarity::new(pool.candidates.len()) }
    }

    fn rescore(&mut self, pool: &RerankPool<'_>, position: OpenPosition<'_>, scores: &mut [f32]) {
        self.similarity_to_page.include_page(&pool.vectors, pool.similarity, position.items_above);
        let similarities = self.similarity_to_page.by_candidate();
        for (score, candidate) in scores.iter_mut().zip(position.eligible) {
            if similarities[*candidate] >= DUPLICATE_SIMILARITY {
                *score -= DUPLICATE_PENALTY;
            }
        }
    }
}
