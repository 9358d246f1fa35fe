//! Brings model versions to this node: parts pulled and verified, indexes built and probed, then told with the heartbeat.

use crate::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas, ReplicaState};
use crate::membership::StagedModels;
use crate::part_store::{PartStore, part_file_name};
use docent_rpc::PeerClient;
use docent_runtime::BlockingExecutor;
use docent_serving::algorithm::{PartBytes, ServableAlgorithm};
use docent_serving::models::{LoadedModel, LoadedModels};
use docent_types::metadata::{ClusterMetadata, ModelPart, ModelState, RegisteredModel};
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Pause before a failed staging is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between rechecks of a staged version: a snapshot drops a shard's indexes, and accumulated changes call for
/// a rebuild.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Retention of a part that no model references.
const UNREFERENCED_PART_RETENTION: Duration = Duration::from_secs(600);
/// Attempts before a version that is damaged is refused on this node.
const MAX_STAGING_ATTEMPTS: u32 = 3;

/// Keeps this node's versions as the catalog wants them.
pub struct ModelStager {
    /// The families that this node serves.
    pub algorithms: Vec<&'static dyn ServableAlgorithm>,
    /// The node's replicas.
    pub replicas: Arc<LocalReplicas>,
    pub models: Arc<LoadedModels>,
    /// Parts on disk.
    pub part_store: Arc<PartStore>,
    pub peer_client: Arc<dyn PeerClient>,
    /// Publishes the staged models to the heartbeat.
    pub staged: watch::Sender<StagedModels>,
    /// This node.
    pub node: NodeId,
    /// Threads for reading parts and building indexes.
    pub threads: BlockingExecutor,
}

impl ModelStager {
    /// Follows the catalog for the life of the process.
    pub async fn run(self, mut catalog: watch::Receiver<Arc<ClusterMetadata>>) -> Result<()> {
        let mut failures: BTreeMap<u64, u32> = BTreeMap::new();
        loop {
            let current = catalog.borrow_and_update().clone();
            let wanted = required_versions(&current);
            for version in &wanted {
                let Some(model) = current.models.get(version) else { continue };
                if let Err(error) = self.stage(&current, model).await {
                    tracing::debug!(version, %error, "model version is not staged yet");
                    self.record_failure(*version, error, failures.entry(*version).or_default());
                }
            }
            // Staging took a while: what came up meanwhile must not be collected.
            let newest = catalog.borrow().clone();
            self.collect_garbage(&newest)?;
            let is_complete = wanted.iter().all(|version| self.is_staged(&current, *version));
            metrics::gauge!("docent_models_staged").set(self.models.all().len() as f64);
            tokio::select! {
                changed = catalog.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(if is_complete { RECHECK_INTERVAL } else { RETRY_INTERVAL }) => {} // the next look
            }
        }
    }

    /// Notes a failure. Only a version that is itself damaged is refused: a holder that is away comes back.
    fn record_failure(&self, version: u64, error: Error, damaged: &mut u32) {
        if matches!(error.kind, ErrorKind::Corrupt | ErrorKind::Invalid | ErrorKind::Unsupported) {
            *damaged += 1;
            if *damaged == MAX_STAGING_ATTEMPTS {
                tracing::warn!(version, %error, "model version cannot be staged on this node");
                self.staged.send_modify(|staged| drop(staged.failed_versions.insert(version, error.message)));
            }
        }
    }

    /// Whether every replica that the catalog places here is open and can answer with the version.
    fn is_staged(&self, catalog: &ClusterMetadata, version: u64) -> bool {
        let placed = catalog.shards.values().filter(|shard| shard.is_on_node(self.node)).count();
        let refused = self.staged.borrow().failed_versions.contains_key(&version);
        refused || self.models.contains(version) && self.ready_shards(version).len() == placed
    }

    /// The hosted shards that can answer with a version. User shards need the global part alone.
    fn ready_shards(&self, version: u64) -> BTreeSet<ShardId> {
        let can_answer = |hosted: &LocalReplica| match &hosted.state {
            ReplicaState::Users(_) => self.models.contains(version),
            ReplicaState::Items(items) => items.serving.has_index(version),
        };
        self.replicas.all().iter().filter(|hosted| can_answer(hosted)).map(|hosted| hosted.shard_id).collect()
    }

