//! Handlers for orders.

use super::body::StrictJson;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::events::EventWarning;
use docent_api::orders::{
    IngestOrdersRequest, IngestOrdersResponse, Order, OrderLine, OrderRefund, OrderResult, OrderStatus, StoredOrder,
};
use docent_proto::convert::order::{extent_name, status_name};
use docent_proto::v1;
use docent_types::Error;
use docent_types::order::{self, Extent};

pub(super) async fn ingest(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<IngestOrdersRequest>,
) -> JsonResult<IngestOrdersResponse> {
    let orders = body.orders.into_iter().map(encode_order).collect();
    let response = app.gateway.events().ingest_orders(orders, body.dry_run).await?;
    let results = response.results.into_iter().map(|result| OrderResult {
        outcome: result.outcome,
        error: result.error.map(|error| Error::from(error).into()),
    });
    let warnings = response.warnings.into_iter().map(|warning| EventWarning {
        event_type: warning.r#type,
        events: warning.events,
        message: warning.message,
    });
    Ok(axum::Json(IngestOrdersResponse { results: results.collect(), warnings: warnings.collect() }))
}

pub(super) async fn get(State(app): State<HttpState>, path: PathSegment<(String, String)>) -> JsonResult<StoredOrder> {
    let (user_id, order_id) = decode_segment(path)?;
    Ok(axum::Json(app.gateway.order_reader().get_order(user_id, order_id).await?))
}

fn encode_order(order: Order) -> v1::Order {
    v1::Order {
        order_id: order.order_id,
        store: order.store.unwrap_or_default(),
        user_id: order.user_id.unwrap_or_default(),
        visitor_id: order.visitor_id.unwrap_or_default(),
        time_ms: order.timestamp.map(|time| time.0),
        changed_ms: order.updated_at.map(|time| time.0),
        status: encode_status(order.status),
        currency: order.currency.unwrap_or_default(),
        lines: order.lines.into_iter().map(encode_line).collect(),
        refunds: order.refunds.into_iter().map(encode_refund).collect(),
        extent: extent_name(if order.partial { Extent::Partial } else { Extent::Whole }),
        ..v1::Order::default()
    }
}

fn encode_line(line: OrderLine) -> v1::OrderLine {
    v1::OrderLine {
        line_id: line.line_id.unwrap_or_default(),
        item_id: line.item_id,
        quantity: line.quantity,
        paid: line.paid,
        status: encode_status(line.status),
        is_unchosen: line.is_unchosen,
        recommendation_id: line.recommendation_id.unwrap_or_default(),
        position: line.position,
        context: line.context,
        ..v1::OrderLine::default()
    }
}

fn encode_refund(refund: OrderRefund) -> v1::OrderRefund {
    v1::OrderRefund {
        refund_id: refund.refund_id,
        item_id: refund.item_id.unwrap_or_default(),
        amount: refund.amount,
        time_ms: refund.timestamp.map(|time| time.0),
        ..v1::OrderRefund::default()
    }
}

fn encode_status(status: Option<OrderStatus>) -> String {
    status_name(match status {
        None | Some(OrderStatus::Sale) => order::OrderStatus::Sale,
        Some(OrderStatus::Cancelled) => order::OrderStatus::Cancelled,
        Some(OrderStatus::Returned) => order::OrderStatus::Returned,
        Some(OrderStatus::Removed) => order::OrderStatus::Removed,
    })
}
