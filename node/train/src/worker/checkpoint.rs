//! The worker's side of checkpoints, from which a later attempt of a job can resume.
//!
//! At a barrier, each worker writes the state of its virtual workers ([`BlobId::State`]) to its own disk, and a second
//! node pulls a copy. A state depends only on the settings, the input, the virtual worker and the step, so any worker
//! of a later attempt can use it. The last two checkpoints are retained, so that the older one is still complete while
//! the newer one is being written.
use super::{WorkerContext, item_numbering::ItemNumbering, session::TrainingSession};
use crate::{
    TrainError, TrainResponse,
    message::{BlobId, CheckpointBarrier, CheckpointInfo, MatrixSide, ReadSource},
    plan::WorkerAssignment,
    wire,
};
use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The number of checkpoints that are retained per job.
const RETAINED_CHECKPOINTS: usize = 2;

/// The serialized state of each of a worker's virtual workers, in ascending order.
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

impl LocalCheckpoint {
    fn virtual_workers(&self, side: MatrixSide) -> Vec<u16> {
        self.states.keys().filter(|key| key.0 == side).map(|(_, virtual_worker)| *virtual_worker).collect()
    }
}

impl CheckpointIndex {
    /// Adds a checkpoint and removes the job's checkpoints that are no longer retained.
    fn insert(&self, job: u64, barrier: CheckpointBarrier, checkpoint: LocalCheckpoint) {
        let mut jobs = self.jobs.lock();
        let barriers = jobs.entry(job).or_default();
        // Checkpoints of a different input can never be resumed.
        barriers.retain(|older, _| older.input_hash == barrier.input_hash);
        barriers.insert(barrier, checkpoint);
        while barriers.len() > RETAINED_CHECKPOINTS {
            barriers.pop_first();
        }
    }

    /// Lists the checkpoints of a job.
    pub(super) fn list(&self, job: u64) -> Vec<CheckpointInfo> {
        let jobs = self.jobs.lock();
        let checkpoints = jobs.get(&job).into_iter().flatten();
        checkpoints
            .map(|(barrier, checkpoint)| CheckpointInfo {
                barrier: *barrier,
                driver_state: checkpoint.driver_state.clone(),
                users: checkpoint.virtual_workers(MatrixSide::Users),
                items: checkpoint.virtual_workers(MatrixSide::Items),
            })
            .collect()
    }

    /// Returns the hash of a state that stopped changing at `final_step`, if an earlier checkpoint of the same run
    /// already stores it.
    fn unchanged_state_hash(
        &self,
        job: u64,
        barrier: &CheckpointBarrier,
        state_key: (MatrixSide, u16),
        final_step: u32,
    ) -> Option<[u8; 32]> {
        let jobs = self.jobs.lock();
        for (earlier, checkpoint) in jobs.get(&job)? {
            let is_same_run = earlier.run == barrier.run && earlier.input_hash == barrier.input_hash;
            if is_same_run
                && (final_step..barrier.step).contains(&earlier.step)
                && let Some(hash) = checkpoint.states.get(&state_key)
            {
                return Some(*hash);
            }
        }
        None
    }

    fn state_hash(
        &self,
        job: u64,
        barrier: &CheckpointBarrier,
        side: MatrixSide,
        virtual_worker: u16,
    ) -> Result<[u8; 32], TrainError> {
        let jobs = self.jobs.lock();
        let checkpoint = jobs.get(&job).and_then(|barriers| barriers.get(barrier));
        let hash = checkpoint.and_then(|checkpoint| checkpoint.states.get(&(side, virtual_worker)));
        hash.copied().ok_or_else(|| TrainError::out_of_order("read a checkpoint", "this node does not store it"))
    }

    /// Removes the checkpoints of jobs that are not running. Returns true if it removed any.
    pub(super) fn retain(&self, is_running: impl Fn(u64) -> bool) -> bool {
        let mut jobs = self.jobs.lock();
        let before = jobs.len();
        jobs.retain(|job, _| is_running(*job));
        jobs.len() < before
    }

    fn state_hashes(&self) -> BTreeSet<[u8; 32]> {
        let jobs = self.jobs.lock();
        jobs.values().flat_map(BTreeMap::values).flat_map(|checkpoint| checkpoint.states.values().copied()).collect()
    }
}

impl WorkerContext {
    /// Deletes from disk the states that no retained checkpoint refers to.
    pub(super) fn delete_unreferenced_states(&self) -> Result<(), TrainError> {
        let hashes = self.checkpoint_index.state_hashes();
        self.dependencies.checkpoints.retain(&|hash| hashes.contains(hash))
    }

    /// Reads one state of a checkpoint from this node's disk.
    pub(super) fn read_checkpoint_state(
        &self,
        job: u64,
        barrier: &CheckpointBarrier,
        side: MatrixSide,
        virtual_worker: u16,
    ) -> Result<Bytes, TrainError> {
        let hash = self.checkpoint_index.state_hash(job, barrier, side, virtual_worker)?;
        Ok(self.dependencies.checkpoints.get(&hash)?.into())
    }
}

