//! Metadata for the items of an answer, from any replica. What does not come in time is left out: an answer without a title is one still. An
//! item of which its shard says that there is none was deleted.

use crate::catalog::CatalogView;
use crate::gateway::Gateway;
use crate::memory::Held;
use crate::route::scatter::{Parts, Question};
use docent_proto::internal::shard::{Read, Request, Response, What};
use docent_runtime::Deadline;
use docent_types::item::{Item, ItemState};
use docent_types::query::RecommendedItem;
use docent_types::{ItemId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

/// An item is in memory twice while an answer is written: decoded, and as the bytes for the client.
const COPIES: usize = 2;

/// Items by id: `None` for one that does not exist, nothing where its shard did not answer.
pub(crate) type Items = BTreeMap<ItemId, Option<ItemState>>;

/// Items of one shard in the order they were asked for.
pub(crate) type Found = Vec<Option<ItemState>>;

/// The parts of an answer to [`What::Metadata`].
pub(crate) fn found(response: Response) -> Option<Parts<Found>> {
    match response {
        Response::Items(parts) => Some(parts),
        _ => None,
    }
}

/// Those of `ids` whose shard answers in time, and their room in the memory budget.
pub(crate) async fn items(
    gateway: &Gateway,
    view: &CatalogView,
    ids: &BTreeSet<ItemId>,
    deadline: Deadline,
) -> Result<(Items, Option<Held>)> {
    if ids.is_empty() {
        return Ok((Items::new(), None));
    }
    let held =
        gateway.shared.memory.reserve(COPIES * ids.len() * gateway.shared.item_bytes.load(Relaxed), deadline).await?;
    let tenant = gateway.tenant();
    let groups = view.by_item_shard(&tenant, ids.iter().cloned(), |id| id)?;
    let question = Question {
        shards: groups.keys().copied().collect(),
        request: &|shards| {
            let ids = |shard: &ShardId| (*shard, groups.get(shard).cloned().unwrap_or_default());
            Request::Read(Read {
                tenant: tenant.clone(),
                what: What::Metadata,
                shards: shards.iter().map(ids).collect(),
            })
        },
        parts: found,
        prefers: &|_, _| true,
    };
    let gathered = gateway.shared.route.gather(view, &question, gateway.shared.ids.salt(), deadline).await;
    let answered = gathered.parts.into_iter().flat_map(|(shard, part)| {
        let ids = groups.get(&shard).into_iter().flatten().cloned();
        ids.zip(part.value)
    });
    let items: Items = answered.collect();
    let found = items.values().flatten().map(|state| bytes(&state.item));
    let mean = found.clone().sum::<usize>() / found.count().max(1);
    // Large ones are believed at once, and forgotten as smaller ones are read. Of two answers at a time one may be lost.
    let known = gateway.shared.item_bytes.load(Relaxed);
    gateway.shared.item_bytes.store(mean.max(known - known / 16), Relaxed);
    Ok((items, Some(held)))
}

/// Keeps as much of a reservation as the items that go into the answer need, until the answer is sent. The rest was for
/// candidates that are dropped by now, and a batch that held on to it would use up the budget.
pub(super) fn keep_room_for(room: Option<Held>, items: &[RecommendedItem]) {
    let Some(room) = room else { return };
    let item_bytes: usize = items.iter().flat_map(|one| &one.item).map(bytes).sum();
    room.shrink_to(COPIES * item_bytes);
    room.keep();
}

/// Bytes of an item's texts, which are nearly all of it.
fn bytes(item: &Item) -> usize {
    let texts = [&item.title, &item.description].into_iter().flatten().chain(&item.categories);
    let attributes = item.attributes.iter().map(|(key, value)| key.len() + value.len());
    texts.map(String::len).chain(attributes).sum()
}

/// Whether an item is neither taken down nor out of its time.
pub(super) fn is_shown(state: &ItemState, now_ms: i64) -> bool {
    !state.is_taken_down && state.item.is_available(now_ms)
}
