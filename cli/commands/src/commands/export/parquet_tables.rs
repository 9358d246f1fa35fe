//! The columns of the Parquet files that `docent export` writes.
//!
//! Events, items and users have the names of their JSON Lines, so `docent import` reads both formats alike. Attributes
//! are a map of their stored texts, because a typed column could not hold a value such as `9.90` exactly.

use super::VectorRecord;
use super::stored_recommendations::ServedItem;
use docent_ingest::parquet::writer::Column;
use docent_ingest::parquet::writer::ColumnValue::{
    Flag, Float, FloatList, Integer, Struct, Text, TextList, TextMap, Timestamp,
};
use docent_proto::v1::{Event, Item, User, UserRecommendations};
use docent_types::user::Consent;

/// Maps the empty string, which stands for "absent" in gRPC, to null.
fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

pub(super) fn event_columns() -> Vec<Column<Event>> {
    vec![
        Column::new("event_id", Text(|event| Some(&event.event_id))),
        Column::new("user_id", Text(|event| Some(&event.user_id))),
        Column::new("item_id", Text(|event| Some(&event.item_id))),
        Column::new("type", Text(|event| non_empty(&event.r#type))),
        Column::new("value", Float(|event| event.value)),
        Column::new("timestamp", Timestamp(|event| event.timestamp_ms)),
        Column::new("session_id", Text(|event| non_empty(&event.session_id))),
        Column::new("recommendation_id", Text(|event| non_empty(&event.recommendation_id))),
        Column::new("position", Integer(|event| event.position.map(i64::from))),
        Column::new("context", TextMap(|event| &event.context)),
    ]
}

pub(super) fn item_columns() -> Vec<Column<Item>> {
    vec![
        Column::new("item_id", Text(|item| Some(&item.item_id))),
        Column::new("title", Text(|item| non_empty(&item.title))),
        Column::new("categories", TextList(|item| &item.categories)),
        Column::new("description", Text(|item| non_empty(&item.description))),
        Column::new("published_ms", Timestamp(|item| item.published_ms)),
        Column::new("available_from_ms", Timestamp(|item| item.available_from_ms)),
        Column::new("expires_ms", Timestamp(|item| item.expires_ms)),
        Column::new("attributes", TextMap(|item| &item.attributes)),
        Column::new("is_taken_down", Flag(|item| Some(item.is_taken_down))),
    ]
}

pub(super) fn user_columns() -> Vec<Column<User>> {
    let consent_flags: Vec<Column<User>> = vec![
        Column::new("collect", Flag(|user| Some(consent(user).collect))),
        Column::new("recommend", Flag(|user| Some(consent(user).recommend))),
        Column::new("train", Flag(|user| Some(consent(user).train))),
    ];
    vec![
        Column::new("user_id", Text(|user| Some(&user.user_id))),
        Column::new("attributes", TextMap(|user| &user.attributes)),
        Column::new("consent", Struct(consent_flags)),
        Column::new("blocks", TextList(|user| &user.blocks)),
        Column::new("events", Integer(|user| i64::try_from(user.events).ok())),
        Column::new("merged_into", Text(|user| non_empty(&user.merged_into))),
        Column::new("merged", TextList(|user| &user.merged)),
        Column::new("last_erased_ms", Timestamp(|user| user.last_erased_ms)),
    ]
}

/// A user without recorded consent allows everything.
fn consent(user: &User) -> Consent {
    user.consent.map(Consent::from).unwrap_or_default()
}

pub(super) fn vector_columns() -> Vec<Column<VectorRecord>> {
    vec![Column::new("id", Text(|vector| Some(&vector.id))), Column::new("values", FloatList(|vector| &vector.values))]
}

pub(super) fn recommendation_columns() -> Vec<Column<UserRecommendations>> {
    vec![
        Column::new("user_id", Text(|list| Some(&list.user_id))),
        Column::new("item_ids", TextList(|list| &list.item_ids)),
    ]
}

pub(super) fn served_item_columns() -> Vec<Column<ServedItem>> {
    vec![
        Column::new("user_id", Text(|served| Some(&served.user_id))),
        Column::new("recommendation_id", Text(|served| Some(&served.recommendation_id))),
        Column::new("timestamp", Timestamp(|served| Some(served.timestamp_ms))),
        Column::new("version", Integer(|served| i64::try_from(served.version).ok())),
        Column::new("scenario", Text(|served| served.scenario.as_deref())),
        Column::new("shown", Flag(|served| Some(served.is_shown))),
        Column::new("item_id", Text(|served| Some(&served.item_id))),
        Column::new("position", Integer(|served| Some(served.position.into()))),
        Column::new("probability", Float(|served| served.probability)),
        Column::new("clicked", Flag(|served| Some(served.is_clicked))),
        Column::new("purchased", Flag(|served| Some(served.is_purchased))),
        Column::new("event_types", TextList(|served| &served.event_types)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_ingest::file::InputFile;
    use docent_ingest::json::JsonObject;
    use docent_ingest::object_mapper::ObjectMapper;
    use docent_ingest::object_reader::ObjectReader;
    use docent_ingest::parquet::writer::ParquetWriter;
    use std::collections::BTreeMap;

    fn write_and_read<R>(columns: Vec<Column<R>>, records: &[R]) -> Vec<JsonObject> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut writer = ParquetWriter::new(&mut file, columns).unwrap();
        records.iter().for_each(|record| writer.write(record).unwrap());
        writer.finish().unwrap();
        let mut reader = ObjectReader::open(&InputFile::open(file.path()).unwrap()).unwrap();
        std::iter::from_fn(|| reader.next_object().unwrap()).map(|row| row.record.unwrap()).collect()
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
        for (object, item) in write_and_read(item_columns(), &items).into_iter().zip(&items) {
            let update = ObjectMapper::default().read_item(object).unwrap();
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
            ..plain.clone()
        };
        let users = [full, User { merged_into: "bob".into(), ..plain.clone() }, plain];
        for (object, user) in write_and_read(user_columns(), &users).into_iter().zip(&users) {
            let update = ObjectMapper::default().read_user(object).unwrap();
            assert_eq!(update.record, *user);
            assert!(update.is_verbatim && update.removed_attributes.is_empty(), "{update:?}");
        }
    }
}
