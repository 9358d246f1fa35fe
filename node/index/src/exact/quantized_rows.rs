//! A coarse copy of the rows, a byte a component, that tells which rows can be among the best.
//!
//! A scan of it reads a quarter of the memory and multiplies four times as many components at once. It gives no scores, but where they lie: for a query q and
//! a row r, rounded to q' and r', by Cauchy and Schwarz
//!
//! ```text
//! |q.r - q'.r'| <= |q| |r - r'| + |q - q'| |r'|
//! ```
//!
//! A row whose upper bound is below the k-th best lower bound is not among the best k. Whoever asks scores the others, so answers are those of a scan of all
//! rows, bit for bit.
//!
//! First each component is divided by a power of two, the same one for all rows, and the query's is multiplied by it: one that is large in every row would
//! leave few steps to the others.
//!
//! The longest rows come first: no row scores more than `|q| |r|`, so a scan ends where that is below the k-th best lower bound. Memory is what a scan waits for,
//! and popular items have the longest rows by far.

use super::kernel::{BOUND_EPSILON, BlockValues, DetectedKernel, LANES};
use crate::bitmap::{Bitmap, SetBits};
use crate::top_k::{SearchHit, TopK};

/// Four components of the 64 rows of a block.
pub(super) type BlockCodes = [[u8; 4]; LANES];

/// Codes of a row's components are 1 to 255 with [`ZERO_POINT`] for 0, those of a query's -63 to 63: the sum of two products fits 16 bits.
const MAX_ROW_CODE: f64 = 127.0;
const MAX_QUERY_CODE: f64 = 63.0;
const ZERO_POINT: i32 = 128;
/// Slack in the bounds for `f32` rounding error, relative to the summed terms: sixteen roundings.
const ROUNDING_SLACK: f64 = 1e-6;

/// Per-row data of a block, apart from the codes.
#[derive(Clone, Debug)]
#[repr(align(64))]
pub(super) struct BlockStats {
    /// The quantisation step.
    pub(super) step: BlockValues,
    /// |r - r'|, and what rounding may do to a score.
    pub(super) error: BlockValues,
    /// The norm of the quantised row, |r'|.
    pub(super) norm: BlockValues,
    /// Their positions; [`NO_ROW`] after the last.
    positions: [u32; LANES],
    /// The largest |r|, with what rounding may do to a score.
    max_norm: f32,
}

const NO_ROW: u32 = u32::MAX;
const EMPTY_BLOCK: BlockStats = BlockStats {
    step: [0.0; LANES],
    error: [0.0; LANES],
    norm: [0.0; LANES],
    positions: [NO_ROW; LANES],
    max_norm: 0.0,
};

/// The coarse copy.
#[derive(Debug)]
pub(super) struct QuantizedRows {
    /// The divisor of each component.
    component_scales: Vec<f32>,
    /// As many as there are fours of components, block by block.
    codes: Vec<BlockCodes>,
    block_stats: Vec<BlockStats>,
}

/// A query, rounded.
#[derive(Debug)]
pub(super) struct QuantizedQuery {
    /// Four components each, the first one lowest.
    pub(super) codes: Vec<i32>,
    /// Correction that cancels the [`ZERO_POINT`] offset in a dot product.
    pub(super) zero_point_correction: i32,
    pub(super) step: f32,
    /// The norm of the query, |q|.
    pub(super) norm: f32,
    /// |q - q'|, and what rounding may do to a bound.
    pub(super) error: f32,
}

/// Rows that can be among the best k, while blocks are scanned in their order.
#[derive(Debug)]
pub(super) struct ScanCandidates {
    lower_bounds: TopK,
    /// Positions with upper bounds.
    upper_bounds: Vec<(u32, f32)>,
    /// No later block has any.
    is_complete: bool,
}

impl QuantizedRows {
    /// Of rows of `dim` components, one after the other.
    pub(super) fn new(dim: usize, rows: &[f32]) -> Self {
        let (len, mut largest) = (rows.len() / dim, vec![0.0f32; dim]);
        for row in rows.chunks_exact(dim) {
            largest.iter_mut().zip(row).for_each(|(most, value)| *most = most.max(value.abs()));
        }
        let units: Vec<f32> = largest.into_iter().map(power_of_two_above).collect();
        let row = |position: u32| -> Vec<f64> {
            let values = rows[position as usize * dim..].iter();
            values.zip(&units).map(|(value, unit)| f64::from(*value) / f64::from(*unit)).collect()
        };
        let mut order: Vec<(f64, u32)> = (0..len as u32).map(|position| (norm(row(position)), position)).collect();
        order.sort_unstable_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        let mut sketch = Self { component_scales: units.clone(), codes: Vec::new(), block_stats: Vec::new() };
        for of_block in order.chunks(LANES) {
            sketch.push_block(dim, of_block.iter().map(|(_, position)| (*position, row(*position))));
        }
        sketch
    }

