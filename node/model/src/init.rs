//! Random initial rows for items.
//!
//! A row depends only on the seed and the item's id, so any worker can compute it, and adding or removing an item
//! changes no other row. The BLAKE3 hash of the id, keyed with the seed, seeds a xoshiro256++ generator. Each element
//! is the sum of four uniform 16-bit numbers (the Irwin-Hall approximation of a normal distribution). This avoids
//! logarithms and cosines, whose last bits differ between C libraries.
use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{Rng, SeedableRng},
};

/// Standard deviation of the sum of four uniform 16-bit integers: `sqrt(4 (2^32 - 1) / 12)`.
const SUM_DEVIATION: f64 = 37_837.226_6;
const SUM_MEAN: f64 = 4.0 * 65_535.0 / 2.0;

/// Fills `row` for the item `id` with random values of mean 0 and standard deviation `deviation / sqrt(row.len())`.
pub fn fill_initial_row(seed: u64, id: &str, deviation: f32, row: &mut [f32]) {
    let mut key = *b"........docent first item row v2";
    key[..8].copy_from_slice(&seed.to_le_bytes());
    let mut rng = Xoshiro256PlusPlus::from_seed(blake3::keyed_hash(&key, id.as_bytes()).into());
    let scale = f64::from(deviation) / (row.len().max(1) as f64).sqrt() / SUM_DEVIATION;
    for element in row {
        let bits = rng.next_u64();
        let sum: u64 = [0, 16, 32, 48].map(|shift| bits >> shift & 0xffff).iter().sum();
        *element = ((sum as f64 - SUM_MEAN) * scale) as f32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_depend_on_seed_and_id_only_and_have_the_deviation_asked_for() {
        let mut a = vec![0.0; 4096];
        let mut b = vec![0.0; 4096];
        fill_initial_row(7, "x", 0.1, &mut a);
        fill_initial_row(7, "x", 0.1, &mut b);
        assert_eq!(a, b);
        fill_initial_row(8, "x", 0.1, &mut b);
        assert_ne!(a, b);
        let variance = a.iter().map(|v| f64::from(*v).powi(2)).sum::<f64>();
        assert!((variance.sqrt() - 0.1).abs() < 0.005, "{variance}");
        assert!(a.iter().map(|v| f64::from(*v)).sum::<f64>().abs() / 64.0 < 0.01);
    }

    #[test]
    fn initial_rows_keep_their_bits() {
        let mut row = [0.0; 3];
        fill_initial_row(1, "42", 0.1, &mut row);
        assert_eq!(row.map(f32::to_bits), FROZEN, "{:?}", row.map(f32::to_bits));
    }

    const FROZEN: [u32; 3] = [995_026_535, 3_176_835_072, 1_009_339_597];
}
