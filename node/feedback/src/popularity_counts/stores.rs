//! Counts of the goals that were reached in each store or market.
//!
//! They have no buckets of time, whose number would multiply that of the stores. Each goal is decayed to the day of the
//! count instead, so a shard that has any counts again every day.

use super::SCORE_PER_LIKE;
use crate::exposure::Additive;
use docent_placement::hash::fingerprint;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// A hash of a store's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoreHash(NonZeroU32);

impl StoreHash {
    pub fn new(store_code: &str) -> StoreHash {
        StoreHash(NonZeroU32::new(fingerprint(store_code) as u32).unwrap_or(NonZeroU32::MIN))
    }
}

/// Sums over the goals of one store. Weights are in units of [`SCORE_PER_LIKE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreGoals {
    /// Each user counts once for each item.
    pub count: i64,
    pub weight: i64,
    pub squared_weight: i64,
}

impl StoreGoals {
    pub(super) fn from_weight(weight: i64) -> StoreGoals {
        StoreGoals { count: 1, weight, squared_weight: weight * weight / SCORE_PER_LIKE }
    }
}

impl Additive for StoreGoals {
    fn add_times(&mut self, other: &StoreGoals, factor: i64) {
        self.count += factor * other.count;
        self.weight += factor * other.weight;
        self.squared_weight += factor * other.squared_weight;
    }
}

/// The goals of an item or of the catalog by store, or a change of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreCounts {
    /// Without zeros. It is a tree, because a marketplace may name each of its many sellers as a store.
    pub goals: BTreeMap<StoreHash, StoreGoals>,
    /// Only the catalog has these: the weights by store and by *bin*, which is one byte of the hash of an item's id.
    /// They show how much stores differ, even to a node that has only some of the items.
    pub bins: BTreeMap<(StoreHash, u8), i64>,
}

impl StoreCounts {
    /// Returns the goals of one store.
    pub fn of_store(&self, store: StoreHash) -> StoreGoals {
        self.goals.get(&store).copied().unwrap_or_default()
    }

    pub(super) fn add_to_store(&mut self, store: StoreHash, goals: &StoreGoals, factor: i64) {
        let sum = self.goals.entry(store).or_default();
        sum.add_times(goals, factor);
        if *sum == StoreGoals::default() {
            self.goals.remove(&store);
        }
    }

    pub(super) fn add_to_bins(&mut self, item_id: &str, item: &StoreCounts) {
        let bin = fingerprint(item_id) as u8;
        for (store, goals) in &item.goals {
            self.add_to_bin((*store, bin), goals.weight);
        }
    }

    fn add_to_bin(&mut self, key: (StoreHash, u8), weight: i64) {
        let sum = self.bins.entry(key).or_default();
        *sum += weight;
        if *sum == 0 {
            self.bins.remove(&key);
        }
    }
}

impl Additive for StoreCounts {
    fn add_times(&mut self, other: &StoreCounts, factor: i64) {
        for (store, goals) in &other.goals {
            self.add_to_store(*store, goals, factor);
        }
        for (key, weight) in &other.bins {
            self.add_to_bin(*key, factor * weight);
        }
    }
}
