//! Stages model versions on this node: downloads and verifies their parts, builds and probes their indexes, and reports
//! the result in heartbeats.

use crate::internal_error;
use crate::membership::coordinators::StagedModels;
use crate::models::huge_pages;
use crate::models::part_store::{PartStore, part_file_name};
use crate::models::scratch_space::DiskScratchSpace;
use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState};
use docent_rpc::PeerClient;
use docent_runtime::BlockingExecutor;
use docent_serving::algorithm::{PartBytes, ServableAlgorithm};
use docent_serving::item_table::IndexedShard;
use docent_serving::models::LoadedModel;
use docent_serving::slot_set::SlotSet;
use docent_types::collection::CollectionView;
use docent_types::metadata::{ClusterMetadata, ModelPart, ModelState, RegisteredModel};
use docent_types::{CollectionId, Error, ErrorKind, Keyspace, NodeId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// Pause before a failed staging is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between rechecks of a staged version. Its indexes must be rebuilt after a Raft snapshot is installed,
/// or when many items have changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long an evicted rollback target stays loaded. It may just have been live, and gateways may still ask for it.
const EVICTION_DELAY: Duration = Duration::from_secs(10);
/// The number of collections that may load a version or build an index at the same time, which bounds their memory.
pub(crate) const CONCURRENT_BUILDS: usize = 3;
/// The number of attempts after which a corrupt or unsupported version is reported as failed.
const MAX_STAGING_ATTEMPTS: u32 = 3;

/// The task that loads the versions that one collection requires, and unloads its others.
pub struct ModelStager {
    /// The algorithms that this node can serve.
    pub algorithms: Vec<&'static dyn ServableAlgorithm>,
    pub replicas: Arc<LocalReplicas>,
    pub collection: Arc<LocalCollection>,
    pub part_store: Arc<PartStore>,
    pub peer_client: Arc<dyn PeerClient>,
    pub scratch: Arc<DiskScratchSpace>,
    /// Publishes the staged models to the heartbeat.
    pub staged: watch::Sender<BTreeMap<CollectionId, StagedModels>>,
    pub node: NodeId,
    /// Threads for reading parts and building indexes.
    pub threads: BlockingExecutor,
    /// Shared by all collections.
    pub build_permits: Arc<Semaphore>,
}

impl Drop for ModelStager {
    fn drop(&mut self) {
        self.staged.send_if_modified(|staged| staged.remove(&self.collection.id).is_some());
    }
}

impl ModelStager {
    /// Runs until it is cancelled.
    pub async fn run(self) -> Result<()> {
        let mut failure_counts: BTreeMap<u64, u32> = BTreeMap::new();
        let mut eviction = EvictionTimer::default();
        let mut timer = self.collection.round_timer();
        loop {
            self.release_closed_shards().await?;
            let is_staged = Box::pin(self.stage_required_versions(&mut failure_counts)).await;
            // Staging may take long. Use the newest metadata, so that a version added meanwhile is not unloaded.
            let view = self.collection.view();
            let loaded_versions = eviction.versions_to_keep_loaded(&view, Instant::now());
            self.unload_other_versions(&loaded_versions);
            let download = Box::pin(self.download_evicted_parts(&view)).await;
            if let Err(error) = &download {
                tracing::debug!(%error, "the parts of the rollback target are not downloaded yet");
            }
            let is_complete = is_staged
                && download.is_ok()
                && loaded_versions == required_versions(&view)
                && !self.has_unassigned_items(&view);
            drop(view);
            timer.wait(if is_staged { RECHECK_INTERVAL } else { RETRY_INTERVAL }, is_complete).await;
        }
    }

    /// Frees the items of the replicas that have left this node. The indexes are then built again without them.
    async fn release_closed_shards(&self) -> Result<()> {
        match self.replicas.item_table(self.collection.id) {
            Some(table) if table.has_closed_shards() => self.run_blocking(move || table.release_closed_shards()).await,
            _ => Ok(()),
        }
    }

    /// Returns true if the item table still has a shard that is no longer assigned to this node.
    fn has_unassigned_items(&self, view: &CollectionView) -> bool {
        let shards = view.collection.shards_in_keyspace(Keyspace::Items).filter(|shard| shard.is_on_node(self.node));
        let assigned: SlotSet = shards.map(|shard| SlotSet::from(shard.slots)).collect();
        self.replicas.item_table(self.collection.id).is_some_and(|table| !assigned.contains_all(table.slots()))
    }

    /// Returns true if nothing is left to do for any required version.
    async fn stage_required_versions(&self, failure_counts: &mut BTreeMap<u64, u32>) -> bool {
        let view = self.collection.view();
        let required = required_versions(&view);
        let mut is_blocked = false;
        // The rollback target is usually older than the live version, which must not wait for it.
        let mut versions = Vec::from_iter(&required);
        versions.sort_by_key(|version| view.collection.live.is_none_or(|live| live.version != **version));
        for version in versions {
            let Some(model) = view.collection.models.get(version) else { continue };
            if let Err(error) = self.stage(&view.cluster, model).await {
                tracing::debug!(version, %error, "model version is not staged yet");
                self.record_failure(*version, error, failure_counts.entry(*version).or_default());
                is_blocked = true;
            }
        }
        self.collection.is_staging_blocked.store(is_blocked, Ordering::Relaxed);
        required.iter().all(|version| self.is_staged(&view, *version))
    }

    /// Updates what heartbeats report about the collection.
    fn update_staged(&self, update: impl FnOnce(&mut StagedModels)) {
        self.staged.send_if_modified(|by_collection| {
            let staged = by_collection.entry(self.collection.id).or_default();
            let previous = staged.clone();
            update(staged);
            *staged != previous
        });
    }

    /// Counts a failure that is the version's own fault, and reports the version as failed after
    /// [`MAX_STAGING_ATTEMPTS`]. Other failures, such as an unreachable holder, are retried indefinitely.
    fn record_failure(&self, version: u64, error: Error, failure_count: &mut u32) {
        if !matches!(error.kind, ErrorKind::Corrupt | ErrorKind::Invalid | ErrorKind::Unsupported) {
            return;
        }
        *failure_count += 1;
        if *failure_count == MAX_STAGING_ATTEMPTS {
            let collection = self.collection.state().name.clone();
            tracing::warn!(%collection, version, %error, "model version cannot be staged on this node");
            self.update_staged(|staged| {
                staged.failed_versions.insert(version, error.message);
            });
        }
    }

    /// Returns true if nothing is left to do for a version: every replica assigned to this node can serve it, or it has
    /// failed.
    fn is_staged(&self, view: &CollectionView, version: u64) -> bool {
        let assigned_count = view.collection.hosted_shards().filter(|shard| shard.is_on_node(self.node)).count();
        let staged = self.staged.borrow().get(&self.collection.id).cloned().unwrap_or_default();
        let has_failed = staged.failed_versions.contains_key(&version);
        has_failed
            || (self.collection.models.contains(version)
                && staged.ready_shards.get(&version).map(BTreeSet::len) == Some(assigned_count))
    }

    /// Returns the local shards that can serve a version.
    fn ready_shards(&self, version: u64) -> BTreeSet<ShardId> {
        self.replicas
            .in_collection(self.collection.id)
            .iter()
            .filter(|replica| self.can_serve(replica, version))
            .map(|replica| replica.shard_id)
            .collect()
    }

    /// A user shard needs only the model's global part. An item shard needs its index and any live counts; until it has
    /// them, gateways prefer its other replicas.
    fn can_serve(&self, replica: &LocalReplica, version: u64) -> bool {
        match &replica.state {
            ReplicaState::Users(_) => self.collection.models.contains(version),
            ReplicaState::Items(items) => items.serving.is_version_ready(version),
        }
    }

    /// Loads a version's global part, builds any missing indexes, and publishes which shards are ready.
    async fn stage(&self, cluster_metadata: &ClusterMetadata, model: &RegisteredModel) -> Result<()> {
        let version = model.version;
        if model.is_restored() && model.state == ModelState::Validated {
            self.ensure_restore_has_arrived()?;
        }
        if let Some(attribute) = &model.product_attribute {
            // Without the directory, the version could not read any history.
            self.collection.product_directories.get(attribute)?;
        }
        if !self.collection.models.contains(version) {
            self.download_parts(cluster_metadata, &[&model.global]).await?;
            let _permit = self.build_permits.acquire().await.map_err(internal_error)?;
            let bytes = self.fetch_part(cluster_metadata, &model.global).await?;
            let algorithms = self.algorithms.clone();
            let name = model.settings.algorithm.name.clone();
            let mut loaded = self.run_blocking(move || LoadedModel::load(&algorithms, &name, version, &bytes)).await?;
            if let Some(attribute) = &model.product_attribute {
                loaded = loaded.for_products(attribute, self.collection.product_directories.clone());
            }
            self.collection.models.insert(Arc::new(loaded));
        }
        let loaded = self.collection.models.get(version)?;
        self.build_index_if_needed(cluster_metadata, model, loaded).await?;
        let ready = self.ready_shards(version);
        self.update_staged(|staged| {
            staged.ready_shards.insert(version, ready);
        });
        Ok(())
    }

    /// Fails until this node has all items and popularity counts of a restore. A restored version would otherwise go
    /// live with other scores than it had.
    fn ensure_restore_has_arrived(&self) -> Result<()> {
        for replica in self.replicas.in_collection(self.collection.id) {
            ensure_not_restoring(&replica)?;
        }
        if !self.collection.has_restored_counts.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::Unavailable, "the restored events have not been counted yet"));
        }
        Ok(())
    }

    /// Returns the item replicas that an index should have, in the order of their slots.
    fn indexable_replicas(&self) -> Vec<(Arc<LocalReplica>, Arc<ItemReplicaState>)> {
        let mut indexable = Vec::new();
        for replica in self.replicas.in_collection(self.collection.id) {
            // An index leaves out the items that its shards lack, so a new replica must have been filled first.
            if let ReplicaState::Items(items) = &replica.state
                && items.serving.is_loaded()
                && !replica.is_being_filled()
            {
                indexable.push((replica.clone(), items.clone()));
            }
        }
        indexable.sort_by_key(|(replica, _)| replica.slots);
        indexable
    }

    /// Builds one index over all item replicas, unless the version has one that is still good.
    async fn build_index_if_needed(
        &self,
        cluster_metadata: &ClusterMetadata,
        model: &RegisteredModel,
        loaded: Arc<LoadedModel>,
    ) -> Result<()> {
        let replicas = self.indexable_replicas();
        let Some(table) = replicas.first().map(|(_, items)| items.serving.table().clone()) else { return Ok(()) };
        let slots: SlotSet = replicas.iter().map(|(_, items)| items.serving.slots()).collect();
        if !table.needs_index_build(model.version, slots) {
            return Ok(());
        }
        // After a restart, the replica may have opened since the last check.
        huge_pages::enable_if_useful(|| self.replicas.largest_catalog_size());

        // Any shard may have a variant of any product.
        let needs_all_parts = model.product_attribute.is_some();
        let needed: Vec<&ModelPart> =
            model.parts.iter().filter(|part| needs_all_parts || slots.overlaps(part.slots.into())).collect();
        // A download may stall, so it must not hold a permit.
        self.download_parts(cluster_metadata, &needed).await?;
        let _permit = self.build_permits.acquire().await.map_err(internal_error)?;
        let mut parts = Vec::new();
        for part in needed {
            let bytes = self.fetch_part(cluster_metadata, part).await?;
            parts.push(PartBytes { name: part_file_name(&part.hash), bytes });
        }

        let scratch = self.scratch.clone();
        self.run_blocking(move || {
            let mut shards = Vec::new();
            for (replica, items) in &replicas {
                shards.push(IndexedShard::new(&items.serving, || replica.view())?);
            }
            table.stage_version(&loaded, parts, &*scratch, &shards)?;
            table.index(loaded.version)?.run_probe_query(loaded.version)
        })
        .await
    }

    /// Returns the verified bytes of a part. A missing part is requested from its recorded holders, and then from every
    /// alive node.
    async fn fetch_part(&self, cluster_metadata: &ClusterMetadata, part: &ModelPart) -> Result<Vec<u8>> {
        let holders = possible_holders(cluster_metadata, part);
        self.part_store.fetch(&part.hash, part.bytes, &holders, &*self.peer_client).await
    }

    /// Downloads the parts of an evicted rollback target for this node's replicas, so that they survive moves.
    async fn download_evicted_parts(&self, view: &CollectionView) -> Result<()> {
        let Some(version) = view.collection.evicted_rollback_target() else { return Ok(()) };
        let Some(model) = view.collection.models.get(&version) else { return Ok(()) };
        let mut parts = vec![&model.global];
        for replica in self.replicas.in_collection(self.collection.id) {
            if matches!(replica.state, ReplicaState::Items(_)) {
                parts.extend(model.parts.iter().filter(|part| part.slots.overlaps(replica.slots)));
            }
        }
        self.download_parts(&view.cluster, &parts).await
    }

    async fn download_parts(&self, cluster_metadata: &ClusterMetadata, parts: &[&ModelPart]) -> Result<()> {
        for part in parts {
            let holders = possible_holders(cluster_metadata, part);
            self.part_store.download_if_missing(&part.hash, part.bytes, &holders, &*self.peer_client).await?;
        }
        Ok(())
    }

    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        self.threads.run_blocking(work).await.map_err(internal_error)?
    }

    /// Drops the models and indexes of versions that are no longer required.
    fn unload_other_versions(&self, required: &BTreeSet<u64>) {
        self.collection.models.retain(|version| required.contains(&version));
        if let Some(table) = self.replicas.item_table(self.collection.id) {
            table.retain_versions(|version| required.contains(&version));
        }
        self.update_staged(|staged| {
            staged.ready_shards.retain(|version, _| required.contains(version));
            staged.failed_versions.retain(|version, _| required.contains(version));
        });
    }
}

