//! Keeps the orders of guests out of other people's accounts.
//!
//! An order without a customer is stored under its visitor, or under the guest `session:NUMBER`. Several people may
//! share a browser, and a session's id may equal an order's number, so either id may become the alias of a stranger's
//! account.

use super::order_owners::changed_owner_error;
use super::{EventIngester, IndexedEvents, IndexedResults, fail_all};
use crate::data::merge::{ClusterUserShards, protocol};
use crate::data::users::UserAccess;
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::checkout::CHECKOUT_TYPE;
use docent_types::event::Event;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::guest::{SEPARATE_GUEST_PREFIX, guest_order_number};
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::merge::MergeCounts;
use docent_types::order::{Extent, Line, Order, OrderChange, OrderTime};
use docent_types::order_line::{OrderLine, UNKNOWN_PRODUCT_ID};
use docent_types::order_owner::NamedOrder;
use docent_types::upgrade::Feature;
use docent_types::{EventId, ItemId, Result, UserId};
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// The number of a visitor's events that are read at a time.
const PAGE_EVENTS: u32 = 2_000;

/// Returns the pseudonym of the number of the order that an event certainly belongs to.
pub(super) fn stated_number(event: &Event) -> Option<&str> {
    let is_stated = event.order().is_some_and(OrderLine::names_order) && &*event.event_type != CHECKOUT_TYPE;
    NamedOrder::from_event(event).filter(|_| is_stated).map(|order| order.name)
}

/// A guest's order that is stored under the session whose id is its number.
pub struct ForeignOrder {
    /// The id that the guest has apart from the session.
    guest: UserId,
    pub events: Vec<Event>,
}

/// The readings of one guest's order, while its owner is being chosen.
struct GuestOrder {
    indexes: Vec<usize>,
    /// False for a refund or a status. A credit note may have a number of its own, and still be for an account's order.
    has_lines: bool,
    /// See [`probe_for`]. Its owner is the one to ask next.
    probe: Order,
    /// The plain ids of the further owners, the last one first.
    later_owners: Vec<String>,
}

impl<'a> EventIngester<'a> {
    /// Gives each order of a guest the next of its possible owners, if its own is the alias of an account that does not
    /// have the order. An order stays with a later owner even if an earlier one is erased or opts out.
    pub(super) async fn divert_guest_orders(self, mut orders: Vec<&mut Order>, deadline: Deadline) -> Result<()> {
        if !self.gateway.newest_metadata().supports(Feature::TypedOrders) {
            return Ok(());
        }
        let mut pending = self.find_guest_orders(&orders)?;
        while !pending.is_empty() {
            let probes = Vec::from_iter(pending.iter().map(|guest| &guest.probe));
            let previews = self.write_orders(&probes, true, deadline).await?;
            for (mut guest, preview) in std::mem::take(&mut pending).into_iter().zip(previews) {
                let outcome = preview.outcome?;
                let is_accepted = outcome.refusal.is_none();
                let mut owner = orders[guest.indexes[0]].owner.clone();
                let mut next_owner = None;
                if is_accepted && outcome.change != OrderChange::Added {
                    owner.clone_from(&guest.probe.owner);
                } else if !is_accepted || preview.is_forwarded {
                    next_owner =
                        guest.later_owners.pop().and_then(|id| self.gateway.id_translator().identify_user(&id).ok());
                }
                if let Some(next_owner) = &next_owner
                    && is_accepted
                    && guest.has_lines
                    && owner == guest.probe.owner
                {
                    owner.clone_from(next_owner);
                }
                for &index in &guest.indexes {
                    orders[index].owner.clone_from(&owner);
                }
                if let Some(next_owner) = next_owner {
                    guest.probe.owner = next_owner;
                    pending.push(guest);
                }
            }
        }
        Ok(())
    }

