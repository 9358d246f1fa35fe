//! A copy of the rows with one byte per component, used to rule out rows that cannot be in the top k.
//!
//! Scanning it reads a quarter of the memory and multiplies four times as many components per instruction. It yields
//! bounds instead of scores. For a query q and a row r that are quantized to q' and r', the Cauchy-Schwarz inequality
//! gives
//!
//! ```text
//! |q.r - q'.r'| <= |q| |r - r'| + |q - q'| |r'|
//! ```
//!
//! A row whose upper bound is below the k-th best lower bound cannot be in the top k. The caller scores the other rows
//! exactly, so the result equals that of brute force bit for bit.
//!
//! Before quantization, each component of the rows is divided by its own power of two, and the query's component is
//! multiplied by it. Otherwise a component that is large in every row would leave little resolution for the others.
//!
//! Rows are stored in order of decreasing norm. No row scores more than `|q| |r|`, so the scan stops once that is below
//! the k-th best lower bound. This saves most of the memory traffic, because popular items have by far the largest
//! norms.

use super::kernel::{BOUND_EPSILON, BlockValues, DetectedKernel, LANES};
use crate::bitmap::{Bitmap, SetBits};

/// The codes of one group of four components, for each of the 64 rows of a block.
pub(super) type BlockCodes = [[u8; 4]; LANES];

/// Row codes range from 1 to 255, with [`ZERO_POINT`] for 0, and query codes from -63 to 63. The sum of two products
/// then fits in 16 bits.
const MAX_ROW_CODE: f64 = 127.0;
const MAX_QUERY_CODE: f64 = 63.0;
const ZERO_POINT: i32 = 128;
/// Slack in the bounds for `f32` rounding error, relative to the summed terms: sixteen roundings.
const ROUNDING_SLACK: f64 = 1e-6;

/// Per-row data of a block, apart from the codes.
#[derive(Clone, Debug)]
#[repr(align(64))]
pub(super) struct BlockStats {
    /// The quantization step.
    pub(super) step: BlockValues,
    /// The quantization error |r - r'|, plus the possible rounding error of an exact score.
    pub(super) error: BlockValues,
    /// The norm of the quantized row, |r'|.
    pub(super) norm: BlockValues,
    /// The rows' indexes in the segment. Unused lanes hold [`NO_ROW`].
    row_indexes: [u32; LANES],
    /// The largest |r| in the block, plus the possible rounding error of an exact score.
    max_norm: f32,
}

const NO_ROW: u32 = u32::MAX;
const EMPTY_BLOCK: BlockStats = BlockStats {
    step: [0.0; LANES],
    error: [0.0; LANES],
    norm: [0.0; LANES],
    row_indexes: [NO_ROW; LANES],
    max_norm: 0.0,
};

/// The quantized rows, in blocks of 64.
#[derive(Debug)]
pub(super) struct QuantizedRows {
    /// The divisor of each component.
    component_scales: Vec<f32>,
    /// For each block, one entry for each group of four components.
    codes: Vec<BlockCodes>,
    block_stats: Vec<BlockStats>,
}

/// A quantized query.
#[derive(Debug)]
pub(super) struct QuantizedQuery {
    /// The codes, four signed bytes in each value, in little-endian order.
    pub(super) codes: Vec<i32>,
    /// Correction that cancels the [`ZERO_POINT`] offset in a dot product.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only AVX2 multiplies unsigned codes"))]
    pub(super) zero_point_correction: i32,
    pub(super) step: f32,
    /// The norm of the query, |q|.
    pub(super) norm: f32,
    /// The quantization error |q - q'|, plus the possible rounding error of a bound.
    pub(super) error: f32,
}

/// The rows that may be in the top k, collected during a scan.
#[derive(Debug)]
pub(super) struct ScanCandidates {
    k: usize,
    /// A score that at least `k` rows reach. It is raised only now and then, which is cheaper than keeping a heap.
    threshold: f32,
    /// The lower bounds that may still be among the `k` best.
    lower_bounds: Vec<f32>,
    /// The row index and upper bound of each candidate.
    upper_bounds: Vec<(u32, f32)>,
    /// The lower and upper bounds of the current block.
    block_bounds: [BlockValues; 2],
    /// Whether the scan has ended because no later block can contain a candidate.
    is_complete: bool,
}

