//! The exact search engine: a scan of a quantized copy prunes most rows, and the remaining ones are scored exactly.
//!
//! The `f32` rows are stored row-major, because the few rows that are scored or read for a history are scattered. At 64
//! components a row then spans 4 cache lines, whereas a column-major block would spread it over 64.

mod filtered_copies;
mod kernel;
mod quantized_rows;

use filtered_copies::FilteredCopies;
use kernel::DetectedKernel;
pub use kernel::{ScanKernel, prefetch};
use quantized_rows::{QuantizedQuery, QuantizedRows, ScanCandidates};
use std::sync::Arc;

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::score::{check_dim, check_vector, dot};
use crate::segment::{MAX_SEGMENT_ROWS, SegmentQuery, VectorSegment, check_search};
use crate::top_k::{SearchHit, TopK};

/// The number of rows that are scored together. This hides the latency of each row's dependent additions and of its
/// memory loads.
const ROWS_PER_GROUP: usize = 8;

/// The number of rows that are prefetched before any is scored. A scan rarely leaves more.
const MAX_PREFETCHED_ROWS: usize = 256;

/// If fewer than one row in this many is allowed, the allowed rows are scored directly. That is cheaper than scanning
/// the quantized copy of every row, but not than scanning a [copy for the filter](filtered_copies).
const SPARSE_FILTER_RATIO: usize = 32;

/// A segment that returns the true top k. It needs five bytes per component: four for the row and one for its quantized
/// copy.
#[derive(Debug)]
pub struct ExactSegment {
    dim: usize,
    len: usize,
    /// The rows, `dim` values each.
    components: Vec<f32>,
    /// The quantized copy. It is empty if the kernel does not use it.
    quantized: Box<QuantizedRows>,
    filtered_copies: Box<FilteredCopies>,
    kernel: DetectedKernel,
}

/// The state of one query's scan over quantized rows.
struct QuantizedScan {
    /// A copy of only the rows in the query's shared subset, which is scanned instead of all rows.
    filtered_copy: Option<Arc<QuantizedRows>>,
    query: QuantizedQuery,
    candidates: ScanCandidates,
}

/// One query of a batch while it is being searched.
struct PendingSearch<'a> {
    query: SegmentQuery<'a>,
    /// The smaller of k and the number of allowed rows.
    hit_count: usize,
    /// `None` if all allowed rows are scored directly.
    scan: Option<QuantizedScan>,
}

impl ExactSegment {
    /// Builds a segment whose row indexes follow the order of `rows`. Fails if the dimension or a row is invalid (see
    /// [`check_vector`]).
    pub fn build<R: AsRef<[f32]>>(dim: usize, rows: impl IntoIterator<Item = R>) -> Result<Self, IndexError> {
        check_dim(dim)?;
        let rows = rows.into_iter();
        let mut exact = Self {
            dim,
            len: 0,
            components: Vec::new(),
            quantized: Box::new(QuantizedRows::new(dim, &[])),
            filtered_copies: Box::default(),
            kernel: DetectedKernel::best(),
        };
        exact.components.reserve_exact(rows.size_hint().0.min(MAX_SEGMENT_ROWS) * dim);
        for row in rows {
            exact.push(row.as_ref())?;
        }
        if exact.kernel.has_bounds() {
            exact.quantized = Box::new(QuantizedRows::new(dim, &exact.components));
        }
        Ok(exact)
    }

    /// Replaces the kernel, for tests and benchmarks. [`ExactSegment::build`] chooses the fastest one.
    pub fn with_kernel(mut self, kernel: ScanKernel) -> Result<Self, IndexError> {
        self.kernel = DetectedKernel::new(kernel).ok_or(IndexError::KernelMissing { kernel: kernel.name() })?;
        Ok(self)
    }

    #[must_use]
    pub fn kernel(&self) -> ScanKernel {
        self.kernel.kernel()
    }

    /// Returns the score of one row. Panics if the row does not exist.
    pub(crate) fn score(&self, query: &[f32], row_index: u32) -> f32 {
        dot(query, self.row_slice(row_index))
    }

    fn push(&mut self, row: &[f32]) -> Result<(), IndexError> {
        check_vector(self.dim, row)?;
        if self.len == MAX_SEGMENT_ROWS {
            return Err(IndexError::TooManyRows { rows: self.len + 1, id_bytes: 0 });
        }
        self.components.extend_from_slice(row);
        self.len += 1;
        Ok(())
    }

    pub(crate) fn row_slice(&self, row_index: u32) -> &[f32] {
        &self.components[row_index as usize * self.dim..][..self.dim]
    }

