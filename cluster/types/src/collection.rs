//! Collections: independent catalogs in one cluster, each with its own shards, models and rules.
//! See `docs/design/storage.md#collections`.

use crate::NodeId;
use crate::api_key::MAX_RATE_LIMIT;
use crate::arrivals::{ConnectorState, EventArrivals};
use crate::backup::{ClusterLineage, RestoreState};
use crate::checkout::SaleReports;
use crate::codec::{FieldSince34, FieldSince35, FieldSince36};
use crate::error::{Error, ErrorKind, Result};
use crate::experiment::{ExperimentId, ExperimentState};
use crate::import::ImportEntry;
use crate::metadata::{ClusterMetadata, ModelActivation, ProgressSample, RegisteredModel, ShardPlacement, TrainingJob};
use crate::model_import::ModelUpload;
use crate::model_updates::ModelUpdateRecord;
use crate::rules::{PastScenario, Scenario};
use crate::schedule::ScheduleState;
use crate::schema::Schema;
use crate::shard::{ShardId, SlotRange};
use crate::split::ShardSplit;
use crate::study::StudyState;
use crate::text_encoder::TextEncoder;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub use crate::id::CollectionName;

/// The most collections in a cluster, including the default one and dropped ones that are not deleted yet.
pub const MAX_COLLECTIONS: usize = 1_024;
/// The most shards in all collections together. Each is a Raft group, and an entry in its nodes' heartbeats.
pub const MAX_CLUSTER_SHARDS: usize = 8_192;
/// The longest time for which a dropped collection is kept: 30 days.
pub const MAX_DROP_KEEP_MS: u64 = 30 * 86_400_000;
/// The name of the collection that every cluster has.
pub const DEFAULT_COLLECTION_NAME: &str = "default";
/// The HTTP header, and the key of gRPC metadata, with which a request names its collection.
pub const COLLECTION_HEADER: &str = "docent-collection";
/// The field of the error with which a full collection refuses a write.
pub const STORED_BYTES_FIELD: &str = "stored_bytes";
/// About the time that the nodes take to learn that a full collection has room again.
const FULL_RETRY_AFTER_MS: u32 = 1_000;

/// A collection's number. Unlike its name, it is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CollectionId(pub u32);

impl CollectionId {
    /// The collection that every cluster has, and that cannot be dropped.
    pub const DEFAULT: CollectionId = CollectionId(0);

    pub fn is_default(self) -> bool {
        self == CollectionId::DEFAULT
    }
}

impl fmt::Display for CollectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What the cluster metadata records about one collection.
///
/// Shard indexes, model versions, experiment ids and import numbers count within the collection, so a restored copy
/// keeps them. Job ids and replica ids are unique in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CollectionState {
    pub id: CollectionId,
    pub name: CollectionName,
    /// The name from which the key of the pseudonyms is derived: the collection's own, or for a restored copy that of
    /// its origin. If an earlier collection had that name as its scope, it has a suffix. It never changes.
    pub pseudonym_scope: CollectionName,
    /// The time of creation in milliseconds since 1970, or 0 for the default collection.
    pub created_ms: i64,
    pub limits: CollectionLimits,
    /// The limit on stored bytes that the collection was last found to have reached, until it is below it again.
    pub reached_stored_bytes: Option<ReachedStorageLimit>,
    /// The number of the last purge that began before the collection was created, and so has not marked its shards.
    pub purges_before_creation: u64,
    /// Set while the collection is dropped and can still be taken back.
    pub dropped: Option<PendingDrop>,
    /// The shard map, which is empty until the initial placement. It may lag behind a shard's Raft membership, which is
    /// authoritative.
    pub shards: BTreeMap<ShardId, ShardPlacement>,
    /// The shard splits that have not ended yet, by parent.
    pub shard_splits: BTreeMap<ShardId, ShardSplit>,
    /// The slots of the shards that splits have replaced. Model versions and snapshots may still name these shards.
    pub retired_shards: BTreeMap<ShardId, SlotRange>,
    /// The current schema.
    pub schema: Arc<Schema>,
    /// Previous schemas by revision, kept while a job still needs them.
    pub earlier_schemas: BTreeMap<u64, Arc<Schema>>,
    /// The newest imports, by number.
    pub imports: BTreeMap<u32, ImportEntry>,
    /// The model registry, by version.
    pub models: BTreeMap<u64, RegisteredModel>,
    /// The live version.
    pub live: Option<ModelActivation>,
    /// Training schedules, by name.
    pub schedules: BTreeMap<String, ScheduleState>,
    /// Hyperparameter searches, by name.
    pub studies: BTreeMap<String, StudyState>,
    /// Scenarios (stored business rules), by name.
    pub scenarios: BTreeMap<String, Arc<Scenario>>,
    /// Experiments, running and ended, by name.
    pub experiments: BTreeMap<String, Arc<ExperimentState>>,
    /// The id of the latest experiment, even if it was removed; 0 before the first.
    pub last_experiment_id: ExperimentId,
    /// Jobs, by id.
    pub jobs: BTreeMap<u64, TrainingJob>,
    /// Progress history of each recent job, oldest step first. Keeps the current attempt's last report for each phase
    /// and epoch.
    pub progress_history: BTreeMap<u64, Vec<ProgressSample>>,
    /// The backups from which the collection descends, and whether it is being restored.
    pub restore: RestoreState,
    /// The uploads of vectors, rankers and text encoders that are not imported yet, by id.
    pub model_uploads: BTreeMap<u64, ModelUpload>,
    /// Disjoint sets of nodes, each of which has a replica of every item shard. Empty while there are only voters.
    #[serde(with = "FieldSince34::<26>")]
    pub serving_groups: Vec<Vec<NodeId>>,
    /// The latest earlier revisions of scenarios, newest first.
    #[serde(with = "FieldSince34::<27>")]
    pub scenario_history: Vec<Arc<PastScenario>>,
    #[serde(with = "FieldSince35::<28>")]
    pub model_updates: ModelUpdateRecord,
    /// When events have arrived. It is `None` before the first.
    #[serde(with = "FieldSince35::<29>")]
    pub event_arrivals: Option<EventArrivals>,
    /// The connectors and imports that have reported and are not retired, by name.
    #[serde(with = "FieldSince35::<30>")]
    pub connectors: BTreeMap<String, ConnectorState>,
    /// Whether checkouts and purchases have arrived.
    #[serde(with = "FieldSince36::<31>")]
    pub sale_reports: SaleReports,
    /// The text encoders that were in use when one was last set or removed. It is `None` if the collection has never
    /// had one, so that no item can have an embedding.
    #[serde(with = "FieldSince36::<32>")]
    pub text_encoders: Option<Vec<TextEncoder>>,
}

