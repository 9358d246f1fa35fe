//! The unit tests of `src/generate/event_writer.rs`.

use docent_commands::generate::dataset::{GeneratorSettings, SyntheticDataset};
use docent_commands::generate::event_writer::{EventFileFormat, EventWriter};
use docent_commands::generate::events::EventGenerator;
use docent_commands::json_lines;
use docent_ingest::csv::{CsvDialect, CsvEventSource};
use docent_ingest::events::{EventDefaults, JsonlEventSource};
use docent_ingest::file::InputFile;
use docent_ingest::records::QuoteStyle;
use docent_ingest::row::ImportSource;
use docent_ingest::time::TimestampParser;
use docent_proto::v1::Event;
use serde_json::{Value, json};
use std::sync::Arc;

fn dataset() -> Arc<SyntheticDataset> {
    Arc::new(SyntheticDataset::new(GeneratorSettings { users: 40, items: 200, events: 2_000, seed: 42 }).unwrap())
}

fn write_all_events(format: EventFileFormat) -> Vec<u8> {
    let mut writer = EventWriter::new(format);
    let mut out = Vec::new();
    for event in EventGenerator::new(dataset()) {
        writer.write(&mut out, &event).unwrap();
    }
    out
}

#[test]
fn the_output_for_given_settings_never_changes() {
    assert_eq!(write_all_events(EventFileFormat::Jsonl), write_all_events(EventFileFormat::Jsonl));
    // Records are hashed as JSON values, so that the order of the fields in a struct does not matter.
    let mut hasher = blake3::Hasher::new();
    for line in String::from_utf8(write_all_events(EventFileFormat::Jsonl)).unwrap().lines() {
        let event: Value = serde_json::from_str(line).unwrap();
        hasher.update(format!("{event}\n").as_bytes());
    }
    let dataset = dataset();
    for rank in 0..200 {
        let item = dataset.item(rank);
        hasher.update(json!(json_lines::ItemLine::from_metadata(&item)).to_string().as_bytes());
    }
    for user in 0..40 {
        let profile = dataset.profile(user);
        let profile = json!({ "user_id": profile.user_id, "attributes": profile.attributes });
        hasher.update(profile.to_string().as_bytes());
    }
    // If this hash has to change, increase GENERATOR_VERSION too.
    assert_eq!(hasher.finalize().to_hex().as_str(), "42b0f84e2977a9cfe3539278f789ca027052292c7ef6e6b772c7eaa8470c950d");
}

#[test]
fn written_events_are_read_back_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    for format in [EventFileFormat::Jsonl, EventFileFormat::Csv] {
        let path = dir.path().join("events");
        std::fs::write(&path, write_all_events(format)).unwrap();
        let input = InputFile::open(&path).unwrap();
        let defaults = EventDefaults {
            event_type: String::new(),
            timestamp_ms: None,
            timestamp_parser: TimestampParser::default(),
            now_ms: 2_000_000_000_000,
            unrated: None,
        };
        let mut source: Box<dyn ImportSource<Record = Event>> = match format {
            EventFileFormat::Jsonl => Box::new(JsonlEventSource::open(input, &[], defaults).unwrap()),
            EventFileFormat::Csv => Box::new(CsvEventSource::open(input, &CsvDialect::default(), defaults).unwrap()),
        };
        for event in EventGenerator::new(dataset()) {
            assert_eq!(source.next_row().unwrap().unwrap().record, Ok(event));
        }
        assert_eq!(source.next_row().unwrap(), None);
    }
}

#[test]
fn ids_with_delimiters_survive_csv() {
    let event = Event {
        user_id: "a,b".to_owned(),
        item_id: "say \"hi\"".to_owned(),
        session_id: "two\nlines".to_owned(),
        ..Event::default()
    };
    let mut out = Vec::new();
    EventWriter::new(EventFileFormat::Csv).write(&mut out, &event).unwrap();
    let (_, line) = std::str::from_utf8(&out).unwrap().split_once('\n').unwrap();
    let fields = docent_ingest::records::split_fields(line.trim_end(), ",", QuoteStyle::default()).unwrap();
    assert_eq!(fields[1], event.user_id);
    assert_eq!(fields[2], event.item_id);
    assert_eq!(fields[6], "escaped:two%0Alines");
}

#[test]
fn a_json_line_is_the_event_of_the_http_api() {
    let texts = ["", "plain-1", "a b,c", "\"quoted\" \\", "Müller\u{202e}", "\x1b\x7f\n"];
    for (text, value) in texts.into_iter().zip([None, Some(1.0), Some(19.99), Some(1e-9), Some(-3e30), Some(0.0)]) {
        let event = Event {
            event_id: text.to_owned(),
            user_id: text.to_owned(),
            item_id: text.to_owned(),
            r#type: text.to_owned(),
            value,
            timestamp_ms: value.and(Some(1_700_000_000_123)),
            session_id: text.to_owned(),
            recommendation_id: text.to_owned(),
            position: value.and(Some(3)),
            context: value.iter().map(|_| (text.to_owned(), text.to_owned())).collect(),
            import: 4,
        };
        let mut line = Vec::new();
        EventWriter::new(EventFileFormat::Jsonl).write(&mut line, &event).unwrap();
        let mut expected = Vec::new();
        json_lines::write_line(&mut expected, &docent_commands::http_types::event(&event)).unwrap();
        assert_eq!(String::from_utf8(line), String::from_utf8(expected));
    }
}
