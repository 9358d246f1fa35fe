//! Moves rows towards their least-squares optimum by conjugate gradients, one tile of rows at a time.
//!
//! The method is that of Takács, Pilászy and Tikk, "Applications of the conjugate gradient method for implicit feedback
//! collaborative filtering" (RecSys 2011): Hestenes and Stiefel's iteration, started from the row's previous value.
//! That paper and the `implicit` library take a fixed number of steps. Here a row stops when its residual has shrunk to
//! `RELATIVE_TOLERANCE` times its initial norm, which spends the work on the rows that need it.
//!
//! The product with the shared matrix `alpha0 G` is one matrix product over all active rows of the tile. The product
//! with a row's own positives reads each of them once. Every output element is a single chain of fused multiply-adds,
//! and a row's stopping point depends only on its own residual, so the other rows of a tile never affect its result.
//!
//! # Notation
//!
//! A row `x` solves `A x = b`, where `A = weight * base + regularization * I + sum_i c_i y_i y_i^T` and
//! `b = sum_i c_i y_i`. The sums run over the row's positives: `y_i` is the fixed side's row and `c_i` the confidence.
//! `base` is the shared matrix `alpha0 G`, with `G` the fixed side's Gramian. A register tile has `R` rows of `C`
//! vectors.
use super::{
    factor_table::{FactorTable, TableElement, TypedFactorTable},
    generic::{AlignedBuffer, SolveRowsTask, add, dot},
    lanes::{InstructionSet, LANES},
    positive_group::{PositiveGroup, group_count},
    tile::{TileColumns, multiply, pack_strips},
};
use std::sync::atomic::Ordering;

/// The number of rows in a tile, a multiple of every register tile height `R` of [`refine_rows`].
///
/// It is large enough to fill register tiles after some rows have converged, and small enough that the rows' positives
/// stay in the L2 cache between steps. With 48 rows, refining takes 8 % longer at 64 dimensions.
const TILE_ROWS: usize = 24;
/// A row has converged when its residual has shrunk to this fraction of its initial norm. On a holdout of Gowalla, 0.5
/// loses 3 % of recall, 0.3 loses 0.5 %, and 0.2 and 0.1 lose nothing.
const RELATIVE_TOLERANCE: f32 = 0.2;
/// The maximum number of steps for one row. On Gowalla the mean is 2.
const MAX_STEPS: usize = 8;
/// A squared residual or a curvature below this value is rounding error, and the row counts as converged.
const MIN_SQUARED_RESIDUAL: f32 = 1e-30;

/// A row's contribution to the objective of its half pass: `sum_i c_i (1 - x.y_i)^2 + x^T (w base + reg I) x`.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RowObjective {
    /// The row's entire term, including the penalty.
    pub total: f64,
    /// The regularization term `reg |x|^2`.
    pub penalty: f64,
}

/// Expands the upper triangle of a symmetric `stride x stride` matrix and packs it into strips as wide as a register
/// tile (the block of a product that is held in SIMD registers), laid out as `[strip][dim][C][16]`.
#[inline(always)]
pub(super) fn strips<S: InstructionSet, const R: usize, const C: usize>(_: S, dim: usize, square: &[f32]) -> Vec<f32> {
    let stride = super::stride(dim);
    let mut symmetric = vec![0.0; dim * stride];
    for (k, row) in symmetric.chunks_exact_mut(stride).enumerate() {
        for (column, value) in row.iter_mut().enumerate() {
            *value = square[k.min(column) * stride + k.max(column)];
        }
    }
    let mut strips = Vec::new();
    pack_strips::<C>(stride / LANES, symmetric.as_chunks().0, &mut strips);
    strips.into_flattened().into_flattened()
}

/// The working buffers for a tile, which is a group of rows that are refined together. Each buffer holds `stride`
/// values for each row.
pub(crate) struct SolverTile {
    stride: usize,
    /// The current solution of each row. This buffer and the next two are indexed by [`ActiveRow::buffer_index`].
    solution: AlignedBuffer,
    residual: AlignedBuffer,
    direction: AlignedBuffer,
    /// The result of [`multiply_directions`], indexed like `active_rows`.
    product: AlignedBuffer,
    /// The active rows' directions times their negated weights, laid out as `[group][dim][R]`.
    packed: AlignedBuffer,
    active_rows: Vec<ActiveRow>,
}

