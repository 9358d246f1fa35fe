//! Seeded random numbers for the simulation. Each consumer has its own stream, so an additional draw in one place does
//! not change the numbers that any other consumer gets.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// A pseudorandom number generator. Its numbers must not change, or the seeds in `regressions.txt` give other runs.
#[derive(Clone, Debug)]
pub struct SimRng(SplitMix64);

impl SimRng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> SimRng {
        // Mix the seed once, so that consecutive seeds do not start in similar states.
        let mixed_seed = SplitMix64::seed_from_u64(seed).next_u64();
        SimRng(SplitMix64::seed_from_u64(mixed_seed))
    }

    /// Creates the stream for one `purpose`, by hashing that name into the run's seed. Changing a name changes the
    /// run of every seed.
    pub fn for_purpose(seed: u64, purpose: &str) -> SimRng {
        let mut hash = seed ^ FNV_OFFSET_BASIS;
        for byte in purpose.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        }
        SimRng::new(hash)
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random number in `0..end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end.max(1)
    }

    /// Returns true with a probability of `percent` in 100.
    pub fn with_probability_percent(&mut self, percent: u8) -> bool {
        percent > 0 && self.below(100) < u64::from(percent)
    }

    /// Returns a random element of the slice. Panics if the slice is empty.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len() as u64) as usize]
    }
}
