//! Counts a shard's clicks and purchases on request. A count reads the whole recommendation store, so its result is
//! cached.

use crate::local_replica::{LocalReplica, UserReplicaState};
use crate::recommendation_store;
use crate::user_query::UserQueryService;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::StateView;
use docent_types::outcomes::OutcomesByGroup;
use docent_types::{Result, TenantId};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// A result is cached for this many times as long as it took to compute, which limits counting to 2 % of a core per
/// shard.
const CACHE_TIME_FACTOR: u32 = 50;

/// A shard's latest count. The lock is held while the next one is computed.
pub(crate) type OutcomesCache = Arc<Mutex<Option<CachedOutcomes>>>;

#[derive(Debug)]
pub(crate) struct CachedOutcomes {
    /// The tenant, the start of the period and the schema revision for which the outcomes were counted.
    key: (TenantId, i64, u64),
    valid_until: Instant,
    outcomes: OutcomesByGroup,
}

/// Counts the outcomes of a shard's stored recommendations. If the caller times out, the count still finishes and is
/// cached for the next call.
pub(crate) async fn count_outcomes(
    (replica, users): (Arc<LocalReplica>, Arc<UserReplicaState>),
    (tenant, since_ms): (TenantId, i64),
    user_queries: UserQueryService,
    threads: BlockingExecutor,
    deadline: Deadline,
) -> Result<OutcomesByGroup> {
    let lock = async { Ok(users.outcomes_cache.clone().lock_owned().await) };
    let mut cached = deadline.run_with_timeout("counting clicks and purchases", lock).await?;
    let schema = user_queries.schema();
    let slots = replica.slots;
    let count_or_reuse = move |view: &dyn StateView| {
        let key = (tenant.clone(), since_ms, schema.revision);
        let started_at = Instant::now();
        if let Some(count) = cached.as_ref().filter(|count| count.key == key && started_at < count.valid_until) {
            return Ok(count.outcomes.clone());
        }
        let outcomes =
            users.machine.outcomes(view, &tenant, slots, user_queries.event_interpretation(&schema), since_ms)?;
        *cached = Some(CachedOutcomes {
            key,
            valid_until: started_at + started_at.elapsed() * CACHE_TIME_FACTOR,
            outcomes: outcomes.clone(),
        });
        Ok(outcomes)
    };
    recommendation_store::read_blocking_at_leader(&replica, threads, deadline, count_or_reuse).await
}
