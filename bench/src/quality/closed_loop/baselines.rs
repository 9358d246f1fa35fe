//! The policies with which Docent is compared.

use super::random::SeededSampler;
use super::simulation::{FeedPolicy, ITEM_COUNT, LIST_LENGTH, SimulatedImpression, best_items, catalog_size};
use super::world::SimulatedWorld;
use anyhow::Result;
use std::collections::BTreeSet;

const ITEM_PRIOR: ClickRatio = ClickRatio { clicks: 3.0, expected_clicks: 3.0 };
const CATEGORY_PRIOR: ClickRatio = ClickRatio { clicks: 1.0, expected_clicks: 1.0 };
/// A user's rate for a category is sampled as if it rested on this many times the evidence, which halves its spread.
const CATEGORY_CONCENTRATION: f64 = 4.0;

/// Knows every user's taste. It is no upper bound for the last days, by which it has used up a user's best items.
pub(super) struct OraclePolicy<'a>(pub(super) &'a SimulatedWorld);

impl FeedPolicy for OraclePolicy<'_> {
    fn recommend(&mut self, day: usize, user: usize, clicked: &BTreeSet<usize>) -> Result<Vec<usize>> {
        Ok(best_items(&self.0.attraction[user][..catalog_size(day)], clicked))
    }
}

/// The Gamma posterior of clicks over expected clicks.
#[derive(Clone, Copy)]
struct ClickRatio {
    clicks: f64,
    expected_clicks: f64,
}

impl ClickRatio {
    fn mean(self) -> f64 {
        self.clicks / self.expected_clicks
    }

    fn sample(self, concentration: f64, sampler: &mut SeededSampler) -> f64 {
        sampler.gamma(concentration * self.clicks) / (concentration * self.expected_clicks)
    }

    fn observe(&mut self, is_clicked: bool, expected_clicks: f64) {
        self.clicks += f64::from(is_clicked);
        self.expected_clicks += expected_clicks;
    }
}

/// Thompson sampling (Chapelle and Li 2011) on the product of an item's rate and the user's rate for its category.
pub(super) struct ClickRatePolicy<'a> {
    categories: &'a [usize],
    sampler: SeededSampler,
    /// The click rate of each position on the first day.
    position_rates: [f64; LIST_LENGTH],
    item_ratios: Vec<ClickRatio>,
    /// By user and category.
    category_ratios: Vec<Vec<ClickRatio>>,
}

impl<'a> ClickRatePolicy<'a> {
    pub(super) fn new(world: &'a SimulatedWorld, seed: u64) -> ClickRatePolicy<'a> {
        let category_count = world.categories.iter().max().map_or(0, |last| last + 1);
        ClickRatePolicy {
            categories: &world.categories,
            sampler: SeededSampler::new("click rates", seed),
            position_rates: [0.0; LIST_LENGTH],
            item_ratios: vec![ITEM_PRIOR; ITEM_COUNT],
            category_ratios: vec![vec![CATEGORY_PRIOR; category_count]; world.user_count()],
        }
    }
}

impl FeedPolicy for ClickRatePolicy<'_> {
    fn recommend(&mut self, day: usize, user: usize, clicked: &BTreeSet<usize>) -> Result<Vec<usize>> {
        let mut category_rates = Vec::new();
        for ratio in &self.category_ratios[user] {
            category_rates.push(ratio.sample(CATEGORY_CONCENTRATION, &mut self.sampler));
        }
        let mut scores = Vec::new();
        for (ratio, category) in self.item_ratios[..catalog_size(day)].iter().zip(self.categories) {
            scores.push(ratio.sample(1.0, &mut self.sampler) * category_rates[*category]);
        }
        Ok(best_items(&scores, clicked))
    }

    fn end_day(&mut self, day: usize, impressions: &[SimulatedImpression]) -> Result<()> {
        if day == 0 {
            let list_count = (impressions.len() / LIST_LENGTH) as f64;
            for click in impressions.iter().filter(|impression| impression.is_clicked) {
                self.position_rates[click.position - 1] += 1.0 / list_count;
            }
        }
        // Each factor is judged against the other one as it was in the morning, so the order of visits does not matter.
        let old_item_ratios = self.item_ratios.clone();
        let old_category_ratios = self.category_ratios.clone();
        for &SimulatedImpression { user, item, position, is_clicked, .. } in impressions {
            let category = self.categories[item];
            let position_rate = self.position_rates[position - 1];
            self.item_ratios[item].observe(is_clicked, position_rate * old_category_ratios[user][category].mean());
            self.category_ratios[user][category].observe(is_clicked, position_rate * old_item_ratios[item].mean());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quality::closed_loop::simulation::simulate;
    use crate::quality::closed_loop::world::WorldKind;

    /// A weakened baseline would let every ratio pass.
    #[test]
    fn the_click_rate_baseline_triples_the_editors_clicks_and_shows_later_arrivals() {
        let world = SimulatedWorld::new(WorldKind::Invented, 1).unwrap();
        let outcome = simulate(&world, 1, &mut ClickRatePolicy::new(&world, 1)).unwrap();
        let by_day = &outcome.clicks_per_list_by_day;
        assert!(outcome.clicks_per_list > 3.0 * by_day[0], "{by_day:?}");
        assert!(outcome.later_arrival_share > 0.15, "{}", outcome.later_arrival_share);
    }
}
