//! The three products of a sampled-softmax step.
//!
//! Shapes: `rows` are `[n][stride]`, n a multiple of [`ROW_ALIGNMENT`]; negatives are `[width][stride]`, and once more in blocks of 16,
//! `[block][stride][16]`, width a multiple of 16; shares are in such blocks as well, `[block][n][16]`, so that every product reads them in the
//! order of memory (a row of all negatives is pages long). Padding is zero.
//! The layers of a tower are products of the same two kinds (`crate::tower`): inputs take the place of shares, weights that of negatives.
use super::{
    exp2::exp2_lanes,
    lanes::{InstructionSet, LANES},
    tile::{RegisterTile, TileColumns, multiply, pack_strips},
};

/// Rows come in multiples of this: those for which no tile of full height is left are taken by so many.
pub(crate) const ROW_ALIGNMENT: usize = 2;

/// Negatives that the widest register tile takes: where their number is no multiple of it, some are multiplied more than once.
pub(crate) const COLUMN_ALIGNMENT: usize = 4 * LANES;

/// Blocks of negatives that are taken at a time: what a tile needs of them, up to four vectors of each, is half of a first-level cache.
const PANEL_BLOCKS: usize = 4;

/// Negatives of a block for which no tile of full height is left are taken by so many.
const REMAINDER_TILE_ROWS: usize = 4;

/// Inputs for converting scores into softmax shares.
pub(crate) struct ExpScoresTask<'a> {
    pub(crate) stride: usize,
    /// As [`side_by_side`] gives them.
    pub(crate) rows: &'a [f32],
    /// Negatives in blocks of 16.
    pub(crate) blocks: &'a [f32],
    /// A factor for each negative; 0 for padding.
    pub(crate) weights: &'a [f32],
    /// A share is `weight 2^(scale score - shift)`.
    pub(crate) scale: f32,
    pub(crate) shift: f32,
}

/// Shares of every row with every negative.
#[inline(always)]
pub(super) fn shares<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    task: &ExpScoresTask<'_>,
    out: &mut [f32],
) {
    let (stride, n) = (task.stride, task.rows.len() / task.stride);
    let whole = n / R * R;
    let (groups, rest) = task.rows.split_at(whole * stride);
    let (groups, rest) = (groups.as_chunks::<R>().0, rest.as_chunks::<ROW_ALIGNMENT>().0);
    let (blocks, weights) = (task.blocks.as_chunks::<LANES>().0, task.weights.as_chunks::<LANES>().0);
    let mut strip = vec![[[0.0; LANES]; C]; stride];
    let panels = blocks.chunks(C * stride).zip(weights.chunks(C)).zip(out.as_chunks_mut::<LANES>().0.chunks_mut(C * n));
    for ((blocks, weights), out) in panels {
        for c in 0..C {
            let block = &blocks[c.min(weights.len() - 1) * stride..][..stride];
            strip.iter_mut().zip(block).for_each(|(strip, line)| strip[c] = *line);
        }
        for (at, rows) in groups.chunks_exact(stride).enumerate() {
            exp_scores_tile::<S, R, C>(set, (task, weights), (rows, at * R), &strip, (n, out));
        }
        for (at, rows) in rest.chunks_exact(stride).enumerate() {
            exp_scores_tile::<S, ROW_ALIGNMENT, C>(
                set,
                (task, weights),
                (rows, whole + at * ROW_ALIGNMENT),
                &strip,
                (n, out),
            );
        }
    }
}

