//! A bitmap over positions, such as the rows of a segment that a query may return.

use fixedbitset::FixedBitSet;
use std::ops::{BitAnd, BitOr, Not};

/// A [`FixedBitSet`] of `u32` positions. It ignores positions at or beyond its length instead of panicking, because
/// items may be numbered after a filter has been evaluated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bitmap(FixedBitSet);

impl Bitmap {
    /// Creates a bitmap of length `len` with no position set.
    #[must_use]
    pub fn none(len: usize) -> Self {
        Self(FixedBitSet::with_capacity(len))
    }

    /// Creates a bitmap of length `len` with every position set.
    #[must_use]
    pub fn all(len: usize) -> Self {
        !Self::none(len)
    }

    /// Creates a bitmap of length `len` with the given positions set.
    #[must_use]
    pub fn from_positions(len: usize, positions: impl IntoIterator<Item = u32>) -> Self {
        let mut bitmap = Self::none(len);
        positions.into_iter().for_each(|position| bitmap.set(position));
        bitmap
    }

    /// Returns the number of positions, whether set or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub fn set(&mut self, position: u32) {
        if (position as usize) < self.0.len() {
            self.0.insert(position as usize);
        }
    }

    pub fn clear(&mut self, position: u32) {
        if self.contains(position) {
            self.0.remove(position as usize);
        }
    }

    #[inline]
    #[must_use]
    pub fn contains(&self, position: u32) -> bool {
        self.0.contains(position as usize)
    }

    /// Keeps only the positions that are also set in `other`. The length stays the same.
    pub fn intersect_with(&mut self, other: &Self) {
        self.0.intersect_with(&other.0);
    }

    /// Returns the number of set positions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.count_ones(..)
    }

    /// Returns the underlying words. Position 0 is the lowest bit of the first one.
    #[must_use]
    pub fn words(&self) -> &[usize] {
        self.0.as_slice()
    }

    /// Iterates over the set positions in ascending order.
    pub fn positions(&self) -> impl Iterator<Item = u32> {
        self.0.ones().map(|position| position as u32)
    }

    /// Extends the bitmap with clear positions if it is shorter than `len`.
    pub fn grow(&mut self, len: usize) {
        self.0.grow(len);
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
    fn bitor(mut self, other: Self) -> Self {
        self.0.union_with(&other.0);
        self
    }
}

impl Not for Bitmap {
    type Output = Self;

    fn not(mut self) -> Self {
        self.0.toggle_range(..);
        self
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
