//! Loads a worker's users from its shards, or reuses those of an earlier run of the same attempt.
use super::{WorkerContext, history_cache, memory_check::LoadingCheck};
use crate::{
    ItemInterner, TrainError, UserHistory, UserInput, VIRTUAL_WORKERS,
    activity_cutoff::{ActivityCutoff, ActivitySample},
    algorithm, bursts,
    message::OpenSessionRequest,
    plan::WorkerAssignment,
    time_split::{TimeCut, TimeSample},
    user_side::{self, LoadedBatch, SplitOptions, UserSide, VirtualWorkerUsers},
};
use crossbeam::queue::ArrayQueue;
use docent_model::parallel;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// A worker's timelines move to a scratch file from this total size on.
const MIN_SPILLED_TIMELINE_BYTES: usize = 16 << 20;

/// A worker's users, with the lists of rows that it exchanges with each owner.
pub struct WorkerUsers {
    pub side: UserSide,
    /// For each owner, the referenced items whose rows it sends, in the order of its rows.
    pub referenced_items_by_owner: BTreeMap<u64, Arc<Vec<u32>>>,
    /// For each owner, the user rows that it pulls.
    pub user_rows_by_owner: BTreeMap<u64, Arc<Vec<u32>>>,
}

/// The request and the users of the previous run, if there was one.
pub(super) type PreviousRunUsers = Option<(Arc<OpenSessionRequest>, Arc<WorkerUsers>)>;

/// What earlier phases of an attempt have left for loading a run's users.
pub(super) struct UserSource {
    pub(super) previous: PreviousRunUsers,
    /// The users, if they have been read but not split.
    pub(super) unsplit: Option<Vec<LoadedBatch>>,
    pub(super) time_cut: Option<TimeCut>,
}

impl WorkerUsers {
    /// Returns the users for a run. All runs of an attempt share a training snapshot and a seed, so the previous run's
    /// users can usually be reused.
    pub(super) fn load_or_reuse(
        source: UserSource,
        context: &WorkerContext,
        request: &OpenSessionRequest,
        stop: &AtomicBool,
    ) -> Result<Arc<Self>, TrainError> {
        // A provisional algorithm may have split the users differently from the one that was finally chosen.
        let mut side = match source.previous.filter(|(earlier, _)| earlier.algorithm.name == request.algorithm.name) {
            Some((earlier, users)) if earlier.hold_out == request.hold_out => return Ok(users),
            Some((_, users)) if request.hold_out.is_none() => {
                let side = users.side.without_holdout();
                users.side.timelines.users.check_reads()?;
                side
            }
            _ => {
                let batches = match source.unsplit {
                    Some(batches) => batches,
                    None => read_users(context, request, stop)?,
                };
                split_users(context, request, batches, source.time_cut)?
            }
        };
        if let Some(timelines) = Arc::get_mut(&mut side.timelines)
            && timelines.users.size_bytes() >= MIN_SPILLED_TIMELINE_BYTES
        {
            timelines.users.spill(&*context.dependencies.scratch);
        }
        Ok(Arc::new(Self::new(side, &request.assignment)))
    }

    pub(super) fn new(side: UserSide, assignment: &WorkerAssignment) -> Self {
        let referenced_items_by_owner = share_lists(side.referenced_items_by_owner(assignment));
        let user_rows_by_owner = share_lists(side.user_rows_by_owner(assignment));
        Self { side, referenced_items_by_owner, user_rows_by_owner }
    }
}

fn share_lists(lists: BTreeMap<u64, Vec<u32>>) -> BTreeMap<u64, Arc<Vec<u32>>> {
    lists.into_iter().map(|(node, list)| (node, Arc::new(list))).collect()
}

/// Reads this worker's users, using the history cache where possible.
pub(super) fn read_users(
    context: &WorkerContext,
    request: &OpenSessionRequest,
    stop: &AtomicBool,
) -> Result<Vec<LoadedBatch>, TrainError> {
    let input = context.dependencies.inputs.users(request.key.job, request.key.job_epoch)?;
    let assigned = WorkerAssignment::virtual_workers_on(&request.assignment.users, context.options.node);
    if request.activity_cutoff.is_some() {
        context.history_cache.clear();
    }
    let mut cache = context.history_cache.take(&*input);
    let options = split_options(context, request)?;
    let memory_check = context.memory_check(request.key.job, options.needs_event_order);
    let loading_check = LoadingCheck::new(memory_check, assigned.len(), options.history_max);

    // The threads take virtual workers from a shared queue.
    let queue = ArrayQueue::new(assigned.len().max(1));
    for virtual_worker in &assigned {
        // This cannot fail, because the queue has room for all of them.
        let _ = queue.push((*virtual_worker, cache.users.remove(virtual_worker)));
    }
    let load_batch = |max_virtual_workers: usize| -> Result<LoadedBatch, TrainError> {
        let mut items = ItemInterner::with_cached_items(cache.items.clone());
        let mut loaded: Vec<VirtualWorkerUsers> = Vec::new();
        let mut with_bursts = Vec::new();
        while loaded.len() < max_virtual_workers
            && let Some((virtual_worker, cached_users)) = queue.pop()
        {
            if stop.load(Ordering::Relaxed) {
                return Err(TrainError::Cancelled);
            }
            let users = if let Some(cutoff) = request.activity_cutoff {
                read_active_users(&*input, virtual_worker, cutoff, &mut items, &loading_check)?
            } else {
                let mut users = history_cache::refresh_users(&*input, virtual_worker, cached_users, &mut items)?;
                loading_check.record_read(&users);
                loading_check.record(&users)?;
                if bursts::remove_suspect_users(&mut users) > 0 {
                    with_bursts.push(virtual_worker);
                }
                users
            };
            context.phase_progress.finish_unit(assigned.len());
            loaded.push(user_side::validate_and_sort_users(virtual_worker, users)?);
        }
        Ok(LoadedBatch { items, loaded, with_bursts })
    };

    // The first virtual worker shows how many can be read at once.
    let mut batches = vec![load_batch(1)?];
    let threads = loading_check.max_threads(context.options.threads);
    for batch in parallel::map(threads, vec![usize::MAX; threads], load_batch) {
        batches.push(batch?);
    }
    Ok(batches)
}

