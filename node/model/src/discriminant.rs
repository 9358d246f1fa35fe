//! A user's vector for item vectors of unknown origin: the linear discriminant between the history and the catalog.
//!
//! With the mean `m` and the covariance `C` of all items, and their average variance `v`, a history with the weighted
//! mean `h` gets the vector `(C / v + I)^-1 (h - m)` (Hariharan, Malik and Ramanan, *Discriminative decorrelation for
//! clustering and classification*, 2012). Centering removes what all text embeddings share, and the constant columns of
//! factor models. Decorrelating does what the Gramian does in the fold-in of ALS, and weights a bias column.
use crate::arithmetic::{add_scaled, dot};
use crate::kernel::{self, NormalEquations};
use crate::{ModelError, TrainingKernel, check_shape, gramian};
use serde::{Deserialize, Serialize};

/// The least `v`, relative to the mean squared norm. It exceeds the rounding error of `C`, so a solution always exists.
const MIN_RELATIVE_VARIANCE: f64 = 1e-5;

/// The sums from which the mean and the covariance of some rows follow.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RowMoments {
    pub count: u64,
    pub sum: Vec<f64>,
    /// Packed as in [`gramian`].
    pub gramian: Vec<f64>,
}

impl RowMoments {
    /// Sums `rows`, which holds `dim` values for each row.
    #[must_use]
    pub fn new(kernel: TrainingKernel, dim: usize, rows: &[f32]) -> Self {
        let mut sum = vec![0.0; dim];
        for row in rows.chunks_exact(dim) {
            sum.iter_mut().zip(row).for_each(|(sum, value)| *sum += f64::from(*value));
        }
        Self { count: (rows.len() / dim) as u64, sum, gramian: gramian::compute_packed(kernel, dim, rows) }
    }
}

impl crate::reduction_tree::TreeSum for RowMoments {
    fn add(&mut self, right: Self) {
        self.count += right.count;
        self.sum.add(right.sum);
        self.gramian.add(right.gramian);
    }
}

/// Computes users' vectors for one set of item vectors, in about `dim²` operations each.
pub struct LinearDiscriminant {
    kernel: TrainingKernel,
    mean: Vec<f32>,
    variances: Vec<f64>,
    /// The Cholesky factor of `C / v + I`.
    equations: NormalEquations,
}

impl std::fmt::Debug for LinearDiscriminant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinearDiscriminant").field("dim", &self.dim()).finish_non_exhaustive()
    }
}

impl LinearDiscriminant {
    /// Factors the covariance.
    ///
    /// # Errors
    /// Fails if there are no rows, or if the sums differ in their dimension or are not finite.
    pub fn new(kernel: TrainingKernel, moments: &RowMoments) -> Result<Self, ModelError> {
        let dim = moments.sum.len();
        check_shape("Gramian", gramian::packed_len(dim), moments.gramian.len())?;
        let count = moments.count as f64;
        let mean: Vec<f64> = moments.sum.iter().map(|sum| sum / count).collect();
        let mut covariance = Vec::with_capacity(moments.gramian.len());
        let mut variances = Vec::with_capacity(dim);
        for i in 0..dim {
            let diagonal = covariance.len();
            let products = moments.gramian[diagonal..].iter().zip(&mean[i..]);
            covariance.extend(products.map(|(product, other_mean)| product / count - mean[i] * other_mean));
            variances.push(covariance[diagonal].max(0.0));
        }

        let total_variance: f64 = variances.iter().sum();
        let squared_norm = total_variance + mean.iter().map(|value| value * value).sum::<f64>();
        let min_variance = (MIN_RELATIVE_VARIANCE * squared_norm).max(f32::MIN_POSITIVE.into());
        let average_variance = (total_variance / dim as f64).max(min_variance);
        covariance.iter_mut().for_each(|value| *value /= average_variance);

        let mut equations = NormalEquations::new(dim);
        equations.reset(&gramian::unpack_scaled(dim, &covariance, 1.0)?, 1.0, 1.0);
        kernel.solve_one(&mut equations, &[]);
        Ok(Self { kernel, mean: mean.into_iter().map(|value| value as f32).collect(), variances, equations })
    }

    #[must_use]
    pub fn dim(&self) -> usize {
        self.mean.len()
    }

    /// Returns the vector for the rows and positive confidences of liked items. It is zero for an empty history.
    #[must_use]
    pub fn user_vector(&self, history: &[(&[f32], f32)]) -> Vec<f32> {
        let mut centered = vec![0.0; self.dim()];
        for (row, weight) in normalized(history) {
            add_scaled(&mut centered, weight, row);
            add_scaled(&mut centered, -weight, &self.mean);
        }
        self.decorrelate(centered)
    }

    /// Returns the contribution of each history entry to the score of `item`. They sum to the score, up to rounding.
    #[must_use]
    pub fn contributions(&self, item: &[f32], history: &[(&[f32], f32)]) -> Vec<f32> {
        let item = self.decorrelate(item.to_vec());
        let mean_product = dot(&item, &self.mean);
        normalized(history).map(|(row, weight)| weight * (dot(&item, row) - mean_product)).collect()
    }

    /// Estimates the standard deviation of all items' scores for `query`, as if their columns were independent. It is 1
    /// if the scores do not vary.
    #[must_use]
    pub fn score_deviation(&self, query: &[f32]) -> f32 {
        let weights = query.iter().copied().map(f64::from);
        let variance: f64 = weights.zip(&self.variances).map(|(weight, variance)| weight * weight * variance).sum();
        let deviation = variance.sqrt() as f32;
        if deviation.is_normal() { deviation } else { 1.0 }
    }

    fn decorrelate(&self, mut vector: Vec<f32>) -> Vec<f32> {
        vector.resize(kernel::stride(self.dim()), 0.0);
        self.kernel.solve_factored(&self.equations, &mut vector);
        vector.truncate(self.dim());
        vector
    }
}

/// Scales the confidences so that they sum to 1.
fn normalized<'a>(history: &[(&'a [f32], f32)]) -> impl Iterator<Item = (&'a [f32], f32)> {
    let total: f32 = history.iter().map(|(_, confidence)| confidence).sum();
    history.iter().map(move |(row, confidence)| (*row, confidence / total))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discriminant(dim: usize, rows: &[f32]) -> LinearDiscriminant {
        let kernel = TrainingKernel::detect();
        LinearDiscriminant::new(kernel, &RowMoments::new(kernel, dim, rows)).unwrap()
    }

    #[test]
    fn a_vector_is_centered_and_decorrelated_and_contributions_sum_to_the_score() {
        // The first two columns are equal and the last is constant, so `v` is 2/3 and `C / v + I` scales by 4.
        let rows = [3.0, 3.0, 9.0, 1.0, 1.0, 9.0];
        let solver = discriminant(3, &rows);
        let history = [(&rows[..3], 3.0), (&rows[3..], 1.0)];
        let vector = solver.user_vector(&history);
        assert!(vector.iter().zip([0.125, 0.125, 0.0]).all(|(a, b)| (a - b).abs() < 1e-6), "{vector:?}");
        assert!((solver.contributions(&rows[..3], &history).iter().sum::<f32>() - 0.75).abs() < 1e-4);
    }

    #[test]
    fn identical_rows_of_any_size_give_finite_vectors() {
        for value in [0.0, 1e-30, 0.1, 1e15] {
            let solver = discriminant(33, &[value; 33 * 70]);
            let vector = solver.user_vector(&[(&[value; 33], 1.0)]);
            assert!(vector.iter().all(|value| value.is_finite()) && solver.score_deviation(&vector) > 0.0);
        }
    }
}
