//! Checkpoints: what hosts keep of a job at a barrier, so that its next attempt goes on from there.
//!
//! At a barrier each host writes the *state* of its virtual workers ([`BlobId::State`]) to its own disk, and the node that keeps its second copy
//! pulls it. A state is a function of (settings, input, virtual worker, step) and of nothing else, so it serves any host of a later attempt on the
//! same input. Two barriers are kept: while the newer one is being written, the older one is whole.
use super::{WorkerContext, item_numbering::ItemNumbering, session::TrainingSession};
use crate::{
    TrainError, TrainResponse,
    message::{BlobId, CheckpointBarrier, CheckpointInfo, MatrixSide, ReadSource},
    plan::WorkerAssignment,
    wire,
};
use bytes::Bytes;
use futures::future::try_join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Barriers that are kept of a job.
const RETAINED_CHECKPOINTS: usize = 2;

/// States of virtual workers, in their order.
pub type VirtualWorkerStates = Vec<(u16, Bytes)>;

/// This node's checkpoints, by job and barrier.
#[derive(Default)]
pub(super) struct CheckpointIndex {
    jobs: Mutex<BTreeMap<u64, BTreeMap<CheckpointBarrier, LocalCheckpoint>>>,
}

/// A checkpoint at one barrier, with the hashes of its states in the store.
struct LocalCheckpoint {
    driver_state: Bytes,
    states: BTreeMap<(MatrixSide, u16), [u8; 32]>,
}

impl CheckpointIndex {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, BTreeMap<CheckpointBarrier, LocalCheckpoint>>> {
        // Entries are put in and taken out whole, so a panic elsewhere leaves the map usable.
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a barrier, and forgets those of the job that are two older.
    fn insert(&self, job: u64, barrier: CheckpointBarrier, copy: LocalCheckpoint) {
        let mut jobs = self.lock();
        let barriers = jobs.entry(job).or_default();
        // Another input is another job: none of its states is of use.
        barriers.retain(|older, _| older.input_hash == barrier.input_hash);
        barriers.insert(barrier, copy);
        while barriers.len() > RETAINED_CHECKPOINTS {
            barriers.pop_first();
        }
    }

    /// Everything of a job.
    pub(super) fn list(&self, job: u64) -> Vec<CheckpointInfo> {
        let jobs = self.lock();
        let of_side = |copy: &LocalCheckpoint, wanted: MatrixSide| {
            copy.states.keys().filter(|(side, _)| *side == wanted).map(|(_, vworker)| *vworker).collect()
        };
        let checkpoint = |(barrier, copy): (&CheckpointBarrier, &LocalCheckpoint)| CheckpointInfo {
            barrier: *barrier,
            driver_state: copy.driver_state.clone(),
            users: of_side(copy, MatrixSide::Users),
            items: of_side(copy, MatrixSide::Items),
        };
        jobs.get(&job).into_iter().flatten().map(checkpoint).collect()
    }

    /// A state that an older barrier of this one's run has and that has not changed since.
    fn unchanged_state_hash(
        &self,
        job: u64,
        barrier: &CheckpointBarrier,
        of: (MatrixSide, u16),
        step: u32,
    ) -> Option<[u8; 32]> {
        let jobs = self.lock();
        let is_as_good = |older: &CheckpointBarrier| {
            (older.run, older.input_hash) == (barrier.run, barrier.input_hash)
                && (step..barrier.step).contains(&older.step)
        };
        let mut copies = jobs.get(&job)?.iter().filter(|(older, _)| is_as_good(older));
        copies.find_map(|(_, copy)| copy.states.get(&of).copied())
    }

    fn state_hash(
        &self,
        job: u64,
        barrier: &CheckpointBarrier,
        side: MatrixSide,
        vworker: u16,
    ) -> Result<[u8; 32], TrainError> {
        let jobs = self.lock();
        let copy = jobs.get(&job).and_then(|barriers| barriers.get(barrier));
        let name = copy.and_then(|copy| copy.states.get(&(side, vworker)));
        name.copied().ok_or_else(|| TrainError::out_of_order("for a checkpoint", "this node does not keep it"))
    }

    /// Forgets jobs; whether there were any.
    pub(super) fn retain(&self, is_running: impl Fn(u64) -> bool) -> bool {
        let mut jobs = self.lock();
        let before = jobs.len();
        jobs.retain(|job, _| is_running(*job));
        jobs.len() < before
    }

    fn state_hashes(&self) -> BTreeSet<[u8; 32]> {
        let jobs = self.lock();
        jobs.values().flat_map(BTreeMap::values).flat_map(|copy| copy.states.values().copied()).collect()
    }
}

impl WorkerContext {
    /// Removes from the disk what is not kept any more.
    pub(super) fn delete_unreferenced_states(&self) -> Result<(), TrainError> {
        let names = self.checkpoint_index.state_hashes();
        self.dependencies.checkpoints.retain(&|name| names.contains(name))
    }

