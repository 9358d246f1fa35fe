//! Reads what a user has of one order.

use crate::event_mappings::is_purchase_type;
use docent_api::Timestamp;
use docent_api::operations::Operation;
use docent_api::orders::{OrderStatus, StoredOrder, StoredOrderEntry};
use docent_gateway::Gateway;
use docent_gateway::data::merge::{ClusterUserShards, protocol};
use docent_gateway::data::users::UserAccess;
use docent_gateway::identity::pseudonyms::for_field;
use docent_types::currency::CurrencyCode;
use docent_types::event::Event;
use docent_types::event_record::EventRecord;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::line_marks::Standing;
use docent_types::order_line::{CANCELLATION_TYPE, UNKNOWN_PRODUCT_ID};
use docent_types::{Error, ErrorKind, Result, UserId};
use futures::future::BoxFuture;

/// The number of events that are read at a time.
const PAGE_EVENTS: u32 = 10_000;
/// The most pages that are searched for an order. A search that timed out would be repeated in vain.
const MAX_PAGES: usize = 10;

/// The reads of orders.
#[derive(Clone, Copy)]
pub struct OrderReader<'a> {
    gateway: &'a Gateway,
}

impl<'a> OrderReader<'a> {
    /// Creates a reader with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the lines and refunds that count of a user's order.
    ///
    /// # Errors
    /// `NotFound` if the user has no such order; any error from the shard.
    pub fn get_order(self, user_id: String, order_id: String) -> BoxFuture<'a, Result<StoredOrder>> {
        let work = async move {
            let mut ids = self.gateway.id_translator();
            let user_id = ids.identify_user(&user_id)?;
            let number = ids.pseudonymize_session_id(&order_id).map_err(|error| for_field(error, "order_id"))?;
            let mut events = self.read_events(user_id, &number).await?;
            events.retain(counts);
            if events.is_empty() {
                return Err(for_field(Error::new(ErrorKind::NotFound, "the user has no such order"), "order_id"));
            }
            events.sort_by(|a, b| (&a.item_id, a.timestamp_ms).cmp(&(&b.item_id, b.timestamp_ms)));
            let mut order = StoredOrder { order_id, lines: Vec::new(), refunds: Vec::new() };
            for event in &events {
                let entries = if is_line(event) { &mut order.lines } else { &mut order.refunds };
                entries.push(to_entry(event));
            }
            Ok(order)
        };
        self.gateway.admit(Operation::GetOrder, work)
    }

    /// Returns the purchases and refunds with an order's number, from the account if the user is an alias. The ids are
    /// pseudonyms.
    pub(crate) async fn read_events(self, user_id: UserId, number: &str) -> Result<Vec<Event>> {
        let schema = self.gateway.current_schema();
        let deadline = self.gateway.write_deadline();
        let link = protocol::resolve_alias(&ClusterUserShards::new(self.gateway, deadline), &user_id).await?;
        let user_id = link.map_or(user_id, |link| link.account);

        let mut found = Vec::new();
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let (events, next) =
                UserAccess::new(self.gateway).read_events(&user_id, after, PAGE_EVENTS, deadline).await?;
            found.extend(events.into_iter().filter(|event| {
                let named =
                    event.order().and_then(|line| line.order_session.as_deref()).or(event.session_id.as_deref());
                named == Some(number) && (is_refund(event) || is_purchase_type(&schema, &event.event_type))
            }));
            if next.is_none() {
                break;
            }
            after = next;
        }
        Ok(found)
    }
}

/// Returns false for a browser's claim, and for a copy in whose place another event counts.
pub(crate) fn counts(event: &Event) -> bool {
    !event.has_browser_mark() && !event.order().is_some_and(|line| line.marks.is_void())
}

/// Returns true for a cancellation or a return, also if it has replaced its purchase.
pub(crate) fn is_refund(event: &Event) -> bool {
    DEFAULT_REFUND_TYPES.contains(&&*event.event_type)
}

/// Returns true for a purchase, and for what has replaced one.
pub(crate) fn is_line(event: &Event) -> bool {
    !is_refund(event) || event.order().is_some_and(|line| line.ordered_ms.is_some())
}

fn to_entry(event: &Event) -> StoredOrderEntry {
    let line = event.order();
    let status = match &*event.event_type {
        CANCELLATION_TYPE => OrderStatus::Cancelled,
        _ if is_refund(event) => OrderStatus::Returned,
        _ => OrderStatus::Sale,
    };
    let amount = match line.and_then(|line| line.marks.standing) {
        Some(Standing::CountsAs(bits)) => Some(f32::from_bits(bits)),
        _ => event.value,
    };
    StoredOrderEntry {
        item_id: (event.item_id.as_str() != UNKNOWN_PRODUCT_ID).then(|| event.item_id.to_string()),
        status,
        amount,
        currency: CurrencyCode::from_context(&EventRecord::from(event).context).map(|code| code.as_str().to_owned()),
        store: line.and_then(|line| line.store.clone()),
        timestamp: Timestamp(line.and_then(|line| line.ordered_ms).unwrap_or(event.timestamp_ms)),
    }
}
