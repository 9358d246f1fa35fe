//! Counts how many of a user shard's users like and were shown each item, and decides when to count again.
//!
//! Events and stored recommendations are the only source of truth. A leader first scans all of them, at about half a
//! microsecond per event. It then keeps the state of the store that it counted, the *baseline*, and notes which users
//! change. The next count reads only those users, in the baseline and in the current state, and adds the difference.
//! The result is exactly that of a full scan, so repeats, erasures and merges need no treatment of their own. A user
//! who has only gained events is read from their [state in memory](crate::active_users), at both points of the log.

mod chunks;
mod count;
mod products;

pub use chunks::may_be_truncated;
pub use count::{CountRules, hash_counted_schema};
pub use products::CountedProducts;

use crate::active_users::{ActiveUsers, PositionedView};
use chunks::EncodedCounts;
use docent_feedback::popularity_counts::BucketLayout;
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_proto::internal::statistics::ShardStatistics;
use docent_shard::StateView;
use docent_types::goal::EventTypeRoles;
use docent_types::schema::Schema;
use docent_types::{Result, SlotRange, UserId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Counts of this age are overdue, and are renewed even if the caller has no CPU budget left.
const OVERDUE_AGE: Duration = Duration::from_secs(15);
/// Overdue updates may use at most `1 / UPDATE_CPU_DIVISOR` of one core, in equal shares for the shards of a node.
const UPDATE_CPU_DIVISOR: u32 = 4;
/// The same for overdue full scans while so many users change that no update could follow, as during an import. At
/// other times a scan gets the share of an update, or counts would stay old long after an import has ended.
const BULK_SCAN_CPU_DIVISOR: u32 = 16;
/// Writes to a shard count as stopped once none has arrived for this many times the duration of its last count. Polls
/// can be milliseconds apart, so two of them without a write in between do not show that an import has ended.
const IDLE_COUNT_DURATIONS: u32 = 4;
/// An update counts each changed user twice and has to seek, so it costs about this many times as much for each user as
/// a full scan.
const UPDATE_COST_FACTOR: u64 = 3;
/// This many changed users are always worth an update. In a small shard they may be most users, but a full scan would
/// read their whole histories.
const MIN_UPDATED_USERS: u64 = 1_000;
/// The number of changed users that are remembered. With more, the next count is a full scan.
const MAX_CHANGED_USERS: usize = 100_000;
/// The memory of a changed user's pseudonym and of its entry in a map.
pub const BYTES_PER_CHANGED_USER: u64 = 112;
/// A baseline keeps old files of the store alive, for which a purge has to wait. An unchanged shard therefore moves its
/// baseline to the current state at this age.
const BASELINE_RENEWAL_AGE: Duration = Duration::from_secs(1);
/// The same for the shards of an idle collection, which are not asked for their counts.
const IDLE_BASELINE_RENEWAL_AGE: Duration = Duration::from_secs(5);
/// While only stored recommendations change, the time between counts is this many times their duration, up to
/// [`MAX_LIST_COUNT_DELAY`]. Every query can store one, and it says little until an event follows.
const LIST_COUNT_DURATIONS: u32 = 400;
const MAX_LIST_COUNT_DELAY: Duration = Duration::from_secs(30);
/// A baseline of this age is dropped, because nobody seems to request counts.
const MAX_BASELINE_AGE: Duration = Duration::from_secs(120);

/// The latest popularity counts of a user shard, and what has changed since.
#[derive(Debug, Default)]
pub struct ShardPopularity {
    latest: Mutex<LatestCounts>,
    changed_users: Mutex<ChangedUsers>,
}

#[derive(Debug, Default)]
struct LatestCounts {
    /// What the counts were computed from; `None` before the first count.
    input: Option<CountInput>,
    /// The roles of the event types under which the counts hold. `input` has their hash.
    roles: EventTypeRoles,
    counts: Arc<EncodedCounts>,
    baseline: Option<CountBaseline>,
    /// The number of users with events.
    user_count: u64,
    /// The monotonic time at which the counted state was current.
    counted_at: Duration,
    /// The latest monotonic time at which that state was found to be still current.
    confirmed_at: Duration,
    /// The applied log index of that state.
    counted_index: u64,
    /// How long the latest count took.
    count_duration: Duration,
    /// The monotonic time from which an update is overdue if the shard has changed.
    update_overdue_at: Duration,
    /// The monotonic time at which the latest full scan ended.
    scanned_at: Duration,
    /// The duration of that scan, times the number of shards with which it shares the CPU.
    scan_cost: Duration,
    change_rate: ChangeRate,
    /// The log index at the latest request, whether or not it led to a count.
    last_polled_index: u64,
    /// The monotonic time of the first request that saw `last_polled_index`.
    unchanged_since: Duration,
}

impl LatestCounts {
    /// Returns true if rereading the changed users brings the counts to `input`, and is cheaper than a full scan.
    fn can_update(&self, input: CountInput, changed: &ChangedUsers) -> bool {
        let (Some(previous), Some(baseline)) = (self.input, &self.baseline) else { return false };
        previous.schema_hash == input.schema_hash
            && previous.roles_hash == input.roles_hash
            && previous.products_generation == input.products_generation
            && previous.layout <= input.layout
            && self.counts.first_skipped_ms.is_none_or(|time_ms| time_ms > input.layout.latest_event_ms())
            // Exposure and the goals of stores decay by whole days.
            && (previous.layout.day() == input.layout.day() || !self.counts.has_decayed_counts())
            && self.can_reread(baseline, changed)
    }

    /// Returns true if all users who have changed since `baseline` are known, and are few enough for an update.
    fn can_reread(&self, baseline: &CountBaseline, changed: &ChangedUsers) -> bool {
        baseline.applied_index >= changed.incomplete_through && changed.by_user.len() as u64 <= self.max_updated_users()
    }

    fn max_updated_users(&self) -> u64 {
        MIN_UPDATED_USERS.max(self.user_count / UPDATE_COST_FACTOR)
    }

    /// Returns the monotonic time from which to count if only stored recommendations have changed.
    fn lists_due_at(&self, can_update: bool) -> Duration {
        let delay = (self.count_duration * LIST_COUNT_DURATIONS).clamp(BASELINE_RENEWAL_AGE, MAX_LIST_COUNT_DELAY);
        let due_at = self.counted_at + delay;
        if can_update { due_at } else { due_at.max(self.scanned_at + self.scan_cost * BULK_SCAN_CPU_DIVISOR) }
    }

    /// Returns the monotonic time from which a full scan is overdue if the shard needs one.
    fn scan_overdue_at(&self) -> Duration {
        let is_bulk_load = self.change_rate.recent_changes > self.max_updated_users();
        let divisor = if is_bulk_load { BULK_SCAN_CPU_DIVISOR } else { UPDATE_CPU_DIVISOR };
        self.scanned_at + OVERDUE_AGE.max(self.scan_cost * divisor)
    }
}

/// Measures how many changes to users a shard receives.
#[derive(Debug, Default)]
struct ChangeRate {
    /// The monotonic time at which the current measurement began.
    started_at: Duration,
    /// [`ChangedUsers::total_changes`] at that time.
    total_at_start: u64,
    /// The changes per [`OVERDUE_AGE`] in the last complete measurement.
    recent_changes: u64,
}

impl ChangeRate {
    fn observe(&mut self, now: Duration, total_changes: u64) {
        let elapsed = now.saturating_sub(self.started_at);
        if elapsed >= OVERDUE_AGE {
            let recent_changes = (total_changes - self.total_at_start) * OVERDUE_AGE.as_secs() / elapsed.as_secs();
            *self = ChangeRate { started_at: now, total_at_start: total_changes, recent_changes };
        }
    }
}

/// Everything that a shard's counts depend on, except for its stored recommendations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CountInput {
    /// The log index of the last change to a user.
    pub change_index: u64,
    /// See [`hash_counted_schema`].
    pub schema_hash: u64,
    /// A hash of [`CountRules::roles`].
    pub roles_hash: u64,
    /// See [`CountedProducts::generation`].
    pub products_generation: u64,
    pub layout: BucketLayout,
}

