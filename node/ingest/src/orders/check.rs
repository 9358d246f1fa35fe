//! Adds up the orders of a source, and collects what must be asked before they are stored.

use super::amounts::round;
use super::assembler::ReadOrder;
use crate::messages::{format_count, pluralize};
use docent_api::uploads::{OrderQuestion, OrderQuestionKind, OrderSummary};
use docent_proto::v1;
use docent_types::order::OrderTime;
use docent_types::schema::orders::{MAX_ORDER_ANSWERS, OrderSettings, StatusMeaning, answer_key};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A source with more statuses and currencies than this has some other column in their place.
const MAX_SUMS: usize = 2 * MAX_ORDER_ANSWERS;

/// The sums and the questions of the orders so far.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OrderCheck {
    summary: OrderSummary,
    /// For each unknown status, the stored orders that have it, and how many of those are legacy sales.
    stored_counts: BTreeMap<String, (u64, u64)>,
    /// Whether some order has a time of day without a zone.
    pub has_local_times: bool,
    pub order_count: u64,
    pub stored_count: u64,
    unnumbered_count: u64,
    /// The time of the newest order, in milliseconds since 1970.
    pub newest_ms: i64,
}

impl ReadOrder {
    /// Returns the statuses of this order that have no meaning.
    pub fn unknown_statuses(&self) -> impl Iterator<Item = &str> {
        self.sums.iter().filter(|sum| sum.meaning.is_none()).map(|sum| sum.status.as_str())
    }

    /// Returns true if the order must wait for an answer that is not among `answers`.
    pub fn is_doubtful(&self, answers: &OrderSettings) -> bool {
        self.question.is_some() || self.unknown_statuses().any(|status| !answers.statuses.contains_key(status))
    }
}

impl OrderCheck {
    pub fn add(&mut self, read: &ReadOrder) {
        self.order_count += 1;
        self.unnumbered_count += u64::from(read.order.number.is_none());
        self.newest_ms = self.newest_ms.max(read.order.time.timestamp_ms());
        self.has_local_times |= matches!(read.order.time, OrderTime::Local { .. });
        let OrderSummary { sums, questions, .. } = &mut self.summary;
        for sum in &read.sums {
            let key = (&sum.status, sum.meaning, &sum.currency);
            if let Some(total) = sums.iter_mut().find(|total| (&total.status, total.meaning, &total.currency) == key) {
                total.orders += sum.orders;
                total.revenue += sum.revenue;
            } else if sums.len() < MAX_SUMS || (sum.meaning.is_none() && sums.len() < 2 * MAX_SUMS) {
                sums.push(sum.clone());
            }
        }
        if let Some(question) = &read.question
            && questions.iter().all(|asked| asked.subject != question.subject)
        {
            questions.push(question.clone());
        }
    }

    /// Notes what a dry run has said about an order.
    pub fn add_stored_state(&mut self, read: &ReadOrder, result: &v1::OrderResult) {
        let is_stored = matches!(result.outcome.as_str(), "changed" | "unchanged") || result.is_moved;
        self.stored_count += u64::from(is_stored);
        self.summary.changed_orders += u64::from(result.outcome == "changed" || result.is_moved);
        self.summary.moved_orders += u64::from(result.is_moved);
        for status in read.unknown_statuses().filter(|_| is_stored) {
            if self.stored_counts.len() < MAX_SUMS || self.stored_counts.contains_key(status) {
                let (stored_count, legacy_count) = self.stored_counts.entry(status.to_owned()).or_default();
                *stored_count += 1;
                *legacy_count += u64::from(result.was_legacy_sale);
            }
        }
    }

    /// Returns true if the orders would not be recognized had they been stored for other users, and none was.
    pub fn may_repeat_under_other_users(&self) -> bool {
        self.unnumbered_count > 0 && self.stored_count == 0
    }

    /// Returns the answers that the collection has given by storing orders before it was upgraded.
    pub fn implied_answers(&self) -> OrderSettings {
        let answered = self.stored_counts.iter().filter(|(_, (stored, legacy))| *legacy > 0 && 2 * legacy >= *stored);
        let statuses = answered.map(|(status, _)| (status.clone(), StatusMeaning::Sale)).collect();
        OrderSettings { statuses, ..OrderSettings::default() }
    }

    /// Returns the sums and the questions. `needs_zone` says that clicks wait for credit, and no zone is known.
    pub fn summarize(&self, is_complete: bool, needs_zone: bool) -> OrderSummary {
        let mut summary = OrderSummary { is_complete, ..self.summary.clone() };
        let implied = self.implied_answers();
        let mut unknown: BTreeMap<String, (String, u64)> = BTreeMap::new();
        for sum in &mut summary.sums {
            sum.revenue = round(sum.revenue) + 0.0;
            sum.meaning = sum.meaning.or(implied.statuses.get(&sum.status).copied());
            if sum.meaning.is_none() {
                unknown.entry(answer_key(&sum.status)).or_insert((sum.status.clone(), 0)).1 += sum.orders;
            }
        }
        summary.sums.sort_by_key(|sum| (sum.meaning, std::cmp::Reverse(sum.orders)));
        let meanings = [StatusMeaning::Sale, StatusMeaning::Unpaid, StatusMeaning::Cancelled, StatusMeaning::Returned];
        for (status, count) in unknown.into_values().take(MAX_ORDER_ANSWERS) {
            summary.questions.push(OrderQuestion {
                kind: OrderQuestionKind::Status,
                message: format!("the status {status:?} of {} may or may not be a sale", pluralize(count, "order")),
                subject: status,
                choices: meanings.map(|meaning| meaning.to_string()).into(),
            });
        }
        if needs_zone && self.has_local_times {
            summary.questions.push(OrderQuestion {
                kind: OrderQuestionKind::TimeZone,
                subject: String::new(),
                message: "the times have no zone, without which orders cannot be credited to the clicks before them"
                    .to_owned(),
                choices: Vec::new(),
            });
        }
        summary
    }

    /// Says what the import will do to stored orders, and which answers they imply.
    pub fn notes(&self) -> Vec<String> {
        let OrderSummary { changed_orders, moved_orders, .. } = self.summary;
        let mut notes = Vec::new();
        if changed_orders > 0 {
            notes.push(format!("the import will change {}", pluralize(changed_orders, "stored order")));
        }
        if moved_orders > 0 {
            notes.push(format!(
                "{} of them will move to another customer; if an earlier import had the wrong column of user_id, undo \
                 that first",
                format_count(moved_orders)
            ));
        }
        for status in self.implied_answers().statuses.keys() {
            notes.push(format!("the status {status:?} is a sale, because its orders are stored as sales already"));
        }
        notes
    }
}
