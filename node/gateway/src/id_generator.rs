//! Generates event ids, recommendation ids and idempotency keys.
//!
//! The ids are unique without coordination between nodes. They are hard to guess, but not cryptographically secure.

use docent_runtime::{Clock, entropy};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::sync::atomic::{AtomicU64, Ordering};

/// Generates 128-bit ids from a random seed and a counter.
#[derive(Debug)]
pub struct IdGenerator {
    seed: u128,
    counter: AtomicU64,
}

impl IdGenerator {
    /// Draws the seed from the operating system, or from the clock if no entropy is available.
    pub(crate) fn new(clock: &dyn Clock) -> IdGenerator {
        let seed = entropy::u128().unwrap_or_else(|_| (clock.now_ms() as u128) << 64 | clock.monotonic().as_nanos());
        IdGenerator { seed, counter: AtomicU64::new(0) }
    }

    /// Returns a new id of 32 hexadecimal digits.
    pub fn next_id(&self) -> String {
        let count = self.counter.fetch_add(1, Ordering::Relaxed);
        let high = (self.seed >> 64) as u64;
        let low = self.seed as u64;
        // The low half is a bijection of the counter, so one process never generates the same id twice.
        format!("{:016x}{:016x}", scramble(high ^ scramble(count)), scramble(low.wrapping_add(count)))
    }

    /// Returns a new pseudo-random number, for idempotency keys and for breaking ties.
    pub fn next_u64(&self) -> u64 {
        scramble(self.seed as u64 ^ self.counter.fetch_add(1, Ordering::Relaxed))
    }
}

/// Scrambles a number with one step of SplitMix64. Different inputs give different outputs.
pub(crate) fn scramble(value: u64) -> u64 {
    SplitMix64::seed_from_u64(value).next_u64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::SystemClock;
    use std::collections::BTreeSet;

    #[test]
    fn ids_are_unique_across_generators() {
        let a = IdGenerator::new(&SystemClock::default());
        let b = IdGenerator::new(&SystemClock::default());
        let ids: BTreeSet<String> = (0..1_000).flat_map(|_| [a.next_id(), b.next_id()]).collect();
        assert_eq!(ids.len(), 2_000);
        assert!(ids.iter().all(|id| id.len() == 32));
    }
}