/// A row of the tile that has not converged yet.
struct ActiveRow {
    /// The row's index in the tile's buffers.
    buffer_index: usize,
    /// The row's index in the adjacency matrix.
    row: usize,
    /// The factor on the shared matrix `alpha0 G` in this row's equations.
    weight: f32,
    regularization: f32,
    /// The squared norm of the current residual.
    squared_residual: f32,
    /// The row has converged when `squared_residual` is at most this value.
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

/// Refines the rows from `task.first_row` on, in place in `out` (`dim` values each), and writes their new objectives. A
/// row without positives becomes zero, which is its optimum.
#[inline(always)]
pub(super) fn refine_rows<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
    out: &mut [f32],
    objectives: &mut [RowObjective],
) {
    match task.table {
        FactorTable::F32(words) => {
            refine_typed_rows::<S, _, R, C>(simd, tile, task, TypedFactorTable::new(words, task.dim), out, objectives)
        }
        FactorTable::Bf16(words) => {
            refine_typed_rows::<S, _, R, C>(simd, tile, task, TypedFactorTable::new(words, task.dim), out, objectives)
        }
    }
}

/// Does the work of [`refine_rows`] for a table whose element type is known.
#[inline(always)]
fn refine_typed_rows<S: InstructionSet, W: TableElement, const R: usize, const C: usize>(
    simd: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
    table: TypedFactorTable<'_, W>,
    out: &mut [f32],
    objectives: &mut [RowObjective],
) {
    let tiles = out.chunks_mut(TILE_ROWS * task.dim).zip(objectives.chunks_mut(TILE_ROWS));
    for (tile_index, (out, objectives)) in tiles.enumerate() {
        if task.stop.load(Ordering::Relaxed) {
            return;
        }
        refine_tile::<S, W, R, C>(simd, tile, task, table, task.first_row + tile_index * TILE_ROWS, out, objectives);
    }
}

/// Refines up to [`TILE_ROWS`] rows from `first_row` on, until each has converged or taken [`MAX_STEPS`] steps.
#[inline(always)]
fn refine_tile<S: InstructionSet, W: TableElement, const R: usize, const C: usize>(
    simd: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
    table: TypedFactorTable<'_, W>,
    first_row: usize,
    out: &mut [f32],
    objectives: &mut [RowObjective],
) {
    let stride = tile.stride;

    // Each row starts from its previous value. The first product is taken with that value in place of a direction.
    tile.active_rows.clear();
    for (index, out) in out.chunks_exact_mut(task.dim).enumerate() {
        let positives = task.adjacency.row(first_row + index).0.len();
        if positives == 0 {
            out.fill(0.0);
            objectives[index] = RowObjective::default();
            continue;
        }
        tile.solution[index * stride..][..task.dim].copy_from_slice(out);
        tile.direction[index * stride..][..task.dim].copy_from_slice(out);
        let (weight, regularization) = task.weights(positives);
        tile.active_rows.push(ActiveRow {
            buffer_index: index,
            row: first_row + index,
            weight,
            regularization,
            squared_residual: 0.0,
            tolerance: 0.0,
        });
    }

    // The initial residual is also the first search direction.
    multiply_directions::<S, W, R, C>(simd, tile, task, table, Some(objectives));
    for (row, product) in tile.active_rows.iter_mut().zip(tile.product.chunks_exact(stride)) {
        tile.residual[row.buffer_index * stride..][..stride].copy_from_slice(product);
        tile.direction[row.buffer_index * stride..][..stride].copy_from_slice(product);
        row.squared_residual = dot(simd, product, product);
        row.tolerance = (row.squared_residual * (RELATIVE_TOLERANCE * RELATIVE_TOLERANCE)).max(MIN_SQUARED_RESIDUAL);
    }

    for _ in 0..MAX_STEPS {
        tile.active_rows.retain(|row| row.squared_residual > row.tolerance);
        if tile.active_rows.is_empty() {
            break;
        }
        multiply_directions::<S, W, R, C>(simd, tile, task, table, None);
        for (row, product) in tile.active_rows.iter_mut().zip(tile.product.chunks_exact(stride)) {
            let range = row.buffer_index * stride..(row.buffer_index + 1) * stride;
            let direction = &mut tile.direction[range.clone()];
            let decrease = conjugate_gradient_step(
                simd,
                row,
                product,
                direction,
                &mut tile.residual[range.clone()],
                &mut tile.solution[range],
            );
            objectives[row.buffer_index].total -= decrease;
        }
    }

    // Copy the solutions out. The penalties were computed for a norm of 1 and are scaled now that the norm is final.
    for (index, out) in out.chunks_exact_mut(task.dim).enumerate() {
        if !task.adjacency.row(first_row + index).0.is_empty() {
            let solution = &tile.solution[index * stride..][..stride];
            out.copy_from_slice(&solution[..task.dim]);
            objectives[index].penalty *= f64::from(dot(simd, solution, solution));
        }
    }
}

