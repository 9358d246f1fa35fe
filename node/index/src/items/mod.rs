//! [`ItemIndex`]: a shard's items under their ids, searchable while they change.
//!
//! An immutable segment holds the rows of a model version, ordered by id bytes, so that a segment position *is* the rank of an id and
//! ties fall to the smaller id. New and replaced vectors wait in a small overlay that is scanned exactly; take-downs are a set of ids that
//! also clears bits of the filter. When [`ItemIndex::overlay_len`] passes about 5 % of [`ItemIndex::segment_len`], or
//! [`ItemIndex::covered_len`] 10 %, the owner builds a new index in the background and swaps it in. Items that are taken down by then are left
//! out of its segment ([`ItemIndex::with_hidden`]), so both begin at 0 again.
//!
//! **Concurrency.** Everything takes `&self`. A reader holds the lock only to copy an `Arc` and searches that snapshot, so writers never
//! wait for a search and a search sees all of a change or nothing of it. A writer changes the state in place where no search holds it,
//! else it copies the bookkeeping (not the vectors): microseconds per thousand overlay items.

pub mod neighbours;
mod overlay;
mod posting_lists;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::exact::ExactSegment;
use crate::exclusions::{ExclusionSet, Exclusions, FingerprintIndex};
use crate::ids::{SortedIds, check_id};
use crate::score::{check_dim, check_vector};
use crate::segment::{MAX_SEGMENT_ROWS, SegmentQuery, VectorSegment};
use crate::settings::{IndexSettings, SearchEngineKind};
use crate::top_k::SearchHit;
use overlay::IndexOverlay;

/// Queries of a batch that are scanned together: bounds the filters in memory (N/8 bytes each).
const MAX_QUERIES_PER_SCAN: usize = 64;

/// An item of an answer.
#[derive(Clone, Debug, PartialEq)]
pub struct ScoredItem {
    pub id: Arc<str>,
    /// [`dot`](crate::score::dot) of the query and the item's vector.
    pub score: f32,
}

/// One query of a batch.
#[derive(Clone, Copy, Debug)]
pub struct VectorQuery<'a> {
    /// Must have `dim` components.
    pub vector: &'a [f32],
    /// Items to leave out of the results.
    pub exclusions: Exclusions<'a>,
}

/// The searchable items of one shard under one model version.
pub struct ItemIndex {
    base: Arc<BaseSegment>,
    /// Rows of items that were taken down when the index was built: no search reads them.
    hidden: BTreeMap<Arc<str>, Arc<[f32]>>,
    /// Of the segment's items.
    fingerprints: FingerprintIndex,
    overlay: RwLock<Arc<IndexOverlay>>,
    overlay_items_max: usize,
}

/// The immutable part of an index.
struct BaseSegment {
    ids: SortedIds,
    segment: Box<dyn VectorSegment>,
    /// The error that made `auto` fall back from HNSW.
    fallback_reason: Option<IndexError>,
}

impl ItemIndex {
    /// Builds the segment from rows in any order: each id once (1..=256 bytes), each vector of `dim` components (1..=4096) within
    /// [`MAX_COMPONENT`](crate::COMPONENT_MAX). [`SearchEngineKind::Hnsw`] fails where HNSW is not in the build or misses its recall floor;
    /// [`SearchEngineKind::Auto`] falls back to exact and keeps the reason in [`ItemIndex::refused`].
    pub fn build(
        choice: SearchEngineKind,
        settings: &IndexSettings,
        dim: usize,
        mut rows: Vec<(String, Vec<f32>)>,
    ) -> Result<Self, IndexError> {
        check_dim(dim)?;
        if rows.len() > MAX_SEGMENT_ROWS {
            return Err(IndexError::TooManyRows { rows: rows.len(), id_bytes: 0 });
        }
        rows.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        let ids = SortedIds::new(rows.iter().map(|(id, _)| id.as_str()))?;
        for (id, vector) in &rows {
            check_vector(dim, vector)
                .map_err(|error| IndexError::InvalidItem { id: id.clone(), source: Box::new(error) })?;
        }
        // Each vector is freed as soon as it is in its block.
        let exact = ExactSegment::build(dim, rows.into_iter().map(|(_, vector)| vector))?;
        let (segment, refused) = build_segment(choice, settings, exact)?;
        let delta = RwLock::new(Arc::new(IndexOverlay::new(ids.len())));
        Ok(Self {
            base: Arc::new(BaseSegment { ids, segment, fallback_reason: refused }),
            hidden: BTreeMap::new(),
            fingerprints: FingerprintIndex::empty(),
            overlay: delta,
            overlay_items_max: settings.overlay_items_max,
        })
    }

