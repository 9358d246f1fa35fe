//! Stages model versions on this node: downloads and verifies their parts, builds and probes their indexes, and reports
//! the result in heartbeats.

use crate::internal_error;
use crate::membership::coordinators::StagedModels;
use crate::models::huge_pages;
use crate::models::part_store::{PartStore, part_file_name};
use crate::models::scratch_space::DiskScratchSpace;
use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState};
use docent_rpc::PeerClient;
use docent_runtime::BlockingExecutor;
use docent_serving::algorithm::{PartBytes, ServableAlgorithm};
use docent_serving::models::{LoadedModel, LoadedModels};
use docent_serving::products::ProductDirectories;
use docent_types::metadata::{ClusterMetadata, JobState, ModelPart, ModelState, RegisteredModel};
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Pause before a failed staging is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between rechecks of a staged version. Its indexes must be rebuilt after a Raft snapshot is installed,
/// or when many items have changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long an evicted rollback target stays loaded. It may just have been live, and gateways may still ask for it.
const EVICTION_DELAY: Duration = Duration::from_secs(10);
/// How long a part that no model references stays on disk.
const UNREFERENCED_PART_RETENTION: Duration = Duration::from_secs(600);
/// The number of attempts after which a corrupt or unsupported version is reported as failed.
const MAX_STAGING_ATTEMPTS: u32 = 3;

/// The task that loads the versions that the cluster metadata requires, and unloads all others.
pub struct ModelStager {
    /// The algorithms that this node can serve.
    pub algorithms: Vec<&'static dyn ServableAlgorithm>,
    pub replicas: Arc<LocalReplicas>,
    pub models: Arc<LoadedModels>,
    pub product_directories: Arc<ProductDirectories>,
    pub part_store: Arc<PartStore>,
    pub peer_client: Arc<dyn PeerClient>,
    pub scratch: Arc<DiskScratchSpace>,
    /// Publishes the staged models to the heartbeat.
    pub staged: watch::Sender<StagedModels>,
    pub node: NodeId,
    /// Threads for reading parts and building indexes.
    pub threads: BlockingExecutor,
    /// Whether the popularity counts include the events of a restore. The popularity refresher sets it.
    pub has_restored_counts: Arc<AtomicBool>,
}

