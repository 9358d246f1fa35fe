//! Coarse copies of the rows that a much-used filter allows.
//!
//! The k-th best of a tenth of the rows scores lower than the k-th best of all, so a scan of the whole copy ends later
//! with a filter than without. A copy of the allowed rows alone ends about as early as an unfiltered scan.

use super::quantized_rows::QuantizedRows;
use crate::bitmap::Bitmap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

/// Subsets that are remembered.
const MAX_CACHED_SUBSETS: usize = 8;
/// A subset gets a copy if it has at most one row in this many. All copies together are at most twice the whole one.
const MIN_SELECTIVITY_RATIO: usize = 4;
/// Searches after which a subset gets its copy; making it costs about as much as they did.
const MIN_USES_BEFORE_COPY: u32 = 32;

#[derive(Debug)]
struct FilteredCopy {
    subset: Weak<Bitmap>,
    use_count: u32,
    quantized: Arc<OnceLock<Arc<QuantizedRows>>>,
}

/// A segment's recent subsets, the least recently used first.
#[derive(Debug, Default)]
pub(super) struct FilteredCopies(Mutex<Vec<FilteredCopy>>);

impl FilteredCopies {
    /// Counts a search among `subset`, and gives its copy if it has earned one.
    pub(super) fn get(&self, whole: &QuantizedRows, subset: &Arc<Bitmap>) -> Option<Arc<QuantizedRows>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|entry| entry.subset.strong_count() > 0);
        let entry = match entries.iter().position(|entry| entry.subset.as_ptr() == Arc::as_ptr(subset)) {
            Some(at) => entries.remove(at),
            None if subset.count() > subset.len() / MIN_SELECTIVITY_RATIO => return None,
            None => FilteredCopy { subset: Arc::downgrade(subset), use_count: 0, quantized: Arc::default() },
        };
        if entries.len() == MAX_CACHED_SUBSETS {
            entries.remove(0);
        }
        let (uses, cell) = (entry.use_count.saturating_add(1), entry.quantized.clone());
        entries.push(FilteredCopy { use_count: uses, ..entry });
        drop(entries);
        // One search makes the copy. Others do without it meanwhile.
        if uses == MIN_USES_BEFORE_COPY {
            Some(cell.get_or_init(|| Arc::new(whole.filtered_copy(subset))))
        } else {
            cell.get()
        }
        .cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ExactSegment, SegmentQuery, VectorSegment};

    #[test]
    fn a_much_used_subset_gets_a_copy_and_the_same_answers() {
        let value = |n: u32| (n.wrapping_mul(2_654_435_761) >> 8) as f32 / 8e6 - 1.0;
        let row = |row: u32| -> Vec<f32> { (0..10).map(|d| value(row * 7 + d * d * row) * value(row)).collect() };
        let exact = ExactSegment::build(10, (0..5_000).map(row)).unwrap();
        let subset = Arc::new(Bitmap::from_positions(5_000, (0..5_000).step_by(9)));
        let allowed = Bitmap::from_positions(5_000, subset.positions().filter(|at| at % 5 > 0));
        for query in (1..4 * MIN_USES_BEFORE_COPY).map(row) {
            let found = exact
                .search_batch(&[SegmentQuery { query: &query, allowed: &allowed, shared_subset: Some(&subset) }], 7);
            assert_eq!(found.unwrap(), [exact.search(&query, 7, &allowed).unwrap()]);
        }
        let blocks = exact.filtered_copies.get(&exact.quantized, &subset).map(|copy| copy.block_count());
        assert_eq!(blocks, exact.kernel.has_bounds().then_some(9));
    }
}
