//! Checks a job against this node's memory budget, as soon as the worker knows its share of the data.
use super::{WorkerContext, session::TrainingSession};
use crate::{
    TrainError, UserHistory, VIRTUAL_WORKERS,
    memory::{MemoryBudget, MemoryCheck, WorkerShare, max_block_bytes},
    shuffle::ItemSide,
    user_side::{UserSide, history_bytes},
};
use parking_lot::Mutex;

/// The users are extrapolated once one in this many of a worker's virtual workers is loaded. Slots are hashes, so those
/// are a random sample.
const SAMPLED_VIRTUAL_WORKER_RATIO: u64 = 8;
/// Histories are checked against the budget only after they have been read. The number of reading threads is therefore
/// limited, so that unchecked histories take about the budget divided by this number.
const UNCHECKED_USERS_RATIO: u64 = 4;

/// The budget of the most recent job, as it was before that job allocated anything.
#[derive(Default)]
pub(super) struct JobBudget(Mutex<Option<(u64, MemoryBudget)>>);

impl WorkerContext {
    /// Returns the check for `job`, or `None` if its memory is not limited.
    pub(super) fn memory_check(&self, job: u64, has_timelines: bool) -> Option<MemoryCheck> {
        Some(MemoryCheck { node: self.options.node, budget: self.update_job_budget(job)?, has_timelines })
    }

    /// Measures the node's memory again, and returns the budget of `job`.
    pub(super) fn update_job_budget(&self, job: u64) -> Option<MemoryBudget> {
        let mut budget = self.dependencies.memory.budget()?;
        let mut recorded = self.job_budget.0.lock();
        // The available memory falls as the job allocates, and may rise as an earlier job's memory is returned. The
        // highest figure so far is the closest to what the job can use.
        if let Some((recorded_job, earlier)) = *recorded
            && recorded_job == job
        {
            budget.bytes = budget.bytes.max(earlier.bytes);
        }
        *recorded = Some((job, budget));
        Some(budget)
    }
}

/// What the loading threads have read so far.
#[derive(Default)]
struct LoadedCounts {
    virtual_workers: u64,
    users: u64,
    positives: u64,
    /// The size of the histories of the largest virtual worker, including those that were then left out.
    max_read_bytes: u64,
}

/// Ends the loading of users early if all of them would not fit.
pub(super) struct LoadingCheck {
    check: Option<MemoryCheck>,
    assigned_virtual_workers: u64,
    history_max: usize,
    loaded: Mutex<LoadedCounts>,
}

impl LoadingCheck {
    pub(super) fn new(check: Option<MemoryCheck>, assigned_virtual_workers: usize, history_max: usize) -> Self {
        Self { check, assigned_virtual_workers: assigned_virtual_workers as u64, history_max, loaded: Mutex::default() }
    }

    /// Records the size of all users of a virtual worker, before any are left out.
    pub(super) fn record_read(&self, users: &[UserHistory]) {
        let bytes: u64 = users.iter().map(history_bytes).sum();
        let mut loaded = self.loaded.lock();
        loaded.max_read_bytes = loaded.max_read_bytes.max(bytes);
    }

    /// Returns how many of `threads` may each read a virtual worker at the same time, judging by those read so far.
    pub(super) fn max_threads(&self, threads: usize) -> usize {
        let Some(check) = &self.check else { return threads };
        let read_bytes = self.loaded.lock().max_read_bytes.max(1);
        let fitting_threads = (check.budget.bytes / UNCHECKED_USERS_RATIO / read_bytes).max(1);
        fitting_threads.min(threads as u64) as usize
    }

    /// Records the users of one more virtual worker, and checks the total that is extrapolated from all so far.
    pub(super) fn record(&self, users: &[UserHistory]) -> Result<(), TrainError> {
        let Some(check) = &self.check else { return Ok(()) };
        let positives: usize = users.iter().map(|user| user.positives.len().min(self.history_max)).sum();
        let mut loaded = self.loaded.lock();
        loaded.virtual_workers += 1;
        loaded.users += users.len() as u64;
        loaded.positives += positives as u64;
        let is_sample_small = loaded.virtual_workers * SAMPLED_VIRTUAL_WORKER_RATIO < self.assigned_virtual_workers;
        if is_sample_small && check.check_users(loaded.users, loaded.positives).is_ok() {
            return Ok(());
        }
        check.check_users(
            loaded.users * self.assigned_virtual_workers / loaded.virtual_workers,
            loaded.positives * self.assigned_virtual_workers / loaded.virtual_workers,
        )
    }
}

impl TrainingSession {
    /// Returns the memory for one block of a computation that can be divided. It differs between nodes and over time,
    /// so it must not affect the model.
    pub fn max_block_bytes(&self) -> u64 {
        max_block_bytes(self.context.update_job_budget(self.request.key.job))
    }

    /// Checks memory that does not follow from the events: `job_bytes` on this worker, and later this node's share of
    /// `index_bytes`, the size of all shards' indexes. `purpose` and `advice` complete the error message.
    pub fn check_memory(
        &self,
        job_bytes: u64,
        index_bytes: u64,
        purpose: &str,
        advice: &str,
    ) -> Result<(), TrainError> {
        let Some(check) = self.context.memory_check(self.request.key.job, false) else { return Ok(()) };
        let served_bytes = (index_bytes as f64 * check.budget.served_item_share) as u64;
        check.check(job_bytes.max(served_bytes), purpose, advice)
    }

    /// Checks that the whole job fits on this owner, before any of the model is allocated.
    pub(super) fn check_model_memory(&self, items: &ItemSide) -> Result<(), TrainError> {
        // The estimate covers all runs. A later run has slightly more data, which must not fail a half-finished job.
        let run = self.request.key.run;
        if *self.job_state.first_run.get_or_init(|| run) != run {
            return Ok(());
        }
        let users = self.state().users.clone();
        let side = users.as_ref().map(|users| &users.side);
        let has_timelines = side.is_some_and(|side| !side.timelines.users.is_empty());
        let Some(check) = self.context.memory_check(self.request.key.job, has_timelines) else { return Ok(()) };
        let share = WorkerShare { max_block_bytes: max_block_bytes(Some(check.budget)), ..worker_share(side, items) };
        let estimate = self.algorithm.estimate_memory(&self.request.algorithm, &share)?;
        check.check_model(&share, estimate, self.request.hold_out.is_some())
    }
}

/// Measures the share of an owner, which need not have users.
fn worker_share(users: Option<&UserSide>, items: &ItemSide) -> WorkerShare {
    let owned_virtual_workers = items.virtual_workers.len().max(1) as u64;
    let mut share = WorkerShare {
        history_length_per_positive: f64::INFINITY,
        owned_item_positives: items.positive_counts.clone(),
        referencing_users: items.panel_row_counts.values().sum::<usize>() as u64,
        total_items: items.items.len() as u64 * u64::from(VIRTUAL_WORKERS) / owned_virtual_workers,
        ..WorkerShare::default()
    };
    let Some(users) = users.filter(|users| users.adjacency.entry_count() > 0) else { return share };
    let lengths = (0..users.adjacency.row_count()).map(|row| users.adjacency.row(row).0.len() as f64);
    let squared_length_sum: f64 = lengths.map(|length| length * length).sum();
    share.history_length_per_positive = squared_length_sum / users.adjacency.entry_count() as f64;
    share.users = users.adjacency.row_count() as u64;
    share.user_positives = (users.adjacency.entry_count() + users.held_out.entry_count()) as u64;
    share.referenced_items = users.referenced_items.len() as u64;
    share
}
