//! Metadata for the items of an answer, from any replica. What does not come in time is left out: an answer without a title is one still. An
//! item of which its shard says that there is none was deleted.

use crate::gateway::Gateway;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::scatter::{PerShardResults, ScatterRequest};
use crate::transport::memory_budget::MemoryReservation;
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::item::{Item, ItemState};
use docent_types::query::RecommendedItem;
use docent_types::{ItemId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

/// An item is in memory twice while an answer is written: decoded, and as the bytes for the client.
const ITEM_COPIES_IN_MEMORY: usize = 2;

/// Items by id: `None` for one that does not exist, nothing where its shard did not answer.
pub(crate) type ItemStatesById = BTreeMap<ItemId, Option<ItemState>>;

/// Items of one shard in the order they were asked for.
pub(crate) type ShardItemStates = Vec<Option<ItemState>>;

/// The parts of an answer to [`ReadKind::Metadata`].
pub(crate) fn extract_item_states(response: ShardResponse) -> Option<PerShardResults<ShardItemStates>> {
    match response {
        ShardResponse::Items(parts) => Some(parts),
        _ => None,
    }
}

/// Those of `ids` whose shard answers in time, and their room in the memory budget.
pub(crate) async fn fetch_items(
    gateway: &Gateway,
    view: &MetadataView,
    ids: &BTreeSet<ItemId>,
    deadline: Deadline,
) -> Result<(ItemStatesById, Option<MemoryReservation>)> {
    if ids.is_empty() {
        return Ok((ItemStatesById::new(), None));
    }
    let held = gateway
        .inner
        .memory_budget
        .reserve(ITEM_COPIES_IN_MEMORY * ids.len() * gateway.inner.item_bytes_estimate.load(Relaxed), deadline)
        .await?;
    let tenant = gateway.tenant();
    let groups = view.group_by_item_shard(&tenant, ids.iter().cloned(), |id| id)?;
    let question = ScatterRequest {
        shards: groups.keys().copied().collect(),
        build_request: &|shards| {
            let ids = |shard: &ShardId| (*shard, groups.get(shard).cloned().unwrap_or_default());
            ShardRequest::ReadItems(ItemReadRequest {
                tenant: tenant.clone(),
                kind: ReadKind::Metadata,
                shards: shards.iter().map(ids).collect(),
            })
        },
        extract_results: extract_item_states,
        is_preferred: &|_, _| true,
    };
    let gathered =
        gateway.inner.router.scatter_gather(view, &question, gateway.inner.id_generator.next_u64(), deadline).await;
    let answered = gathered.by_shard.into_iter().flat_map(|(shard, part)| {
        let ids = groups.get(&shard).into_iter().flatten().cloned();
        ids.zip(part.value)
    });
    let items: ItemStatesById = answered.collect();
    let found = items.values().flatten().map(|state| item_text_bytes(&state.item));
    let mean = found.clone().sum::<usize>() / found.count().max(1);
    // Large ones are believed at once, and forgotten as smaller ones are read. Of two answers at a time one may be lost.
    let known = gateway.inner.item_bytes_estimate.load(Relaxed);
    gateway.inner.item_bytes_estimate.store(mean.max(known - known / 16), Relaxed);
    Ok((items, Some(held)))
}

/// Keeps as much of a reservation as the items that go into the answer need, until the answer is sent. The rest was for
/// candidates that are dropped by now, and a batch that held on to it would use up the budget.
pub(super) fn retain_reservation_for(room: Option<MemoryReservation>, items: &[RecommendedItem]) {
    let Some(room) = room else { return };
    let item_bytes: usize = items.iter().flat_map(|one| &one.item).map(item_text_bytes).sum();
    room.shrink_to(ITEM_COPIES_IN_MEMORY * item_bytes);
    room.hold_until_response_is_sent();
}

/// Bytes of an item's texts, which are nearly all of it.
fn item_text_bytes(item: &Item) -> usize {
    let texts = [&item.title, &item.description].into_iter().flatten().chain(&item.categories);
    let attributes = item.attributes.iter().map(|(key, value)| key.len() + value.len());
    texts.map(String::len).chain(attributes).sum()
}

/// Whether an item is neither taken down nor out of its time.
pub(super) fn is_visible(state: &ItemState, now_ms: i64) -> bool {
    !state.is_taken_down && state.item.is_available(now_ms)
}
