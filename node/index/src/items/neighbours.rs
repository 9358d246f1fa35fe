//! [`NeighbourIndex`]: a shard's items under the lists of a graph filter, searchable while items are taken down and restored.
//!
//! A query is a history: the fingerprints of its items, the *sources*. A *target*, an item of this shard, scores the sum of the weights
//! that the sources have for it. Weights are added in the order of the sources' fingerprints, so a score has the same bits however items are
//! spread over shards. Items that came after the model was trained have no place here; popularity finds them.

use std::borrow::Cow;
use std::sync::{Arc, PoisonError, RwLock};

use super::ScoredItem;
use super::delta::Delta;
use super::lists::{Entry, Lists};
use crate::bitmap::Bitmap;
use crate::error::Error;
use crate::exclude::{Exclude, Excluded, Prints};
use crate::ids::Ids;
use crate::segment::ROWS_MAX;
use crate::top::{Hit, TopK};

/// So many sources reach most items. One pass over all scores then costs less than noting each item as it is reached.
const DENSE_SOURCES_MIN: usize = 512;

/// A weight that a source has for an item: `at` counts the ids as they are given to [`NeighbourIndex::build`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Neighbour {
    /// The source's fingerprint.
    pub source: u64,
    /// The target item's position.
    pub at: u32,
    /// Above 0 and finite.
    pub weight: f32,
}

/// The searchable items of one shard under one graph model.
pub struct NeighbourIndex {
    ids: Ids,
    prints: Prints,
    lists: Lists,
    delta: RwLock<Arc<Delta>>,
}

impl NeighbourIndex {
    /// Builds the index of `ids` (in any order, each once, 1..=256 bytes) with their neighbours. Of several weights of one source for one item
    /// (two sources of one fingerprint) the largest stays.
    ///
    /// # Errors
    /// Bad or repeated ids; more than [`ROWS_MAX`] of them; a weight that is not above 0 and finite; a neighbour of no item.
    pub fn build(ids: &[&str], mut neighbours: Vec<Neighbour>) -> Result<Self, Error> {
        if ids.len() > ROWS_MAX {
            return Err(Error::TooManyRows { rows: ids.len(), id_bytes: 0 });
        }
        let mut order: Vec<u32> = (0..).take(ids.len()).collect();
        order.sort_unstable_by_key(|at| ids[*at as usize]);
        let sorted = Ids::new(order.iter().map(|at| ids[*at as usize]))?;
        let mut positions = vec![0u32; ids.len()];
        (0u32..).zip(&order).for_each(|(position, at)| positions[*at as usize] = position);
        for neighbour in &mut neighbours {
            let position = positions.get(neighbour.at as usize).copied();
            neighbour.at =
                position.ok_or(Error::Neighbour { fingerprint: neighbour.source, reason: "it is of no item" })?;
            if !(neighbour.weight > 0.0 && neighbour.weight.is_finite()) {
                return Err(Error::Neighbour { fingerprint: neighbour.source, reason: "it is not above 0 and finite" });
            }
        }
        let delta = RwLock::new(Arc::new(Delta::new(sorted.len())));
        Ok(Self { ids: sorted, prints: Prints::none(), lists: Lists::new(neighbours), delta })
    }

    /// The same index, which finds items by fingerprints as well: [`Exclude::prints`]. `print` gives an id's, as those of the sources are.
    #[must_use]
    pub fn with_prints(mut self, print: fn(&str) -> u64) -> Self {
        self.prints = Prints::new(&self.ids, print);
        self
    }

