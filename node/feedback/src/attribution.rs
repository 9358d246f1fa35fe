//! Turns one user's events into their clicks, purchases and revenue, for experiments and for the results.
//!
//! The result depends only on the set of events, so it is the same in whichever order they arrived.

use crate::orders::OrderReference;
use docent_types::ItemId;
use docent_types::experiment::results::PerMetric;
use std::collections::{BTreeMap, BTreeSet};

/// A refund that leaves less than this part of a price is a full one. Values are stored as `f32`, so they are rounded.
const FULL_REFUND_TOLERANCE: f64 = 1e-6;
/// The number of a product's purchases before a refund, and after it, to which the refund can apply.
const MAX_SEARCHED_PURCHASES: usize = 1_000;

/// The role of an event. Events with the same time take effect in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EventRole {
    Click,
    Purchase,
    Refund,
}

/// An event that may matter to an experiment.
#[derive(Clone, Debug)]
pub(crate) struct AttributableEvent {
    pub(crate) timestamp_ms: i64,
    pub(crate) role: EventRole,
    pub(crate) item_id: ItemId,
    /// The event's item or, if that is a variant, its product. People often click on one size and buy another.
    pub(crate) product_id: ItemId,
    /// The recommendation id, if it is that of one of the experiment's lists.
    pub(crate) recommendation_id: Option<String>,
    pub(crate) value: Option<f32>,
    pub(crate) order: OrderReference,
}

impl AttributableEvent {
    /// Returns true if this refund names the order of `purchase` and may be deducted from it.
    fn may_refund(&self, purchase: &AttributableEvent) -> bool {
        // A cancelled line has replaced its own purchase, so those that were ordered with it are other lines.
        let is_other_line = self.order.ordered_ms.is_some_and(|ordered_ms| purchase.timestamp_ms >= ordered_ms);
        purchase.order.is_same_order(&self.order) && !is_other_line
    }

    /// Returns the amount of a refund, which shops write with either sign.
    fn refunded_amount(&self) -> Option<f64> {
        self.value.map(|value| f64::from(value.abs()))
    }
}

/// A purchase, and how much of it was refunded.
pub(crate) struct PurchaseBalance<'a> {
    pub(crate) event: &'a AttributableEvent,
    price: f64,
    refunded: f64,
    /// The click to which the purchase is credited.
    pub(crate) click: Option<&'a AttributableEvent>,
    /// False once it is refunded in full.
    is_open: bool,
}

impl PurchaseBalance<'_> {
    pub(crate) fn net_revenue(&self) -> f64 {
        self.price - self.refunded
    }

    /// Refunds `amount`, or else the whole price. Returns the part of the amount that exceeds the balance.
    fn refund(&mut self, amount: Option<f64>) -> f64 {
        let balance = self.net_revenue();
        let amount = amount.unwrap_or(balance);
        self.refunded += amount.min(balance);
        self.is_open = self.refunded < self.price * (1.0 - FULL_REFUND_TOLERANCE);
        (amount - balance).max(0.0)
    }
}

/// What one user's events amount to.
pub(crate) struct UserAttribution<'a> {
    /// The first event on each product of each list.
    pub(crate) clicks: Vec<&'a AttributableEvent>,
    /// The purchases that are not refunded in full, whether or not they are credited.
    pub(crate) purchases: Vec<PurchaseBalance<'a>>,
}

/// Matches a user's purchases with their clicks and refunds.
///
/// - Each item of a list counts as at most one click. A purchase that names a list is its own click, if there was none.
/// - A purchase is credited if the latest click on its product is at most `window_ms` old.
/// - A refund applies to the purchase of its product in the order that it names, or else to the latest earlier one
///   that is not known to be of another order, whether or not that was credited. Without a value, it refunds all of it.
///   A purchase with a negative value is a refund.
pub(crate) fn attribute(events: &mut [AttributableEvent], window_ms: i64) -> UserAttribution<'_> {
    events.sort_by_key(|event| (event.timestamp_ms, event.role));

    let mut clicked_items = BTreeSet::new();
    let mut clicks = Vec::new();
    let mut latest_clicks: BTreeMap<&ItemId, &AttributableEvent> = BTreeMap::new();
    let mut purchases: BTreeMap<&ItemId, Vec<PurchaseBalance<'_>>> = BTreeMap::new();
    let mut refunds: BTreeMap<&ItemId, Vec<&AttributableEvent>> = BTreeMap::new();
    for event in &*events {
        let product_id = &event.product_id;
        let is_negative_purchase = event.role == EventRole::Purchase && event.value.is_some_and(|value| value < 0.0);
        if event.role == EventRole::Refund || is_negative_purchase {
            refunds.entry(product_id).or_default().push(event);
            continue;
        }
        if let Some(recommendation_id) = &event.recommendation_id {
            let is_first = clicked_items.insert((recommendation_id, product_id));
            if is_first {
                clicks.push(event);
            }
            if is_first || event.role == EventRole::Click {
                latest_clicks.insert(product_id, event);
            }
        }
        if event.role == EventRole::Purchase {
            let latest_click = latest_clicks.get(product_id).copied();
            let click = latest_click.filter(|click| event.timestamp_ms - click.timestamp_ms <= window_ms);
            let price = f64::from(event.value.unwrap_or(0.0));
            let purchase = PurchaseBalance { event, price, refunded: 0.0, click, is_open: true };
            purchases.entry(product_id).or_default().push(purchase);
        }
    }
    for (product_id, refunds) in refunds {
        apply_refunds(purchases.entry(product_id).or_default().as_mut_slice(), &refunds);
    }
    let purchases = purchases.into_values().flatten().filter(|purchase| purchase.is_open).collect();
    UserAttribution { clicks, purchases }
}

