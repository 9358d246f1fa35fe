//! Ranks items by their neighbour weights, for the offline evaluation.

use crate::part::{NeighbourPart, PartItem};
use docent_model::{AdjacencyMatrix, graph, parallel};
use docent_placement::hash::fingerprint;
use docent_train::TrainError;
use docent_train::algorithm::LocalRanker;
use docent_train::worker::EvaluationInput;
use std::collections::BTreeMap;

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

/// Decodes a published version's parts and passes them to [`neighbours_from_parts`].
pub(crate) fn load_published(
    parts: Vec<Vec<u8>>,
    evaluation: &EvaluationInput,
) -> Result<(EvaluationInput, AdjacencyMatrix), TrainError> {
    let parts = parts.into_iter().map(|bytes| NeighbourPart::decode(&bytes)).collect::<Result<_, _>>()?;
    Ok(neighbours_from_parts(parts, evaluation))
}

/// Rebuilds the weight matrix of a published version, with one row per source. Also returns a copy of `evaluation` that
/// uses the version's item numbering.
pub(crate) fn neighbours_from_parts(
    parts: Vec<NeighbourPart>,
    evaluation: &EvaluationInput,
) -> (EvaluationInput, AdjacencyMatrix) {
    let (keys, positives) = PartItem::unzip(parts.iter().flat_map(|part| &part.items));
    let numbers_by_fingerprint: BTreeMap<u64, u32> =
        (0..).zip(&keys).map(|(number, (_, id))| (fingerprint(id), number)).collect();

    let mut edges = Vec::new();
    let mut first_item = 0;
    for part in parts {
        for edge in &part.neighbours {
            if let Some(source) = numbers_by_fingerprint.get(&edge.source) {
                edges.push((*source, first_item + edge.target_index, edge.weight));
            }
        }
        first_item += part.items.len() as u32;
    }
    edges.sort_unstable_by_key(|(source, target, _)| (*source, *target));

    let mut by_source = AdjacencyMatrix::with_capacity(keys.len(), edges.len());
    for entries in edges.chunk_by(|a, b| a.0 == b.0) {
        while by_source.row_count() < entries[0].0 as usize {
            by_source.push_row([]);
        }
        by_source.push_row(entries.iter().map(|(_, target, weight)| (*target, *weight)));
    }
    (evaluation.with_items(&keys, positives), by_source)
}
