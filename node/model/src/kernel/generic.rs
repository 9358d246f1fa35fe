//! The loops themselves, over the vectors of a [`InstructionSet`]. `R` is the height of a register tile; it changes speed only.
pub(super) use super::conjugate_gradient::{refine_rows, strips};
pub(super) use super::exp2::exp2;
pub(super) use super::gemm::{add_shares, pull, push, shares, side_by_side};
pub(super) use super::lanes::LANES;
use super::{
    factor_table::{FactorTable, TableElement, TypedFactorTable},
    lanes::InstructionSet,
};
use crate::{AdjacencyMatrix, settings::popularity_weight};
use std::sync::atomic::{AtomicBool, Ordering};

/// Rows gathered at a time; the panel of 128 x 128 values stays in the second-level cache.
const PANEL_ROWS: usize = 128;
/// Rows and columns of a block of the Cholesky factorisation; one tile wide.
const CHOLESKY_BLOCK: usize = LANES;
/// Smallest pivot: keeps a matrix that rounding made indefinite from spreading NaN; far below any regularised diagonal.
const MIN_PIVOT: f32 = 1e-20;

/// f32 memory that starts on a cache line, so that no vector load crosses one.
pub(crate) struct AlignedBuffer {
    memory: Vec<f32>,
    start: usize,
    len: usize,
}

impl AlignedBuffer {
    pub(super) fn zeroed(len: usize) -> Self {
        let memory = vec![0.0f32; len + LANES];
        // `align_offset` may decline (it says usize::MAX); then the memory is merely slower.
        let start = memory.as_ptr().align_offset(64).min(LANES);
        Self { memory, start, len }
    }
}

impl std::ops::Deref for AlignedBuffer {
    type Target = [f32];
    fn deref(&self) -> &[f32] {
        &self.memory[self.start..self.start + self.len]
    }
}

impl std::ops::DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [f32] {
        &mut self.memory[self.start..self.start + self.len]
    }
}

/// Memory for one normal equation `A x = b`: upper triangle of A (stride x stride, row-major), b or x, a panel of rows.
pub(crate) struct NormalEquations {
    dim: usize,
    stride: usize,
    matrix: AlignedBuffer,
    rhs: AlignedBuffer,
    panel: AlignedBuffer,
}

impl NormalEquations {
    pub(crate) fn new(dim: usize) -> Self {
        let stride = super::stride(dim);
        Self {
            dim,
            stride,
            matrix: AlignedBuffer::zeroed(stride * stride),
            rhs: AlignedBuffer::zeroed(stride),
            panel: AlignedBuffer::zeroed(PANEL_ROWS * stride),
        }
    }

    /// `A = weight base + regularization I`, `b = 0`; `base` has the stride's shape.
    #[inline(always)]
    pub(crate) fn reset(&mut self, (base, weight): (&[f32], f32), regularization: f32) {
        let stride = self.stride;
        for (i, (row, base)) in self.matrix.chunks_exact_mut(stride).zip(base.chunks_exact(stride)).enumerate() {
            let first = i / LANES * LANES;
            row[first..].iter_mut().zip(&base[first..]).for_each(|(value, base)| *value = weight * base);
            row[i] += regularization;
        }
        self.rhs.fill(0.0);
    }

    /// `A += confidence row row^T`, and nothing to `b`. In plain loops: a user has few of them.
    pub(crate) fn observe_zero(&mut self, row: &[f32], confidence: f32) {
        for (i, value) in row.iter().enumerate() {
            let factor = confidence * value;
            let line = &mut self.matrix[i * self.stride + i..];
            line.iter_mut().zip(&row[i..]).for_each(|(sum, other)| *sum += factor * other);
        }
    }

    /// The solution, `dim` values.
    pub(crate) fn solution(&self) -> &[f32] {
        &self.rhs[..self.dim]
    }
}

/// A run of rows to solve, or to measure.
pub(crate) struct SolveRowsTask<'a> {
    pub(crate) dim: usize,
    /// alpha0 times the fixed side's Gramian, stride x stride.
    pub(crate) base: &'a [f32],
    /// The same as [`strips`] lays it out.
    pub(crate) strips: &'a [f32],
    /// The fixed side.
    pub(crate) table: FactorTable<'a>,
    pub(crate) adjacency: &'a AdjacencyMatrix,
    /// First row of the run; its length is that of the output.
    pub(crate) first_row: usize,
    pub(crate) settings: &'a crate::IalsHyperparameters,
    /// The total weight of a row's pairs with the whole fixed side.
    pub(crate) fixed_side_weight: f64,
    /// By how many positives a row has, those weigh more ([`popularity_weight`]).
    pub(crate) popularity_exponent: f32,
    pub(crate) stop: &'a AtomicBool,
}

