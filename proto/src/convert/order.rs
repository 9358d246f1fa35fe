//! Converts an order with plain ids to its message, and names its statuses. The gateway reads the message, because it
//! also fills in the fields that a client may omit.

use crate::v1;
use docent_types::order::{Extent, Line, LineKey, Order, OrderStatus, OrderTime, Refund};
use docent_types::{Error, Result};

/// The values of `time_kind`.
pub const LOCAL_TIME: &str = "local";
pub const DATE_ONLY: &str = "date";
pub const UNKNOWN_TIME: &str = "unknown";

const STATUSES: [(OrderStatus, &str); 4] = [
    (OrderStatus::Sale, "sale"),
    (OrderStatus::Cancelled, "cancelled"),
    (OrderStatus::Returned, "returned"),
    (OrderStatus::Removed, "removed"),
];
const EXTENTS: [(Extent, &str); 3] =
    [(Extent::Whole, "whole"), (Extent::Partial, "partial"), (Extent::WholeWithImport, "whole_with_import")];

/// Parses a status. An empty one is `default`.
pub fn parse_status(name: &str, default: OrderStatus) -> Result<OrderStatus> {
    parse_name("status", &STATUSES, name, default)
}

/// Parses an extent. An empty one is whole.
pub fn parse_extent(name: &str) -> Result<Extent> {
    parse_name("extent", &EXTENTS, name, Extent::Whole)
}

/// Returns the name of a status.
pub fn status_name(status: OrderStatus) -> String {
    name_of(&STATUSES, status)
}

/// Returns the name of an extent.
pub fn extent_name(extent: Extent) -> String {
    name_of(&EXTENTS, extent)
}

fn parse_name<T: Copy>(field: &str, names: &[(T, &str)], name: &str, default: T) -> Result<T> {
    match names.iter().find(|(_, known)| *known == name) {
        Some((value, _)) => Ok(*value),
        None if name.is_empty() => Ok(default),
        None => {
            let known = Vec::from_iter(names.iter().map(|(_, known)| *known));
            Err(Error::invalid(field, format!("{field} must be one of {}", known.join(", "))))
        }
    }
}

fn name_of<T: PartialEq>(names: &[(T, &str)], value: T) -> String {
    names.iter().find(|(known, _)| *known == value).map(|(_, name)| (*name).to_owned()).unwrap_or_default()
}

/// The source's id is not kept, and beside an event id the message needs only some text in its place.
fn source_id(key: LineKey) -> String {
    if key == LineKey::LineId { "-".to_owned() } else { String::new() }
}

impl From<Order> for v1::Order {
    fn from(order: Order) -> v1::Order {
        let (time_ms, time_kind) = match order.time {
            OrderTime::Exact(time_ms) => (time_ms, ""),
            OrderTime::Local { wall_ms, .. } => (wall_ms, LOCAL_TIME),
            OrderTime::Date(time_ms) => (time_ms, DATE_ONLY),
            OrderTime::Unknown(time_ms) => (time_ms, UNKNOWN_TIME),
        };
        let line_mark = order.lines.iter().find_map(|line| line.connector_mark);
        let mark = line_mark.or_else(|| order.refunds.iter().find_map(|refund| refund.connector_mark));
        v1::Order {
            order_id: order.number.unwrap_or_default(),
            store: order.store.unwrap_or_default(),
            user_id: order.owner.into(),
            visitor_id: String::new(),
            time_ms: Some(time_ms),
            time_kind: time_kind.to_owned(),
            status: status_name(order.status),
            reversed_ms: order.reversed_ms,
            currency: order.currency.unwrap_or_default(),
            lines: order.lines.into_iter().map(Into::into).collect(),
            refunds: order.refunds.into_iter().map(Into::into).collect(),
            extent: extent_name(order.extent),
            changed_ms: order.changed_ms,
            feed: order.feed.into(),
            event_type: order.event_type.unwrap_or_default(),
            import: order.import.unwrap_or_default(),
            connector_id: mark.map_or(0, |mark| mark.connector_id),
            is_report: order.is_report,
        }
    }
}

impl From<Line> for v1::OrderLine {
    fn from(line: Line) -> v1::OrderLine {
        v1::OrderLine {
            event_id: line.event_id.into(),
            line_id: source_id(line.key),
            item_id: line.item_id.into(),
            product: line.product.unwrap_or_default(),
            lacks_product_id: line.lacks_product_id,
            quantity: Some(line.quantity),
            paid: line.paid,
            is_unchosen: line.is_unchosen,
            status: if line.status == OrderStatus::Sale { String::new() } else { status_name(line.status) },
            reversed_ms: line.reversed_ms,
            recommendation_id: line.recommendation_id.unwrap_or_default(),
            position: line.position,
            context: line.context,
            connector_key: line.connector_mark.map_or(0, |mark| mark.line_key),
        }
    }
}

impl From<Refund> for v1::OrderRefund {
    fn from(refund: Refund) -> v1::OrderRefund {
        v1::OrderRefund {
            event_id: refund.event_id.into(),
            refund_id: source_id(refund.key),
            item_id: refund.item_id.map(String::from).unwrap_or_default(),
            product: refund.product.unwrap_or_default(),
            amount: refund.amount,
            quantity: refund.quantity,
            time_ms: refund.time_ms,
            status: status_name(refund.status),
            context: refund.context,
            connector_key: refund.connector_mark.map_or(0, |mark| mark.line_key),
        }
    }
}