impl QuantizedRows {
    /// Quantizes `rows`, which holds `dim` values for each row.
    pub(super) fn new(dim: usize, rows: &[f32]) -> Self {
        let mut max_magnitudes = vec![0.0f32; dim];
        for row in rows.chunks_exact(dim) {
            for (max_magnitude, value) in max_magnitudes.iter_mut().zip(row) {
                *max_magnitude = max_magnitude.max(value.abs());
            }
        }
        let component_scales = component_scales(max_magnitudes);
        let mut quantized = Self { component_scales, codes: Vec::new(), block_stats: Vec::new() };

        let row_count = (rows.len() / dim) as u32;
        let mut by_norm: Vec<(f64, u32)> =
            (0..row_count).map(|row_index| (norm(quantized.scaled_row(rows, row_index)), row_index)).collect();
        by_norm.sort_unstable_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        let block_count = by_norm.len().div_ceil(LANES);
        quantized.codes.reserve_exact(block_count * dim.div_ceil(4));
        quantized.block_stats.reserve_exact(block_count);
        for block in by_norm.chunks(LANES) {
            quantized.push_block(rows, block.iter().map(|(_, row_index)| *row_index));
        }
        quantized
    }

    /// Returns one of `rows` with each component divided by its scale.
    fn scaled_row(&self, rows: &[f32], row_index: u32) -> Vec<f64> {
        let row = &rows[row_index as usize * self.component_scales.len()..];
        row.iter().zip(&self.component_scales).map(|(value, scale)| f64::from(*value) / f64::from(*scale)).collect()
    }

    /// Appends a block that holds up to 64 of `rows`.
    fn push_block(&mut self, rows: &[f32], row_indexes: impl Iterator<Item = u32>) {
        let dim = self.component_scales.len();
        let first_group = self.codes.len();
        self.codes.resize(first_group + dim.div_ceil(4), [[0; 4]; LANES]);
        let mut stats = EMPTY_BLOCK;
        for (lane, row_index) in row_indexes.enumerate() {
            let row = QuantizedVector::new(&self.scaled_row(rows, row_index), MAX_ROW_CODE);
            for (component, code) in row.codes.iter().enumerate() {
                self.codes[first_group + component / 4][lane][component % 4] = (code + ZERO_POINT) as u8;
            }
            // An exact score sums `dim` rounded products. This is twice their worst rounding error, which also covers a
            // subnormal quantization error.
            let score_rounding = dim as f64 * f64::from(f32::EPSILON) * row.norm;
            stats.step[lane] = row.step;
            stats.error[lane] = (row.error * (1.0 + ROUNDING_SLACK) + score_rounding) as f32;
            stats.norm[lane] = (row.quantized_norm * (1.0 + ROUNDING_SLACK)) as f32;
            stats.row_indexes[lane] = row_index;
            stats.max_norm = stats.max_norm.max((row.norm * (1.0 + ROUNDING_SLACK) + score_rounding) as f32);
        }
        self.block_stats.push(stats);
    }

    /// Returns a copy of only the rows in `subset`, in the same order and with the same bounds.
    pub(super) fn filtered_copy(&self, subset: &Bitmap) -> Self {
        let group_count = self.component_scales.len().div_ceil(4);
        let block_count = subset.count().div_ceil(LANES);
        let mut codes = vec![[[0; 4]; LANES]; block_count * group_count];
        let mut block_stats = vec![EMPTY_BLOCK; block_count];

        let mut copied_count = 0;
        for (source_block, source) in self.block_stats.iter().enumerate() {
            for source_lane in (0..LANES).filter(|lane| subset.contains(source.row_indexes[*lane])) {
                let block = copied_count / LANES;
                let lane = copied_count % LANES;
                let stats = &mut block_stats[block];
                stats.step[lane] = source.step[source_lane];
                stats.error[lane] = source.error[source_lane];
                stats.norm[lane] = source.norm[source_lane];
                stats.row_indexes[lane] = source.row_indexes[source_lane];
                stats.max_norm = stats.max_norm.max(source.max_norm);
                for group in 0..group_count {
                    codes[block * group_count + group][lane] =
                        self.codes[source_block * group_count + group][source_lane];
                }
                copied_count += 1;
            }
        }
        Self { component_scales: self.component_scales.clone(), codes, block_stats }
    }