impl SolveRowsTask<'_> {
    /// The weight of the base in the matrix of a row with so many positives, and the row's regularisation.
    pub(crate) fn weights(&self, positives: usize) -> (f32, f32) {
        let weight = popularity_weight(positives as f64, self.popularity_exponent);
        (weight as f32, self.settings.row_regularization(positives, weight * self.fixed_side_weight))
    }
}

/// Solves the rows `first..` into `out` (`dim` values each). A row without positives becomes zero, its optimum.
#[inline(always)]
pub(super) fn solve_rows<S: InstructionSet, const R: usize>(
    set: S,
    normal: &mut NormalEquations,
    task: &SolveRowsTask<'_>,
    out: &mut [f32],
) {
    match task.table {
        FactorTable::F32(words) => solve::<S, _, R>(set, normal, task, TypedFactorTable::new(words, task.dim), out),
        FactorTable::Bf16(words) => solve::<S, _, R>(set, normal, task, TypedFactorTable::new(words, task.dim), out),
    }
}

#[inline(always)]
fn solve<S: InstructionSet, W: TableElement, const R: usize>(
    set: S,
    normal: &mut NormalEquations,
    task: &SolveRowsTask<'_>,
    table: TypedFactorTable<'_, W>,
    out: &mut [f32],
) {
    for (row, out) in (task.first_row..).zip(out.chunks_exact_mut(task.dim)) {
        if task.stop.load(Ordering::Relaxed) {
            return;
        }
        let (columns, confidences) = task.adjacency.row(row);
        if columns.is_empty() {
            out.fill(0.0);
            continue;
        }
        let (weight, regularization) = task.weights(columns.len());
        normal.reset((task.base, weight), regularization);
        for (columns, confidences) in columns.chunks(PANEL_ROWS).zip(confidences.chunks(PANEL_ROWS)) {
            for (at, (&column, &confidence)) in columns.iter().zip(confidences).enumerate() {
                gather(set, normal, at, table.row(column), confidence);
            }
            let NormalEquations { stride, matrix, panel, .. } = normal;
            add_panel::<S, R, false>(set, &panel[..columns.len() * *stride], *stride, 0, matrix);
        }
        cholesky_factor::<S, R>(set, normal);
        let NormalEquations { matrix, rhs, dim, stride, .. } = normal;
        substitute(set, matrix, *dim, *stride, rhs);
        out.copy_from_slice(normal.solution());
    }
}

/// Puts `sqrt(confidence) row` into the panel and adds `confidence row` to b.
#[inline(always)]
fn gather<S: InstructionSet, W: TableElement>(
    set: S,
    normal: &mut NormalEquations,
    at: usize,
    row: &[W],
    confidence: f32,
) {
    let NormalEquations { stride, panel, rhs, .. } = normal;
    let (lines, sums) = (panel[at * *stride..][..*stride].as_chunks_mut().0, rhs.as_chunks_mut().0);
    let (weight, root, whole) = (set.splat(confidence), set.splat(confidence.sqrt()), W::chunks(row));
    for (at, (line, sum)) in lines.iter_mut().zip(sums).enumerate() {
        let row = whole.get(at).map_or_else(|| set.load(&W::tail(row)), |row| W::load(set, row));
        set.store(set.mul_add(weight, row, set.load(sum)), sum);
        set.store(set.multiply(root, row), line);
    }
}

/// `tile += left right^T` (or `-=`), one fused multiply-add per element.
#[inline(always)]
pub(super) fn multiply<S: InstructionSet, const R: usize, const SUBTRACT: bool>(
    set: S,
    left: &[f32; R],
    right: &[f32; LANES],
    tile: &mut [S::Lanes; R],
) {
    let right = set.load(right);
    for r in 0..R {
        let left = if SUBTRACT { -left[r] } else { left[r] };
        tile[r] = set.mul_add(set.splat(left), right, tile[r]);
    }
}

