//! Finds orders among a shard's users, and lists those of an erased user in the erasure mark (decision 0175).

use crate::ApplyEffects;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{ErasedRecord, EventRecord, check_stored_id, decode, decode_event_id, encode};
use crate::state::view::{StateView, Transaction, WriteBatch};
use crate::users::erasure::read_mark;
use crate::users::order_lines::find_entry;
use crate::users::state_machine::UserShard;
use docent_types::codec::encoded_len;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::limits::MAX_ERASED_EVENT_IDS;
use docent_types::order_line::ORDERED_MS_KEY;
use docent_types::order_owner::{
    HeldOrder, MAX_EXACT_MATCHES, MAX_NEARBY_MATCHES, NamedOrder, OrderHolder, OrderKey, OrderLocation, OrderMatch,
    OrderRead, REPORT_WINDOW_S, StoredOrder,
};
use docent_types::{EventId, Keyspace, Result, Slot, SlotRange, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The most orders that an erasure mark lists. All replicas must use the same value.
const MAX_ERASED_ORDERS: usize = 10_000;
/// A response takes no further order beyond this size, and an order no further event.
const MAX_READ_BYTES: usize = 2 << 20;
/// A smaller index is never rebuilt.
const MIN_REBUILT_LOCATIONS: usize = 100_000;

/// The locations of a shard's orders, derived from its records. Locations are only added, so each is a hint that
/// [`UserShard::read_orders`] must confirm.
#[derive(Default)]
pub struct OrderIndex {
    locations: BTreeSet<OrderLocation>,
    scanned_count: usize,
    deleted_record_count: usize,
}

impl OrderIndex {
    /// Adds the result of [`UserShard::scan_orders`].
    pub fn add_scanned(&mut self, locations: Vec<OrderLocation>) {
        self.scanned_count += locations.len();
        self.locations.extend(locations);
    }

    /// Adds the orders that a batch stores or erases.
    ///
    /// # Errors
    /// Fails if a record is corrupt.
    pub fn add_writes(&mut self, shard: &UserShard, writes: &WriteBatch) -> Result<()> {
        let mut collector = LocationCollector::default();
        for (record_key, value) in writes.iter() {
            match value {
                Some(value) => collector.add_record(shard, record_key, value)?,
                None => self.deleted_record_count += 1,
            }
        }
        self.locations.extend(collector.locations);
        Ok(())
    }

    /// Returns true if the index has doubled since its scan, and most of it may be about deleted events.
    pub fn needs_rebuild(&self) -> bool {
        let count = self.locations.len();
        count > MIN_REBUILT_LOCATIONS.max(2 * self.scanned_count) && self.deleted_record_count > count / 2
    }

    /// Returns the locations at and near each key. Of either kind it returns at most one more than a gateway accepts.
    pub fn search(&self, keys: &[OrderKey]) -> Vec<OrderMatch> {
        let mut matches = Vec::new();
        for &searched in keys {
            let mut found = self.find_within(searched, REPORT_WINDOW_S, MAX_NEARBY_MATCHES + 1);
            if found.len() > MAX_NEARBY_MATCHES {
                found.retain(|location| location.key != searched);
                found.extend(self.find_within(searched, 0, MAX_EXACT_MATCHES + 1));
            }
            matches.extend(found.into_iter().map(|location| OrderMatch { searched, location }));
        }
        matches
    }

    fn find_within(&self, searched: OrderKey, distance_s: u64, limit: usize) -> Vec<OrderLocation> {
        let holder = OrderHolder { slot: Slot(0), hash: 0, is_erased: false };
        let first = OrderLocation { key: OrderKey(searched.0.saturating_sub(distance_s)), holder };
        let last_key = OrderKey(searched.0.saturating_add(distance_s));
        self.locations.range(first..).take_while(|location| location.key <= last_key).take(limit).copied().collect()
    }
}

/// Derives locations from records in key order.
#[derive(Default)]
struct LocationCollector {
    locations: Vec<OrderLocation>,
    /// The start of the keys of the current user's events, and the orders that this user is already known to have.
    user_prefix: Vec<u8>,
    user_orders: BTreeSet<OrderKey>,
}

impl LocationCollector {
    fn add_record(&mut self, shard: &UserShard, record_key: &[u8], value: &[u8]) -> Result<()> {
        let Some(parsed) = key::parse(record_key) else { return Ok(()) };
        if parsed.kind == RecordKind::Erased {
            let mark: ErasedRecord = decode("mark of an erased user", value)?;
            let holder = erased_holder(parsed.slot, record_key);
            self.locations.extend(mark.order_keys.into_iter().map(|key| OrderLocation { key, holder }));
        } else if parsed.kind == RecordKind::Event
            && let Some(order) = named_order(&decode("event", value)?)
        {
            let order_key = shard.hasher.order_key(order);
            let is_same_user = !self.user_prefix.is_empty() && record_key.starts_with(&self.user_prefix);
            if !is_same_user {
                self.user_orders.clear();
            }
            if self.user_orders.insert(order_key) {
                let (user_id, event_id) = key::split_id(parsed.suffix)?;
                self.user_prefix = record_key[..record_key.len() - event_id.len()].to_vec();
                self.locations.push(OrderLocation { key: order_key, holder: shard.hasher.order_holder(&user_id) });
            }
        }
        Ok(())
    }
}

fn named_order<'a>(event: &EventRecord<'a>) -> Option<NamedOrder<'a>> {
    let context = |key: &str| find_entry(&event.context, key);
    let order = NamedOrder::read(event.event_type, event.timestamp_ms, event.session_id, context)?;
    (!event.is_from_browser()).then_some(order)
}

