//! What this node keeps in memory for each collection, whichever of its shards it hosts.
//!
//! A collection's background tasks work in rounds. While `housekeeping::collection_monitor` finds the collection idle,
//! they wait without a timer and call no shard, so that its Raft groups can sleep.

use docent_gateway::state::local_products::LocalProducts;
use docent_serving::models::LoadedModels;
use docent_serving::products::ProductDirectories;
use docent_serving::shard_popularity::CountedProducts;
use docent_types::collection::{CollectionState, CollectionView};
use docent_types::metadata::ClusterMetadata;
use docent_types::product::VariantsByProduct;
use docent_types::{CollectionId, Error, ErrorKind, ItemId, Result};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// One collection on this node.
pub struct LocalCollection {
    pub id: CollectionId,
    pub models: LoadedModels,
    pub product_directories: Arc<ProductDirectories>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    /// The products by which the popularity of all local shards is counted.
    pub(crate) counted_products: Mutex<Arc<CountedProducts>>,
    /// The monotonic time up to which popularity counts have used their CPU budget. The lock also serializes counts.
    pub(crate) count_budget_used_until: Arc<tokio::sync::Mutex<Duration>>,
    /// Set while a restored version is loading, once the popularity counts include the restored events.
    pub(crate) has_restored_counts: AtomicBool,
    /// Whether the latest attempt to stage the required versions ended with an error.
    pub(crate) is_staging_blocked: AtomicBool,
    /// Cancelled when the collection has left the cluster metadata.
    pub(crate) deleted: CancellationToken,
    /// True while the collection's shards do not change. Its background tasks watch this to learn when to resume.
    is_idle: watch::Sender<bool>,
}

impl LocalCollection {
    /// Returns the collection's newest metadata, which is empty once it has been deleted.
    pub fn state(&self) -> Arc<CollectionState> {
        self.state_in(&self.cluster_metadata.borrow())
    }

    /// Returns [`Self::state`] together with the cluster metadata.
    pub fn view(&self) -> CollectionView {
        let cluster = self.cluster_metadata.borrow().clone();
        CollectionView { collection: self.state_in(&cluster), cluster }
    }

    pub(crate) fn state_in(&self, cluster: &ClusterMetadata) -> Arc<CollectionState> {
        match cluster.collections.get(self.id) {
            Some(state) => state.clone(),
            None => Arc::new(CollectionState { id: self.id, ..CollectionState::default() }),
        }
    }

    /// Tells the collection's tasks that its metadata or its local replicas have changed.
    pub(crate) fn wake(&self) {
        self.is_idle.send_replace(false);
    }

    /// Records whether the collection is idle, and wakes its tasks if it has ceased to be.
    pub fn set_idle(&self, is_idle: bool) {
        self.is_idle.send_if_modified(|current| {
            let was_idle = std::mem::replace(current, is_idle);
            was_idle && !is_idle
        });
    }

    pub fn round_timer(&self) -> RoundTimer {
        RoundTimer { is_idle: self.is_idle.subscribe(), was_idle_at_start: false }
    }
}

/// Decides when one of a collection's tasks starts its next round.
pub struct RoundTimer {
    is_idle: watch::Receiver<bool>,
    /// A round that began while the collection was idle has seen its last change.
    was_idle_at_start: bool,
}

impl RoundTimer {
    /// Waits for `interval`, or until the collection is woken. If it is idle and the last round `is_complete`, there is
    /// no time limit, and the result is true.
    pub async fn wait(&mut self, interval: Duration, is_complete: bool) -> bool {
        let is_suspended = is_complete && self.was_idle_at_start;
        tokio::select! {
            biased;
            Ok(()) = self.is_idle.changed() => {}
            () = tokio::time::sleep(interval), if !is_suspended => {}
            else => {}
        }
        self.was_idle_at_start = *self.is_idle.borrow_and_update();
        is_suspended
    }

    /// Returns true if the round that starts now may be the last for a long time, so that it must not be skipped.
    pub(crate) fn is_last_round(&self) -> bool {
        self.was_idle_at_start
    }
}

/// The collections on this node. Each is created at its first use.
pub struct LocalCollections {
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    by_id: RwLock<BTreeMap<CollectionId, Arc<LocalCollection>>>,
}

impl LocalCollections {
    pub fn new(cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>) -> LocalCollections {
        LocalCollections { cluster_metadata, by_id: RwLock::default() }
    }

    pub(crate) fn cluster_metadata(&self) -> Arc<ClusterMetadata> {
        self.cluster_metadata.borrow().clone()
    }

    /// Returns a collection, or `WrongShard`, which makes the caller try another node.
    pub fn get(&self, id: CollectionId) -> Result<Arc<LocalCollection>> {
        if let Some(collection) = self.by_id.read().get(&id) {
            return Ok(collection.clone());
        }
        // The check is made under the lock, so that a deleted collection cannot come back.
        let mut by_id = self.by_id.write();
        if self.cluster_metadata.borrow().collections.get(id).is_none() {
            return Err(Error::new(ErrorKind::WrongShard, format!("collection number {id} is not on this node")));
        }
        let collection = LocalCollection {
            id,
            models: LoadedModels::default(),
            product_directories: Arc::default(),
            cluster_metadata: self.cluster_metadata.clone(),
            counted_products: Mutex::default(),
            count_budget_used_until: Arc::default(),
            has_restored_counts: AtomicBool::new(false),
            is_staging_blocked: AtomicBool::new(false),
            deleted: CancellationToken::new(),
            is_idle: watch::Sender::new(false),
        };
        Ok(by_id.entry(id).or_insert(Arc::new(collection)).clone())
    }

    pub(crate) fn all(&self) -> Vec<Arc<LocalCollection>> {
        self.by_id.read().values().cloned().collect()
    }

    /// Forgets the collections that have left the cluster metadata, and ends their tasks.
    pub(crate) fn remove_deleted(&self) {
        let mut by_id = self.by_id.write();
        let metadata = self.cluster_metadata.borrow().clone();
        by_id.retain(|id, collection| {
            let exists = metadata.collections.get(*id).is_some();
            if !exists {
                collection.deleted.cancel();
            }
            exists
        });
    }
}

impl LocalProducts for LocalCollections {
    fn find_variants(&self, collection: CollectionId, attribute: &str, ids: &BTreeSet<ItemId>) -> VariantsByProduct {
        let directory = self.get(collection).and_then(|collection| collection.product_directories.get(attribute));
        directory.map(|directory| directory.find_variants(ids)).unwrap_or_default()
    }
}
