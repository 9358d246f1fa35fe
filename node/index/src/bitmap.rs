//! A bitmap over positions, such as the rows of a segment that a query may return.

use std::ops::{BitAnd, BitOr, Not};

/// A set of positions below a fixed length. Bits at and beyond `len` are always clear, so operations can work on entire
/// words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bitmap {
    len: usize,
    words: Vec<u64>,
}

impl Bitmap {
    /// Creates a bitmap of length `len` with no position set.
    #[must_use]
    pub fn none(len: usize) -> Self {
        Self { len, words: vec![0; len.div_ceil(64)] }
    }

    /// Creates a bitmap of length `len` with every position set.
    #[must_use]
    pub fn all(len: usize) -> Self {
        let mut words = vec![u64::MAX; len.div_ceil(64)];
        let tail_bits = len % 64;
        if tail_bits > 0
            && let Some(last_word) = words.last_mut()
        {
            *last_word = (1 << tail_bits) - 1;
        }
        Self { len, words }
    }

    /// Creates a bitmap with the given positions set. Positions at or beyond `len` are ignored.
    #[must_use]
    pub fn from_positions(len: usize, positions: impl IntoIterator<Item = u32>) -> Self {
        let mut bitmap = Self::none(len);
        positions.into_iter().for_each(|position| bitmap.set(position));
        bitmap
    }

    /// Returns the number of positions, whether set or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Sets a position. A position at or beyond `len` is ignored.
    #[inline]
    pub fn set(&mut self, position: u32) {
        if let Some((word, bit)) = self.locate(position) {
            self.words[word] |= bit;
        }
    }

    /// Clears a position. A position at or beyond `len` is ignored.
    pub fn clear(&mut self, position: u32) {
        if let Some((word, bit)) = self.locate(position) {
            self.words[word] &= !bit;
        }
    }

    #[inline]
    #[must_use]
    pub fn contains(&self, position: u32) -> bool {
        self.locate(position).is_some_and(|(word, bit)| self.words[word] & bit != 0)
    }

    /// Keeps only the positions that are also set in `other`. Positions beyond the length of `other` are cleared.
    pub fn intersect_with(&mut self, other: &Self) {
        for (word, other_word) in self.words.iter_mut().zip(&other.words) {
            *word &= other_word;
        }
        for word in self.words.iter_mut().skip(other.words.len()) {
            *word = 0;
        }
    }

    /// Returns the number of set positions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the underlying words. Position `p` is bit `p % 64` of word `p / 64`.
    #[must_use]
    pub fn words(&self) -> &[u64] {
        &self.words
    }

    /// Iterates over the set positions in ascending order.
    pub fn positions(&self) -> impl Iterator<Item = u32> {
        self.words.iter().enumerate().flat_map(|(index, &word)| SetBits(word).map(move |bit| index as u32 * 64 + bit))
    }

    #[inline]
    fn locate(&self, position: u32) -> Option<(usize, u64)> {
        let position = position as usize;
        (position < self.len).then(|| (position / 64, 1 << (position % 64)))
    }
}

impl BitAnd for Bitmap {
    type Output = Self;

    fn bitand(mut self, other: Self) -> Self {
        self.intersect_with(&other);
        self
    }
}

impl BitOr for Bitmap {
    type Output = Self;

    /// Returns the union, which has the length of the longer operand.
    fn bitor(self, other: Self) -> Self {
        let (mut longer, shorter) = if self.len < other.len { (other, self) } else { (self, other) };
        for (word, other_word) in longer.words.iter_mut().zip(shorter.words) {
            *word |= other_word;
        }
        longer
    }
}

impl Not for Bitmap {
    type Output = Self;

    fn not(self) -> Self {
        let mut complement = Self::all(self.len);
        for (complement_word, word) in complement.words.iter_mut().zip(self.words) {
            *complement_word ^= word;
        }
        complement
    }
}

/// An iterator over the indexes of a word's set bits, in ascending order.
pub(crate) struct SetBits(pub(crate) u64);

impl Iterator for SetBits {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        if self.0 == 0 {
            return None;
        }
        let bit = self.0.trailing_zeros();
        self.0 &= self.0 - 1;
        Some(bit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn bits_beyond_the_length_are_clear() {
        for len in [0, 1, 63, 64, 65, 128, 130] {
            assert_eq!(Bitmap::all(len).count(), len, "{len}");
            assert_eq!(Bitmap::none(len).count(), 0);
            let mut bitmap = Bitmap::none(len);
            bitmap.set(len as u32);
            bitmap.set(u32::MAX);
            assert_eq!(bitmap.count(), 0, "{len}");
        }
    }

    proptest! {
        #[test]
        fn a_bitmap_is_a_set(
            len in 0usize..200,
            a in prop::collection::vec(0u32..220, 0..60),
            b in prop::collection::vec(0u32..220, 0..60),
            cleared in prop::collection::vec(0u32..220, 0..20),
        ) {
            let inside =
                |positions: &[u32]| positions.iter().copied().filter(|&p| (p as usize) < len).collect::<BTreeSet<_>>();
            let mut bitmap = Bitmap::from_positions(len, a.iter().copied());
            let mut set = inside(&a);
            prop_assert_eq!(bitmap.positions().collect::<BTreeSet<_>>(), set.clone());
            for &position in &cleared {
                bitmap.clear(position);
                set.remove(&position);
            }
            bitmap.intersect_with(&Bitmap::from_positions(len, b.iter().copied()));
            let both: Vec<u32> = set.intersection(&inside(&b)).copied().collect();
            prop_assert_eq!(bitmap.count(), both.len());
            prop_assert!((0..220).all(|p| bitmap.contains(p) == both.contains(&p)));
            prop_assert_eq!(bitmap.positions().collect::<Vec<_>>(), both);
        }
    }
}
