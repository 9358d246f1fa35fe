//! The changes since a segment was built: new, replaced and deleted vectors, and hidden items.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::bitmap::Bitmap;
use crate::exclusions::ExclusionSet;
use crate::ids::SortedIds;
use crate::score::dot;
use crate::top_k::{SearchHit, TopK};

use super::ScoredItem;

/// An item of the overlay.
#[derive(Clone, Debug)]
struct OverlayItem {
    /// `None` if the item's vector was deleted.
    vector: Option<Arc<[f32]>>,
    /// The fingerprint of the item's id.
    fingerprint: u64,
}

/// The mutable part of an index. A clone shares the vectors and ids and copies only the bookkeeping.
#[derive(Clone, Debug)]
pub(super) struct IndexOverlay {
    /// The changed items. An entry overrides the row that the index was built with.
    items: BTreeMap<Arc<str>, OverlayItem>,
    /// The hidden items, including those that have no vector yet.
    taken_down: BTreeSet<Arc<str>>,
    /// The segment rows that are neither overridden nor hidden.
    live_rows: Bitmap,
    /// The number of live rows plus the number of visible overlay items.
    visible_count: usize,
}

/// Whether an item was visible before a change, and whether it is afterwards.
struct VisibilityChange {
    was_visible: bool,
    is_visible: bool,
}

impl IndexOverlay {
    pub(super) fn new(row_count: usize) -> Self {
        Self {
            items: BTreeMap::new(),
            taken_down: BTreeSet::new(),
            live_rows: Bitmap::all(row_count),
            visible_count: row_count,
        }
    }

    pub(super) fn upsert(&mut self, ids: &SortedIds, id: &str, fingerprint: u64, vector: &[f32]) {
        self.apply_change(ids, id, |overlay| {
            overlay.items.insert(Arc::from(id), OverlayItem { vector: Some(Arc::from(vector)), fingerprint });
        });
    }

    /// Deletes an item's vector and unhides the item. If the index was built with the item, a tombstone overrides that
    /// row.
    pub(super) fn delete(&mut self, ids: &SortedIds, id: &str, was_built_with: bool) {
        self.apply_change(ids, id, |overlay| {
            overlay.taken_down.remove(id);
            if was_built_with {
                overlay.items.insert(Arc::from(id), OverlayItem { vector: None, fingerprint: 0 });
            } else {
                overlay.items.remove(id);
            }
        });
    }

    /// Hides an item. Returns true if it was visible before.
    pub(super) fn hide(&mut self, ids: &SortedIds, id: &str) -> bool {
        let change = self.apply_change(ids, id, |overlay| {
            overlay.taken_down.insert(Arc::from(id));
        });
        change.was_visible
    }

    /// Unhides an item and returns true if it is visible afterwards. `hidden_row` is the item's vector if it was left
    /// out of the segment.
    pub(super) fn unhide(
        &mut self,
        ids: &SortedIds,
        id: &str,
        fingerprint: u64,
        hidden_row: Option<&Arc<[f32]>>,
    ) -> bool {
        let change = self.apply_change(ids, id, |overlay| {
            overlay.taken_down.remove(id);
            if let Some(row) = hidden_row
                && !overlay.items.contains_key(id)
            {
                overlay.items.insert(Arc::from(id), OverlayItem { vector: Some(row.clone()), fingerprint });
            }
        });
        change.is_visible
    }

    /// Applies a change to one item and updates `live_rows` and `visible_count` to match.
    fn apply_change(&mut self, ids: &SortedIds, id: &str, edit: impl FnOnce(&mut Self)) -> VisibilityChange {
        let row_index = ids.row_index(id);
        let was_visible = self.is_visible(row_index, id);
        edit(self);
        if let Some(row_index) = row_index {
            if self.items.contains_key(id) || self.taken_down.contains(id) {
                self.live_rows.clear(row_index);
            } else {
                self.live_rows.set(row_index);
            }
        }
        let is_visible = self.is_visible(row_index, id);
        self.visible_count = self.visible_count + usize::from(is_visible) - usize::from(was_visible);
        VisibilityChange { was_visible, is_visible }
    }

    fn is_visible(&self, row_index: Option<u32>, id: &str) -> bool {
        let has_vector = self.items.get(id).map_or(row_index.is_some(), |item| item.vector.is_some());
        has_vector && !self.taken_down.contains(id)
    }

    /// Returns an item's vector in the overlay, unless the item is hidden.
    pub(super) fn vector(&self, id: &str) -> Option<&Arc<[f32]>> {
        self.items.get(id)?.vector.as_ref().filter(|_| !self.taken_down.contains(id))
    }

    /// Returns an item's vector in the overlay even if the item is hidden. The result is `Some(None)` if the vector was
    /// deleted, and `None` if the overlay has no entry.
    pub(super) fn last_vector(&self, id: &str) -> Option<Option<&[f32]>> {
        self.items.get(id).map(|item| item.vector.as_deref())
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.items.contains_key(id)
    }

    /// Returns the first visible overlay item whose id is greater than `after`, or the very first one for `None`.
    pub(super) fn next_item(&self, after: Option<&str>) -> Option<(&Arc<str>, &Arc<[f32]>)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, Excluded);
        let mut after = self.items.range::<str, _>((from, Unbounded));
        after.find_map(|(id, item)| Some((id, item.vector.as_ref().filter(|_| !self.taken_down.contains(&**id))?)))
    }

    /// Returns the `k` best visible overlay items that are not excluded, by score and then id. `query` must have the
    /// index's dimension.
    pub(super) fn search(&self, query: &[f32], k: usize, excluded: &ExclusionSet<'_>) -> Vec<ScoredItem> {
        let is_allowed = |(id, item): &(&Arc<str>, &OverlayItem)| {
            !self.taken_down.contains(&***id) && !excluded.contains(id, item.fingerprint)
        };
        let allowed = self.items.iter().filter(is_allowed);
        let candidates: Vec<(&Arc<str>, &Arc<[f32]>)> =
            allowed.filter_map(|(id, item)| Some((id, item.vector.as_ref()?))).collect();
        let mut top = TopK::new(k.min(candidates.len()));
        // The candidates are sorted by id, so ties between their indexes favour the smaller id.
        for (row_index, (_, vector)) in (0u32..).zip(&candidates) {
            top.offer(SearchHit { row_index, score: dot(query, vector) });
        }
        let item =
            |hit: SearchHit| ScoredItem { id: Arc::clone(candidates[hit.row_index as usize].0), score: hit.score };
        top.into_hits().into_iter().map(item).collect()
    }

    pub(super) fn live_rows(&self) -> &Bitmap {
        &self.live_rows
    }

    pub(super) fn visible_count(&self) -> usize {
        self.visible_count
    }

    pub(super) fn overlay_len(&self) -> usize {
        self.items.len()
    }

    /// Returns the number of segment rows that searches skip.
    pub(super) fn masked_row_count(&self) -> usize {
        self.live_rows.len() - self.live_rows.count()
    }

    pub(super) fn memory_bytes(&self, dim: usize) -> u64 {
        /// The overhead of an entry: two reference-counted allocations, two fat pointers and the B-tree's slack.
        const ENTRY_BYTES: usize = 96;
        let overlay: usize = self.items.keys().map(|id| ENTRY_BYTES + id.len() + dim * size_of::<f32>()).sum();
        let hidden_bytes: usize = self.taken_down.iter().map(|id| ENTRY_BYTES / 2 + id.len()).sum();
        (overlay + hidden_bytes + size_of_val(self.live_rows.words())) as u64
    }
}
