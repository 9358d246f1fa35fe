//! The messages of a composite model's training job.

use super::reused_choices::ReusedChoices;
use crate::composite::similarity::fitted::SimilarityParameters;
use crate::part::ChannelSections;
use crate::ranker::ModelRanker;
use docent_train::WorkerAssignment;
use docent_train::message::AlgorithmMessage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The phases that follow the training of the channels, in the order in which they run. The response is `Exchanged`
/// unless stated otherwise.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum CompositeRequest {
    /// Asks a user worker to build [`CompositeBlob::ContextUserCounts`], and the blobs with its counts of each item.
    CountLikes,
    /// Asks a user worker to build [`CompositeBlob::ContextLikes`].
    ShareContextLikes,
    /// Asks an owner to combine the parts of its channels, and to build [`CompositeBlob::ItemSummary`].
    AssembleParts,
    /// Asks the chief worker to build [`CompositeBlob::Global`]. The response is a [`StatisticsReport`].
    BuildGlobalPart {
        /// The global sections of the channels that the job has trained.
        sections: ChannelSections,
        /// The fitted ranker, or `None` for the version on which it is going to be fitted.
        ranker: Option<ModelRanker>,
        item_count: u64,
    },
    /// Asks every worker to load the global part, and an owner to index its items.
    LoadVersion {
        /// The number of items in each virtual worker.
        item_counts: Vec<u32>,
        /// Whether the parts are going to be published. If not, they are dropped as they are indexed.
        keeps_parts: bool,
    },
    /// Asks a user worker to build [`CompositeBlob::Examples`].
    Replay {
        /// The number of items in each virtual worker.
        item_counts: Vec<u32>,
        /// True if the examples only have to fit the ranker, and not to select it.
        reuses_choices: bool,
    },
    /// Asks the ranker worker to fit the ranker. The response is the fitted ranker.
    FitRanker(Option<ReusedChoices>),
    /// Gives a user worker the rankers with which to evaluate each half of its users.
    SetRankers([ModelRanker; 2]),
    /// Asks an owner to store its parts. The response is `Published`.
    Publish,
    /// Asks an owner in an incremental job to build [`CompositeBlob::ItemPositives`].
    ListPositives,
    /// Takes the place of [`Self::BuildGlobalPart`] in an incremental job, and has the same response.
    UpdateGlobalPart {
        /// The global sections of the channels that the job has trained.
        sections: ChannelSections,
    },
    /// Takes the place of [`Self::SetRankers`] in an incremental job.
    UseParentRanker,
    /// Asks a user worker, before the sequence channel is trained, for the number of events that it would predict and
    /// that have an order. The response is `Summed`.
    CountSequenceEvents,
    /// Asks an owner to remove the sequence channel's rows from the parts that it is going to publish.
    DropSequenceParts,
    /// Asks a user worker to build [`CompositeBlob::OrderSample`].
    SampleOrders,
    /// Asks the chief worker to look for ancillary items and ended searches. The response is `OrderSampleReport`.
    FindAncillaryItems,
    /// Asks the chief worker to fit and measure similar items. The response is a [`SimilarityReport`].
    EvaluateSimilarItems,
    /// Asks a user worker to keep its examples for export after the job.
    KeepExamples { has_sequence_model: bool },
}

impl AlgorithmMessage for CompositeRequest {
    const KIND: &'static str = "composite phase";
}

/// The blobs that workers pull from each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CompositeBlob {
    /// Served by a user worker: its users' likes of one virtual worker's items, by item and day.
    DailyLikes(u16),
    /// Served by a user worker: the number of its users that have each context feature.
    ContextUserCounts,
    /// Served by a user worker: its users' likes under the context features that enough users share.
    ContextLikes,
    /// Served by an owner: the term counts of a virtual worker's items, and a sample of them.
    ItemSummary(u16),
    /// Served by the chief worker: the global part.
    Global,
    /// Served by a user worker: a [`crate::ranker::ReplayedUser`] for each replayed user of a virtual worker.
    Examples(u16),
    /// Served by an owner in an incremental job: the number of positives of each of a virtual worker's items.
    ItemPositives(u16),
    /// Served by a user worker: how many of its users came back to each of one virtual worker's items.
    Repeaters(u16),
    /// Served by a user worker for a replay: the times of its users' likes of one virtual worker's items.
    ItemLikes(u16),
    /// Served by a user worker for a replay: the times of all of its users' likes.
    CatalogLikes,
    /// Served by a user worker for a replay: the fingerprints of the items in its sample of shown lists.
    ShownItems,
    /// Served by a user worker: the newest orders of some of a virtual worker's users, without their ids.
    OrderSample(u16),
    /// Built by a user worker on request: the ratings of some of a virtual worker's users, without their ids.
    RatingSample(u16),
    /// Built by an owner on request: the hashes of a virtual worker's items that have no likes.
    UnlikedItems(u16),
    /// Built by a user worker on request: the time of its users' newest like, and how many likes are purchases.
    LikeSummary,
    /// Built by a user worker on request: its users' likes by week, event type and outcome.
    LikesByType,
    /// Built by a user worker on request: some items whose lists of similar items are to be measured.
    SimilaritySample,
    /// Built by a user worker on request: how many of its users like each item, in training and in the holdout.
    FanCounts {
        /// The slot and the fingerprint of an item, if only the users who also like that item count.
        shared_with: Option<(u16, u64)>,
    },
    /// Built on request in an incremental job: the global section of the parent's sequence model. It is empty if the
    /// parent has none.
    ParentSequenceGlobal,
    /// Served by the ranker worker once it has fitted the ranker: where exported examples are split.
    SplitBoundaries,
    /// Served by the chief worker: the ids of the ancillary items, whether found or declared.
    AncillaryItems,
    /// Built by a user worker on request: how many of its users like each pair of items. It needs format 35.
    PairCounts,
    /// Built by an owner on request: a few of a virtual worker's items.
    CatalogSample(u16),
    /// Built by a user worker on request: what some of a virtual worker's users viewed in one visit, without their ids.
    ComparedItems(u16),
    /// Like [`Self::ComparedItems`], of only those users for whom a backend has sent an event.
    ComparedByNamedUsers(u16),
    /// Served by a user worker after a replay: a virtual worker's newest likes, held-out orders and new visitors.
    ListSample(u16),
    /// Built by a user worker on request: the newest likes of some of a virtual worker's users, without their ids. It
    /// needs format 36.
    TimedLikes(u16),
    /// Like [`Self::TimedLikes`], of only those users for whom a backend has sent an event.
    TimedLikesOfNamedUsers(u16),
}

impl AlgorithmMessage for CompositeBlob {
    const KIND: &'static str = "composite blob";
}

/// Metrics that say what the limits on the vocabulary and the context priors left out.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct StatisticsReport(pub(super) BTreeMap<String, f64>);

impl AlgorithmMessage for StatisticsReport {
    const KIND: &'static str = "statistics report";
}

/// The quality of similar items, and their fitted parameters unless they keep the defaults.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SimilarityReport {
    pub(super) metrics: BTreeMap<String, f64>,
    pub(super) weights: SimilarityParameters,
}

impl AlgorithmMessage for SimilarityReport {
    const KIND: &'static str = "similarity report";
}

/// Returns the worker that runs the steps that are not distributed, except for fitting the ranker. Any worker
/// would produce the same bytes.
pub(super) fn chief_worker(assignment: &WorkerAssignment) -> u64 {
    assignment.items[0]
}
