//! The unit tests of `src/import/event_preview.rs`.

use docent_commands::import::event_preview::describe_event;
use docent_proto::v1::Event;

#[test]
fn an_event_is_described_in_one_line() {
    let event = Event {
        user_id: "t1".into(),
        item_id: "lamp".into(),
        r#type: "rating".into(),
        value: Some(4.5),
        timestamp_ms: Some(1_614_846_600_000),
        ..Event::default()
    };
    assert_eq!(describe_event(&event), "user t1, item lamp, rating 4.5, 2021-03-04T08:30:00Z");
}
