//! Keeps training within this node's memory. A job gets a budget, against which it first checks its estimate.
//! Estimates can be wrong, so a monitor also stops a running job before the kernel would kill the node.

use super::cpu_monitor::{running_job, wait_for_running_job};
use super::system_memory::{MemoryHeadroom, read_budget_headroom, read_headroom, read_resident_bytes};
use crate::replicas::local_replica::LocalReplicas;
use docent_runtime::BlockingExecutor;
use docent_train::memory::{MemoryBudget, format_bytes};
use docent_train::{NodeMemory, TrainError, TrainingWorker};
use docent_types::metadata::ClusterMetadata;
use docent_types::{Keyspace, NodeId, Result, SLOTS};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often memory is measured while a job runs. A job can allocate a few hundred megabytes in this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Serving alone moves the memory by less than this, which must not stop a restarted job.
const MIN_REGROWTH_BYTES: u64 = 8 << 20;
/// The most memory that the default budget leaves for serving.
const MAX_RESERVE_BYTES: u64 = 2 << 30;

/// Returns the memory that is left for serving: a tenth of the limit, up to [`MAX_RESERVE_BYTES`].
pub(crate) fn reserve_bytes(limit_bytes: u64) -> u64 {
    (limit_bytes / 10).min(MAX_RESERVE_BYTES)
}

/// Returns the budget of a node without a configured one. A small job still gets one on a machine that is nearly full.
pub fn default_budget_bytes(headroom: MemoryHeadroom) -> u64 {
    headroom.available_bytes - reserve_bytes(headroom.limit_bytes).min(headroom.available_bytes / 2)
}

/// Returns true if half of the reserve is used up, and the process has grown by more than is left since the job began.
/// Without the second condition, other processes could make every job fail, although stopping it would not help.
pub fn should_stop_job(headroom: MemoryHeadroom, growth_bytes: u64) -> bool {
    headroom.available_bytes < reserve_bytes(headroom.limit_bytes) / 2 && growth_bytes > headroom.available_bytes
}

/// Returns the tighter of the system's limit and the node's configured budget.
fn read_node_headroom(node_budget_bytes: Option<u64>) -> Option<MemoryHeadroom> {
    let root = Path::new("/");
    let within_budget = node_budget_bytes.and_then(|bytes| read_budget_headroom(root, bytes));
    read_headroom(root).into_iter().chain(within_budget).min_by_key(|headroom| headroom.available_bytes)
}

/// Derives the budget of a job on this node.
pub struct TrainingMemory {
    /// The setting `train.memory_bytes_max`.
    pub configured_bytes: u64,
    /// The setting `memory_budget_bytes`, if an operator has set it.
    pub node_budget_bytes: Option<u64>,
    pub replicas: Arc<LocalReplicas>,
    /// A simulated node runs inline. It must not depend on the real machine, so it has no default budget.
    pub threads: BlockingExecutor,
}

impl NodeMemory for TrainingMemory {
    fn budget(&self) -> Option<MemoryBudget> {
        let bytes = match (self.configured_bytes, self.threads) {
            (0, BlockingExecutor::Inline) => return None,
            (0, BlockingExecutor::Os) => default_budget_bytes(read_node_headroom(self.node_budget_bytes)?),
            (configured_bytes, _) => configured_bytes,
        };
        let item_replicas =
            self.replicas.all().into_iter().filter(|replica| replica.shard_id.keyspace == Keyspace::Items);
        let served_slots: f64 = item_replicas.map(|replica| f64::from(replica.slots.end - replica.slots.first)).sum();
        let served_item_share = served_slots / f64::from(SLOTS);
        Some(MemoryBudget { bytes, is_configured: self.configured_bytes != 0, served_item_share })
    }
}

/// Watches the memory of this process while a job is running.
pub struct MemoryMonitor {
    pub node: NodeId,
    /// The setting `memory_budget_bytes`, if an operator has set it.
    pub node_budget_bytes: Option<u64>,
    pub worker: Arc<TrainingWorker>,
}

impl MemoryMonitor {
    /// Runs for the life of the node, or returns at once if the system does not report its memory.
    pub async fn run(self, mut cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>) -> Result<()> {
        while wait_for_running_job(&mut cluster_metadata).await {
            let Some(job) = running_job(&cluster_metadata.borrow()).map(|job| job.id) else { continue };
            if self.watch_job(job, &cluster_metadata).await.is_none() {
                tracing::info!(
                    "cannot read this system's memory usage; a training job is not stopped when it runs low"
                );
                break;
            }
        }
        Ok(())
    }

    /// Returns when `job` is no longer running, or `None` if memory cannot be measured.
    async fn watch_job(&self, job: u64, cluster_metadata: &watch::Receiver<Arc<ClusterMetadata>>) -> Option<()> {
        let root = Path::new("/");
        let initial_bytes = read_resident_bytes(root)?;
        // A stopped job restarts with fewer users. Its memory returns slowly, which must not stop the restart too.
        let mut growth_at_last_stop_bytes = 0;
        while running_job(&cluster_metadata.borrow()).is_some_and(|running| running.id == job) {
            let headroom = read_node_headroom(self.node_budget_bytes)?;
            let growth_bytes = read_resident_bytes(root)?.saturating_sub(initial_bytes);
            if !should_stop_job(headroom, growth_bytes) {
                growth_at_last_stop_bytes = 0;
            } else if growth_bytes > growth_at_last_stop_bytes + MIN_REGROWTH_BYTES {
                self.stop_job(job, headroom, growth_bytes);
                growth_at_last_stop_bytes = growth_bytes;
            }
            tokio::time::sleep(CHECK_INTERVAL).await; // No event signals that memory is running low.
        }
        Some(())
    }

    fn stop_job(&self, job: u64, headroom: MemoryHeadroom, growth_bytes: u64) {
        let reason = format!(
            "the job was stopped after the node had grown by {}, because only {} of {} was left. Add nodes or memory, \
             or train with --items-max or with a smaller --dim or --neighbours",
            format_bytes(growth_bytes),
            format_bytes(headroom.available_bytes),
            format_bytes(headroom.limit_bytes),
        );
        let error = TrainError::OutOfMemory { node: self.node.0, reason };
        tracing::warn!(job, %error, "stopping a training job to keep the node serving");
        self.worker.abort_job(job, error);
    }
}
