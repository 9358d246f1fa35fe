//! The search of the vectors beyond the head, for catalogs whose head misses many nearest items.
//!
//! The tail's candidates form a list of their own, so they never displace those of the head. Training does without
//! them, because the clusters of an index depend on the sharding and a model's bytes must not.

use crate::channels::{CandidateList, CandidateRequest};
use crate::items::IndexedItems;
use docent_index::ivf::NumberedRow;
use docent_index::{Bitmap, IvfIndex, SearchHit, TopK};
use docent_model::arithmetic::dot;
use docent_serving::algorithm::index_build_error;
use docent_types::{Error, Result};

/// A shard's tail is considered only if the shard has this many times the rows of its head.
const MIN_ROWS_PER_HEAD_ROW: usize = 4;
/// An item with fewer likes is left out. Its vector is mostly noise, and among many such vectors some match any query.
const MIN_POSITIVES: u32 = 3;
/// An index about doubles the cost of a channel's search, so it is kept only if it adds this much recall.
const MIN_RECALL_GAIN: f64 = 0.05;
const PROBE_COUNT: usize = 32;
/// The number of nearest items on which recall is measured.
const RECALL_DEPTH: usize = 10;
/// The number of items that are scored exactly for each one that is needed.
const RESCORING_FACTOR: usize = 2;

/// One channel's vectors on one shard.
pub(crate) struct TailInput<'a> {
    pub(crate) channel: &'static str,
    pub(crate) items: &'a IndexedItems,
    /// All trained rows, by ascending item number.
    pub(crate) rows: Vec<NumberedRow<'a>>,
    pub(crate) head_numbers: &'a [u32],
    /// True if rows end in a popularity bias, and queries in 1.
    pub(crate) has_bias: bool,
}

/// A query on which recall is measured: that of a user with a single like.
struct RecallProbe {
    query: Vec<f32>,
    /// Those of its nearest items that are not in the head.
    missed_by_head: Vec<u32>,
}

impl TailInput<'_> {
    /// Draws items in proportion to their likes, by systematic sampling, and finds the nearest rows of each.
    fn probes(&self, head: &Bitmap) -> Vec<RecallProbe> {
        let mut total_likes = 0;
        let mut cumulative_likes = Vec::with_capacity(self.rows.len());
        for (number, _) in &self.rows {
            total_likes += self.items.entry(*number).positives as usize;
            cumulative_likes.push(total_likes);
        }
        let likes = (0..PROBE_COUNT).map(|probe| probe * total_likes / PROBE_COUNT);
        let indexes = likes.map(|like| cumulative_likes.partition_point(|sum| *sum < like));
        indexes.map(|index| self.probe(self.rows[index], head)).collect()
    }

    fn probe(&self, (liked_number, liked_row): NumberedRow<'_>, head: &Bitmap) -> RecallProbe {
        let mut query = liked_row.to_vec();
        if self.has_bias
            && let Some(last) = query.last_mut()
        {
            *last = 1.0;
        }
        let mut nearest = TopK::new(RECALL_DEPTH);
        for (number, row) in self.rows.iter().filter(|(number, _)| *number != liked_number) {
            nearest.offer(SearchHit { row_index: *number, score: dot(&query, row) });
        }
        let numbers = nearest.into_hits().into_iter().map(|hit| hit.row_index);
        RecallProbe { query, missed_by_head: numbers.filter(|number| !head.contains(*number)).collect() }
    }
}

/// Converts a number of the probes' nearest items to their share of all of them.
fn share_of_nearest(count: usize) -> f64 {
    count as f64 / (PROBE_COUNT * RECALL_DEPTH) as f64
}

/// An approximate index of the vectors that are not in the head.
#[derive(Debug)]
pub(crate) struct TailIndex {
    index: IvfIndex,
    /// A search reads as many rows as the head has.
    max_scanned_rows: usize,
}

impl TailIndex {
    /// Measures and logs the recall with and without an index of the tail. Returns the index if it is worth its cost.
    pub(crate) fn build_if_useful(mut input: TailInput<'_>) -> Result<Option<TailIndex>> {
        let head_len = input.head_numbers.len();
        if input.items.is_in_training || head_len == 0 || input.rows.len() < MIN_ROWS_PER_HEAD_ROW * head_len {
            return Ok(None);
        }
        let dim = input.rows[0].1.len();
        let head = Bitmap::from_positions(input.items.len(), input.head_numbers.iter().copied());
        input
            .rows
            .retain(|(number, _)| head.contains(*number) || input.items.entry(*number).positives >= MIN_POSITIVES);
        let probes = input.probes(&head);
        let head_recall = 1.0 - share_of_nearest(probes.iter().map(|probe| probe.missed_by_head.len()).sum());

        if head_recall + MIN_RECALL_GAIN <= 1.0 {
            input.rows.retain(|(number, _)| !head.contains(*number));
            let index = IvfIndex::build(dim, &input.rows).map_err(index_build_error)?;
            let tail = TailIndex { index, max_scanned_rows: head_len };
            let gain = tail.recall_gain(&probes)?;
            if gain >= MIN_RECALL_GAIN {
                let recall = head_recall + gain;
                tracing::info!(channel = input.channel, recall, head_recall, "vector search uses an IVF index");
                return Ok(Some(tail));
            }
        }
        tracing::info!(channel = input.channel, recall = head_recall, "vector search uses the head alone");
        Ok(None)
    }