    /// Scores every item by a history. Sources count once each, in any order; unknown ones are ignored.
    #[must_use]
    pub fn scored(&self, sources: Sources<'_>) -> Scored<'_> {
        let (mut scores, mut reached) = (vec![0.0f32; self.ids.len()], Vec::new());
        if sources.liked.len() >= DENSE_SOURCES_MIN.max(scores.len() / 64) {
            self.entries(sources.liked).for_each(|entry| scores[entry.at as usize] += entry.weight);
            reached.extend(0..scores.len() as u32);
        } else {
            for entry in self.entries(sources.liked) {
                let score = &mut scores[entry.at as usize];
                if *score == 0.0 {
                    reached.push(entry.at);
                }
                *score += entry.weight;
            }
        }
        for entry in self.entries(sources.disliked) {
            let score = &mut scores[entry.at as usize];
            *score = (*score - TAKEN_BACK * entry.weight).max(0.0);
        }
        reached.retain(|at| scores[*at as usize] > 0.0);
        Scored { index: self, scores, reached }
    }

    /// Scores every item by sources that each count so many times, added up in their order.
    #[must_use]
    pub fn weighted(&self, sources: &[(u64, f32)]) -> Scored<'_> {
        let (mut scores, mut reached) = (vec![0.0f32; self.ids.len()], Vec::new());
        for (source, factor) in sources {
            for entry in self.lists.of(*source).iter().filter(|entry| factor * entry.weight > 0.0) {
                let score = &mut scores[entry.at as usize];
                reached.extend((*score == 0.0).then_some(entry.at));
                *score += factor * entry.weight;
            }
        }
        Scored { index: self, scores, reached }
    }

    /// Entries of all `sources`, in the order of their fingerprints, each source once.
    fn entries(&self, sources: &[u64]) -> impl Iterator<Item = &Entry> {
        let mut sources = sources.to_vec();
        sources.sort_unstable();
        sources.dedup();
        // Finding all lists before reading any lets the processor fetch several at a time.
        let lists: Vec<&[Entry]> = sources.into_iter().map(|source| self.lists.of(source)).collect();
        lists.into_iter().flatten()
    }

    /// Weights of each item, one for each of `sources` in their order: 0 where a source has none, `None` for an item without a place here. Items
    /// that are taken down have theirs too.
    #[must_use]
    pub fn weights(&self, ids: &[&str], sources: &[u64]) -> Vec<Option<Vec<f32>>> {
        let lists: Vec<&[Entry]> = sources.iter().map(|source| self.lists.of(*source)).collect();
        let weight = |list: &&[Entry], position: u32| {
            list.binary_search_by_key(&position, |entry| entry.at).map_or(0.0, |at| list[at].weight)
        };
        let weights = |position| lists.iter().map(|list| weight(list, position)).collect();
        ids.iter().map(|id| self.ids.position(id).map(weights)).collect()
    }

    /// The positions of the items that are neither hidden nor excluded.
    #[must_use]
    pub fn allowed(&self, excluded: &Excluded<'_>) -> Bitmap {
        excluded.allowed(&self.ids, &self.prints, self.snapshot().live()).into_owned()
    }

    /// Hides an item. Returns whether it could be found until now.
    pub fn remove(&self, id: &str) -> bool {
        crate::ids::check_id(id).is_ok() && self.write(|delta, ids| delta.remove(ids, id))
    }

    /// Shows a hidden item again. Returns whether it can be found from now on.
    pub fn restore(&self, id: &str) -> bool {
        self.write(|delta, ids| delta.restore(ids, (id, self.prints.of(id)), None))
    }

    /// Number of searchable items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.snapshot().visible()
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
        self.lists.any()
    }

    fn snapshot(&self) -> Arc<Delta> {
        // A panic while writing leaves a delta that is whole or lacks its last change; serving goes on.
        Arc::clone(&self.delta.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn write<T>(&self, edit: impl FnOnce(&mut Delta, &Ids) -> T) -> T {
        let mut delta = self.delta.write().unwrap_or_else(PoisonError::into_inner);
        edit(Arc::make_mut(&mut delta), &self.ids)
    }
}

/// The weight of a dislike relative to a like, subtracted from an item's score. Measured in decision 0041.
const TAKEN_BACK: f32 = 0.25;

/// A history: fingerprints of its items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sources<'a> {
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
pub struct Scored<'a> {
    index: &'a NeighbourIndex,
    /// Indexed by item position.
    scores: Vec<f32>,
    /// Positions that score above 0.
    reached: Vec<u32>,
}

