//! The table of the fixed side's rows that a half pass reads, stored as `f32` or bfloat16.
use super::lanes::{InstructionSet, LANES};
use crate::bf16;

/// The rows of the side that stays fixed during a half pass.
#[derive(Debug, Clone, Copy)]
pub enum FactorTable<'a> {
    /// Each row takes `dim` values.
    F32(&'a [f32]),
    /// Each row takes [`bf16::words_per_row`] words.
    Bf16(&'a [u32]),
}

impl FactorTable<'_> {
    /// Returns the length of the table and the length of one row, both in storage elements.
    pub(crate) fn lengths(self, dim: usize) -> (usize, usize) {
        match self {
            FactorTable::F32(words) => (words.len(), f32::words_per_row(dim)),
            FactorTable::Bf16(words) => (words.len(), u32::words_per_row(dim)),
        }
    }
}

/// The storage element of a table.
pub(super) trait TableElement: Copy {
    /// The storage of [`LANES`] values.
    type Chunk;

    /// Returns the number of elements in a row of `dim` values.
    fn words_per_row(dim: usize) -> usize;
    /// Returns the complete chunks of a row.
    fn chunks(row: &[Self]) -> &[Self::Chunk];
    /// Expands a chunk into a vector of `f32`.
    fn load<S: InstructionSet>(simd: S, chunk: &Self::Chunk) -> S::Lanes;
    /// Returns the values after the last complete chunk, padded with zeros.
    fn tail(row: &[Self]) -> [f32; LANES];
}

impl TableElement for f32 {
    type Chunk = [f32; LANES];

    #[inline(always)]
    fn words_per_row(dim: usize) -> usize {
        dim
    }
    #[inline(always)]
    fn chunks(row: &[f32]) -> &[[f32; LANES]] {
        row.as_chunks().0
    }
    #[inline(always)]
    fn load<S: InstructionSet>(simd: S, chunk: &[f32; LANES]) -> S::Lanes {
        simd.load(chunk)
    }
    #[inline(always)]
    fn tail(row: &[f32]) -> [f32; LANES] {
        let mut chunk = [0f32; LANES];
        let tail = row.as_chunks::<LANES>().1;
        chunk[..tail.len()].copy_from_slice(tail);
        chunk
    }
}

/// A word holds two bfloat16 values.
impl TableElement for u32 {
    type Chunk = [u32; LANES / 2];

    #[inline(always)]
    fn words_per_row(dim: usize) -> usize {
        bf16::words_per_row(dim)
    }
    #[inline(always)]
    fn chunks(row: &[u32]) -> &[[u32; LANES / 2]] {
        row.as_chunks().0
    }
    #[inline(always)]
    fn load<S: InstructionSet>(simd: S, chunk: &[u32; LANES / 2]) -> S::Lanes {
        simd.load_bf16(chunk)
    }
    /// Packed rows are padded to complete chunks, so they have no tail.
    #[inline(always)]
    fn tail(_: &[u32]) -> [f32; LANES] {
        [0.0; LANES]
    }
}

/// A [`FactorTable`] with its element type as a type parameter, so that inner loops need not branch on it.
#[derive(Clone, Copy)]
pub(super) struct TypedFactorTable<'a, W> {
    words: &'a [W],
    words_per_row: usize,
}

impl<'a, W: TableElement> TypedFactorTable<'a, W> {
    #[inline(always)]
    pub(super) fn new(words: &'a [W], dim: usize) -> Self {
        Self { words, words_per_row: W::words_per_row(dim) }
    }

    #[inline(always)]
    pub(super) fn row(self, index: u32) -> &'a [W] {
        &self.words[index as usize * self.words_per_row..][..self.words_per_row]
    }
}