impl CollectionState {
    /// Returns true if another collection may store the same pseudonyms, so that clients must not see or test them.
    pub fn is_copy(&self) -> bool {
        self.name != self.pseudonym_scope
    }

    /// Returns true if a scenario, or an earlier revision of one, contains this exported pseudonym.
    pub fn has_scenario_naming(&self, pseudonym: &str) -> bool {
        let current = self.scenarios.values().map(|scenario| &scenario.rules);
        let past = self.scenario_history.iter().map(|past| &past.scenario.rules);
        current.chain(past).any(|rules| rules.named_pseudonyms().contains(&pseudonym))
    }

    /// Returns the phase, on which requests, the status, backups and deletions agree.
    pub fn phase(&self) -> CollectionPhase {
        match self.dropped.map(|dropped| dropped.deletion) {
            Some(DeletionStep::Scheduled | DeletionStep::Suspended) => CollectionPhase::Dropped,
            Some(DeletionStep::Closed { .. } | DeletionStep::ErasuresSaved(_)) => CollectionPhase::Deleting,
            None if self.is_restore_pending() => CollectionPhase::Restoring,
            None => CollectionPhase::Active,
        }
    }

    /// Returns the time from which a dropped collection is deleted, unless its deletion is suspended.
    pub fn deletion_time_ms(&self) -> Option<i64> {
        self.dropped.filter(|dropped| dropped.deletion != DeletionStep::Suspended).map(|dropped| dropped.delete_at_ms)
    }

    /// Returns the first purge that covers a deletion for which a shard has recorded the number `recorded`. A shard
    /// counts from its last mark, and so from 0 if it has none.
    pub fn covering_purge(&self, recorded: u64) -> u64 {
        recorded.max(self.purges_before_creation + 1)
    }

    /// Returns the error for a request that a dropped collection refuses.
    pub fn dropped_error(&self) -> Error {
        let name = &self.name;
        let message = format!("collection {name} was dropped; `docent collections undrop {name}` takes that back");
        Error::new(ErrorKind::NotFound, message).with_field_prefix("collection")
    }

    /// Returns `Overloaded` if a share of the stored bytes is used up. Senders keep and repeat a write that is refused
    /// in this way.
    pub fn ensure_not_full(&self, share: StorageShare) -> Result<()> {
        let Some(limit) = self.limits.stored_bytes else { return Ok(()) };
        let Some(reached) = self.reached_stored_bytes.filter(|reached| reached.limit >= limit) else { return Ok(()) };
        if share == StorageShare::Backend && !reached.is_reached_by_backend {
            return Ok(());
        }
        let refused = if reached.is_reached_by_backend { "new data" } else { "events of browsers" };
        let name = &self.name;
        let message = format!(
            "collection {name} has reached its limit of {limit} stored bytes and accepts no {refused}; delete some, or \
             raise the limit with `docent collections set-limits {name} --stored-bytes SIZE`"
        );
        Err(Error { field: Some(STORED_BYTES_FIELD.to_owned()), ..Error::overloaded(message, FULL_RETRY_AFTER_MS) })
    }
}

