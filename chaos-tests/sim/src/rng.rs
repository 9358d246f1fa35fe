//! Seeded random numbers for the simulation. Each consumer has its own stream, so an additional draw in one place does
//! not change the numbers that any other consumer gets.

/// A pseudorandom number generator (SplitMix64; Steele, Lea, Flood 2014).
#[derive(Clone, Debug)]
pub struct SimRng(u64);

impl SimRng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> SimRng {
        let mut rng = SimRng(seed);
        // Mix the seed once, so that consecutive seeds do not start in similar states.
        rng.0 = rng.next_u64();
        rng
    }

    /// Creates the stream for one `purpose`, by hashing that name into the run's seed.
    pub fn for_purpose(seed: u64, purpose: &str) -> SimRng {
        let mixed = purpose.bytes().fold(seed ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        SimRng::new(mixed)
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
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
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len() as u64) as usize]
    }
}