    /// Scales and quantizes a query of `dim` components for use with [`Self::scan_block`].
    pub(super) fn quantize_query(&self, query: &[f32]) -> QuantizedQuery {
        let scaled: Vec<f64> = query
            .iter()
            .zip(&self.component_scales)
            .map(|(value, scale)| f64::from(*value) * f64::from(*scale))
            .collect();
        let quantized = QuantizedVector::new(&scaled, MAX_QUERY_CODE);
        QuantizedQuery {
            codes: quantized.codes.chunks(4).map(pack_query_codes).collect(),
            zero_point_correction: -ZERO_POINT * quantized.codes.iter().sum::<i32>(),
            step: quantized.step,
            norm: (quantized.norm * (1.0 + ROUNDING_SLACK)) as f32,
            error: (quantized.error * (1.0 + ROUNDING_SLACK) + quantized.quantized_norm * ROUNDING_SLACK) as f32,
        }
    }

    pub(super) fn block_count(&self) -> usize {
        self.block_stats.len()
    }

    /// Adds the block's rows that are `allowed` and may be in the top k to `candidates`. Returns false once no later
    /// block can contain a candidate. Of the queries that scan the same rows, only one `should_prefetch` the next block.
    pub(super) fn scan_block(
        &self,
        kernel: DetectedKernel,
        block: usize,
        query: &QuantizedQuery,
        allowed: &Bitmap,
        candidates: &mut ScanCandidates,
        should_prefetch: bool,
    ) -> bool {
        let Some(stats) = self.block_stats.get(block) else { return false };
        let threshold = candidates.threshold;
        candidates.is_complete |= query.norm * stats.max_norm + BOUND_EPSILON < threshold;
        if candidates.is_complete {
            return false;
        }

        let group_count = query.codes.len();
        let end_block = if should_prefetch { self.block_count() } else { block + 1 };
        let (codes, next_codes) = self.codes[block * group_count..end_block * group_count].split_at(group_count);
        let block_stats = &self.block_stats[block..end_block];
        let candidate_mask =
            kernel.bounds(query, codes, next_codes, block_stats, threshold, &mut candidates.block_bounds);
        let [lower, upper] = &candidates.block_bounds;
        for lane in SetBits(candidate_mask) {
            let lane = lane as usize;
            let row_index = stats.row_indexes[lane];
            if allowed.contains(row_index) {
                candidates.upper_bounds.push((row_index, upper[lane]));
                if lower[lane] > threshold {
                    candidates.lower_bounds.push(lower[lane]);
                }
            }
        }
        if candidates.lower_bounds.len() >= 2 * candidates.k {
            candidates.raise_threshold();
        }
        true
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        (size_of_val(&*self.codes) + size_of_val(&*self.block_stats)) as u64
    }
}

impl ScanCandidates {
    /// Creates an empty set of candidates for the top `k`.
    pub(super) fn new(k: usize) -> Self {
        Self {
            k,
            threshold: if k == 0 { f32::INFINITY } else { f32::NEG_INFINITY },
            lower_bounds: Vec::with_capacity(2 * k + LANES),
            upper_bounds: Vec::with_capacity(8 * LANES),
            block_bounds: [[0.0; LANES]; 2],
            is_complete: false,
        }
    }

    /// Makes the k-th best lower bound the threshold, if there are that many, and drops the smaller ones.
    fn raise_threshold(&mut self) {
        if (1..=self.lower_bounds.len()).contains(&self.k) {
            self.threshold = *self.lower_bounds.select_nth_unstable_by(self.k - 1, |a, b| b.total_cmp(a)).1;
            self.lower_bounds.truncate(self.k);
        }
    }

    /// Returns the rows whose upper bound reaches the final k-th best lower bound.
    pub(super) fn into_row_indexes(mut self) -> impl Iterator<Item = u32> {
        self.raise_threshold();
        let threshold = self.threshold;
        self.upper_bounds.into_iter().filter(move |(_, upper)| *upper >= threshold).map(|(row_index, _)| row_index)
    }
}

