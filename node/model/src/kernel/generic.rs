//! The dense linear algebra kernels, generic over the [`InstructionSet`]. The parameter `R` is the height of a register
//! tile and affects only speed.
use super::{
    factor_table::{FactorTable, TableElement, TypedFactorTable},
    lanes::{InstructionSet, LANES},
};
use crate::{AdjacencyMatrix, settings::popularity_weight};
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of rows gathered at a time. A panel of 128 x 128 values stays in the L2 cache.
const PANEL_ROWS: usize = 128;
/// The block size of the Cholesky factorization, equal to the number of values in a SIMD vector.
const CHOLESKY_BLOCK: usize = LANES;
/// The smallest pivot. It prevents NaNs when rounding makes a matrix indefinite, and is far below any regularized
/// diagonal.
const MIN_PIVOT: f32 = 1e-20;

/// An `f32` buffer that starts on a cache line, so that no vector load spans two lines.
pub(crate) struct AlignedBuffer {
    memory: Vec<f32>,
    start: usize,
    len: usize,
}

impl AlignedBuffer {
    pub(super) fn zeroed(len: usize) -> Self {
        let memory = vec![0.0f32; len + LANES];
        // `align_offset` may return `usize::MAX`. The buffer is then unaligned, which is slower but correct.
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

/// The buffers for solving one system of normal equations, `A x = b`.
pub(crate) struct NormalEquations {
    dim: usize,
    stride: usize,
    /// The upper triangle of A, `stride x stride` and row-major. Factorization overwrites it with the Cholesky factor.
    matrix: AlignedBuffer,
    /// The right-hand side b, which solving overwrites with x.
    rhs: AlignedBuffer,
    /// A batch of scaled rows, whose outer products are added to A together.
    panel: AlignedBuffer,
}

impl NormalEquations {
    pub(crate) fn new(dim: usize) -> Self {
        Self::for_rows(dim, PANEL_ROWS)
    }

    /// Creates the buffers for a system with at most `row_count` observed rows.
    pub(crate) fn for_rows(dim: usize, row_count: usize) -> Self {
        let stride = super::stride(dim);
        Self {
            dim,
            stride,
            matrix: AlignedBuffer::zeroed(stride * stride),
            rhs: AlignedBuffer::zeroed(stride),
            panel: AlignedBuffer::zeroed(row_count.min(PANEL_ROWS) * stride),
        }
    }

    /// Sets `A = weight * base + regularization * I` and `b = 0`. `base` is `stride x stride`.
    #[inline(always)]
    pub(crate) fn reset(&mut self, base: &[f32], weight: f32, regularization: f32) {
        let stride = self.stride;
        for (i, (row, base)) in self.matrix.chunks_exact_mut(stride).zip(base.chunks_exact(stride)).enumerate() {
            let first_column = i / LANES * LANES;
            row[first_column..].iter_mut().zip(&base[first_column..]).for_each(|(value, base)| *value = weight * base);
            row[i] += regularization;
        }
        self.rhs.fill(0.0);
    }

    /// Adds an observed preference of 0: `A += confidence * row row^T`, with b unchanged. This is not vectorized,
    /// because users have few dislikes.
    pub(crate) fn observe_zero(&mut self, row: &[f32], confidence: f32) {
        for (i, value) in row.iter().enumerate() {
            let factor = confidence * value;
            let matrix_row = &mut self.matrix[i * self.stride + i..];
            for (sum, other_value) in matrix_row.iter_mut().zip(&row[i..]) {
                *sum += factor * other_value;
            }
        }
    }

    /// Returns the `dim` values of the solution, once the system has been solved.
    pub(crate) fn solution(&self) -> &[f32] {
        &self.rhs[..self.dim]
    }
}

/// The inputs for solving or refining a range of consecutive rows.
pub(crate) struct SolveRowsTask<'a> {
    pub(crate) dim: usize,
    /// The fixed side's Gramian times `alpha0`, as a `stride x stride` matrix.
    pub(crate) base: &'a [f32],
    /// The matrix `base`, packed by [`strips`](super::conjugate_gradient::strips).
    pub(crate) strips: &'a [f32],
    /// The rows of the side that stays fixed: the items when users are solved, and the users when items are solved.
    pub(crate) table: FactorTable<'a>,
    pub(crate) adjacency: &'a AdjacencyMatrix,
    /// The first row of the range. The length of the output determines where the range ends.
    pub(crate) first_row: usize,
    pub(crate) settings: &'a crate::IalsHyperparameters,
    /// The total weight of the fixed side's rows, which is their number if they are unweighted.
    pub(crate) fixed_side_weight: f64,
    /// The exponent by which a row's number of positives weights its unobserved pairs; see [`popularity_weight`].
    pub(crate) popularity_exponent: f32,
    pub(crate) stop: &'a AtomicBool,
}

impl SolveRowsTask<'_> {
    /// Returns the weight of `base` and the regularization for a row with this many positives.
    pub(crate) fn weights(&self, positives: usize) -> (f32, f32) {
        let weight = popularity_weight(positives as f64, self.popularity_exponent);
        (weight as f32, self.settings.row_regularization(positives, weight * self.fixed_side_weight))
    }
}