impl TrainingSession {
    /// Stores this node's share of a checkpoint: its own states and those that it replicates.
    pub(super) async fn save_checkpoint(
        &self,
        barrier: CheckpointBarrier,
        checkpoint_replicas: &WorkerAssignment,
        driver_state: &Bytes,
    ) -> Result<TrainResponse, TrainError> {
        let node = self.context.options.node;
        // At step 0 the state follows from the input, so only the driver's state is stored.
        let sides = if barrier.step == 0 { &[][..] } else { self.algorithm.checkpointed_sides(&self.request) };
        let mut states_by_worker: BTreeMap<u64, Vec<(MatrixSide, u16)>> = BTreeMap::new();
        for &side in sides {
            let mut stored_here = BTreeSet::from_iter(self.request.assignment.virtual_workers(side, node));
            stored_here.extend(checkpoint_replicas.virtual_workers(side, node));
            for virtual_worker in stored_here {
                let worker = self
                    .request
                    .assignment
                    .node_for(side, virtual_worker)
                    .ok_or_else(|| unknown_virtual_worker(virtual_worker))?;
                states_by_worker.entry(worker).or_default().push((side, virtual_worker));
            }
        }

        // Pull from all workers concurrently, but only one state at a time from each.
        let saves = states_by_worker.into_iter().map(|(worker, state_keys)| async move {
            let mut hashes = Vec::with_capacity(state_keys.len());
            for (side, virtual_worker) in state_keys {
                hashes.push(((side, virtual_worker), self.save_state(worker, barrier, side, virtual_worker).await?));
            }
            Ok::<_, TrainError>(hashes)
        });
        let states = try_join_all(saves).await?.into_iter().flatten().collect();
        self.context.checkpoint_index.insert(
            self.request.key.job,
            barrier,
            LocalCheckpoint { driver_state: driver_state.clone(), states },
        );
        let context = self.context.clone();
        self.context.compute.run(move || context.delete_unreferenced_states()).await??;
        Ok(self.exchanged_response())
    }

    /// Pulls one state from `worker`, stores it and returns its hash.
    async fn save_state(
        &self,
        worker: u64,
        barrier: CheckpointBarrier,
        side: MatrixSide,
        virtual_worker: u16,
    ) -> Result<[u8; 32], TrainError> {
        let job = self.request.key.job;
        if let Some(final_step) = self.trainer()?.final_step(virtual_worker)
            && let Some(hash) =
                self.context.checkpoint_index.unchanged_state_hash(job, &barrier, (side, virtual_worker), final_step)
        {
            return Ok(hash);
        }
        let state = self.pull(worker, BlobId::State { side, virtual_worker, step: barrier.step }).await?;
        let context = self.context.clone();
        self.context.compute.run(move || context.dependencies.checkpoints.put(&state)).await?
    }

    /// Fetches the states of this worker's virtual workers from `holders` and restores them.
    pub(super) async fn restore(
        &self,
        barrier: CheckpointBarrier,
        holders: &WorkerAssignment,
        numbering: ItemNumbering,
    ) -> Result<TrainResponse, TrainError> {
        let mut states_by_side = BTreeMap::new();
        for side in self.algorithm.checkpointed_sides(&self.request) {
            let assigned = self.request.assignment.virtual_workers(*side, self.context.options.node);
            let states = assigned
                .into_iter()
                .map(|virtual_worker| self.fetch_checkpoint_state(barrier, holders, *side, virtual_worker));
            states_by_side.insert(*side, try_join_all(states).await?);
        }
        let users = states_by_side.remove(&MatrixSide::Users).unwrap_or_default();
        let items = states_by_side.remove(&MatrixSide::Items).unwrap_or_default();
        Ok(self.summed_response(self.trainer()?.restore(barrier.step, users, items, numbering).await?))
    }

    async fn fetch_checkpoint_state(
        &self,
        barrier: CheckpointBarrier,
        holders: &WorkerAssignment,
        side: MatrixSide,
        virtual_worker: u16,
    ) -> Result<(u16, Bytes), TrainError> {
        let job = self.request.key.job;
        let holder = holders.node_for(side, virtual_worker).ok_or_else(|| unknown_virtual_worker(virtual_worker))?;
        if holder == self.context.options.node {
            let context = self.context.clone();
            let work = move || context.read_checkpoint_state(job, &barrier, side, virtual_worker);
            return Ok((virtual_worker, self.context.compute.run(work).await??));
        }
        let source = ReadSource::Checkpoint { job, barrier, side, virtual_worker };
        Ok((virtual_worker, self.fetch_remote(holder, source).await?))
    }
}

/// Concatenates checkpoint states into one table with `width` values per row.
///
/// # Errors
/// [`TrainError::Input`] if the states do not match the row ranges in `virtual_workers`, or a value is not finite.
pub fn concat_states(
    states: &VirtualWorkerStates,
    virtual_workers: &[(u16, Range<usize>)],
    width: usize,
) -> Result<Vec<f32>, TrainError> {
    let values: Vec<f32> = states.iter().flat_map(|(_, state)| wire::unpack_floats(state)).collect();
    let stored_sizes = states.iter().map(|(virtual_worker, state)| (*virtual_worker, state.len()));
    let is_complete =
        stored_sizes.eq(virtual_workers.iter().map(|(virtual_worker, rows)| (*virtual_worker, rows.len() * width * 4)));
    if !is_complete || values.iter().any(|value| !value.is_finite()) {
        return Err(TrainError::Input("the checkpoint does not match the training input".to_owned()));
    }
    Ok(values)
}

fn unknown_virtual_worker(virtual_worker: u16) -> TrainError {
    TrainError::Invalid(format!("there is no virtual worker {virtual_worker}"))
}