/// Takes one conjugate gradient step and returns the decrease of the objective. `product` must be `-A direction`, where
/// `A` is the row's matrix.
#[inline(always)]
fn conjugate_gradient_step<S: InstructionSet>(
    simd: S,
    row: &mut ActiveRow,
    product: &[f32],
    direction: &mut [f32],
    residual: &mut [f32],
    solution: &mut [f32],
) -> f64 {
    let curvature = -dot(simd, direction, product);
    if curvature <= MIN_SQUARED_RESIDUAL {
        row.squared_residual = 0.0;
        return 0.0;
    }
    let step_size = row.squared_residual / curvature;
    add(simd, step_size, direction, solution);
    add(simd, step_size, product, residual);
    let previous_squared_residual = std::mem::replace(&mut row.squared_residual, dot(simd, residual, residual));
    update_direction(simd, row.squared_residual / previous_squared_residual, residual, direction);
    f64::from(step_size) * f64::from(previous_squared_residual)
}

/// Multiplies each active row's direction `d` by the row's negated matrix, and writes the result to `tile.product`.
///
/// Without `objectives`, the result is `-A d`, which a conjugate gradient step needs. With them, `d` must hold the
/// row's current value `x`. The result is then the initial residual `b - A x`, and the row's objective is written too.
/// One pass over the positives serves both cases, because they add `c_i (target - y_i.d) y_i`, with a target of 0 for
/// `-A d` and of 1 for `b - A x`.
#[inline(always)]
fn multiply_directions<S: InstructionSet, W: TableElement, const R: usize, const C: usize>(
    simd: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
    table: TypedFactorTable<'_, W>,
    objectives: Option<&mut [RowObjective]>,
) {
    write_unobserved_terms::<S, R, C>(simd, tile, task);
    add_positive_terms(simd, tile, task, table, objectives);
}

/// Sets each active row's product to `-(weight * base + regularization * I) d`, the part that does not depend on which
/// positives the row has.
#[inline(always)]
fn write_unobserved_terms<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
) {
    let dim = task.dim;
    let stride = tile.stride;
    let directions: &[f32] = &tile.direction;
    let products: &mut [f32] = &mut tile.product;
    let packed: &mut [f32] = &mut tile.packed;
    let mut is_all_zero = true;
    for (active_index, row) in tile.active_rows.iter().enumerate() {
        let direction = &directions[row.buffer_index * stride..][..stride];
        let product = &mut products[active_index * stride..][..stride];
        for (product_value, direction_value) in product.iter_mut().zip(direction) {
            *product_value = -row.regularization * direction_value;
        }

        // The matrix product below reads `R` rows at a time, so each group of `R` rows is stored component by
        // component. This row is entry `active_index % R` of each of its group's components.
        let group_start = active_index / R * R * dim;
        let group_components = packed[group_start..][..R * dim].as_chunks_mut::<R>().0;
        for (component, direction_value) in group_components.iter_mut().zip(direction) {
            component[active_index % R] = -row.weight * direction_value;
        }
        is_all_zero &= direction.iter().all(|value| *value == 0.0);
    }

    // User rows start at zero in the first epoch, so this product can be skipped.
    if !is_all_zero {
        let padded_row_count = tile.active_rows.len().next_multiple_of(R);
        multiply_base::<S, R, C>(simd, &packed[..padded_row_count * dim], task.strips, stride, products);
    }
}

/// Adds `sum_i c_i (target - y_i.d) y_i` over each active row's positives to its product. The target is 1 if
/// `objectives` are requested, and 0 otherwise; see [`multiply_directions`].
#[inline(always)]
fn add_positive_terms<S: InstructionSet, W: TableElement>(
    simd: S,
    tile: &mut SolverTile,
    task: &SolveRowsTask<'_>,
    table: TypedFactorTable<'_, W>,
    mut objectives: Option<&mut [RowObjective]>,
) {
    let stride = tile.stride;
    let directions: &[f32] = &tile.direction;
    let products: &mut [f32] = &mut tile.product;
    let is_initial_residual = objectives.is_some();
    let target = if is_initial_residual { 1.0 } else { 0.0 };
    for (row, product) in tile.active_rows.iter().zip(products.chunks_exact_mut(stride)) {
        let direction = &directions[row.buffer_index * stride..][..stride];
        // The product so far is `-(weight * base + regularization * I) x`, so this is the objective's quadratic term.
        let mut total = if is_initial_residual { -f64::from(dot(simd, direction, product)) } else { 0.0 };
        for group_index in 0..group_count(task, row.row) {
            let group = PositiveGroup::load(simd, task, table, row.row, group_index);
            let residuals = group.residuals(simd, target, direction);
            group.add_weighted_rows(simd, &residuals, product);
            if is_initial_residual {
                total += group.squared_error(&residuals);
            }
        }
        if let Some(objectives) = &mut objectives {
            // This is the penalty for a norm of 1. `refine_tile` multiplies it by the final squared norm.
            objectives[row.buffer_index] = RowObjective { total, penalty: f64::from(row.regularization) };
        }
    }
}