/// A tile whose rows begin `pitch` apart in `from`.
#[inline(always)]
pub(super) fn load_tile<S: InstructionSet, const R: usize>(set: S, from: &[f32], pitch: usize) -> [S::Lanes; R] {
    let mut tile = [set.splat(0.0); R];
    for r in 0..R {
        if let Some(from) = from[r * pitch..].first_chunk() {
            tile[r] = set.load(from);
        }
    }
    tile
}

/// Puts a tile back.
#[inline(always)]
pub(super) fn store_tile<S: InstructionSet, const R: usize>(
    set: S,
    tile: &[S::Lanes; R],
    to: &mut [f32],
    pitch: usize,
) {
    for r in 0..R {
        if let Some(to) = to[r * pitch..].first_chunk_mut() {
            set.store(tile[r], to);
        }
    }
}

/// Upper triangle of `matrix += P^T P` (or `-=`), where `matrix` begins at row `first` of the square and P is `panel`,
/// rows of `stride` values. Tiles on the diagonal also write below it; nobody reads there.
#[inline(always)]
fn add_panel<S: InstructionSet, const R: usize, const SUBTRACT: bool>(
    set: S,
    panel: &[f32],
    stride: usize,
    first: usize,
    matrix: &mut [f32],
) {
    for i in (first..stride).step_by(R) {
        for j in (i / LANES * LANES..stride).step_by(LANES) {
            let corner = &mut matrix[(i - first) * stride + j..];
            let mut tile = load_tile::<S, R>(set, corner, stride);
            let mut at = 0;
            while at < panel.len() {
                let (Some(left), Some(right)) = (panel[at + i..].first_chunk::<R>(), panel[at + j..].first_chunk())
                else {
                    break;
                };
                multiply::<S, R, SUBTRACT>(set, left, right, &mut tile);
                at += stride;
            }
            store_tile(set, &tile, corner, stride);
        }
    }
}

/// `to += factor from`; both a multiple of [`LANES`] long.
#[inline(always)]
pub(super) fn add<S: InstructionSet>(set: S, factor: f32, from: &[f32], to: &mut [f32]) {
    let (from, to) = (from.as_chunks().0, to.as_chunks_mut().0);
    let factor = set.splat(factor);
    for at in 0..from.len().min(to.len()) {
        let sum = set.mul_add(factor, set.load(&from[at]), set.load(&to[at]));
        set.store(sum, &mut to[at]);
    }
}

/// `A = U^T U` in place, blocked and right-looking: a finished block of rows of U is itself the panel that the rest of
/// A is updated with.
#[inline(always)]
fn cholesky_factor<S: InstructionSet, const R: usize>(set: S, normal: &mut NormalEquations) {
    let NormalEquations { dim, stride, matrix, .. } = normal;
    let (dim, stride) = (*dim, *stride);
    for first in (0..dim).step_by(CHOLESKY_BLOCK) {
        let (done, rest) = matrix.split_at_mut((first + CHOLESKY_BLOCK) * stride);
        let block = &mut done[first * stride..];
        for k in 0..CHOLESKY_BLOCK.min(dim - first) {
            let (above, below) = block.split_at_mut((k + 1) * stride);
            let row = &mut above[k * stride + first..];
            let pivot = row[k].max(MIN_PIVOT).sqrt();
            let inverse = 1.0 / pivot;
            for value in row.iter_mut() {
                *value *= inverse;
            }
            row[..k].fill(0.0);
            row[k] = pivot;
            for i in k + 1..CHOLESKY_BLOCK {
                let lower = &mut below[(i - k - 1) * stride + first..(i - k) * stride];
                add(set, -row[i], row, lower);
            }
        }
        add_panel::<S, R, true>(set, block, stride, first + CHOLESKY_BLOCK, rest);
    }
}

/// Solves `U^T U x = b` in place of b; the padding of `rhs` stays zero.
///
/// [`factor`] left zeros before the diagonal within its block, so vectors may start at the block's edge.
#[inline(always)]
fn substitute<S: InstructionSet>(set: S, matrix: &[f32], dim: usize, stride: usize, rhs: &mut [f32]) {
    for k in 0..dim {
        let edge = k / LANES * LANES;
        let row = &matrix[k * stride..(k + 1) * stride];
        let solved = rhs[k] / row[k];
        add(set, -solved, &row[edge..], &mut rhs[edge..stride]);
        rhs[k] = solved;
    }
    for k in (0..dim).rev() {
        let edge = k / LANES * LANES;
        let row = &matrix[k * stride..(k + 1) * stride];
        let right = std::mem::take(&mut rhs[k]);
        rhs[k] = (right - dot(set, &row[edge..], &rhs[edge..stride])) / row[k];
    }
}