/// Delays the unloading of an evicted rollback target.
#[derive(Default)]
pub struct EvictionTimer {
    evicted_version: Option<u64>,
    unload_at: Option<Instant>,
}

impl EvictionTimer {
    /// Returns the required versions, and the rollback target if it was evicted only moments before `now`.
    pub fn versions_to_keep_loaded(&mut self, view: &CollectionView, now: Instant) -> BTreeSet<u64> {
        let evicted_version = view.collection.evicted_rollback_target();
        if self.evicted_version != evicted_version {
            self.evicted_version = evicted_version;
            self.unload_at = Some(now + EVICTION_DELAY);
        }
        let mut versions = required_versions(view);
        if self.unload_at.is_some_and(|unload_at| now < unload_at) {
            versions.extend(evicted_version);
        }
        versions
    }
}

/// Returns the recorded holders of a part, followed by every alive node.
pub(crate) fn possible_holders(cluster_metadata: &ClusterMetadata, part: &ModelPart) -> Vec<NodeId> {
    let alive_nodes = cluster_metadata.nodes.values().filter(|member| member.is_alive).map(|member| member.id);
    part.holders.iter().copied().chain(alive_nodes).collect()
}

/// Returns the versions that a node must be able to serve: the live one, its rollback target unless that is
/// evicted, those awaiting activation, and those of experiments.
pub(crate) fn required_versions(view: &CollectionView) -> BTreeSet<u64> {
    let mut required: BTreeSet<u64> = view
        .collection
        .models
        .values()
        .filter(|model| matches!(model.state, ModelState::Validated | ModelState::Staged | ModelState::Live))
        .map(|model| model.version)
        .collect();
    if let Some(live) = view.collection.live {
        required.insert(live.version);
        if view.collection.evicted_rollback_target().is_none() {
            required.extend(live.previous);
        }
    }
    required.extend(view.collection.experiment_versions());
    required
}
