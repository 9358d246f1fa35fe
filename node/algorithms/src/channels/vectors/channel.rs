//! A vector model as a channel of a composite model.

use super::item_vectors::ItemVectors;
use super::{VectorAlgorithm, VectorOptions, VectorParameters};
use crate::channels::gradient::SoftmaxAlgorithm;
use crate::channels::ials::IalsAlgorithm;
use crate::channels::{
    Candidate, CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch,
    ChannelTrainer, CompositeQuery, Continuation, EarlierParts,
};
use crate::items::IndexedItems;
use crate::part::{self, PartFormatError};
use docent_model::arithmetic::{dot, inverse_norm};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::TrainingSession;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{AlgorithmSettings, AlgorithmSpec, choice, integer};
use docent_types::{Error, Result};
use std::sync::Arc;

docent_types::settings! {
    /// iALS is the default because it gives three quarters of the gain of sampled softmax in a twelfth of the training
    /// time.
    pub(crate) struct VectorModelChoice {
        /// Algorithm that is blended with graph; the settings of both apply
        blend_with: String = choice(&["ials", "softmax"]), Fixed("ials");
    }
}

docent_types::settings! {
    /// Two epochs match a training from scratch when a tenth of the data is new.
    pub(crate) struct ContinuedVectorOptions {
        /// Epochs for which the refit continues from the evaluated ials vectors, at most `epochs`. With 0, and with
        /// another vector model, it trains from scratch
        refit_epochs: u16 = integer(0, 1_000), Fixed("3");
        /// Epochs for which an incremental job continues from its parent's ials vectors, at most `epochs`
        incremental_epochs: u16 = integer(1, 1_000), Fixed("1");
    }
}

/// Returns the number of epochs of a run that continues from earlier vectors.
fn continued_epochs(settings: &AlgorithmSettings, continuation: Continuation) -> Result<u16> {
    let options = ContinuedVectorOptions::read(settings)?;
    let epochs = match continuation {
        Continuation::Refit => options.refit_epochs,
        Continuation::Incremental => options.incremental_epochs,
    };
    Ok(epochs.min(VectorOptions::read(settings)?.epochs))
}

const VECTOR_ALGORITHMS: [&dyn VectorAlgorithm; 2] = [&IalsAlgorithm, &SoftmaxAlgorithm];

/// Proposes the items whose vectors have the largest inner product with the user's.
///
/// Every composite model has this channel, as the last of those that are trained.
pub struct VectorChannel;

impl VectorChannel {
    /// Returns the algorithm that trains the vectors. It is iALS unless the model has the setting `blend_with`.
    pub(crate) fn vector_algorithm(settings: &AlgorithmSettings) -> Result<&'static dyn VectorAlgorithm> {
        if !settings.values.contains_key("blend_with") {
            return Ok(&IalsAlgorithm);
        }
        let name = VectorModelChoice::read(settings)?.blend_with;
        let found = VECTOR_ALGORITHMS.into_iter().find(|algorithm| algorithm.name() == name);
        found.ok_or_else(|| Error::invalid("blend_with", format!("a graph filter cannot be blended with {name:?}")))
    }

    /// Returns the number of nearest items that the channel first looks for, given a [`CandidateRequest::depth`]. The
    /// last one shows whether the list ends in a tie.
    pub(crate) fn first_scan_count(depth: usize) -> usize {
        2 * depth + 1
    }

    /// Decodes the global part of any vector model.
    pub(crate) fn load_parameters(global: &[u8]) -> Result<VectorParameters, PartFormatError> {
        let code = part::algorithm_code(global)?;
        let found = VECTOR_ALGORITHMS.into_iter().find(|algorithm| algorithm.code() == code);
        found.ok_or(PartFormatError::Corrupt("its vector channel has a model without vectors"))?.load_parameters(global)
    }
}

impl Channel for VectorChannel {
    fn name(&self) -> &'static str {
        "vectors"
    }

    fn trainer(&self) -> Option<&dyn ChannelTrainer> {
        Some(self)
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        Ok(Box::new(VectorIndex { vectors: (input.vectors)()? }))
    }
}

