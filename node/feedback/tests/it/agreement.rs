//! Tests that results, experiments, live rates, trends and training credit the same purchases as a short reference.

use crate::customer::{Customer, DAY_MS, PRODUCTS, SalesByDay, click_events, order_event, product_of};
use docent_feedback::popularity_counts::TimedFeedback;
use docent_types::event::Event;
use proptest::prelude::*;
use proptest::sample::select;
use std::collections::BTreeSet;

const VARIANTS: &[&str] = &["shirt/s", "shirt/m", "tea"];
const PRICE: f32 = 40.0;

#[derive(Clone, Debug)]
struct ListClick {
    day: i64,
    item: &'static str,
    list: u8,
}

#[derive(Clone, Debug)]
struct LineRefund {
    delay_days: i64,
    event_type: &'static str,
    amount: Option<f32>,
}

#[derive(Clone, Debug)]
struct OrderLine {
    day: i64,
    item: &'static str,
    refunds: Vec<LineRefund>,
}

impl OrderLine {
    /// The reference for refunds.
    fn revenue(&self) -> f32 {
        PRICE - self.refunds.iter().map(|refund| refund.amount.unwrap_or(PRICE)).sum::<f32>()
    }

    /// The reference for attribution.
    fn follows_a_click(&self, clicks: &[ListClick]) -> bool {
        let mut on_product = clicks.iter().filter(|click| product_of(click.item) == product_of(self.item));
        on_product.any(|click| (click.day..=click.day + 7).contains(&self.day))
    }
}

/// Returns the events of a history. The lines of one day form an order.
fn events_of(clicks: &[ListClick], lines: &[OrderLine]) -> Vec<Event> {
    let mut events = Vec::from_iter(clicks.iter().flat_map(|click| click_events(click.day, click.item, click.list)));
    for line in lines {
        let order = line.day.to_string();
        events.push(order_event(line.day, "purchase", line.item, &order, Some(PRICE)));
        for refund in &line.refunds {
            events.push(order_event(line.day + refund.delay_days, refund.event_type, line.item, &order, refund.amount));
        }
    }
    events
}

fn any_clicks() -> impl Strategy<Value = Vec<ListClick>> {
    let click = (0..20_i64, select(VARIANTS), 0..3_u8).prop_map(|(day, item, list)| ListClick { day, item, list });
    prop::collection::vec(click, 0..6)
}

fn any_lines() -> impl Strategy<Value = Vec<OrderLine>> {
    let types = select(&["cancel", "refund", "return"][..]);
    let amounts = select(&[None, Some(4.0), Some(20.0), Some(PRICE)][..]);
    let refund = (0..12_i64, types, amounts).prop_map(|(delay_days, event_type, amount)| LineRefund {
        delay_days,
        event_type,
        amount,
    });
    let lines = prop::collection::btree_map((0..20_i64, select(VARIANTS)), prop::collection::vec(refund, 0..3), 0..7);
    lines.prop_map(|lines| lines.into_iter().map(|((day, item), refunds)| OrderLine { day, item, refunds }).collect())
}

/// Generates a history with its events, which arrive in any order.
fn any_history() -> impl Strategy<Value = (Vec<ListClick>, Vec<OrderLine>, Vec<Event>)> {
    (any_clicks(), any_lines()).prop_flat_map(|(clicks, lines)| {
        let arrivals = Just(events_of(&clicks, &lines)).prop_shuffle();
        (Just(clicks), Just(lines), arrivals)
    })
}

proptest! {
    #[test]
    fn all_readers_credit_the_same_purchases((clicks, lines, arrivals) in any_history()) {
        let kept = lines.iter().filter(|line| line.revenue() > 0.0);
        let (credited, organic): (Vec<_>, Vec<_>) = kept.partition(|line| line.follows_a_click(&clicks));
        let mut expected = SalesByDay::new();
        for line in &credited {
            let (count, revenue) = expected.entry((product_of(line.item), line.day)).or_insert((0, 0.0));
            *count += 1;
            *revenue += f64::from(line.revenue());
        }
        let total_revenue: f64 = expected.values().map(|(_, revenue)| revenue).sum();
        let expected_counts = SalesByDay::from_iter(expected.iter().map(|(key, (count, _))| (*key, *count)));

        let customer = Customer::new(arrivals);

        prop_assert_eq!(&customer.results(), &expected);
        prop_assert_eq!(customer.experiment(), (credited.len() as i64, total_revenue));
        prop_assert_eq!(customer.training(), expected_counts);
        // A rate counts one conversion for each user and product.
        prop_assert_eq!(customer.rates(), BTreeSet::from_iter(expected.keys().map(|(product, _)| *product)));
        // Trends count the newest purchase that no list has caused.
        for product in PRODUCTS {
            let days = organic.iter().filter(|line| product_of(line.item) == product).map(|line| line.day);
            let organic_ms = match customer.popularity(product) {
                Some(TimedFeedback::Like { organic_ms, .. }) => organic_ms,
                _ => None,
            };
            prop_assert_eq!(organic_ms, days.max().map(|day| day * DAY_MS));
        }
    }
}
