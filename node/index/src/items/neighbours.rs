//! [`NeighbourIndex`]: a shard's items under the lists of a graph filter, searchable while items are taken down and restored.
//!
//! A query is a history: the fingerprints of its items, the *sources*. A *target*, an item of this shard, scores the sum of the weights
//! that the sources have for it. Weights are added in the order of the sources' fingerprints, so a score has the same bits however items are
//! spread over shards. Items that came after the model was trained have no place here; popularity finds them.

use std::borrow::Cow;
use std::sync::{Arc, PoisonError, RwLock};

use super::ScoredItem;
use super::overlay::IndexOverlay;
use super::posting_lists::{Posting, PostingLists};
use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::exclusions::{ExclusionSet, Exclusions, FingerprintIndex};
use crate::ids::SortedIds;
use crate::segment::MAX_SEGMENT_ROWS;
use crate::top_k::{SearchHit, TopK};

/// So many sources reach most items. One pass over all scores then costs less than noting each item as it is reached.
const MIN_DENSE_SOURCES: usize = 512;

/// A weight that a source has for an item: `at` counts the ids as they are given to [`NeighbourIndex::build`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NeighbourEdge {
    /// The source's fingerprint.
    pub source: u64,
    /// The target item's position.
    pub target: u32,
    /// Above 0 and finite.
    pub weight: f32,
}

/// The searchable items of one shard under one graph model.
pub struct NeighbourIndex {
    ids: SortedIds,
    fingerprints: FingerprintIndex,
    lists: PostingLists,
    overlay: RwLock<Arc<IndexOverlay>>,
}

impl NeighbourIndex {
    /// Builds the index of `ids` (in any order, each once, 1..=256 bytes) with their neighbours. Of several weights of one source for one item
    /// (two sources of one fingerprint) the largest stays.
    ///
    /// # Errors
    /// Bad or repeated ids; more than [`MAX_SEGMENT_ROWS`] of them; a weight that is not above 0 and finite; a neighbour of no item.
    pub fn build(ids: &[&str], mut neighbours: Vec<NeighbourEdge>) -> Result<Self, IndexError> {
        if ids.len() > MAX_SEGMENT_ROWS {
            return Err(IndexError::TooManyRows { rows: ids.len(), id_bytes: 0 });
        }
        let mut order: Vec<u32> = (0..).take(ids.len()).collect();
        order.sort_unstable_by_key(|at| ids[*at as usize]);
        let sorted = SortedIds::new(order.iter().map(|at| ids[*at as usize]))?;
        let mut positions = vec![0u32; ids.len()];
        (0u32..).zip(&order).for_each(|(position, at)| positions[*at as usize] = position);
        for neighbour in &mut neighbours {
            let position = positions.get(neighbour.target as usize).copied();
            neighbour.target = position
                .ok_or(IndexError::InvalidNeighbour { fingerprint: neighbour.source, reason: "it is of no item" })?;
            if !(neighbour.weight > 0.0 && neighbour.weight.is_finite()) {
                return Err(IndexError::InvalidNeighbour {
                    fingerprint: neighbour.source,
                    reason: "it is not above 0 and finite",
                });
            }
        }
        let delta = RwLock::new(Arc::new(IndexOverlay::new(sorted.len())));
        Ok(Self {
            ids: sorted,
            fingerprints: FingerprintIndex::empty(),
            lists: PostingLists::new(neighbours),
            overlay: delta,
        })
    }

    /// The same index, which finds items by fingerprints as well: [`Exclusions::prints`]. `print` gives an id's, as those of the sources are.
    #[must_use]
    pub fn with_fingerprints(mut self, print: fn(&str) -> u64) -> Self {
        self.fingerprints = FingerprintIndex::new(&self.ids, print);
        self
    }