/// Inner product of equally long slices: 16 lanes, each in order, then halves added to halves.
#[inline(always)]
pub(super) fn dot<S: InstructionSet>(set: S, left: &[f32], right: &[f32]) -> f32 {
    let (left_tail, right_tail) = (left.as_chunks::<LANES>().1, right.as_chunks::<LANES>().1);
    let (left, right) = (left.as_chunks().0, right.as_chunks().0);
    let mut sum = set.splat(0.0);
    for at in 0..left.len().min(right.len()) {
        sum = set.mul_add(set.load(&left[at]), set.load(&right[at]), sum);
    }
    let mut lanes = [0f32; LANES];
    set.store(sum, &mut lanes);
    for lane in 0..left_tail.len().min(right_tail.len()).min(LANES) {
        lanes[lane] = left_tail[lane].mul_add(right_tail[lane], lanes[lane]);
    }
    horizontal_sum(lanes)
}

/// The sum of a multiple of 16 values, in the order of [`dot`].
#[inline(always)]
pub(super) fn sum<S: InstructionSet>(set: S, values: &[f32]) -> f32 {
    let mut sum = set.splat(0.0);
    for values in values.as_chunks().0 {
        sum = set.add(sum, set.load(values));
    }
    let mut lanes = [0f32; LANES];
    set.store(sum, &mut lanes);
    horizontal_sum(lanes)
}

/// Halves added to halves.
#[inline(always)]
pub(crate) fn horizontal_sum(mut lanes: [f32; LANES]) -> f32 {
    for half in [8, 4, 2, 1] {
        for lane in 0..half {
            lanes[lane] += lanes[lane + half];
        }
    }
    lanes[0]
}

/// `to += factor from`, each product rounded before it is added.
#[inline(always)]
pub(super) fn add_scaled<S: InstructionSet>(set: S, to: &mut [f32], factor: f32, from: &[f32]) {
    let ((to, to_tail), (from, from_tail)) = (to.as_chunks_mut::<LANES>(), from.as_chunks::<LANES>());
    let lanes = set.splat(factor);
    for at in 0..to.len().min(from.len()) {
        let moved = set.add(set.load(&to[at]), set.multiply(lanes, set.load(&from[at])));
        set.store(moved, &mut to[at]);
    }
    for at in 0..to_tail.len().min(from_tail.len()) {
        to_tail[at] += factor * from_tail[at];
    }
}

/// `sum += rows^T rows`, upper triangle, each row times its factor: 64 rows at a time are added up in f32, one fused multiply-add per step and element, and
/// their sums in f64.
#[inline(always)]
pub(super) fn gramian_rows<S: InstructionSet, const R: usize>(
    set: S,
    dim: usize,
    rows: &[f32],
    factors: &[f32],
    sum: &mut [f64],
) {
    const DEPTH: usize = 64;
    let stride = super::stride(dim);
    // [block of columns][row][column]: a tile's two operands are contiguous, whatever the dimension.
    let mut panel = vec![0f32; DEPTH * stride];
    for (first, rows) in (0..).step_by(DEPTH).zip(rows.chunks(DEPTH * dim)) {
        let count = rows.len() / dim;
        for (at, row) in rows.chunks_exact(dim).enumerate() {
            let factor = factors.get(first + at).copied().unwrap_or(1.0);
            for (block, row) in row.chunks(LANES).enumerate() {
                let line = &mut panel[(block * DEPTH + at) * LANES..][..row.len()];
                for (line, &value) in line.iter_mut().zip(row) {
                    *line = factor * value;
                }
            }
        }
        for i in (0..stride).step_by(R) {
            let left = panel[i / LANES * DEPTH * LANES..].as_chunks::<LANES>().0;
            for j in (i / LANES * LANES..stride).step_by(LANES) {
                let right = panel[j * DEPTH..].as_chunks::<LANES>().0;
                let mut tile = [set.splat(0.0); R];
                for (left, right) in left.iter().zip(right).take(count) {
                    let Some(left) = left[i % LANES..].first_chunk() else { break };
                    multiply::<S, R, false>(set, left, right, &mut tile);
                }
                let mut block = [[0f32; LANES]; R];
                for r in 0..R {
                    set.store(tile[r], &mut block[r]);
                }
                for (sum, block) in sum[i * stride + j..].chunks_mut(stride).zip(&block) {
                    sum.iter_mut().zip(block).for_each(|(sum, &value)| *sum += f64::from(value));
                }
            }
        }
    }
}

