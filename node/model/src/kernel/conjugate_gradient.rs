//! Rows moved towards their optimum by conjugate gradients, a tile of rows at a time.
//!
//! The method is that of Takács, Pilászy and Tikk, "Applications of the conjugate gradient method for implicit feedback collaborative
//! filtering" (RecSys 2011): Hestenes and Stiefel's steps from the row's last value. Theirs and implicit's are a fixed number;
//! here a row ends when its residual has shrunk to `RELATIVE_TOLERANCE` of what it began with, which spends the work where it is needed.
//!
//! The product with `alpha0 G`, which all rows share, is one matrix product over the rows of the tile that are not done; that with a row's own
//! positives reads each of them once, for the dot product and for the sum. Every output element is one chain of fused multiply-adds
//! whatever is in the tile beside it, and a row's end depends on its own residual, so its bits do not depend on its neighbours.
use super::{
    factor_table::{FactorTable, TableElement, TypedFactorTable},
    generic::{AlignedBuffer, SolveRowsTask, add, dot},
    lanes::{InstructionSet, LANES},
    positive_group::{PositiveGroup, group_count},
    tile::{TileColumns, multiply, pack_strips},
};
use std::sync::atomic::Ordering;

/// Rows of a tile, a multiple of the heights of [`refine_rows`]: enough to fill register tiles when some are done, and so few that
/// their positives stay in the second-level cache from step to step (48 take 8 % longer at d = 64).
const TILE_ROWS: usize = 24;
/// A row is done when its residual is this share of the one it began with. Chosen on held-out training pairs (decision 0017): .5 loses
/// 3 % of Recall on gowalla, .3 half a percent, .2 and .1 nothing.
const RELATIVE_TOLERANCE: f32 = 0.2;
/// Most steps of a row; on gowalla the mean is 2.
const MAX_STEPS: usize = 8;
/// A squared residual or a curvature below this is rounding: the row is done.
const MIN_SQUARED_RESIDUAL: f32 = 1e-30;

/// A row's contribution to the objective of its half pass: `sum_i c_i (1 - x.y_i)^2 + x^T (w base + reg I) x`.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RowObjective {
    /// All of it.
    pub total: f64,
    /// `reg |x|^2`, a part of it.
    pub penalty: f64,
}

/// The whole of a symmetric square whose upper triangle is given (stride x stride), in strips as wide as a register tile: `[strip][dim][C][16]`.
#[inline(always)]
pub(super) fn strips<S: InstructionSet, const R: usize, const C: usize>(_: S, dim: usize, square: &[f32]) -> Vec<f32> {
    let stride = super::stride(dim);
    let (mut whole, mut strips) = (vec![0.0; dim * stride], Vec::new());
    for (k, line) in whole.chunks_exact_mut(stride).enumerate() {
        for (column, value) in line.iter_mut().enumerate() {
            *value = square[k.min(column) * stride + k.max(column)];
        }
    }
    pack_strips::<C>(stride / LANES, whole.as_chunks().0, &mut strips);
    strips.into_flattened().into_flattened()
}

/// Memory for a tile of rows: lines of a stride each.
pub(crate) struct SolverTile {
    stride: usize,
    /// Lines by [`ActiveRow::at`].
    solution: AlignedBuffer,
    residual: AlignedBuffer,
    direction: AlignedBuffer,
    /// Lines by place among the rows that are not done.
    product: AlignedBuffer,
    /// Minus the weighted directions of the same, `[group][dim][R]`.
    packed: AlignedBuffer,
    active_rows: Vec<ActiveRow>,
}

/// A row of the tile that is not done.
struct ActiveRow {
    /// Line of the buffers.
    buffer_index: usize,
    /// Row of the adjacency.
    row: usize,
    /// Of the base.
    weight: f32,
    regularization: f32,
    /// Squared length of the residual, and what ends the row.
    squared_residual: f32,
    tolerance: f32,
}

