//! Fold-in: computes a user's vector from a history under a published version. Used for serving, and by later jobs to
//! evaluate that version.
use docent_model::{
    FoldInSolver, ModelError, TrainingKernel,
    tower::{Mlp, user},
};
use std::sync::Arc;

/// The fold-in parameters of a version with vectors.
#[derive(Debug)]
pub(crate) struct UserEncoder {
    /// Values of a row.
    dim: usize,
    method: FoldInMethod,
}

#[derive(Debug)]
enum FoldInMethod {
    /// It solves the user's row of iALS.
    Ridge(FoldInSolver),
    /// It is the direction of the rows' sum, or what a user tower makes of that.
    Sum(SumPooling),
}

/// Derives a user's vector from a sum of rows.
#[derive(Debug, Clone)]
pub(crate) struct SumPooling {
    tower: Option<Arc<Mlp>>,
    /// Values that are summed: all of a row, or all but the last, the item's bias, for which a user has a 1.
    dim: usize,
}

/// A user's vector, and what it was made of.
pub(crate) enum EncodedUser {
    /// The ridge regression solution of iALS.
    Ridge(docent_model::fold_in::FoldInSolution),
    /// Of sampled softmax and two towers.
    Sum(Vec<f32>, SumPooling),
}

impl UserEncoder {
    /// Solves a user's row of `dim` values.
    pub(crate) fn ridge(fold: FoldInSolver, dim: usize) -> Self {
        Self { dim, method: FoldInMethod::Ridge(fold) }
    }

    /// Sums the first `dim` values of rows of `width`.
    pub(crate) fn sum(tower: Option<Mlp>, dim: u16, width: usize) -> Self {
        Self { dim: width, method: FoldInMethod::Sum(SumPooling { tower: tower.map(Arc::new), dim: usize::from(dim) }) }
    }

    /// Values of a row, and of a user's vector.
    #[must_use]
    pub(crate) fn dim(&self) -> usize {
        self.dim
    }

    /// Whether dislikes change a user's vector.
    #[must_use]
    pub(crate) fn uses_dislikes(&self) -> bool {
        matches!(self.method, FoldInMethod::Ridge(_))
    }

    /// Whether the last value of a row is the item's bias.
    #[must_use]
    pub(crate) fn has_bias(&self) -> bool {
        matches!(&self.method, FoldInMethod::Sum(sum) if sum.dim < self.dim)
    }

    /// A user's vector from rows and confidences of what the user likes, and of what the user dislikes. Those say something to iALS alone: taken from a
    /// sum, they made lists worse wherever that was measured.
    ///
    /// # Errors
    /// Any of the model's for rows that do not fit.
    pub(crate) fn solve(
        &self,
        history: &[(&[f32], f32)],
        disliked: &[(&[f32], f32)],
    ) -> Result<EncodedUser, ModelError> {
        match &self.method {
            FoldInMethod::Ridge(fold) => fold.solve(history, disliked).map(EncodedUser::Ridge),
            FoldInMethod::Sum(sum) => {
                let mut vector =
                    user::vector(TrainingKernel::detect(), sum.tower.as_deref(), sum.dim, &sum.strip_biases(history))?;
                vector.resize(self.dim, 1.0);
                Ok(EncodedUser::Sum(vector, sum.clone()))
            }
        }
    }
}

impl SumPooling {
    /// A history without the items' biases.
    fn strip_biases<'a>(&self, history: &[(&'a [f32], f32)]) -> Vec<(&'a [f32], f32)> {
        history.iter().map(|(row, confidence)| (row.get(..self.dim).unwrap_or(row), *confidence)).collect()
    }
}

impl EncodedUser {
    /// The user's vector.
    #[must_use]
    pub(crate) fn vector(&self) -> &[f32] {
        match self {
            EncodedUser::Ridge(folded) => folded.vector(),
            EncodedUser::Sum(vector, _) => vector,
        }
    }

    /// The contribution of each history entry to the score of `item`. `history` must be the one that was folded in.
    ///
    /// # Errors
    /// Any of the model's for rows that do not fit.
    pub(crate) fn contributions(&self, item: &[f32], history: &[(&[f32], f32)]) -> Result<Vec<f32>, ModelError> {
        match self {
            EncodedUser::Ridge(folded) => folded.contributions(item, history),
            EncodedUser::Sum(_, sum) => {
                let item = item.get(..sum.dim).unwrap_or(item);
                user::contributions(TrainingKernel::detect(), sum.tower.as_deref(), item, &sum.strip_biases(history))
            }
        }
    }
}
