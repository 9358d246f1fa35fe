//! Caches this host's user histories between jobs, so that only changed users are read again.
use crate::{ItemInterner, TrainError, UserHistory, UserInput, user_side::ItemKey};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Retention of cached histories: enough for consecutive jobs. It is kept short because the cache may include erased
/// users.
const CACHE_RETENTION: Duration = Duration::from_secs(3_600);

/// One user in so many may have changed: finding one takes as long as going on to this many.
const POINT_READ_COST: usize = 8;

/// The histories that a worker keeps.
#[derive(Default)]
pub(super) struct TrainingHistoryCache(Mutex<CachedHistories>);

/// Users as a job read them.
#[derive(Default)]
pub(super) struct CachedHistories {
    /// The time of the read, on the monotonic clock.
    read_at: Duration,
    /// The schema revision, from [`UserInput::schema`].
    schema_revision: u64,
    /// Sorted; a positive's item is its place here.
    pub(super) items: Arc<Vec<ItemKey>>,
    /// By virtual worker: its cut, and its users, sorted.
    pub(super) users: BTreeMap<u16, (u64, Vec<UserHistory>)>,
}

impl TrainingHistoryCache {
    fn lock(&self) -> MutexGuard<'_, CachedHistories> {
        // Replaced whole, so a panic elsewhere leaves them usable.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the last job's histories if the schema is unchanged. The caller puts the updated histories back.
    pub(super) fn take(&self, schema: u64) -> CachedHistories {
        let read = std::mem::take(&mut *self.lock());
        if read.schema_revision == schema { read } else { CachedHistories::default() }
    }

    /// Keeps what was read at `now`.
    pub(super) fn put(
        &self,
        (now, schema): (Duration, u64),
        items: Arc<Vec<ItemKey>>,
        users: BTreeMap<u16, (u64, Vec<UserHistory>)>,
    ) {
        *self.lock() = CachedHistories { read_at: now, schema_revision: schema, items, users };
    }

    /// Forgets what is too old at `now`.
    pub(super) fn expire(&self, now: Duration) {
        let mut read = self.lock();
        if now.saturating_sub(read.read_at) > CACHE_RETENTION {
            *read = CachedHistories::default();
        }
    }
}

/// The users of a virtual worker: those that are known from an earlier cut and did not change since, the others read anew.
pub(super) fn refresh_users(
    input: &dyn UserInput,
    vworker: u16,
    known: Option<(u64, Vec<UserHistory>)>,
    items: &mut ItemInterner,
) -> Result<Vec<UserHistory>, TrainError> {
    let count = |users: usize| metrics::counter!("docent_train_users_read_total").increment(users as u64);
    let few = match &known {
        Some((cut, users)) => {
            input.changed_users(vworker, *cut)?.filter(|few| few.len() <= users.len() / POINT_READ_COST)
        }
        None => None,
    };
    let Some(((_, mut users), few)) = known.zip(few) else {
        let users = input.users(vworker, items)?;
        count(users.len());
        return Ok(users);
    };
    users.retain(|user| few.binary_search(&user.id).is_err());
    for id in &few {
        users.extend(input.user(vworker, id, items)?);
    }
    count(few.len());
    Ok(users)
}
