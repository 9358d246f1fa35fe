//! Tests what cancellations and returns mean, to every reader.

use crate::customer::{Customer, click_events, order_event, plain_event};
use crate::support::user_id;
use docent_feedback::history_items::history_items;
use docent_feedback::popularity_counts::TimedFeedback;
use docent_feedback::purchases::purchased_items;
use docent_types::ItemId;
use docent_types::command::UserCommand;
use docent_types::connector_mark::ConnectorMark;
use docent_types::event::Event;
use docent_types::history_items::HistorySelector;
use docent_types::legacy::reserved_keys::{ORDERED_MS_KEY, STORE_KEY};
use docent_types::order_line::OrderSource;
use docent_types::schema::{EventType, FeedbackKind, HidePolicy, RatingScale};

/// By this day, no purchase hides its item any more.
const MUCH_LATER: i64 = 400;

/// Returns a customer who has clicked on a small shirt, and on day 1 has ordered a medium one for 40.
fn shirt_buyer(further_events: impl IntoIterator<Item = Event>) -> Customer {
    let purchase = order_event(1, "purchase", "shirt/m", "first", Some(40.0));
    Customer::new(click_events(0, "shirt/s", 0).into_iter().chain([purchase]).chain(further_events))
}

/// Returns the items to buy again, after checking that the filter `history("purchase")` has the same.
fn purchased(customer: &Customer) -> Vec<String> {
    let interpretation = customer.interpretation(MUCH_LATER);
    let scored = purchased_items(&customer.activity(), None, interpretation);
    let ids = Vec::from_iter(scored.unwrap().into_iter().map(|item| item.item_id));
    let selectors = [HistorySelector { event_types: ["purchase".to_owned()].into() }];
    let selected = history_items(&customer.activity(), &selectors, interpretation);
    assert_eq!(selected.unwrap()[0], ids);
    ids.into_iter().map(String::from).collect()
}

fn assert_likes_shirts(customer: &Customer) {
    let history = customer.history(MUCH_LATER);
    assert_eq!((history.hidden, history.negatives), (Vec::new(), Vec::new()));
    assert!(matches!(customer.popularity("shirt"), Some(TimedFeedback::Like { .. })));
}

fn assert_one_sale(customer: &Customer, item: &str, revenue: f64) {
    assert_eq!(Vec::from_iter(customer.results().into_values()), [(1, revenue)]);
    assert_eq!(customer.experiment(), (1, revenue));
    assert_eq!(customer.rates(), ["shirt"].into());
    assert_eq!(Vec::from_iter(customer.training().into_values()), [1]);
    assert_eq!(purchased(customer), [item]);
    assert_likes_shirts(customer);
}

fn assert_no_sale(customer: &Customer) {
    assert_eq!(customer.results(), [].into());
    assert_eq!(customer.experiment(), (0, 0.0));
    assert_eq!(customer.rates(), [].into());
    assert!(!customer.training_likes().iter().any(|like| like.is_purchase));
    assert!(purchased(customer).is_empty());
}

#[test]
fn a_customer_who_returns_one_size_and_keeps_another_still_converts() {
    for (day, order) in [(1, "first"), (6, "exchange")] {
        let other_size = order_event(day, "purchase", "shirt/l", order, Some(45.0));
        let customer = shirt_buyer([other_size, order_event(5, "return", "shirt/m", "first", None)]);
        assert_one_sale(&customer, "shirt/l", 45.0);
    }
}

#[test]
fn a_refund_of_a_tenth_cancels_no_sale() {
    assert_one_sale(&shirt_buyer([order_event(5, "refund", "shirt/m", "first", Some(4.0))]), "shirt/m", 36.0);
}

#[test]
fn a_cancelled_or_returned_repeat_order_leaves_the_first_alone() {
    for event_type in ["cancel", "return"] {
        let repeat = order_event(3, "purchase", "shirt/m", "second", Some(50.0));
        let customer = shirt_buyer([repeat, order_event(4, event_type, "shirt/m", "second", None)]);
        assert_one_sale(&customer, "shirt/m", 40.0);
    }
}