/// Shares of the rows from `first` on with up to `C` blocks of negatives; the last stands in for those that are not there.
#[inline(always)]
fn exp_scores_tile<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    (task, weights): (&ExpScoresTask<'_>, &[[f32; LANES]]),
    (rows, first): (&[[f32; R]], usize),
    strip: &[[[f32; LANES]; C]],
    (n, out): (usize, &mut [[f32; LANES]]),
) {
    let mut tile = [[set.splat(0.0); C]; R];
    for (left, right) in rows.iter().zip(strip) {
        multiply(set, left, right, &mut tile);
    }
    // Scores go through memory, as exponentials need the registers; by a loop of their own, or the whole tile would always be there.
    for c in 0..C {
        let out = &mut out[c.min(weights.len() - 1) * n + first..][..R];
        for r in 0..R {
            set.store(tile[r][c], &mut out[r]);
        }
    }
    for (weights, out) in weights.iter().zip(out.chunks_exact_mut(n)) {
        for share in &mut out[first..][..R] {
            let x = set.mul_add(set.splat(task.scale), set.load(share), set.splat(-task.shift));
            set.store(set.multiply(set.load(weights), exp2_lanes(set, x)), share);
        }
    }
}

/// Rows as [`shares`] takes them: as many side by side as a tile is high, `[group][stride][R]`, so that a step of its inner loop reads neighbours.
#[inline(always)]
pub(super) fn side_by_side<S: InstructionSet, const R: usize, const C: usize>(
    _: S,
    stride: usize,
    rows: &[f32],
) -> Vec<f32> {
    let whole = rows.len() / (R * stride) * (R * stride);
    let mut out = Vec::with_capacity(rows.len());
    for (rows, height) in [(&rows[..whole], R), (&rows[whole..], ROW_ALIGNMENT)] {
        for group in rows.chunks_exact(height * stride) {
            (0..stride).for_each(|k| out.extend(group[k..].iter().step_by(stride)));
        }
    }
    out
}

/// `rows` of `width` values as a left side of [`pull`] and [`push`], in blocks as shares are; the width is a multiple of 16.
pub(crate) fn to_blocked_layout(width: usize, rows: &[f32]) -> Vec<f32> {
    let lines = rows.as_chunks::<LANES>().0;
    let mut out = Vec::with_capacity(rows.len());
    for block in 0..width / LANES {
        lines.iter().skip(block).step_by(width / LANES).for_each(|line| out.extend_from_slice(line));
    }
    out
}

/// Adds shares to the 16 sums of each row, which `halved` makes one.
#[inline(always)]
pub(super) fn add_shares<S: InstructionSet>(set: S, shares: &[f32], sums: &mut [f32]) {
    let sums = sums.as_chunks_mut::<LANES>().0;
    for block in shares.as_chunks::<LANES>().0.chunks_exact(sums.len()) {
        for (line, sum) in block.iter().zip(&mut *sums) {
            set.store(set.add(set.load(sum), set.load(line)), sum);
        }
    }
}

/// `out += shares negatives`: for each row its sum of negatives, `[n][stride]`.
#[inline(always)]
pub(super) fn pull<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    stride: usize,
    shares: &[f32],
    negatives: &[f32],
    out: &mut [f32],
) {
    if is_multiple_of_tile::<C>(stride) {
        pull_by::<S, R, C>(set, stride, shares, negatives, out);
    } else {
        pull_by::<S, R, 2>(set, stride, shares, negatives, out);
    }
}

/// Whether rows are whole tiles of `C` vectors. Where they are not, pairs multiply fewer columns twice.
fn is_multiple_of_tile<const C: usize>(stride: usize) -> bool {
    (stride / LANES).is_multiple_of(C)
}

#[inline(always)]
fn pull_by<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    stride: usize,
    shares: &[f32],
    negatives: &[f32],
    out: &mut [f32],
) {
    let (n, columns) = (out.len() / stride, stride / LANES);
    if n == 0 {
        return;
    }
    let (shares, negatives) = (shares.as_chunks::<LANES>().0, negatives.as_chunks::<LANES>().0);
    let (out, mut strips) = (out.as_chunks_mut::<LANES>().0, Vec::new());
    let whole = n / R * R;
    for (shares, panel) in shares.chunks(PANEL_BLOCKS * n).zip(negatives.chunks(PANEL_BLOCKS * LANES * columns)) {
        pack_strips::<C>(columns, panel, &mut strips);
        for (first, strip) in (0..columns).step_by(C).zip(strips.chunks_exact(panel.len() / columns)) {
            let place = TileColumns::<C>::new(columns, first);
            for row in (0..whole).step_by(R) {
                pull_tile::<S, R, C>(set, (shares, n, row), strip, place, out);
            }
            for row in (whole..n).step_by(ROW_ALIGNMENT) {
                pull_tile::<S, ROW_ALIGNMENT, C>(set, (shares, n, row), strip, place, out);
            }
        }
    }
}

