//! Merges the visitor who has placed an order into its customer, so that the visitor's clicks get the credit.
//!
//! A merge cannot be undone, and orders are read again and again. It is therefore made only where nothing speaks
//! against it, and an order that changes nothing costs reads but no write.

use super::EventIngester;
use super::guest_orders::stated_number;
use super::orders::failed_result;
use crate::data::merge::ClusterUserShards;
use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use crate::data::users::UserAccess;
use crate::routing::concurrent::join_all;
use docent_proto::convert::order::{UNKNOWN_TIME, parse_status};
use docent_proto::v1;
use docent_runtime::Deadline;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::order::OrderStatus;
use docent_types::{DAY_MS, Error, ErrorKind, Result, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An older order does not say who uses its browser now.
const MAX_ORDER_AGE_MS: i64 = 30 * DAY_MS;

/// An order that names both a visitor and a customer, by their plain ids.
pub(super) struct VisitorOrder {
    batch_index: usize,
    visitor: String,
    customer: String,
    number: String,
    ordered_ms: i64,
}

impl VisitorOrder {
    /// Returns `None` unless a customer's order is recent and names a visitor.
    pub(super) fn from_recent(batch_index: usize, order: &v1::Order, now_ms: i64) -> Option<VisitorOrder> {
        let ordered_ms = order.time_ms.filter(|_| !order.visitor_id.is_empty() && order.time_kind != UNKNOWN_TIME)?;
        let is_removed = parse_status(&order.status, OrderStatus::Sale) == Ok(OrderStatus::Removed);
        let is_recent = now_ms.saturating_sub(ordered_ms) <= MAX_ORDER_AGE_MS;
        (is_recent && !is_removed && !order.user_id.starts_with(VISITOR_ID_PREFIX)).then(|| VisitorOrder {
            batch_index,
            visitor: format!("{VISITOR_ID_PREFIX}{}", order.visitor_id),
            customer: order.user_id.clone(),
            number: order.order_id.clone(),
            ordered_ms,
        })
    }
}

impl EventIngester<'_> {
    /// Merges the visitors of those orders that are stored, and returns a warning if some may not be merged. If a merge
    /// is interrupted, the outcome of its orders becomes unknown, so that the client sends them again.
    pub(super) async fn merge_order_visitors(
        self,
        orders: Vec<VisitorOrder>,
        results: &mut [v1::OrderResult],
        deadline: Deadline,
    ) -> Option<v1::EventWarning> {
        let mut orders_by_visitor: BTreeMap<String, Vec<VisitorOrder>> = BTreeMap::new();
        for order in orders {
            if results[order.batch_index].accepted_lines + results[order.batch_index].duplicate_lines > 0 {
                orders_by_visitor.entry(order.visitor.clone()).or_default().push(order);
            }
        }
        let groups = Vec::from_iter(orders_by_visitor.into_values());
        let mut refused_count = 0;
        for concurrent_groups in groups.chunks(CONCURRENT_OPERATIONS) {
            let mut calls = Vec::new();
            for group in concurrent_groups {
                calls.push(self.merge_order_visitor(group, deadline));
            }
            let outcomes = join_all(calls).await;
            for (group, outcome) in concurrent_groups.iter().zip(outcomes) {
                let Err(error) = outcome else { continue };
                if matches!(error.kind, ErrorKind::Conflict | ErrorKind::Invalid) {
                    refused_count += group.len() as u64;
                    continue;
                }
                let message = format!("the order is stored, but its visitor is not merged yet; send it again: {error}");
                for order in group {
                    results[order.batch_index] =
                        failed_result(order.batch_index, Error::new(ErrorKind::Unknown, message.clone()));
                }
            }
        }
        (refused_count > 0).then(|| v1::EventWarning {
            r#type: "purchase".to_owned(),
            events: refused_count,
            message: "the order's visitor_id is not merged into its customer, usually because several people share \
                      that browser; its clicks get no credit for the order"
                .to_owned(),
        })
    }

    /// Merges the visitor whom all of `orders` name. Fails with `Conflict` if another customer or a guest has ordered
    /// in that browser.
    async fn merge_order_visitor(self, orders: &[VisitorOrder], deadline: Deadline) -> Result<()> {
        let Some(latest) = orders.iter().max_by_key(|order| order.ordered_ms) else { return Ok(()) };
        if orders.iter().any(|order| order.customer != latest.customer) {
            return Err(shared_browser_error());
        }
        let visitor_id = self.gateway.id_translator().identify_user(&latest.visitor)?;
        let customer_id = self.gateway.id_translator().identify_user(&latest.customer)?;

        // An invented or erased visitor has nothing to merge, and must not get a record or use up the aliases.
        let Some(visitor) = UserAccess::new(self.gateway).read_user(&visitor_id, deadline).await? else {
            return Ok(());
        };
        if let Some(account_id) = &visitor.merged_into {
            return if *account_id == customer_id { Ok(()) } else { Err(shared_browser_error()) };
        }
        if visitor.last_erased_ms >= Some(latest.ordered_ms) {
            return Ok(());
        }
        let mut own_numbers = BTreeSet::new();
        for order in orders {
            own_numbers.extend(self.gateway.id_translator().pseudonymize_session_id(&order.number).ok());
        }
        let check_orders = || self.check_only_orders(&visitor_id, &own_numbers, deadline);
        check_orders().await?;
        let customer = UserAccess::new(self.gateway).read_user(&customer_id, deadline).await?;
        if customer.is_some_and(|customer| customer.consent.collect) {
            let shards = ClusterUserShards::new(self.gateway, deadline);
            protocol::merge_if(&shards, &visitor_id, &customer_id, check_orders()).await?;
        }
        Ok(())
    }

    /// Fails with `Conflict` if the visitor has an order whose number is not among these pseudonyms.
    async fn check_only_orders(self, visitor: &UserId, numbers: &BTreeSet<Arc<str>>, deadline: Deadline) -> Result<()> {
        let events = self.read_all_events(visitor, deadline).await?;
        let has_other_order = events.iter().filter_map(stated_number).any(|number| !numbers.contains(number));
        if has_other_order { Err(shared_browser_error()) } else { Ok(()) }
    }
}

fn shared_browser_error() -> Error {
    Error::new(ErrorKind::Conflict, "several people have ordered as this visitor")
}
