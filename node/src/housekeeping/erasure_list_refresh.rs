//! Writes a collection's erasure list to `backup_dir` soon after it has changed, so that the loss of the cluster
//! undoes only the last moments' erasures, opt-outs, blocks and take-downs.
//!
//! The nodes ask each other for changes, so this needs no coordinator, and wakes no idle shard. The first node that can
//! write does so. Two that cannot reach each other both write, which is safe.

use crate::housekeeping::erasure_list::{ErasureListTask, MAX_RETRY_PAUSE};
use crate::replicas::local_replica::LocalReplicas;
use bytes::Bytes;
use docent_object_storage::Location;
use docent_object_storage::collection_folders::collection_folder;
use docent_object_storage::erasure_list::find_list_owners;
use docent_proto::internal::ServiceId;
use docent_proto::internal::list_changes::ListChanges;
use docent_rpc::{PeerClient, RpcHandler};
use docent_runtime::Deadline;
use docent_types::metadata::ClusterMetadata;
use docent_types::placement::NodeState;
use docent_types::upgrade::Feature;
use docent_types::{ClusterId, CollectionId, NodeId, Result, ShardId, codec};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A list takes a scan of its collection, so the pause after writing is this many times as long as the writing.
const WRITE_PAUSE_FACTOR: u32 = 10;
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(300);
/// The same for listing the folders of all collections.
const LISTING_PAUSE_FACTOR: u32 = 100;
/// The shortest pause after requests to a bucket, which cost money and may each leave a version of an object.
const MIN_BUCKET_PAUSE: Duration = Duration::from_secs(15);

/// The handler of `ServiceId::ListChanges`.
pub(crate) struct ListChangeService(pub(crate) Arc<LocalReplicas>);

impl RpcHandler for ListChangeService {
    fn call(&self, _body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        std::future::ready(Ok(codec::encode(&local_changes(&self.0)))).boxed()
    }
}

fn local_changes(replicas: &LocalReplicas) -> ListChanges {
    let mut last_indexes = Vec::new();
    for replica in replicas.all() {
        let index = replica.last_listed_change.load(Ordering::Relaxed);
        if index > 0 {
            last_indexes.push((replica.shard_id, index));
        }
    }
    ListChanges { last_indexes, can_write: replicas.can_write_erasure_lists.load(Ordering::Relaxed) }
}

/// Writes the lists after each purge and, on a node with `backup_dir`, after each change. Runs for the life of the node.
pub(crate) async fn keep_erasure_lists_current(task: ErasureListTask) -> Result<()> {
    let Some(dir) = &task.backup_dir else { return task.follow_purges().await };
    tokio::select! {
        result = task.follow_purges() => result,
        result = ErasureListRefresher::new(&task, dir).run() => result,
    }
}

/// Finds the collections whose stored list is outdated, and writes their lists.
struct ErasureListRefresher<'a> {
    task: &'a ErasureListTask,
    dir: &'a Location,
    /// A node that has run before may have stopped between a change and its list.
    has_restarted: bool,
    /// The last change of each shard that this node has noticed.
    noticed_indexes: BTreeMap<ShardId, u64>,
    /// The other clusters that have a list in each collection's folder.
    noticed_owners: BTreeMap<CollectionId, BTreeSet<ClusterId>>,
    /// The collections with a change that no list of this node has.
    changed: BTreeSet<CollectionId>,
    /// The collections whose list is to be written although no change is known. Each round takes one.
    unconfirmed: BTreeSet<CollectionId>,
    next_listing: Instant,
}

