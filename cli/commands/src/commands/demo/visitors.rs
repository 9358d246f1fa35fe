//! Invented visitors, who browse the shop's rows while the demo runs, so that the console has results to show.

use super::QUERY_DEADLINE_MS;
use super::catalog::{Product, products};
use super::shop::{find_product, product_id};
use super::shop_backend::{HOME_ROWS, PRODUCT_ROWS, ShopRow, report_order, send_events};
use crate::commands::recommend::request_recommendations;
use crate::error::Result;
use crate::generate::rng::{RandomStream, StreamPurpose};
use crate::output;
use docent_client::ClusterClient;
use docent_proto::v1;
use std::time::Duration;

/// The first visitors come without a pause, so that the results are not empty when the user opens them.
const FIRST_VISITOR_COUNT: u64 = 50;
const SEED: u64 = 2;
const VISIT_INTERVAL: Duration = Duration::from_secs(3);
/// The chances of a click on a shown product of the visitor's hobby, and on any other.
const HOBBY_CLICK_PERCENT: u64 = 8;
const OTHER_CLICK_PERCENT: u64 = 1;
/// The chance that a visitor buys a product that they came for or clicked.
const PURCHASE_PERCENT: u64 = 25;

/// Sends one visitor after another, until the future is dropped. An outage is reported once.
pub(super) async fn simulate(cluster: &ClusterClient) {
    let mut is_failing = false;
    for number in 1..=u64::MAX {
        let result = InventedVisitor::new(number).visit(cluster).await;
        if !is_failing && let Err(failure) = &result {
            output::print_note(format!("an invented visitor could not shop: {}", failure.error.message));
        }
        is_failing = result.is_err();
        if is_failing || number >= FIRST_VISITOR_COUNT {
            tokio::time::sleep(VISIT_INTERVAL).await;
        }
    }
}

struct InventedVisitor {
    user_id: String,
    /// The product that the visitor came for. Its department is their hobby.
    wanted: Product,
    random: RandomStream,
}

impl InventedVisitor {
    fn new(number: u64) -> InventedVisitor {
        let mut random = RandomStream::new(SEED, StreamPurpose::Events, number);
        let wanted = *random.choose(&products());
        InventedVisitor { user_id: format!("visitor-{number}"), wanted, random }
    }

    /// Opens the wanted product's page and the home page, and perhaps orders. The wanted product needs no row, so the
    /// rows earn only a part of the shop's revenue.
    async fn visit(mut self, cluster: &ClusterClient) -> Result<()> {
        let wanted_id = product_id(self.wanted.title);
        send_events(cluster, vec![self.event("view", &wanted_id)]).await?;
        let mut cart = vec![self.wanted];
        for row in PRODUCT_ROWS {
            cart.extend(self.browse_row(cluster, row, &wanted_id).await?);
        }
        for row in HOME_ROWS {
            cart.extend(self.browse_row(cluster, row, "").await?);
        }
        cart.retain(|_| self.random.next_bool_percent(PURCHASE_PERCENT));
        report_order(cluster, &self.user_id, &cart).await
    }

    /// Looks at a row, and returns the clicked products. `page_item_id` is empty on the home page.
    async fn browse_row(&mut self, cluster: &ClusterClient, row: &ShopRow, page_item_id: &str) -> Result<Vec<Product>> {
        let request = v1::RecommendRequest {
            scenario: row.scenario.to_owned(),
            user_id: self.user_id.clone(),
            item_id: page_item_id.to_owned(),
            deadline_ms: QUERY_DEADLINE_MS,
            ..Default::default()
        };
        let list = request_recommendations(cluster, request).await?;
        let mut events = Vec::new();
        let mut clicked = Vec::new();
        for (position, item) in (1..).zip(&list.items) {
            let impression = v1::Event {
                recommendation_id: list.recommendation_id.clone(),
                position: Some(position),
                ..self.event("impression", &item.id)
            };
            events.push(impression.clone());
            let Some(product) = find_product(&item.id) else { continue };
            let is_of_hobby = product.department.name == self.wanted.department.name;
            if self.random.next_bool_percent(if is_of_hobby { HOBBY_CLICK_PERCENT } else { OTHER_CLICK_PERCENT }) {
                events.push(v1::Event { r#type: "click".to_owned(), ..impression });
                clicked.push(product);
            }
        }
        send_events(cluster, events).await?;
        Ok(clicked)
    }

    fn event(&self, event_type: &str, item_id: &str) -> v1::Event {
        v1::Event {
            user_id: self.user_id.clone(),
            item_id: item_id.to_owned(),
            r#type: event_type.to_owned(),
            ..Default::default()
        }
    }
}