impl ModelStager {
    /// Follows the cluster metadata for the life of the process.
    pub async fn run(self, mut metadata_watch: watch::Receiver<Arc<ClusterMetadata>>) -> Result<()> {
        let mut failure_counts: BTreeMap<u64, u32> = BTreeMap::new();
        let mut eviction = EvictionTimer::default();
        loop {
            self.scratch.check_readable()?;
            huge_pages::enable_if_useful(|| self.replicas.visible_item_count());
            let cluster_metadata = metadata_watch.borrow_and_update().clone();
            let required = required_versions(&cluster_metadata);
            for version in &required {
                let Some(model) = cluster_metadata.collection.models.get(version) else { continue };
                if let Err(error) = self.stage(&cluster_metadata, model).await {
                    tracing::debug!(version, %error, "model version is not staged yet");
                    self.record_failure(*version, error, failure_counts.entry(*version).or_default());
                }
            }

            // Staging may take long. Use the newest metadata, so that a version added meanwhile is not collected.
            let newest_metadata = metadata_watch.borrow().clone();
            let loaded_versions = eviction.versions_to_keep_loaded(&newest_metadata, Instant::now());
            self.collect_garbage(&newest_metadata, &loaded_versions)?;
            if let Err(error) = self.download_evicted_parts(&newest_metadata).await {
                tracing::debug!(%error, "the parts of the rollback target are not downloaded yet");
            }

            let is_complete = required.iter().all(|version| self.is_staged(&cluster_metadata, *version));
            metrics::gauge!("docent_models_staged").set(self.models.all().len() as f64);
            let pause = if is_complete { RECHECK_INTERVAL } else { RETRY_INTERVAL };
            tokio::select! {
                changed = metadata_watch.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Counts a failure that is the version's own fault, and reports the version as failed after
    /// [`MAX_STAGING_ATTEMPTS`]. Other failures, such as an unreachable holder, are retried indefinitely.
    fn record_failure(&self, version: u64, error: Error, failure_count: &mut u32) {
        if !matches!(error.kind, ErrorKind::Corrupt | ErrorKind::Invalid | ErrorKind::Unsupported) {
            return;
        }
        *failure_count += 1;
        if *failure_count == MAX_STAGING_ATTEMPTS {
            tracing::warn!(version, %error, "model version cannot be staged on this node");
            self.staged.send_modify(|staged| {
                staged.failed_versions.insert(version, error.message);
            });
        }
    }

    /// Returns true if nothing is left to do for a version: every replica assigned to this node can serve it, or it has
    /// failed.
    fn is_staged(&self, cluster_metadata: &ClusterMetadata, version: u64) -> bool {
        let assigned_count = cluster_metadata.hosted_shards().filter(|shard| shard.is_on_node(self.node)).count();
        let has_failed = self.staged.borrow().failed_versions.contains_key(&version);
        has_failed || (self.models.contains(version) && self.ready_shards(version).len() == assigned_count)
    }

    /// Returns the local shards that can serve a version.
    fn ready_shards(&self, version: u64) -> BTreeSet<ShardId> {
        self.replicas
            .all()
            .iter()
            .filter(|replica| self.can_serve(replica, version))
            .map(|replica| replica.shard_id)
            .collect()
    }

    /// A user shard needs only the model's global part. An item shard needs its index and any live counts; until it has
    /// them, gateways prefer its other replicas.
    fn can_serve(&self, replica: &LocalReplica, version: u64) -> bool {
        match &replica.state {
            ReplicaState::Users(_) => self.models.contains(version),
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
            self.product_directories.get(attribute)?;
        }
        if !self.models.contains(version) {
            let bytes = self.fetch_part(cluster_metadata, &model.global).await?;
            let algorithms = self.algorithms.clone();
            let name = model.settings.algorithm.name.clone();
            let mut loaded = self.run_blocking(move || LoadedModel::load(&algorithms, &name, version, &bytes)).await?;
            if let Some(attribute) = &model.product_attribute {
                loaded = loaded.for_products(attribute, self.product_directories.clone());
            }
            self.models.insert(Arc::new(loaded));
        }
        let loaded = self.models.get(version)?;
        for replica in self.replicas.all() {
            // An index leaves out the items that its shard lacks, so the child of a split must have been filled first.
            if let ReplicaState::Items(items) = &replica.state
                && !replica.split.record().is_partial
                && items.serving.needs_index_build(version)
            {
                self.build_index(cluster_metadata, model, &replica, items, &loaded).await?;
            }
        }

        let ready = self.ready_shards(version);
        self.staged.send_if_modified(|staged| {
            let previous = staged.ready_shards.insert(version, ready.clone());
            previous != Some(ready)
        });
        Ok(())
    }

    /// Fails until this node has all items and popularity counts of a restore. A restored version would otherwise go
    /// live with other scores than it had.
    fn ensure_restore_has_arrived(&self) -> Result<()> {
        for replica in self.replicas.all() {
            ensure_not_restoring(&replica)?;
        }
        if !self.has_restored_counts.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::Unavailable, "the restored events have not been counted yet"));
        }
        Ok(())
    }

