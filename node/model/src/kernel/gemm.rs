//! The three matrix products of a sampled-softmax step. All padding is zero.
//!
//! | operand | layout |
//! |---|---|
//! | rows (user vectors) | `[n][stride]`, with n a multiple of [`ROW_ALIGNMENT`] |
//! | negatives | `[width][stride]`, and again as `[block][stride][16]`, with width a multiple of 16 |
//! | exp-scores (the unnormalized probabilities of the negatives) | `[block][n][16]` |
//!
//!
//! A *block* is 16 negatives, one for each lane of a vector, and a *line* is one vector of 16 values. A *panel* is the
//! run of blocks that is processed while it is in the L1 cache. A *strip* is the part of the right operand that one
//! register tile of `R` rows and `C` vectors reads, repacked to be contiguous.
//! The blocked layout lets every product read the exp-scores sequentially, whereas one row of all negatives would span
//! several pages. The layers of [`crate::sequence`] reuse two of the products, with inputs in place of exp-scores
//! and weights in place of negatives.
use super::{
    exp2::exp2_lanes,
    lanes::{InstructionSet, LANES},
    tile::{RegisterTile, TileColumns, multiply, pack_strips},
};

/// The number of rows must be a multiple of this. It is the tile height for the rows that do not fill a full-height
/// tile.
pub(crate) const ROW_ALIGNMENT: usize = 2;

/// The number of negatives in the widest register tile. If a panel is not a multiple of it, some are multiplied twice.
pub(crate) const COLUMN_ALIGNMENT: usize = 4 * LANES;

/// The number of blocks of negatives in a panel. A tile reads up to four vectors of each negative, which then fills
/// half of the L1 cache.
const PANEL_BLOCKS: usize = 4;

/// The tile height for the negatives of a block that do not fill a full-height tile.
const REMAINDER_TILE_ROWS: usize = 4;

/// The inputs of [`exp_scores`].
pub(crate) struct ExpScoresTask<'a> {
    pub(crate) stride: usize,
    /// The rows, in the layout of [`interleave_rows`].
    pub(crate) rows: &'a [f32],
    /// The vectors of the negative samples, in blocks of 16.
    pub(crate) blocks: &'a [f32],
    /// The sampling weight of each negative sample, or 0 for padding.
    pub(crate) weights: &'a [f32],
    /// The factor on the scores. An exp-score (an unnormalized probability) is `weight * 2^(scale * score - shift)`.
    pub(crate) scale: f32,
    pub(crate) shift: f32,
}

/// Computes the exp-score (the unnormalized probability) of every negative sample for every user vector, and writes it
/// to `out`.
#[inline(always)]
pub(super) fn exp_scores<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    task: &ExpScoresTask<'_>,
    out: &mut [f32],
) {
    let stride = task.stride;
    let row_count = task.rows.len() / stride;
    let full_tile_rows = row_count / R * R;
    let (groups, remainder) = task.rows.split_at(full_tile_rows * stride);
    let groups = groups.as_chunks::<R>().0;
    let remainder = remainder.as_chunks::<ROW_ALIGNMENT>().0;
    let blocks = task.blocks.as_chunks::<LANES>().0;
    let weights = task.weights.as_chunks::<LANES>().0;
    let mut strip = vec![[[0.0; LANES]; C]; stride];
    let out = out.as_chunks_mut::<LANES>().0;

    // Each panel has `C` blocks. The last one may have fewer, and then repeats its last block to fill the strip.
    let panels = blocks.chunks(C * stride).zip(weights.chunks(C)).zip(out.chunks_mut(C * row_count));
    for ((blocks, weights), out) in panels {
        for c in 0..C {
            let block = &blocks[c.min(weights.len() - 1) * stride..][..stride];
            strip.iter_mut().zip(block).for_each(|(strip, line)| strip[c] = *line);
        }
        for (group, rows) in groups.chunks_exact(stride).enumerate() {
            exp_scores_tile::<S, R, C>(simd, task, weights, rows, group * R, &strip, (row_count, out));
        }
        for (group, rows) in remainder.chunks_exact(stride).enumerate() {
            let first_row = full_tile_rows + group * ROW_ALIGNMENT;
            exp_scores_tile::<S, ROW_ALIGNMENT, C>(simd, task, weights, rows, first_row, &strip, (row_count, out));
        }
    }
}

