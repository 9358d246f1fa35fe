//! Decides whether a `checkout` is a sale.
//!
//! Some shops report their sales under that name. Others send it when the checkout opens, and a purchase for those who
//! finish it. One user's events cannot tell which, so gateways report what arrives, and the schema keeps the decision.

use crate::schema::Schema;
use crate::schema::defaults::PURCHASE_TYPES;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The event type whose meaning depends on the shop.
pub const CHECKOUT_TYPE: &str = "checkout";
/// The most imports whose reports are kept apart. Those of older ones outlast their undo.
const MAX_REPORTING_IMPORTS: usize = 100;
/// The number under which the reports of no import are kept.
const NO_IMPORT: u32 = 0;

/// The most trusted sender of some events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventSender {
    #[default]
    Nobody,
    Browser,
    Backend,
}

/// Who has sent checkouts, and who has sent other purchases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaleReport {
    pub checkouts: EventSender,
    pub purchases: EventSender,
}

impl SaleReport {
    /// Notes an event, if it is a checkout or a purchase.
    pub fn add_event(&mut self, event_type: &str, sender: EventSender, schema: &Schema) {
        if event_type == CHECKOUT_TYPE {
            self.checkouts = self.checkouts.max(sender);
        } else if schema.is_purchase(event_type) {
            self.purchases = self.purchases.max(sender);
        }
    }

    fn union(self, other: SaleReport) -> SaleReport {
        SaleReport { checkouts: self.checkouts.max(other.checkouts), purchases: self.purchases.max(other.purchases) }
    }
}

/// What a collection has received, by import, so that undoing a wrong file also undoes what it has decided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaleReports {
    by_import: BTreeMap<u32, SaleReport>,
}

impl SaleReports {
    /// Returns true if adding the report could make no difference.
    pub fn includes(&self, import: Option<u32>, report: SaleReport) -> bool {
        let known = self.of(NO_IMPORT).union(self.of(import.unwrap_or(NO_IMPORT)));
        known.union(report) == known
    }

    pub fn add(&mut self, import: Option<u32>, report: SaleReport) {
        let import = import.unwrap_or(NO_IMPORT);
        self.by_import.insert(import, self.of(import).union(report));
        if self.by_import.len() > MAX_REPORTING_IMPORTS
            && let Some(oldest) = self.by_import.keys().copied().find(|import| *import != NO_IMPORT)
            && let Some(report) = self.by_import.remove(&oldest)
        {
            self.add(None, report);
        }
    }

    pub fn remove_import(&mut self, import: u32) {
        self.by_import.remove(&import);
    }

    /// Returns true if there are both checkouts and purchases. A page's claim does not displace a backend's checkouts.
    pub fn has_opened_checkouts(&self) -> bool {
        let all = self.by_import.values().copied().fold(SaleReport::default(), SaleReport::union);
        all.checkouts > EventSender::Nobody && all.purchases >= all.checkouts
    }

    fn of(&self, import: u32) -> SaleReport {
        self.by_import.get(&import).copied().unwrap_or_default()
    }
}

impl Schema {
    /// Returns true for `checkout` in a shop that sends it before the sale.
    pub fn is_opened_checkout(&self, event_type: &str) -> bool {
        self.checkout_is_sale == Some(false) && event_type == CHECKOUT_TYPE
    }

    /// Returns true if a list of purchase types has this one. Whoever has chosen the list means all of it, but the
    /// default list has no opened checkouts.
    pub fn is_purchase_among(&self, purchase_types: &[String], event_type: &str) -> bool {
        let is_left_out = self.is_opened_checkout(event_type) && purchase_types == PURCHASE_TYPES;
        !is_left_out && purchase_types.iter().any(|name| name == event_type)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(event_type: &str, sender: EventSender) -> SaleReport {
        let mut report = SaleReport::default();
        report.add_event(event_type, sender, &Schema::default());
        report
    }

    #[test]
    fn checkouts_are_sales_until_an_equally_trusted_sender_reports_purchases() {
        let mut reports = SaleReports::default();
        reports.add(None, report("checkout", EventSender::Backend));
        reports.add(None, report("purchase", EventSender::Browser));
        assert!(reports.includes(Some(3), report("view", EventSender::Backend)) && !reports.has_opened_checkouts());
        reports.add(Some(3), report("order", EventSender::Backend));
        assert!(reports.has_opened_checkouts());
        reports.remove_import(3);
        assert!(!reports.has_opened_checkouts());
    }
}