impl SolverTile {
    pub(crate) fn new(dim: usize) -> Self {
        let stride = super::stride(dim);
        let buffer = || AlignedBuffer::zeroed(TILE_ROWS * stride);
        Self {
            stride,
            solution: buffer(),
            residual: buffer(),
            direction: buffer(),
            product: buffer(),
            packed: buffer(),
            active_rows: Vec::with_capacity(TILE_ROWS),
        }
    }
}

/// Moves the rows `first..` from their values in `out` (`dim` values each), and says what each adds to the objective then. A row without positives
/// becomes zero, its optimum.
#[inline(always)]
pub(super) fn refine_rows<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
    out: &mut [f32],
    objectives: &mut [RowObjective],
) {
    match task.table {
        FactorTable::F32(words) => {
            refine::<S, _, R, C>(set, tile, (task, TypedFactorTable::new(words, task.dim)), out, objectives)
        }
        FactorTable::Bf16(words) => {
            refine::<S, _, R, C>(set, tile, (task, TypedFactorTable::new(words, task.dim)), out, objectives)
        }
    }
}

#[inline(always)]
fn refine<S: InstructionSet, W: TableElement, const R: usize, const C: usize>(
    set: S,
    tile: &mut SolverTile,
    (task, table): (&SolveRowsTask<'_>, TypedFactorTable<'_, W>),
    out: &mut [f32],
    objectives: &mut [RowObjective],
) {
    for (at, (out, objectives)) in
        out.chunks_mut(TILE_ROWS * task.dim).zip(objectives.chunks_mut(TILE_ROWS)).enumerate()
    {
        if task.stop.load(Ordering::Relaxed) {
            return;
        }
        refine_tile::<S, W, R, C>(set, tile, (task, table), task.first_row + at * TILE_ROWS, out, objectives);
    }
}

#[inline(always)]
fn refine_tile<S: InstructionSet, W: TableElement, const R: usize, const C: usize>(
    set: S,
    tile: &mut SolverTile,
    (task, table): (&SolveRowsTask<'_>, TypedFactorTable<'_, W>),
    first: usize,
    out: &mut [f32],
    objectives: &mut [RowObjective],
) {
    let stride = tile.stride;
    tile.active_rows.clear();
    for (at, out) in out.chunks_exact_mut(task.dim).enumerate() {
        let positives = task.adjacency.row(first + at).0.len();
        if positives == 0 {
            out.fill(0.0);
            objectives[at] = RowObjective::default();
            continue;
        }
        tile.solution[at * stride..][..task.dim].copy_from_slice(out);
        tile.direction[at * stride..][..task.dim].copy_from_slice(out);
        let (weight, regularization) = task.weights(positives);
        tile.active_rows.push(ActiveRow {
            buffer_index: at,
            row: first + at,
            weight,
            regularization,
            squared_residual: 0.0,
            tolerance: 0.0,
        });
    }
    multiply_directions::<S, W, R, C>(set, tile, task, table, Some(objectives));
    for (line, product) in tile.active_rows.iter_mut().zip(tile.product.chunks_exact(stride)) {
        tile.residual[line.buffer_index * stride..][..stride].copy_from_slice(product);
        tile.direction[line.buffer_index * stride..][..stride].copy_from_slice(product);
        line.squared_residual = dot(set, product, product);
        line.tolerance = (line.squared_residual * (RELATIVE_TOLERANCE * RELATIVE_TOLERANCE)).max(MIN_SQUARED_RESIDUAL);
    }
    for _ in 0..MAX_STEPS {
        tile.active_rows.retain(|line| line.squared_residual > line.tolerance);
        if tile.active_rows.is_empty() {
            break;
        }
        multiply_directions::<S, W, R, C>(set, tile, task, table, None);
        for (line, product) in tile.active_rows.iter_mut().zip(tile.product.chunks_exact(stride)) {
            let range = line.buffer_index * stride..(line.buffer_index + 1) * stride;
            let direction = &mut tile.direction[range.clone()];
            let gain = conjugate_gradient_step(
                set,
                line,
                product,
                direction,
                &mut tile.residual[range.clone()],
                &mut tile.solution[range],
            );
            objectives[line.buffer_index].total -= gain;
        }
    }
    for (at, out) in out.chunks_exact_mut(task.dim).enumerate() {
        if !task.adjacency.row(first + at).0.is_empty() {
            let solution = &tile.solution[at * stride..][..stride];
            out.copy_from_slice(&solution[..task.dim]);
            objectives[at].penalty *= f64::from(dot(set, solution, solution));
        }
    }
}