/// A state of the store that may be kept for minutes.
pub struct CountBaseline {
    pub view: Box<dyn StateView>,
    pub applied_index: u64,
    /// The highest sequence number that an event of this state can have. Later events have higher ones.
    pub max_sequence: u64,
    /// The monotonic time at which the state was current.
    pub taken_at: Duration,
}

impl fmt::Debug for CountBaseline {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CountBaseline").field("applied_index", &self.applied_index).finish_non_exhaustive()
    }
}

/// What has happened to one user since the baseline.
#[derive(Clone, Copy, Debug, Default)]
struct UncountedUserChanges {
    /// The log index of the last change.
    log_index: u64,
    has_changed_lists: bool,
    /// False if the user has only gained events, or gained or lost stored recommendations.
    has_other_changes: bool,
}

#[derive(Debug, Default)]
struct ChangedUsers {
    /// False on a replica that is not asked for counts, which saves it the work.
    is_tracking: bool,
    /// Changes up to this log index may be missing from `by_user`.
    incomplete_through: u64,
    by_user: BTreeMap<UserId, UncountedUserChanges>,
    /// The number of changes to users since the replica was opened, whether or not they were tracked.
    total_changes: u64,
}

impl ChangedUsers {
    fn forget(&mut self) {
        for change in std::mem::take(&mut self.by_user).into_values() {
            self.incomplete_through = self.incomplete_through.max(change.log_index);
        }
    }