    /// The same index with the rows of items that cannot be found until [`ItemIndex::restore`], but are part of histories ([`ItemIndex::row`]).
    /// Refuses bad ids and vectors, and ids of the segment.
    pub fn with_hidden(mut self, rows: Vec<(String, Vec<f32>)>) -> Result<Self, IndexError> {
        for (id, vector) in rows {
            check_id(&id)?;
            if let Err(source) = check_vector(self.dim(), &vector) {
                return Err(IndexError::InvalidItem { id, source: Box::new(source) });
            }
            if self.was_built_with(&id) {
                return Err(IndexError::DuplicateId { id });
            }
            self.hide(&id);
            self.hidden.insert(Arc::from(id), Arc::from(vector));
        }
        Ok(self)
    }

    /// The same index, which finds items by fingerprints as well: [`Exclusions::prints`]. `print` gives an id's.
    #[must_use]
    pub fn with_fingerprints(mut self, print: fn(&str) -> u64) -> Self {
        self.fingerprints = FingerprintIndex::new(&self.base.ids, print);
        self
    }

    /// Whether the index had a vector of the item from the beginning.
    #[must_use]
    pub fn was_built_with(&self, id: &str) -> bool {
        self.fingerprints.row_index(&self.base.ids, id).is_some() || self.hidden.contains_key(id)
    }

    /// Gives an item a vector, in place of any it had; it is in the next search. A taken-down item stays hidden until [`ItemIndex::restore`].
    /// Refuses bad ids and vectors, and a new id when the overlay is full.
    pub fn upsert(&self, id: &str, vector: &[f32]) -> Result<(), IndexError> {
        check_id(id)?;
        check_vector(self.dim(), vector)
            .map_err(|error| IndexError::InvalidItem { id: id.to_owned(), source: Box::new(error) })?;
        self.update_overlay(|delta, ids| {
            if delta.overlay_len() >= self.overlay_items_max && !delta.contains(id) {
                return Err(IndexError::OverlayFull { max: self.overlay_items_max });
            }
            delta.upsert(ids, (id, self.fingerprints.fingerprint(id)), vector);
            Ok(())
        })
    }

    /// Takes an item down, also one that has no vector yet: no later search shows it. Returns whether it could be found until now.
    /// Ids that no item can have (empty, over 256 bytes) are never shown anyway and are not kept.
    pub fn hide(&self, id: &str) -> bool {
        check_id(id).is_ok() && self.update_overlay(|delta, ids| delta.hide(ids, id))
    }

    /// Ends a take-down; the item has its last vector again. Returns whether it can be found from now on.
    pub fn unhide(&self, id: &str) -> bool {
        self.update_overlay(|delta, ids| {
            delta.unhide(ids, (id, self.fingerprints.fingerprint(id)), self.hidden.get(id))
        })
    }

    /// An item has no vector any more: no search finds it and no history has a row of it, until [`ItemIndex::upsert`]. Also ends a take-down.
    pub fn delete(&self, id: &str) {
        let is_built = self.was_built_with(id);
        self.update_overlay(|delta, ids| delta.delete(ids, id, is_built));
    }

