//! The keys and messages by which a gateway finds the users under whom an order is stored.
//! See `docs/design/feedback-and-orders.md#the-owner-of-an-order`.

use crate::event::Event;
use crate::event_record::EventRecord;
use crate::id::{EventId, UserId};
use crate::order_line::OrderSource;
use crate::shard::Slot;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How far the time of a backend's report may be from that of the order's lines, in seconds.
pub const REPORT_WINDOW_S: u64 = 36 * 3_600;
/// With more hints than this in the window, or in one second, the number and that time identify no order.
pub const MAX_MATCHES: usize = 32;

/// The types of the events that belong to orders.
const ORDER_TYPES: [&str; 9] =
    ["purchase", "cancel", "return", "refund", "buy", "checkout", "order", "rent", "transaction"];

/// The order that an event names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedOrder<'a> {
    /// The order's number, as the pseudonym of a session.
    pub name: &'a str,
    /// The order's time in seconds since 1970, or 0 if it has none.
    pub ordered_s: u64,
    /// Whether a backend or the collector has reported the event, with a time of its own.
    pub is_report: bool,
}

impl<'a> NamedOrder<'a> {
    /// Returns `None` for an event of no order, and for any claim of a browser.
    pub fn read(event: &EventRecord<'a>) -> Option<NamedOrder<'a>> {
        if !ORDER_TYPES.contains(&event.event_type) || event.is_from_browser() {
            return None;
        }
        let name = event.order().and_then(|line| line.order_session).or(event.session_id)?;
        let is_report = matches!(event.order_source(), OrderSource::Backend | OrderSource::Collector);
        let ordered_ms = if event.origin.is_undated { 0 } else { event.ordered_ms().unwrap_or(event.timestamp_ms) };
        Some(NamedOrder { name, ordered_s: u64::try_from(ordered_ms / 1_000).unwrap_or(0), is_report })
    }

    /// Like [`NamedOrder::read`], for an owned event.
    pub fn from_event(event: &'a Event) -> Option<NamedOrder<'a>> {
        let may_name_order = event.session_id.is_some() || event.order().is_some();
        if may_name_order && ORDER_TYPES.contains(&&*event.event_type) { NamedOrder::read(&event.into()) } else { None }
    }

    /// Returns false if the order has only a date, or no time at all.
    pub fn has_precise_time(&self) -> bool {
        !self.ordered_s.is_multiple_of(86_400)
    }
}

/// The sum of a keyed hash of an order's name and its time in seconds. It shows neither, but the keys of one name are
/// as far apart as their times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OrderKey(pub u64);

impl OrderKey {
    /// The top 12 bits are the slot. The next one is cleared, so that no time carries over into them.
    pub fn new(name_hash: u64, ordered_s: u64) -> OrderKey {
        const CARRY_BIT: u64 = 1 << 51;
        OrderKey((name_hash & !CARRY_BIT) + ordered_s.min(CARRY_BIT))
    }

    /// Returns the user slot that has the hints of all orders with this name.
    pub fn slot(self) -> Slot {
        Slot((self.0 >> 52) as u16)
    }
}

/// Stands for a user without containing the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderHolder {
    pub slot: Slot,
    /// The hash under which an erasure stores the mark of this user.
    pub hash: u64,
}

/// Says that a holder has had an order. It may have been removed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderLocation {
    pub key: OrderKey,
    pub holder: OrderHolder,
}

/// A record of the directory. Only an [`OrderRead`] tells whether it still holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderHint {
    pub location: OrderLocation,
    /// See [`NamedOrder::is_report`].
    pub is_report: bool,
}

/// A page of the directory, as an export carries it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderHintPage {
    pub hints: Vec<OrderHint>,
    /// The placement keys under which the keys of these hints may have been computed. A key contains only a hash of the
    /// order's name, so it cannot be converted, and the importing cluster searches under each of these as well.
    pub placement_keys: BTreeSet<[u8; 16]>,
}

/// Asks what a holder has of an order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderRead {
    pub holder: OrderHolder,
    pub key: OrderKey,
    /// The time in `key`. An earlier erasure does not cover the order.
    pub ordered_s: u64,
    /// The id of an event to look for in the holder's erasure mark.
    pub event_id: EventId,
}

/// The response to an [`OrderRead`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HeldOrder {
    Absent,
    Stored(StoredOrder),
    /// The holder is an alias of this account.
    Merged(OrderHolder),
    Erased {
        /// Whether the mark lists the event that the read names.
        has_event: bool,
        /// False if the person had more events than a mark lists.
        lists_all_events: bool,
    },
}

/// One user's copy of an order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredOrder {
    pub user_id: UserId,
    /// The user's aliases, or the account that the user is being merged into.
    pub other_ids: Vec<OrderHolder>,
    /// The events with the order's key, followed by their later refunds.
    pub events: Vec<Event>,
}
