//! The channels: the sources of candidates and scores of which models are made.
//!
//! | folder | proposes | trained by |
//! |---|---|---|
//! | [`graph`] | items that co-occur with the history | an item-item graph filter, of which item-kNN is a special case |
//! | [`transitions`] | items that follow the last likes | decayed counts of which item follows which |
//! | [`sequence`] | items that a recurrent network predicts next | the parameter server of [`gradient`] |
//! | [`orders`] | items that are bought with those of the latest visit | the graph filter, over orders |
//! | [`vectors`] | items with a large inner product | [`ials`], or the parameter server of [`gradient`] |
//! | [`ease`] | nothing, and only scores the candidates of a small catalog | the chief worker, from counts of pairs |
//! | [`imported`] | items with a large inner product of uploaded vectors | another tool |
//! | [`content`] | items with similar metadata, including new ones | |
//! | [`nearby`] | items near the request's location | |
//! | [`popular`] | popular items, overall and in the request's context | |
//! | [`trending`] | the most liked items of the last hours and days, from live counts | |
//! | [`repeats`] | the user's own items | |
//! | [`fresh`] | recently published items that have hardly any likes | |
//!
//! To add a channel, implement [`Channel`] in a new folder, add its scores to [`ChannelScores`], give the ranker a
//! [feature](crate::ranker::features) that reads them, and list the channel in a [preset](crate::presets).
//! Models that were trained without it do not use it.

mod absent;
mod candidates;
pub mod content;
mod continuation;
pub mod ease;
mod event_types;
pub mod fresh;
pub mod gradient;
pub mod graph;
pub mod ials;
pub mod imported;
pub mod nearby;
pub mod orders;
pub(crate) mod own_history;
pub mod popular;
mod query;
pub mod repeats;
pub mod sequence;
mod statistics;
pub mod transitions;
pub mod trending;
pub mod vectors;

pub(crate) use absent::AbsentChannel;
pub use candidates::{Candidate, CandidateList, CandidateRequest};
pub use continuation::{Continuation, EarlierParts};
pub(crate) use event_types::EventTypeTable;
pub use own_history::PastLikes;
pub use query::CompositeQuery;
pub(crate) use query::{LONG_TERM, PreferredTerms, SHORT_TERM};
pub(crate) use statistics::{CatalogStatistics, SearchLimits};

use crate::items::{IndexedItems, ItemEntry};
use crate::part::PartRange;
use docent_model::trend::ItemLikeTrend;
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::OpenSessionRequest;
use docent_train::worker::TrainingSession;
use docent_types::Result;
use docent_types::scratch::ScratchSpace;
use docent_types::training::AlgorithmSettings;
use sequence::SequenceModel;
use std::fmt::Debug;
use std::sync::Arc;
use vectors::ItemVectors;
use vectors::retriever::VectorRetriever;

/// A source of candidates and scores.
///
/// A channel may train a model, builds an index on each item shard, proposes candidates for a query, and scores the
/// candidates of all channels. It must follow three rules:
///
/// - **The cost of a query follows the query.** Read the lists that it points to, never an array over all items.
/// - **An item's score depends on no other item of its shard,** and neither does its place in a list. Training merges
///   the lists of several workers, and must get the same examples on any number of nodes.
/// - **The number and order of the lists depend only on the query,** because they are merged by position.
///
/// # Examples
///
/// A channel that proposes the items of a fixed list, such as an editor's choice:
///
/// ```
/// use docent_algorithms::channels::{
///     CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch,
///     CompositeQuery,
/// };
/// use docent_algorithms::items::IndexedItems;
///
/// struct EditorsChoice;
///
/// impl Channel for EditorsChoice {
///     fn name(&self) -> &'static str {
///         "editors_choice"
///     }
///
///     fn build_index(&self, input: &ChannelInput<'_>) -> docent_types::Result<Box<dyn ChannelIndex>> {
///         let numbers = ["tea", "scones"].iter().filter_map(|id| input.items.number(id)).collect();
///         Ok(Box::new(ChosenItems(numbers)))
///     }
/// }
///
/// #[derive(Debug, Clone)]
/// struct ChosenItems(Vec<u32>);
///
/// impl ChannelIndex for ChosenItems {
///     fn search<'a>(&'a self, _: &'a CompositeQuery, _: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
///         Box::new(self.clone())
///     }
/// }
///
/// impl ChannelSearch for ChosenItems {
///     fn propose(&self, request: &CandidateRequest<'_>) -> docent_types::Result<Vec<CandidateList>> {
///         let mut list = CandidateList::new(request.depth);
///         for number in &self.0 {
///             request.offer(&mut list, *number, 1.0);
///         }
///         Ok(vec![list])
///     }
///
///     fn score(&self, _number: u32, _scores: &mut ChannelScores) {}
/// }
///
/// assert!(EditorsChoice.trainer().is_none());
/// ```
pub trait Channel: Sync {
    /// Returns the channel's name, as metrics show it. Models store it, so it must be unique and must never change.
    fn name(&self) -> &'static str;

