//! Reads a shard's part of a page of items or users. The leader serves it, so that no acknowledged write is missing.

use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use crate::replicas::long_reads::read_blocking_at_leader;
use docent_proto::internal::shard::{FindItemsRequest, ListRequest, ShardResponse};
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::listing::{self, ListScope, PrefixScope};
use docent_types::{Error, ErrorKind, Result};

/// Reads a page of items with their current event counts.
pub(crate) async fn list_items(
    replicas: &LocalReplicas,
    request: ListRequest,
    threads: BlockingExecutor,
    deadline: Deadline,
) -> Result<ShardResponse> {
    let (replica, items) = replicas.item_replica(request.shard)?;
    check_owns_position(&replica, &request)?;
    let end_slot = replica.slots.end;
    read_blocking_at_leader(&replica, threads, deadline, move |view| {
        let mut page = listing::list_items(view, list_scope(&request, end_slot))?;
        for state in &mut page.entries {
            state.events = items.serving.event_count(&state.item.item_id);
        }
        Ok(ShardResponse::ItemPage(page))
    })
    .await
}

/// Reads a page of users.
pub(crate) async fn list_users(
    replicas: &LocalReplicas,
    request: ListRequest,
    threads: BlockingExecutor,
    deadline: Deadline,
) -> Result<ShardResponse> {
    let (replica, users) = replicas.user_replica(request.shard)?;
    check_owns_position(&replica, &request)?;
    let end_slot = replica.slots.end;
    read_blocking_at_leader(&replica, threads, deadline, move |view| {
        let page = listing::list_users(&users.machine, view, list_scope(&request, end_slot))?;
        Ok(ShardResponse::UserPage(page))
    })
    .await
}

/// Reads the first items whose ids have a prefix, with their current event counts.
pub(crate) async fn find_items(
    replicas: &LocalReplicas,
    request: FindItemsRequest,
    threads: BlockingExecutor,
    deadline: Deadline,
) -> Result<ShardResponse> {
    let (replica, items) = replicas.item_replica(request.shard)?;
    let slots = replica.slots;
    read_blocking_at_leader(&replica, threads, deadline, move |view| {
        let FindItemsRequest { tenant, prefix, first_id, budget, .. } = &request;
        let mut page = listing::find_items(view, PrefixScope { tenant, slots, prefix, first_id, budget: *budget })?;
        for state in &mut page.items {
            state.events = items.serving.event_count(&state.item.item_id);
        }
        Ok(ShardResponse::FoundItems(page))
    })
    .await
}

/// Reads some events of each user of a page.
pub(crate) async fn sample_events(
    replicas: &LocalReplicas,
    request: ListRequest,
    threads: BlockingExecutor,
    deadline: Deadline,
) -> Result<ShardResponse> {
    let (replica, _) = replicas.user_replica(request.shard)?;
    check_owns_position(&replica, &request)?;
    let end_slot = replica.slots.end;
    read_blocking_at_leader(&replica, threads, deadline, move |view| {
        Ok(ShardResponse::EventSamples(listing::sample_events(view, list_scope(&request, end_slot))?))
    })
    .await
}

/// Rejects a position in another shard. Serving it would silently skip that shard's records.
pub(crate) fn check_owns_position(replica: &LocalReplica, request: &ListRequest) -> Result<()> {
    let slot = request.from.slot;
    if replica.slots.contains(slot) {
        return Ok(());
    }
    Err(Error::new(ErrorKind::WrongShard, format!("shard {} does not own slot {}", request.shard, slot.0)))
}

pub(crate) fn list_scope(request: &ListRequest, end_slot: u16) -> ListScope<'_> {
    ListScope { tenant: &request.tenant, from: &request.from, end_slot, budget: request.budget }
}