/// Adds up what one tile of rows, those from `row` on, pulls from the negatives in `strip`.
#[inline(always)]
fn pull_tile<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    (shares, n, row): (&[[f32; LANES]], usize, usize),
    strip: &[[[f32; LANES]; C]],
    place: TileColumns<C>,
    out: &mut [[f32; LANES]],
) {
    let out = &mut out[row * place.stride..];
    let mut tile = [[set.splat(0.0); C]; R];
    place.load(set, out, &mut tile);
    for (block, right) in shares.chunks_exact(n).zip(strip.as_chunks::<LANES>().0) {
        let left = &block[row..][..R];
        for at in 0..LANES {
            let mut column = [0.0; R];
            for r in 0..R {
                column[r] = left[r][at];
            }
            multiply(set, &column, &right[at], &mut tile);
        }
    }
    place.store(set, &tile, out);
}

/// Leaves of a tree that are pushed at a time, at most.
pub(crate) const MAX_LEAVES: usize = 16;
const TREE_LEVELS: usize = MAX_LEAVES.ilog2() as usize + 1;

/// `out = shares^T rows`: for each negative its sum of rows, `[width][stride]`. The rows are those of the leaves of a complete subtree
/// (`crate::tree`), each up to its end in `ends`: a sum of its own for each leaf that has rows, added up as the tree says. `goes_on`: a single leaf's
/// sums go on from what is in `out`.
#[inline(always)]
pub(super) fn push<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    stride: usize,
    shares: &[f32],
    rows: &[f32],
    leaves: (&[usize], bool),
    out: &mut [f32],
) {
    if is_multiple_of_tile::<C>(stride) {
        push_by::<S, R, C>(set, stride, shares, rows, leaves, out);
    } else {
        push_by::<S, R, 2>(set, stride, shares, rows, leaves, out);
    }
}

#[inline(always)]
fn push_by<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    stride: usize,
    shares: &[f32],
    rows: &[f32],
    leaves: (&[usize], bool),
    out: &mut [f32],
) {
    let (n, columns) = (rows.len() / stride, stride / LANES);
    if n == 0 {
        return;
    }
    let (shares, out, mut strips) = (shares.as_chunks::<LANES>().0, out.as_chunks_mut::<LANES>().0, Vec::new());
    pack_strips::<C>(columns, rows.as_chunks::<LANES>().0, &mut strips);
    let (mut sums, mut sums_of_rest) =
        (TileTreeSums::<S, R, C>::new(set), TileTreeSums::<S, REMAINDER_TILE_ROWS, C>::new(set));
    for (block, out) in shares.chunks_exact(n).zip(out.chunks_exact_mut(LANES * columns)) {
        for (first, strip) in (0..columns).step_by(C).zip(strips.chunks_exact(n)) {
            let place = TileColumns::<C>::new(columns, first);
            let whole = LANES / R * R;
            for at in (0..whole).step_by(R) {
                push_tile(set, (block, at), strip, leaves, (place, &mut sums), out);
            }
            for at in (whole..LANES).step_by(REMAINDER_TILE_ROWS) {
                push_tile(set, (block, at), strip, leaves, (place, &mut sums_of_rest), out);
            }
        }
    }
}

