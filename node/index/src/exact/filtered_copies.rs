//! A cache of quantized copies that hold only the rows that a frequently used filter allows.
//!
//! A filter lowers the k-th best score, so a scan of all quantized rows terminates later with a filter than without. A
//! scan of only the allowed rows terminates about as early as an unfiltered one.

use super::quantized_rows::QuantizedRows;
use crate::bitmap::Bitmap;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock, Weak};

/// The number of subsets whose use is tracked.
const MAX_CACHED_SUBSETS: usize = 128;
/// A subset gets a copy only if it has at most one row in this many.
const MIN_SELECTIVITY_RATIO: usize = 4;
/// All copies together have at most this many times the rows of the segment.
const MAX_TOTAL_ROWS_RATIO: usize = 2;
/// A subset gets its copy after this many searches, which together cost about as much as building it.
const MIN_USES_BEFORE_COPY: u32 = 8;

#[derive(Debug)]
struct FilteredCopy {
    subset: Weak<Bitmap>,
    row_count: usize,
    use_count: u32,
    quantized: Arc<OnceLock<Arc<QuantizedRows>>>,
}

/// The subsets that a segment was recently searched with, least recently used first.
#[derive(Debug, Default)]
pub(super) struct FilteredCopies(Mutex<Vec<FilteredCopy>>);

impl FilteredCopies {
    /// Records a search within `subset`, and returns the subset's copy of `all_rows` if it has been used often enough
    /// to have one.
    pub(super) fn get(&self, all_rows: &QuantizedRows, subset: &Arc<Bitmap>) -> Option<Arc<QuantizedRows>> {
        let mut entries = self.0.lock();
        let entry = match entries.iter().position(|entry| entry.subset.as_ptr() == Arc::as_ptr(subset)) {
            Some(index) => entries.remove(index),
            None => {
                let row_count = subset.count();
                if row_count > subset.len() / MIN_SELECTIVITY_RATIO {
                    return None;
                }
                make_room(&mut entries, MAX_TOTAL_ROWS_RATIO * subset.len() - row_count);
                FilteredCopy { subset: Arc::downgrade(subset), row_count, use_count: 0, quantized: Arc::default() }
            }
        };
        let use_count = entry.use_count.saturating_add(1);
        let copy = entry.quantized.clone();
        entries.push(FilteredCopy { use_count, ..entry });
        drop(entries);

        // Exactly one search builds the copy. Concurrent searches scan all rows instead of waiting for it.
        if use_count == MIN_USES_BEFORE_COPY {
            copy.get_or_init(|| Arc::new(all_rows.filtered_copy(subset)));
        }
        copy.get().cloned()
    }
}

/// Drops the entries of subsets that no longer exist. It then drops the least recently used ones, until there is room
/// for another entry and at most `max_rows` rows are left.
fn make_room(entries: &mut Vec<FilteredCopy>, max_rows: usize) {
    entries.retain(|entry| entry.subset.strong_count() > 0);
    let mut total_rows: usize = entries.iter().map(|entry| entry.row_count).sum();
    while entries.len() >= MAX_CACHED_SUBSETS || total_rows > max_rows {
        total_rows -= entries.remove(0).row_count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ExactSegment, SegmentQuery, VectorSegment};

    #[test]
    fn a_frequently_used_subset_gets_a_copy_and_the_same_results() {
        let value = |n: u32| (n.wrapping_mul(2_654_435_761) >> 8) as f32 / 8e6 - 1.0;
        let row = |row: u32| -> Vec<f32> { (0..10).map(|d| value(row * 7 + d * d * row) * value(row)).collect() };
        let exact = ExactSegment::build(10, (0..5_000).map(row)).unwrap();
        let subset = Arc::new(Bitmap::from_positions(5_000, (0..5_000).step_by(9)));
        let allowed = Bitmap::from_positions(5_000, subset.positions().filter(|row_index| row_index % 5 > 0));
        for query in (1..4 * MIN_USES_BEFORE_COPY).map(row) {
            let hits = exact
                .search_batch(&[SegmentQuery { query: &query, allowed: &allowed, shared_subset: Some(&subset) }], 7);
            assert_eq!(hits.unwrap(), [exact.search(&query, 7, &allowed).unwrap()]);
        }
        let blocks = exact.filtered_copies.get(&exact.quantized, &subset).map(|copy| copy.block_count());
        assert_eq!(blocks, exact.kernel.has_bounds().then_some(9));
    }

    #[test]
    fn many_narrow_subsets_are_tracked_but_few_wide_ones() {
        let exact = ExactSegment::build(1, (0..400u16).map(|row| [f32::from(row)])).unwrap();
        for (row_count, expected) in [(4, MAX_CACHED_SUBSETS), (100, 8)] {
            let subsets: Vec<_> = (0..200).map(|_| Arc::new(Bitmap::from_positions(400, 0..row_count))).collect();
            for subset in &subsets {
                let query = SegmentQuery { query: &[1.0], allowed: subset, shared_subset: Some(subset) };
                exact.search_batch(&[query], 1).unwrap();
            }
            assert_eq!(exact.filtered_copies.0.lock().len(), if exact.kernel.has_bounds() { expected } else { 0 });
        }
    }
}
