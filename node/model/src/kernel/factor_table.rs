//! The fixed side's rows, as half a pass reads them: in f32 or in bfloat16.
use super::lanes::{InstructionSet, LANES};
use crate::bf16;

/// The rows of the side that half a pass leaves as it is.
#[derive(Debug, Clone, Copy)]
pub enum FactorTable<'a> {
    /// `dim` values each.
    F32(&'a [f32]),
    /// Each row takes [`halves::words`] words.
    Bf16(&'a [u32]),
}

impl FactorTable<'_> {
    /// Its length, and that of a row of `dim` values.
    pub(crate) fn lengths(self, dim: usize) -> (usize, usize) {
        match self {
            FactorTable::F32(words) => (words.len(), f32::words_per_row(dim)),
            FactorTable::Bf16(words) => (words.len(), u32::words_per_row(dim)),
        }
    }
}

/// The storage element of a table.
pub(super) trait TableElement: Copy {
    /// Those of [`LANES`] values.
    type Chunk;

    /// Number of words in a row of `dim` values.
    fn words_per_row(dim: usize) -> usize;
    /// The whole chunks of a row.
    fn chunks(row: &[Self]) -> &[Self::Chunk];
    fn load<S: InstructionSet>(set: S, chunk: &Self::Chunk) -> S::Lanes;
    /// The values behind the whole chunks, and zeros.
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
    fn load<S: InstructionSet>(set: S, chunk: &[f32; LANES]) -> S::Lanes {
        set.load(chunk)
    }
    #[inline(always)]
    fn tail(row: &[f32]) -> [f32; LANES] {
        let mut chunk = [0f32; LANES];
        let rest = row.as_chunks::<LANES>().1;
        chunk[..rest.len()].copy_from_slice(rest);
        chunk
    }
}

/// Two values of bfloat16.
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
    fn load<S: InstructionSet>(set: S, chunk: &[u32; LANES / 2]) -> S::Lanes {
        set.load_bf16(chunk)
    }
    /// Rows are filled up: there are none.
    #[inline(always)]
    fn tail(_: &[u32]) -> [f32; LANES] {
        [0.0; LANES]
    }
}

/// A table of which it is known what it is made of.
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
    pub(super) fn row(self, at: u32) -> &'a [W] {
        &self.words[at as usize * self.words_per_row..][..self.words_per_row]
    }
}
