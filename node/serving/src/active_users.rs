//! Keeps one state for each active user of a replica, which lists, popularity and results all read.
//!
//! A state is read from the store once. From then on, the replica queues the user's new events on it before it
//! acknowledges them, and the next reader adds them. A deletion, a correction, a merge or a change of consent drops the
//! state. The state is registered before the store is read, so the events that arrive meanwhile are not missed.

mod summary;

pub use summary::{CachedExposure, CachedQuery, HistorySummary};

use crate::cache::{CachePool, CacheVersion, HeapSize, VersionedCache};
use crate::change_tracker::ChangeTracker;
use bytes::Bytes;
use docent_feedback::activity::{ActivityRead, UserActivity};
use docent_shard::{StateView, UserShard};
use docent_types::schema::Schema;
use docent_types::{Result, SlotRange, UserId};
use parking_lot::Mutex;
use std::sync::Arc;

/// A state with more queued events is dropped. Nobody reads it, or adding them would delay the serving thread.
const MAX_QUEUED_BYTES: usize = 256 << 10;
/// Live counts create no state for a user with fewer events. Those are quick to read, and an import has many such users.
const MIN_EVENTS_FOR_COUNTS: usize = 200;

/// The active users of one replica.
#[derive(Debug)]
pub struct ActiveUsers {
    cache: VersionedCache<ActiveUserEntry>,
    changes: Arc<ChangeTracker>,
}

/// A state with the size for which the cache has accounted, which must not change while the entry is in it.
#[derive(Clone, Debug)]
pub struct ActiveUserEntry {
    user: Arc<ActiveUser>,
    bytes: usize,
}

impl HeapSize for ActiveUserEntry {
    fn heap_bytes(&self) -> usize {
        self.bytes
    }
}

/// The state of one user. It includes all writes that were acknowledged before it was obtained from [`ActiveUsers`].
#[derive(Debug)]
pub struct ActiveUser {
    user_id: UserId,
    shard: UserShard,
    schema: Arc<Schema>,
    /// The events of all entries after this log index are queued.
    registered_index: u64,
    /// Encoded events. They have a lock of their own, so that applying the log never waits for a reader.
    queued: Mutex<Vec<Bytes>>,
    loaded: Mutex<Option<LoadedState>>,
}

#[derive(Debug)]
struct LoadedState {
    activity: Arc<UserActivity>,
    /// The [`PositionedView::max_sequence`] at which the activity was read.
    read_sequence: u64,
    /// Derived from `activity`, and dropped when that changes.
    summary: Option<Arc<HistorySummary>>,
    query: Option<CachedQuery>,
}

/// A state of a shard's store, with its position in the log.
#[derive(Clone, Copy)]
pub struct PositionedView<'a> {
    pub view: &'a dyn StateView,
    pub applied_index: u64,
    /// The highest sequence number that an event of this state can have. Later events have higher ones.
    pub max_sequence: u64,
}

impl ActiveUsers {
    /// A change must be recorded in `changes` before it is reported here.
    pub fn new(pool: &Arc<CachePool<ActiveUserEntry>>, slots: SlotRange, changes: Arc<ChangeTracker>) -> ActiveUsers {
        ActiveUsers { cache: pool.new_cache(slots, changes.clone()), changes }
    }

    /// Queues the block of events that a committed entry has added, if their user has a state.
    pub fn add_events(&self, user_id: &UserId, block: &Bytes) {
        self.cache.update(user_id.as_arc(), |entry| {
            let mut queued = entry.user.queued.lock();
            queued.push(block.clone());
            let bytes = entry.bytes + queued_bytes(std::slice::from_ref(block));
            (queued_bytes(&queued) <= MAX_QUEUED_BYTES).then(|| ActiveUserEntry { user: entry.user.clone(), bytes })
        });
    }

    /// Drops the states of these users.
    pub fn invalidate(&self, user_ids: &[UserId]) {
        self.cache.invalidate(user_ids.iter().map(UserId::as_arc));
    }

    /// Drops all states.
    pub fn clear(&self) {
        self.cache.clear();
    }

    /// Returns a user's state under this schema. A new one has no activity until it is [loaded](Self::load).
    pub fn register(&self, shard: &UserShard, user_id: &UserId, schema: &Arc<Schema>) -> Arc<ActiveUser> {
        let entry = self.cache.get_or_insert(user_id.as_arc(), cache_version(schema), || {
            let user = ActiveUser {
                user_id: user_id.clone(),
                shard: *shard,
                schema: schema.clone(),
                registered_index: self.changes.last_recorded_index(),
                queued: Mutex::default(),
                loaded: Mutex::default(),
            };
            ActiveUserEntry { user: Arc::new(user), bytes: size_of::<ActiveUser>() }
        });
        entry.user
    }

    /// Reads a user's activity from a snapshot, or returns `None` if they have more than `max_events` events. The state
    /// keeps it, unless the snapshot was taken before the state was registered.
    ///
    /// # Errors
    /// This and the other reads fail if the store cannot be read or a record is corrupt.
    pub fn load(
        &self,
        user: &Arc<ActiveUser>,
        snapshot: PositionedView<'_>,
        max_events: usize,
    ) -> Result<Option<Arc<UserActivity>>> {
        match UserActivity::read(&user.shard, snapshot.view, &user.user_id, &user.schema, max_events)? {
            ActivityRead::Complete(activity) => Ok(Some(self.keep_activity(user, activity, snapshot))),
            ActivityRead::TooManyEvents => Ok(None),
            // The state machine does not report the first events of an unknown user, so they must have no state.
            ActivityRead::UnknownUser => {
                self.cache.invalidate([user.user_id.as_arc()]);
                Ok(Some(Arc::default()))
            }
        }
    }

