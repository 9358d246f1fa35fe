//! The traits through which the trainer reads its input and stores its output. The node implements them.
use crate::{ItemInterner, PublishedPart, TrainError, memory::MemoryBudget, plan::PartRef, user_side::ItemKey};
use docent_types::burst::HistoryDepth;
use docent_types::{
    CollectionId, ItemId,
    clicked_lists::TrainingExposure,
    context::{ContextFeature, EventDetails, UserSideFeatures},
    item::Item,
    schema::Schema,
};
use futures::future::BoxFuture;
use std::sync::Arc;

/// An item that a user liked, aggregated over all of the user's events for that item.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Positive {
    /// The item's number from the [`ItemInterner`].
    pub item: u32,
    /// The implicit-feedback confidence. It is finite and greater than 0.
    pub confidence: f32,
    /// The time of the newest event, in Unix milliseconds. It decides the holdout split and the truncation of long
    /// histories.
    pub last_ts_ms: i64,
    /// The log index of the first event. It is used only to tell whether the live version was trained on this pair.
    pub first_log_index: u64,
    /// The type, session and context of the newest event. [`UserSideFeatures::repeated_events`] has the older ones.
    pub details: EventDetails,
}

/// An item that a user dislikes, aggregated over all of the user's events for that item.
#[derive(Debug, Clone, PartialEq)]
pub struct DislikedItem {
    /// The id under which the item is trained.
    pub item_id: ItemId,
    /// The weight of the strongest dislike, above 0.
    pub confidence: f32,
    /// The time of the newest dislike, in Unix milliseconds.
    pub last_ms: i64,
}

/// A user's positives in the training snapshot, already filtered by consent.
#[derive(Debug, Clone, PartialEq)]
pub struct UserHistory {
    /// The user's slot, 0..4096.
    pub slot: u16,
    /// The user's id, as clients know it.
    pub id: Arc<str>,
    /// One entry per item, in any order.
    pub positives: Vec<Positive>,
    /// `None` for a user without attributes, contexts and repeated events.
    pub side_features: Option<Arc<UserSideFeatures>>,
    /// Decides whether the user can be a suspect in a burst.
    pub depth: HistoryDepth,
    /// True if a backend has reported a purchase of this user.
    pub is_customer: bool,
}

impl UserHistory {
    /// See [`UserSideFeatures::is_unnamed`].
    pub(crate) fn is_unnamed(&self) -> bool {
        self.side_features.as_ref().is_some_and(|features| features.is_unnamed)
    }

    /// Returns the key by which every worker orders users.
    pub(crate) fn sort_key(&self) -> (u16, &str) {
        (self.slot, &self.id)
    }
}

/// An item's metadata in the training snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct ItemInfo {
    /// The item's slot, 0..4096.
    pub slot: u16,
    /// The item's id, as clients know it.
    pub id: Arc<str>,
    pub categories: Vec<Arc<str>>,
    /// False if the item was taken down. It keeps its row, which fold-in needs, but is excluded from category means.
    pub is_visible: bool,
}

impl ItemInfo {
    fn sort_key(&self) -> (u16, &str) {
        (self.slot, &self.id)
    }

    /// Returns the entry of `infos` for each of the sorted `items`, or `None` for an item without one.
    pub fn align_with_items(mut infos: Vec<Self>, items: &[ItemKey]) -> impl Iterator<Item = Option<Self>> {
        // The stable sort is faster here, because the input consists of sorted runs.
        infos.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        let mut remaining = infos.into_iter().peekable();
        items.iter().map(move |(slot, id)| {
            let key = (*slot, &**id);
            while remaining.next_if(|info| info.sort_key() < key).is_some() {}
            remaining.next_if(|info| info.sort_key() == key)
        })
    }
}

