//! Keeps the results of the user shards that this node leads up to date, so that a report reads no event.
//!
//! A new leader counts its shard once. It then keeps the state that it has counted, its *baseline*, and rereads only
//! the users who have changed since.

use crate::internal_error;
use crate::replicas::backup::{ensure_not_restoring, max_sequence};
use crate::replicas::local_collection::{LocalCollection, LocalCollections};
use crate::replicas::local_replica::{LocalReplica, LocalReplicas, ReplicaState, UserReplicaState};
use crate::replicas::service_state::ServiceState;
use crate::replicas::state_machine::applied_index;
use docent_feedback::results::{ResultCounter, ResultTable, add_stored_results};
use docent_runtime::threads::block_in_place_if;
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_serving::active_users::{ActiveUsers, PositionedView};
use docent_serving::products::ProductDirectory;
use docent_serving::shard_popularity::{BYTES_PER_CHANGED_USER, ShardPopularity};
use docent_shard::{ApplyEffects, UserShard};
use docent_store::ShardView;
use docent_types::command::UserCommand;
use docent_types::legacy::mixed_results::{mix_kept_results, mix_reported_results};
use docent_types::results::{ResultsQuery, ShardResults};
use docent_types::schema::Schema;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, ItemId, Result, SlotRange, UserId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// A baseline keeps old files of the store alive, for which a purge waits, so an unchanged shard renews it at this age.
const BASELINE_RENEWAL_AGE: Duration = Duration::from_secs(2);
/// An update is paid for by this many times its duration, and so is a recount for changed variants.
const COST_FACTOR: u32 = 100;
/// How far updates may run ahead of that budget. A small shop therefore never waits for it.
const MAX_BUDGET_DEBT: Duration = Duration::from_secs(60);
/// Without any budget, an update still follows after this time, or after the next factor times the last one's duration.
const OVERDUE_AGE: Duration = Duration::from_secs(5);
const OVERDUE_COST_FACTOR: u32 = 32;
/// Once a shard has had no write for this long, an update needs no budget. After an import, the results would otherwise
/// stay outdated for minutes, and their baseline would keep a second copy of the store on the disk.
const QUIET_TIME: Duration = Duration::from_secs(30);
/// The number of changed users that are remembered. With more, the whole shard is counted again.
const MAX_CHANGED_USERS: usize = 100_000;
/// The number of users whose changes may be added to the table on the serving thread.
const MAX_INLINE_USERS: usize = 100;
/// How long a report waits for the update that includes all acknowledged writes, and how often it looks.
const MAX_READ_WAIT: Duration = Duration::from_secs(1);
const READ_POLL_INTERVAL: Duration = Duration::from_millis(50);
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A replica's derived results, and what has changed since they were counted.
#[derive(Default)]
pub(crate) struct LiveResults {
    changes: parking_lot::Mutex<PendingChanges>,
    latest_write: parking_lot::Mutex<LatestWrite>,
    /// `None` on a follower, and until a leader has counted its shard.
    counted: Arc<tokio::sync::Mutex<Option<CountedResults>>>,
}

/// A replica's applied index, and the monotonic time at which the updater first saw it.
#[derive(Default)]
struct LatestWrite {
    applied_index: u64,
    seen_at: Duration,
}

impl LatestWrite {
    /// Records the applied index, and returns true if it has been the same for [`QUIET_TIME`].
    fn is_quiet(&mut self, applied_index: u64, now: Duration) -> bool {
        if applied_index != self.applied_index {
            *self = LatestWrite { applied_index, seen_at: now };
        }
        now >= self.seen_at + QUIET_TIME
    }
}

struct CountedResults {
    table: ResultTable,
    baseline: Arc<ResultsBaseline>,
}

/// A state that has been counted. All durations are monotonic times.
struct ResultsBaseline {
    view: ShardView,
    applied_index: u64,
    max_sequence: u64,
    rules: ResultRules,
    taken_at: Duration,
    taken_at_ms: i64,
    /// When all updates so far are paid for.
    paid_until: Duration,
    /// When the last count of the whole shard is paid for.
    recount_paid_until: Duration,
}

#[derive(Default)]
struct PendingChanges {
    is_tracking: bool,
    users: BTreeMap<UserId, ChangedUser>,
    /// The changes up to this log index are not all in `users`.
    unknown_until: u64,
}

#[derive(Clone, Copy, Default)]
struct ChangedUser {
    log_index: u64,
    /// False if the user has only gained events, so that their old state need not be read.
    needs_recount: bool,
}

