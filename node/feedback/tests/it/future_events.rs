//! Tests of events that a wrong clock has dated.

use crate::customer::{Customer, DAY_MS, LATEST_EVENT_MS, TODAY, plain_event};
use docent_feedback::UserHistoryView;

const FUTURE_DAY: i64 = LATEST_EVENT_MS / DAY_MS + 1;

fn served_history(customer: &Customer) -> UserHistoryView {
    let activity = customer.activity();
    UserHistoryView::from_activity(&activity.with_plausible_times(TODAY * DAY_MS), customer.interpretation(TODAY))
        .unwrap()
}

#[test]
fn counts_and_training_leave_out_a_future_event() {
    let expected = Customer::new([plain_event(1, "like", "tea")]);
    let customer = Customer::new([plain_event(1, "like", "tea"), plain_event(FUTURE_DAY, "like", "tea")]);
    assert_eq!(customer.popularity("tea"), expected.popularity("tea"));
    assert_eq!(customer.training_likes(), expected.training_likes());
}

#[test]
fn a_history_has_a_future_event_in_the_order_of_its_arrival() {
    let mut customer = Customer::new([plain_event(1, "like", "tea"), plain_event(FUTURE_DAY, "dislike", "tea")]);
    let history = served_history(&customer);
    assert_eq!((history.positives.len(), history.hidden.len()), (0, 1));

    customer.send(plain_event(2, "like", "tea"));
    let history = served_history(&customer);
    assert_eq!((history.positives.len(), history.negatives.len()), (1, 0));
}