/// Training input from this node's replicas of user shards. Called on the worker's compute threads; may block.
pub trait UserInput: Send + Sync {
    /// Returns all users of a virtual worker that have at least one positive, in any order. The ids of their items, and
    /// no other ids, are interned in `items`.
    ///
    /// # Errors
    /// [`TrainError::Input`] if the store fails or the training snapshot does not cover these slots.
    fn users(&self, virtual_worker: u16, items: &mut ItemInterner) -> Result<Vec<UserHistory>, TrainError>;

    /// Returns one user as [`Self::users`] would, or `None` if that would not include the user.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn user(&self, virtual_worker: u16, id: &str, items: &mut ItemInterner) -> Result<Option<UserHistory>, TrainError>;

    /// Returns the lists from which a user chose their likes. They cannot be cached between jobs, because storing a
    /// recommendation does not add the user to [`Self::changed_users`].
    ///
    /// # Errors
    /// As [`Self::users`].
    fn exposure(&self, virtual_worker: u16, id: &str) -> Result<TrainingExposure, TrainError>;

    /// Returns the items that one of [`Self::users`] dislikes, sorted by id. None of them is among their positives.
    ///
    /// # Errors
    /// As for [`Self::users`].
    fn dislikes(&self, virtual_worker: u16, id: &str) -> Result<Vec<DislikedItem>, TrainError>;

    /// Returns the collection of the users. Another one may have the same ids, revisions and log indexes.
    fn collection(&self) -> CollectionId;

    /// Returns the schema revision that defines what events mean, combined with a hash of the items' products if they
    /// have any, and with the time after which events are left out. Histories cached under another value are invalid.
    fn schema_revision(&self) -> u64;

    /// Returns the number of events that a shard has ever accepted for its first virtual worker, and 0 for its others.
    fn accepted_events(&self, _virtual_worker: u16) -> Result<u64, TrainError> {
        Ok(0)
    }

    /// Returns the log index at which the training snapshot of this virtual worker's shard was taken.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn snapshot_position(&self, virtual_worker: u16) -> Result<u64, TrainError>;

    /// Returns the sorted ids of the users that changed after log index `since`, possibly with some that did not.
    /// Returns `None` if the changes are no longer tracked.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn changed_users(&self, virtual_worker: u16, since: u64) -> Result<Option<Vec<Arc<str>>>, TrainError>;
}

/// The metadata of the items that this node owns. Called on the worker's compute threads; may block.
pub trait ItemInput: Send + Sync {
    /// Returns all items of a virtual worker, in any order. An item that is missing here is trained without categories.
    ///
    /// # Errors
    /// [`TrainError::Input`] when the store fails or does not hold these slots.
    fn items(&self, virtual_worker: u16) -> Result<Vec<ItemInfo>, TrainError>;

    /// Visits the same items with all their metadata.
    ///
    /// # Errors
    /// As [`Self::items`].
    fn visit_items(&self, virtual_worker: u16, visit: &mut dyn FnMut(&Item)) -> Result<(), TrainError>;

    /// Returns the item with this id, if one of `virtual_workers` has it.
    ///
    /// # Errors
    /// As [`Self::items`].
    fn item(&self, virtual_workers: &[u16], id: &str) -> Result<Option<Item>, TrainError>;

    /// Visits the categories and attributes that remain of a virtual worker's deleted items.
    ///
    /// # Errors
    /// As [`Self::items`].
    fn visit_deleted_items(&self, _virtual_worker: u16, _visit: &mut dyn FnMut(&Item)) -> Result<(), TrainError> {
        Ok(())
    }

    /// Returns the id under which the model knows a variant of any virtual worker, or `None` for another item.
    fn product_id(&self, _item_id: &str) -> Option<Arc<str>> {
        None
    }

    /// Returns the job's schema. It is available even on a worker that owns no items.
    fn schema(&self) -> Arc<Schema>;
}

/// The destination of a worker's finished parts.
pub trait PartSink: Send + Sync {
    /// Stores each part under its content hash as the iterator yields it. All parts are durable when this returns.
    /// Storing a part twice is not an error. May block.
    ///
    /// # Errors
    /// [`TrainError::Sink`], in which case some of the parts may have been stored.
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError>;
}