    /// Scores the given rows exactly and returns the best `k`.
    pub(crate) fn top_k(&self, query: &[f32], k: usize, row_indexes: &[u32]) -> Vec<SearchHit> {
        let mut top = TopK::new(k);
        for row_index in row_indexes.iter().take(MAX_PREFETCHED_ROWS) {
            prefetch(self.row_slice(*row_index));
        }
        for group in row_indexes.chunks(ROWS_PER_GROUP) {
            // An incomplete last group is padded with its last row.
            let scores = dot_group(query, std::array::from_fn(|slot| self.row_slice(group[slot.min(group.len() - 1)])));
            for (&row_index, score) in group.iter().zip(scores) {
                top.offer(SearchHit { row_index, score });
            }
        }
        top.into_hits()
    }
}

/// Returns the [`dot`] product of the query with each of the rows.
#[allow(clippy::needless_range_loop, reason = "zip is not always inlined across codegen units without LTO")]
fn dot_group(query: &[f32], mut rows: [&[f32]; ROWS_PER_GROUP]) -> [f32; ROWS_PER_GROUP] {
    // With equal lengths, the loop needs no bounds checks.
    for row in &mut rows {
        *row = &row[..query.len()];
    }
    let mut sums = [0.0; ROWS_PER_GROUP];
    for d in 0..query.len() {
        for row in 0..ROWS_PER_GROUP {
            sums[row] += query[d] * rows[row][d];
        }
    }
    sums
}

