//! The choice for each position of a page, from a pool of the best candidates (decision 0048).
//!
//! Diversity is maximal marginal relevance (Carbonell and Goldstein, SIGIR 1998), and serendipity is a second penalty in
//! it. Exploration is epsilon-greedy. Onboarding is greedy facility location (Nemhauser, Wolsey and Fisher 1978).

use crate::similarity::{ItemSimilarity, dot};
use docent_placement::hash::fingerprint;
use docent_types::ItemId;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::RecommendedItem;
use docent_types::rules::BusinessRules;

/// A penalty's share against relevance when its dial is at 1. Beyond it, lists hardly change any more.
const MAX_PENALTY_FRACTION: f32 = 0.7;
/// The most popular items, which onboarding's questions are to stand for.
const REPRESENTED_ITEM_COUNT: usize = 100;
/// Exponent of a question's own popularity: nobody can answer about an item that they do not know.
const POPULARITY_EXPONENT: f32 = 0.25;
/// Above 0, so that a catalogue without likes still gets questions of different kinds.
const MIN_POPULARITY: f32 = 1e-6;

/// Each from 0 (off) to 1; see [`BusinessRules`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RerankOptions {
    pub diversity: f32,
    pub exploration: f32,
    pub serendipity: f32,
}

impl RerankOptions {
    pub(crate) fn new(query: &BusinessRules, scenario: &BusinessRules) -> RerankOptions {
        let dial = |of: fn(&BusinessRules) -> Option<f64>| of(query).or(of(scenario)).unwrap_or(0.0) as f32;
        RerankOptions {
            diversity: dial(|steering| steering.diversity),
            exploration: dial(|steering| steering.exploration),
            serendipity: dial(|steering| steering.serendipity),
        }
    }

    /// Names of the dials above 0.
    pub fn enabled_names(self) -> impl Iterator<Item = &'static str> {
        let all = [("diversity", self.diversity), ("exploration", self.exploration), ("serendipity", self.serendipity)];
        all.into_iter().filter(|(_, value)| *value > 0.0).map(|(name, _)| name)
    }
}

/// The purpose of a page that is not simply the top of a ranking.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RerankGoal {
    Diversify(RerankOptions),
    /// The pool's scores must be popularity.
    Onboarding {
        exploration: f32,
    },
}

impl RerankGoal {
    /// Candidates to retrieve for so many positions.
    pub fn pool_size(self, positions: usize) -> u32 {
        let least = if matches!(self, RerankGoal::Diversify(_)) { 50 } else { REPRESENTED_ITEM_COUNT };
        ((5 * positions).clamp(least, positions + 200) as u32).min(MAX_RESPONSE_ITEMS)
    }
}

/// Chooses position by position. Candidates are named by their index in the pool.
#[derive(Debug)]
pub struct Reranker<'a> {
    similarity: &'a ItemSimilarity,
    vectors: Vec<&'a [f32]>,
    /// Candidates before the back-fill.
    ranked_count: usize,
    /// The part of each candidate's value that does not depend on the page.
    base_scores: Vec<f32>,
    /// Each candidate's highest cosine to an item of the page, at least 0.
    max_page_similarity: Vec<f32>,
    /// Items of the page that `nearest` includes.
    compared_count: usize,
    objective: RerankObjective,
    exploration: f32,
    seed: u64,
}

#[derive(Debug)]
enum RerankObjective {
    /// Merit, less `weight` times the likeness to the page.
    MarginalRelevance { weight: f32 },
    /// Merit, times the popularity that a candidate represents better than the page does.
    FacilityLocation { popularity: Vec<f32>, cosines: Vec<Vec<f32>> },
}