/// A vector rounded to integer multiples of `step`.
struct QuantizedVector {
    codes: Vec<i32>,
    step: f32,
    norm: f64,
    /// The norm of the rounded vector.
    quantized_norm: f64,
    /// The distance between the original and the rounded vector.
    error: f64,
}

impl QuantizedVector {
    fn new(vector: &[f64], max_code: f64) -> Self {
        let step =
            (vector.iter().fold(0.0f64, |max_magnitude, value| max_magnitude.max(value.abs())) / max_code) as f32;
        // A vector too small for a normal step is quantized to zero.
        let step = if step.is_normal() { step } else { 0.0 };
        let code =
            |value: &f64| if step > 0.0 { (value / f64::from(step)).round().clamp(-max_code, max_code) } else { 0.0 };
        let codes: Vec<f64> = vector.iter().map(code).collect();
        let dequantize = |code: &f64| code * f64::from(step);
        Self {
            step,
            norm: norm(vector.iter().copied()),
            quantized_norm: norm(codes.iter().map(dequantize)),
            error: norm(vector.iter().zip(&codes).map(|(value, code)| value - dequantize(code))),
            codes: codes.into_iter().map(|code| code as i32).collect(),
        }
    }
}

/// Packs up to four query codes into one value, as signed bytes in little-endian order.
fn pack_query_codes(codes: &[i32]) -> i32 {
    let mut bytes = [0u8; 4];
    for (byte, code) in bytes.iter_mut().zip(codes) {
        *byte = *code as i8 as u8;
    }
    i32::from_le_bytes(bytes)
}

fn norm(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().map(|value| value * value).sum::<f64>().sqrt()
}

/// Returns the divisor of each component. Components of similar magnitude share one, because unequal divisors stretch
/// the norms, and the scan then stops later.
fn component_scales(max_magnitudes: Vec<f32>) -> Vec<f32> {
    let scales: Vec<f32> = max_magnitudes.into_iter().map(power_of_two_above).collect();
    let mut sorted = scales.clone();
    sorted.sort_unstable_by(f32::total_cmp);
    let median = sorted[sorted.len() / 2];
    let similar = median / 2.0..=median * 2.0;
    scales.into_iter().map(|scale| if similar.contains(&scale) { median } else { scale }).collect()
}

/// Returns the smallest power of two above `largest`, or 1 if that is zero or subnormal.
fn power_of_two_above(largest: f32) -> f32 {
    if largest.is_normal() { f32::from_bits(((largest.to_bits() >> 23) + 1) << 23) } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::score::dot;
    use proptest::prelude::*;

    /// Generates vectors of which many lie along an axis, where the bounds are tightest.
    fn vector() -> impl Strategy<Value = Vec<f32>> {
        let axis = (0usize..4, -2.0f32..2.0)
            .prop_map(|(axis, value)| (0..4).map(|d| if d == axis { value } else { 0.0 }).collect());
        prop_oneof![axis, prop::collection::vec(-2.0f32..2.0, 4)]
    }

    proptest! {
        #[test]
        fn every_score_lies_within_its_bounds(rows in prop::collection::vec(vector(), LANES), query in vector()) {
            let quantized = QuantizedRows::new(4, &rows.concat());
            let mut bounds = [[0.0; LANES]; 2];
            let quantized_query = quantized.quantize_query(&query);
            let codes = &quantized.codes;
            let stats = &quantized.block_stats;
            DetectedKernel::best().bounds(&quantized_query, codes, &[], stats, f32::NEG_INFINITY, &mut bounds);
            for (lane, row_index) in stats[0].row_indexes.into_iter().enumerate() {
                let score = dot(&query, &rows[row_index as usize]);
                let [lower, upper] = bounds.map(|bounds| bounds[lane]);
                prop_assert!(lower <= score && score <= upper, "score {} is outside {}..={}", score, lower, upper);
                let norm_bound = quantized_query.norm * stats[0].max_norm;
                prop_assert!(score <= norm_bound, "the score exceeds the product of the norms");
            }
        }
    }
}