/// Writes the exp-scores of `R` rows with up to `C` blocks of negatives. If there are fewer blocks, the last one is
/// repeated. `out` holds `row_count` rows for each block.
#[inline(always)]
fn exp_scores_tile<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    task: &ExpScoresTask<'_>,
    weights: &[[f32; LANES]],
    rows: &[[f32; R]],
    first_row: usize,
    strip: &[[[f32; LANES]; C]],
    (row_count, out): (usize, &mut [[f32; LANES]]),
) {
    let mut tile = [[simd.splat(0.0); C]; R];
    for (left, right) in rows.iter().zip(strip) {
        multiply(simd, left, right, &mut tile);
    }
    // The exponentials need the registers, so the scores go to memory first. This must be a separate loop, or the
    // compiler would keep the tile in memory throughout.
    for c in 0..C {
        let out = &mut out[c.min(weights.len() - 1) * row_count + first_row..][..R];
        for r in 0..R {
            simd.store(tile[r][c], &mut out[r]);
        }
    }
    for (weights, out) in weights.iter().zip(out.chunks_exact_mut(row_count)) {
        for exp_score in &mut out[first_row..][..R] {
            let x = simd.mul_add(simd.splat(task.scale), simd.load(exp_score), simd.splat(-task.shift));
            simd.store(simd.multiply(simd.load(weights), exp2_lanes(simd, x)), exp_score);
        }
    }
}

/// Interleaves groups of `R` rows as `[group][stride][R]`, so that the inner loop of [`exp_scores`] reads consecutive
/// memory.
#[inline(always)]
pub(super) fn interleave_rows<S: InstructionSet, const R: usize, const C: usize>(
    _: S,
    stride: usize,
    rows: &[f32],
) -> Vec<f32> {
    let full_tiles_len = rows.len() / (R * stride) * (R * stride);
    let mut out = Vec::with_capacity(rows.len());
    for (rows, height) in [(&rows[..full_tiles_len], R), (&rows[full_tiles_len..], ROW_ALIGNMENT)] {
        for group in rows.chunks_exact(height * stride) {
            for component in 0..stride {
                out.extend(group[component..].iter().step_by(stride));
            }
        }
    }
    out
}

/// Converts rows of `width` values, a multiple of 16, to the blocked layout of exp-scores that [`multiply_add`] and
/// [`multiply_transposed`] take as their left operand.
pub(crate) fn to_blocked_layout(width: usize, rows: &[f32]) -> Vec<f32> {
    let lines = rows.as_chunks::<LANES>().0;
    let mut out = Vec::with_capacity(lines.len());
    for block in 0..width / LANES {
        out.extend(lines.chunks_exact(width / LANES).map(|row| row[block]));
    }
    out.into_flattened()
}

/// Adds exp-scores to each row's 16 partial sums, which [`super::horizontal_sum`] later reduces to one.
#[inline(always)]
pub(super) fn sum_exp_scores<S: InstructionSet>(simd: S, exp_scores: &[f32], sums: &mut [f32]) {
    let sums = sums.as_chunks_mut::<LANES>().0;
    for block in exp_scores.as_chunks::<LANES>().0.chunks_exact(sums.len()) {
        for (line, sum) in block.iter().zip(&mut *sums) {
            simd.store(simd.add(simd.load(sum), simd.load(line)), sum);
        }
    }
}

