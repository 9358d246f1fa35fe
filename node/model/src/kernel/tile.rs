//! Register tiles: what the products of `gemm` keep in registers while they sum up.
use super::lanes::{InstructionSet, LANES};

/// `R` rows of `C` vectors side by side, so that a value that multiplies a row is read once for all of them.
pub(super) type RegisterTile<S, const R: usize, const C: usize> = [[<S as InstructionSet>::Lanes; C]; R];

/// `tile += left right^T`.
#[inline(always)]
pub(super) fn multiply<S: InstructionSet, const R: usize, const C: usize>(
    set: S,
    left: &[f32; R],
    right: &[[f32; LANES]; C],
    tile: &mut RegisterTile<S, R, C>,
) {
    // No closures here: they would be compiled for no instruction set.
    let mut line = [set.splat(0.0); C];
    for c in 0..C {
        line[c] = set.load(&right[c]);
    }
    for r in 0..R {
        let left = set.splat(left[r]);
        for c in 0..C {
            tile[r][c] = set.mul_add(left, line[c], tile[r][c]);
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
    /// The columns from `first` on.
    #[inline(always)]
    pub(super) fn new(stride: usize, first: usize) -> Self {
        let mut columns = [first; C];
        for (c, column) in columns.iter_mut().enumerate() {
            *column = (first + c).min(stride - 1);
        }
        Self { stride, columns }
    }

    /// The tile there, from the first of `rows` on.
    #[inline(always)]
    pub(super) fn load<S: InstructionSet, const R: usize>(
        &self,
        set: S,
        rows: &[[f32; LANES]],
        tile: &mut RegisterTile<S, R, C>,
    ) {
        for r in 0..R {
            let row = &rows[r * self.stride..][..self.stride];
            for c in 0..C {
                tile[r][c] = set.load(&row[self.columns[c]]);
            }
        }
    }

    /// Puts it there.
    #[inline(always)]
    pub(super) fn store<S: InstructionSet, const R: usize>(
        &self,
        set: S,
        tile: &RegisterTile<S, R, C>,
        rows: &mut [[f32; LANES]],
    ) {
        for r in 0..R {
            let row = &mut rows[r * self.stride..][..self.stride];
            for c in 0..C {
                set.store(tile[r][c], &mut row[self.columns[c]]);
            }
        }
    }
}

/// Rows of `stride` vectors as `[C columns][row]`: however long rows are, a tile reads what is next to each other.
#[inline(always)]
pub(super) fn pack_strips<const C: usize>(stride: usize, rows: &[[f32; LANES]], out: &mut Vec<[[f32; LANES]; C]>) {
    out.clear();
    for first in (0..stride).step_by(C) {
        let columns = TileColumns::<C>::new(stride, first).columns;
        for row in rows.chunks_exact(stride) {
            let mut strip = [[0.0; LANES]; C];
            for c in 0..C {
                strip[c] = row[columns[c]];
            }
            out.push(strip);
        }
    }
}