    /// Adds a block of rows with their positions, the longest first.
    fn push_block(&mut self, dim: usize, rows: impl Iterator<Item = (u32, Vec<f64>)>) {
        let first = self.codes.len();
        self.codes.resize(first + dim.div_ceil(4), [[0; 4]; LANES]);
        let mut block = EMPTY_BLOCK;
        for (lane, (position, row)) in rows.enumerate() {
            let QuantizedVector { codes, step, norm, quantized_norm: rounded, error } =
                QuantizedVector::new(&row, MAX_ROW_CODE);
            for (d, code) in codes.iter().enumerate() {
                self.codes[first + d / 4][lane][d % 4] = (code + ZERO_POINT) as u8;
            }
            // A score is a sum of `dim` rounded products. This is twice what they can lose, which also covers an error too small for all its bits.
            let of_score = dim as f64 * f64::from(f32::EPSILON) * norm;
            block.step[lane] = step;
            block.error[lane] = (error * (1.0 + ROUNDING_SLACK) + of_score) as f32;
            block.norm[lane] = (rounded * (1.0 + ROUNDING_SLACK)) as f32;
            block.positions[lane] = position;
            block.max_norm = block.max_norm.max((norm * (1.0 + ROUNDING_SLACK) + of_score) as f32);
        }
        self.block_stats.push(block);
    }

    /// A copy of some rows, in the same order and with the same bounds.
    pub(super) fn filtered_copy(&self, subset: &Bitmap) -> Self {
        let (fours, blocks) = (self.component_scales.len().div_ceil(4), subset.count().div_ceil(LANES));
        let (mut codes, mut rows) = (vec![[[0; 4]; LANES]; blocks * fours], vec![EMPTY_BLOCK; blocks]);
        let lanes = (0..self.block_stats.len() * LANES).map(|at| (at / LANES, at % LANES));
        let kept = lanes.filter(|(block, lane)| subset.contains(self.block_stats[*block].positions[*lane]));
        for (at, (block, lane)) in kept.enumerate() {
            let (from, to, place) = (&self.block_stats[block], &mut rows[at / LANES], at % LANES);
            (to.step[place], to.error[place], to.norm[place]) = (from.step[lane], from.error[lane], from.norm[lane]);
            (to.positions[place], to.max_norm) = (from.positions[lane], to.max_norm.max(from.max_norm));
            for four in 0..fours {
                codes[at / LANES * fours + four][place] = self.codes[block * fours + four][lane];
            }
        }
        Self { component_scales: self.component_scales.clone(), codes, block_stats: rows }
    }

    /// A query of `dim` components, to be asked of every block.
    pub(super) fn quantize_query(&self, query: &[f32]) -> QuantizedQuery {
        let scaled: Vec<f64> = query
            .iter()
            .zip(&self.component_scales)
            .map(|(value, unit)| f64::from(*value) * f64::from(*unit))
            .collect();
        let QuantizedVector { codes, step, norm, quantized_norm: rounded, error } =
            QuantizedVector::new(&scaled, MAX_QUERY_CODE);
        let four = |codes: &[i32]| {
            let mut bytes = [0u8; 4];
            bytes.iter_mut().zip(codes).for_each(|(byte, code)| *byte = *code as i8 as u8);
            i32::from_le_bytes(bytes)
        };
        QuantizedQuery {
            codes: codes.chunks(4).map(four).collect(),
            zero_point_correction: -ZERO_POINT * codes.iter().sum::<i32>(),
            step,
            norm: (norm * (1.0 + ROUNDING_SLACK)) as f32,
            error: (error * (1.0 + ROUNDING_SLACK) + rounded * ROUNDING_SLACK) as f32,
        }
    }

    /// Number of blocks.
    pub(super) fn block_count(&self) -> usize {
        self.block_stats.len()
    }

