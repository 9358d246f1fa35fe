//! The precision in which iALS rows are stored and sent.
use docent_model::{bf16, half_pass::FactorTable, parallel};
use zerocopy::{IntoBytes, transmute_ref};

/// The format to which rows are rounded after each half pass, so that sending them loses nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowPrecision {
    /// Full 32-bit floats, without rounding.
    F32,
    /// bfloat16, which is the upper half of an `f32` with 8 significant bits. It halves the traffic.
    Bf16,
}

impl RowPrecision {
    /// Returns the number of 32-bit words that a row of `dim` values takes on the wire and in a panel.
    pub(crate) fn words(self, dim: usize) -> usize {
        match self {
            Self::F32 => dim,
            Self::Bf16 => bf16::words_per_row(dim),
        }
    }

    /// Rounds finite values to the nearest representable value, with ties to even.
    pub(crate) fn round(self, threads: usize, values: &mut [f32]) {
        if self == Self::Bf16 {
            // Each task covers 256 KiB.
            let tasks = values.chunks_mut(1 << 16).collect();
            parallel::for_each(threads, tasks, || (), |(), values| bf16::round(values));
        }
    }

    /// Encodes a row of rounded values into `bytes`, or writes zeros if there is no row.
    pub(crate) fn pack_row(self, row: Option<&[f32]>, bytes: &mut [u8]) {
        match (row, self) {
            (None, _) => bytes.fill(0),
            (Some(row), Self::F32) => bytes.copy_from_slice(row.as_bytes()),
            (Some(row), Self::Bf16) => bf16::pack_row(row, bytes),
        }
    }

    /// Views encoded rows as the table that a half pass reads.
    pub(crate) fn table(self, words: &[u32]) -> FactorTable<'_> {
        match self {
            Self::F32 => FactorTable::F32(transmute_ref!(words)),
            Self::Bf16 => FactorTable::Bf16(words),
        }
    }
}
