//! Ranks popular items for one store, by a mixture of the overall score and the store's own sales.
//!
//! A store's sales are modelled as Dirichlet-multinomial around those of all stores. The weight of its own is the part
//! of their deviation that chance does not explain (Efron and Morris 1975). Merging items into bins leaves a
//! Dirichlet's concentration unchanged, so the catalog's bins are enough to estimate it.

use super::{PopularityFilter, PopularityIndex, PrefixedItemId, score_in_likes};
use docent_feedback::popularity_counts::{SCORE_PER_LIKE, StoreCounts, StoreHash};
use docent_types::ItemId;
use docent_types::anonymity::PUBLIC_ANONYMITY_THRESHOLD;
use docent_types::goal::USEFUL_PURCHASES;
use docent_types::query::ScoredItem;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A search stops deepening once it has taken this many items from both the overall ranking and the store's.
const MAX_SEARCH_DEPTH: usize = 1_024;

/// What is derived from the counts by store.
#[derive(Debug, Default)]
pub(super) struct StoreRankings {
    /// The items that each store has sold, by the weight of those sales.
    sold: BTreeMap<StoreHash, BTreeSet<(Reverse<i64>, ItemId)>>,
    /// The weight of each store's own sales, above 0 and below 1. Stores that do not differ are left out.
    own_weights: BTreeMap<StoreHash, f64>,
}

impl StoreRankings {
    /// Applies a change to an item whose counts were `old`.
    pub(super) fn update_item(&mut self, id: &ItemId, old: Option<&StoreCounts>, change: &StoreCounts) {
        for (store, goals) in &change.goals {
            let old_weight = old.map_or(0, |old| old.of_store(*store).weight);
            let new_weight = old_weight + goals.weight;
            let sold = self.sold.entry(*store).or_default();
            sold.remove(&(Reverse(old_weight), id.clone()));
            if new_weight > 0 {
                sold.insert((Reverse(new_weight), id.clone()));
            } else if sold.is_empty() {
                self.sold.remove(store);
            }
        }
    }

    /// Estimates how much each store differs from the catalog's counts.
    pub(super) fn refit(&mut self, catalog: Option<&StoreCounts>) {
        self.own_weights.clear();
        let Some(catalog) = catalog else { return };
        let mut bin_totals = [0_i64; 1 << u8::BITS];
        for ((_, bin), weight) in &catalog.bins {
            bin_totals[usize::from(*bin)] += weight;
        }
        let total: i64 = bin_totals.iter().sum();
        let degrees_of_freedom = bin_totals.iter().filter(|weight| **weight > 0).count().saturating_sub(1);
        for (store, goals) in &catalog.goals {
            if degrees_of_freedom == 0 || goals.squared_weight <= 0 || goals.weight >= total {
                continue;
            }
            let store_total = goals.weight as f64;
            // This is Kish's effective size of a weighted sample.
            let sample_size = store_total * store_total / (goals.squared_weight as f64 * SCORE_PER_LIKE as f64);
            let mut mean_lift = 0.0;
            for ((_, bin), weight) in catalog.bins.range((*store, 0)..=(*store, u8::MAX)) {
                let share = *weight as f64 / store_total;
                let overall_share = bin_totals[usize::from(*bin)] as f64 / total as f64;
                mean_lift += share * share / overall_share;
            }
            let chi_squared = sample_size * (mean_lift - 1.0);
            let by_chance = degrees_of_freedom as f64 * (1.0 - store_total / total as f64);
            if chi_squared > by_chance {
                // The lines of an order are not independent, so a few unusual orders seem more certain than they are.
                let max_weight = sample_size / (sample_size + USEFUL_PURCHASES as f64);
                self.own_weights.insert(*store, max_weight.min(1.0 - by_chance / chi_squared));
            }
        }
    }
}

/// Turns overall scores into those of one store.
#[derive(Clone, Copy)]
pub(super) struct StoreMixture {
    store: StoreHash,
    own_weight: f64,
    /// The store's part of all goals.
    share: f64,
    likes_per_goal: f64,
    /// The number of goals below which the store's sales of an item do not count.
    min_goals: u32,
}

impl StoreMixture {
    pub(super) fn for_caller(self, is_public: bool) -> StoreMixture {
        if is_public {
            StoreMixture { min_goals: self.min_goals.max(PUBLIC_ANONYMITY_THRESHOLD), ..self }
        } else {
            self
        }
    }