/// Solves the rows from `task.first_row` on into `out` (`dim` values each). A row without positives becomes zero, which
/// is its optimum.
#[inline(always)]
pub(super) fn solve_rows<S: InstructionSet, const R: usize>(
    simd: S,
    equations: &mut NormalEquations,
    task: &SolveRowsTask<'_>,
    out: &mut [f32],
) {
    match task.table {
        FactorTable::F32(words) => {
            solve_typed_rows::<S, _, R>(simd, equations, task, TypedFactorTable::new(words, task.dim), out)
        }
        FactorTable::Bf16(words) => {
            solve_typed_rows::<S, _, R>(simd, equations, task, TypedFactorTable::new(words, task.dim), out)
        }
    }
}

/// Does the work of [`solve_rows`] for a table whose element type is known. For each row, it builds the normal
/// equations from the row's positives, one panel at a time, and solves them by Cholesky factorization.
#[inline(always)]
fn solve_typed_rows<S: InstructionSet, W: TableElement, const R: usize>(
    simd: S,
    equations: &mut NormalEquations,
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
        equations.reset(task.base, weight, regularization);
        for (columns, confidences) in columns.chunks(PANEL_ROWS).zip(confidences.chunks(PANEL_ROWS)) {
            for (panel_row, (&column, &confidence)) in columns.iter().zip(confidences).enumerate() {
                gather(simd, equations, panel_row, table.row(column), confidence);
            }
            let NormalEquations { stride, matrix, panel, .. } = equations;
            add_panel::<S, R, false>(simd, &panel[..columns.len() * *stride], *stride, 0, matrix);
        }
        cholesky_factor::<S, R>(simd, equations);
        let NormalEquations { matrix, rhs, dim, stride, .. } = equations;
        substitute(simd, matrix, *dim, *stride, rhs);
        out.copy_from_slice(equations.solution());
    }
}

/// Writes `sqrt(confidence) * row` to the batch of scaled rows (the panel), and adds `confidence * row` to the
/// right-hand side b.
#[inline(always)]
fn gather<S: InstructionSet, W: TableElement>(
    simd: S,
    equations: &mut NormalEquations,
    panel_row: usize,
    row: &[W],
    confidence: f32,
) {
    let NormalEquations { stride, panel, rhs, .. } = equations;
    let panel_chunks = panel[panel_row * *stride..][..*stride].as_chunks_mut().0;
    let rhs_chunks = rhs.as_chunks_mut().0;
    let weight = simd.splat(confidence);
    let sqrt_weight = simd.splat(confidence.sqrt());
    let row_chunks = W::chunks(row);
    for (chunk, (panel_chunk, rhs_chunk)) in panel_chunks.iter_mut().zip(rhs_chunks).enumerate() {
        let values = row_chunks.get(chunk).map_or_else(|| simd.load(&W::tail(row)), |values| W::load(simd, values));
        simd.store(simd.mul_add(weight, values, simd.load(rhs_chunk)), rhs_chunk);
        simd.store(simd.multiply(sqrt_weight, values), panel_chunk);
    }
}