impl PendingChanges {
    fn record(&mut self, log_index: u64, user_ids: &[UserId], needs_recount: bool) {
        if !self.is_tracking || self.users.len() + user_ids.len() > MAX_CHANGED_USERS {
            self.forget(log_index);
            return;
        }
        for user_id in user_ids {
            let user = self.users.entry(user_id.clone()).or_default();
            user.log_index = log_index;
            user.needs_recount |= needs_recount;
        }
    }

    fn forget(&mut self, log_index: u64) {
        self.users.clear();
        self.unknown_until = log_index;
    }

    fn is_unchanged_since(&self, log_index: u64) -> bool {
        self.users.is_empty() && self.unknown_until <= log_index
    }

    /// Takes the users who may differ between two log indexes, or returns `None` if they are not known.
    fn take(&mut self, from_index: u64, to_index: u64) -> Option<BTreeMap<UserId, ChangedUser>> {
        let users = std::mem::take(&mut self.users);
        for (user_id, user) in users.iter().filter(|(_, user)| user.log_index > to_index) {
            self.users.insert(user_id.clone(), *user);
        }
        (self.unknown_until <= from_index).then_some(users)
    }
}

impl ServiceState for LiveResults {
    fn on_users_changed(&self, log_index: u64, user_ids: &[UserId]) {
        self.changes.lock().record(log_index, user_ids, true);
    }

    fn on_events_added(&self, log_index: u64, effects: &ApplyEffects) {
        self.changes.lock().record(log_index, &effects.users_changed, false);
    }

    fn on_state_replaced(&self, log_index: u64) {
        self.changes.lock().forget(log_index);
    }
}

impl LiveResults {
    /// Estimates the memory of the users who have changed since the last count.
    pub(crate) fn uncounted_bytes(&self) -> u64 {
        self.changes.lock().users.len() as u64 * BYTES_PER_CHANGED_USER
    }

    /// Forgets those users if they take more than `max_bytes`. The whole shard is then counted again.
    pub(crate) fn forget_uncounted_above(&self, max_bytes: u64) {
        if self.uncounted_bytes() > max_bytes {
            let mut changes = self.changes.lock();
            let last_index = changes.users.values().map(|user| user.log_index).fold(changes.unknown_until, u64::max);
            changes.forget(last_index);
        }
    }

    /// Returns the shard's results at its leader.
    ///
    /// # Errors
    /// `NotLeader` on a follower; `Unavailable` during a restore, and until a new leader has counted the shard.
    pub(crate) async fn read(
        &self,
        replica: &LocalReplica,
        query: ResultsQuery,
        threads: BlockingExecutor,
        deadline: Deadline,
    ) -> Result<ShardResults> {
        ensure_not_restoring(replica)?;
        let (required_index, _) = replica.read_at_leader(deadline, |_| Ok(replica.group.applied_index())).await?;
        let wait = Deadline::after(MAX_READ_WAIT.min(deadline.remaining() / 2));
        while !wait.has_passed() && self.baseline().await.is_none_or(|counted| counted.applied_index < required_index) {
            tokio::time::sleep(READ_POLL_INTERVAL).await; // The updater works at its own pace.
        }

        let guard = self.counted.clone().lock_owned().await;
        let slots = replica.slots;
        let read = move || -> Result<ShardResults> {
            let Some(counted) = guard.as_ref() else {
                return Err(Error::new(ErrorKind::Unavailable, "its new leader is still counting the results"));
            };
            let mut results = counted.table.read(&query);
            let baseline = counted.baseline.clone();
            drop(guard);
            results.outdated_since_ms = (baseline.applied_index < required_index).then_some(baseline.taken_at_ms);
            // A newer view could have the stored contribution of an event that the table still counts.
            let mut results = add_stored_results(&baseline.view, slots, &query, results)?;
            if !baseline.rules.has_currencies {
                mix_reported_results(&mut results);
            }
            Ok(results)
        };
        threads.run_blocking(read).await.map_err(internal_error)?
    }

    async fn baseline(&self) -> Option<Arc<ResultsBaseline>> {
        self.counted.lock().await.as_ref().map(|counted| counted.baseline.clone())
    }

    async fn clear(&self) {
        *self.counted.lock().await = None;
        *self.changes.lock() = PendingChanges::default();
    }
}

/// What gives a shard's events their meaning.
#[derive(Clone)]
pub(crate) struct ResultRules {
    machine: UserShard,
    schema: Arc<Schema>,
    /// `None` without variants, and until this node has read them. Neither results nor erasures wait for item shards.
    directory: Option<Arc<ProductDirectory>>,
    /// Whether counts may be sent and stored by currency.
    has_currencies: bool,
}

