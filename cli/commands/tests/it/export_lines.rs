//! Checks that the import readers and the HTTP API both accept the lines that an export writes.

use docent_commands::http_types;
use docent_ingest::json;
use docent_ingest::object_mapper::ObjectMapper;
use docent_ingest::row::RejectReason;
use docent_ingest::time::{TimestampParser, TimestampUnit};
use docent_proto::v1;
use proptest::prelude::*;

fn import_event(line: &[u8]) -> Result<v1::Event, RejectReason> {
    let timestamp_parser = TimestampParser { unit: TimestampUnit::Ms, ..TimestampParser::default() };
    let mapper = ObjectMapper { timestamp_parser, ..ObjectMapper::default() };
    let event = mapper.read_events(json::parse_object(line)?).remove(0)?.event;
    assert!(mapper.warnings.counts().is_empty(), "the import does not use every key");
    Ok(event)
}

fn import_user(line: &[u8]) -> Result<v1::User, RejectReason> {
    json::parse_object(line).and_then(json::user_from_object)
}

proptest! {
    #[test]
    fn an_exported_event_round_trips_and_is_valid_for_the_http_api(
        ids in proptest::array::uniform4("[^\\x00]{1,12}"),
        value in proptest::option::of(-1e6f32..1e6),
        timestamp_ms in proptest::option::of(0i64..4_000_000_000_000),
        position in proptest::option::of(any::<u32>()),
        context in proptest::collection::btree_map("[a-z]{1,3}", ".{0,5}", 0..3),
    ) {
        let [event_id, user_id, item_id, session_id] = ids;
        let sent = v1::Event {
            event_id, user_id, item_id, session_id, value, timestamp_ms, position, context,
            r#type: "view".to_owned(), recommendation_id: String::new(), import: 0,
        };
        let line = serde_json::to_string(&http_types::event(&sent)).unwrap();
        let api_event: docent_api::events::Event = serde_json::from_str(&line).unwrap();
        prop_assert_eq!(&api_event.user_id, &sent.user_id);
        prop_assert_eq!(api_event.value, sent.value);
        prop_assert_eq!(api_event.position, sent.position);
        prop_assert_eq!(import_event(line.as_bytes()).unwrap(), sent);
    }

    #[test]
    fn an_exported_user_round_trips_and_is_valid_for_the_http_api(
        flags in any::<[bool; 3]>(),
        blocks in proptest::collection::vec("[^\\x00]{1,12}", 0..3),
        attributes in proptest::collection::btree_map("[a-z]{1,3}", ".{0,5}", 0..3),
    ) {
        let [collect, recommend, train] = flags;
        let consent = Some(v1::Consent { collect, recommend, train });
        let merged_into = blocks.first().cloned().unwrap_or_default();
        let merged = blocks.clone();
        let last_erased_ms = train.then_some(7);
        let sent = v1::User {
            user_id: "u".to_owned(), attributes, consent, blocks, events: 0, merged_into, merged, last_erased_ms,
            opt_out_periods: Vec::from_iter(collect.then(|| "2026-05-01T10:00:00Z/2026-05-02T10:00:00Z".to_owned())),
        };
        let line = serde_json::to_string(&http_types::user(&sent, &Default::default())).unwrap();
        let api_user: docent_api::users::User = serde_json::from_str(&line).unwrap();
        prop_assert_eq!(api_user.blocks.as_ref(), Some(&sent.blocks));
        prop_assert_eq!(&api_user.merged, &sent.merged);
        prop_assert_eq!(import_user(line.as_bytes()).unwrap(), sent);
    }
}