    fn recall_gain(&self, probes: &[RecallProbe]) -> Result<f64> {
        let mut found_count = 0;
        for probe in probes {
            let found = self.shortlist(&probe.query, RECALL_DEPTH, &|_| true)?;
            found_count += probe.missed_by_head.iter().filter(|number| found.contains(number)).count();
        }
        Ok(share_of_nearest(found_count))
    }

    /// Returns the items that must be scored exactly to find the nearest `count`.
    fn shortlist(&self, query: &[f32], count: usize, is_allowed: &dyn Fn(u32) -> bool) -> Result<Vec<u32>> {
        let found = self.index.search(query, RESCORING_FACTOR * count, self.max_scanned_rows, is_allowed);
        found.map_err(|error| Error::invalid("vector", error.to_string()))
    }

    /// Returns the best items of the tail that would have entered the head's list. `exact_score` returns the inner
    /// product of an item with the query.
    pub(crate) fn propose(
        &self,
        request: &CandidateRequest<'_>,
        query: &[f32],
        from_head: &CandidateList,
        exact_score: impl Fn(u32) -> Option<f32>,
    ) -> Result<CandidateList> {
        let mut list = CandidateList::new(request.depth);
        if query.iter().all(|value| *value == 0.0) {
            return Ok(list);
        }
        for number in self.shortlist(query, request.depth, &|number| request.is_allowed(number))? {
            if let Some(score) = exact_score(number).filter(|score| *score > from_head.min_score()) {
                request.offer(&mut list, number, score);
            }
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_index::Exclusions;

    const ITEM_COUNT: u32 = 800;

    fn items() -> IndexedItems {
        let mut items = IndexedItems::default();
        for number in 0..ITEM_COUNT {
            items.push(number.to_string().into(), MIN_POSITIVES, Vec::new());
            items.entry_mut(number).is_visible = true;
        }
        items
    }

    /// Returns a point on the unit circle. Every eighth one belongs to the head, and has the norm `head_norm`.
    fn row(number: u32, head_norm: f32) -> [f32; 2] {
        let angle = number as f32 * 2.4;
        let norm = if number.is_multiple_of(8) { head_norm } else { 1.0 };
        [norm * angle.cos(), norm * angle.sin()]
    }

    fn build(items: &IndexedItems, head_norm: f32) -> Option<TailIndex> {
        let vectors: Vec<_> = (0..ITEM_COUNT).map(|number| row(number, head_norm)).collect();
        let rows = (0..).zip(vectors.iter().map(|vector| &vector[..])).collect();
        let head_numbers = &Vec::from_iter((0..ITEM_COUNT).step_by(8));
        TailIndex::build_if_useful(TailInput { channel: "test", items, rows, head_numbers, has_bias: false }).unwrap()
    }

    #[test]
    fn the_tail_is_indexed_only_for_serving_and_only_if_the_head_misses_items() {
        let mut items = items();
        assert!(build(&items, 1.0).is_some());
        assert!(build(&items, 5.0).is_none());
        items.is_in_training = true;
        assert!(build(&items, 1.0).is_none());
    }

    #[test]
    fn the_tail_proposes_the_nearest_item_unless_it_is_excluded_or_taken_down() {
        let mut items = items();
        let tail = build(&items, 1.0).unwrap();
        let query = row(3, 1.0);
        let is_proposed = |items: &IndexedItems, excluded: &[&str]| {
            let request = CandidateRequest::new(items, Exclusions::from(excluded), 30, 30);
            let exact_score = |number| Some(dot(&query, &row(number, 1.0)));
            let list = tail.propose(&request, &query, &CandidateList::new(1), exact_score).unwrap();
            list.numbers().any(|number| number == 3)
        };
        assert!(is_proposed(&items, &[]));
        assert!(!is_proposed(&items, &["3"]));
        items.entry_mut(3).is_visible = false;
        assert!(!is_proposed(&items, &[]));
    }
}