/// The sums of one tile of negatives, those from `at` on in their block.
#[inline(always)]
fn push_tile<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    (block, at): (&[[f32; LANES]], usize),
    strip: &[[[f32; LANES]; C]],
    (ends, goes_on): (&[usize], bool),
    (place, sums): (TileColumns<C>, &mut TileTreeSums<S, R, C>),
    out: &mut [[f32; LANES]],
) {
    // Tiles end within the block anyway: there always is a chunk below, and this tells the compiler.
    let (at, out) = (at.min(LANES - R), &mut out[at * place.stride..]);
    sums.has_rows = [false; TREE_LEVELS];
    let mut first = 0;
    for (leaf, &end) in ends.iter().enumerate() {
        let mut tile = [[set.splat(0.0); C]; R];
        if goes_on {
            place.load(set, out, &mut tile);
        }
        for (shares, right) in block[first..end].iter().zip(&strip[first..end]) {
            if let Some(left) = shares[at..].first_chunk() {
                multiply(set, left, right, &mut tile);
            }
        }
        sums.add(set, leaf, tile, first < end);
        first = end;
    }
    place.store(set, &sums.pending[ends.len().ilog2() as usize], out);
}

/// Tiles of subtrees that wait for their right sibling, by level.
struct TileTreeSums<S: InstructionSet, const R: usize, const C: usize> {
    pending: [RegisterTile<S, R, C>; TREE_LEVELS],
    /// Whether there was a leaf with rows.
    has_rows: [bool; TREE_LEVELS],
}

impl<S: InstructionSet, const R: usize, const C: usize> TileTreeSums<S, R, C> {
    #[inline(always)]
    fn new(set: S) -> Self {
        Self { pending: [[[set.splat(0.0); C]; R]; TREE_LEVELS], has_rows: [false; TREE_LEVELS] }
    }

