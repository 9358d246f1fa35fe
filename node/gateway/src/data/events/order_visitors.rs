//! Merges the visitor who has placed an order into its customer, so that the visitor's clicks get the credit.
//!
//! A merge cannot be undone, and orders are read again and again. It is therefore made only where nothing speaks
//! against it, and an order that changes nothing costs reads but no write.

use super::{EventIngester, EventInput, EventResult, IngestOutcome, failed_result};
use crate::data::merge::ClusterUserShards;
use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use crate::data::users::UserAccess;
use crate::data::warnings::EventWarning;
use crate::routing::concurrent::join_all;
use docent_runtime::Deadline;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::legacy::reserved_keys::{ORDERED_MS_KEY, REMOVED_KEY, UNDATED_KEY, VISITOR_KEY};
use docent_types::{DAY_MS, Error, ErrorKind, Result};
use std::collections::BTreeMap;

/// An older order does not say who uses its browser now.
const MAX_ORDER_AGE_MS: i64 = 30 * DAY_MS;

/// An order line that names both a visitor and a customer, by their plain ids.
pub(super) struct VisitorOrderLine {
    batch_index: usize,
    visitor: String,
    customer: String,
    ordered_ms: i64,
}

/// Returns the recent lines of a batch that name a visitor.
pub(super) fn find_in(inputs: &[EventInput], now_ms: i64) -> Vec<VisitorOrderLine> {
    let mut lines = Vec::new();
    for (batch_index, input) in inputs.iter().enumerate() {
        let context = &input.context;
        let Some(visitor) = context.get(VISITOR_KEY) else { continue };
        let stated_ms = context.get(ORDERED_MS_KEY).and_then(|time| time.parse::<i64>().ok());
        let ordered_ms = stated_ms.or(input.timestamp_ms).unwrap_or(now_ms);
        let is_recent = !context.contains_key(UNDATED_KEY) && now_ms.saturating_sub(ordered_ms) <= MAX_ORDER_AGE_MS;
        if is_recent && !context.contains_key(REMOVED_KEY) && !input.user_id.starts_with(VISITOR_ID_PREFIX) {
            let visitor = format!("{VISITOR_ID_PREFIX}{visitor}");
            lines.push(VisitorOrderLine { batch_index, visitor, customer: input.user_id.clone(), ordered_ms });
        }
    }
    lines
}

impl EventIngester<'_> {
    /// Merges the visitors of those lines that are stored, and returns a warning if some may not be merged. If a merge
    /// is interrupted, the outcome of its lines becomes unknown, so that the client sends them again.
    pub(super) async fn merge_order_visitors(
        self,
        lines: Vec<VisitorOrderLine>,
        results: &mut [EventResult],
        deadline: Deadline,
    ) -> Option<EventWarning> {
        let mut lines_by_visitor: BTreeMap<String, Vec<VisitorOrderLine>> = BTreeMap::new();
        for line in lines {
            if matches!(results[line.batch_index].outcome, IngestOutcome::Accepted | IngestOutcome::Duplicate) {
                lines_by_visitor.entry(line.visitor.clone()).or_default().push(line);
            }
        }
        let groups = Vec::from_iter(lines_by_visitor.into_values());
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
                let message = format!("the line is stored, but its visitor is not merged yet; send it again: {error}");
                for line in group {
                    results[line.batch_index] =
                        failed_result(line.batch_index, Error::new(ErrorKind::Unknown, message.clone()));
                }
            }
        }
        (refused_count > 0).then(|| EventWarning {
            event_type: "purchase".to_owned(),
            event_count: refused_count,
            message: "the order's visitor_id is not merged into its customer, usually because several customers share \
                      that browser; its clicks get no credit for the order"
                .to_owned(),
        })
    }

    /// Merges the visitor whom all of `lines` name. Fails with `Conflict` if another customer has used that browser.
    async fn merge_order_visitor(self, lines: &[VisitorOrderLine], deadline: Deadline) -> Result<()> {
        let Some(latest) = lines.iter().max_by_key(|line| line.ordered_ms) else { return Ok(()) };
        if lines.iter().any(|line| line.customer != latest.customer) {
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
        let customer = UserAccess::new(self.gateway).read_user(&customer_id, deadline).await?;
        if customer.is_some_and(|customer| customer.consent.collect) {
            protocol::merge(&ClusterUserShards::new(self.gateway, deadline), &visitor_id, &customer_id).await?;
        }
        Ok(())
    }
}

fn shared_browser_error() -> Error {
    Error::new(ErrorKind::Conflict, "several customers have ordered as this visitor")
}