impl VectorSegment for ExactSegment {
    fn name(&self) -> &'static str {
        "exact"
    }

    fn is_exact(&self) -> bool {
        true
    }

    fn len(&self) -> usize {
        self.len
    }

    fn dim(&self) -> usize {
        self.dim
    }

    fn row(&self, row_index: u32, out: &mut [f32]) -> bool {
        if row_index as usize >= self.len || out.len() != self.dim {
            return false;
        }
        out.copy_from_slice(self.row_slice(row_index));
        true
    }

    fn borrow_row(&self, row_index: u32) -> Option<&[f32]> {
        ((row_index as usize) < self.len).then(|| self.row_slice(row_index))
    }

    fn search(&self, query: &[f32], k: usize, allowed: &Bitmap) -> Result<Vec<SearchHit>, IndexError> {
        Ok(self.search_batch(&[SegmentQuery { query, allowed, shared_subset: None }], k)?.swap_remove(0))
    }

    /// Scans each block for all queries before moving on, so that a block (5 KiB at 64 components) is loaded from
    /// memory once per batch.
    fn search_batch(&self, queries: &[SegmentQuery<'_>], k: usize) -> Result<Vec<Vec<SearchHit>>, IndexError> {
        let mut searches = Vec::with_capacity(queries.len());
        for &query in queries {
            check_search(self, query.query, query.allowed)?;
            let allowed_count = query.allowed.count();
            let can_prune = self.kernel.has_bounds() && allowed_count > k;
            let subset = query.shared_subset.filter(|_| can_prune);
            let filtered_copy = subset.and_then(|subset| self.filtered_copies.get(&self.quantized, subset));
            let should_scan = can_prune && (filtered_copy.is_some() || allowed_count >= self.len / SPARSE_FILTER_RATIO);
            let scan = should_scan.then(|| QuantizedScan {
                filtered_copy,
                query: self.quantized.quantize_query(query.query),
                candidates: ScanCandidates::new(k),
            });
            searches.push(PendingSearch { query, hit_count: k.min(allowed_count), scan });
        }

        for block in 0..self.quantized.block_count() {
            let mut has_unfinished_scan = false;
            let mut is_next_block_prefetched = false;
            for search in &mut searches {
                let Some(scan) = &mut search.scan else { continue };
                let rows = scan.filtered_copy.as_deref().unwrap_or(&self.quantized);
                let has_own_rows = scan.filtered_copy.is_some();
                let should_prefetch = has_own_rows || !is_next_block_prefetched;
                let allowed = search.query.allowed;
                let is_unfinished =
                    rows.scan_block(self.kernel, block, &scan.query, allowed, &mut scan.candidates, should_prefetch);
                has_unfinished_scan |= is_unfinished;
                is_next_block_prefetched |= is_unfinished && !has_own_rows;
            }
            if !has_unfinished_scan {
                break;
            }
        }

        let mut results = Vec::with_capacity(searches.len());
        for search in searches {
            let candidate_rows: Vec<u32> = match search.scan {
                Some(scan) => scan.candidates.into_row_indexes().collect(),
                None => search.query.allowed.positions().collect(),
            };
            results.push(self.top_k(search.query.query, search.hit_count, &candidate_rows));
        }
        Ok(results)
    }

    fn memory_bytes(&self) -> u64 {
        (self.components.capacity() * size_of::<f32>()) as u64 + self.quantized.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance;
    use proptest::prelude::*;

    #[test]
    fn every_kernel_of_this_processor_conforms() {
        for kernel in ScanKernel::available() {
            conformance::check(&|dim, rows| Ok(Box::new(ExactSegment::build(dim, rows)?.with_kernel(kernel)?)));
        }
    }

    #[test]
    fn an_unsupported_kernel_is_rejected() {
        for kernel in ScanKernel::ALL.into_iter().filter(|kernel| !kernel.is_available()) {
            let exact = ExactSegment::build(1, [[1.0f32]]).expect("the row should be valid");
            assert!(matches!(exact.with_kernel(kernel), Err(IndexError::KernelMissing { .. })), "{kernel:?}");
        }
        assert!(ScanKernel::Portable.is_available());
    }

    /// Generates magnitudes from subnormal to huge, so that a different order or a fused multiply-add would change the
    /// bits.
    fn component() -> impl Strategy<Value = f32> {
        prop_oneof![4 => -2.0f32..2.0, 1 => -1e15f32..1e15, 1 => -1e-38f32..1e-38, 1 => Just(0.0), 1 => Just(-0.0)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn every_kernel_scores_like_dot_bit_for_bit(
            dim in 1usize..=512,
            flat in prop::collection::vec(component(), 512 * 5),
            len in 3usize..140,
        ) {
            // Queries and rows are overlapping windows into the random values, which is cheap and keeps them distinct.
            let queries: Vec<&[f32]> = (0..3).map(|query| &flat[query * 3..][..dim]).collect();
            let rows: Vec<&[f32]> = (0..len).map(|row| &flat[512 + row * 7..][..dim]).collect();
            for kernel in ScanKernel::available() {
                let exact =
                    ExactSegment::build(dim, &rows).and_then(|exact| exact.with_kernel(kernel)).unwrap();
                let all = Bitmap::all(len);
                let batch: Vec<_> =
                    queries.iter().map(|query| SegmentQuery { query, allowed: &all, shared_subset: None }).collect();
                for (query, hits) in queries.iter().zip(exact.search_batch(&batch, len).unwrap()) {
                    prop_assert_eq!(hits.len(), len);
                    for hit in hits {
                        let expected = dot(query, rows[hit.row_index as usize]);
                        prop_assert_eq!(
                            hit.score.to_bits(),
                            expected.to_bits(),
                            "wrong score with {:?} at dimension {} and position {}",
                            kernel,
                            dim,
                            hit.row_index
                        );
                        prop_assert_eq!(exact.score(query, hit.row_index).to_bits(), expected.to_bits());
                    }
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// The cases include a component that is large in every row (like a bias), nearly equal scores, and subnormal
        /// values.
        #[test]
        fn the_top_k_equals_that_of_brute_force(
            dim in 1usize..=70,
            flat in prop::collection::vec(component(), 70 * 5),
            len in 1usize..400,
            k in 1usize..12,
            bias in prop_oneof![Just(0.0f32), Just(1e4)],
            are_similar in any::<bool>(),
            size in prop_oneof![Just(1.0f32), Just(1e-30), Just(1e-38)],
        ) {
            let noise = |row: usize, axis: usize| ((row * 31 + axis * 17) % 97) as f32 / 97.0 - 0.5;
            let row = |row: usize| -> Vec<f32> {
                let value = |axis: usize| {
                    if are_similar {
                        flat[axis] + noise(row, axis) * 1e-6
                    } else {
                        flat[(row * 13 + axis) % flat.len()] * noise(row, axis)
                    }
                };
                (0..dim).map(|axis| if axis + 1 == dim { bias + value(axis) } else { value(axis) } * size).collect()
            };
            let rows: Vec<Vec<f32>> = (0..len).map(row).collect();
            let query = &flat[flat.len() - dim..];
            let mut best: Vec<SearchHit> =
                (0..).zip(&rows).map(|(row_index, row)| SearchHit { row_index, score: dot(query, row) }).collect();
            best.sort();
            best.truncate(k);
            for kernel in ScanKernel::available() {
                let exact =
                    ExactSegment::build(dim, &rows).and_then(|exact| exact.with_kernel(kernel)).unwrap();
                prop_assert_eq!(
                    &exact.search(query, k, &Bitmap::all(len)).expect("the query should be valid"),
                    &best,
                    "{:?}",
                    kernel
                );
            }
        }
    }

    #[test]
    fn every_dimension_up_to_512_is_bit_identical() {
        let values: Vec<f32> = (0..512 * 70).map(|i: u32| (i.wrapping_mul(2_654_435_761) as f32 / 2e9) - 1.0).collect();
        for dim in 1..=512 {
            let rows: Vec<&[f32]> = (1..68).map(|row| &values[row * dim..][..dim]).collect();
            for kernel in ScanKernel::available() {
                let exact = ExactSegment::build(dim, &rows)
                    .and_then(|exact| exact.with_kernel(kernel))
                    .expect("the rows should be valid");
                for hit in exact.search(&values[..dim], 67, &Bitmap::all(67)).expect("the query should be valid") {
                    assert_eq!(
                        hit.score.to_bits(),
                        dot(&values[..dim], rows[hit.row_index as usize]).to_bits(),
                        "{kernel:?} {dim}"
                    );
                }
            }
        }
    }
}