/// The phase of a collection's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionPhase {
    /// A restore has begun and has not finished. Each shard serves once it has all its records.
    Restoring,
    Active,
    /// It serves nothing, but still accepts restrictions such as erasures.
    Dropped,
    /// It accepts nothing, and is removed once its last erasures are saved.
    Deleting,
}

impl CollectionPhase {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        match self {
            CollectionPhase::Restoring => "restoring",
            CollectionPhase::Active => "active",
            CollectionPhase::Dropped | CollectionPhase::Deleting => "dropped",
        }
    }
}

/// The senders to whom stored bytes are charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageShare {
    /// The backend is charged nothing that a page can multiply, so no stranger can use up its share.
    Backend,
    /// Browsers may use what the backend leaves.
    Browsers,
}

/// The size of a shard's records before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBytes {
    pub total: u64,
    /// The part of the total that the events of browsers, served lists and enrollments take.
    pub of_browsers: u64,
}

/// A limit that a collection's stored bytes have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReachedStorageLimit {
    pub limit: u64,
    /// Whether they have reached it even without [`StoredBytes::of_browsers`].
    pub is_reached_by_backend: bool,
}

/// What a collection may use. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionLimits {
    /// Requests per second on each node.
    pub requests_per_second: Option<u32>,
    /// The bytes of users, items and events, counted for one replica of each shard.
    pub stored_bytes: Option<u64>,
    /// The bytes of one model version.
    pub model_bytes: Option<u64>,
}

impl CollectionLimits {
    /// Returns `Invalid`, naming the field, for a limit that would allow nothing or that no node can reach.
    pub fn validate(&self) -> Result<()> {
        if self.requests_per_second.is_some_and(|limit| !(1..=MAX_RATE_LIMIT).contains(&limit)) {
            let message = format!("requests_per_second must be 1 to {MAX_RATE_LIMIT}; leave it out for no limit");
            return Err(Error::invalid("requests_per_second", message));
        }
        for (field, limit) in [("stored_bytes", self.stored_bytes), ("model_bytes", self.model_bytes)] {
            if limit == Some(0) {
                return Err(Error::invalid(field, format!("{field} must be at least 1; leave it out for no limit")));
            }
        }
        Ok(())
    }
}

/// The times of a drop, in milliseconds since 1970 by the clock of the leading coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDrop {
    pub dropped_ms: i64,
    /// The time from which the collection is deleted and purged.
    pub delete_at_ms: i64,
    pub deletion: DeletionStep,
}

/// How far the deletion of a dropped collection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionStep {
    /// It waits for its time.
    Scheduled,
    /// It waits for another drop, because the metadata was recovered from a copy that may have missed an undrop.
    Suspended,
    /// Since this time, a node is to save the collection's last erasure list.
    Closed {
        closed_ms: i64,
    },
    ErasuresSaved(FinalErasureList),
}

/// What is known about the erasure list that a collection had when it was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FinalErasureList {
    Empty,
    /// The digest of its entries, by which a restore recognizes a stored copy.
    Digest(u64),
    Unknown,
}

/// What remains of a deleted collection, for restores and for later collections with its name. It names no person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedCollection {
    pub name: CollectionName,
    pub pseudonym_scope: CollectionName,
    pub lineage: ClusterLineage,
    pub erasure_list: FinalErasureList,
}

/// A change of the set of collections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionChange {
    /// Creates an empty collection, and places its shards.
    Create {
        name: CollectionName,
        /// See [`CollectionState::pseudonym_scope`]. `None` chooses one that no other collection has had.
        pseudonym_scope: Option<CollectionName>,
        limits: CollectionLimits,
        user_shards: u16,
        item_shards: u16,
    },
    /// Replaces all limits.
    SetLimits { id: CollectionId, limits: CollectionLimits },
    /// Stops serving a collection at once, and deletes it after `keep_ms`.
    Drop { id: CollectionId, keep_ms: u64 },
    /// Takes a drop back.
    Undrop(CollectionId),
    /// Stops a collection whose deletion is due from accepting restrictions.
    Close(CollectionId),
    /// Reports the erasure list of a collection that was closed at `closed_ms`.
    RecordFinalErasures { id: CollectionId, closed_ms: i64, list: FinalErasureList },
    /// Moves a drop that a wrong clock has dated in the future to the present. It needs format 35.
    RedateDrop(CollectionId),
}

/// One collection, and the state of the cluster metadata that it was taken from. Clones are cheap.
#[derive(Clone, Debug)]
pub struct CollectionView {
    pub cluster: Arc<ClusterMetadata>,
    pub collection: Arc<CollectionState>,
}

