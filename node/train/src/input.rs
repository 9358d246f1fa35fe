//! The seams between the trainer and the node that it runs on.
use crate::{ItemInterner, PublishedPart, TrainError, plan::PartRef, user_side::ItemKey};
use docent_types::{
    context::UserSideFeatures, item::Item, recommendation_store::ClickedRecommendation, schema::Schema,
};
use futures::future::BoxFuture;
use std::sync::Arc;

/// One positive of a user: an item with everything that the user's events say about it summed up.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Positive {
    /// The item's number.
    pub item: u32,
    /// Confidence, finite and above 0.
    pub confidence: f32,
    /// Time of the newest event of the pair, Unix milliseconds; says which are held out, and which of too many count.
    pub last_ts_ms: i64,
    /// Log index of the pair's first event; says which versions were trained on it, and nothing else.
    pub first_log_index: u64,
}

/// A user's positives at the cut, consent already obeyed.
#[derive(Debug, Clone, PartialEq)]
pub struct UserHistory {
    /// The user's slot, 0..4096.
    pub slot: u16,
    /// External id.
    pub id: Arc<str>,
    /// One entry per item, in any order.
    pub positives: Vec<Positive>,
    /// `None` for a user without attributes and contexts.
    pub side_features: Option<Arc<UserSideFeatures>>,
}

impl UserHistory {
    /// Its place in the order of everything.
    pub(crate) fn sort_key(&self) -> (u16, &str) {
        (self.slot, &self.id)
    }
}

/// An item's metadata at the cut.
#[derive(Debug, Clone, PartialEq)]
pub struct ItemInfo {
    /// The item's slot, 0..4096.
    pub slot: u16,
    /// External id.
    pub id: Arc<str>,
    pub categories: Vec<Arc<str>>,
    /// False for an item that was taken down: it keeps its row (users are described by it) but no category mean counts it.
    pub is_visible: bool,
}

impl ItemInfo {
    fn sort_key(&self) -> (u16, &str) {
        (self.slot, &self.id)
    }

    /// Those of `infos` that are each of `items`, which are sorted.
    pub fn align_with_items(mut infos: Vec<Self>, items: &[ItemKey]) -> impl Iterator<Item = Option<Self>> {
        // Stable, because it finds out what is in order already.
        infos.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        let mut left = infos.into_iter().peekable();
        items.iter().map(move |(slot, id)| {
            let key = (*slot, &**id);
            while left.next_if(|info| info.sort_key() < key).is_some() {}
            left.next_if(|info| info.sort_key() == key)
        })
    }
}

/// Training input from this node's replicas of user shards. Called on the worker's compute threads; may block.
pub trait UserInput: Send + Sync {
    /// All users of virtual worker `vworker` (slots `64 * vworker ..`) with at least one positive at the cut, in any order. `items` gives the
    /// numbers of their items, and is asked for those alone.
    ///
    /// # Errors
    /// [`TrainError::Input`] when the store fails or does not hold these slots at the cut.
    fn users(&self, vworker: u16, items: &mut ItemInterner) -> Result<Vec<UserHistory>, TrainError>;

    /// The user `id` of `vworker`, as [`Self::users`] gives it; `None` where it is not among those.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn user(&self, vworker: u16, id: &str, items: &mut ItemInterner) -> Result<Option<UserHistory>, TrainError>;

    /// The stored answers of that user which led to a like, newest first. They are read anew by each job, because
    /// storing one does not [change](Self::changed) its user.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn clicked_recommendations(&self, vworker: u16, id: &str) -> Result<Vec<ClickedRecommendation>, TrainError>;

    /// Names what events mean in this input: histories that were read under another number say nothing about it.
    fn schema_revision(&self) -> u64;

    /// The cut of `vworker`: the log index of its shard.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn snapshot_position(&self, vworker: u16) -> Result<u64, TrainError>;

    /// Ids, sorted, of all users of `vworker` that changed between an earlier cut and this one; others may be among them. `None` where that is
    /// not known.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn changed_users(&self, vworker: u16, since: u64) -> Result<Option<Vec<Arc<str>>>, TrainError>;
}

/// Item metadata from this node's replicas of item shards. Called on the worker's compute threads; may block.
pub trait ItemInput: Send + Sync {
    /// All items of virtual worker `vworker` at the cut, in any order. Items missing here are trained without categories.
    ///
    /// # Errors
    /// [`TrainError::Input`] when the store fails or does not hold these slots.
    fn items(&self, vworker: u16) -> Result<Vec<ItemInfo>, TrainError>;

    /// Visits the same items with all their metadata.
    ///
    /// # Errors
    /// As [`Self::items`].
    fn visit_items(&self, vworker: u16, visit: &mut dyn FnMut(&Item)) -> Result<(), TrainError>;

    /// The job's schema. A host without items has it too.
    fn schema(&self) -> Arc<Schema>;
}

/// The destination of a worker's finished parts.
pub trait PartSink: Send + Sync {
    /// Stores immutable files, each under its hash, as they come; all are durable when this returns. Storing the same one again succeeds. May
    /// block.
    ///
    /// # Errors
    /// [`TrainError::Sink`]; some of them may be stored then.
    fn put(&self, parts: &mut dyn Iterator<Item = (PublishedPart, Vec<u8>)>) -> Result<(), TrainError>;
}

/// Gives parts of earlier versions.
pub trait PartSource: Send + Sync {
    /// The verified bytes of a part, from this node or another.
    ///
    /// # Errors
    /// [`TrainError::Input`] where nobody has it any more.
    fn get<'a>(&'a self, part: &'a PartRef) -> BoxFuture<'a, Result<Vec<u8>, TrainError>>;
}

/// A worker's checkpoint storage. Called on the compute thread; may block. Its contents need not outlive the process.
pub trait CheckpointStore: Send + Sync {
    /// Keeps `bytes` and gives their blake3. Keeping the same ones again succeeds.
    ///
    /// # Errors
    /// [`TrainError::Sink`].
    fn put(&self, bytes: &[u8]) -> Result<[u8; 32], TrainError>;
    /// Reads and verifies the bytes stored under this hash.
    ///
    /// # Errors
    /// [`TrainError::Sink`], also where there is nothing.
    fn get(&self, hash: &[u8; 32]) -> Result<Vec<u8>, TrainError>;
    /// Removes everything that `is_kept` does not hold for.
    ///
    /// # Errors
    /// [`TrainError::Sink`].
    fn retain(&self, is_kept: &dyn Fn(&[u8; 32]) -> bool) -> Result<(), TrainError>;
}

/// Opens a job's inputs on this node when a session starts. The node resolves the job's cut from the job id and epoch.
pub trait TrainingInputs: Send + Sync {
    /// Users at the job's cut.
    ///
    /// # Errors
    /// [`TrainError::Input`] when this node does not know the job's cut or does not reach it.
    fn users(&self, job: u64, epoch: u64) -> Result<Arc<dyn UserInput>, TrainError>;
    /// Items at the job's cut.
    ///
    /// # Errors
    /// As [`Self::users`].
    fn items(&self, job: u64, epoch: u64) -> Result<Arc<dyn ItemInput>, TrainError>;
}