    /// Scores every item by a history. Sources count once each, in any order; unknown ones are ignored.
    #[must_use]
    pub fn score_history(&self, sources: SourceItems<'_>) -> NeighbourScores<'_> {
        let (mut scores, mut reached) = (vec![0.0f32; self.ids.len()], Vec::new());
        if sources.liked.len() >= MIN_DENSE_SOURCES.max(scores.len() / 64) {
            self.postings(sources.liked).for_each(|entry| scores[entry.row_index as usize] += entry.weight);
            reached.extend(0..scores.len() as u32);
        } else {
            for entry in self.postings(sources.liked) {
                let score = &mut scores[entry.row_index as usize];
                if *score == 0.0 {
                    reached.push(entry.row_index);
                }
                *score += entry.weight;
            }
        }
        for entry in self.postings(sources.disliked) {
            let score = &mut scores[entry.row_index as usize];
            *score = (*score - DISLIKE_WEIGHT * entry.weight).max(0.0);
        }
        reached.retain(|at| scores[*at as usize] > 0.0);
        NeighbourScores { index: self, scores, nonzero_rows: reached }
    }

    /// Scores every item by sources that each count so many times, added up in their order.
    #[must_use]
    pub fn score_weighted_sources(&self, sources: &[(u64, f32)]) -> NeighbourScores<'_> {
        let (mut scores, mut reached) = (vec![0.0f32; self.ids.len()], Vec::new());
        for (source, factor) in sources {
            for entry in self.lists.postings_for(*source).iter().filter(|entry| factor * entry.weight > 0.0) {
                let score = &mut scores[entry.row_index as usize];
                reached.extend((*score == 0.0).then_some(entry.row_index));
                *score += factor * entry.weight;
            }
        }
        NeighbourScores { index: self, scores, nonzero_rows: reached }
    }

    /// Entries of all `sources`, in the order of their fingerprints, each source once.
    fn postings(&self, sources: &[u64]) -> impl Iterator<Item = &Posting> {
        let mut sources = sources.to_vec();
        sources.sort_unstable();
        sources.dedup();
        // Finding all lists before reading any lets the processor fetch several at a time.
        let lists: Vec<&[Posting]> = sources.into_iter().map(|source| self.lists.postings_for(source)).collect();
        lists.into_iter().flatten()
    }

    /// Weights of each item, one for each of `sources` in their order: 0 where a source has none, `None` for an item without a place here. Items
    /// that are taken down have theirs too.
    #[must_use]
    pub fn weights(&self, ids: &[&str], sources: &[u64]) -> Vec<Option<Vec<f32>>> {
        let lists: Vec<&[Posting]> = sources.iter().map(|source| self.lists.postings_for(*source)).collect();
        let weight = |list: &&[Posting], position: u32| {
            list.binary_search_by_key(&position, |entry| entry.row_index).map_or(0.0, |at| list[at].weight)
        };
        let weights = |position| lists.iter().map(|list| weight(list, position)).collect();
        ids.iter().map(|id| self.ids.row_index(id).map(weights)).collect()
    }

    /// The positions of the items that are neither hidden nor excluded.
    #[must_use]
    pub fn allowed_rows(&self, excluded: &ExclusionSet<'_>) -> Bitmap {
        excluded.allowed_rows(&self.ids, &self.fingerprints, self.overlay_snapshot().live_rows()).into_owned()
    }

    /// Hides an item. Returns whether it could be found until now.
    pub fn hide(&self, id: &str) -> bool {
        crate::ids::check_id(id).is_ok() && self.update_overlay(|delta, ids| delta.hide(ids, id))
    }

    /// Shows a hidden item again. Returns whether it can be found from now on.
    pub fn unhide(&self, id: &str) -> bool {
        self.update_overlay(|delta, ids| delta.unhide(ids, (id, self.fingerprints.fingerprint(id)), None))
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

    /// Every id, hidden ones included, ascending by bytes.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        (0..self.ids.len()).map(|position| self.ids.get(position))
    }

    /// A source with a weight for an item, where there is any: what a probe asks for.
    #[must_use]
    pub fn any_source(&self) -> Option<u64> {
        self.lists.first_source()
    }