impl Scored<'_> {
    /// The `min(k, reached)` best items outside `exclude` that score above 0: score descending, id bytes ascending.
    #[must_use]
    pub fn top<'a>(&self, k: usize, exclude: impl Into<Exclude<'a>>) -> Vec<ScoredItem> {
        let (index, delta) = (self.index, self.index.snapshot());
        let excluded = Excluded::new(exclude.into());
        let allowed: Cow<'_, Bitmap> = excluded.allowed(&index.ids, &index.prints, delta.live());
        let item = |hit: Hit| ScoredItem { id: Arc::from(index.ids.get(hit.position as usize)), score: hit.score };
        self.best(k, &allowed).into_iter().map(item).collect()
    }

    /// The `k` best of some positions that score above 0.
    #[must_use]
    pub fn best(&self, k: usize, allowed: &Bitmap) -> Vec<Hit> {
        let reached = self.reached.iter().filter(|position| allowed.contains(**position));
        let mut top = TopK::new(k.min(self.reached.len()));
        reached.for_each(|position| top.offer(Hit { position: *position, score: self.at(*position) }));
        top.into_hits()
    }

    /// The score at a position; 0 beyond the last.
    #[must_use]
    pub fn at(&self, position: u32) -> f32 {
        self.scores.get(position as usize).copied().unwrap_or(0.0)
    }

    /// The scores of `ids`, those that [`Self::top`] ranks by: 0 for an item that no source reaches, or without a place in the index.
    #[must_use]
    pub fn of(&self, ids: &[&str]) -> Vec<f32> {
        ids.iter()
            .map(|id| {
                self.index.prints.position(&self.index.ids, id).map_or(0.0, |position| self.scores[position as usize])
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of(liked: &[u64]) -> Sources<'_> {
        Sources { liked, disliked: &[] }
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
        let neighbour = |(&(source, at), &weight): (&(u64, u32), &f32)| Neighbour { source, at, weight };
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
            hidden.iter().for_each(|at| _ = index.remove(&id(*at)));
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
            let found = index.scored(of(&sources)).top(k, &exclude[..]);
            let long: Vec<u64> = sources.iter().copied().chain((100..).take(DENSE_SOURCES_MIN)).collect();
            prop_assert_eq!(&index.scored(of(&long)).top(k, &exclude[..]), &found);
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
        assert!(index.remove(&id(3)) && index.scored(of(&[4])).top(5, &[]).is_empty());
        assert!(index.restore(&id(3)));
        assert_eq!(index.scored(of(&[4])).top(5, &[]), [ScoredItem { id: id(3).into(), score: 2.0 }]);
        assert_eq!(index.weights(&["nobody"], &[4]), [None]);
        assert!(!index.remove("nobody") && !index.restore("nobody"));
    }

    #[test]
    fn neighbours_that_make_no_sense_are_refused() {
        for (at, weight) in [(1, 1.0), (0, 0.0), (0, f32::NAN), (0, f32::INFINITY)] {
            let built = NeighbourIndex::build(&["a"], vec![Neighbour { source: 1, at, weight }]);
            assert!(matches!(built, Err(Error::Neighbour { .. })), "{at} {weight}");
        }
        assert!(matches!(NeighbourIndex::build(&["a", "a"], Vec::new()), Err(Error::DuplicateId { .. })));
        // Two sources of one fingerprint.
        let twice = [1.0, 2.0].map(|weight| Neighbour { source: 1, at: 0, weight });
        let index = NeighbourIndex::build(&["a"], twice.into()).unwrap();
        assert_eq!(index.weights(&["a"], &[1]), [Some(vec![2.0])]);
    }
}
