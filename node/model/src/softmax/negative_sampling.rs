//! Distributed sampling of negatives.
//!
//! An item with `n_i` positives is drawn with probability `q_i = (1 - u) n_i^beta / sum_j n_j^beta + u / items`. Each
//! of a step's S draws has two levels: it picks a virtual worker of items by its total probability, and then an item
//! within it. Every worker can compute the first level from two numbers per virtual worker, and only the owner computes
//! the second, so no worker needs the whole catalog.
use super::{
    SoftmaxHyperparameters,
    random::{RandomPurpose, RandomStream},
};
use crate::{ModelError, arithmetic::power};

/// Samples from a discrete distribution in constant time by the alias method (Walker, ACM TOMS 1977; constructed as in
/// Vose, IEEE TSE 1991).
#[derive(Debug, Clone)]
pub struct AliasTable {
    /// For each cell, the probability of keeping it, in units of 2^-32, and the alias that is returned otherwise.
    cells: Vec<(u64, u32)>,
}

impl AliasTable {
    /// Builds the table. The weights must be non-negative, and at least one must be positive.
    #[must_use]
    pub fn new(weights: &[f64]) -> Self {
        let total: f64 = weights.iter().sum();
        let scaled = |weight: &f64| weight * weights.len() as f64 / total;
        let mut remaining: Vec<f64> = weights.iter().map(scaled).collect();
        let mut cells: Vec<(u64, u32)> = (0..weights.len() as u32).map(|index| (1 << 32, index)).collect();
        let (mut small, mut large): (Vec<usize>, Vec<usize>) =
            (0..weights.len()).partition(|index| remaining[*index] < 1.0);
        while let (Some(under), Some(over)) = (small.pop(), large.pop()) {
            cells[under] = ((remaining[under] * (1u64 << 32) as f64) as u64, over as u32);
            remaining[over] -= 1.0 - remaining[under];
            if remaining[over] < 1.0 { small.push(over) } else { large.push(over) }
        }
        Self { cells }
    }

    /// Returns a random index. This always consumes two numbers of the stream.
    pub fn sample(&self, rng: &mut RandomStream) -> u32 {
        let cell = rng.below(self.cells.len() as u32);
        let (keep_threshold, alias) = self.cells[cell as usize];
        if u64::from(rng.next_u32()) < keep_threshold { cell } else { alias }
    }
}

/// Returns the two numbers that determine how often a virtual worker's items are sampled: the sum of `n_i^beta` over
/// its items, and their count. `n_i` is the number of positives of item i.
#[must_use]
pub fn sampling_mass(settings: &SoftmaxHyperparameters, positives: &[u32]) -> [f64; 2] {
    [positives.iter().map(|count| popularity(settings, *count)).sum(), positives.len() as f64]
}

fn popularity(settings: &SoftmaxHyperparameters, positives: u32) -> f64 {
    if positives == 0 { 0.0 } else { power(f64::from(positives), f64::from(settings.popularity_exponent)) }
}

/// The first stage of negative sampling, which decides how many negatives each virtual worker of items draws. Every
/// worker builds an identical sampler.
#[derive(Debug, Clone)]
pub struct VirtualWorkerSampler {
    settings: SoftmaxHyperparameters,
    total: [f64; 2],
    virtual_worker_count: usize,
    alias: AliasTable,
}

impl VirtualWorkerSampler {
    /// Creates the sampler from the [`sampling_mass`] of every virtual worker of items, in order.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidValue`] if no item has positives.
    pub fn new(settings: &SoftmaxHyperparameters, masses: &[[f64; 2]]) -> Result<Self, ModelError> {
        let total = masses.iter().fold([0.0; 2], |sum, mass| [sum[0] + mass[0], sum[1] + mass[1]]);
        if !(total[0].is_finite() && total[0] > 0.0 && total[1].is_finite() && total[1] > 0.0) {
            return Err(ModelError::InvalidValue { reason: "no item has positives, so no negatives can be sampled" });
        }
        let probabilities: Vec<f64> = masses.iter().map(|mass| sampling_probability(settings, total, *mass)).collect();
        Ok(Self {
            settings: *settings,
            total,
            virtual_worker_count: masses.len(),
            alias: AliasTable::new(&probabilities),
        })
    }

    /// Returns how many negatives each virtual worker of items draws in a step. The counts sum to `settings.negatives`.
    #[must_use]
    pub fn sample_counts(&self, epoch: u32, step: u32) -> Vec<u32> {
        let mut rng = RandomStream::new(self.settings.seed, RandomPurpose::Counts, epoch, step, 0);
        let mut counts = vec![0; self.virtual_worker_count];
        for _ in 0..self.settings.negatives {
            counts[self.alias.sample(&mut rng) as usize] += 1;
        }
        counts
    }
}

/// Returns the probability of drawing an item from a set with this [`sampling_mass`].
fn sampling_probability(settings: &SoftmaxHyperparameters, total: [f64; 2], mass: [f64; 2]) -> f64 {
    let [popularity, item_count] = mass;
    let [total_popularity, total_item_count] = total;
    let uniform_share = f64::from(settings.uniform_share);
    (1.0 - uniform_share) * popularity / total_popularity + uniform_share * item_count / total_item_count
}

