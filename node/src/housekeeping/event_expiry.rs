//! The task that deletes expired events from the user shards that this node leads.
//!
//! A pass over a shard consists of bounded steps, each of which is one log entry. The shards take turns, and the task
//! pauses after each step for as long as the step took. The automatic expiry needs only one pass for each purge, so
//! between purges the task only waits, unless a schema has a retention period.

use crate::internal_error;
use crate::live_counts::results::ResultRules;
use crate::replicas::backup::{ensure_not_restoring, restoring_error};
use crate::replicas::local_collection::LocalCollections;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use crate::replicas::long_reads::read_blocking_at_leader;
use docent_gateway::Gateway;
use docent_gateway::data::retention::RetentionCheck;
use docent_gateway::data::users::UserAccess;
use docent_runtime::{BlockingExecutor, Clock, Deadline, RecentAlerts};
use docent_shard::users::event_expiry::{ExpiredEvents, ExpiryCursor, ExpiryScan, MAX_DELETIONS, read_expiry_progress};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::metadata::ClusterMetadata;
use docent_types::retention::{AutomaticExpiry, EventRetention, ExpiryPass, ExpiryProgress};
use docent_types::{CollectionId, DAY_MS, Keyspace, ReplicaId, Result, UserId, codec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// What the status calls this task if it keeps failing.
const TASK_NAME: &str = "deleting the expired events";
/// The interval between checks whether a pass is due. A check reads one record of each shard.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a shard is tried again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Timeout for one read or one proposal.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A step whose log entry would be larger, with the results that it keeps, is planned again with fewer deletions.
const MAX_STEP_BYTES: usize = 1 << 20;
/// An import that is unfinished after this time counts as interrupted.
const MAX_IMPORT_MS: i64 = 7 * DAY_MS;

/// The task that deletes expired events.
pub(crate) struct EventExpiry {
    pub(crate) recent_alerts: RecentAlerts,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) collections: Arc<LocalCollections>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) gateway: Gateway,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) threads: BlockingExecutor,
}

/// What the task remembers about a shard that this node leads.
enum ShardExpiryState {
    Idle,
    Running(ExpiryProgress, ExpiryCursor),
    /// Nothing is tried before this deadline.
    Paused(Deadline),
}

impl ShardExpiryState {
    fn is_running(&self) -> bool {
        matches!(self, ShardExpiryState::Running(..))
    }
}

/// One log entry of a pass, and the shard's state after it.
struct ExpiryStep {
    command: UserCommand,
    has_deletions: bool,
    next_state: ShardExpiryState,
}

