//! Reproducible random numbers for the recall self-test and for tests.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

#[cfg(feature = "faiss")]
use crate::{limits::MAX_COMPONENT, segment::VectorSegment};

/// A seeded random generator with the two distributions that this crate needs.
pub(crate) struct SeededRng(SplitMix64);

impl SeededRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    /// Returns a uniform number below `bound`, which must be positive. The bias is below 2^-32 for any row count.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        ((u128::from(self.0.next_u64()) * bound as u128) >> 64) as usize
    }

    /// Returns an approximately standard normal number: the scaled sum of four uniform ones.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn normal(&mut self) -> f32 {
        let uniform = |bits: u64| (bits >> 40) as f32 / (1u64 << 24) as f32 - 0.5;
        (0..4).map(|_| uniform(self.0.next_u64())).sum::<f32>() * 1.732
    }
}

/// Returns reproducible queries that resemble users' vectors. Each is the mean of four random rows, as a user's vector
/// lies among the items of the user's history.
#[cfg(feature = "faiss")]
pub(crate) fn history_queries(segment: &dyn VectorSegment, count: usize) -> Vec<Vec<f32>> {
    if segment.is_empty() {
        return Vec::new();
    }
    let mut rng = SeededRng::new(0x00D0_CE17);
    let mut row = vec![0.0; segment.dim()];
    let mut queries = Vec::with_capacity(count);
    for _ in 0..count {
        let mut query = vec![0.0f32; segment.dim()];
        for _ in 0..4 {
            // The cast is lossless, because a segment's length fits in u32.
            segment.row(rng.below(segment.len()) as u32, &mut row);
            for (mean, value) in query.iter_mut().zip(&row) {
                *mean += value / 4.0;
            }
        }
        // Rounding could push the mean of four extreme values over the limit.
        for value in &mut query {
            *value = value.clamp(-MAX_COMPONENT, MAX_COMPONENT);
        }
        queries.push(query);
    }
    queries
}
