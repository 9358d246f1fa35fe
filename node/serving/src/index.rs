//! The items of a node's shards under one model version, kept up to date with the log.

use crate::algorithm::{ItemPayloadKind, PartBytes, RetrievalRequest, Retriever, ServingModel, ShardItems};
use crate::products::ProductRetriever;
use docent_index::ScoredItem;
use docent_shard::ApplyEffects;
use docent_types::item::ItemState;
use docent_types::{Error, ErrorKind, ItemId, Result};

/// A version's searchable items of a node's shards.
#[derive(Debug)]
pub struct ModelIndex(pub(crate) Box<dyn Retriever>);

impl From<ProductRetriever> for ModelIndex {
    fn from(retriever: ProductRetriever) -> ModelIndex {
        ModelIndex(Box::new(retriever))
    }
}

impl ModelIndex {
    /// Builds the index of the shard's items from the model parts. Untrained items are included if the algorithm can
    /// score them. Items that are taken down or deleted are not searchable.
    pub fn build(model: &dyn ServingModel, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<ModelIndex> {
        Ok(ModelIndex(model.build_retriever(parts, items)?))
    }

    /// Returns the best `n` items for each search.
    pub fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        self.0.search(searches, n)
    }

    /// Returns the stored data of each item, or `None` for an item that the version lacks.
    pub fn item_payloads(&self, ids: &[ItemId], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        self.0.item_payloads(&ids.iter().map(ItemId::as_str).collect::<Vec<_>>(), kind)
    }

    pub fn retriever(&self) -> &dyn Retriever {
        &*self.0
    }

    /// Runs a test query, so that a version that cannot score is not reported as staged.
    pub fn run_probe_query(&self, version: u64) -> Result<()> {
        let query = self.0.probe_query();
        let request = RetrievalRequest {
            query: &query,
            exclude: &[],
            seen_fingerprints: &[],
            allowed_items: None,
            sufficient_score: None,
        };
        let hits = self.search(&[request], 10).swap_remove(0)?;
        if hits.iter().any(|hit| !hit.score.is_finite()) {
            let message = format!("model version {version} produced a score that is not finite; use another version");
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        Ok(())
    }

    /// Brings one item to its current state. Returns the result of [`Retriever::upsert_item`].
    pub fn upsert_item(&self, state: &ItemState) -> bool {
        let id = state.item.item_id.as_str();
        if state.is_taken_down {
            // The item is hidden first, so that it is never searchable. Its vector is still needed for users'
            // histories.
            self.0.hide_item(id);
        }
        let has_changed_content = self.0.upsert_item(&state.item);
        if !state.is_taken_down {
            self.0.unhide_item(id);
        }
        has_changed_content
    }

    /// Applies the changes that committed commands made to the items. Returns true if an upsert may have changed the
    /// content by which the version ranks an item.
    pub fn apply_effects(&self, effects: &ApplyEffects) -> bool {
        let mut has_changed_content = false;
        for state in &effects.items_upserted {
            has_changed_content |= self.upsert_item(state);
        }
        for id in &effects.items_taken_down {
            self.0.hide_item(id.as_str());
        }
        for id in &effects.items_deleted {
            self.0.delete_item(id.as_str());
        }
        for labels in &effects.deleted_labels {
            self.0.set_deleted_labels(labels, true);
        }
        for id in &effects.items_restored {
            self.0.unhide_item(id.as_str());
        }
        has_changed_content
    }
}
