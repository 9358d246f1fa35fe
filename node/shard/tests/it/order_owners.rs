//! Tests that a shard finds the orders of its users, also after their erasure.

use crate::support::{ALL_SLOTS, apply_users, event, hasher, user_id, user_shard};
use docent_shard::InMemoryView;
use docent_shard::users::order_owners::OrderIndex;
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::event_source::BrowserMark;
use docent_types::order_owner::{HeldOrder, NamedOrder, OrderRead};

fn purchase(user: u8) -> Event {
    Event { session_id: Some("1001".into()), ..event(user, 1, 1, 2, Some(5.0), 7_000) }
}

fn find_order(state: &InMemoryView) -> Vec<HeldOrder> {
    let mut index = OrderIndex::default();
    index.add_scanned(user_shard().scan_orders(state, ALL_SLOTS).unwrap());
    let mut reads = Vec::new();
    for found in index.search(&[hasher().order_key(NamedOrder { name: "1001", ordered_s: 60 })]) {
        let event_id = Some(purchase(1).event_id);
        reads.push(OrderRead { holder: found.location.holder, key: found.location.key, event_id });
    }
    user_shard().read_orders(state, &reads).unwrap()
}

#[test]
fn an_order_is_found_with_its_refund_and_a_page_claims_none() {
    let mut state = InMemoryView::default();
    let refund =
        Event { event_type: "refund".into(), session_id: Some("1001".into()), ..event(1, 2, 1, 2, None, 900_000_000) };
    let mut claim = purchase(2);
    claim.set_browser_mark(BrowserMark { is_dislike: false, is_listed: false, arrival_ms: 7_000 });
    let events = vec![purchase(1), refund.clone(), claim];
    apply_users(&mut state, 1, &[UserCommand::Append { events, received_ms: 0 }], 1);
    let found = find_order(&state);
    let [HeldOrder::Stored(order)] = found.as_slice() else { panic!("{found:?}") };
    assert_eq!(order.events, [purchase(1), refund]);
}

#[test]
fn a_mark_keeps_its_orders_through_a_second_erasure_and_the_released_command_adds_none() {
    let mut state = InMemoryView::default();
    let erase = |user| UserCommand::DeleteUser { user_id: user_id(user), erased_ms: 8_000 };
    let commands = [
        UserCommand::Append { events: vec![purchase(1), purchase(2)], received_ms: 0 },
        UserCommand::MarkErasedOrders { user_id: user_id(1), command: Box::new(erase(1)) },
        erase(1),
        erase(2),
    ];
    apply_users(&mut state, 1, &commands, 1);
    assert_eq!(find_order(&state), [HeldOrder::Erased { has_event: true, lists_all_events: true }]);
    let marks = user_shard().own_erasure_marks(&state, user_shard().slot(&user_id(1))).unwrap();
    assert!(marks.iter().any(|mark| mark.order_keys.len() == 1), "the erasure list should have the order");
}
