//! Turns one user's events into their clicks, sales and revenue, for experiments and for the results.

pub(crate) mod goals;

use crate::attribution::{AttributableEvent, AttributionWindow, attribute_spans};
use crate::meaning::OrderRole;
use crate::orders::{OrderEvent, UserOrders};
use docent_types::currency::Money;
use goals::GoalAmount;

/// A click, a purchase, a refund or an event of the goal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SalesEvent {
    pub(crate) timestamp_ms: i64,
    /// Says when the event came to its present user.
    pub(crate) log_index: u64,
    /// The fingerprint of the event's item or, if that is a variant, of its product.
    pub(crate) product: u64,
    /// See [`AttributableEvent::list`].
    pub(crate) list: Option<u64>,
    /// `None` for a click and for an event of the goal.
    pub(crate) order_event: Option<OrderEvent>,
    pub(crate) goal: Option<GoalAmount>,
}

impl SalesEvent {
    pub(crate) fn as_purchase(&self) -> Option<OrderEvent> {
        self.order_event.filter(|event| event.role == OrderRole::Purchase)
    }
}

/// A purchase that is not refunded in full.
pub(crate) struct NetSale {
    /// The index of the purchase among the events.
    pub(crate) index: usize,
    pub(crate) purchase: OrderEvent,
    /// The purchase's value less its refunds.
    pub(crate) revenue: f64,
    /// The index of the click to which the purchase is credited.
    pub(crate) click: Option<usize>,
}

impl NetSale {
    /// Returns the revenue with its currency.
    pub(crate) fn paid(&self) -> Money {
        Money { amount: self.revenue, currency: self.purchase.currency }
    }
}

/// What one user's events amount to.
#[derive(Default)]
pub(crate) struct UserSales {
    /// The index of the first click on each product of each list.
    pub(crate) clicks: Vec<usize>,
    /// All sales, whether or not they are credited.
    pub(crate) sales: Vec<NetSale>,
    /// For each event, the index of the click to which it is credited.
    pub(crate) credited_clicks: Vec<Option<usize>>,
}

