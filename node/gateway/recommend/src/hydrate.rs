//! Reads item metadata from any replica, and accounts for it in the memory budget.

use docent_gateway::Gateway;
use docent_gateway::admission::memory_budget::MemoryReservation;
use docent_gateway::data::items::read_item_states;
use docent_gateway::routing::splits::retry_after_splits;
use docent_pipeline::backend::FetchedItems;
use docent_runtime::Deadline;
use docent_types::item::{Item, ItemState};
use docent_types::query::RecommendedItem;
use docent_types::{ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

/// The number of copies of an item in memory while a response is written: decoded, and encoded for the client.
const ITEM_COPIES_IN_MEMORY: usize = 2;

/// Reserves memory for the items by their estimated size, and reads those whose shard responds in time.
pub(crate) async fn fetch_items(
    gateway: &Gateway,
    item_ids: &BTreeSet<ItemId>,
    store_code: Option<&str>,
    deadline: Deadline,
) -> Result<FetchedItems<MemoryReservation>> {
    if item_ids.is_empty() {
        return Ok(FetchedItems { states: BTreeMap::new(), reservation: None });
    }
    let estimated_bytes = ITEM_COPIES_IN_MEMORY * item_ids.len() * gateway.item_bytes_estimate().load(Relaxed);
    let reservation = gateway.memory_budget().reserve(estimated_bytes, deadline).await?;

    let states = retry_after_splits(|| read_item_states(gateway, item_ids, store_code, deadline)).await?;
    update_item_size_estimate(gateway, &states);
    Ok(FetchedItems { states, reservation: Some(reservation) })
}

/// Raises the estimate of an item's size immediately if these items are larger, and otherwise lowers it by at most a
/// sixteenth. Concurrent updates may overwrite each other, which is harmless for an estimate.
fn update_item_size_estimate(gateway: &Gateway, states: &BTreeMap<ItemId, Option<ItemState>>) {
    let item_count = states.values().flatten().count();
    let total_bytes: usize = states.values().flatten().map(|state| item_text_bytes(&state.item)).sum();
    let mean_bytes = total_bytes / item_count.max(1);

    let estimate = gateway.item_bytes_estimate();
    let previous_bytes = estimate.load(Relaxed);
    estimate.store(mean_bytes.max(previous_bytes - previous_bytes / 16), Relaxed);
}

/// Shrinks a reservation to what `items` need, and holds it until the response has been sent.
pub(crate) fn retain_reservation_for(reservation: MemoryReservation, items: &[RecommendedItem]) {
    let item_bytes: usize = items.iter().flat_map(|item| &item.item).map(item_text_bytes).sum();
    reservation.shrink_to(ITEM_COPIES_IN_MEMORY * item_bytes);
    reservation.hold_until_response_is_sent();
}

/// Returns the size of an item's texts, which make up nearly all of its memory.
fn item_text_bytes(item: &Item) -> usize {
    let texts = [&item.title, &item.description].into_iter().flatten().chain(&item.categories);
    let attribute_bytes = item.attributes.iter().map(|(key, value)| key.len() + value.len());
    texts.map(String::len).chain(attribute_bytes).sum()
}
