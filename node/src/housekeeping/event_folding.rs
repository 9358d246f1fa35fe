//! The task that moves single events into their users' blocks, on the user shards that this node leads.
//!
//! A pass over a shard consists of bounded steps, each of which is one log entry. The shards take turns, and the task
//! pauses after each step for as long as the step took. A shard's first pass is its migration, which also converts the
//! events of older formats. Until a pass is due, the task reads only this node's state, so an idle group stays asleep.

use crate::internal_error;
use crate::replicas::backup::{ensure_not_restoring, restoring_error};
use crate::replicas::local_replica::{LocalReplica, LocalReplicas, ReplicaState, UserReplicaState};
use crate::replicas::long_reads::read_blocking_at_leader;
use docent_runtime::{BlockingExecutor, Deadline, RecentAlerts};
use docent_shard::users::folding::{FoldCursor, find_fold, read_fold_state};
use docent_store::size::estimate_bytes;
use docent_types::append::{FoldState, FoldStep};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::metadata::ClusterMetadata;
use docent_types::upgrade::Feature;
use docent_types::{Keyspace, ReplicaId, Result, codec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// What the status calls this task if it keeps failing.
const TASK_NAME: &str = "folding events into blocks";
/// The interval between checks whether a pass is due. A check reads one record of each shard that has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a shard is tried again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Timeout for one read or one proposal.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The typical size of a single event with its key.
const SINGLE_EVENT_BYTES: u64 = 150;
/// A pass reads the whole shard, so it waits until the shard is at most this many times as large as its single events.
const MAX_SIZE_RATIO: u64 = 16;
/// A pass starts early if no event has arrived for the interval divided by this: 30 seconds by default.
const QUIET_TIME_DIVISOR: u32 = 120;

/// The task that folds events.
pub(crate) struct EventFolding {
    pub(crate) recent_alerts: RecentAlerts,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) threads: BlockingExecutor,
    /// The time between passes over a shard at which events keep arriving.
    pub(crate) interval: Duration,
}

/// What the task remembers about a shard that this node leads.
enum ShardFoldingState {
    Waiting(FoldSchedule),
    Running(FoldPass),
    /// Nothing is tried before this deadline.
    Paused(Deadline),
}

impl ShardFoldingState {
    fn waiting() -> ShardFoldingState {
        ShardFoldingState::Waiting(FoldSchedule::new(Instant::now()))
    }

    fn is_running(&self) -> bool {
        matches!(self, ShardFoldingState::Running(_))
    }
}

/// This leader's part of a pass.
struct FoldPass {
    cursor: FoldCursor,
    record_count: u64,
}

/// What a leader has observed since its last pass over a shard, or since its election.
pub struct FoldSchedule {
    started_at: Instant,
    single_count: u64,
    last_arrival_at: Instant,
    /// The shard's size in bytes, and when it was measured. That is a scan, so it is reused for an interval.
    size: Option<(u64, Instant)>,
}

impl FoldSchedule {
    pub fn new(now: Instant) -> FoldSchedule {
        FoldSchedule { started_at: now, single_count: 0, last_arrival_at: now, size: None }
    }

    /// Records the number of single events, and returns true if it is time to fold them, provided they are enough.
    pub fn observe(&mut self, single_count: u64, now: Instant, interval: Duration) -> bool {
        if single_count != self.single_count {
            self.single_count = single_count;
            self.last_arrival_at = now;
        }
        let is_quiet = now - self.last_arrival_at >= interval / QUIET_TIME_DIVISOR;
        single_count > 0 && (is_quiet || now - self.started_at >= interval)
    }

    pub fn is_worth_a_pass(&self, shard_bytes: u64) -> bool {
        self.single_count.saturating_mul(SINGLE_EVENT_BYTES * MAX_SIZE_RATIO) >= shard_bytes
    }
}

impl EventFolding {
    /// Runs for the life of the node.
    pub(crate) async fn run(mut self) -> Result<()> {
        if self.cluster_metadata.wait_for(|metadata| metadata.supports(Feature::EventBlocks)).await.is_err() {
            return Ok(());
        }
        // The status must not suggest that the migration is over before it has begun.
        self.replicas.trigger_heartbeat();
        let mut states: BTreeMap<ReplicaId, ShardFoldingState> = BTreeMap::new();
        loop {
            let mut previous_states = std::mem::take(&mut states);
            for replica in self.replicas.owning_slots() {
                let ReplicaState::Users(users) = &replica.state else { continue };
                if !replica.group.is_leader() || self.is_being_copied(&replica) {
                    continue;
                }
                let state = previous_states.remove(&replica.replica_id).unwrap_or_else(ShardFoldingState::waiting);
                let state = self.advance(&replica, users, state).await.unwrap_or_else(|error| {
                    tracing::debug!(shard = %replica.shard_id, %error, "could not fold events; retrying");
                    self.recent_alerts.record_maintenance_failure(TASK_NAME, replica.shard_id, &error.message);
                    ShardFoldingState::Paused(Deadline::after(RETRY_PAUSE))
                });
                states.insert(replica.replica_id, state);
            }
            if !states.values().any(ShardFoldingState::is_running) {
                tokio::time::sleep(CHECK_INTERVAL).await; // Elections, restores and writes can each call for a pass.
            }
        }
    }

