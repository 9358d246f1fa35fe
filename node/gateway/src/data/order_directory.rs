//! Reads and writes the directory that says which users have had an order.
//! See `docs/design/feedback-and-orders.md#the-owner-of-an-order`.

use crate::data::users::UserAccess;
use crate::gateway::Gateway;
use crate::routing::concurrent::try_join_all;
use crate::routing::router::RetryPolicy;
use crate::routing::shard_map::ShardMap;
use crate::routing::splits::retry_after_splits;
use docent_placement::SlotHasher;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::codec::encoded_len;
use docent_types::command::UserCommand;
use docent_types::experiment::ORDER_ID_KEY;
use docent_types::order_owner::{HeldOrder, NamedOrder, OrderHint, OrderKey, OrderRead};
use docent_types::{Error, Keyspace, Result, UserId};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The most keys, hints or events in one call.
const MAX_ENTRIES_PER_CALL: usize = 2_000;
/// How long an erasure waits for the directory. It must not fail because another shard is down.
const MAX_ERASURE_WAIT: Duration = Duration::from_secs(2);
/// The most orders that one call reads.
const MAX_READS_PER_CALL: usize = 256;
/// The most bytes of stored orders that one batch may read.
const MAX_HELD_BYTES: usize = 64 << 20;

/// What their holders have of some orders.
pub(crate) type HeldOrders = BTreeMap<OrderRead, HeldOrder>;

/// The hints at and near each key of a search.
pub(crate) type OrderMatches = BTreeMap<OrderKey, Vec<OrderHint>>;

/// What the shards respond to a search.
#[derive(Default)]
struct SearchResult {
    matches: OrderMatches,
    /// The placement keys of the other clusters whose hints were imported.
    placement_keys: BTreeSet<[u8; 16]>,
}

/// Returns the hints of orders by their keys, also those that were imported from other clusters. Fails if a shard has
/// been split.
pub(crate) async fn search(gateway: &Gateway, orders: &[NamedOrder<'_>], deadline: Deadline) -> Result<OrderMatches> {
    let view = gateway.metadata_view()?;
    let own_keys: Vec<OrderKey> = orders.iter().map(|order| view.hasher().order_key(*order)).collect();
    let SearchResult { mut matches, placement_keys } =
        search_keys(gateway, own_keys.iter().copied().collect(), deadline).await?;

    // The other cluster hashed an order's name differently, so its hints lie under another key.
    let mut own_keys_by_imported: BTreeMap<OrderKey, OrderKey> = BTreeMap::new();
    for placement_key in &placement_keys {
        let hasher = SlotHasher::new(placement_key);
        for (order, own_key) in orders.iter().zip(&own_keys) {
            own_keys_by_imported.insert(hasher.order_key(*order), *own_key);
        }
    }
    let imported = search_keys(gateway, own_keys_by_imported.keys().copied().collect(), deadline).await?;
    for (imported_key, hints) in imported.matches {
        let Some(own_key) = own_keys_by_imported.get(&imported_key) else { continue };
        for mut hint in hints {
            // The distance from the searched key is the difference of the two orders' times, and must stay.
            let distance_s = hint.location.key.0.wrapping_sub(imported_key.0);
            hint.location.key = OrderKey(own_key.0.wrapping_add(distance_s));
            matches.entry(*own_key).or_default().push(hint);
        }
    }
    Ok(matches)
}

/// Asks the shards that own the slots of `keys`, and none if there are no keys.
async fn search_keys(gateway: &Gateway, keys: BTreeSet<OrderKey>, deadline: Deadline) -> Result<SearchResult> {
    let view = gateway.metadata_view()?;
    let mut keys_by_shard: ShardMap<Vec<OrderKey>> = ShardMap::default();
    for key in keys {
        keys_by_shard.push(view.shard_for_slot(Keyspace::Users, key.slot())?, key);
    }
    let mut calls = Vec::new();
    for (shard, keys) in keys_by_shard {
        for chunk in keys.chunks(MAX_ENTRIES_PER_CALL) {
            let request = ShardRequest::SearchOrders { shard, keys: chunk.to_vec() };
            calls.push(async move {
                match gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                    ShardResponse::OrderMatches(matches) => Ok(SearchResult { matches, ..SearchResult::default() }),
                    ShardResponse::OrderMatchesWithImports { matches, placement_keys } => {
                        Ok(SearchResult { matches, placement_keys: placement_keys.into_iter().collect() })
                    }
                    _ => Err(unexpected_shard_response(shard)),
                }
            });
        }
    }
    let responses: Vec<SearchResult> = try_join_all(calls).await?;
    let mut result = SearchResult::default();
    for response in responses {
        result.matches.extend(response.matches);
        result.placement_keys.extend(response.placement_keys);
    }
    Ok(result)
}