/// Adds weighted rows to an equation that [`NormalEquations::begin`] opened, factors and solves it.
#[inline(always)]
pub(super) fn solve_one<S: InstructionSet, const R: usize>(
    set: S,
    normal: &mut NormalEquations,
    weighted: &[(&[f32], f32)],
) {
    for weighted in weighted.chunks(PANEL_ROWS) {
        for (at, (row, confidence)) in weighted.iter().enumerate() {
            gather(set, normal, at, row, *confidence);
        }
        let NormalEquations { stride, matrix, panel, .. } = normal;
        add_panel::<S, R, false>(set, &panel[..weighted.len() * *stride], *stride, 0, matrix);
    }
    cholesky_factor::<S, R>(set, normal);
    let NormalEquations { matrix, rhs, dim, stride, .. } = normal;
    substitute(set, matrix, *dim, *stride, rhs);
}

#[inline(always)]
pub(super) fn solve_factored<S: InstructionSet>(set: S, normal: &NormalEquations, rhs: &mut [f32]) {
    substitute(set, &normal.matrix, normal.dim, normal.stride, rhs);
}

/// A block of users to rank all items for.
pub(crate) struct RankTask<'a> {
    pub(crate) dim: usize,
    /// Users, rows of `dim` values.
    pub(crate) users: &'a [f32],
    /// Items in blocks of 16: `[block][dim][16]`, padded with zeros.
    pub(crate) items: &'a [f32],
    pub(crate) item_count: usize,
    /// Per user of the block: sorted items to leave out.
    pub(crate) seen: &'a [&'a [u32]],
    pub(crate) n: usize,
}

/// The `n` best items of each user, by score, ties by lower index.
#[inline(always)]
pub(super) fn rank_users<S: InstructionSet, const R: usize>(set: S, task: &RankTask<'_>) -> Vec<Vec<u32>> {
    let dim = task.dim;
    let users_total = task.users.len() / dim;
    let mut packed = vec![0f32; users_total.next_multiple_of(R) * dim];
    for (user, row) in task.users.chunks_exact(dim).enumerate() {
        for (k, &value) in row.iter().enumerate() {
            packed[user / R * R * dim + k * R + user % R] = value;
        }
    }
    let mut best: Vec<Vec<(f32, u32)>> = vec![Vec::with_capacity(task.n + 1); users_total];
    for (block, items) in task.items.chunks_exact(dim * LANES).enumerate() {
        for (group, users) in packed.chunks_exact(dim * R).enumerate() {
            let mut tile = [set.splat(0.0); R];
            let (users, items) = (users.as_chunks::<R>().0, items.as_chunks().0);
            for k in 0..dim {
                multiply::<S, R, false>(set, &users[k], &items[k], &mut tile);
            }
            let mut scores = [[0f32; LANES]; R];
            for r in 0..R {
                set.store(tile[r], &mut scores[r]);
            }
            for (user, scores) in (group * R..users_total).zip(&scores) {
                let first = (block * LANES) as u32;
                keep_best(&mut best[user], task.n, scores, first, task.item_count as u32, task.seen[user]);
            }
        }
    }
    best.into_iter().map(|best| best.into_iter().map(|(_, item)| item).collect()).collect()
}

/// Inserts those of 16 consecutive items that belong among the `n` best; items come in rising order, so an equal score
/// never displaces an earlier item.
#[inline(always)]
fn keep_best(best: &mut Vec<(f32, u32)>, n: usize, scores: &[f32; LANES], first: u32, items_total: u32, seen: &[u32]) {
    let floor = if best.len() < n { f32::NEG_INFINITY } else { best.last().map_or(f32::INFINITY, |worst| worst.0) };
    let mut any = false;
    for &score in scores {
        any |= score > floor;
    }
    if !any {
        return;
    }
    for (&score, item) in scores.iter().zip(first..items_total) {
        let full = best.len() >= n;
        if (full && best.last().is_none_or(|worst| score <= worst.0))
            || score.is_nan()
            || seen.binary_search(&item).is_ok()
        {
            continue;
        }
        let at = best.partition_point(|other| other.0 >= score);
        best.insert(at, (score, item));
        best.truncate(n);
    }
}
