//! [`ItemIndex`]: a shard's item vectors by id, searchable while they change.
//!
//! An immutable segment holds the rows of a model version, sorted by id, so that ties between rows favour the smaller
//! id. New and replaced vectors go into a small overlay that is scanned exactly, and hidden (taken-down) items are
//! masked out. When [`ItemIndex::overlay_len`] exceeds about 5 % of [`ItemIndex::segment_len`], or
//! [`ItemIndex::masked_row_count`] 10 %, the owner builds a new index in the background and swaps it in. Hidden items
//! stay out of the new segment ([`ItemIndex::with_hidden`]), so both counts start at 0 again.
//!
//! # Concurrency
//! All methods take `&self`. A search holds the lock only to clone an `Arc` of the overlay, so writers never wait for a
//! search, and a search sees each change entirely or not at all. A writer updates the overlay in place if no search
//! holds it. Otherwise it copies the overlay without its vectors, which takes microseconds per thousand items.

pub mod neighbours;
mod overlay;
pub mod posting_lists;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;

pub use posting_lists::NeighbourEdge;

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::exact::{ExactSegment, prefetch};
use crate::exclusions::{ExclusionSet, Exclusions, FingerprintIndex};
use crate::ids::{SortedIds, check_id};
use crate::ivf::{HistoryQuery, IvfCalibration, IvfSegment};
use crate::score::{check_dim, check_vector};
use crate::segment::{MAX_SEGMENT_ROWS, SegmentQuery, VectorSegment};
use crate::settings::{IndexSettings, SearchEngineKind};
use crate::top_k::SearchHit;
use overlay::IndexOverlay;

/// The maximum number of queries that are scanned together. It bounds the memory of their filters, which take one bit
/// per row each.
const MAX_QUERIES_PER_SCAN: usize = 64;

/// An item of a search result.
#[derive(Clone, Debug, PartialEq)]
pub struct ScoredItem {
    pub id: Arc<str>,
    /// The [`dot`](crate::score::dot) product of the query and the item's vector.
    pub score: f32,
}

/// One query of a batch.
#[derive(Clone, Copy, Debug)]
pub struct VectorQuery<'a> {
    /// The query vector, which must have `dim` components.
    pub vector: &'a [f32],
    /// Items to leave out of the results.
    pub exclusions: Exclusions<'a>,
}

/// The engine with which an index is built.
#[derive(Clone, Copy)]
pub enum SegmentEngine<'a> {
    /// One of those that a node's settings can name.
    Configured(SearchEngineKind),
    /// Inverted lists that are calibrated on such queries, or the exact engine if they miss their recall.
    InvertedLists(&'a HistoryQuery<'a>),
}

/// The searchable items of one shard under one model version.
pub struct ItemIndex {
    base: Arc<BaseSegment>,
    /// The rows of items that were hidden when the index was built. They are not part of the segment.
    hidden: BTreeMap<Arc<str>, Arc<[f32]>>,
    /// The fingerprints of the segment's items.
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
    /// Builds an index from (id, vector) rows in any order.
    ///
    /// # Errors
    /// Fails unless the ids are distinct and 1 to 256 bytes long, `dim` is from 1 to 4096, and every vector has `dim`
    /// components within [`MAX_COMPONENT`](crate::MAX_COMPONENT). [`SearchEngineKind::Hnsw`] also fails if HNSW is not
    /// compiled in or misses its recall floor. [`SearchEngineKind::Auto`] then falls back to exact search and records
    /// the [`ItemIndex::fallback_reason`].
    pub fn build(
        engine: SearchEngineKind,
        settings: &IndexSettings,
        dim: usize,
        rows: Vec<(String, Vec<f32>)>,
    ) -> Result<Self, IndexError> {
        Self::build_with(SegmentEngine::Configured(engine), settings, dim, rows)
    }