    /// Returns true during a restore or a split. A split would have to copy each folded user again.
    fn is_being_copied(&self, replica: &LocalReplica) -> bool {
        let metadata = self.cluster_metadata.borrow();
        let Some(collection) = metadata.collections.get(replica.shard_id.collection) else { return true };
        collection.is_restore_pending() || collection.shard_splits.contains_key(&replica.shard_id)
    }

    async fn advance(
        &self,
        replica: &Arc<LocalReplica>,
        users: &UserReplicaState,
        state: ShardFoldingState,
    ) -> Result<ShardFoldingState> {
        let stored = users.fold_state.get(replica, read_fold_state)?.unwrap_or_default();
        match (state, stored.next_slot) {
            (ShardFoldingState::Paused(until), _) if !until.has_passed() => Ok(ShardFoldingState::Paused(until)),
            (ShardFoldingState::Running(pass), Some(_)) => {
                let started_at = Instant::now();
                let state = self.run_step(replica, pass, stored).await?;
                self.recent_alerts.record_maintenance_success(TASK_NAME, replica.shard_id);
                tokio::time::sleep(started_at.elapsed()).await; // Leaves the processor and the log to serving.
                Ok(state)
            }
            (_, Some(next_slot)) => Ok(pass_from(replica, next_slot)),
            (ShardFoldingState::Waiting(schedule), None) => self.begin_if_due(replica, schedule, stored).await,
            (_, None) => {
                if stored.is_migrated {
                    self.recent_alerts.record_maintenance_success(TASK_NAME, replica.shard_id);
                }
                Ok(ShardFoldingState::waiting())
            }
        }
    }

    async fn begin_if_due(
        &self,
        replica: &Arc<LocalReplica>,
        mut schedule: FoldSchedule,
        stored: FoldState,
    ) -> Result<ShardFoldingState> {
        let is_due = !stored.is_migrated || self.has_due_events(replica, &mut schedule, stored.single_count).await?;
        if !is_due || ensure_not_restoring(replica).is_err() {
            return Ok(ShardFoldingState::Waiting(schedule));
        }
        propose(replica, FoldStep::Begin).await?;
        Ok(pass_from(replica, 0))
    }

    async fn has_due_events(
        &self,
        replica: &Arc<LocalReplica>,
        schedule: &mut FoldSchedule,
        single_count: u64,
    ) -> Result<bool> {
        let now = Instant::now();
        if !schedule.observe(single_count, now, self.interval) {
            return Ok(false);
        }
        let shard_bytes = match (replica.store.counted_bytes(), schedule.size) {
            (Some(counted), _) => counted.total,
            // A shard at which nothing has arrived since is not measured again.
            (None, Some((bytes, measured_at))) if schedule.last_arrival_at <= measured_at + self.interval => bytes,
            (None, _) => {
                let measured = replica.clone();
                let estimate = move || estimate_bytes(&*measured.view()?, Keyspace::Users, measured.slots);
                let bytes = self.threads.run_blocking(estimate).await.map_err(internal_error)??;
                schedule.size = Some((bytes, now));
                bytes
            }
        };
        Ok(schedule.is_worth_a_pass(shard_bytes))
    }

    /// Finds the next users with single events, and proposes to fold them together with the progress.
    async fn run_step(&self, replica: &LocalReplica, pass: FoldPass, stored: FoldState) -> Result<ShardFoldingState> {
        let slots = replica.slots;
        let cursor = pass.cursor.clone();
        let deadline = Deadline::after(STEP_TIMEOUT);
        let scan =
            read_blocking_at_leader(replica, self.threads, deadline, move |view| find_fold(view, slots, &cursor));
        let (step, next_cursor) = scan.await?;
        let UserOutcome::Folded { record_count, is_complete } = propose(replica, step).await? else {
            return Err(internal_error("a shard did not report how many events it folded"));
        };
        metrics::counter!("docent_events_folded_total").increment(record_count);

        let record_count = pass.record_count + record_count;
        let next_cursor = if is_complete { next_cursor } else { Some(pass.cursor) };
        if let Some(cursor) = next_cursor {
            return Ok(ShardFoldingState::Running(FoldPass { cursor, record_count }));
        }
        if record_count > 0 {
            // The chaos tests count these lines.
            let is_migration = !stored.is_migrated;
            tracing::info!(shard = %replica.shard_id, record_count, is_migration, "folded events into blocks");
        }
        Ok(ShardFoldingState::waiting())
    }
}

/// Starts at `slot`, which may lie outside the slots of a shard that has inherited the pass from its parent.
fn pass_from(replica: &LocalReplica, slot: u16) -> ShardFoldingState {
    let slot = slot.min(replica.slots.end - 1).max(replica.slots.first);
    ShardFoldingState::Running(FoldPass { cursor: FoldCursor::at_slot(slot), record_count: 0 })
}

async fn propose(replica: &LocalReplica, step: FoldStep) -> Result<UserOutcome> {
    let command = codec::encode(&UserCommand::FoldEvents(step));
    let (position, outcome) = replica.propose(command, Deadline::after(STEP_TIMEOUT)).await?;
    // The cached state of the pass is read again only once the applied index has advanced.
    replica.wait_until_applied(position.index).await?;
    match codec::decode("a write's outcome", &outcome)? {
        UserOutcome::Restoring => Err(restoring_error(replica.shard_id)),
        UserOutcome::NotServing => Err(replica.split.not_serving_error()),
        outcome => Ok(outcome),
    }
}
