//! Orders, as a shop's backend sends and reads them.

use crate::attributes::{self, AttributeValue};
use crate::errors::ErrorDetail;
use crate::events::{EventWarning, saturating_f32};
use crate::time::Timestamp;
use crate::{ids, list};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Body of `POST /v1/orders`.
#[derive(Clone, Debug, PartialEq, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"orders": [{
    "order_id": "1042", "user_id": "ann", "timestamp": "2026-03-01T12:00:00Z", "currency": "EUR",
    "lines": [{"item_id": "i7", "quantity": 2, "paid": 36}, {"item_id": "i9", "paid": 9}],
    "refunds": [{"refund_id": "r1", "item_id": "i9"}]
}]})))]
pub struct IngestOrdersRequest {
    /// Orders, at most 10,000. So many lines and refunds they may have in all.
    #[serde(deserialize_with = "list::bounded")]
    pub orders: Vec<Order>,
    /// Store nothing, and only say what would happen. Default: false.
    #[serde(default)]
    pub dry_run: bool,
}

/// An order as it is now. It replaces what was sent or imported under its number before.
#[derive(Clone, Debug, PartialEq, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Order {
    /// Number of the order, as your files and tracking calls have it.
    #[serde(deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub order_id: String,
    /// Store within which the number is unique.
    #[serde(default, deserialize_with = "ids::optional")]
    #[schema(value_type = Option<ids::Id>)]
    pub store: Option<String>,
    /// Id of the customer. Absent for a guest.
    #[serde(default, deserialize_with = "ids::optional")]
    #[schema(value_type = Option<ids::Id>)]
    pub user_id: Option<String>,
    /// The script tag's id of the visitor who placed the order, whose clicks then get the credit for it.
    #[serde(default, deserialize_with = "ids::optional")]
    #[schema(value_type = Option<ids::Id>)]
    pub visitor_id: Option<String>,
    /// Time at which the order was placed. It may be left out with `partial`, or without lines.
    pub timestamp: Option<Timestamp>,
    /// Time of the last change. With it, an older state that arrives late changes nothing.
    pub updated_at: Option<Timestamp>,
    /// Any other than `sale` applies to all lines, also to the stored ones if there are no `lines`. Default: `sale`.
    pub status: Option<OrderStatus>,
    /// Currency of the amounts, such as `EUR`.
    pub currency: Option<String>,
    /// The products.
    #[serde(default, deserialize_with = "list::bounded")]
    pub lines: Vec<OrderLine>,
    /// Money that was paid back.
    #[serde(default, deserialize_with = "list::bounded")]
    pub refunds: Vec<OrderRefund>,
    /// Update the lines and refunds that are named, and keep the others. Default: false.
    #[serde(default)]
    pub partial: bool,
}

/// What has become of an order or a line. `sale`: paid. `cancelled`: undone, which says nothing about taste.
/// `returned`: sent back or refunded in full. `removed`: unpaid, failed or deleted, so that nothing of it stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OrderStatus {
    Sale,
    Cancelled,
    Returned,
    Removed,
}

/// A product of an order.
#[derive(Clone, Debug, PartialEq, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OrderLine {
    /// Id of the line within its order. Default: the line is known by its item.
    #[serde(default, deserialize_with = "ids::optional")]
    #[schema(value_type = Option<ids::Id>)]
    pub line_id: Option<String>,
    /// Id of the item.
    #[serde(deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub item_id: String,
    /// Number of units. Default: 1.
    #[serde(default, deserialize_with = "saturating_f32")]
    pub quantity: Option<f32>,
    /// What was paid for all units, after discounts.
    #[serde(default, deserialize_with = "saturating_f32")]
    pub paid: Option<f32>,
    /// Default: `sale`.
    pub status: Option<OrderStatus>,
    /// True for a gift or the part of a kit, which says nothing about taste. Default: false.
    #[serde(default)]
    pub is_unchosen: bool,
    /// The `recommendation_id` of the response that recommended the item.
    pub recommendation_id: Option<String>,
    /// Position of the item in that response, counted from 1.
    pub position: Option<u32>,
    /// Context of the purchase, as in an event.
    #[serde(default, deserialize_with = "attributes::texts")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub context: BTreeMap<String, String>,
}

/// Money that was paid back. It may be sent before its order.
#[derive(Clone, Debug, PartialEq, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OrderRefund {
    /// Id of the refund within its order. Sending it again corrects the refund.
    #[serde(deserialize_with = "ids::required")]
    #[schema(value_type = ids::Id)]
    pub refund_id: String,
    /// Id of the item. Without it, the order's lines share the refund in proportion to their amounts.
    #[serde(default, deserialize_with = "ids::optional")]
    #[schema(value_type = Option<ids::Id>)]
    pub item_id: Option<String>,
    /// Default: all that was paid for the item or the order.
    #[serde(default, deserialize_with = "saturating_f32")]
    pub amount: Option<f32>,
    /// Default: the order's time.
    pub timestamp: Option<Timestamp>,
}

/// Results of a batch of orders.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({"results": [{"outcome": "added"}], "warnings": []})))]
pub struct IngestOrdersResponse {
    /// Results in the order of the request.
    pub results: Vec<OrderResult>,
    /// Warnings about orders that were stored.
    pub warnings: Vec<EventWarning>,
}

/// Result of one order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OrderResult {
    /// `added`, `changed`, or `unchanged` for a repetition or an older state. Otherwise `not_collected`, `erased`,
    /// `expired`, `rejected` or `unknown`, as for an event.
    pub outcome: String,
    /// The cause of a `rejected` or `unknown` outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// What counts of an order, whichever way it has arrived. The claims of browsers are left out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({
    "order_id": "1042",
    "lines": [{"item_id": "i7", "status": "sale", "amount": 36.0, "currency": "EUR", "timestamp": 1772366400000_i64}],
    "refunds": []
})))]
pub struct StoredOrder {
    /// Number of the order.
    pub order_id: String,
    /// The products, by item.
    pub lines: Vec<StoredOrderEntry>,
    /// The refunds, which are still to be deducted from the lines.
    pub refunds: Vec<StoredOrderEntry>,
}

/// A stored line or refund.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StoredOrderEntry {
    /// Absent for the refund of a whole order, and for a line whose product is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item_id: Option<String>,
    pub status: OrderStatus,
    /// What was paid, or paid back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub amount: Option<f32>,
    /// Currency of the amount.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub currency: Option<String>,
    /// Store within which the order's number is unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// Time of the order or of the refund.
    pub timestamp: Timestamp,
}