    async fn build_index(
        &self,
        cluster_metadata: &ClusterMetadata,
        model: &RegisteredModel,
        replica: &Arc<LocalReplica>,
        items: &Arc<ItemReplicaState>,
        loaded: &Arc<LoadedModel>,
    ) -> Result<()> {
        // After a restart, the replica may have opened since the last check.
        huge_pages::enable_if_useful(|| self.replicas.visible_item_count());
        let mut parts = Vec::new();
        // Any shard may have a variant of any product.
        let needs_all_parts = model.product_attribute.is_some();
        for part in model.parts.iter().filter(|part| needs_all_parts || part.slots.overlaps(replica.slots)) {
            let bytes = self.fetch_part(cluster_metadata, part).await?;
            parts.push(PartBytes { name: part_file_name(&part.hash), bytes });
        }

        let replica = replica.clone();
        let items = items.clone();
        let loaded = loaded.clone();
        let scratch = self.scratch.clone();
        self.run_blocking(move || {
            items.serving.stage_version(&loaded, parts, &*scratch, || replica.view())?;
            items.serving.index(loaded.version)?.run_probe_query(loaded.version)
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
    async fn download_evicted_parts(&self, cluster_metadata: &ClusterMetadata) -> Result<()> {
        let Some(version) = cluster_metadata.evicted_rollback_target() else { return Ok(()) };
        let Some(model) = cluster_metadata.collection.models.get(&version) else { return Ok(()) };
        let mut parts = vec![&model.global];
        for replica in self.replicas.all() {
            if matches!(replica.state, ReplicaState::Items(_)) {
                parts.extend(model.parts.iter().filter(|part| part.slots.overlaps(replica.slots)));
            }
        }
        for part in parts {
            let holders = possible_holders(cluster_metadata, part);
            self.part_store.download_if_missing(&part.hash, part.bytes, &holders, &*self.peer_client).await?;
        }
        Ok(())
    }

    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        self.threads.run_blocking(work).await.map_err(internal_error)?
    }

    /// Drops the models, indexes and parts of versions that are no longer required.
    fn collect_garbage(&self, cluster_metadata: &ClusterMetadata, required: &BTreeSet<u64>) -> Result<()> {
        self.models.retain(|version| required.contains(&version));
        for replica in self.replicas.all() {
            if let ReplicaState::Items(items) = &replica.state {
                items.serving.retain_versions(|version| required.contains(&version));
            }
        }

        self.staged.send_if_modified(|staged| {
            let previous_count = staged.ready_shards.len() + staged.failed_versions.len();
            staged.ready_shards.retain(|version, _| required.contains(version));
            staged.failed_versions.retain(|version, _| required.contains(version));
            previous_count != staged.ready_shards.len() + staged.failed_versions.len()
        });

        // A running job writes its parts to this disk before its model appears in the cluster metadata.
        let is_training = cluster_metadata.jobs.values().any(|job| job.state == JobState::Running);
        // The parts of a backup also arrive before their model.
        if is_training || cluster_metadata.is_restore_pending() {
            return Ok(());
        }
        let stored = stored_versions(cluster_metadata);
        let referenced_parts: BTreeSet<String> = cluster_metadata
            .collection
            .models
            .values()
            .filter(|model| stored.contains(&model.version))
            .flat_map(|model| model.parts.iter().chain([&model.global]).map(|part| part_file_name(&part.hash)))
            .collect();
        self.part_store.retain(|name| referenced_parts.contains(name), UNREFERENCED_PART_RETENTION)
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
    pub fn versions_to_keep_loaded(&mut self, cluster_metadata: &ClusterMetadata, now: Instant) -> BTreeSet<u64> {
        let evicted_version = cluster_metadata.evicted_rollback_target();
        if self.evicted_version != evicted_version {
            self.evicted_version = evicted_version;
            self.unload_at = Some(now + EVICTION_DELAY);
        }
        let mut versions = required_versions(cluster_metadata);
        if self.unload_at.is_some_and(|unload_at| now < unload_at) {
            versions.extend(evicted_version);
        }
        versions
    }
}

/// Returns the versions whose parts stay on disk: the required ones and an evicted rollback target.
pub fn stored_versions(cluster_metadata: &ClusterMetadata) -> BTreeSet<u64> {
    let mut versions = required_versions(cluster_metadata);
    versions.extend(cluster_metadata.evicted_rollback_target());
    versions
}

/// Returns the recorded holders of a part, followed by every alive node.
fn possible_holders(cluster_metadata: &ClusterMetadata, part: &ModelPart) -> Vec<NodeId> {
    let alive_nodes = cluster_metadata.nodes.values().filter(|member| member.is_alive).map(|member| member.id);
    part.holders.iter().copied().chain(alive_nodes).collect()
}

/// Returns the versions that a node must be able to serve: the live one, its rollback target unless that is
/// evicted, those awaiting activation, and those of experiments.
pub(crate) fn required_versions(cluster_metadata: &ClusterMetadata) -> BTreeSet<u64> {
    let mut required: BTreeSet<u64> = cluster_metadata
        .collection
        .models
        .values()
        .filter(|model| matches!(model.state, ModelState::Validated | ModelState::Staged | ModelState::Live))
        .map(|model| model.version)
        .collect();
    if let Some(live) = cluster_metadata.collection.live {
        required.insert(live.version);
        if cluster_metadata.evicted_rollback_target().is_none() {
            required.extend(live.previous);
        }
    }
    required.extend(cluster_metadata.experiment_versions());
    required
}