/// One step of conjugate gradients, where `product` is minus the row's matrix times `direction`. Gives what the objective falls by.
#[inline(always)]
fn conjugate_gradient_step<S: InstructionSet>(
    set: S,
    line: &mut ActiveRow,
    product: &[f32],
    direction: &mut [f32],
    residual: &mut [f32],
    solution: &mut [f32],
) -> f64 {
    let curvature = -dot(set, direction, product);
    if curvature <= MIN_SQUARED_RESIDUAL {
        line.squared_residual = 0.0;
        return 0.0;
    }
    let length = line.squared_residual / curvature;
    add(set, length, direction, solution);
    add(set, length, product, residual);
    let before = std::mem::replace(&mut line.squared_residual, dot(set, residual, residual));
    update_direction(set, line.squared_residual / before, residual, direction);
    f64::from(length) * f64::from(before)
}

/// For each line `product = sum_i c_i (target - y_i.direction) y_i - (w base + reg I) direction`. With `objectives`, target is 1, directions are
/// the rows' values, the product is their residual, and what they add to the objective comes with it; without, target is 0 and the product that
/// with the row's matrix, negated.
#[inline(always)]
fn multiply_directions<S: InstructionSet, W: TableElement, const R: usize, const C: usize>(
    set: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
    table: TypedFactorTable<'_, W>,
    mut objectives: Option<&mut [RowObjective]>,
) {
    let (dim, stride) = (task.dim, tile.stride);
    let (directions, product, packed): (&[f32], &mut [f32], &mut [f32]) =
        (&tile.direction, &mut tile.product, &mut tile.packed);
    let mut is_nothing = true;
    for (place, line) in tile.active_rows.iter().enumerate() {
        let direction = &directions[line.buffer_index * stride..][..stride];
        for (product, direction) in product[place * stride..][..stride].iter_mut().zip(direction) {
            *product = -line.regularization * direction;
        }
        let slots = packed[place / R * R * dim..][..R * dim].as_chunks_mut::<R>().0;
        for (slot, direction) in slots.iter_mut().zip(direction) {
            slot[place % R] = -line.weight * direction;
        }
        is_nothing &= direction.iter().all(|value| *value == 0.0);
    }
    // Users of a first pass start at zero.
    if !is_nothing {
        let groups = tile.active_rows.len().next_multiple_of(R);
        multiply_base::<S, R, C>(set, &packed[..groups * dim], task.strips, stride, product);
    }
    let is_first = objectives.is_some();
    let target = if is_first { 1.0 } else { 0.0 };
    for (line, product) in tile.active_rows.iter().zip(product.chunks_exact_mut(stride)) {
        let direction = &directions[line.buffer_index * stride..][..stride];
        let mut whole = if is_first { -f64::from(dot(set, direction, product)) } else { 0.0 };
        for at in 0..group_count(task, line.row) {
            let group = PositiveGroup::load(set, task, table, line.row, at);
            let misses = group.residuals(set, target, direction);
            group.add(set, &misses, product);
            if is_first {
                whole += group.squared_error(&misses);
            }
        }
        if let Some(objectives) = &mut objectives {
            // The penalty of a row of length 1, until it is known how long it becomes.
            objectives[line.buffer_index] = RowObjective { total: whole, penalty: f64::from(line.regularization) };
        }
    }
}

