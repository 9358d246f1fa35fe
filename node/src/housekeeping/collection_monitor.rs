//! Starts and ends the background tasks of each collection, and suspends those of idle ones.
//!
//! One request to each node returns a revision of every shard that it leads. A collection is idle if all its shards
//! were reported twice in a row with the same revisions, and its local replicas have not changed either. An idle
//! collection therefore costs a few bytes in each response, and any doubt makes its tasks poll their shards again.

use crate::live_counts::uncounted_users;
use crate::memory_budget::{MemoryParts, fair_limit};
use crate::models::huge_pages;
use crate::models::scratch_space::DiskScratchSpace;
use crate::replicas::local_collection::{LocalCollection, LocalCollections};
use crate::replicas::local_replica::{LocalReplica, LocalReplicas, ReplicaState};
use docent_gateway::Gateway;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::{Clock, Deadline};
use docent_types::collection::CollectionState;
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, Result, ShardId};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval between checks. It is that of popularity, so counts are as fresh after idleness as at other times.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls `start_tasks` for each new collection, wakes those whose metadata has changed, and removes deleted ones.
pub(crate) async fn follow_metadata(
    collections: Arc<LocalCollections>,
    mut metadata_watch: watch::Receiver<Arc<ClusterMetadata>>,
    start_tasks: impl Fn(Arc<LocalCollection>),
) -> Result<()> {
    let mut previous: Option<Arc<ClusterMetadata>> = None;
    loop {
        let metadata = metadata_watch.borrow_and_update().clone();
        for state in metadata.collections.iter() {
            let earlier = previous.as_ref().and_then(|previous| previous.collections.get(state.id));
            if earlier.is_some_and(|earlier| Arc::ptr_eq(earlier, state)) {
                continue;
            }
            let Ok(collection) = collections.get(state.id) else { continue };
            match earlier {
                Some(_) => collection.wake(),
                None => start_tasks(collection),
            }
        }
        collections.remove_deleted();
        previous = Some(metadata);
        if metadata_watch.changed().await.is_err() {
            return Ok(());
        }
    }
}

/// The task that finds the idle collections, and does the periodic work that all collections share.
pub(crate) struct CollectionMonitor {
    pub(crate) collections: Arc<LocalCollections>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) scratch: Arc<DiskScratchSpace>,
    pub(crate) gateway: Gateway,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) memory_limits: MemoryParts,
}

impl CollectionMonitor {
    /// Runs for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        let mut fingerprints: BTreeMap<CollectionId, u64> = BTreeMap::new();
        loop {
            let next_check = Deadline::after(CHECK_INTERVAL);
            self.scratch.check_readable()?;
            huge_pages::enable_if_useful(|| self.replicas.largest_catalog_size());
            self.divide_memory();

            let revisions = self.fetch_revisions().await;
            let previous_fingerprints = std::mem::take(&mut fingerprints);
            let now_ms = self.clock.now_ms();
            let mut idle_count = 0;
            let mut model_count = 0;
            for collection in self.collections.all() {
                let replicas = self.replicas.in_collection(collection.id);
                let mut is_idle = false;
                if let Some(fingerprint) = fingerprint(&collection.state(), &revisions, &replicas) {
                    is_idle = previous_fingerprints.get(&collection.id) == Some(&fingerprint);
                    fingerprints.insert(collection.id, fingerprint);
                }
                collection.set_idle(is_idle);
                idle_count += u32::from(is_idle);

                for replica in &replicas {
                    if let ReplicaState::Items(items) = &replica.state {
                        items.serving.titles().clear_if_idle(now_ms);
                    }
                }
                if is_idle && let Some(table) = self.replicas.item_table(collection.id) {
                    table.advance_to(now_ms);
                }
                model_count += collection.models.all().len();
            }
            metrics::gauge!("docent_collections_idle").set(idle_count);
            metrics::gauge!("docent_models_staged").set(model_count as f64);
            tokio::time::sleep(next_check.remaining()).await;
        }
    }

    /// Divides the parts of the memory budget that have a cache in each collection or replica.
    fn divide_memory(&self) {
        let limits = &self.memory_limits;
        let tables = self.replicas.item_tables();
        let search_bytes = fair_limit(limits.searches, tables.iter().map(|table| table.search_cache_bytes()));
        let filter_bytes = fair_limit(limits.filters, tables.iter().map(|table| table.filter_cache_bytes()));
        for table in &tables {
            table.set_cache_limits(search_bytes, filter_bytes);
        }

        let replicas = self.replicas.all();
        let tracker_sizes = replicas.iter().map(|replica| replica.state.changes().used_bytes());
        let tracker_bytes = fair_limit(limits.changed_users, tracker_sizes);
        for replica in &replicas {
            replica.state.changes().clear_if_above(tracker_bytes);
        }

        let uncounted_bytes = fair_limit(limits.uncounted_users, uncounted_users::sizes(&self.replicas));
        uncounted_users::forget_above(&self.replicas, uncounted_bytes);
    }

    /// Returns the revisions of the shards whose leaders respond.
    async fn fetch_revisions(&self) -> BTreeMap<ShardId, u64> {
        let metadata = self.gateway.newest_metadata();
        // A single collection is polled as cheaply by its own tasks.
        if metadata.collections.has_only_default() {
            return BTreeMap::new();
        }
        let request = ShardRequest::ListShardRevisions;
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        let alive_nodes = metadata.nodes.values().filter(|node| node.is_alive);
        let calls: Vec<_> = alive_nodes.map(|node| self.gateway.call_node(node.id, &request, deadline)).collect();
        let mut revisions = Vec::new();
        for response in join_all(calls).await {
            if let Ok(ShardResponse::ShardRevisions(reported)) = response {
                revisions.extend(reported);
            }
        }
        revisions.into_iter().collect()
    }
}

/// Returns a hash that changes with a collection's shards and local replicas, or `None` if a shard was not reported.
fn fingerprint(
    collection: &CollectionState,
    revisions: &BTreeMap<ShardId, u64>,
    replicas: &[Arc<LocalReplica>],
) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    for shard in collection.shards.keys() {
        revisions.get(shard)?.hash(&mut hasher);
    }
    for replica in replicas {
        (replica.replica_id, replica.group.applied_index(), replica.group.is_leader()).hash(&mut hasher);
    }
    Some(hasher.finish())
}
