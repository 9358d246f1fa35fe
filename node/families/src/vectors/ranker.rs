//! Ranking by rows, to measure a model.

use super::{VectorAlgorithm, fold_in::UserEncoder};
use crate::part::{PartItem, VectorPart};
use docent_model::{full_ranking, parallel};
use docent_train::TrainError;
use docent_train::algorithm::{CandidateScorer, EvaluationRanker};
use docent_train::worker::{EvaluationInput, StoredModelParts};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Inner products of rows of `dim` values.
pub(crate) struct VectorRanker {
    pub(crate) dim: usize,
    pub(crate) users: UserRows,
    /// All items' rows, in their order.
    pub(crate) items: Vec<f32>,
}

/// Rows of this host's users.
pub(crate) enum UserRows {
    /// One after the other.
    All(Arc<Vec<f32>>),
    /// By number, those that are asked for.
    Subset(BTreeMap<usize, Vec<f32>>),
}

impl UserRows {
    /// A user's row of `dim` values.
    fn row(&self, dim: usize, user: usize) -> Result<&[f32], TrainError> {
        let row = match self {
            Self::All(rows) => rows.get(user * dim..(user + 1) * dim),
            Self::Subset(rows) => rows.get(&user).map(Vec::as_slice),
        };
        row.ok_or_else(|| TrainError::Internal("a user without a row".into()))
    }
}

impl EvaluationRanker for VectorRanker {
    fn top_items(
        &self,
        measure: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let rows = users.iter().map(|user| self.users.row(self.dim, *user)).collect::<Result<Vec<_>, _>>()?.concat();
        Ok(full_ranking::PackedItems::new(self.dim, &self.items)?.rank(
            measure.kernel,
            measure.threads,
            &rows,
            seen,
            n,
        )?)
    }

    fn scorer<'a>(&'a self, measure: &'a EvaluationInput) -> CandidateScorer<'a> {
        Box::new(|user, _, items| {
            Ok(full_ranking::scores(measure.kernel, self.dim, &self.items, self.users.row(self.dim, user)?, items)?)
        })
    }
}

/// Ranks by a published version of `family`.
pub(crate) fn load_published(
    family: &dyn VectorAlgorithm,
    stored: StoredModelParts,
    measure: &EvaluationInput,
) -> Result<(EvaluationInput, Arc<dyn EvaluationRanker>), TrainError> {
    let parts: Vec<VectorPart> =
        stored.parts.into_iter().map(|bytes| VectorPart::decode(&bytes)).collect::<Result<_, _>>()?;
    let (keys, positives) = PartItem::unzip(parts.iter().flat_map(|part| &part.items));
    let measure = measure.with_items(&keys, positives);
    let ranking = VectorRanker::from_parts(&family.load_parameters(&stored.global)?.encoder, parts, &measure)?;
    Ok((measure, Arc::new(ranking)))
}

impl VectorRanker {
    /// The rows of a version's parts, with the vectors of the users that are compared.
    pub(crate) fn from_parts(
        fold: &UserEncoder,
        parts: Vec<VectorPart>,
        measure: &EvaluationInput,
    ) -> Result<VectorRanker, TrainError> {
        let (dim, side) = (fold.dim(), &measure.users.side);
        let items: Vec<f32> = parts.into_iter().flat_map(|part| part.vectors).collect();
        let solve = |user: usize| {
            let (touched, confidences) = side.adjacency.row(user);
            let row = |(touched, confidence): (&u32, &f32)| {
                let at = measure.item_number(*touched)? as usize * dim;
                Some((items.get(at..at + dim)?, *confidence))
            };
            let history: Vec<(&[f32], f32)> = touched.iter().zip(confidences).filter_map(row).collect();
            Ok::<_, docent_model::ModelError>((user, fold.solve(&history, &[])?.vector().to_vec()))
        };
        let users = side.virtual_workers.iter().flat_map(|(_, range)| measure.compared_users(range.clone())).collect();
        let solved = parallel::map(measure.threads, users, solve).into_iter().collect::<Result<_, _>>()?;
        Ok(VectorRanker { dim, users: UserRows::Subset(solved), items })
    }
}
