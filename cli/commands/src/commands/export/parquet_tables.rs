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

pub fn event_columns() -> Vec<Column<Event>> {
    vec![
        Column::<Event>::new("event_id", Text(|event| Some(&event.event_id))).unique(),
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

pub fn item_columns() -> Vec<Column<Item>> {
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

pub fn user_columns() -> Vec<Column<User>> {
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
        Column::new("opt_out_periods", TextList(|user| &user.opt_out_periods)),
    ]
}

/// A user without recorded consent allows everything.
fn consent(user: &User) -> Consent {
    user.consent.map(Consent::from).unwrap_or_default()
}

pub(super) fn vector_columns() -> Vec<Column<VectorRecord>> {
    vec![Column::new("id", Text(|vector| Some(&vector.id))), Column::new("values", FloatList(|vector| &vector.values))]
}

pub(super) fn recommendation_columns(with_details: bool) -> Vec<Column<UserRecommendations>> {
    let mut columns: Vec<Column<UserRecommendations>> = vec![
        Column::new("user_id", Text(|list| Some(&list.user_id))),
        Column::new("item_ids", TextList(|list| &list.item_ids)),
    ];
    if with_details {
        columns.push(Column::new("titles", TextList(|list| &list.titles)));
        columns.push(Column::new("recommendation_id", Text(|list| Some(&list.recommendation_id))));
    }
    columns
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