impl ResultRules {
    pub(crate) fn current(collection: &LocalCollection, users: &UserReplicaState) -> ResultRules {
        let schema = collection.state().schema.clone();
        let attribute = schema.product_attribute.as_deref();
        let directory = attribute.and_then(|attribute| collection.product_directories.get(attribute).ok());
        let has_currencies = collection.view().cluster.supports(Feature::RevenueByCurrency);
        ResultRules { machine: users.machine, schema, directory, has_currencies }
    }

    /// Returns the form in which a leader proposes an erasure or an expiry, so that the results outlive the events.
    pub(crate) async fn keep_results(
        self,
        replica: &LocalReplica,
        command: UserCommand,
        threads: BlockingExecutor,
        deadline: Deadline,
    ) -> Result<UserCommand> {
        let slots = replica.slots;
        let (view, _) = replica.read_at_leader(deadline, |_| replica.view()).await?;
        let wrap = move || {
            let mut command = self.with_counter(|counter| counter.keep_results(&*view, slots, command))?;
            if !self.has_currencies {
                mix_kept_results(&mut command);
            }
            Ok(command)
        };
        threads.run_blocking(wrap).await.map_err(internal_error)?
    }

    fn with_counter<T>(&self, work: impl FnOnce(ResultCounter<'_>) -> Result<T>) -> Result<T> {
        let product_id = |item_id: ItemId| match &self.directory {
            Some(directory) => directory.product_id(&item_id),
            None => item_id,
        };
        work(ResultCounter { shard: &self.machine, schema: &self.schema, product_id: &product_id })
    }

    fn products_digest(&self) -> Option<u64> {
        self.directory.as_ref().map(|directory| directory.digest())
    }
}

impl ResultsBaseline {
    /// An update without changes costs nothing, and that of a quiet shard is its last. Neither waits for the budget.
    fn is_update_due(&self, applied_index: u64, live: &LiveResults, now: Duration) -> bool {
        let is_quiet = live.latest_write.lock().is_quiet(applied_index, now);
        let is_unchanged = live.changes.lock().is_unchanged_since(self.applied_index);
        let has_budget = self.paid_until <= now + MAX_BUDGET_DEBT || is_unchanged || is_quiet;
        has_budget && (applied_index > self.applied_index || now >= self.taken_at + BASELINE_RENEWAL_AGE)
    }

    /// Returns true if the shard must be counted again under `rules`. Variants change often, and wait for the budget.
    fn is_outdated_by(&self, rules: &ResultRules, now: Duration) -> bool {
        let old_schema = &self.rules.schema;
        let has_other_types = old_schema.revision != rules.schema.revision
            && (old_schema.types != rules.schema.types
                || old_schema.goal != rules.schema.goal
                || old_schema.checkout_is_sale != rules.schema.checkout_is_sale
                || old_schema.time_zone() != rules.schema.time_zone()
                || old_schema.purchase_types() != rules.schema.purchase_types());
        has_other_types
            || self.rules.directory.is_some() != rules.directory.is_some()
            || (now >= self.recount_paid_until && self.rules.products_digest() != rules.products_digest())
    }

    /// Returns how the results of `users` have changed since the `previous` baseline.
    fn count_changes(
        &self,
        previous: &ResultsBaseline,
        users: &BTreeMap<UserId, ChangedUser>,
        active_users: &ActiveUsers,
    ) -> Result<ResultTable> {
        let ResultRules { machine, schema, .. } = &self.rules;
        let current =
            PositionedView { view: &self.view, applied_index: self.applied_index, max_sequence: self.max_sequence };
        self.rules.with_counter(|counter| {
            let mut changes = ResultTable::default();
            for (user_id, user) in users {
                if user.needs_recount {
                    let mut old_counts = ResultTable::default();
                    counter.count_user(&previous.view, user_id, &mut old_counts)?;
                    changes.subtract_table(old_counts);
                    counter.count_user(&self.view, user_id, &mut changes)?;
                } else {
                    let activity =
                        active_users.activity_for_count(machine, user_id, schema, previous.max_sequence, current)?;
                    counter.count_added(&activity, previous.max_sequence + 1..=self.max_sequence, &mut changes)?;
                }
            }
            Ok(changes)
        })
    }

    /// Charges the time since the baseline was taken to the budget.
    fn charge(&mut self, now: Duration) {
        let cost = now.saturating_sub(self.taken_at);
        let overdue_at = now + OVERDUE_AGE.max(cost * OVERDUE_COST_FACTOR);
        self.paid_until = (self.paid_until.max(now) + cost * COST_FACTOR).min(overdue_at + MAX_BUDGET_DEBT);
    }
}

/// The task that updates the results of all shards that this node leads. It uses no read barrier, so it wakes no group.
pub(crate) struct ResultsUpdater {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) collections: Arc<LocalCollections>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) threads: BlockingExecutor,
}

