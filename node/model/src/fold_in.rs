//! One user's vector at read time, from history and the version's item rows alone.
//!
//! It is the optimum that the user's row of the next half pass moves towards (see [`crate::IalsHyperparameters`]), solved exactly, so a click counts
//! at once and a trained user needs no stored vector. Since `x = M^-1 sum_h c_h y_h`, a score splits over the history exactly (Hu, Koren, Volinsky
//! 2008, section 5): `x.y_i = sum_h c_h y_i^T M^-1 y_h`. Those terms are the reasons.
use crate::kernel::NormalEquations;
use crate::{IalsHyperparameters, ModelError, TrainingKernel, check_shape, gramian, kernel};

/// The fixed side of a version: its Gramian and settings.
#[derive(Debug, Clone)]
pub struct FoldInSolver {
    settings: IalsHyperparameters,
    kernel: TrainingKernel,
    scaled_gramian: Vec<f32>,
    item_count: u64,
}

impl FoldInSolver {
    /// Takes a version's item Gramian (packed) and number of trained items.
    ///
    /// # Errors
    /// [`ModelError::InvalidSetting`], [`ModelError::ShapeMismatch`], [`ModelError::InvalidValue`].
    pub fn new(
        settings: IalsHyperparameters,
        kernel: TrainingKernel,
        item_gramian: &[f64],
        items_total: u64,
    ) -> Result<Self, ModelError> {
        settings.validate()?;
        let base = gramian::unpack_scaled(usize::from(settings.dim), item_gramian, settings.alpha0)?;
        Ok(Self { settings, kernel, scaled_gramian: base, item_count: items_total })
    }

    /// Solves a user's vector. `history`: row (`dim` values) and confidence of each positive, one entry per item, in an order
    /// that is the same everywhere (by slot and id), for the same bytes. An empty history gives the zero vector.
    /// `zeros`: the same of items that the user dislikes. Each is an observed 0, as everything else is a presumed one.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] and [`ModelError::InvalidValue`] for rows and confidences that are not usable.
    pub fn solve(&self, history: &[(&[f32], f32)], zeros: &[(&[f32], f32)]) -> Result<FoldInSolution, ModelError> {
        let dim = usize::from(self.settings.dim);
        for (row, confidence) in history.iter().chain(zeros) {
            check_shape("item row", dim, row.len())?;
            if !(confidence.is_finite() && *confidence > 0.0) || row.iter().any(|value| !value.is_finite()) {
                return Err(ModelError::InvalidValue { subject: "history" });
            }
        }
        let mut normal = NormalEquations::new(dim);
        normal.reset(
            (&self.scaled_gramian, 1.0),
            self.settings.row_regularization(history.len(), self.item_count as f64),
        );
        zeros.iter().for_each(|(row, confidence)| normal.observe_zero(row, *confidence));
        self.kernel.solve_one(&mut normal, history);
        Ok(FoldInSolution { vector: normal.solution().to_vec(), equations: normal, kernel: self.kernel })
    }
}

/// A solved user.
pub struct FoldInSolution {
    vector: Vec<f32>,
    equations: NormalEquations,
    kernel: TrainingKernel,
}

impl FoldInSolution {
    /// The user's vector, `dim` values.
    #[must_use]
    pub fn vector(&self) -> &[f32] {
        &self.vector
    }

    /// The contribution of each entry of `history` (as passed to [`FoldInSolver::solve`]) to the score of `item`: `c_h
    /// y_item^T M^-1 y_h`. They sum to the score, up to rounding.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`] when a row has not `dim` values.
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
    fn a_user_gets_the_exact_row_of_half_a_pass_and_reasons_sum_to_the_score() {
        let settings = IalsHyperparameters { dim: 20, ..IalsHyperparameters::default() };
        let mut table = vec![0.0; 20 * 12];
        crate::init::fill_initial_row(1, "t", 15.0, &mut table);
        let kernel = TrainingKernel::detect();
        let gramian = gramian::compute_packed(kernel, 20, &table);
        let mut adjacency = AdjacencyMatrix::new();
        adjacency.push_row([(1, 1.0), (4, 2.0), (7, 1.0)]);
        let (mut trained, stop) = (vec![0.0; 20], AtomicBool::new(false));
        HalfPass::new(&settings, kernel, 1, &gramian, FactorTable::F32(&table), 12.0, &stop)
            .unwrap()
            .solve(&adjacency, &mut trained)
            .unwrap();

        let row = |i: usize| &table[i * 20..][..20];
        let history = [(row(1), 1.0), (row(4), 2.0), (row(7), 1.0)];
        let folded = FoldInSolver::new(settings, kernel, &gramian, 12).unwrap().solve(&history, &[]).unwrap();
        assert_eq!(folded.vector(), trained);
        let reasons = folded.contributions(row(5), &history).unwrap();
        let score = kernel.dot(folded.vector(), row(5));
        assert!((reasons.iter().sum::<f32>() - score).abs() < 1e-4, "{reasons:?} {score}");

        // A dislike takes a score towards 0, and what is like the item with it; reasons sum to the score as before.
        let fold = FoldInSolver::new(settings, kernel, &gramian, 12).unwrap();
        let disliking = fold.solve(&history, &[(row(5), 1.0)]).unwrap();
        let after = kernel.dot(disliking.vector(), row(5));
        assert!(after.abs() < score.abs(), "{after} {score}");
        let reasons = disliking.contributions(row(5), &history).unwrap();
        assert!((reasons.iter().sum::<f32>() - after).abs() < 1e-4, "{reasons:?} {after}");
    }

    #[test]
    fn an_empty_history_gives_zero_and_bad_rows_are_refused() {
        let settings = IalsHyperparameters { dim: 2, ..IalsHyperparameters::default() };
        let fold = FoldInSolver::new(settings, TrainingKernel::detect(), &[1.0, 0.0, 1.0], 3).unwrap();
        assert_eq!(fold.solve(&[], &[]).unwrap().vector(), [0.0, 0.0]);
        assert!(fold.solve(&[(&[1.0], 1.0)], &[]).is_err());
        assert!(fold.solve(&[(&[1.0, f32::NAN], 1.0)], &[]).is_err());
        assert!(fold.solve(&[], &[(&[1.0, 0.0], -1.0)]).is_err());
    }
}