/// Computes `tile += left right^T`, or `-=` with `SUBTRACT`, using one fused multiply-add per element.
#[inline(always)]
pub(super) fn multiply<S: InstructionSet, const R: usize, const SUBTRACT: bool>(
    simd: S,
    left: &[f32; R],
    right: &[f32; LANES],
    tile: &mut [S::Lanes; R],
) {
    let right = simd.load(right);
    for r in 0..R {
        let left = if SUBTRACT { -left[r] } else { left[r] };
        tile[r] = simd.mul_add(simd.splat(left), right, tile[r]);
    }
}

/// Loads a tile whose rows start `stride` values apart in `from`.
#[inline(always)]
pub(super) fn load_tile<S: InstructionSet, const R: usize>(simd: S, from: &[f32], stride: usize) -> [S::Lanes; R] {
    let mut tile = [simd.splat(0.0); R];
    for r in 0..R {
        if let Some(from) = from[r * stride..].first_chunk() {
            tile[r] = simd.load(from);
        }
    }
    tile
}

/// Stores a tile with its rows `stride` values apart.
#[inline(always)]
pub(super) fn store_tile<S: InstructionSet, const R: usize>(
    simd: S,
    tile: &[S::Lanes; R],
    to: &mut [f32],
    stride: usize,
) {
    for r in 0..R {
        if let Some(to) = to[r * stride..].first_chunk_mut() {
            simd.store(tile[r], to);
        }
    }
}

/// Computes the upper triangle of `matrix += panel^T panel`, or `-=` with `SUBTRACT`.
///
/// `matrix` starts at row `first_row` of the full square, and `panel` has rows of `stride` values. Tiles on the
/// diagonal also write below it, where values are never read.
#[inline(always)]
fn add_panel<S: InstructionSet, const R: usize, const SUBTRACT: bool>(
    simd: S,
    panel: &[f32],
    stride: usize,
    first_row: usize,
    matrix: &mut [f32],
) {
    for i in (first_row..stride).step_by(R) {
        for j in (i / LANES * LANES..stride).step_by(LANES) {
            let corner = &mut matrix[(i - first_row) * stride + j..];
            let mut tile = load_tile::<S, R>(simd, corner, stride);
            let mut offset = 0;
            while offset < panel.len() {
                let (Some(left), Some(right)) =
                    (panel[offset + i..].first_chunk::<R>(), panel[offset + j..].first_chunk())
                else {
                    break;
                };
                multiply::<S, R, SUBTRACT>(simd, left, right, &mut tile);
                offset += stride;
            }
            store_tile(simd, &tile, corner, stride);
        }
    }
}

/// Computes `to += factor * from` with fused multiply-adds. Both lengths must be multiples of [`LANES`].
#[inline(always)]
pub(super) fn add<S: InstructionSet>(simd: S, factor: f32, from: &[f32], to: &mut [f32]) {
    let from = from.as_chunks().0;
    let to = to.as_chunks_mut().0;
    let factor = simd.splat(factor);
    for chunk in 0..from.len().min(to.len()) {
        let sum = simd.mul_add(factor, simd.load(&from[chunk]), simd.load(&to[chunk]));
        simd.store(sum, &mut to[chunk]);
    }
}

