//! Random streams that depend only on the seed, purpose, epoch, step and virtual worker.
use blake3::OutputReader;

/// The purpose of a random stream. The discriminant is part of its seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RandomPurpose {
    /// The order of a virtual worker's users in an epoch.
    Order = 0,
    /// The split of a step's histories into folds.
    Folds = 1,
    /// The number of negatives that each virtual worker of items draws in a step.
    Counts = 2,
    /// The negatives that a virtual worker of items draws in a step.
    Negatives = 3,
    /// The inputs of a sequence encoder that a step drops.
    Dropout = 4,
}

/// A stream of random numbers, read from BLAKE3's extendable output.
#[derive(Debug)]
pub struct RandomStream {
    output: OutputReader,
    bytes: [u8; 64],
    used: usize,
}

impl RandomStream {
    /// Creates the stream for this seed, purpose, epoch, step and virtual worker.
    #[must_use]
    pub fn new(seed: u64, purpose: RandomPurpose, epoch: u32, step: u32, virtual_worker: u16) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("docent 2026 sampled softmax random numbers v1");
        hasher.update(&seed.to_le_bytes()).update(&[purpose as u8]);
        hasher.update(&epoch.to_le_bytes()).update(&step.to_le_bytes()).update(&virtual_worker.to_le_bytes());
        Self { output: hasher.finalize_xof(), bytes: [0; 64], used: 64 }
    }

    /// Returns 32 random bits.
    pub fn next_u32(&mut self) -> u32 {
        if self.used == self.bytes.len() {
            self.output.fill(&mut self.bytes);
            self.used = 0;
        }
        let mut word = [0; 4];
        word.copy_from_slice(&self.bytes[self.used..self.used + 4]);
        self.used += 4;
        u32::from_le_bytes(word)
    }

    /// Returns `count` random bytes.
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.output.fill(&mut bytes);
        bytes
    }

    /// Returns a number below `bound`, which must be positive.
    ///
    /// There is no rejection sampling, so that a draw always consumes one number of the stream. The relative bias is at
    /// most `bound / 2^32`.
    pub fn below(&mut self, bound: u32) -> u32 {
        ((u64::from(self.next_u32()) * u64::from(bound)) >> 32) as u32
    }

    /// Shuffles `values` with the Fisher-Yates algorithm.
    pub fn shuffle<T>(&mut self, values: &mut [T]) {
        for index in (1..values.len()).rev() {
            values.swap(index, self.below(index as u32 + 1) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_differ_from_each_other_and_keep_their_values() {
        let first = |purpose, epoch, step, virtual_worker| {
            RandomStream::new(7, purpose, epoch, step, virtual_worker).next_u32()
        };
        let streams = [
            first(RandomPurpose::Order, 0, 0, 0),
            first(RandomPurpose::Folds, 0, 0, 0),
            first(RandomPurpose::Folds, 1, 0, 0),
            first(RandomPurpose::Folds, 0, 1, 0),
            first(RandomPurpose::Folds, 0, 0, 1),
        ];
        assert_eq!(streams, FROZEN);
    }

    const FROZEN: [u32; 5] = [3_699_280_681, 2_341_962_539, 2_416_560_125, 1_507_882_480, 3_307_997_390];

    #[test]
    fn a_shuffle_moves_each_value_to_each_index_equally_often() {
        let mut counts = [[0u32; 4]; 4];
        for step in 0..8000 {
            let mut values = [0, 1, 2, 3];
            RandomStream::new(1, RandomPurpose::Order, 0, step, 0).shuffle(&mut values);
            values.iter().enumerate().for_each(|(index, value)| counts[index][*value] += 1);
        }
        // Each count has an expected value of 2000 and a standard deviation of 39.
        assert!(counts.iter().flatten().all(|count| count.abs_diff(2000) < 200), "{counts:?}");
    }
}