#[test]
fn a_cancellation_undoes_its_order_and_says_nothing_about_taste_even_if_it_is_repaid() {
    let mut customer = shirt_buyer([]);
    let only_clicked = Customer::new(click_events(0, "shirt/s", 0));
    for event_type in ["cancel", "refund"] {
        customer.send(order_event(2, event_type, "shirt/m", "first", None));
        assert_no_sale(&customer);
        assert_likes_shirts(&customer);
        assert_eq!(customer.history(3).hidden, []);
        assert_eq!(customer.history(3).positives, only_clicked.history(3).positives);
        assert_eq!(customer.training_likes(), only_clicked.training_likes());
    }
}

#[test]
fn a_product_of_which_nothing_was_kept_is_not_offered_until_it_is_bought_again() {
    for (event_type, value) in [("return", None), ("refund", Some(40.0)), ("purchase", Some(-40.0))] {
        let mut customer = shirt_buyer([order_event(5, event_type, "shirt/m", "first", value)]);
        customer.send(plain_event(6, "view", "shirt/m"));
        assert_no_sale(&customer);
        assert_eq!(customer.training_likes(), []);
        assert_eq!(customer.history(6).positives, []);
        assert!(matches!(customer.popularity("shirt"), Some(TimedFeedback::Dislike { .. })));

        assert_eq!(customer.history(MUCH_LATER).hidden.len(), 1, "{event_type}");
        customer.send(order_event(20, "purchase", "shirt/l", "second", None));
        assert_likes_shirts(&customer);
    }
}

#[test]
fn a_refund_that_arrived_before_its_order_undoes_the_sale() {
    let mut customer = Customer::new(click_events(0, "shirt/s", 0));
    customer.apply(UserCommand::RefundOrder { user_id: user_id(0), session_id: "first".to_owned(), timestamp_ms: 5 });
    customer.send(order_event(1, "purchase", "shirt/m", "first", Some(40.0)));
    assert_no_sale(&customer);
    assert_likes_shirts(&customer);
}

#[test]
fn a_return_that_the_schema_declares_neutral_reduces_only_the_revenue() {
    let mut customer = shirt_buyer([order_event(5, "return", "shirt/m", "first", None)]);
    customer.schema.types.insert("return".to_owned(), EventType::new(FeedbackKind::Neutral, HidePolicy::Never));
    assert_eq!(customer.results(), [].into());
    assert_eq!(customer.training().len(), 1);
    assert_likes_shirts(&customer);
}

#[test]
fn a_neutral_rating_hides_its_item_except_from_buying_again() {
    let mut customer = shirt_buyer([Event { value: Some(6.0), ..plain_event(5, "rating", "shirt/m") }]);
    let rating = EventType::for_rating_scale(RatingScale { min: 1.0, max: 10.0 }, HidePolicy::Always);
    customer.schema.types.insert("rating".to_owned(), rating);
    assert_eq!(customer.history(MUCH_LATER).hidden.len(), 1);
    assert_eq!(purchased(&customer), ["shirt/m"]);
}

#[test]
fn a_line_that_was_reported_twice_is_returned_once() {
    let checkout = order_event(1, "checkout", "shirt/m", "first", Some(40.0));
    let customer = shirt_buyer([checkout, order_event(5, "return", "shirt/m", "first", None)]);
    assert_no_sale(&customer);
    assert_eq!(customer.history(MUCH_LATER).hidden.len(), 1);
}

#[test]
fn the_cancellation_of_one_size_does_not_excuse_the_return_of_another() {
    let customer = shirt_buyer([
        order_event(1, "purchase", "shirt/l", "first", Some(40.0)),
        order_event(2, "cancel", "shirt/m", "first", Some(0.0)),
        order_event(5, "return", "shirt/l", "first", None),
    ]);
    assert_no_sale(&customer);
    assert_eq!(customer.history(MUCH_LATER).hidden.len(), 1);
}

#[test]
fn a_repayment_is_no_dislike_even_if_it_names_no_order() {
    let customer = shirt_buyer([plain_event(2, "cancel", "shirt/m"), plain_event(3, "refund", "shirt/m")]);
    assert_no_sale(&customer);
    assert_likes_shirts(&customer);
}

