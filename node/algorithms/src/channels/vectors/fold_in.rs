//! Fold-in: computes a user's vector from a history under a published version. Used for serving, and by later jobs to
//! evaluate that version.
use docent_model::{FoldInSolver, ModelError, TrainingKernel, discriminant::LinearDiscriminant, softmax::user};
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::ScoreScale;
use std::sync::Arc;

/// Computes user vectors for one version of a vector model.
#[derive(Debug)]
pub(crate) struct UserEncoder {
    /// The length of an item row, including the bias if there is one.
    dim: usize,
    method: FoldInMethod,
}

#[derive(Debug)]
enum FoldInMethod {
    /// iALS: solves the user's ridge regression against the item rows.
    Ridge(FoldInSolver),
    /// Sampled softmax: normalizes the weighted sum of the rows.
    Sum(SumPooling),
    /// Imported vectors: centers and decorrelates the weighted mean of the rows.
    Discriminant(Arc<LinearDiscriminant>),
}

/// Derives a user's vector from a sum of rows.
#[derive(Debug, Clone)]
pub(crate) struct SumPooling {
    /// The number of values that are summed. If item rows end in a bias, it is excluded and the user vector ends in 1.
    dim: usize,
}

/// A user's vector, with the state that is needed to explain its scores.
pub(crate) enum EncodedUser {
    /// The ridge regression solution of iALS.
    Ridge(docent_model::fold_in::FoldInSolution),
    /// The pooled vector of sampled softmax.
    Sum(Vec<f32>, SumPooling),
    /// The vector for imported item vectors.
    Discriminant(Vec<f32>, Arc<LinearDiscriminant>),
}

impl UserEncoder {
    /// Creates the iALS encoder for rows of `dim` values.
    pub(crate) fn ridge(solver: FoldInSolver, dim: usize) -> Self {
        Self { dim, method: FoldInMethod::Ridge(solver) }
    }

    /// Creates an encoder that pools the first `dim` values of rows with `width` values.
    pub(crate) fn sum(dim: u16, width: usize) -> Self {
        Self { dim: width, method: FoldInMethod::Sum(SumPooling { dim: usize::from(dim) }) }
    }

    /// Creates the encoder for imported vectors.
    pub(crate) fn discriminant(solver: LinearDiscriminant) -> Self {
        Self { dim: solver.dim(), method: FoldInMethod::Discriminant(Arc::new(solver)) }
    }

    /// Returns the scale of a query's scores if the vectors are imported. Their scale is unknown, so one standard
    /// deviation counts as one unit of log odds. For BPR, whose scores are log odds, that is about right.
    pub(crate) fn score_scale(&self, query: &EncodedQuery) -> docent_types::Result<Option<ScoreScale>> {
        let FoldInMethod::Discriminant(solver) = &self.method else { return Ok(None) };
        let vector: Vec<f32> = query.decode()?;
        Ok(Some(ScoreScale::LogOdds { unit: solver.score_deviation(&vector) }))
    }

    /// Returns the standard deviation of a vector's scores if the items' vectors are imported, and otherwise 1.
    pub(crate) fn score_deviation(&self, vector: &[f32]) -> f32 {
        let FoldInMethod::Discriminant(solver) = &self.method else { return 1.0 };
        solver.score_deviation(vector)
    }

    /// Returns the length of an item row, which is also that of a user vector.
    #[must_use]
    pub(crate) fn dim(&self) -> usize {
        self.dim
    }

    /// Returns true if dislikes affect a user's vector.
    #[must_use]
    pub(crate) fn uses_dislikes(&self) -> bool {
        matches!(self.method, FoldInMethod::Ridge(_))
    }

    /// Returns true if the last value of an item row is a popularity bias.
    #[must_use]
    pub(crate) fn has_bias(&self) -> bool {
        matches!(&self.method, FoldInMethod::Sum(sum) if sum.dim < self.dim)
    }

    /// Computes a user's vector from the (row, confidence) pairs of liked and disliked items.
    ///
    /// Only iALS uses dislikes. Subtracting them from a pooled sum lowered the quality in every experiment.
    ///
    /// # Errors
    /// Fails if a row has the wrong length.
    pub(crate) fn solve(
        &self,
        history: &[(&[f32], f32)],
        disliked: &[(&[f32], f32)],
    ) -> Result<EncodedUser, ModelError> {
        match &self.method {
            FoldInMethod::Ridge(solver) => solver.solve(history, disliked).map(EncodedUser::Ridge),
            FoldInMethod::Sum(pooling) => {
                let mut vector = user::vector(TrainingKernel::detect(), pooling.dim, &pooling.strip_biases(history))?;
                vector.resize(self.dim, 1.0);
                Ok(EncodedUser::Sum(vector, pooling.clone()))
            }
            FoldInMethod::Discriminant(solver) => {
                Ok(EncodedUser::Discriminant(solver.user_vector(history), solver.clone()))
            }
        }
    }
}

impl SumPooling {
    /// Returns the history with the bias removed from each row.
    fn strip_biases<'a>(&self, history: &[(&'a [f32], f32)]) -> Vec<(&'a [f32], f32)> {
        history.iter().map(|(row, confidence)| (row.get(..self.dim).unwrap_or(row), *confidence)).collect()
    }
}

impl EncodedUser {
    /// Returns the user's vector.
    #[must_use]
    pub(crate) fn vector(&self) -> &[f32] {
        match self {
            EncodedUser::Ridge(solution) => solution.vector(),
            EncodedUser::Sum(vector, _) | EncodedUser::Discriminant(vector, _) => vector,
        }
    }

    /// Returns the contribution of each history entry to the score of `item`. `history` must be the one that was folded
    /// in.
    ///
    /// # Errors
    /// Fails if a row has the wrong length.
    pub(crate) fn contributions(&self, item: &[f32], history: &[(&[f32], f32)]) -> Result<Vec<f32>, ModelError> {
        match self {
            EncodedUser::Ridge(solution) => solution.contributions(item, history),
            EncodedUser::Discriminant(_, solver) => Ok(solver.contributions(item, history)),
            EncodedUser::Sum(_, pooling) => {
                let item = item.get(..pooling.dim).unwrap_or(item);
                user::contributions(TrainingKernel::detect(), item, &pooling.strip_biases(history))
            }
        }
    }
}
