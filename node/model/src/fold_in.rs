//! Fold-in: computes a user's iALS vector at query time from the user's history and the model's item rows.
//!
//! The vector is the exact solution of the least-squares problem that a half pass solves approximately (see
//! [`crate::IalsHyperparameters`]). A new click therefore takes effect immediately, and no user vectors need to be
//! stored.
//!
//! Since `x = M^-1 sum_h c_h y_h`, a score decomposes exactly over the history items `h` (Hu, Koren, Volinsky 2008,
//! section 5): `x.y_i = sum_h c_h y_i^T M^-1 y_h`. These contributions explain a recommendation.
use crate::kernel::NormalEquations;
use crate::{IalsHyperparameters, ModelError, TrainingKernel, check_shape, gramian, kernel};

/// Solves users' vectors against the item Gramian of one model version.
#[derive(Debug, Clone)]
pub struct FoldInSolver {
    settings: IalsHyperparameters,
    kernel: TrainingKernel,
    scaled_gramian: Vec<f32>,
    item_count: u64,
}

impl FoldInSolver {
    /// Creates a solver from a model's packed item Gramian and its number of trained items.
    ///
    /// # Errors
    /// Fails if a setting is out of range, or if the Gramian has the wrong length or a value that is not finite.
    pub fn new(
        settings: IalsHyperparameters,
        kernel: TrainingKernel,
        item_gramian: &[f64],
        item_count: u64,
    ) -> Result<Self, ModelError> {
        settings.validate()?;
        let scaled_gramian = gramian::unpack_scaled(usize::from(settings.dim), item_gramian, settings.alpha0)?;
        Ok(Self { settings, kernel, scaled_gramian, item_count })
    }

    /// Solves a user's vector. An empty history gives the zero vector.
    ///
    /// `history` holds the row (`dim` values) and the confidence of each liked item, once per item. Its order affects
    /// rounding, so callers sort it by slot and id to get the same bytes on every node. `dislikes` holds the same for
    /// disliked items, each of which is treated as an observed preference of 0.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if a row does not have `dim` values, and [`ModelError::InvalidValue`] if a
    /// row is not finite or a confidence is not positive and finite.
    pub fn solve(&self, history: &[(&[f32], f32)], dislikes: &[(&[f32], f32)]) -> Result<FoldInSolution, ModelError> {
        let dim = usize::from(self.settings.dim);
        for (row, confidence) in history.iter().chain(dislikes) {
            check_shape("item row", dim, row.len())?;
            // Without an early exit, the test is vectorized.
            let is_row_finite = row.iter().fold(true, |is_finite, value| is_finite & value.is_finite());
            if !(confidence.is_finite() && *confidence > 0.0 && is_row_finite) {
                return Err(ModelError::InvalidValue {
                    reason: "a history has a row that is not finite, or a confidence that is not above 0",
                });
            }
        }

        let regularization = self.settings.row_regularization(history.len(), self.item_count as f64);
        let mut equations = NormalEquations::for_rows(dim, history.len());
        equations.reset(&self.scaled_gramian, 1.0, regularization);
        for (row, confidence) in dislikes {
            equations.observe_zero(row, *confidence);
        }
        self.kernel.solve_one(&mut equations, history);
        Ok(FoldInSolution { vector: equations.solution().to_vec(), equations, kernel: self.kernel })
    }
}

/// A user's vector, with the factored normal equations that are needed to explain its scores.
pub struct FoldInSolution {
    vector: Vec<f32>,
    equations: NormalEquations,
    kernel: TrainingKernel,
}

impl FoldInSolution {
    /// Returns the user's vector of `dim` values.
    #[must_use]
    pub fn vector(&self) -> &[f32] {
        &self.vector
    }

    /// Returns the contribution `c_h y_item^T M^-1 y_h` of each history entry to the score of `item`. The contributions
    /// sum to the score, up to rounding. `history` must be the one passed to [`FoldInSolver::solve`].
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if a row does not have `dim` values.
    pub fn contributions(&self, item: &[f32], history: &[(&[f32], f32)]) -> Result<Vec<f32>, ModelError> {
        let dim = self.vector.len();
        check_shape("item row", dim, item.len())?;
        let mut solved = vec![0.0; kernel::stride(dim)];
        solved[..dim].copy_from_slice(item);
        self.kernel.solve_factored(&self.equations, &mut solved);
        history
            .iter()
            .map(|(row, confidence)| {
                check_shape("item row", dim, row.len())?;
                Ok(confidence * self.kernel.dot(&solved[..dim], row))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AdjacencyMatrix,
        half_pass::{FactorTable, HalfPass},
    };
    use std::sync::atomic::AtomicBool;

    #[test]
    fn fold_in_equals_an_exact_half_pass_and_contributions_sum_to_the_score() {
        let settings = IalsHyperparameters { dim: 20, ..IalsHyperparameters::default() };
        let mut table = vec![0.0; 20 * 12];
        crate::init::fill_initial_row(1, "t", 15.0, &mut table);
        let kernel = TrainingKernel::detect();
        let gramian = gramian::compute_packed(kernel, 20, &table);
        let mut adjacency = AdjacencyMatrix::new();
        adjacency.push_row([(1, 1.0), (4, 2.0), (7, 1.0)]);
        let mut trained = vec![0.0; 20];
        let stop = AtomicBool::new(false);
        HalfPass::new(&settings, kernel, 1, &gramian, FactorTable::F32(&table), 12.0, &stop)
            .unwrap()
            .solve(&adjacency, &mut trained)
            .unwrap();

        let row = |i: usize| &table[i * 20..][..20];
        let history = [(row(1), 1.0), (row(4), 2.0), (row(7), 1.0)];
        let solution = FoldInSolver::new(settings, kernel, &gramian, 12).unwrap().solve(&history, &[]).unwrap();
        assert_eq!(solution.vector(), trained);
        let contributions = solution.contributions(row(5), &history).unwrap();
        let score = kernel.dot(solution.vector(), row(5));
        assert!((contributions.iter().sum::<f32>() - score).abs() < 1e-4, "{contributions:?} {score}");

        // A dislike pulls the item's score towards 0. The contributions still sum to the score.
        let solver = FoldInSolver::new(settings, kernel, &gramian, 12).unwrap();
        let disliking = solver.solve(&history, &[(row(5), 1.0)]).unwrap();
        let after = kernel.dot(disliking.vector(), row(5));
        assert!(after.abs() < score.abs(), "{after} {score}");
        let contributions = disliking.contributions(row(5), &history).unwrap();
        assert!((contributions.iter().sum::<f32>() - after).abs() < 1e-4, "{contributions:?} {after}");
    }

    #[test]
    fn an_empty_history_gives_zero_and_invalid_rows_are_rejected() {
        let settings = IalsHyperparameters { dim: 2, ..IalsHyperparameters::default() };
        let solver = FoldInSolver::new(settings, TrainingKernel::detect(), &[1.0, 0.0, 1.0], 3).unwrap();
        assert_eq!(solver.solve(&[], &[]).unwrap().vector(), [0.0, 0.0]);
        assert!(solver.solve(&[(&[1.0], 1.0)], &[]).is_err());
        assert!(solver.solve(&[(&[1.0, f32::NAN], 1.0)], &[]).is_err());
        assert!(solver.solve(&[], &[(&[1.0, 0.0], -1.0)]).is_err());
    }
}
