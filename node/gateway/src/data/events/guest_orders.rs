//! Keeps the orders of guests out of other people's accounts.
//!
//! An order without a customer is stored under its visitor, or under the guest `session:NUMBER`. Several people may share
//! a browser, and a session's id may equal an order's number, so either id may become the alias of a stranger's account.

use super::EventIngester;
use crate::data::users::UserAccess;
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::checkout::CHECKOUT_TYPE;
use docent_types::event::Event;
use docent_types::guest::{SEPARATE_GUEST_PREFIX, guest_order_number};
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::order::{Extent, Line, Order, OrderChange, OrderTime};
use docent_types::order_line::{OrderLine, UNKNOWN_PRODUCT_ID};
use docent_types::order_owner::NamedOrder;
use docent_types::upgrade::Feature;
use docent_types::{EventId, ItemId, Result, UserId};
use futures::future::BoxFuture;

/// The number of a visitor's events that are read at a time.
const PAGE_EVENTS: u32 = 2_000;

/// Returns the pseudonym of the number of the order that an event certainly belongs to.
pub(super) fn stated_number(event: &Event) -> Option<&str> {
    let is_stated = event.order().is_some_and(OrderLine::names_order) && &*event.event_type != CHECKOUT_TYPE;
    NamedOrder::from_event(event).filter(|_| is_stated).map(|order| order.name)
}

impl<'a> EventIngester<'a> {
    /// Gives each order of a guest the next of its possible owners, if its own is the alias of an account that does not
    /// have the order. An order stays with a later owner even if an earlier one is erased or opts out.
    pub(super) async fn divert_guest_orders(self, mut orders: Vec<&mut Order>, deadline: Deadline) -> Result<()> {
        if !self.gateway.newest_metadata().supports(Feature::TypedOrders) {
            return Ok(());
        }
        let mut ids = self.gateway.id_translator();
        // Each holds an order's index, a reading under the owner to ask, and the plain ids of the further ones.
        let mut pending = Vec::new();
        for (index, order) in orders.iter().enumerate() {
            let Some(number) = &order.number else { continue };
            let owner = ids.reveal(IdKind::User, order.owner.as_str())?;
            // Segment's anonymous id belongs to whoever it was identified with, and changes at the logout.
            let is_by_visitor = owner.starts_with(VISITOR_ID_PREFIX) && !order.is_report;
            if !is_by_visitor && !owner.starts_with(SESSION_USER_PREFIX) {
                continue;
            }
            let number = ids.reveal(IdKind::Session, number)?;
            let mut later_owners = vec![format!("{SEPARATE_GUEST_PREFIX}{number}")];
            if is_by_visitor {
                later_owners.push(format!("{SESSION_USER_PREFIX}{number}"));
            } else if guest_order_number(&owner) != Some(&number) {
                continue;
            }
            pending.push((index, probe_for(order)?, later_owners));
        }

        while !pending.is_empty() {
            let probes = Vec::from_iter(pending.iter().map(|(_, probe, _)| probe));
            let previews = self.write_orders(&probes, true, deadline).await?;
            for ((index, mut probe, mut later_owners), preview) in
                std::mem::take(&mut pending).into_iter().zip(previews)
            {
                let order = &mut *orders[index];
                let outcome = preview.outcome?;
                let is_accepted = outcome.refusal.is_none();
                if is_accepted && outcome.change != OrderChange::Added {
                    order.owner = probe.owner;
                } else if (!is_accepted || preview.is_forwarded)
                    && let Some(next_owner) = later_owners.pop().and_then(|id| ids.identify_user(&id).ok())
                {
                    // A credit note may have a number of its own, and still be for an order of the account.
                    if is_accepted && order.owner == probe.owner && !order.lines.is_empty() {
                        order.owner = next_owner.clone();
                    }
                    probe.owner = next_owner;
                    pending.push((index, probe, later_owners));
                }
            }
        }
        Ok(())
    }

    /// Prepares the merge of a session, by moving away the order of a guest who has the same id. An id that has nothing
    /// but that order is taken to mean the guest.
    ///
    /// # Errors
    /// Any error from the shards. It is safe to repeat the call.
    pub fn separate_guest_order(self, visitor: &'a UserId, deadline: Deadline) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut ids = self.gateway.id_translator();
            let plain_id = ids.reveal(IdKind::User, visitor.as_str())?;
            let Some(number) = plain_id.strip_prefix(SESSION_USER_PREFIX) else { return Ok(()) };
            let guest = ids.identify_user(&format!("{SEPARATE_GUEST_PREFIX}{number}"));
            let (Ok(guest), Ok(number)) = (guest, ids.pseudonymize_session_id(number)) else { return Ok(()) };
            let mut events = self.read_all_events(visitor, deadline).await?;
            let event_count = events.len();
            events.retain(|event| stated_number(event) == Some(&*number));
            if events.is_empty() || events.len() == event_count {
                return Ok(());
            }
            self.give_events_to(&events, &guest, deadline).await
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

/// Returns a reading whose preview is [`OrderChange::Added`] exactly if its owner does not have the order.
fn probe_for(order: &Order) -> Result<Order> {
    // The time of a refund or a status need not be that of its order.
    let time = if order.lines.is_empty() { OrderTime::Unknown(order.time.timestamp_ms()) } else { order.time };
    Ok(Order {
        store: order.store.clone(),
        lines: vec![Line::new(EventId::new("probe")?, ItemId::new(UNKNOWN_PRODUCT_ID)?, None)],
        ..Order::new(order.owner.clone(), order.number.clone(), time, Extent::Partial)
    })
}