impl<'a> ErasureListRefresher<'a> {
    fn new(task: &'a ErasureListTask, dir: &'a Location) -> ErasureListRefresher<'a> {
        ErasureListRefresher {
            task,
            dir,
            has_restarted: task.cluster_metadata.borrow().backups.list_writers.contains_key(&task.node),
            noticed_indexes: BTreeMap::new(),
            noticed_owners: BTreeMap::new(),
            changed: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            next_listing: Instant::now(),
        }
    }

    /// Runs for the life of the node.
    async fn run(mut self) -> Result<()> {
        self.task.replicas.can_write_erasure_lists.store(true, Ordering::Relaxed);
        let mut failure_pause = POLL_INTERVAL;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let metadata = self.task.cluster_metadata.borrow().clone();
            if !metadata.supports(Feature::ExtendedErasureLists) || self.has_earlier_writer(&metadata).await {
                continue;
            }
            self.notice_changes(&metadata).await;
            if Instant::now() >= self.next_listing {
                let started = Instant::now();
                self.notice_other_owners(&metadata).await;
                self.next_listing = Instant::now() + self.min_pause().max(started.elapsed() * LISTING_PAUSE_FACTOR);
            }
            self.changed.extend(self.unconfirmed.pop_first());
            if self.changed.is_empty() {
                continue;
            }

            let started = Instant::now();
            let has_succeeded = self.write_changed_lists(&metadata).await;
            self.task.replicas.can_write_erasure_lists.store(has_succeeded, Ordering::Relaxed);
            // A failure has mostly waited for a timeout, so its duration says nothing about the size of a list.
            let pause = if has_succeeded {
                failure_pause = POLL_INTERVAL;
                MAX_WRITE_PAUSE.min(started.elapsed() * WRITE_PAUSE_FACTOR)
            } else {
                failure_pause = MAX_RETRY_PAUSE.min(failure_pause * 2);
                failure_pause
            };
            tokio::time::sleep(pause.max(self.min_pause())).await;
        }
    }

    fn min_pause(&self) -> Duration {
        match self.dir {
            Location::Local(_) => Duration::ZERO,
            Location::Bucket(_) => MIN_BUCKET_PAUSE,
        }
    }

    async fn has_earlier_writer(&self, metadata: &ClusterMetadata) -> bool {
        for (node, _) in metadata.backups.list_writers.range(..self.task.node) {
            if self.fetch_changes(*node).await.is_some_and(|changes| changes.can_write) {
                return true;
            }
        }
        false
    }

    /// Returns `None` if the node does not respond. The other replicas of its shards then report their changes.
    async fn fetch_changes(&self, node: NodeId) -> Option<ListChanges> {
        if node == self.task.node {
            return Some(local_changes(&self.task.replicas));
        }
        let call = self.task.peers.call(node, ServiceId::ListChanges, Bytes::new(), Deadline::after(REQUEST_TIMEOUT));
        codec::decode("the changes of erasure lists", &call.await.ok()?).ok()
    }

    async fn notice_changes(&mut self, metadata: &ClusterMetadata) {
        let nodes = metadata.nodes.values().filter(|node| node.state != NodeState::Removed);
        let responses = join_all(nodes.map(|node| self.fetch_changes(node.id))).await;
        let mut indexes: BTreeMap<ShardId, u64> = BTreeMap::new();
        for (shard, index) in responses.into_iter().flatten().flat_map(|changes| changes.last_indexes) {
            let highest = indexes.entry(shard).or_default();
            *highest = index.max(*highest);
        }
        // An index may also fall, when a shard is recovered from a replica that was behind.
        let changed = indexes.iter().filter(|(shard, index)| self.noticed_indexes.get(shard) != Some(index));
        self.changed.extend(changed.map(|(shard, _)| shard.collection));
        self.noticed_indexes = indexes;
    }

    /// Finds the folders in which another cluster has begun to write lists. A newer list of this cluster shows a later
    /// restore that the other one is no replacement for it.
    async fn notice_other_owners(&mut self, metadata: &ClusterMetadata) {
        let Some(cluster) = &metadata.cluster else { return };
        self.noticed_owners.retain(|id, _| metadata.collections.get(*id).is_some());
        for collection in metadata.collections.active() {
            let folder = collection_folder(self.dir, &collection.name);
            // A collection has no folder before its first list, and other failures show when a list is written.
            let Ok(mut owners) = self.task.on_disk(move || find_list_owners(&folder)).await else { continue };
            let has_own_list = owners.remove(&collection.lineage(cluster.id).latest());
            let is_due = match self.noticed_owners.get(&collection.id) {
                Some(noticed) => !owners.is_subset(noticed),
                None => self.has_restarted || !owners.is_empty(),
            };
            if has_own_list && is_due {
                self.unconfirmed.insert(collection.id);
            }
            self.noticed_owners.insert(collection.id, owners);
        }
    }

    /// Returns true if all lists were written. The others stay due.
    async fn write_changed_lists(&mut self, metadata: &ClusterMetadata) -> bool {
        for id in std::mem::take(&mut self.changed) {
            let Some(collection) = metadata.collections.get(id) else { continue };
            if let Err(error) = self.task.write_list(Some(self.dir), collection).await {
                tracing::warn!(collection = %collection.name, %error, "cannot save the changed erasure list; retrying");
                self.changed.insert(id);
            }
        }
        self.changed.is_empty()
    }
}
