//! Plays the days of a feed whose visitors can click only on what a policy shows them.

use super::random::SeededSampler;
use super::world::SimulatedWorld;
use anyhow::Result;
use std::collections::BTreeSet;

pub(super) const DAYS: usize = 15;
/// On the first days an editor chooses the lists, without regard to what users like.
pub(super) const EDITOR_DAYS: usize = 3;
pub(super) const LIST_LENGTH: usize = 10;
pub(super) const ITEM_COUNT: usize = catalog_size(DAYS);
/// Only this many of the last days count for the result.
const SCORED_DAYS: usize = 4;
const INITIAL_ITEMS: usize = 600;
const ARRIVALS_PER_DAY: usize = 20;

/// Returns the number of items that have arrived by the morning of a day. Days are counted from 0.
pub(super) const fn catalog_size(day: usize) -> usize {
    INITIAL_ITEMS + ARRIVALS_PER_DAY * day
}

/// One item in one user's list.
pub(super) struct SimulatedImpression {
    pub(super) user: usize,
    /// The number of earlier visits on the same day.
    pub(super) visit: usize,
    pub(super) item: usize,
    /// Counted from 1.
    pub(super) position: usize,
    pub(super) is_clicked: bool,
}

/// Chooses lists, and learns from them at the end of each day.
pub(super) trait FeedPolicy {
    fn start_day(&mut self, _day: usize) -> Result<()> {
        Ok(())
    }

    /// Returns a user's list. The user will not click again on the items in `clicked`.
    fn recommend(&mut self, day: usize, user: usize, clicked: &BTreeSet<usize>) -> Result<Vec<usize>>;

    fn end_day(&mut self, _day: usize, _impressions: &[SimulatedImpression]) -> Result<()> {
        Ok(())
    }
}

/// What a policy achieved on the scored days.
pub(super) struct FeedOutcome {
    /// The expected number of clicks, which is less noisy than the number that was drawn.
    pub(super) clicks_per_list: f64,
    /// The same for every day, including those that are not scored.
    pub(super) clicks_per_list_by_day: Vec<f64>,
    pub(super) distinct_items: usize,
    /// The share of places that went to items that arrived after the first day.
    pub(super) later_arrival_share: f64,
}

/// Runs a policy. For one seed, all policies get the same visitors and start from the same log of the editor's days.
pub(super) fn simulate(world: &SimulatedWorld, seed: u64, policy: &mut dyn FeedPolicy) -> Result<FeedOutcome> {
    let mut visit_sampler = SeededSampler::new("visits", seed);
    let mut click_sampler = SeededSampler::new("clicks", seed);
    let visits_per_day = world.user_count() * 2 / 3;
    let mut clicked_by_user = vec![BTreeSet::<usize>::new(); world.user_count()];
    let mut clicks_per_list_by_day: Vec<f64> = Vec::new();
    let mut scored_items: Vec<usize> = Vec::new();
    for day in 0..DAYS {
        policy.start_day(day)?;
        let mut impressions = Vec::new();
        let mut expected_clicks = 0.0;
        let visitors = visit_sampler.distinct_below(world.user_count(), visits_per_day);
        for (visit, user) in visitors.into_iter().enumerate() {
            let clicked = &mut clicked_by_user[user];
            let list = if day < EDITOR_DAYS {
                editor_list(&mut visit_sampler)
            } else {
                policy.recommend(day, user, clicked)?
            };
            for (position, item) in (1_usize..).zip(list) {
                let examination = 1.0 / (position as f64).sqrt();
                let probability =
                    if clicked.contains(&item) { 0.0 } else { examination * world.attraction[user][item] };
                expected_clicks += probability;
                let is_clicked = click_sampler.uniform() < probability;
                if is_clicked {
                    clicked.insert(item);
                }
                impressions.push(SimulatedImpression { user, visit, item, position, is_clicked });
            }
        }
        policy.end_day(day, &impressions)?;
        clicks_per_list_by_day.push(expected_clicks / visits_per_day as f64);
        if day >= DAYS - SCORED_DAYS {
            scored_items.extend(impressions.iter().map(|impression| impression.item));
        }
    }
    let later_arrivals = scored_items.iter().filter(|item| **item >= INITIAL_ITEMS).count();
    Ok(FeedOutcome {
        clicks_per_list: clicks_per_list_by_day[DAYS - SCORED_DAYS..].iter().sum::<f64>() / SCORED_DAYS as f64,
        clicks_per_list_by_day,
        distinct_items: scored_items.iter().collect::<BTreeSet<_>>().len(),
        later_arrival_share: later_arrivals as f64 / scored_items.len() as f64,
    })
}

/// Draws initial items without replacement, with the weights `1 / (item + 5)` (Efraimidis and Spirakis 2006).
fn editor_list(sampler: &mut SeededSampler) -> Vec<usize> {
    let keys: Vec<f64> = (0..INITIAL_ITEMS).map(|item| sampler.uniform().ln() * (item + 5) as f64).collect();
    best_items(&keys, &BTreeSet::new())
}

/// Returns a list of the items with the highest scores. More items than fit into a list must be eligible.
pub(super) fn best_items(scores: &[f64], excluded: &BTreeSet<usize>) -> Vec<usize> {
    let mut items: Vec<usize> = (0..scores.len()).filter(|item| !excluded.contains(item)).collect();
    items.select_nth_unstable_by(LIST_LENGTH, |a, b| scores[*b].total_cmp(&scores[*a]));
    items.truncate(LIST_LENGTH);
    items.sort_by(|a, b| scores[*b].total_cmp(&scores[*a]));
    items
}