    /// Returns the changed users, and forgets the changes up to `log_index`, which must have been recorded.
    fn take_through(&mut self, log_index: u64) -> Vec<(UserId, UncountedUserChanges)> {
        let users = self.by_user.iter().map(|(user_id, change)| (user_id.clone(), *change)).collect();
        self.by_user.retain(|_, change| change.log_index > log_index);
        self.incomplete_through = self.incomplete_through.max(log_index);
        users
    }
}

/// How a shard was counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountMethod {
    /// Reads all events.
    FullScan,
    /// Reads the events of the users who have changed since the baseline.
    Update,
}

/// Why a shard is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountReason {
    /// The shard has changed, and there is CPU budget, or writes have stopped, or it has never been counted.
    Changed,
    /// The shard has changed, and there has been no CPU budget for too long.
    Overdue,
    /// Only stored recommendations have changed.
    ListsChanged,
    /// Only the baseline needs to be renewed.
    OldBaseline,
}

impl ShardPopularity {
    /// Starts remembering which users change. Call it before pinning the state for [`Self::count`].
    pub fn start_tracking_changes(&self) {
        self.changed_users.lock().is_tracking = true;
    }

    /// Returns the chunks of the latest counts that a caller with these digests lacks, up to about a megabyte.
    pub fn changed_chunks(&self, known_digests: &[(u16, u64)]) -> Vec<PopularityCountsChunk> {
        let counts = self.latest.lock().counts.clone();
        counts.changed_chunks(known_digests)
    }

    /// Records that the entries up to `log_index`, which have been committed to the store, changed these users in
    /// any way.
    pub fn record_changes(&self, log_index: u64, users: &[UserId]) {
        self.record(log_index, users, |change| change.has_other_changes = true);
    }

    /// Like [`Self::record_changes`] for users who have only gained events.
    pub fn record_added_events(&self, log_index: u64, users: &[UserId]) {
        self.record(log_index, users, |_| {});
    }

    /// Like [`Self::record_changes`] if only the users' stored recommendations have changed.
    pub fn record_changed_lists(&self, log_index: u64, users: &[UserId]) {
        self.record(log_index, users, |change| change.has_changed_lists = true);
    }

    fn record(&self, log_index: u64, users: &[UserId], update: fn(&mut UncountedUserChanges)) {
        if users.is_empty() {
            return;
        }
        let mut changed = self.changed_users.lock();
        changed.total_changes += users.len() as u64;
        if !changed.is_tracking {
            changed.incomplete_through = log_index;
            return;
        }
        for user_id in users {
            let change = changed.by_user.entry(user_id.clone()).or_default();
            change.log_index = log_index;
            update(change);
        }
        if changed.by_user.len() > MAX_CHANGED_USERS {
            changed.forget();
        }
    }

    /// Records that any user may have changed up to `log_index`, as when a snapshot is installed.
    pub fn forget_changes(&self, log_index: u64) {
        let mut changed = self.changed_users.lock();
        changed.forget();
        changed.incomplete_through = changed.incomplete_through.max(log_index);
    }