/// Returns a user's totals in an experiment.
pub(crate) fn user_totals(mut events: Vec<AttributableEvent>, window_ms: i64) -> PerMetric<f64> {
    let UserAttribution { clicks, purchases } = attribute(&mut events, window_ms);
    let mut totals = PerMetric { clicks: clicks.len() as f64, ..PerMetric::default() };
    for purchase in purchases.iter().filter(|purchase| purchase.click.is_some()) {
        totals.purchases += 1.0;
        totals.revenue += purchase.net_revenue();
    }
    totals
}

/// Applies refunds, which are sorted by time, to the purchases of their product.
fn apply_refunds(purchases: &mut [PurchaseBalance<'_>], refunds: &[&AttributableEvent]) {
    // Refunds that name their order come first, so that a guess does not take their purchase.
    let mut unmatched = Vec::new();
    for &refund in refunds {
        let nearby = nearby_purchases(purchases, refund);
        let of_order = nearby.iter_mut().filter(|purchase| refund.may_refund(purchase.event));
        // An order may have several variants of a product. If the refund names none of them, prices tell them apart.
        let best = of_order.max_by_key(|purchase| {
            let has_same_item = purchase.event.item_id == refund.item_id;
            let has_same_price = purchase.event.value == refund.value.map(f32::abs);
            (has_same_item, purchase.is_open, purchase.event.timestamp_ms <= refund.timestamp_ms, has_same_price)
        });
        let Some(best) = best else {
            if refund.order.ordered_ms.is_none() {
                unmatched.push(refund);
            }
            continue;
        };
        // One refund may cover several lines of the same item.
        let mut excess = best.refund(refund.refunded_amount());
        for purchase in nearby {
            let line = purchase.event;
            if excess > 0.0 && line.item_id == refund.item_id && refund.may_refund(line) {
                excess = purchase.refund(Some(excess));
            }
        }
    }
    for refund in unmatched {
        let eligible = nearby_purchases(purchases, refund).iter_mut().filter(|purchase| {
            let is_other_order = refund.order.is_explicit && !purchase.event.order.is_empty();
            purchase.is_open && purchase.event.timestamp_ms <= refund.timestamp_ms && !is_other_order
        });
        // Of several maxima, this returns the last.
        let latest = eligible.max_by_key(|purchase| purchase.event.item_id == refund.item_id);
        if let Some(purchase) = latest {
            purchase.refund(refund.refunded_amount());
        }
    }
}

/// Returns the purchases that are searched for a refund. The limit keeps one user from causing quadratic work.
fn nearby_purchases<'p, 'e>(
    purchases: &'p mut [PurchaseBalance<'e>],
    refund: &AttributableEvent,
) -> &'p mut [PurchaseBalance<'e>] {
    let earlier_count = purchases.partition_point(|purchase| purchase.event.timestamp_ms <= refund.timestamp_ms);
    let end = purchases.len().min(earlier_count + MAX_SEARCHED_PURCHASES);
    &mut purchases[earlier_count.saturating_sub(MAX_SEARCHED_PURCHASES)..end]
}

#[cfg(test)]
mod tests {
    use super::EventRole::{Click, Purchase, Refund};
    use super::*;

    const WINDOW_MS: i64 = 10;

    /// An event as its time, role, item, list and value.
    type Row = (i64, EventRole, &'static str, Option<&'static str>, Option<f32>);

    /// Returns the clicks, purchases and revenue, after checking that the order of arrival does not matter.
    fn totals(rows: &[Row]) -> [f64; 3] {
        let mut events = Vec::new();
        for &(timestamp_ms, role, item, list, value) in rows {
            let product_id = ItemId::new(item).unwrap();
            let recommendation_id = list.map(str::to_owned);
            events.push(AttributableEvent {
                timestamp_ms,
                role,
                item_id: product_id.clone(),
                product_id,
                recommendation_id,
                value,
                order: OrderReference::default(),
            });
        }
        let totals = user_totals(events.clone(), WINDOW_MS);
        events.reverse();
        assert_eq!(user_totals(events, WINDOW_MS), totals);
        [totals.clicks, totals.purchases, totals.revenue]
    }

