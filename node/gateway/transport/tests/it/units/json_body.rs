//! Tests the strict parsing of JSON bodies.

use docent_api::events::IngestEventsRequest;
use docent_api::users::PutUsersRequest;
use docent_transport::http::body::parse;
use docent_types::limits::MAX_BATCH_SIZE;

fn field_of(json: &str) -> String {
    parse::<IngestEventsRequest>(json.as_bytes()).map(|_| ()).unwrap_err().field.unwrap()
}

#[test]
fn an_error_does_not_echo_a_long_value() {
    let body = format!(r#"{{"events":"{}"}}"#, "\u{7f}".repeat(100_000));
    let error = parse::<IngestEventsRequest>(body.as_bytes()).map(|_| ()).unwrap_err();
    assert_eq!(error.field.as_deref(), Some("events"));
    assert!(error.message.len() < 3_000 && error.message.contains("line 1"), "{error}");
}

#[test]
fn a_whole_number_is_an_integer_unless_it_may_have_lost_digits() {
    let json = br#"{"events":[{"user_id":42.0,"item_id":-1e3,"position":3.0,"timestamp":1.5e3}]}"#;
    let plain = br#"{"events":[{"user_id":"42","item_id":"-1000","position":3,"timestamp":1500}]}"#;
    assert_eq!(parse::<IngestEventsRequest>(json).unwrap(), parse(plain).unwrap());
    assert_eq!(field_of(r#"{"events":[{"user_id":9007199254740993.0,"item_id":"i"}]}"#), "events[0].user_id");
}

#[test]
fn errors_name_the_field_and_the_line() {
    assert_eq!(
        field_of(r#"{"events":[{"user_id":"u","item_id":"i"},{"user_id":5.5,"item_id":"i"}]}"#),
        "events[1].user_id"
    );
    assert_eq!(field_of(r#"{"events":[{"user_id":"u","item_id":"i","colour":1}]}"#), "events[0].colour");
    assert_eq!(field_of(r#"{"events":[{"user_id":"u"}]}"#), "events[0]");
    assert_eq!(field_of(r#"{"colour":1}"#), "colour");
    assert_eq!(parse::<PutUsersRequest>(b"{}").map(|_| ()).unwrap_err().field.as_deref(), Some("users"));
    let many = vec![r#"{"user_id":"","item_id":""}"#; MAX_BATCH_SIZE + 1].join(",");
    assert_eq!(field_of(&format!(r#"{{"events":[{many}]}}"#)), "events");
    assert_eq!(
        field_of(r#"{"events":[{"user_id":"u","item_id":"i","timestamp":"yesterday"}]}"#),
        "events[0].timestamp"
    );
    let error = parse::<IngestEventsRequest>(b"{\"events\":\n[}").map(|_| ()).unwrap_err();
    assert!(error.message.contains("line 2"), "{error}");
    let error = parse::<IngestEventsRequest>(b"{\"events\":\n\"\xff\"}").map(|_| ()).unwrap_err();
    assert!(error.message.contains("not UTF-8: line 2"), "{error}");
}
