//! The items of one shard under one model version, whatever its family, as the log changes them.

use crate::algorithm::{ItemPayloadKind, PartBytes, RetrievalRequest, Retriever, ServingModel, ShardItems};
use docent_index::ScoredItem;
use docent_shard::ApplyEffects;
use docent_types::item::ItemState;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::BTreeSet;

/// A version's searchable items of one shard.
#[derive(Debug)]
pub struct ModelIndex(Box<dyn Retriever>);

impl ModelIndex {
    /// Builds the index of the parts' items that are the shard's. Items that were not trained get a place as far as the family has one for them; those that
    /// are taken down, or are not there, cannot be found.
    pub fn build(model: &dyn ServingModel, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<ModelIndex> {
        Ok(ModelIndex(model.build_retriever(parts, items)?))
    }

    /// The best `n` items for each of some searches.
    pub fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        self.0.search(searches, n)
    }

    /// The stored data of each item; `None` for items that the version lacks.
    pub fn item_payloads(&self, ids: &[ItemId], kept: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        self.0.item_payloads(&ids.iter().map(ItemId::as_str).collect::<Vec<_>>(), kept)
    }

    pub fn retriever(&self) -> &dyn Retriever {
        &*self.0
    }

    /// Answers a query that some item must answer, so that a version that cannot score is not told as staged.
    pub fn run_probe_query(&self, version: u64) -> Result<()> {
        let query = self.0.probe_query();
        let hits = self
            .search(
                &[RetrievalRequest { query: &query, exclude: &[], seen_fingerprints: &[], allowed_items: None }],
                10,
            )
            .swap_remove(0)?;
        match hits.iter().all(|hit| hit.score.is_finite()) {
            true => Ok(()),
            false => Err(Error::new(ErrorKind::Corrupt, format!("model {version} gives scores that are not numbers"))),
        }
    }

    /// Brings one item to its current state.
    pub fn upsert_item(&self, state: &ItemState) {
        let id = state.item.item_id.as_str();
        if state.is_taken_down {
            // Hidden first: its vector is for those who have it in their history, and must not show for a moment.
            self.0.hide_item(id);
        }
        self.0.upsert_item(&state.item);
        if !state.is_taken_down {
            self.0.unhide_item(id);
        }
    }

    /// Enters the effects of committed commands.
    pub fn apply_effects(&self, effects: &ApplyEffects) {
        effects.items_upserted.iter().for_each(|state| self.upsert_item(state));
        effects.items_taken_down.iter().for_each(|id| self.0.hide_item(id.as_str()));
        effects.items_deleted.iter().for_each(|id| self.0.delete_item(id.as_str()));
        effects.items_restored.iter().for_each(|id| self.0.unhide_item(id.as_str()));
    }

    /// Deletes what is found but not among `known`: items that were deleted since.
    pub fn retain_items(&self, known: &BTreeSet<String>) {
        self.0.item_ids().iter().filter(|id| !known.contains(*id)).for_each(|id| self.0.delete_item(id));
    }
}