impl ResultsUpdater {
    /// Runs for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        loop {
            for replica in self.replicas.all() {
                let ReplicaState::Users(users) = &replica.state else { continue };
                let live = users.services.get::<LiveResults>();
                if !replica.group.is_leader() || !replica.split.owns_slots() {
                    live.clear().await;
                } else if let Err(error) = self.update_if_due(&replica, users, live).await {
                    tracing::debug!(shard = %replica.shard_id, %error, "could not count the results; starting over");
                    live.clear().await;
                }
            }
            tokio::time::sleep(UPDATE_INTERVAL).await; // Lets the changes accumulate.
        }
    }

    async fn update_if_due(
        &self,
        replica: &LocalReplica,
        users: &Arc<UserReplicaState>,
        live: &LiveResults,
    ) -> Result<()> {
        let now = self.clock.monotonic();
        let previous = live.baseline().await;
        let applied_index = replica.group.applied_index();
        if previous.as_ref().is_some_and(|previous| !previous.is_update_due(applied_index, live, now)) {
            return Ok(());
        }
        ensure_not_restoring(replica)?;
        live.changes.lock().is_tracking = true;
        let mut next = self.take_baseline(replica, users).await?;
        let Some(previous) = previous else { return self.recount(live, next, replica.slots).await };

        next.paid_until = previous.paid_until;
        let changed_users = live.changes.lock().take(previous.applied_index, next.applied_index);
        let max_updated_users = users.services.get::<ShardPopularity>().max_updated_users();
        match changed_users.filter(|changed_users| changed_users.len() as u64 <= max_updated_users) {
            Some(changed_users) if !previous.is_outdated_by(&next.rules, now) => {
                self.update(users.clone(), live, previous, next, changed_users).await
            }
            _ => self.recount(live, next, replica.slots).await,
        }
    }

    /// Pins the replica's state, and waits until the changes that led to it have been recorded.
    async fn take_baseline(&self, replica: &LocalReplica, users: &UserReplicaState) -> Result<ResultsBaseline> {
        let collection = self.collections.get(replica.shard_id.collection)?;
        let view = replica.store.view()?.pin();
        let applied_index = applied_index(view.applied()?)?;
        if replica.group.applied_index() < applied_index {
            let applied = replica.wait_until_applied(applied_index);
            Deadline::after(APPLY_TIMEOUT).run_with_timeout("waiting for the log to be applied", applied).await?;
        }
        Ok(ResultsBaseline {
            max_sequence: max_sequence(&view, replica.shard_id)?,
            view,
            applied_index,
            rules: ResultRules::current(&collection, users),
            taken_at: self.clock.monotonic(),
            taken_at_ms: self.clock.now_ms(),
            paid_until: Duration::ZERO,
            recount_paid_until: Duration::ZERO,
        })
    }

    async fn recount(&self, live: &LiveResults, mut next: ResultsBaseline, slots: SlotRange) -> Result<()> {
        let clock = self.clock.clone();
        let count = move || -> Result<CountedResults> {
            let table = next.rules.with_counter(|counter| counter.count_slots(&next.view, slots))?;
            let now = clock.monotonic();
            next.recount_paid_until = now + now.saturating_sub(next.taken_at) * COST_FACTOR;
            // A leader's first count is free, or the results would stand still for long after every failover.
            if !next.paid_until.is_zero() {
                next.charge(now);
            }
            next.paid_until = next.paid_until.max(now);
            Ok(CountedResults { table, baseline: Arc::new(next) })
        };
        let counted = self.threads.run_blocking(count).await.map_err(internal_error)??;
        *live.counted.lock().await = Some(counted);
        Ok(())
    }

    async fn update(
        &self,
        users: Arc<UserReplicaState>,
        live: &LiveResults,
        previous: Arc<ResultsBaseline>,
        mut next: ResultsBaseline,
        changed_users: BTreeMap<UserId, ChangedUser>,
    ) -> Result<()> {
        // A user's old counts must be subtracted under the variants with which they were added.
        next.rules.directory = previous.rules.directory.clone();
        next.recount_paid_until = previous.recount_paid_until;
        let mut changes = ResultTable::default();
        let is_long = changed_users.len() > MAX_INLINE_USERS;
        if !changed_users.is_empty() {
            let count = move || {
                next.count_changes(&previous, &changed_users, users.services.get()).map(|changes| (next, changes))
            };
            (next, changes) = self.threads.run_blocking(count).await.map_err(internal_error)??;
            next.charge(self.clock.monotonic());
        }
        let mut guard = live.counted.lock().await;
        if let Some(counted) = guard.as_mut() {
            block_in_place_if(is_long, || counted.table.add_table(changes));
            counted.baseline = Arc::new(next);
        }
        Ok(())
    }
}