    async fn stage(&self, catalog: &ClusterMetadata, model: &RegisteredModel) -> Result<()> {
        let version = model.version;
        if !self.models.contains(version) {
            let bytes = self.fetch_part(catalog, &model.global).await?;
            let (families, name) = (self.algorithms.clone(), model.settings.algorithm.name.clone());
            let loaded = self.run_blocking(move || LoadedModel::load(&families, &name, version, &bytes)).await?;
            self.models.insert(Arc::new(loaded));
        }
        let loaded = self.models.get(version)?;
        for hosted in self.replicas.all() {
            if let ReplicaState::Items(items) = &hosted.state
                && items.serving.needs_index_build(version)
            {
                self.build_index(catalog, model, &hosted, items, &loaded).await?;
            }
        }
        let ready = self.ready_shards(version);
        self.staged.send_if_modified(|staged| {
            let before = staged.ready_shards.insert(version, ready.clone());
            before != Some(ready)
        });
        Ok(())
    }

    async fn build_index(
        &self,
        catalog: &ClusterMetadata,
        model: &RegisteredModel,
        hosted: &Arc<LocalReplica>,
        items: &Arc<ItemReplicaState>,
        version: &Arc<LoadedModel>,
    ) -> Result<()> {
        let mut parts = Vec::new();
        for part in model.parts.iter().filter(|part| part.slots.overlaps(hosted.slots)) {
            parts.push(PartBytes { name: part_file_name(&part.hash), bytes: self.fetch_part(catalog, part).await? });
        }
        let (hosted, items, version) = (hosted.clone(), items.clone(), version.clone());
        self.run_blocking(move || {
            items.serving.stage_version(version.version, &*version.model, parts, || hosted.view())?;
            items.serving.index(version.version)?.run_probe_query(version.version)
        })
        .await
    }

    /// The verified bytes of a part, pulled first where they are not here.
    async fn fetch_part(&self, catalog: &ClusterMetadata, part: &ModelPart) -> Result<Vec<u8>> {
        let others = catalog.nodes.values().filter(|member| member.is_alive).map(|member| member.id);
        let from: Vec<NodeId> = part.holders.iter().copied().chain(others).collect();
        self.part_store.fetch(&part.hash, part.bytes, &from, &*self.peer_client).await
    }

    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        self.threads.run_blocking(work).await.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?
    }

    /// Drops what no wanted version needs.
    fn collect_garbage(&self, catalog: &ClusterMetadata) -> Result<()> {
        let wanted = &required_versions(catalog);
        self.models.retain(|version| wanted.contains(&version));
        for hosted in self.replicas.all() {
            if let ReplicaState::Items(items) = &hosted.state {
                items.serving.retain_versions(|version| wanted.contains(&version));
            }
        }
        self.staged.send_if_modified(|staged| {
            let before = staged.ready_shards.len() + staged.failed_versions.len();
            staged.ready_shards.retain(|version, _| wanted.contains(version));
            staged.failed_versions.retain(|version, _| wanted.contains(version));
            before != staged.ready_shards.len() + staged.failed_versions.len()
        });
        // A running job's parts are on this disk before its model is in the catalog.
        let is_training = catalog.jobs.values().any(|job| job.state == docent_types::metadata::JobState::Running);
        if is_training {
            return Ok(());
        }
        let kept: BTreeSet<String> = catalog
            .models
            .values()
            .filter(|model| wanted.contains(&model.version))
            .flat_map(|model| model.parts.iter().chain([&model.global]).map(|part| part_file_name(&part.hash)))
            .collect();
        self.part_store.retain(|name| kept.contains(name), UNREFERENCED_PART_RETENTION)
    }
}

/// Versions that a node must be able to answer with: the live one, the one to roll back to, and those on their way.
fn required_versions(catalog: &ClusterMetadata) -> BTreeSet<u64> {
    let on_the_way =
        |model: &&RegisteredModel| matches!(model.state, ModelState::Validated | ModelState::Staged | ModelState::Live);
    let mut wanted: BTreeSet<u64> = catalog.models.values().filter(on_the_way).map(|model| model.version).collect();
    if let Some(live) = catalog.live {
        wanted.insert(live.version);
        wanted.extend(live.previous);
    }
    wanted
}
