//! Collects the best k hits: highest score first, and among equal scores the lowest row index.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// A row and its score. Hits are ordered as in a result, so a better hit compares as smaller.
#[derive(Clone, Copy, Debug)]
pub struct SearchHit {
    pub row_index: u32,
    pub score: f32,
}

impl SearchHit {
    /// Returns an integer that orders hits without a branch: by [`f32::total_cmp`] in reverse, and then by row.
    #[inline]
    fn sort_key(self) -> u64 {
        let bits = self.score.to_bits();
        let descending_score = if self.score.is_sign_negative() { bits } else { bits ^ (u32::MAX >> 1) };
        (u64::from(descending_score) << 32) | u64::from(self.row_index)
    }
}

impl Ord for SearchHit {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for SearchHit {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SearchHit {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SearchHit {}

/// Collects the best `k` of the hits it is offered, in whatever order they come.
#[derive(Debug)]
pub struct TopK {
    k: usize,
    /// A max-heap, which has the worst hit on top.
    heap: BinaryHeap<SearchHit>,
}

impl TopK {
    /// Creates a collector and allocates space for `k` hits, so pass no more than the number of candidates.
    #[must_use]
    pub fn new(k: usize) -> Self {
        Self { k, heap: BinaryHeap::with_capacity(k) }
    }

    /// Returns the score of the k-th best hit, below which no hit can enter. It is minus infinity until there are k
    /// hits, and plus infinity for k = 0.
    #[must_use]
    pub fn threshold(&self) -> f32 {
        if self.heap.len() < self.k {
            return f32::NEG_INFINITY;
        }
        self.heap.peek().map_or(f32::INFINITY, |worst| worst.score)
    }

    pub fn offer(&mut self, hit: SearchHit) {
        if self.heap.len() < self.k {
            self.heap.push(hit);
        } else if let Some(mut worst) = self.heap.peek_mut()
            && hit < *worst
        {
            *worst = hit;
        }
    }

    /// Returns the hits, best first.
    #[must_use]
    pub fn into_hits(self) -> Vec<SearchHit> {
        let mut hits = self.heap.into_vec();
        hits.sort_unstable();
        hits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_top_k_is_the_head_of_the_sorted_hits(
            scores in prop::collection::vec(-3i8..3, 0..60),
            k in 0usize..70,
            rotate in 0usize..60,
        ) {
            let mut hits: Vec<SearchHit> = scores
                .iter()
                .enumerate()
                .map(|(p, &s)| SearchHit { row_index: p as u32, score: f32::from(s) })
                .collect();
            let mut sorted = hits.clone();
            sorted.sort();
            sorted.truncate(k);
            let turns = rotate.min(hits.len());
            hits.rotate_left(turns);
            let mut top = TopK::new(k);
            for hit in hits {
                top.offer(hit);
            }
            prop_assert_eq!(top.into_hits(), sorted);
        }
    }

    #[test]
    fn equal_scores_are_ordered_by_row_index() {
        assert!(SearchHit { row_index: 1, score: 2.0 } < SearchHit { row_index: 2, score: 2.0 });
        assert!(SearchHit { row_index: 9, score: 3.0 } < SearchHit { row_index: 2, score: 2.0 });
    }

    #[test]
    fn higher_scores_come_first_whatever_their_signs() {
        let scores = [f32::INFINITY, 2.0, 1e-40, 0.0, -0.0, -1e-40, -2.0, f32::NEG_INFINITY];
        assert!(scores.map(|score| SearchHit { row_index: 0, score }).is_sorted_by(|a, b| a < b));
    }
}