impl CollectionView {
    /// Selects a collection, which may be dropped.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist.
    pub fn new(cluster: Arc<ClusterMetadata>, id: CollectionId) -> Result<CollectionView> {
        let collection = cluster.collections.require(id)?.clone();
        Ok(CollectionView { cluster, collection })
    }
}

/// All collections of a cluster, including dropped ones. It always holds the default collection.
///
/// Successive states of the metadata share the collections that have not changed, so [`Arc::ptr_eq`] finds changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<Arc<CollectionState>>", into = "Vec<Arc<CollectionState>>")]
pub struct CollectionMap {
    by_id: BTreeMap<CollectionId, Arc<CollectionState>>,
    ids_by_name: BTreeMap<CollectionName, CollectionId>,
}

impl CollectionMap {
    pub fn get(&self, id: CollectionId) -> Option<&Arc<CollectionState>> {
        self.by_id.get(&id)
    }

    /// Like [`CollectionMap::get`], but returns `NotFound` for a collection that does not exist.
    pub fn require(&self, id: CollectionId) -> Result<&Arc<CollectionState>> {
        self.get(id).ok_or_else(|| no_such_collection(format_args!("number {id}")))
    }

    /// Returns the collection with this name, or `NotFound`.
    pub fn require_named(&self, name: &CollectionName) -> Result<&Arc<CollectionState>> {
        let collection = self.ids_by_name.get(name).and_then(|id| self.get(*id));
        collection.ok_or_else(|| no_such_collection(name))
    }

    /// Returns a collection for modification, after copying it if it is shared. Its id and name must not be changed.
    pub fn get_mut(&mut self, id: CollectionId) -> Option<&mut CollectionState> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }

    pub fn default_collection(&self) -> &Arc<CollectionState> {
        &self.by_id[&CollectionId::DEFAULT]
    }

    pub fn default_collection_mut(&mut self) -> &mut CollectionState {
        Arc::make_mut(self.by_id.entry(CollectionId::DEFAULT).or_default())
    }

    /// Returns all collections in order of their ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<CollectionState>> + Clone {
        self.by_id.values()
    }

    /// Returns the collections that are not dropped, in order of their ids.
    pub fn active(&self) -> impl Iterator<Item = &Arc<CollectionState>> + Clone {
        self.iter().filter(|collection| collection.dropped.is_none())
    }

    /// Returns the collections that `earlier` lacks, or does not share with this map.
    pub fn changed_since(&self, earlier: &CollectionMap) -> impl Iterator<Item = &Arc<CollectionState>> {
        self.iter().filter(|collection| earlier.get(collection.id).is_none_or(|old| !Arc::ptr_eq(old, collection)))
    }

    /// Returns the ids of the collections that only `earlier` has.
    pub fn removed_since(&self, earlier: &CollectionMap) -> impl Iterator<Item = CollectionId> {
        earlier.by_id.keys().copied().filter(|id| !self.by_id.contains_key(id))
    }

    /// Returns true if there is no other collection than the default one. Messages then do not name it.
    pub fn has_only_default(&self) -> bool {
        self.by_id.len() == 1
    }

    /// Adds a collection whose name is free, or replaces the state of an existing one.
    pub fn insert(&mut self, collection: Arc<CollectionState>) {
        self.ids_by_name.insert(collection.name.clone(), collection.id);
        self.by_id.insert(collection.id, collection);
    }

    /// Removes a collection, unless it is the default one.
    pub fn remove(&mut self, id: CollectionId) -> Option<Arc<CollectionState>> {
        if id.is_default() {
            return None;
        }
        let removed = self.by_id.remove(&id)?;
        self.ids_by_name.remove(&removed.name);
        Some(removed)
    }
}

impl Default for CollectionMap {
    fn default() -> CollectionMap {
        CollectionMap::from(Vec::new())
    }
}

impl From<Vec<Arc<CollectionState>>> for CollectionMap {
    fn from(collections: Vec<Arc<CollectionState>>) -> CollectionMap {
        let mut map = CollectionMap { by_id: BTreeMap::new(), ids_by_name: BTreeMap::new() };
        map.insert(Arc::default());
        for collection in collections {
            map.insert(collection);
        }
        map
    }
}

impl From<CollectionMap> for Vec<Arc<CollectionState>> {
    fn from(map: CollectionMap) -> Vec<Arc<CollectionState>> {
        map.by_id.into_values().collect()
    }
}

fn no_such_collection(name: impl fmt::Display) -> Error {
    let message = format!("there is no collection {name}; `docent collections list` shows those that exist");
    Error { field: Some("collection".to_owned()), ..Error::new(ErrorKind::NotFound, message) }
}
