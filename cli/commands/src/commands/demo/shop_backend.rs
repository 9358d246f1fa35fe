//! What the invented shop's own server does with Docent: it defines the rows of its pages, and reports orders.

use super::catalog::Product;
use super::shop::product_id;
use crate::error::{CliError, Result};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::api_key::REASON_ATTRIBUTE;

const ROW_LENGTH: u32 = 6;

/// A row of the shop's pages.
#[derive(Clone, Copy)]
pub(super) struct ShopRow {
    pub scenario: &'static str,
    pub heading: &'static str,
    list: &'static str,
}

impl ShopRow {
    /// Returns true if the row depends on the visitor's history. In other rows, reasons would only repeat the heading.
    pub(super) fn is_personal(self) -> bool {
        self.list == FOR_YOU.list
    }
}

const FOR_YOU: ShopRow = ShopRow { scenario: "for-you", heading: "For you", list: "recommendations" };
pub(super) const HOME_ROWS: &[ShopRow] =
    &[FOR_YOU, ShopRow { scenario: "best-sellers", heading: "Best sellers", list: "popular" }];
const BOUGHT_TOGETHER: ShopRow =
    ShopRow { scenario: "bought-together", heading: "Goes well with this", list: "bought_together" };
pub(super) const PRODUCT_ROWS: &[ShopRow] =
    &[BOUGHT_TOGETHER, ShopRow { scenario: "similar", heading: "Similar products", list: "similar" }, FOR_YOU];
pub(super) const BASKET_ROWS: &[ShopRow] = &[BOUGHT_TOGETHER];

/// Creates the scenarios of the rows, and returns a new publishable key for the pages at `origins`.
pub(super) async fn set_up_rows(cluster: &ClusterClient, origins: Vec<String>) -> Result<String> {
    let mut change = v1::ChangeScenariosRequest::default();
    for row in HOME_ROWS.iter().chain(PRODUCT_ROWS) {
        let mut scenario = v1::Scenario { list: row.list.to_owned(), n: Some(ROW_LENGTH), ..Default::default() };
        if row.is_personal() {
            scenario.fallback = "popular".to_owned();
        }
        change.set.insert(row.scenario.to_owned(), scenario);
    }
    cluster.call_with_retries(GrpcClient::change_scenarios, &change).await?;

    let request = v1::CreateKeyRequest {
        name: "demo-shop".to_owned(),
        kind: "publishable".to_owned(),
        origins,
        attributes: ["image", "price", REASON_ATTRIBUTE].map(str::to_owned).into(),
        ..Default::default()
    };
    Ok(cluster.call_at_most_once(GrpcClient::create_key, request).await?.secret)
}

/// Reports an order. It names no list, because Docent finds the clicks that led to it. With an empty `user_id`, it
/// is that of a guest who is known only by the order.
pub(super) async fn report_order(cluster: &ClusterClient, user_id: &str, products: &[Product]) -> Result<()> {
    let order_id = SystemClock::default().now_ms().to_string();
    let mut events = Vec::new();
    for product in products {
        events.push(v1::Event {
            user_id: user_id.to_owned(),
            session_id: order_id.clone(),
            item_id: product_id(product.title),
            r#type: "purchase".to_owned(),
            value: Some(product.price()),
            context: [("order_id".to_owned(), order_id.clone())].into(),
            ..Default::default()
        });
    }
    send_events(cluster, events).await
}

/// Sends events, if there are any, and fails if one of them does. They have no ids, so they are not sent twice.
pub(super) async fn send_events(cluster: &ClusterClient, events: Vec<v1::Event>) -> Result<()> {
    if events.is_empty() {
        return Ok(());
    }
    let request = v1::IngestEventsRequest { events, ..Default::default() };
    let response = cluster.call_at_most_once(GrpcClient::ingest_events, request).await?;
    match response.results.into_iter().find_map(|result| result.error) {
        Some(error) => Err(CliError::failed(format!("an event failed: {}", error.message))),
        None => Ok(()),
    }
}
