//! Settings that follow the size of the data. Decision 0039 tells how the rules were found.

use docent_types::training::DatasetSize;

/// The weight of an unobserved pair, over the share of the pairs that are positives.
const UNOBSERVED: f64 = 15.0;
/// Range of a weight that was decided here: a few positives in a large catalogue still need some.
const UNOBSERVED_RANGE: [f64; 2] = [1e-5, 1.0];
/// Regularisation over the fourth power of the noise ([`noise`]).
const REGULARIZATION: f64 = 0.064;
/// Range of a regularisation that was decided here: the lower end is best for large data, beyond the upper one nothing is learned.
const REGULARIZATION_RANGE: [f64; 2] = [0.003, 0.06];

pub(super) fn unobserved_weight(size: DatasetSize) -> f64 {
    clamp_and_round(UNOBSERVED * density(size), UNOBSERVED_RANGE)
}

pub(super) fn regularization(size: DatasetSize) -> f64 {
    let noise = noise(size) * noise(size);
    clamp_and_round(REGULARIZATION * noise * noise, REGULARIZATION_RANGE)
}

/// The share of all pairs that are positives.
fn density(size: DatasetSize) -> f64 {
    size.positives as f64 / (size.users as f64 * size.items as f64).max(1.0)
}

/// The data's noise level, 0 for none: `1 / sqrt(positives per user) + 1 / sqrt(positives per item)`. The largest
/// singular value of a random matrix of this density grows with it, relative to that of the data.
fn noise(size: DatasetSize) -> f64 {
    let positives = size.positives.max(1) as f64;
    (size.users as f64 / positives).sqrt() + (size.items as f64 / positives).sqrt()
}

/// Three digits, so that people can read a setting and give it again.
fn clamp_and_round(value: f64, [low, high]: [f64; 2]) -> f64 {
    let value = value.clamp(low, high);
    format!("{value:.2e}").parse().unwrap_or(value)
}
