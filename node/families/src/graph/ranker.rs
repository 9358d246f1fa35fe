//! Ranking by neighbours, to measure a model.

use crate::part::{NeighbourPart, PartItem};
use docent_model::{AdjacencyMatrix, graph, parallel};
use docent_placement::hash::fingerprint;
use docent_train::TrainError;
use docent_train::algorithm::{CandidateScorer, EvaluationRanker};
use docent_train::worker::EvaluationInput;
use std::collections::BTreeMap;

/// The neighbours of all items, a row for each source.
pub(crate) struct NeighbourRanker(pub(crate) AdjacencyMatrix);

impl EvaluationRanker for NeighbourRanker {
    fn top_items(
        &self,
        measure: &EvaluationInput,
        _: &[usize],
        seen: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let mut lists = vec![Vec::new(); seen.len()];
        parallel::for_each(
            measure.threads,
            lists.iter_mut().zip(seen).collect(),
            || graph::GraphScorer::new(&self.0, measure.positives.len()),
            |scorer, (list, seen)| *list = scorer.top(seen, n).into_iter().map(|(item, _)| item).collect(),
        );
        Ok(lists)
    }

    fn scorer<'a>(&'a self, measure: &'a EvaluationInput) -> CandidateScorer<'a> {
        let mut scorer = graph::GraphScorer::new(&self.0, measure.positives.len());
        Box::new(move |_, seen, items| Ok(scorer.scores(seen, items)))
    }
}

/// Decodes a published version's parts for [`of_parts`].
pub(crate) fn load_published(
    parts: Vec<Vec<u8>>,
    measure: &EvaluationInput,
) -> Result<(EvaluationInput, AdjacencyMatrix), TrainError> {
    let parts = parts.into_iter().map(|bytes| NeighbourPart::decode(&bytes)).collect::<Result<_, _>>()?;
    Ok(neighbours_from_parts(parts, measure))
}

/// A measure over a version's items, and their neighbours by source.
pub(crate) fn neighbours_from_parts(
    parts: Vec<NeighbourPart>,
    measure: &EvaluationInput,
) -> (EvaluationInput, AdjacencyMatrix) {
    let (keys, positives) = PartItem::unzip(parts.iter().flat_map(|part| &part.items));
    let numbers: BTreeMap<u64, u32> = (0..).zip(&keys).map(|(at, (_, id))| (fingerprint(id), at)).collect();
    let (mut known, mut first) = (Vec::new(), 0);
    for part in parts {
        known.extend(
            part.neighbours
                .iter()
                .filter_map(|of| Some((*numbers.get(&of.source)?, first + of.target_index, of.weight))),
        );
        first += part.items.len() as u32;
    }
    known.sort_unstable_by_key(|(source, target, _)| (*source, *target));
    let mut by_source = AdjacencyMatrix::with_capacity(keys.len(), known.len());
    for entries in known.chunk_by(|a, b| a.0 == b.0) {
        while by_source.row_count() < entries[0].0 as usize {
            by_source.push_row([]);
        }
        by_source.push_row(entries.iter().map(|(_, target, weight)| (*target, *weight)));
    }
    (measure.with_items(&keys, positives), by_source)
}