    /// Enters the rows of a block that are `allowed` and can be among the best. Returns whether later blocks can have any.
    pub(super) fn scan_block(
        &self,
        kernel: DetectedKernel,
        block: usize,
        query: &QuantizedQuery,
        allowed: &Bitmap,
        candidates: &mut ScanCandidates,
    ) -> bool {
        let Some(rows) = self.block_stats.get(block) else { return false };
        let (fours, floor) = (query.codes.len(), candidates.lower_bounds.threshold());
        candidates.is_complete |= query.norm * rows.max_norm + BOUND_EPSILON < floor;
        if candidates.is_complete {
            return false;
        }
        let (codes, next) = self.codes[block * fours..].split_at(fours);
        let mut bounds = [[0.0; LANES]; 2];
        let near = kernel.bounds(query, [codes, next], &self.block_stats[block..], floor, &mut bounds);
        let [lower, upper] = &bounds;
        for lane in SetBits(near) {
            let (lane, position) = (lane as usize, rows.positions[lane as usize]);
            if allowed.contains(position) {
                candidates.upper_bounds.push((position, upper[lane]));
                candidates.lower_bounds.offer(SearchHit { row_index: position, score: lower[lane] });
            }
        }
        true
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        (size_of_val(&*self.codes) + size_of_val(&*self.block_stats)) as u64
    }
}

impl ScanCandidates {
    /// Of the best `k`.
    pub(super) fn new(k: usize) -> Self {
        Self { lower_bounds: TopK::new(k), upper_bounds: Vec::new(), is_complete: false }
    }

    /// Positions of the rows that are left.
    pub(super) fn into_row_indexes(self) -> impl Iterator<Item = u32> {
        let floor = self.lower_bounds.threshold();
        self.upper_bounds.into_iter().filter(move |(_, upper)| *upper >= floor).map(|(position, _)| position)
    }
}

/// A vector in whole steps.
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
    fn new(vector: &[f64], codes_max: f64) -> Self {
        let step = (vector.iter().fold(0.0f64, |most, value| most.max(value.abs())) / codes_max) as f32;
        // Of next to nothing no step is left.
        let step = if step.is_normal() { step } else { 0.0 };
        let code =
            |value: &f64| if step > 0.0 { (value / f64::from(step)).round().clamp(-codes_max, codes_max) } else { 0.0 };
        let codes: Vec<f64> = vector.iter().map(code).collect();
        let rounded = |code: &f64| code * f64::from(step);
        Self {
            step,
            norm: norm(vector.iter().copied()),
            quantized_norm: norm(codes.iter().map(rounded)),
            error: norm(vector.iter().zip(&codes).map(|(value, code)| value - rounded(code))),
            codes: codes.into_iter().map(|code| code as i32).collect(),
        }
    }
}

fn norm(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().map(|value| value * value).sum::<f64>().sqrt()
}

/// The least power of two above a magnitude of a component; 1 for next to nothing.
fn power_of_two_above(largest: f32) -> f32 {
    if largest.is_normal() { f32::from_bits(((largest.to_bits() >> 23) + 1) << 23) } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::score::dot;
    use proptest::prelude::*;

    /// Many lie along an axis: with those the bounds are as tight as they can be.
    fn vector() -> impl Strategy<Value = Vec<f32>> {
        let axis = (0usize..4, -2.0f32..2.0)
            .prop_map(|(axis, value)| (0..4).map(|d| if d == axis { value } else { 0.0 }).collect());
        prop_oneof![axis, prop::collection::vec(-2.0f32..2.0, 4)]
    }

    proptest! {
        #[test]
        fn every_score_lies_within_its_bounds(rows in prop::collection::vec(vector(), LANES), query in vector()) {
            let sketch = QuantizedRows::new(4, &rows.concat());
            let mut bounds = [[0.0; LANES]; 2];
            let asked = sketch.quantize_query(&query);
            DetectedKernel::best().bounds(&asked, [&sketch.codes, &[]], &sketch.block_stats, f32::NEG_INFINITY, &mut bounds);
            for (lane, position) in sketch.block_stats[0].positions.into_iter().enumerate() {
                let score = dot(&query, &rows[position as usize]);
                let [lower, upper] = bounds.map(|bounds| bounds[lane]);
                prop_assert!(lower <= score && score <= upper, "{} is not within {} and {}", score, lower, upper);
                prop_assert!(score <= asked.norm * sketch.block_stats[0].max_norm, "longer than the longest");
            }
        }
    }
}