/// Computes `out += exp_scores * negatives`: for each row, the weighted sum of the negatives. `out` is `[n][stride]`.
#[inline(always)]
pub(super) fn multiply_add<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    stride: usize,
    exp_scores: &[f32],
    negatives: &[f32],
    out: &mut [f32],
) {
    if is_multiple_of_tile::<C>(stride) {
        multiply_add_tiled::<S, R, C>(simd, stride, exp_scores, negatives, out);
    } else {
        multiply_add_tiled::<S, R, 2>(simd, stride, exp_scores, negatives, out);
    }
}

/// Returns true if a row divides evenly into tiles of `C` vectors. Otherwise tiles of two vectors waste less work.
fn is_multiple_of_tile<const C: usize>(stride: usize) -> bool {
    (stride / LANES).is_multiple_of(C)
}

/// Does the work of [`multiply_add`] with tiles of `C` vectors, one panel of negatives at a time.
#[inline(always)]
fn multiply_add_tiled<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    stride: usize,
    exp_scores: &[f32],
    negatives: &[f32],
    out: &mut [f32],
) {
    let row_count = out.len() / stride;
    let columns = stride / LANES;
    if row_count == 0 {
        return;
    }
    let exp_scores = exp_scores.as_chunks::<LANES>().0;
    let negatives = negatives.as_chunks::<LANES>().0;
    let out = out.as_chunks_mut::<LANES>().0;
    let mut strips = Vec::new();
    let full_tile_rows = row_count / R * R;
    for (exp_scores, panel) in
        exp_scores.chunks(PANEL_BLOCKS * row_count).zip(negatives.chunks(PANEL_BLOCKS * LANES * columns))
    {
        pack_strips::<C>(columns, panel, &mut strips);
        for (first_column, strip) in (0..columns).step_by(C).zip(strips.chunks_exact(panel.len() / columns)) {
            let tile_columns = TileColumns::<C>::new(columns, first_column);
            for row in (0..full_tile_rows).step_by(R) {
                multiply_add_tile::<S, R, C>(simd, exp_scores, row_count, row, strip, tile_columns, out);
            }
            for row in (full_tile_rows..row_count).step_by(ROW_ALIGNMENT) {
                multiply_add_tile::<S, ROW_ALIGNMENT, C>(simd, exp_scores, row_count, row, strip, tile_columns, out);
            }
        }
    }
}

/// Adds the weighted negatives in `strip` to the `R` rows from `row` on.
#[inline(always)]
fn multiply_add_tile<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    exp_scores: &[[f32; LANES]],
    row_count: usize,
    row: usize,
    strip: &[[[f32; LANES]; C]],
    tile_columns: TileColumns<C>,
    out: &mut [[f32; LANES]],
) {
    let out = &mut out[row * tile_columns.stride..];
    let mut tile = [[simd.splat(0.0); C]; R];
    tile_columns.load(simd, out, &mut tile);
    for (block, right) in exp_scores.chunks_exact(row_count).zip(strip.as_chunks::<LANES>().0) {
        let left = &block[row..][..R];
        for lane in 0..LANES {
            let mut column = [0.0; R];
            for r in 0..R {
                column[r] = left[r][lane];
            }
            multiply(simd, &column, &right[lane], &mut tile);
        }
    }
    tile_columns.store(simd, &tile, out);
}

/// The maximum number of leaves of the reduction tree (virtual workers) in one call of [`multiply_transposed`].
pub(crate) const MAX_LEAVES: usize = 16;
const TREE_LEVELS: usize = MAX_LEAVES.ilog2() as usize + 1;

/// How the rows of a [`multiply_transposed`] divide into leaves of the [`crate::reduction_tree`].
#[derive(Clone, Copy)]
pub(crate) struct LeafRows<'a> {
    /// The end of each leaf's rows. The leaves must form a complete subtree.
    pub(crate) ends: &'a [usize],
    /// Whether to continue the sums that are already in the output. This requires a single leaf.
    pub(crate) should_accumulate: bool,
}

impl<'a> LeafRows<'a> {
    /// Describes leaves whose sum overwrites the output.
    pub(crate) fn new(ends: &'a [usize]) -> Self {
        Self { ends, should_accumulate: false }
    }
}

