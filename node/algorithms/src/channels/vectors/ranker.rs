//! Ranks items by inner product, for the offline evaluation of vector models.

use docent_model::full_ranking;
use docent_train::TrainError;
use docent_train::algorithm::LocalRanker;
use docent_train::worker::EvaluationInput;
use std::sync::Arc;

/// Scores an item by the inner product of its row and the user's row, each of `dim` values.
pub(crate) struct VectorRanker {
    pub(crate) dim: usize,
    /// The rows of all of the worker's users, concatenated.
    pub(crate) users: Arc<Vec<f32>>,
    /// The rows of all items, by item number.
    pub(crate) items: Vec<f32>,
}

impl LocalRanker for VectorRanker {
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let mut rows = Vec::with_capacity(users.len() * self.dim);
        for user in users {
            let row = self.users.get(user * self.dim..(user + 1) * self.dim);
            rows.extend(row.ok_or_else(|| TrainError::Internal("an evaluated user has no vector".into()))?);
        }
        let items = full_ranking::PackedItems::new(self.dim, &self.items)?;
        Ok(items.rank(evaluation.kernel, evaluation.threads, &rows, seen, limit)?)
    }
}
