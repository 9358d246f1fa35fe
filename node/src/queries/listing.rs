//! Reads a shard's part of a page of items or users. The leader serves it, so that no acknowledged write is missing.

use crate::internal_error;
use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_replica::{ItemReplicaState, LocalReplica, LocalReplicas};
use crate::replicas::long_reads::read_blocking_at_leader;
use docent_proto::internal::shard::{FindItemsRequest, ListRequest, ShardResponse, TitleSearchRequest};
use docent_runtime::{BlockingExecutor, Deadline};
use docent_serving::titles::TitleSearchPermit;
use docent_shard::items::state_machine::scan_items;
use docent_shard::reads::listing::{self, ListScope};
use docent_types::listing::{PrefixPage, TitlePage};
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The time after which a client should repeat a look-up whose index was not ready.
const TITLE_INDEX_RETRY_MS: u32 = 1_000;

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
            state.events = items.serving.table().event_count(&state.item.item_id);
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
    // Behind the barrier, the item table has been told of every acknowledged write.
    read_blocking_at_leader(&replica, threads, deadline, move |view| {
        let FindItemsRequest { prefix, first_id, mut budget, .. } = request;
        // The id after those of the page tells where the next page starts.
        let ids = items.serving.ids_with_prefix(&prefix, ItemId::new(first_id)?, budget.entries + 1)?;
        let max_entries = budget.entries;
        let mut page = PrefixPage::default();
        for (position, id) in ids.into_iter().enumerate() {
            if position == max_entries || budget.is_exhausted() {
                page.next_id = Some(id.to_string());
                break;
            }
            // The item may have been created after the view was taken.
            if let Some(mut state) = items.machine.item(view, &id)? {
                state.events = items.serving.table().event_count(&id);
                budget.charge(&state);
                page.items.push(state);
            }
        }
        Ok(ShardResponse::FoundItems(page))
    })
    .await
}

/// Reads the items whose titles match best, with their current event counts.
pub(crate) async fn search_titles(
    replicas: &LocalReplicas,
    request: TitleSearchRequest,
    threads: BlockingExecutor,
    deadline: Deadline,
) -> Result<ShardResponse> {
    let shard = request.shard;
    let (replica, items) = replicas.item_replica(shard)?;
    ensure_not_restoring(&replica)?;
    // Behind the barrier, the index has been told of every acknowledged write.
    replica.read_at_leader(deadline, |_| Ok(())).await?;
    let search = async move {
        let permit = items.serving.titles().acquire_permit().await;
        threads.run_blocking(move || read_title_page(&replica, &items, permit, &request)).await
    };
    // The response must precede the deadline, or the gateway would suspect this node. A build continues on its thread.
    let Ok(result) = tokio::time::timeout(deadline.remaining() * 3 / 4, search).await else {
        let message = format!("the title index of shard {shard} is being built or is busy; try again shortly");
        return Err(Error::unavailable_for(message, TITLE_INDEX_RETRY_MS));
    };
    result.map_err(internal_error)?.map(ShardResponse::TitleMatches)
}

fn read_title_page(
    replica: &LocalReplica,
    items: &ItemReplicaState,
    permit: TitleSearchPermit,
    request: &TitleSearchRequest,
) -> Result<TitlePage> {
    let TitleSearchRequest { text, from, .. } = request;
    let mut budget = request.budget;
    let index = items.serving.titles();
    let mut ranks = index.search(permit, text, from.as_ref(), budget.entries + 1, || read_titles(replica))?;

    let view = replica.view()?;
    // The match after those of the page tells where the next page starts.
    let next = if ranks.len() > budget.entries { ranks.pop() } else { None };
    let mut page = TitlePage { matches: Vec::new(), next };
    for rank in ranks {
        if budget.is_exhausted() {
            page.next = Some(rank);
            break;
        }
        // The item may have been deleted since the search.
        if let Some(mut state) = items.machine.item(&*view, &rank.item_id)? {
            state.events = items.serving.table().event_count(&rank.item_id);
            budget.charge(&state);
            page.matches.push((rank, state));
        }
    }
    Ok(page)
}

fn read_titles(replica: &LocalReplica) -> Result<Vec<(ItemId, Arc<str>)>> {
    let mut titles = Vec::new();
    scan_items(&*replica.view()?, replica.slots, &mut |state| {
        if let Some(title) = state.item.title {
            titles.push((state.item.item_id, title.into()));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(titles)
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
    ListScope { from: &request.from, end_slot, budget: request.budget }
}