/// Computes `out = exp_scores^T * rows`: for each negative, the weighted sum of the rows. `out` is `[width][stride]`.
///
/// Each leaf's rows are summed separately, and the leaves are then added in the order of the reduction tree.
#[inline(always)]
pub(super) fn multiply_transposed<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    stride: usize,
    exp_scores: &[f32],
    rows: &[f32],
    leaves: LeafRows<'_>,
    out: &mut [f32],
) {
    if is_multiple_of_tile::<C>(stride) {
        multiply_transposed_tiled::<S, R, C>(simd, stride, exp_scores, rows, leaves, out);
    } else {
        multiply_transposed_tiled::<S, R, 2>(simd, stride, exp_scores, rows, leaves, out);
    }
}

/// Does the work of [`multiply_transposed`] with tiles of `C` vectors, one block of negatives at a time.
#[inline(always)]
fn multiply_transposed_tiled<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    stride: usize,
    exp_scores: &[f32],
    rows: &[f32],
    leaves: LeafRows<'_>,
    out: &mut [f32],
) {
    let row_count = rows.len() / stride;
    let columns = stride / LANES;
    if row_count == 0 {
        return;
    }
    let exp_scores = exp_scores.as_chunks::<LANES>().0;
    let out = out.as_chunks_mut::<LANES>().0;
    let mut strips = Vec::new();
    pack_strips::<C>(columns, rows.as_chunks::<LANES>().0, &mut strips);
    let mut sums = TileTreeSums::<S, R, C>::new(simd);
    let mut remainder_sums = TileTreeSums::<S, REMAINDER_TILE_ROWS, C>::new(simd);
    for (block, out) in exp_scores.chunks_exact(row_count).zip(out.chunks_exact_mut(LANES * columns)) {
        for (first_column, strip) in (0..columns).step_by(C).zip(strips.chunks_exact(row_count)) {
            let tile_columns = TileColumns::<C>::new(columns, first_column);
            let full_tile_lanes = LANES / R * R;
            for first_lane in (0..full_tile_lanes).step_by(R) {
                multiply_transposed_tile(simd, (block, first_lane), strip, leaves, (tile_columns, &mut sums), out);
            }
            for first_lane in (full_tile_lanes..LANES).step_by(REMAINDER_TILE_ROWS) {
                multiply_transposed_tile(
                    simd,
                    (block, first_lane),
                    strip,
                    leaves,
                    (tile_columns, &mut remainder_sums),
                    out,
                );
            }
        }
    }
}

/// Computes one register tile of [`multiply_transposed`]: the weighted sums of the rows for the `R` negatives that
/// start at `first_lane` within `block`.
#[inline(always)]
fn multiply_transposed_tile<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    (block, first_lane): (&[[f32; LANES]], usize),
    strip: &[[[f32; LANES]; C]],
    leaves: LeafRows<'_>,
    (tile_columns, sums): (TileColumns<C>, &mut TileTreeSums<S, R, C>),
    out: &mut [[f32; LANES]],
) {
    let out = &mut out[first_lane * tile_columns.stride..];
    // A tile always ends within its block. The clamp proves this to the compiler, which then drops the check of
    // `first_chunk` below.
    let first_lane = first_lane.min(LANES - R);
    let LeafRows { ends, should_accumulate } = leaves;
    sums.has_rows = [false; TREE_LEVELS];
    let mut start = 0;
    for (leaf, &end) in ends.iter().enumerate() {
        let mut tile = [[simd.splat(0.0); C]; R];
        if should_accumulate {
            tile_columns.load(simd, out, &mut tile);
        }
        for (exp_scores, right) in block[start..end].iter().zip(&strip[start..end]) {
            if let Some(left) = exp_scores[first_lane..].first_chunk() {
                multiply(simd, left, right, &mut tile);
            }
        }
        sums.add(simd, leaf, tile, start < end);
        start = end;
    }
    tile_columns.store(simd, &sums.pending[ends.len().ilog2() as usize], out);
}