impl EventExpiry {
    /// Runs for the life of the node.
    pub(crate) async fn run(mut self) -> Result<()> {
        let mut states: BTreeMap<ReplicaId, ShardExpiryState> = BTreeMap::new();
        loop {
            // A pass goes on after its purge has stopped waiting for it.
            let is_any_running = states.values().any(ShardExpiryState::is_running);
            if self.cluster_metadata.wait_for(|metadata| is_any_running || needs_any_pass(metadata)).await.is_err() {
                return Ok(());
            }
            let mut previous_states = std::mem::take(&mut states);
            for replica in self.replicas.owning_slots() {
                let state = previous_states.remove(&replica.replica_id).unwrap_or(ShardExpiryState::Idle);
                if replica.shard_id.keyspace != Keyspace::Users
                    || !replica.group.is_leader()
                    || !(state.is_running()
                        || needs_passes(&self.cluster_metadata.borrow(), replica.shard_id.collection))
                {
                    continue;
                }
                let was_running = state.is_running();
                let state = self.advance(&replica, state).await.unwrap_or_else(|error| {
                    metrics::counter!("docent_event_expiry_errors_total").increment(1);
                    tracing::debug!(shard = %replica.shard_id, %error, "could not delete expired events; retrying");
                    self.recent_alerts.record_maintenance_failure(TASK_NAME, replica.shard_id, &error.message);
                    ShardExpiryState::Paused(Deadline::after(RETRY_PAUSE))
                });
                // Beginning a pass is no success yet, because its first step may fail every time.
                if matches!(state, ShardExpiryState::Idle) || (was_running && state.is_running()) {
                    self.recent_alerts.record_maintenance_success(TASK_NAME, replica.shard_id);
                }
                states.insert(replica.replica_id, state);
            }
            if !states.values().any(ShardExpiryState::is_running) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }

    async fn advance(&self, replica: &LocalReplica, state: ShardExpiryState) -> Result<ShardExpiryState> {
        match state {
            ShardExpiryState::Paused(until) if !until.has_passed() => Ok(ShardExpiryState::Paused(until)),
            ShardExpiryState::Idle | ShardExpiryState::Paused(_) => self.begin_if_due(replica).await,
            ShardExpiryState::Running(progress, cursor) => {
                let started_at = Instant::now();
                let state = self.run_step(replica, progress, cursor).await?;
                tokio::time::sleep(started_at.elapsed()).await; // Leaves the processor and the log to serving.
                Ok(state)
            }
        }
    }

    /// Begins or resumes a pass if one is due. This node's own clock only decides when to ask for the confirmed time.
    async fn begin_if_due(&self, replica: &LocalReplica) -> Result<ShardExpiryState> {
        let stored = read_expiry_progress(&*replica.view()?)?;
        let by_own_clock = self.current_pass(replica, self.clock.now_ms())?;
        let is_due = ExpiryProgress::due(stored.clone(), by_own_clock.clone()).is_some();
        if !is_due || ensure_not_restoring(replica).is_err() {
            return Ok(ShardExpiryState::Idle);
        }

        let gateway = self.gateway.in_collection(replica.shard_id.collection)?;
        let started_ms = RetentionCheck::new(&gateway).cluster_time().await?.confirmed_ms;
        Ok(match ExpiryProgress::due(stored, ExpiryPass { started_ms, ..by_own_clock }) {
            Some(progress) => {
                let cursor = ExpiryCursor::at_slot(progress.next_slot);
                ShardExpiryState::Running(progress, cursor)
            }
            None => ShardExpiryState::Paused(Deadline::after(RETRY_PAUSE)),
        })
    }

    /// Scans the next events of a pass, and proposes the deletion of the expired ones together with the progress.
    async fn run_step(
        &self,
        replica: &LocalReplica,
        progress: ExpiryProgress,
        cursor: ExpiryCursor,
    ) -> Result<ShardExpiryState> {
        let current = self.current_pass(replica, progress.pass.started_ms)?;
        if !progress.pass.may_continue(&current) {
            return Ok(ShardExpiryState::Idle);
        }
        let mut max_deletions = MAX_DELETIONS;
        let step = loop {
            let step = self.plan_step(replica, progress.clone(), cursor.clone(), max_deletions).await?;
            if max_deletions == 1 || codec::encode(&step.command).len() <= MAX_STEP_BYTES {
                break step;
            }
            max_deletions = max_deletions.div_ceil(4);
        };
        if step.has_deletions {
            let gateway = self.gateway.in_collection(replica.shard_id.collection)?;
            // A node that is cut off from the coordinators must not go on with a period that has been corrected.
            RetentionCheck::new(&gateway).ensure_newest_schema(current.schema_revision).await?;
        }

        let (_, outcome) = replica.propose(codec::encode(&step.command), Deadline::after(STEP_TIMEOUT)).await?;
        match codec::decode("a write's outcome", &outcome)? {
            UserOutcome::Deleted(count) => metrics::counter!("docent_events_expired_total").increment(count),
            UserOutcome::Restoring => return Err(restoring_error(replica.shard_id)),
            UserOutcome::NotServing => return Err(replica.split.not_serving_error()),
            _ => return Err(internal_error("a shard did not report how many expired events it deleted")),
        }
        Ok(step.next_state)
    }

    async fn plan_step(
        &self,
        replica: &LocalReplica,
        mut progress: ExpiryProgress,
        cursor: ExpiryCursor,
        max_deletions: usize,
    ) -> Result<ExpiryStep> {
        let gateway = self.gateway.in_collection(replica.shard_id.collection)?;
        let (_, users) = self.replicas.user_replica(replica.shard_id)?;
        let shard = users.machine;
        let slots = replica.slots;
        let pass = progress.pass.clone();
        let scan = read_blocking_at_leader(replica, self.threads, Deadline::after(STEP_TIMEOUT), move |view| {
            // An id that cannot be decrypted is kept. An error would hold up the purge of erased data.
            let is_anonymous = |id: &UserId| UserAccess::new(&gateway).is_anonymous_visitor(id).unwrap_or(false);
            let is_importing = gateway
                .collection()
                .imports
                .values()
                .any(|import| import.finished_ms.is_none() && import.started_ms > pass.started_ms - MAX_IMPORT_MS);
            let scan = ExpiryScan {
                shard: &shard,
                view,
                pass: &pass,
                is_anonymous: &is_anonymous,
                is_importing,
                max_deletions,
            };
            scan.find(slots, cursor)
        });
        let ExpiredEvents { events, empty_users, next } = scan.await?;
        match &next {
            Some(next) => progress.next_slot = next.slot,
            None => progress.finish(),
        }

        let has_deletions = !events.is_empty() || !empty_users.is_empty();
        let command = UserCommand::ExpireEvents { events, progress: progress.clone(), empty_users };
        let collection = self.collections.get(replica.shard_id.collection)?;
        let rules = ResultRules::current(&collection, &users);
        let command = rules.keep_results(replica, command, self.threads, Deadline::after(STEP_TIMEOUT)).await?;
        let next_state = next.map_or(ShardExpiryState::Idle, |next| ShardExpiryState::Running(progress, next));
        Ok(ExpiryStep { command, has_deletions, next_state })
    }

    /// Returns the pass that this node's cluster metadata asks for.
    fn current_pass(&self, replica: &LocalReplica, started_ms: i64) -> Result<ExpiryPass> {
        let metadata = self.cluster_metadata.borrow();
        let schema = &metadata.collections.require(replica.shard_id.collection)?.schema;
        Ok(ExpiryPass {
            retention: EventRetention::from_schema(schema),
            started_ms,
            schema_revision: schema.revision,
            purge: metadata.purges.latest,
            automatic: AutomaticExpiry::from_schema(schema),
        })
    }
}

fn needs_any_pass(metadata: &ClusterMetadata) -> bool {
    metadata.collections.iter().any(|collection| needs_passes(metadata, collection.id))
}

fn needs_passes(metadata: &ClusterMetadata, id: CollectionId) -> bool {
    let Some(collection) = metadata.collections.get(id) else { return false };
    let is_purging = metadata.purges.completed < metadata.purges.latest;
    (is_purging && collection.schema.has_automatic_expiry && collection.dropped.is_none())
        || EventRetention::from_schema(&collection.schema).is_enabled()
}

/// Returns true if the replica has applied the deletion of all events that had expired when purge `number` began.
pub(crate) fn has_expired_for_purge(replica: &LocalReplica, metadata: &ClusterMetadata, number: u64) -> Result<bool> {
    // A restored shard is scanned once it is complete, and the next purge removes what that has deleted.
    if !needs_passes(metadata, replica.shard_id.collection) || ensure_not_restoring(replica).is_err() {
        return Ok(true);
    }
    Ok(read_expiry_progress(&*replica.view()?)?.is_some_and(|progress| progress.finished_purge >= number))
}