/// The key of a mark ends with a hash of the user's id.
fn erased_holder(slot: Slot, mark_key: &[u8]) -> OrderHolder {
    let hash = mark_key.last_chunk::<4>().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    OrderHolder { slot, hash, is_erased: true }
}

/// Called with the id, the record and the order of an event.
type OrderEventVisitor<'v> = &'v mut dyn FnMut(&str, EventRecord<'_>, NamedOrder<'_>) -> Result<()>;

/// The events of one order, up to [`MAX_READ_BYTES`].
#[derive(Default)]
struct BoundedEvents {
    events: Vec<Event>,
    size_bytes: usize,
}

impl BoundedEvents {
    fn push(&mut self, user_id: &UserId, event_id: &str, record: EventRecord<'_>) -> Result<()> {
        if self.size_bytes < MAX_READ_BYTES {
            let event = record.into_event(user_id.clone(), check_stored_id(EventId::new(event_id))?)?;
            self.size_bytes += encoded_len(&event);
            self.events.push(event);
        }
        Ok(())
    }
}

impl UserShard {
    /// Returns the locations of all orders in `slots`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn scan_orders(&self, view: &dyn StateView, slots: SlotRange) -> Result<Vec<OrderLocation>> {
        let mut collector = LocationCollector::default();
        let (from, to) = key::slot_bounds(Keyspace::Users, slots);
        view.scan(&from, Some(&to), &mut |record_key, value| {
            collector.add_record(self, record_key, value).map(ControlFlow::Continue)
        })?;
        Ok(collector.locations)
    }

    /// Responds to the first of `reads`, and to as many further ones as fit. They must be sorted and distinct.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn read_orders(&self, view: &dyn StateView, reads: &[OrderRead]) -> Result<Vec<HeldOrder>> {
        let mut response = Vec::new();
        let mut size_bytes = 0;
        for holder_reads in reads.chunk_by(|a, b| a.holder == b.holder) {
            let holder = holder_reads[0].holder;
            let orders = if holder.is_erased {
                self.read_erased_orders(view, holder, holder_reads)?
            } else {
                self.read_stored_orders(view, holder, holder_reads)?
            };
            for order in orders {
                size_bytes += encoded_len(&order);
                response.push(order);
                if size_bytes >= MAX_READ_BYTES {
                    return Ok(response);
                }
            }
        }
        Ok(response)
    }

    fn read_erased_orders(
        &self,
        view: &dyn StateView,
        holder: OrderHolder,
        reads: &[OrderRead],
    ) -> Result<Vec<HeldOrder>> {
        let mut orders = vec![HeldOrder::Absent; reads.len()];
        view.scan_prefix(&key::prefix(holder.slot, RecordKind::Erased), &mut |mark_key, value| {
            if erased_holder(holder.slot, mark_key) != holder {
                return Ok(ControlFlow::Continue(()));
            }
            let mark: ErasedRecord = decode("mark of an erased user", value)?;
            for (read, order) in reads.iter().zip(&mut orders).filter(|(read, _)| mark.order_keys.contains(&read.key)) {
                let event_hash = read.event_id.as_ref().map(|id| self.erasure_hasher.event_hash(id.as_str()));
                *order = HeldOrder::Erased {
                    has_event: event_hash.is_some_and(|hash| mark.event_id_hashes.contains(&hash)),
                    lists_all_events: mark.event_id_hashes.len() < MAX_ERASED_EVENT_IDS,
                };
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(orders)
    }

    fn read_stored_orders(
        &self,
        view: &dyn StateView,
        holder: OrderHolder,
        reads: &[OrderRead],
    ) -> Result<Vec<HeldOrder>> {
        let mut orders = vec![HeldOrder::Absent; reads.len()];
        let prefix = key::prefix(holder.slot, RecordKind::User);
        view.scan_prefix(&prefix, &mut |user_key, _| {
            let (user_id, _) = key::split_id(&user_key[prefix.len()..])?;
            if self.hasher.order_holder(&user_id) != holder {
                return Ok(ControlFlow::Continue(()));
            }
            let user_id = check_stored_id(UserId::new(user_id))?;
            let user = self.user_record(view, &user_id)?.unwrap_or_default();
            let linked = user.visitors.keys().chain(user.merge_target.as_ref().map(|target| &target.account));
            let other_ids: Vec<OrderHolder> = linked.map(|id| self.hasher.order_holder(id.as_str())).collect();
            for (index, BoundedEvents { events, .. }) in self.read_order_events(view, &user_id, reads)? {
                let order = StoredOrder { user_id: user_id.clone(), other_ids: other_ids.clone(), events };
                orders[index] = HeldOrder::Stored(order);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(orders)
    }

    /// Returns the events of those orders that the user has, by the index of their read.
    fn read_order_events(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        reads: &[OrderRead],
    ) -> Result<BTreeMap<usize, BoundedEvents>> {
        let find_read = |order_key: OrderKey| reads.binary_search_by_key(&order_key, |read| read.key).ok();
        let mut orders: BTreeMap<usize, BoundedEvents> = BTreeMap::new();
        let mut reads_by_line: BTreeMap<(Option<String>, String), usize> = BTreeMap::new();
        self.for_each_order_event(view, user_id, &mut |event_id, event, order| {
            let Some(index) = find_read(self.hasher.order_key(order)) else { return Ok(()) };
            reads_by_line.insert((event.session_id.map(str::to_owned), event.item_id.to_owned()), index);
            orders.entry(index).or_default().push(user_id, event_id, event)
        })?;
        // A refund that is an event of its own has another time, and so another key. It must move with its purchase.
        self.for_each_order_event(view, user_id, &mut |event_id, event, order| {
            if DEFAULT_REFUND_TYPES.contains(&event.event_type)
                && find_entry(&event.context, ORDERED_MS_KEY).is_none()
                && let Some(&index) =
                    reads_by_line.get(&(event.session_id.map(str::to_owned), event.item_id.to_owned()))
                && reads[index].key != self.hasher.order_key(order)
            {
                orders.entry(index).or_default().push(user_id, event_id, event)?;
            }
            Ok(())
        })?;
        Ok(orders)
    }

    fn for_each_order_event(&self, view: &dyn StateView, user_id: &UserId, visit: OrderEventVisitor<'_>) -> Result<()> {
        let prefix = self.key(RecordKind::Event, user_id);
        view.scan_prefix(&prefix, &mut |event_key, value| {
            let event: EventRecord<'_> = decode("event", value)?;
            if let Some(order) = named_order(&event) {
                visit(decode_event_id(&event_key[prefix.len()..])?, event, order)?;
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Applies an erasure, and adds the user's orders to the mark if it has really erased them.
    pub(crate) fn apply_and_mark_orders(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        user_id: &UserId,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut keys_by_time: BTreeSet<(u64, OrderKey)> = BTreeSet::new();
        self.for_each_order_event(tx, user_id, &mut |_, _, order| {
            keys_by_time.insert((order.ordered_s, self.hasher.order_key(order)));
            Ok(())
        })?;
        let applied = self.apply(tx, log_index, command)?;

        let mark_key = self.own_mark_key(user_id);
        if !keys_by_time.is_empty()
            && self.user_record(tx, user_id)?.is_none()
            && let Some(mut mark) = read_mark(tx, &mark_key)?
        {
            let newest_first = keys_by_time.into_iter().rev().map(|(_, order_key)| order_key);
            mark.order_keys = newest_first.chain(mark.order_keys).take(MAX_ERASED_ORDERS).collect();
            tx.put(mark_key, encode(&mark));
        }
        Ok(applied)
    }
}
