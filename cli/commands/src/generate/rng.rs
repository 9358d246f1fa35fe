//! Independent random streams. A stream is determined by `(seed, purpose, number)`, regardless of what other streams
//! have drawn.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

/// The purpose of a random stream. It is part of the stream's identity, so that streams never share numbers.
#[derive(Clone, Copy, Debug)]
pub enum StreamPurpose {
    /// Draws an item's title, second category and publication date.
    Item = 1,
    /// Assigns an item to one of the latent clusters on which user preferences are defined.
    Cluster = 2,
    /// Draws a user's favorite clusters and demographic attributes.
    User = 3,
    /// Draws a user's activity level, which decides their number of events.
    Activity = 4,
    /// Draws a user's sessions and events.
    Events = 5,
    /// Draws the permutation from popularity ranks to item numbers.
    Shuffle = 6,
}

/// A stream of random numbers.
pub struct RandomStream(ChaCha8Rng);

impl RandomStream {
    /// Creates the stream for one user or item, identified by `number`.
    pub fn new(seed: u64, purpose: StreamPurpose, number: u64) -> RandomStream {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        key[8] = purpose as u8;
        let mut rng = ChaCha8Rng::from_seed(key);
        rng.set_stream(number);
        RandomStream(rng)
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns an integer in `0..n`, for `n` of at least 1. It uses multiply-shift, whose bias of `n / 2^64` is
    /// negligible.
    pub fn next_below(&mut self, n: u64) -> u64 {
        #[allow(clippy::cast_possible_truncation, reason = "the product's high half is below n")]
        let high = ((u128::from(self.next_u64()) * u128::from(n)) >> 64) as u64;
        high
    }

    /// Returns true with a probability of `percent` / 100.
    pub fn next_bool_percent(&mut self, percent: u64) -> bool {
        self.next_below(100) < percent
    }

    /// Returns a uniformly chosen element of `choices`, which must not be empty.
    pub fn choose<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        #[allow(clippy::cast_possible_truncation, reason = "below the slice's length")]
        let index = self.next_below(choices.len() as u64) as usize;
        &choices[index]
    }
}
