//! The exact engine: a coarse copy ([`sketch`]) rules most rows out, and the rest are scored.
//!
//! Rows lie one after the other. The few that are scored, or read for a history, are scattered: each takes 4 cache lines at 64 components, where blocks
//! of 64 rows side by side took 64.

mod filtered_copies;
mod kernel;
mod quantized_rows;

use filtered_copies::FilteredCopies;
use kernel::DetectedKernel;
pub use kernel::ScanKernel;
use quantized_rows::{QuantizedRows, ScanCandidates};

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::score::{check_dim, check_vector, dot};
use crate::segment::{MAX_SEGMENT_ROWS, SegmentQuery, VectorSegment, check_search};
use crate::top_k::{SearchHit, TopK};

/// Rows that are scored side by side: each sum waits for its own last addition, and memory serves several rows at a time.
const ROWS_PER_GROUP: usize = 8;

/// If fewer than one row in this many is allowed, the allowed rows are scored directly. That is cheaper than scanning
/// the quantised copy of every row.
const SPARSE_FILTER_RATIO: usize = 32;

/// All rows: 4 bytes a component, and a fifth one for the coarse copy.
#[derive(Debug)]
pub struct ExactSegment {
    dim: usize,
    len: usize,
    /// `dim` for each row.
    components: Vec<f32>,
    /// Empty where no kernel reads it.
    quantized: Box<QuantizedRows>,
    filtered_copies: Box<FilteredCopies>,
    kernel: DetectedKernel,
}

impl ExactSegment {
    /// Takes rows at positions 0, 1, ... Refuses a row of another length than `dim` or with a bad component (see [`check_vector`]).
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

    /// The same rows, scanned by a kernel of choice (tests and benchmarks; [`ExactSegment::build`] takes the best).
    pub fn with_kernel(mut self, kernel: ScanKernel) -> Result<Self, IndexError> {
        self.kernel = DetectedKernel::new(kernel).ok_or(IndexError::KernelMissing { kernel: kernel.name() })?;
        Ok(self)
    }

    #[must_use]
    pub fn kernel(&self) -> ScanKernel {
        self.kernel.kernel()
    }

