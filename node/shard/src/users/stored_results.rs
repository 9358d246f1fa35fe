//! Stores the results that cannot be derived from events.
//!
//! The records are in their shard's first slot. That says nothing about a user, and stays the first slot of exactly one
//! child in a split. Served lists are counted in slot 0. After the kind, a key has one of these forms:
//!
//! | key | value |
//! |---|---|
//! | `0, day u32, origin u32` | [`ResultCounts`] |
//! | `1, day u32, origin u32, item id` | [`ResultCounts`] |
//! | `2, origin u32` | [`ListOrigin`] |
//! | `3, writer u64` | the number of the writer's last batch |
//! | `4, day u32, origin u32, currency` | [`ResultCounts`] |
//! | `5, day u32, origin u32, currency, item id` | [`ResultCounts`] |

use crate::ApplyEffects;
use crate::events::fold_state::read_fold_state;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{corruption_error, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::orders::erased::correct_results;
use crate::users::state_machine::UserShard;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::currency::CurrencyCode;
use docent_types::results::{
    ListOrigin, OriginId, ResultCounts, ResultKey, ResultsQuery, ServedListBatch, UserContribution,
};
use docent_types::{ItemId, Result, Slot, SlotRange};
use std::ops::ControlFlow;

const TOTALS: u8 = 0;
const ITEMS: u8 = 1;
const ORIGINS: u8 = 2;
const WRITERS: u8 = 3;
const CURRENCY_TOTALS: u8 = 4;
const CURRENCY_ITEMS: u8 = 5;

fn record_key(slot: Slot, section: u8, rest: &[u8]) -> Vec<u8> {
    let mut bytes = key::prefix(slot, RecordKind::Results);
    bytes.push(section);
    bytes.extend_from_slice(rest);
    bytes
}

/// Parses what follows the section in the key of a count.
fn parse_result_key(section: u8, bytes: &[u8]) -> Option<ResultKey> {
    let (day, rest) = bytes.split_first_chunk::<4>()?;
    let (origin, mut item) = rest.split_first_chunk::<4>()?;
    let mut currency = None;
    if matches!(section, CURRENCY_TOTALS | CURRENCY_ITEMS) {
        let (code, rest) = item.split_first_chunk::<3>()?;
        currency = Some(CurrencyCode::parse(std::str::from_utf8(code).ok()?)?);
        item = rest;
    }
    let item_id = if item.is_empty() { None } else { Some(ItemId::new(std::str::from_utf8(item).ok()?).ok()?) };
    Some(ResultKey { day: u32::from_be_bytes(*day), origin: OriginId(u32::from_be_bytes(*origin)), item_id, currency })
}

/// Returns true if a record of a backup is well formed. `suffix` follows the kind in its key.
pub(crate) fn is_valid_record(suffix: &[u8], value: &[u8]) -> bool {
    let Some((&section, rest)) = suffix.split_first() else { return false };
    match section {
        TOTALS | ITEMS | CURRENCY_TOTALS | CURRENCY_ITEMS => {
            parse_result_key(section, rest).is_some() && decode::<ResultCounts>("result", value).is_ok()
        }
        ORIGINS => decode::<ListOrigin>("origin of lists", value).is_ok(),
        WRITERS => decode::<u64>("batch number", value).is_ok(),
        _ => false,
    }
}

pub(super) fn add_counts(
    tx: &mut Transaction<'_>,
    slot: Slot,
    key: &ResultKey,
    mut counts: ResultCounts,
) -> Result<()> {
    let section = match (&key.item_id, key.currency) {
        (None, None) => TOTALS,
        (Some(_), None) => ITEMS,
        (None, Some(_)) => CURRENCY_TOTALS,
        (Some(_), Some(_)) => CURRENCY_ITEMS,
    };
    let mut stored_key = record_key(slot, section, &key.day.to_be_bytes());
    stored_key.extend_from_slice(&key.origin.0.to_be_bytes());
    if let Some(currency) = key.currency {
        stored_key.extend_from_slice(&currency.to_bytes());
    }
    if let Some(item_id) = &key.item_id {
        stored_key.extend_from_slice(item_id.as_str().as_bytes());
    }
    if let Some(bytes) = tx.get(&stored_key)? {
        counts.accumulate(decode("result", &bytes)?);
    }
    tx.put(stored_key, encode(&counts));
    Ok(())
}

/// Adds a batch of served lists, unless it has been added before.
pub(crate) fn count_served_lists(tx: &mut Transaction<'_>, batch: &ServedListBatch) -> Result<()> {
    let slot = Slot(0);
    let writer_key = record_key(slot, WRITERS, &batch.writer.to_be_bytes());
    if let Some(bytes) = tx.get(&writer_key)?
        && decode::<u64>("batch number", &bytes)? >= batch.number
    {
        return Ok(());
    }
    tx.put(writer_key, encode(&batch.number));
    for served in &batch.counts {
        let origin_id = served.origin.id();
        tx.put_if_absent(record_key(slot, ORIGINS, &origin_id.0.to_be_bytes()), true, || encode(&served.origin))?;
        let counts = ResultCounts { lists: served.lists, ..ResultCounts::default() };
        for origin in [origin_id, OriginId::ALL_LISTS] {
            add_counts(tx, slot, &ResultKey::total(served.day, origin), counts)?;
        }
    }
    Ok(())
}

/// Forgets the lists that an empty shard has counted. A restore would overwrite only some of their records, after which
/// the scenarios would not add up to the total.
pub(crate) fn clear_served_lists(tx: &mut Transaction<'_>) -> Result<()> {
    let mut keys = Vec::new();
    tx.scan_prefix(&key::prefix(Slot(0), RecordKind::Results), &mut |stored_key, _| {
        keys.push(stored_key.to_vec());
        Ok(ControlFlow::Continue(()))
    })?;
    for stored_key in keys {
        tx.delete(stored_key);
    }
    Ok(())
}

impl UserShard {
    /// Applies a deletion, and stores the contributions of the events that it has really deleted.
    pub(crate) fn apply_and_keep_results(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        slot: Slot,
        mut contributions: Vec<UserContribution>,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        // The first contribution of an erasure is what its orders leave over, and each further one is an order's.
        let keeps_orders =
            matches!(command.innermost(), UserCommand::DeleteUser { .. }) && read_fold_state(tx)?.is_some();
        let corrections = match command.innermost() {
            UserCommand::CorrectErasedOrders(orders) => orders.clone(),
            _ => Vec::new(),
        };
        let mut of_orders =
            if keeps_orders && !contributions.is_empty() { contributions.split_off(1) } else { Vec::new() };
        let orders = self.erased_orders(tx, &mut of_orders)?;
        let mut pending = Vec::new();
        for contribution in contributions {
            let events = self.events(&contribution.user_id);
            if events.contains(tx, contribution.event_id.as_str())? {
                pending.push((events, contribution));
            }
        }
        let applied = self.apply(tx, log_index, command)?;
        if applied.0 == UserOutcome::Done {
            correct_results(tx, slot, &corrections)?;
        }
        let mut deleted = Vec::new();
        for (events, contribution) in pending {
            if !events.contains(tx, contribution.event_id.as_str())? {
                deleted.push(contribution);
            }
        }
        // An erasure deletes all of its user's orders or none.
        if let Some(first) = of_orders.first()
            && !self.events(&first.user_id).contains(tx, first.event_id.as_str())?
        {
            deleted.append(&mut of_orders);
            for (order_key, order) in orders {
                tx.put(order_key, encode(&order));
            }
        }
        for (key, counts) in deleted.into_iter().flat_map(|contribution| contribution.counts) {
            add_counts(tx, slot, &key, counts)?;
        }
        Ok(applied)
    }
}

/// Visits the stored counts of the shard with `slots` in the period of `query`, and returns the origins of all lists.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn scan_stored_results(
    view: &dyn StateView,
    slots: SlotRange,
    query: &ResultsQuery,
    visit: &mut dyn FnMut(&ResultKey, ResultCounts),
) -> Result<Vec<ListOrigin>> {
    let mut origins = Vec::new();
    let slot = Slot(slots.first);
    let origins_prefix = record_key(slot, ORIGINS, &[]);
    view.scan_prefix(&origins_prefix, &mut |_, value| {
        origins.push(decode("origin of lists", value)?);
        Ok(ControlFlow::Continue(()))
    })?;

    let sections: &[u8] =
        if query.by_item { &[TOTALS, CURRENCY_TOTALS, ITEMS, CURRENCY_ITEMS] } else { &[TOTALS, CURRENCY_TOTALS] };
    for &section in sections {
        let prefix_len = record_key(slot, section, &[]).len();
        let from = record_key(slot, section, &query.first_day.to_be_bytes());
        let to = record_key(slot, section, &query.last_day.saturating_add(1).to_be_bytes());
        view.scan(&from, Some(&to), &mut |stored_key, value| {
            let key = parse_result_key(section, &stored_key[prefix_len..])
                .ok_or_else(|| corruption_error("the key of a stored result is malformed"))?;
            visit(&key, decode("result", value)?);
            Ok(ControlFlow::Continue(()))
        })?;
    }

    Ok(origins)
}
