//! Runs an epoch of sampled softmax with bounded staleness, so that workers need not wait for each other at every step.
//!
//! With staleness k, step t reads the rows as they were k steps earlier ([`StepPosition::read_version`]). A user worker
//! can therefore compute step t once every owner has applied step t - k - 1, and an owner can apply step t once every
//! user worker has computed it. This is the stale synchronous parallel model of Ho et al., *More effective distributed
//! ML via a stale synchronous parallel parameter server* (NIPS 2013), with one difference: a step always reads the same
//! version, however far the owners have advanced, so the model is deterministic.

use super::{GradientRequest, StepPosition};
use docent_train::driver::{JobContext, unexpected_response};
use docent_train::message::{AlgorithmMessage, PartialSums, SessionKey};
use docent_train::{TrainError, TrainResponse};
use futures::future::{try_join_all, try_join3};
use std::time::Duration;
use tokio::sync::watch;

/// The results of one epoch, from one user worker or from all workers.
#[derive(Default)]
pub(super) struct EpochResult {
    /// The partial sums of the loss, for each step.
    pub(super) sums: Vec<PartialSums>,
    pub(super) bytes_pulled: u64,
    /// The total time that user workers waited for owners.
    pub(super) waited: Duration,
}

/// The number of steps that each worker has completed in this epoch.
struct StepProgress {
    /// One count per user worker.
    computed: Vec<u32>,
    /// One count per owner.
    applied: Vec<u32>,
}

/// Runs all `steps` of an epoch, with an independent sequence of requests for each user worker and each owner.
/// `previous_loss` is the mean loss of the epoch before, for progress reports.
pub(super) async fn run_epoch(
    job: &JobContext<'_>,
    key: SessionKey,
    epoch: u32,
    steps: u32,
    staleness: u32,
    previous_loss: Option<f64>,
) -> Result<EpochResult, TrainError> {
    let users = job.plan.assignment.user_nodes();
    let owners = job.plan.assignment.item_nodes();
    let progress = &watch::Sender::new(StepProgress { computed: vec![0; users.len()], applied: vec![0; owners.len()] });
    let positions = (0..steps).map(|step| StepPosition { epoch, step, steps });
    let user_tasks = users
        .iter()
        .enumerate()
        .map(|(index, node)| run_gradient_steps(job, key, staleness, positions.clone(), index, *node, progress));
    let owner_tasks = owners
        .iter()
        .enumerate()
        .map(|(index, node)| run_apply_steps(job, key, positions.clone(), index, *node, progress));
    let reports = async {
        for step in 1..steps {
            wait_until(progress, |progress| progress.applied.iter().all(|applied| *applied >= step)).await?;
            job.report_epoch_share(epoch as u16, f64::from(step) / f64::from(steps), previous_loss);
        }
        Ok(())
    };
    let (user_results, owner_bytes, ()) =
        try_join3(try_join_all(user_tasks), try_join_all(owner_tasks), reports).await?;

    let mut total = EpochResult {
        sums: vec![Vec::new(); steps as usize],
        bytes_pulled: owner_bytes.iter().sum(),
        waited: Duration::ZERO,
    };
    for result in user_results {
        for (step_sums, worker_sums) in total.sums.iter_mut().zip(result.sums) {
            step_sums.extend(worker_sums);
        }
        total.bytes_pulled += result.bytes_pulled;
        total.waited += result.waited;
    }
    Ok(total)
}

/// Asks one user worker to compute each step as soon as the owners are within `staleness` steps of it.
async fn run_gradient_steps(
    job: &JobContext<'_>,
    key: SessionKey,
    staleness: u32,
    steps: impl Iterator<Item = StepPosition>,
    worker_index: usize,
    node: u64,
    progress: &watch::Sender<StepProgress>,
) -> Result<EpochResult, TrainError> {
    let mut result = EpochResult::default();
    for position in steps {
        let wait_started_at = job.now();
        let required = position.step.saturating_sub(staleness);
        wait_until(progress, |progress| progress.applied.iter().all(|applied| *applied >= required)).await?;
        result.waited += job.now().saturating_sub(wait_started_at);

        let request = GradientRequest::ComputeGradients { position }.to_request(key);
        let TrainResponse::Summed { sums, bytes_pulled } = job.call_worker(node, &request).await? else {
            return Err(unexpected_response(node));
        };
        result.sums.push(sums);
        result.bytes_pulled += bytes_pulled;
        progress.send_modify(|progress| progress.computed[worker_index] += 1);
    }
    Ok(result)
}

/// Asks one owner to apply each step as soon as all user workers have computed it. Returns the bytes that it
/// pulled.
async fn run_apply_steps(
    job: &JobContext<'_>,
    key: SessionKey,
    steps: impl Iterator<Item = StepPosition>,
    owner_index: usize,
    node: u64,
    progress: &watch::Sender<StepProgress>,
) -> Result<u64, TrainError> {
    let mut total_bytes = 0;
    for position in steps {
        wait_until(progress, |progress| progress.computed.iter().all(|computed| *computed > position.step)).await?;
        let request = GradientRequest::ApplyGradients { position }.to_request(key);
        let TrainResponse::Exchanged { bytes_pulled } = job.call_worker(node, &request).await? else {
            return Err(unexpected_response(node));
        };
        total_bytes += bytes_pulled;
        progress.send_modify(|progress| progress.applied[owner_index] += 1);
    }
    Ok(total_bytes)
}

async fn wait_until(
    progress: &watch::Sender<StepProgress>,
    condition: impl FnMut(&StepProgress) -> bool,
) -> Result<(), TrainError> {
    match progress.subscribe().wait_for(condition).await {
        Ok(_) => Ok(()),
        Err(_) => Err(TrainError::Internal("the step progress channel was closed".into())),
    }
}