/// The second stage of negative sampling, which draws items within one virtual worker.
#[derive(Debug, Clone)]
pub struct NegativeSampler {
    settings: SoftmaxHyperparameters,
    virtual_worker: u16,
    alias: AliasTable,
    /// The logQ correction `1 / (S q)` of each item.
    corrections: Vec<f32>,
}

impl NegativeSampler {
    /// Creates the sampler for a virtual worker, given the number of positives of each of its items.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidValue`] if the virtual worker has no items.
    pub fn new(
        worker_sampler: &VirtualWorkerSampler,
        virtual_worker: u16,
        positives: &[u32],
    ) -> Result<Self, ModelError> {
        if positives.is_empty() {
            return Err(ModelError::InvalidValue {
                reason: "cannot sample negatives from a virtual worker that has no items",
            });
        }
        let settings = worker_sampler.settings;
        let probabilities: Vec<f64> = positives
            .iter()
            .map(|count| sampling_probability(&settings, worker_sampler.total, [popularity(&settings, *count), 1.0]))
            .collect();
        let correction = |probability: &f64| (1.0 / (f64::from(settings.negatives) * probability)) as f32;
        Ok(Self {
            settings,
            virtual_worker,
            corrections: probabilities.iter().map(correction).collect(),
            alias: AliasTable::new(&probabilities),
        })
    }

    /// Draws `count` negatives for a step. Returns the distinct items in ascending order, numbered within the virtual
    /// worker. Each has a weight: how often it was drawn, divided by how often it was expected to be.
    #[must_use]
    pub fn sample(&self, epoch: u32, step: u32, count: u32) -> Vec<(u32, f32)> {
        let mut rng = RandomStream::new(self.settings.seed, RandomPurpose::Negatives, epoch, step, self.virtual_worker);
        let mut drawn: Vec<u32> = (0..count).map(|_| self.alias.sample(&mut rng)).collect();
        drawn.sort_unstable();
        drawn
            .chunk_by(|left, right| left == right)
            .map(|repeats| (repeats[0], repeats.len() as f32 * self.corrections[repeats[0] as usize]))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_cells_of_an_alias_table_hold_the_weights(weights in prop::collection::vec(0.0f64..9.0, 1..60)) {
            prop_assume!(weights.iter().sum::<f64>() > 0.01);
            let alias = AliasTable::new(&weights);
            let cell = 1.0 / weights.len() as f64;
            let mut shares = vec![0.0; weights.len()];
            for (index, (kept, alias)) in alias.cells.iter().enumerate() {
                let kept = *kept as f64 / (1u64 << 32) as f64;
                shares[index] += kept * cell;
                shares[*alias as usize] += (1.0 - kept) * cell;
            }
            let total: f64 = weights.iter().sum();
            for (share, weight) in shares.iter().zip(&weights) {
                prop_assert!((share - weight / total).abs() < 1e-8, "{} {}", share, weight / total);
            }
        }
    }

    #[test]
    fn the_expected_weight_of_every_negative_is_one() {
        let settings = SoftmaxHyperparameters {
            negatives: 64,
            popularity_exponent: 0.5,
            uniform_share: 0.3,
            ..SoftmaxHyperparameters::default()
        };
        let positives = [vec![9, 0, 4], vec![1], vec![100, 1, 1, 16]];
        let masses: Vec<_> = positives.iter().map(|counts| sampling_mass(&settings, counts)).collect();
        let masses = VirtualWorkerSampler::new(&settings, &masses).unwrap();
        let samplers: Vec<_> = positives
            .iter()
            .zip(0..)
            .map(|(counts, virtual_worker)| NegativeSampler::new(&masses, virtual_worker, counts).unwrap())
            .collect();
        let mut sums = [[0.0f64; 4]; 3];
        let steps = 4000;
        for step in 0..steps {
            let counts = masses.sample_counts(1, step);
            assert_eq!(counts.iter().sum::<u32>(), 64);
            for (worker, sampler) in samplers.iter().enumerate() {
                for (item, weight) in sampler.sample(1, step, counts[worker]) {
                    sums[worker][item as usize] += f64::from(weight) / f64::from(steps);
                }
            }
        }
        // Each item's expected weight is 1, which makes a weighted sum over the sample an unbiased estimate of the sum
        // over all items.
        for (sums, positives) in sums.iter().zip(&positives) {
            assert!(sums[..positives.len()].iter().all(|sum| (sum - 1.0).abs() < 0.05), "{sums:?}");
        }
    }

    #[test]
    fn samplers_without_items_are_rejected() {
        assert!(VirtualWorkerSampler::new(&SoftmaxHyperparameters::default(), &[[0.0, 0.0]; 64]).is_err());
        let masses = VirtualWorkerSampler::new(&SoftmaxHyperparameters::default(), &[[2.0, 1.0]]).unwrap();
        assert!(NegativeSampler::new(&masses, 0, &[]).is_err());
    }
}