impl UserSales {
    /// Matches purchases with their clicks and their refunds. `events` may be in any order.
    pub(crate) fn new(events: &[SalesEvent], window: AttributionWindow) -> UserSales {
        let mut orders = UserOrders::default();
        let mut attributable = Vec::with_capacity(events.len());
        for (index, event) in events.iter().enumerate() {
            let SalesEvent { timestamp_ms, product, list, order_event, .. } = *event;
            orders.add(index, order_event);
            let is_purchase = event.as_purchase().is_some();
            if is_purchase || order_event.is_none() {
                let timestamp_ms = order_event.map_or(timestamp_ms, |purchase| purchase.span_ms.1);
                attributable.push(AttributableEvent { index, product, timestamp_ms, is_purchase, list });
            }
        }

        let mut user = UserSales { credited_clicks: vec![None; events.len()], ..UserSales::default() };
        for credit in attribute_spans(attributable, window, &|index| Some(events[index].order_event?.span_ms.0)) {
            user.credited_clicks[credit.event] = Some(credit.click);
            if credit.is_first_click {
                user.clicks.push(credit.event);
            }
        }
        let refunds = orders.match_refunds(&|index| events[index].product);
        for (index, event) in events.iter().enumerate() {
            if let Some(purchase) = event.as_purchase()
                && let Some(revenue) = refunds.net_value(index, purchase.amount().unwrap_or(0.0))
            {
                user.sales.push(NetSale { index, purchase, revenue, click: user.credited_clicks[index] });
            }
        }
        user
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meaning::{ClassifiedEvent, OrderTypes};
    use docent_placement::hash::fingerprint;
    use docent_types::event_record::{EventRecord, EventSequence};
    use docent_types::experiment::{ORDER_ID_KEY, SESSION_IS_ORDER};
    use docent_types::schema::Schema;

    /// An event as its time, type, item, list and value. A variant's id is that of its product, a slash and its size.
    type Row = (i64, &'static str, &'static str, Option<&'static str>, Option<f32>);

    fn record((timestamp_ms, event_type, item_id, recommendation_id, value): Row) -> EventRecord<'static> {
        let sequence = EventSequence { log_index: 1, offset: 0 };
        EventRecord {
            sequence,
            timestamp_ms,
            item_id,
            event_type,
            value,
            recommendation_id,
            session_id: None,
            position: None,
            context: Vec::new(),
            ..EventRecord::default()
        }
    }

    /// Returns the clicks, and the credited purchases and revenue, with a window of 10 ms.
    fn count(records: &[EventRecord<'_>]) -> [f64; 3] {
        let schema = Schema::default();
        let mut events = Vec::new();
        for record in records {
            let event = ClassifiedEvent::new(record, &schema, OrderTypes::Revenue);
            events.push(SalesEvent {
                timestamp_ms: record.timestamp_ms,
                log_index: 1,
                product: fingerprint(record.item_id.split('/').next().unwrap()),
                list: event.clicked_list(),
                order_event: OrderEvent::new(&event, &Default::default()),
                goal: None,
            });
        }
        let UserSales { clicks, mut sales, .. } = UserSales::new(&events, AttributionWindow { length_ms: 10 });
        sales.retain(|sale| sale.click.is_some());
        [clicks.len() as f64, sales.len() as f64, sales.iter().map(|sale| sale.revenue).sum()]
    }

    /// Like [`count`], and checks that the order of arrival does not matter.
    fn totals(rows: &[Row]) -> [f64; 3] {
        let mut records = Vec::from_iter(rows.iter().copied().map(record));
        let totals = count(&records);
        records.reverse();
        assert_eq!(count(&records), totals);
        totals
    }

    const CLICK: Row = (0, "click", "lamp", Some("r1"), None);
    const PURCHASE: Row = (5, "purchase", "lamp", None, Some(40.0));

    #[test]
    fn an_item_of_a_list_is_clicked_at_most_once() {
        let others = [(1, "click", "lamp", Some("r1"), None), (2, "click", "lamp", Some("r2"), None)];
        assert_eq!(totals(&[CLICK, others[0], others[1]]), [2.0, 0.0, 0.0]);
    }

    #[test]
    fn a_purchase_is_credited_only_within_the_window_after_a_click_on_its_item() {
        let purchase_at = |timestamp_ms| (timestamp_ms, "purchase", "lamp", None, Some(40.0));
        assert_eq!(totals(&[CLICK, purchase_at(0)]), [1.0, 1.0, 40.0]);
        assert_eq!(totals(&[CLICK, purchase_at(10)]), [1.0, 1.0, 40.0]);
        assert_eq!(totals(&[CLICK, purchase_at(11)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, purchase_at(-1)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, (5, "purchase", "desk", None, Some(40.0))]), [1.0, 0.0, 0.0]);
    }

    #[test]
    fn a_purchase_that_names_a_list_needs_no_click_but_cannot_outlast_the_window() {
        let named = (20, "purchase", "lamp", Some("r1"), Some(40.0));
        assert_eq!(totals(&[named]), [1.0, 1.0, 40.0]);
        assert_eq!(totals(&[CLICK, named]), [1.0, 0.0, 0.0]);
    }

    #[test]
    fn a_refund_applies_to_the_order_that_it_names_whatever_its_time() {
        let event = |timestamp_ms, event_type, session, is_explicit: bool, value| EventRecord {
            session_id: Some(session),
            context: Vec::from_iter(is_explicit.then_some(SESSION_IS_ORDER)),
            ..record((timestamp_ms, event_type, "lamp", Some("r1"), value))
        };
        let revenue_after = |refund| {
            let first = event(1, "purchase", "first", false, Some(1.0));
            let second = event(2, "purchase", "second", false, Some(2.0));
            count(&[first, second, refund])[2]
        };
        assert_eq!(revenue_after(event(3, "refund", "first", false, None)), 2.0);
        assert_eq!(revenue_after(event(0, "refund", "first", true, None)), 2.0);
        assert_eq!(revenue_after(event(3, "refund", "another order", true, None)), 3.0);
        assert_eq!(revenue_after(event(3, "refund", "a visit", false, None)), 1.0);

        let mut cancelled_line = event(3, "refund", "second", false, None);
        cancelled_line.kind.change_order(|line| line.ordered_ms = Some(2));
        assert_eq!(revenue_after(cancelled_line), 3.0, "a cancelled line should refund no other line");
    }

    #[test]
    fn a_refund_reduces_the_latest_purchase_and_never_goes_below_zero() {
        let refund = |value| (100, "refund", "lamp", None, value);
        assert_eq!(totals(&[CLICK, PURCHASE, refund(None)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, PURCHASE, refund(Some(-15.0))]), [1.0, 1.0, 25.0]);
        assert_eq!(totals(&[CLICK, PURCHASE, refund(Some(90.0)), refund(None)]), [1.0, 0.0, 0.0]);
        assert_eq!(totals(&[CLICK, PURCHASE, (6, "purchase", "lamp", None, Some(-15.0))]), [1.0, 1.0, 25.0]);
        let uncredited = (50, "purchase", "lamp", None, Some(40.0));
        assert_eq!(totals(&[CLICK, PURCHASE, uncredited, refund(None)]), [1.0, 1.0, 40.0]);
    }

    #[test]
    fn a_refund_takes_the_lines_of_its_own_variant() {
        let event = |event_type, variant, value| EventRecord {
            context: vec![(ORDER_ID_KEY, "1")],
            ..record((0, event_type, variant, Some("r1"), value))
        };
        for (amount, revenue) in [(None, 60.0), (Some(15.0), 55.0), (Some(25.0), 50.0)] {
            let events = [
                event("purchase", "shirt/small", Some(10.0)),
                event("purchase", "shirt/small", Some(10.0)),
                event("purchase", "shirt/large", Some(50.0)),
                event("refund", "shirt/small", amount),
            ];
            assert_eq!(count(&events)[2], revenue, "{amount:?}");
        }
        let without_order = EventRecord { context: Vec::new(), ..event("refund", "shirt/small", None) };
        let events =
            [event("purchase", "shirt/small", Some(10.0)), event("purchase", "shirt/large", Some(50.0)), without_order];
        assert_eq!(count(&events)[2], 50.0);
    }
}