    /// Returns the number of changed users up to which rereading them is cheaper than a scan of the shard.
    pub fn max_updated_users(&self) -> u64 {
        self.latest.lock().max_updated_users()
    }

    /// Estimates the memory of the users who have changed since the last count.
    pub fn uncounted_bytes(&self) -> u64 {
        self.changed_users.lock().by_user.len() as u64 * BYTES_PER_CHANGED_USER
    }

    /// Forgets those users if they take more than `max_bytes`. The next count is then a full scan.
    pub fn forget_uncounted_above(&self, max_bytes: u64) {
        if self.uncounted_bytes() > max_bytes {
            self.changed_users.lock().forget();
        }
    }

    /// Drops the baseline if this replica is not the one that counts, has not counted for long, or needs a full scan
    /// anyway. During an import, each baseline would keep another version of the store's files. `now` is monotonic.
    pub fn release_unused_baseline(&self, is_counting: bool, now: Duration) {
        let mut latest = self.latest.lock();
        let mut changed = self.changed_users.lock();
        let is_useless = latest.baseline.as_ref().is_some_and(|baseline| {
            now > baseline.taken_at + MAX_BASELINE_AGE || !latest.can_reread(baseline, &changed)
        });
        if is_counting && !is_useless {
            return;
        }
        latest.baseline = None;
        changed.is_tracking = false;
        changed.forget();
    }

    /// Returns true if the counts are those of `input` and of all recorded changes. An old baseline is then replaced by
    /// the result of `pin_state`, which must not contain changes that were recorded after this call began.
    pub fn confirm_current(
        &self,
        input: CountInput,
        now: Duration,
        pin_state: impl FnOnce() -> Option<CountBaseline>,
    ) -> bool {
        let mut latest = self.latest.lock();
        let changed = self.changed_users.lock();
        let has_changes = !changed.by_user.is_empty() || changed.incomplete_through > latest.counted_index;
        drop(changed);
        if has_changes || latest.input != Some(input) {
            return false;
        }
        latest.confirmed_at = now;
        if let Some(baseline) = &mut latest.baseline
            && now >= baseline.taken_at + IDLE_BASELINE_RENEWAL_AGE
            && let Some(current) = pin_state()
        {
            *baseline = current;
        }
        true
    }

    /// Takes `roles`, whose hash `input` has, for those of the latest counts if they would have given the same.
    pub fn adopt_equivalent_roles(&self, input: CountInput, roles: &EventTypeRoles, schema: &Schema) {
        let latest = &mut *self.latest.lock();
        if let Some(counted) = &mut latest.input
            && counted.roles_hash != input.roles_hash
            && counted.schema_hash == input.schema_hash
            && latest.counts.role_uses.are_equivalent(&latest.roles, roles, schema)
        {
            counted.roles_hash = input.roles_hash;
            latest.roles.clone_from(roles);
        }
    }

    /// Records a request that saw `input` at the monotonic time `polled_at`, and returns why the shard should be counted
    /// again, if it should.
    ///
    /// The first count, and a count after writes have stopped, run regardless of the CPU budget, so that an idle
    /// shard always converges to exact counts.
    pub fn reason_to_count(&self, input: CountInput, polled_at: Duration, has_budget: bool) -> Option<CountReason> {
        let mut latest = self.latest.lock();
        latest.change_rate.observe(polled_at, self.changed_users.lock().total_changes);
        let is_unchanged = latest.last_polled_index == input.change_index;
        if !is_unchanged {
            latest.last_polled_index = input.change_index;
            latest.unchanged_since = polled_at;
        }
        if latest.input == Some(input) {
            let changed = self.changed_users.lock();
            if !changed.by_user.is_empty() || changed.incomplete_through > latest.counted_index {
                let due_at = latest.lists_due_at(latest.can_update(input, &changed));
                return (polled_at >= due_at).then_some(CountReason::ListsChanged);
            }
            let taken_at = latest.baseline.as_ref()?.taken_at;
            return (polled_at >= taken_at + BASELINE_RENEWAL_AGE).then_some(CountReason::OldBaseline);
        }
        let idle_time = polled_at.saturating_sub(latest.unchanged_since);
        let is_idle = is_unchanged && idle_time >= latest.count_duration * IDLE_COUNT_DURATIONS;
        if latest.input.is_none() || is_idle || has_budget {
            return Some(CountReason::Changed);
        }
        let can_update = latest.can_update(input, &self.changed_users.lock());
        let overdue_at = if can_update { latest.update_overdue_at } else { latest.scan_overdue_at() };
        (polled_at >= overdue_at).then_some(CountReason::Overdue)
    }

