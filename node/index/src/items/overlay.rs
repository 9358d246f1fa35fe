//! Changes since the segment was built: new and replaced vectors, and items taken down.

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
    /// `None`: the item has no vector any more.
    vector: Option<Arc<[f32]>>,
    /// The fingerprint of the item's id.
    fingerprint: u64,
}

/// Cheap to clone but for its bookkeeping: vectors and ids are shared.
#[derive(Clone, Debug)]
pub(super) struct IndexOverlay {
    /// By id; an entry hides the row of the same id that the index was built with.
    items: BTreeMap<Arc<str>, OverlayItem>,
    /// Taken down, whether or not there is a vector (yet).
    taken_down: BTreeSet<Arc<str>>,
    /// Segment positions that are neither hidden by the overlay nor taken down.
    live_rows: Bitmap,
    /// Number of searchable items: live rows and overlay items not taken down.
    visible_count: usize,
}

impl IndexOverlay {
    pub(super) fn new(rows: usize) -> Self {
        Self { items: BTreeMap::new(), taken_down: BTreeSet::new(), live_rows: Bitmap::all(rows), visible_count: rows }
    }

    pub(super) fn upsert(&mut self, ids: &SortedIds, (id, print): (&str, u64), vector: &[f32]) {
        self.apply_change(ids, id, |delta| {
            delta.items.insert(Arc::from(id), OverlayItem { vector: Some(Arc::from(vector)), fingerprint: print });
        });
    }

    /// The item has no vector any more and is not taken down either; `is_built`: the index was built with one.
    pub(super) fn delete(&mut self, ids: &SortedIds, id: &str, is_built: bool) {
        self.apply_change(ids, id, |delta| {
            delta.taken_down.remove(id);
            match is_built {
                true => drop(delta.items.insert(Arc::from(id), OverlayItem { vector: None, fingerprint: 0 })),
                false => drop(delta.items.remove(id)),
            }
        });
    }

    /// Whether the item could be found until now.
    pub(super) fn hide(&mut self, ids: &SortedIds, id: &str) -> bool {
        self.apply_change(ids, id, |delta| {
            delta.taken_down.insert(Arc::from(id));
        })
        .0
    }

    /// Whether the item can be found from now on; `aside` is its row where that is not in the segment.
    pub(super) fn unhide(&mut self, ids: &SortedIds, (id, print): (&str, u64), aside: Option<&Arc<[f32]>>) -> bool {
        self.apply_change(ids, id, |delta| {
            delta.taken_down.remove(id);
            if let Some(row) = aside.filter(|_| !delta.items.contains_key(id)) {
                delta.items.insert(Arc::from(id), OverlayItem { vector: Some(row.clone()), fingerprint: print });
            }
        })
        .1
    }

    /// Makes one change to one item and brings `live` and `visible` in line; whether the item was and is visible.
    fn apply_change(&mut self, ids: &SortedIds, id: &str, edit: impl FnOnce(&mut Self)) -> (bool, bool) {
        let position = ids.row_index(id);
        let was_visible = self.is_visible(position, id);
        edit(self);
        if let Some(position) = position {
            if self.items.contains_key(id) || self.taken_down.contains(id) {
                self.live_rows.clear(position);
            } else {
                self.live_rows.set(position);
            }
        }
        let is_visible = self.is_visible(position, id);
        self.visible_count = self.visible_count + usize::from(is_visible) - usize::from(was_visible);
        (was_visible, is_visible)
    }

    fn is_visible(&self, position: Option<u32>, id: &str) -> bool {
        let has_vector = self.items.get(id).map_or(position.is_some(), |item| item.vector.is_some());
        has_vector && !self.taken_down.contains(id)
    }

    /// An item's vector in the overlay, unless it is taken down.
    pub(super) fn vector(&self, id: &str) -> Option<&Arc<[f32]>> {
        self.items.get(id)?.vector.as_ref().filter(|_| !self.taken_down.contains(id))
    }

    /// An item's vector in the overlay, even if taken down. `Some(None)` if the vector was removed, `None` if the
    /// overlay has no entry.
    pub(super) fn last_vector(&self, id: &str) -> Option<Option<&[f32]>> {
        self.items.get(id).map(|item| item.vector.as_deref())
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.items.contains_key(id)
    }

    /// The first visible overlay item whose id is above `after` (`None`: the first of all).
    pub(super) fn next_item(&self, after: Option<&str>) -> Option<(&Arc<str>, &Arc<[f32]>)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, Excluded);
        let mut after = self.items.range::<str, _>((from, Unbounded));
        after.find_map(|(id, item)| Some((id, item.vector.as_ref()?)).filter(|_| !self.taken_down.contains(&**id)))
    }

    /// The best k overlay items outside `excluded`, by score then id. `query` has the index's dimension.
    pub(super) fn search(&self, query: &[f32], k: usize, excluded: &ExclusionSet<'_>) -> Vec<ScoredItem> {
        let is_allowed = |(id, item): &(&Arc<str>, &OverlayItem)| {
            !self.taken_down.contains(&***id) && !excluded.contains(id, item.fingerprint)
        };
        let allowed = self.items.iter().filter(is_allowed);
        let candidates: Vec<(&Arc<str>, &Arc<[f32]>)> =
            allowed.filter_map(|(id, item)| Some((id, item.vector.as_ref()?))).collect();
        let mut top = TopK::new(k.min(candidates.len()));
        // Ids ascend, so the order of positions is the order of ids.
        for (position, (_, vector)) in (0u32..).zip(&candidates) {
            top.offer(SearchHit { row_index: position, score: dot(query, vector) });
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

    /// Rows of the segment that no search finds.
    pub(super) fn masked_row_count(&self) -> usize {
        self.live_rows.len() - self.live_rows.count()
    }

    pub(super) fn memory_bytes(&self, dim: usize) -> u64 {
        /// Two counted allocations, two fat pointers and a B-tree's slack.
        const ENTRY_BYTES: usize = 96;
        let overlay: usize = self.items.keys().map(|id| ENTRY_BYTES + id.len() + dim * size_of::<f32>()).sum();
        let removed: usize = self.taken_down.iter().map(|id| ENTRY_BYTES / 2 + id.len()).sum();
        (overlay + removed + size_of_val(self.live_rows.words())) as u64
    }
}