    const CLICK: Row = (0, Click, "lamp", Some("r1"), None);
    const PURCHASE: Row = (5, Purchase, "lamp", None, Some(40.0));

    #[test]
    fn an_item_of_a_list_is_clicked_at_most_once() {
        let others = [(1, Click, "lamp", Some("r1"), None), (2, Click, "lamp", Some("r2"), None)];
        assert_eq!(totals(&[CLICK, others[0], others[1]]), [2.0, 0.0, 0.0]);
    }

    #[test]
    fn a_purchase_is_credited_only_within_the_window_after_a_click_on_its_item() {
        let purchase_at = |timestamp_ms| (timestamp_ms, Purchase, "lamp", None, Some(40.0));
        assert_eq!(totals(&[CLICK, purchase_at(0)]), [1.0, 1.0, 40.0]);
        assert_eq!(totals(&[CLICK, purchase_at(10)]), [1.0, 1.0, 40.0]);
        assert_eq!(totals(&[CLICK, purchase_at(11)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, purchase_at(-1)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, (5, Purchase, "desk", None, Some(40.0))]), [1.0, 0.0, 0.0]);
    }

    #[test]
    fn a_purchase_that_names_a_list_needs_no_click_but_cannot_outlast_the_window() {
        let named = (20, Purchase, "lamp", Some("r1"), Some(40.0));
        assert_eq!(totals(&[named]), [1.0, 1.0, 40.0]);
        assert_eq!(totals(&[CLICK, named]), [1.0, 0.0, 0.0]);
    }

    #[test]
    fn a_refund_applies_to_the_order_that_it_names_whatever_its_time() {
        let event = |timestamp_ms, role, session: &str, is_explicit, value| AttributableEvent {
            timestamp_ms,
            role,
            item_id: ItemId::new("lamp").unwrap(),
            product_id: ItemId::new("lamp").unwrap(),
            recommendation_id: Some("r1".to_owned()),
            value,
            order: OrderReference { session_id: Some(session.to_owned()), is_explicit, ..OrderReference::default() },
        };
        let revenue_after = |refund| {
            let first = event(1, Purchase, "first", false, Some(1.0));
            let second = event(2, Purchase, "second", false, Some(2.0));
            user_totals(vec![first, second, refund], WINDOW_MS).revenue
        };
        assert_eq!(revenue_after(event(3, Refund, "first", false, None)), 2.0);
        assert_eq!(revenue_after(event(0, Refund, "first", true, None)), 2.0);
        assert_eq!(revenue_after(event(3, Refund, "another order", true, None)), 3.0);
        assert_eq!(revenue_after(event(3, Refund, "a visit", false, None)), 1.0);

        let mut cancelled_line = event(3, Refund, "second", false, None);
        cancelled_line.order.ordered_ms = Some(2);
        assert_eq!(revenue_after(cancelled_line), 3.0, "a cancelled line should refund no other line");
    }

    #[test]
    fn a_refund_reduces_the_latest_purchase_and_never_goes_below_zero() {
        let refund = |value| (100, Refund, "lamp", None, value);
        assert_eq!(totals(&[CLICK, PURCHASE, refund(None)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, PURCHASE, refund(Some(-15.0))]), [1.0, 1.0, 25.0]);
        assert_eq!(totals(&[CLICK, PURCHASE, refund(Some(90.0)), refund(None)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, PURCHASE, (6, Purchase, "lamp", None, Some(-15.0))]), [1.0, 1.0, 25.0]);
        let uncredited = (50, Purchase, "lamp", None, Some(40.0));
        assert_eq!(totals(&[CLICK, PURCHASE, uncredited, refund(None)]), [1.0, 1.0, 40.0]);
    }

    #[test]
    fn a_refund_takes_the_lines_of_its_own_variant() {
        let event = |role, variant: &str, value| AttributableEvent {
            timestamp_ms: 0,
            role,
            item_id: ItemId::new(variant).unwrap(),
            product_id: ItemId::new("shirt").unwrap(),
            recommendation_id: Some("r1".to_owned()),
            value,
            order: OrderReference { order_id: Some("1".to_owned()), is_explicit: true, ..OrderReference::default() },
        };
        for (amount, revenue) in [(None, 60.0), (Some(15.0), 55.0), (Some(25.0), 50.0)] {
            let events = vec![
                event(Purchase, "small", Some(10.0)),
                event(Purchase, "small", Some(10.0)),
                event(Purchase, "large", Some(50.0)),
                event(Refund, "small", amount),
            ];
            assert_eq!(user_totals(events, WINDOW_MS).revenue, revenue, "{amount:?}");
        }
        let without_order = AttributableEvent { order: OrderReference::default(), ..event(Refund, "small", None) };
        let events = vec![event(Purchase, "small", Some(10.0)), event(Purchase, "large", Some(50.0)), without_order];
        assert_eq!(user_totals(events, WINDOW_MS).revenue, 50.0);
    }
}