    /// Returns a user's activity with all queued events, or `None` if it has not been loaded.
    pub fn current_activity(&self, user: &Arc<ActiveUser>) -> Result<Option<Arc<UserActivity>>> {
        let mut loaded = user.loaded.lock();
        // After an error, the state stays unloaded.
        let Some(mut state) = loaded.take() else { return Ok(None) };
        let records = std::mem::take(&mut *user.queued.lock());
        for block in &records {
            state.summary = None;
            Arc::make_mut(&mut state.activity).add_records(&user.shard, &user.schema, block, state.read_sequence)?;
        }
        let activity = state.activity.clone();
        *loaded = Some(state);
        drop(loaded);
        if !records.is_empty() {
            self.record_size(user);
        }
        Ok(Some(activity))
    }

    /// Returns an activity that can be read at each sequence number from `old_sequence` to that of `snapshot`. The user
    /// must only have gained events in between, and all changes up to the snapshot must have been reported.
    pub fn activity_for_count(
        &self,
        shard: &UserShard,
        user_id: &UserId,
        schema: &Arc<Schema>,
        old_sequence: u64,
        snapshot: PositionedView<'_>,
    ) -> Result<Arc<UserActivity>> {
        // A state that was read after the snapshot may lack events that were deleted since.
        if let Some(ActiveUserEntry { user, .. }) = self.cache.get(user_id.as_arc(), cache_version(schema))
            && user.was_read_by(snapshot.max_sequence)
            && let Some(activity) = self.current_activity(&user)?
            && activity.reaches_back_to(old_sequence)
        {
            return Ok(activity);
        }
        let activity = UserActivity::read_all(shard, snapshot.view, user_id, schema)?;
        if activity.event_count() >= MIN_EVENTS_FOR_COUNTS {
            // If the log has moved on since the snapshot, the next count loads the state that is registered here.
            let user = self.register(shard, user_id, schema);
            self.keep_activity(&user, activity.clone(), snapshot);
        }
        Ok(Arc::new(activity))
    }

    /// Accounts for the current size of a state. Call it after caching something in it.
    pub fn record_size(&self, user: &Arc<ActiveUser>) {
        let loaded_bytes = user.loaded.lock().as_ref().map_or(0, LoadedState::heap_bytes);
        self.cache.update(user.user_id.as_arc(), |entry| {
            if !Arc::ptr_eq(&entry.user, user) {
                return Some(entry);
            }
            let bytes = size_of::<ActiveUser>() + loaded_bytes + queued_bytes(&user.queued.lock());
            Some(ActiveUserEntry { bytes, ..entry })
        });
    }

    fn keep_activity(
        &self,
        user: &Arc<ActiveUser>,
        mut activity: UserActivity,
        snapshot: PositionedView<'_>,
    ) -> Arc<UserActivity> {
        metrics::counter!("docent_user_state_events_read_total").increment(activity.event_count() as u64);
        activity.trim();
        let activity = Arc::new(activity);
        if snapshot.applied_index >= user.registered_index {
            let state = LoadedState {
                activity: activity.clone(),
                read_sequence: snapshot.max_sequence,
                summary: None,
                query: None,
            };
            user.loaded.lock().get_or_insert(state);
            self.record_size(user);
        }
        activity
    }
}

impl ActiveUser {
    /// Returns the cached summary of `activity`, if there is one.
    pub fn summary(&self, activity: &Arc<UserActivity>) -> Option<Arc<HistorySummary>> {
        self.loaded.lock().as_ref().filter(|state| Arc::ptr_eq(&state.activity, activity))?.summary.clone()
    }

    /// Caches the summary of `activity`, unless events have been added since.
    pub fn set_summary(&self, activity: &Arc<UserActivity>, summary: Arc<HistorySummary>) {
        if let Some(state) = self.loaded.lock().as_mut().filter(|state| Arc::ptr_eq(&state.activity, activity)) {
            state.summary = Some(summary);
        }
    }

    /// Returns the query that was built last. The caller checks whether it is still valid.
    pub fn query(&self) -> Option<CachedQuery> {
        self.loaded.lock().as_ref()?.query.clone()
    }

    pub fn set_query(&self, query: CachedQuery) {
        if let Some(state) = self.loaded.lock().as_mut() {
            state.query = Some(query);
        }
    }

    fn was_read_by(&self, sequence: u64) -> bool {
        self.loaded.lock().as_ref().is_some_and(|state| state.read_sequence <= sequence)
    }
}

impl HeapSize for LoadedState {
    fn heap_bytes(&self) -> usize {
        let summary_bytes = self.summary.as_ref().map_or(0, HeapSize::heap_bytes);
        let query_bytes = self.query.as_ref().map_or(0, |cached| cached.query.heap_bytes());
        size_of::<UserActivity>() + self.activity.heap_bytes() + summary_bytes + query_bytes
    }
}

fn queued_bytes(records: &[Bytes]) -> usize {
    size_of_val(records) + records.iter().map(Bytes::len).sum::<usize>()
}

fn cache_version(schema: &Schema) -> CacheVersion {
    CacheVersion { schema_revision: schema.revision, model_version: 0 }
}