    /// Adds the next leaf, as `tree::fold` does; a leaf without rows is left out.
    #[inline(always)]
    fn add(&mut self, set: S, leaf: usize, mut tile: RegisterTile<S, R, C>, mut there: bool) {
        let mut level = 0;
        while leaf >> level & 1 == 1 {
            let left = &self.pending[level];
            match (self.has_rows[level], there) {
                (true, true) => {
                    for r in 0..R {
                        for c in 0..C {
                            tile[r][c] = set.add(left[r][c], tile[r][c]);
                        }
                    }
                }
                (true, false) => tile = *left,
                (false, _) => {}
            }
            there |= self.has_rows[level];
            level += 1;
        }
        self.pending[level] = tile;
        self.has_rows[level] = there;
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
    fn products_are_those_of_the_formula_and_the_same_bytes_on_every_instruction_set() {
        // Rows, negatives (beside a panel's length) and strides.
        for (n, width, stride) in [(8, 16, 16), (22, 272, 48), (64, 528, 64)] {
            let (rows, negatives) = (noise(n * stride, "rows"), noise(width * stride, "negatives"));
            let mut blocks = vec![0.0; width * stride];
            for (at, value) in negatives.iter().enumerate() {
                let (negative, k) = (at / stride, at % stride);
                blocks[(negative / 16 * stride + k) * 16 + negative % 16] = *value;
            }
            let weights: Vec<f32> = (0..width).map(|at| at as f32 / 7.0).collect();
            let outcome = |kernel: TrainingKernel| {
                let (mut shares, mut pulled) = (vec![0.0; n * width], vec![1.0; n * stride]);
                let mut pushed = vec![0.5; width * stride];
                let (rows_of_task, blocks, weights) =
                    (&kernel.side_by_side(stride, &rows)[..], &blocks[..], &weights[..]);
                let task = ExpScoresTask { stride, rows: rows_of_task, blocks, weights, scale: 0.1, shift: 0.4 };
                kernel.shares(&task, &mut shares);
                kernel.pull(stride, &shares, &negatives, &mut pulled);
                kernel.push(stride, &shares, &rows, (&[n], true), &mut pushed);
                (shares, pulled, pushed)
            };
            let ours = outcome(TrainingKernel::detect());
            let share = |row: usize, negative: usize| {
                let pairs = rows[row * stride..][..stride].iter().zip(&negatives[negative * stride..][..stride]);
                let score: f64 = pairs.map(|(x, y)| f64::from(*x) * f64::from(*y)).sum();
                f64::from(weights[negative]) * (0.1 * score - 0.4).exp2()
            };
            let close = |ours: f32, exact: f64| (f64::from(ours) - exact).abs() < 1e-3 * exact.abs().max(10.0);
            for (row, k) in [(0, 0), (3, 5), (n - 1, stride - 1)] {
                assert!((0..width).all(|at| close(ours.0[(at / 16 * n + row) * 16 + at % 16], share(row, at))));
                let pulled: f64 = (0..width).map(|at| share(row, at) * f64::from(negatives[at * stride + k])).sum();
                assert!(close(ours.1[row * stride + k], pulled + 1.0), "{} {pulled}", ours.1[row * stride + k]);
                let at = width - 1 - row;
                let pushed: f64 = (0..n).map(|row| share(row, at) * f64::from(rows[row * stride + k])).sum();
                assert!(close(ours.2[at * stride + k], pushed + 0.5), "{} {pushed}", ours.2[at * stride + k]);
            }
            let bits = |(a, b, c): &(Vec<f32>, Vec<f32>, Vec<f32>)| -> Vec<u32> {
                [a, b, c].into_iter().flatten().map(|value| value.to_bits()).collect()
            };
            TrainingKernel::available()
                .into_iter()
                .for_each(|kernel| assert_eq!(bits(&outcome(kernel)), bits(&ours), "{}", kernel.name()));
        }
    }

    #[test]
    fn a_leaf_that_is_pushed_in_blocks_goes_on_where_it_was() {
        let (n, width, stride) = (24, 32, 48);
        let (rows, shares) = (noise(n * stride, "rows"), noise(n * width, "shares"));
        for kernel in TrainingKernel::available() {
            let mut out = vec![f32::NAN; width * stride];
            let mut push = |block: std::ops::Range<usize>, goes_on: bool| {
                let shares = to_blocked_layout(width, &shares[block.start * width..block.end * width]);
                let rows = &rows[block.start * stride..block.end * stride];
                kernel.push(stride, &shares, rows, (&[block.len()], goes_on), &mut out);
                out.clone()
            };
            let at_once = push(0..n, false);
            push(0..8, false);
            assert_eq!(push(8..n, true), at_once, "{}", kernel.name());
        }
    }

    #[test]
    fn leaves_are_added_up_as_the_tree_says() {
        let (width, stride) = (32, 48);
        let (rows, shares) = (noise(24 * stride, "rows"), noise(24 * width, "shares"));
        // Some leaves have no rows.
        for ends in [&[7, 24][..], &[0, 9, 9, 24], &[3, 3, 3, 10], &[0, 0], &[1, 2, 3, 7, 7, 7, 12, 24]] {
            let leaf = |first: usize, end: usize| {
                let mut out = vec![0.0; if first < end { width * stride } else { 0 }];
                let (shares, rows) = (&shares[first * width..end * width], &rows[first * stride..end * stride]);
                TrainingKernel::detect().push(
                    stride,
                    &to_blocked_layout(width, shares),
                    rows,
                    (&[end - first], false),
                    &mut out,
                );
                GradientPush { negatives: out, ..GradientPush::default() }
            };
            let firsts = [0].iter().chain(ends);
            let leaves = reduction_tree::leaf_nodes(0, firsts.zip(ends).map(|(first, end)| leaf(*first, *end)));
            let expected = reduction_tree::reduce_to_root(ends.len() as u16, leaves).unwrap().negatives;
            for kernel in TrainingKernel::available() {
                let mut out = vec![f32::NAN; expected.len()];
                kernel.push(stride, &to_blocked_layout(width, &shares), &rows, (ends, false), &mut out);
                assert_eq!(out, expected, "{ends:?} {}", kernel.name());
            }
        }
    }
}
