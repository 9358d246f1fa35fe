//! The vectors of a composite model's items on one shard, with a search whose cost does not grow with the catalog.
//!
//! An inner product is at most the product of the two norms, and the norms of trained items differ widely, mostly with
//! their popularity. Nearly all of a user's best items are therefore among those with the largest norms (Teflioudi,
//! Gemulla and Mykytiuk, *LEMP: fast retrieval of large entries in a matrix product*, 2015). In a large catalog, a
//! search scans only that *head*. Each model part contributes the same number of items to it, so the head is the same
//! for any sharding. Training measures the recall of this search, and [`TailIndex`] adds to it where it is low.
//!
//! A selective filter may reject all of the head, so it gets a head of its own: as many items, chosen by norm among
//! those of the shard that pass it.

use super::retriever::{ColdStartVectors, VectorRetriever};
use super::tail::{TailIndex, TailInput};
use super::{VectorChannel, VectorParameters};
use crate::channels::candidates::SELECTIVE_FILTER_RATIO;
use crate::channels::{Candidate, Channel};
use crate::items::{IndexedItems, ItemEntry};
use crate::part::{PartFormatError, VectorPart};
use docent_index::ivf::NumberedRow;
use docent_index::{Exclusions, ItemIndex, ItemSubset, SearchEngineKind, SearchHit, VectorQuery};
use docent_model::arithmetic::dot;
use docent_model::blend::top_n;
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::{Retriever, ShardItems, index_build_error};
use docent_train::VIRTUAL_WORKERS;
use docent_types::item::Item;
use docent_types::{Error, Result, Slot};
use std::borrow::Cow;
use std::sync::Arc;

/// The number of scattered items that are prefetched together while the head of a filter is chosen.
const PREFETCH_BATCH_LEN: usize = 32;