    /// Mixes an item's `overall` score with the part of it that is owed to the store, whose goals for the item have
    /// `goal_weight`. The result rises with each argument.
    fn score(self, overall: f32, owed_share: f64, goal_weight: i64) -> f32 {
        let overall = f64::from(overall);
        // A single sale of a much viewed item must not give its store all those views.
        let max_owed = f64::from(score_in_likes(goal_weight)) * self.likes_per_goal;
        let owed = max_owed.min(overall.max(0.0) * owed_share);
        ((1.0 - self.own_weight) * overall + self.own_weight * owed / self.share) as f32
    }
}

impl PopularityIndex {
    /// Returns `None` if the overall ranking applies.
    pub(super) fn store_mixture(&self, store_code: Option<&str>) -> Option<StoreMixture> {
        let store = StoreHash::new(store_code?);
        let own_weight = *self.stores.own_weights.get(&store)?;
        let goals = self.catalog_counts.stores.as_ref()?.of_store(store);
        let all_goals = self.catalog_sums.goals.max(goals.weight) as f64;
        let share = goals.weight as f64 / all_goals;
        Some(StoreMixture {
            store,
            own_weight,
            share,
            likes_per_goal: self.catalog_sums.likes as f64 / all_goals,
            min_goals: self.rules.anonymity_threshold.max(1),
        })
    }

    /// Returns an item's score as in [`PopularityIndex::top_items`] with this store and without a window.
    pub(crate) fn score_in_store(&self, id: &ItemId, store_code: Option<&str>) -> f32 {
        let overall = self.score(id);
        self.store_mixture(store_code).map_or(overall, |mixture| self.mixed_score(id, overall, mixture))
    }

    fn mixed_score(&self, id: &ItemId, overall: f32, mixture: StoreMixture) -> f32 {
        if let Some(entry) = self.items.get(&PrefixedItemId::from(id))
            && let Some(stores) = &entry.counts.stores
        {
            let goals = stores.of_store(mixture.store);
            if goals.count >= i64::from(mixture.min_goals) {
                let owed_share = (score_in_likes(goals.weight) / entry.score.goals).min(1.0);
                return mixture.score(overall, owed_share.into(), goals.weight);
            }
        }
        mixture.score(overall, 0.0, 0)
    }

    /// Reads the overall ranking and the store's until no further item can be among the best `n`. This is the threshold
    /// algorithm of Fagin, Lotem and Naor (2003).
    pub(super) fn top_in_store(
        &self,
        n: usize,
        filter: &PopularityFilter<'_>,
        category_number: Option<u32>,
        mixture: StoreMixture,
    ) -> Vec<ScoredItem> {
        let overall_filter = PopularityFilter { store_code: None, ..*filter };
        if filter.candidate_ids.is_some() {
            return self.best_mixed(n, self.top_items(usize::MAX, &overall_filter), mixture);
        }
        let sold = self.stores.sold.get(&mixture.store).into_iter().flatten();
        let eligible = sold.filter(|(_, id)| {
            self.items.get(&PrefixedItemId::from(id)).is_some_and(|entry| filter.allows(id, entry, category_number))
        });
        let mut eligible = eligible.peekable();
        let mut sold_ids: Vec<ItemId> = Vec::new();
        let mut depth = n.max(1);
        loop {
            depth = depth.saturating_mul(2);
            let mut candidates = self.top_items(depth, &overall_filter);
            let Some(lowest_overall) = candidates.get(depth - 1).map(|item| item.score) else {
                return self.best_mixed(n, candidates, mixture);
            };
            let missing_count = depth - sold_ids.len();
            sold_ids.extend(eligible.by_ref().take(missing_count).map(|(_, id)| id.clone()));
            let sold_filter = PopularityFilter { candidate_ids: Some(&sold_ids), ..overall_filter };
            candidates.extend(self.top_items(depth, &sold_filter));
            let best = self.best_mixed(n, candidates, mixture);

            let Some((Reverse(next_weight), _)) = eligible.peek() else { return best };
            let max_unread_score = mixture.score(lowest_overall, 1.0, *next_weight);
            if depth >= MAX_SEARCH_DEPTH || best.last().is_none_or(|last| last.score > max_unread_score) {
                return best;
            }
        }
    }

    /// Returns the best `n` of `items`, which have their overall scores and may repeat.
    fn best_mixed(&self, n: usize, mut items: Vec<ScoredItem>, mixture: StoreMixture) -> Vec<ScoredItem> {
        for item in &mut items {
            item.score = self.mixed_score(&item.item_id, item.score, mixture);
        }
        items.sort_unstable_by(|a, b| b.score.total_cmp(&a.score).then_with(|| a.item_id.cmp(&b.item_id)));
        items.dedup();
        items.truncate(n);
        items
    }
}
