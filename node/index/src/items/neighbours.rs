//! [`NeighbourIndex`]: a shard's items with the edge weights of a graph filter, searchable while items are hidden and
//! unhidden.
//!
//! A query is a history, given as the fingerprints of its items (the *sources*). The score of an item of this shard (a
//! *target*) is the sum of the sources' weights for it. Weights are added in fingerprint order, so a score has the same
//! bits for any sharding. Items added after training are not in this index and are found through popularity instead.

use std::borrow::Cow;
use std::sync::Arc;

use parking_lot::RwLock;

use super::ScoredItem;
use super::overlay::IndexOverlay;
use super::posting_lists::{NeighbourEdge, PostingLists, SourceItems};
use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::exclusions::{ExclusionSet, Exclusions, FingerprintIndex};
use crate::ids::SortedIds;
use crate::segment::MAX_SEGMENT_ROWS;
use crate::sparse_scores::SparseScores;
use crate::top_k::{SearchHit, TopK};

/// The searchable items of one shard under one graph model.
pub struct NeighbourIndex {
    ids: SortedIds,
    fingerprints: FingerprintIndex,
    lists: PostingLists,
    overlay: RwLock<Arc<IndexOverlay>>,
}

impl NeighbourIndex {
    /// Builds the index from the target `ids`, in any order, and their edges, whose targets are indexes into
    /// `ids`. If two sources share a fingerprint and a
    /// target, the larger weight is kept.
    ///
    /// # Errors
    /// Fails on an invalid or duplicate id, on more than [`MAX_SEGMENT_ROWS`] ids, on a weight that is not positive and
    /// finite, and on an edge whose target is out of range.
    pub fn build(ids: &[&str], mut edges: Vec<NeighbourEdge>) -> Result<Self, IndexError> {
        if ids.len() > MAX_SEGMENT_ROWS {
            return Err(IndexError::TooManyRows { rows: ids.len(), id_bytes: 0 });
        }
        let mut order: Vec<u32> = (0..).take(ids.len()).collect();
        order.sort_unstable_by_key(|index| ids[*index as usize]);
        let sorted = SortedIds::new(order.iter().map(|index| ids[*index as usize]))?;
        let mut row_indexes = vec![0u32; ids.len()];
        for (row_index, index) in (0u32..).zip(&order) {
            row_indexes[*index as usize] = row_index;
        }

        for edge in &mut edges {
            let fingerprint = edge.source;
            let Some(&row_index) = row_indexes.get(edge.target as usize) else {
                return Err(IndexError::InvalidNeighbour { fingerprint, reason: "its target item does not exist" });
            };
            if !(edge.weight > 0.0 && edge.weight.is_finite()) {
                return Err(IndexError::InvalidNeighbour {
                    fingerprint,
                    reason: "its weight is not positive and finite",
                });
            }
            edge.target = row_index;
        }
        let overlay = RwLock::new(Arc::new(IndexOverlay::new(sorted.len())));
        Ok(Self { ids: sorted, fingerprints: FingerprintIndex::empty(), lists: PostingLists::new(edges), overlay })
    }

    /// Enables exclusion by [`Exclusions::fingerprints`]. `fingerprint` must be the function that was used for the
    /// sources.
    #[must_use]
    pub fn with_fingerprints(mut self, fingerprint: fn(&str) -> u64) -> Self {
        self.fingerprints = FingerprintIndex::new(&self.ids, fingerprint);
        self
    }

    /// Scores the items that a history points to; see [`PostingLists::score_history`].
    #[must_use]
    pub fn score_history(&self, sources: SourceItems<'_>) -> NeighbourScores<'_> {
        NeighbourScores { index: self, scores: self.lists.score_history(sources) }
    }

    /// Scores the items that weighted sources point to; see [`PostingLists::score_weighted_sources`].
    #[must_use]
    pub fn score_weighted_sources(&self, sources: &[(u64, f32)]) -> NeighbourScores<'_> {
        NeighbourScores { index: self, scores: self.lists.score_weighted_sources(sources) }
    }

    /// Returns, for each of `ids`, the weight of each of `sources`, or 0 where there is no edge. An unknown item gives
    /// `None`. Hidden items keep their weights.
    #[must_use]
    pub fn weights(&self, ids: &[&str], sources: &[u64]) -> Vec<Option<Vec<f32>>> {
        ids.iter().map(|id| Some(self.lists.weights(self.ids.row_index(id)?, sources))).collect()
    }

    /// Hides an item. Returns true if it was visible before.
    pub fn hide(&self, id: &str) -> bool {
        crate::ids::check_id(id).is_ok() && self.update_overlay(|overlay, ids| overlay.hide(ids, id))
    }

    /// Makes a hidden item visible again. Returns true if it is visible afterwards.
    pub fn unhide(&self, id: &str) -> bool {
        self.update_overlay(|overlay, ids| overlay.unhide(ids, id, self.fingerprints.fingerprint(id), None))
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

    /// Iterates over all ids in row order, including hidden ones.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        (0..self.ids.len()).map(|row_index| self.ids.get(row_index))
    }

    /// Returns some source that has an edge, for use in a probe query.
    #[must_use]
    pub fn any_source(&self) -> Option<u64> {
        self.lists.first_source()
    }

    fn overlay_snapshot(&self) -> Arc<IndexOverlay> {
        Arc::clone(&self.overlay.read())
    }

    fn update_overlay<T>(&self, edit: impl FnOnce(&mut IndexOverlay, &SortedIds) -> T) -> T {
        let mut overlay = self.overlay.write();
        edit(Arc::make_mut(&mut overlay), &self.ids)
    }
}

impl std::fmt::Debug for NeighbourIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut index = f.debug_struct("NeighbourIndex");
        index.field("len", &self.len()).field("neighbours", &self.lists).finish_non_exhaustive()
    }
}