impl ChannelTrainer for VectorChannel {
    fn algorithm(&self, settings: &AlgorithmSettings) -> Result<&'static dyn TrainableAlgorithm> {
        Ok(VectorChannel::vector_algorithm(settings)?)
    }

    fn can_continue(&self, settings: &AlgorithmSettings, continuation: Continuation) -> bool {
        let is_ials = Self::vector_algorithm(settings).is_ok_and(|algorithm| algorithm.name() == IalsAlgorithm.name());
        is_ials && continued_epochs(settings, continuation).is_ok_and(|epochs| epochs > 0)
    }

    fn continued_driver_trainer(
        &self,
        request: &OpenSessionRequest,
        continuation: Continuation,
    ) -> Result<Box<dyn DriverTrainer>, TrainError> {
        IalsAlgorithm::warm_driver_trainer(request, continued_epochs(&request.algorithm, continuation)?)
    }

    fn continued_worker_trainer(
        &self,
        session: Arc<TrainingSession>,
        continuation: Continuation,
        earlier: Arc<dyn EarlierParts>,
    ) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let epochs = continued_epochs(&session.request.algorithm, continuation)?;
        IalsAlgorithm::warm_worker_trainer(session, epochs, earlier)
    }
}

#[derive(Debug)]
struct VectorIndex {
    vectors: Arc<ItemVectors>,
}

impl ChannelIndex for VectorIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(VectorSearch { index: self, items, query, inverse_user_norm: inverse_norm(&query.vector) })
    }
}

struct VectorSearch<'a> {
    index: &'a VectorIndex,
    items: &'a IndexedItems,
    query: &'a CompositeQuery,
    inverse_user_norm: f32,
}

impl VectorSearch<'_> {
    /// Returns the `count` nearest items, best first.
    fn nearest(&self, request: &CandidateRequest<'_>, count: usize) -> Result<Vec<Candidate>> {
        let vectors = &self.index.vectors;
        let hits = vectors.nearest(self.items, &self.query.vector, request.exclusions, count, request.is_exhaustive)?;
        Ok(self.to_candidates(&hits))
    }

    fn to_candidates(&self, hits: &[(u32, f32)]) -> Vec<Candidate> {
        for (number, _) in hits {
            self.items.prefetch(*number);
        }
        hits.iter().map(|(number, score)| Candidate::new(self.items, *number, *score)).collect()
    }
}

impl ChannelSearch for VectorSearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let mut count = VectorChannel::first_scan_count(request.depth);
        let capacity = count - 1;
        let mut nearest = match request.nearest_in_head {
            Some(hits) => self.to_candidates(hits),
            None => self.nearest(request, count)?,
        };
        // The vector index breaks ties by id, and candidate lists by popularity. The list is therefore right only if
        // the search returned all items that tie with its last one. Cold-start items are not worth that: thousands of
        // them can share a vector, and only a job needs the same result on any number of nodes.
        while let Some(last) = nearest.get(count - 1)
            && nearest.get(capacity.saturating_sub(1)).is_some_and(|cutoff| cutoff.score == last.score)
            && last.score != 0.0
            && (self.items.is_in_training || self.items.entry(last.number).is_trained())
        {
            count *= 2;
            nearest = self.nearest(request, count)?;
        }

        let mut list = CandidateList::new(capacity);
        for candidate in nearest {
            list.offer(candidate);
        }
        let vectors = &self.index.vectors;
        if let Some(tail) = &vectors.tail
            && vectors.is_approximate(request.exclusions, request.is_exhaustive)
        {
            let exact_score = |number| Some(dot(&self.query.vector, &vectors.entry_row(self.items.entry(number))?));
            let from_tail = tail.propose(request, &self.query.vector, &list, exact_score)?;
            return Ok(vec![list, from_tail]);
        }
        Ok(vec![list])
    }

    fn prefetch(&self, number: u32) {
        self.index.vectors.prefetch_row(self.items.entry(number));
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let Some(row) = self.index.vectors.entry_row(self.items.entry(number)) else { return };
        scores.inner_product = dot(&self.query.vector, &row);
        if !self.query.needs_cosines() {
            return;
        }
        let inverse_row_norm = inverse_norm(&row);
        scores.cosine = scores.inner_product * self.inverse_user_norm * inverse_row_norm;
        scores.recent_cosines =
            self.query.recent_directions.each_ref().map(|direction| dot(direction, &row) * inverse_row_norm);
    }
}
