//! Tests that all readers agree on what a user chose: after removals, and among gifts, checkouts and a till's orders.

use crate::customer::{Customer, DAY_MS, LATEST_EVENT_MS, click_events, order_event, plain_event};
use crate::support::{ALL_SLOTS, user_id, user_shard};
use docent_feedback::popularity_counts::{TimedFeedback, UserSignals};
use docent_feedback::purchases::purchased_items;
use docent_feedback::training::{EventSelection, ItemNaming, scan_training_users};
use docent_types::event::Event;
use docent_types::goal::EventTypeRoles;
use docent_types::schema::{EventType, FeedbackKind, HidePolicy};
use docent_types::visit::{EventMoment, visit_numbers};
use std::ops::ControlFlow;

/// What the readers make of the tea.
#[derive(Debug, PartialEq)]
struct Tea {
    is_liked: bool,
    is_hidden: bool,
    is_bought: bool,
}

const BOUGHT: Tea = Tea { is_liked: true, is_hidden: true, is_bought: true };
const LIKED: Tea = Tea { is_liked: true, is_hidden: false, is_bought: false };
const UNKNOWN: Tea = Tea { is_liked: false, is_hidden: false, is_bought: false };

/// Checks that the history, popularity and training agree on the tea, and that none has a dislike.
fn tea_on(customer: &Customer, day: i64) -> Tea {
    let history = customer.history(day);
    let is_liked = history.positives.iter().any(|like| like.item_id.as_str() == "tea");
    assert_eq!(history.negatives, []);
    assert_eq!(
        customer.popularity("tea").map(|feedback| matches!(feedback, TimedFeedback::Like { .. })),
        is_liked.then_some(true)
    );
    assert_eq!(customer.training_likes().iter().any(|like| like.product == "tea"), is_liked);
    let bought = purchased_items(&customer.activity(), None, customer.interpretation(day)).unwrap();
    Tea {
        is_liked,
        is_hidden: history.hidden.iter().any(|item_id| item_id.as_str() == "tea"),
        is_bought: bought.iter().any(|item| item.item_id.as_str() == "tea"),
    }
}

fn with_tea_events(types: &[&str]) -> Customer {
    let mut customer = Customer::new((0..).zip(types).map(|(day, name)| plain_event(day, name, "tea")));
    for (name, meaning) in [("add_to_shelf", FeedbackKind::Positive), ("shelf_item_removed", FeedbackKind::Negative)] {
        customer.schema.types.insert(name.to_owned(), EventType::new(meaning, HidePolicy::Always));
    }
    customer
}

#[test]
fn a_removal_undoes_its_own_addition_and_nothing_else() {
    for (add, remove) in [
        ("add_to_wishlist", "remove_from_wishlist"),
        ("add_to_cart", "remove_from_cart"),
        ("bookmark", "unbookmark"),
        ("add_to_shelf", "shelf_item_removed"),
    ] {
        assert_eq!(tea_on(&with_tea_events(&[add, remove]), 9), Tea { is_hidden: true, ..UNKNOWN });
        assert_eq!(tea_on(&with_tea_events(&["view", add, remove]), 9), Tea { is_hidden: true, ..LIKED });
        assert_eq!(tea_on(&with_tea_events(&[add, remove, "view"]), 9), LIKED);
        assert!(tea_on(&with_tea_events(&[add, remove, add]), 9).is_liked);
        for types in [[add, "purchase", remove], ["purchase", add, remove]] {
            assert_eq!(tea_on(&with_tea_events(&types), 9), BOUGHT);
            assert_eq!(tea_on(&with_tea_events(&types), 100), Tea { is_hidden: false, ..BOUGHT });
        }
    }
    assert!(tea_on(&with_tea_events(&["add_to_wishlist", "add_to_cart", "remove_from_cart"]), 9).is_liked);
}

