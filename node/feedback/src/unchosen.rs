//! Finds the lines of orders that nobody chose, such as a gift or the part of a kit.
//!
//! The source may mark them. Otherwise they are the lines at the price 0 in an order that was paid for. Where all goods
//! are free, or no prices are stated, every line is thus a choice.

use crate::meaning::OrderRole;
use crate::orders::OrderEvent;
use std::collections::BTreeSet;

/// Returns those of a user's purchases and refunds that are such lines.
pub(crate) fn unchosen_lines(events: &[(usize, OrderEvent)]) -> Vec<&(usize, OrderEvent)> {
    let is_free = |event: &OrderEvent| event.value == Some(0.0);
    let purchases = events.iter().filter(|(_, event)| event.role == OrderRole::Purchase);
    let mut lines = Vec::from_iter(purchases.filter(|(_, event)| event.is_unchosen || is_free(event)));
    if lines.is_empty() {
        return lines;
    }
    let paid = events.iter().map(|(_, event)| event).filter(|event| event.amount() > Some(0.0));
    let paid_orders = BTreeSet::from_iter(paid.clone().map(OrderIdentity::of));
    let paid_items = BTreeSet::from_iter(paid.map(|event| (OrderIdentity::of(event), event.item)));
    lines.retain(|(_, line)| {
        let order = OrderIdentity::of(line);
        line.is_unchosen || (paid_orders.contains(&order) && !paid_items.contains(&(order, line.item)))
    });
    lines
}

/// What the purchases of one order have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OrderIdentity {
    Named { name: u64, store: Option<u64> },
    Time(i64),
}

impl OrderIdentity {
    pub(crate) fn of(purchase: &OrderEvent) -> OrderIdentity {
        match purchase.order.name() {
            Some(name) => OrderIdentity::Named { name, store: purchase.order.store },
            None => OrderIdentity::Time(purchase.timestamp_ms),
        }
    }
}
