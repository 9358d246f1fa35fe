//! An epoch of sampled softmax whose hosts wait for one another no longer than they must.
//!
//! With a staleness k a step reads rows as they were k steps before it ([`StepPosition::reads`]), so a user host may compute step t as soon as every owner has
//! applied step t - k - 1, and an owner applies step t as soon as every user host has computed it. Hosts are k steps apart at most: a bounded
//! staleness as in Ho et al., *More effective distributed ML via a stale synchronous parallel parameter server* (NIPS 2013). But what a step
//! reads does not depend on who is how far, so the bytes of the model do not either.

use super::{GradientRequest, StepPosition};
use docent_model::reduction_tree::ReductionNode;
use docent_train::driver::{JobContext, unexpected_response};
use docent_train::message::{AlgorithmMessage, SessionKey};
use docent_train::{TrainError, TrainResponse};
use futures::future::{try_join, try_join_all};
use std::time::Duration;
use tokio::sync::watch;

/// The result of an epoch.
pub(super) struct EpochResult {
    /// Of each step, what user hosts lost.
    pub(super) sums: Vec<Vec<ReductionNode<Vec<f64>>>>,
    pub(super) bytes_pulled: u64,
    /// Total time that user hosts waited for owners.
    pub(super) waited: Duration,
}

/// Number of steps that each host has completed.
struct StepProgress {
    computed: Vec<u32>,
    applied: Vec<u32>,
}

/// Of one user host: what each step lost, bytes pulled, and what it waited.
type UserWorkerResult = (Vec<Vec<ReductionNode<Vec<f64>>>>, u64, Duration);

/// Runs the `steps` steps of an epoch.
pub(super) async fn run_epoch(
    job: &JobContext<'_>,
    key: SessionKey,
    (epoch, steps): (u32, u32),
    staleness: u32,
) -> Result<EpochResult, TrainError> {
    let (users, owners) = (job.plan.assignment.user_nodes(), job.plan.assignment.item_nodes());
    let board = StepProgress { computed: vec![0; users.len()], applied: vec![0; owners.len()] };
    let board = &watch::Sender::new(board);
    let all = (0..steps).map(|step| StepPosition { epoch, step, steps });
    let users = users
        .iter()
        .enumerate()
        .map(|(host, node)| run_gradient_steps(job, key, staleness, all.clone(), (host, *node), board));
    let owners =
        owners.iter().enumerate().map(|(host, node)| run_apply_steps(job, key, all.clone(), (host, *node), board));
    let (of_users, of_owners) = try_join(try_join_all(users), try_join_all(owners)).await?;
    let mut done = EpochResult {
        sums: vec![Vec::new(); steps as usize],
        bytes_pulled: of_owners.iter().sum(),
        waited: Duration::ZERO,
    };
    for (sums, bytes_pulled, waited) in of_users {
        done.sums.iter_mut().zip(sums).for_each(|(all, of_host)| all.extend(of_host));
        done.bytes_pulled += bytes_pulled;
        done.waited += waited;
    }
    Ok(done)
}

/// A user host's steps.
async fn run_gradient_steps(
    job: &JobContext<'_>,
    key: SessionKey,
    staleness: u32,
    steps: impl Iterator<Item = StepPosition>,
    (host, node): (usize, u64),
    board: &watch::Sender<StepProgress>,
) -> Result<UserWorkerResult, TrainError> {
    let (mut all, mut bytes, mut waited) = (Vec::new(), 0, Duration::ZERO);
    for at in steps {
        let begin = job.now();
        let needed = at.step.saturating_sub(staleness);
        wait_until(board, |board| board.applied.iter().all(|applied| *applied >= needed)).await?;
        waited += job.now().saturating_sub(begin);
        let TrainResponse::Summed { sums, bytes_pulled } =
            job.call_worker(node, &GradientRequest::ComputeGradients { at }.to_request(key)).await?
        else {
            return Err(unexpected_response(node));
        };
        all.push(sums);
        bytes += bytes_pulled;
        board.send_modify(|board| board.computed[host] += 1);
    }
    Ok((all, bytes, waited))
}

/// An owner's steps; gives the bytes that it pulled.
async fn run_apply_steps(
    job: &JobContext<'_>,
    key: SessionKey,
    steps: impl Iterator<Item = StepPosition>,
    (host, node): (usize, u64),
    board: &watch::Sender<StepProgress>,
) -> Result<u64, TrainError> {
    let mut bytes = 0;
    for at in steps {
        wait_until(board, |board| board.computed.iter().all(|computed| *computed > at.step)).await?;
        let TrainResponse::Exchanged { bytes_pulled } =
            job.call_worker(node, &GradientRequest::ApplyGradients { at }.to_request(key)).await?
        else {
            return Err(unexpected_response(node));
        };
        bytes += bytes_pulled;
        board.send_modify(|board| board.applied[host] += 1);
    }
    Ok(bytes)
}

async fn wait_until(
    board: &watch::Sender<StepProgress>,
    is_met: impl FnMut(&StepProgress) -> bool,
) -> Result<(), TrainError> {
    let met = board.subscribe().wait_for(is_met).await.map(drop);
    met.map_err(|_| TrainError::Internal("nobody counts steps any more".into()))
}