#[test]
fn a_free_line_is_no_choice_only_in_an_order_that_was_paid_for() {
    for (shirt_order, shirt_price, tea_price, expected) in [
        ("1", Some(25.0), Some(0.0), UNKNOWN),
        ("1", Some(25.0), Some(3.0), BOUGHT),
        ("1", Some(0.0), Some(0.0), BOUGHT),
        ("1", None, None, BOUGHT),
        ("2", Some(25.0), Some(0.0), BOUGHT),
    ] {
        let customer = Customer::new([
            order_event(1, "purchase", "shirt/s", shirt_order, shirt_price),
            order_event(1, "purchase", "tea", "1", tea_price),
        ]);
        assert_eq!(tea_on(&customer, 9), expected);
    }
    let order =
        [("shirt/s", 25.0), ("tea", 0.0)].map(|(item, price)| order_event(1, "purchase", item, "1", Some(price)));
    let customer = Customer::new(click_events(0, "tea", 1).into_iter().chain(order));
    assert!(customer.results().is_empty() && customer.training().is_empty() && customer.rates().is_empty());
    assert_eq!(customer.experiment(), (0, 0.0));
}

#[test]
fn an_opened_checkout_is_a_like_and_no_sale() {
    let checkout = Event { value: Some(50.0), ..plain_event(1, "checkout", "tea") };
    let mut customer = Customer::new(click_events(0, "tea", 1).into_iter().chain([checkout]));
    assert_eq!((tea_on(&customer, 9), customer.experiment(), customer.results().len()), (BOUGHT, (1, 50.0), 1));
    customer.schema.checkout_is_sale = Some(false);
    assert_eq!((tea_on(&customer, 9), customer.experiment(), customer.results().len()), (LIKED, (0, 0.0), 0));
    assert!(customer.rates().is_empty());
}

/// Returns the number of likes that popularity counts for 60 orders, which are spread over days and items.
fn counted_likes(day_count: i64, item_count: i64, anonymity_threshold: u32) -> usize {
    let mut customer = Customer::default();
    customer.schema.anonymity_threshold = anonymity_threshold;
    for order in 0..60 {
        let item = format!("tea/{}", order % item_count);
        customer.send(order_event(order % day_count, "purchase", &item, &order.to_string(), Some(5.0)));
    }
    let activity = customer.activity();
    assert_eq!(purchased_items(&activity, None, customer.interpretation(60)).unwrap().len() as i64, item_count);
    let item_number = &mut |item: &str| item["tea/".len()..].parse().unwrap();
    let roles = EventTypeRoles::default();
    UserSignals::new(&activity, u64::MAX, LATEST_EVENT_MS, &customer.schema, &roles, item_number).items.len()
}

#[test]
fn each_order_of_a_till_counts_but_a_regular_or_a_reseller_counts_once() {
    assert_eq!(counted_likes(3, 10, 1), 60);
    assert_eq!(counted_likes(60, 10, 1), 10);
    assert_eq!(counted_likes(3, 2, 1), 2);
    assert_eq!(counted_likes(3, 10, 3), 10, "one id should not pass an anonymity threshold");
}

#[test]
fn two_orders_of_one_session_are_not_bought_together() {
    for (session_id, pause_ms) in [(Some("visit"), 60_000), (None, 60_000), (Some("day"), 0)] {
        let lines =
            [("shirt/s", "1", 0), ("shirt/m", "1", 0), ("tea", "2", pause_ms)].map(|(item, order, delay_ms)| Event {
                session_id: session_id.map(Into::into),
                timestamp_ms: DAY_MS + delay_ms,
                ..order_event(1, "purchase", item, order, Some(5.0))
            });
        let customer = Customer::new(lines);
        let item_number =
            &mut |item: &str| Ok(["shirt/s", "shirt/m", "tea"].iter().position(|id| *id == item).unwrap() as u32);
        let naming = ItemNaming { product_id: &|_| None, item_number };
        let mut moments = Vec::new();
        scan_training_users(
            &user_shard(),
            &customer.state,
            ALL_SLOTS,
            &customer.schema,
            EventSelection::until(LATEST_EVENT_MS),
            naming,
            &mut |user| {
                assert_eq!(user.user_id, user_id(0));
                moments.extend(
                    user.positives
                        .iter()
                        .map(|pair| EventMoment { time_ms: pair.last_ms, session: pair.details.session.into() }),
                );
                Ok(ControlFlow::Continue(()))
            },
        )
        .unwrap();
        assert_eq!(visit_numbers(moments), [0, 0, 1]);
    }
}
