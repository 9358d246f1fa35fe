//! Ranks items by their neighbour weights, for the offline evaluation.

use docent_model::{AdjacencyMatrix, graph, parallel};
use docent_train::TrainError;
use docent_train::algorithm::LocalRanker;
use docent_train::worker::EvaluationInput;

/// Ranks with the full weight matrix, which has one row per source item.
pub(crate) struct NeighbourRanker(pub(crate) AdjacencyMatrix);

impl LocalRanker for NeighbourRanker {
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        _: &[usize],
        seen: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let mut lists = vec![Vec::new(); seen.len()];
        parallel::for_each(
            evaluation.threads,
            lists.iter_mut().zip(seen).collect(),
            || graph::GraphScorer::new(&self.0, evaluation.positives.len()),
            |scorer, (list, seen)| *list = scorer.top(seen, limit).into_iter().map(|(item, _)| item).collect(),
        );
        Ok(lists)
    }
}
