//! A host's users: read from its shards, or taken over from an earlier run of the attempt.
use super::{WorkerContext, history_cache};
use crate::{
    ItemInterner, TrainError, algorithm,
    message::OpenSessionRequest,
    plan::WorkerAssignment,
    user_side::{self, SplitOptions, UserSide, VirtualWorkerUsers},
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

/// This host's users and what it exchanges with each owner.
pub struct WorkerUsers {
    pub side: UserSide,
    /// Per owner, touched items in the order of its rows.
    pub referenced_items_by_owner: BTreeMap<u64, Arc<Vec<u32>>>,
    /// Per owner, the user rows that it reads.
    pub user_rows_by_owner: BTreeMap<u64, Arc<Vec<u32>>>,
}

/// An earlier run and its users.
pub(super) type PreviousRunUsers = Option<(Arc<OpenSessionRequest>, Arc<WorkerUsers>)>;

impl WorkerUsers {
    /// The users of a run. All runs of an attempt read the same cut with the same seed, so what one read serves those that come after it.
    pub(super) fn load_or_reuse(
        known: PreviousRunUsers,
        context: &WorkerContext,
        open: &OpenSessionRequest,
        stop: &AtomicBool,
    ) -> Result<Arc<Self>, TrainError> {
        // A provisional family may have split them in its own way.
        let side = match known.filter(|(earlier, _)| earlier.algorithm.name == open.algorithm.name) {
            Some((earlier, users)) if earlier.hold_out == open.hold_out => return Ok(users),
            Some((_, users)) if open.hold_out.is_none() => users.side.without_holdout(),
            _ => read_user_side(context, open, stop)?,
        };
        Ok(Arc::new(Self::new(side, &open.assignment)))
    }

    pub(super) fn new(side: UserSide, hosts: &WorkerAssignment) -> Self {
        let shared =
            |lists: BTreeMap<u64, Vec<u32>>| lists.into_iter().map(|(node, list)| (node, Arc::new(list))).collect();
        let (touched, readers) =
            (shared(side.referenced_items_by_owner(hosts)), shared(side.user_rows_by_owner(hosts)));
        Self { side, referenced_items_by_owner: touched, user_rows_by_owner: readers }
    }
}

/// Reads and sorts every user virtual worker of this host, as far as no earlier job did: each thread takes one after the other.
fn read_user_side(
    context: &WorkerContext,
    open: &OpenSessionRequest,
    stop: &AtomicBool,
) -> Result<UserSide, TrainError> {
    let input = context.dependencies.inputs.users(open.key.job, open.key.job_epoch)?;
    let own = WorkerAssignment::virtual_workers_on(&open.assignment.users, context.options.node);
    let mut earlier = context.history_cache.take(input.schema_revision());
    let (threads, queue) = (context.options.threads, ArrayQueue::new(own.len().max(1)));
    for vworker in &own {
        // The queue holds exactly as many as there are.
        let _ = queue.push((*vworker, earlier.users.remove(vworker)));
    }
    let read = |_| {
        let (mut items, mut loaded) = (ItemInterner::with_cached_items(earlier.items.clone()), Vec::new());
        while let Some((vworker, known)) = queue.pop() {
            if stop.load(Ordering::Relaxed) {
                return Err(TrainError::Cancelled);
            }
            loaded.push(user_side::validate_and_sort_users(
                vworker,
                history_cache::refresh_users(&*input, vworker, known, &mut items)?,
            )?);
        }
        Ok(user_side::LoadedBatch { items, loaded })
    };
    let read = parallel::map(threads, (0..threads).collect(), read).into_iter().collect::<Result<_, _>>()?;
    let live = open.live_baseline.as_ref().map(|live| &live.algorithm);
    let is_ordered = |name: &String| {
        algorithm::find_algorithm(&context.dependencies.algorithms, name).is_ok_and(|family| family.needs_event_order())
    };
    let splitting = SplitOptions {
        needs_event_order: is_ordered(&open.algorithm.name) || live.is_some_and(is_ordered),
        holds_out_cold_start_users: open.hold_out.is_some()
            && algorithm::find_algorithm(&context.dependencies.algorithms, &open.algorithm.name)?
                .holds_out_cold_start_users(open),
        hold_out: open.hold_out,
        seed: open.seed,
        history_max: open.history_max as usize,
        live_snapshot_positions: open.live_baseline.as_ref().map_or(&[], |live| &live.snapshot_positions),
    };
    let (side, loaded) = user_side::build_user_side(threads, read, splitting, context.options.history_cache_bytes_max)?;
    let with_cut = |VirtualWorkerUsers(vworker, users)| Ok((vworker, (input.snapshot_position(vworker)?, users)));
    let users = loaded.into_iter().map(with_cut).collect::<Result<_, TrainError>>()?;
    context.history_cache.put(
        (context.dependencies.clock.monotonic(), input.schema_revision()),
        side.referenced_items.clone(),
        users,
    );
    Ok(side)
}
