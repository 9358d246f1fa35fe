//! Coarse copies of the rows that a much-used filter allows.
//!
//! The k-th best of a tenth of the rows scores lower than the k-th best of all, so a scan of the whole copy ends later
//! with a filter than without. A copy of the allowed rows alone ends about as early as an unfiltered scan.

use super::sketch::Sketch;
use crate::bitmap::Bitmap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

/// Subsets that are remembered.
const SUBSETS_MAX: usize = 8;
/// A subset gets a copy if it has at most one row in this many. All copies together are at most twice the whole one.
const SHARE: usize = 4;
/// Searches after which a subset gets its copy; making it costs about as much as they did.
const USES_MIN: u32 = 32;

#[derive(Debug)]
struct Entry {
    subset: Weak<Bitmap>,
    uses: u32,
    sketch: Arc<OnceLock<Arc<Sketch>>>,
}

/// A segment's recent subsets, the least recently used first.
#[derive(Debug, Default)]
pub(super) struct Narrowed(Mutex<Vec<Entry>>);

impl Narrowed {
    /// Counts a search among `subset`, and gives its copy if it has earned one.
    pub(super) fn get(&self, whole: &Sketch, subset: &Arc<Bitmap>) -> Option<Arc<Sketch>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|entry| entry.subset.strong_count() > 0);
        let entry = match entries.iter().position(|entry| entry.subset.as_ptr() == Arc::as_ptr(subset)) {
            Some(at) => entries.remove(at),
            None if subset.count() > subset.len() / SHARE => return None,
            None => Entry { subset: Arc::downgrade(subset), uses: 0, sketch: Arc::default() },
        };
        if entries.len() == SUBSETS_MAX {
            entries.remove(0);
        }
        let (uses, cell) = (entry.uses.saturating_add(1), entry.sketch.clone());
        entries.push(Entry { uses, ..entry });
        drop(entries);
        // One search makes the copy. Others do without it meanwhile.
        if uses == USES_MIN { Some(cell.get_or_init(|| Arc::new(whole.only(subset)))) } else { cell.get() }.cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Exact, Probe, Segment};

    #[test]
    fn a_much_used_subset_gets_a_copy_and_the_same_answers() {
        let value = |n: u32| (n.wrapping_mul(2_654_435_761) >> 8) as f32 / 8e6 - 1.0;
        let row = |row: u32| -> Vec<f32> { (0..10).map(|d| value(row * 7 + d * d * row) * value(row)).collect() };
        let exact = Exact::build(10, (0..5_000).map(row)).unwrap();
        let subset = Arc::new(Bitmap::from_positions(5_000, (0..5_000).step_by(9)));
        let allowed = Bitmap::from_positions(5_000, subset.positions().filter(|at| at % 5 > 0));
        for query in (1..4 * USES_MIN).map(row) {
            let found = exact.search_batch(&[Probe { query: &query, allowed: &allowed, among: Some(&subset) }], 7);
            assert_eq!(found.unwrap(), [exact.search(&query, 7, &allowed).unwrap()]);
        }
        let blocks = exact.narrowed.get(&exact.sketch, &subset).map(|copy| copy.blocks());
        assert_eq!(blocks, exact.kernel.has_bounds().then_some(9));
    }
}