impl<'a> Reranker<'a> {
    /// `pool` is ordered best first, and back-fill begins at `ranked`. `familiar` are items of the history.
    pub fn new(
        goal: RerankGoal,
        pool: &[RecommendedItem],
        ranked: usize,
        space: &'a ItemSimilarity,
        familiar: &[ItemId],
        seed: u64,
    ) -> Reranker<'a> {
        let vectors: Vec<&[f32]> = pool.iter().map(|one| space.vector(&one.item_id)).collect();
        let mut nearest = vec![0.0; pool.len()];
        let (merit, rule, exploration) = match goal {
            RerankGoal::Diversify(dials) => {
                // By rank, because scores have another scale and shape in every family, and may be negative.
                let relevance = |rank: usize| 1.0 - (rank as f32).ln_1p() / (pool.len() as f32).ln_1p();
                let merit =
                    |(rank, obvious): (usize, f32)| relevance(rank) - penalty_weight(dials.serendipity) * obvious;
                let merit = obviousness(pool, space, familiar).into_iter().enumerate().map(merit).collect();
                (
                    merit,
                    RerankObjective::MarginalRelevance { weight: penalty_weight(dials.diversity) },
                    dials.exploration,
                )
            }
            RerankGoal::Onboarding { exploration } => {
                for answered in familiar.iter().filter(|id| space.has_vector(id)) {
                    update_max_similarity(&mut nearest, &vectors, space.vector(answered));
                }
                let popularity: Vec<f32> = pool.iter().map(|one| one.score.max(MIN_POPULARITY)).collect();
                let merit = popularity.iter().map(|people| people.powf(POPULARITY_EXPONENT)).collect();
                let to_top =
                    |from: &&[f32]| vectors.iter().take(REPRESENTED_ITEM_COUNT).map(|to| dot(from, to)).collect();
                (
                    merit,
                    RerankObjective::FacilityLocation { popularity, cosines: vectors.iter().map(to_top).collect() },
                    exploration,
                )
            }
        };
        Reranker {
            similarity: space,
            vectors,
            ranked_count: ranked,
            base_scores: merit,
            max_page_similarity: nearest,
            compared_count: 0,
            objective: rule,
            exploration,
            seed,
        }
    }

    /// One of `open`, which ascends, for the position after `page`. With exploration, also the probability of that choice.
    pub(crate) fn choose_next(&mut self, page: &[RecommendedItem], open: &[usize]) -> Option<(usize, Option<f32>)> {
        for above in &page[std::mem::replace(&mut self.compared_count, page.len())..] {
            update_max_similarity(&mut self.max_page_similarity, &self.vectors, self.similarity.vector(&above.item_id));
        }
        let open = match open.partition_point(|at| *at < self.ranked_count) {
            0 => open,
            ranked => &open[..ranked],
        };
        let valued = open.iter().copied().zip(self.marginal_scores(open));
        let (best, _) = valued.reduce(|best, next| if next.1 > best.1 { next } else { best })?;
        if self.exploration == 0.0 {
            return Some((best, None));
        }
        let bits = fingerprint(&format!("{} {}", self.seed, page.len()));
        let is_drawn = f64::from(bits as u32) < f64::from(self.exploration) * 2f64.powi(32);
        let chosen = if is_drawn { open[(bits >> 32) as usize % open.len()] } else { best };
        let undrawn = if chosen == best { 1.0 - self.exploration } else { 0.0 };
        Some((chosen, Some(undrawn + self.exploration / open.len() as f32)))
    }

    fn marginal_scores(&self, open: &[usize]) -> Vec<f32> {
        match &self.objective {
            RerankObjective::MarginalRelevance { weight } => {
                let likeness = min_max_normalize(open.iter().map(|at| self.max_page_similarity[*at]).collect());
                open.iter().zip(likeness).map(|(at, likeness)| self.base_scores[*at] - weight * likeness).collect()
            }
            RerankObjective::FacilityLocation { popularity, cosines } => {
                let gain = |at: usize| {
                    let closer =
                        cosines[at].iter().zip(&self.max_page_similarity).map(|(own, page)| (own - page).max(0.0));
                    closer.zip(popularity).map(|(closer, people)| closer * people).sum::<f32>()
                };
                open.iter().map(|at| self.base_scores[*at] * gain(*at)).collect()
            }
        }
    }
}

/// The weight of a dial's penalty, where relevance has 1.
fn penalty_weight(dial: f32) -> f32 {
    let share = MAX_PENALTY_FRACTION * dial;
    share / (1.0 - share)
}

/// Raises each of `nearest` to its vector's cosine to `other`.
fn update_max_similarity(nearest: &mut [f32], vectors: &[&[f32]], other: &[f32]) {
    nearest.iter_mut().zip(vectors).for_each(|(nearest, vector)| *nearest = nearest.max(dot(vector, other)));
}

/// The ease of finding each candidate without help, 0 to 1: likeness to the history and popularity, in equal parts.
fn obviousness(pool: &[RecommendedItem], space: &ItemSimilarity, familiar: &[ItemId]) -> Vec<f32> {
    let (centre, ids) = (space.centroid(familiar), pool.iter().map(|one| &one.item_id));
    let likeness = min_max_normalize(ids.clone().map(|id| dot(space.vector(id), &centre)).collect());
    min_max_normalize(
        likeness
            .into_iter()
            .zip(min_max_normalize(space.log_popularity(ids)))
            .map(|(likeness, fame)| likeness + fame)
            .collect(),
    )
}