/// The scores of an index's items for one history.
pub struct NeighbourScores<'a> {
    index: &'a NeighbourIndex,
    /// The scores by row.
    scores: SparseScores,
}

impl NeighbourScores<'_> {
    /// Returns up to `k` visible items with a positive score that are not excluded, by descending score and then
    /// ascending id.
    #[must_use]
    pub fn top_items<'a>(&self, k: usize, exclusions: impl Into<Exclusions<'a>>) -> Vec<ScoredItem> {
        let index = self.index;
        let overlay = index.overlay_snapshot();
        let excluded = ExclusionSet::new(exclusions.into());
        let allowed: Cow<'_, Bitmap> = excluded.allowed_rows(&index.ids, &index.fingerprints, overlay.live_rows());

        let mut top = TopK::new(k.min(index.ids.len()));
        for (row_index, score) in self.scores.iter().filter(|(_, score)| *score > 0.0) {
            if allowed.contains(row_index) {
                top.offer(SearchHit { row_index, score });
            }
        }
        let hits = top.into_hits().into_iter();
        hits.map(|hit| ScoredItem { id: Arc::from(index.ids.get(hit.row_index as usize)), score: hit.score }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn history(liked: &[u64]) -> SourceItems<'_> {
        SourceItems { liked, disliked: &[] }
    }
    use std::collections::{BTreeMap, BTreeSet};

    const ITEMS: u32 = 12;

    fn id(item: u32) -> String {
        // The ids do not sort in the order of the numbers.
        format!("{}-{item}", (item * 7) % 5)
    }

    fn index(weights: &BTreeMap<(u64, u32), f32>) -> NeighbourIndex {
        let ids: Vec<String> = (0..ITEMS).map(id).collect();
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let neighbour =
            |(&(source, item), &weight): (&(u64, u32), &f32)| NeighbourEdge { source, target: item, weight };
        NeighbourIndex::build(&ids, weights.iter().map(neighbour).collect()).unwrap()
    }

    fn weights() -> impl Strategy<Value = BTreeMap<(u64, u32), f32>> {
        prop::collection::btree_map((0u64..9, 0..ITEMS), prop::sample::select(vec![0.25f32, 0.5, 1.0, 3.0]), 0..60)
    }

    proptest! {
        #[test]
        fn results_equal_brute_force_over_the_visible_items(
            weights in weights(),
            sources in prop::collection::vec(0u64..12, 0..12),
            k in 0usize..15,
            hidden in prop::collection::btree_set(0..ITEMS, 0..5),
            excluded in prop::collection::btree_set(0..ITEMS, 0..5),
        ) {
            let index = index(&weights);
            hidden.iter().for_each(|item| _ = index.hide(&id(*item)));
            let distinct: BTreeSet<u64> = sources.iter().copied().collect();
            let mut expected: Vec<(String, f32)> = (0..ITEMS)
                .filter(|item| !hidden.contains(item) && !excluded.contains(item))
                .map(|item| (id(item), distinct.iter().filter_map(|source| weights.get(&(*source, item))).sum::<f32>()))
                .filter(|(_, score)| *score > 0.0)
                .collect();
            expected.sort_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            expected.truncate(k);
            let exclude: Vec<String> = excluded.iter().map(|item| id(*item)).collect();
            let exclude: Vec<&str> = exclude.iter().map(String::as_str).collect();
            let found = index.score_history(history(&sources)).top_items(k, &exclude[..]);
            let long: Vec<u64> = sources.iter().copied().chain((100..).take(512)).collect();
            prop_assert_eq!(&index.score_history(history(&long)).top_items(k, &exclude[..]), &found);
            prop_assert_eq!(found.iter().map(|item| (item.id.to_string(), item.score)).collect::<Vec<_>>(), expected);
            prop_assert_eq!(index.len(), ITEMS as usize - hidden.len());
            for item in 0..ITEMS {
                let expected_weights: Vec<f32> =
                    (0..12).map(|source| weights.get(&(source, item)).copied().unwrap_or(0.0)).collect();
                prop_assert_eq!(index.weights(&[&id(item)], &(0..12).collect::<Vec<u64>>()), [Some(expected_weights)]);
            }
        }
    }

    #[test]
    fn a_hidden_item_comes_back_with_its_weights() {
        let index = index(&BTreeMap::from([((4, 3), 2.0)]));
        assert!(index.hide(&id(3)) && index.score_history(history(&[4])).top_items(5, &[]).is_empty());
        assert!(index.unhide(&id(3)));
        assert_eq!(index.score_history(history(&[4])).top_items(5, &[]), [ScoredItem { id: id(3).into(), score: 2.0 }]);
        assert_eq!(index.weights(&["nobody"], &[4]), [None]);
        assert!(!index.hide("nobody") && !index.unhide("nobody"));
    }

    #[test]
    fn invalid_edges_are_rejected() {
        for (item, weight) in [(1, 1.0), (0, 0.0), (0, f32::NAN), (0, f32::INFINITY)] {
            let built = NeighbourIndex::build(&["a"], vec![NeighbourEdge { source: 1, target: item, weight }]);
            assert!(matches!(built, Err(IndexError::InvalidNeighbour { .. })), "{item} {weight}");
        }
        assert!(matches!(NeighbourIndex::build(&["a", "a"], Vec::new()), Err(IndexError::DuplicateId { .. })));
        // Two source items can have the same fingerprint. The larger of their weights is used.
        let twice = [1.0, 2.0].map(|weight| NeighbourEdge { source: 1, target: 0, weight });
        let index = NeighbourIndex::build(&["a"], twice.into()).unwrap();
        assert_eq!(index.weights(&["a"], &[1]), [Some(vec![2.0])]);
    }
}
