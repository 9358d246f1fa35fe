//! Seeded samples from the distributions that the simulation needs.

use docent_chaos::corpus::seeded_random;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

pub(super) struct SeededSampler(SplitMix64);

impl SeededSampler {
    pub(super) fn new(purpose: &str, seed: u64) -> SeededSampler {
        SeededSampler(SplitMix64::seed_from_u64(u64::from(seeded_random(purpose, seed))))
    }

    /// Returns a number strictly between 0 and 1.
    pub(super) fn uniform(&mut self) -> f64 {
        (f64::from(self.0.next_u32()) + 0.5) / (f64::from(u32::MAX) + 1.0)
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        (self.uniform() * bound as f64) as usize
    }

    /// Returns `count` different numbers below `bound`, in random order.
    pub(super) fn distinct_below(&mut self, bound: usize, count: usize) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..bound).collect();
        for index in 0..count {
            numbers.swap(index, index + self.below(bound - index));
        }
        numbers.truncate(count);
        numbers
    }

    /// Samples the standard normal distribution (Box and Muller 1958).
    fn normal(&mut self) -> f64 {
        let radius = (-2.0 * self.uniform().ln()).sqrt();
        radius * (std::f64::consts::TAU * self.uniform()).cos()
    }

    /// Samples the Gamma distribution with scale 1 (Marsaglia and Tsang 2000). `shape` must be at least 1.
    pub(super) fn gamma(&mut self, shape: f64) -> f64 {
        let scale = shape - 1.0 / 3.0;
        loop {
            let normal = self.normal();
            let cube = (1.0 + normal / (9.0 * scale).sqrt()).powi(3);
            if cube > 0.0 && self.uniform().ln() < normal * normal / 2.0 + scale * (1.0 - cube + cube.ln()) {
                return scale * cube;
            }
        }
    }

    /// Samples the Beta distribution. Both parameters must be at least 1.
    pub(super) fn beta(&mut self, alpha: f64, beta: f64) -> f64 {
        let first = self.gamma(alpha);
        first / (first + self.gamma(beta))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_and_the_variance_of_gamma_samples_equal_the_shape() {
        let mut sampler = SeededSampler::new("test", 1);
        let samples: Vec<f64> = (0..40_000).map(|_| sampler.gamma(3.0)).collect();
        let mean = samples.iter().sum::<f64>() / 40_000.0;
        let variance = samples.iter().map(|sample| (sample - mean).powi(2)).sum::<f64>() / 40_000.0;
        assert!((mean - 3.0).abs() < 0.05 && (variance - 3.0).abs() < 0.15, "{mean}, {variance}");
    }
}
