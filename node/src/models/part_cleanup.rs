//! Removes the model parts that no collection needs. Parts are named by their hash, so collections may share them.

use crate::internal_error;
use crate::models::part_store::PartStore;
use docent_runtime::BlockingExecutor;
use docent_types::Result;
use docent_types::metadata::{ClusterMetadata, JobState};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Protects a new part whose job or model is not yet in this node's cluster metadata.
const GRACE_PERIOD: Duration = Duration::from_secs(600);
/// The shortest time between two passes over the parts.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(30);

/// Removes parts after changes of the cluster metadata, for the life of the node.
pub(crate) async fn run(
    part_store: Arc<PartStore>,
    mut metadata_watch: watch::Receiver<Arc<ClusterMetadata>>,
    threads: BlockingExecutor,
) -> Result<()> {
    let mut running_since: BTreeMap<u64, Instant> = BTreeMap::new();
    loop {
        let metadata = metadata_watch.borrow_and_update().clone();
        let now = Instant::now();
        let running = metadata.jobs().filter(|(_, job)| job.state == JobState::Running);
        running_since = running.map(|(_, job)| (job.id, running_since.get(&job.id).copied().unwrap_or(now))).collect();
        // A running job writes its parts to this disk before its model appears in the cluster metadata.
        let protected_from = running_since.values().copied().min().unwrap_or(now);
        let is_recent = move |arrived_at| arrived_at + GRACE_PERIOD > protected_from;
        let store = part_store.clone();
        let removal = threads.run_blocking(move || remove_unused_parts(&store, &metadata, is_recent));
        let has_recent_parts = removal.await.map_err(internal_error)??;

        tokio::time::sleep(CLEANUP_INTERVAL).await;
        if !has_recent_parts && metadata_watch.changed().await.is_err() {
            return Ok(());
        }
    }
}

/// Removes the parts that no stored version, encoder or upload has and no restore may be waiting for, unless the time
/// of their arrival `is_recent`. Returns true if any was kept only for that reason.
pub fn remove_unused_parts(
    part_store: &PartStore,
    metadata: &Arc<ClusterMetadata>,
    is_recent: impl Fn(Instant) -> bool,
) -> Result<bool> {
    let mut referenced: HashSet<&[u8; 32]> = HashSet::new();
    for collection in metadata.collections.iter() {
        for upload in collection.model_uploads.values() {
            referenced.extend(upload.chunks.values().map(|chunk| &chunk.hash));
        }
        for encoder in collection.encoders_in_use() {
            referenced.extend(encoder.package.chunks.iter().map(|chunk| &chunk.hash));
        }
        for model in collection.stored_models() {
            referenced.extend(model.parts.iter().chain([&model.global]).map(|part| &part.hash));
        }
    }
    let is_restore_pending = metadata.collections.active().any(|collection| collection.is_restore_pending());
    let mut has_recent_parts = false;
    part_store.retain(|hash, arrival| {
        if referenced.contains(hash) || (is_restore_pending && arrival.may_be_from_backup) {
            return true;
        }
        let should_keep = is_recent(arrival.time);
        has_recent_parts |= should_keep;
        should_keep
    })?;
    Ok(has_recent_parts)
}