/// Computes the Cholesky factorization `A = U^T U` in place, with the blocked right-looking algorithm: each finished
/// block of rows of U is the panel that updates the rest of A.
#[inline(always)]
fn cholesky_factor<S: InstructionSet, const R: usize>(simd: S, equations: &mut NormalEquations) {
    let &mut NormalEquations { dim, stride, ref mut matrix, .. } = equations;
    for block_start in (0..dim).step_by(CHOLESKY_BLOCK) {
        let (leading_rows, trailing_rows) = matrix.split_at_mut((block_start + CHOLESKY_BLOCK) * stride);
        let block = &mut leading_rows[block_start * stride..];
        for k in 0..CHOLESKY_BLOCK.min(dim - block_start) {
            let (above, below) = block.split_at_mut((k + 1) * stride);
            // Scale row k so that its diagonal element is the square root of the pivot.
            let row = &mut above[k * stride + block_start..];
            let pivot = row[k].max(MIN_PIVOT).sqrt();
            let inverse = 1.0 / pivot;
            for value in row.iter_mut() {
                *value *= inverse;
            }
            row[..k].fill(0.0);
            row[k] = pivot;

            // Eliminate it from the remaining rows of this block. The rows below the block are updated afterwards.
            for i in k + 1..CHOLESKY_BLOCK {
                let lower = &mut below[(i - k - 1) * stride + block_start..(i - k) * stride];
                add(simd, -row[i], row, lower);
            }
        }
        add_panel::<S, R, true>(simd, block, stride, block_start + CHOLESKY_BLOCK, trailing_rows);
    }
}

/// Solves `U^T U x = b` by forward and back substitution, overwriting `rhs` with x. Its padding stays zero.
///
/// [`cholesky_factor`] leaves zeros to the left of the diagonal within each block, so vector operations can start at
/// the block boundary.
#[inline(always)]
fn substitute<S: InstructionSet>(simd: S, matrix: &[f32], dim: usize, stride: usize, rhs: &mut [f32]) {
    // Forward substitution solves `U^T z = b`.
    for k in 0..dim {
        let block_start = k / LANES * LANES;
        let row = &matrix[k * stride..(k + 1) * stride];
        let solved = rhs[k] / row[k];
        add(simd, -solved, &row[block_start..], &mut rhs[block_start..stride]);
        rhs[k] = solved;
    }

    // Back substitution solves `U x = z`. Element k is set to zero first, so that the dot product skips the diagonal.
    for k in (0..dim).rev() {
        let block_start = k / LANES * LANES;
        let row = &matrix[k * stride..(k + 1) * stride];
        let rhs_value = std::mem::take(&mut rhs[k]);
        rhs[k] = (rhs_value - dot(simd, &row[block_start..], &rhs[block_start..stride])) / row[k];
    }
}

/// Returns the dot product of two slices of equal length. Each of the 16 lanes is summed in order, and then the lanes
/// are reduced by [`horizontal_sum`].
#[inline(always)]
pub(super) fn dot<S: InstructionSet>(simd: S, left: &[f32], right: &[f32]) -> f32 {
    let (left, left_tail) = left.as_chunks::<LANES>();
    let (right, right_tail) = right.as_chunks::<LANES>();
    let mut sum = simd.splat(0.0);
    for chunk in 0..left.len().min(right.len()) {
        sum = simd.mul_add(simd.load(&left[chunk]), simd.load(&right[chunk]), sum);
    }
    let mut lanes = [0f32; LANES];
    simd.store(sum, &mut lanes);
    for lane in 0..left_tail.len().min(right_tail.len()).min(LANES) {
        lanes[lane] = left_tail[lane].mul_add(right_tail[lane], lanes[lane]);
    }
    horizontal_sum(lanes)
}

/// Returns the sum of the values, in the same order as [`dot`]. Their number must be a multiple of 16.
#[inline(always)]
pub(super) fn sum<S: InstructionSet>(simd: S, values: &[f32]) -> f32 {
    let mut sum = simd.splat(0.0);
    for values in values.as_chunks().0 {
        sum = simd.add(sum, simd.load(values));
    }
    let mut lanes = [0f32; LANES];
    simd.store(sum, &mut lanes);
    horizontal_sum(lanes)
}

/// Sums the lanes in a fixed order, by repeatedly adding the upper half to the lower half.
#[inline(always)]
pub(crate) fn horizontal_sum(mut lanes: [f32; LANES]) -> f32 {
    for half in [8, 4, 2, 1] {
        for lane in 0..half {
            lanes[lane] += lanes[lane + half];
        }
    }
    lanes[0]
}

