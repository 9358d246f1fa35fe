//! The optimizer of item rows: row-wise Adagrad on the unit sphere.
//!
//! Each row has one number of state (Duchi, Hazan, Singer, JMLR 2011; row-wise as in DLRM). With g the component of the
//! gradient that is tangent to the sphere at y, the update is `s += |g|^2` and `y -= rate * g / sqrt(s)`, after which y
//! is normalized again. A row's first step therefore has the length `rate`, whatever the scale of the loss.
use super::{gradients::SparseGradients, normalize};
use crate::{ModelError, TrainingKernel, check_shape};

/// Item rows together with their optimizer state.
#[derive(Debug, Clone, PartialEq)]
pub struct AdagradTable {
    dim: usize,
    rows: Vec<f32>,
    squared_gradient_sums: Vec<f32>,
}

impl AdagradTable {
    /// Creates a table with fresh optimizer state from unit rows of `dim` values each.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the length of `rows` is not a multiple of `dim`.
    pub fn new(dim: usize, rows: Vec<f32>) -> Result<Self, ModelError> {
        let item_count = rows.len() / dim.max(1);
        check_shape("item rows", item_count * dim, rows.len())?;
        Ok(Self { dim, squared_gradient_sums: vec![0.0; item_count], rows })
    }

    /// Restores a table from the rows and optimizer state of a checkpoint.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] unless there is one sum for each row.
    pub fn from_parts(dim: usize, rows: Vec<f32>, squared_gradient_sums: Vec<f32>) -> Result<Self, ModelError> {
        check_shape("item rows", squared_gradient_sums.len() * dim, rows.len())?;
        Ok(Self { dim, rows, squared_gradient_sums })
    }

    /// Returns the rows, which are unit vectors.
    #[must_use]
    pub fn rows(&self) -> &[f32] {
        &self.rows
    }

    /// Returns, for each row, the sum of the squared norms of its gradients so far.
    #[must_use]
    pub fn squared_gradient_sums(&self) -> &[f32] {
        &self.squared_gradient_sums
    }

    /// Applies the summed gradients of one step. `rate` comes from
    /// [`super::SoftmaxHyperparameters::learning_rate_at_step`].
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the gradients have another dimension or refer to items outside the
    /// table.
    pub fn apply(&mut self, kernel: TrainingKernel, rate: f32, gradients: &SparseGradients) -> Result<(), ModelError> {
        let dim = self.dim;
        check_shape("gradients", gradients.items().len() * dim, gradients.rows().len())?;
        let required_rows = gradients.items().last().map_or(0, |item| *item as usize + 1);
        check_shape(
            "table that the gradients refer to",
            required_rows.min(self.squared_gradient_sums.len()),
            required_rows,
        )?;

        let mut tangent = vec![0.0; dim];
        for (item, gradient) in gradients.items().iter().zip(gradients.rows().chunks_exact(dim)) {
            let row = &mut self.rows[*item as usize * dim..][..dim];
            tangent.copy_from_slice(gradient);
            kernel.add_scaled(&mut tangent, -kernel.dot(gradient, row), row);
            let squared_norm = kernel.dot(&tangent, &tangent);
            let sum = &mut self.squared_gradient_sums[*item as usize];
            *sum += squared_norm;
            // Skip a gradient that is zero or whose square underflows, which could divide by 0.
            if squared_norm > 0.0 && sum.is_finite() {
                kernel.add_scaled(row, -rate / sum.sqrt(), &tangent);
                normalize(kernel, row);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_those_of_the_formula_and_rows_stay_unit_vectors() {
        let kernel = TrainingKernel::detect();
        let mut table = AdagradTable::new(2, vec![1.0, 0.0, 0.0, 1.0]).unwrap();
        let gradients = SparseGradients::from_parts(2, vec![1], vec![3.0, 7.0]).unwrap();
        table.apply(kernel, 0.5, &gradients).unwrap();
        // The gradient's component that is tangent to the sphere at (0, 1) is (3, 0), so the step is (-0.5, 0).
        let length = 1.25f32.sqrt();
        assert_eq!(table.rows()[..2], [1.0, 0.0], "a row without a gradient should not change");
        assert!((table.rows()[2] + 0.5 / length).abs() < 1e-6 && (table.rows()[3] - 1.0 / length).abs() < 1e-6);
        assert_eq!(table.squared_gradient_sums(), [0.0, 9.0]);
        table.apply(kernel, 0.5, &SparseGradients::from_parts(2, vec![0], vec![5.0, 0.0]).unwrap()).unwrap();
        assert_eq!(table.rows()[..2], [1.0, 0.0], "a gradient parallel to the row should not change it");
        assert!(table.apply(kernel, 0.5, &SparseGradients::from_parts(2, vec![2], vec![1.0, 0.0]).unwrap()).is_err());
        assert!(table.apply(kernel, 0.5, &SparseGradients::from_parts(1, vec![0], vec![1.0]).unwrap()).is_err());
    }
}
