//! The fixed side's rows, as half a pass reads them: in f32 or in bfloat16.
use super::lanes::{LANES, Set};
use crate::halves;

/// The rows of the side that half a pass leaves as it is.
#[derive(Debug, Clone, Copy)]
pub enum Table<'a> {
    /// `dim` values each.
    F32(&'a [f32]),
    /// Each row takes [`halves::words`] words.
    Bf16(&'a [u32]),
}

impl Table<'_> {
    /// Its length, and that of a row of `dim` values.
    pub(crate) fn lengths(self, dim: usize) -> (usize, usize) {
        match self {
            Table::F32(words) => (words.len(), f32::of_row(dim)),
            Table::Bf16(words) => (words.len(), u32::of_row(dim)),
        }
    }
}

/// The storage element of a table.
pub(super) trait Word: Copy {
    /// Those of [`LANES`] values.
    type Chunk;

    /// Number of words in a row of `dim` values.
    fn of_row(dim: usize) -> usize;
    /// The whole chunks of a row.
    fn chunks(row: &[Self]) -> &[Self::Chunk];
    fn load<S: Set>(set: S, chunk: &Self::Chunk) -> S::Lanes;
    /// The values behind the whole chunks, and zeros.
    fn tail(row: &[Self]) -> [f32; LANES];
}

impl Word for f32 {
    type Chunk = [f32; LANES];

    #[inline(always)]
    fn of_row(dim: usize) -> usize {
        dim
    }
    #[inline(always)]
    fn chunks(row: &[f32]) -> &[[f32; LANES]] {
        row.as_chunks().0
    }
    #[inline(always)]
    fn load<S: Set>(set: S, chunk: &[f32; LANES]) -> S::Lanes {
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
impl Word for u32 {
    type Chunk = [u32; LANES / 2];

    #[inline(always)]
    fn of_row(dim: usize) -> usize {
        halves::words(dim)
    }
    #[inline(always)]
    fn chunks(row: &[u32]) -> &[[u32; LANES / 2]] {
        row.as_chunks().0
    }
    #[inline(always)]
    fn load<S: Set>(set: S, chunk: &[u32; LANES / 2]) -> S::Lanes {
        set.load_halves(chunk)
    }
    /// Rows are filled up: there are none.
    #[inline(always)]
    fn tail(_: &[u32]) -> [f32; LANES] {
        [0.0; LANES]
    }
}

/// A table of which it is known what it is made of.
#[derive(Clone, Copy)]
pub(super) struct Fixed<'a, W> {
    words: &'a [W],
    of_row: usize,
}

impl<'a, W: Word> Fixed<'a, W> {
    #[inline(always)]
    pub(super) fn new(words: &'a [W], dim: usize) -> Self {
        Self { words, of_row: W::of_row(dim) }
    }

    #[inline(always)]
    pub(super) fn row(self, at: u32) -> &'a [W] {
        &self.words[at as usize * self.of_row..][..self.of_row]
    }
}