/// Returns a line of the order `first` as each source stores it.
fn copies(event_type: &str, value: f32) -> [Event; 4] {
    let backend = order_event(1, event_type, "shirt/m", "first", Some(value));
    let [keyed, unkeyed, collected] =
        [OrderSource::TableWithLineIds, OrderSource::Table, OrderSource::Collector].map(|source| {
            let mut event = Event { context: source.context_entry().into_iter().collect(), ..backend.clone() };
            event.import = source.is_table().then_some(1);
            if source.is_table() && event_type != "purchase" {
                event.context.insert(ORDERED_MS_KEY.to_owned(), event.timestamp_ms.to_string());
            }
            event
        });
    [keyed, unkeyed, backend, collected]
}

fn clicker(events: impl IntoIterator<Item = Event>) -> Customer {
    Customer::new(click_events(0, "shirt/s", 0).into_iter().chain(events))
}

#[test]
fn an_order_counts_once_however_it_came_and_any_source_takes_it_back() {
    assert_one_sale(&clicker(copies("purchase", 40.0)), "shirt/m", 40.0);
    for event_type in ["cancel", "return"] {
        for (source, refund) in copies(event_type, 40.0).into_iter().enumerate() {
            let mut events = Vec::from(copies("purchase", 40.0));
            // The state of a table's line replaces its purchase.
            if refund.import.is_some() {
                events.remove(source);
            }
            events.push(refund);
            assert_no_sale(&clicker(events));
        }
    }
}

#[test]
fn the_table_has_the_price_and_a_refund_that_several_sources_know_is_deducted_once() {
    let [table, _, backend, _] = copies("purchase", 40.0);
    let [net_table, _, unit, _] = copies("purchase", 20.0);
    let [_, _, refund, collected_refund] = copies("refund", 20.0);
    assert_one_sale(&clicker([table.clone(), unit.clone()]), "shirt/m", 40.0);
    assert_one_sale(&clicker([table.clone(), unit.clone(), unit]), "shirt/m", 40.0);
    assert_one_sale(&clicker([net_table, backend, refund.clone()]), "shirt/m", 20.0);
    assert_one_sale(&clicker([table, refund, collected_refund]), "shirt/m", 20.0);
}

#[test]
fn a_number_that_repeats_on_another_day_or_in_another_store_is_another_order() {
    let [mut first, mut second, ..] = copies("purchase", 40.0);
    let later = Event { timestamp_ms: 2 * second.timestamp_ms, ..second.clone() };
    assert_eq!(clicker([first.clone(), later]).experiment(), (2, 80.0));
    first.context.insert(STORE_KEY.to_owned(), "Leeds".to_owned());
    second.context.insert(STORE_KEY.to_owned(), "York".to_owned());
    assert_eq!(clicker([first, second]).experiment(), (2, 80.0));
}

#[test]
fn a_return_less_a_fee_leaves_the_fee_as_revenue_but_is_not_kept() {
    let customer = shirt_buyer([order_event(5, "return", "shirt/m", "first", Some(35.0))]);
    assert_eq!(customer.experiment(), (1, 5.0));
    assert!(purchased(&customer).is_empty());
    assert_eq!(customer.training_likes(), []);
}

#[test]
fn a_connectors_line_without_a_key_outranks_an_export_and_a_backend() {
    let [_, mut polled, ..] = copies("purchase", 30.0);
    polled.import = None;
    ConnectorMark { connector_id: 1, line_key: 2 }.write(&mut polled.context);
    let [_, exported, backend, _] = copies("purchase", 40.0);
    assert_eq!(clicker([exported, backend, polled]).experiment(), (1, 30.0));
}

#[test]
fn returning_one_size_of_an_order_from_0_2_0_leaves_the_other() {
    let [returned, ..] = copies("return", 40.0);
    let [_, mut kept, ..] = copies("purchase", 40.0);
    kept.item_id = ItemId::new("shirt/l").unwrap();
    assert_eq!(clicker([kept, returned]).experiment(), (1, 40.0));
}