/// Computes `to += factor * from` without fusing: each product is rounded before it is added.
#[inline(always)]
pub(super) fn add_scaled<S: InstructionSet>(simd: S, to: &mut [f32], factor: f32, from: &[f32]) {
    let (to, to_tail) = to.as_chunks_mut::<LANES>();
    let (from, from_tail) = from.as_chunks::<LANES>();
    let factors = simd.splat(factor);
    for index in 0..to.len().min(from.len()) {
        let sum = simd.add(simd.load(&to[index]), simd.multiply(factors, simd.load(&from[index])));
        simd.store(sum, &mut to[index]);
    }
    for index in 0..to_tail.len().min(from_tail.len()) {
        to_tail[index] += factor * from_tail[index];
    }
}

/// Computes the upper triangle of `sum += rows^T rows`, with each row multiplied by its factor.
///
/// Batches of 64 rows are summed in `f32` with fused multiply-adds, and the batches are summed in `f64`.
#[inline(always)]
pub(super) fn gramian_rows<S: InstructionSet, const R: usize>(
    simd: S,
    dim: usize,
    rows: &[f32],
    factors: &[f32],
    sum: &mut [f64],
) {
    const BATCH_ROWS: usize = 64;
    let stride = super::stride(dim);
    // The layout `[block of columns][row][column]` makes both operands of a tile contiguous for any dimension.
    let mut panel = vec![0f32; BATCH_ROWS * stride];
    for (first_row, rows) in (0..).step_by(BATCH_ROWS).zip(rows.chunks(BATCH_ROWS * dim)) {
        let count = rows.len() / dim;

        // Copy the scaled rows into the panel.
        for (row_index, row) in rows.chunks_exact(dim).enumerate() {
            let factor = factors.get(first_row + row_index).copied().unwrap_or(1.0);
            for (block, row) in row.chunks(LANES).enumerate() {
                let line = &mut panel[(block * BATCH_ROWS + row_index) * LANES..][..row.len()];
                for (line, &value) in line.iter_mut().zip(row) {
                    *line = factor * value;
                }
            }
        }

        // Compute each tile of `R` rows and 16 columns on or above the diagonal, and add it to the sum.
        for i in (0..stride).step_by(R) {
            let left = panel[i / LANES * BATCH_ROWS * LANES..].as_chunks::<LANES>().0;
            for j in (i / LANES * LANES..stride).step_by(LANES) {
                let right = panel[j * BATCH_ROWS..].as_chunks::<LANES>().0;
                let mut tile = [simd.splat(0.0); R];
                for (left, right) in left.iter().zip(right).take(count) {
                    let Some(left) = left[i % LANES..].first_chunk() else { break };
                    multiply::<S, R, false>(simd, left, right, &mut tile);
                }
                let mut block = [[0f32; LANES]; R];
                for r in 0..R {
                    simd.store(tile[r], &mut block[r]);
                }
                for (sum, block) in sum[i * stride + j..].chunks_mut(stride).zip(&block) {
                    sum.iter_mut().zip(block).for_each(|(sum, &value)| *sum += f64::from(value));
                }
            }
        }
    }
}

/// Adds (row, confidence) pairs to equations that [`NormalEquations::reset`] prepared, then factors and solves them.
#[inline(always)]
pub(super) fn solve_one<S: InstructionSet, const R: usize>(
    simd: S,
    equations: &mut NormalEquations,
    weighted_rows: &[(&[f32], f32)],
) {
    for weighted_rows in weighted_rows.chunks(PANEL_ROWS) {
        for (panel_row, (row, confidence)) in weighted_rows.iter().enumerate() {
            gather(simd, equations, panel_row, row, *confidence);
        }
        let NormalEquations { stride, matrix, panel, .. } = equations;
        add_panel::<S, R, false>(simd, &panel[..weighted_rows.len() * *stride], *stride, 0, matrix);
    }
    cholesky_factor::<S, R>(simd, equations);
    let NormalEquations { matrix, rhs, dim, stride, .. } = equations;
    substitute(simd, matrix, *dim, *stride, rhs);
}