    /// Builds an index like [`Self::build`], with any engine and from rows that may be borrowed.
    pub fn build_with(
        engine: SegmentEngine<'_>,
        settings: &IndexSettings,
        dim: usize,
        mut rows: Vec<(String, impl AsRef<[f32]>)>,
    ) -> Result<Self, IndexError> {
        check_dim(dim)?;
        if rows.len() > MAX_SEGMENT_ROWS {
            return Err(IndexError::TooManyRows { rows: rows.len(), id_bytes: 0 });
        }
        rows.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        let ids = SortedIds::new(rows.iter().map(|(id, _)| id.as_str()))?;
        for (id, vector) in &rows {
            check_vector(dim, vector.as_ref())
                .map_err(|error| IndexError::InvalidItem { id: id.clone(), source: Box::new(error) })?;
        }
        // The iterator consumes the rows, so each vector is freed as soon as it has been copied.
        let exact = ExactSegment::build(dim, rows.into_iter().map(|(_, vector)| vector))?;
        let (segment, fallback_reason) = match engine {
            SegmentEngine::Configured(engine) => build_segment(engine, settings, exact)?,
            SegmentEngine::InvertedLists(history_query) => (IvfSegment::build_or_keep(exact, history_query)?, None),
        };
        let overlay = RwLock::new(Arc::new(IndexOverlay::new(ids.len())));
        Ok(Self {
            base: Arc::new(BaseSegment { ids, segment, fallback_reason }),
            hidden: BTreeMap::new(),
            fingerprints: FingerprintIndex::empty(),
            overlay,
            overlay_items_max: settings.overlay_items_max,
        })
    }

    /// Adds items that start out hidden. Searches skip them until [`ItemIndex::unhide`], but [`ItemIndex::row`] returns
    /// their vectors for histories.
    ///
    /// # Errors
    /// Fails on an invalid id or vector, and on an id that the index already has.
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

    /// Enables exclusion by [`Exclusions::fingerprints`]. `fingerprint` computes the fingerprint of an id.
    #[must_use]
    pub fn with_fingerprints(mut self, fingerprint: fn(&str) -> u64) -> Self {
        self.fingerprints = FingerprintIndex::new(&self.base.ids, fingerprint);
        self
    }

    /// Returns true if the item had a vector when the index was built.
    #[must_use]
    pub fn was_built_with(&self, id: &str) -> bool {
        self.fingerprints.row_index(&self.base.ids, id).is_some() || self.hidden.contains_key(id)
    }

    /// Sets or replaces an item's vector, effective from the next search. A hidden item stays hidden until
    /// [`ItemIndex::unhide`].
    ///
    /// # Errors
    /// Fails on an invalid id or vector, and with [`IndexError::OverlayFull`] if the overlay has no space for another
    /// item.
    pub fn upsert(&self, id: &str, vector: &[f32]) -> Result<(), IndexError> {
        check_id(id)?;
        check_vector(self.dim(), vector)
            .map_err(|error| IndexError::InvalidItem { id: id.to_owned(), source: Box::new(error) })?;
        self.update_overlay(|overlay, ids| {
            if overlay.overlay_len() >= self.overlay_items_max && !overlay.contains(id) {
                return Err(IndexError::OverlayFull { max: self.overlay_items_max });
            }
            overlay.upsert(ids, id, self.fingerprints.fingerprint(id), vector);
            Ok(())
        })
    }

    /// Hides an item from all later searches, even if it has no vector yet. Returns true if it was visible before. An
    /// invalid id is ignored.
    pub fn hide(&self, id: &str) -> bool {
        check_id(id).is_ok() && self.update_overlay(|overlay, ids| overlay.hide(ids, id))
    }

    /// Makes a hidden item visible again, with its latest vector. Returns true if it is visible afterwards.
    pub fn unhide(&self, id: &str) -> bool {
        self.update_overlay(|overlay, ids| {
            overlay.unhide(ids, id, self.fingerprints.fingerprint(id), self.hidden.get(id))
        })
    }

    /// Removes an item's vector, from both searches and [`ItemIndex::row`], until the next [`ItemIndex::upsert`]. The
    /// item also stops being hidden.
    pub fn delete(&self, id: &str) {
        let was_built_with = self.was_built_with(id);
        self.update_overlay(|overlay, ids| overlay.delete(ids, id, was_built_with));
    }

