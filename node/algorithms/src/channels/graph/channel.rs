//! The graph filter as a channel of a composite model.

use super::{GraphAlgorithm, build_worker};
use crate::channels::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, ChannelTrainer,
    CompositeQuery, Continuation, EarlierParts, SHORT_TERM,
};
use crate::items::IndexedItems;
use crate::part::EncodedNeighbours;
use bytes::Bytes;
use docent_index::{NeighbourEdge, PostingLists, ReadPostings, SparseScores};
use docent_model::graph::is_single_user;
use docent_train::algorithm::{TrainableAlgorithm, WorkerTrainer};
use docent_train::worker::TrainingSession;
use docent_train::{TrainError, VIRTUAL_WORKERS};
use docent_types::Result;
use docent_types::scratch::ScratchAccess;
use docent_types::training::AlgorithmSettings;
use std::sync::Arc;

/// Proposes the items that most often occur together with the items of the history.
pub struct GraphChannel;

impl Channel for GraphChannel {
    fn name(&self) -> &'static str {
        "graph"
    }

    fn trainer(&self) -> Option<&dyn ChannelTrainer> {
        Some(self)
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        Ok(Box::new(GraphIndex(merge_neighbour_parts(input)?)))
    }
}

impl ChannelTrainer for GraphChannel {
    fn algorithm(&self, _: &AlgorithmSettings) -> Result<&'static dyn TrainableAlgorithm> {
        Ok(&GraphAlgorithm)
    }

    fn can_continue(&self, _: &AlgorithmSettings, continuation: Continuation) -> bool {
        continuation == Continuation::Incremental
    }

    fn continued_worker_trainer(
        &self,
        session: Arc<TrainingSession>,
        _: Continuation,
        parent: Arc<dyn EarlierParts>,
    ) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        build_worker(session, Some(parent))
    }
}

/// Merges the edges of some neighbour parts into one list per source. The parts are read in place, because their edges
/// are most of a model's bytes. For the same reason, the lists of a large model go straight to a scratch file.
pub(crate) fn merge_neighbour_parts(input: &ChannelInput<'_>) -> Result<PostingLists> {
    let parts = input.parts;
    let mut runs = Vec::with_capacity(parts.len());
    let mut edge_count = 0;
    for part in parts {
        let neighbours = EncodedNeighbours::parse(part.bytes)?;
        part.check_items(&neighbours.items)?;
        edge_count += neighbours.edge_count();
        runs.push(neighbours.into_edges().filter_map(|edge| {
            let target = part.item_number(edge.target_index)?;
            Some(NeighbourEdge { source: edge.source, target, weight: edge.weight })
        }));
    }
    // Any item of the catalog can be a source.
    let item_count: usize = parts.iter().map(|part| part.items.len()).sum();
    let catalog_item_count = item_count * usize::from(VIRTUAL_WORKERS) / parts.len().max(1);
    let spilled =
        PostingLists::spill_sorted_runs(runs.clone(), edge_count, catalog_item_count, |size_bytes, chunks| {
            let catalog_bytes = size_bytes * u64::from(VIRTUAL_WORKERS) / parts.len().max(1) as u64;
            let access = ScratchAccess::Random { catalog_bytes };
            let file = input.scratch?.store(access, size_bytes, &mut chunks.map(Bytes::from))?;
            let read: ReadPostings = Box::new(move |buffer, offset| file.read_exact_at(buffer, offset));
            Some(read)
        });
    Ok(spilled.unwrap_or_else(|| PostingLists::from_sorted_runs(runs, edge_count)))
}

/// Scores the targets of `sources` by the edges that rest on several users.
pub(crate) fn score_shared_pairs(lists: &PostingLists, sources: &[(u64, f32)], items: &IndexedItems) -> SparseScores {
    // The number of likes also covers a model whose edges have no marks.
    let has_one_user =
        |source| items.number_by_fingerprint(source).is_some_and(|number| items.entry(number).positives < 2);
    let shared = Vec::from_iter(sources.iter().copied().filter(|(source, _)| !has_one_user(*source)));
    lists.score_selected_edges(&shared, |weight| !is_single_user(weight))
}

#[derive(Debug)]
struct GraphIndex(PostingLists);

impl GraphIndex {
    fn score(&self, query: &CompositeQuery, items: &IndexedItems, targets: Option<&[u32]>) -> GraphSearch {
        let sources = query.history.sources();
        let weights = query.history_weights.iter().copied().chain(std::iter::repeat(1.0));
        let liked: Vec<(u64, f32)> = sources.liked.iter().copied().zip(weights).collect();
        let [mut history, recent] = self.0.score_each([&liked, &query.recent[SHORT_TERM]], targets);
        self.0.subtract_dislikes(&mut history, sources.disliked, query.dislike_factor());
        let shared = query.is_public.then(|| score_shared_pairs(&self.0, &liked, items));
        GraphSearch { history, recent, shared }
    }
}

impl ChannelIndex for GraphIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(self.score(query, items, None))
    }

    fn search_among<'a>(
        &'a self,
        query: &'a CompositeQuery,
        items: &'a IndexedItems,
        numbers: &[u32],
    ) -> Box<dyn ChannelSearch + 'a> {
        Box::new(self.score(query, items, Some(numbers)))
    }

    fn edge_weights(&self, number: u32, sources: &[u64]) -> Option<Vec<f32>> {
        Some(self.0.weights(number, sources))
    }
}

/// The scores of the items that the history points to.
struct GraphSearch {
    history: SparseScores,
    /// The scores from the last few likes alone.
    recent: SparseScores,
    /// For a public list, the scores from the edges that rest on several users.
    shared: Option<SparseScores>,
}

impl ChannelSearch for GraphSearch {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        Ok(vec![request.top_candidates(2 * request.depth, &self.history)])
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        scores.graph = self.history.get(number);
        scores.recent_graph = self.recent.get(number);
        scores.has_shared_pair = self.shared.as_ref().is_some_and(|shared| shared.get(number) > 0.0);
    }
}
