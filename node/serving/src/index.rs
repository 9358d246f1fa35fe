//! The items of one shard under one model version, whatever its family, as the log changes them.

use crate::family::{Kept, Model, Part, Retriever, Search, ShardItems};
use docent_index::ScoredItem;
use docent_shard::Effects;
use docent_types::item::ItemState;
use docent_types::{Error, ItemId, Kind, Result};
use std::collections::BTreeSet;

/// A version's searchable items of one shard.
#[derive(Debug)]
pub struct Index(Box<dyn Retriever>);

impl Index {
    /// Builds the index of the parts' items that are the shard's. Items that were not trained get a place as far as the family has one for them; those that
    /// are taken down, or are not there, cannot be found.
    pub fn build(model: &dyn Model, parts: Vec<Part>, items: &ShardItems<'_>) -> Result<Index> {
        Ok(Index(model.index(parts, items)?))
    }

    /// The best `n` items for each of some searches.
    pub fn search(&self, searches: &[Search<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        self.0.search(searches, n)
    }

    /// The stored data of each item; `None` for items that the version lacks.
    pub fn kept(&self, ids: &[ItemId], kept: &Kept) -> Result<Vec<Option<Vec<f32>>>> {
        self.0.kept(&ids.iter().map(ItemId::as_str).collect::<Vec<_>>(), kept)
    }

    pub fn retriever(&self) -> &dyn Retriever {
        &*self.0
    }

    /// Answers a query that some item must answer, so that a version that cannot score is not told as staged.
    pub fn probe(&self, version: u64) -> Result<()> {
        let query = self.0.probe();
        let hits = self.search(&[Search { query: &query, exclude: &[], seen: &[], among: None }], 10).swap_remove(0)?;
        match hits.iter().all(|hit| hit.score.is_finite()) {
            true => Ok(()),
            false => Err(Error::new(Kind::Corrupt, format!("model {version} gives scores that are not numbers"))),
        }
    }

    /// Brings one item to its current state.
    pub fn enter(&self, state: &ItemState) {
        let id = state.item.item_id.as_str();
        if state.is_taken_down {
            // Hidden first: its vector is for those who have it in their history, and must not show for a moment.
            self.0.hide(id);
        }
        self.0.enter(&state.item);
        if !state.is_taken_down {
            self.0.show(id);
        }
    }

    /// Enters the effects of committed commands.
    pub fn follow(&self, effects: &Effects) {
        effects.items_upserted.iter().for_each(|state| self.enter(state));
        effects.items_taken_down.iter().for_each(|id| self.0.hide(id.as_str()));
        effects.items_deleted.iter().for_each(|id| self.0.delete(id.as_str()));
        effects.items_restored.iter().for_each(|id| self.0.show(id.as_str()));
    }

    /// Deletes what is found but not among `known`: items that were deleted since.
    pub fn keep_only(&self, known: &BTreeSet<String>) {
        self.0.ids().iter().filter(|id| !known.contains(*id)).for_each(|id| self.0.delete(id));
    }
}
