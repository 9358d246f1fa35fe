//! Counts a shard's clicks and purchases on request. A count reads the whole recommendation store, so it is reused.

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

/// A count is reused for so many times as long as it took, which keeps a shard's counting to 2 % of a core.
const CACHE_TIME_FACTOR: u32 = 50;

/// A shard's latest count, locked while the next one is made.
pub(crate) type OutcomesCache = Arc<Mutex<Option<CachedOutcomes>>>;

#[derive(Debug)]
pub(crate) struct CachedOutcomes {
    /// Tenant, start of the period and schema revision.
    key: (TenantId, i64, u64),
    valid_until: Instant,
    outcomes: OutcomesByGroup,
}

/// The outcomes of a shard's answers. A count that outlasts its caller is finished for the next one.
pub(crate) async fn count_outcomes(
    (hosted, users): (Arc<LocalReplica>, Arc<UserReplicaState>),
    (tenant, since_ms): (TenantId, i64),
    personal: UserQueryService,
    threads: BlockingExecutor,
    deadline: Deadline,
) -> Result<OutcomesByGroup> {
    let turn = async { Ok(users.outcomes_cache.clone().lock_owned().await) };
    let mut latest = deadline.run_with_timeout("counting clicks and purchases", turn).await?;
    let (schema, slots) = (personal.schema(), hosted.slots);
    let work = move |view: &dyn StateView| {
        let (key, started) = ((tenant.clone(), since_ms, schema.revision), Instant::now());
        if let Some(count) = latest.as_ref().filter(|count| count.key == key && started < count.valid_until) {
            return Ok(count.outcomes.clone());
        }
        let outcomes =
            users.machine.outcomes(view, &tenant, slots, personal.event_interpretation(&schema), since_ms)?;
        *latest = Some(CachedOutcomes {
            key,
            valid_until: started + started.elapsed() * CACHE_TIME_FACTOR,
            outcomes: outcomes.clone(),
        });
        Ok(outcomes)
    };
    recommendation_store::read_blocking_at_leader(&hosted, threads, deadline, work).await
}
