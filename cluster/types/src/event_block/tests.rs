//! Tests that blocks and the layouts of format 35 give back their events.

use super::*;
use crate::event::{Event, EventKind, Impression};
use crate::event_record::{EventRecord, EventSequence};
use crate::event_source::BrowserMark;
use crate::id::{EventId, ItemId, UserId};
use crate::{codec, legacy};
use proptest::prelude::*;
use proptest::{collection, option};
use std::collections::BTreeMap;

/// Texts with shared starts, and pseudonyms both well formed and not.
fn any_text() -> impl Strategy<Value = String> {
    prop_oneof!["sku-[0-9é]{0,3}", "~[A-Za-z0-9_-]{0,40}", "~[A-Za-z0-9_-]{33}[AQgw]", ".{1,9}"]
}

/// The entries that format 35 reserves, with the values that Docent writes and with others.
fn any_context() -> impl Strategy<Value = BTreeMap<String, String>> {
    let key = "|device|undated|docent\\.(later_imports|no_product_id|order_session|order_source|ordered_ms|product|removed|revision|store)";
    let value = "|1|moved|line_id|collector|[+-]{0,2}[0-9]{0,3}|[0-9a-f]{1,2}@[0-9A-F]|[0-3],[1-9]|yes";
    collection::btree_map(key, value, 0..5)
}

/// An event in the layout of format 35.
fn any_flat_event() -> impl Strategy<Value = bytes::Bytes> {
    let time_ms = prop_oneof![any::<i64>(), (0i64..9).prop_map(|seconds| seconds * 1_000)];
    let value = option::of(any::<i16>().prop_map(f32::from));
    let (session, list) = (option::of(any_text()), option::of(any_text()));
    let (position, import) = (option::of(1u32..), option::of(1u32..4));
    (any_text(), any_text(), "view|cart", value, time_ms, session, list, position, any_context(), import).prop_map(
        |(id, item, kind, value, time_ms, session, list, position, context, import)| {
            codec::encode(&(id, "ann", item, kind, value, time_ms, session, list, position, context, import))
        },
    )
}

fn any_impression() -> impl Strategy<Value = Impression> {
    let mark = (any::<bool>(), any::<bool>(), option::of(0i64..99))
        .prop_map(|(is_dislike, is_listed, arrival_ms)| BrowserMark { is_dislike, is_listed, arrival_ms });
    (any_text(), 1u32..4, 0i64..3_000, any::<u64>(), option::of(mark), option::of(1u32..3)).prop_map(
        |(item_id, position, timestamp_ms, log_index, browser, import)| {
            let sequence = EventSequence { log_index, offset: position };
            Impression { item_id, position, timestamp_ms, sequence, browser, import }
        },
    )
}

fn any_event() -> impl Strategy<Value = Event> {
    let single = || any_flat_event().prop_map(|bytes| codec::decode::<Event>("an event", &bytes).unwrap());
    let list = (single(), collection::vec(any_impression(), 1..5)).prop_map(|(event, impressions)| {
        let kind: EventKind = EventKind::Impressions(impressions);
        let list = EventRecord { kind: kind.map_texts(String::as_str), ..EventRecord::from(&event) };
        list.with_impressions(list.impressions()).unwrap().to_event(event.user_id.clone()).unwrap()
    });
    prop_oneof![3 => single(), 1 => list]
}

proptest! {
    #[test]
    fn a_block_gives_back_its_events(events in collection::vec(any_event(), 0..12), absent_id in any_text()) {
        let records = Vec::from_iter(events.iter().map(EventRecord::from).map(|record| match &record.kind {
            EventKind::Impressions(_) => record.with_impressions(record.impressions()).unwrap(),
            _ => record.sequenced_at(EventSequence { log_index: u64::MAX, offset: u32::MAX }),
        }));
        let bytes = BlockWriter::encode(&records);
        let block = EventBlock::decode(&bytes).unwrap();
        prop_assert_eq!(&block.events().collect::<Result<Vec<_>>>().unwrap(), &records);

        let summary = BlockSummary::parse(&bytes).unwrap();
        prop_assert_eq!(summary.event_count(), records.iter().map(EventRecord::event_count).sum::<usize>());
        prop_assert_eq!(summary.first_id().unwrap(), records.first().map(|record| record.event_id.to_owned()));
        for id in block.ids().chain([absent_id.as_str()]) {
            prop_assert_eq!(summary.contains_id(id).unwrap(), records.iter().any(|record| record.event_id == id));
        }
    }

    #[test]
    fn an_event_of_format_35_keeps_every_byte(bytes in any_flat_event()) {
        let event: Event = codec::decode("an event", &bytes).unwrap();
        let block = EventBlock::decode(&BlockWriter::encode([&EventRecord::from(&event)])).unwrap();
        let stored = legacy::encode_record(&block.events().next().unwrap().unwrap());
        let read = legacy::decode_record(event.event_id.as_str(), &stored).unwrap().to_event(event.user_id.clone());
        prop_assert_eq!(codec::encode(&read.unwrap()), bytes);
    }

    #[test]
    fn a_damaged_block_never_panics(
        events in collection::vec(any_event(), 1..4),
        changes in collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = BlockWriter::encode(&Vec::from_iter(events.iter().map(EventRecord::from)));
        for (index, byte) in changes {
            *index.get_mut(&mut bytes) = byte;
        }
        if let Ok(block) = EventBlock::decode(&bytes) {
            block.events().for_each(drop);
        }
        let _ = BlockSummary::parse(&bytes).map(|summary| (summary.contains_id("~AA"), summary.first_id()));
    }
}

fn view(id: &str, item: &str, timestamp_ms: i64) -> Event {
    let user_id = UserId::new("ann").unwrap();
    Event::new(EventId::new(id).unwrap(), user_id, ItemId::new(item).unwrap(), "view".into(), timestamp_ms)
}

#[test]
fn the_layout_never_changes_and_a_pseudonym_is_stored_as_bytes() {
    let events = [view("~AQID", "sku-1", 5_000), view("~BAUG", "sku-2", 7_000)];
    let bytes = BlockWriter::encode(&Vec::from_iter(events.iter().map(EventRecord::from)));
    let expected: [&[u8]; 8] = [
        &[36, 2],
        &[0, 3, 0, 0, 0],
        &[1, 2, 10, 4],
        &[3, 3, 0, 0, 0],
        &[4, 3, 0, 0, 0],
        &[128, 13, 2, 0, 2, 0, 2, 14, 0, 1, 2, 3, 4, 5, 6],
        b"\x81\x0d\x02\x00\x02\x04sku-\x02\x04\x0012",
        b"\x82\x0b\x03\x00\x00\x00\x04view\x01\x00",
    ];
    assert_eq!(bytes, expected.concat());
}

#[test]
fn a_column_or_a_format_of_a_newer_release_is_unsupported_and_not_corrupt() {
    let bytes = BlockWriter::encode([&EventRecord::from(&view("1", "lamp", 0))]);
    for newer in [[&bytes[..], &[99, 1, 0]].concat(), [&[BLOCK_FORMAT + 1], &bytes[1..]].concat()] {
        assert_eq!(EventBlock::decode(&newer).unwrap_err().kind, ErrorKind::Unsupported);
    }
}
