//! Exploration: with probability epsilon, gives a position to a uniformly random eligible candidate (epsilon-greedy).
//!
//! Every choice reports its probability, which off-policy evaluation needs. The probability would be wrong if another
//! re-ranker changed the choice afterwards, so this one must be the last in the list.

use super::{OpenPosition, RerankOptions, RerankPool, RerankRequirements, Reranker};
use docent_placement::hash::fingerprint;
use docent_steering::page::Choice;

pub(super) struct Exploration {
    epsilon: f32,
}

fn epsilon(options: RerankOptions<'_>) -> f32 {
    options.strength(|rules| rules.exploration)
}

impl Reranker for Exploration {
    fn is_enabled(options: RerankOptions<'_>) -> bool {
        epsilon(options) > 0.0
    }

    fn requirements(_options: RerankOptions<'_>) -> RerankRequirements {
        RerankRequirements { is_randomized: true, ..RerankRequirements::default() }
    }

    fn new(pool: &RerankPool<'_>) -> Exploration {
        Exploration { epsilon: epsilon(pool.options) }
    }

    fn choose(&mut self, pool: &RerankPool<'_>, position: OpenPosition<'_>, greedy: Choice) -> Choice {
        // The low 32 bits decide whether to explore, and the high 32 bits pick the candidate.
        let random_bits = fingerprint(&format!("{} {}", pool.seed, position.items_above.len()));
        let should_explore = f64::from(random_bits as u32) < f64::from(self.epsilon) * 2f64.powi(32);
        let eligible_count = position.eligible.len();
        let candidate = if should_explore {
            position.eligible[(random_bits >> 32) as usize % eligible_count]
        } else {
            greedy.candidate
        };

        let greedy_probability = if candidate == greedy.candidate { 1.0 - self.epsilon } else { 0.0 };
        let random_probability = self.epsilon / eligible_count as f32;
        Choice { candidate, probability: Some(greedy_probability + random_probability) }
    }
}