    fn overlay_snapshot(&self) -> Arc<IndexOverlay> {
        // A panic while writing leaves a delta that is whole or lacks its last change; serving goes on.
        Arc::clone(&self.overlay.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn update_overlay<T>(&self, edit: impl FnOnce(&mut IndexOverlay, &SortedIds) -> T) -> T {
        let mut delta = self.overlay.write().unwrap_or_else(PoisonError::into_inner);
        edit(Arc::make_mut(&mut delta), &self.ids)
    }
}

/// The weight of a dislike relative to a like, subtracted from an item's score. Measured in decision 0041.
const DISLIKE_WEIGHT: f32 = 0.25;

/// A history: fingerprints of its items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceItems<'a> {
    /// Liked items. A candidate's score is the sum of their weights for it.
    pub liked: &'a [u64],
    /// Disliked items. A fraction of their weights is subtracted from the score, down to 0.
    pub disliked: &'a [u64],
}

impl std::fmt::Debug for NeighbourIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut index = f.debug_struct("NeighbourIndex");
        index.field("len", &self.len()).field("neighbours", &self.lists.len()).finish_non_exhaustive()
    }
}

/// Scores of an index's items by one history.
pub struct NeighbourScores<'a> {
    index: &'a NeighbourIndex,
    /// Indexed by item position.
    scores: Vec<f32>,
    /// Positions that score above 0.
    nonzero_rows: Vec<u32>,
}

