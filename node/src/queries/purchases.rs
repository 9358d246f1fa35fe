//! The user shard's part of a list of items to buy again.

use crate::queries::histories::MAX_INLINE_EVENTS;
use crate::queries::user_query::UserQueryService;
use crate::replicas::local_replica::{LocalReplica, UserReplicaState};
use docent_feedback::purchases::purchased_items;
use docent_proto::internal::shard::{PurchasesRequest, PurchasesResponse};
use docent_runtime::Deadline;
use docent_serving::scan_pool::{ScanPool, ScanPriority};
use docent_shard::StateView;
use docent_types::Result;
use std::sync::Arc;

/// Reads a user's purchases behind the leader's read barrier. They are not cached, so a long history is read at low
/// priority, where it cannot delay other queries.
pub(crate) async fn read(
    replica: &LocalReplica,
    users: Arc<UserReplicaState>,
    user_queries: &UserQueryService,
    scan_pool: &ScanPool,
    request: PurchasesRequest,
    deadline: Deadline,
) -> Result<PurchasesResponse> {
    let does_model_rank_repeats = user_queries.ranks_repeats(request.version);
    let user_queries = user_queries.clone();
    let read_items = move |view: &dyn StateView, max_events| {
        let schema = user_queries.schema();
        let interpretation = user_queries.event_interpretation(&schema);
        let PurchasesRequest { user_id, event_types, .. } = &request;
        purchased_items(&users.machine, view, user_id, event_types.as_deref(), interpretation, max_events)
    };

    let (mut items, _) = replica.read_at_leader(deadline, |view| read_items(view, MAX_INLINE_EVENTS)).await?;
    if items.is_none() {
        let view = replica.view()?;
        let long_read =
            scan_pool.run(replica.shard_id.collection, ScanPriority::Low, move || read_items(&*view, usize::MAX));
        items = deadline.run_with_timeout("reading a long history", long_read).await??;
    }
    Ok(PurchasesResponse { items: items.unwrap_or_default(), does_model_rank_repeats })
}