/// Computes `product += packed^T base`, one register tile of `R` rows and `C` vectors at a time.
#[inline(always)]
fn multiply_base<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    packed: &[f32],
    strips: &[f32],
    stride: usize,
    product: &mut [f32],
) {
    let columns = stride / LANES;
    let strips = strips.as_chunks::<LANES>().0.as_chunks::<C>().0;
    let dim = strips.len() / columns.div_ceil(C);
    for (first_column, strip) in (0..columns).step_by(C).zip(strips.chunks_exact(dim)) {
        let tile_columns = TileColumns::<C>::new(columns, first_column);
        for (left, out) in packed.chunks_exact(dim * R).zip(product.chunks_exact_mut(R * stride)) {
            let left = left.as_chunks::<R>().0;
            let out = out.as_chunks_mut().0;
            let mut tile = [[simd.splat(0.0); C]; R];
            tile_columns.load(simd, out, &mut tile);
            for (left, right) in left.iter().zip(strip) {
                multiply(simd, left, right, &mut tile);
            }
            tile_columns.store(simd, &tile, out);
        }
    }
}

/// Computes `direction = residual + factor * direction`. Both lengths must be multiples of [`LANES`].
#[inline(always)]
fn update_direction<S: InstructionSet>(simd: S, factor: f32, residual: &[f32], direction: &mut [f32]) {
    let residual = residual.as_chunks().0;
    let direction = direction.as_chunks_mut().0;
    let factor = simd.splat(factor);
    for chunk in 0..residual.len().min(direction.len()) {
        let updated = simd.mul_add(factor, simd.load(&direction[chunk]), simd.load(&residual[chunk]));
        simd.store(updated, &mut direction[chunk]);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::lanes::PortableSimd, *};
    use crate::{AdjacencyMatrix, IalsHyperparameters};
    use std::sync::atomic::AtomicBool;

    #[test]
    fn the_register_tile_size_does_not_affect_results() {
        for dim in [3usize, 16, 40, 64] {
            let settings = IalsHyperparameters { dim: dim as u16, ..IalsHyperparameters::default() };
            let mut table = vec![0.0; 30 * dim];
            crate::init::fill_initial_row(4, "table", 5.0, &mut table);
            let mut adjacency = AdjacencyMatrix::new();
            for row in 0..70u32 {
                let columns = (0..30).filter(|column| (column + row) % 7 < row % 6);
                adjacency.push_row(columns.map(|column| (column, 1.0)));
            }
            let gramian = crate::gramian::compute_packed(super::super::TrainingKernel::detect(), dim, &table);
            let base = crate::gramian::unpack_scaled(dim, &gramian, settings.alpha0).unwrap();
            let narrow_strips = strips::<_, 6, 1>(PortableSimd, dim, &base);
            let wide_strips = strips::<_, 12, 2>(PortableSimd, dim, &base);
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
            let mut narrow_rows = vec![0.1; 70 * dim];
            let mut narrow_objectives = [RowObjective::default(); 70];
            let mut tile = SolverTile::new(dim);
            refine_rows::<_, 6, 1>(
                PortableSimd,
                &mut tile,
                &task(&narrow_strips),
                &mut narrow_rows,
                &mut narrow_objectives,
            );

            let mut wide_rows = vec![0.1; 70 * dim];
            let mut wide_objectives = [RowObjective::default(); 70];
            let mut tile = SolverTile::new(dim);
            refine_rows::<_, 12, 2>(PortableSimd, &mut tile, &task(&wide_strips), &mut wide_rows, &mut wide_objectives);

            let bits = |rows: &[f32]| rows.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
            assert_eq!(bits(&narrow_rows), bits(&wide_rows), "dim {dim}");
            assert_eq!(narrow_objectives, wide_objectives, "dim {dim}");
        }
    }
}