/// The vectors that a search reads.
enum SearchScope<'a> {
    /// The head of the catalog.
    Head(&'a ItemIndex),
    /// The head of the items that pass this filter.
    FilteredHead(&'a ItemSubset),
    /// Every vector that the search allows.
    All,
}

/// The trained and cold-start vectors of one shard.
#[derive(Debug)]
pub struct ItemVectors {
    all: VectorRetriever,
    /// The trained vectors with the largest norms, or `None` if every search reads all vectors.
    head: Option<ItemIndex>,
    /// The item number of each row of the head.
    head_numbers: Vec<u32>,
    /// The key under which a filter's subset caches its head for this index.
    filtered_head_key: Arc<()>,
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
        let has_trained_vectors = parameters.means.all.iter().any(|value| *value != 0.0);
        // A head has no cold-start vectors, so either all shards of a model have one or none has.
        let has_head = is_automatic && head_size != usize::MAX && has_trained_vectors;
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
        Ok(ItemVectors { all, head, head_numbers, filtered_head_key: Arc::new(()), tail })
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
        if is_zero(vector) {
            return Ok(Vec::new());
        }
        let filtered_head = match self.search_scope(exclusions, is_exhaustive) {
            SearchScope::Head(head) => {
                let hits = head.search_segment(vector, count, exclusions);
                return Ok(self.number_head_hits(&hits.map_err(|error| Error::invalid("vector", error.to_string()))?));
            }
            SearchScope::FilteredHead(allowed) => {
                Some(allowed.derive(&self.filtered_head_key, || self.build_filtered_head(items, allowed)))
            }
            SearchScope::All => None,
        };
        let exclusions =
            Exclusions { allowed_items: filtered_head.as_deref().or(exclusions.allowed_items), ..exclusions };
        let hits = self.all.nearest(&[vector], &[exclusions], count).swap_remove(0)?;
        Ok(hits.iter().filter_map(|hit| Some((items.number(&hit.id)?, hit.score))).collect())
    }

    /// Returns true if [`Self::nearest`] scans the head for this query, unless it is exhaustive.
    pub(crate) fn scans_head(&self, query: &VectorQuery<'_>) -> bool {
        !is_zero(query.vector) && matches!(self.search_scope(query.exclusions, false), SearchScope::Head(_))
    }

    /// Returns the results of [`Self::nearest`] for queries that [scan the head](Self::scans_head), which is read only
    /// once. Returns `None` if any of them is invalid.
    pub(crate) fn nearest_in_head(&self, queries: &[VectorQuery<'_>], count: usize) -> Option<Vec<Vec<(u32, f32)>>> {
        let results = self.head.as_ref()?.search_segment_batch(queries, count).ok()?;
        Some(results.iter().map(|hits| self.number_head_hits(hits)).collect())
    }

    fn number_head_hits(&self, hits: &[SearchHit]) -> Vec<(u32, f32)> {
        hits.iter().map(|hit| (self.head_numbers[hit.row_index as usize], hit.score)).collect()
    }

    /// Returns the number of vectors that a search without a filter reads at most.
    pub(crate) fn scanned_count(&self) -> usize {
        self.head.as_ref().map_or_else(|| self.all.len(), ItemIndex::segment_len)
    }

    /// Returns true if a search reads only a head, and may therefore miss some of the nearest items.
    pub(super) fn is_approximate(&self, exclusions: Exclusions<'_>, is_exhaustive: bool) -> bool {
        !matches!(self.search_scope(exclusions, is_exhaustive), SearchScope::All)
    }

    fn search_scope<'a>(&'a self, exclusions: Exclusions<'a>, is_exhaustive: bool) -> SearchScope<'a> {
        let Some(head) = self.head.as_ref().filter(|_| !is_exhaustive) else { return SearchScope::All };
        match exclusions.allowed_items.filter(|allowed| self.is_selective(allowed)) {
            None => SearchScope::Head(head),
            Some(allowed) if allowed.member_count() > head.segment_len() => SearchScope::FilteredHead(allowed),
            Some(_) => SearchScope::All,
        }
    }

    /// Narrows `allowed` to the [`Self::scanned_count`] visible items with the largest norms. Items that are hidden or
    /// have no vector stay in it too, because they may become searchable while the result is cached.
    fn build_filtered_head(&self, items: &IndexedItems, allowed: &ItemSubset) -> ItemSubset {
        let passing: Vec<u32> = (0..items.len() as u32).filter(|number| items.is_in_subset(*number, allowed)).collect();
        let mut by_norm: Vec<Candidate> = Vec::with_capacity(passing.len());
        for batch in passing.chunks(PREFETCH_BATCH_LEN) {
            for &number in batch {
                self.prefetch_row(items.entry(number));
            }
            for &number in batch {
                let entry = items.entry(number);
                if entry.is_visible
                    && let Some(row) = self.entry_row(entry)
                {
                    by_norm.push(Candidate::new(items, number, dot(&row, &row)));
                }
            }
        }
        let head_len = self.scanned_count();
        if by_norm.len() > head_len {
            by_norm.select_nth_unstable_by(head_len, Candidate::best_first);
        }
        let beyond_head = by_norm.iter().skip(head_len);
        allowed.without(beyond_head.map(|candidate| items.subset_number(candidate.number, allowed)))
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

    /// Recomputes the cold-start vector of an untrained item. Returns true if it has changed.
    pub(crate) fn upsert(&self, item: &Item) -> bool {
        self.all.upsert_item(item)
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

fn is_zero(vector: &[f32]) -> bool {
    vector.iter().all(|value| *value == 0.0)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channels::vectors::fold_in::UserEncoder;
    use crate::channels::vectors::means::MeanVectors;
    use crate::part::PartItem;
    use docent_index::{Bitmap, IndexSettings, ItemNumbering};
    use docent_serving::algorithm::ScoreScale;
    use docent_types::item::ItemState;
    use docent_types::{ItemId, SLOTS, SlotRange};
    use std::ops::Range;

    const ITEM_COUNT: u32 = 100;
    const HEAD_LEN: usize = 4;

    /// Numbers the items in the opposite order to the index.
    #[derive(Debug)]
    struct ReverseNumbering;

    impl ItemNumbering for ReverseNumbering {
        fn number(&self, id: &str) -> Option<u32> {
            Some(ITEM_COUNT - 1 - id.parse::<u32>().ok()?)
        }
    }

    fn subset(ids: Range<u32>) -> ItemSubset {
        let members = Bitmap::from_positions(ITEM_COUNT as usize, ids.map(|id| ITEM_COUNT - 1 - id));
        ItemSubset::new(Arc::new(ReverseNumbering), members)
    }

    /// A shard in which an item's id, number and norm are equal.
    struct TestShard {
        items: IndexedItems,
        vectors: ItemVectors,
    }

    impl TestShard {
        fn new() -> TestShard {
            let mut items = IndexedItems::default();
            let mut part = VectorPart { dim: 2, slots: (0, 64), items: Vec::new(), vectors: Vec::new() };
            for number in 0..ITEM_COUNT {
                items.push(number.to_string().into(), 1, Vec::new());
                items.entry_mut(number).is_visible = true;
                part.items.push(PartItem { slot: 5, id: number.to_string().into(), positives: 1 });
                part.vectors.extend([number as f32, 0.0]);
            }
            let for_each_item = &|visit: &mut dyn FnMut(&ItemState)| {
                for number in 0..ITEM_COUNT {
                    visit(&ItemState::new(Item::stub(ItemId::new(number.to_string()).unwrap()), false));
                }
                Ok(())
            };
            let slots = SlotRange { first: 0, end: SLOTS };
            let settings = &IndexSettings::default();
            let shard = ShardItems {
                slots: slots.into(),
                engine: SearchEngineKind::Auto,
                settings,
                scratch: None,
                disabled_scoring: &[],
                for_each_item,
            };
            let parameters = Arc::new(VectorParameters {
                score_scale: ScoreScale::LOGITS,
                means: MeanVectors { all: vec![0.5, 0.5], categories: Vec::new() },
                encoder: UserEncoder::sum(2, 2),
                search: Default::default(),
            });
            let head_size = HEAD_LEN * usize::from(VIRTUAL_WORKERS);
            let vectors =
                ItemVectors::build(&parameters, parameters.clone(), &[part], &shard, &items, head_size).unwrap();
            TestShard { items, vectors }
        }

        fn set_visible(&mut self, number: u32, is_visible: bool) {
            self.items.entry_mut(number).is_visible = is_visible;
            self.vectors.set_visible(&number.to_string(), is_visible);
        }

        /// Returns every item that a search can find, by descending norm.
        fn reachable(&self, allowed: &ItemSubset, is_exhaustive: bool) -> Vec<u32> {
            let exclusions = Exclusions { allowed_items: Some(allowed), ..Exclusions::default() };
            let hits = self.vectors.nearest(&self.items, &[1.0, 0.0], exclusions, ITEM_COUNT as usize, is_exhaustive);
            hits.unwrap().iter().map(|(number, _)| *number).collect()
        }
    }

    #[test]
    fn each_selective_filter_gets_a_head_of_the_largest_items_that_pass_it() {
        let shard = TestShard::new();
        assert_eq!(shard.reachable(&subset(10..30), false), [29, 28, 27, 26]);
        assert_eq!(shard.reachable(&subset(40..45), false), [44, 43, 42, 41]);
    }

    #[test]
    fn narrow_filters_and_exhaustive_searches_reach_every_passing_item() {
        let shard = TestShard::new();
        assert_eq!(shard.reachable(&subset(1..4), false), [3, 2, 1]);
        assert_eq!(shard.reachable(&subset(10..30), true).len(), 20);
    }

    #[test]
    fn takedowns_and_restorations_apply_to_a_cached_head() {
        let mut shard = TestShard::new();
        let allowed = subset(10..30);
        shard.set_visible(29, false);
        assert_eq!(shard.reachable(&allowed, false), [28, 27, 26, 25]);
        shard.set_visible(29, true);
        shard.set_visible(27, false);
        assert_eq!(shard.reachable(&allowed, false), [29, 28, 26, 25]);
    }
}
