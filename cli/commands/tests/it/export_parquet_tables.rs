//! The unit tests of `src/commands/export/parquet_tables.rs`.

use docent_commands::commands::export::parquet_tables::{event_columns, item_columns, user_columns};
use docent_ingest::entities::{ReadableEntity, open_export};
use docent_ingest::file::InputFile;
use docent_ingest::json::JsonObject;
use docent_ingest::object_mapper::ObjectMapper;
use docent_ingest::object_reader::ObjectReader;
use docent_ingest::parquet::writer::{Column, ParquetWriter};
use docent_ingest::row::{EntityUpdate, ImportSource};
use docent_proto::v1::{Event, Item, User};
use docent_types::user::Consent;
use std::collections::BTreeMap;

fn write<R>(columns: Vec<Column<R>>, records: &[R]) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let mut writer = ParquetWriter::new(&mut file, columns).unwrap();
    records.iter().for_each(|record| writer.write(record).unwrap());
    writer.finish().unwrap();
    file
}

fn write_and_read<R>(columns: Vec<Column<R>>, records: &[R]) -> Vec<JsonObject> {
    let file = write(columns, records);
    let mut reader = ObjectReader::open(&InputFile::open(file.path()).unwrap()).unwrap();
    std::iter::from_fn(|| reader.next_object().unwrap()).map(|row| row.record.unwrap()).collect()
}

fn write_and_import<R: ReadableEntity>(columns: Vec<Column<R>>, records: &[R]) -> Vec<EntityUpdate<R>> {
    let file = write(columns, records);
    let mut source = open_export(InputFile::open(file.path()).unwrap()).unwrap();
    std::iter::from_fn(|| source.next_row().unwrap()).map(|row| row.record.unwrap()).collect()
}

fn awkward_texts() -> BTreeMap<String, String> {
    [("price", "9.90"), ("empty", ""), ("is_new", "True"), ("note", " a|b\n\u{e9}")]
        .map(|(name, text)| (name.to_owned(), text.to_owned()))
        .into()
}

#[test]
fn events_are_imported_as_they_were_exported() {
    let plain = Event { event_id: "e".into(), user_id: " 007".into(), item_id: "1.0".into(), ..Event::default() };
    let full = Event {
        r#type: "rating".into(),
        value: Some(-3.5e-12),
        timestamp_ms: Some(1_001),
        session_id: "s".into(),
        recommendation_id: "r".into(),
        position: Some(u32::MAX),
        context: awkward_texts(),
        ..plain.clone()
    };
    let events = [full, plain];
    let objects = write_and_read(event_columns(), &events).into_iter();
    let mapped = objects.flat_map(|object| ObjectMapper::default().read_events(object));
    let read: Vec<Event> = mapped.map(|mapped| mapped.unwrap().event).collect();
    assert_eq!(read, events);
}

#[test]
fn items_are_imported_as_they_were_exported() {
    let stub = Item { item_id: "stub".into(), ..Item::default() };
    let full = Item {
        title: "1984".into(),
        categories: vec!["a|b".into(), "Home > Light".into()],
        description: "two\nlines".into(),
        published_ms: Some(-1),
        available_from_ms: Some(1_999),
        expires_ms: Some(i64::MAX),
        attributes: awkward_texts(),
        is_taken_down: true,
        ..stub.clone()
    };
    let items = [stub, full];
    for (update, item) in write_and_import(item_columns(), &items).into_iter().zip(&items) {
        assert_eq!(update.record, *item);
        assert!(update.is_verbatim, "the attributes would be converted");
    }
}

#[test]
fn users_are_imported_as_they_were_exported() {
    let consent = Some(Consent { collect: true, recommend: false, train: true }.into());
    let plain = User { user_id: "ada".into(), consent, ..User::default() };
    let full = User {
        attributes: awkward_texts(),
        blocks: vec!["lamp".into(), "7".into()],
        merged: vec!["visitor".into()],
        last_erased_ms: Some(5),
        opt_out_periods: vec!["2026-05-01T10:00:00Z/2026-05-02T10:00:00Z".into()],
        ..plain.clone()
    };
    let users = [full, User { merged_into: "bob".into(), ..plain.clone() }, plain];
    for (update, user) in write_and_import(user_columns(), &users).into_iter().zip(&users) {
        assert_eq!(update.record, *user);
        assert!(update.is_verbatim && update.removed_attributes.is_empty(), "{update:?}");
    }
}
