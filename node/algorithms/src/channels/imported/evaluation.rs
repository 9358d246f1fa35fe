//! Ranks items by imported vectors for the offline evaluation, with users' vectors from their training histories.

use crate::channels::vectors::fold_in::UserEncoder;
use docent_index::{Bitmap, ExactSegment, IndexError, SegmentQuery, VectorSegment};
use docent_model::parallel;
use docent_train::TrainError;
use docent_train::algorithm::LocalRanker;
use docent_train::worker::EvaluationInput;

/// The number of users who share one scan of the vectors.
const USERS_PER_SCAN: usize = 32;

pub(super) struct ImportedVectorRanker {
    encoder: UserEncoder,
    /// A row for each item number.
    segment: ExactSegment,
    /// The items that have a vector. Others are never ranked.
    imported_items: Bitmap,
}

fn index_error(error: IndexError) -> TrainError {
    TrainError::Internal(format!("cannot evaluate the imported vectors: {error}"))
}

impl ImportedVectorRanker {
    /// Indexes `rows`, which has an entry for each item number.
    pub(super) fn new(encoder: UserEncoder, rows: Vec<Option<Vec<f32>>>) -> Result<Self, TrainError> {
        let numbers = (0..rows.len() as u32).filter(|number| rows[*number as usize].is_some());
        let imported_items = Bitmap::from_positions(rows.len(), numbers);
        let rows = rows.into_iter().map(|row| row.unwrap_or_else(|| vec![0.0; encoder.dim()]));
        let segment = ExactSegment::build(encoder.dim(), rows).map_err(index_error)?;
        Ok(Self { encoder, segment, imported_items })
    }

    /// Returns a user's vector and the items to rank. There are none if no liked item has a vector.
    fn user_query(&self, evaluation: &EvaluationInput, user: usize) -> Result<(Vec<f32>, Bitmap), TrainError> {
        let (liked, confidences) = evaluation.users.side.adjacency.row(user);
        let mut allowed = self.imported_items.clone();
        let mut history = Vec::new();
        for (item, confidence) in liked.iter().zip(confidences) {
            if let Some(number) = evaluation.item_number(*item)
                && self.imported_items.contains(number)
                && let Some(row) = self.segment.borrow_row(number)
            {
                allowed.clear(number);
                history.push((row, *confidence));
            }
        }
        if history.is_empty() {
            allowed = Bitmap::none(allowed.len());
        }
        Ok((self.encoder.solve(&history, &[])?.vector().to_vec(), allowed))
    }

    fn scan(&self, evaluation: &EvaluationInput, users: &[usize], limit: usize) -> Result<Vec<Vec<u32>>, TrainError> {
        let inputs = users.iter().map(|user| self.user_query(evaluation, *user)).collect::<Result<Vec<_>, _>>()?;
        let queries: Vec<_> =
            inputs.iter().map(|(query, allowed)| SegmentQuery { query, allowed, shared_subset: None }).collect();
        let lists = self.segment.search_batch(&queries, limit).map_err(index_error)?;
        Ok(lists.iter().map(|hits| hits.iter().map(|hit| hit.row_index).collect()).collect())
    }
}

impl LocalRanker for ImportedVectorRanker {
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        users: &[usize],
        _: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let batches = users.chunks(USERS_PER_SCAN).collect();
        let lists = parallel::map(evaluation.threads, batches, |users| self.scan(evaluation, users, limit));
        Ok(lists.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }
}
