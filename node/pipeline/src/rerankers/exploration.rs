//! Exploration: with probability epsilon, gives a position to a random item (epsilon-greedy). The item is one of the
//! best candidates, or one of the items without likes, which no ranking would bring near the top.
//!
//! Every choice reports its probability, which off-policy evaluation needs. The probability would be wrong if another
//! re-ranker changed the choice afterwards, so this one must be the last in the list.

use super::{OpenPosition, RerankOptions, RerankPool, RerankRequirements, Reranker};
use docent_placement::hash::fingerprint;
use docent_rules::page::Choice;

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
        // The items without likes get the same chance as a ranked candidate each, but at most half of all draws
        // together. In a large catalog they would otherwise crowd out the candidates.
        let ranked_count = position.explorable.len() as f32;
        let sampled_weight = position.sampled_population.min(ranked_count);
        let sampled_share = self.epsilon * sampled_weight / (sampled_weight + ranked_count);

        // The low 32 bits decide where the candidate comes from, and the high 32 bits pick it.
        let random_bits = fingerprint(&format!("{} {}", pool.seed, position.items_above.len()));
        let uniform = f64::from(random_bits as u32) / 2f64.powi(32);
        let pick = (random_bits >> 32) as usize;
        if uniform < f64::from(sampled_share) {
            // The probability covers the drawing of the sample too.
            let probability = Some(sampled_share / position.sampled_population);
            return Choice { candidate: position.sampled[pick % position.sampled.len()], probability };
        }
        let candidate = if uniform < f64::from(self.epsilon) {
            position.explorable[pick % position.explorable.len()]
        } else {
            greedy.candidate
        };

        let greedy_probability = if candidate == greedy.candidate { 1.0 - self.epsilon } else { 0.0 };
        let random_probability = (self.epsilon - sampled_share) / ranked_count;
        Choice { candidate, probability: Some(greedy_probability + random_probability) }
    }
}