/// For each level of the tree, the sum of a subtree that is waiting for its right sibling.
struct TileTreeSums<S: InstructionSet, const R: usize, const C: usize> {
    pending: [RegisterTile<S, R, C>; TREE_LEVELS],
    /// Whether the partial sum that is waiting at each level includes any rows.
    has_rows: [bool; TREE_LEVELS],
}

impl<S: InstructionSet, const R: usize, const C: usize> TileTreeSums<S, R, C> {
    #[inline(always)]
    fn new(simd: S) -> Self {
        Self { pending: [[[simd.splat(0.0); C]; R]; TREE_LEVELS], has_rows: [false; TREE_LEVELS] }
    }

    /// Adds the next leaf in the same order as [`crate::reduction_tree::merge_siblings`]. A leaf without rows is
    /// skipped.
    #[inline(always)]
    fn add(&mut self, simd: S, leaf: usize, mut tile: RegisterTile<S, R, C>, mut has_rows: bool) {
        let mut level = 0;
        while leaf >> level & 1 == 1 {
            let left = &self.pending[level];
            match (self.has_rows[level], has_rows) {
                (true, true) => {
                    for r in 0..R {
                        for c in 0..C {
                            tile[r][c] = simd.add(left[r][c], tile[r][c]);
                        }
                    }
                }
                (true, false) => tile = *left,
                (false, _) => {}
            }
            has_rows |= self.has_rows[level];
            level += 1;
        }
        self.pending[level] = tile;
        self.has_rows[level] = has_rows;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TrainingKernel, reduction_tree, softmax::negatives::GradientPush};

    fn noise(n: usize, id: &str) -> Vec<f32> {
        let mut values = vec![0.0; n];
        crate::init::fill_initial_row(11, id, (n as f32).sqrt(), &mut values);
        values
    }

    #[test]
    fn products_match_the_formula_and_are_identical_on_every_instruction_set() {
        // The numbers of negatives are just above multiples of the panel size, so that a partial panel remains.
        for (n, width, stride) in [(8, 16, 16), (22, 272, 48), (64, 528, 64)] {
            let rows = noise(n * stride, "rows");
            let negatives = noise(width * stride, "negatives");
            let mut blocks = vec![0.0; width * stride];
            for (index, value) in negatives.iter().enumerate() {
                let negative = index / stride;
                let k = index % stride;
                blocks[(negative / 16 * stride + k) * 16 + negative % 16] = *value;
            }
            let weights: Vec<f32> = (0..width).map(|index| index as f32 / 7.0).collect();
            let outcome = |kernel: TrainingKernel| {
                let mut exp_scores = vec![0.0; n * width];
                let mut row_sums = vec![1.0; n * stride];
                let mut negative_sums = vec![0.5; width * stride];
                let interleaved = &kernel.interleave_rows(stride, &rows)[..];
                let blocks = &blocks[..];
                let weights = &weights[..];
                let task = ExpScoresTask { stride, rows: interleaved, blocks, weights, scale: 0.1, shift: 0.4 };
                kernel.exp_scores(&task, &mut exp_scores);
                kernel.multiply_add(stride, &exp_scores, &negatives, &mut row_sums);
                let leaves = LeafRows { ends: &[n], should_accumulate: true };
                kernel.multiply_transposed(stride, &exp_scores, &rows, leaves, &mut negative_sums);
                (exp_scores, row_sums, negative_sums)
            };
            let actual = outcome(TrainingKernel::detect());
            let exp_score = |row: usize, negative: usize| {
                let pairs = rows[row * stride..][..stride].iter().zip(&negatives[negative * stride..][..stride]);
                let score: f64 = pairs.map(|(x, y)| f64::from(*x) * f64::from(*y)).sum();
                f64::from(weights[negative]) * (0.1 * score - 0.4).exp2()
            };
            let close = |actual: f32, exact: f64| (f64::from(actual) - exact).abs() < 1e-3 * exact.abs().max(10.0);
            for (row, k) in [(0, 0), (3, 5), (n - 1, stride - 1)] {
                assert!(
                    (0..width)
                        .all(|index| close(actual.0[(index / 16 * n + row) * 16 + index % 16], exp_score(row, index)))
                );
                let row_sums: f64 =
                    (0..width).map(|index| exp_score(row, index) * f64::from(negatives[index * stride + k])).sum();
                assert!(close(actual.1[row * stride + k], row_sums + 1.0), "{} {row_sums}", actual.1[row * stride + k]);
                let index = width - 1 - row;
                let negative_sums: f64 =
                    (0..n).map(|row| exp_score(row, index) * f64::from(rows[row * stride + k])).sum();
                assert!(
                    close(actual.2[index * stride + k], negative_sums + 0.5),
                    "{} {negative_sums}",
                    actual.2[index * stride + k]
                );
            }
            let bits = |(a, b, c): &(Vec<f32>, Vec<f32>, Vec<f32>)| -> Vec<u32> {
                [a, b, c].into_iter().flatten().map(|value| value.to_bits()).collect()
            };
            TrainingKernel::available()
                .into_iter()
                .for_each(|kernel| assert_eq!(bits(&outcome(kernel)), bits(&actual), "{}", kernel.name()));
        }
    }