    /// Returns how the channel's model is trained, or `None` if it only indexes metadata and statistics.
    fn trainer(&self) -> Option<&dyn ChannelTrainer> {
        None
    }

    /// Builds the channel's index of one shard. The items get their metadata afterwards, through
    /// [`ChannelIndex::insert`].
    ///
    /// # Errors
    /// `Corrupt` if a model part is invalid.
    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>>;
}

/// Trains a channel's model, as one run of a training job.
pub trait ChannelTrainer: Sync {
    /// Returns the algorithm that trains the model under these settings.
    ///
    /// # Errors
    /// `Invalid` if the settings name an algorithm that the channel cannot use.
    fn algorithm(&self, settings: &AlgorithmSettings) -> Result<&'static dyn TrainableAlgorithm>;

    /// Creates the driver's side of the run.
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        self.algorithm(&request.algorithm)?.driver_trainer(request)
    }

    /// Creates one worker's side of the run.
    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        self.algorithm(&session.request.algorithm)?.worker_trainer(session)
    }

    /// Returns true if serving needs the global part of the run's model. It is then stored as the channel's
    /// [section](ChannelInput::global_section). That of the vector channel is always stored.
    fn has_global_section(&self) -> bool {
        false
    }

    /// Returns true if the channel can continue from this kind of earlier model. Otherwise it trains from scratch.
    fn can_continue(&self, _settings: &AlgorithmSettings, _continuation: Continuation) -> bool {
        false
    }

    /// Creates the driver's side of a run that [continues](Self::can_continue) from an earlier model.
    fn continued_driver_trainer(
        &self,
        request: &OpenSessionRequest,
        _continuation: Continuation,
    ) -> Result<Box<dyn DriverTrainer>, TrainError> {
        self.driver_trainer(request)
    }

    /// Creates one worker's side of a run that [continues](Self::can_continue) from an earlier model.
    fn continued_worker_trainer(
        &self,
        session: Arc<TrainingSession>,
        _continuation: Continuation,
        _earlier: Arc<dyn EarlierParts>,
    ) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        self.worker_trainer(session)
    }

    /// Estimates the memory of the run; see [`TrainableAlgorithm::estimate_memory`].
    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        self.algorithm(settings)?.estimate_memory(settings, share)
    }
}

/// What a channel builds its index from.
pub struct ChannelInput<'a> {
    /// The channel's section of the global part. It is empty if the channel has no global parameters.
    pub global_section: &'a [u8],
    pub(crate) statistics: &'a Arc<CatalogStatistics>,
    pub(crate) search_limits: SearchLimits,
    pub(crate) sequence: Option<&'a SequenceModel>,
    /// The trained items of the shard.
    pub items: &'a IndexedItems,
    /// The channel's own model parts, in the order of the items. Empty for a channel without a trainer.
    pub parts: &'a [PartRange<'a>],
    /// Returns the items' vectors, which queries are built from as well. The first call indexes them.
    pub vectors: &'a dyn Fn() -> Result<Arc<ItemVectors>>,
    /// The imported vectors, if the version has any.
    pub(crate) imported: Option<&'a Arc<VectorRetriever>>,
    /// The shard's fraction of the catalog, from 0 to 1.
    pub catalog_share: f64,
    /// Where large data may be kept, or `None` to keep the whole index in memory.
    pub scratch: Option<&'a dyn ScratchSpace>,
}

