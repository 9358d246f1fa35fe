//! Derives the default iALS hyperparameters from the size of the dataset. The formulas were chosen on held-out training
//! data. They suit the blend, and iALS alone can need more regularization.

use docent_types::training::DatasetSize;

/// The default weight of an unobserved pair is this multiple of the matrix density.
const UNOBSERVED_WEIGHT_FACTOR: f64 = 15.0;
/// The range of the default weight. Even a very sparse matrix needs some weight on unobserved pairs.
const UNOBSERVED_RANGE: [f64; 2] = [1e-5, 1.0];
/// The default regularization is this multiple of the fourth power of [`noise`].
const REGULARIZATION_FACTOR: f64 = 0.064;
/// The range of the default regularization. The lower end is best for large datasets, and above the upper end the model
/// learns nothing.
const REGULARIZATION_RANGE: [f64; 2] = [0.003, 0.06];

pub(super) fn unobserved_weight(size: DatasetSize) -> f64 {
    clamp_and_round(UNOBSERVED_WEIGHT_FACTOR * density(size), UNOBSERVED_RANGE)
}

pub(super) fn regularization(size: DatasetSize) -> f64 {
    let noise_squared = noise(size) * noise(size);
    clamp_and_round(REGULARIZATION_FACTOR * noise_squared * noise_squared, REGULARIZATION_RANGE)
}

/// Returns the fraction of all user-item pairs that are positives.
fn density(size: DatasetSize) -> f64 {
    size.positives as f64 / (size.users as f64 * size.items as f64).max(1.0)
}

/// The data's noise level, 0 for none: `1 / sqrt(positives per user) + 1 / sqrt(positives per item)`. The largest
/// singular value of a random matrix of this density grows with it, relative to that of the data.
fn noise(size: DatasetSize) -> f64 {
    let positives = size.positives.max(1) as f64;
    (size.users as f64 / positives).sqrt() + (size.items as f64 / positives).sqrt()
}

/// Clamps a value and rounds it to three significant digits, so that users can read the setting and enter it again.
fn clamp_and_round(value: f64, [low, high]: [f64; 2]) -> f64 {
    let value = value.clamp(low, high);
    format!("{value:.2e}").parse().unwrap_or(value)
}