/// Solves equations that are already factored for another right-hand side, in place.
#[inline(always)]
pub(super) fn solve_factored<S: InstructionSet>(simd: S, equations: &NormalEquations, rhs: &mut [f32]) {
    substitute(simd, &equations.matrix, equations.dim, equations.stride, rhs);
}

/// The inputs for ranking all items for a block of users.
pub(crate) struct RankTask<'a> {
    pub(crate) dim: usize,
    /// The users' vectors, `dim` values each.
    pub(crate) users: &'a [f32],
    /// Items in blocks of 16: `[block][dim][16]`, padded with zeros.
    pub(crate) items: &'a [f32],
    pub(crate) item_count: usize,
    /// For each user, the sorted items to exclude.
    pub(crate) seen: &'a [&'a [u32]],
    /// The number of items to return for each user.
    pub(crate) n: usize,
}

/// Returns each user's `n` highest-scoring items, with ties broken by the lower index.
#[inline(always)]
pub(super) fn rank_users<S: InstructionSet, const R: usize>(simd: S, task: &RankTask<'_>) -> Vec<Vec<u32>> {
    let dim = task.dim;
    let user_count = task.users.len() / dim;

    // Pack the users as `[group of R users][dim][R]`, so that a tile reads consecutive memory.
    let mut packed = vec![0f32; user_count.next_multiple_of(R) * dim];
    for (user, row) in task.users.chunks_exact(dim).enumerate() {
        for (k, &value) in row.iter().enumerate() {
            packed[user / R * R * dim + k * R + user % R] = value;
        }
    }

    // Score one group of users against one block of items at a time. `best` holds each user's (score, item) pairs.
    let mut best: Vec<Vec<(f32, u32)>> = vec![Vec::with_capacity(task.n + 1); user_count];
    for (block, items) in task.items.chunks_exact(dim * LANES).enumerate() {
        for (group, users) in packed.chunks_exact(dim * R).enumerate() {
            let mut tile = [simd.splat(0.0); R];
            let users = users.as_chunks::<R>().0;
            let items = items.as_chunks().0;
            for k in 0..dim {
                multiply::<S, R, false>(simd, &users[k], &items[k], &mut tile);
            }
            let mut scores = [[0f32; LANES]; R];
            for r in 0..R {
                simd.store(tile[r], &mut scores[r]);
            }
            for (user, scores) in (group * R..user_count).zip(&scores) {
                let first_item = (block * LANES) as u32;
                keep_best(&mut best[user], task.n, scores, first_item, task.item_count as u32, task.seen[user]);
            }
        }
    }
    best.into_iter().map(|best| best.into_iter().map(|(_, item)| item).collect()).collect()
}

/// Offers 16 consecutive items to the sorted list `best`, which keeps at most `n`. Items arrive in ascending order, so
/// an equal score never displaces an earlier item.
#[inline(always)]
fn keep_best(
    best: &mut Vec<(f32, u32)>,
    n: usize,
    scores: &[f32; LANES],
    first_item: u32,
    item_count: u32,
    seen: &[u32],
) {
    let threshold = if best.len() < n { f32::NEG_INFINITY } else { best.last().map_or(f32::INFINITY, |worst| worst.0) };
    // Most blocks contain no better item. This loop has no branch, so the compiler vectorizes it.
    let mut has_candidate = false;
    for &score in scores {
        has_candidate |= score > threshold;
    }
    if !has_candidate {
        return;
    }
    for (&score, item) in scores.iter().zip(first_item..item_count) {
        let is_full = best.len() >= n;
        if (is_full && best.last().is_none_or(|worst| score <= worst.0))
            || score.is_nan()
            || seen.binary_search(&item).is_ok()
        {
            continue;
        }
        let rank = best.partition_point(|other| other.0 >= score);
        best.insert(rank, (score, item));
        best.truncate(n);
    }
}
