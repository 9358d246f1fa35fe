//! Tests that a shard finds the orders of its users, also after their erasure.

use crate::support::{apply_users, event, hasher, user_id, user_shard};
use docent_shard::InMemoryView;
use docent_shard::users::order_owners::search_orders;
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::event_source::BrowserMark;
use docent_types::order_owner::{HeldOrder, NamedOrder, OrderKey, OrderRead};

fn purchase(user: u8) -> Event {
    Event { session_id: Some("1001".into()), ..event(user, 1, 1, 2, Some(5.0), 7_000) }
}

fn register(user: u8) -> UserCommand {
    let event = purchase(user);
    let hint = hasher().order_hint(NamedOrder::from_event(&event).unwrap(), event.user_id.as_str());
    UserCommand::RegisterOrders(vec![hint])
}

fn find_order(state: &InMemoryView, near_s: u64) -> Vec<HeldOrder> {
    let key = hasher().order_key(NamedOrder { name: "1001", ordered_s: near_s, is_report: true });
    let mut reads = Vec::new();
    for hint in search_orders(state, &[key]).unwrap().into_values().flatten() {
        let event_id = purchase(1).event_id;
        reads.push(OrderRead { holder: hint.location.holder, key: hint.location.key, ordered_s: 7, event_id });
    }
    user_shard().read_orders(state, &reads).unwrap()
}

#[test]
fn an_order_is_found_with_its_refund_and_a_page_claims_none() {
    let mut state = InMemoryView::default();
    let refund =
        Event { event_type: "refund".into(), session_id: Some("1001".into()), ..event(1, 2, 1, 2, None, 900_000_000) };
    let mut claim = purchase(2);
    claim.set_browser_mark(BrowserMark { is_dislike: false, is_listed: false, arrival_ms: None });
    assert_eq!(NamedOrder::from_event(&claim), None);
    let events = vec![purchase(1), refund.clone()];
    apply_users(&mut state, 1, &[register(1), register(1), UserCommand::Append { events, received_ms: 0 }], 1);
    assert!(find_order(&state, 130_000).is_empty());
    let found = find_order(&state, 60);
    let [HeldOrder::Stored(order)] = found.as_slice() else { panic!("{found:?}") };
    assert_eq!(order.events, [purchase(1), refund]);
}

#[test]
fn an_order_is_erased_only_if_its_holder_was_erased_after_it() {
    let mut state = InMemoryView::default();
    let erase = |erased_ms| UserCommand::DeleteUser { user_id: user_id(1), erased_ms, max_valid_time_ms: None };
    apply_users(&mut state, 1, &[register(1)], 1);
    assert_eq!(find_order(&state, 7), [HeldOrder::Absent]);
    apply_users(&mut state, 2, &[erase(6_000)], 1);
    assert_eq!(find_order(&state, 7), [HeldOrder::Absent]);
    let append = UserCommand::Append { events: vec![purchase(1)], received_ms: 0 };
    apply_users(&mut state, 3, &[append, erase(8_000), erase(9_000)], 1);
    assert_eq!(find_order(&state, 7), [HeldOrder::Erased { has_event: true, lists_all_events: true }]);
}

#[test]
fn no_time_changes_the_slot_of_an_order() {
    for name_hash in [0, u64::MAX >> 1, u64::MAX] {
        assert_eq!(OrderKey::new(name_hash, u64::MAX).slot(), OrderKey::new(name_hash, 0).slot());
    }
}