    /// The `min(k, available)` best items outside `exclude`, score descending, id bytes ascending. Exact engines give the true top k.
    /// Refuses a query of another dimension or with a bad component.
    pub fn search<'a>(
        &self,
        query: &[f32],
        k: usize,
        exclude: impl Into<Exclusions<'a>>,
    ) -> Result<Vec<ScoredItem>, IndexError> {
        let delta = self.overlay_snapshot();
        let excluded = ExclusionSet::new(exclude.into());
        let allowed = excluded.allowed_rows(&self.base.ids, &self.fingerprints, delta.live_rows());
        let hits = self.base.segment.search(query, k, &allowed)?;
        Ok(self.merge_results(hits, delta.search(query, k, &excluded), k))
    }

    /// Many queries over one snapshot, for exports: the same answers as one by one, for less memory traffic.
    pub fn search_batch(&self, queries: &[VectorQuery<'_>], k: usize) -> Result<Vec<Vec<ScoredItem>>, IndexError> {
        let delta = self.overlay_snapshot();
        let mut answers = Vec::with_capacity(queries.len());
        for chunk in queries.chunks(MAX_QUERIES_PER_SCAN) {
            let excluded: Vec<ExclusionSet<'_>> =
                chunk.iter().map(|query| ExclusionSet::new(query.exclusions)).collect();
            let of = |excluded: &ExclusionSet<'_>| {
                excluded.allowed_rows(&self.base.ids, &self.fingerprints, delta.live_rows())
            };
            let allowed: Vec<Cow<'_, Bitmap>> = excluded.iter().map(of).collect();
            let among: Vec<_> =
                chunk.iter().map(|query| Some(query.exclusions.allowed_items?.segment_rows(&self.base.ids))).collect();
            let probe = |at: usize| SegmentQuery {
                query: chunk[at].vector,
                allowed: &allowed[at],
                shared_subset: among[at].as_ref(),
            };
            let probes: Vec<SegmentQuery<'_>> = (0..chunk.len()).map(probe).collect();
            let hits = self.base.segment.search_batch(&probes, k)?;
            for ((query, excluded), hits) in chunk.iter().zip(&excluded).zip(hits) {
                answers.push(self.merge_results(hits, delta.search(query.vector, k, excluded), k));
            }
        }
        Ok(answers)
    }

    /// The vector of an item that can be found.
    #[must_use]
    pub fn vector(&self, id: &str) -> Option<Vec<f32>> {
        let delta = self.overlay_snapshot();
        if let Some(vector) = delta.vector(id) {
            return Some(vector.to_vec());
        }
        let position =
            self.fingerprints.row_index(&self.base.ids, id).filter(|&position| delta.live_rows().contains(position))?;
        Some(self.base.row(position))
    }

    /// The vector of an item, taken down or not: what is hidden from searches is still part of the histories that it is in.
    #[must_use]
    pub fn row(&self, id: &str) -> Option<Vec<f32>> {
        if let Some(vector) = self.overlay_snapshot().last_vector(id) {
            return vector.map(<[f32]>::to_vec);
        }
        let of_segment = self.fingerprints.row_index(&self.base.ids, id).map(|position| self.base.row(position));
        of_segment.or_else(|| self.hidden.get(id).map(|vector| vector.to_vec()))
    }

    /// Every item that can be found, with its vector, ascending by id bytes: what brute force over this index would score. A snapshot;
    /// later changes do not show.
    #[must_use]
    pub fn iter(&self) -> ItemIndexIter {
        ItemIndexIter {
            base: Arc::clone(&self.base),
            overlay: self.overlay_snapshot(),
            row_index: 0,
            overlay_after: None,
            is_overlay_done: false,
        }
    }

    /// Number of searchable items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.overlay_snapshot().visible_count()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[must_use]
    pub fn dim(&self) -> usize {
        self.base.segment.dim()
    }

    /// Rows of the segment, hidden ones included.
    #[must_use]
    pub fn segment_len(&self) -> usize {
        self.base.segment.len()
    }

    /// Items in the overlay, taken-down ones included.
    #[must_use]
    pub fn overlay_len(&self) -> usize {
        self.overlay_snapshot().overlay_len()
    }

    /// Rows of the segment that were taken down or replaced since: searches pass them by.
    #[must_use]
    pub fn masked_row_count(&self) -> usize {
        self.overlay_snapshot().masked_row_count()
    }

    /// The engine of the segment, for status and metrics: `exact` or `hnsw`.
    #[must_use]
    pub fn engine(&self) -> &'static str {
        self.base.segment.name()
    }

    /// Whether answers are the true top k (promise 5 speaks of these).
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.base.segment.is_exact()
    }

    /// The error that made [`SearchEngineKind::Auto`] fall back to exact search, for the owner to log.
    #[must_use]
    pub fn fallback_reason(&self) -> Option<&IndexError> {
        self.base.fallback_reason.as_ref()
    }

    /// Heap memory held, roughly.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let hidden: usize = self.hidden.iter().map(|(id, row)| id.len() + size_of_val(&**row)).sum();
        let ids = self.base.ids.memory_bytes() + self.fingerprints.memory_bytes();
        self.base.segment.memory_bytes() + ids + hidden as u64 + self.overlay_snapshot().memory_bytes(self.dim())
    }

    fn overlay_snapshot(&self) -> Arc<IndexOverlay> {
        // A panic while writing leaves a delta that is whole or lacks its last change; serving goes on.
        Arc::clone(&self.overlay.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn update_overlay<T>(&self, edit: impl FnOnce(&mut IndexOverlay, &SortedIds) -> T) -> T {
        let mut delta = self.overlay.write().unwrap_or_else(PoisonError::into_inner);
        edit(Arc::make_mut(&mut delta), &self.base.ids)
    }

    /// Both lists are sorted and hold different ids.
    fn merge_results(&self, hits: Vec<SearchHit>, overlay: Vec<ScoredItem>, k: usize) -> Vec<ScoredItem> {
        let mut merged = Vec::with_capacity(k.min(hits.len() + overlay.len()));
        let mut hits = hits.into_iter().map(|hit| (hit.score, self.base.ids.get(hit.row_index as usize))).peekable();
        let mut overlay = overlay.into_iter().peekable();
        while merged.len() < k {
            let is_segment_next = match (hits.peek(), overlay.peek()) {
                (Some((score, id)), Some(item)) => item.score.total_cmp(score).then((*id).cmp(&item.id)).is_lt(),
                (Some(_), None) => true,
                (None, Some(_)) => false,
                (None, None) => break,
            };
            let next = if is_segment_next {
                hits.next().map(|(score, id)| ScoredItem { id: Arc::from(id), score })
            } else {
                overlay.next()
            };
            merged.extend(next);
        }
        merged
    }
}

impl fmt::Debug for ItemIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut index = f.debug_struct("ItemIndex");
        index
            .field("engine", &self.engine())
            .field("dim", &self.dim())
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl BaseSegment {
    /// A row that exists.
    fn row(&self, position: u32) -> Vec<f32> {
        let mut row = vec![0.0; self.segment.dim()];
        self.segment.row(position, &mut row);
        row
    }
}

fn build_segment(
    choice: SearchEngineKind,
    settings: &IndexSettings,
    exact: ExactSegment,
) -> Result<(Box<dyn VectorSegment>, Option<IndexError>), IndexError> {
    let wants_hnsw = match choice {
        SearchEngineKind::Exact => false,
        SearchEngineKind::Hnsw => true,
        SearchEngineKind::Auto => cfg!(feature = "faiss") && exact.len() >= settings.hnsw_rows_min,
    };
    if !wants_hnsw {
        return Ok((Box::new(exact), None));
    }
    match build_hnsw(settings, exact) {
        Ok(hnsw) => Ok((hnsw, None)),
        Err((exact, refusal)) if choice == SearchEngineKind::Auto => Ok((Box::new(exact), Some(refusal))),
        Err((_, refusal)) => Err(refusal),
    }
}

/// Gives the rows back where HNSW is refused.
#[cfg(feature = "faiss")]
fn build_hnsw(
    settings: &IndexSettings,
    exact: ExactSegment,
) -> Result<Box<dyn VectorSegment>, (ExactSegment, IndexError)> {
    crate::hnsw::HnswSegment::build(&settings.hnsw, exact).map(|hnsw| Box::new(hnsw) as Box<dyn VectorSegment>)
}

#[cfg(not(feature = "faiss"))]
fn build_hnsw(
    _settings: &IndexSettings,
    exact: ExactSegment,
) -> Result<Box<dyn VectorSegment>, (ExactSegment, IndexError)> {
    Err((exact, IndexError::EngineMissing { engine: "hnsw" }))
}

/// The iterator returned by [`ItemIndex::iter`].
pub struct ItemIndexIter {
    base: Arc<BaseSegment>,
    overlay: Arc<IndexOverlay>,
    /// The next segment position to look at.
    row_index: u32,
    /// The last overlay id that was given.
    overlay_after: Option<Arc<str>>,
    is_overlay_done: bool,
}

impl Iterator for ItemIndexIter {
    type Item = (Arc<str>, Vec<f32>);

    fn next(&mut self) -> Option<Self::Item> {
        while (self.row_index as usize) < self.base.ids.len() && !self.overlay.live_rows().contains(self.row_index) {
            self.row_index += 1;
        }
        let row_id =
            ((self.row_index as usize) < self.base.ids.len()).then(|| self.base.ids.get(self.row_index as usize));
        let waiting = if self.is_overlay_done { None } else { self.overlay.next_item(self.overlay_after.as_deref()) };
        if let Some((id, vector)) = waiting.filter(|(id, _)| row_id.is_none_or(|row_id| ***id < *row_id)) {
            let item = (Arc::clone(id), vector.to_vec());
            self.overlay_after = Some(Arc::clone(id));
            return Some(item);
        }
        self.is_overlay_done = waiting.is_none();
        let item = (Arc::from(row_id?), self.base.row(self.row_index));
        self.row_index += 1;
        Some(item)
    }
}

#[cfg(test)]
mod tests;