/// A channel's index of the items of one shard.
pub trait ChannelIndex: Debug + Send + Sync {
    /// Starts a search, and does the work that proposing and scoring share.
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a>;

    /// Starts a search that will only score the items with these few numbers, and propose nothing. Their scores must be
    /// those of [`Self::search`].
    fn search_among<'a>(
        &'a self,
        query: &'a CompositeQuery,
        items: &'a IndexedItems,
        _numbers: &[u32],
    ) -> Box<dyn ChannelSearch + 'a> {
        self.search(query, items)
    }

    /// Indexes an item's metadata.
    fn insert(&mut self, _number: u32, _entry: &ItemEntry) {}

    /// Reverses [`Self::insert`]. `entry` still has the metadata that was inserted, or none.
    fn remove(&mut self, _number: u32, _entry: &ItemEntry) {}

    /// Returns the weights of the edges from these history items to an item, if the channel has edges. They explain a
    /// recommendation.
    fn edge_weights(&self, _number: u32, _sources: &[u64]) -> Option<Vec<f32>> {
        None
    }

    /// Returns an item's row in the sequence model, if the channel has one. Queries are built from these rows.
    fn sequence_row(&self, _number: u32) -> Option<&[f32]> {
        None
    }
}

/// One query in one channel of one shard.
pub trait ChannelSearch {
    /// Returns the channel's candidates, as one or more lists.
    ///
    /// # Errors
    /// `Invalid` if the query does not fit the model.
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>>;

    /// Returns true if the channel proposes items that the user has liked. If a model has such a channel, the requests
    /// to all others exclude those items.
    fn proposes_own_items(&self) -> bool {
        false
    }

    /// Starts loading the memory that [`Self::score`] will read for an item; see [`docent_index::prefetch`]. It is
    /// called for all candidates before the first is scored.
    fn prefetch(&self, _number: u32) {}

    /// Writes the channel's scores for an item, which any channel may have proposed.
    fn score(&self, number: u32, scores: &mut ChannelScores);
}

/// The raw scores of one candidate in all channels. The scores of a channel that a model lacks keep their defaults.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChannelScores {
    /// The sum of the graph filter's edges from the history.
    pub graph: f32,
    /// The recency-weighted sum of its edges from the last few likes.
    pub recent_graph: f32,
    /// In a public list, true if several users like the item together with one of the history.
    pub has_shared_pair: bool,
    /// The sum of the EASE weights from the history, which may be negative.
    pub ease: f32,
    /// The mean weight of the edges from the items of the latest visit, in the graph filter over orders.
    pub orders: f32,
    /// The recency-weighted sum of the transitions from the history, for the short and the long term.
    pub transitions: [f32; 2],
    /// The sequence model's logit that the item comes next.
    pub sequence_logit: f32,
    /// The inner product of the user's vector and the item's.
    pub inner_product: f32,
    /// The cosine between those two vectors.
    pub cosine: f32,
    /// The cosine between the item's vector and those of the recent likes, for the short and the long term.
    pub recent_cosines: [f32; 2],
    /// The dot product with the item's imported vector, in standard deviations above the user's mean.
    pub imported_z_score: f32,
    /// The cosine between the user's vector and that one.
    pub imported_cosine: f32,
    /// The content similarity to the whole history.
    pub content: f32,
    /// The content similarity to the last likes.
    pub recent_content: f32,
    /// For a dated item with few likes, the profile's weight of their strongest shared term, relative to its largest.
    pub strongest_term: f32,
    /// For a trained item with few likes, the cosine between the user's vector and the one that its content suggests.
    pub content_vector_cosine: f32,
    /// The distance to the request's location, if both are known.
    pub km_to_request: Option<f32>,
    /// The distance to the nearest recent location of the history, if both are known.
    pub km_to_history: Option<f32>,
    /// The logarithm of how much more often users with the same attributes like the item than all users do.
    pub attribute_log_lift: f32,
    /// The same for likes in the request's context.
    pub context_log_lift: f32,
    /// `None` if there are no live counts for the request's time.
    pub trend: Option<ItemLikeTrend>,
    /// `None` unless the user has liked the item.
    pub past_likes: Option<PastLikes>,
}
