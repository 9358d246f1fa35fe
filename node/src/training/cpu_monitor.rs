//! Keeps training at its guaranteed share of the processors, and reports when a job is short of processor time.
//!
//! The monitor runs on the serving runtime, so it is not itself held up by the niceness of training.

use crate::membership::coordinators::RemoteCoordinators;
use docent_model::parallel;
use docent_proto::internal::coordinator::{CoordinatorRequest, JobReport, JobUpdate};
use docent_runtime::Deadline;
use docent_runtime::cpu_share::{SchedulerStats, SchedulerTimes, YieldBudget};
use docent_train::TrainingWorker;
use docent_types::metadata::{ClusterMetadata, JobState, TrainingJob};
use docent_types::{NodeId, Result};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the decision to yield is revised.
const CONTROL_INTERVAL: Duration = Duration::from_millis(50);
/// The period over which the reported share is measured.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// A job counts as waiting for the processor when it gets less than this percentage of the time that it wants.
const LOW_SHARE_PERCENT: u8 = 50;
/// A share is reported again only when it has moved by this many points, because every report is a log entry.
const REPORTED_CHANGE_POINTS: u8 = 10;

/// Watches the compute thread of this node while a job is running.
pub struct CpuMonitor {
    pub node: NodeId,
    pub worker: Arc<TrainingWorker>,
    pub coordinators: RemoteCoordinators,
    /// The setting `train.cpu_share_percent`.
    pub guaranteed_percent: u8,
}

impl CpuMonitor {
    /// Runs for the life of the node. Without scheduler statistics training never yields, and so keeps its share.
    pub async fn run(self, cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>) -> Result<()> {
        let reason = match self.worker.scheduler_stats().await {
            Err(error) => error.to_string(),
            Ok(stats) => {
                let control = self.control_yielding(&stats, cluster_metadata.clone());
                let report = self.report_shortages(&stats, cluster_metadata.clone());
                match tokio::try_join!(control, report) {
                    Ok(_) => return Ok(()),
                    Err(error) => error.to_string(),
                }
            }
        };
        parallel::set_yielding(false);
        tracing::info!(
            reason,
            "train.cpu_share_percent has no effect; train.niceness alone sets the share of training"
        );
        Ok(())
    }

    async fn control_yielding(
        &self,
        stats: &SchedulerStats,
        mut cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    ) -> io::Result<()> {
        let mut budget = YieldBudget::new(self.guaranteed_percent);
        let mut previous = stats.read()?;
        while wait_for_running_job(&mut cluster_metadata).await {
            parallel::set_yielding(budget.allows_yielding());
            tokio::time::sleep(CONTROL_INTERVAL).await;
            let current = stats.read()?;
            budget.record(current.since(previous));
            previous = current;
            // Index builds use the same kernels between jobs, when nothing would end their yielding.
            parallel::set_yielding(false);
        }
        Ok(())
    }

    async fn report_shortages(
        &self,
        stats: &SchedulerStats,
        mut cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    ) -> io::Result<()> {
        while wait_for_running_job(&mut cluster_metadata).await {
            let before = stats.read()?;
            tokio::time::sleep(REPORT_INTERVAL).await;
            let percent = low_share(stats.read()?.since(before));
            let Some(request) = self.report_if_changed(&cluster_metadata.borrow(), percent) else { continue };

            if let Err(error) = self.coordinators.call(&request, Deadline::after(REPORT_INTERVAL)).await {
                tracing::debug!(%error, "could not report the CPU share of training");
            }
        }
        Ok(())
    }

    fn report_if_changed(&self, cluster_metadata: &ClusterMetadata, percent: Option<u8>) -> Option<CoordinatorRequest> {
        let (collection, job) = cluster_metadata.job(running_job(cluster_metadata)?.id)?;
        let has_changed = match (job.low_cpu_shares.get(&self.node), percent) {
            (Some(reported), Some(measured)) => reported.abs_diff(measured) >= REPORTED_CHANGE_POINTS,
            (reported, measured) => reported.is_some() != measured.is_some(),
        };
        let update = JobUpdate::LowCpuShare { node: self.node, percent };
        let report = JobReport { job: job.id, epoch: job.epoch, driver: job.driver?, update };
        has_changed.then(|| CoordinatorRequest::ReportJob(report).in_collection(collection.id))
    }
}

/// Returns the share of one report interval if it is low. A thread that mostly slept was not held up by the processor.
pub fn low_share(times: SchedulerTimes) -> Option<u8> {
    let is_low = times.waiting >= REPORT_INTERVAL / 4 && times.share_percent() < LOW_SHARE_PERCENT;
    is_low.then(|| times.share_percent())
}

pub(super) fn running_job(cluster_metadata: &ClusterMetadata) -> Option<&TrainingJob> {
    cluster_metadata.jobs().map(|(_, job)| job).find(|job| job.state == JobState::Running)
}

/// Waits until a job is running. Returns false if the node is stopping.
pub(super) async fn wait_for_running_job(cluster_metadata: &mut watch::Receiver<Arc<ClusterMetadata>>) -> bool {
    cluster_metadata.wait_for(|metadata| running_job(metadata).is_some()).await.is_ok()
}