/// Reads the users of a virtual worker that `cutoff` keeps. Only their items are added to `items`.
fn read_active_users(
    input: &dyn UserInput,
    virtual_worker: u16,
    cutoff: ActivityCutoff,
    items: &mut ItemInterner,
    loading_check: &LoadingCheck,
) -> Result<Vec<UserHistory>, TrainError> {
    let mut all_items = ItemInterner::default();
    let mut users = history_cache::refresh_users(input, virtual_worker, None, &mut all_items)?;
    loading_check.record_read(&users);
    bursts::remove_suspect_users(&mut users);
    users.retain(|user| cutoff.keeps(user));
    users.shrink_to_fit();
    loading_check.record(&users)?;
    for positive in users.iter_mut().flat_map(|user| &mut user.positives) {
        positive.item = items.intern_from(&all_items, positive.item)?;
    }
    Ok(users)
}

/// Returns when the users of a virtual worker were last active. A burst must not take the places of real users.
pub(super) fn sample_activity(
    input: &dyn UserInput,
    virtual_worker: u16,
    latest_time_ms: i64,
) -> Result<ActivitySample, TrainError> {
    if virtual_worker >= VIRTUAL_WORKERS {
        return Err(TrainError::Invalid(format!("there is no virtual worker {virtual_worker}")));
    }
    let mut users = input.users(virtual_worker, &mut ItemInterner::default())?;
    bursts::remove_suspect_users(&mut users);
    Ok(ActivitySample::new(&users, latest_time_ms))
}

/// Returns when the events of each virtual worker happened.
pub(super) fn sample_times(threads: usize, batches: &[LoadedBatch]) -> Vec<(u16, TimeSample)> {
    let loaded: Vec<&VirtualWorkerUsers> = batches.iter().flat_map(|batch| &batch.loaded).collect();
    parallel::map(threads, loaded, |VirtualWorkerUsers(virtual_worker, users)| {
        (*virtual_worker, TimeSample::new(users))
    })
}

/// Builds the users' matrix, and puts their histories into the history cache.
fn split_users(
    context: &WorkerContext,
    request: &OpenSessionRequest,
    batches: Vec<LoadedBatch>,
    time_cut: Option<TimeCut>,
) -> Result<UserSide, TrainError> {
    let input = context.dependencies.inputs.users(request.key.job, request.key.job_epoch)?;
    let options = SplitOptions { time_cut, ..split_options(context, request)? };
    if request.activity_cutoff.is_some() {
        // The next job may have room for the users who were left out, so it cannot start from these histories.
        let (side, _) = user_side::build_user_side(context.options.threads, batches, options, 0)?;
        return Ok(side);
    }
    let with_bursts: Vec<u16> = batches.iter().flat_map(|batch| &batch.with_bursts).copied().collect();
    let (side, histories) =
        user_side::build_user_side(context.options.threads, batches, options, context.options.history_cache_bytes_max)?;

    let mut cached_users = BTreeMap::new();
    for VirtualWorkerUsers(virtual_worker, users) in histories {
        cached_users.insert(virtual_worker, (input.snapshot_position(virtual_worker)?, users));
    }
    // The next job must judge the removed users again, so it cannot start from histories that lack them.
    cached_users.retain(|virtual_worker, _| !with_bursts.contains(virtual_worker));
    let now = context.dependencies.clock.monotonic();
    context.history_cache.put(now, &*input, side.referenced_items.clone(), cached_users);
    Ok(side)
}

/// Returns the split that the run needs. Timelines are also built if only the live version needs them.
fn split_options<'a>(context: &WorkerContext, request: &'a OpenSessionRequest) -> Result<SplitOptions<'a>, TrainError> {
    let algorithms = &context.dependencies.algorithms;
    let algorithm = algorithm::find_algorithm(algorithms, &request.algorithm.name)?;
    let live = request.live_baseline.as_ref();
    let live_algorithm = live.and_then(|live| algorithm::find_algorithm(algorithms, &live.algorithm).ok());
    Ok(SplitOptions {
        needs_event_order: algorithm.needs_event_order() || live_algorithm.is_some_and(|live| live.needs_event_order()),
        holds_out_cold_start_users: request.hold_out.is_some() && algorithm.holds_out_cold_start_users(request),
        hold_out: request.hold_out,
        time_cut: None,
        seed: request.seed,
        history_max: request.history_max as usize,
        parent_snapshot_positions: request.parent.as_ref().map_or(&[], |parent| &parent.snapshot_positions),
        live_snapshot_positions: live.map_or(&[], |live| &live.snapshot_positions),
        live_trained_until_ms: live.and_then(|live| live.trained_until_ms),
    })
}