/// Asks holders what they have of orders. Fails if a shard has been split.
pub(crate) async fn read(gateway: &Gateway, reads: BTreeSet<OrderRead>, deadline: Deadline) -> Result<HeldOrders> {
    let view = gateway.metadata_view()?;
    let mut reads_by_shard: ShardMap<Vec<OrderRead>> = ShardMap::default();
    for read in reads {
        reads_by_shard.push(view.shard_for_slot(Keyspace::Users, read.holder.slot)?, read);
    }
    let mut held = BTreeMap::new();
    let mut held_bytes = 0;
    for (shard, mut remaining) in reads_by_shard {
        while !remaining.is_empty() {
            let count = remaining.len().min(MAX_READS_PER_CALL);
            let request = ShardRequest::ReadOrders { shard, reads: remaining[..count].to_vec() };
            let orders = match gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::HeldOrders(orders) if (1..=count).contains(&orders.len()) => orders,
                _ => return Err(unexpected_shard_response(shard)),
            };
            held_bytes += encoded_len(&orders);
            if held_bytes > MAX_HELD_BYTES {
                let message = "other users have too many events of these orders; send fewer orders in one batch";
                return Err(Error::invalid("order_id", message));
            }
            held.extend(remaining.drain(..orders.len()).zip(orders));
        }
    }
    Ok(held)
}

/// Stores hints. It is safe to repeat, and calls no shard if there are none.
pub async fn register(gateway: &Gateway, hints: BTreeSet<OrderHint>, deadline: Deadline) -> Result<()> {
    retry_after_splits(|| try_register(gateway, &hints, deadline)).await
}

async fn try_register(gateway: &Gateway, hints: &BTreeSet<OrderHint>, deadline: Deadline) -> Result<()> {
    let view = gateway.metadata_view()?;
    let mut hints_by_shard: ShardMap<Vec<OrderHint>> = ShardMap::default();
    for &hint in hints {
        hints_by_shard.push(view.shard_for_slot(Keyspace::Users, hint.location.key.slot())?, hint);
    }
    let mut calls = Vec::new();
    for (shard, hints) in hints_by_shard {
        for chunk in hints.chunks(MAX_ENTRIES_PER_CALL) {
            let request = ShardRequest::WriteUsers { shard, command: UserCommand::RegisterOrders(chunk.to_vec()) };
            calls.push(async move {
                gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await
            });
        }
    }
    try_join_all(calls).await.map(drop)
}

/// Registers the orders of a person who is about to be erased, because those of an earlier release have no hints.
pub fn register_before_erasure<'a>(gateway: &'a Gateway, user_id: &'a UserId, deadline: Deadline) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        if let Err(error) = register_stored_orders(gateway, user_id, deadline.at_most(MAX_ERASURE_WAIT)).await {
            tracing::warn!(%error, "could not register a user's orders before an erasure; those that an earlier release has stored may return under another user");
        }
    })
}

async fn register_stored_orders(gateway: &Gateway, user_id: &UserId, deadline: Deadline) -> Result<()> {
    let view = gateway.metadata_view()?;
    let users = UserAccess::new(gateway);
    let Some(user) = users.read_user(user_id, deadline).await? else { return Ok(()) };
    let account_id = user.merged_into.as_ref().unwrap_or(user_id);
    let mut after = None;
    loop {
        let (events, next) = users.read_events(account_id, after, MAX_ENTRIES_PER_CALL as u32, deadline).await?;
        let mut hints = BTreeSet::new();
        for mut event in events {
            if let Some(order_id) = event.context.get(ORDER_ID_KEY)
                && let Ok(session_id) = gateway.id_translator().pseudonymize_session_id(order_id)
            {
                event.kind.change_order(|line| line.order_session = Some(session_id.to_string()));
            }
            if let Some(order) = NamedOrder::from_event(&event) {
                hints.insert(view.hasher().order_hint(order, account_id.as_str()));
            }
        }
        register(gateway, hints, deadline).await?;
        if next.is_none() {
            return Ok(());
        }
        after = next;
    }
}
