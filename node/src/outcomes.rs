//! Counts a shard's clicks and purchases on request. A count reads the whole recommendation store, so it is reused.

use crate::personal::Personal;
use crate::served;
use crate::shards::{Hosted, Users};
use docent_runtime::{Deadline, Threads};
use docent_shard::View;
use docent_types::outcomes::Outcomes;
use docent_types::{Result, TenantId};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// A count is reused for so many times as long as it took, which keeps a shard's counting to 2 % of a core.
const REST: u32 = 50;

/// A shard's latest count, locked while the next one is made.
pub(crate) type Latest = Arc<Mutex<Option<Count>>>;

#[derive(Debug)]
pub(crate) struct Count {
    /// Tenant, start of the period and schema revision.
    key: (TenantId, i64, u64),
    good_until: Instant,
    outcomes: Outcomes,
}

/// The outcomes of a shard's answers. A count that outlasts its caller is finished for the next one.
pub(crate) async fn count(
    (hosted, users): (Arc<Hosted>, Arc<Users>),
    (tenant, since_ms): (TenantId, i64),
    personal: Personal,
    threads: Threads,
    deadline: Deadline,
) -> Result<Outcomes> {
    let turn = async { Ok(users.outcomes.clone().lock_owned().await) };
    let mut latest = deadline.bound("counting clicks and purchases", turn).await?;
    let (schema, slots) = (personal.schema(), hosted.slots);
    let work = move |view: &dyn View| {
        let (key, started) = ((tenant.clone(), since_ms, schema.revision), Instant::now());
        if let Some(count) = latest.as_ref().filter(|count| count.key == key && started < count.good_until) {
            return Ok(count.outcomes.clone());
        }
        let outcomes = users.machine.outcomes(view, &tenant, slots, personal.reading(&schema), since_ms)?;
        *latest = Some(Count { key, good_until: started + started.elapsed() * REST, outcomes: outcomes.clone() });
        Ok(outcomes)
    };
    served::read(&hosted, threads, deadline, work).await
}