/// `product += packed^T base`, a group of R lines and a strip of C vectors at a time.
#[inline(always)]
fn multiply_base<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    packed: &[f32],
    strips: &[f32],
    stride: usize,
    product: &mut [f32],
) {
    let (columns, strips) = (stride / LANES, strips.as_chunks::<LANES>().0.as_chunks::<C>().0);
    let dim = strips.len() / columns.div_ceil(C);
    for (first, strip) in (0..columns).step_by(C).zip(strips.chunks_exact(dim)) {
        let place = TileColumns::<C>::new(columns, first);
        for (left, lines) in packed.chunks_exact(dim * R).zip(product.chunks_exact_mut(R * stride)) {
            let (left, lines) = (left.as_chunks::<R>().0, lines.as_chunks_mut().0);
            let mut tile = [[set.splat(0.0); C]; R];
            place.load(set, lines, &mut tile);
            for (left, right) in left.iter().zip(strip) {
                multiply(set, left, right, &mut tile);
            }
            place.store(set, &tile, lines);
        }
    }
}

/// `direction = residual + factor direction`; both a multiple of [`LANES`] long.
#[inline(always)]
fn update_direction<S: InstructionSet>(set: S, factor: f32, residual: &[f32], direction: &mut [f32]) {
    let (residual, direction) = (residual.as_chunks().0, direction.as_chunks_mut().0);
    let factor = set.splat(factor);
    for at in 0..residual.len().min(direction.len()) {
        let turned = set.mul_add(factor, set.load(&direction[at]), set.load(&residual[at]));
        set.store(turned, &mut direction[at]);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::lanes::PortableSimd, *};
    use crate::{AdjacencyMatrix, IalsHyperparameters};
    use std::sync::atomic::AtomicBool;

    #[test]
    fn the_size_of_a_register_tile_changes_no_bit() {
        for dim in [3usize, 16, 40, 64] {
            let settings = IalsHyperparameters { dim: dim as u16, ..IalsHyperparameters::default() };
            let mut table = vec![0.0; 30 * dim];
            crate::init::fill_initial_row(4, "table", 5.0, &mut table);
            let mut adjacency = AdjacencyMatrix::new();
            (0..70u32)
                .for_each(|row| adjacency.push_row((0..30).filter(|i| (i + row) % 7 < row % 6).map(|i| (i, 1.0))));
            let gramian = crate::gramian::compute_packed(super::super::TrainingKernel::detect(), dim, &table);
            let base = crate::gramian::unpack_scaled(dim, &gramian, settings.alpha0).unwrap();
            let (low, high) =
                (strips::<_, 6, 1>(PortableSimd, dim, &base), strips::<_, 12, 2>(PortableSimd, dim, &base));
            let stop = AtomicBool::new(false);
            let task = |strips| SolveRowsTask {
                dim,
                base: &base,
                strips,
                table: FactorTable::F32(&table),
                adjacency: &adjacency,
                first_row: 0,
                settings: &settings,
                fixed_side_weight: 30.0,
                popularity_exponent: 0.5,
                stop: &stop,
            };
            let mut found = [
                (vec![0.1; 70 * dim], [RowObjective::default(); 70]),
                (vec![0.1; 70 * dim], [RowObjective::default(); 70]),
            ];
            let [(rows, objectives), (higher_rows, higher_objectives)] = &mut found;
            refine_rows::<_, 6, 1>(PortableSimd, &mut SolverTile::new(dim), &task(&low), rows, objectives);
            refine_rows::<_, 12, 2>(
                PortableSimd,
                &mut SolverTile::new(dim),
                &task(&high),
                higher_rows,
                higher_objectives,
            );
            let bits = |rows: &[f32]| rows.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
            assert_eq!(bits(rows), bits(higher_rows), "dim {dim}");
            assert_eq!(objectives, higher_objectives, "dim {dim}");
        }
    }
}