impl NeighbourScores<'_> {
    /// The `min(k, reached)` best items outside `exclude` that score above 0: score descending, id bytes ascending.
    #[must_use]
    pub fn top_items<'a>(&self, k: usize, exclude: impl Into<Exclusions<'a>>) -> Vec<ScoredItem> {
        let (index, delta) = (self.index, self.index.overlay_snapshot());
        let excluded = ExclusionSet::new(exclude.into());
        let allowed: Cow<'_, Bitmap> = excluded.allowed_rows(&index.ids, &index.fingerprints, delta.live_rows());
        let item =
            |hit: SearchHit| ScoredItem { id: Arc::from(index.ids.get(hit.row_index as usize)), score: hit.score };
        self.top_rows(k, &allowed).into_iter().map(item).collect()
    }

    /// The `k` best of some positions that score above 0.
    #[must_use]
    pub fn top_rows(&self, k: usize, allowed: &Bitmap) -> Vec<SearchHit> {
        let reached = self.nonzero_rows.iter().filter(|position| allowed.contains(**position));
        let mut top = TopK::new(k.min(self.nonzero_rows.len()));
        reached.for_each(|position| top.offer(SearchHit { row_index: *position, score: self.row_score(*position) }));
        top.into_hits()
    }

    /// The score at a position; 0 beyond the last.
    #[must_use]
    pub fn row_score(&self, position: u32) -> f32 {
        self.scores.get(position as usize).copied().unwrap_or(0.0)
    }

    /// The scores of `ids`, those that [`Self::top`] ranks by: 0 for an item that no source reaches, or without a place in the index.
    #[must_use]
    pub fn item_scores(&self, ids: &[&str]) -> Vec<f32> {
        ids.iter()
            .map(|id| {
                self.index
                    .fingerprints
                    .row_index(&self.index.ids, id)
                    .map_or(0.0, |position| self.scores[position as usize])
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of(liked: &[u64]) -> SourceItems<'_> {
        SourceItems { liked, disliked: &[] }
    }
    use std::collections::{BTreeMap, BTreeSet};

    const ITEMS: u32 = 12;

    fn id(at: u32) -> String {
        // Not in the order of the numbers.
        format!("{}-{at}", (at * 7) % 5)
    }

    fn index(weights: &BTreeMap<(u64, u32), f32>) -> NeighbourIndex {
        let ids: Vec<String> = (0..ITEMS).map(id).collect();
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let neighbour = |(&(source, at), &weight): (&(u64, u32), &f32)| NeighbourEdge { source, target: at, weight };
        NeighbourIndex::build(&ids, weights.iter().map(neighbour).collect()).unwrap()
    }

    fn weights() -> impl Strategy<Value = BTreeMap<(u64, u32), f32>> {
        prop::collection::btree_map((0u64..9, 0..ITEMS), prop::sample::select(vec![0.25f32, 0.5, 1.0, 3.0]), 0..60)
    }

    proptest! {
        #[test]
        fn answers_are_brute_force_over_what_is_shown(
            weights in weights(), sources in prop::collection::vec(0u64..12, 0..12), k in 0usize..15,
            hidden in prop::collection::btree_set(0..ITEMS, 0..5), excluded in prop::collection::btree_set(0..ITEMS, 0..5),
        ) {
            let index = index(&weights);
            hidden.iter().for_each(|at| _ = index.hide(&id(*at)));
            let distinct: BTreeSet<u64> = sources.iter().copied().collect();
            let mut brute: Vec<(String, f32)> = (0..ITEMS)
                .filter(|at| !hidden.contains(at) && !excluded.contains(at))
                .map(|at| (id(at), distinct.iter().filter_map(|source| weights.get(&(*source, at))).sum::<f32>()))
                .filter(|(_, score)| *score > 0.0)
                .collect();
            brute.sort_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            brute.truncate(k);
            let exclude: Vec<String> = excluded.iter().map(|at| id(*at)).collect();
            let exclude: Vec<&str> = exclude.iter().map(String::as_str).collect();
            let found = index.score_history(of(&sources)).top_items(k, &exclude[..]);
            let long: Vec<u64> = sources.iter().copied().chain((100..).take(MIN_DENSE_SOURCES)).collect();
            prop_assert_eq!(&index.score_history(of(&long)).top_items(k, &exclude[..]), &found);
            prop_assert_eq!(found.iter().map(|item| (item.id.to_string(), item.score)).collect::<Vec<_>>(), brute);
            prop_assert_eq!(index.len(), ITEMS as usize - hidden.len());
            for at in 0..ITEMS {
                let of: Vec<f32> = (0..12).map(|source| weights.get(&(source, at)).copied().unwrap_or(0.0)).collect();
                prop_assert_eq!(index.weights(&[&id(at)], &(0..12).collect::<Vec<u64>>()), [Some(of)]);
            }
        }
    }

    #[test]
    fn a_hidden_item_comes_back_with_its_weights() {
        let index = index(&BTreeMap::from([((4, 3), 2.0)]));
        assert!(index.hide(&id(3)) && index.score_history(of(&[4])).top_items(5, &[]).is_empty());
        assert!(index.unhide(&id(3)));
        assert_eq!(index.score_history(of(&[4])).top_items(5, &[]), [ScoredItem { id: id(3).into(), score: 2.0 }]);
        assert_eq!(index.weights(&["nobody"], &[4]), [None]);
        assert!(!index.hide("nobody") && !index.unhide("nobody"));
    }

    #[test]
    fn neighbours_that_make_no_sense_are_refused() {
        for (at, weight) in [(1, 1.0), (0, 0.0), (0, f32::NAN), (0, f32::INFINITY)] {
            let built = NeighbourIndex::build(&["a"], vec![NeighbourEdge { source: 1, target: at, weight }]);
            assert!(matches!(built, Err(IndexError::InvalidNeighbour { .. })), "{at} {weight}");
        }
        assert!(matches!(NeighbourIndex::build(&["a", "a"], Vec::new()), Err(IndexError::DuplicateId { .. })));
        // Two sources of one fingerprint.
        let twice = [1.0, 2.0].map(|weight| NeighbourEdge { source: 1, target: 0, weight });
        let index = NeighbourIndex::build(&["a"], twice.into()).unwrap();
        assert_eq!(index.weights(&["a"], &[1]), [Some(vec![2.0])]);
    }
}