    /// Fails if one of these orders is a guest's whose owner has become an alias since it was chosen, so that it must
    /// not be forwarded. A retry chooses another owner.
    pub(super) fn check_not_diverted<'f>(self, orders: &'f [&Order], deadline: Deadline) -> BoxFuture<'f, Result<()>>
    where
        'a: 'f,
    {
        Box::pin(async move {
            let mut diverted = Vec::from_iter(orders.iter().copied().cloned());
            self.divert_guest_orders(diverted.iter_mut().collect(), deadline).await?;
            let is_unchanged = orders.iter().zip(&diverted).all(|(order, diverted)| order.owner == diverted.owner);
            if is_unchanged { Ok(()) } else { Err(changed_owner_error()) }
        })
    }

    /// Returns each order once, because a second probe in one preview would find the first.
    fn find_guest_orders(self, orders: &[&mut Order]) -> Result<Vec<GuestOrder>> {
        let mut ids = self.gateway.id_translator();
        let mut guests: BTreeMap<(&UserId, &str), GuestOrder> = BTreeMap::new();
        for (index, order) in orders.iter().enumerate() {
            let Some(stored_number) = order.number.as_deref() else { continue };
            let owner = ids.reveal(IdKind::User, order.owner.as_str())?;
            // Segment's anonymous id belongs to whoever it was identified with, and changes at the logout.
            let is_by_visitor = owner.starts_with(VISITOR_ID_PREFIX) && !order.is_report;
            if !is_by_visitor && !owner.starts_with(SESSION_USER_PREFIX) {
                continue;
            }
            let number = ids.reveal(IdKind::Session, stored_number)?;
            let mut later_owners = vec![format!("{SEPARATE_GUEST_PREFIX}{number}")];
            if is_by_visitor {
                later_owners.push(format!("{SESSION_USER_PREFIX}{number}"));
            } else if guest_order_number(&owner) != Some(&number) {
                continue;
            }
            let key = (&order.owner, stored_number);
            let has_lines = !order.lines.is_empty();
            let mut guest =
                GuestOrder { indexes: Vec::new(), has_lines, probe: probe_for(order, index)?, later_owners };
            match guests.remove(&key) {
                Some(earlier) if earlier.has_lines => guest = earlier,
                Some(earlier) => guest.indexes = earlier.indexes,
                None => {}
            }
            guest.indexes.push(index);
            guests.insert(key, guest);
        }
        Ok(guests.into_values().collect())
    }

    /// Like [`Self::divert_guest_orders`], for a backend's events. If that fails, it removes those of guests, and
    /// returns their results.
    pub(super) async fn divert_guest_events(
        self,
        events: &mut IndexedEvents,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let mut orders_by_index = BTreeMap::new();
        let mut ids = self.gateway.id_translator();
        for (batch_index, event) in events.iter() {
            if let Some(number) = stated_number(event)
                && ids.reveal(IdKind::User, event.user_id.as_str())?.starts_with(SESSION_USER_PREFIX)
            {
                let time = OrderTime::Exact(event.timestamp_ms);
                let mut order = Order::new(event.user_id.clone(), Some(number.to_owned()), time, Extent::Partial);
                if !DEFAULT_REFUND_TYPES.contains(&&*event.event_type) {
                    order.lines.push(Line::new(event.event_id.clone(), event.item_id.clone(), event.value));
                }
                orders_by_index.insert(*batch_index, Order { is_report: true, ..order });
            }
        }
        if let Err(error) = self.divert_guest_orders(orders_by_index.values_mut().collect(), deadline).await {
            events.retain(|(batch_index, _)| !orders_by_index.contains_key(batch_index));
            return Ok(fail_all(&Vec::from_iter(orders_by_index.into_keys()), &error));
        }
        for (batch_index, event) in events {
            if let Some(order) = orders_by_index.remove(batch_index) {
                event.user_id = order.owner;
            }
        }
        Ok(IndexedResults::new())
    }

    /// Merges a visitor into an account, without the order of a guest who has the visitor's id.
    ///
    /// # Errors
    /// Those of [`protocol::merge`], and any error from the shards. It is safe to repeat the call.
    pub fn merge_without_guest_order(
        self,
        visitor: &'a UserId,
        account: &'a UserId,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<MergeCounts>> {
        Box::pin(async move {
            if let Some(ForeignOrder { guest, events }) = self.find_foreign_order(visitor, deadline).await? {
                self.give_events_to(&events, &guest, deadline).await?;
            }
            let check = async {
                let late_order = self.find_foreign_order(visitor, deadline).await?;
                late_order.map_or(Ok(()), |_| Err(changed_owner_error()))
            };
            protocol::merge_if(&ClusterUserShards::new(self.gateway, deadline), visitor, account, check).await
        })
    }

    /// Returns the guest's order that is stored under a session's id. An id that has nothing but that order is taken to
    /// mean the guest.
    ///
    /// # Errors
    /// Any error from the shards.
    pub fn find_foreign_order(
        self,
        user_id: &'a UserId,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<ForeignOrder>>> {
        Box::pin(async move {
            let mut ids = self.gateway.id_translator();
            let plain_id = ids.reveal(IdKind::User, user_id.as_str())?;
            let Some(number) = plain_id.strip_prefix(SESSION_USER_PREFIX) else { return Ok(None) };
            let guest = ids.identify_user(&format!("{SEPARATE_GUEST_PREFIX}{number}"));
            let (Ok(guest), Ok(number)) = (guest, ids.pseudonymize_session_id(number)) else { return Ok(None) };
            let mut events = self.read_all_events(user_id, deadline).await?;
            let is_of_guest = |event: &Event| {
                event.order().is_some_and(OrderLine::names_order)
                    && NamedOrder::from_event(event).is_some_and(|order| *order.name == *number)
            };
            if events.iter().all(is_of_guest) {
                return Ok(None);
            }
            events.retain(|event| stated_number(event) == Some(&*number));
            Ok((!events.is_empty()).then_some(ForeignOrder { guest, events }))
        })
    }

    /// Reads the events that are stored under an id, without following an alias.
    pub(super) async fn read_all_events(self, user_id: &UserId, deadline: Deadline) -> Result<Vec<Event>> {
        let mut events = Vec::new();
        let mut after = None;
        loop {
            let (page, next) = UserAccess::new(self.gateway).read_events(user_id, after, PAGE_EVENTS, deadline).await?;
            events.extend(page);
            if next.is_none() {
                return Ok(events);
            }
            after = next;
        }
    }
}

/// Returns a reading whose preview is [`OrderChange::Added`] exactly if its owner does not have the order. The probes
/// of one preview must differ in `index`.
fn probe_for(order: &Order, index: usize) -> Result<Order> {
    // The time of a refund or a status need not be that of its order.
    let time = if order.lines.is_empty() { OrderTime::Unknown(order.time.timestamp_ms()) } else { order.time };
    Ok(Order {
        store: order.store.clone(),
        is_report: order.is_report,
        lines: vec![Line::new(EventId::new(format!("probe-{index}"))?, ItemId::new(UNKNOWN_PRODUCT_ID)?, None)],
        ..Order::new(order.owner.clone(), order.number.clone(), time, Extent::Partial)
    })
}
