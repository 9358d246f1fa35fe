//! Stores a shard's part of the directory of orders, and reads what its users have of an order.
//!
//! The key of a hint ends with `[order key u64 BE][holder's slot u16 BE][holder's hash u64 BE]`.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{check_stored_id, corruption_error, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::merge::conflict;
use crate::users::state_machine::UserShard;
use docent_placement::SlotHasher;
use docent_types::codec::encoded_len;
use docent_types::command::UserOutcome;
use docent_types::event::Event;
use docent_types::event_record::EventRecord;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::limits::MAX_IMPORTED_ERASURE_KEYS;
use docent_types::order_owner::{
    HeldOrder, MAX_MATCHES, NamedOrder, OrderHint, OrderHolder, OrderKey, OrderLocation, OrderRead, REPORT_WINDOW_S,
    StoredOrder,
};
use docent_types::{Result, Slot, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// A response takes no further order beyond this size, and an order no further event.
const MAX_READ_BYTES: usize = 2 << 20;

fn hint_prefix(slot: Slot, order_key: u64) -> Vec<u8> {
    let mut prefix = key::prefix(slot, RecordKind::OrderHint);
    prefix.extend_from_slice(&order_key.to_be_bytes());
    prefix
}

pub(crate) fn decode_hint(suffix: &[u8], value: &[u8]) -> Result<OrderHint> {
    let malformed = || corruption_error("the key of an order's hint has the wrong length");
    let (order_key, rest) = suffix.split_first_chunk::<8>().ok_or_else(malformed)?;
    let (slot, hash) = rest.split_first_chunk::<2>().ok_or_else(malformed)?;
    let hash = u64::from_be_bytes(hash.try_into().map_err(|_| malformed())?);
    let holder = OrderHolder { slot: Slot(u16::from_be_bytes(*slot)), hash };
    let location = OrderLocation { key: OrderKey(u64::from_be_bytes(*order_key)), holder };
    Ok(OrderHint { location, is_report: decode("hint of an order", value)? })
}

pub(crate) fn register_orders(tx: &mut Transaction<'_>, hints: &[OrderHint]) {
    for OrderHint { location, is_report } in hints {
        let mut hint_key = hint_prefix(location.key.slot(), location.key.0);
        hint_key.extend_from_slice(&location.holder.slot.0.to_be_bytes());
        hint_key.extend_from_slice(&location.holder.hash.to_be_bytes());
        tx.put(hint_key, encode(is_report));
    }
}

/// Returns the hints of one slot.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn slot_hints(view: &dyn StateView, slot: Slot) -> Result<Vec<OrderHint>> {
    let prefix = key::prefix(slot, RecordKind::OrderHint);
    let mut hints = Vec::new();
    view.scan_prefix(&prefix, &mut |hint_key, value| {
        hints.push(decode_hint(&hint_key[prefix.len()..], value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(hints)
}

/// Returns the placement keys of the other clusters whose hints were imported. Every user shard has the same ones.
///
/// # Errors
/// Fails if the store cannot be read or the record is corrupt.
pub fn imported_placement_keys(view: &dyn StateView) -> Result<BTreeSet<[u8; 16]>> {
    match view.get(&key::imported_placement_keys())? {
        Some(bytes) => decode("list of imported placement keys", &bytes),
        None => Ok(BTreeSet::new()),
    }
}

pub(crate) fn import_placement_keys(tx: &mut Transaction<'_>, new_keys: Vec<[u8; 16]>) -> Result<UserOutcome> {
    if new_keys.is_empty() {
        return Ok(UserOutcome::Done);
    }
    let mut placement_keys = imported_placement_keys(tx)?;
    placement_keys.extend(new_keys);
    if placement_keys.len() > MAX_IMPORTED_ERASURE_KEYS {
        return Ok(conflict(format!(
            "erased orders can be imported from at most {MAX_IMPORTED_ERASURE_KEYS} clusters"
        )));
    }
    tx.put(key::imported_placement_keys(), encode(&placement_keys));
    Ok(UserOutcome::Done)
}

/// Returns the hints at and near each key. Of either kind it returns at most one more than [`MAX_MATCHES`].
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn search_orders(view: &dyn StateView, keys: &[OrderKey]) -> Result<BTreeMap<OrderKey, Vec<OrderHint>>> {
    let mut matches = BTreeMap::new();
    for &searched in keys {
        let mut hints = find_hints(view, searched, REPORT_WINDOW_S)?;
        if hints.len() > MAX_MATCHES {
            hints.retain(|hint| hint.location.key != searched);
            hints.extend(find_hints(view, searched, 0)?);
        }
        matches.insert(searched, hints);
    }
    Ok(matches)
}

fn find_hints(view: &dyn StateView, searched: OrderKey, distance_s: u64) -> Result<Vec<OrderHint>> {
    let from = hint_prefix(searched.slot(), searched.0.saturating_sub(distance_s));
    let to = hint_prefix(searched.slot(), searched.0.saturating_add(distance_s + 1));
    let suffix_start = from.len() - size_of::<u64>();
    let mut hints = Vec::new();
    view.scan(&from, Some(&to), &mut |hint_key, value| {
        hints.push(decode_hint(&hint_key[suffix_start..], value)?);
        Ok(if hints.len() > MAX_MATCHES { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(hints)
}

/// Called with the record and the order of an event.
type OrderEventVisitor<'v> = &'v mut dyn FnMut(&EventRecord<'_>, NamedOrder<'_>) -> Result<()>;

/// The events of one order, up to [`MAX_READ_BYTES`].
#[derive(Default)]
struct BoundedEvents {
    events: Vec<Event>,
    size_bytes: usize,
}

impl BoundedEvents {
    fn push(&mut self, user_id: &UserId, record: &EventRecord<'_>) -> Result<()> {
        if self.size_bytes < MAX_READ_BYTES {
            let event = record.to_event(user_id.clone())?;
            self.size_bytes += encoded_len(&event);
            self.events.push(event);
        }
        Ok(())
    }
}

impl UserShard {
    /// Responds to the first of `reads`, and to as many further ones as fit. They must be sorted and distinct.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn read_orders(&self, view: &dyn StateView, reads: &[OrderRead]) -> Result<Vec<HeldOrder>> {
        let mut response = Vec::new();
        let mut size_bytes = 0;
        for holder_reads in reads.chunk_by(|a, b| a.holder == b.holder) {
            let holder = holder_reads[0].holder;
            let mut stored = BTreeMap::new();
            let mut account = None;
            if let Some(user_id) = self.find_holder(view, holder)? {
                let user = self.user_record(view, &user_id)?.unwrap_or_default();
                account = user.merged_into().map(|id| self.hasher.order_holder(id.as_str()));
                let linked = user.visitors.keys().chain(user.merge_target.as_ref().map(|target| &target.account));
                let other_ids: Vec<OrderHolder> = linked.map(|id| self.hasher.order_holder(id.as_str())).collect();
                for (order_key, BoundedEvents { events, .. }) in self.read_order_events(view, &user_id, holder_reads)? {
                    let order = StoredOrder { user_id: user_id.clone(), other_ids: other_ids.clone(), events };
                    stored.insert(order_key, order);
                }
            }
            let erasures = self.erasures_of_holder(view, holder)?;
            for read in holder_reads {
                let order = if let Some(order) = stored.get(&read.key) {
                    HeldOrder::Stored(order.clone())
                } else if let Some(erased) = erasures.erased_order(read) {
                    erased
                } else {
                    account.map_or(HeldOrder::Absent, HeldOrder::Merged)
                };
                size_bytes += encoded_len(&order);
                response.push(order);
                if size_bytes >= MAX_READ_BYTES {
                    return Ok(response);
                }
            }
        }
        Ok(response)
    }

    /// A hint has no id, so this searches the users of the holder's slot.
    fn find_holder(&self, view: &dyn StateView, holder: OrderHolder) -> Result<Option<UserId>> {
        let mark_hasher = SlotHasher::new(&self.hasher.erasure_mark_key());
        let prefix = key::prefix(holder.slot, RecordKind::User);
        let mut found = None;
        view.scan_prefix(&prefix, &mut |user_key, _| {
            let (user_id, _) = key::split_id(&user_key[prefix.len()..])?;
            if mark_hasher.erasure_hash(&user_id) != holder.hash {
                return Ok(ControlFlow::Continue(()));
            }
            found = Some(check_stored_id(UserId::new(user_id))?);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Returns the events of those orders that the user has.
    fn read_order_events(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        reads: &[OrderRead],
    ) -> Result<BTreeMap<OrderKey, BoundedEvents>> {
        let mut orders: BTreeMap<OrderKey, BoundedEvents> = BTreeMap::new();
        let mut keys_by_line: BTreeMap<(String, String), OrderKey> = BTreeMap::new();
        self.for_each_order_event(view, user_id, &mut |event, order| {
            let order_key = self.hasher.order_key(order);
            if reads.binary_search_by_key(&order_key, |read| read.key).is_err() {
                return Ok(());
            }
            keys_by_line.insert((order.name.to_owned(), event.item_id.to_owned()), order_key);
            orders.entry(order_key).or_default().push(user_id, event)
        })?;
        // A refund that is an event of its own has another time, and so another key. It must move with its purchase.
        self.for_each_order_event(view, user_id, &mut |event, order| {
            if DEFAULT_REFUND_TYPES.contains(&event.event_type)
                && event.ordered_ms().is_none()
                && let Some(&order_key) = keys_by_line.get(&(order.name.to_owned(), event.item_id.to_owned()))
                && order_key != self.hasher.order_key(order)
            {
                orders.entry(order_key).or_default().push(user_id, event)?;
            }
            Ok(())
        })?;
        Ok(orders)
    }

    fn for_each_order_event(&self, view: &dyn StateView, user_id: &UserId, visit: OrderEventVisitor<'_>) -> Result<()> {
        self.events(user_id).for_each(view, |event| NamedOrder::read(event).map_or(Ok(()), |order| visit(event, order)))
    }
}