    /// The score of one row, which exists.
    pub(crate) fn score(&self, query: &[f32], position: u32) -> f32 {
        dot(query, self.row_slice(position))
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

    fn row_slice(&self, position: u32) -> &[f32] {
        &self.components[position as usize * self.dim..][..self.dim]
    }

    /// The best `k` of some rows.
    fn top_k(&self, query: &[f32], k: usize, positions: &[u32]) -> Vec<SearchHit> {
        let mut top = TopK::new(k);
        for group in positions.chunks(ROWS_PER_GROUP) {
            // The last group is filled up with its last row.
            let scores = dot_group(query, std::array::from_fn(|at| self.row_slice(group[at.min(group.len() - 1)])));
            group.iter().zip(scores).for_each(|(&position, score)| top.offer(SearchHit { row_index: position, score }));
        }
        top.into_hits()
    }
}

/// [`dot`] with each of several rows.
#[allow(clippy::needless_range_loop, reason = "zip is not always inlined across codegen units without LTO")]
fn dot_group(query: &[f32], rows: [&[f32]; ROWS_PER_GROUP]) -> [f32; ROWS_PER_GROUP] {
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

    fn row(&self, position: u32, out: &mut [f32]) -> bool {
        if position as usize >= self.len || out.len() != self.dim {
            return false;
        }
        out.copy_from_slice(self.row_slice(position));
        true
    }

    fn search(&self, query: &[f32], k: usize, allowed: &Bitmap) -> Result<Vec<SearchHit>, IndexError> {
        Ok(self.search_batch(&[SegmentQuery { query, allowed, shared_subset: None }], k)?.swap_remove(0))
    }

    /// Block by block over all queries: a block (5 KiB at 64 components) comes from memory once for the whole batch.
    fn search_batch(&self, probes: &[SegmentQuery<'_>], k: usize) -> Result<Vec<Vec<SearchHit>>, IndexError> {
        let mut asked = Vec::with_capacity(probes.len());
        for probe in probes {
            check_search(self, probe.query, probe.allowed)?;
            let count = probe.allowed.count();
            let is_worth = self.kernel.has_bounds() && count > k && count >= self.len / SPARSE_FILTER_RATIO;
            let narrowed = || probe.shared_subset.and_then(|subset| self.filtered_copies.get(&self.quantized, subset));
            let query =
                is_worth.then(|| (narrowed(), self.quantized.quantize_query(probe.query), ScanCandidates::new(k)));
            asked.push((probe, k.min(count), query));
        }
        for block in 0..self.quantized.block_count() {
            let coarse = asked.iter_mut().filter_map(|(probe, _, query)| Some((*probe, query.as_mut()?)));
            let scans = coarse.map(|(probe, (narrowed, query, candidates))| {
                narrowed.as_deref().unwrap_or(&self.quantized).scan_block(
                    self.kernel,
                    block,
                    query,
                    probe.allowed,
                    candidates,
                )
            });
            // A fold asks every query, while `any` would end at the first that goes on.
            if !scans.fold(false, |any, is_open| any | is_open) {
                break;
            }
        }
        let best = asked.into_iter().map(|(probe, k, query)| {
            let left: Vec<u32> = match query {
                Some((.., candidates)) => candidates.into_row_indexes().collect(),
                None => probe.allowed.positions().collect(),
            };
            self.top_k(probe.query, k, &left)
        });
        Ok(best.collect())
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
    fn a_kernel_that_the_processor_lacks_is_refused() {
        for kernel in ScanKernel::ALL.into_iter().filter(|kernel| !kernel.is_available()) {
            let exact = ExactSegment::build(1, [[1.0f32]]).expect("a valid row");
            assert!(matches!(exact.with_kernel(kernel), Err(IndexError::KernelMissing { .. })), "{kernel:?}");
        }
        assert!(ScanKernel::Portable.is_available());
    }

    /// Magnitudes from subnormal to huge, so that a different order or a fused multiply-add would show in the bits.
    fn component() -> impl Strategy<Value = f32> {
        prop_oneof![4 => -2.0f32..2.0, 1 => -1e15f32..1e15, 1 => -1e-38f32..1e-38, 1 => Just(0.0), 1 => Just(-0.0)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn every_kernel_scores_like_dot_bit_for_bit(dim in 1usize..=512, flat in prop::collection::vec(component(), 512 * 5), len in 3usize..140) {
            // Queries and rows are windows into the random values: cheap to make, all different.
            let queries: Vec<&[f32]> = (0..3).map(|query| &flat[query * 3..][..dim]).collect();
            let rows: Vec<&[f32]> = (0..len).map(|row| &flat[512 + row * 7..][..dim]).collect();
            for kernel in ScanKernel::available() {
                let exact = ExactSegment::build(dim, &rows).and_then(|exact| exact.with_kernel(kernel)).expect("valid rows");
                let all = Bitmap::all(len);
                let probes: Vec<_> = queries.iter().map(|query| SegmentQuery { query, allowed: &all, shared_subset: None }).collect();
                for (query, hits) in queries.iter().zip(exact.search_batch(&probes, len).expect("valid queries")) {
                    prop_assert_eq!(hits.len(), len);
                    for hit in hits {
                        let expected = dot(query, rows[hit.row_index as usize]);
                        prop_assert_eq!(hit.score.to_bits(), expected.to_bits(), "{:?} dim {} position {}", kernel, dim, hit.row_index);
                        prop_assert_eq!(exact.score(query, hit.row_index).to_bits(), expected.to_bits());
                    }
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// One component may be large in every row, as a bias is; rows may be of nearly equal scores, or hardly numbers.
        #[test]
        fn the_best_few_are_those_of_a_scan_of_all(
            dim in 1usize..=70, flat in prop::collection::vec(component(), 70 * 5), len in 1usize..400, k in 1usize..12,
            bias in prop_oneof![Just(0.0f32), Just(1e4)], alike in any::<bool>(), size in prop_oneof![Just(1.0f32), Just(1e-30), Just(1e-38)],
        ) {
            let noise = |row: usize, d: usize| ((row * 31 + d * 17) % 97) as f32 / 97.0 - 0.5;
            let row = |row: usize| -> Vec<f32> {
                let value = |d: usize| if alike { flat[d] + noise(row, d) * 1e-6 } else { flat[(row * 13 + d) % flat.len()] * noise(row, d) };
                (0..dim).map(|d| if d + 1 == dim { bias + value(d) } else { value(d) } * size).collect()
            };
            let rows: Vec<Vec<f32>> = (0..len).map(row).collect();
            let query = &flat[flat.len() - dim..];
            let mut best: Vec<SearchHit> =
                (0..).zip(&rows).map(|(position, row)| SearchHit { row_index: position, score: dot(query, row) }).collect();
            best.sort();
            best.truncate(k);
            for kernel in ScanKernel::available() {
                let exact = ExactSegment::build(dim, &rows).and_then(|exact| exact.with_kernel(kernel)).expect("valid rows");
                prop_assert_eq!(&exact.search(query, k, &Bitmap::all(len)).expect("a valid query"), &best, "{:?}", kernel);
            }
        }
    }

    #[test]
    fn every_dimension_up_to_512_is_bit_identical() {
        let values: Vec<f32> = (0..512 * 70).map(|i: u32| (i.wrapping_mul(2_654_435_761) as f32 / 2e9) - 1.0).collect();
        for dim in 1..=512 {
            let rows: Vec<&[f32]> = (1..68).map(|row| &values[row * dim..][..dim]).collect();
            for kernel in ScanKernel::available() {
                let exact =
                    ExactSegment::build(dim, &rows).and_then(|exact| exact.with_kernel(kernel)).expect("valid rows");
                for hit in exact.search(&values[..dim], 67, &Bitmap::all(67)).expect("a valid query") {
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
