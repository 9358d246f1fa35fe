//! Percentiles and size of a sample.

use std::fmt;

/// A sorted sample of values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Percentiles {
    sorted: Vec<f64>,
}

impl Percentiles {
    /// Creates a sample from values in any order.
    pub fn new(values: impl IntoIterator<Item = f64>) -> Percentiles {
        let mut sorted: Vec<f64> = values.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        Percentiles { sorted }
    }

    /// Returns the given quantile (0 to 1) by the nearest-rank method, or NaN if the sample is empty.
    pub fn quantile(&self, fraction: f64) -> f64 {
        let rank = (fraction * self.sorted.len() as f64).ceil() as usize;
        self.sorted.get(rank.saturating_sub(1).min(self.sorted.len().saturating_sub(1))).copied().unwrap_or(f64::NAN)
    }

    pub fn p50(&self) -> f64 {
        self.quantile(0.5)
    }

    /// Returns the arithmetic mean, or NaN if the sample is empty.
    pub fn mean(&self) -> f64 {
        self.sorted.iter().sum::<f64>() / self.sorted.len() as f64
    }

    pub fn count(&self) -> usize {
        self.sorted.len()
    }
}

impl fmt::Display for Percentiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let p50 = self.p50();
        let p99 = self.quantile(0.99);
        let max = self.quantile(1.0);
        write!(f, "p50 {p50:>6.3}  p99 {p99:>6.3}  max {max:>6.3}  mean {:>6.3}  (n {})", self.mean(), self.count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let percentiles = Percentiles::new((1..=200).rev().map(f64::from));
        assert_eq!(
            (percentiles.p50(), percentiles.quantile(0.99), percentiles.quantile(1.0), percentiles.mean()),
            (100.0, 198.0, 200.0, 100.5)
        );
        assert_eq!(Percentiles::new([7.0]).quantile(0.0), 7.0);
        assert!(Percentiles::default().p50().is_nan());
    }
}
