//! Caches this worker's user histories between jobs, so that only changed users are read again.
use crate::user_side::{ItemKey, history_bytes};
use crate::{ItemInterner, TrainError, UserHistory, UserInput};
use docent_types::CollectionId;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Retention of cached histories: enough for consecutive jobs. It is kept short because the cache may include erased
/// users.
const CACHE_RETENTION: Duration = Duration::from_secs(3_600);

/// The cost of a point read, in users scanned. If more than one user in this many has changed, a full scan is faster.
const POINT_READ_COST: usize = 8;

/// A worker's cache of the histories that its last job read.
#[derive(Default)]
pub(super) struct TrainingHistoryCache(Mutex<CachedHistories>);

/// The users that one job read.
#[derive(Default)]
pub(super) struct CachedHistories {
    /// The time of the read, on the monotonic clock.
    read_at: Duration,
    used_bytes: u64,
    collection: CollectionId,
    /// See [`UserInput::schema_revision`].
    schema_revision: u64,
    /// The sorted keys that each positive's item number indexes.
    pub(super) items: Arc<Vec<ItemKey>>,
    /// For each virtual worker, the log index at which it was read and its sorted users.
    pub(super) users: BTreeMap<u16, (u64, Vec<UserHistory>)>,
}

impl TrainingHistoryCache {
    /// Takes the last job's histories if it had the same collection and schema. The caller puts updated ones back.
    pub(super) fn take(&self, input: &dyn UserInput) -> CachedHistories {
        let cached = std::mem::take(&mut *self.0.lock());
        let is_reusable = cached.collection == input.collection() && cached.schema_revision == input.schema_revision();
        if is_reusable { cached } else { CachedHistories::default() }
    }

    /// Replaces the cache with histories that were read at `now`.
    pub(super) fn put(
        &self,
        now: Duration,
        input: &dyn UserInput,
        items: Arc<Vec<ItemKey>>,
        users: BTreeMap<u16, (u64, Vec<UserHistory>)>,
    ) {
        let used_bytes = users.values().flat_map(|(_, histories)| histories).map(history_bytes).sum();
        *self.0.lock() = CachedHistories {
            read_at: now,
            used_bytes,
            collection: input.collection(),
            schema_revision: input.schema_revision(),
            items,
            users,
        };
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.0.lock().used_bytes
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = CachedHistories::default();
    }

    /// Empties the cache if it is older than the retention time.
    pub(super) fn expire(&self, now: Duration) {
        let mut cached = self.0.lock();
        if now.saturating_sub(cached.read_at) > CACHE_RETENTION {
            *cached = CachedHistories::default();
        }
    }
}

/// Returns the users of a virtual worker. If few users changed since `cached` was read, only those are read again.
pub(super) fn refresh_users(
    input: &dyn UserInput,
    virtual_worker: u16,
    cached: Option<(u64, Vec<UserHistory>)>,
    items: &mut ItemInterner,
) -> Result<Vec<UserHistory>, TrainError> {
    if let Some((cached_position, mut users)) = cached
        && let Some(changed) = input.changed_users(virtual_worker, cached_position)?
        && changed.len() <= users.len() / POINT_READ_COST
    {
        users.retain(|user| changed.binary_search(&user.id).is_err());
        for id in &changed {
            users.extend(input.user(virtual_worker, id, items)?);
        }
        record_users_read(changed.len());
        return Ok(users);
    }

    let users = input.users(virtual_worker, items)?;
    record_users_read(users.len());
    Ok(users)
}

fn record_users_read(count: usize) {
    metrics::counter!("docent_train_users_read_total").increment(count as u64);
}
