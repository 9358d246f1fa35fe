//! Ranks items by inner product, for the offline evaluation of vector models.

use super::{VectorAlgorithm, fold_in::UserEncoder};
use crate::part::{PartItem, VectorPart};
use docent_model::{full_ranking, parallel};
use docent_train::TrainError;
use docent_train::algorithm::{EvaluationRanker, LocalRanker};
use docent_train::worker::{EvaluationInput, StoredModelParts};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Scores an item by the inner product of its row and the user's row, each of `dim` values.
pub(crate) struct VectorRanker {
    pub(crate) dim: usize,
    pub(crate) users: UserRows,
    /// The rows of all items, by item number.
    pub(crate) items: Vec<f32>,
}

/// The vectors of a worker's users.
pub(crate) enum UserRows {
    /// The rows of all users, concatenated.
    All(Arc<Vec<f32>>),
    /// The rows of the evaluated users only, by user index.
    Subset(BTreeMap<usize, Vec<f32>>),
}

impl UserRows {
    /// Returns a user's row of `dim` values.
    fn row(&self, dim: usize, user: usize) -> Result<&[f32], TrainError> {
        let row = match self {
            Self::All(rows) => rows.get(user * dim..(user + 1) * dim),
            Self::Subset(rows) => rows.get(&user).map(Vec::as_slice),
        };
        row.ok_or_else(|| TrainError::Internal("an evaluated user has no vector".into()))
    }
}

impl LocalRanker for VectorRanker {
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let rows = users.iter().map(|user| self.users.row(self.dim, *user)).collect::<Result<Vec<_>, _>>()?.concat();
        let items = full_ranking::PackedItems::new(self.dim, &self.items)?;
        Ok(items.rank(evaluation.kernel, evaluation.threads, &rows, seen, limit)?)
    }
}

/// Loads a published version of `algorithm` for the comparison with a new model.
pub(crate) fn load_published(
    algorithm: &dyn VectorAlgorithm,
    stored: StoredModelParts,
    evaluation: &EvaluationInput,
) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
    let parts: Vec<VectorPart> =
        stored.parts.into_iter().map(|bytes| VectorPart::decode(&bytes)).collect::<Result<_, _>>()?;
    let (keys, positives) = PartItem::unzip(parts.iter().flat_map(|part| &part.items));
    let evaluation = evaluation.with_items(&keys, positives);
    let ranker = VectorRanker::from_parts(&algorithm.load_parameters(&stored.global)?.encoder, parts, &evaluation)?;
    Ok((evaluation, Arc::new(ranker)))
}

impl VectorRanker {
    /// Concatenates the item rows of a version's parts, and folds in the users that are compared.
    pub(crate) fn from_parts(
        encoder: &UserEncoder,
        parts: Vec<VectorPart>,
        evaluation: &EvaluationInput,
    ) -> Result<VectorRanker, TrainError> {
        let dim = encoder.dim();
        let side = &evaluation.users.side;
        let items: Vec<f32> = parts.into_iter().flat_map(|part| part.vectors).collect();
        let users =
            side.virtual_workers.iter().flat_map(|(_, range)| evaluation.compared_users(range.clone())).collect();
        let solved = parallel::map(evaluation.threads, users, |user: usize| {
            let (referenced, confidences) = side.adjacency.row(user);
            let mut history = Vec::with_capacity(referenced.len());
            for (item, confidence) in referenced.iter().zip(confidences) {
                if let Some(number) = evaluation.item_number(*item)
                    && let Some(row) = items.chunks_exact(dim).nth(number as usize)
                {
                    history.push((row, *confidence));
                }
            }
            Ok::<_, docent_model::ModelError>((user, encoder.solve(&history, &[])?.vector().to_vec()))
        });
        let solved = solved.into_iter().collect::<Result<_, _>>()?;
        Ok(VectorRanker { dim, users: UserRows::Subset(solved), items })
    }
}
