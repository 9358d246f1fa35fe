//! The precision in which iALS rows are stored and sent.
use docent_model::{bf16, half_pass::FactorTable, parallel};
use zerocopy::{IntoBytes, transmute_ref};

/// The format to which rows are rounded after each half pass, so that sending them loses nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowPrecision {
    /// 32 bits: not at all.
    F32,
    /// bfloat16, 16 bits: the upper half of an f32, 8 bits of significand. Half the bytes.
    Bf16,
}

impl RowPrecision {
    /// Words of a row of `dim` values, on the wire and in a panel.
    pub(crate) fn words(self, dim: usize) -> usize {
        match self {
            Self::F32 => dim,
            Self::Bf16 => bf16::words_per_row(dim),
        }
    }

    /// Rounds values, which are finite, to the nearest that there is, ties to the even one.
    pub(crate) fn round(self, threads: usize, values: &mut [f32]) {
        if self == Self::Bf16 {
            // A quarter of a megabyte each.
            let tasks = values.chunks_mut(1 << 16).collect();
            parallel::for_each(threads, tasks, || (), |(), values| bf16::round(values));
        }
    }

    /// Puts a row of rounded values into the bytes of its words; zeros where there is no row.
    pub(crate) fn pack_row(self, row: Option<&[f32]>, bytes: &mut [u8]) {
        match (row, self) {
            (None, _) => bytes.fill(0),
            (Some(row), Self::F32) => bytes.copy_from_slice(row.as_bytes()),
            (Some(row), Self::Bf16) => bf16::pack_row(row, bytes),
        }
    }

    /// Rows as half a pass reads them, from their words.
    pub(crate) fn table(self, words: &[u32]) -> FactorTable<'_> {
        match self {
            Self::F32 => FactorTable::F32(transmute_ref!(words)),
            Self::Bf16 => FactorTable::Bf16(words),
        }
    }
}
