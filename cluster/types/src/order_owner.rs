//! The keys and messages by which a gateway finds the users under whom an order is stored (decision 0175).

use crate::context::UNDATED_KEY;
use crate::event::Event;
use crate::experiment::ORDER_ID_KEY;
use crate::id::{EventId, UserId};
use crate::order_line::ORDERED_MS_KEY;
use crate::shard::Slot;
use serde::{Deserialize, Serialize};

/// The first format in which shards search for orders, and erasure marks list them.
pub const ORDER_OWNERS_FORMAT: u8 = 35;
/// How far the time of a backend's report may be from that of the order's lines, in seconds.
pub const REPORT_WINDOW_S: u64 = 86_400;
/// With more matches than this in the window, the number repeats so often that only a precise time identifies an order.
pub const MAX_NEARBY_MATCHES: usize = 6;
/// With more matches than this in one second, the number and the time identify no order.
pub const MAX_EXACT_MATCHES: usize = 32;

/// The types of the events that belong to orders. Applying an erasure depends on them, so a change needs a new format.
const ORDER_TYPES: [&str; 9] =
    ["purchase", "cancel", "return", "refund", "buy", "checkout", "order", "rent", "transaction"];

/// The order that an event names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedOrder<'a> {
    /// The plain `order_id` of the event's context, or else the pseudonym of its session.
    pub name: &'a str,
    /// The order's time in seconds since 1970, or 0 if it has none.
    pub ordered_s: u64,
}

impl<'a> NamedOrder<'a> {
    /// Returns `None` for an event of no order. `context` looks up an entry of the event's context.
    pub fn read(
        event_type: &str,
        timestamp_ms: i64,
        session_id: Option<&'a str>,
        context: impl Fn(&str) -> Option<&'a str>,
    ) -> Option<NamedOrder<'a>> {
        if !ORDER_TYPES.contains(&event_type) {
            return None;
        }
        let name = context(ORDER_ID_KEY).or(session_id)?;
        if context(UNDATED_KEY).is_some() {
            return Some(NamedOrder { name, ordered_s: 0 });
        }
        let ordered_ms: i64 = context(ORDERED_MS_KEY).and_then(|text| text.parse().ok()).unwrap_or(timestamp_ms);
        Some(NamedOrder { name, ordered_s: u64::try_from(ordered_ms / 1_000).unwrap_or(0) })
    }

    /// Returns `None` for an event of no order, and for any claim of a browser.
    pub fn from_event(event: &'a Event) -> Option<NamedOrder<'a>> {
        let context = |key: &str| event.context.get(key).map(String::as_str);
        let order = NamedOrder::read(&event.event_type, event.timestamp_ms, event.session_id.as_deref(), context)?;
        (!event.has_browser_mark()).then_some(order)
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

/// Stands for a user, or for the mark of an erased one, without containing the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderHolder {
    pub slot: Slot,
    /// Tells the users or the marks of a slot apart.
    pub hash: u32,
    pub is_erased: bool,
}

/// Says that a holder has had an order. It may have been removed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderLocation {
    pub key: OrderKey,
    pub holder: OrderHolder,
}

/// A location near one of the keys of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderMatch {
    pub searched: OrderKey,
    pub location: OrderLocation,
}

/// Asks what a holder has of an order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderRead {
    pub holder: OrderHolder,
    pub key: OrderKey,
    /// For an erased holder, the id of an event to look for in the mark.
    pub event_id: Option<EventId>,
}

/// The response to an [`OrderRead`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HeldOrder {
    Absent,
    Stored(StoredOrder),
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
