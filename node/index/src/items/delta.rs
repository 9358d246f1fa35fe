//! Changes since the segment was built: new and replaced vectors, and items taken down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::bitmap::Bitmap;
use crate::exclude::Excluded;
use crate::ids::Ids;
use crate::score::dot;
use crate::top::{Hit, TopK};

use super::ScoredItem;

/// An item of the overlay.
#[derive(Clone, Debug)]
struct Overlaid {
    /// `None`: the item has no vector any more.
    vector: Option<Arc<[f32]>>,
    /// The fingerprint of the item's id.
    print: u64,
}

/// Cheap to clone but for its bookkeeping: vectors and ids are shared.
#[derive(Clone, Debug)]
pub(super) struct Delta {
    /// By id; an entry hides the row of the same id that the index was built with.
    overlay: BTreeMap<Arc<str>, Overlaid>,
    /// Taken down, whether or not there is a vector (yet).
    removed: BTreeSet<Arc<str>>,
    /// Segment positions that are neither hidden by the overlay nor taken down.
    live: Bitmap,
    /// Number of searchable items: live rows and overlay items not taken down.
    visible: usize,
}

impl Delta {
    pub(super) fn new(rows: usize) -> Self {
        Self { overlay: BTreeMap::new(), removed: BTreeSet::new(), live: Bitmap::all(rows), visible: rows }
    }

    pub(super) fn upsert(&mut self, ids: &Ids, (id, print): (&str, u64), vector: &[f32]) {
        self.change(ids, id, |delta| {
            delta.overlay.insert(Arc::from(id), Overlaid { vector: Some(Arc::from(vector)), print });
        });
    }

    /// The item has no vector any more and is not taken down either; `is_built`: the index was built with one.
    pub(super) fn forget(&mut self, ids: &Ids, id: &str, is_built: bool) {
        self.change(ids, id, |delta| {
            delta.removed.remove(id);
            match is_built {
                true => drop(delta.overlay.insert(Arc::from(id), Overlaid { vector: None, print: 0 })),
                false => drop(delta.overlay.remove(id)),
            }
        });
    }

    /// Whether the item could be found until now.
    pub(super) fn remove(&mut self, ids: &Ids, id: &str) -> bool {
        self.change(ids, id, |delta| {
            delta.removed.insert(Arc::from(id));
        })
        .0
    }

    /// Whether the item can be found from now on; `aside` is its row where that is not in the segment.
    pub(super) fn restore(&mut self, ids: &Ids, (id, print): (&str, u64), aside: Option<&Arc<[f32]>>) -> bool {
        self.change(ids, id, |delta| {
            delta.removed.remove(id);
            if let Some(row) = aside.filter(|_| !delta.overlay.contains_key(id)) {
                delta.overlay.insert(Arc::from(id), Overlaid { vector: Some(row.clone()), print });
            }
        })
        .1
    }

    /// Makes one change to one item and brings `live` and `visible` in line; whether the item was and is visible.
    fn change(&mut self, ids: &Ids, id: &str, edit: impl FnOnce(&mut Self)) -> (bool, bool) {
        let position = ids.position(id);
        let was_visible = self.is_visible(position, id);
        edit(self);
        if let Some(position) = position {
            if self.overlay.contains_key(id) || self.removed.contains(id) {
                self.live.clear(position);
            } else {
                self.live.set(position);
            }
        }
        let is_visible = self.is_visible(position, id);
        self.visible = self.visible + usize::from(is_visible) - usize::from(was_visible);
        (was_visible, is_visible)
    }

    fn is_visible(&self, position: Option<u32>, id: &str) -> bool {
        let has_vector = self.overlay.get(id).map_or(position.is_some(), |item| item.vector.is_some());
        has_vector && !self.removed.contains(id)
    }

    /// An item's vector in the overlay, unless it is taken down.
    pub(super) fn vector(&self, id: &str) -> Option<&Arc<[f32]>> {
        self.overlay.get(id)?.vector.as_ref().filter(|_| !self.removed.contains(id))
    }

    /// An item's vector in the overlay, even if taken down. `Some(None)` if the vector was removed, `None` if the
    /// overlay has no entry.
    pub(super) fn last_vector(&self, id: &str) -> Option<Option<&[f32]>> {
        self.overlay.get(id).map(|item| item.vector.as_deref())
    }

    pub(super) fn holds(&self, id: &str) -> bool {
        self.overlay.contains_key(id)
    }

    /// The first visible overlay item whose id is above `after` (`None`: the first of all).
    pub(super) fn next_item(&self, after: Option<&str>) -> Option<(&Arc<str>, &Arc<[f32]>)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, Excluded);
        let mut after = self.overlay.range::<str, _>((from, Unbounded));
        after.find_map(|(id, item)| Some((id, item.vector.as_ref()?)).filter(|_| !self.removed.contains(&**id)))
    }

    /// The best k overlay items outside `excluded`, by score then id. `query` has the index's dimension.
    pub(super) fn search(&self, query: &[f32], k: usize, excluded: &Excluded<'_>) -> Vec<ScoredItem> {
        let is_allowed =
            |(id, item): &(&Arc<str>, &Overlaid)| !self.removed.contains(&***id) && !excluded.has(id, item.print);
        let allowed = self.overlay.iter().filter(is_allowed);
        let candidates: Vec<(&Arc<str>, &Arc<[f32]>)> =
            allowed.filter_map(|(id, item)| Some((id, item.vector.as_ref()?))).collect();
        let mut top = TopK::new(k.min(candidates.len()));
        // Ids ascend, so the order of positions is the order of ids.
        for (position, (_, vector)) in (0u32..).zip(&candidates) {
            top.offer(Hit { position, score: dot(query, vector) });
        }
        let item = |hit: Hit| ScoredItem { id: Arc::clone(candidates[hit.position as usize].0), score: hit.score };
        top.into_hits().into_iter().map(item).collect()
    }

    pub(super) fn live(&self) -> &Bitmap {
        &self.live
    }

    pub(super) fn visible(&self) -> usize {
        self.visible
    }

    pub(super) fn overlay_len(&self) -> usize {
        self.overlay.len()
    }

    /// Rows of the segment that no search finds.
    pub(super) fn covered(&self) -> usize {
        self.live.len() - self.live.count()
    }

    pub(super) fn memory_bytes(&self, dim: usize) -> u64 {
        /// Two counted allocations, two fat pointers and a B-tree's slack.
        const ENTRY_BYTES: usize = 96;
        let overlay: usize = self.overlay.keys().map(|id| ENTRY_BYTES + id.len() + dim * size_of::<f32>()).sum();
        let removed: usize = self.removed.iter().map(|id| ENTRY_BYTES / 2 + id.len()).sum();
        (overlay + removed + size_of_val(self.live.words())) as u64
    }
}