    /// Returns the `k` best visible items that are not excluded, by descending score and then ascending id. There are
    /// fewer only if fewer items qualify.
    ///
    /// # Errors
    /// Fails if the query has the wrong dimension or an invalid component.
    pub fn search<'a>(
        &self,
        query: &[f32],
        k: usize,
        exclusions: impl Into<Exclusions<'a>>,
    ) -> Result<Vec<ScoredItem>, IndexError> {
        let overlay = self.overlay_snapshot();
        let excluded = ExclusionSet::new(exclusions.into());
        let allowed = excluded.allowed_rows(&self.base.ids, &self.fingerprints, overlay.live_rows());
        let hits = self.base.segment.search(query, k, &allowed)?;
        Ok(self.merge_results(hits, overlay.search(query, k, &excluded), k))
    }

    /// Runs many queries against one snapshot of the index. The results equal those of [`ItemIndex::search`], but need
    /// less memory traffic.
    pub fn search_batch(&self, queries: &[VectorQuery<'_>], k: usize) -> Result<Vec<Vec<ScoredItem>>, IndexError> {
        let overlay = self.overlay_snapshot();
        let mut results = Vec::with_capacity(queries.len());
        for (query, hits) in queries.iter().zip(self.scan_segment(&overlay, queries, k)?) {
            let from_overlay = overlay.search(query.vector, k, &ExclusionSet::new(query.exclusions));
            results.push(self.merge_results(hits, from_overlay, k));
        }
        Ok(results)
    }

    /// Returns each query's best `k` rows of the segment that `overlay` does not mask.
    fn scan_segment(
        &self,
        overlay: &IndexOverlay,
        queries: &[VectorQuery<'_>],
        k: usize,
    ) -> Result<Vec<Vec<SearchHit>>, IndexError> {
        let mut results = Vec::with_capacity(queries.len());
        for chunk in queries.chunks(MAX_QUERIES_PER_SCAN) {
            let allowed: Vec<Cow<'_, Bitmap>> = chunk
                .iter()
                .map(|query| ExclusionSet::new(query.exclusions))
                .map(|excluded| excluded.allowed_rows(&self.base.ids, &self.fingerprints, overlay.live_rows()))
                .collect();
            let subsets: Vec<Option<Arc<Bitmap>>> =
                chunk.iter().map(|query| Some(query.exclusions.allowed_items?.segment_rows(&self.base.ids))).collect();
            let mut segment_queries = Vec::with_capacity(chunk.len());
            for ((query, allowed), subset) in chunk.iter().zip(&allowed).zip(&subsets) {
                segment_queries.push(SegmentQuery { query: query.vector, allowed, shared_subset: subset.as_ref() });
            }
            results.extend(self.base.segment.search_batch(&segment_queries, k)?);
        }
        Ok(results)
    }

    /// Returns the vector of a visible item.
    #[must_use]
    pub fn vector(&self, id: &str) -> Option<Vec<f32>> {
        let overlay = self.overlay_snapshot();
        if let Some(vector) = overlay.vector(id) {
            return Some(vector.to_vec());
        }
        let row_index = self
            .fingerprints
            .row_index(&self.base.ids, id)
            .filter(|&row_index| overlay.live_rows().contains(row_index))?;
        Some(self.base.row(row_index))
    }

    /// Returns an item's vector even if the item is hidden, because a hidden item still counts in users' histories.
    #[must_use]
    pub fn row(&self, id: &str) -> Option<Vec<f32>> {
        if let Some(vector) = self.overlay_snapshot().last_vector(id) {
            return vector.map(<[f32]>::to_vec);
        }
        let segment_row = self.fingerprints.row_index(&self.base.ids, id).map(|row_index| self.base.row(row_index));
        segment_row.or_else(|| self.hidden.get(id).map(|vector| vector.to_vec()))
    }

    /// Returns the position of an item's vector in the segment, or `None` if the item was not visible when the index
    /// was built.
    #[must_use]
    pub fn segment_row_index(&self, id: &str) -> Option<u32> {
        self.fingerprints.row_index(&self.base.ids, id)
    }

    /// Returns the vector that was at a [`Self::segment_row_index`] when the index was built. It is much faster than
    /// [`Self::row`], but ignores later changes.
    #[must_use]
    pub fn segment_row(&self, row_index: u32) -> Cow<'_, [f32]> {
        self.base.segment.borrow_row(row_index).map_or_else(|| Cow::Owned(self.base.row(row_index)), Cow::Borrowed)
    }

    /// Hints that the vector at a [`Self::segment_row_index`] will be read soon.
    pub fn prefetch_segment_row(&self, row_index: u32) {
        if let Some(row) = self.base.segment.borrow_row(row_index) {
            prefetch(row);
        }
    }

    /// Searches like [`Self::search`], but ignores the overlay's vectors and returns each hit's
    /// [`Self::segment_row_index`] instead of its id.
    ///
    /// # Errors
    /// Fails if the query has the wrong dimension or an invalid component.
    pub fn search_segment(
        &self,
        query: &[f32],
        k: usize,
        exclusions: Exclusions<'_>,
    ) -> Result<Vec<SearchHit>, IndexError> {
        Ok(self.search_segment_batch(&[VectorQuery { vector: query, exclusions }], k)?.swap_remove(0))
    }

    /// Returns the result of [`Self::search_segment`] for each query, from one pass over the rows.
    ///
    /// # Errors
    /// Fails if any query is invalid.
    pub fn search_segment_batch(
        &self,
        queries: &[VectorQuery<'_>],
        k: usize,
    ) -> Result<Vec<Vec<SearchHit>>, IndexError> {
        self.scan_segment(&self.overlay_snapshot(), queries, k)
    }

    /// Iterates over a snapshot of the visible items and their vectors, in ascending order of id.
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

    /// Returns the number of visible items.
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

    /// Returns the number of rows in the segment, including masked ones.
    #[must_use]
    pub fn segment_len(&self) -> usize {
        self.base.segment.len()
    }

    /// Returns the number of items in the overlay, including hidden ones.
    #[must_use]
    pub fn overlay_len(&self) -> usize {
        self.overlay_snapshot().overlay_len()
    }

    /// Returns the number of segment rows that searches skip because they were hidden, replaced or deleted.
    #[must_use]
    pub fn masked_row_count(&self) -> usize {
        self.overlay_snapshot().masked_row_count()
    }

    /// Returns the name of the segment's engine, `exact`, `hnsw` or `ivf`, for status and metrics.
    #[must_use]
    pub fn engine(&self) -> &'static str {
        self.base.segment.name()
    }

    /// Returns the measured cost and recall of a search, if the index has inverted lists.
    #[must_use]
    pub fn calibration(&self) -> Option<IvfCalibration> {
        self.base.segment.calibration()
    }

    /// Returns true if searches return the true top k.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.base.segment.is_exact()
    }

    /// Returns the error that made [`SearchEngineKind::Auto`] fall back to exact search, for the owner to log.
    #[must_use]
    pub fn fallback_reason(&self) -> Option<&IndexError> {
        self.base.fallback_reason.as_ref()
    }

    /// Returns the approximate heap memory of the index.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let hidden: usize = self.hidden.iter().map(|(id, row)| id.len() + size_of_val(&**row)).sum();
        let ids = self.base.ids.memory_bytes() + self.fingerprints.memory_bytes();
        self.base.segment.memory_bytes() + ids + hidden as u64 + self.overlay_snapshot().memory_bytes(self.dim())
    }

    fn overlay_snapshot(&self) -> Arc<IndexOverlay> {
        Arc::clone(&self.overlay.read())
    }

    fn update_overlay<T>(&self, edit: impl FnOnce(&mut IndexOverlay, &SortedIds) -> T) -> T {
        let mut overlay = self.overlay.write();
        edit(Arc::make_mut(&mut overlay), &self.base.ids)
    }

    /// Merges the segment's hits and the overlay's items into the top `k`. Both lists are sorted and have no id in
    /// common.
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
    /// Copies a row, which must exist.
    fn row(&self, row_index: u32) -> Vec<f32> {
        let mut row = vec![0.0; self.segment.dim()];
        self.segment.row(row_index, &mut row);
        row
    }
}