    /// Brings the counts to the state `current`, which becomes the baseline. All changes up to that state must have been
    /// recorded, and calls must not overlap. After an error the counts are as they were, but there is no baseline.
    pub fn count(
        &self,
        current: CountBaseline,
        input: CountInput,
        rules: &CountRules<'_>,
        active_users: &ActiveUsers,
        slots: SlotRange,
    ) -> Result<CountMethod> {
        let mut latest = self.latest.lock();
        let mut changed = self.changed_users.lock();
        let can_update = latest.can_update(input, &changed);
        let users = changed.take_through(current.applied_index);
        drop(changed);
        let baseline = latest.baseline.take().filter(|_| can_update);
        let has_new_layout = latest.input.is_some_and(|previous| previous.layout != input.layout);
        let previous_counts = latest.counts.clone();
        let mut user_count = latest.user_count;
        drop(latest);

        let Some(baseline) = baseline else {
            let (counts, user_count) = rules.count_all(&*current.view, slots)?;
            metrics::counter!("docent_popularity_counts_total").increment(1);
            self.set_counts(input, rules.roles, counts, user_count, current);
            return Ok(CountMethod::FullScan);
        };
        let mut counts = EncodedCounts::clone(&previous_counts);
        if has_new_layout {
            counts.coarsen(input.layout)?;
        }
        if !users.is_empty() {
            let after = PositionedView {
                view: &*current.view,
                applied_index: current.applied_index,
                max_sequence: current.max_sequence,
            };
            let user_count_change = rules.update(&mut counts, &baseline, after, active_users, &users)?;
            user_count = user_count.saturating_add_signed(user_count_change);
            metrics::counter!("docent_popularity_updates_total").increment(1);
        }
        self.set_counts(input, rules.roles, counts, user_count, current);
        Ok(CountMethod::Update)
    }

    fn set_counts(
        &self,
        input: CountInput,
        roles: &EventTypeRoles,
        counts: EncodedCounts,
        user_count: u64,
        baseline: CountBaseline,
    ) {
        let mut latest = self.latest.lock();
        latest.input = Some(input);
        latest.roles.clone_from(roles);
        latest.counts = Arc::new(counts);
        latest.user_count = user_count;
        latest.counted_at = baseline.taken_at;
        latest.counted_index = baseline.applied_index;
        latest.baseline = Some(baseline);
    }

    /// Returns the numbers of users and events at the latest count, or `None` before the first. `now` is monotonic.
    pub fn shard_statistics(&self, now: Duration) -> Result<Option<ShardStatistics>> {
        let latest = self.latest.lock();
        if latest.input.is_none() {
            return Ok(None);
        }
        Ok(Some(ShardStatistics {
            users: latest.user_count,
            events: latest.counts.event_count()?,
            items: 0,
            age_ms: now.saturating_sub(latest.counted_at.max(latest.confirmed_at)).as_millis() as u64,
        }))
    }

    /// Records that a count ended at the monotonic time `now` after `duration`, on a node that leads `shard_count` user
    /// shards.
    pub fn record_count_duration(&self, method: CountMethod, now: Duration, duration: Duration, shard_count: u32) {
        let mut latest = self.latest.lock();
        latest.count_duration = duration;
        match method {
            CountMethod::Update => {
                latest.update_overdue_at = now + OVERDUE_AGE.max(duration * UPDATE_CPU_DIVISOR * shard_count);
            }
            // An update follows soon, before so many users have changed that only another full scan would do.
            CountMethod::FullScan => {
                latest.update_overdue_at = now + OVERDUE_AGE;
                latest.scanned_at = now;
                latest.scan_cost = duration * shard_count;
            }
        }
    }
}

#[cfg(test)]
mod tests;
