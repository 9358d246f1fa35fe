//! Transitions as a channel of a composite model.

use super::{TransitionsAlgorithm, TransitionsOptions, build_worker};
use crate::channels::graph::merge_neighbour_parts;
use crate::channels::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, ChannelTrainer,
    CompositeQuery, Continuation, EarlierParts,
};
use crate::items::IndexedItems;
use docent_index::{PostingLists, SparseScores};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::TrainingSession;
use docent_types::Result;
use docent_types::training::{AlgorithmRegistry, AlgorithmSettings, AlgorithmSpec, RawSettings};
use std::sync::Arc;

/// Proposes the items that other users chose after the user's last likes.
///
/// It always trains with the default settings, whose keys mean other things in a composite model, and it ignores
/// histories without timestamps.
pub struct TransitionsChannel;

impl Channel for TransitionsChannel {
    fn name(&self) -> &'static str {
        "transitions"
    }

    fn trainer(&self) -> Option<&dyn ChannelTrainer> {
        Some(self)
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        Ok(Box::new(TransitionsIndex(merge_neighbour_parts(input)?)))
    }
}

fn default_settings() -> Result<AlgorithmSettings> {
    let registry = AlgorithmRegistry::from_iter([&TransitionsAlgorithm as &dyn AlgorithmSpec]);
    Ok(registry.parse_settings(RawSettings::default())?.algorithm)
}

impl ChannelTrainer for TransitionsChannel {
    fn algorithm(&self, _: &AlgorithmSettings) -> Result<&'static dyn TrainableAlgorithm> {
        Ok(&TransitionsAlgorithm)
    }

    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        TransitionsAlgorithm.driver_trainer(&OpenSessionRequest { algorithm: default_settings()?, ..request.clone() })
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let orders_by_id = false;
        build_worker(TransitionsOptions::read(&default_settings()?)?, orders_by_id, session, None)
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
        let orders_by_id = false;
        build_worker(TransitionsOptions::read(&default_settings()?)?, orders_by_id, session, Some(parent))
    }

    fn estimate_memory(&self, _: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        TransitionsAlgorithm.estimate_memory(&default_settings()?, share)
    }
}

#[derive(Debug)]
struct TransitionsIndex(PostingLists);

impl ChannelIndex for TransitionsIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, _: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(TransitionsSearch(self.0.score_each(query.recent.each_ref().map(Vec::as_slice), None)))
    }

    fn search_among<'a>(
        &'a self,
        query: &'a CompositeQuery,
        _: &'a IndexedItems,
        numbers: &[u32],
    ) -> Box<dyn ChannelSearch + 'a> {
        Box::new(TransitionsSearch(self.0.score_each(query.recent.each_ref().map(Vec::as_slice), Some(numbers))))
    }

    fn edge_weights(&self, number: u32, sources: &[u64]) -> Option<Vec<f32>> {
        Some(self.0.weights(number, sources))
    }
}

/// The scores of the items that follow the recent likes, for the short and the long term.
struct TransitionsSearch([SparseScores; 2]);

impl ChannelSearch for TransitionsSearch {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        Ok(self.0.iter().map(|scores| request.top_candidates(request.depth, scores)).collect())
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        scores.transitions = self.0.each_ref().map(|sums| sums.get(number));
    }
}
