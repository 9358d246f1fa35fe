//! The vectors of a composite model's items on one shard, with a search whose cost does not grow with the catalog.
//!
//! An inner product is at most the product of the two norms, and the norms of trained items differ widely, mostly with
//! their popularity. Nearly all of a user's best items are therefore among those with the largest norms (Teflioudi,
//! Gemulla and Mykytiuk, *LEMP: fast retrieval of large entries in a matrix product*, 2015). In a large catalog, a
//! search scans only that *head*. Each model part contributes the same number of items to it, so the head is the same
//! for any sharding. Training measures the recall of this search.

use super::VectorParameters;
use super::retriever::{ColdStartVectors, VectorRetriever};
use crate::part::VectorPart;
use docent_index::{Exclusions, ItemIndex, ItemSubset, ScoredItem, SearchEngineKind};
use docent_model::arithmetic::dot;
use docent_model::blend::top_n;
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::{Retriever, ShardItems, index_build_error};
use docent_train::VIRTUAL_WORKERS;
use docent_types::item::Item;
use docent_types::{Error, Result, Slot};
use std::sync::Arc;

/// A filter that allows less than one item in this many is searched in all vectors. It may exclude most of the head,
/// and the search engine reads only the allowed vectors.
const SELECTIVE_FILTER_RATIO: usize = 4;

/// The trained and cold-start vectors of one shard.
#[derive(Debug)]
pub struct ItemVectors {
    all: VectorRetriever,
    /// The trained vectors with the largest norms, or `None` if every search reads all vectors.
    head: Option<ItemIndex>,
}

impl ItemVectors {
    /// Builds the indexes. `head_size` is the number of items in the head of the whole catalog. A node that is set to
    /// a specific search engine uses that engine on all vectors instead.
    pub(crate) fn build(
        parameters: &Arc<VectorParameters>,
        cold_start: Arc<dyn ColdStartVectors>,
        parts: &[VectorPart],
        items: &ShardItems<'_>,
        head_size: usize,
    ) -> Result<ItemVectors> {
        let head_per_part = head_size.div_ceil(usize::from(VIRTUAL_WORKERS));
        let is_automatic = items.engine == SearchEngineKind::Auto;
        let has_head = is_automatic && parts.iter().any(|part| part.items.len() > head_per_part);
        let head = if has_head { Some(build_head(parameters, parts, items, head_per_part)?) } else { None };

        let engine = if is_automatic { SearchEngineKind::Exact } else { items.engine };
        let all = VectorRetriever::with_cold_start(parameters, cold_start, parts, &ShardItems { engine, ..*items })?;
        let vectors = ItemVectors { all, head };
        if let Some(head) = &vectors.head {
            for (id, _) in head.iter().filter(|(id, _)| !vectors.all.is_visible(id)).collect::<Vec<_>>() {
                head.hide(&id);
            }
        }
        Ok(vectors)
    }

    /// Returns the top `count` items by inner product with `vector`, or nothing if the vector is empty or zero.
    pub(crate) fn nearest(
        &self,
        vector: &[f32],
        exclusions: Exclusions<'_>,
        count: usize,
        is_exhaustive: bool,
    ) -> Result<Vec<ScoredItem>> {
        if vector.iter().all(|value| *value == 0.0) {
            return Ok(Vec::new());
        }
        let has_selective_filter = exclusions.allowed_items.is_some_and(|allowed| self.is_selective(allowed));
        match &self.head {
            Some(head) if !is_exhaustive && !has_selective_filter => {
                head.search(vector, count, exclusions).map_err(|error| Error::invalid("vector", error.to_string()))
            }
            _ => self.all.nearest(&[vector], &[exclusions], count).swap_remove(0),
        }
    }

    fn is_selective(&self, allowed: &ItemSubset) -> bool {
        allowed.members().count() * SELECTIVE_FILTER_RATIO < self.all.len()
    }

    /// Returns an item's vector, even if the item is hidden.
    pub(crate) fn row(&self, id: &str) -> Option<Vec<f32>> {
        self.all.row(id)
    }

    /// Returns the position at which [`Self::trained_row`] finds a trained item's vector, or `None` if it can only be
    /// found by id.
    pub(crate) fn trained_row_index(&self, id: &str) -> Option<u32> {
        self.all.index().segment_row_index(id)
    }

    /// Returns the same as [`Self::row`], without the cost of looking up an id.
    pub(crate) fn trained_row(&self, row_index: u32) -> Vec<f32> {
        self.all.index().segment_row(row_index)
    }

    /// Returns the number of visible items that have a vector.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn needs_rebuild(&self) -> bool {
        self.all.needs_rebuild()
    }

    /// Recomputes the cold-start vector of an untrained item.
    pub(crate) fn upsert(&self, item: &Item) {
        self.all.upsert_item(item);
    }

    pub(crate) fn set_visible(&self, id: &str, is_visible: bool) {
        let head = self.head.as_ref().filter(|head| head.was_built_with(id));
        if is_visible {
            self.all.unhide_item(id);
            if let Some(head) = head {
                head.unhide(id);
            }
        } else {
            self.all.hide_item(id);
            if let Some(head) = head {
                head.hide(id);
            }
        }
    }

    /// Hides an item, and drops its vector unless that was trained.
    pub(crate) fn delete(&self, id: &str) {
        self.set_visible(id, false);
        self.all.delete_item(id);
    }
}

/// Indexes the `head_per_part` vectors of each part that have the largest norms and lie in the shard's slots.
fn build_head(
    parameters: &VectorParameters,
    parts: &[VectorPart],
    items: &ShardItems<'_>,
    head_per_part: usize,
) -> Result<ItemIndex> {
    let mut rows = Vec::new();
    for part in parts {
        let vectors: Vec<&[f32]> = part.vectors.chunks_exact(usize::from(part.dim)).collect();
        let squared_norms = (0..).zip(vectors.iter().map(|vector| dot(vector, vector))).collect();
        for (index, _) in top_n(squared_norms, head_per_part) {
            let item = &part.items[index as usize];
            if items.slots.contains(Slot(item.slot)) {
                rows.push((item.id.to_string(), vectors[index as usize].to_vec()));
            }
        }
    }
    let head = ItemIndex::build(SearchEngineKind::Exact, items.settings, parameters.means.all.len(), rows);
    Ok(head.map_err(index_build_error)?.with_fingerprints(fingerprint))
}
