//! Register tiles: the blocks of an output matrix that a matrix product accumulates in registers.
use super::lanes::{InstructionSet, LANES};

/// A block of `R` rows and `C` SIMD vectors of an output matrix, held in registers. A scalar that multiplies a row is
/// loaded once for all `C` vectors.
pub(super) type RegisterTile<S, const R: usize, const C: usize> = [[<S as InstructionSet>::Lanes; C]; R];

/// Computes `tile += left right^T`.
#[inline(always)]
pub(super) fn multiply<S: InstructionSet, const R: usize, const C: usize>(
    simd: S,
    left: &[f32; R],
    right: &[[f32; LANES]; C],
    tile: &mut RegisterTile<S, R, C>,
) {
    // Avoid closures here: they would be compiled without the caller's target features.
    let mut right_vectors = [simd.splat(0.0); C];
    for c in 0..C {
        right_vectors[c] = simd.load(&right[c]);
    }
    for r in 0..R {
        let left = simd.splat(left[r]);
        for c in 0..C {
            tile[r][c] = simd.mul_add(left, right_vectors[c], tile[r][c]);
        }
    }
}

/// The `C` columns of a tile in rows of `stride` vectors. Past the end of a row, the last column repeats.
#[derive(Clone, Copy)]
pub(super) struct TileColumns<const C: usize> {
    pub(super) stride: usize,
    columns: [usize; C],
}

impl<const C: usize> TileColumns<C> {
    /// Selects the `C` columns from `first_column` on.
    #[inline(always)]
    pub(super) fn new(stride: usize, first_column: usize) -> Self {
        let mut columns = [first_column; C];
        for (c, column) in columns.iter_mut().enumerate() {
            *column = (first_column + c).min(stride - 1);
        }
        Self { stride, columns }
    }

    /// Loads these columns of the first `R` rows into the tile.
    #[inline(always)]
    pub(super) fn load<S: InstructionSet, const R: usize>(
        &self,
        simd: S,
        rows: &[[f32; LANES]],
        tile: &mut RegisterTile<S, R, C>,
    ) {
        for r in 0..R {
            let row = &rows[r * self.stride..][..self.stride];
            for c in 0..C {
                tile[r][c] = simd.load(&row[self.columns[c]]);
            }
        }
    }

    /// Stores the tile into these columns of the first `R` rows.
    #[inline(always)]
    pub(super) fn store<S: InstructionSet, const R: usize>(
        &self,
        simd: S,
        tile: &RegisterTile<S, R, C>,
        rows: &mut [[f32; LANES]],
    ) {
        for r in 0..R {
            let row = &mut rows[r * self.stride..][..self.stride];
            for c in 0..C {
                simd.store(tile[r][c], &mut row[self.columns[c]]);
            }
        }
    }
}

/// Repacks rows of `stride` vectors as `[strip][row][C]`, so that a tile reads consecutive memory however long the rows
/// are.
#[inline(always)]
pub(super) fn pack_strips<const C: usize>(stride: usize, rows: &[[f32; LANES]], out: &mut Vec<[[f32; LANES]; C]>) {
    out.clear();
    for first_column in (0..stride).step_by(C) {
        let columns = TileColumns::<C>::new(stride, first_column).columns;
        for row in rows.chunks_exact(stride) {
            let mut strip = [[0.0; LANES]; C];
            for c in 0..C {
                strip[c] = row[columns[c]];
            }
            out.push(strip);
        }
    }
}