/// Fetches the parts of earlier versions.
pub trait PartSource: Send + Sync {
    /// Returns the verified bytes of a part, from this node or another.
    ///
    /// # Errors
    /// [`TrainError::Input`] if no node has the part any more.
    fn get<'a>(&'a self, part: &'a PartRef) -> BoxFuture<'a, Result<Vec<u8>, TrainError>>;
}

/// One like in an [`AnonymousHistory`].
#[derive(Debug, Clone, PartialEq)]
pub struct HistoryLike {
    pub item_id: Arc<str>,
    /// See [`Positive::confidence`].
    pub confidence: f32,
    /// The time of the newest event in Unix milliseconds, or 0 if the live version's algorithm does not read it.
    pub last_ts_ms: i64,
}

/// What the live version is told about a user. It contains no user id.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AnonymousHistory {
    /// The user's training positives, sorted by item id.
    pub likes: Vec<HistoryLike>,
    pub attribute_features: Vec<ContextFeature>,
    /// The time for which to recommend, in Unix milliseconds.
    pub now_ms: i64,
    /// The ids of the items to leave out of the results.
    pub excluded: Vec<Arc<str>>,
    /// If set, only these items are ranked.
    pub candidates: Option<Vec<Arc<str>>>,
}

impl AnonymousHistory {
    pub(crate) fn push_like(&mut self, item_id: Arc<str>, confidence: f32, last_ts_ms: i64) {
        self.likes.push(HistoryLike { item_id, confidence, last_ts_ms });
    }
}

/// Queries a version on the nodes that serve it, so that a worker can compare with it without loading it.
pub trait LiveRecommender: Send + Sync {
    /// Returns the ids of the best `limit` (at most 1,000) visible items of `version`, best first, without a request
    /// context, business rules or backfill. The list is empty if the version can infer nothing from the history.
    /// The version is one of the collection that `job` trains.
    ///
    /// # Errors
    /// [`TrainError::Input`] if, even after retries, the version is not loaded or one of its shards does not respond. A
    /// list from only some of the shards must never be returned.
    fn top_items(
        &self,
        job: u64,
        version: u64,
        history: AnonymousHistory,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<str>>, TrainError>>;
}

/// Tells a worker how much of its node's memory a job may use.
pub trait NodeMemory: Send + Sync {
    /// Returns the memory that a job may add to the node from now on, or `None` if there is no limit.
    fn budget(&self) -> Option<MemoryBudget>;
}

/// A worker's checkpoint storage. Called on the compute thread; may block. Its contents need not outlive the process.
pub trait CheckpointStore: Send + Sync {
    /// Stores `bytes` and returns their BLAKE3 hash. Storing the same bytes twice is not an error.
    ///
    /// # Errors
    /// [`TrainError::Sink`].
    fn put(&self, bytes: &[u8]) -> Result<[u8; 32], TrainError>;
    /// Reads and verifies the bytes stored under this hash.
    ///
    /// # Errors
    /// [`TrainError::Sink`], also if nothing is stored under the hash.
    fn get(&self, hash: &[u8; 32]) -> Result<Vec<u8>, TrainError>;
    /// Deletes every entry for whose hash `should_retain` returns false.
    ///
    /// # Errors
    /// [`TrainError::Sink`].
    fn retain(&self, should_retain: &dyn Fn(&[u8; 32]) -> bool) -> Result<(), TrainError>;
}

/// Opens a job's training snapshot on this node. The job id and job epoch identify the snapshot.
pub trait TrainingInputs: Send + Sync {
    /// Opens the users of the training snapshot.
    ///
    /// # Errors
    /// [`TrainError::Input`] if this node does not know the snapshot or its replicas have not caught up with it.
    fn users(&self, job: u64, job_epoch: u64) -> Result<Arc<dyn UserInput>, TrainError>;
    /// Opens the items of the training snapshot.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn items(&self, job: u64, job_epoch: u64) -> Result<Arc<dyn ItemInput>, TrainError>;
}
