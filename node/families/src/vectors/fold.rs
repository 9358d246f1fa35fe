//! Fold-in: computes a user's vector from a history under a published version. Used for serving, and by later jobs to
//! evaluate that version.
use docent_model::{
    Error, FoldIn, Kernel,
    tower::{Mlp, user},
};
use std::sync::Arc;

/// The fold-in parameters of a version with vectors.
#[derive(Debug)]
pub(crate) struct Fold {
    /// Values of a row.
    dim: usize,
    way: Way,
}

#[derive(Debug)]
enum Way {
    /// It solves the user's row of iALS.
    Ridge(FoldIn),
    /// It is the direction of the rows' sum, or what a user tower makes of that.
    Sum(Sum),
}

/// Derives a user's vector from a sum of rows.
#[derive(Debug, Clone)]
pub(crate) struct Sum {
    tower: Option<Arc<Mlp>>,
    /// Values that are summed: all of a row, or all but the last, the item's bias, for which a user has a 1.
    dim: usize,
}

/// A user's vector, and what it was made of.
pub(crate) enum Folded {
    /// The ridge regression solution of iALS.
    Ridge(docent_model::fold_in::Folded),
    /// Of sampled softmax and two towers.
    Sum(Vec<f32>, Sum),
}

impl Fold {
    /// Solves a user's row of `dim` values.
    pub(crate) fn ridge(fold: FoldIn, dim: usize) -> Self {
        Self { dim, way: Way::Ridge(fold) }
    }

    /// Sums the first `dim` values of rows of `width`.
    pub(crate) fn sum(tower: Option<Mlp>, dim: u16, width: usize) -> Self {
        Self { dim: width, way: Way::Sum(Sum { tower: tower.map(Arc::new), dim: usize::from(dim) }) }
    }

    /// Values of a row, and of a user's vector.
    #[must_use]
    pub(crate) fn dim(&self) -> usize {
        self.dim
    }

    /// Whether dislikes change a user's vector.
    #[must_use]
    pub(crate) fn heeds_dislikes(&self) -> bool {
        matches!(self.way, Way::Ridge(_))
    }

    /// Whether the last value of a row is the item's bias.
    #[must_use]
    pub(crate) fn has_bias(&self) -> bool {
        matches!(&self.way, Way::Sum(sum) if sum.dim < self.dim)
    }

    /// A user's vector from rows and confidences of what the user likes, and of what the user dislikes. Those say something to iALS alone: taken from a
    /// sum, they made lists worse wherever that was measured.
    ///
    /// # Errors
    /// Any of the model's for rows that do not fit.
    pub(crate) fn solve(&self, history: &[(&[f32], f32)], disliked: &[(&[f32], f32)]) -> Result<Folded, Error> {
        match &self.way {
            Way::Ridge(fold) => fold.solve(history, disliked).map(Folded::Ridge),
            Way::Sum(sum) => {
                let mut vector = user::vector(Kernel::detect(), sum.tower.as_deref(), sum.dim, &sum.summed(history))?;
                vector.resize(self.dim, 1.0);
                Ok(Folded::Sum(vector, sum.clone()))
            }
        }
    }
}

impl Sum {
    /// A history without the items' biases.
    fn summed<'a>(&self, history: &[(&'a [f32], f32)]) -> Vec<(&'a [f32], f32)> {
        history.iter().map(|(row, confidence)| (row.get(..self.dim).unwrap_or(row), *confidence)).collect()
    }
}

impl Folded {
    /// The user's vector.
    #[must_use]
    pub(crate) fn vector(&self) -> &[f32] {
        match self {
            Folded::Ridge(folded) => folded.vector(),
            Folded::Sum(vector, _) => vector,
        }
    }

    /// The contribution of each history entry to the score of `item`. `history` must be the one that was folded in.
    ///
    /// # Errors
    /// Any of the model's for rows that do not fit.
    pub(crate) fn contributions(&self, item: &[f32], history: &[(&[f32], f32)]) -> Result<Vec<f32>, Error> {
        match self {
            Folded::Ridge(folded) => folded.contributions(item, history),
            Folded::Sum(_, sum) => {
                let item = item.get(..sum.dim).unwrap_or(item);
                user::contributions(Kernel::detect(), sum.tower.as_deref(), item, &sum.summed(history))
            }
        }
    }
}