fn build_segment(
    engine: SearchEngineKind,
    settings: &IndexSettings,
    exact: ExactSegment,
) -> Result<(Box<dyn VectorSegment>, Option<IndexError>), IndexError> {
    let wants_hnsw = match engine {
        SearchEngineKind::Exact => false,
        SearchEngineKind::Hnsw => true,
        SearchEngineKind::Auto => cfg!(feature = "faiss") && exact.len() >= settings.hnsw_rows_min,
    };
    if !wants_hnsw {
        return Ok((Box::new(exact), None));
    }
    match build_hnsw(settings, exact) {
        Ok(hnsw) => Ok((hnsw, None)),
        Err((exact, error)) if engine == SearchEngineKind::Auto => Ok((Box::new(exact), Some(error))),
        Err((_, error)) => Err(error),
    }
}

/// Builds an HNSW segment, or returns the exact segment with the error.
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
    /// The next row of the segment to consider.
    row_index: u32,
    /// The id of the last overlay item that was returned.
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
        let next_overlay_item =
            if self.is_overlay_done { None } else { self.overlay.next_item(self.overlay_after.as_deref()) };
        if let Some((id, vector)) = next_overlay_item.filter(|(id, _)| row_id.is_none_or(|row_id| ***id < *row_id)) {
            let item = (Arc::clone(id), vector.to_vec());
            self.overlay_after = Some(Arc::clone(id));
            return Some(item);
        }
        self.is_overlay_done = next_overlay_item.is_none();
        let item = (Arc::from(row_id?), self.base.row(self.row_index));
        self.row_index += 1;
        Some(item)
    }
}

#[cfg(test)]
mod tests;