    #[test]
    fn a_leaf_can_be_accumulated_in_several_calls() {
        let n = 24;
        let width = 32;
        let stride = 48;
        let rows = noise(n * stride, "rows");
        let exp_scores = noise(n * width, "shares");
        for kernel in TrainingKernel::available() {
            let mut out = vec![f32::NAN; width * stride];
            let mut push = |block: std::ops::Range<usize>, should_accumulate: bool| {
                let exp_scores = to_blocked_layout(width, &exp_scores[block.start * width..block.end * width]);
                let rows = &rows[block.start * stride..block.end * stride];
                let leaves = LeafRows { ends: &[block.len()], should_accumulate };
                kernel.multiply_transposed(stride, &exp_scores, rows, leaves, &mut out);
                out.clone()
            };
            let in_one_call = push(0..n, false);
            push(0..8, false);
            assert_eq!(push(8..n, true), in_one_call, "{}", kernel.name());
        }
    }

    #[test]
    fn leaves_are_added_in_the_order_of_the_reduction_tree() {
        let width = 32;
        let stride = 48;
        let rows = noise(24 * stride, "rows");
        let exp_scores = noise(24 * width, "shares");
        // Some leaves have no rows.
        for ends in [&[7, 24][..], &[0, 9, 9, 24], &[3, 3, 3, 10], &[0, 0], &[1, 2, 3, 7, 7, 7, 12, 24]] {
            let leaf = |first: usize, end: usize| {
                let mut out = vec![0.0; if first < end { width * stride } else { 0 }];
                let exp_scores = &exp_scores[first * width..end * width];
                let rows = &rows[first * stride..end * stride];
                TrainingKernel::detect().multiply_transposed(
                    stride,
                    &to_blocked_layout(width, exp_scores),
                    rows,
                    LeafRows::new(&[end - first]),
                    &mut out,
                );
                GradientPush { negatives: out, ..GradientPush::default() }
            };
            let firsts = [0].iter().chain(ends);
            let leaves = reduction_tree::leaf_nodes(0, firsts.zip(ends).map(|(first, end)| leaf(*first, *end)));
            let expected = reduction_tree::reduce_to_root(ends.len() as u16, leaves).unwrap().negatives;
            for kernel in TrainingKernel::available() {
                let mut out = vec![f32::NAN; expected.len()];
                kernel.multiply_transposed(
                    stride,
                    &to_blocked_layout(width, &exp_scores),
                    &rows,
                    LeafRows::new(ends),
                    &mut out,
                );
                assert_eq!(out, expected, "{ends:?} {}", kernel.name());
            }
        }
    }
}