/// Maps the lowest value to 0 and the highest to 1, without blowing up rounding errors.
fn min_max_normalize(values: Vec<f32>) -> Vec<f32> {
    let (low, high) =
        values.iter().fold((f32::MAX, f32::MIN), |(low, high), value| (low.min(*value), high.max(*value)));
    values.into_iter().map(|value| (value - low) / (high - low).max(0.01)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::PageCursor;
    use crate::field::FieldOperand;
    use crate::page::{FillProgress, PageBuilder};
    use docent_types::item::Item;
    use docent_types::query::ItemSource;
    use docent_types::rules::Cap;
    use std::collections::BTreeMap;

    fn id(rank: usize) -> ItemId {
        ItemId::new(rank.to_string()).unwrap()
    }

    /// A pool with a letter for each item's category.
    fn pool(kinds: &str) -> (Vec<RecommendedItem>, ItemSimilarity) {
        let candidate = |(rank, kind): (usize, char)| RecommendedItem {
            item_id: id(rank),
            score: 100.0 - rank as f32,
            source: ItemSource::Model,
            item: Some(Item { categories: vec![kind.into()], ..Item::stub(id(rank)) }),
            reasons: Vec::new(),
            probability: None,
        };
        let pool: Vec<_> = kinds.chars().enumerate().map(candidate).collect();
        let space = ItemSimilarity::default().with_category_vectors(pool.iter().flat_map(|one| &one.item));
        (pool, space)
    }

    fn three(chooser: Reranker<'_>, pool: &[RecommendedItem], caps: &[(FieldOperand, Cap)]) -> (Vec<usize>, f32) {
        let mut page = PageBuilder::new(3, PageCursor::default(), caps, BTreeMap::new());
        assert_eq!(page.fill_with_reranker(chooser, pool), FillProgress::Full);
        let ranks = page.items().iter().map(|one| one.item_id.as_str().parse().unwrap()).collect();
        (ranks, page.items().iter().flat_map(|one| one.probability).product())
    }

    #[test]
    fn more_diversity_reaches_deeper_but_not_into_the_back_fill() {
        let (pool, space) = pool("aaabaaaaac");
        for (diversity, ranked, wanted) in [
            (0.0, 10, [0, 1, 2]),
            (0.25, 10, [0, 1, 3]),
            (0.5, 10, [0, 3, 1]),
            (1.0, 10, [0, 3, 9]),
            (1.0, 9, [0, 3, 1]),
        ] {
            let goal = RerankGoal::Diversify(RerankOptions { diversity, ..RerankOptions::default() });
            assert_eq!(three(Reranker::new(goal, &pool, ranked, &space, &[], 0), &pool, &[]).0, wanted, "{diversity}");
        }
    }

    #[test]
    fn serendipity_avoids_both_the_familiar_and_the_popular() {
        let (pool, _) = pool("aabbbb");
        let events = (0..).map(id).zip([9, 9, 900, 9, 9, 9]).collect();
        let space = ItemSimilarity::new([], events).with_category_vectors(pool.iter().flat_map(|one| &one.item));
        let goal = RerankGoal::Diversify(RerankOptions { serendipity: 1.0, ..RerankOptions::default() });
        assert_eq!(three(Reranker::new(goal, &pool, 6, &space, &[id(0)], 0), &pool, &[]).0, [3, 4, 5]);
    }

    #[test]
    fn onboarding_asks_about_the_largest_tastes_that_are_still_unknown() {
        let (pool, space) = pool("abbbbcccdd");
        let goal = RerankGoal::Onboarding { exploration: 0.0 };
        let asked = |space: &ItemSimilarity, answered: &[ItemId]| {
            three(Reranker::new(goal, &pool, 10, space, answered, 0), &pool, &[]).0
        };
        assert_eq!(asked(&space, &[]), [1, 5, 8]);
        assert_eq!(asked(&space, &[id(2)]), [5, 8, 0]);
        assert_eq!(asked(&ItemSimilarity::default(), &[]), [0, 1, 2]);
    }

    #[test]
    fn pages_come_as_often_as_the_product_of_their_probabilities_says_also_under_a_cap() {
        const DRAWS: u64 = 20_000;
        let (pool, space) = pool("aabbc");
        let goal = RerankGoal::Diversify(RerankOptions { exploration: 0.6, diversity: 0.5, serendipity: 0.0 });
        let cap = Cap { by: "category".into(), max: 1, within: Some(2) };
        for (caps, possible) in [(vec![], 60), (vec![(FieldOperand::from_name("category", &BTreeMap::new()), cap)], 48)]
        {
            let mut pages: BTreeMap<Vec<usize>, (f32, f32)> = BTreeMap::new();
            for seed in 0..DRAWS {
                let (page, probability) = three(Reranker::new(goal, &pool, 5, &space, &[], seed), &pool, &caps);
                pages.entry(page).or_insert((probability, 0.0)).1 += 1.0;
            }
            assert_eq!(pages.len(), possible);
            assert!((pages.values().map(|(probability, _)| probability).sum::<f32>() - 1.0).abs() < 1e-4);
            for (page, (probability, count)) in pages {
                let expected = probability * DRAWS as f32;
                assert!((count - expected).abs() < 5.0 * expected.sqrt(), "{page:?}: {count}, not {expected}");
            }
        }
    }
}
