//! The vectors of a composite model's items on one shard, with a search whose cost does not grow with the catalog.
//!
//! An inner product is at most the product of the two norms, and the norms of trained items differ widely, mostly with
//! their popularity. Nearly all of a user's best items are therefore among those with the largest norms (Teflioudi,
//! Gemulla and Mykytiuk, *LEMP: fast retrieval of large entries in a matrix product*, 2015). In a large catalog, a
//! search scans only that *head*. Each model part contributes the same number of items to it, so the head is the same
//! for any sharding. Training measures the recall of this search, and [`TailIndex`] adds to it where it is low.

use super::retriever::{ColdStartVectors, VectorRetriever};
use super::tail::{TailIndex, TailInput};
use super::{VectorChannel, VectorParameters};
use crate::channels::Channel;
use crate::channels::candidates::SELECTIVE_FILTER_RATIO;
use crate::composite::{IndexedItems, ItemEntry};
use crate::part::{PartFormatError, VectorPart};
use docent_index::ivf::NumberedRow;
use docent_index::{Exclusions, ItemIndex, ItemSubset, SearchEngineKind};
use docent_model::arithmetic::dot;
use docent_model::blend::top_n;
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::{Retriever, ShardItems, index_build_error};
use docent_train::VIRTUAL_WORKERS;
use docent_types::item::Item;
use docent_types::{Error, Result, Slot};
use std::borrow::Cow;
use std::sync::Arc;

/// The trained and cold-start vectors of one shard.
#[derive(Debug)]
pub struct ItemVectors {
    all: VectorRetriever,
    /// The trained vectors with the largest norms, or `None` if every search reads all vectors.
    head: Option<ItemIndex>,
    /// The item number of each row of the head.
    head_numbers: Vec<u32>,
    pub(super) tail: Option<TailIndex>,
}

impl ItemVectors {
    /// Builds the indexes. `head_size` is the number of items in the head of the whole catalog. A node that is set to
    /// a specific search engine uses that engine on all vectors instead.
    pub(crate) fn build(
        parameters: &Arc<VectorParameters>,
        cold_start: Arc<dyn ColdStartVectors>,
        parts: &[VectorPart],
        items: &ShardItems<'_>,
        trained_items: &IndexedItems,
        head_size: usize,
    ) -> Result<ItemVectors> {
        let head_per_part = head_size.div_ceil(usize::from(VIRTUAL_WORKERS));
        let is_automatic = items.engine == SearchEngineKind::Auto;
        let has_head = is_automatic && parts.iter().any(|part| part.items.len() > head_per_part);
        let head = if has_head { Some(build_head(parameters, parts, items, head_per_part)?) } else { None };

        let engine = if is_automatic { SearchEngineKind::Exact } else { items.engine };
        let all = VectorRetriever::with_cold_start(parameters, cold_start, parts, &ShardItems { engine, ..*items })?;
        let mut head_numbers = Vec::new();
        if let Some(head) = &head {
            // Nothing is hidden yet, so this visits every row in order.
            for id in head.iter().map(|(id, _)| id).collect::<Vec<_>>() {
                let number = trained_items.number(&id);
                head_numbers.push(number.ok_or(PartFormatError::Corrupt("a vector belongs to no item"))?);
                if !all.is_visible(&id) {
                    head.hide(&id);
                }
            }
        }
        let tail = TailIndex::build_if_useful(TailInput {
            channel: VectorChannel.name(),
            items: trained_items,
            rows: numbered_rows(parts, items),
            head_numbers: &head_numbers,
            has_bias: parameters.encoder.has_bias(),
        })?;
        Ok(ItemVectors { all, head, head_numbers, tail })
    }

    /// Returns the numbers and scores of the top `count` items by inner product with `vector`, best first. Returns
    /// nothing if the vector is empty or zero.
    pub(crate) fn nearest(
        &self,
        items: &IndexedItems,
        vector: &[f32],
        exclusions: Exclusions<'_>,
        count: usize,
        is_exhaustive: bool,
    ) -> Result<Vec<(u32, f32)>> {
        if vector.iter().all(|value| *value == 0.0) {
            return Ok(Vec::new());
        }
        if let Some(head) = self.head_for(exclusions, is_exhaustive) {
            let hits = head.search_segment(vector, count, exclusions);
            let hits = hits.map_err(|error| Error::invalid("vector", error.to_string()))?;
            return Ok(hits.iter().map(|hit| (self.head_numbers[hit.row_index as usize], hit.score)).collect());
        }
        let hits = self.all.nearest(&[vector], &[exclusions], count).swap_remove(0)?;
        Ok(hits.iter().filter_map(|hit| Some((items.number(&hit.id)?, hit.score))).collect())
    }

    /// Returns the number of vectors that a search without a filter reads at most.
    pub(crate) fn scanned_count(&self) -> usize {
        self.head.as_ref().map_or_else(|| self.all.len(), ItemIndex::segment_len)
    }

    /// Returns the head, unless the search reads all vectors that it allows.
    pub(super) fn head_for(&self, exclusions: Exclusions<'_>, is_exhaustive: bool) -> Option<&ItemIndex> {
        let has_selective_filter = exclusions.allowed_items.is_some_and(|allowed| self.is_selective(allowed));
        self.head.as_ref().filter(|_| !is_exhaustive && !has_selective_filter)
    }

    fn is_selective(&self, allowed: &ItemSubset) -> bool {
        allowed.member_count() * SELECTIVE_FILTER_RATIO < self.all.len()
    }

    /// Returns an item's vector, even if the item is hidden.
    pub(crate) fn row(&self, id: &str) -> Option<Vec<f32>> {
        self.all.row(id)
    }

    /// Returns the [`ItemEntry::vector_position`] of an item that has not changed since the index was built.
    pub(crate) fn position(&self, id: &str) -> Option<u32> {
        self.all.index().segment_row_index(id)
    }

    /// Returns the same as [`Self::row`], usually without the cost of looking up an id.
    pub(crate) fn entry_row(&self, entry: &ItemEntry) -> Option<Cow<'_, [f32]>> {
        match entry.vector_position {
            Some(position) => Some(self.all.index().segment_row(position)),
            None => self.row(&entry.id).map(Cow::Owned),
        }
    }

    /// Hints that an item's [`Self::entry_row`] will be read soon.
    pub(crate) fn prefetch_row(&self, entry: &ItemEntry) {
        if let Some(position) = entry.vector_position {
            self.all.index().prefetch_segment_row(position);
        }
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

/// Returns the rows that lie in the shard's slots. Trained items are numbered in this order.
fn numbered_rows<'a>(parts: &'a [VectorPart], items: &ShardItems<'_>) -> Vec<NumberedRow<'a>> {
    let rows = parts.iter().flat_map(|part| part.items.iter().zip(part.vectors.chunks_exact(usize::from(part.dim))));
    let in_shard = rows.filter(|(item, _)| items.slots.contains(Slot(item.slot)));
    (0..).zip(in_shard.map(|(_, row)| row)).collect()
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