    /// A state that this node keeps.
    pub(super) fn read_checkpoint_state(
        &self,
        job: u64,
        barrier: &CheckpointBarrier,
        side: MatrixSide,
        vworker: u16,
    ) -> Result<Bytes, TrainError> {
        let name = self.checkpoint_index.state_hash(job, barrier, side, vworker)?;
        Ok(self.dependencies.checkpoints.get(&name)?.into())
    }
}

impl TrainingSession {
    /// Keeps this node's share of a barrier.
    pub(super) async fn save_checkpoint(
        &self,
        barrier: CheckpointBarrier,
        keepers: &WorkerAssignment,
        memo: &Bytes,
    ) -> Result<TrainResponse, TrainError> {
        let node = self.context.options.node;
        // Before the first step there is nothing that the input does not say.
        let sides = if barrier.step == 0 { &[][..] } else { self.algorithm.checkpointed_sides(&self.request) };
        let own = |side: &MatrixSide| {
            let of_others = keepers.virtual_workers(*side, node);
            let all: BTreeSet<u16> =
                self.request.assignment.virtual_workers(*side, node).into_iter().chain(of_others).collect();
            all.into_iter().map(|vworker| (*side, vworker)).collect::<Vec<_>>()
        };
        let mut by_host: BTreeMap<u64, Vec<(MatrixSide, u16)>> = BTreeMap::new();
        for (side, vworker) in sides.iter().flat_map(own) {
            let host = self.request.assignment.node_for(side, vworker);
            by_host.entry(host.ok_or_else(|| unknown_virtual_worker(vworker))?).or_default().push((side, vworker));
        }
        let kept = try_join_all(by_host.into_iter().map(|(host, vworkers)| async move {
            let mut names = Vec::with_capacity(vworkers.len());
            for (side, vworker) in vworkers {
                names.push(((side, vworker), self.save_state(host, barrier, side, vworker).await?));
            }
            Ok::<_, TrainError>(names)
        }));
        let states = kept.await?.into_iter().flatten().collect();
        self.context.checkpoint_index.insert(
            self.request.key.job,
            barrier,
            LocalCheckpoint { driver_state: memo.clone(), states },
        );
        let context = self.context.clone();
        self.context.compute.run(move || context.delete_unreferenced_states()).await??;
        Ok(self.exchanged_response())
    }

    /// Keeps one state; gives its name.
    async fn save_state(
        &self,
        host: u64,
        barrier: CheckpointBarrier,
        side: MatrixSide,
        vworker: u16,
    ) -> Result<[u8; 32], TrainError> {
        let settled = self.trainer()?.final_step(vworker);
        let known = settled.and_then(|step| {
            self.context.checkpoint_index.unchanged_state_hash(self.request.key.job, &barrier, (side, vworker), step)
        });
        if let Some(name) = known {
            return Ok(name);
        }
        let state = self.pull(host, BlobId::State { side, virtual_worker: vworker, step: barrier.step }).await?;
        let context = self.context.clone();
        self.context.compute.run(move || context.dependencies.checkpoints.put(&state)).await?
    }

    /// Takes up the states of this host's virtual workers from whoever keeps them.
    pub(super) async fn restore(
        &self,
        barrier: CheckpointBarrier,
        holders: &WorkerAssignment,
        order: ItemNumbering,
    ) -> Result<TrainResponse, TrainError> {
        let mut of_sides = BTreeMap::new();
        for side in self.algorithm.checkpointed_sides(&self.request) {
            let own = self.request.assignment.virtual_workers(*side, self.context.options.node);
            let states = own.into_iter().map(|vworker| self.fetch_checkpoint_state(barrier, holders, *side, vworker));
            of_sides.insert(*side, try_join_all(states).await?);
        }
        let users = of_sides.remove(&MatrixSide::Users).unwrap_or_default();
        let items = of_sides.remove(&MatrixSide::Items).unwrap_or_default();
        Ok(self.summed_response(self.trainer()?.restore(barrier.step, users, items, order).await?))
    }

    async fn fetch_checkpoint_state(
        &self,
        barrier: CheckpointBarrier,
        holders: &WorkerAssignment,
        side: MatrixSide,
        vworker: u16,
    ) -> Result<(u16, Bytes), TrainError> {
        let job = self.request.key.job;
        let holder = holders.node_for(side, vworker).ok_or_else(|| unknown_virtual_worker(vworker))?;
        if holder == self.context.options.node {
            let context = self.context.clone();
            let work = move || context.read_checkpoint_state(job, &barrier, side, vworker);
            return Ok((vworker, self.context.compute.run(work).await??));
        }
        Ok((
            vworker,
            self.fetch_remote(holder, ReadSource::Checkpoint { job, barrier, side, virtual_worker: vworker }).await?,
        ))
    }
}

/// The values of all rows of a host, `width` each, from the states of its virtual workers.
pub fn concat_states(
    states: &VirtualWorkerStates,
    vworkers: &[(u16, Range<usize>)],
    width: usize,
) -> Result<Vec<f32>, TrainError> {
    let values: Vec<f32> = states.iter().flat_map(|(_, state)| wire::unpack_floats(state)).collect();
    let kept = states.iter().map(|(vworker, state)| (*vworker, state.len()));
    let is_whole = kept.eq(vworkers.iter().map(|(vworker, rows)| (*vworker, rows.len() * width * 4)));
    if !is_whole || values.iter().any(|value| !value.is_finite()) {
        return Err(TrainError::Input("a checkpoint does not fit the input".to_owned()));
    }
    Ok(values)
}

fn unknown_virtual_worker(vworker: u16) -> TrainError {
    TrainError::Invalid(format!("there is no virtual worker {vworker}"))
}
